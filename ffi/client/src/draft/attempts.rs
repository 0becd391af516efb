//! Decides whether to restart the upload of a draft (an open file with unpublished changes) after its writer has
//! failed. This module reads no clock and does no I/O.

use citius_wire::Status;
use core::time::Duration;

/// How many times one call may restart its upload, after a worker restart or another client's rename, before it fails.
const LOST_WRITERS_MAX: u32 = 8;
/// The first pause between retries during an outage. Each further pause doubles, up to `PAUSE_MAX`.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// A transient failure, after which a new writer may succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Setback {
    LostWriter,
    /// The under-store or the cluster is throttling, failing or unreachable.
    Outage,
}

/// The retry state of one call on a draft. All times are measured from the start of that call.
pub(super) struct Attempts {
    time_limit: Duration,
    lost_writers: u32,
    /// When the outage began. The time limit counts from then, because a long upload may have preceded the outage.
    outage_began: Option<Duration>,
    next_pause: Duration,
}

impl Attempts {
    pub(super) fn new(time_limit: Duration) -> Self {
        Self { time_limit, lost_writers: 0, outage_began: None, next_pause: FIRST_PAUSE }
    }

    /// Whether another writer might succeed after this failure.
    pub(super) fn may_pass(&self, status: Status, now: Duration) -> bool {
        self.setback(status, now).is_some()
    }

    /// The pause before the next attempt; `None` if the failure is final.
    pub(super) fn pause_after(&mut self, status: Status, now: Duration) -> Option<Duration> {
        match self.setback(status, now)? {
            Setback::LostWriter => {
                self.lost_writers += 1;
                (self.lost_writers <= LOST_WRITERS_MAX).then_some(Duration::ZERO)
            }
            Setback::Outage => {
                let pause = self.next_pause;
                self.next_pause = PAUSE_MAX.min(2 * pause);
                let lasted = now - *self.outage_began.get_or_insert(now);
                (lasted + pause < self.time_limit).then_some(pause)
            }
        }
    }

    fn setback(&self, status: Status, now: Duration) -> Option<Setback> {
        match status {
            Status::Aborted | Status::NotFound | Status::DataLost => Some(Setback::LostWriter),
            Status::UnderStore | Status::Unavailable => Some(Setback::Outage),
            // A timeout is retried as an outage only if the call as a whole has not yet exceeded its time limit.
            Status::TimedOut if now < self.time_limit => Some(Setback::Outage),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(60);

    #[test]
    fn an_outage_gets_the_whole_limit_also_after_a_long_upload() {
        let mut attempts = Attempts::new(LIMIT);
        let began = 10 * LIMIT;
        let mut now = began;
        while let Some(pause) = attempts.pause_after(Status::UnderStore, now) {
            now += pause;
        }
        assert!((LIMIT - PAUSE_MAX..LIMIT).contains(&(now - began)));
    }

    #[test]
    fn lost_writers_are_counted_and_refusals_are_final() {
        let mut attempts = Attempts::new(LIMIT);
        assert_eq!(attempts.pause_after(Status::NoSpace, Duration::ZERO), None);
        assert_eq!(attempts.pause_after(Status::TimedOut, LIMIT), None);
        let retries = (0..100).take_while(|_| attempts.pause_after(Status::Aborted, LIMIT).is_some()).count();
        assert_eq!(retries, LOST_WRITERS_MAX as usize);
    }
}
