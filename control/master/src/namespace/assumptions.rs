//! Lets changes in a bucket go by the metadata cache, in place of a request for each name.
//!
//! The cache can only let a change proceed; before a refusal the store is asked. If another program has changed the
//! name meanwhile, that counts as having happened just after the change began: the condition of the request keeps that
//! program's object.
//!
//! Budget: nothing in a directory that was just made or listed. Otherwise one listing, and one more before that is
//! outdated, while the directory gets new names.

use std::sync::Arc;

use citius_wire::{NamespacePath, Serial, Status};

use super::Resolver;
use super::batch_cache::BatchCache;
use super::resolve::{PathEntry, ResolvedPath, is_valid_name, listed_as_missing, relative_to_mount};
use super::revalidation::{is_listed_object_store, page_around};
use super::staging::is_staged;
use crate::callers::Principal;
use crate::metadata_cache::{Found, SyncInterval, Trust};
use crate::state::{Overlay, split};
use crate::stores::table::Mounted;

/// How old an answer may be for a change whose caller waits for the store anyway.
const RECENT_MS: u64 = 4_000;
/// The least time between two listings of a directory for its changes. A page of a large one may not help the next.
const LISTING_INTERVAL_MS: u64 = 1_000;
/// A command that has sent this many requests works on many files, and not on one that somebody has typed.
const COMMAND_REQUESTS_MAX: Serial = Serial(32);

/// How far a change relies on the cache.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reliance {
    Never,
    /// For some seconds.
    Recent,
    /// For the sync interval, because its caller does not want to wait for the store.
    Cached,
}

impl Reliance {
    /// People often give a command a path that another program has just made, and gain nothing by a saved request.
    pub(crate) fn of(principal: &Principal, serial: Serial, waits_for_store: bool) -> Self {
        match principal.peer.login.interface.as_str() {
            "http" => Self::Never,
            "cli" if serial < COMMAND_REQUESTS_MAX => Self::Never,
            _ if waits_for_store => Self::Recent,
            _ => Self::Cached,
        }
    }

    /// For the existence of a directory, on which no content depends.
    pub(crate) fn for_directory(self) -> Self {
        if self == Self::Never { self } else { Self::Cached }
    }

    pub(super) fn age_max(self, mounted: &Mounted) -> SyncInterval {
        match self {
            Self::Never => SyncInterval::Zero,
            Self::Recent => SyncInterval::Millis(mounted.interval.as_ms().min(RECENT_MS)),
            Self::Cached => mounted.interval,
        }
    }
}

impl Resolver {
    /// The cached entry at a path that is about to be created. Lists its directory if that is likely to pay off.
    pub(crate) async fn assume_new(
        &self,
        path: &NamespacePath,
        reliance: Reliance,
        batch_cache: &BatchCache,
    ) -> Option<ResolvedPath> {
        self.note_creator(path);
        self.assume_parent(path, reliance, batch_cache);
        let mounted = self.bucket_deciding(path, reliance).filter(|mounted| !is_staged(mounted, path))?;
        let store_path = relative_to_mount(&mounted, path);
        if self.cache.directory_seen_ms(mounted.id, store_path).is_none()
            && let Err(failure) = self.check_parent(path, None, batch_cache).await
        {
            // Listing a missing directory would take three requests.
            let is_free = failure.status == Status::NotFound && is_valid_name(&**mounted.open()?, store_path);
            return is_free.then_some(ResolvedPath { mounted, entry: PathEntry::Missing });
        }
        let mut found = self.cached(&mounted, path, reliance);
        let is_aging = |listed_ms| self.leader.now_ms() >= listed_ms + reliance.age_max(&mounted).as_ms() / 4 * 3;
        if !matches!(self.cache.last(mounted.id, store_path), Some(Found::File(_)))
            && self.cache.listed_around_ms(mounted.id, store_path).is_none_or(is_aging)
        {
            match found {
                Some(_) => self.list_in_background(&mounted, path),
                None => found = self.list_and_look_up(&mounted, path, reliance).await,
            }
        }
        self.assume_parent(path, reliance, batch_cache);
        Some(ResolvedPath { entry: found?.into(), mounted })
    }

    /// The cached file or directory at a path. A program that has listed its directory is working through it, so that
    /// is listed again if need be.
    pub(crate) async fn assume_existing(&self, path: &NamespacePath, reliance: Reliance) -> Option<ResolvedPath> {
        let mounted = self.bucket_deciding(path, reliance)?;
        let found = match self.cached(&mounted, path, reliance.for_directory()) {
            Some(directory @ Found::Directory { .. }) => directory,
            _ if let Some(found) = self.cached(&mounted, path, reliance) => found,
            _ => {
                self.cache.listed_around_ms(mounted.id, relative_to_mount(&mounted, path))?;
                self.list_and_look_up(&mounted, path, reliance).await?
            }
        };
        (found != Found::Nothing).then(|| ResolvedPath { mounted, entry: found.into() })
    }

