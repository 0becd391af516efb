//! Judges whether each under-store works, from the requests that the master and the workers have sent it lately.
//!
//! One failure proves little: a store may refuse a single object, or be busy for a moment. So failures make the master
//! run the store's own check, whose error names the cause. A store is failing while that check fails, or while many
//! requests do. The second covers what the check cannot see, such as keys that may list but not read, or those of the
//! workers. A store that is idle or works gets no request from here.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use citius_understore::{Failure, Operation, Traffic};
use citius_wire::{FAILURE_NAMES, Latency, MountId, MountTraffic, WorkerId, shell_operand};
use futures::{StreamExt, stream};
use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::Mounts;
use crate::callers::Viewer;
use crate::stores::table::{Mounted, check};

const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Requests are judged for this long. It spans two scrapes of Prometheus.
const WINDOW: Duration = Duration::from_secs(30);
/// Failures count once they have lasted this long.
const GRACE: Duration = Duration::from_secs(2);
/// The pause between two checks of a store.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Failures count if they are one in this many requests. Throttled requests count half, because stores use them to set
/// the pace.
const FAILED_PART: u64 = 4;
/// Fewer failed or slow requests cause no warning by themselves.
const REQUESTS_MIN: u64 = 3;
/// A store is slow if most reads and stats wait for longer than this for their first byte.
const SLOW_US: u64 = 500_000;

/// The counts of requests that matter here.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Tally {
    requests: u64,
    content_bytes: u64,
    failures: [u64; FAILURE_NAMES.len()],
    /// Reads and stats. The time of other requests depends on their size.
    timed: u64,
    slow: u64,
    timed_us: u64,
}

/// The recent requests of the master, or of all workers. They are judged apart, because their keys and networks differ.
#[derive(Default)]
struct Window(VecDeque<(Instant, Tally)>);

/// The last check of a store.
#[derive(Default)]
enum Check {
    #[default]
    None,
    Passed(Instant),
    Failed(Instant, String),
}

/// The state of one store. This type does no I/O.
#[derive(Default)]
struct Health {
    /// The totals of each sender at the last look. `None` is the master.
    totals: HashMap<Option<WorkerId>, Tally>,
    master: Window,
    workers: Window,
    check: Check,
    is_checking: bool,
}

/// The way in which a store fails, or is slow.
#[derive(Debug, PartialEq)]
enum Fault {
    CheckFails(String),
    RequestsFail { senders: &'static str, kind: Failure, failed: u64, requests: u64 },
    Slow { mean_ms: u64 },
}

/// The health of all under-stores.
#[derive(Default)]
pub(crate) struct StoreHealth(Mutex<HashMap<MountId, Health>>);

impl Tally {
    fn of(traffic: &MountTraffic) -> Self {
        let content_bytes = traffic.read_bytes.saturating_add(traffic.write_bytes);
        let mut times = traffic.latencies[Operation::Read as usize].clone();
        times.add(&traffic.latencies[Operation::Stat as usize]);
        let is_fast = |bucket: &usize| Latency::upper_bound_us(*bucket).is_some_and(|us| us < 2 * SLOW_US);
        let slow = times.buckets.iter().skip((0..).take_while(is_fast).count());
        Self {
            requests: traffic.requests(),
            content_bytes,
            failures: traffic.failures,
            timed: times.count(),
            slow: slow.fold(0, |sum, count| count.saturating_add(sum)),
            timed_us: times.sum_us,
        }
    }

    fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            requests: operation(self.requests, other.requests),
            content_bytes: operation(self.content_bytes, other.content_bytes),
            failures: std::array::from_fn(|kind| operation(self.failures[kind], other.failures[kind])),
            timed: operation(self.timed, other.timed),
            slow: operation(self.slow, other.slow),
            timed_us: operation(self.timed_us, other.timed_us),
        }
    }

    fn failed(&self) -> u64 {
        self.failures.into_iter().fold(0, u64::saturating_add)
    }

    fn commonest_failure(&self) -> Failure {
        Failure::ALL.into_iter().max_by_key(|kind| self.failures[*kind as usize]).expect("there are kinds")
    }
}

