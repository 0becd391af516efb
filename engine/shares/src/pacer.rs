//! Throttles a user who floods a server with requests, so that other users still get CPU time.
//!
//! With a plain queue, a program that sends one request at a time gets almost no service next to one that sends
//! hundreds. Therefore the server measures the time that its threads spend on each user. If one user has far more
//! requests in flight than another, that user's requests are delayed until they take only a fraction of the threads'
//! time. Time spent waiting, such as for an under-store, is not counted.
//!
//! Requests of superusers have no overhead. Others take a lock twice, and read the clock twice for each poll.

use citius_wire::Account;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::time::{Duration, Instant};

/// A user who floods the server is limited to `1 / THREADS_PART` of its threads' time. The fraction is small because
/// requests also cause work that is not measured here: in the kernel, in the log and on workers.
const THREADS_PART: u32 = 8;
/// A user is throttled if their requests in flight outnumber another active user's by at least this factor.
const HEAVY_FACTOR: u32 = 8;
/// A user counts as active for this long after a request. The users' loads are compared at the same interval.
const ACTIVE_INTERVAL: Duration = Duration::from_millis(20);
/// A throttled request starts at once if its pause would be shorter than this, the resolution of the timers.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// The longest pause of a throttled request. Pauses also delay the lease renewals of the user's writes and locks, which
/// must not expire.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The cost of a request is a moving average over about this many requests.
const AVERAGED_REQUESTS: u32 = 8;

/// Delays the requests of users who flood a server, so that other users still get CPU time.
pub struct Pacer(Mutex<Schedule>);

/// The pacing logic. It takes the time as an argument and reads no clock.
struct Schedule {
    threads: u32,
    users: BTreeMap<Account, Load>,
    /// The load of the least busy user, against which the other users are compared: that user's peak number of requests
    /// in flight during the last interval. It is `u32::MAX` if fewer than two users were active, so that nobody is
    /// throttled.
    lightest: u32,
    compared: Instant,
}

struct Load {
    in_flight: u32,
    /// The user's peak number of requests in flight in this interval; 0 if no request began or ended.
    depth: u32,
    cost: Duration,
    /// The earliest time at which the user's next request may start, while the user is throttled.
    next: Instant,
}

/// A guard that records the end of requests when it is dropped, even if they are cancelled.
struct Running<'a> {
    pacer: &'a Pacer,
    account: Account,
    count: u32,
    cost: Duration,
}

impl Pacer {
    /// The pacer of a server with this many threads.
    pub fn new(threads: usize) -> Self {
        let threads = threads.max(1) as u32;
        Self(Mutex::new(Schedule { threads, users: BTreeMap::new(), lightest: u32::MAX, compared: Instant::now() }))
    }

    /// Runs a future that handles `count` requests of one user. Delays it first if that user is being throttled.
    pub async fn run<T>(&self, account: Account, count: u32, requests: impl Future<Output = T>) -> T {
        let mut requests = pin!(requests);
        if account == Account::CLUSTER || count == 0 {
            return requests.await;
        }
        let pause = self.0.lock().begin(account, count, Instant::now());
        let mut running = Running { pacer: self, account, count, cost: Duration::ZERO };
        if pause >= PAUSE_MIN {
            tokio::time::sleep(pause).await;
        }
        poll_fn(|context| {
            let began = Instant::now();
            let polled = requests.as_mut().poll(context);
            running.cost += began.elapsed();
            polled
        })
        .await
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.pacer.0.lock().end(self.account, self.count, self.cost);
    }
}

impl Schedule {
    /// Records that `count` requests begin, and returns how long they must pause first.
    fn begin(&mut self, account: Account, count: u32, now: Instant) -> Duration {
        if now >= self.compared + ACTIVE_INTERVAL {
            self.compared = now;
            self.users.retain(|_, load| load.depth > 0 || load.in_flight > 0);
            let depths = self.users.values_mut().map(|load| std::mem::take(&mut load.depth));
            let active = Vec::from_iter(depths.filter(|depth| *depth > 0));
            self.lightest = active.iter().copied().min().filter(|_| active.len() > 1).unwrap_or(u32::MAX);
        }
        let load =
            self.users.entry(account).or_insert(Load { in_flight: 0, depth: 0, cost: Duration::ZERO, next: now });
        load.in_flight += count;
        load.depth = load.depth.max(load.in_flight);
        if load.depth / HEAVY_FACTOR < self.lightest {
            return Duration::ZERO;
        }
        let start = load.next.clamp(now, now + PAUSE_MAX);
        load.next = start + load.cost * count * THREADS_PART / self.threads;
        start - now
    }

    fn end(&mut self, account: Account, count: u32, cost: Duration) {
        let load = self.users.get_mut(&account).expect("a user with requests in flight is kept");
        load.depth = load.depth.max(load.in_flight);
        load.in_flight -= count;
        load.cost = (load.cost * (AVERAGED_REQUESTS - 1) + cost / count) / AVERAGED_REQUESTS;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates 100 rounds, and returns their duration. In each round, the user ada sends 64 requests that cost 1 ms
    /// together, and the user bo sends `others` requests.
    fn time_beside(others: u32) -> Duration {
        let mut schedule = Pacer::new(1).0.into_inner();
        let [ada, bo] = ["ada", "bo"].map(Account::of);
        let began = schedule.compared;
        let mut now = began;
        for _ in 0..100 {
            now += schedule.begin(ada, 64, now) + PAUSE_MIN;
            schedule.end(ada, 64, PAUSE_MIN);
            if others > 0 {
                assert_eq!(schedule.begin(bo, others, now), Duration::ZERO);
                schedule.end(bo, others, PAUSE_MIN);
            }
        }
        now - began
    }

    #[test]
    fn a_user_is_slowed_only_beside_a_much_lighter_one() {
        assert_eq!([0, 32].map(time_beside), [100 * PAUSE_MIN; 2]);
        assert!((50 * THREADS_PART * PAUSE_MIN..100 * THREADS_PART * PAUSE_MIN).contains(&time_beside(1)));
    }
}
