//! Lists many directories of an object store with one request, once programs have waited for several in one tree.
//!
//! A listing or stat that misses the cache fetches the next page. The first page of an announced walk is fetched in the
//! background, and so is a tree that a scan keeps using. A walk costs one request per 1,000 objects. A few requests are
//! wasted if the directories are large or the program skips most of them.

use std::sync::Arc;
use std::time::Duration;

use citius_understore::TreePages;
use citius_wire::NamespacePath;
use futures::StreamExt;
use futures::future::join_all;
use tokio::sync::SemaphorePermit;

use super::demand::WalkStep;
use crate::cache::{ListedFor, found_entries};
use crate::{ListedPage, ListingStamp, Since, Source, StoreWait, Tolerance, View};

/// A request that waits for the pages that another one fetches goes on by itself if none has arrived for this long.
const PAGE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) type SharedListing = Arc<tokio::sync::Mutex<TreeListing>>;

#[derive(Default)]
pub(super) enum TreeListing {
    #[default]
    New,
    Running(Arc<Source>, ListingStamp, TreePages),
    Ended,
}

impl View {
    /// Notes that a client is about to list `top` and all directories below it, from the name `first` on. If it has to wait
    /// for `top`, which may have subdirectories, the first page of those is requested at the same time.
    pub fn expect_walk(&self, source: &Arc<Source>, top: &NamespacePath, first: &str, asker: Tolerance) {
        let directory = (source.id, source.relative(top));
        let is_flat = |page: ListedPage| page.entries.iter().all(|(_, found)| found.file().is_some());
        let is_early = first.is_empty()
            && !self.cache.is_listed_for_readers(directory, asker.since)
            && !self.cache.page(directory, "", Since::EVER).is_some_and(is_flat);
        let top = top.as_str().trim_end_matches('/');
        let mut walks = self.planner.walks.lock();
        walks.on_announced((top, first), &asker);
        if is_early
            && source.is_worth_listing()
            && walks.pages(top) == Some(0)
            && let Some(step) = walks.step(&format!("{top}/"), &asker).filter(|step| step.top == top)
        {
            self.list_tree_in_background(source, WalkStep { pages_max: 1, ..step });
        }
    }

    pub(super) fn list_tree_in_background(&self, source: &Arc<Source>, step: WalkStep<'_, SharedListing>) {
        let WalkStep { top, first, listing, pages_max, is_long } = step;
        let (view, source, top) = (self.shared(), Arc::clone(source), top.to_owned());
        self.runtime.spawn(async move {
            let has_all = || view.planner.walks.lock().pages(&top).filter(|pages| *pages as usize >= pages_max);
            view.list_until(&source, WalkStep { top: &top, first, listing, pages_max, is_long }, has_all).await
        });
    }

    /// Returns the first page of a directory from `cached_page`. A miss counts as a wait, and may make it list a tree.
    pub(crate) async fn first_cached_page(
        &self,
        source: &Arc<Source>,
        directory: &NamespacePath,
        asker: &Tolerance,
        cached_page: impl Fn() -> Option<ListedPage>,
    ) -> Option<ListedPage> {
        let mut page = cached_page();
        if page.is_none() {
            let step = self.walk_around(source, directory, asker).or_else(|| {
                self.note_wait(source, directory, asker, true);
                self.walk_around(source, directory, asker)
            });
            page = self.list_until(source, step?, cached_page).await;
        }
        page.inspect(|_| {
            let step = self.planner.walks.lock().on_hit(directory.as_str(), asker);
            step.into_iter().for_each(|step| self.list_tree_in_background(source, step));
        })
    }

