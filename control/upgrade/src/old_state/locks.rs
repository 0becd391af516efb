//! Advisory locks.

use super::State;
use super::command::{Action, Reply};
use citius_wire::{
    ClientId, Failure, LOCK_LEASE, LOCKS_MAX, Lock, LockChange, LockedFile, NamespacePath, SharedLimit, Status,
    is_at_or_below,
};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;

pub(super) const LOCKED_FILES_MAX: usize = 16 << 10;

pub(super) type LockKey = (ClientId, u64);

#[derive(Archive, Serialize, Deserialize, Clone)]
pub(super) struct HeldLocks {
    path: Option<String>,
    locks: Vec<Lock>,
    until_ms: u64,
}

impl HeldLocks {
    fn excludes(&self, locks: &[Lock]) -> bool {
        self.locks.iter().any(|held| locks.iter().any(|lock| lock.excludes(held)))
    }
}

#[derive(Default)]
pub(super) struct LockTable(pub(super) BTreeMap<LockKey, HeldLocks>);

impl LockTable {
    pub(super) fn change(&mut self, change: &LockChange, now_ms: u64) -> Result<Reply, Failure> {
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
        let path = if *is_held { self.0[&key].path.clone() } else { Some(name.to_string()) };
        let rivals: Vec<_> = self.others(key, path.as_deref()).filter(|(_, held)| held.excludes(locks)).collect();
        if rivals.iter().any(|(_, held)| now_ms < held.until_ms) {
            return Err(Failure::new(Status::FileBusy, format!("{name} is locked by another mount: try again later")));
        }
        let mut ended: Vec<_> = rivals.into_iter().map(|(key, _)| *key).collect();
        let is_full = !is_known && self.0.len() == LOCKED_FILES_MAX;
        if is_full {
            ended.extend(self.0.iter().filter(|(_, held)| held.until_ms <= now_ms).map(|(key, _)| *key));
        }
        if locks.len() > LOCKS_MAX || is_full && ended.is_empty() {
            let text = format!("cannot lock {name}: the limits are {LOCKED_FILES_MAX} files of {LOCKS_MAX} locks each");
            return Err(Failure::new(Status::NoSpace, text));
        }
        ended.iter().for_each(|key| drop(self.0.remove(key)));
        self.0.insert(key, HeldLocks { path, locks: locks.clone(), until_ms: now_ms + LOCK_LEASE.as_millis() as u64 });
        Ok(Reply::Done)
    }

    pub(super) fn names_changed(&mut self, action: &Action) {
        let (moved, gone) = match action {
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

    fn others(&self, own: LockKey, path: Option<&str>) -> impl Iterator<Item = (&LockKey, &HeldLocks)> {
        self.0.iter().filter(move |(key, held)| **key != own && path.is_some() && held.path.as_deref() == path)
    }
}

impl State {
    pub(super) fn set_locks(&mut self, change: &LockChange, now_ms: u64) -> Result<Reply, Failure> {
        let is_new = !change.locks.is_empty() && !self.has_locks(&change.file);
        let Err(refusal) = self.check_share(SharedLimit::Locks, is_new.into()) else {
            return self.locks.change(change, now_ms);
        };
        // The user has reached their share of the lock table, so expired locks are removed to make room. They are put
        // back if the request still fails, because a refused command must change nothing.
        let expired = Vec::from_iter(self.locks.0.extract_if(.., |_, held| held.until_ms <= now_ms));
        let changed =
            self.check_share(SharedLimit::Locks, 1).or(Err(refusal)).and_then(|()| self.locks.change(change, now_ms));
        changed.inspect_err(|_| self.locks.0.extend(expired))
    }

    pub(crate) fn has_locks(&self, file: &LockedFile) -> bool {
        self.locks.0.contains_key(&(file.holder, file.number))
    }
}
