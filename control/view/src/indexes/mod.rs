//! The *indexes* of buckets: one hidden attribute object for each directory whose entries have attributes.
//!
//! - `known` tracks which indexes exist, and which the master has loaded.
//! - `listing`, `reading` and `writing` send the requests.
//! - `format` encodes and decodes an index.
//!
//! The indexes are listed once at first, and again in each sync interval in which the bucket is used. The first use of a
//! directory with an index costs one read. A directory without one costs a request only if the bucket has more than
//! 1,000 indexes.

mod format;
mod known;
mod listing;
mod reading;
mod writing;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use citius_understore::{Bucket, Error as StoreError, StorePath};
use citius_wire::{CLOCK_SKEW_MS_MAX, Failure, FileInfo, FileKey, MountId, Status};
use hashbrown::HashMap;
use parking_lot::{Mutex, MutexGuard, RwLock};
use tokio::sync::OwnedMutexGuard;

use crate::{BoundedLru, Source, View, failure_of_store};
pub use format::IndexEntries;
pub use known::{Known, Loaded};

/// How long a request waits for attributes that it can do without.
pub const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(1);
/// S3 dates a multipart object by the start of its upload. Only objects of at least `MULTIPART_BYTES_MIN` are affected,
/// and an upload is assumed to last at most `UPLOAD_MS_MAX`.
const MULTIPART_BYTES_MIN: u64 = 5 << 20;
const UPLOAD_MS_MAX: u64 = 24 * 3_600_000;
/// The capacity of `AllIndexes::checked`, in file versions.
const CHECKED_VERSIONS_MAX: usize = 1 << 16;

/// The known indexes of all buckets.
#[derive(Default)]
pub(crate) struct AllIndexes {
    buckets: RwLock<HashMap<MountId, Arc<BucketState>>>,
    /// The file versions for which the bucket was already checked for newly stored permissions. Looking one of them up
    /// again does not repeat that check, which costs a listing.
    checked: Mutex<BoundedLru<FileKey, (), CHECKED_VERSIONS_MAX>>,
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

/// The indexes of one mounted bucket.
#[derive(Clone)]
pub struct Indexes {
    view: Arc<View>,
    source: Arc<Source>,
    shared: Arc<BucketState>,
}

/// A file version that a lookup has found, and whose permissions may still have to be loaded from its bucket.
#[derive(Clone, Copy)]
pub struct SeenFile<'a> {
    /// Its mount.
    pub mount: MountId,
    /// Its path in the namespace.
    pub path: &'a str,
    /// The version that was found.
    pub version: FileKey,
    /// Its length in bytes.
    pub length: u64,
    /// When it was stored, by the clock of the bucket.
    pub modified_ms: u64,
}

impl<'a> From<&'a FileInfo> for SeenFile<'a> {
    fn from(info: &'a FileInfo) -> Self {
        let FileInfo { mount, ref path, version, length, modified_ms, .. } = *info;
        Self { mount, path, version, length, modified_ms }
    }
}

impl View {
    /// The indexes of a bucket.
    pub fn indexes(&self, source: &Arc<Source>) -> Indexes {
        let known = self.indexes.buckets.read().get(&source.id).cloned();
        let shared = known.unwrap_or_else(|| Arc::clone(self.indexes.buckets.write().entry(source.id).or_default()));
        Indexes { view: self.shared(), source: Arc::clone(source), shared }
    }

    /// Forgets the indexes of a mount that was removed.
    pub fn forget_indexes(&self, mount: MountId) {
        self.indexes.buckets.write().remove(&mount);
    }

    /// As [`Known::has_all`]. Returns `None` if nobody has asked for the indexes of this mount.
    pub fn has_indexes<'a>(
        &self,
        mount: MountId,
        directories: impl Iterator<Item = &'a str>,
        now_ms: u64,
    ) -> Option<bool> {
        Some(self.indexes.buckets.read().get(&mount)?.known.lock().has_all(directories, now_ms))
    }

    /// Whether a file may have been stored after the last listing of its bucket's indexes. `time_of_day_ms` converts a
    /// time of the host to milliseconds since 1970.
    pub fn may_be_newer_than_indexes(&self, file: SeenFile<'_>, time_of_day_ms: impl Fn(u64) -> u64) -> bool {
        let Some(bucket) = self.indexes.buckets.read().get(&file.mount).cloned() else { return false };
        let listed_ms = time_of_day_ms(bucket.known.lock().listed_ms().unwrap_or(0));
        let delay_ms = if file.length < MULTIPART_BYTES_MIN { CLOCK_SKEW_MS_MAX } else { UPLOAD_MS_MAX };
        file.modified_ms.saturating_add(delay_ms) >= listed_ms
            && self.indexes.checked.lock().get(&file.version).is_none()
    }

    /// Records that the indexes were listed after this version of a file was found.
    pub fn note_indexes_listed_after(&self, version: FileKey) {
        self.indexes.checked.lock().put(version, ());
    }
}

impl Indexes {
    /// Locks the table of the indexes that exist, and of those that are loaded.
    pub fn known(&self) -> MutexGuard<'_, Known> {
        self.shared.known.lock()
    }

    /// Waits until no other task reads or writes the index of a directory.
    pub async fn take_turn(&self, directory: &str) -> OwnedMutexGuard<()> {
        let turn = self.known().turn(directory);
        turn.lock_owned().await
    }

    fn store(&self) -> Result<&dyn Bucket, Failure> {
        let no_bucket = || Failure::new(Status::Internal, format!("the mount at {} is of no bucket", self.source.path));
        self.source.store()?.bucket().ok_or_else(no_bucket)
    }

    fn store_path(&self, directory: &str) -> Result<StorePath, Failure> {
        StorePath::parse(directory).map_err(|error| self.failure("looking at", directory, &error))
    }

    fn failure(&self, doing: &str, directory: &str, error: &StoreError) -> Failure {
        let path = self.source.namespace_path(directory).unwrap_or_else(|_| self.source.path.clone());
        failure_of_store(&format!("{doing} the attributes of"), error, &path)
    }
}
