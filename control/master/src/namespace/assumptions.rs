//! Validates namespace changes in a bucket against the metadata cache, which saves a stat request for each path.
//!
//! The cache can only allow a change: the store is always asked before a change is refused. If the cache has missed
//! another program's write, that write is treated as if it came just after the change began, and the change's
//! conditional request preserves the other program's object.
//!
//! Validation needs no store request in a directory that was just created or listed. Any other directory is listed
//! once. While the directory keeps getting new entries, that listing is refreshed before it expires.

use std::sync::Arc;

use citius_wire::{NamespacePath, Serial, Status};

use super::Resolver;
use super::batch_cache::BatchCache;
use super::resolve::{ResolvedPath, is_valid_name, listed_as_missing, relative_to_mount};
use super::revalidation::{is_listed_object_store, page_around};
use super::staging::is_staged;
use crate::callers::Principal;
use crate::metadata_cache::{Found, SyncInterval, Tolerance, Trust};
use crate::state::{Overlay, split};
use crate::stores::table::Mounted;

/// The maximum age of the cached metadata against which a create, delete or rename is checked. It applies to callers
/// that wait for the under-store anyway.
const RECENT_MS: u64 = 4_000;
/// The minimum time between two listings of one directory that are made to validate namespace changes. Without it, each
/// change in a large directory might list another page.
const LISTING_INTERVAL_MS: u64 = 500;
/// A CLI command that has sent this many requests is taken to be a bulk operation, which may rely on the cache.
const COMMAND_REQUESTS_MAX: Serial = Serial(32);

/// How far the metadata cache is trusted when checking whether a namespace change is valid.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reliance {
    Never,
    /// The change uses cached metadata that is at most a few seconds old.
    Recent,
    /// The change uses cached metadata for the whole sync interval, because its caller does not want to wait for the
    /// store.
    Cached,
}

impl Reliance {
    /// Chooses how far to trust the metadata cache when validating a request. HTTP requests and the first requests of a
    /// CLI command bypass the cache. They tend to come from people, who often name a path that another program has just
    /// made, and would not notice the time saved.
    pub(crate) fn of(principal: &Principal, serial: Serial, waits_for_store: bool) -> Self {
        match principal.peer.login.interface.as_str() {
            _ if principal.asks_store() => Self::Never,
            "http" => Self::Never,
            "cli" if serial < COMMAND_REQUESTS_MAX => Self::Never,
            _ if waits_for_store => Self::Recent,
            _ => Self::Cached,
        }
    }

    /// Returns how far to trust the cache when only checking that a directory exists. Older metadata is good enough for
    /// that check, because no file content depends on it.
    pub(crate) fn for_directory(self) -> Self {
        if self == Self::Never { self } else { Self::Cached }
    }

    pub(super) fn age_max(self, mounted: &Mounted) -> SyncInterval {
        match self {
            Self::Never => SyncInterval::Zero,
            Self::Recent => SyncInterval::Millis(mounted.interval.outside_scans().as_ms().min(RECENT_MS)),
            Self::Cached => mounted.interval,
        }
    }
}

impl Resolver {
    /// Asks the metadata cache what is at a path that the caller wants to create. Lists the parent directory first if
    /// that is likely to save requests.
    pub(crate) async fn assume_new(
        &self,
        path: &NamespacePath,
        reliance: Reliance,
        batch_cache: &BatchCache,
    ) -> Option<ResolvedPath> {
        // Otherwise the lookups before creates would have a directory listed that is only written to.
        path.parent_str().inspect(|directory| self.walks.lock().on_create(directory));
        self.assume_parent(path, reliance, batch_cache);
        let mounted = self.bucket_deciding(path, reliance).filter(|mounted| !is_staged(mounted, path))?;
        let store_path = relative_to_mount(&mounted, path);
        // A new file drops the attributes that an earlier one has left. Only the store knows whether that is gone.
        if self.cache.last(mounted.id, store_path).is_none_or(|last| last.file().is_none())
            && self.leader.state(|state| state.has_vanished_file(mounted.id, path))
        {
            return None;
        }
        if self.cache.directory_seen_ms(mounted.id, store_path).is_none()
            && let Err(failure) = self.check_parent(path, None, batch_cache).await
        {
            // If the parent is missing, so is the path. Skip the listing, which takes three requests for a missing
            // directory.
            let is_free = failure.status == Status::NotFound && is_valid_name(&**mounted.open()?, store_path);
            return is_free.then_some(ResolvedPath::cached(mounted, Found::Nothing));
        }
        let age_max = reliance.age_max(&mounted);
        let mut found = self.cached(&mounted, path, age_max);
        // The listing must also answer the lookups that a POSIX mount makes before its creates.
        let strictest = if mounted.interval == SyncInterval::Automatic { Reliance::Recent } else { reliance };
        let is_aging = |listed_ms| self.leader.now_ms() >= listed_ms + strictest.age_max(&mounted).as_ms() / 4 * 3;
        if !matches!(self.cache.last(mounted.id, store_path), Some(Found::File(_)))
            && self.cache.listed_around_ms(mounted.id, store_path).is_none_or(is_aging)
        {
            match found {
                Some(_) => self.list_in_background(&mounted, path),
                None => found = self.list_and_look_up(&mounted, path, age_max).await,
            }
        }
        self.assume_parent(path, reliance, batch_cache);
        Some(ResolvedPath::cached(mounted, found?))
    }

