//! Directory markers: empty objects that stand for a directory.
//!
//! A directory must exist until it is removed, but a key prefix vanishes with its last key. So a directory gets a
//! marker before an entry is removed from it. Afterwards would be too late: a crash, or a rename into the directory,
//! could come in between. Deletes through the S3 endpoint are the exception: its clients expect a prefix to vanish.
//!
//! These keys are recognized as markers of the directory `dir`:
//!
//! - `dir/` is written by Citius, S3A and the providers' web consoles.
//! - `dir` with special metadata is written on Azure, by Citius and by Azure's tools.
//! - An empty `dir` is written by older bucket-mounting tools. It counts as a file unless keys exist under `dir/`.
//! - `dir_$folder$` is written by EMR and S3N. Citius only hides it from listings, as S3A does.
//! - `dir/_$folder$` is written by Citius where `dir/` would become or replace a file. Listings hide it too.
//!
//! All of these markers are removed when their directory is deleted or renamed.

use std::{
    hash::{BuildHasher, RandomState},
    time::Duration,
};

use futures::future::{join, try_join_all};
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

/// The key suffix of an empty marker object that listings leave out.
pub(crate) const FOLDER_SUFFIX: &str = "_$folder$";
/// The number of keys to list when looking for a directory's markers. The listing for `dir` also returns siblings such
/// as `dir2`, which use up part of this limit.
const NEIGHBOURS_MAX: usize = 100;
/// The number of locks for creating directory markers, which limits how many are created concurrently.
const MARKER_LOCKS: usize = 32;
/// How long a directory marker is assumed to still exist after it was seen. This is short, because Hadoop's S3A deletes
/// the markers of all parent directories when it writes a file.
const MARKER_AGE_MAX: Duration = Duration::from_secs(2);

/// Caches which directories have a marker object, so that a burst of deletes in one directory checks for and creates
/// the marker only once. Google Cloud Storage allows only one write per second to a key.
#[derive(Default)]
pub(super) struct KnownMarkers {
    locks: [Mutex<()>; MARKER_LOCKS],
    /// For each lock in `locks`, the last directory that was seen to have a marker, and when it was seen.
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

    /// Drops `top` and the directories below it from the cache. Call this before `top` is removed.
    pub(super) fn forget(&self, top: &StorePath) {
        self.marked.lock().iter_mut().for_each(|marked| drop(marked.take_if(|(dir, _)| top.contains(dir))));
    }
}

/// Whether an object is a `_$folder$` directory marker, which listings hide.
pub(super) fn is_folder_marker(key: &str, object: &Object) -> bool {
    object.len == 0 && key.ends_with(FOLDER_SUFFIX)
}

/// Whether the last segment of a key is empty, as in `a/`. Such a key names a child of `a` whose name is empty. The
/// objects `a/` and `a/_$folder$` look like markers of that child, but are markers of `a`.
fn has_empty_name(key: &str) -> bool {
    key.is_empty() || key.ends_with('/')
}

/// The directory that could vanish if `entry` is deleted, or is renamed to `to`.
pub(super) fn parent_to_keep(entry: &StorePath, to: Option<&StorePath>) -> Option<StorePath> {
    entry.parent().filter(|dir| !dir.is_root() && !to.is_some_and(|to| dir.contains(to)))
}

impl Inner {
    /// Creates a directory marker.
    pub(super) async fn put_marker(&self, dir_key: &str, path: &StorePath) -> Result<()> {
        self.check_marker_length(dir_key, path)?;
        self.protocol.put_marker(dir_key).await
    }

    /// Creates the marker object for a directory that the caller believes does not exist yet. Costs one request,
    /// unless the store says that the name is taken.
    pub(super) async fn put_new_marker(&self, path: &StorePath) -> Result<()> {
        let dir_key = self.dir_key(path)?;
        self.check_marker_length(&dir_key, path)?;
        let may_be_own = match self.protocol.put_new_marker(&dir_key).await {
            Ok(true) => return Ok(()),
            Ok(false) => true,
            Err(Error::AlreadyExists { .. }) => false,
            Err(other) => return Err(other),
        };
        match self.stat(path).await {
            Ok(stat) if may_be_own && !stat.is_file() => Ok(()),
            Ok(_) => Err(Error::AlreadyExists { path: path.to_string() }),
            // SeaweedFS keeps a folder for a while after its last key is deleted, and refuses a new marker for it.
            Err(Error::NotFound { .. }) => self.protocol.put_marker(&dir_key).await,
            Err(other) => Err(other),
        }
    }

