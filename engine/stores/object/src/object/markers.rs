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
//! | `dir/_$folder$`, empty | Citius, where `dir/` would become or replace a file | makes `dir` a directory, and is not listed |
//!
//! All of them go when their directory is deleted or renamed.

use std::{
    hash::{BuildHasher, RandomState},
    time::Duration,
};

use futures::future::{try_join, try_join_all};
use tokio::{
    sync::{Mutex, MutexGuard},
    time::Instant,
};

use super::{
    Inner, NewObject, Properties,
    escape::is_escaped,
    list::name_of,
    protocol::{DirectoryMarker, Key, ListStart, Object},
    random_file_id,
};
use citius_understore::{Condition, Error, Result, StorePath};

/// The end of the key of an empty object that listings leave out.
pub(crate) const FOLDER_SUFFIX: &str = "_$folder$";
/// Keys that begin with the name of a directory, among which one listing looks for its own.
const NEIGHBOURS_MAX: usize = 100;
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
    fn slot(&self, dir: &StorePath) -> usize {
        self.hasher.hash_one(dir.as_str()) as usize % MARKER_LOCKS
    }

    async fn lock(&self, dir: &StorePath) -> MutexGuard<'_, ()> {
        self.locks[self.slot(dir)].lock().await
    }

    pub(super) fn remember(&self, dir: &StorePath) {
        self.marked.lock()[self.slot(dir)] = Some((dir.clone(), Instant::now()));
    }

    fn contains(&self, dir: &StorePath) -> bool {
        let marked = self.marked.lock();
        marked[self.slot(dir)].as_ref().is_some_and(|(known, at)| known == dir && at.elapsed() <= MARKER_AGE_MAX)
    }

    /// Call this before a directory is removed.
    pub(super) fn forget(&self, top: &StorePath) {
        self.marked.lock().iter_mut().for_each(|marked| drop(marked.take_if(|(dir, _)| top.contains(dir))));
    }
}

/// Whether an object is a marker that listings leave out.
pub(super) fn is_folder_marker(key: &str, object: &Object) -> bool {
    object.len == 0 && key.ends_with(FOLDER_SUFFIX)
}

/// Whether the last segment of a key is empty. A marker beside such a directory would be that of its parent.
fn has_empty_name(key: &str) -> bool {
    key.is_empty() || key.ends_with('/')
}

impl Inner {
    /// Creates a directory marker.
    pub(super) async fn put_marker(&self, dir_key: &str, path: &StorePath) -> Result<()> {
        self.check_marker_length(dir_key, path)?;
        self.protocol.put_marker(dir_key).await
    }

    /// Creates the marker of a directory that is taken to be missing. Budget: one request.
    pub(super) async fn put_new_marker(&self, path: &StorePath) -> Result<()> {
        let dir_key = self.dir_key(path)?;
        self.check_marker_length(&dir_key, path)?;
        match self.protocol.put_new_marker(&dir_key).await {
            Ok(true) => Ok(()),
            Ok(false) if !self.stat(path).await?.is_file() => Ok(()),
            Ok(false) | Err(Error::AlreadyExists { .. }) => Err(Error::AlreadyExists { path: path.to_string() }),
            Err(other) => Err(other),
        }
    }

    /// If the key of a marker ends in a slash, the length limit applies to the key with the slash.
    fn check_marker_length(&self, dir_key: &str, path: &StorePath) -> Result<()> {
        match self.protocol.rules().directory_marker {
            DirectoryMarker::WithSlash => self.check_length(dir_key, path.as_str()),
            DirectoryMarker::WithoutSlash => Ok(()),
        }
    }

    /// Whether one listing proves that a directory consists of nothing but Citius' kind of marker. Its removal then
    /// needs no further questions.
    pub(super) async fn is_only_marker(&self, dir: &StorePath) -> Result<bool> {
        let rules = self.protocol.rules();
        let is_listed = rules.is_consistent && rules.directory_marker == DirectoryMarker::WithSlash;
        if !is_listed || self.protocol.has_empty_folders() || is_escaped(dir.as_str()) {
            return Ok(false);
        }
        let key = self.key(dir)?;
        let keys = match self.keys(&key, false, NEIGHBOURS_MAX, &ListStart::First).await {
            Ok((keys, None)) => keys,
            Err(error @ (Error::Unreachable { .. } | Error::TimedOut { .. })) => return Err(error),
            // A policy may allow only listings of whole directories.
            Ok(_) | Err(_) => return Ok(false),
        };
        let is_own = |rest: &str| rest.is_empty() || rest.starts_with('/') || rest == FOLDER_SUFFIX;
        let own: Vec<_> = keys.iter().filter(|found| name_of(found).strip_prefix(&key).is_none_or(is_own)).collect();
        let dir_key = self.dir_key(dir)?;
        Ok(matches!(own[..], [Key { name: Ok(name), object: Some(Object { len: 0, .. }) }] if *name == dir_key))
    }