    /// Returns the cached file or directory at a path. An expired listing of the parent is refreshed, because a program
    /// that has listed a directory will probably go on to its other files.
    pub(crate) async fn assume_existing(&self, path: &NamespacePath, reliance: Reliance) -> Option<ResolvedPath> {
        let mounted = self.bucket_deciding(path, reliance)?;
        let age_max = reliance.age_max(&mounted);
        let found = match self.cached(&mounted, path, reliance.for_directory().age_max(&mounted)) {
            Some(directory @ Found::Directory { .. }) => directory,
            _ if let Some(found) = self.cached(&mounted, path, age_max) => found,
            _ => {
                self.cache.listed_around_ms(mounted.id, relative_to_mount(&mounted, path))?;
                self.list_and_look_up(&mounted, path, age_max).await?
            }
        };
        (found != Found::Nothing).then(|| ResolvedPath::cached(mounted, found))
    }

    /// Records in `batch_cache` that the parent of a path exists, if the metadata cache says so. That saves a lookup.
    pub(crate) fn assume_parent(&self, path: &NamespacePath, reliance: Reliance, batch_cache: &BatchCache) {
        if let Some(parent) = path.parent_str().filter(|_| self.has_cached_parent(path, reliance)) {
            batch_cache.assume_directory(parent);
        }
    }

    pub(crate) fn has_cached_parent(&self, path: &NamespacePath, reliance: Reliance) -> bool {
        let Some(mounted) = path.parent().and_then(|parent| self.bucket_deciding(&parent, reliance)) else {
            return false;
        };
        let seen_ms = path.relative_to(&mounted.path).and_then(|path| self.cache.directory_seen_ms(mounted.id, path));
        seen_ms.is_some_and(|seen_ms| mounted.interval.is_fresh(seen_ms, self.leader.now_ms()))
    }

    /// Whether the parent directory of a path was listed within the sync interval to serve reads, rather than only to
    /// validate a change.
    pub(crate) fn is_in_read_directory(&self, path: &NamespacePath) -> bool {
        self.bucket_deciding(path, Reliance::Cached)
            .is_some_and(|mounted| self.is_read_beside(&mounted, path, mounted.interval))
    }

    /// Whether a listing shows that `path` is missing, and may be used to answer `reader`.
    ///
    /// Most readers may use only listings that were fetched for reads. A POSIX mount may also use those fetched to
    /// validate changes, because it looks up each name before creating it. For such a mount, an expired listing of a
    /// small directory is refreshed here, since the creates that follow can use it too.
    pub(super) async fn is_missing_for(
        &self,
        reader: &Principal,
        mounted: &Arc<Mounted>,
        path: &NamespacePath,
        tolerance: &Tolerance,
    ) -> bool {
        let is_read = self.is_read_beside(mounted, path, tolerance.age_max);
        let is_tolerant = is_read || reader.peer.login.is_async_through || tolerance.has_own_limit();
        let age_max = if is_tolerant { tolerance.age_max } else { Reliance::Recent.age_max(mounted) };
        let is_missing = || listed_as_missing(&self.cache, mounted, path, age_max, tolerance.now_ms);
        if !reader.is_posix_mount() {
            return is_read && is_missing();
        }
        is_missing()
            || is_listed_object_store(mounted)
                && self.cache.was_missing_in_small_directory(mounted.id, relative_to_mount(mounted, path))
                && self.list_and_look_up(mounted, path, age_max).await == Some(Found::Nothing)
    }

    pub(super) fn is_read_beside(&self, mounted: &Mounted, path: &NamespacePath, age_max: SyncInterval) -> bool {
        let directory = (mounted.id, split(relative_to_mount(mounted, path)).0);
        self.cache.is_listed_for_readers(directory, age_max, self.leader.now_ms())
    }

