//! Pins and quotas. docs/cache.md describes what workers do with them.

use crate::calls::retry::BACKOFF;
use crate::client::AsyncClient;
use crate::error::Error;
use citius_wire::{CacheRuleInfo, Operation, Outcome, Status};

impl AsyncClient {
    /// Pins a file, or a directory with all present and future files below it in the same mount. Their blocks never
    /// leave the cache while they fit. Workers load them in the background; [`AsyncClient::load_all`] waits for that.
    ///
    /// Waits until all live workers have the pin, which takes about one heartbeat.
    ///
    /// # Errors
    /// `NotFound`; `NoSpace` if too many paths have a pin or a quota; as [`AsyncClient::wait_for_workers`].
    pub async fn pin(&self, path: &str) -> Result<(), Error> {
        self.change_rule(path, |path| Operation::SetPinned { path, is_pinned: true }).await
    }

    /// Removes the pin of a path. Its blocks stay cached until they are evicted. Waits like [`AsyncClient::pin`].
    ///
    /// # Errors
    /// `NotFound` if the path has no pin of its own; as [`AsyncClient::wait_for_workers`].
    pub async fn unpin(&self, path: &str) -> Result<(), Error> {
        self.change_rule(path, |path| Operation::SetPinned { path, is_pinned: false }).await
    }

    /// Limits the bytes that the files below a directory take in all tiers of all workers; `None` removes the limit.
    /// Waits like [`AsyncClient::pin`].
    ///
    /// # Errors
    /// `PermissionDenied` with a client token; `NotADirectory`; `NotFound` also if there is no quota to remove;
    /// otherwise as [`AsyncClient::pin`].
    pub async fn set_quota(&self, path: &str, quota_bytes: Option<u64>) -> Result<(), Error> {
        self.change_rule(path, |path| Operation::SetQuota { path, quota_bytes }).await
    }

    /// All pins and quotas with their use, sorted by path.
    ///
    /// # Errors
    /// Any status that the master returns.
    pub async fn cache_rules(&self) -> Result<Vec<CacheRuleInfo>, Error> {
        match self.0.execute(Operation::CacheRules, self.0.deadline()).await? {
            Outcome::CacheRules(rules) => Ok(rules),
            _ => Err(self.unexpected_outcome()),
        }
    }

    /// Waits until all live workers have the current mounts, pins and quotas. It is needed only after changing them with
    /// [`AsyncClient::batch`], which does not wait.
    ///
    /// # Errors
    /// `TimedOut` if a worker has neither confirmed them nor left the ring within
    /// [`Config::timeout`](crate::Config::timeout). The changes stay in force.
    pub async fn wait_for_workers(&self) -> Result<(), Error> {
        let mut backoff = BACKOFF;
        let deadline = self.0.deadline();
        let mut cluster = self.cluster().await?;
        let wanted = cluster.view_version;
        while let Some(late) = cluster.workers.iter().find(|worker| worker.live && worker.view_version < wanted) {
            if !backoff.pause(deadline).await {
                let message = format!(
                    "the change is recorded, but the worker at {} has not confirmed it in time: check it with `citius cluster`",
                    late.data_address
                );
                return Err(Error::new(Status::TimedOut, message));
            }
            cluster = self.cluster().await?;
        }
        Ok(())
    }

    async fn change_rule(&self, path: &str, operation: impl FnOnce(String) -> Operation) -> Result<(), Error> {
        self.change_at(path, operation).await?;
        self.wait_for_workers().await
    }
}
