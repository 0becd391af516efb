//! The scratch directories of one term.
//!
//! A second [`Leader`] serves them. It has the [`ScratchState`] in place of the log, so its changes take effect at once
//! and end with the term.
//!
//! Budget: no log entry for a file, and at most one a second for the upper directories of a mount.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};

use super::{Leader, Scope};
use crate::state::{CatalogChange, Effect, ScratchState, State};
use crate::stores::directories::Directories;
use citius_wire::MountId;

/// The scratch state, which is shared by the `Leader` of the log and the `Leader` of the scratch directories.
pub(crate) struct Scratch {
    /// Lock order: this is locked after the logged state and before `directories`.
    pub(crate) files: RwLock<ScratchState>,
    directories: Mutex<BTreeMap<MountId, Arc<Directories>>>,
    /// A random number, which tells this term from all others.
    pub(crate) seed: u64,
}

impl Default for Scratch {
    fn default() -> Self {
        let seed = RandomState::new().hash_one("scratch");
        Self { files: RwLock::new(ScratchState::new(seed)), directories: Mutex::default(), seed }
    }
}

impl Leader {
    /// The leader of the scratch directories in the same term.
    pub(crate) fn for_scratch(&self) -> Self {
        Self {
            scope: Scope::Scratch,
            scratch: Arc::clone(&self.scratch),
            registry: Arc::clone(&self.registry),
            ..Self::new(&self.raft, self.term, self.config.clone(), self.runtime.clone())
        }
    }

    /// Changes the scratch state at the present time, and applies the effects.
    pub(crate) fn change_scratch(&self, change: impl FnOnce(&mut ScratchState, u64) -> Vec<Effect>) {
        let effects = change(&mut self.scratch.files.write(), self.now_ms());
        effects.into_iter().for_each(|effect| self.apply_effect(effect));
    }

    /// Brings the leader of the scratch directories up to date with the log. Returns whether files are left to remove.
    pub(crate) fn follow_log(&self) -> bool {
        assert_eq!(self.scope, Scope::Scratch);
        self.raft.with_state(|machine| {
            if self.scratch.files.read().is_behind(&machine.state) {
                self.change_scratch(|files, now_ms| {
                    let effects = files.follow(&machine.state, now_ms);
                    self.open_directories(&machine.state, files.state());
                    effects
                });
            }
            self.scratch.files.read().is_behind(&machine.state)
        })
    }

    /// Evicts empty directories if there are too many. Returns the changes that save the top levels of directories in
    /// the log.
    pub(crate) fn tend_directories(&self) -> Vec<CatalogChange> {
        let all = self.scratch.directories.lock().clone();
        let tend = |(mount, directories): (MountId, Arc<Directories>)| {
            let mut files = self.scratch.files.write();
            files.usage(mount)?;
            directories.evict(|path| files.forget_unused_directory(mount, path));
            drop(files);
            self.raft.with_state(|machine| {
                self.scratch.files.read().save_directories(&machine.state, mount, &directories.upper())
            })
        };
        all.into_iter().filter_map(tend).collect()
    }

    fn open_directories(&self, logged: &State, own: &State) {
        let mut open = self.scratch.directories.lock();
        if open.extract_if(.., |mount, _| own.mount(*mount).is_none()).count() > 0 {
            self.stores.update(own.mounts(), None);
        }
        for mount in own.mounts() {
            open.entry(mount.id).or_insert_with(|| {
                let directories = Arc::new(Directories::new(&logged.saved_directories(mount.id)));
                self.stores.update(own.mounts(), Some(&(mount.id, directories.clone())));
                directories
            });
        }
    }
}
