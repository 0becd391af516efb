//! Validates namespace changes in a bucket against the metadata cache, which saves a stat request for each path.
//!
//! The cache can only allow a change: the store is always asked before a change is refused. If the cache has missed
//! another program's write, that write is treated as if it came just after the change began, and the change's
//! conditional request preserves the other program's object.

use std::sync::Arc;

use citius_wire::{Failure, NamespacePath, is_in_staging_directory};

use super::Resolver;
use super::batch_cache::BatchCache;
use super::resolve::{ResolvedPath, not_found};
use crate::state::Overlay;
use crate::stores::table::Mounted;
use crate::view::{AgeLimit, Found};

impl Resolver {
    /// Asks the metadata cache what is at a path that the caller wants to create. Lists the parent directory first if
    /// that is likely to save requests.
    pub(crate) async fn assume_new(
        &self,
        path: &NamespacePath,
        age_limit: AgeLimit,
        batch_cache: &BatchCache,
    ) -> Option<ResolvedPath> {
        self.view.note_create(path);
        self.assume_parent(path, age_limit, batch_cache);
        let mounted = self.bucket_deciding(path, age_limit)?;
        let store_path = mounted.relative(path);
        // A new file drops the attributes that an earlier one has left. Only the store knows whether that is gone.
        if self.view.cache.last(mounted.id, store_path).is_none_or(|last| last.file().is_none())
            && self.leader.state(|state| state.metadata().has_vanished_file(mounted.id, path))
        {
            return None;
        }
        let find_parent = self.find_parent(path, age_limit, batch_cache);
        let found = Box::pin(self.view.assume_new_below(&mounted.source, path, age_limit, find_parent)).await;
        self.assume_parent(path, age_limit, batch_cache);
        Some(ResolvedPath::cached(mounted, found?))
    }

    /// Like [`Self::check_parent`], but the cache may say that the parent has just been missing. No change may be refused
    /// for that, and no marker may replace a file that has come since.
    pub(crate) async fn find_parent(
        &self,
        path: &NamespacePath,
        age_limit: AgeLimit,
        batch_cache: &BatchCache,
    ) -> Result<(), Failure> {
        if let Some(parent) = path.parent().filter(|parent| batch_cache.known_directory(parent.as_str()).is_none())
            && let Some(mounted) = self.bucket_deciding(&parent, age_limit)
            && (batch_cache.is_of_keys || mounted.checks_new_directories())
            // There one listing answers for the directories of all tasks.
            && !is_in_staging_directory(mounted.relative(&parent))
            && !self.leader.state(|state| state.metadata().is_awaited_directory(&parent))
        {
            match Box::pin(self.view.find_directory(&mounted.source, &parent)).await? {
                Found::Nothing => return Err(not_found(&parent)),
                Found::Directory { .. } => batch_cache.assume_directory(parent.as_str()),
                Found::File(_) => {}
            }
        }
        self.check_parent(path, batch_cache).await
    }

    /// Returns a path as missing, if it has just been so.
    pub(crate) fn assume_missing(&self, path: &NamespacePath) -> Option<ResolvedPath> {
        let mounted = self.bucket_deciding(path, AgeLimit::Recent)?;
        self.view.missing_top(&mounted, mounted.relative(path)).map(|_| ResolvedPath::cached(mounted, Found::Nothing))
    }

    /// Returns the cached file or directory at a path that the caller wants to change.
    pub(crate) async fn assume_existing(&self, path: &NamespacePath, age_limit: AgeLimit) -> Option<ResolvedPath> {
        let mounted = self.bucket_deciding(path, age_limit)?;
        let found = self.view.assume_existing(&mounted.source, path, age_limit).await?;
        Some(ResolvedPath::cached(mounted, found))
    }

    /// Whether a path is a directory or is free, as far as a create would take that from the cache. In a staging
    /// directory it does so at any limit.
    pub(super) async fn assume_no_file(&self, path: &NamespacePath, age_limit: AgeLimit) -> Option<Found> {
        let mounted = self.bucket_deciding(path, age_limit)?;
        self.view.assume_new(&mounted.source, path, age_limit).await.filter(|found| found.file().is_none())
    }

    /// Records in `batch_cache` that the parent of a path exists, if the metadata cache says so. That saves a lookup.
    pub(crate) fn assume_parent(&self, path: &NamespacePath, age_limit: AgeLimit, batch_cache: &BatchCache) {
        if let Some(parent) = path.parent_str().filter(|_| self.has_cached_parent(path, age_limit)) {
            batch_cache.assume_directory(parent);
        }
    }

    pub(crate) fn has_cached_parent(&self, path: &NamespacePath, age_limit: AgeLimit) -> bool {
        let mounted = path.parent().and_then(|parent| self.bucket_deciding(&parent, age_limit));
        mounted.is_some_and(|mounted| self.view.has_parent(&mounted, mounted.relative(path)))
    }

    /// Whether the parent directory of a path was listed within the sync interval to serve reads, rather than only to
    /// validate a change.
    pub(crate) fn is_in_read_directory(&self, path: &NamespacePath) -> bool {
        self.bucket_deciding(path, AgeLimit::OfMount).is_some_and(|mounted| {
            self.view.is_read_beside(&mounted, path, self.view.tolerance(&mounted, AgeLimit::OfMount).since)
        })
    }

    /// Whether the under-store alone determines what is at `path`: the replicated state has no entry there, and no
    /// change of the path is in progress.
    pub(crate) fn is_only_in_store(&self, path: &NamespacePath) -> bool {
        self.leader.state(|state| {
            state.tree().resolve(path).is_ok_and(|found| found.overlay == Overlay::None && !found.is_changing)
        })
    }

    /// Returns the mount of a path if the metadata cache may be used to validate a change there. The mount must be a
    /// bucket, and the master's replicated state must have no entry or running change for the path.
    fn bucket_deciding(&self, path: &NamespacePath, age_limit: AgeLimit) -> Option<Arc<Mounted>> {
        if !self.leader.stores.has_remote() || !self.is_only_in_store(path) {
            return None;
        }
        let mounted = self.leader.stores.get(self.leader.state(|state| Some(state.tree().mount_of(path)?.id))?)?;
        let asks_store = age_limit.for_name(path.relative_to(&mounted.path)?) == AgeLimit::Zero;
        (mounted.is_listed_object_store() && !asks_store).then_some(mounted)
    }
}
