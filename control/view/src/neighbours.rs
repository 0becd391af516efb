//! Answers for one name from a listing of its directory, which then serves the names beside it too.
//!
//! That saves a stat for each name that a program looks for in vain, and for each that it creates, renames or deletes. A
//! directory that was just made or listed needs no request. Any other is listed once, and again before that listing
//! expires, while the directory keeps getting new entries.

use std::sync::{Arc, Weak};

use citius_wire::{Failure, LIST_PAGE_ENTRIES_MAX, MountId, NamespacePath, split};
use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::sync::{OwnedRwLockWriteGuard, RwLock};

use crate::cache::ListedFor;
use crate::{AgeLimit, Found, Habits, Since, Source, StoreListing, SyncInterval, Tolerance, View};

/// The minimum time between two such listings of one directory. Without it, each name in a large directory might list
/// another page.
const LISTING_INTERVAL_MS: u64 = 500;

/// A mount, and a path in its store.
type Directory = (MountId, String);

/// The directories that are being listed for a name. The lister holds the write lock, for which the names beside it wait.
#[derive(Default)]
pub(crate) struct RunningListings(Mutex<HashMap<Directory, Weak<RwLock<()>>>>);

enum Turn {
    List(OwnedRwLockWriteGuard<()>),
    Wait(Arc<RwLock<()>>),
}

impl RunningListings {
    /// Returns `None` if no listing may begin, and none is running.
    fn enter(&self, directory: Directory, may_list: impl FnOnce() -> bool) -> Option<Turn> {
        let mut running = self.0.lock();
        if !may_list() {
            return running.get(&directory)?.upgrade().map(Turn::Wait);
        }
        running.retain(|_, lock| lock.strong_count() > 0);
        let lock = Arc::new(RwLock::new(()));
        running.insert(directory, Arc::downgrade(&lock));
        Some(Turn::List(lock.try_write_owned().expect("others reach the lock only through the table")))
    }
}

impl View {
    /// Looks up in the cache a path that the caller wants to create, in a directory that exists. Lists that directory
    /// first if this is likely to save requests.
    pub async fn assume_new(&self, source: &Arc<Source>, path: &NamespacePath, limit: AgeLimit) -> Option<Found> {
        let (id, store_path) = (source.id, source.relative(path));
        let since = self.tolerance(source, limit.for_name(store_path)).since;
        let found = self.cached_or_missing(source, path, since);
        // The listing must also answer the lookups that a POSIX mount makes before its creates.
        let strictest = if source.interval == SyncInterval::Automatic { AgeLimit::Recent } else { limit };
        let Tolerance { now_ms, lifetime_ms, .. } = self.tolerance(source, strictest.for_name(store_path));
        let is_aging = |listed_ms: u64| now_ms >= listed_ms.saturating_add(lifetime_ms / 4 * 3);
        if matches!(self.cache.last(id, store_path), Some(Found::File(_)))
            || !self.cache.listed_around_ms(id, store_path).is_none_or(is_aging)
        {
            return found;
        }
        if found.is_none() {
            return self.list_and_look_up(source, path, since).await;
        }
        if self.may_list(source, path) {
            self.list_in_background(source, path);
        }
        found
    }

    /// Returns the cached file or directory at a path that the caller wants to change. An expired listing of the parent is
    /// refreshed, because a program that has listed a directory will probably go on to its other files.
    pub async fn assume_existing(&self, source: &Arc<Source>, path: &NamespacePath, limit: AgeLimit) -> Option<Found> {
        let store_path = source.relative(path);
        let since = |limit| self.tolerance(source, limit).since;
        let found = match self.cached_or_missing(source, path, since(limit.for_name(store_path).for_directory())) {
            Some(directory @ Found::Directory { .. }) => directory,
            _ if limit == AgeLimit::Zero => return None,
            _ if let Some(found) = self.cached_or_missing(source, path, since(limit)) => found,
            _ => {
                self.cache.listed_around_ms(source.id, store_path)?;
                self.list_and_look_up(source, path, since(limit)).await?
            }
        };
        (found != Found::Nothing).then_some(found)
    }

    /// Whether a complete cached listing of a directory in a bucket has only names for which `is_removed` holds.
    pub fn is_cached_as_empty(
        &self,
        source: &Source,
        path: &NamespacePath,
        limit: AgeLimit,
        is_removed: impl Fn(&str) -> bool,
    ) -> bool {
        let since = self.tolerance(source, limit.for_directory()).since;
        let mut after = String::new();
        while let Some(mut page) = self.cache.page((source.id, source.relative(path)), &after, since)
            && page.entries.iter().all(|(name, _)| is_removed(name))
        {
            let Some((last, _)) = page.entries.pop() else { return source.is_listed_object_store() };
            after = last;
        }
        false
    }

