//! Staged writes to a network file system: write a temporary file, finish it, and rename it.
//!
//! Temporary files are in the hidden folder `.citius-staging` in the root of the mount, and have the file id as their
//! name, so a sweep finds them without a walk over the tree. Only the user of the writer can access the folder. A sweep
//! that finds it empty removes it. If the user may not write to the root, the temporary file is beside its target, with
//! the hidden name `.citius-staging-<id>`; then only its record leads to it. A rename to another file system that the
//! server has mounted below the folder, or to another encryption zone, fails: such a folder needs its own mount.
//!
//! **Whose write is at a path.** A rename keeps the length, the modification time and, on some systems, the tag; the
//! record contains them. With a coarse clock they alone prove nothing, so they count only if the temporary file is
//! gone: while it still exists, its write was not published, whatever is at the target path.
//!
//! Local folders have their own staging, in `local/staging.rs` of the contract crate. That one relies on inodes,
//! owners, ACLs and the fsync of a directory. The network protocols do not all offer these, so the two share only the
//! naming of their temporary files.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{TryStreamExt, future::try_join};

use super::{
    Inner,
    call::{CHANGE, IDEMPOTENT_CHANGE},
    protocol::{Node, NodeKind, Sink},
    version::{hash_tag, to_stat},
};
use citius_understore::{
    AttributeChange, COPY, Condition, Error, FileId, OrphanedWrite, Result, STAGING, Settled, Staged, StagedBody,
    StagedRecord, StorePath, SweepReport, VersionToken, staging_path, staging_path_beside,
};

/// Attempts to create a temporary file: a sweep may remove the empty folder after this writer has created it.
const CREATE_ATTEMPTS_MAX: usize = 8;
/// Attempts to publish: if several writes replace one file concurrently, some servers answer a rename with "not found".
const PUBLISH_ATTEMPTS_MAX: usize = 4;
/// Bytes that the client library may have accepted but not sent yet.
const UNSENT_BYTES_MAX: u64 = 16 << 20;
/// Temporary files that one sweep examines.
const SWEEP_NAMES_MAX: usize = 1_000_000;

/// A staged write to a temporary file.
pub(super) struct StagedTemp {
    inner: Arc<Inner>,
    path: StorePath,
    file_id: FileId,
    temp: String,
    sink: Box<dyn Sink>,
    len: u64,
    sealed: Option<StagedRecord>,
}

impl StagedTemp {
    /// Creates the temporary file. The directory of the target must exist.
    pub(super) async fn create(inner: &Arc<Inner>, path: StorePath, file_id: FileId) -> Result<Self> {
        let target_path = inner.changeable_path(&path)?;
        let parent = path.parent().expect("only the root has none");
        let (parent, target) = try_join(inner.get_node(parent.as_str()), inner.find_node(target_path)).await?;
        if parent.kind != NodeKind::Dir {
            return Err(Error::NotADirectory { path: path.to_string() });
        }
        // If the target cannot be replaced under any condition, fail before any content is sent.
        inner.check_condition(target_path, target.as_ref(), &Condition::Any)?;
        let mut temp = staging_path(file_id);
        let mut created = inner.create_temp(&temp, target_path).await;
        if matches!(created, Err(Error::PermissionDenied { .. })) {
            temp = staging_path_beside(&path, file_id);
            created = inner.create_temp(&temp, target_path).await;
        }
        Ok(Self { inner: Arc::clone(inner), path, file_id, temp, sink: created?, len: 0, sealed: None })
    }
}

#[async_trait]
impl Staged for StagedTemp {
    fn record(&self) -> StagedRecord {
        self.sealed.clone().unwrap_or_else(|| StagedRecord::named(self.path.clone(), self.file_id))
    }

    async fn write(&mut self, bytes: Bytes) -> Result<()> {
        assert!(self.sealed.is_none(), "bytes after the seal would not be in the record");
        let len = bytes.len() as u64;
        self.inner.traffic.pace_write(len).await;
        self.inner.within_write_timeout(self.path.as_str(), len, self.sink.write(bytes)).await??;
        self.len += len;
        self.inner.traffic.count_written(len);
        Ok(())
    }

    async fn copy(&mut self, from: &StorePath, token: &VersionToken, len: u64) -> Result<()> {
        assert!(self.sealed.is_none() && self.len == 0, "a copy is all of a write");
        let inner = &self.inner;
        if !inner.protocol.rules().copies {
            return Err(Error::NotSupported { store: inner.uri.clone(), operation: COPY });
        }
        let source = inner.user_path(from)?;
        if len > 0 {
            inner.within_write_timeout(self.path.as_str(), len, self.sink.copy(source, len)).await??;
        }
        // One version check after the copy is enough, because a file that has changed never returns to an earlier
        // version.
        if inner.stat(from).await?.token != *token {
            return Err(Error::VersionChanged { path: from.to_string() });
        }
        self.len = len;
        Ok(())
    }

