//! In-memory path locks: they serialise changes to one name, from preparation until the change is applied.
//!
//! A lock covers one name, or a name and its whole subtree (for new files, renames and deletes). Two locks conflict if
//! they cover the same name, or if one covers a subtree that contains the other. A change takes all of its locks at
//! once or none, so there is no deadlock; if one of them conflicts, the change waits until the conflicting lock is
//! released. A change that waits for a subtree reserves it: later changes wait behind it. Otherwise it would never find
//! a directory unlocked in which many clients create files.
//!
//! Readers take no locks. Only a rename makes them wait, because the under-store moves the content behind the name.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use citius_wire::NamespacePath;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;

/// A path that a change needs to lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LockRequest {
    pub(crate) path: NamespacePath,
    pub(crate) scope: LockScope,
}

/// The paths that a lock covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LockScope {
    /// One name.
    Name,
    /// The name and its subtree.
    Tree,
    /// The name and its subtree; readers wait too.
    Rename,
}

#[derive(Default)]
struct LockTable {
    held: BTreeMap<Arc<str>, HeldLock>,
    /// Held locks that cover a subtree. While there are none, a conflict check can skip the ancestors of a path.
    subtree_locks: usize,
    /// The reservations of the changes that are waiting to lock a subtree, in order of arrival. Usually there are none.
    reservations: Vec<Reservation>,
    next_turn: u64,
}

/// The subtrees that a waiting change needs.
struct Reservation {
    turn: u64,
    subtrees: Vec<LockRequest>,
    ended: Arc<Notify>,
}

/// Keeps a reservation until it is dropped.
struct ReservationGuard<'a> {
    shared: &'a Shared,
    turn: u64,
}

struct HeldLock {
    scope: LockScope,
    /// Notified when the lock is released. The first waiter creates it.
    released: Option<Arc<Notify>>,
}

/// The lock table. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct PathLocks {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    table: Mutex<LockTable>,
    renames: AtomicUsize,
}

/// Holds its locks until it is dropped.
pub(crate) struct LockGuard {
    shared: Arc<Shared>,
    paths: Vec<(Arc<str>, LockScope)>,
}

impl LockRequest {
    /// Whether the two locks cannot be held at the same time.
    pub(crate) fn conflicts_with(&self, other: &Self) -> bool {
        self.covers(&other.path) || other.covers(&self.path)
    }

    pub(crate) fn covers(&self, path: &NamespacePath) -> bool {
        self.path == *path || self.scope >= LockScope::Tree && path.is_under(&self.path)
    }
}

impl PathLocks {
    /// Takes all locks of `requests`, waiting as long as necessary. The requests must not conflict with each other.
    pub(crate) async fn lock(&self, requests: &[impl Borrow<LockRequest>]) -> LockGuard {
        let mut reservation = None;
        loop {
            let turn = reservation.as_ref().map_or(u64::MAX, |reservation: &ReservationGuard<'_>| reservation.turn);
            let blocked = match self.try_lock(requests, turn) {
                Ok(guard) => return guard,
                Err(blocked) => blocked,
            };
            if reservation.is_none() {
                reservation = self.reserve(requests);
            }
            blocked.await;
        }
    }

    /// Like [`PathLocks::lock`], but returns `None` instead of waiting.
    pub(crate) fn lock_if_free(&self, requests: &[impl Borrow<LockRequest>]) -> Option<LockGuard> {
        self.try_lock(requests, u64::MAX).ok()
    }

    /// As [`PathLocks::lock`], but does not wait behind reservations.
    pub(crate) async fn lock_ahead(&self, requests: &[LockRequest]) -> LockGuard {
        loop {
            match self.try_lock(requests, 0) {
                Ok(guard) => return guard,
                Err(blocked) => blocked.await,
            }
        }
    }

    /// Reserves the subtrees among `requests`, if there are any.
    fn reserve(&self, requests: &[impl Borrow<LockRequest>]) -> Option<ReservationGuard<'_>> {
        let subtrees = requests.iter().map(Borrow::borrow).filter(|request| request.scope >= LockScope::Tree);
        let subtrees: Vec<LockRequest> = subtrees.cloned().collect();
        if subtrees.is_empty() {
            return None;
        }
        let mut table = self.shared.table.lock();
        let turn = table.next_turn;
        table.next_turn += 1;
        table.reservations.push(Reservation { turn, subtrees, ended: Arc::default() });
        Some(ReservationGuard { shared: &self.shared, turn })
    }

