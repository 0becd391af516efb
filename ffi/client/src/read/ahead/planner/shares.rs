//! Divides the memory for read-ahead among the files that a client reads side by side. Otherwise their unread bytes would
//! evict each other.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// A file that has fetched nothing ahead for this long takes no share, although it is still open.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The files that have fetched ahead lately.
#[derive(Default)]
pub(super) struct Shares(Vec<Share>);

struct Share {
    file: Weak<()>,
    needed_bytes: u64,
    at: Instant,
}

impl Shares {
    /// Records the memory that a file needs, and returns how far it may fetch ahead from now on: by what the others leave of
    /// `total_bytes`, and at least by an equal part. The share ends when `file` is dropped.
    pub(super) fn record(&mut self, file: &Arc<()>, needed_bytes: u64, total_bytes: u64, now: Instant) -> u64 {
        let file = Arc::downgrade(file);
        self.0.retain(|other| other.file.strong_count() > 0 && now < other.at + IDLE_TIMEOUT);
        self.0.retain(|other| !other.file.ptr_eq(&file));
        let left_bytes = total_bytes.saturating_sub(self.0.iter().map(|other| other.needed_bytes).sum());
        self.0.push(Share { file, needed_bytes, at: now });
        left_bytes.max(total_bytes / self.0.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn greedy_files_end_with_equal_parts_and_leave_them_when_closed_or_idle() {
        let (mut shares, now) = (Shares::default(), Instant::now());
        let mut files: Vec<_> = (0..16).map(|_| (Arc::new(()), 1600)).collect();
        for _ in 0..3 {
            files.iter_mut().for_each(|(file, share)| *share = shares.record(file, *share, 1600, now));
        }
        assert!(files.iter().all(|(_, share)| *share == 100));
        files.truncate(2);
        assert_eq!(shares.record(&files[0].0, 100, 1600, now), 1500);
        assert_eq!(shares.record(&files[0].0, 100, 1600, now + IDLE_TIMEOUT), 1600);
    }
}
