//! Stable ids: file ids that are assigned on request and survive renames.

use crate::old_state::State;
use crate::old_state::command::Reply;
use crate::old_state::mounts::Mount;
use citius_wire::{Failure, NamespacePath, StableId};

const IDS_MAX: usize = StableId::COUNT_MAX;

impl State {
    pub(crate) fn stable_id(&self, path: &NamespacePath) -> Option<StableId> {
        self.entry_at(path)?.id
    }

    pub(crate) fn identify(&mut self, path: &str) -> Result<Reply, Failure> {
        let path = NamespacePath::parse(path)?;
        let (&Mount { id: mount, .. }, store_path) = self.locate_in_mount(&path)?;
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
