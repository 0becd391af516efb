//! Caches parent directories and random file keys for a *group*: the operations of a batch that are validated together.
//!
//! A group holds the locks of all its paths, and a delete or rename of a parent directory through this master waits for
//! those locks. One lookup of a directory is therefore valid for the whole group. Another program can still change the
//! directory in the under-store, but that could just as well happen after an uncached lookup.

use std::sync::Arc;

use citius_understore::LocalDirectory;
use citius_wire::{Failure, FileKey, MountId, NamespacePath, Status};
use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::leader::KeyPrefix;

/// The parent directory of paths in a group.
pub(crate) struct Directory {
    /// `Ok` if the directory exists, otherwise the failure for operations that need it.
    pub(crate) existence: Result<(), Failure>,
    /// The open directory and its mount, if the mount's under-store is local.
    pub(crate) opened: Option<(MountId, LocalDirectory)>,
}

/// One directory lookup. The first operation that needs the directory fills it; the others wait for the result.
type DirectoryCell = Arc<OnceCell<Arc<Directory>>>;

/// The caches of one group of operations.
pub(crate) struct BatchCache {
    directories: Mutex<HashMap<String, DirectoryCell>>,
    keys: Mutex<Vec<[u8; 16]>>,
    key_prefix: KeyPrefix,
    operations_count: usize,
    /// Whether the group is that of an S3 endpoint, for which no parents are made in a bucket.
    pub(crate) is_of_keys: bool,
    /// When the group began to wait for its locks.
    pub(crate) arrived_ms: u64,
}

impl BatchCache {
    /// Empty caches for a group of `operations_count` operations.
    pub(crate) fn new(operations_count: usize, key_prefix: KeyPrefix) -> Self {
        Self {
            directories: Mutex::default(),
            keys: Mutex::default(),
            key_prefix,
            operations_count,
            is_of_keys: false,
            arrived_ms: u64::MAX,
        }
    }

    /// The directory, if its lookup has ended.
    pub(crate) fn known_directory(&self, path: &str) -> Option<Arc<Directory>> {
        self.directories.lock().get(path)?.get().cloned()
    }

    /// Returns the cached directory, or runs `load` to look it up.
    pub(crate) async fn directory(
        &self,
        path: &NamespacePath,
        load: impl Future<Output = Directory>,
    ) -> Arc<Directory> {
        let cell: DirectoryCell = Arc::clone(self.directories.lock().entry_ref(path.as_str()).or_default());
        Arc::clone(cell.get_or_init(|| async { Arc::new(load.await) }).await)
    }

    /// Records that a directory of a remote store exists, without asking the store. Does nothing if a lookup of the
    /// directory has already begun.
    pub(crate) fn assume_directory(&self, path: &str) {
        let existing = || Arc::new(Arc::new(Directory { existence: Ok(()), opened: None }).into());
        self.directories.lock().entry_ref(path).or_insert_with(existing);
    }

    /// Drops a directory that was just created, so that it is looked up again.
    pub(crate) fn invalidate(&self, directory: &NamespacePath) {
        self.directories.lock().remove(directory.as_str());
    }

    /// A new random file key. The kernel generates the keys of the whole group in one call, because one call per key
    /// costs as much as logging the key.
    pub(crate) fn new_file_key(&self) -> Result<FileKey, Failure> {
        let mut keys = self.keys.lock();
        if keys.is_empty() {
            let mut generated = vec![[0; 16]; self.operations_count.max(1)];
            getrandom::fill(generated.as_flattened_mut()).map_err(|error| {
                let message = format!("cannot generate a file key: the system returned no random bytes: {error}");
                Failure::new(Status::Unavailable, message)
            })?;
            *keys = generated;
        }
        let mut key = keys.pop().expect("keys were just generated");
        key[..self.key_prefix.len()].copy_from_slice(&self.key_prefix);
        Ok(FileKey(key))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use hashbrown::HashSet;

    /// Keys stay unique also when a group needs more keys than it has operations, or was created for none.
    #[test]
    fn file_keys_are_unique() {
        for count in [0, 1, 7] {
            let batch_cache = BatchCache::new(count, [7; 4]);
            let keys: HashSet<FileKey> = (0..20).map(|_| batch_cache.new_file_key().unwrap()).collect();
            assert_eq!(keys.len(), 20);
            assert!(!keys.contains(&FileKey([0; 16])));
        }
    }

    #[tokio::test]
    async fn caches_a_directory_until_it_is_invalidated() {
        let batch_cache = BatchCache::new(1, [7; 4]);
        let path = NamespacePath::parse("/d").unwrap();
        let missing = || Err(Failure::new(Status::NotFound, "/d"));
        let lookup = async |existence| {
            let directory = Directory { existence, opened: None };
            batch_cache.directory(&path, std::future::ready(directory)).await.existence.clone()
        };
        assert_eq!(lookup(missing()).await, missing());
        assert_eq!(lookup(Ok(())).await, missing());
        batch_cache.invalidate(&path);
        assert_eq!(lookup(Ok(())).await, Ok(()));
    }
}
