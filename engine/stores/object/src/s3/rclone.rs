//! Workarounds for `rclone serve s3` (1.73), which serves a local directory as a bucket.
//!
//! - rclone stores the key `d/` as a file `d`, so Citius marks a directory with the hidden object `d/_$folder$`.
//! - rclone lists empty directories only as common prefixes, so Citius looks for those (`empty_folders.rs`).
//! - rclone lists objects by age, and resumes only after an existing key, so Citius reads and sorts whole directories.
//! - rclone answers `?acl` and `?tagging` with the object's content, so Citius does not send these requests.
//! - rclone treats a part copy as the upload of an empty part, so Citius downloads and uploads the parts.
//!
//! rclone identifies itself as Amazon S3. It is detected by unquoted ETags in a listing, by an empty listing without a
//! key count, or when the first directory marker turns into a file. A server that is mistaken for rclone gets
//! `d/_$folder$` markers, and loses ACLs and tags in renames.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use http::Method;
use tokio::sync::Mutex;

use super::{
    S3,
    client::{Failure, Request},
    denials::Action,
    xml::ListAnswer,
};
use crate::object::{FOLDER_SUFFIX, ListQuery, ListStart, Protocol};
use citius_understore::{Condition, Error, Operation, Result};

const MARKER_TYPE: (&str, &str) = ("content-type", "application/x-directory");

/// The evidence that a mount has collected on whether its server is rclone.
#[derive(Default)]
pub(super) struct RcloneSigns {
    is_recognized: AtomicBool,
    /// Whether the mount's first directory marker has been checked. If the server stored it as a plain file, the server
    /// is rclone. Writes of other markers wait on this lock until the check is done.
    is_marker_examined: Mutex<bool>,
    /// Whether the store enforces "must not exist" on directory markers, which rclone does not. This is tested by
    /// sending the first marker again with that precondition.
    pub(super) checks_markers: AtomicBool,
}

impl S3 {
    pub(super) fn is_rclone(&self) -> bool {
        self.rclone.is_recognized.load(Relaxed)
    }

    pub(super) fn look_for_rclone(&self, server: &str, page: &ListAnswer) {
        let poses_as_amazon = server == "AmazonS3" && page.lacks_key_count();
        if self.needs_probes() && (poses_as_amazon || page.has_unquoted_etags()) {
            self.rclone.is_recognized.store(true, Relaxed);
        }
    }

    /// Implements [`Protocol::put_marker`]. On an S3-compatible server, a mount's first directory marker costs extra
    /// requests: a listing to detect rclone, and a second PUT to test whether preconditions on markers are enforced.
    pub(super) async fn mark_directory(&self, dir_key: &str) -> Result<()> {
        let mut is_examined = self.rclone.is_marker_examined.lock().await;
        if !*is_examined && self.needs_probes() && !self.is_rclone() {
            self.send_marker(dir_key).await?;
            let has_become_file = self.has_become_file(dir_key).await?;
            *is_examined = true;
            if !has_become_file {
                let is_checked = matches!(self.send_new_marker(dir_key).await, Err(Error::AlreadyExists { .. }));
                self.rclone.checks_markers.store(is_checked, Relaxed);
                return Ok(());
            }
            self.rclone.is_recognized.store(true, Relaxed);
            self.delete(&dir_key[..dir_key.len() - 1], None).await?;
        }
        drop(is_examined);
        match self.is_rclone() {
            true => self.send_marker(&format!("{dir_key}{FOLDER_SUFFIX}")).await,
            false => self.send_marker(dir_key).await,
        }
    }

    /// Deletes an empty folder by creating and deleting a marker in it. This works because rclone removes a folder when
    /// its last object is deleted. A DELETE of `dir_key` could remove a file that has taken the name meanwhile.
    pub(super) async fn delete_empty_folder(&self, dir_key: &str) -> Result<()> {
        let marker = format!("{dir_key}{FOLDER_SUFFIX}");
        self.send_marker(&marker).await?;
        let failure = self.send_delete(&marker, None).await?;
        failure.map_or(Ok(()), |failure| Err(self.client.error_of(Action::Delete, dir_key, &failure)))
    }

    async fn has_become_file(&self, dir_key: &str) -> Result<bool> {
        let query = ListQuery { prefix: dir_key, is_delimited: false, count_max: 1, from: &ListStart::First };
        let examined = async {
            let page = self.keys(&query).await?;
            let is_missing = page.keys.is_empty() && page.next.is_none();
            Ok(is_missing && self.head(&dir_key[..dir_key.len() - 1]).await?.object.len == 0)
        };
        match examined.await {
            Err(Error::NotFound { .. } | Error::PermissionDenied { .. }) => Ok(false),
            examined => examined,
        }
    }

    async fn send_marker(&self, key: &str) -> Result<()> {
        let put = Request { headers: &[MARKER_TYPE], ..Request::new(Operation::Change, Method::PUT, key) };
        self.client.send_checked(&put).await.map(drop)
    }

    /// Implements [`Protocol::put_new_marker`] as a PUT with a "must not exist" precondition. Without the precondition,
    /// SeaweedFS 4.48 would discard an object `a` when the marker `a/` is written.
    pub(super) async fn send_new_marker(&self, key: &str) -> Result<bool> {
        let dialect = self.client.dialect;
        let headers: Vec<_> =
            dialect.put_condition(&Condition::MustNotExist).into_iter().chain([MARKER_TYPE]).collect();
        let put = Request { headers: &headers, ..Request::new(Operation::Change, Method::PUT, key) };
        let answer = self.send_conditional(&put).await?;
        match Failure::of(&answer) {
            None => Ok(true),
            Some(failure) if !dialect.is_exists_error(&failure) => {
                Err(self.client.error_of(Action::Write, key, &failure))
            }
            Some(_) if answer.is_final_refusal() => Err(Error::AlreadyExists { path: key.to_owned() }),
            Some(_) => Ok(false),
        }
    }
}
