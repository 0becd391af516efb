//! Decides which cached answers a request may get, from its [`Freshness`] and the sync interval of its mount. The rest of
//! the view only compares.

use citius_wire::Freshness;

use crate::{Found, SyncInterval};

/// The greatest age of the cached metadata against which a change is checked, if its caller waits for the store anyway.
const RECENT_MS: u64 = 4_000;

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
    /// What the request has asked for.
    pub freshness: Freshness,
    /// Whether the limit also holds if a user has set a longer sync interval, or allows stale answers.
    pub is_binding: bool,
}

impl AgeLimit {
    /// The limit of a request that may name its freshness.
    pub fn within(self, freshness: Option<Freshness>) -> Self {
        Self { freshness: freshness.unwrap_or(self.freshness), ..self }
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
    /// See [`AgeLimit::is_binding`].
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
    pub fn new(interval: SyncInterval, AgeLimit { freshness, is_binding }: AgeLimit, now_ms: u64) -> Self {
        if interval != SyncInterval::Automatic && !is_binding {
            return Self::of_mount(interval, now_ms);
        }
        let limit = |ms: u32| interval.as_ms().min(ms.min(Freshness::AGE_MS_MAX).into());
        let (age_ms, is_scan) = (limit(freshness.age_ms), limit(freshness.scan_ms) > 0);
        let has_own_limit = age_ms > 0 || is_scan;
        let since = if has_own_limit { Since(now_ms.saturating_sub(age_ms)) } else { Since::NEVER };
        let lifetime_ms = limit(freshness.scan_ms.max(Freshness::AGE_MS));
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
            let age_limit = AgeLimit { freshness: Freshness { age_ms, trusts_missing: false, scan_ms }, is_binding };
            [Automatic, Zero, Millis(100), Infinite].map(|interval| Tolerance::new(interval, age_limit, 100_000).since)
        };
        assert_eq!(limits(1_000, 0, false), [Since(99_000), Since::NEVER, Since(99_901), Since::EVER]);
        assert_eq!(limits(u32::MAX, 30_000, false), [Since(70_000), Since::NEVER, Since(99_901), Since::EVER]);
        assert_eq!(limits(0, 0, true), [Since::NEVER; 4]);
        assert_eq!(limits(800, 1_000, true), [Since(99_200), Since::NEVER, Since(99_900), Since(99_200)]);
    }
}
