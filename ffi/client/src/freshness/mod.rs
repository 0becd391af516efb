//! Decides how old the answer to each stat, open and listing may be. docs/guarantees.md has the rule.
//!
//! | file | content |
//! |---|---|
//! | `scan` | notices that a process scans a tree |
//! | `earlier_reads` | keeps an outdated read from ending in a lost update |
//! | `read_board` | tells the POSIX mounts and the libraries of a program about each other's reads |

mod earlier_reads;
mod read_board;
mod scan;

use citius_wire::{EntryKind, FileInfo, Freshness, Persistence};
use core::cell::Cell;
use core::future::poll_fn;
use core::hash::{BuildHasher, BuildHasherDefault, Hash};
use core::pin::Pin;
pub(crate) use earlier_reads::{EarlierReads, Read};
pub use earlier_reads::{Loss, SharedReads};
pub(crate) use read_board::{ReadBoard, Reader};
use scan::Sight;
pub(crate) use scan::{Scan, Subject};
use std::collections::HashMap;
use std::hash::DefaultHasher;
use std::time::{Duration, Instant, SystemTime};

pub(crate) const SECOND: Duration = Duration::from_millis(Freshness::AGE_MS as u64);
const AGE_MAX: Duration = Duration::from_millis(Freshness::AGE_MS_MAX as u64);
/// Stores tell the time of a file in whole seconds.
const TIME_RESOLUTION_MS: u64 = 1_000;
/// The master adds the time that a request takes to reach it to the request's age. Without this allowance, the listing with
/// which a scan has begun would be too old for a slower request of that scan.
const TRANSIT_MAX: Duration = Duration::from_millis(100);

/// On whose behalf calls are made, which decides how old their answers may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asker {
    /// A process, of which a POSIX mount serves many. Each has its own scans.
    Process {
        /// Its process id.
        id: u32,
        /// Its process group. The commands of a script share one.
        group: u32,
        /// The id of its user on this host.
        user: u32,
    },
    /// One piece of work, which must see the store as it was at this time or later. The time is on the clock of
    /// [`Runtime::lease_time`](citius_rpc::Runtime::lease_time).
    Since(Instant),
}

thread_local! {
    static ASKER: Cell<Asker> = const { Cell::new(Asker::Process { id: 0, group: 0, user: 0 }) };
}

impl Asker {
    /// The asker of the calls that this thread is polling.
    pub(crate) fn current() -> Self {
        ASKER.get()
    }

    /// Runs `calls` on behalf of this asker.
    pub fn run<F: Future + Unpin>(self, mut calls: F) -> impl Future<Output = F::Output> {
        struct Restore(Asker);
        impl Drop for Restore {
            fn drop(&mut self) {
                ASKER.set(self.0);
            }
        }
        poll_fn(move |context| {
            let _outer = Restore(ASKER.replace(self));
            Pin::new(&mut calls).poll(context)
        })
    }
}

/// The age of an answer, for a cache outside the client. Such a cache cannot tell a scan from a program that polls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Age {
    time: Duration,
    /// Whether the time counts from the request to the store. With a sync interval that a user has set, it counts from the
    /// master's reply.
    is_since_store: bool,
}

impl Age {
    pub(crate) fn since_store(time: Duration) -> Self {
        Self { time, is_since_store: true }
    }

    /// The age when this much more time has passed.
    #[must_use]
    pub fn after(self, time: Duration) -> Self {
        Self { time: self.time + time, ..self }
    }

    /// The age, if it is so great that the answer may serve only a scan. Other answers can expire on their way.
    pub fn of_scan(self) -> Option<Duration> {
        (self.is_since_store && self.time >= SECOND + TRANSIT_MAX).then_some(self.time)
    }

    /// How much of its second has passed for the process that has asked. A scan's stats and opens of a name are one use, so
    /// its answers count as new.
    pub fn spent(self) -> Duration {
        self.of_scan().map_or(self.time, |_| Duration::ZERO)
    }
}

