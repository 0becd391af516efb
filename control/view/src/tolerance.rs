//! Decides which cached answers a request may get, from its [`Freshness`] and the sync interval of its mount. The rest of
//! the view only compares.

use std::num::NonZeroUsize;

use citius_wire::{Freshness, Login};
use lru::LruCache;

use crate::{Found, SyncInterval};

/// The greatest age of the cached metadata against which a change is checked, if its caller waits for the store anyway.
const RECENT_MS: u64 = 4_000;
/// The most scans of one connection whose starts are remembered.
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

/// The limit of a client for one request. The default accepts no cached answer that it can refuse.
#[derive(Clone, Copy, Debug, Default)]
pub struct AgeLimit {
    freshness: Freshness,
    /// Whether the limit also holds if a user has set a longer sync interval, or allows stale answers.
    is_binding: bool,
    /// When the request's scan began.
    start_ms: Option<u64>,
}

impl AgeLimit {
    /// The limit of a client's requests that name none.
    pub fn of(login: &Login) -> Self {
        Self { freshness: Freshness::of(login), is_binding: login.consistency.asks_store, start_ms: None }
    }

    /// The limit of a request that may name its freshness.
    pub fn within(self, freshness: Option<Freshness>, starts: &mut ScanStarts, now_ms: u64) -> Self {
        let Some(freshness @ Freshness { age_ms, start_id, .. }) = freshness else { return self };
        let start_ms = (start_id != 0).then(|| {
            let start_ms = starts.0.get_or_insert_mut(start_id, || u64::MAX);
            *start_ms = now_ms.saturating_sub(age_ms.into()).min(*start_ms);
            *start_ms
        });
        Self { freshness, start_ms, ..self }
    }
}

/// When the scans of one connection began, on the master's clock. A request names only an age, to which its way to the
/// master adds. Without this, the listing that a scan has asked for would be too old for a slower request of that scan.
pub struct ScanStarts(LruCache<u64, u64>);

impl Default for ScanStarts {
    fn default() -> Self {
        Self(LruCache::sparse(STARTS_MAX))
    }
}

/// How far the check of a create, a delete or a rename relies on the cache. The cache can only allow a change, whose
/// request to the store then carries a condition.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reliance {
    /// The store is asked.
    Never,
    /// The metadata is at most a second old, or a few with a longer sync interval.
    Recent,
    /// The metadata serves for the whole sync interval, because the caller does not want to wait for the store.
    Cached,
}

impl Reliance {
    /// The reliance for checking only that a directory exists. Older metadata is good enough for that, because no file
    /// content depends on it.
    pub fn for_directory(self) -> Self {
        if self == Self::Never { self } else { Self::Cached }
    }

    /// The interval for the check, in a mount with this sync interval.
    pub fn interval(self, of_mount: SyncInterval) -> SyncInterval {
        match self {
            Self::Never => SyncInterval::Zero,
            Self::Recent => SyncInterval::Millis(of_mount.outside_scans().as_ms().min(RECENT_MS)),
            Self::Cached => of_mount,
        }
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
    pub(crate) trusts_missing: bool,
    pub(crate) is_scan: bool,
    /// Whether the request has chosen `since`, and not the mount.
    pub(crate) has_own_limit: bool,
    /// Whether the limit also holds during an outage.
    pub(crate) is_binding: bool,
}

impl Tolerance {
    /// The tolerance of a request that has no limit: the mount's interval decides.
    #[inline]
    pub fn of_mount(interval: SyncInterval, now_ms: u64) -> Self {
        let (since, lifetime_ms) = (interval.since(now_ms), interval.as_ms());
        Self {
            now_ms,
            since,
            lifetime_ms,
            trusts_missing: true,
            is_scan: false,
            has_own_limit: false,
            is_binding: false,
        }
    }

    /// The tolerance of a client's request in a mount with this sync interval.
    #[inline]
    pub fn new(interval: SyncInterval, AgeLimit { freshness, is_binding, start_ms }: AgeLimit, now_ms: u64) -> Self {
        if interval != SyncInterval::Automatic && !is_binding {
            return Self::of_mount(interval, now_ms);
        }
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
            trusts_missing: freshness.trusts_missing,
            is_scan,
            has_own_limit,
            is_binding,
        }
    }

    /// The same request, if it may get no cached answer.
    pub fn without_cache(self) -> Self {
        Self { since: Since::NEVER, has_own_limit: false, ..self }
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
            let age_limit = AgeLimit {
                freshness: Freshness { age_ms, scan_ms, ..Freshness::default() },
                is_binding,
                start_ms: None,
            };
            [Automatic, Zero, Millis(100), Infinite].map(|interval| Tolerance::new(interval, age_limit, 100_000).since)
        };
        assert_eq!(limits(1_000, 0, false), [Since(99_000), Since::NEVER, Since(99_901), Since::EVER]);
        assert_eq!(limits(u32::MAX, 30_000, false), [Since(70_000), Since::NEVER, Since(99_901), Since::EVER]);
        assert_eq!(limits(0, 0, true), [Since::NEVER; 4]);
        assert_eq!(limits(800, 1_000, true), [Since(99_200), Since::NEVER, Since(99_900), Since(99_200)]);
    }

    #[test]
    fn a_slower_request_of_a_scan_accepts_what_an_earlier_one_has_fetched() {
        let mut starts = ScanStarts::default();
        let mut since = |start_id, age_ms, now_ms| {
            let freshness = Freshness { age_ms, trusts_missing: true, scan_ms: 1_000, start_id };
            Tolerance::new(Automatic, AgeLimit::default().within(Some(freshness), &mut starts, now_ms), now_ms + 5)
                .since
                .0
        };
        assert_eq!([since(1, 0, 102), since(1, 50, 190), since(2, 50, 190), since(1, 99, 200)], [102, 102, 140, 101]);
        assert_eq!(since(1, 30_000, 60_000), 30_005, "no scan has answers that are older than that");
    }
}
