//! Scratch directories are cache-only mounts whose least recently used files are deleted to make room. Their files are
//! in a second [`State`], which exists only on the leader and is not replicated.
//!
//! Scratch files have the write type `must-cache`, so they are never uploaded. The ordinary commands change them, so
//! names, permissions, attributes and locks work as for any other file. This module adds what makes them a cache.
//!
//! - `following` copies mounts, workers and users from the replicated state.
//! - `eviction` chooses the files to evict.
//! - `recency` tracks the LRU order of files, and the space used in each mount.
//! - `holds` tracks the files that clients have open.
//!
//! Invariants:
//! - A file's close succeeds only if its mount has room for it.
//! - An open file is not evicted. If it is deleted or replaced, its blocks stay until its last close.

mod eviction;
mod following;
mod holds;
mod recency;

use crate::{Applied, Change, Command, Effect, Mount, State};
use citius_wire::{
    ClientId, Failure, FileKey, HoldId, HoldUpdate, MountId, Ring, ScratchUsage, SharedLimit, StableId, Status,
};
use following::Followed;
use holds::{HOLDS_MAX, Holds};
use recency::Recency;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The lowest `StableId` (an id that a file keeps across renames) for scratch files. The replicated state counts its
/// ids from 1, so the two ranges never collide.
const FIRST_STABLE_ID: u64 = 1 << 62;

/// The state of all scratch directories. Its methods return the effects that the leader must carry out.
pub struct ScratchState {
    state: State,
    followed: Followed,
    recency: Recency,
    holds: Holds,
    /// The files that are deleted but still open, each with the workers that have its blocks.
    unlinked: BTreeMap<FileKey, Arc<Ring>>,
}

impl ScratchState {
    /// Creates an empty state. `seed` must be random, so that ids which clients got from an earlier leader do not match
    /// new ones.
    pub fn new(seed: u64) -> Self {
        let mut state = State { is_logged: false, ..State::new() };
        state.entries.last_id = StableId(FIRST_STABLE_ID + seed % FIRST_STABLE_ID);
        Self {
            state,
            followed: Followed::default(),
            recency: Recency::default(),
            holds: Holds::new(HoldId(seed / 2)),
            unlinked: BTreeMap::new(),
        }
    }

    /// The inner state, which has the names and files of the scratch directories.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// The space usage of a mount, if it is a scratch directory.
    pub fn usage(&self, mount: MountId) -> Option<ScratchUsage> {
        self.recency.usage(mount)
    }

    /// Like `usage`, but takes the size limit from `mount`. The caller reads `mount` from the replicated state, so its
    /// limit may be newer than the copy kept here.
    pub fn report(&self, mount: &Mount) -> Option<ScratchUsage> {
        Some(ScratchUsage { size_bytes: mount.scratch_bytes()?, ..self.usage(mount.id).unwrap_or_default() })
    }

    /// Whether workers must keep the blocks of a file.
    pub fn needs_blocks(&self, file: FileKey) -> bool {
        self.state.file(file).is_some() || self.unlinked.contains_key(&file)
    }

    /// As [`State::apply`]. When a written file is closed, other files may be evicted to make room for it.
    ///
    /// # Errors
    /// The errors of `State::apply`, `NoSpace` for a file that cannot fit, and `Busy` for one that may fit in a moment.
    pub fn apply(&mut self, command: &Command, now_ms: u64) -> Result<Applied, Failure> {
        let closed = match command.change {
            Change::Complete { file, length, .. } => self.state.file(file).map(|file| (file, length)),
            _ => None,
        };
        let closed = closed.filter(|(file, _)| file.is_leased());
        let victims = closed.map(|(file, length)| self.victims_for(file, length, now_ms)).transpose()?;
        let Applied { reply, effects } = self.state.apply(command, now_ms)?;
        let mut effects = self.settle(effects);
        if let Some(file) = closed.and_then(|(file, _)| self.state.file(file.key)).filter(|file| file.is_complete()) {
            effects.extend(self.evict(victims.unwrap_or_default()));
            effects.extend(self.evict(self.victims_for_tables(now_ms)));
            self.recency.insert(file);
        }
        Ok(Applied { reply, effects })
    }

