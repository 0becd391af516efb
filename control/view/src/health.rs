//! Judges whether an under-store works, from its checks and from the requests that the master and the workers have sent
//! it lately. This module does no I/O, and takes the time as an argument.
//!
//! One failure proves little: a store may refuse a single object, or be busy for a moment. So failures make the master
//! run the store's own check, whose error names the cause. A store is failing while that check fails, or while many
//! requests do. The second covers what the check cannot see, such as keys that may list but not read, or those of the
//! workers. A store that is idle or works gets no request from here.

use std::collections::VecDeque;
use std::time::Duration;

use citius_understore::{Failure, Operation};
use citius_wire::{FAILURE_NAMES, Latency, MountTraffic, Status, WorkerId};
use hashbrown::HashMap;
use tokio::time::Instant;

/// Requests are judged for this long. It spans two scrapes of Prometheus.
pub const HEALTH_WINDOW: Duration = Duration::from_secs(30);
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

/// After this many refusals in a row, reads stop waiting for a store that is not open. One refusal is not enough, because
/// a folder or a machine's credentials may become available a moment after the master has started.
const REFUSALS_MAX: u32 = 2;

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

/// The state of one store.
#[derive(Default)]
pub struct Health {
    /// The totals of each sender at the last look. `None` is the master.
    totals: HashMap<Option<WorkerId>, Tally>,
    master: Window,
    workers: Window,
    check: Check,
    is_checking: bool,
    /// How many checks in a row have found a fault that a person must mend, such as a deleted bucket or revoked keys.
    refusals: u32,
}

/// The totals of one worker's requests to a store.
pub struct WorkerTraffic<'a> {
    /// The sender.
    pub worker: WorkerId,
    /// Its requests since it has started.
    pub totals: &'a MountTraffic,
    /// Whether its requests since the last look say anything about the store.
    pub is_telling: bool,
}

/// The way in which a store fails, or is slow.
#[derive(Debug, PartialEq)]
pub enum Fault {
    /// The error of its check.
    CheckFails(String),
    /// Many requests in the last [`HEALTH_WINDOW`] have failed.
    RequestsFail {
        /// "the master" or "the workers".
        senders: &'static str,
        /// The commonest failure.
        kind: Failure,
        /// The failed requests.
        failed: u64,
        /// All requests.
        requests: u64,
    },
    /// Most reads and stats in that time were slow.
    Slow {
        /// The mean time to their first byte.
        mean_ms: u64,
    },
}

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
        self.0.retain(|(at, _)| now < *at + HEALTH_WINDOW);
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
    /// The health of the same store with other options. Only later requests count.
    pub(crate) fn restarted(&self) -> Self {
        Self { totals: self.totals.clone(), ..Self::default() }
    }

    /// Adds the requests since the last call.
    pub fn look<'a>(&mut self, own: &MountTraffic, workers: impl Iterator<Item = WorkerTraffic<'a>>, now: Instant) {
        let earlier = std::mem::take(&mut self.totals);
        // The totals of a sender start again when it restarts.
        let mut growth = |sender, traffic| {
            let totals = Tally::of(traffic);
            self.totals.insert(sender, totals);
            totals.combine(earlier.get(&sender).copied().unwrap_or_default(), u64::saturating_sub)
        };
        let of_master = growth(None, own);
        let of_workers = workers.fold(Tally::default(), |sum, WorkerTraffic { worker, totals, is_telling }| {
            let growth = growth(Some(worker), totals);
            if is_telling { sum.combine(growth, u64::saturating_add) } else { sum }
        });
        self.master.push(of_master, now);
        self.workers.push(of_workers, now);
    }

    /// Whether to check the store now. [`Self::end_check`] must follow.
    pub fn begin_check(&mut self, now: Instant) -> bool {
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

    /// Records the result of a check, also of one that was to open the store.
    pub fn end_check(&mut self, result: Result<(), citius_wire::Failure>, now: Instant) {
        if matches!((&self.check, &result), (Check::Failed(..), Ok(()))) {
            (self.master, self.workers) = Default::default();
        }
        let status = result.as_ref().err().map(|failure| failure.status);
        let is_refusal = matches!(status, Some(Status::InvalidArgument | Status::PermissionDenied));
        self.refusals = if is_refusal { self.refusals.saturating_add(1) } else { 0 };
        self.check = result.map_or_else(|failure| Check::Failed(now, failure.message), |()| Check::Passed(now));
        self.is_checking = false;
    }

    /// The error of the last check, if it has failed.
    pub(crate) fn check_error(&self) -> Option<&str> {
        if let Check::Failed(_, error) = &self.check { Some(error) } else { None }
    }

    /// Whether the store keeps refusing its check.
    pub(crate) fn is_refusing(&self) -> bool {
        self.refusals >= REFUSALS_MAX
    }

    /// Forgets the failed attempts to open the store, and their requests.
    pub(crate) fn note_open(&mut self) {
        *self = self.restarted();
    }

    pub(crate) fn fault(&self, now: Instant) -> Option<Fault> {
        if let Some(error) = self.check_error() {
            return Some(Fault::CheckFails(error.to_owned()));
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
        health.end_check(Err(citius_wire::Failure::invalid("revoked")), now);
        assert!(!health.begin_check(now));
        let later = now + 10 * HEALTH_WINDOW;
        health.workers.push(tally(9, Failure::Refused, 9), later);
        assert_eq!(health.fault(later), Some(Fault::CheckFails("revoked".to_owned())));
        assert!(health.begin_check(later));
        health.end_check(Ok(()), later);
        assert!(health.fault(later + GRACE).is_none() && !health.begin_check(later + HEALTH_WINDOW));
    }

    #[test]
    fn failures_of_workers_show_although_the_check_passes_and_expire() {
        let (mut health, now) = after(tally(12, Failure::Server, 3));
        assert!(health.begin_check(now));
        health.end_check(Ok(()), now);
        let expected = Fault::RequestsFail { senders: "the workers", kind: Failure::Server, failed: 3, requests: 12 };
        assert_eq!(health.fault(now), Some(expected));
        assert!(!health.begin_check(now + 2 * CHECK_INTERVAL), "nothing has failed since");
        health.workers.push(Tally::default(), now + HEALTH_WINDOW);
        assert_eq!(health.fault(now + HEALTH_WINDOW), None);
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
