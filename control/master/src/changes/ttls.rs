//! Removes the TTLs of paths that have vanished without a delete through Citius. A directory of an object store
//! vanishes with its last object, and other programs delete files too. Such a TTL must not act on a later file at its
//! path.
//!
//! So the master checks that a path with a TTL still exists. It does so before creating anything at, below or above the
//! path, and after removing anything below it. A background task also checks all such paths in turn.

use std::sync::Arc;
use std::time::Duration;

use citius_wire::{Failure, NamespacePath, Status};

use super::Settings;
use crate::namespace::resolve::PathEntry;
use crate::path_locks::{LockRequest, LockScope};
use crate::state::JobChange;

/// How many paths the background task checks in one round, and the pause between two rounds.
const WATCHED_TOGETHER_MAX: usize = 16;
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// How long a round waits for under-stores before it goes on without their answers.
const WATCH_TIMEOUT: Duration = Duration::from_secs(5);

impl Settings {
    /// The paths with a TTL at, above or below any of `paths`.
    pub(crate) fn ttls_around<'a>(&self, paths: impl Iterator<Item = &'a NamespacePath>) -> Vec<NamespacePath> {
        let mut found: Vec<_> = self.leader.state(|state| match state.entries().ttl_count() {
            0 => Vec::new(),
            _ => paths.flat_map(|path| state.metadata().ttls_around(path)).collect(),
        });
        found.sort_unstable_by(|one, other| one.as_str().cmp(other.as_str()));
        found.dedup();
        found
    }

    /// Removes the TTL of a path if nothing is there. The caller must hold no locks.
    pub(crate) async fn end_ttl_if_missing(&self, path: &NamespacePath) -> Result<(), Failure> {
        if !self.resolver.is_missing(path).await? {
            return Ok(());
        }
        // Check again under the path lock, which keeps clients from setting a new TTL between the check and the
        // removal.
        let request = [LockRequest { path: path.clone(), scope: LockScope::Name }];
        let _guard = self.resolver.wait_for_locks(path, self.resolver.locks.lock(&request)).await?;
        if !self.leader.state(|state| state.metadata().has_settled_ttl(path)) || !self.resolver.is_missing(path).await?
        {
            return Ok(());
        }
        match self.leader.propose(None, JobChange::SetTtl(path.to_string(), None).into()).await {
            Err(failure) if failure.status != Status::NotFound => Err(failure),
            _ => Ok(()),
        }
    }

    /// The background task that cycles through all paths with a TTL, and removes the TTL if the path has vanished.
    /// Lookups use the metadata cache, so each mount's sync interval limits the requests to its under-store.
    pub(crate) async fn watch_ttls(self: Arc<Self>) {
        let mut after = None;
        loop {
            tokio::time::sleep(WATCH_INTERVAL).await;
            let paths: Vec<_> = self.leader.state(|state| {
                let ttls = state.ttls(after.as_ref()).take(WATCHED_TOGETHER_MAX);
                ttls.filter_map(|ttl| NamespacePath::parse(&ttl.path).ok()).collect()
            });
            let looks = paths.iter().map(async |path| match self.resolver.resolve(path).await?.entry {
                PathEntry::Missing => self.end_ttl_if_missing(path).await,
                _ => Ok(()),
            });
            // Errors and timeouts are ignored, because each path is checked again in the next cycle.
            drop(tokio::time::timeout(WATCH_TIMEOUT, futures::future::join_all(looks)).await);
            after = paths.get(WATCHED_TOGETHER_MAX - 1).cloned();
        }
    }
}