    async fn seal(&mut self) -> Result<StagedRecord> {
        if let Some(record) = &self.sealed {
            return Ok(record.clone());
        }
        let inner = &self.inner;
        let temp = self.temp.clone();
        let path = self.path.as_str();
        inner.finish(path, self.len.min(UNSENT_BYTES_MAX), self.sink.finish()).await?;
        let (node, target) = try_join(inner.get_node(&temp), inner.find_node(path)).await?;
        if node.len != self.len {
            return Err(Error::WrongLength { path: path.to_owned(), expected: self.len, got: node.len });
        }
        let node = inner.make_version_distinct(&temp, node, target.as_ref()).await?;
        let tag_hash = if inner.protocol.rules().keeps_tags { hash_tag(&node.tag) } else { 0 };
        let body = StagedBody::Temp { name: temp, inode: tag_hash, mtime_ns: node.mtime_ns, has_attributes: false };
        let record = StagedRecord { path: self.path.clone(), file_id: self.file_id, len: self.len, body };
        Ok(self.sealed.insert(record).clone())
    }

    async fn set_attributes(&mut self, change: &AttributeChange) -> Result<()> {
        self.seal().await?;
        self.inner.set_mode(&self.temp, NodeKind::File, change).await?;
        if let Some(StagedRecord { body: StagedBody::Temp { has_attributes, .. }, .. }) = &mut self.sealed {
            *has_attributes |= change.attributes.mode.is_some();
        }
        Ok(())
    }

    async fn publish(&mut self, condition: &Condition) -> Result<VersionToken> {
        let record = self.seal().await?;
        self.inner.publish(&record, condition).await
    }

    async fn abandon(&mut self) -> Result<()> {
        self.inner.remove_temp(&self.temp).await.map(drop)
    }
}

impl Inner {
    async fn create_temp(&self, temp: &str, shown: &str) -> Result<Box<dyn Sink>> {
        for _ in 0..CREATE_ATTEMPTS_MAX {
            match self.call(IDEMPOTENT_CHANGE, shown, || self.protocol.create(temp, shown)).await {
                Err(Error::NotFound { .. }) => {
                    match self.call(IDEMPOTENT_CHANGE, STAGING, || self.protocol.mkdir(STAGING, true)).await {
                        Ok(()) | Err(Error::AlreadyExists { .. }) => {}
                        Err(other) => return Err(other),
                    }
                }
                // An earlier attempt left it. File ids are never reused, so nobody needs its content.
                Err(Error::AlreadyExists { .. }) => {
                    self.remove_temp(temp).await?;
                }
                other => return other,
            }
        }
        Err(Error::Busy { what: "attempts to create a temporary file", limit: CREATE_ATTEMPTS_MAX })
    }

    /// Removes a temporary file. Returns whether it existed.
    async fn remove_temp(&self, temp: &str) -> Result<bool> {
        match self.call(CHANGE, temp, || self.protocol.delete_file(temp)).await {
            Ok(()) => Ok(true),
            Err(Error::NotFound { .. }) => Ok(false),
            Err(other) => Err(other),
        }
    }

    /// Renames a sealed temporary file to its target, in any process.
    pub(super) async fn publish(&self, record: &StagedRecord, condition: &Condition) -> Result<VersionToken> {
        for _ in 1..PUBLISH_ATTEMPTS_MAX {
            match self.publish_once(record, condition).await {
                // Both the temporary file and the target directory exist, so another write interfered: try again.
                Err(Error::NotFound { .. }) if self.parent_exists(&record.path).await? => {}
                other => return other,
            }
        }
        self.publish_once(record, condition).await
    }

    async fn parent_exists(&self, path: &StorePath) -> Result<bool> {
        let parent = path.parent().expect("only the root has none");
        Ok(self.find_node(parent.as_str()).await?.is_some())
    }

    /// Makes one attempt to publish. [`Error::NotFound`] means that the temporary file exists, and that the server did
    /// not find the target directory.
    async fn publish_once(&self, record: &StagedRecord, condition: &Condition) -> Result<VersionToken> {
        let path = self.changeable_path(&record.path)?;
        let temp = temp_path_of(record)?;
        let (node, target) = try_join(self.find_node(temp), self.find_node(path)).await?;
        let Some(node) = node else {
            // Either an earlier call renamed it and the answer was lost, or it was removed.
            return self
                .published_token_or(record, path, staged_lost(record, "its temporary file does not exist"))
                .await;
        };
        if !self.matches_record(&node, record) {
            return Err(staged_lost(record, "its temporary file was changed after it was sealed"));
        }
        self.check_condition(path, target.as_ref(), condition)?;
        self.require_distinct_version(path, &node, target.as_ref())?;
        if let Some(mode) = target.as_ref().and_then(|target| target.mode)
            && node.mode.is_some_and(|now| now != mode)
            && matches!(record.body, StagedBody::Temp { has_attributes: false, .. })
        {
            // A replaced file keeps its permission bits, as if an editor had changed it.
            self.call(IDEMPOTENT_CHANGE, path, || self.protocol.set_mode(temp, mode)).await?;
        }
        let replace = *condition != Condition::MustNotExist;
        match self.call(IDEMPOTENT_CHANGE, path, || self.protocol.rename(temp, path, replace)).await {
            Ok(()) => {}
            // If the temporary file is gone, an earlier attempt of this rename succeeded, but its answer was lost. The
            // retry then found our own file at the target.
            Err(error @ Error::AlreadyExists { .. }) => {
                return match self.find_node(temp).await? {
                    Some(_) => Err(error),
                    None => self.published_token_or(record, path, error).await,
                };
            }
            Err(Error::NotFound { .. }) => {
                let error = match self.find_node(temp).await? {
                    Some(_) => Error::NotFound { path: path.to_owned() },
                    None => staged_lost(record, "its temporary file was removed"),
                };
                return self.published_token_or(record, path, error).await;
            }
            Err(other) => return Err(other),
        }
        // Another client may have replaced the file since the rename. Then this write was published, but its version no
        // longer exists.
        let replaced = Error::Conflict {
            path: path.to_owned(),
            reason: "another client replaced it immediately afterwards".into(),
        };
        self.published_token_or(record, path, replaced).await
    }

