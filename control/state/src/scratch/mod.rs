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

use crate::{Applied, Change, Command, Effect, Mount, OwnedClaim, State};
use citius_wire::{ClientId, Failure, FileKey, HoldId, MountId, Ring, ScratchUsage, SharedLimit, StableId, Status};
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
        let mut state = State::new();
        state.mounts.are_of_scratch_state = true;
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
        self.state.files.by_key(file).is_some() || self.unlinked.contains_key(&file)
    }

    /// As [`State::apply`]. When a written file is closed, other files may be evicted to make room for it.
    ///
    /// # Errors
    /// The errors of `State::apply`, `NoSpace` for a file that cannot fit, and `Busy` for one that may fit in a moment.
    pub fn apply(&mut self, command: &Command, now_ms: u64) -> Result<Applied, Failure> {
        let closed = match command.change {
            Change::Complete { file, length, .. } => self.state.files.by_key(file).map(|file| (file, length)),
            _ => None,
        };
        let closed = closed.filter(|(file, _)| file.is_leased());
        let victims = closed.map(|(file, length)| self.victims_for(file, length, now_ms)).transpose()?;
        let Applied { reply, effects } = self.state.apply(command, now_ms)?;
        let mut effects = self.settle(effects);
        if let Some(file) =
            closed.and_then(|(file, _)| self.state.files.by_key(file.key)).filter(|file| file.is_complete())
        {
            effects.extend(self.evict(victims.unwrap_or_default()));
            effects.extend(self.evict(self.victims_for_tables()));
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
        self.state.users.of_account(client.account()).map_or(Ok(()), |user| share.check(user, 1))?;
        if share.used_by_all >= HOLDS_MAX {
            return Err(Failure::new(Status::Busy, format!("{HOLDS_MAX} scratch files are open: close some")));
        }
        if !self.recency.touch(file) {
            return Err(Failure::new(Status::Unavailable, "the file has just been removed or replaced: open it again"));
        }
        Ok(self.holds.insert(client, file, now_ms))
    }

    /// All claims that can expire: those of the inner state, and the holds of open files.
    pub fn claims(&self) -> impl Iterator<Item = OwnedClaim> {
        self.state.claims().chain(self.holds.claims())
    }

    /// Records that a client still has a file open. Returns false if the hold has ended or belongs to another client.
    pub fn renew(&mut self, client: ClientId, id: HoldId) -> bool {
        let Some(file) = self.holds.file_of(client, id) else { return false };
        self.holds.renew(id);
        self.recency.touch(file);
        true
    }

    /// Ends a hold of this client, because it has closed the file or stopped renewing the hold.
    pub fn release(&mut self, client: ClientId, id: HoldId) -> Vec<Effect> {
        let file = self.holds.file_of(client, id).and_then(|_| self.holds.remove(id));
        let unlinked =
            file.filter(|file| !self.holds.is_held(*file)).and_then(|file| self.unlinked.remove_entry(&file));
        Vec::from_iter(unlinked.map(|(file, ring)| Effect::Forget { file, ring }))
    }

    /// Removes a file that this client has open, because a worker has lost a block of it.
    pub fn remove_lost(&mut self, client: ClientId, id: HoldId) -> Vec<Effect> {
        self.evict(self.holds.file_of(client, id))
    }

    /// Evicts files from mounts whose size limit was lowered.
    pub fn shrink(&mut self) -> Vec<Effect> {
        self.evict(self.victims_over_size())
    }

    /// Forgets the attributes of a directory if it has no files, and no write or other change is in progress in it.
    /// Returns whether they were forgotten.
    pub fn forget_unused_directory(&mut self, mount: MountId, store_path: &str) -> bool {
        let path = self.state.mounts.path_in(mount, store_path);
        let is_unused = path.is_none_or(|path| self.state.tree().find_changeable(&path) == Ok(None));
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
        assert!(self.unlinked.keys().all(|file| self.holds.is_held(*file) && self.state.files.by_key(*file).is_none()));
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
