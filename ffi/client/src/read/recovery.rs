//! Goes on after a read has failed, because its file was replaced, renamed, persisted or lost.

use crate::calls::retry::Retry;
use crate::config::VERSIONS_MAX;
use crate::error::Error;
use crate::read::file::FileState;
use crate::read::version::{Version, version_changed};
use crate::stats::add;
use citius_rpc::{Deadline, boxed};
use citius_wire::{Operation, Status};
use core::sync::atomic::Ordering;

impl FileState {
    /// Finds the version with which to repeat an action that has failed on `version`.
    ///
    /// # Errors
    /// If no other version can be read instead.
    #[boxed]
    pub(super) async fn recover(
        &self,
        version: &Version,
        error: Error,
        retry: &mut Retry<'_>,
        may_follow_link: bool,
    ) -> Result<(), Error> {
        if retry.deadline().remaining().is_none() {
            // Restart the timeout for the recovery steps, because the failed transfer may have used it up.
            retry.set_deadline(retry.deadline().renewed());
        }
        let deadline = retry.deadline();
        match error.status() {
            Status::DataLost if let Some((hold, _)) = version.hold => {
                // The master then deletes the file. If the report fails, the next reader sends it again.
                drop(self.client.execute(Operation::ReportLoss(hold), self.client.deadline()).await);
                let message = "the scratch file is gone with its worker, its disk or the leading master";
                Err(Error::new(Status::NotFound, message).with_path(&version.path))
            }
            _ if self.follow(version, &error, retry).await => Ok(()),
            Status::VersionChanged => self.reopen(version, error, retry, may_follow_link).await,
            Status::DataLost => self.replace_lost_version(version, error, deadline).await,
            // `NotFound` may mean that this memory-only file was replaced. Its blocks are located with the hash
            // ring recorded for the file, and the master discards that ring when the file is replaced.
            Status::NotFound if version.is_in_memory_only() => {
                self.replace_lost_version(version, error, deadline).await
            }
            _ => Err(error.with_path(&version.path)),
        }
    }

    /// Switches to the file's new version if the read failed because the file was persisted, recomputed or renamed. The
    /// content is the same, so this is allowed even if the handle is pinned to `version`.
    async fn follow(&self, version: &Version, error: &Error, retry: &mut Retry<'_>) -> bool {
        if !matches!(error.status(), Status::DataLost | Status::VersionChanged | Status::NotFound) {
            return false;
        }
        if version.replacement.get().is_some() {
            return true;
        }
        if let Some(next) = version.open_persisted(&self.client, retry.deadline()).await {
            return self.replace(version, next, true);
        }
        match version.open_moved(&self.client, retry.deadline()).await {
            // The master reports the same path and version, yet the read failed. The worker may have joined the read to
            // a fetch that began before a rename, and so used the old path. Retry if the under-store confirms that the
            // version is unchanged.
            Some(next) if (next.key(), next.place(), &next.path) == (version.key(), version.place(), &version.path) => {
                self.client.stale_versions.insert(&version.path, version.key());
                let stored = Version::open(&self.client, &version.path, retry.deadline()).await;
                stored.is_ok_and(|stored| version.adopt(&self.client, &stored))
                    && retry.wait(error.clone()).await.is_ok()
            }
            next => next.is_some_and(|next| self.replace(version, next, true)),
        }
    }

    /// Opens the path again and makes the result the current version, unless `version` is pinned.
    ///
    /// The version can also be the same. A worker refuses an object that the master knew only from a listing, if the
    /// object's metadata gives it another kind or other rights.
    async fn reopen(
        &self,
        version: &Version,
        error: Error,
        retry: &mut Retry<'_>,
        may_follow_link: bool,
    ) -> Result<(), Error> {
        let error = error.with_path(&version.path);
        self.client.stale_versions.insert(&version.path, version.key());
        let is_pinned = version.is_pinned.load(Ordering::Acquire);
        if is_pinned && !version.is_in_bucket {
            return Err(error);
        }
        if version.replacement.get().is_some() {
            return Ok(());
        }
        if self.versions().count() >= VERSIONS_MAX {
            return Err(version_changed(&version.path));
        }
        let next = Version::open(&self.client, &version.path, retry.deadline()).await;
        if !is_pinned {
            // The program gets this answer in place of that to its open, and the store has just given it.
            self.client.forget_earlier_read(version.path.as_str());
            self.client.note_info(version.path.as_str(), next.as_ref().map(|next| Some(&next.info)));
        }
        let mut next = match next {
            Err(failed) if is_pinned && failed.status() != Status::PermissionDenied => return Err(error),
            next => next?,
        };
        if version.adopt(&self.client, &next) {
            add(&self.client.stats.reopens, 1);
            if version.is_in_bucket && retry.take_immediate_retry() {
                return Ok(());
            }
            // The worker has seen a change in the under-store that the master does not see yet.
            self.client.stale_versions.insert(&version.path, version.key());
            return if is_pinned { Err(error) } else { retry.wait(error).await };
        }
        if version.became_link(&next.info) {
            self.client.metadata.lock().forget(&version.path);
            if may_follow_link && !is_pinned {
                next = self.client.follow_link(next).await?;
            }
        }
        if self.replace(version, next, false) { Ok(()) } else { Err(error) }
    }

    /// Handles the loss of an unpersisted file's blocks. If they were dropped because the file was replaced or removed,
    /// reports that instead of data loss.
    async fn replace_lost_version(&self, version: &Version, error: Error, deadline: Deadline) -> Result<(), Error> {
        if version.replacement.get().is_some() {
            return Ok(());
        }
        match Version::open(&self.client, &version.path, deadline).await {
            Ok(next) if next.key() != version.key() => {
                if self.replace(version, next, false) {
                    Ok(())
                } else {
                    Err(version_changed(&version.path))
                }
            }
            Err(recomputing) if recomputing.status() == Status::Busy => Err(recomputing),
            Err(gone) if gone.status() == Status::NotFound => {
                Err(if version.is_pinned.load(Ordering::Acquire) { version_changed(&version.path) } else { gone })
            }
            _ => Err(error.with_path(&version.path)),
        }
    }
}
