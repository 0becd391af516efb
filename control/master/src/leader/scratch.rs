//! Serves scratch directories: mounts without an under-store, whose files exist only in the cache.
//!
//! A second [`Leader`] instance serves them. It uses the in-memory [`ScratchState`] instead of the Raft log, so its
//! changes take effect at once and are lost when the term ends.
//!
//! Scratch files cost no log entries. Saving the top directory levels of a mount costs at most one entry per second.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};

use super::{Leader, Scope};
use crate::state::{CatalogChange, Effect, ScratchState, State};
use crate::stores::directories::Directories;
use crate::stores::table::OpenStore;
use citius_wire::{MountId, NamespacePath};

/// Limit for the files that a recursive delete removes while it has the state locked.
const REMOVED_AT_ONCE_MAX: usize = 256;

/// The in-memory state of scratch directories (mounts without an under-store). The main `Leader` shares it with the
/// second `Leader` instance that serves those directories.
pub(crate) struct Scratch {
    /// Lock order: this is locked after the logged state and before `directories`.
    pub(crate) files: RwLock<ScratchState>,
    directories: Mutex<BTreeMap<MountId, Arc<Directories>>>,
    /// A random number that distinguishes this leader's scratch state from that of every other Raft term.
    pub(crate) seed: u64,
}

impl Default for Scratch {
    fn default() -> Self {
        let seed = RandomState::new().hash_one("scratch");
        Self { files: RwLock::new(ScratchState::new(seed)), directories: Mutex::default(), seed }
    }
}

impl Leader {
    /// Creates the second `Leader` instance of this term, which serves scratch directories (mounts without an
    /// under-store).
    pub(crate) fn for_scratch(&self) -> Self {
        Self {
            scope: Scope::Scratch,
            scratch: Arc::clone(&self.scratch),
            registry: Arc::clone(&self.registry),
            ..Self::new(self.log.clone(), self.term, self.config.clone())
        }
    }

    /// Changes the scratch state at the present time, and applies the effects.
    pub(crate) fn change_scratch(&self, change: impl FnOnce(&mut ScratchState, u64) -> Vec<Effect>) {
        let effects = change(&mut self.scratch.files.write(), self.now_ms());
        effects.into_iter().for_each(|effect| self.apply_effect(effect));
    }

    /// Removes the files below a scratch directory whose delete has begun, a few at a time. Removing millions in one
    /// step would keep the state locked for seconds. Does nothing outside scratch directories.
    pub(crate) async fn empty_scratch_tree(&self, top: &str) {
        let Some(top) = NamespacePath::parse(top).ok().filter(|_| self.scope == Scope::Scratch) else { return };
        let files: Vec<_> = self.state(|state| state.tree().files_below(&top).map(|file| file.key).collect());
        for part in files.chunks(REMOVED_AT_ONCE_MAX) {
            self.change_scratch(|scratch, _| scratch.remove_files(part));
            tokio::task::yield_now().await;
        }
    }

    /// Brings the in-memory state of scratch directories up to date with the replicated state. Returns whether scratch
    /// files remain to be removed.
    pub(crate) fn follow_log(&self) -> bool {
        assert_eq!(self.scope, Scope::Scratch);
        self.log.state(|logged| {
            if self.scratch.files.read().is_behind(logged) {
                self.change_scratch(|files, now_ms| {
                    let effects = files.follow(logged, now_ms);
                    self.open_directories(logged, files.state());
                    effects
                });
            }
            self.scratch.files.read().is_behind(logged)
        })
    }

    /// Evicts empty scratch directories if there are too many. Returns the changes that save each scratch mount's top
    /// directory levels in the Raft log, so that they survive a change of leader.
    pub(crate) fn tend_directories(&self) -> Vec<CatalogChange> {
        let all = self.scratch.directories.lock().clone();
        let tend = |(mount, directories): (MountId, Arc<Directories>)| {
            let mut files = self.scratch.files.write();
            files.usage(mount)?;
            directories.evict(|path| files.forget_unused_directory(mount, path));
            drop(files);
            self.log.state(|logged| self.scratch.files.read().save_directories(logged, mount, &directories.upper()))
        };
        all.into_iter().filter_map(tend).collect()
    }

    fn open_directories(&self, logged: &State, own: &State) {
        let mut open = self.scratch.directories.lock();
        if open.extract_if(.., |mount, _| own.mounts().get(*mount).is_none()).count() > 0 {
            self.stores.update(own.mounts().iter(), None);
        }
        for mount in own.mounts().iter() {
            open.entry(mount.id).or_insert_with(|| {
                let directories =
                    Arc::new(Directories::new(&logged.catalogs().saved_directories(logged.mounts(), mount.id)));
                let store = OpenStore { store: directories.clone(), location: None };
                self.stores.update(own.mounts().iter(), Some(&(mount.id, store)));
                directories
            });
        }
    }
}
