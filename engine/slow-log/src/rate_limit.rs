//! A fixed-window limit on log lines.

use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_secs(60);
const LINES_PER_WINDOW_MAX: u32 = 10;

#[derive(Default)]
pub(crate) struct RateLimit {
    window_end: Option<Instant>,
    lines: u32,
    suppressed: u64,
}

impl RateLimit {
    /// If a line may be written now, returns the number of lines that were suppressed since the previous one.
    pub(crate) fn admit(&mut self, now: Instant) -> Option<u64> {
        if self.window_end.is_none_or(|end| now >= end) {
            (self.window_end, self.lines) = (Some(now + WINDOW), 0);
        }
        if self.lines == LINES_PER_WINDOW_MAX {
            self.suppressed += 1;
            return None;
        }
        self.lines += 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suppressed_lines_are_reported_once_in_the_next_window() {
        let mut limit = RateLimit::default();
        let start = Instant::now();
        (0..LINES_PER_WINDOW_MAX).for_each(|_| assert_eq!(limit.admit(start), Some(0)));
        assert_eq!(limit.admit(start), None);
        assert_eq!(limit.admit(start + WINDOW - Duration::from_millis(1)), None);
        assert_eq!(limit.admit(start + WINDOW), Some(2));
        assert_eq!(limit.admit(start + WINDOW), Some(0));
    }
}
