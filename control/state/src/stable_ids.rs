//! The ids that follow files through renames.
//!
//! Invariant: the two maps are inverses of each other.

use super::State;
use super::command::{Action, Reply};
use super::cow::CowMap;
use super::intents::Intent;
use citius_wire::{Failure, MountId, NamespacePath, StableId};

const IDS_MAX: usize = if cfg!(test) { 4 } else { StableId::COUNT_MAX };

#[derive(Clone, Default)]
pub(super) struct StableIds {
    pub(super) last: StableId,
    /// By [`place`].
    pub(super) ids: CowMap<StableId>,
    /// By [`sortable`].
    places: CowMap<String>,
}

/// Mount ids are never reused, so the ids of a removed mount lead nowhere.
pub(super) fn place(mount: MountId, store_path: &str) -> String {
    format!("{mount}/{store_path}")
}

fn sortable(id: StableId) -> String {
    format!("{:016x}", id.0)
}

impl StableIds {
    pub(super) fn insert(&mut self, place: String, id: StableId) {
        self.places.insert(sortable(id), place.clone());
        self.ids.insert(place, id);
    }

    pub(super) fn names_changed(&mut self, intent: &Intent) {
        if self.ids.is_empty() || !matches!(intent.action, Action::Delete { .. } | Action::Rename { .. }) {
            return;
        }
        let from = place(intent.mount, &intent.store_path);
        let removed = self.remove_tree(&from);
        if let Action::Rename { .. } = intent.action {
            let to = place(intent.mount, &intent.store_path_to);
            self.remove_tree(&to);
            removed.into_iter().for_each(|(old, id)| self.insert(format!("{to}{}", &old[from.len()..]), id));
        }
    }

    pub(super) fn validate(&self) {
        assert!(self.ids.len() == self.places.len() && self.ids.len() <= IDS_MAX);
        assert!(self.ids.iter().all(|(place, id)| *id <= self.last && self.places.get(&sortable(*id)) == Some(place)));
    }

    fn add(&mut self, place: String) -> StableId {
        let oldest = self.places.iter().next().filter(|_| self.ids.len() == IDS_MAX).cloned();
        if let Some((id, place)) = oldest {
            self.places.remove(&id);
            self.ids.remove(&place);
        }
        self.last.0 += 1;
        self.insert(place, self.last);
        self.last
    }

    fn remove_tree(&mut self, top: &str) -> Vec<(String, StableId)> {
        let removed = self.ids.remove_tree(top);
        removed.iter().for_each(|(_, id)| drop(self.places.remove(&sortable(*id))));
        removed
    }
}

impl State {
    /// The id of a path, if it has been given one.
    pub fn stable_id(&self, path: &NamespacePath) -> Option<StableId> {
        let found = self.resolve(path).ok()?;
        self.stable_ids.ids.get(&place(found.mount.id, found.store_path)).copied()
    }

    /// The path that has an id now. `None` if the id has ended, or another mount hides its file.
    pub fn locate(&self, id: StableId) -> Option<NamespacePath> {
        let (mount, store_path) = self.stable_ids.places.get(&sortable(id))?.split_once('/')?;
        let top = &self.mount(MountId(mount.parse().ok()?))?.path;
        NamespacePath::parse(&format!("{top}/{store_path}")).ok().filter(|path| self.stable_id(path) == Some(id))
    }

    pub(super) fn identify(&mut self, path: &str) -> Result<Reply, Failure> {
        let path = NamespacePath::parse(path)?;
        let place = self.resolve(&path).map(|found| place(found.mount.id, found.store_path))?;
        let known = self.stable_ids.ids.get(&place).copied();
        Ok(Reply::Identified(known.unwrap_or_else(|| self.stable_ids.add(place))))
    }
}
