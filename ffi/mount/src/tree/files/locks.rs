//! Implements `flock` and `fcntl` locks. This mount resolves conflicts between its own processes, and the master
//! resolves conflicts between mounts.
//!
//! As in NFS, locks also synchronize the content. Taking a lock switches to the newest version, and releasing a lock
//! publishes the buffered writes. Writes made under locks that were lost are never published.
//!
//! Memory that processes share through a mapped file cannot be shared with another host. A process shows such use by
//! sizing a file or writing to its mapping, and then giving up only a part of its `fcntl` locks on it, as SQLite does in
//! WAL mode. From then on the mount *monopolizes* that file and the others in its directory that the process has locked:
//! to other hosts, each is locked as a whole until its last lock here ends. If two hosts begin at once, each has a read
//! lock that is in the other's way. The one that notices revokes its own, and refuses that process until it starts anew.
//!
//! Each lock change costs one entry in the master's log. The client's session renews the locks, without any.

use crate::error::{Error as MountError, Result};
use crate::tree::files::editor::Editor;
use crate::tree::files::versions::{Occasion, Standing};
use crate::tree::handle::Handle;
use crate::tree::id::NodeId;
use crate::tree::nodes::node::Node;
use crate::tree::nodes::open_file::LockState;
use crate::tree::tables::path_locks::Access;
use crate::tree::vfs::Vfs;
use citius_client::{AsyncClient, Error, Status};
use citius_wire::{Claim, LOCK_LEASE, Lock, LockChange, LockedFile};
use core::time::Duration;
use rustix::io::Errno;
use std::sync::Arc;

/// How long locks are relied on after the master has confirmed them.
const CONFIRMED_FOR: Duration = LOCK_LEASE.checked_div(2).expect("it is not 0");

/// The lock by which a mount monopolizes a file. Only the master and other mounts see it.
const MONOPOLY: Lock =
    Lock { owner: u64::MAX, first: 0, last: i64::MAX as u64, pid: 0, is_exclusive: true, is_flock: false };

impl Vfs {
    /// Returns another owner's lock that conflicts with the lock `wanted`, if any. A lock held through another mount is
    /// reported with pid 0.
    pub async fn conflicting_lock(&self, id: NodeId, wanted: Lock) -> Result<Option<Lock>> {
        let (_, _guard) = self.lock_paths([(id, None)], Access::Use).await;
        let mut file = self.edit(id).await?;
        if let Some(lock) = conflict(&file.locks().await?, &wanted) {
            return Ok(Some(lock));
        }
        file.tracked()?.identify().await?;
        file.has_left().await?;
        let client = self.client_of_locks(id, !file.locks().await?.is_empty()).await?;
        let others = client.locks(self.locked_file(id)).await?.others;
        Ok(others.into_iter().find(|lock| lock.excludes(&wanted)).map(|lock| Lock { pid: 0, ..lock }))
    }

