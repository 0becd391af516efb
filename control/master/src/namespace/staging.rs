//! Reduces the number of object store requests in staging directories, where Hadoop and Spark jobs create, rename and
//! delete a directory for each task.
//!
//! Only the job uses these paths, so changes trust the metadata cache when it says that a path is missing or is a
//! directory. Conditional writes and copies still protect the objects of other programs.
//!
//! Cost: one listing per 1,000 tasks, repeated when the cached metadata expires.

use std::sync::Arc;

use citius_wire::{NamespacePath, Status, is_in_staging_directory};

use super::Resolver;
use super::resolve::{is_valid_name, listed_as_missing, relative_to_mount};
use super::revalidation::{is_listed_object_store, page_around};
use crate::metadata_cache::{Found, Trust};
use crate::stores::table::Mounted;

impl Resolver {
    /// Whether a path is inside the staging directory of a Hadoop or Spark job, and is cached as a directory.
    pub(crate) fn is_staged_directory(&self, mounted: &Mounted, path: &NamespacePath) -> bool {
        let store_path = relative_to_mount(mounted, path);
        let cached = || self.cache.fresh(mounted.id, store_path, mounted.interval, self.leader.now_ms());
        is_staged(mounted, path) && matches!(cached(), Some(Found::Directory { .. }))
    }

    /// Whether a path is inside the staging directory of a Hadoop or Spark job, and does not exist. This lists the
    /// parent instead of doing a stat, because the cached listing also serves the job's next tasks.
    pub(super) async fn is_free_in_staging(&self, mounted: &Arc<Mounted>, path: &NamespacePath) -> bool {
        let cache = &self.cache;
        let store_path = relative_to_mount(mounted, path);
        let is_listed_missing = || listed_as_missing(cache, mounted, path, mounted.interval, self.leader.now_ms());
        let Some(parent) = path.parent().filter(|_| is_staged(mounted, path) && self.is_only_in_store(path)) else {
            return false;
        };
        if is_listed_missing() {
            return true;
        }
        if cache.may_exist(mounted.id, store_path) {
            return false;
        }
        let is_valid = mounted.open().is_some_and(|store| is_valid_name(&**store, store_path));
        if is_valid && Box::pin(self.is_free_in_staging(mounted, &parent)).await {
            return true;
        }
        match page_around(self, mounted, path, Trust::Confirms).await {
            Ok(()) => is_listed_missing(),
            Err(failure) => is_valid && failure.status == Status::NotFound,
        }
    }
}

pub(super) fn is_staged(mounted: &Mounted, path: &NamespacePath) -> bool {
    is_in_staging_directory(relative_to_mount(mounted, path)) && is_listed_object_store(mounted)
}
