//! Has an under-store copy one of its files, so that no byte passes through Citius.

use super::copy::CopyTarget;
use crate::client::AsyncClient;
use crate::error::Error;
use crate::freshness::{Asker, SECOND};
use crate::paths::parse_path;
use crate::read::file::AsyncFile;
use crate::read::version::Version;
use crate::write::writer::{CreateOptions, Written};
use citius_rpc::boxed;
use citius_wire::{Attributes, FileKey, MountId, NamespacePath, Persistence, Status};
use parking_lot::Mutex;

impl AsyncClient {
    /// Copies a file within its under-store. The data does not pass through this program, and the copy is not cached.
    /// In an object store it has the properties of its source, such as content type, encryption key and storage class.
    ///
    /// Waits until the copy is complete, without a time limit while the worker is in the ring. Meanwhile
    /// `should_continue` is called a few times per second; returning `false` cancels the copy.
    ///
    /// # Errors
    /// `Unsupported` if the under-store cannot copy the file: the paths are in
    /// different under-stores, the file is unpersisted, or the under-store has no copy operation. Nothing was
    /// written then; read and write the file instead. `Aborted` if the copy was cancelled. Otherwise as
    /// [`AsyncFile::read_at`], [`AsyncClient::create`] and [`AsyncWriter::close`](crate::AsyncWriter::close).
    pub async fn copy_in_store(
        &self,
        from: &AsyncFile,
        to: &str,
        options: CreateOptions,
        should_continue: impl Fn() -> bool,
    ) -> Result<Written, Error> {
        let terms = self.terms_of_copy(from, &Attributes::default()).await?;
        self.copy_in_store_to(from, CopyTarget::new(to, options, &terms), should_continue).await
    }

    /// As [`AsyncClient::copy_in_store`], with a condition, attributes and properties for the copy.
    ///
    /// # Errors
    /// As `copy_in_store` and [`WriteTerms`](crate::WriteTerms), except that a failed condition on the destination gives
    /// `Conflict`. Here, `VersionChanged` means that the source has changed.
    pub async fn copy_in_store_to(
        &self,
        from: &AsyncFile,
        target: CopyTarget<'_>,
        should_continue: impl Fn() -> bool,
    ) -> Result<Written, Error> {
        let refused = Mutex::new(None);
        let copy = |source| self.copy_version(source, target, &refused, &should_continue);
        from.0.with_version(self.0.transfer_deadline(), copy, |_| false).await
    }

    /// Has the under-store copy one version. `refused` remembers the last version that the store reported as changed,
    /// which is not tried again.
    async fn copy_version(
        &self,
        source: &Version,
        target: CopyTarget<'_>,
        refused: &Mutex<Option<FileKey>>,
        should_continue: &impl Fn() -> bool,
    ) -> Result<Written, Error> {
        let info = &source.info;
        let to = &parse_path(target.path)?;
        let options = target.options;
        let is_stored = info.persistence == Persistence::Persisted && options.write_type.is_persisted_at_close();
        let unsupported = || Error::new(Status::Unsupported, "the under-store cannot copy the file: read and write it");
        let dir = to.parent().filter(|_| is_stored && *refused.lock() != Some(source.key())).ok_or_else(unsupported)?;
        // If the directory is unusable, return `Unsupported`. The caller then creates the file itself and gets the real
        // error.
        let is_sibling = source.path.parent().as_ref() == Some(&dir);
        let mount = if is_sibling { Some(info.mount) } else { self.mount_around(dir, options.parents).await };
        let mounts = [info.mount, mount.ok_or_else(unsupported)?];
        if self.0.mounts_without_copy.lock().contains(&mounts) || !self.share_a_store(mounts).await? {
            self.0.mounts_without_copy.lock().insert(mounts);
            return Err(unsupported());
        }
        let mut writer = self.create_target(target).await.map_err(|error| match error.status() {
            Status::VersionChanged => Error::new(Status::Conflict, error.message()).with_path(to),
            _ => error,
        })?;
        writer.copy(source, should_continue).await;
        let copied = writer.close().await;
        match copied.as_ref().map_err(Error::status) {
            Err(Status::Unsupported) => drop(self.0.mounts_without_copy.lock().insert(mounts)),
            // Remember the refused version: if the master still reports it as current, another attempt would fail too.
            Err(Status::VersionChanged) => *refused.lock() = Some(source.key()),
            _ => {}
        }
        copied
    }

    /// Returns the mount that contains `directory`. If `is_created` is true, the directory need not exist yet, because
    /// the copy creates it. The result is then the mount of its nearest existing ancestor.
    #[boxed]
    async fn mount_around(&self, mut directory: NamespacePath, is_created: bool) -> Option<MountId> {
        // The S3 endpoint would otherwise ask the store for each copy into a new directory.
        let now = self.0.config.runtime.lease_time();
        let asker = Asker::Since(now.checked_sub(SECOND).unwrap_or(now));
        loop {
            match asker.run(Box::pin(self.stat(directory.as_str()))).await {
                Err(error) if is_created && error.status() == Status::NotFound => directory = directory.parent()?,
                found => return found.ok().map(|info| info.mount),
            }
        }
    }

    async fn share_a_store(&self, [from, to]: [MountId; 2]) -> Result<bool, Error> {
        if from == to {
            return Ok(true);
        }
        let mounts = self.mounts().await?;
        let find = |id| mounts.iter().find(|info| info.mount == id);
        Ok(find(from).zip(find(to)).is_some_and(|(from, to)| from.shares_bucket_with(to)))
    }
}
