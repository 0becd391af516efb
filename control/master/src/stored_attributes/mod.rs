//! Keeps the attributes of a bucket's paths (owner, mode, times) in *indexes*: one hidden attribute object for each
//! directory that needs one. The replicated state caches them, by the rules in its module `entries/stored`.
//!
//! - This file works out which directories a request needs loaded.
//! - `loading` lists the attribute objects, and reads them into the replicated state.
//! - `storing` writes changed attributes to the bucket.
//! - `upkeep` evicts idle directories in the background. The flusher decides when to write.
//! - `repair` has the steps of `citius mount attributes`.
//! - `known` tracks which attribute objects exist, and which are loaded.
//! - `format` encodes and decodes an attribute object.
//!
//! The attribute objects are listed once at first, and again in each sync interval in which the bucket is used. The
//! first use of a directory with an attribute object costs one read and one log entry. A directory without one costs a
//! request only if the bucket has more than 1,000 attribute objects.

mod format;
mod known;
mod loading;
mod repair;
mod storing;
mod upkeep;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use citius_understore::{Bucket, Error as StoreError, StorePath};
use citius_wire::{Failure, FileInfo, FileKey, MountId, NamespacePath, Status};
use hashbrown::HashMap;
use parking_lot::{Mutex, RwLock};
use tokio::sync::OwnedMutexGuard;

use crate::bounded::BoundedLru;
use crate::callers::{ESCAPE, hiding_name};
use crate::failure;
use crate::leader::Leader;
use crate::state::{BucketChange, Change, Overlay, State};
use crate::stores::table::Mounted;
use known::Known;

/// How long a request waits for attributes that it can do without.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(1);
/// How far an under-store's clock is assumed to lag behind the cluster's at most.
const CLOCK_SKEW_MS_MAX: u64 = 2000;
/// S3 dates a multipart object by the start of its upload. Only objects of at least `MULTIPART_BYTES_MIN` are affected,
/// and an upload is assumed to last at most `UPLOAD_MS_MAX`.
const MULTIPART_BYTES_MIN: u64 = 5 << 20;
const UPLOAD_MS_MAX: u64 = 24 * 3_600_000;
/// The capacity of `StoredAttributes::checked`, in file versions.
const CHECKED_VERSIONS_MAX: usize = 1 << 16;
/// The most concurrent reads or writes of the hidden objects that store file attributes.
const CONCURRENT_MAX: usize = 32;

type Buckets = Arc<RwLock<HashMap<MountId, Arc<BucketState>>>>;

/// Loads and stores the attribute objects (hidden per-directory metadata objects) of all mounted buckets.
pub(crate) struct StoredAttributes {
    leader: Arc<Leader>,
    buckets: Buckets,
    /// The file versions for which the bucket was already checked for newly stored permissions. Looking one of them up
    /// again does not repeat that check, which costs a listing.
    checked: Mutex<BoundedLru<FileKey, (), CHECKED_VERSIONS_MAX>>,
}

/// A file version that a lookup has found, and whose permissions may still have to be loaded from its bucket.
#[derive(Clone, Copy)]
pub(crate) struct SeenFile<'a> {
    pub(crate) mount: MountId,
    pub(crate) path: &'a str,
    pub(crate) version: FileKey,
    pub(crate) length: u64,
    pub(crate) modified_ms: u64,
}

impl<'a> From<&'a FileInfo> for SeenFile<'a> {
    fn from(info: &'a FileInfo) -> Self {
        let FileInfo { mount, ref path, version, length, modified_ms, .. } = *info;
        Self { mount, path, version, length, modified_ms }
    }
}

#[derive(Default)]
struct BucketState {
    known: Mutex<Known>,
    /// Held while listing the hidden objects that store file attributes.
    listing: tokio::sync::Mutex<()>,
    listings_begun: AtomicU64,
    /// The sequence number of the last successful listing, as counted by `listings_begun`.
    last_listing: AtomicU64,
}