    /// Takes all locks of `requests`, or none. A held lock can block the request, and so can a reservation that was
    /// made before `turn`. The error is then a future that resolves when that lock or reservation ends.
    fn try_lock(&self, requests: &[impl Borrow<LockRequest>], turn: u64) -> Result<LockGuard, OwnedNotified> {
        let mut table = self.shared.table.lock();
        let earlier = table.reservations.iter().take_while(|reservation| reservation.turn < turn);
        for Reservation { subtrees, ended, .. } in earlier {
            if requests.iter().any(|request| subtrees.iter().any(|subtree| subtree.conflicts_with(request.borrow()))) {
                return Err(Arc::clone(ended).notified_owned());
            }
        }
        for request in requests {
            if let Some(path) = table.find_conflict(request.borrow()) {
                return Err(table.release_signal(&path));
            }
        }
        let mut paths = Vec::with_capacity(requests.len());
        for request in requests {
            let request: &LockRequest = request.borrow();
            let path: Arc<str> = Arc::from(request.path.as_str());
            let before = table.held.insert(Arc::clone(&path), HeldLock { scope: request.scope, released: None });
            assert!(before.is_none(), "the lock requests of one change do not conflict");
            table.subtree_locks += usize::from(request.scope >= LockScope::Tree);
            if request.scope == LockScope::Rename {
                self.shared.renames.fetch_add(1, Ordering::Release);
            }
            paths.push((path, request.scope));
        }
        Ok(LockGuard { shared: Arc::clone(&self.shared), paths })
    }

    /// Whether a reader of this path can go ahead because no rename covers it. Costs one atomic load if no rename runs.
    #[inline]
    pub(crate) fn is_readable(&self, path: &str) -> bool {
        self.shared.renames.load(Ordering::Acquire) == 0 || self.shared.table.lock().find_rename(path).is_none()
    }

    /// The entries of a directory that renames hold now, each with a future that resolves when that rename ends.
    pub(crate) fn renames_in(&self, directory: &NamespacePath) -> Vec<(Arc<str>, OwnedNotified)> {
        if self.shared.renames.load(Ordering::Acquire) == 0 {
            return Vec::new();
        }
        let prefix = prefix_below(directory);
        let mut table = self.shared.table.lock();
        let is_renamed =
            |path: &&Arc<str>| !path[prefix.len()..].contains('/') && table.held[*path].scope == LockScope::Rename;
        let paths: Vec<_> = table.held_below(&prefix).filter(is_renamed).cloned().collect();
        paths.into_iter().map(|path| (Arc::clone(&path), table.release_signal(&path))).collect()
    }

    /// Waits until no rename covers the path.
    pub(crate) async fn wait_until_readable(&self, path: &str) {
        while self.shared.renames.load(Ordering::Acquire) > 0 {
            let blocked = {
                let mut table = self.shared.table.lock();
                table.find_rename(path).map(|path| table.release_signal(&path))
            };
            match blocked {
                Some(blocked) => blocked.await,
                None => return,
            }
        }
    }
}

impl LockTable {
    /// The path of a held lock that conflicts with this request.
    fn find_conflict(&self, request: &LockRequest) -> Option<Arc<str>> {
        let path = request.path.as_str();
        if let Some((path, _)) = self.held.get_key_value(path) {
            return Some(Arc::clone(path));
        }
        if self.subtree_locks > 0
            && let Some(path) = self.first_locked(ancestors(path), LockScope::Tree)
        {
            return Some(path);
        }
        if request.scope == LockScope::Name {
            return None;
        }
        self.held_below(&prefix_below(&request.path)).next().cloned()
    }

