//! Divides the memory for read-ahead among the files that a client reads side by side. Otherwise their unread bytes would
//! evict each other. This module does no I/O.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// A file that has fetched nothing ahead for this long takes no share, although it is still open.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The files that have fetched ahead lately.
#[derive(Default)]
pub(crate) struct Shares(Vec<Share>);

struct Share {
    file: Weak<dyn Send + Sync>,
    needed_bytes: u64,
    at: Instant,
}

impl Shares {
    /// Records the memory that a file needs, and returns how far it may fetch ahead from now on: by what the others leave of
    /// `total_bytes`, and at least by an equal part.
    pub(crate) fn record(
        &mut self,
        file: &Arc<impl Send + Sync + 'static>,
        needed_bytes: u64,
        total_bytes: u64,
        now: Instant,
    ) -> u64 {
        self.leave(file);
        self.0.retain(|other| other.file.strong_count() > 0 && now < other.at + IDLE_TIMEOUT);
        let left_bytes = total_bytes.saturating_sub(self.0.iter().map(|other| other.needed_bytes).sum());
        self.0.push(Share { file: Arc::downgrade(file) as _, needed_bytes, at: now });
        left_bytes.max(total_bytes / self.0.len() as u64)
    }

    /// Frees the share of a file that has been read to its end.
    pub(crate) fn leave<File>(&mut self, file: &Arc<File>) {
        self.0.retain(|share| !core::ptr::addr_eq(share.file.as_ptr(), Arc::as_ptr(file)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn greedy_files_end_with_equal_parts_and_leave_them_when_closed_read_or_idle() {
        let (mut shares, now) = (Shares::default(), Instant::now());
        let mut files: Vec<_> = (0..16).map(|_| (Arc::new(()), 1600)).collect();
        for _ in 0..3 {
            files.iter_mut().for_each(|(file, share)| *share = shares.record(file, *share, 1600, now));
        }
        assert!(files.iter().all(|(_, share)| *share == 100));
        files.truncate(3);
        shares.leave(&files[2].0);
        assert_eq!(shares.record(&files[0].0, 100, 1600, now), 1500);
        assert_eq!(shares.record(&files[0].0, 100, 1600, now + IDLE_TIMEOUT), 1600);
    }
}