    /// Takes a lock, replacing any locks that the same owner holds in that byte range. Fails with `EAGAIN` instead of
    /// waiting.
    pub async fn try_lock(&self, id: NodeId, handle: Handle, wanted: Lock) -> Result<()> {
        let (_, _guard) = self.lock_paths([(id, None)], Access::Use).await;
        let mut file = self.edit(id).await?;
        file.announce().await?;
        // An unpublished write of this mount may be reserving the path at the master. Give that reservation up first,
        // so that another host that holds the file lock can publish its changes.
        if let Some(draft) = file.draft_if_any() {
            draft.yield_path().await;
        }
        self.check_not_revoked(id, wanted.owner)?;
        let before = file.locks().await?;
        if conflict(&before, &wanted).is_some() {
            return Err(Errno::AGAIN.into());
        }
        self.nodes.lock().update(id, |node| {
            node.record.uses_locks = true;
            // A lock suggests that the file will change, so exclude it from FUSE passthrough. A shared `flock` is no
            // such hint, because HDF5 readers take one on every file.
            if wanted.is_exclusive || !wanted.is_flock {
                node.record.make_mutable();
            }
            match handle.can_write() || wanted.is_flock {
                true => node.read_lockers.remove(&wanted.owner),
                false => node.read_lockers.insert(wanted.owner, handle),
            };
        })?;
        if !wanted.is_exclusive && before.iter().any(|lock| lock.excludes(&wanted)) {
            file.publish_writes().await?;
            file.monopolize_if_mapped(&wanted, true).await?;
        }
        file.tracked()?.identify().await?;
        file.has_left().await?;
        file.set_locks(with(&before, wanted)).await?;
        let revalidated = match file.catch_up(&before, wanted).await {
            // A program that takes a lock must see the newest version. With FUSE passthrough, the handle is tied to the
            // old version, so the call must fail.
            Ok(Standing::Replaced) => Err(Errno::STALE.into()),
            revalidated => revalidated,
        };
        if revalidated.is_err() {
            file.set_locks(before).await?;
        }
        revalidated?;
        file.note_rebase()?;
        // If another host's appends have moved this mount's appends to higher offsets, reads through older handles get
        // `ESTALE`. Exempt this handle by treating it as newly opened, because a program that takes a lock expects the
        // content to have changed.
        self.nodes.lock().update(id, |node| node.moved_appends.note_open(handle))
    }

    /// Releases the owner's locks within `range`. If writes through `handle` may have been lost, the locks are still
    /// released, but the call fails.
    pub async fn unlock(&self, id: NodeId, handle: Handle, range: Lock) -> Result<()> {
        let (_, _guard) = self.lock_paths([(id, None)], Access::Use).await;
        let mut file = self.edit(id).await?;
        let rest = without(&file.locks().await?, &range);
        self.nodes.lock().update(id, |node| node.revoked_locks = without(&node.revoked_locks, &range))?;
        if rest.iter().any(|lock| lock.owner == range.owner) {
            // An unlock cannot be refused. The next one tries again.
            drop(file.monopolize_if_mapped(&range, false).await);
        }
        file.give_up_all_but(rest).await.and_then(|()| file.check(handle))
    }

    /// For ever, sends the master the locks that the session does not renew: those of the previous server process, and
    /// those whose last change has failed.
    pub async fn restore_locks(&self) {
        loop {
            let locked: Vec<_> =
                self.nodes.lock().open().filter(|node| node.record.uses_locks).map(|node| node.record.id).collect();
            // Ignore failures here. The next call that relies on these locks runs into them and reports them.
            futures::future::join_all(locked.into_iter().map(|id| self.confirm(id))).await;
            self.client().config().runtime.sleep(CONFIRMED_FOR / 2).await;
        }
    }

    /// Sends the locks on a file again, unless the master has confirmed them lately.
    async fn confirm(&self, id: NodeId) -> Result<(), Error> {
        let Ok(content) = self.nodes.lock().get(id).map(|node| Arc::clone(&node.content)) else { return Ok(()) };
        let mut state = content.locks.lock().await;
        let locks = self.own_locks(id, &mut state).await?.to_vec();
        if locks.is_empty() && self.nodes.lock().get(id).is_ok_and(|node| node.record.has_locks) {
            return Err(Error::new(Status::Aborted, "another host has taken its locks while the mount had no server"));
        }
        let now = self.client().config().runtime.lease_time();
        let confirmed = state.claim.as_ref().and_then(|claim| match claim.standing() {
            None => state.confirmed,
            Some((standing, sent)) => (standing == citius_wire::Standing::Held).then_some(sent),
        });
        if locks.is_empty() || confirmed.is_some_and(|confirmed| now < confirmed + CONFIRMED_FOR) {
            return Ok(());
        }
        self.send_locks(id, &mut state, locks).await
    }