    /// The paths of the held locks below a directory, given its [`prefix_below`].
    fn held_below<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a Arc<str>> {
        let after = self.held.range::<str, _>((Bound::Excluded(prefix), Bound::Unbounded));
        after.map(|(path, _)| path).take_while(move |path| path.starts_with(prefix))
    }

    /// The path of the rename that covers this path.
    fn find_rename(&self, path: &str) -> Option<Arc<str>> {
        self.first_locked(std::iter::once(path).chain(ancestors(path)), LockScope::Rename)
    }

    /// The first of these paths that is locked with at least this scope.
    fn first_locked<'a>(&self, mut paths: impl Iterator<Item = &'a str>, scope: LockScope) -> Option<Arc<str>> {
        paths.find_map(|path| {
            self.held.get_key_value(path).filter(|(_, held)| held.scope >= scope).map(|(path, _)| Arc::clone(path))
        })
    }

    /// A future that resolves when the lock on a path is released. It cannot miss the release, because it is created
    /// under the table's mutex.
    fn release_signal(&mut self, path: &str) -> OwnedNotified {
        let held = self.held.get_mut(path).expect("the path is locked");
        Arc::clone(held.released.get_or_insert_default()).notified_owned()
    }
}

/// The beginning of all paths below a directory.
fn prefix_below(directory: &NamespacePath) -> String {
    if directory.is_root() { "/".to_owned() } else { [directory.as_str(), "/"].concat() }
}

/// The ancestors of a path, nearest first.
pub(crate) fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    path.rmatch_indices('/').filter(move |_| path != "/").map(|(slash, _)| &path[..slash.max(1)])
}

