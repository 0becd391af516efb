//! Decides which cached answers a request may get. [`Tolerance::new`] does that for every read and every change, from the
//! request's [`AgeLimit`] and the sync interval of its mount. The rest of the view and the master only compare.

use std::num::NonZeroUsize;

use citius_wire::{Freshness, Login, is_in_staging_directory};
use lru::LruCache;
use parking_lot::Mutex;

use crate::{Found, Source, SyncInterval, View};

/// The greatest age of the cached metadata against which a change is checked, if its caller waits for the store anyway.
const RECENT_MS: u64 = 4_000;
/// The number of shards of [`ScanStarts`].
const SHARDS: usize = 64;
/// The most scans in one shard whose starts are remembered.
const STARTS_MAX: NonZeroUsize = NonZeroUsize::new(256).expect("it is not zero");

/// The earliest time at which an answer may have been requested from the store. It does not move during a slow call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Since(pub(crate) u64);

impl Since {
    /// Any answer will do.
    pub const EVER: Self = Self(0);
    /// Only a request of its own will do.
    pub const NEVER: Self = Self(u64::MAX);

    /// Whether an answer that was requested at this time may be used.
    #[inline]
    pub fn accepts(self, requested_ms: u64) -> bool {
        requested_ms >= self.0
    }
}

/// How old the answers to one request may be, in whichever mount.
///
/// The cache can only allow a change. The change's request to the store then carries a condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AgeLimit {
    /// The store is asked.
    Zero,
    /// A second, or a few with a longer sync interval. It is for a change whose caller waits for the store anyway.
    Recent,
    /// The whole sync interval. It is for the master's own lookups, and for a change that does not wait for the store.
    OfMount,
    /// The limit that a client has named for a read.
    Named {
        /// As the request or the login has it.
        freshness: Freshness,
        /// Whether the limit also holds if a user has set a longer sync interval, or allows stale answers.
        is_binding: bool,
        /// When the request's scan began.
        start_ms: Option<u64>,
        /// See [`Tolerance::saves_request`].
        saves_request: bool,
    },
}

impl AgeLimit {
    /// The limit of a client's reads that name none.
    pub fn of(login: &Login) -> Self {
        // Commands, jobs and the HTTP API often look at a file only to manage the cache.
        let saves_request = !matches!(&*login.interface, "cli" | "job" | "http");
        let is_binding = login.consistency.asks_store;
        Self::Named { freshness: Freshness::of(login), is_binding, start_ms: None, saves_request }
    }

    /// The limit of a client's change. Its caller may wait for the store, or leave the change pending.
    pub fn of_change(login: &Login, waits_for_store: bool) -> Self {
        match (login.consistency.asks_store, waits_for_store) {
            (true, _) => Self::Zero,
            (false, true) => Self::Recent,
            (false, false) => Self::OfMount,
        }
    }

    /// The limit of a read that may name its freshness.
    pub fn within(self, freshness: Option<Freshness>, starts: &ScanStarts, now_ms: u64) -> Self {
        let Some(freshness @ Freshness { age_ms, start_id, .. }) = freshness else { return self };
        let start_ms = (start_id != 0).then(|| starts.earliest_ms(start_id, now_ms.saturating_sub(age_ms.into())));
        let is_binding = matches!(self, Self::Named { is_binding: true, .. });
        Self::Named { freshness, is_binding, start_ms, saves_request: self.saves_request() }
    }

    fn saves_request(self) -> bool {
        matches!(self, Self::Named { saves_request: true, .. })
    }

    /// The same limit, for an answer that no program has asked for yet.
    pub fn ahead(mut self) -> Self {
        if let Self::Named { saves_request, .. } = &mut self {
            *saves_request = false;
        }
        self
    }

    /// The same limit, if it also holds in a mount with a longer sync interval.
    pub fn binding(mut self) -> Self {
        if let Self::Named { is_binding, .. } = &mut self {
            *is_binding = true;
        }
        self
    }

    /// The limit for checking only that a directory exists, on which no file's content depends.
    pub fn for_directory(self) -> Self {
        if self == Self::Zero { self } else { Self::OfMount }
    }

    /// The limit for checking that a path is free, or is a directory. Hadoop and Spark create, rename and delete a
    /// directory for each task, in a staging directory that only their job uses.
    pub fn for_name(self, store_path: &str) -> Self {
        if is_in_staging_directory(store_path) { Self::OfMount } else { self }
    }
}

