//! Refreshes the cached metadata of busy directories in remote stores by listing them in the background, which saves a
//! stat per file.
//!
//! This costs one request per 1,000 files in each sync interval (the lifetime of cached metadata). The listing is
//! repeated while files of the directory are being opened, until `demand` calls the directory idle.

use std::sync::{Arc, Weak};
use std::time::Duration;

use citius_wire::{Failure, LIST_PAGE_ENTRIES_MAX, NamespacePath};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Resolver;
use super::resolve::relative_to_mount;
use super::store_listing::StoreListing;
use crate::metadata_cache::{BYTES_PER_NAME, SyncInterval, Tolerance, Trust};
use crate::stores::table::Mounted;

/// Limit for background listing requests in flight, so that they do not slow down the requests that programs wait for.
const PAGES_IN_FLIGHT_MAX: usize = 8;
/// Directories are listed in the background only if cached metadata stays valid for at least this long. Otherwise a
/// listing would expire before it has saved enough stats to be worth its cost.
const SYNC_INTERVAL_MS_MIN: u64 = 1_000;
/// How often the background listing of a directory checks whether waits have earned it another page.
const EARNING_INTERVAL_MS: u64 = 100;
/// How often the task that refreshes a directory's cached metadata checks, between listings, whether the directory is
/// still being read.
const IDLE_INTERVAL_MS: u64 = 10_000;

pub(super) struct Revalidations {
    pub(super) pages: Semaphore,
    /// Limits the total number of directory entries that background listings keep fresh. More would only push each
    /// other out of the cache.
    entries: Arc<Semaphore>,
}

impl Revalidations {
    pub(super) fn new(cache_bytes_max: usize) -> Self {
        Self {
            pages: Semaphore::new(PAGES_IN_FLIGHT_MAX),
            entries: Arc::new(Semaphore::new((cache_bytes_max / BYTES_PER_NAME / 2).min(Semaphore::MAX_PERMITS))),
        }
    }
}

/// The progress of one background listing of a directory. The listing is repeated every `period_ms`.
struct Round {
    /// The running listing, or `None` after its last page.
    listing: Option<StoreListing>,
    entries: usize,
    period_ms: u64,
    next_ms: u64,
    /// This directory's share of the limit [`Revalidations::entries`]: one permit for each entry that its previous
    /// listing found. `None` during the first listing.
    share: Option<OwnedSemaphorePermit>,
}

pub(super) fn is_worth_listing(mounted: &Mounted) -> bool {
    mounted.interval.as_ms() >= SYNC_INTERVAL_MS_MIN && mounted.is_remote()
}

pub(crate) fn is_listed_object_store(mounted: &Mounted) -> bool {
    is_worth_listing(mounted) && mounted.open().is_some_and(|store| !store.capabilities().real_directories)
}

/// Lists and caches the page of the parent directory that would contain `path`.
pub(super) async fn page_around(
    resolver: &Resolver,
    mounted: &Arc<Mounted>,
    path: &NamespacePath,
    trust: Trust,
) -> Result<(), Failure> {
    let Some(directory) = path.parent() else { return Ok(()) };
    let after = resolver.cache.name_before(mounted.id, relative_to_mount(mounted, path));
    let uncached = Tolerance::of_mount(SyncInterval::Zero, resolver.leader.now_ms());
    let mut listing = StoreListing::new(mounted, &directory, &after, uncached, trust);
    // A page that is not full is normally the last one. Read once more, which then costs no request, so that the cache
    // learns where the directory ends.
    if (1..LIST_PAGE_ENTRIES_MAX).contains(&listing.next(resolver).await?.entries.len()) {
        listing.next(resolver).await?;
    }
    Ok(())
}

impl Resolver {
    /// Counts a stat in the store that a listing of the parent directory would have saved.
    pub(super) fn note_wait_for_name(&self, mounted: &Mounted, path: &NamespacePath, asker: &Tolerance) {
        if is_worth_listing(mounted)
            && let (Some(directory), Some(name)) = (path.parent(), path.name())
            && !mounted.immutable.matches(name)
            && self.walks.lock().on_wait_for_name(directory.as_str(), asker)
        {
            self.leader.runtime.spawn(revalidate(Weak::clone(&self.weak), directory, *asker));
        }
    }

    /// A round may begin with the pages of a recent listing, unless `must_ask`.
    fn begin_round(&self, directory: &NamespacePath, must_ask: bool) -> Option<Round> {
        let mounted = self.leader.stores.get(self.leader.state(|state| Some(state.mount_of(directory)?.id))?)?;
        let interval_ms = is_worth_listing(&mounted).then_some(mounted.interval.as_ms())?;
        let age_max = if must_ask { SyncInterval::Zero } else { SyncInterval::Millis(interval_ms / 2) };
        let tolerance = Tolerance::of_mount(age_max, self.leader.now_ms());
        let listing = StoreListing::new(&mounted, directory, "", tolerance, Trust::Confirms);
        let period_ms = interval_ms / 5 * 4;
        Some(Round { listing: Some(listing), entries: 0, period_ms, next_ms: u64::MAX, share: None })
    }

    /// Runs one step of a directory's background listing, and returns how long to pause afterwards. `None` ends the
    /// task, and readers fall back to individual stats.
    async fn revalidation_step(&self, directory: &NamespacePath, task_ms: u64, round: &mut Round) -> Option<u64> {
        let Revalidations { pages, entries } = &self.revalidations;
        let now_ms = self.leader.now_ms();
        let pages_max =
            self.walks.lock().pages_earned(directory.as_str(), task_ms, now_ms).filter(|_| !self.leader.has_ended())?;
        if now_ms >= round.next_ms {
            round.share.take();
            let share = Arc::clone(entries).try_acquire_many_owned(round.entries as u32).ok()?;
            *round = Round { share: Some(share), ..self.begin_round(directory, false)? };
        }
        let Some(listing) = &mut round.listing else { return Some(IDLE_INTERVAL_MS.min(round.next_ms - now_ms)) };
        if round.entries >= pages_max * LIST_PAGE_ENTRIES_MAX {
            return Some(EARNING_INTERVAL_MS);
        }
        let _turn = pages.acquire().await;
        let page = listing.next(self).await.ok()?;
        if self.leader.now_ms() >= now_ms.saturating_add(round.period_ms) {
            // Stop if listing one page takes a whole refresh period, because the task would otherwise list without
            // pause.
            return None;
        }
        round.entries += page.entries.len();
        round.next_ms = round.next_ms.min(page.at_ms.saturating_add(round.period_ms));
        round.listing.take_if(|_| page.entries.is_empty());
        Some(0)
    }
}

/// Keeps the metadata of a directory fresh while it is in use.
async fn revalidate(resolver: Weak<Resolver>, directory: NamespacePath, asker: Tolerance) {
    let task_ms = asker.now_ms;
    let mut round = resolver.upgrade().and_then(|resolver| resolver.begin_round(&directory, asker.has_own_limit()));
    while let Some(resolver) = resolver.upgrade() {
        let step = async { resolver.revalidation_step(&directory, task_ms, round.as_mut()?).await };
        let Some(pause_ms) = step.await else {
            return resolver.walks.lock().on_task_end(directory.as_str(), task_ms);
        };
        drop(resolver);
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
    }
}
