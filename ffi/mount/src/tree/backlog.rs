//! The changes of this mount that their under-store gets later: all of an `async-through` mount, and the files that a
//! `cache-through` one holds back under temporary names.

use super::Vfs;
use crate::error::{Error, Result};
use citius_client::{Status, WriteType};
use citius_wire::{BacklogInfo, is_at_or_below, is_temporary_path};

impl Vfs {
    /// Waits until the under-stores have all that this mount has left in the backlog. That includes the earlier files of
    /// other hosts in the same directories.
    ///
    /// # Errors
    /// As [`AsyncClient::persist`](citius_client::AsyncClient::persist).
    pub async fn wait_for_backlog(&self, mut on_progress: impl FnMut(&BacklogInfo)) -> Result<()> {
        let may_have_inherited = self.is_taken_over() && (self.is_async() || self.holds_back());
        let inherited = may_have_inherited.then(|| self.config.root.to_string());
        let Some(top) = inherited.or_else(|| self.backlog_top.lock().clone()) else { return Ok(()) };
        let report = |left: &BacklogInfo| {
            on_progress(left);
            Ok(())
        };
        Ok(Box::pin(self.root.client.wait_for_uploads(if top.is_empty() { "/" } else { &top }, report)).await?)
    }

    /// Call this for each path that changes.
    pub(super) fn note_change(&self, path: &str) {
        if self.is_async() || self.holds_back() && is_temporary_path(path) {
            let mut top = self.backlog_top.lock();
            let top = top.get_or_insert_with(|| path.to_owned());
            while !top.is_empty() && !is_at_or_below(path, top) {
                top.truncate(top.rfind('/').unwrap_or(0));
            }
        }
    }

    /// Keeps the promise of `cache-through` for the files that have just left a temporary name.
    pub(super) async fn upload_renamed(&self, [old, new]: [&str; 2]) -> Result<()> {
        // Either may be a directory.
        let is_temporary = |path: &str| is_temporary_path(path) || is_temporary_path(&format!("{path}/"));
        if !self.holds_back() || !is_temporary(old) || Box::pin(self.client().can_hold_back(new)).await? {
            return Ok(());
        }
        let fail_if_refused = |left: &BacklogInfo| match &left.failure {
            Some(refusal) if refusal.status == Status::PermissionDenied => Err(refusal.clone().into()),
            _ => Ok(()),
        };
        Box::pin(self.client().wait_for_uploads(new, fail_if_refused)).await.map_err(|error| {
            // The kernel would repeat the rename after some errors, and then not find its source.
            let text = format!("it has its new name, but is not in its bucket: {}", error.message());
            Error::from(citius_client::Error::new(Status::UnderStore, text).with_path(new))
        })
    }

    pub(super) fn holds_back(&self) -> bool {
        self.config.holds_back_temporary && self.config.write_type == WriteType::CacheThrough
    }

    fn is_async(&self) -> bool {
        self.config.write_type == WriteType::AsyncThrough
    }
}