    async fn own_locks<'a>(&self, id: NodeId, state: &'a mut LockState) -> Result<&'a [Lock], Error> {
        if state.locks.is_none() && self.nodes.lock().get(id).is_ok_and(|node| node.record.uses_locks) {
            let client = self.client_of_locks(id, true).await?;
            let mut own = client.locks(self.locked_file(id)).await?.own;
            state.is_monopoly = own.pop_if(|lock| *lock == MONOPOLY).is_some();
            state.locks = Some(own);
        }
        Ok(state.locks.get_or_insert_default())
    }

    async fn send_locks(&self, id: NodeId, state: &mut LockState, locks: Vec<Lock>) -> Result<(), Error> {
        let give_up = |Node { record, .. }: &mut Node| {
            let had_locks = record.has_locks;
            record.has_locks &= !locks.is_empty();
            had_locks
        };
        let had_locks = self.nodes.lock().update(id, give_up).unwrap_or(false);
        let is_held = had_locks || state.locks.as_ref().is_some_and(|locks| !locks.is_empty());
        let asked = self.client().config().runtime.lease_time();
        let client = self.client_of_locks(id, is_held).await?;
        let is_monopoly = state.is_monopoly && locks.iter().any(|lock| !lock.is_flock);
        let sent = locks.iter().copied().chain(is_monopoly.then_some(MONOPOLY)).collect();
        client.set_locks(LockChange { file: self.locked_file(id), locks: sent, is_held }).await?;
        // Without a claim, `restore_locks` renews them.
        let claim = (!locks.is_empty()).then(|| client.keep_claim(Claim::Locks(self.holder, id.0), LOCK_LEASE).ok());
        drop(self.nodes.lock().update(id, |node| {
            node.record.has_locks = !locks.is_empty();
            node.may_be_mapped &= node.record.has_locks;
        }));
        *state = LockState { locks: Some(locks), is_monopoly, confirmed: Some(asked), claim: claim.flatten() };
        Ok(())
    }

    /// Monopolizes a file if `owner` has an `fcntl` lock on it. Fails with `EAGAIN` if another host has one too. With
    /// `may_revoke`, an owner that only reads the file then loses its locks.
    async fn monopolize(&self, id: NodeId, owner: u64, may_revoke: bool) -> Result<()> {
        let Ok(content) = self.nodes.lock().get(id).map(|node| Arc::clone(&node.content)) else { return Ok(()) };
        self.check_not_revoked(id, owner)?;
        let mut state = content.locks.lock().await;
        let locks = self.own_locks(id, &mut state).await?.to_vec();
        let (owned, rest): (Vec<Lock>, _) = locks.iter().partition(|lock| lock.owner == owner && !lock.is_flock);
        if state.is_monopoly || owned.is_empty() {
            return Ok(());
        }
        state.is_monopoly = true;
        let Err(error) = self.send_locks(id, &mut state, locks).await else { return Ok(()) };
        state.is_monopoly = false;
        if error.status() != Status::FileBusy {
            return Err(error.into());
        }
        if may_revoke && !owned.iter().any(|lock| lock.is_exclusive) {
            self.nodes.lock().update(id, |node| node.revoked_locks.extend(owned))?;
            self.send_locks(id, &mut state, rest).await?;
        }
        Err(Errno::AGAIN.into())
    }

    fn check_not_revoked(&self, id: NodeId, owner: u64) -> Result<()> {
        if !self.nodes.lock().get(id)?.revoked_locks.iter().any(|lock| lock.owner == owner) {
            return Ok(());
        }
        let path = self.path_or_placeholder(id);
        let reason = format!("{path} is used with shared memory, and another host has come first: open it again");
        Err(MountError::Explained(Errno::NOLCK, reason))
    }

    /// Returns the client through which this mount locks a file at the master. Each user has a separate client, but all
    /// of the mount's locks on a file must go through the same one. So the client of the user who took the first lock
    /// is used until all are released.
    async fn client_of_locks(&self, id: NodeId, is_held: bool) -> Result<AsyncClient, Error> {
        let choose = |Node { record, .. }: &mut Node| {
            record.locks_uid = if is_held { record.locks_uid } else { self.caller.uid };
            record.locks_uid
        };
        let uid = self.nodes.lock().update(id, choose).unwrap_or(self.caller.uid);
        let user = self.for_user(uid).await.map_err(|error| Error::new(Status::Aborted, error.to_string()))?;
        Ok(user.client().clone())
    }

    fn locked_file(&self, id: NodeId) -> LockedFile {
        LockedFile { holder: self.holder, number: id.0, path: self.path_or_placeholder(id) }
    }
}

