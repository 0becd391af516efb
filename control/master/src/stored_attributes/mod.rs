//! Keeps the attributes of a bucket's paths (owner, mode, times) in *indexes*: one hidden attribute object for each
//! directory that needs one. The state caches them, by the rules in its modules `entries/learned` and `entries/stored`.
//!
//! - This file works out which directories a request needs loaded.
//! - `loading` reads indexes into the leader's memory.
//! - `storing` writes changed attributes to the bucket.
//! - `upkeep` evicts idle directories in the background. The flusher decides when to write.
//! - `repair` has the steps of `citius mount attributes`.
//!
//! The view sends the requests to the bucket, and tracks which indexes exist and which are loaded.

mod loading;
mod repair;
mod storing;
mod upkeep;

use std::collections::BTreeMap;
use std::sync::Arc;

use citius_wire::{Failure, MountId, NamespacePath};

use crate::callers::{ESCAPE, hiding_name};
use crate::leader::Leader;
use crate::part::part;
use crate::state::{BucketChange, Change, Overlay, State, StoredEntry};
use crate::stores::table::Mounted;
use crate::view::{Indexes, OPTIONAL_TIMEOUT, SeenFile, View};

/// The most concurrent reads or writes of the hidden objects that store file attributes.
const CONCURRENT_MAX: usize = 32;

part! {
    /// Loads and stores the attribute objects (hidden per-directory metadata objects) of all mounted buckets.
    pub(crate) struct StoredAttributes {
        uses { leader: Leader, view: View }
    }
}

/// A mount of a bucket.
#[derive(Clone)]
struct MountedBucket {
    leader: Arc<Leader>,
    mounted: Arc<Mounted>,
    indexes: Indexes,
}

/// How a request uses its paths. This decides whether it can go on if a mount point's attributes cannot be loaded.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Use {
    /// The request shows only metadata. A mount point is shown even while its bucket is unreachable.
    Name,
    /// The request reads or changes the paths.
    Contents,
}

/// Returns the directories whose stored attributes determine the permissions of a path: its ancestors and the root of
/// its mount. Each comes with the id of its mount.
fn directories_above<'a>(state: &State, path: &'a NamespacePath) -> Vec<(MountId, &'a str)> {
    let mut directories = Vec::new();
    let mut end = path.as_str().len();
    let mut next = state.tree().mount_of(path);
    while let Some(mount) = next {
        let store_path = path.as_str()[mount.path.as_str().len()..end].trim_start_matches('/');
        directories.push((mount.id, ""));
        directories.extend(store_path.match_indices('/').map(|(slash, _)| (mount.id, &store_path[..slash])));
        let above = mount.path.parent();
        end = above.as_ref().map_or(0, |above| above.as_str().len());
        next = above.and_then(|above| state.tree().mount_of(&above));
    }
    directories
}

impl StoredAttributes {
    /// Whether the attributes that govern a path are already in memory, so that a request can skip [`Self::load`].
    #[inline]
    pub(crate) fn is_loaded(&self, state: &State, path: &str, now_ms: u64) -> bool {
        self.is_loaded_in(usize::MAX, state, path, now_ms)
    }

    /// As [`Self::is_loaded`], for only the innermost `mounts` of those that lead to the path.
    fn is_loaded_in(&self, mounts: usize, state: &State, path: &str, now_ms: u64) -> bool {
        if !self.leader.stores.has_remote() {
            return true;
        }
        let Ok(path) = NamespacePath::parse(path) else { return true };
        directories_above(state, &path).chunk_by(|one, other| one.0 == other.0).take(mounts).all(|of_mount| {
            let mount = of_mount[0].0;
            self.view.has_indexes(mount, of_mount.iter().map(|(_, directory)| *directory), now_ms).unwrap_or_else(
                || {
                    !state.entries().is_bucket(mount)
                        && self.leader.stores.get(mount).is_none_or(|mounted| mounted.bucket().is_none())
                },
            )
        })
    }

    /// Loads the attributes of these paths and their ancestors from the bucket into the leader's memory, where they
    /// stay for at least some seconds.
    ///
    /// # Errors
    /// Fails if the bucket does not answer. The request must then fail too, because without its permissions a private
    /// file would be readable by everybody. Failures are ignored for an unpersisted file, and for a mount point if the
    /// request only shows its metadata (`Use::Name`). An index that is unreadable for good is no error: the state
    /// closes its directory to users.
    pub(crate) async fn load(&self, paths: &[impl AsRef<str> + Sync], purpose: Use) -> Result<(), Failure> {
        for path in paths.iter().map(AsRef::as_ref) {
            if path.contains(ESCAPE) {
                Box::pin(self.load_hidden_directories(path)).await?;
            }
            // This is a loop because one directory may be evicted while another is being loaded. The buckets of outer
            // mounts get one attempt, because they may be away.
            let mut mounts = usize::MAX;
            while !self.leader.state(|state| self.is_loaded_in(mounts, state, path, self.leader.now_ms())) {
                mounts = 1;
                let path = NamespacePath::parse(path)?;
                let is_optional =
                    self.leader.state(|state| match state.tree().resolve(&path).map(|found| found.overlay) {
                        // The directories above an unpersisted file were already loaded when it was created.
                        Ok(Overlay::File(_)) => true,
                        Ok(Overlay::Mount(_)) => purpose == Use::Name,
                        _ => false,
                    });
                let loading = Box::pin(self.load_above(&path));
                if is_optional {
                    drop(tokio::time::timeout(OPTIONAL_TIMEOUT, loading).await);
                    break;
                }
                loading.await?;
            }
        }
        Ok(())
    }

