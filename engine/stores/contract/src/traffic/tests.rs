//! Tests of all parts together, with a paused clock and closures as servers.

use std::sync::atomic::{AtomicU32, AtomicUsize};

use tokio::time::{Instant as TokioInstant, sleep};

use citius_wire::BreakerState;

use super::*;

/// An error of a test server.
#[derive(Debug, Clone, PartialEq, Eq)]
enum TestError {
    Refused(TrafficError),
    Failed(Failure),
}

impl From<TrafficError> for TestError {
    fn from(error: TrafficError) -> Self {
        Self::Refused(error)
    }
}

impl fmt::Display for TestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

fn judge<T>(outcome: &Result<T, TestError>) -> Verdict {
    match outcome {
        Ok(_) => Verdict::Good,
        Err(TestError::Failed(failure)) => Verdict::bad(*failure),
        Err(TestError::Refused(_)) => Verdict::bad(Failure::TimedOut),
    }
}

/// A good answer after a delay.
async fn after(time: Duration) -> Result<(), TestError> {
    sleep(time).await;
    Ok(())
}

/// Sends a request to a server that answers from a list. Returns the answer and the number of requests.
async fn ask(
    traffic: &Traffic,
    idempotency: Idempotency,
    answers: &[Result<u32, Failure>],
) -> (Result<u32, TestError>, u32) {
    let asked = AtomicU32::new(0);
    let send = || {
        let answer = answers[asked.fetch_add(1, Relaxed) as usize];
        async move { answer.map_err(TestError::Failed) }
    };
    let answer = traffic.run(&traffic.call(Operation::Stat, idempotency), send, judge).await;
    (answer, asked.load(Relaxed))
}

#[tokio::test(start_paused = true)]
async fn retries_until_answered_or_not_allowed() {
    use Failure::*;

    let settings = TrafficSettings { retries_max: 3, ..TrafficSettings::default() };
    let traffic = Traffic::new(settings);
    let harmless = Idempotency::Idempotent;
    let harmful = Idempotency::NotIdempotent;
    assert_eq!(ask(&traffic, harmless, &[Err(Server), Err(Broken), Err(Throttled), Ok(7)]).await, (Ok(7), 4));
    assert_eq!(
        ask(&traffic, harmless, &[Err(Server); 4]).await,
        (Err(TestError::Failed(Server)), 4),
        "no retries are left"
    );
    assert_eq!(ask(&traffic, harmful, &[Err(Throttled), Err(Broken)]).await, (Err(TestError::Failed(Broken)), 2));
    assert_eq!(ask(&traffic, harmless, &[Err(Refused)]).await, (Err(TestError::Failed(Refused)), 1));
    let totals = traffic.totals();
    assert_eq!((totals.requests(), totals.retries, totals.in_flight), (11, 7, 0));
    assert_eq!(totals.failures, [0, 0, 2, 2, 5, 1]);
}

/// Ten thousand calls to a server that always fails. The retry budget limits the additional requests.
#[tokio::test(start_paused = true)]
async fn failing_server_gets_few_retries() {
    const CALLS: u64 = 10_000;
    let traffic = Traffic::new(TrafficSettings { retries_max: 100, ..TrafficSettings::default() });
    let start = TokioInstant::now();
    let calls = futures::stream::iter(0..CALLS).for_each_concurrent(500, |_| {
        let traffic = traffic.clone();
        async move {
            let call = traffic.call(Operation::Read, Idempotency::Idempotent);
            let send = || async {
                sleep(Duration::from_millis(5)).await;
                Err::<(), _>(TestError::Failed(Failure::Server))
            };
            traffic.run(&call, send, judge).await.unwrap_err();
        }
    });
    calls.await;
    let totals = traffic.totals();
    let most = CALLS / 5 + 100 + start.elapsed().as_secs() + 1;
    assert!(totals.retries <= most, "{} retries in {:?}, at most {most}", totals.retries, start.elapsed());
    assert_eq!(totals.requests(), CALLS + totals.retries);
    assert!(totals.retries_denied > 0 && totals.in_flight == 0);
}

