//! Notices that an under-store is away, for the callers that have an older answer to fall back on.
//!
//! Their requests run in tasks of their own, so a store that is merely slow still refreshes the caches. The store is
//! *away* once such requests have run for [`SILENCE_MAX`] in all without any answer. From then on no caller waits, and
//! one request at a time finds out whether the store is back. An outage is forgotten after [`OUTAGE_AGE_MAX`] without
//! requests, so a caller after a quiet time gets a current answer.

use std::sync::Arc;
use std::time::Duration;

use citius_wire::{Failure, Status};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};

/// How long callers wait for a silent store.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// How long an outage counts as going on after its last sign.
const OUTAGE_AGE_MAX: Duration = Duration::from_secs(30);

/// Whether one under-store is away.
#[derive(Debug)]
pub struct Outage(Mutex<State>);

#[derive(Debug)]
struct State {
    running_requests: usize,
    /// Since when requests have gone unanswered. Time without a running request moves it forward.
    silent_since: Instant,
    /// When the last request ended.
    ended_at: Instant,
    /// When expired metadata was last served, unless the store has answered since.
    stale_at: Option<Instant>,
    stale_answers: u64,
}

/// Counts a request as running, until it is dropped.
struct RunningRequest(Arc<Outage>);

impl Drop for RunningRequest {
    fn drop(&mut self) {
        let mut state = self.0.0.lock();
        state.running_requests -= 1;
        state.ended_at = Instant::now();
    }
}

/// Whether a store has failed to answer. A refusal is an answer.
fn is_outage(failure: &Failure) -> bool {
    matches!(failure.status, Status::Unavailable | Status::Busy | Status::TimedOut | Status::UnderStore)
}

impl Outage {
    /// Starts with a store that is not away.
    pub fn new() -> Arc<Self> {
        let now = Instant::now();
        let state = State { running_requests: 0, silent_since: now, ended_at: now, stale_at: None, stale_answers: 0 };
        Arc::new(Self(Mutex::new(state)))
    }

    /// Returns the store's answer to `request`, or `None` if it has failed to answer or is away.
    pub async fn ask<T: Send + 'static>(
        self: &Arc<Self>,
        runtime: &Handle,
        request: impl Future<Output = Result<T, Failure>> + Send + 'static,
    ) -> Option<Result<T, Failure>> {
        let running = self.begin_request()?;
        let mut task = runtime.spawn(async move {
            let answer = Some(request.await).filter(|result| !result.as_ref().is_err_and(is_outage));
            answer.inspect(|_| running.0.note_answer())
        });
        // Answers to other requests move the deadline, for then the store is only slow.
        while let Some(deadline) = self.deadline() {
            if let Ok(answer) = timeout_at(deadline, &mut task).await {
                return answer.ok()?;
            }
        }
        None
    }

    fn begin_request(self: &Arc<Self>) -> Option<RunningRequest> {
        let mut state = self.0.lock();
        if state.running_requests == 0 {
            let is_recent = state.ended_at.elapsed() < OUTAGE_AGE_MAX;
            let silence = state.ended_at.saturating_duration_since(state.silent_since);
            state.silent_since = Instant::now() - if is_recent { silence } else { Duration::ZERO };
        } else if state.silent_since.elapsed() >= SILENCE_MAX {
            return None;
        }
        state.running_requests += 1;
        Some(RunningRequest(Arc::clone(self)))
    }

    /// Until when callers wait for the store, unless that has passed.
    fn deadline(&self) -> Option<Instant> {
        Some(self.0.lock().silent_since + SILENCE_MAX).filter(|deadline| Instant::now() < *deadline)
    }

    /// Records that the store has answered a request, which ends an outage.
    pub fn note_answer(&self) {
        let mut state = self.0.lock();
        (state.silent_since, state.stale_at) = (Instant::now(), None);
    }

    /// Records that a caller got expired metadata.
    pub fn note_stale_answer(&self) {
        let mut state = self.0.lock();
        state.stale_at = Some(Instant::now());
        state.stale_answers += 1;
    }

    /// Whether the mount has lately served expired metadata, and its store has not answered since.
    pub fn serves_stale(&self) -> bool {
        self.0.lock().stale_at.is_some_and(|at| at.elapsed() < OUTAGE_AGE_MAX)
    }

    /// How often callers have got expired metadata.
    pub fn stale_answers(&self) -> u64 {
        self.0.lock().stale_answers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Asks a store that takes `seconds`. Returns its answer, and how many seconds the caller has waited.
    async fn ask(outage: &Arc<Outage>, seconds: u64, failure: Option<Status>) -> (Option<Result<(), Status>>, u64) {
        let began = Instant::now();
        let request = async move {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            failure.map_or(Ok(()), |status| Err(Failure::new(status, "")))
        };
        let answer = outage.ask(&Handle::current(), request).await;
        (answer.map(|result| result.map_err(|failure| failure.status)), began.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_first_caller_waits_however_many_requests_time_out() {
        let outage = Outage::new();
        assert_eq!(ask(&outage, 30, Some(Status::TimedOut)).await, (None, 2));
        for _ in 0..20 {
            assert_eq!(ask(&outage, 30, Some(Status::TimedOut)).await, (None, 0));
            tokio::time::sleep(Duration::from_secs(7)).await;
        }
        // The next request in the background finds the store back.
        assert_eq!(ask(&outage, 1, None).await, (None, 0));
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert_eq!(ask(&outage, 1, None).await, (Some(Ok(())), 1));
    }

    #[tokio::test(start_paused = true)]
    async fn the_waits_for_requests_that_fail_sooner_add_up() {
        let outage = Outage::new();
        for waited in [1, 1, 0, 0] {
            assert_eq!(ask(&outage, 1, Some(Status::UnderStore)).await, (None, waited));
            tokio::time::sleep(Duration::from_secs(5)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_after_a_quiet_time_gets_a_current_answer() {
        let outage = Outage::new();
        assert_eq!(ask(&outage, 3, Some(Status::TimedOut)).await, (None, 2));
        tokio::time::sleep(OUTAGE_AGE_MAX + Duration::from_secs(2)).await;
        assert_eq!(ask(&outage, 1, None).await, (Some(Ok(())), 1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_is_an_answer_and_an_unreachable_store_gives_none() {
        let outage = Outage::new();
        assert_eq!(ask(&outage, 0, Some(Status::PermissionDenied)).await, (Some(Err(Status::PermissionDenied)), 0));
        assert_eq!(ask(&outage, 0, Some(Status::Unavailable)).await, (None, 0));
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(ask(&outage, 1, None).await, (Some(Ok(())), 1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_request_is_awaited_while_the_store_answers_others() {
        let outage = Outage::new();
        let others = async {
            for _ in 0..5 {
                ask(&outage, 1, None).await;
            }
        };
        assert_eq!(tokio::join!(ask(&outage, 5, None), others).0, (Some(Ok(())), 5));
    }
}