    /// Loads the attributes of a directory's children from the bucket, for a listing of that directory.
    pub(crate) async fn load_directory(&self, path: &NamespacePath) -> Result<(), Failure> {
        let Some((bucket, directory)) = self.locate(path).await? else { return Ok(()) };
        bucket.indexes.list_if_stale().await?;
        bucket.load(&directory).await
    }

    /// Loads all attributes at and below a directory that is about to be renamed or deleted.
    pub(crate) async fn load_tree(&self, path: &NamespacePath) -> Result<(), Failure> {
        let Some((bucket, top)) = self.locate(path).await? else { return Ok(()) };
        bucket.load_all(bucket.indexes.directories_in_tree(&top).await?).await
    }

    /// Whether the bucket may store permissions for this file that the master has not seen. That is possible if another
    /// cluster wrote the file after this master last listed the stored attributes.
    pub(crate) fn may_lack_rights_of(&self, state: &State, file: SeenFile<'_>) -> bool {
        let is_own = |path: NamespacePath| {
            state.tree().resolve(&path).is_ok_and(|found| {
                matches!(found.overlay, Overlay::File(_))
                    || state.entries().is_stamped(file.mount, found.store_path, file.version)
            })
        };
        self.view.may_be_newer_than_indexes(file, |listed_ms| state.time_of_day_ms(listed_ms))
            && !NamespacePath::parse(file.path).is_ok_and(is_own)
    }

    /// Loads the attributes of a file that was just found in a bucket. If the file may be newer than the cached listing
    /// of attribute objects, that listing is refreshed first, because another cluster may have just stored the file's
    /// permissions.
    pub(crate) async fn load_file(&self, file: SeenFile<'_>) -> Result<(), Failure> {
        if self.leader.state(|state| self.may_lack_rights_of(state, file)) {
            Box::pin(self.list_afresh(&NamespacePath::parse(file.path)?)).await?;
            self.view.note_indexes_listed_after(file.version);
        }
        self.load(&[file.path], Use::Contents).await
    }

    /// Refreshes the list of the hidden objects that store file attributes in a path's bucket. Concurrent calls share
    /// one listing.
    pub(crate) async fn list_afresh(&self, path: &NamespacePath) -> Result<(), Failure> {
        let Some((bucket, _)) = self.locate(path).await? else { return Ok(()) };
        bucket.indexes.list_afresh().await
    }

    async fn load_above(&self, path: &NamespacePath) -> Result<(), Failure> {
        let directories = self.leader.state(|state| directories_above(state, path));
        for (level, of_mount) in directories.chunk_by(|one, other| one.0 == other.0).enumerate() {
            let Some(bucket) = self.bucket(of_mount[0].0).await? else { continue };
            let directories = of_mount.iter().map(|(_, directory)| directory.to_string()).collect();
            match level {
                0 => bucket.load_all(directories).await?,
                _ => bucket.load_if_reachable(directories).await,
            }
        }
        Ok(())
    }

    /// Loads the attributes of any directory in `path` that is hidden by a file of the same name. Clients reach such a
    /// directory by an escaped name, but its attributes are stored under the plain name.
    async fn load_hidden_directories(&self, path: &str) -> Result<(), Failure> {
        for directory in std::iter::successors(NamespacePath::parse(path).ok(), NamespacePath::parent) {
            if directory.name().and_then(hiding_name).is_some()
                && let Some(plain) = directory.as_str().strip_suffix(ESCAPE)
            {
                let plain = NamespacePath::parse(plain)?;
                self.load_above(&plain).await?;
                self.load_tree(&plain).await?;
            }
        }
        Ok(())
    }

    /// Returns the mounted bucket that contains `path`, and the path relative to that mount. Returns `None` for other
    /// under-stores.
    async fn locate(&self, path: &NamespacePath) -> Result<Option<(MountedBucket, String)>, Failure> {
        let locate =
            |state: &State| state.tree().resolve(path).map(|found| (found.mount.id, found.store_path.to_owned()));
        let (mount, store_path) = self.leader.state(locate)?;
        Ok(self.bucket(mount).await?.map(|bucket| (bucket, store_path)))
    }

    /// Returns the bucket of a mount, or `None` if the mount is not a bucket.
    async fn bucket(&self, mount: MountId) -> Result<Option<MountedBucket>, Failure> {
        let mounted = self.leader.stores.find(mount)?;
        if !self.leader.is_bucket(mount) {
            if mounted.bucket().is_none() {
                return Ok(None);
            }
            self.leader.propose(None, Change::Bucket(mount, Box::new(BucketChange::Recognize))).await?;
        }
        let indexes = self.view.indexes(&mounted.source);
        Ok(Some(MountedBucket { leader: Arc::clone(&self.leader), mounted, indexes }))
    }
}

impl MountedBucket {
    /// The entries that the index of `directory` has according to the state.
    fn known_entries(&self, directory: &str) -> BTreeMap<String, StoredEntry> {
        self.leader.state(|state| state.entries().stored_entries(self.mounted.id, directory))
    }

    async fn learn(&self, change: BucketChange) -> Result<(), Failure> {
        self.leader.learn(self.mounted.id, change).await
    }

    /// Gives a path an entry that is to be written to its index.
    async fn keep(&self, store_path: &str, entry: StoredEntry) -> Result<(), Failure> {
        self.log([
            BucketChange::Load(vec![(store_path.to_owned(), Some(entry))]),
            BucketChange::Keep(store_path.to_owned()),
        ])
        .await
    }

    async fn log(&self, changes: impl IntoIterator<Item = BucketChange>) -> Result<(), Failure> {
        let in_bucket = |change| Change::Bucket(self.mounted.id, Box::new(change));
        self.leader.propose_each(changes.into_iter().map(in_bucket).collect()).await
    }
}