    /// Spares a group the lookup of a path's directory, if the cache has it.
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

    /// Whether the directory of a path was listed for readers within the sync interval.
    pub(crate) fn is_in_read_directory(&self, path: &NamespacePath) -> bool {
        self.bucket_deciding(path, Reliance::Cached).is_some_and(|mounted| self.is_read_beside(&mounted, path))
    }

    /// Whether a listing tells a reader that a path is missing. A POSIX mount looks up each name that it creates, so it
    /// shares what its changes assume. After a pause, one new listing serves its lookup, its create and the next files.
    pub(super) async fn is_missing_for(
        &self,
        reader: &Principal,
        mounted: &Arc<Mounted>,
        path: &NamespacePath,
        now_ms: u64,
    ) -> bool {
        let is_read = self.is_read_beside(mounted, path);
        let reliance = if is_read || reader.peer.login.is_async_through { Reliance::Cached } else { Reliance::Recent };
        let is_missing = || listed_as_missing(&self.cache, mounted, path, reliance.age_max(mounted), now_ms);
        if !reader.is_posix_mount() {
            return is_read && is_missing();
        }
        is_missing()
            || is_listed_object_store(mounted)
                && self.cache.was_missing_in_small_directory(mounted.id, relative_to_mount(mounted, path))
                && self.list_and_look_up(mounted, path, reliance).await == Some(Found::Nothing)
    }

    fn is_read_beside(&self, mounted: &Mounted, path: &NamespacePath) -> bool {
        let directory = (mounted.id, split(relative_to_mount(mounted, path)).0);
        self.cache.is_listed_for_readers(directory, mounted.interval, self.leader.now_ms())
    }

    /// Whether the cache has all entries of a directory, and the log has removed each of them.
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

    /// Whether the log has a deferred change of each of these names in a directory that is empty in the log.
    pub(crate) fn are_removed<'a>(&self, directory: &NamespacePath, mut names: impl Iterator<Item = &'a str>) -> bool {
        let directory = directory.as_str().trim_end_matches('/');
        self.leader.state(|state| names.all(|name| state.deferred_at(&format!("{directory}/{name}")).is_some()))
    }

    /// Whether the state has nothing at a path, and no change of it is under way.
    pub(super) fn is_only_in_store(&self, path: &NamespacePath) -> bool {
        self.leader.state(|state| state.resolve(path).is_ok_and(|it| it.overlay == Overlay::None && !it.is_changing))
    }

    /// Makes the next attempt at a file ask its store, which has refused it. Another program may be at work in its
    /// directory.
    pub(crate) fn note_refused_file(&self, mounted: &Mounted, path: &NamespacePath) {
        let store_path = relative_to_mount(mounted, path);
        self.cache.changed(mounted.id, store_path, None, self.leader.now_ms());
        self.cache.forget_gaps_around(mounted.id, store_path);
    }

    /// The mount of a path, if that is a bucket and the state leaves the answer to it.
    fn bucket_deciding(&self, path: &NamespacePath, reliance: Reliance) -> Option<Arc<Mounted>> {
        if reliance == Reliance::Never || !self.leader.stores.has_remote() || !self.is_only_in_store(path) {
            return None;
        }
        let mounted = self.leader.stores.get(self.leader.state(|state| Some(state.mount_of(path)?.id))?)?;
        is_listed_object_store(&mounted).then_some(mounted)
    }

    fn cached(&self, mounted: &Mounted, path: &NamespacePath, reliance: Reliance) -> Option<Found> {
        let age_max = reliance.age_max(mounted);
        let now_ms = self.leader.now_ms();
        let found = self.cache.fresh(mounted.id, relative_to_mount(mounted, path), age_max, now_ms);
        found.or_else(|| listed_as_missing(&self.cache, mounted, path, age_max, now_ms).then_some(Found::Nothing))
    }

    fn may_list(&self, mounted: &Mounted, path: &NamespacePath) -> bool {
        let now_ms = self.leader.now_ms();
        self.cache.claim_listing(mounted.id, relative_to_mount(mounted, path), now_ms..now_ms + LISTING_INTERVAL_MS)
    }

    /// A failure is left to the stat that follows.
    async fn list_and_look_up(
        &self,
        mounted: &Arc<Mounted>,
        path: &NamespacePath,
        reliance: Reliance,
    ) -> Option<Found> {
        if !self.may_list(mounted, path) {
            return None;
        }
        Box::pin(page_around(self, mounted, path, Trust::Assumes)).await.ok()?;
        self.cached(mounted, path, reliance)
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