impl Window {
    fn push(&mut self, growth: Tally, now: Instant) {
        self.0.retain(|(at, _)| now < *at + WINDOW);
        if growth != Tally::default() {
            self.0.push_back((now, growth));
        }
        // Content shows that the keys work. The refusals were then about single objects.
        if growth.content_bytes > 0 {
            self.0.iter_mut().for_each(|(_, tally)| tally.failures[Failure::Refused as usize] = 0);
        }
    }

    fn sum(&self) -> Tally {
        self.0.iter().fold(Tally::default(), |sum, (_, tally)| sum.combine(*tally, u64::saturating_add))
    }

    /// If many requests have failed, their counts and the time of the last failure.
    fn failing(&self, now: Instant) -> Option<(Tally, Instant)> {
        let mut times = self.0.iter().filter(|(_, tally)| tally.failed() > 0).map(|(at, _)| *at);
        let (first, sum) = (times.next()?, self.sum());
        let weighted = sum.failed() - sum.failures[Failure::Throttled as usize] / 2;
        let is_failing = now >= first + GRACE && weighted.saturating_mul(FAILED_PART) >= sum.requests;
        is_failing.then(|| (sum, times.next_back().unwrap_or(first)))
    }

    /// The same if the last requests had a failure, and none has followed that could tell more.
    fn ends_in_failure(&self, now: Instant) -> Option<(Tally, Instant)> {
        let &(at, last) = self.0.back()?;
        (last.failed() > 0 && now >= at + GRACE).then_some((last, at))
    }
}

impl Health {
    /// Returns the requests of a sender since the last call. Its totals start again when it restarts.
    fn growth(&mut self, sender: Option<WorkerId>, traffic: &MountTraffic) -> Tally {
        let totals = Tally::of(traffic);
        totals.combine(self.totals.insert(sender, totals).unwrap_or_default(), u64::saturating_sub)
    }

    /// Whether to check the store now. [`Self::end_check`] must follow.
    fn begin_check(&mut self, now: Instant) -> bool {
        let suspicion = |window: &Window| window.failing(now).or_else(|| window.ends_in_failure(now));
        let failing = [&self.master, &self.workers].into_iter().filter_map(suspicion);
        // A store that throttles has asked for fewer requests.
        let failed_at =
            failing.filter(|(sum, _)| sum.commonest_failure() != Failure::Throttled).map(|(_, at)| at).max();
        let is_due = !self.is_checking
            && match self.check {
                Check::None => failed_at.is_some(),
                Check::Passed(at) => failed_at > Some(at + CHECK_INTERVAL),
                Check::Failed(at, _) => now >= at + CHECK_INTERVAL,
            };
        self.is_checking |= is_due;
        is_due
    }

    fn end_check(&mut self, result: Result<(), String>, now: Instant) {
        if matches!((&self.check, &result), (Check::Failed(..), Ok(()))) {
            (self.master, self.workers) = Default::default();
        }
        self.check = result.map_or_else(|error| Check::Failed(now, error), |()| Check::Passed(now));
        self.is_checking = false;
    }

    fn fault(&self, now: Instant) -> Option<Fault> {
        if let Check::Failed(_, error) = &self.check {
            return Some(Fault::CheckFails(error.clone()));
        }
        for (senders, window) in [("the workers", &self.workers), ("the master", &self.master)] {
            if let Some((sum, _)) = window.failing(now).filter(|(sum, _)| sum.failed() >= REQUESTS_MIN) {
                let (kind, failed) = (sum.commonest_failure(), sum.failed());
                return Some(Fault::RequestsFail { senders, kind, failed, requests: sum.requests.max(failed) });
            }
        }
        let slow = [self.workers.sum(), self.master.sum()]
            .into_iter()
            .find(|sum| sum.slow >= REQUESTS_MIN && sum.slow > sum.timed / 2)?;
        Some(Fault::Slow { mean_ms: slow.timed_us / slow.timed.max(1) / 1000 })
    }
}