    /// Checks that a directory marker's key, including any trailing slash, fits the store's key length limit.
    fn check_marker_length(&self, dir_key: &str, path: &StorePath) -> Result<()> {
        match self.protocol.rules().directory_marker {
            DirectoryMarker::WithSlash => self.protocol.rules().check_storable(dir_key, path.as_str()),
            DirectoryMarker::WithoutSlash => Ok(()),
        }
    }

    /// Checks with one listing that a directory is empty and has only the kind of marker object that Citius writes. If
    /// so, it can be removed without further checks.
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
            // The listing is incomplete or was refused, so it proves nothing. A bucket policy may allow only listings
            // of whole directories.
            Ok(_) | Err(_) => return Ok(false),
        };
        let is_own = |rest: &str| rest.is_empty() || rest.starts_with('/') || rest == FOLDER_SUFFIX;
        let own: Vec<_> = keys.iter().filter(|found| name_of(found).strip_prefix(&key).is_none_or(is_own)).collect();
        let dir_key = self.dir_key(dir)?;
        Ok(matches!(own[..], [Key { name: Ok(name), object: Some(Object { len: 0, .. }) }] if *name == dir_key))
    }

    /// Gives the parent of `entry` a marker, so that it still exists after the entry is deleted or is renamed to `to`.
    pub(super) async fn keep_parent(&self, entry: &StorePath, to: Option<&StorePath>) -> Result<()> {
        self.ensure_marker(parent_to_keep(entry, to).as_ref(), async { Ok(()) }).await
    }

    /// Gives a directory a marker unless it has one, or `checks` fail. Looks for the marker while they run.
    pub(super) async fn ensure_marker<T>(
        &self,
        dir: Option<&StorePath>,
        checks: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let Some(dir) = dir else { return checks.await };
        let find_lack = async {
            let turn = self.markers.lock(dir).await;
            if self.markers.contains(dir) {
                return Ok::<_, Error>(None);
            }
            let (has_marker, may_lose_object) = join(self.has_marker(dir), self.may_lose_object(dir)).await;
            Ok(if has_marker? { None } else { Some((turn, may_lose_object?)) })
        };
        let (checked, lack) = join(checks, Box::pin(find_lack)).await;
        let checked = checked?;
        if let Some((_turn, may_lose_object)) = lack? {
            self.add_marker(dir, may_lose_object).await?;
            self.markers.remember(dir);
        }
        Ok(checked)
    }

    /// Creates a directory marker if the deleted file's key ends in a slash. Such a file also served as the marker of
    /// its directory, which could otherwise vanish.
    pub(super) async fn restore_marker(&self, deleted_key: &str) -> Result<()> {
        if deleted_key.ends_with('/') { self.protocol.put_marker(deleted_key).await } else { Ok(()) }
    }

    /// Whether writing the directory marker `a/` might destroy an existing object `a`. SeaweedFS 4.48 lets `a` and
    /// `a/x` coexist, but a PUT of `a/` discards `a`. Costs one request, and only on S3-compatible servers.
    async fn may_lose_object(&self, dir: &StorePath) -> Result<bool> {
        let key = self.key(dir)?;
        if !self.protocol.needs_probes() || has_empty_name(&key) {
            return Ok(false);
        }
        Ok(self.find_object(&key).await?.is_some_and(|object| object.len > 0))
    }

    /// Adds a marker to an existing directory. If the credentials may delete but not write, the directory stays without
    /// a marker.
    async fn add_marker(&self, dir: &StorePath, may_lose_object: bool) -> Result<()> {
        if self.protocol.rules().directory_marker == DirectoryMarker::WithoutSlash {
            self.delete_markers_beside(self.find_empty_objects([self.key(dir)?]).await?).await?;
        }
        let dir_key = self.dir_key(dir)?;
        let put = match may_lose_object {
            true => self.put_inner_marker(&dir_key).await,
            false => self.put_marker(&dir_key, dir).await,
        };
        match put {
            // Go on without a marker if it may not be written, if a file of the same name hides the directory anyway,
            // or if its key is too long.
            Err(
                Error::PermissionDenied { .. }
                | Error::AlreadyExists { .. }
                | Error::InvalidName { .. }
                | Error::NameTooLong { .. },
            ) => Ok(()),
            put => put,
        }
    }

    async fn put_inner_marker(&self, dir_key: &str) -> Result<()> {
        let new = NewObject { file_id: random_file_id(), properties: Properties::default() };
        self.protocol.put(&format!("{dir_key}{FOLDER_SUFFIX}"), Vec::new(), &new, &Condition::Any).await.map(drop)
    }

    /// Whether a directory has Citius' own kind of marker. The caller holds the directory's lock.
    async fn has_marker(&self, dir: &StorePath) -> Result<bool> {
        let found = match self.protocol.rules().directory_marker {
            // The marker is not the first key of a listing without order.
            DirectoryMarker::WithSlash if self.protocol.lists_only_directories() => {
                self.protocol.head(&self.dir_key(dir)?).await.map(|_| true)
            }
            // Use a listing, because SeaweedFS 4.48 answers a HEAD request for `dir/` even if it is only a prefix.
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
            // Without permission to list, a missing marker cannot be detected, so assume that it exists.
            Ok(true) | Err(Error::IsADirectory { .. } | Error::PermissionDenied { .. }) => {
                self.markers.remember(dir);
                Ok(true)
            }
            Ok(false) | Err(Error::NotFound { .. }) => Ok(false),
            Err(other) => Err(other),
        }
    }

    /// The keys and versions of the markers that other tools write outside the directory's prefix: `dir` and
    /// `dir_$folder$`.
    pub(super) async fn find_markers_beside(&self, dir_key: &str) -> Result<Vec<(String, String)>> {
        let key = dir_key.strip_suffix('/').unwrap_or(dir_key);
        if has_empty_name(key) {
            return Ok(Vec::new());
        }
        self.find_empty_objects([key.to_owned(), format!("{key}{FOLDER_SUFFIX}")]).await
    }

    /// Call this before deleting the entries. Once no keys remain under `dir/`, the zero-byte object `dir` would appear
    /// as a file. A file that has replaced a marker since it was found stays.
    pub(super) async fn delete_markers_beside(&self, markers: Vec<(String, String)>) -> Result<()> {
        try_join_all(markers.iter().map(|(key, version)| self.delete_unless_replaced(key, version))).await.map(drop)
    }

    async fn find_empty_objects<const KEYS: usize>(&self, keys: [String; KEYS]) -> Result<Vec<(String, String)>> {
        let objects = try_join_all(keys.iter().map(|key| self.find_object(key))).await?;
        let empty = |(key, object): (_, Option<Object>)| Some((key, object.filter(|object| object.len == 0)?.version));
        Ok(keys.into_iter().zip(objects).filter_map(empty).collect())
    }

    async fn find_object(&self, key: &str) -> Result<Option<Object>> {
        if self.protocol.rules().check_storable(key, key).is_err() || self.protocol.check_key(key).is_err() {
            return Ok(None);
        }
        match self.protocol.head(key).await {
            Ok(head) => Ok(Some(head.object)),
            Err(Error::NotFound { .. } | Error::IsADirectory { .. } | Error::PermissionDenied { .. }) => Ok(None),
            Err(other) => Err(other),
        }
    }

    /// Deletes a directory's marker on stores where its key has no trailing slash. Listing the directory does not
    /// return such a marker, so it must be deleted separately.
    pub(super) async fn delete_marker_without_slash(&self, dir_key: &str) -> Result<()> {
        match self.protocol.rules().directory_marker {
            DirectoryMarker::WithSlash => Ok(()),
            DirectoryMarker::WithoutSlash => self.protocol.delete(dir_key, None).await,
        }
    }
}