/// A server that processes twenty requests at a time and throttles the others. The limiter finds that number, and the
/// work gets done.
#[tokio::test(start_paused = true)]
async fn limit_adapts_to_a_saturated_server() {
    const CAPACITY: usize = 20;
    let traffic = Traffic::new(TrafficSettings {
        retries_max: 100,
        retry_timeout: Duration::from_secs(600),
        ..TrafficSettings::default()
    });
    let busy = AtomicUsize::new(0);
    let served = AtomicUsize::new(0);
    let calls = futures::stream::iter(0..20_000).for_each_concurrent(200, |_| async {
        let call = traffic.call(Operation::Read, Idempotency::Idempotent);
        let send = || async {
            let answer = if busy.fetch_add(1, Relaxed) < CAPACITY {
                sleep(Duration::from_millis(10)).await;
                served.fetch_add(1, Relaxed);
                Ok(())
            } else {
                sleep(Duration::from_millis(1)).await;
                Err(TestError::Failed(Failure::Throttled))
            };
            busy.fetch_sub(1, Relaxed);
            answer
        };
        // Errors that the budget does not retry are returned to the caller.
        let _ = traffic.run(&call, send, judge).await;
    });
    calls.await;
    let totals = traffic.totals();
    assert!(
        (CAPACITY / 2..=CAPACITY + 1).contains(&(totals.concurrency_limit as usize)),
        "{}",
        totals.concurrency_limit
    );
    let throttled = totals.failures[Failure::Throttled as usize];
    assert!(served.into_inner() > 19_000 && throttled < totals.requests() / 10, "{throttled} of {}", totals.requests());
}

#[tokio::test(start_paused = true)]
async fn silence_opens_the_breaker_and_one_probe_closes_it() {
    let traffic = Traffic::new(TrafficSettings {
        retries_max: 0,
        request_timeout: Duration::from_secs(1),
        ..TrafficSettings::default()
    });
    let call = || traffic.call(Operation::Stat, Idempotency::Idempotent);
    let never = || std::future::pending::<Result<(), TestError>>();
    for _ in 0..5 {
        let timed_out = TrafficError::TimedOut { limit: Duration::from_secs(1) };
        assert_eq!(traffic.run(&call(), never, judge).await, Err(TestError::Refused(timed_out)));
    }
    let totals = traffic.totals();
    assert_eq!((totals.breaker, totals.requests()), (BreakerState::Open, 5));
    assert!(totals.breaker_reason.contains("TimedOut"), "{}", totals.breaker_reason);
    let refused = traffic.run(&call(), never, judge).await.unwrap_err();
    assert!(matches!(refused, TestError::Refused(TrafficError::BreakerOpen { .. })), "{refused:?}");
    sleep(Duration::from_secs(2)).await;
    // Of a hundred requests after the timeout, one is sent as the probe. It is dropped, and the next hundred also send
    // one.
    for _ in 0..2 {
        let asked = AtomicU32::new(0);
        let send = || async {
            asked.fetch_add(1, Relaxed);
            sleep(Duration::from_millis(900)).await;
            Ok(())
        };
        let calls: FuturesUnordered<_> = (0..100).map(|_| async { traffic.run(&call(), send, judge).await }).collect();
        let all = calls.collect::<Vec<_>>();
        assert!(tokio::time::timeout(Duration::from_millis(500), all).await.is_err(), "the probe is still under way");
        assert_eq!((asked.into_inner(), traffic.totals().breaker), (1, BreakerState::Open));
    }
    traffic.run(&call(), || async { Ok(()) }, judge).await.unwrap();
    let totals = traffic.totals();
    assert_eq!((totals.breaker, totals.barred, totals.in_flight), (BreakerState::Closed, 1 + 2 * 99, 0));
    assert_eq!(totals.breaker_reason, "");
}

