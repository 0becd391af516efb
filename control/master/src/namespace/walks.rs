//! Lists many directories of an object store with one request, once programs have waited for several in one tree.
//!
//! Nothing runs in the background: a listing or stat that misses the cache fetches the next page. A walk costs one request per
//! 1,000 objects. A few requests are wasted if the directories are large or the program skips most of them.
//!
//! The same waits decide when `revalidation` lists one directory again and again, for programs that only open its files.
//! `staging` lists the directory of a job for tasks that create names in it.

use std::sync::Arc;
use std::time::Duration;

use citius_understore::TreePages;
use citius_wire::NamespacePath;
use futures::StreamExt;
use futures::future::join_all;
use parking_lot::Mutex;

use super::Resolver;
use super::resolve::{parse_store_path, relative_to_mount};
use super::revalidation::{is_listed_object_store, is_worth_listing, page_around};
use crate::metadata_cache::{ListedPage, ListingStamp, SyncInterval, Tolerance, Trust, WalkStep, Walks, found_entries};
use crate::store_wait::StoreWait;
use crate::stores::table::Mounted;

/// A request that waits for the pages that another one fetches goes on by itself if none has arrived for this long.
const PAGE_TIMEOUT: Duration = Duration::from_secs(1);

type SharedListing = Arc<tokio::sync::Mutex<TreeListing>>;
pub(super) type SharedWalks = Mutex<Walks<SharedListing>>;

#[derive(Default)]
pub(super) enum TreeListing {
    #[default]
    New,
    Running(Arc<Mounted>, ListingStamp, TreePages),
    Ended,
}

impl Resolver {
    /// Notes that a client is about to list all directories below `top`, from the name `first` on. Costs no request until
    /// one of them misses the cache.
    pub(super) fn expect_walk(&self, top: &NamespacePath, first: &str, asker: &Tolerance) {
        self.walks.lock().on_announced((top.as_str().trim_end_matches('/'), first), asker);
    }

    /// Returns the first page of a directory from `cached_page`. A miss counts as a wait, and may make it list a tree.
    pub(super) async fn first_cached_page(
        &self,
        mounted: &Arc<Mounted>,
        directory: &NamespacePath,
        asker: &Tolerance,
        cached_page: impl Fn() -> Option<ListedPage>,
    ) -> Option<ListedPage> {
        let mut page = cached_page();
        if page.is_none() {
            let step = self.walk_around(mounted, directory, asker).or_else(|| {
                self.note_wait(mounted, directory, asker);
                self.walk_around(mounted, directory, asker)
            });
            page = self.list_until(mounted, step?, cached_page).await;
        }
        page.inspect(|_| self.walks.lock().on_hit(directory.as_str()))
    }

    /// Before a stat, lists the tree around the path if that has credit. Otherwise lists its directory if the last name
    /// there was missing, because a program that searches goes on, and each such stat is a listing anyway.
    pub(super) async fn list_before_stat(&self, mounted: &Arc<Mounted>, path: &NamespacePath, asker: &Tolerance) {
        let is_listed = || self.is_read_beside(mounted, path, asker.age_max).then_some(());
        let Some(directory) = path.parent().filter(|_| is_listed().is_none() && *path != mounted.path) else { return };
        if let Some(step) = self.walk_around(mounted, &directory, asker)
            && self.list_until(mounted, step, is_listed).await.is_some()
        {
            return;
        }
        let store_path = relative_to_mount(mounted, path);
        if is_listed_object_store(mounted)
            && asker.trusts_missing
            && !self.cache.has_found_file_beside(mounted.id, store_path)
            && self.cache.listed_around_ms(mounted.id, store_path).is_none()
            && self.may_list(mounted, path)
            && page_around(self, mounted, path, Trust::Replaces).await.is_ok()
        {
            self.note_wait(mounted, &directory, asker);
        }
    }

    /// Counts a request to the store that a listing of `directory` would have saved.
    pub(super) fn note_wait(&self, mounted: &Mounted, directory: &NamespacePath, asker: &Tolerance) {
        let size = |top: &str| {
            let top = NamespacePath::parse(if top.is_empty() { "/" } else { top }).ok()?;
            self.cache.tree_pages((mounted.id, top.relative_to(&mounted.path)?), asker.age_max, asker.now_ms)
        };
        if is_worth_listing(mounted) {
            self.walks.lock().on_wait((mounted.path.as_str(), directory.as_str()), asker, size);
        }
    }

    fn walk_around<'a>(
        &self,
        mounted: &Mounted,
        directory: &'a NamespacePath,
        asker: &Tolerance,
    ) -> Option<WalkStep<'a, SharedListing>> {
        let may_walk = is_worth_listing(mounted) && asker.age_max != SyncInterval::Zero && *directory != mounted.path;
        may_walk.then(|| self.walks.lock().step(directory.as_str(), asker))?
    }

    /// Continues a recursive listing until `look_up` finds something in the cache, or the tree has no credit left.
    async fn list_until<T>(
        &self,
        mounted: &Arc<Mounted>,
        WalkStep { top, first, listing, pages_max }: WalkStep<'_, SharedListing>,
        look_up: impl Fn() -> Option<T>,
    ) -> Option<T> {
        // Give up if the walk began in a mount above this one, because a listing covers only one mount.
        let first = NamespacePath::parse(&first).ok().filter(|first| first.is_under(&mounted.path))?;
        let _wait = StoreWait::begin();
        let mut listing = loop {
            let pages = self.walks.lock().pages(top);
            match tokio::time::timeout(PAGE_TIMEOUT, listing.lock()).await {
                Ok(listing) => break listing,
                Err(_) if self.walks.lock().end_if_stalled(top, pages) => return look_up(),
                Err(_) => {}
            }
        };
        for _ in 0..pages_max {
            let found = look_up();
            if found.is_some() || !self.walks.lock().take_page(top) {
                return found;
            }
            self.list_next_page(&mut listing, mounted, &first).await?;
            self.walks.lock().on_page(top);
        }
        look_up()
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
        mounted.outage.note_answer();
        let mut replaced = Vec::new();
        for (path, entries) in directories {
            let entries = found_entries(mounted.id, path.as_str(), entries);
            if cache.keep_directory(&stamp, path.as_str(), &entries, mounted.interval.outside_scans()) {
                replaced.extend(mounted.namespace_path(path.as_str()));
            }
        }
        drop(join_all(replaced.iter().map(|path| self.leader.recall_for_path(path))).await);
        *listing = TreeListing::Running(mounted, stamp, pages);
        Some(())
    }
}