    /// Returns the version of the file at `path` if this write created that file, and `error` otherwise. Call this only
    /// if the temporary file is gone.
    async fn published_token_or(&self, record: &StagedRecord, path: &str, error: Error) -> Result<VersionToken> {
        match self.find_node(path).await? {
            Some(node) if self.matches_record(&node, record) => Ok(to_stat(path, &node)?.token),
            _ => Err(error),
        }
    }

    fn matches_record(&self, node: &Node, record: &StagedRecord) -> bool {
        let StagedBody::Temp { inode: tag_hash, mtime_ns, .. } = &record.body else { return false };
        let has_same_tag = *tag_hash == 0 || hash_tag(&node.tag) == *tag_hash;
        node.is_file() && node.len == record.len && node.mtime_ns == *mtime_ns && has_same_tag
    }

    /// Determines the outcome of a write, and removes its temporary file. If that file still existed, the write was not
    /// published. Otherwise the file at the target path is compared with the record.
    pub(super) async fn settle(&self, record: &StagedRecord) -> Result<Settled> {
        let path = self.changeable_path(&record.path)?;
        match &record.body {
            // It was never sealed, so it was never published.
            StagedBody::Named => {
                let is_in_root = match self.remove_temp(&staging_path(record.file_id)).await {
                    Err(Error::PermissionDenied { .. }) => false,
                    other => other?,
                };
                if !is_in_root {
                    self.remove_temp(&staging_path_beside(&record.path, record.file_id)).await?;
                }
                return Ok(Settled::Absent);
            }
            _ if self.remove_temp(temp_path_of(record)?).await? => return Ok(Settled::Absent),
            _ => {}
        }
        match self.find_node(path).await? {
            Some(node) if self.matches_record(&node, record) => Ok(Settled::Published(to_stat(path, &node)?.token)),
            _ => Ok(Settled::Absent),
        }
    }

    pub(super) async fn sweep(
        &self,
        dead: &(dyn for<'a> Fn(&'a OrphanedWrite) -> bool + Send + Sync),
    ) -> Result<SweepReport> {
        let mut swept = SweepReport::default();
        let mut expired = Vec::new();
        let mut names = self.list_names(STAGING);
        loop {
            let (name, node) = match names.try_next().await {
                Ok(Some(found)) if swept.seen < SWEEP_NAMES_MAX as u64 => found,
                Ok(_) => break,
                Err(Error::NotFound { .. }) => return Ok(swept),
                Err(other) => return Err(other),
            };
            let Ok(name) = name else { continue };
            // Auxiliary files have the name of their temporary file, with a suffix.
            let id = name.split('.').next().unwrap_or_default();
            let Some(file_id) = FileId::from_hex(id) else { continue };
            swept.seen += 1;
            if dead(&OrphanedWrite::Temp { file_id, mtime_ms: node.mtime_ns / 1_000_000 }) {
                expired.push(name);
            }
        }
        drop(names);
        for name in expired {
            swept.removed += u64::from(self.remove_temp(&format!("{STAGING}/{name}")).await?);
        }
        // Remove the staging folder only if the system refuses to delete a non-empty folder. Otherwise a temporary file
        // that was created meanwhile would be deleted with it.
        if swept.seen == swept.removed && self.protocol.rules().delete_dir_checks_empty {
            // Errors do not matter: the folder is in use again, or gone already.
            let _ = self.call(IDEMPOTENT_CHANGE, STAGING, || self.protocol.delete_dir(STAGING)).await;
        }
        Ok(swept)
    }
}

/// The path of the temporary file of a record. It is validated, so that a wrong record cannot rename or remove a file
/// of a user.
fn temp_path_of(record: &StagedRecord) -> Result<&str> {
    match &record.body {
        StagedBody::Temp { name, .. }
            if *name == staging_path(record.file_id) || *name == staging_path_beside(&record.path, record.file_id) =>
        {
            Ok(name)
        }
        _ => Err(Error::BadRecord { reason: "it belongs to a write to another type of under-store" }),
    }
}

fn staged_lost(record: &StagedRecord, reason: &str) -> Error {
    let path = record.path.to_string();
    Error::StagedLost { path, file_id: record.file_id.to_string(), reason: reason.to_owned() }
}