#[tokio::test(start_paused = true)]
async fn waiting_for_a_permit_times_out() {
    let settings =
        TrafficSettings { max_concurrency: 1, retry_timeout: Duration::from_secs(3), ..TrafficSettings::default() };
    let traffic = Traffic::new(settings);
    let call = || traffic.call(Operation::Write, Idempotency::Idempotent);
    let slow = call();
    let other = call();
    let slow = traffic.run(&slow, || after(Duration::from_secs(10)), judge);
    let other = traffic.run(&other, || async { Ok::<_, TestError>(()) }, judge);
    let (slow, other) = tokio::join!(slow, other);
    assert_eq!((slow, other), (Ok(()), Err(TestError::Refused(TrafficError::PermitTimeout { in_flight: 1 }))));
}

#[tokio::test(start_paused = true)]
async fn slow_reads_are_hedged_within_the_budget() {
    let traffic = Traffic::new(TrafficSettings { hedge: Hedging::On, ..TrafficSettings::default() });
    let asked = AtomicU32::new(0);
    let mut slowest = Duration::ZERO;
    for i in 0..4000 {
        let call = traffic.call(Operation::Read, Idempotency::Idempotent);
        let first = AtomicU32::new(0);
        let send = || {
            asked.fetch_add(1, Relaxed);
            // One first request in fifty hangs.
            let stuck = first.fetch_add(1, Relaxed) == 0 && i % 50 == 0;
            after(Duration::from_millis(if stuck { 2000 } else { 3 }))
        };
        let start = TokioInstant::now();
        traffic.run(&call, send, judge).await.unwrap();
        if i > 1000 {
            slowest = slowest.max(start.elapsed());
        }
    }
    assert!(slowest < Duration::from_millis(20), "{slowest:?}");
    let totals = traffic.totals();
    assert_eq!(u64::from(asked.into_inner()), 4000 + totals.hedges);
    assert!((60..=200).contains(&totals.hedges) && totals.in_flight == 0, "{}", totals.hedges);
    // The server rejects all hedged requests. Then the first request's answer counts.
    let call = traffic.call(Operation::Read, Idempotency::Idempotent);
    let first = AtomicU32::new(0);
    let send = || {
        let first = first.fetch_add(1, Relaxed) == 0;
        async move {
            sleep(Duration::from_millis(if first { 500 } else { 1 })).await;
            if first { Ok(1) } else { Err(TestError::Failed(Failure::Throttled)) }
        }
    };
    assert_eq!(traffic.run(&call, send, judge).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn bandwidth_stays_within_the_limit() {
    let settings = TrafficSettings {
        read_bytes_per_second: Some(1 << 20),
        write_bytes_per_second: Some(2 << 20),
        ..TrafficSettings::default()
    };
    let traffic = Traffic::new(settings);
    let start = TokioInstant::now();
    for _ in 0..10 {
        traffic.pace_read(1 << 20).await;
    }
    assert!((9.5..=10.0).contains(&start.elapsed().as_secs_f64()), "{:?}", start.elapsed());
    let start = TokioInstant::now();
    traffic.pace_write(8 << 20).await;
    assert!((3.5..=4.0).contains(&start.elapsed().as_secs_f64()), "{:?}", start.elapsed());
}

/// The first attempt may still be in the queue of the server, and would then take effect after the caller's next
/// change.
#[tokio::test(start_paused = true)]
async fn change_that_succeeds_after_a_timeout_waits_for_its_first_attempt() {
    let traffic = Traffic::default();
    for (operation, waits) in [(Operation::Change, true), (Operation::Stat, false)] {
        let start = TokioInstant::now();
        let asked = AtomicU32::new(0);
        let send = || async {
            if asked.fetch_add(1, Relaxed) == 0 { Err(TestError::Failed(Failure::TimedOut)) } else { Ok(()) }
        };
        traffic.run(&traffic.call(operation, Idempotency::Idempotent), send, judge).await.unwrap();
        assert_eq!(start.elapsed() >= traffic.settings().request_timeout, waits);
    }
}