/// A mount of a bucket.
#[derive(Clone)]
struct MountedBucket {
    leader: Arc<Leader>,
    mounted: Arc<Mounted>,
    state: Arc<BucketState>,
    all: Buckets,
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
    pub(crate) fn new(leader: &Arc<Leader>) -> Arc<Self> {
        Arc::new(Self { leader: Arc::clone(leader), buckets: Buckets::default(), checked: Mutex::default() })
    }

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
        let buckets = self.buckets.read();
        directories_above(state, &path).chunk_by(|one, other| one.0 == other.0).take(mounts).all(|of_mount| {
            let mount = of_mount[0].0;
            let Some(bucket) = buckets.get(&mount) else {
                let is_bucket = |mounted: Arc<Mounted>| mounted.open().is_some_and(|store| store.bucket().is_some());
                return !state.entries().is_bucket(mount) && !self.leader.stores.get(mount).is_some_and(is_bucket);
            };
            bucket.known.lock().has_all(of_mount.iter().map(|(_, directory)| *directory), now_ms)
        })
    }

    /// Loads the attributes of these paths and their ancestors from the bucket into the replicated state, where they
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
        bucket.list_if_stale().await?;
        bucket.load(&directory).await
    }

    /// Loads all attributes at and below a directory that is about to be renamed or deleted.
    pub(crate) async fn load_tree(&self, path: &NamespacePath) -> Result<(), Failure> {
        let Some((bucket, top)) = self.locate(path).await? else { return Ok(()) };
        bucket.list_if_stale().await?;
        let listed = bucket.state.known.lock().listed_tree(&top);
        let mut directories = match listed {
            Some(directories) => BTreeSet::from_iter(directories),
            None => {
                let listing = bucket.store()?.list_attributes(&bucket.store_path(&top)?, usize::MAX).await;
                let listing = listing.map_err(|error| bucket.failure("looking at", &top, &error))?;
                listing.directories.iter().map(|(directory, _)| directory.to_string()).collect()
            }
        };
        directories.extend(bucket.state.known.lock().directories_in(&top));
        bucket.load_all(Vec::from_iter(directories)).await
    }

    /// Whether the bucket may store permissions for this file that the master has not seen. That is possible if another
    /// cluster wrote the file after this master last listed the stored attributes.
    pub(crate) fn may_lack_rights_of(&self, state: &State, file: SeenFile<'_>) -> bool {
        let Some(bucket) = self.buckets.read().get(&file.mount).cloned() else { return false };
        let listed_ms = state.time_of_day_ms(bucket.known.lock().listed_ms().unwrap_or(0));
        let delay_ms = if file.length < MULTIPART_BYTES_MIN { CLOCK_SKEW_MS_MAX } else { UPLOAD_MS_MAX };
        let is_own = |path: NamespacePath| {
            state.tree().resolve(&path).is_ok_and(|found| {
                matches!(found.overlay, Overlay::File(_))
                    || state.entries().is_stamped(file.mount, found.store_path, file.version)
            })
        };
        file.modified_ms.saturating_add(delay_ms) >= listed_ms
            && !NamespacePath::parse(file.path).is_ok_and(is_own)
            && self.checked.lock().get(&file.version).is_none()
    }

    /// Loads the attributes of a file that was just found in a bucket. If the file may be newer than the cached listing
    /// of attribute objects, that listing is refreshed first, because another cluster may have just stored the file's
    /// permissions.
    pub(crate) async fn load_file(&self, file: SeenFile<'_>) -> Result<(), Failure> {
        if self.leader.state(|state| self.may_lack_rights_of(state, file)) {
            Box::pin(self.list_afresh(&NamespacePath::parse(file.path)?)).await?;
            self.checked.lock().put(file.version, ());
        }
        self.load(&[file.path], Use::Contents).await
    }

    /// Refreshes the list of the hidden objects that store file attributes in a path's bucket. Concurrent calls share
    /// one listing.
    pub(crate) async fn list_afresh(&self, path: &NamespacePath) -> Result<(), Failure> {
        let Some((bucket, _)) = self.locate(path).await? else { return Ok(()) };
        bucket.list_afresh().await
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
        if !self.leader.state(|state| state.entries().is_bucket(mount)) {
            let is_bucket = mounted.open().is_some_and(|store| store.bucket().is_some());
            if !is_bucket {
                return Ok(None);
            }
            self.leader.propose(None, Change::Bucket(mount, Box::new(BucketChange::Recognize))).await?;
        }
        let known = self.buckets.read().get(&mount).cloned();
        let state = known.unwrap_or_else(|| Arc::clone(self.buckets.write().entry(mount).or_default()));
        Ok(Some(MountedBucket { leader: Arc::clone(&self.leader), mounted, state, all: Arc::clone(&self.buckets) }))
    }
}

impl MountedBucket {
    /// Waits until no other task reads or writes the attribute object of a directory. See [`Known::turn`].
    async fn take_turn(&self, directory: &str) -> OwnedMutexGuard<()> {
        let turn = self.state.known.lock().turn(directory);
        turn.lock_owned().await
    }

    fn store(&self) -> Result<&dyn Bucket, Failure> {
        let no_bucket =
            || Failure::new(Status::Internal, format!("the mount at {} is of no bucket", self.mounted.path));
        self.mounted.store()?.bucket().ok_or_else(no_bucket)
    }

    fn store_path(&self, directory: &str) -> Result<StorePath, Failure> {
        StorePath::parse(directory).map_err(|error| failure::of_mount(&error))
    }

    fn failure(&self, doing: &str, directory: &str, error: &StoreError) -> Failure {
        let path = self.mounted.namespace_path(directory).unwrap_or_else(|_| self.mounted.path.clone());
        failure::of_store(&format!("{doing} the attributes of"), error, &path)
    }

    async fn log(&self, changes: impl IntoIterator<Item = BucketChange>) -> Result<(), Failure> {
        let in_bucket = |change| Change::Bucket(self.mounted.id, Box::new(change));
        self.leader.propose_each(changes.into_iter().map(in_bucket).collect()).await
    }
}
