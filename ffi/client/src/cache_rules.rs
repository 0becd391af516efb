//! Pins and quotas. docs/cache-control.md describes what workers do with them.

use crate::client::Client;
use crate::deadline::Backoff;
use crate::error::Error;
use crate::namespace::parse_path;
use citius_wire::{CacheRuleInfo, Operation, Outcome, Status};

impl Client {
    /// Pins a file, or a directory with all present and future files below it in the same mount. Their blocks never leave
    /// the cache once they are in it; [`File::load`](crate::File::load) and [`Client::load_all`] bring them there.
    ///
    /// Blocks until all live workers have the pin, which takes about one heartbeat.
    ///
    /// # Errors
    /// `NotFound`; `NoSpace` if too many paths have a pin or a quota; as [`Client::wait_for_workers`].
    pub fn pin(&self, path: &str) -> Result<(), Error> {
        self.change_rule(path, |path| Operation::SetPinned { path, is_pinned: true })
    }

    /// Removes the pin of a path. Its blocks stay cached until they are evicted. Blocks like [`Client::pin`].
    ///
    /// # Errors
    /// `NotFound` if the path has no pin of its own; as [`Client::wait_for_workers`].
    pub fn unpin(&self, path: &str) -> Result<(), Error> {
        self.change_rule(path, |path| Operation::SetPinned { path, is_pinned: false })
    }

    /// Limits the bytes that the files below a directory take in all tiers of all workers; `None` removes the limit.
    /// Blocks like [`Client::pin`].
    ///
    /// # Errors
    /// `PermissionDenied` with a client token; `NotADirectory`; `NotFound` also if there is no quota to remove; otherwise as
    /// [`Client::pin`].
    pub fn set_quota(&self, path: &str, quota_bytes: Option<u64>) -> Result<(), Error> {
        self.change_rule(path, |path| Operation::SetQuota { path, quota_bytes })
    }

    /// All pins and quotas with their use, sorted by path.
    ///
    /// # Errors
    /// Any status that the master returns.
    pub fn cache_rules(&self) -> Result<Vec<CacheRuleInfo>, Error> {
        match self.0.execute(Operation::CacheRules, self.0.deadline())? {
            Outcome::CacheRules(rules) => Ok(rules),
            _ => Err(self.unexpected_outcome()),
        }
    }

    /// Blocks until all live workers have the pins and quotas that exist now. It is needed only after changing them with
    /// [`Client::batch`], which does not wait.
    ///
    /// # Errors
    /// `TimedOut` if a worker has neither confirmed them nor left the ring within
    /// [`Config::timeout`](crate::Config::timeout). The changes stay in force.
    pub fn wait_for_workers(&self) -> Result<(), Error> {
        let mut backoff = Backoff::new(self.0.deadline());
        let mut cluster = self.cluster()?;
        let wanted = cluster.view_version;
        while let Some(late) = cluster.workers.iter().find(|worker| worker.live && worker.view_version < wanted) {
            if !backoff.pause() {
                let message = format!(
                    "the change is recorded, but the worker at {} has not confirmed it in time: check it with `citius cluster`",
                    late.data_address
                );
                return Err(Error::new(Status::TimedOut, message));
            }
            cluster = self.cluster()?;
        }
        Ok(())
    }

    fn change_rule(&self, path: &str, operation: impl FnOnce(String) -> Operation) -> Result<(), Error> {
        let path = parse_path(path)?;
        self.execute_expecting_done(operation(path.to_string()), &path)?;
        self.wait_for_workers()
    }
}