impl Editor<'_> {
    pub(crate) async fn unlock_all(&mut self, ends: impl Fn(&Lock) -> bool) -> Result<()> {
        if !self.record()?.uses_locks {
            return Ok(());
        }
        self.vfs.nodes.lock().update(self.id, |node| node.revoked_locks.retain(|lock| !ends(lock)))?;
        let mut rest = self.locks().await?;
        rest.retain(|lock| !ends(lock));
        self.give_up_all_but(rest).await
    }

    /// Verifies that this mount still holds its locks on the file. Call this before publishing changes.
    pub(crate) async fn confirm_locks(&mut self) -> Result<()> {
        match self.vfs.confirm(self.id).await {
            Ok(()) => Ok(()),
            Err(error) => self.lose_locks(error).await,
        }
    }

    /// Monopolizes the file if it may be shared memory, before `change` weakens a lock on it. Such memory describes
    /// files beside it, such as a database and its log. Another host must not begin to read those either, because it
    /// would go on with outdated content once this host is done. `may_refuse` says whether a failure ends `change`.
    async fn monopolize_if_mapped(&mut self, change: &Lock, may_refuse: bool) -> Result<()> {
        let directory = |node: &Node| node.record.place.as_ref().map(|place| place.0);
        let locked: Vec<_> = {
            let nodes = self.vfs.nodes.lock();
            let own = nodes.get(self.id)?;
            if change.is_flock || !own.may_be_mapped {
                return Ok(());
            }
            let locked = nodes.open().filter(|node| node.record.uses_locks && directory(node) == directory(own));
            locked.map(|node| node.record.id).collect()
        };
        for id in locked {
            self.vfs.monopolize(id, change.owner, may_refuse && id != self.id).await?;
        }
        self.vfs.nodes.lock().update(self.id, |node| node.may_be_mapped = false)
    }

    /// Switches to the newest version after taking a lock. Locks are taken by path, so the lock is taken again if the
    /// file has just been moved.
    async fn catch_up(&mut self, before: &[Lock], wanted: Lock) -> Result<Standing> {
        while self.has_left().await? {
            self.set_locks(before.to_vec()).await?;
            self.set_locks(with(before, wanted)).await?;
        }
        let asker = citius_client::Asker::Since(self.vfs.lease_time());
        asker.run(Box::pin(self.switch_to_newest(Occasion::Lock))).await
    }

    async fn locks(&self) -> Result<Vec<Lock>> {
        Ok(self.vfs.own_locks(self.id, &mut *self.content.locks.lock().await).await?.to_vec())
    }

    async fn give_up_all_but(&mut self, rest: Vec<Lock>) -> Result<()> {
        if rest == self.locks().await? {
            return Ok(());
        }
        let published = self.publish_writes().await;
        if self.locks().await?.is_empty() {
            return published;
        }
        let unlocked = self.set_locks(rest.clone()).await;
        // Forget the released locks locally even if the request failed. The master drops them when `restore_locks`
        // sends the full set of locks, or when their lease expires.
        if let Some(locks) = self.content.locks.lock().await.locks.as_mut().filter(|locks| !locks.is_empty()) {
            *locks = rest;
        }
        published.and(unlocked)
    }

    async fn publish_writes(&mut self) -> Result<()> {
        // Publish if a process has written (`authors`), or if the file is dirty. Both checks are needed, because an
        // open that creates or truncates the file makes it dirty without any write.
        let is_dirty = self.open.as_ref().is_some_and(|open| open.is_dirty());
        if is_dirty || !self.vfs.nodes.lock().get(self.id)?.authors.is_empty() {
            self.publish().await?;
            self.tracked()?.identify().await?;
        }
        Ok(())
    }

    async fn set_locks(&mut self, locks: Vec<Lock>) -> Result<()> {
        let mut state = self.content.locks.lock().await;
        let Err(error) = self.vfs.send_locks(self.id, &mut state, locks).await else { return Ok(()) };
        if !matches!(error.status(), Status::FileBusy | Status::NoSpace) {
            state.claim = None;
        }
        drop(state);
        match error.status() {
            Status::FileBusy => Err(Errno::AGAIN.into()),
            Status::NoSpace => Err(Errno::NOLCK.into()),
            Status::Aborted => self.lose_locks(error).await,
            _ => Err(error.into()),
        }
    }

    async fn lose_locks(&mut self, error: Error) -> Result<()> {
        *self.content.locks.lock().await = LockState { locks: Some(Vec::new()), ..LockState::default() };
        // The locks are lost. If the file is open for writing, make its later writes fail too, even if nothing has been
        // written yet.
        let error = match self.record()?.writers {
            0 if self.draft_if_any().is_none() => error,
            _ => self.draft()?.fail(error),
        };
        self.update_node();
        self.vfs.nodes.lock().update(self.id, |node| node.record.has_locks = false).and(Err(error.into()))
    }
}

