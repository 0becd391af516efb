//! Refreshes the cached metadata of busy directories in remote stores by listing them in the background, which saves a
//! stat per file.
//!
//! This costs one request per 1,000 files in each sync interval (the lifetime of cached metadata). The listing is
//! repeated while files of the directory are being opened, until `demand` calls the directory idle.

use std::sync::{Arc, Weak};
use std::time::Duration;

use citius_wire::{LIST_PAGE_ENTRIES_MAX, NamespacePath};
use tokio::sync::OwnedSemaphorePermit;

use super::Planner;
use crate::cache::ListedFor;
use crate::{AgeLimit, Source, StoreListing, SyncInterval, Tolerance, View};

/// How often the background listing of a directory checks whether waits have earned it another page.
const EARNING_INTERVAL_MS: u64 = 100;
/// How often the task that refreshes a directory's cached metadata checks, between listings, whether the directory is
/// still being read.
const IDLE_INTERVAL_MS: u64 = 10_000;

/// The progress of one background listing of a directory. The listing is repeated every `period_ms`.
struct Round {
    /// The running listing, or `None` after its last page.
    listing: Option<StoreListing>,
    entries: usize,
    period_ms: u64,
    next_ms: u64,
    /// This directory's share of the limit [`Planner::entries`]: one permit for each entry that its previous
    /// listing found. `None` during the first listing.
    share: Option<OwnedSemaphorePermit>,
}

impl View {
    /// Counts a stat in the store that a listing of the parent directory would have saved.
    pub(crate) fn note_wait_for_name(&self, source: &Source, path: &NamespacePath, asker: &Tolerance) {
        if source.is_worth_listing()
            && let (Some(directory), Some(name)) = (path.parent(), path.name())
            && !source.immutable.matches(name)
            && self.planner.walks.lock().on_wait_for_name(directory.as_str(), asker)
        {
            self.runtime.spawn(revalidate(Weak::clone(&self.weak), directory, *asker));
        }
    }

    /// Lists the page around `path` for the changes that follow, unless many pages are on their way.
    pub(crate) fn list_in_background(&self, source: &Arc<Source>, path: &NamespacePath) {
        let (view, source, path) = (self.shared(), Arc::clone(source), path.clone());
        self.runtime.spawn(async move {
            let Ok(_turn) = view.planner.pages.try_acquire() else { return };
            drop(view.list_around(&source, &path, ListedFor::Change).await);
        });
    }

    /// Lists the top directory of a tree and one subdirectory, which tell the tree's size. A program that has its own list of
    /// files lists neither.
    pub(super) fn list_top_in_background(&self, source: &Arc<Source>, top: NamespacePath, pages: u32) {
        let (view, source) = (self.shared(), Arc::clone(source));
        self.runtime.spawn(async move {
            let _turn = view.planner.pages.try_acquire().ok()?;
            let uncached = view.tolerance(&source, AgeLimit::Zero);
            let mut listing = StoreListing::new(&source, &top, "", uncached, ListedFor::Reader);
            let mut sample: Option<String> = None;
            // The empty page that ends a listing usually costs no request.
            for _ in 0..=pages {
                let entries = listing.next(&view).await.ok()?.entries;
                if entries.is_empty() {
                    return view.list_page(&source, &top.join(&sample?).ok()?, "", ListedFor::Reader).await.ok();
                }
                sample = sample.or_else(|| Some(entries.into_iter().find(|(_, found)| found.file().is_none())?.0));
            }
            None
        });
    }

    /// A round may begin with the pages of a recent listing, unless `must_ask`.
    fn begin_round(&self, directory: &NamespacePath, must_ask: bool) -> Option<Round> {
        let source = self.host.source_of(directory)?;
        let interval_ms = source.is_worth_listing().then_some(source.interval.as_ms())?;
        let age_max = if must_ask { SyncInterval::Zero } else { SyncInterval::Millis(interval_ms / 2) };
        let tolerance = Tolerance::of_interval(age_max, self.host.now_ms());
        let listing = StoreListing::new(&source, directory, "", tolerance, ListedFor::Refresh);
        let period_ms = interval_ms / 5 * 4;
        Some(Round { listing: Some(listing), entries: 0, period_ms, next_ms: u64::MAX, share: None })
    }

    /// Runs one step of a directory's background listing, and returns how long to pause afterwards. `None` ends the
    /// task, and readers fall back to individual stats.
    async fn revalidation_step(&self, directory: &NamespacePath, task_ms: u64, round: &mut Round) -> Option<u64> {
        let Planner { walks, pages, entries, .. } = &self.planner;
        let now_ms = self.host.now_ms();
        let pages_max = walks.lock().pages_earned(directory.as_str(), task_ms, now_ms)?;
        self.host.source_of(directory)?;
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
        if self.host.now_ms() >= now_ms.saturating_add(round.period_ms) {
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
async fn revalidate(view: Weak<View>, directory: NamespacePath, asker: Tolerance) {
    let task_ms = asker.now_ms;
    let mut round = view.upgrade().and_then(|view| view.begin_round(&directory, asker.has_own_limit));
    while let Some(view) = view.upgrade() {
        let step = async { view.revalidation_step(&directory, task_ms, round.as_mut()?).await };
        let Some(pause_ms) = step.await else {
            return view.planner.walks.lock().on_task_end(directory.as_str(), task_ms);
        };
        drop(view);
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
    }
}
