//! Decides which cached answers a request may get, from its [`Freshness`] and the sync interval of its mount.

use citius_wire::Freshness;

use super::{Found, SyncInterval};

/// The limit of a client for one request. The default accepts no cached answer that it can refuse.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AgeLimit {
    pub(crate) freshness: Freshness,
    /// Whether the limit also holds if a user has set a longer sync interval.
    pub(crate) is_binding: bool,
}

impl AgeLimit {
    /// The limit of a request that may name its freshness.
    pub(crate) fn within(self, freshness: Option<Freshness>) -> Self {
        Self { freshness: freshness.unwrap_or(self.freshness), ..self }
    }
}

/// The cached answers that one request may get in one mount.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tolerance {
    /// When the request arrived.
    pub(crate) now_ms: u64,
    pub(crate) age_max: SyncInterval,
    pub(crate) trusts_missing: bool,
    /// How long an answer that is fetched now serves the sender's later requests.
    pub(crate) lifetime_ms: u64,
    pub(crate) is_scan: bool,
}

impl Tolerance {
    /// The tolerance of a request that has no limit: the mount's interval decides.
    pub(crate) fn of_mount(interval: SyncInterval, now_ms: u64) -> Self {
        Self { now_ms, age_max: interval, trusts_missing: true, lifetime_ms: interval.as_ms(), is_scan: false }
    }

    #[inline]
    pub(crate) fn new(interval: SyncInterval, AgeLimit { freshness, is_binding }: AgeLimit, now_ms: u64) -> Self {
        if interval != SyncInterval::Automatic && !is_binding {
            return Self::of_mount(interval, now_ms);
        }
        let limit = |ms: u32| interval.as_ms().min(ms.min(Freshness::AGE_MS_MAX).into());
        let is_scan = limit(freshness.scan_ms) > 0;
        let age_max = match limit(freshness.age_ms) {
            0 if !is_scan => SyncInterval::Zero,
            age_ms => SyncInterval::Since(now_ms.saturating_sub(age_ms)),
        };
        let lifetime_ms = limit(freshness.scan_ms.max(Freshness::AGE_MS));
        Self { now_ms, age_max, trusts_missing: freshness.trusts_missing, lifetime_ms, is_scan }
    }

    /// Whether a cached answer of the right age may be served.
    #[inline]
    pub(crate) fn trusts(&self, found: &Found) -> bool {
        self.trusts_missing || *found != Found::Nothing
    }

    /// Whether the request has its own limit, which a listing that began at `began_ms` does not meet.
    pub(crate) fn is_later_than(&self, began_ms: u64) -> bool {
        matches!(self.age_max, SyncInterval::Since(since_ms) if began_ms < since_ms)
    }

    /// Whether the request has its own limit.
    pub(crate) fn has_own_limit(&self) -> bool {
        matches!(self.age_max, SyncInterval::Since(_))
    }
}

#[cfg(test)]
mod tests {
    use super::SyncInterval::{Automatic, Infinite, Millis, Since, Zero};
    use super::*;

    #[test]
    fn a_chosen_interval_replaces_every_limit_but_that_of_a_client_that_asks_the_store() {
        let limits = |age_ms, scan_ms, is_binding| {
            let age_limit = AgeLimit { freshness: Freshness { age_ms, trusts_missing: false, scan_ms }, is_binding };
            [Automatic, Zero, Millis(100), Infinite]
                .map(|interval| Tolerance::new(interval, age_limit, 100_000).age_max)
        };
        assert_eq!(limits(1_000, 0, false), [Since(99_000), Zero, Millis(100), Infinite]);
        assert_eq!(limits(u32::MAX, 30_000, false), [Since(70_000), Zero, Millis(100), Infinite]);
        assert_eq!(limits(0, 0, true), [Zero; 4]);
        assert_eq!(limits(800, 1_000, true), [Since(99_200), Zero, Since(99_900), Since(99_200)]);
    }
}
