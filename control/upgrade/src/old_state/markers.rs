//! Success markers: files named `_SUCCESS`, by which a job tells readers of the under-store that its output is
//! complete.

use super::State;
use super::files::WrittenFile;
use citius_wire::{NamespacePath, SUCCESS_MARKER};

impl State {
    pub(crate) fn is_marker(&self, file: WrittenFile) -> bool {
        self.namespace.name(file.inode) == SUCCESS_MARKER
    }

    pub(super) fn named_ms(&self, file: WrittenFile) -> u64 {
        self.backlog.get(file.key).map_or(0, |entry| entry.since_ms).max(file.modified_ms)
    }

    pub(super) fn requeue_marker(&mut self, path: &NamespacePath, renamed_ms: u64) {
        if let Some(marker) = self.file_at(path).filter(|file| self.is_marker(*file)) {
            self.backlog.requeue(marker, renamed_ms);
        }
    }
}
