//! Reduces the number of object store requests in staging directories, where Hadoop and Spark jobs create, rename and
//! delete a directory for each task.
//!
//! Only the job uses these paths, so changes trust the metadata cache when it says that a path is missing or is a
//! directory. Conditional writes and copies still protect the objects of other programs.
//!
//! Cost: one listing per 1,000 tasks, repeated when the cached metadata expires.

use citius_wire::{NamespacePath, is_in_staging_directory};

use super::Resolver;
use crate::stores::table::Mounted;
use crate::view::Found;

impl Resolver {
    /// Whether a path is inside the staging directory of a Hadoop or Spark job, and is cached as a directory.
    pub(crate) fn is_staged_directory(&self, mounted: &Mounted, path: &NamespacePath) -> bool {
        let store_path = mounted.relative(path);
        let cached = || self.view.cache.fresh(mounted.id, store_path, mounted.interval.since(self.leader.now_ms()));
        is_staged(mounted, path) && matches!(cached(), Some(Found::Directory { .. }))
    }

    /// Whether a path is inside the staging directory of a Hadoop or Spark job, and does not exist. This lists the
    /// parent instead of doing a stat, because the cached listing also serves the job's next tasks.
    pub(super) async fn is_free_in_staging(&self, mounted: &Mounted, path: &NamespacePath) -> bool {
        let Some(parent) = path.parent().filter(|_| is_staged(mounted, path) && self.is_only_in_store(path)) else {
            return false;
        };
        if self.view.is_listed_as_missing(mounted, path) {
            return true;
        }
        if self.view.cache.may_exist(mounted.id, mounted.relative(path)) {
            return false;
        }
        mounted.accepts(path) && Box::pin(self.is_free_in_staging(mounted, &parent)).await
            || self.view.lists_as_missing(&mounted.source, path).await
    }
}

pub(super) fn is_staged(mounted: &Mounted, path: &NamespacePath) -> bool {
    is_in_staging_directory(mounted.relative(path)) && mounted.is_listed_object_store()
}