    /// Whether a listing shows that `path` is missing, and may be used to answer `reader`.
    ///
    /// Most readers may use only listings that were fetched for reads. One that looks before it creates may also use those
    /// fetched to validate changes. For it, an expired listing of a small directory is refreshed here, since the creates
    /// that follow can use it too.
    pub(crate) async fn is_missing_for(
        &self,
        reader: Habits,
        source: &Arc<Source>,
        path: &NamespacePath,
        tolerance: &Tolerance,
    ) -> bool {
        let is_read = self.is_read_beside(source, path, tolerance.since);
        let is_cached = |since| {
            let is_missing = self.is_missing_since(source, path, since);
            source.open().inspect(|store| store.traffic().count_saved((is_missing && tolerance.saves_request).into()));
            is_missing
        };
        if !reader.looks_before_creating {
            return is_read && is_cached(tolerance.since);
        }
        let is_tolerant = is_read || reader.writes_behind || tolerance.has_own_limit;
        let since = match is_tolerant {
            true => tolerance.since,
            false => Tolerance::new(source.interval, AgeLimit::Recent, tolerance.now_ms).since,
        };
        is_cached(since)
            || source.is_listed_object_store()
                && self.cache.was_missing_in_small_directory(source.id, source.relative(path))
                && self.list_and_look_up(source, path, since).await == Some(Found::Nothing)
    }

    /// Whether the directory of a path was listed to serve reads, rather than only to validate a change.
    pub fn is_read_beside(&self, source: &Source, path: &NamespacePath, since: Since) -> bool {
        self.cache.is_listed_for_readers((source.id, split(source.relative(path)).0), since)
    }

    /// Returns false for a name that the store may reject, so that a stat reports the error.
    fn is_missing_since(&self, source: &Source, path: &NamespacePath, since: Since) -> bool {
        since != Since::NEVER
            && self.cache.missing_since(source.id, source.relative(path)).is_some_and(|at_ms| since.accepts(at_ms))
            && source.accepts(path)
    }

    fn cached_or_missing(&self, source: &Source, path: &NamespacePath, since: Since) -> Option<Found> {
        let found = self.cache.fresh(source.id, source.relative(path), since);
        found.or_else(|| self.is_missing_since(source, path, since).then_some(Found::Nothing))
    }

    pub(crate) fn may_list(&self, source: &Source, path: &NamespacePath) -> bool {
        let now_ms = self.host.now_ms();
        self.cache.claim_listing(source.id, source.relative(path), now_ms..now_ms + LISTING_INTERVAL_MS)
    }

    /// Looks a path up in a new page of its directory. A failure returns `None`, and the caller falls back to a stat.
    async fn list_and_look_up(&self, source: &Arc<Source>, path: &NamespacePath, since: Since) -> Option<Found> {
        let directory = (source.id, split(source.relative(path)).0.to_owned());
        match self.running_listings.enter(directory, || self.may_list(source, path))? {
            Turn::List(_held) => Box::pin(self.list_around(source, path, ListedFor::Change)).await.ok()?,
            Turn::Wait(lock) => drop(lock.read().await),
        }
        self.cached_or_missing(source, path, since)
    }

    /// Lists and caches the page of the parent directory that would contain `path`.
    pub(crate) async fn list_around(
        &self,
        source: &Arc<Source>,
        path: &NamespacePath,
        purpose: ListedFor,
    ) -> Result<(), Failure> {
        let Some(directory) = path.parent() else { return Ok(()) };
        let after = self.cache.name_before(source.id, source.relative(path));
        self.list_page(source, &directory, &after, purpose).await
    }

    /// Lists and caches the page of a directory that follows the name `after`.
    pub(crate) async fn list_page(
        &self,
        source: &Arc<Source>,
        directory: &NamespacePath,
        after: &str,
        purpose: ListedFor,
    ) -> Result<(), Failure> {
        let uncached = self.tolerance(source, AgeLimit::Zero);
        let mut listing = StoreListing::new(source, directory, after, uncached, purpose);
        // A page that is not full is normally the last one. Read once more, which then costs no request, so that the cache
        // learns where the directory ends.
        if (1..LIST_PAGE_ENTRIES_MAX).contains(&listing.next(self).await?.entries.len()) {
            listing.next(self).await?;
        }
        Ok(())
    }
}
