//! The ids of small files that are being written. Each is staged before its intent is logged, so the state does not know it,
//! and a sweep would take its temporary file for an orphan.

use citius_understore::FileId;
use hashbrown::HashSet;
use parking_lot::Mutex;

/// The ids of all puts in progress.
#[derive(Default)]
pub(crate) struct StagedPuts(Mutex<HashSet<FileId>>);

/// Keeps the ids of one group in [`StagedPuts`] until it is dropped.
pub(crate) struct StagedPutsGuard<'a> {
    all: &'a StagedPuts,
    ids: Vec<FileId>,
}

impl StagedPuts {
    /// Must be called before the files are staged.
    pub(crate) fn insert(&self, ids: Vec<FileId>) -> StagedPutsGuard<'_> {
        self.0.lock().extend(&ids);
        StagedPutsGuard { all: self, ids }
    }

    pub(crate) fn contains(&self, id: FileId) -> bool {
        self.0.lock().contains(&id)
    }
}

impl Drop for StagedPutsGuard<'_> {
    fn drop(&mut self) {
        let mut all = self.all.0.lock();
        for id in &self.ids {
            all.remove(id);
        }
    }
}
