//! Remembers the directories whose creation may still be in progress.

use std::num::NonZeroUsize;

use citius_wire::NamespacePath;
use lru::LruCache;
use parking_lot::Mutex;

const RECENT_MKDIRS_MAX: NonZeroUsize = NonZeroUsize::new(4096).expect("it is not zero");
/// How long after its start a mkdir is assumed to be racing with puts into the same directory.
const MKDIR_RACE_MS_MAX: u64 = 60_000;

/// The time of the last mkdir request for each directory, used to detect races with S3 puts. A put does not lock the
/// parents that it creates, and writing a directory marker twice succeeds, so both may believe that they created the
/// directory.
pub(crate) struct RecentMkdirs(Mutex<LruCache<NamespacePath, u64>>);

impl Default for RecentMkdirs {
    fn default() -> Self {
        Self(Mutex::new(LruCache::sparse(RECENT_MKDIRS_MAX)))
    }
}

impl RecentMkdirs {
    pub(crate) fn record(&self, directory: &NamespacePath, now_ms: u64) {
        self.0.lock().put(directory.clone(), now_ms);
    }

    pub(crate) fn contains(&self, directory: &NamespacePath, now_ms: u64) -> bool {
        self.0.lock().peek(directory).is_some_and(|asked_ms| now_ms < asked_ms + MKDIR_RACE_MS_MAX)
    }
}
