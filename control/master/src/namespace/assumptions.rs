//! Validates namespace changes in a bucket against the metadata cache, which saves a stat request for each path.
//!
//! The cache can only allow a change: the store is always asked before a change is refused. If the cache has missed
//! another program's write, that write is treated as if it came just after the change began, and the change's
//! conditional request preserves the other program's object.

use std::sync::Arc;

use citius_wire::{Failure, NamespacePath, Status, is_in_staging_directory, split};
use futures::future::try_join;
use futures::{FutureExt, TryFutureExt};

use super::Resolver;
use super::batch_cache::BatchCache;
use super::resolve::{ResolvedPath, not_found};
use crate::state::Overlay;
use crate::stores::table::Mounted;
use crate::view::{AgeLimit, Found, Since};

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
        let is_seen = self.view.cache.directory_seen_ms(mounted.id, store_path).is_some();
        let parent = async { if is_seen { Ok(()) } else { self.find_parent(path, age_limit, batch_cache).await } };
        let list = || self.view.assume_new(&mounted.source, path, age_limit).map(Ok);
        // Listing a missing directory takes two requests in vain, and a program that makes one usually makes more.
        let listed = match self.view.cache.has_found_nothing_beside(mounted.id, split(store_path).0) {
            true => Box::pin(parent.and_then(|()| list())).await,
            false => Box::pin(try_join(parent, list())).await.map(|((), found)| found),
        };
        let found = match listed {
            Ok(found) => found,
            // If the parent is missing, so is the path.
            Err(failure) => (failure.status == Status::NotFound && mounted.accepts(path)).then_some(Found::Nothing),
        };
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
        self.check_parent(path, None, batch_cache).await
    }

    /// Whether a remote store has just had a directory at a path. An answer that is newer than the caller's request will do at
    /// any limit, so the callers that queue for the lock of one path share it.
    pub(crate) fn has_just_seen_directory(&self, path: &NamespacePath, age_limit: AgeLimit, arrived_ms: u64) -> bool {
        let Ok(mounted) = self.leader.find_mount(path) else { return false };
        let limit = if age_limit == AgeLimit::Zero { age_limit } else { AgeLimit::Recent };
        let since = self.view.tolerance(&mounted, limit).since.min(Since::after(arrived_ms));
        mounted.is_remote()
            && self.is_only_in_store(path)
            && matches!(self.view.cache.fresh(mounted.id, mounted.relative(path), since), Some(Found::Directory { .. }))
    }

    /// Returns a path as missing, if it has just been so.
    pub(crate) fn assume_missing(&self, path: &NamespacePath) -> Option<ResolvedPath> {
        let mounted = self.bucket_deciding(path, AgeLimit::Recent)?;
        self.view.missing_top(&mounted, path).map(|_| ResolvedPath::cached(mounted, Found::Nothing))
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
        let Some(mounted) = path.parent().and_then(|parent| self.bucket_deciding(&parent, age_limit)) else {
            return false;
        };
        let seen_ms =
            path.relative_to(&mounted.path).and_then(|path| self.view.cache.directory_seen_ms(mounted.id, path));
        seen_ms.is_some_and(|seen_ms| self.view.tolerance(&mounted, AgeLimit::OfMount).since.accepts(seen_ms))
    }

    /// Whether the parent directory of a path was listed within the sync interval to serve reads, rather than only to
    /// validate a change.
    pub(crate) fn is_in_read_directory(&self, path: &NamespacePath) -> bool {
        self.bucket_deciding(path, AgeLimit::OfMount).is_some_and(|mounted| {
            self.view.is_read_beside(&mounted, path, self.view.tolerance(&mounted, AgeLimit::OfMount).since)
        })
    }

    /// Whether a directory is known to be empty without asking the store. That requires a complete cached listing, in
    /// which every entry is already removed in Citius and only awaits removal from the bucket.
    pub(crate) fn is_cached_as_empty(&self, mounted: &Mounted, path: &NamespacePath, age_limit: AgeLimit) -> bool {
        let directory = (mounted.id, mounted.relative(path));
        let since = self.view.tolerance(mounted, age_limit.for_directory()).since;
        let mut after = String::new();
        while let Some(mut page) = self.view.cache.page(directory, &after, since) {
            if !self.are_removed(path, page.entries.iter().map(|(name, _)| name.as_str())) {
                return false;
            }
            let Some((last, _)) = page.entries.pop() else { return mounted.is_listed_object_store() };
            after = last;
        }
        false
    }

    /// Whether all these names are already removed in Citius, and only await removal from the bucket. This only tests
    /// that each name has some pending change. So the caller must know that the directory has no children in the
    /// replicated state, which rules out pending creations.
    pub(crate) fn are_removed<'a>(&self, directory: &NamespacePath, mut names: impl Iterator<Item = &'a str>) -> bool {
        let directory = directory.as_str().trim_end_matches('/');
        self.leader.state(|state| names.all(|name| state.pending().deferred(&format!("{directory}/{name}")).is_some()))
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
