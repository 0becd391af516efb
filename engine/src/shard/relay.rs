//! Relays reads through other workers when this worker cannot use an under-store.
//!
//! ```text
//!  client --Read--> owner of the block --Read(Relay)--> another worker --> under-store
//!                   caches as always                    caches nothing, and relays no further
//! ```
//! The ring stays as it is, so the worker keeps its cache and its other mounts, and clients notice nothing.

use super::Shard;
use super::fetch::{Destination, Fetched, Use};
use super::read::ColdReply;
use super::{AttachedFile, BlockRange};
use crate::agent::SharedWorkerState;
use citius_understore::UnderStore;
use citius_wire::{Failure, MountId, ReadMode, Status};
use std::rc::Rc;
use std::sync::Arc;

impl Shard {
    /// The under-store of a mount, unless this worker is known to be unable to use it.
    ///
    /// # Errors
    /// If the mount is unknown.
    pub(super) async fn usable_store(&self, mount: MountId) -> Result<Option<Arc<dyn UnderStore>>, Failure> {
        let store = self.store(mount).await;
        if self.view().fault(mount).is_some() { Ok(None) } else { store.map(Some) }
    }

    /// Finds out after a failed read whether this worker cannot use the under-store at all, and returns the reason.
    pub(super) async fn diagnose(&self, mount: MountId, failure: &Failure) -> Option<String> {
        if matches!(failure.status, Status::NoSpace | Status::Busy) {
            return None;
        }
        let status = failure.status;
        self.on_agent(move |worker_state| async move { Ok(worker_state.diagnose(mount, status).await) }).await.ok()?
    }

    /// Has other workers read a range from an under-store that this worker cannot use. Returns `None` if none of those
    /// asked can do so either.
    pub(super) async fn fetch_relayed(
        &self,
        file: &AttachedFile,
        into: &Destination<'_>,
    ) -> Option<Result<Fetched, Failure>> {
        let mode = if into.purpose() == Use::Cache { ReadMode::RelayToCache } else { ReadMode::Relay };
        let claims = Arc::clone(&file.claims);
        let read = async move |worker_state: Arc<SharedWorkerState>, range| {
            worker_state.read_relayed(&claims, range, mode).await
        };
        match async { self.fetch_on_agent(into.range().start, into.span()?, read).await }.await {
            Err(failure) if failure.status == Status::Unavailable => None,
            fetched => Some(fetched),
        }
    }

    /// Reads from the under-store on behalf of another worker that has no access to it.
    pub(super) async fn relay(
        self: &Rc<Self>,
        file: &AttachedFile,
        wanted: &BlockRange,
        mode: ReadMode,
    ) -> Result<ColdReply, Failure> {
        if let Some(fault) = self.view().fault(file.claims.mount) {
            return Err(Failure::new(Status::Unavailable, fault));
        }
        let purpose = if mode == ReadMode::RelayToCache { Use::Cache } else { Use::Reply };
        match self.fetch_from_store(file, &mut Destination::Buffer(wanted, purpose)).await {
            Ok(fetched) => Ok(ColdReply::of(wanted, fetched)),
            Err(failure) => match self.diagnose(file.claims.mount, &failure).await {
                Some(fault) => Err(Failure::new(Status::Unavailable, fault)),
                None => Err(failure),
            },
        }
    }
}

/// Replaces a `VersionChanged` error with `fault`, the reason why this worker cannot use the under-store. The original
/// error would mislead: if this host has the wrong directory at the under-store's path, files fail the version check
/// although they have not changed.
pub(super) fn explain(failure: Failure, fault: String) -> Failure {
    if failure.status == Status::VersionChanged { Failure::new(Status::UnderStore, fault) } else { failure }
}
