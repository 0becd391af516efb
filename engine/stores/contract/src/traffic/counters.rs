//! Counters of a mount's requests: number, bytes, failures and latencies.
//!
//! Counters only increase. They use relaxed atomics, because they are only displayed and no decision depends on them.

use std::{
    ops::Deref,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use citius_wire::{FAILURE_NAMES, LATENCY_BUCKETS, Latency, MountTraffic, OPERATION_NAMES};

use super::Failure;

/// Number of kinds of [`Operation`].
const OPERATIONS: usize = OPERATION_NAMES.len();

/// The purpose of a request, for statistics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Operation {
    /// Receives content of files.
    Read,
    /// Sends or publishes content of files.
    Write,
    /// Gets the metadata of one name.
    Stat,
    /// Lists names.
    List,
    /// Changes names: deletes, copies, creates.
    Change,
}

impl Operation {
    /// All kinds, in the order of [`MountTraffic::latencies`].
    pub const ALL: [Self; OPERATIONS] = [Self::Read, Self::Write, Self::Stat, Self::List, Self::Change];

    /// Its name in metrics.
    pub fn name(self) -> &'static str {
        OPERATION_NAMES[self as usize]
    }
}

/// The counters of one store. All its clients share them.
#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) requests: AtomicU64,
    pub(super) reads: AtomicU64,
    pub(super) bytes_read: AtomicU64,
    pub(super) bytes_written: AtomicU64,
    pub(super) retries: AtomicU64,
    pub(super) retries_denied: AtomicU64,
    pub(super) hedges: AtomicU64,
    pub(super) barred: AtomicU64,
    pub(super) saved: AtomicU64,
    failures: [AtomicU64; FAILURE_NAMES.len()],
    latencies: [SharedLatencies; OPERATIONS],
}

#[derive(Debug, Default)]
struct SharedLatencies {
    buckets: [AtomicU64; LATENCY_BUCKETS],
    sum_us: AtomicU64,
}

/// The counters of a mount. They outlive a store: when the mount is reopened, the new store continues them. Clones
/// share the same counters.
///
/// The counters are created at their first use, unless those of a previous store were taken over before. They must not
/// start again at zero, because Prometheus takes a decrease for a restart, and adds the whole value again.
#[derive(Debug, Clone, Default)]
pub(super) struct SharedCounters(Arc<OnceLock<Arc<Counters>>>);

impl SharedCounters {
    /// Continues the counters of a previous store. Does nothing if something was counted already: some stores are
    /// cached, and are the same object with the same counters when they are opened again.
    pub(super) fn continue_from(&self, before: &Self) {
        drop(self.0.set(Arc::clone(before.0.get_or_init(Arc::default))));
    }
}

impl Deref for SharedCounters {
    type Target = Counters;

    fn deref(&self) -> &Counters {
        self.0.get_or_init(Arc::default)
    }
}

impl Counters {
    pub(super) fn fail(&self, failure: Failure) {
        self.failures[failure as usize].fetch_add(1, Relaxed);
    }

    pub(super) fn time(&self, operation: Operation, latency: Duration) {
        let latencies = &self.latencies[operation as usize];
        latencies.buckets[Latency::bucket_of(latency)].fetch_add(1, Relaxed);
        latencies.sum_us.fetch_add(latency.as_micros() as u64, Relaxed);
    }

    /// Returns the counters, without the gauges and the mount's id.
    pub(super) fn snapshot(&self) -> MountTraffic {
        let requests = self.requests.load(Relaxed);
        let reads = self.reads.load(Relaxed);
        MountTraffic {
            read_requests: reads,
            other_requests: requests.saturating_sub(reads),
            read_bytes: self.bytes_read.load(Relaxed),
            write_bytes: self.bytes_written.load(Relaxed),
            retries: self.retries.load(Relaxed),
            retries_denied: self.retries_denied.load(Relaxed),
            hedges: self.hedges.load(Relaxed),
            barred: self.barred.load(Relaxed),
            saved_requests: self.saved.load(Relaxed),
            failures: self.failures.each_ref().map(|count| count.load(Relaxed)),
            latencies: self.latencies.each_ref().map(|shared| {
                let buckets = shared.buckets.each_ref().map(|count| count.load(Relaxed));
                Latency::new(&buckets, shared.sum_us.load(Relaxed))
            }),
            ..MountTraffic::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counters are indexed by the position of a kind in its list.
    #[test]
    fn kinds_are_at_their_index() {
        assert!(Operation::ALL.into_iter().enumerate().all(|(i, operation)| operation as usize == i));
        assert!(Failure::ALL.into_iter().enumerate().all(|(i, failure)| failure as usize == i));
    }

    #[test]
    fn snapshot_contains_the_counts() {
        let totals = Counters::default();
        totals.fail(Failure::Throttled);
        totals.time(Operation::List, Duration::from_millis(1));
        let shown = totals.snapshot();
        assert_eq!(shown.failures, [0, 0, 0, 1, 0, 0]);
        assert_eq!(shown.latencies.each_ref().map(Latency::count), [0, 0, 0, 1, 0]);
        assert_eq!(shown.latencies[3].sum_us, 1000);
    }

    /// Both stores count for one mount, including the requests that the old store still has in progress when it is
    /// replaced.
    #[test]
    fn counters_continue_those_of_another_store() {
        let old = SharedCounters::default();
        let new = SharedCounters::default();
        let beside = new.clone();
        old.requests.fetch_add(5, Relaxed);
        new.continue_from(&old);
        for counters in [&old, &new, &beside] {
            counters.requests.fetch_add(1, Relaxed);
        }
        assert_eq!([&old, &new, &beside].map(|counters| counters.snapshot().requests()), [8; 3]);
        new.continue_from(&SharedCounters::default());
        assert_eq!(new.snapshot().requests(), 8, "started counters are not replaced");
    }
}
