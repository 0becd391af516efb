//! Serves readers from expired metadata while its under-store is away, as with HTTP's `stale-if-error` (RFC 5861).
//! A mount must ask for that, with its option `stale_if_error`.
//!
//! Only what existed is served: a name that was missing fails with the outage's error, since it may exist by now.
//! Clients must therefore not keep an expired listing, so no lease outlasts a stale answer. Changes never come here.

use std::sync::Arc;

use citius_wire::{Cause, Failure, NamespacePath, Status};

use super::Resolver;
use super::resolve::relative_to_mount;
use crate::metadata_cache::{Found, SyncInterval};
use crate::store_wait::StoreWait;
use crate::stores::table::Mounted;

/// The error for a name that was missing before the outage. It is final, because programs look for optional files all
/// the time: Spark asks for `_spark_metadata` before each query, and would wait for its time limit.
pub(super) fn unknown_while_away(path: &NamespacePath) -> Failure {
    let message = format!("the under-store is away, so it is unknown whether {path} exists by now; try again later");
    Failure::new(Status::UnderStore, message).caused_by(Cause::Store)
}

/// How old the metadata of a mount may be while its store is away. `None` if that is no older than at other times.
pub(super) fn stale_age_max(mounted: &Mounted) -> Option<SyncInterval> {
    let interval_ms = Some(mounted.interval.as_ms()).filter(|ms| (1..u64::MAX).contains(ms))?;
    let stale = mounted.stale_if_error.filter(|stale| !stale.is_zero() && mounted.is_remote())?;
    Some(SyncInterval::Millis(interval_ms.saturating_add(stale.as_millis().try_into().unwrap_or(u64::MAX))))
}

impl Resolver {
    /// The last metadata of a path and its time, if it may be used while the store is away. `entry` is the cache's.
    pub(super) fn stale_answer<'a>(
        &self,
        mounted: &Mounted,
        path: &NamespacePath,
        entry: Option<&'a (Found, u64)>,
        now_ms: u64,
    ) -> Option<(&'a Found, u64)> {
        let age_max = stale_age_max(mounted)?;
        let known = self.cache.last_known(mounted.id, relative_to_mount(mounted, path), entry)?;
        age_max.is_fresh(known.1, now_ms).then_some(known)
    }

    /// Returns the answer to a request to the store of a mount, or `None` if that is away.
    pub(super) async fn ask_store<T: Send + 'static, Request>(
        &self,
        mounted: &Mounted,
        request: impl FnOnce(Arc<Self>) -> Request,
    ) -> Option<Result<T, Failure>>
    where
        Request: Future<Output = Result<T, Failure>> + Send + 'static,
    {
        let _wait = StoreWait::begin();
        mounted.outage.ask(&self.leader.runtime, request(self.weak.upgrade().expect("its owner calls it"))).await
    }

    /// Returns the answer to a request about `path`, or `None` if the store is away and expired metadata must do.
    pub(super) async fn ask_unless_away<T: Send + 'static, Request>(
        &self,
        mounted: &Mounted,
        path: &NamespacePath,
        request: impl FnOnce(Arc<Self>) -> Request,
    ) -> Option<Result<T, Failure>>
    where
        Request: Future<Output = Result<T, Failure>> + Send + 'static,
    {
        let answer = self.ask_store(mounted, request).await;
        if answer.is_none() {
            mounted.outage.note_stale_answer();
            drop(self.leader.recall_for_path(path).await);
        }
        answer
    }
}
