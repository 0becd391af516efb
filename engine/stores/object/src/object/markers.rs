//! Directory markers: objects that stand for a directory.
//!
//! A directory stays until it is removed. A prefix would vanish with its last key, so a directory gets a marker before an entry is
//! removed from it. Afterwards would be too late: a crash, or a rename into the directory, could come in between.
//!
//! | key | written by | |
//! |---|---|---|
//! | `dir/` | Citius, S3A, the consoles | makes `dir` a directory |
//! | `dir`, with metadata | Citius and Azure's tools, on Azure | the same |
//! | `dir`, empty | older tools that mount buckets | is no file while there are keys under `dir/` |
//! | `dir_$folder$`, empty | EMR, S3N | is not listed, as in S3A |
//! | `dir/_$folder$`, empty | Citius, where `dir/` would become a file | makes `dir` a directory, and is not listed |
//!
//! All of them go when their directory is deleted or renamed.

use std::{
    hash::{BuildHasher, RandomState},
    time::Duration,
};

use futures::future::try_join;
use tokio::{sync::Mutex, time::Instant};

use super::{
    Inner,
    protocol::{DirectoryMarker, ListStart, Object},
};
use citius_understore::{Error, Result, StorePath};

/// The end of the key of an empty object that listings leave out.
pub(crate) const FOLDER_SUFFIX: &str = "_$folder$";
/// Directories that can get a marker at the same time.
const MARKER_LOCKS: usize = 32;
/// How long a series of removals from a directory relies on its marker. Short, because S3A deletes the markers above its files.
const MARKER_AGE_MAX: Duration = Duration::from_secs(2);

/// Lets only one of many removals from a directory look for its marker, and put it. Google allows one write of a key per second.
#[derive(Default)]
pub(super) struct KnownMarkers {
    locks: [Mutex<()>; MARKER_LOCKS],
    /// For each lock, the last directory that had a marker, and when.
    marked: parking_lot::Mutex<[Option<(StorePath, Instant)>; MARKER_LOCKS]>,
    hasher: RandomState,
}

impl KnownMarkers {
    /// Call this before a directory is removed.
    pub(super) fn forget(&self, top: &StorePath) {
        self.marked.lock().iter_mut().for_each(|marked| drop(marked.take_if(|(dir, _)| top.contains(dir))));
    }
}

/// Whether an object is a marker that listings leave out.
pub(super) fn is_folder_marker(key: &str, object: &Object) -> bool {
    object.len == 0 && key.ends_with(FOLDER_SUFFIX)
}

/// Whether the last segment of a key is empty. No marker can be beside such a directory: it would be that of the parent.
fn has_empty_name(key: &str) -> bool {
    key.is_empty() || key.ends_with('/')
}

impl Inner {
    /// Creates a directory marker. If its key ends in a slash, the length limit applies to the key with the slash.
    pub(super) async fn put_marker(&self, dir_key: &str, path: &StorePath) -> Result<()> {
        if self.protocol.rules().directory_marker == DirectoryMarker::WithSlash {
            self.check_length(dir_key, path.as_str())?;
        }
        self.protocol.put_marker(dir_key).await
    }

    /// Keeps the directory of an entry that is about to be deleted, or to be renamed `to` another path.
    pub(super) async fn keep_parent(&self, entry: &StorePath, to: Option<&StorePath>) -> Result<()> {
        let may_vanish = |dir: &StorePath| !dir.is_root() && !to.is_some_and(|to| dir.contains(to));
        let Some(dir) = entry.parent().filter(may_vanish) else { return Ok(()) };
        let KnownMarkers { locks, marked, hasher } = &self.markers;
        let slot = hasher.hash_one(dir.as_str()) as usize % MARKER_LOCKS;
        let _guard = locks[slot].lock().await;
        if marked.lock()[slot].as_ref().is_none_or(|(known, at)| *known != dir || at.elapsed() > MARKER_AGE_MAX) {
            self.ensure_marker(&dir).await?;
            marked.lock()[slot] = Some((dir, Instant::now()));
        }
        Ok(())
    }

    /// Keeps the directory of a deleted file whose key was that of the directory's marker.
    pub(super) async fn restore_marker(&self, deleted_key: &str) -> Result<()> {
        if deleted_key.ends_with('/') { self.protocol.put_marker(deleted_key).await } else { Ok(()) }
    }

    /// Keys that may delete but not write do without.
    async fn ensure_marker(&self, dir: &StorePath) -> Result<()> {
        if self.has_marker(dir).await? {
            return Ok(());
        }
        if self.protocol.rules().directory_marker == DirectoryMarker::WithoutSlash {
            self.delete_if_empty(&self.key(dir)?).await?;
        }
        match self.put_marker(&self.dir_key(dir)?, dir).await {
            // A file of the same name hides the directory anyway, or the store has no room for the name of a marker.
            Err(Error::PermissionDenied { .. } | Error::AlreadyExists { .. } | Error::InvalidName { .. }) => Ok(()),
            put => put,
        }
    }

    async fn has_marker(&self, dir: &StorePath) -> Result<bool> {
        let found = match self.protocol.rules().directory_marker {
            // SeaweedFS 4.48 answers a HEAD request for `dir/` also if that is only a prefix.
            DirectoryMarker::WithSlash => {
                let dir_key = self.dir_key(dir)?;
                let listed = self.keys(&dir_key, false, 1, &ListStart::First).await;
                listed.map(|(keys, _)| keys.iter().any(|first| first.name.as_ref() == Ok(&dir_key)))
            }
            DirectoryMarker::WithoutSlash => match self.key(dir)? {
                key if has_empty_name(&key) => Ok(true),
                key => self.protocol.head(&key).await.map(|_| false),
            },
        };
        match found {
            // Without permission to list, nothing shows that a marker is missing.
            Err(Error::IsADirectory { .. } | Error::PermissionDenied { .. }) => Ok(true),
            Err(Error::NotFound { .. }) => Ok(false),
            found => found,
        }
    }

    /// Deletes the markers that other tools put beside a directory. This comes before its entries are deleted, because an empty
    /// object without them would be a file.
    pub(super) async fn delete_markers_beside(&self, dir_key: &str) -> Result<()> {
        let key = dir_key.strip_suffix('/').unwrap_or(dir_key);
        if has_empty_name(key) {
            return Ok(());
        }
        try_join(self.delete_if_empty(key), self.delete_if_empty(&format!("{key}{FOLDER_SUFFIX}"))).await.map(drop)
    }

    async fn delete_if_empty(&self, key: &str) -> Result<()> {
        if self.check_length(key, key).is_err() || self.protocol.check_key(key).is_err() {
            return Ok(());
        }
        match self.protocol.head(key).await {
            Ok(head) if head.object.len == 0 => self.protocol.delete_seen(key, &head.object.version).await,
            Ok(_) | Err(Error::NotFound { .. } | Error::IsADirectory { .. } | Error::PermissionDenied { .. }) => Ok(()),
            Err(other) => Err(other),
        }
    }

    /// Deletes the marker of a directory, if its key has no slash so that no listing returns it.
    pub(super) async fn delete_marker_without_slash(&self, dir_key: &str) -> Result<()> {
        match self.protocol.rules().directory_marker {
            DirectoryMarker::WithSlash => Ok(()),
            DirectoryMarker::WithoutSlash => self.protocol.delete(dir_key, None).await,
        }
    }
}
