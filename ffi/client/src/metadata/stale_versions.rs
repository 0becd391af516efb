//! Versions of files that, according to a worker, are no longer in their under-store.
//!
//! The master caches the metadata of object stores for some time. A client that learned from a worker that the cached
//! version is gone tells the master when it opens the path again. The master then asks the under-store at once, and the
//! client need not wait until the cached metadata expires.

use citius_wire::{FileKey, NamespacePath};
use parking_lot::Mutex;
use std::collections::HashMap;

/// Paths to remember. At this number all are dropped, and opening one may return stale metadata until it expires.
const PATHS_MAX: usize = 1024;

/// The latest stale version of each path.
#[derive(Default)]
pub(crate) struct StaleVersions(Mutex<HashMap<NamespacePath, FileKey>>);

impl StaleVersions {
    /// Records that a version is stale.
    pub(crate) fn insert(&self, path: &NamespacePath, version: FileKey) {
        let mut versions = self.0.lock();
        if versions.len() >= PATHS_MAX && !versions.contains_key(path) {
            versions.clear();
        }
        versions.insert(path.clone(), version);
    }

    /// Drops the stale version of a path, unless the master still `returned` it. Sending it again would only make the
    /// master ask the under-store.
    pub(crate) fn remove_unless(&self, path: &NamespacePath, returned: Option<FileKey>) {
        let mut versions = self.0.lock();
        if versions.get(path).is_some_and(|stale| Some(*stale) != returned) {
            versions.remove(path);
        }
    }

    /// The stale version of a path, if one is known.
    pub(crate) fn get(&self, path: &NamespacePath) -> Option<FileKey> {
        self.0.lock().get(path).copied()
    }
}