    /// Whether a directory is known to be empty without asking the store. That requires a complete cached listing, in
    /// which every entry is already removed in Citius and only awaits removal from the bucket.
    pub(crate) fn is_cached_as_empty(&self, mounted: &Mounted, path: &NamespacePath, reliance: Reliance) -> bool {
        let directory = (mounted.id, relative_to_mount(mounted, path));
        let age_max = reliance.for_directory().age_max(mounted);
        let mut after = String::new();
        while let Some(mut page) = self.cache.page(directory, &after, age_max, self.leader.now_ms()) {
            if !self.are_removed(path, page.entries.iter().map(|(name, _)| name.as_str())) {
                return false;
            }
            let Some((last, _)) = page.entries.pop() else { return is_listed_object_store(mounted) };
            after = last;
        }
        false
    }

    /// Whether all these names are already removed in Citius, and only await removal from the bucket. This only tests
    /// that each name has some pending change. So the caller must know that the directory has no children in the
    /// replicated state, which rules out pending creations.
    pub(crate) fn are_removed<'a>(&self, directory: &NamespacePath, mut names: impl Iterator<Item = &'a str>) -> bool {
        let directory = directory.as_str().trim_end_matches('/');
        self.leader.state(|state| names.all(|name| state.deferred_at(&format!("{directory}/{name}")).is_some()))
    }

    /// Whether the under-store alone determines what is at `path`: the replicated state has no entry there, and no
    /// change of the path is in progress.
    pub(super) fn is_only_in_store(&self, path: &NamespacePath) -> bool {
        self.leader
            .state(|state| state.resolve(path).is_ok_and(|found| found.overlay == Overlay::None && !found.is_changing))
    }

    /// Invalidates the cached metadata of a file whose write the under-store has refused, so that the next attempt asks
    /// the store. Also forgets which other names in its directory are missing, because another program may be writing
    /// there.
    pub(crate) fn note_refused_file(&self, mounted: &Mounted, path: &NamespacePath) {
        let store_path = relative_to_mount(mounted, path);
        self.cache.changed(mounted.id, store_path, None, self.leader.now_ms());
        self.cache.forget_gaps_around(mounted.id, store_path);
    }

    /// Returns the mount of a path if the metadata cache may be used to validate a change there. The mount must be a
    /// bucket, and the master's replicated state must have no entry or running change for the path.
    fn bucket_deciding(&self, path: &NamespacePath, reliance: Reliance) -> Option<Arc<Mounted>> {
        if reliance == Reliance::Never || !self.leader.stores.has_remote() || !self.is_only_in_store(path) {
            return None;
        }
        let mounted = self.leader.stores.get(self.leader.state(|state| Some(state.mount_of(path)?.id))?)?;
        is_listed_object_store(&mounted).then_some(mounted)
    }

    fn cached(&self, mounted: &Mounted, path: &NamespacePath, age_max: SyncInterval) -> Option<Found> {
        let now_ms = self.leader.now_ms();
        let found = self.cache.fresh(mounted.id, relative_to_mount(mounted, path), age_max, now_ms);
        found.or_else(|| listed_as_missing(&self.cache, mounted, path, age_max, now_ms).then_some(Found::Nothing))
    }

    pub(super) fn may_list(&self, mounted: &Mounted, path: &NamespacePath) -> bool {
        let now_ms = self.leader.now_ms();
        self.cache.claim_listing(mounted.id, relative_to_mount(mounted, path), now_ms..now_ms + LISTING_INTERVAL_MS)
    }

    /// Fetches the page of the parent directory's listing that would contain `path`, and looks the path up in it. A
    /// failure returns `None`, and the caller falls back to a stat.
    async fn list_and_look_up(
        &self,
        mounted: &Arc<Mounted>,
        path: &NamespacePath,
        age_max: SyncInterval,
    ) -> Option<Found> {
        if !self.may_list(mounted, path) {
            return None;
        }
        Box::pin(page_around(self, mounted, path, Trust::Assumes)).await.ok()?;
        self.cached(mounted, path, age_max)
    }

    fn list_in_background(&self, mounted: &Arc<Mounted>, path: &NamespacePath) {
        let Some(resolver) = self.weak.upgrade().filter(|_| self.may_list(mounted, path)) else { return };
        let mounted = Arc::clone(mounted);
        let path = path.clone();
        self.leader.runtime.spawn(async move {
            let Ok(_turn) = resolver.revalidations.pages.try_acquire() else { return };
            drop(page_around(&resolver, &mounted, &path, Trust::Assumes).await);
        });
    }
}