    /// Records that a client has opened a file.
    ///
    /// # Errors
    /// `Unavailable` if the file has just been removed, which makes the client look up the path again. `Busy` if too
    /// many files are open.
    pub fn hold(&mut self, client: ClientId, file: FileKey, now_ms: u64) -> Result<HoldId, Failure> {
        let share = self.holds.usage().share(SharedLimit::Leases, HOLDS_MAX, client.account());
        self.state.user_of(client.account()).map_or(Ok(()), |user| share.check(user, 1))?;
        if share.used_by_all >= HOLDS_MAX {
            return Err(Failure::new(Status::Busy, format!("{HOLDS_MAX} scratch files are open: close some")));
        }
        if !self.recency.touch(file) {
            return Err(Failure::new(Status::Unavailable, "the file has just been removed or replaced: open it again"));
        }
        Ok(self.holds.insert(client, file, now_ms))
    }

    /// Applies a client's report about a file that it has opened: the file is still open, was closed, or has lost a
    /// block. The report names the hold (the lease that protects the file from eviction). It is ignored if that hold
    /// has ended or belongs to another client.
    pub fn update_hold(&mut self, client: ClientId, update: HoldUpdate, now_ms: u64) -> Vec<Effect> {
        let (HoldUpdate::Renewed(id) | HoldUpdate::Released(id) | HoldUpdate::Lost(id)) = update;
        let Some(file) = self.holds.file_of(client, id) else { return Vec::new() };
        match update {
            HoldUpdate::Renewed(_) => {
                self.holds.renew(id, now_ms);
                self.recency.touch(file);
                Vec::new()
            }
            HoldUpdate::Released(_) => self.release(id).into_iter().collect(),
            HoldUpdate::Lost(_) => self.evict([file]),
        }
    }

    /// Releases the open files of clients that have stopped renewing them, and evicts files from mounts whose size
    /// limit was lowered.
    pub fn tick(&mut self, now_ms: u64) -> Vec<Effect> {
        let mut effects: Vec<_> = self.holds.expired(now_ms).into_iter().filter_map(|id| self.release(id)).collect();
        effects.extend(self.evict(self.victims_over_size(now_ms)));
        effects
    }

    /// Forgets the attributes of a directory if it has no files, and no write or other change is in progress in it.
    /// Returns whether they were forgotten.
    pub fn forget_unused_directory(&mut self, mount: MountId, store_path: &str) -> bool {
        let path = self.state.path_in(mount, store_path);
        let is_unused = path.is_none_or(|path| self.state.find_changeable(&path) == Ok(None));
        if is_unused {
            self.state.entries.change(mount, store_path, core::mem::take);
        }
        is_unused
    }

    /// Checks every invariant.
    ///
    /// # Panics
    /// If one is violated.
    pub fn validate(&self) {
        self.state.validate();
        self.recency.validate(self.state.files.iter().filter(|file| file.is_complete()));
        assert!(self.unlinked.keys().all(|file| self.holds.is_held(*file) && self.state.file(*file).is_none()));
    }

    fn release(&mut self, id: HoldId) -> Option<Effect> {
        let file = self.holds.remove(id).filter(|file| !self.holds.is_held(*file))?;
        self.unlinked.remove(&file).map(|ring| Effect::Forget { file, ring })
    }

    /// Takes the files that `effects` remove out of the LRU order, and returns the effects that free their blocks. If
    /// such a file is still open, its blocks are freed at its last close instead. All other effects are discarded.
    fn settle(&mut self, effects: Vec<Effect>) -> Vec<Effect> {
        let mut drops = Vec::new();
        for effect in effects {
            let Effect::Forget { file, mut ring } = effect else { continue };
            if let Some(removed) = self.recency.remove(file) {
                ring = eviction::owners_of(removed, ring);
            }
            if self.holds.is_held(file) {
                self.unlinked.insert(file, ring);
            } else {
                drops.push(Effect::Forget { file, ring });
            }
        }
        drops
    }
}