    /// Keeps the directory of an entry that is about to be deleted, or to be renamed `to` another path.
    pub(super) async fn keep_parent(&self, entry: &StorePath, to: Option<&StorePath>) -> Result<()> {
        let may_vanish = |dir: &StorePath| !dir.is_root() && !to.is_some_and(|to| dir.contains(to));
        let Some(dir) = entry.parent().filter(may_vanish) else { return Ok(()) };
        let _turn = self.markers.lock(&dir).await;
        if !self.has_marker(&dir).await? {
            self.add_marker(&dir).await?;
            self.markers.remember(&dir);
        }
        Ok(())
    }

    /// Budget: if the directory has Citius' kind of marker, only the request that the next removal from it then saves.
    pub(super) async fn is_only_prefix(&self, dir: &StorePath) -> Result<bool> {
        let _turn = self.markers.lock(dir).await;
        if dir.is_root() || self.has_marker(dir).await? {
            return Ok(false);
        }
        let key = self.key(dir)?;
        let dir_key = self.dir_key(dir)?;
        let mut other_kinds = vec![format!("{dir_key}{FOLDER_SUFFIX}"), format!("{key}{FOLDER_SUFFIX}"), key];
        if self.protocol.rules().directory_marker == DirectoryMarker::WithoutSlash {
            other_kinds.push(dir_key);
        }
        let markers = try_join_all(other_kinds.iter().map(|key| self.find_empty_object(key))).await?;
        Ok(markers.iter().all(Option::is_none))
    }

    /// Keeps the directory of a deleted file whose key was that of the directory's marker.
    pub(super) async fn restore_marker(&self, deleted_key: &str) -> Result<()> {
        if deleted_key.ends_with('/') { self.protocol.put_marker(deleted_key).await } else { Ok(()) }
    }

    /// Whether the marker of a directory might replace an object that hides it. SeaweedFS 4.48 keeps `a` beside `a/x`,
    /// but a PUT of `a/` discards `a`. Budget: one request, for compatible servers only.
    async fn may_lose_object(&self, dir: &StorePath) -> Result<bool> {
        let key = self.key(dir)?;
        if !self.protocol.needs_probes() || has_empty_name(&key) {
            return Ok(false);
        }
        Ok(self.find_object(&key).await?.is_some_and(|object| object.len > 0))
    }

    /// Keys that may delete but not write do without.
    async fn add_marker(&self, dir: &StorePath) -> Result<()> {
        if self.protocol.rules().directory_marker == DirectoryMarker::WithoutSlash {
            self.delete_if_empty(&self.key(dir)?).await?;
        }
        let dir_key = self.dir_key(dir)?;
        let put = match self.may_lose_object(dir).await? {
            true => self.put_inner_marker(&dir_key).await,
            false => self.put_marker(&dir_key, dir).await,
        };
        match put {
            // A file of the same name hides the directory anyway, or the store has no room for the name of a marker.
            Err(Error::PermissionDenied { .. } | Error::AlreadyExists { .. } | Error::InvalidName { .. }) => Ok(()),
            put => put,
        }
    }

    async fn put_inner_marker(&self, dir_key: &str) -> Result<()> {
        let new = NewObject { file_id: random_file_id(), properties: Properties::default() };
        self.protocol.put(&format!("{dir_key}{FOLDER_SUFFIX}"), Vec::new(), &new, &Condition::Any).await.map(drop)
    }

    /// The caller holds the directory's lock.
    async fn has_marker(&self, dir: &StorePath) -> Result<bool> {
        if self.markers.contains(dir) {
            return Ok(true);
        }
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
            Ok(true) | Err(Error::IsADirectory { .. } | Error::PermissionDenied { .. }) => {
                self.markers.remember(dir);
                Ok(true)
            }
            Ok(false) | Err(Error::NotFound { .. }) => Ok(false),
            Err(other) => Err(other),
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
        match self.find_empty_object(key).await? {
            Some(object) => self.protocol.delete_seen(key, &object.version).await,
            None => Ok(()),
        }
    }

    async fn find_empty_object(&self, key: &str) -> Result<Option<Object>> {
        Ok(self.find_object(key).await?.filter(|object| object.len == 0))
    }

    async fn find_object(&self, key: &str) -> Result<Option<Object>> {
        if self.check_length(key, key).is_err() || self.protocol.check_key(key).is_err() {
            return Ok(None);
        }
        match self.protocol.head(key).await {
            Ok(head) => Ok(Some(head.object)),
            Err(Error::NotFound { .. } | Error::IsADirectory { .. } | Error::PermissionDenied { .. }) => Ok(None),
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
