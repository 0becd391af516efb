//! Tells a change what is known about the directories above its path, so that it need not ask the store for each.

use std::sync::Arc;

use citius_understore::StorePath;
use citius_wire::{Failure, NamespacePath, Status, split};
use futures::future::{TryFutureExt, try_join};

use crate::{AgeLimit, Found, Likely, Since, Source, View};

/// The cached state of the directories at and above a path that is about to be made.
#[derive(Default)]
pub struct KnownDirectories {
    /// The highest one that has just been missing.
    pub missing: Option<StorePath>,
    /// The one above that, or else the parent, if it exists.
    pub existing: Option<StorePath>,
}

impl View {
    /// Whether the parent of a path has existed within the sync interval.
    pub fn has_parent(&self, source: &Source, store_path: &str) -> bool {
        let seen_ms = self.cache.directory_seen_ms(source.id, store_path);
        seen_ms.is_some_and(|seen_ms| self.tolerance(source, AgeLimit::OfMount).since.accepts(seen_ms))
    }

    /// Whether a remote store has just had a directory at a path. An answer that is newer than the caller's request will do at
    /// any limit, so the callers that queue for the lock of one path share it.
    pub fn has_directory(&self, source: &Source, path: &NamespacePath, limit: AgeLimit, arrived_ms: u64) -> bool {
        let limit = if limit == AgeLimit::Zero { limit } else { AgeLimit::Recent };
        let since = Since(self.tolerance(source, limit).since.0.min(arrived_ms.saturating_add(1)));
        source.is_remote()
            && matches!(self.cache.fresh(source.id, source.relative(path), since), Some(Found::Directory { .. }))
    }

    /// The highest of the paths at and above `store_path` that have just been missing.
    pub fn missing_top<'a>(&self, source: &Source, store_path: &'a str) -> Option<&'a str> {
        let since = self.tolerance(source, AgeLimit::Recent).since;
        let missing = self.cache.missing_ancestors(source.id, store_path);
        let top = missing.filter(|(_, at_ms)| since.accepts(*at_ms)).last();
        top.filter(|_| source.is_listed_object_store()).map(|(top, _)| top)
    }

    /// If a marker could replace a file in this store, the caller must just have asked it about the path itself.
    pub fn known_directories(&self, source: &Source, store_path: &str, limit: AgeLimit) -> KnownDirectories {
        if limit.for_name(store_path) == AgeLimit::Zero || !source.is_listed_object_store() {
            return KnownDirectories::default();
        }
        let missing = self.missing_top(source, store_path);
        let missing = missing.map(|top| if source.checks_new_directories() { top } else { store_path });
        let existing = Some(missing.unwrap_or(store_path)).filter(|top| self.has_parent(source, top));
        let parse = |path| StorePath::parse(path).ok();
        KnownDirectories { missing: missing.and_then(parse), existing: existing.and_then(|top| parse(split(top).0)) }
    }

    /// Looks up a directory that a change will make if it is missing. Concurrent changes share the request.
    ///
    /// # Errors
    /// The store's.
    pub async fn find_directory(&self, source: &Arc<Source>, path: &NamespacePath) -> Result<Found, Failure> {
        if self.missing_top(source, source.relative(path)).is_some() && source.accepts(path) {
            return Ok(Found::Nothing);
        }
        let tolerance = self.tolerance(source, AgeLimit::Recent);
        self.fetch_from_store(source, path, &tolerance, (None, Likely::DirectoryOrNothing)).await
    }

    /// Like [`Self::assume_new`], in a directory that may be missing. Unless that has been seen, `check_parent` runs too.
    pub async fn assume_new_below(
        &self,
        source: &Arc<Source>,
        path: &NamespacePath,
        limit: AgeLimit,
        check_parent: impl Future<Output = Result<(), Failure>>,
    ) -> Option<Found> {
        let (id, store_path) = (source.id, source.relative(path));
        let look_up = async { Ok::<_, Failure>(self.assume_new(source, path, limit).await) };
        let found = if self.cache.directory_seen_ms(id, store_path).is_some() {
            look_up.await
        } else if self.cache.has_found_nothing_beside(id, split(store_path).0) {
            // Listing a missing directory takes two requests in vain, and a program that makes one usually makes more.
            check_parent.and_then(|()| look_up).await
        } else {
            try_join(check_parent, look_up).await.map(|((), found)| found)
        };
        // If the parent is missing, so is the path.
        found.unwrap_or_else(|failure| {
            (failure.status == Status::NotFound && source.accepts(path)).then_some(Found::Nothing)
        })
    }
}