/// The freshness that one call needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Need {
    pub(crate) now: Instant,
    /// The earliest time at which the answer may have been fetched from the store.
    pub(crate) since: Instant,
    pub(crate) trusts_missing: bool,
    /// See [`Freshness::scan_ms`].
    pub(crate) scan_ms: u32,
}

impl Need {
    /// The need of a call that is in no scan.
    pub(crate) fn usual(usual: Freshness, now: Instant) -> Self {
        Self { now, since: before(now, usual.age_ms), trusts_missing: usual.trusts_missing, scan_ms: 0 }
    }

    /// The need of work that no program waits for. Its results serve only calls for which they are fresh enough.
    pub(crate) fn of_background(now: Instant) -> Self {
        Self::of_work(before(now, Freshness::AGE_MS_MAX), Freshness::AGE_MS_MAX, now)
    }

    /// The need of a client that takes no cached listing, but for those that were fetched since its walk began.
    pub(crate) fn of_uncached_listing(walk_began: Option<Instant>, now: Instant) -> Self {
        Self::of_work(walk_began.unwrap_or(now), walk_began.map_or(0, |_| Freshness::AGE_MS_MAX), now)
    }

    pub(crate) fn of_work(since: Instant, scan_ms: u32, now: Instant) -> Self {
        Self { now, since: since.max(before(now, Freshness::AGE_MS_MAX)), trusts_missing: true, scan_ms }
    }

    /// The need of a call in a scan that began at `began`. A client that asks the store has short scans.
    pub(crate) fn in_scan(usual: Freshness, began: Instant, now: Instant) -> Self {
        let need = Self::usual(usual, now);
        if usual.age_ms == 0 {
            return Self { since: began.max(before(now, Freshness::AGE_MS)), scan_ms: Freshness::AGE_MS, ..need };
        }
        let since = need.since.min(began.checked_sub(TRANSIT_MAX).unwrap_or(began));
        Self::of_work(since, Freshness::AGE_MS_MAX, now)
    }

    /// The need as a request names it.
    pub(crate) fn freshness(self) -> Freshness {
        let age = self.now.saturating_duration_since(self.since).min(AGE_MAX);
        let Self { trusts_missing, scan_ms, .. } = self;
        let start_id = if scan_ms == 0 { 0 } else { hash_of(self.since) };
        Freshness { age_ms: age.as_millis() as u32, trusts_missing, scan_ms, start_id }
    }
}

fn before(now: Instant, ms: u32) -> Instant {
    now.checked_sub(Duration::from_millis(ms.into())).unwrap_or(now)
}

fn hash_of(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

fn wall_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as u64)
}

/// The scans of a client's processes.
#[derive(Default)]
pub(crate) struct Scans {
    by_process: HashMap<u32, Scan>,
    prune_at: usize,
}

impl Scans {
    pub(crate) fn of(&mut self, process: u32, now: Instant) -> &mut Scan {
        if self.by_process.len() > self.prune_at {
            self.by_process.retain(|_, scan| !scan.has_ended(now));
            self.prune_at = 2 * self.by_process.len();
        }
        self.by_process.entry(process).or_insert_with(|| Scan::new(now))
    }
}

pub(crate) fn sight_of(entries: &[FileInfo]) -> Sight {
    let digest = entries.iter().fold(0, |digest: u32, info| {
        digest.wrapping_mul(31).wrapping_add(u128::from_le_bytes(info.version.0) as u32 | 1)
    });
    // A change that is still pending was made through Citius, where every answer shows it.
    let stored =
        entries.iter().filter(|info| info.kind == EntryKind::File && info.persistence == Persistence::Persisted);
    let age_of = |newest_ms: u64| wall_ms().saturating_sub(newest_ms.saturating_add(TIME_RESOLUTION_MS));
    Sight { digest, age_min: stored.map(|info| info.modified_ms).max().map(age_of).map(Duration::from_millis) }
}