/// When some recent scans began, on the master's clock. A request names only an age, to which its way to the
/// master adds. Without this, the listing that a scan has asked for would be too old for a slower request of that scan.
///
/// All connections share one table, because the listings of one walk arrive on many. A request outside a scan takes no
/// lock, and each scan has one shard, for which other scans seldom compete.
pub struct ScanStarts([Mutex<LruCache<u64, u64>>; SHARDS]);

impl Default for ScanStarts {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Mutex::new(LruCache::sparse(STARTS_MAX))))
    }
}

impl ScanStarts {
    /// Returns the earliest start that any request of a scan has named, including this one.
    fn earliest_ms(&self, start_id: u64, named_ms: u64) -> u64 {
        let mut shard = self.0[start_id as usize % SHARDS].lock();
        let start_ms = shard.get_or_insert_mut(start_id, || named_ms);
        *start_ms = named_ms.min(*start_ms);
        *start_ms
    }
}

/// The cached answers that one request may get in one mount.
#[derive(Clone, Copy, Debug)]
pub struct Tolerance {
    /// When the request arrived.
    pub now_ms: u64,
    /// The oldest answers that it may get.
    pub since: Since,
    /// How long an answer that is fetched now serves the sender's later requests.
    pub lifetime_ms: u64,
    /// Whether a program has asked, which would have sent the store a request without the cache.
    pub(crate) saves_request: bool,
    pub(crate) trusts_missing: bool,
    pub(crate) is_scan: bool,
    /// Whether the request has chosen `since`, and not the mount.
    pub(crate) has_own_limit: bool,
    /// Whether the limit also holds during an outage.
    pub(crate) is_binding: bool,
}

impl View {
    /// The tolerance of a request that arrives now.
    pub fn tolerance(&self, source: &Source, limit: AgeLimit) -> Tolerance {
        Tolerance::new(source.interval, limit, self.host.now_ms())
    }
}

impl Tolerance {
    /// Accepts every answer within an interval.
    #[inline]
    pub(crate) fn of_interval(interval: SyncInterval, now_ms: u64) -> Self {
        let lifetime_ms = interval.as_ms();
        let since = match lifetime_ms {
            0 => Since::NEVER,
            u64::MAX => Since::EVER,
            age_ms => Since(now_ms.saturating_sub(age_ms - 1)),
        };
        Self {
            now_ms,
            since,
            lifetime_ms,
            saves_request: true,
            trusts_missing: true,
            is_scan: false,
            has_own_limit: false,
            is_binding: false,
        }
    }

    /// The tolerance of a request in a mount with this sync interval.
    #[inline]
    pub fn new(interval: SyncInterval, limit: AgeLimit, now_ms: u64) -> Self {
        let interval = match limit {
            AgeLimit::Named { freshness, is_binding, start_ms, saves_request }
                if is_binding || interval == SyncInterval::Automatic =>
            {
                return Self {
                    saves_request,
                    ..Self::of_named_limit(interval, (freshness, is_binding, start_ms), now_ms)
                };
            }
            AgeLimit::Named { .. } | AgeLimit::OfMount => interval,
            AgeLimit::Recent => SyncInterval::Millis(interval.outside_scans().as_ms().min(RECENT_MS)),
            AgeLimit::Zero => SyncInterval::Zero,
        };
        Self { saves_request: limit.saves_request(), ..Self::of_interval(interval, now_ms) }
    }

    #[inline]
    fn of_named_limit(
        interval: SyncInterval,
        (freshness, is_binding, start_ms): (Freshness, bool, Option<u64>),
        now_ms: u64,
    ) -> Self {
        let limit = |ms: u64| interval.as_ms().min(ms).min(Freshness::AGE_MS_MAX.into());
        let age_ms = limit(start_ms.map_or(freshness.age_ms.into(), |start_ms| now_ms.saturating_sub(start_ms)));
        let is_scan = limit(freshness.scan_ms.into()) > 0;
        let has_own_limit = age_ms > 0 || is_scan;
        let since = if has_own_limit { Since(now_ms.saturating_sub(age_ms)) } else { Since::NEVER };
        let lifetime_ms = limit(freshness.scan_ms.max(Freshness::AGE_MS).into());
        Self {
            now_ms,
            since,
            lifetime_ms,
            saves_request: true,
            trusts_missing: freshness.trusts_missing,
            is_scan,
            has_own_limit,
            is_binding,
        }
    }

    /// Whether a cached answer that was requested at this time may be served.
    #[inline]
    pub(crate) fn accepts(&self, found: &Found, requested_ms: u64) -> bool {
        self.since.accepts(requested_ms) && self.trusts(found)
    }

