//! Advisory locks. `citius_wire` describes the protocol.
//!
//! Locks are replicated through the Raft log, so a new leader needs no grace period in which holders claim them again.
//!
//! Invariant: no two holders have locks on one path that exclude each other.

use crate::State;
use crate::changes::event::{FollowsNames, NamesChanged};
use crate::clients::claims::{OwnedClaim, claim_of_locks};
use crate::command::{Action, Reply};
use citius_wire::{
    ClientId, Failure, FileLocks, LOCKS_MAX, Lock, LockChange, LockedFile, NamespacePath, SharedLimit, Status,
    is_at_or_below,
};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;

/// Limit for locked files, counting a file once for each client that locks it. Taking a lock, renaming and deleting
/// each scan all of them.
pub(crate) const LOCKED_FILES_MAX: usize = if cfg!(test) { 4 } else { 16 << 10 };

/// The client that holds the locks, and the number by which that client identifies the file.
pub(crate) type LockKey = (ClientId, u64);

/// The locks of one holder on one file.
#[derive(Archive, Serialize, Deserialize, Clone)]
pub(crate) struct HeldLocks {
    /// The file's current path, or `None` once the file is deleted or replaced by a rename.
    path: Option<String>,
    locks: Vec<Lock>,
}

impl HeldLocks {
    pub(crate) fn bytes(&self) -> usize {
        self.path.as_ref().map_or(0, String::len) + size_of_val(&self.locks[..])
    }

    fn excludes(&self, locks: &[Lock]) -> bool {
        self.locks.iter().any(|held| locks.iter().any(|lock| lock.excludes(held)))
    }
}

/// The advisory locks of all holders.
#[derive(Default)]
pub struct LockTable(pub(crate) BTreeMap<LockKey, HeldLocks>);

impl LockTable {
    /// Whether the holder has locks on this file, even if the file has been renamed or deleted.
    pub fn has(&self, file: &LockedFile) -> bool {
        self.0.contains_key(&(file.holder, file.number))
    }

    /// Returns the advisory locks on a file: the caller's own, and up to `LOCKS_MAX` unexpired ones of other holders.
    pub fn on(&self, file: &LockedFile, has_expired: impl Fn(&OwnedClaim) -> bool) -> FileLocks {
        let key = (file.holder, file.number);
        let own = self.0.get(&key);
        let others = self.others(key, own.map_or(Some(&file.path), |held| held.path.as_deref()));
        let others = others.filter(|(key, _)| !has_expired(&claim_of_locks(**key))).flat_map(|(_, held)| &held.locks);
        FileLocks {
            own: own.map(|held| held.locks.clone()).unwrap_or_default(),
            others: others.take(LOCKS_MAX).copied().collect(),
        }
    }

    fn change(&mut self, change: &LockChange) -> Result<Reply, Failure> {
        let LockChange { file, locks, is_held } = change;
        let key = (file.holder, file.number);
        let name = NamespacePath::parse(&file.path)?;
        let is_known = self.0.contains_key(&key);
        if *is_held && !is_known {
            let text = format!("the locks on {name} are lost, because they were not renewed in time: open it again");
            return Err(Failure::new(Status::Aborted, text));
        }
        if locks.is_empty() {
            self.0.remove(&key);
            return Ok(Reply::Done);
        }
        if !self.rivals(change).is_empty() {
            return Err(Failure::new(Status::FileBusy, format!("{name} is locked by another mount: try again later")));
        }
        if locks.len() > LOCKS_MAX || !is_known && self.0.len() == LOCKED_FILES_MAX {
            let text = format!("cannot lock {name}: the limits are {LOCKED_FILES_MAX} files of {LOCKS_MAX} locks each");
            return Err(Failure::new(Status::NoSpace, text));
        }
        self.0.insert(key, HeldLocks { path: self.path_after(change), locks: locks.clone() });
        Ok(Reply::Done)
    }

    /// The path of the file that a change locks. A file that is locked already may have been renamed or deleted.
    fn path_after(&self, LockChange { file, is_held, .. }: &LockChange) -> Option<String> {
        match self.0.get(&(file.holder, file.number)) {
            Some(held) if *is_held => held.path.clone(),
            _ => NamespacePath::parse(&file.path).ok().map(NamespacePath::into_string),
        }
    }

    /// The other holders whose locks exclude those of a change.
    fn rivals(&self, change: &LockChange) -> Vec<LockKey> {
        let path = self.path_after(change);
        let others = self.others((change.file.holder, change.file.number), path.as_deref());
        others.filter(|(_, held)| held.excludes(&change.locks)).map(|(key, _)| *key).collect()
    }

    pub(crate) fn is_locked(&self, path: &str) -> bool {
        self.0.values().any(|held| held.path.as_deref() == Some(path))
    }

    pub(crate) fn validate(&self) {
        assert!(self.0.len() <= LOCKED_FILES_MAX);
        for (key, held) in &self.0 {
            assert!(!self.others(*key, held.path.as_deref()).any(|(_, other)| other.excludes(&held.locks)));
        }
    }

    fn others(&self, own: LockKey, path: Option<&str>) -> impl Iterator<Item = (&LockKey, &HeldLocks)> {
        self.0.iter().filter(move |(key, held)| **key != own && path.is_some() && held.path.as_deref() == path)
    }
}

impl FollowsNames for LockTable {
    /// Lets locks follow their files.
    fn names_changed(&mut self, event: &NamesChanged<'_>) {
        let (moved, gone) = match &event.intent.action {
            Action::Delete { path, .. } => (None, path),
            Action::Rename { from, to, .. } => (Some(from), to),
            Action::Mkdir { .. } | Action::Link { .. } => return,
        };
        for held in self.0.values_mut() {
            held.path = held.path.take().and_then(|path| match moved {
                Some(from) if is_at_or_below(&path, from) => Some(format!("{gone}{}", &path[from.len()..])),
                _ => Some(path).filter(|path| !is_at_or_below(path, gone)),
            });
        }
    }
}

impl State {
    pub(crate) fn set_locks(&mut self, change: &LockChange) -> Result<Reply, Failure> {
        let is_new = !change.locks.is_empty() && !self.locks.has(&change.file);
        self.check_share(SharedLimit::Locks, is_new.into())?;
        self.locks.change(change)
    }

    /// The locks whose end could let a change succeed: those that exclude it, or all if there is no room for it.
    pub fn locks_in_the_way(&self, change: &LockChange) -> Vec<OwnedClaim> {
        let has_room = self.locks.0.len() < LOCKED_FILES_MAX
            && self.check_share_of(change.file.holder.account(), SharedLimit::Locks, 1).is_ok();
        if has_room || change.locks.is_empty() || self.locks.has(&change.file) {
            return self.locks.rivals(change).into_iter().map(claim_of_locks).collect();
        }
        self.locks.0.keys().copied().map(claim_of_locks).collect()
    }
}