    /// Before a stat, lists the tree around the path if that has credit. Otherwise lists its directory if the last name
    /// there was missing, because a program that searches goes on, and each such stat is a listing anyway.
    ///
    /// A few stats do not wait for a long listing, but ask the store while it goes on. They hold the returned permit.
    pub(crate) async fn list_before_stat(
        &self,
        source: &Arc<Source>,
        path: &NamespacePath,
        asker: &Tolerance,
    ) -> Option<SemaphorePermit<'_>> {
        let is_listed = || self.is_read_beside(source, path, asker.since).then_some(());
        let directory = path.parent().filter(|_| is_listed().is_none() && *path != source.path)?;
        let mut permit = None;
        if let Some(step) = self.walk_around(source, &directory, asker) {
            permit = step.is_long.then(|| self.planner.stats_beside_listings.try_acquire().ok()).flatten();
            if permit.is_some() {
                let listed = self.planner.walks.lock().pages(step.top).unwrap_or(0) as usize;
                self.list_tree_in_background(source, WalkStep { pages_max: listed + step.pages_max, ..step });
            } else if self.list_until(source, step, is_listed).await.is_some() {
                return None;
            }
        }
        let store_path = source.relative(path);
        if source.is_listed_object_store()
            && asker.trusts_missing
            && !self.cache.has_found_file_beside(source.id, store_path)
            && self.cache.listed_around_ms(source.id, store_path).is_none()
            && self.may_list(source, path)
            && self.list_around(source, path, ListedFor::Reader).await.is_ok()
        {
            self.note_wait(source, &directory, asker, false);
        }
        permit
    }

    fn walk_around<'a>(
        &self,
        source: &Source,
        directory: &'a NamespacePath,
        asker: &Tolerance,
    ) -> Option<WalkStep<'a, SharedListing>> {
        let may_walk = source.is_worth_listing() && asker.since != Since::NEVER && *directory != source.path;
        may_walk.then(|| self.planner.walks.lock().step(directory.as_str(), asker))?
    }

    /// Continues a recursive listing until `look_up` finds something in the cache, or the tree has no credit left.
    async fn list_until<T>(
        &self,
        source: &Arc<Source>,
        WalkStep { top, first, listing, pages_max, .. }: WalkStep<'_, SharedListing>,
        look_up: impl Fn() -> Option<T>,
    ) -> Option<T> {
        // Give up if the walk began in a mount above this one, because a listing covers only one mount.
        let first = NamespacePath::parse(&first).ok().filter(|first| first.is_under(&source.path))?;
        let _wait = StoreWait::begin();
        let mut listing = loop {
            let pages = self.planner.walks.lock().pages(top);
            match tokio::time::timeout(PAGE_TIMEOUT, listing.lock()).await {
                Ok(listing) => break listing,
                Err(_) if self.planner.walks.lock().end_if_stalled(top, pages) => return look_up(),
                Err(_) => {}
            }
        };
        for _ in 0..pages_max {
            let found = look_up();
            if found.is_some() || !self.planner.walks.lock().take_page(top, self.host.now_ms()) {
                return found;
            }
            self.list_next_page(&mut listing, source, &first).await?;
            self.planner.walks.lock().on_page(top);
        }
        look_up()
    }

    /// Fetches and caches the next page of a tree listing. A failure or a cancellation ends the listing, and each
    /// directory is then listed on its own.
    async fn list_next_page(
        &self,
        listing: &mut TreeListing,
        source: &Arc<Source>,
        first: &NamespacePath,
    ) -> Option<()> {
        let cache = &self.cache;
        let (source, stamp, mut pages) = match std::mem::replace(listing, TreeListing::Ended) {
            TreeListing::New => {
                let first = source.store_path(first).ok()?;
                let pages = source.open()?.list_trees_from(&first)?;
                let stamp = cache.begin_tree(
                    source.id,
                    first.parent()?.as_str(),
                    source.interval.outside_scans(),
                    self.host.now_ms(),
                );
                (Arc::clone(source), stamp, pages)
            }
            TreeListing::Running(source, stamp, pages) => (source, stamp, pages),
            TreeListing::Ended => return None,
        };
        let Some(Ok(directories)) = pages.next().await else {
            cache.end_tree(&stamp);
            return None;
        };
        source.outage.note_answer();
        let mut replaced = Vec::new();
        for (path, entries) in directories {
            let entries = found_entries(source.id, path.as_str(), entries);
            if cache.keep_directory(&stamp, path.as_str(), &entries) {
                replaced.extend(source.namespace_path(path.as_str()));
            }
        }
        join_all(replaced.iter().map(|path| self.host.recall(path))).await;
        *listing = TreeListing::Running(source, stamp, pages);
        Some(())
    }
}
