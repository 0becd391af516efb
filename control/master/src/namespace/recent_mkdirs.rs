//! Remembers the directories whose creation may still be in progress.

use citius_wire::NamespacePath;
use parking_lot::Mutex;

use crate::view::BoundedLru;

const RECENT_MKDIRS_MAX: usize = 4096;
/// How long after its start the creation of a directory is assumed to be still in progress.
const MKDIR_RACE_MS_MAX: u64 = 60_000;

/// Records when the creation of each directory last began, to detect concurrent creations. For example, an S3 put
/// creates missing parents without locking them, so a mkdir can run at the same time. Writing a directory marker twice
/// succeeds, so both may believe that they created the directory.
#[derive(Default)]
pub(crate) struct RecentMkdirs(Mutex<BoundedLru<NamespacePath, u64, RECENT_MKDIRS_MAX>>);

impl RecentMkdirs {
    pub(crate) fn record(&self, directory: &NamespacePath, now_ms: u64) {
        self.0.lock().put(directory.clone(), now_ms);
    }

    pub(crate) fn contains(&self, directory: &NamespacePath, now_ms: u64) -> bool {
        self.0.lock().peek(directory).is_some_and(|asked_ms| now_ms < asked_ms + MKDIR_RACE_MS_MAX)
    }
}