    /// Whether a cached answer of the right age may be served.
    #[inline]
    pub(crate) fn trusts(&self, found: &Found) -> bool {
        self.trusts_missing || *found != Found::Nothing
    }

    /// Whether the request has its own limit, which a listing that began at `began_ms` does not meet.
    pub(crate) fn is_later_than(&self, began_ms: u64) -> bool {
        self.has_own_limit && !self.since.accepts(began_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::SyncInterval::{Automatic, Infinite, Millis, Zero};
    use super::*;

    #[test]
    fn a_chosen_interval_replaces_every_limit_but_that_of_a_client_that_asks_the_store() {
        let limits = |age_ms, scan_ms, is_binding| {
            let age_limit = AgeLimit::Named {
                freshness: Freshness { age_ms, scan_ms, ..Freshness::default() },
                is_binding,
                start_ms: None,
                saves_request: true,
            };
            [Automatic, Zero, Millis(100), Infinite].map(|interval| Tolerance::new(interval, age_limit, 100_000).since)
        };
        assert_eq!(limits(1_000, 0, false), [Since(99_000), Since::NEVER, Since(99_901), Since::EVER]);
        assert_eq!(limits(u32::MAX, 30_000, false), [Since(70_000), Since::NEVER, Since(99_901), Since::EVER]);
        assert_eq!(limits(0, 0, true), [Since::NEVER; 4]);
        assert_eq!(limits(800, 1_000, true), [Since(99_200), Since::NEVER, Since(99_900), Since(99_200)]);
    }

    #[test]
    fn metadata_expires_at_the_end_of_the_interval() {
        let since = |ms, now_ms| Tolerance::new(SyncInterval::from_ms(ms).unwrap(), AgeLimit::OfMount, now_ms).since;
        assert!(since(10, 109).accepts(100) && !since(10, 110).accepts(100));
        assert!(!since(0, 100).accepts(100));
        assert!(since(-1, u64::MAX).accepts(0));
    }

    #[test]
    fn a_change_relies_on_old_answers_only_for_directories_and_in_a_staging_directory() {
        let ages = |limit| {
            let intervals = [Automatic, Zero, Millis(100), Millis(60_000)];
            intervals.map(|interval| Tolerance::new(interval, limit, 100_000).lifetime_ms)
        };
        assert_eq!(ages(AgeLimit::Recent.for_name("table/part")), [1_000, 0, 100, 4_000]);
        assert_eq!(ages(AgeLimit::Zero.for_name("table/_temporary").for_directory()), [0; 4]);
        for limit in [AgeLimit::Recent.for_directory(), AgeLimit::Zero.for_name("table/_temporary/0")] {
            assert_eq!(ages(limit), [30_000, 0, 100, 60_000]);
        }
    }

    #[test]
    fn a_change_asks_the_store_if_its_client_says_so_and_not_for_the_name_of_that() {
        let limits = |login: &Login| [true, false].map(|waits_for_store| AgeLimit::of_change(login, waits_for_store));
        let mut login = Login { interface: "http".to_owned(), ..Login::default() };
        assert_eq!(limits(&login), [AgeLimit::Recent, AgeLimit::OfMount]);
        login.consistency.asks_store = true;
        assert_eq!(limits(&login), [AgeLimit::Zero; 2]);
    }

    #[test]
    fn a_slower_request_of_a_scan_accepts_what_an_earlier_one_has_fetched() {
        let starts = ScanStarts::default();
        let since = |start_id, age_ms, now_ms| {
            let freshness = Freshness { age_ms, trusts_missing: true, scan_ms: 1_000, start_id };
            Tolerance::new(Automatic, AgeLimit::Zero.within(Some(freshness), &starts, now_ms), now_ms + 5).since.0
        };
        assert_eq!([since(1, 0, 102), since(1, 50, 190), since(2, 50, 190), since(1, 99, 200)], [102, 102, 140, 101]);
        assert_eq!(since(1, 30_000, 60_000), 30_005, "no scan has answers that are older than that");
    }

    #[test]
    fn a_connection_learns_the_start_of_a_scan_from_another_one() {
        let freshness = Some(Freshness { age_ms: 0, trusts_missing: true, scan_ms: 1_000, start_id: 1 });
        let starts = ScanStarts::default();
        let first = std::thread::scope(|scope| scope.spawn(|| AgeLimit::Zero.within(freshness, &starts, 100)).join());
        assert_eq!(AgeLimit::Zero.within(freshness, &starts, 105), first.unwrap());
    }
}
