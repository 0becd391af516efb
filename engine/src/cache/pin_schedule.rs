//! Schedules the *rounds* in which a worker compares its cache with the pinned files and loads missing blocks.

use super::event::PinState;

/// The time between scans of the pinned files if nothing triggers one. These periodic scans are needed because changes
/// that other programs make in the under-store trigger none.
const ROUND_INTERVAL_MS: u64 = 60_000;
/// The minimum delay between a change and the scan of pinned files that it triggers, so that one scan covers a burst.
const DELAY_MS: u64 = 1_000;
/// The pause after a scan is this many times as long as it took to list the pinned files, up to `PAUSE_MS_MAX`. This
/// bounds the load on the master. The time for loading files does not count, because the next scan does not repeat it.
const PAUSE_FACTOR: u64 = 10;
const PAUSE_MS_MAX: u64 = 300_000;

/// A scan that is due: the worker should compare its cache with the pinned files, and load missing blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PinRound {
    /// Whether pinned files that an earlier scan found fully cached may lack blocks now.
    pub may_have_lost: bool,
}

/// Decides when to scan the pinned files for missing blocks; each scan is a *round*. Times are milliseconds on a
/// monotonic clock.
#[derive(Debug, Default)]
pub struct PinSchedule {
    /// The version of the cluster view, and the cache's pin counters, at the start of the last scan.
    seen: Option<(u64, PinState)>,
    changed_ms: Option<u64>,
    /// How long the last scan took to list the pinned files.
    listing_ms: u64,
    ended_ms: u64,
    /// The pause before an incomplete scan is retried. It doubles with each incomplete scan, up to `ROUND_INTERVAL_MS`,
    /// and is 0 after a complete one.
    retry_ms: u64,
}

impl PinSchedule {
    /// Begins a scan of the pinned files if one is due. `view` is the version of the worker's view of the cluster.
    pub fn begin(&mut self, view: u64, state: PinState, now_ms: u64) -> Option<PinRound> {
        let (seen_view, seen) = self.seen.unzip();
        let is_new_view = seen_view != Some(view);
        let seen = seen.unwrap_or_default();
        let may_have_lost = is_new_view || state.losses != seen.losses;
        let changed_ms = match may_have_lost || state.arrivals != seen.arrivals || self.retry_ms > 0 {
            true => *self.changed_ms.get_or_insert(now_ms) + DELAY_MS,
            false => self.ended_ms + ROUND_INTERVAL_MS,
        };
        // Skip the pause between scans if the cluster view is new, because the pins or the workers may have changed.
        let pause_ms = (self.listing_ms * PAUSE_FACTOR).min(PAUSE_MS_MAX).max(self.retry_ms);
        if now_ms < changed_ms || !is_new_view && now_ms < self.ended_ms + pause_ms {
            return None;
        }
        (self.seen, self.changed_ms) = (Some((view, state)), None);
        Some(PinRound { may_have_lost })
    }

    /// Records the end of a scan. One that has not loaded all missing blocks is retried after a pause.
    pub fn end(&mut self, listing_ms: u64, is_complete: bool, now_ms: u64) {
        (self.listing_ms, self.ended_ms) = (listing_ms, now_ms);
        self.retry_ms = if is_complete { 0 } else { (2 * self.retry_ms).clamp(DELAY_MS, ROUND_INTERVAL_MS) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates the next scan, which lists files for `listing_ms` and loads them for a minute. Returns the wait before
    /// it began, and whether pinned blocks may have been lost since the previous scan.
    fn next(schedule: &mut PinSchedule, view: u64, state: PinState, listing_ms: u64, is_complete: bool) -> (u64, bool) {
        let from_ms = schedule.ended_ms;
        let mut times = (from_ms..).step_by(100);
        let (now_ms, round) = times.find_map(|now_ms| Some((now_ms, schedule.begin(view, state, now_ms)?))).unwrap();
        schedule.end(listing_ms, is_complete, now_ms + listing_ms + 60_000);
        (now_ms - from_ms, round.may_have_lost)
    }

    #[test]
    fn rounds_follow_changes_and_leave_pauses() {
        let schedule = &mut PinSchedule::default();
        let mut state = PinState::default();
        assert_eq!(next(schedule, 1, state, 0, true), (DELAY_MS, true));
        assert_eq!(next(schedule, 1, state, 0, true), (ROUND_INTERVAL_MS, false));
        state.arrivals += 1;
        assert_eq!(next(schedule, 1, state, 3_000, true), (DELAY_MS, false));
        state.losses += 1;
        assert_eq!(next(schedule, 1, state, 0, false), (30_000, true));
        let retries = [(); 8].map(|()| next(schedule, 1, state, 0, false).0 / 1_000);
        assert_eq!(retries, [1, 2, 4, 8, 16, 32, 60, 60]);
        assert_eq!(next(schedule, 2, state, 0, true), (DELAY_MS, true));
    }
}
