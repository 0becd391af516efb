//! Tracks the changes of this mount that reach the under-store later: every change on an `async-through` mount, and
//! files with temporary names on a `cache-through` mount that holds them back.

use crate::error::{Error, Result};
use crate::tree::id::NodeId;
use crate::tree::tables::backlog::LeftInBacklog;
use crate::tree::vfs::Vfs;
use citius_client::{Status, Uploads, WriteType};
use citius_wire::{
    BacklogInfo, has_temporary_name, is_at_or_below, is_in_staging_directory, is_temporary_directory, is_temporary_path,
};

/// How many of the temporary directories that it has made a mount remembers.
const TEMPORARY_DIRECTORIES_MAX: usize = 64;

impl Vfs {
    /// Waits until all changes made through this mount are persisted in their under-stores, with their attributes. It
    /// also waits for files that other hosts wrote earlier in the same directories.
    ///
    /// # Errors
    /// As [`citius_client::AsyncClient::persist`], but a conflict is only logged.
    pub async fn wait_for_backlog(&self, mut on_progress: impl FnMut(&BacklogInfo)) -> Result<()> {
        let left = match self.is_taken_over() && (self.is_async() || self.holds_back()) {
            true => LeftInBacklog {
                top: Some(self.config.root.to_string()),
                uploads: Uploads::All,
                ..LeftInBacklog::default()
            },
            false => self.left_in_backlog.lock().clone(),
        };
        if let Some(top) = left.top {
            let mut is_failing = false;
            let report = |left: &BacklogInfo| {
                is_failing = left.failure.is_some();
                on_progress(left);
                Ok(())
            };
            match self.root.client.wait_for_uploads(if top.is_empty() { "/" } else { &top }, left.uploads, report).await
            {
                // Another program wrote the same key, and our file is safe in the bucket under another name. The master
                // reports the conflict at every wait until somebody resolves it, so returning it would fail all later
                // calls too.
                Err(conflict) if conflict.status() == Status::Conflict && !is_failing => tracing::warn!("{conflict}"),
                uploaded => uploaded?,
            }
        }
        self.sync_changed_attributes().await
    }

    async fn sync_changed_attributes(&self) -> Result<()> {
        let changed = self.left_in_backlog.lock().top_of_all.clone();
        let changed = if self.is_taken_over() { Some(self.config.root.to_string()) } else { changed };
        let Some(top) = changed.filter(|_| self.config.write_type != WriteType::MustCache) else { return Ok(()) };
        Ok(self.root.client.sync_attributes_below(if top.is_empty() { "/" } else { &top }).await?)
    }

    /// Ends an `fsync`. If this mount's writes wait for the under-store, waits until a bucket has what is held back of a
    /// node: its attributes, and its content if its name is temporary. The root stands for the attributes of all nodes,
    /// because `citius umount` syncs it.
    pub(crate) async fn sync_held_back(&self, id: NodeId) -> Result<()> {
        let Some(path) = self.last_path(id).filter(|_| self.config.write_type.is_persisted_at_close()) else {
            return Ok(());
        };
        self.upload_temporary([&path]).await?;
        self.client().sync_attributes(&path).await?;
        if id == NodeId::ROOT { self.sync_changed_attributes().await } else { Ok(()) }
    }

    /// Records that a path changes, and must be called for every such path. The write-back queue then no longer treats
    /// the name as free. If the change is uploaded in the background, `wait_for_backlog` also waits for it.
    pub(crate) fn note_change(&self, path: &str) {
        self.lease().note_name(path);
        self.write_back.queue.forget_rights(path);
        self.left_in_backlog.lock().note(path);
        if self.is_async() || self.holds_back() && is_temporary_path(path) {
            self.left_in_backlog.lock().add(path);
        }
    }

    /// Waits until the files of a directory that has just lost its temporary name are in the under-store. The rename of
    /// one file needs no such wait, because the master stores the file first.
    pub(crate) async fn upload_renamed(&self, [old, new]: [&str; 2]) -> Result<()> {
        if !self.may_hold_back(old) || self.is_temporary(&format!("{new}/")) {
            return Ok(());
        }
        self.upload(new).await.map_err(|error| {
            // Report every failure as `Status::UnderStore`. Some other errors would make the kernel retry the rename.
            // The rename has already happened, so the retry would not find its source.
            let text = format!("it has its new name, but is not in its bucket: {}", error.message());
            Error::from(citius_client::Error::new(Status::UnderStore, text).with_path(new))
        })
    }

    /// Stores the files that are held back at and below those of these paths that are temporary.
    pub(crate) async fn upload_temporary<const N: usize>(&self, paths: [&str; N]) -> Result<()> {
        for path in paths.into_iter().filter(|path| self.may_hold_back(path)) {
            self.upload(path).await?;
        }
        Ok(())
    }

    async fn upload(&self, path: &str) -> Result<(), citius_client::Error> {
        let fail_if_refused = |left: &BacklogInfo| match &left.failure {
            Some(refusal) if refusal.status == Status::PermissionDenied => Err(refusal.clone().into()),
            _ => Ok(()),
        };
        self.client().wait_for_uploads(path, Uploads::All, fail_if_refused).await
    }

    /// Whether files at or below a path may be held back.
    fn may_hold_back(&self, path: &str) -> bool {
        self.holds_back() && (is_temporary_path(path) || is_temporary_path(&format!("{path}/")))
    }

    pub(crate) fn note_new_directory(&self, path: &str) {
        if self.holds_back() && is_temporary_directory(path) {
            let made = &mut self.left_in_backlog.lock().temporary_directories;
            made.push_front(path.to_owned());
            made.truncate(TEMPORARY_DIRECTORIES_MAX);
        }
    }

    /// Whether a file at this path is uploaded only when it is renamed. A directory such as `team-tmp` counts as temporary
    /// only if this mount has made it, because people keep files there too.
    pub(crate) fn is_temporary(&self, path: &str) -> bool {
        let is_in_own =
            || self.left_in_backlog.lock().temporary_directories.iter().any(|top| is_at_or_below(path, top));
        self.holds_back() && (has_temporary_name(path) || is_in_staging_directory(path) || is_in_own())
    }

    fn holds_back(&self) -> bool {
        self.config.holds_back_temporary && self.config.write_type == WriteType::CacheThrough
    }

    fn is_async(&self) -> bool {
        self.config.write_type == WriteType::AsyncThrough
    }
}
