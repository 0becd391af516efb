//! Serves readers from expired metadata while its under-store is away, as with HTTP's `stale-if-error` (RFC 5861).
//!
//! Only what existed is served: a name that an expired listing lacks is looked up in the store, and fails with its
//! error. Clients must therefore not keep such a listing, so no lease outlasts a stale answer. Changes never come here.

use std::sync::Arc;
use std::time::Duration;

use citius_wire::{Failure, NamespacePath};

use super::Resolver;
use super::resolve::relative_to_mount;
use crate::metadata_cache::SyncInterval;
use crate::stores::table::Mounted;

/// The option `stale_if_error` for pinned paths and read-only mounts, unless their mount sets it.
const STALE_IF_ERROR_DEFAULT: Duration = Duration::from_secs(24 * 3600);

impl Resolver {
    /// How old the metadata of a path may be while its store is away. `None` if that is no older than at other times.
    pub(super) fn stale_age_max(&self, mounted: &Mounted, path: &NamespacePath) -> Option<SyncInterval> {
        let SyncInterval::Millis(interval_ms) = mounted.interval else { return None };
        let leads_to_pin =
            || self.leader.state(|state| state.touches_pin(mounted.id, relative_to_mount(mounted, path)));
        let default = || (mounted.read_only || leads_to_pin()).then_some(STALE_IF_ERROR_DEFAULT);
        let stale = mounted.stale_if_error.or_else(default).filter(|stale| !stale.is_zero() && mounted.is_remote())?;
        Some(SyncInterval::Millis(interval_ms.saturating_add(stale.as_millis().try_into().unwrap_or(u64::MAX))))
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
        let resolver = self.weak.upgrade().expect("its owner calls it");
        let answer = mounted.outage.ask(&self.leader.runtime, request(resolver)).await;
        if answer.is_none() {
            mounted.outage.note_stale_answer();
            drop(self.leader.recall_for_path(path).await);
        }
        answer
    }
}