impl Fault {
    /// Completes "the under-store of PATH ...".
    fn cause(&self, viewer: Viewer<'_>) -> String {
        let seconds = WINDOW.as_secs();
        match self {
            Self::CheckFails(error) => format!("fails its requests: {}", viewer.cause(error)),
            Self::RequestsFail { senders, kind, failed, requests } => {
                let verb = match kind {
                    Failure::Refused => "refused",
                    Failure::Throttled => "throttled",
                    Failure::Server => "answered with a server error",
                    Failure::Broken => "hung up on",
                    Failure::Unreachable | Failure::TimedOut => "not answered",
                };
                format!("has {verb} {failed} of {requests} requests of {senders} in the last {seconds} s")
            }
            Self::Slow { mean_ms } => {
                format!(
                    "is slow: its answers took {mean_ms} ms on average in the last {seconds} s, and uncached reads wait for them"
                )
            }
        }
    }

    fn advice(&self, path: &str) -> String {
        let check = format!("`citius mount check {}`", shell_operand(&path));
        match self {
            Self::CheckFails(_) => {
                format!(
                    "run {check}, and if its keys have expired or were revoked, give it new ones with `citius mount set`"
                )
            }
            Self::RequestsFail { kind: Failure::Refused, .. } => {
                format!(
                    "check that their keys are valid and may read and write its files, and run {check} with `--write`"
                )
            }
            Self::RequestsFail { kind: Failure::Throttled, .. } => {
                "check the store's load and status, or lower the mount's option `max_concurrency`".to_owned()
            }
            Self::RequestsFail { .. } => format!("check the store's status and the network to it, and run {check}"),
            Self::Slow { .. } => {
                "check the store's load and the network to it, or `citius load` files before they are needed".to_owned()
            }
        }
    }
}

impl StoreHealth {
    fn fault(&self, mount: MountId) -> Option<Fault> {
        self.0.lock().get(&mount)?.fault(Instant::now())
    }

    /// Whether the master itself cannot use a store.
    pub(crate) fn fails_check(&self, mount: MountId) -> bool {
        matches!(self.fault(mount), Some(Fault::CheckFails(_)))
    }

    /// How a store fails, if it does. A slow one does not.
    pub(crate) fn failure(&self, mount: MountId, viewer: Viewer<'_>) -> Option<String> {
        let fault = self.fault(mount).filter(|fault| !matches!(fault, Fault::Slow { .. }))?;
        Some(format!("the under-store {}", fault.cause(viewer)))
    }

    /// The warning about a store that fails or is slow.
    pub(crate) fn warning(&self, mount: MountId, path: &str, viewer: Viewer<'_>) -> Option<String> {
        let fault = self.fault(mount)?;
        Some(format!("the under-store of {path} {}; {}", fault.cause(viewer), fault.advice(path)))
    }
}

impl Mounts {
    /// The background task that judges the stores.
    pub(crate) async fn watch_stores(self: Arc<Self>) {
        let mut known_workers = Vec::new();
        let rounds = stream::repeat(()).then(|()| sleep(LOOK_INTERVAL));
        let due = rounds.flat_map(|()| stream::iter(self.look_at_stores(&mut known_workers)));
        due.for_each_concurrent(None, |mounted| self.check_store(mounted)).await;
    }

    /// Adds the requests since the last call to each store's health, and returns the stores to check. `known_workers`
    /// are those of the last call. The first report of another worker may have old failures.
    fn look_at_stores(&self, known_workers: &mut Vec<WorkerId>) -> Vec<Arc<Mounted>> {
        let now = Instant::now();
        let reports = self.leader.registry.traffic_by_worker();
        let known = std::mem::replace(known_workers, Vec::from_iter(reports.keys().copied()));
        let workers = self.leader.current_ring().members.len();
        let mounts = self.leader.stores.all();
        self.health.0.lock().retain(|id, _| mounts.iter().any(|mounted| mounted.id == *id));
        let is_due = |mounted: &Arc<Mounted>| {
            // Other workers stand in for those that cannot use the store, and another warning names these.
            let mut replaced = self.store_access.faulty_workers(mounted.id);
            if replaced.len() >= workers {
                replaced.clear();
            }
            let own = mounted.traffic().map(Traffic::totals).unwrap_or_default();
            let mut stores = self.health.0.lock();
            let health = stores.entry(mounted.id).or_default();
            health.totals.retain(|sender, _| sender.is_none_or(|worker| reports.contains_key(&worker)));
            let mut of_workers = Tally::default();
            for (worker, traffic) in &reports {
                let Some(traffic) = traffic.iter().find(|traffic| traffic.mount == mounted.id) else { continue };
                let growth = health.growth(Some(*worker), traffic);
                if known.contains(worker) && !replaced.contains(worker) {
                    of_workers = of_workers.combine(growth, u64::saturating_add);
                }
            }
            let of_master = health.growth(None, &own);
            health.master.push(of_master, now);
            health.workers.push(of_workers, now);
            mounted.open().is_some() && health.begin_check(now)
        };
        mounts.into_iter().filter(is_due).collect()
    }