fn conflict(locks: &[Lock], wanted: &Lock) -> Option<Lock> {
    locks.iter().find(|lock| lock.owner != wanted.owner && lock.excludes(wanted)).copied()
}

/// Returns the locks that remain after the unlock request `range` is applied to `locks`.
fn without(locks: &[Lock], range: &Lock) -> Vec<Lock> {
    let cut = |lock: &Lock| match lock.owner == range.owner && lock.overlaps(range) {
        false => [Some(*lock), None],
        true => [
            (lock.first < range.first).then(|| Lock { last: range.first - 1, ..*lock }),
            (range.last < lock.last).then(|| Lock { first: range.last + 1, ..*lock }),
        ],
    };
    locks.iter().flat_map(cut).flatten().collect()
}

/// Returns `locks` plus `new`, which is merged with adjacent locks of the same owner and type.
fn with(locks: &[Lock], mut new: Lock) -> Vec<Lock> {
    let mut locks = without(locks, &new);
    let wider = Lock { first: new.first.saturating_sub(1), last: new.last.saturating_add(1), ..new };
    let is_neighbour =
        |held: &mut Lock| (held.owner, held.is_exclusive) == (wider.owner, wider.is_exclusive) && held.overlaps(&wider);
    for neighbour in locks.extract_if(.., is_neighbour) {
        (new.first, new.last) = (new.first.min(neighbour.first), new.last.max(neighbour.last));
    }
    locks.push(new);
    locks
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks every sequence of three lock changes on four bytes against a model that has the state of each byte.
    #[test]
    fn ranges_are_split_and_joined() {
        let ranges = (0..4).flat_map(|first| (first..4).map(move |last| (first, last)));
        let changes: Vec<_> =
            ranges.flat_map(|range| [None, Some(false), Some(true)].map(|kind| (range, kind))).collect();
        for sequence in 0..changes.len().pow(3) {
            let mut locks = Vec::new();
            let mut model = [None; 4];
            for step in 0..3 {
                let ((first, last), kind) = changes[sequence / changes.len().pow(step) % changes.len()];
                let lock = Lock { owner: 1, first, last, pid: 1, is_exclusive: kind == Some(true), is_flock: false };
                locks = if kind.is_some() { with(&locks, lock) } else { without(&locks, &lock) };
                model[first as usize..=last as usize].fill(kind);
            }
            let at =
                |byte| locks.iter().find(|lock| (lock.first..=lock.last).contains(&byte)).map(|lock| lock.is_exclusive);
            assert_eq!([0, 1, 2, 3].map(at), model);
            assert_eq!(locks.len(), model.chunk_by(PartialEq::eq).filter(|run| run[0].is_some()).count());
        }
    }
}
