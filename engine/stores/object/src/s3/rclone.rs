//! Adapts to `rclone serve s3`, which serves a folder as a bucket.
//!
//! | the server (1.73) | Citius |
//! |---|---|
//! | stores the key `d/` as a file `d` | marks a directory with the hidden object `d/_$folder$` |
//! | lists empty folders only as common prefixes | looks for them there (`empty_folders.rs`) |
//! | lists objects by age, and continues only behind a key that exists | reads a whole directory, and sorts it |
//! | answers `?acl` and `?tagging` with the content of the object | does not ask |
//! | takes the copy of a part for an empty part | reads and sends the parts |
//!
//! The server calls itself Amazon S3. It is recognized by listings whose ETags have no quotes, by empty listings that
//! lack Amazon's count of keys, or by what has become of the first marker. Another server that is taken for it gets the
//! other kind of marker, and its renames keep no ACLs or tags.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use http::Method;
use tokio::sync::Mutex;

use super::{
    S3,
    client::{Failure, Request},
    xml::ListAnswer,
};
use crate::object::{FOLDER_SUFFIX, ListQuery, ListStart, Protocol};
use citius_store_http::{BufferedResponse, header_of};
use citius_understore::{Condition, Error, Operation, Result};

const MARKER_TYPE: (&str, &str) = ("content-type", "application/x-directory");

/// The signs of this server that a mount has seen.
#[derive(Default)]
pub(super) struct RcloneSigns {
    is_recognized: AtomicBool,
    /// Other markers wait while the first one is examined.
    is_marker_examined: Mutex<bool>,
    /// Whether the first marker was refused when it was sent again with a condition. rclone ignores conditions.
    pub(super) checks_markers: AtomicBool,
}

impl S3 {
    pub(super) fn is_rclone(&self) -> bool {
        self.rclone.is_recognized.load(Relaxed)
    }

    pub(super) fn examine_listing(&self, answer: &BufferedResponse, page: &ListAnswer) {
        let poses_as_amazon = header_of(&answer.headers, "server") == Some("AmazonS3") && page.lacks_key_count();
        if self.needs_probes() && (poses_as_amazon || page.has_unquoted_etags()) {
            self.rclone.is_recognized.store(true, Relaxed);
        }
    }

    /// See [`Protocol::put_marker`]. Budget: the first marker of a mount costs a listing too, and the probe
    /// of its condition.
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

    /// The server removes a folder with its last object. A DELETE of `dir_key` would remove it too, but also a file
    /// that has taken its name meanwhile.
    pub(super) async fn delete_empty_folder(&self, dir_key: &str) -> Result<()> {
        let marker = format!("{dir_key}{FOLDER_SUFFIX}");
        self.send_marker(&marker).await?;
        let failure = self.send_delete(&marker, None).await?;
        failure.map_or(Ok(()), |failure| Err(self.client.to_error(dir_key, &failure)))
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

    /// See [`Protocol::put_new_marker`]. SeaweedFS 4.48 discards the object `a` at a PUT of `a/`, unless that has this
    /// condition.
    pub(super) async fn send_new_marker(&self, key: &str) -> Result<bool> {
        let dialect = self.client.dialect;
        let headers: Vec<_> =
            dialect.put_condition(&Condition::MustNotExist).into_iter().chain([MARKER_TYPE]).collect();
        let put = Request { headers: &headers, ..Request::new(Operation::Change, Method::PUT, key) };
        let answer = self.send_conditional(&put).await?;
        match Failure::of(&answer) {
            None => Ok(true),
            Some(failure) if !dialect.is_exists_error(&failure) => Err(self.client.to_error(key, &failure)),
            Some(_) if answer.is_final_refusal() => Err(Error::AlreadyExists { path: key.to_owned() }),
            Some(_) => Ok(false),
        }
    }
}
