//! Stable ids: file ids that are assigned on request and survive renames.

use crate::cluster::mounts::Mount;
use crate::command::Reply;
use crate::{Entries, Metadata, State};
use citius_wire::{Failure, NamespacePath, StableId};

const IDS_MAX: usize = if cfg!(test) { 4 } else { StableId::COUNT_MAX };

impl Entries {
    pub(super) fn validate_stable_ids(&self) {
        let ids = &self.indexes().ids;
        assert!(ids.len() <= IDS_MAX && ids.keys().all(|id| *id <= self.last_id));
        assert_eq!(self.iter().filter(|(.., entry)| entry.id.is_some()).count(), ids.len(), "ids are unique");
    }
}

impl Metadata<'_> {
    /// Returns the rename-proof id of the file at `path`, if it has been given one.
    pub fn stable_id(self, path: &NamespacePath) -> Option<StableId> {
        self.entry_at(path)?.id
    }

    /// Returns the current path of the file with this stable id, or `None` if the id no longer exists or another mount
    /// hides the file.
    pub fn locate(self, id: StableId) -> Option<NamespacePath> {
        let (mount, store_path) = self.entries.indexes().ids.get(&id)?;
        self.tree.mounts.path_in(*mount, store_path).filter(|path| self.stable_id(path) == Some(id))
    }
}

impl State {
    /// Gives a path an id that survives renames, unless it has one. At `IDS_MAX` ids, the oldest one is dropped.
    pub(crate) fn identify(&mut self, path: &str) -> Result<Reply, Failure> {
        let path = NamespacePath::parse(path)?;
        let (&Mount { id: mount, .. }, store_path) = self.tree().locate_in_mount(&path)?;
        if let Some(id) = self.entries.get(mount, store_path).and_then(|entry| entry.id) {
            return Ok(Reply::Identified(id));
        }
        let ids = &self.entries.indexes().ids;
        if let Some((mount, oldest)) = ids.values().next().filter(|_| ids.len() == IDS_MAX).cloned() {
            self.entries.change(mount, &oldest, |entry| entry.id = None);
        }
        self.entries.last_id.0 += 1;
        let id = self.entries.last_id;
        self.entries.change(mount, store_path, |entry| entry.id = Some(id));
        Ok(Reply::Identified(id))
    }
}
