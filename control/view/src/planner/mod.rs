//! Lists ahead of the programs that have waited for the store, so that one page of a listing saves them many requests.
//!
//! | file | content |
//! |---|---|
//! | `demand/` | decides which trees and directories have earned a listing; it does no I/O |
//! | `trees` | lists many directories with one request, while a reader waits |
//! | `refresh` | lists single directories in the background |

mod demand;
mod refresh;
mod trees;

use std::sync::Arc;

use citius_wire::{MountId, NamespacePath};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::{BYTES_PER_NAME, Since, Source, Tolerance, View};
use demand::{TreeSize, Walks};
use trees::SharedListing;

/// Limit for background listing requests in flight, so that they do not slow down the requests that programs wait for.
const PAGES_IN_FLIGHT_MAX: usize = 8;
/// The most stats that ask the store instead of waiting for a long listing. Programs with more at once would send more
/// requests than the listing saves.
const STATS_BESIDE_LISTINGS_MAX: usize = 16;

pub(crate) struct Planner {
    walks: Mutex<Walks<SharedListing>>,
    pages: Semaphore,
    stats_beside_listings: Semaphore,
    /// Limits the total number of directory entries that background listings keep fresh. More would only push each
    /// other out of the cache.
    entries: Arc<Semaphore>,
}

impl Planner {
    pub(crate) fn new(cache_bytes_max: usize) -> Self {
        Self {
            walks: Mutex::default(),
            pages: Semaphore::new(PAGES_IN_FLIGHT_MAX),
            stats_beside_listings: Semaphore::new(STATS_BESIDE_LISTINGS_MAX),
            entries: Arc::new(Semaphore::new((cache_bytes_max / BYTES_PER_NAME / 2).min(Semaphore::MAX_PERMITS))),
        }
    }
}

impl View {
    /// Notes that a file was opened, which pays for the listings around it.
    pub fn note_open(&self, source: &Arc<Source>, path: &NamespacePath, asker: &Tolerance) {
        if let Some(directory) = path.parent_str().filter(|_| source.is_remote() && asker.since != Since::NEVER) {
            let step = self.planner.walks.lock().on_open(directory, asker);
            step.into_iter().for_each(|step| self.list_tree_in_background(source, step));
        }
    }

    /// Notes that a name is about to be created. Otherwise the lookups before creates would have a directory listed that is
    /// only written to.
    pub fn note_create(&self, path: &NamespacePath) {
        path.parent_str().inspect(|directory| self.planner.walks.lock().on_create(directory));
    }

    /// Counts a request to the store that a listing of `directory` would have saved. The program has either asked for that
    /// listing, or for a name there.
    pub(crate) fn note_wait(
        &self,
        source: &Arc<Source>,
        directory: &NamespacePath,
        asker: &Tolerance,
        is_listing: bool,
    ) {
        let path_of = |top: &str| NamespacePath::parse(if top.is_empty() { "/" } else { top }).ok();
        let size = |top: &str| {
            let top = path_of(top)?;
            let top = (source.id, top.relative_to(&source.path)?);
            let is_walked = is_listing && self.cache.is_listed_for_readers(top, asker.since);
            Some(TreeSize { pages: self.cache.tree_pages(top, asker.since)?, is_walked })
        };
        if !source.is_worth_listing() {
            return;
        }
        let unsized_tree = self.planner.walks.lock().on_wait((source.path.as_str(), directory.as_str()), asker, size);
        // A listing that has lost a race with an older answer is known to its end, but tells no size.
        let is_listed = |top: (MountId, &str)| {
            self.cache.listed_names(top, Since::EVER).and(self.cache.page(top, "", Since::EVER)).is_some()
        };
        if let Some((top, pages)) = unsized_tree
            && let Some(top) = path_of(top)
            && !is_listed((source.id, source.relative(&top)))
        {
            self.list_top_in_background(source, top, pages);
        }
    }
}