    async fn check_store(&self, mounted: Arc<Mounted>) {
        let result = match mounted.open() {
            Some(store) => check(store, &mounted.spec).await.map_err(|failure| failure.message),
            None => Err(mounted.reason_not_open()),
        };
        if let Some(health) = self.health.0.lock().get_mut(&mounted.id) {
            health.end_check(result, Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tally(requests: u64, kind: Failure, failed: u64) -> Tally {
        let mut tally = Tally { requests, ..Tally::default() };
        tally.failures[kind as usize] = failed;
        tally
    }

    /// The health after the workers have sent these requests, and the time at which failures begin to count.
    fn after(growth: Tally) -> (Health, Instant) {
        let (mut health, now) = (Health::default(), Instant::now());
        health.workers.push(growth, now);
        health.master.push(Tally { requests: 1000, ..Tally::default() }, now);
        (health, now + GRACE)
    }

    #[test]
    fn one_failure_starts_checks_which_go_on_until_one_passes() {
        let (mut health, now) = after(tally(100, Failure::Refused, 1));
        assert!(!health.begin_check(now - GRACE) && health.fault(now).is_none());
        assert!(health.begin_check(now) && !health.begin_check(now));
        health.end_check(Err("revoked".to_owned()), now);
        assert!(!health.begin_check(now));
        let later = now + 10 * WINDOW;
        health.workers.push(tally(9, Failure::Refused, 9), later);
        assert_eq!(health.fault(later), Some(Fault::CheckFails("revoked".to_owned())));
        assert!(health.begin_check(later));
        health.end_check(Ok(()), later);
        assert!(health.fault(later + GRACE).is_none() && !health.begin_check(later + WINDOW));
    }

    #[test]
    fn failures_of_workers_show_although_the_check_passes_and_expire() {
        let (mut health, now) = after(tally(12, Failure::Server, 3));
        assert!(health.begin_check(now));
        health.end_check(Ok(()), now);
        let expected = Fault::RequestsFail { senders: "the workers", kind: Failure::Server, failed: 3, requests: 12 };
        assert_eq!(health.fault(now), Some(expected));
        assert!(!health.begin_check(now + 2 * CHECK_INTERVAL), "nothing has failed since");
        health.workers.push(Tally::default(), now + WINDOW);
        assert_eq!(health.fault(now + WINDOW), None);
    }

    #[test]
    fn rare_failures_some_throttling_and_some_refusals_are_normal() {
        let refusals = Tally { content_bytes: 1, ..tally(20, Failure::Refused, 10) };
        for growth in [tally(13, Failure::Server, 3), tally(100, Failure::Throttled, 40), refusals] {
            let (mut health, now) = after(growth);
            health.workers.push(Tally { requests: 1, ..Tally::default() }, now);
            assert!(health.fault(now).is_none() && !health.begin_check(now), "{growth:?}");
        }
        let (mut health, now) = after(tally(100, Failure::Throttled, 50));
        assert!(health.fault(now).is_some() && !health.begin_check(now));
    }

    #[test]
    fn a_store_is_slow_if_most_reads_take_over_half_a_second() {
        let fault = |fast, slow| {
            let mut traffic = MountTraffic::default();
            let buckets = [&[0; 12][..], &[fast, slow]].concat();
            traffic.latencies[Operation::Read as usize] = Latency { buckets, sum_us: 700_000 * (fast + slow) };
            let (health, now) = after(Tally::of(&traffic));
            health.fault(now)
        };
        assert_eq!([fault(0, 2), fault(5, 5), fault(4, 5)], [None, None, Some(Fault::Slow { mean_ms: 700 })]);
    }
}