impl Drop for ReservationGuard<'_> {
    fn drop(&mut self) {
        let mut table = self.shared.table.lock();
        let at = table.reservations.iter().position(|reservation| reservation.turn == self.turn);
        table.reservations.remove(at.expect("a reservation ends once")).ended.notify_waiters();
    }
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        let mut table = self.shared.table.lock();
        for (path, scope) in &self.paths {
            let held = table.held.remove(path).expect("a lock is released once");
            table.subtree_locks -= usize::from(*scope >= LockScope::Tree);
            if *scope == LockScope::Rename {
                self.shared.renames.fetch_sub(1, Ordering::Release);
            }
            if let Some(released) = held.released {
                released.notify_waiters();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;

    fn request(path: &str, scope: LockScope) -> LockRequest {
        LockRequest { path: NamespacePath::parse(path).unwrap(), scope }
    }

    fn is_free(locks: &PathLocks, path: &str, scope: LockScope) -> bool {
        locks.try_lock(&[request(path, scope)], u64::MAX).is_ok()
    }

    #[test]
    fn overlapping_names_and_subtrees_conflict() {
        let locks = PathLocks::default();
        let name = locks.try_lock(&[request("/a/b", LockScope::Name)], u64::MAX).ok().unwrap();
        assert!(!is_free(&locks, "/a/b", LockScope::Name));
        assert!(is_free(&locks, "/a", LockScope::Name) && is_free(&locks, "/a/b/c", LockScope::Tree));
        assert!(!is_free(&locks, "/a", LockScope::Tree) && !is_free(&locks, "/", LockScope::Tree));
        assert!(is_free(&locks, "/a!", LockScope::Tree) && is_free(&locks, "/a/bc", LockScope::Tree));
        drop(name);
        let _tree = locks.try_lock(&[request("/a", LockScope::Tree)], u64::MAX).ok().unwrap();
        assert!(!is_free(&locks, "/a/b/c", LockScope::Name) && !is_free(&locks, "/a", LockScope::Name));
        assert!(is_free(&locks, "/ab", LockScope::Name) && is_free(&locks, "/", LockScope::Name));
    }

    #[test]
    fn takes_all_locks_or_none() {
        let locks = PathLocks::default();
        let _held = locks.try_lock(&[request("/b", LockScope::Name)], u64::MAX).ok().unwrap();
        assert!(locks.try_lock(&[request("/a", LockScope::Name), request("/b", LockScope::Name)], u64::MAX).is_err());
        assert!(is_free(&locks, "/a", LockScope::Name));
    }

    #[tokio::test]
    async fn release_wakes_the_next_change_and_only_renames_block_readers() {
        let locks = PathLocks::default();
        let name = locks.lock(&[request("/a", LockScope::Name)]).await;
        assert!(locks.is_readable("/a"));
        let next = tokio::spawn({
            let locks = locks.clone();
            async move { locks.lock(&[request("/a", LockScope::Rename), request("/c", LockScope::Rename)]).await }
        });
        tokio::task::yield_now().await;
        assert!(!next.is_finished());
        drop(name);
        let rename = next.await.unwrap();
        assert!(!locks.is_readable("/a/x") && !locks.is_readable("/c") && locks.is_readable("/b"));
        let reader = tokio::spawn({
            let locks = locks.clone();
            async move { locks.wait_until_readable("/c/y").await }
        });
        tokio::task::yield_now().await;
        assert!(!reader.is_finished());
        drop(rename);
        reader.await.unwrap();
        let table = locks.shared.table.lock();
        assert!(locks.is_readable("/a") && table.held.is_empty() && table.subtree_locks == 0);
    }

    /// Regression test: a rename of a directory never got its lock while 200 clients kept creating files in it.
    #[tokio::test]
    async fn later_changes_wait_behind_a_rename() {
        let locks = PathLocks::default();
        let create = locks.lock(&[request("/a/1", LockScope::Name)]).await;
        let rename = |locks: PathLocks| async move { locks.lock(&[request("/a", LockScope::Rename)]).await };
        let mut first = tokio::spawn(rename(locks.clone()));
        let cancelled = tokio::spawn(rename(locks.clone()));
        tokio::task::yield_now().await;
        assert!(!is_free(&locks, "/a/2", LockScope::Name) && is_free(&locks, "/b", LockScope::Name));
        drop(locks.lock_ahead(&[request("/a/2", LockScope::Name)]).await);
        cancelled.abort();
        assert!(cancelled.await.is_err() && !first.is_finished());
        let next = tokio::spawn({
            let locks = locks.clone();
            async move { locks.lock(&[request("/a/2", LockScope::Name)]).await }
        });
        tokio::task::yield_now().await;
        drop(create);
        let renamed = (&mut first).await.unwrap();
        assert!(!next.is_finished());
        drop(renamed);
        drop(next.await.unwrap());
        assert!(is_free(&locks, "/a", LockScope::Rename));
    }

    fn any_request() -> impl Strategy<Value = LockRequest> {
        let scope = prop_oneof![Just(LockScope::Name), Just(LockScope::Tree), Just(LockScope::Rename)];
        ("(/[ab!]){0,4}", scope).prop_map(|(path, scope)| request(if path.is_empty() { "/" } else { &path }, scope))
    }

    proptest! {
        /// The table agrees with the definition: a lock is granted if and only if it conflicts with no held lock.
        #[test]
        fn grants_locks_without_conflict(requests in prop::collection::vec(any_request(), 1..12)) {
            let locks = PathLocks::default();
            let mut held: Vec<(LockRequest, LockGuard)> = Vec::new();
            for request in requests {
                let free = held.iter().all(|(other, _)| !request.conflicts_with(other));
                match locks.try_lock(std::slice::from_ref(&request), u64::MAX) {
                    Ok(guard) => {
                        prop_assert!(free, "{request:?} was granted");
                        held.push((request, guard));
                    }
                    Err(_) => prop_assert!(!free, "{request:?} was refused"),
                }
            }
        }
    }
}
