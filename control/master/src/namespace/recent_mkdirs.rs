//! The directories that a request may still be making.

use std::num::NonZeroUsize;

use citius_wire::NamespacePath;
use lru::LruCache;
use parking_lot::Mutex;

const RECENT_MKDIRS_MAX: NonZeroUsize = NonZeroUsize::new(4096).expect("it is not zero");
/// How long after its start a mkdir is assumed to be racing with puts into the same directory.
const MKDIR_RACE_MS_MAX: u64 = 60_000;

/// When each directory was last asked for by a mkdir. A put does not lock the directories that it makes, and an object
/// store accepts a marker twice, so a put and a mkdir can both believe that they have made the same directory.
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
