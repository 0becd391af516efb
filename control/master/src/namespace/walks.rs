//! Lists many directories of an object store with one request, once a program has begun to walk a tree.
//!
//! Nothing runs in the background: a listing that misses the cache fetches the next page. A walk costs one request per
//! 1,000 objects. A few requests are wasted if the directories are large or the program skips most of them.
//!
//! Two other modules also list ahead of requests, for different access patterns. This one lists a whole tree for a
//! program that lists its directories. `revalidation` lists one directory again and again for programs that only open
//! its files. `staging` lists the directory of a job for tasks that create names in it.

use std::ops::Range;
use std::sync::Arc;

use citius_understore::TreePages;
use citius_wire::NamespacePath;
use futures::StreamExt;
use futures::future::join_all;
use parking_lot::Mutex;

use super::Resolver;
use super::resolve::parse_store_path;
use super::revalidation::is_worth_listing;
use crate::metadata_cache::{ListedPage, ListingStamp, WalkStep, Walks, found_entries};
use crate::stores::table::Mounted;

/// How long a tree walk may keep fetching pages from one recursive listing. Half of the mount's sync interval applies
/// if that is shorter. Every page is cached with the listing's start time, so later pages would expire too soon.
const WALK_MS_MAX: u64 = 15_000;

pub(super) type SharedWalks = Mutex<Walks<Arc<tokio::sync::Mutex<TreeListing>>>>;

#[derive(Default)]
pub(super) enum TreeListing {
    #[default]
    New,
    Running(Arc<Mounted>, ListingStamp, TreePages),
    Ended,
}

/// The time during which a tree walk that begins now may fetch pages.
fn period_ms(mounted: &Mounted, now_ms: u64) -> Range<u64> {
    now_ms..now_ms + WALK_MS_MAX.min(mounted.interval.as_ms() / 2)
}

impl Resolver {
    /// Notes that a client is about to list all directories below `top`. Costs no request until one of them misses the
    /// cache.
    pub(super) fn expect_walk(&self, mounted: &Mounted, top: &NamespacePath) {
        self.walks.lock().on_announced(top.as_str().trim_end_matches('/'), period_ms(mounted, self.leader.now_ms()));
    }

    /// Returns the first page of a directory from `cached_page`. On a miss during a tree walk, it fetches the walk's
    /// next pages and tries again.
    pub(super) async fn first_cached_page(
        &self,
        mounted: &Arc<Mounted>,
        directory: &NamespacePath,
        cached_page: impl Fn() -> Option<ListedPage>,
    ) -> Option<ListedPage> {
        let walks = &self.walks;
        let now_ms = self.leader.now_ms();
        let mut page = cached_page();
        if page.is_none() && is_worth_listing(mounted) && *directory != mounted.path {
            let size = |top: &str| {
                let top = NamespacePath::parse(if top.is_empty() { "/" } else { top }).ok()?;
                self.cache.tree_pages((mounted.id, top.relative_to(&mounted.path)?), mounted.interval, now_ms)
            };
            let WalkStep { top, first, listing, pages_max } =
                walks.lock().on_miss(directory.as_str(), period_ms(mounted, now_ms), size)?;
            // Give up if the walk began in a mount above this one, because a listing covers only one mount.
            let first = NamespacePath::parse(&first).ok().filter(|first| first.is_under(&mounted.path))?;
            let mut listing = listing.lock().await;
            page = cached_page();
            for _ in 0..pages_max {
                if page.is_some() || !walks.lock().take_page(top) {
                    break;
                }
                self.list_next_page(&mut listing, mounted, &first).await?;
                page = cached_page();
            }
        }
        page.inspect(|_| walks.lock().on_hit(directory.as_str()))
    }

    /// Fetches and caches the next page of a tree listing. A failure or a cancellation ends the listing, and each
    /// directory is then listed on its own.
    async fn list_next_page(
        &self,
        listing: &mut TreeListing,
        mounted: &Arc<Mounted>,
        first: &NamespacePath,
    ) -> Option<()> {
        let cache = &self.cache;
        let (mounted, stamp, mut pages) = match std::mem::replace(listing, TreeListing::Ended) {
            TreeListing::New => {
                let first = parse_store_path(mounted, first).ok()?;
                let pages = mounted.open()?.list_trees_from(&first)?;
                let stamp = cache.begin_tree(mounted.id, first.parent()?.as_str(), self.leader.now_ms());
                (Arc::clone(mounted), stamp, pages)
            }
            TreeListing::Running(mounted, stamp, pages) => (mounted, stamp, pages),
            TreeListing::Ended => return None,
        };
        let Some(Ok(directories)) = pages.next().await else {
            cache.end_tree(&stamp);
            return None;
        };
        let mut replaced = Vec::new();
        for (path, entries) in directories {
            let entries = found_entries(mounted.id, path.as_str(), entries);
            if cache.keep_directory(&stamp, path.as_str(), &entries, mounted.interval) {
                replaced.extend(mounted.namespace_path(path.as_str()));
            }
        }
        drop(join_all(replaced.iter().map(|path| self.leader.recall_for_path(path))).await);
        *listing = TreeListing::Running(mounted, stamp, pages);
        Some(())
    }
}
