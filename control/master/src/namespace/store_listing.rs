//! Lists a directory of an under-store page by page. Pages come from the metadata cache until the first miss; the rest
//! are fetched from the store and cached.

use std::sync::Arc;

use citius_understore::{Page, Pages};
use citius_wire::{Failure, NamespacePath, Status};
use futures::StreamExt;

use super::Resolver;
use super::resolve::{parse_store_path, relative_to_mount};
use crate::failure;
use crate::metadata_cache::{ListedPage, ListingStamp, SyncInterval, Tolerance, Trust, found_entries};
use crate::store_wait::StoreWait;
use crate::stores::table::Mounted;

pub(crate) struct StoreListing {
    mounted: Arc<Mounted>,
    path: NamespacePath,
    after: String,
    /// How old a cached page may be.
    tolerance: Tolerance,
    trust: Trust,
    /// The listing in the under-store, which starts at the first cache miss.
    request: Option<Request>,
    /// The number of names seen so far that Citius cannot represent.
    pub(crate) unnameable: u64,
}

struct Request {
    pages: Pages,
    at_ms: u64,
    /// When the listing began, which is needed to cache its pages. `None` in a folder that is always asked.
    stamp: Option<ListingStamp>,
}

impl StoreListing {
    pub(crate) fn new(
        mounted: &Arc<Mounted>,
        path: &NamespacePath,
        after: &str,
        tolerance: Tolerance,
        trust: Trust,
    ) -> Self {
        let mounted = Arc::clone(mounted);
        let path = path.clone();
        let after = after.to_owned();
        Self { mounted, path, after, tolerance, trust, request: None, unnameable: 0 }
    }

    /// The next page. It has no entries only at the end.
    pub(crate) async fn next(&mut self, resolver: &Resolver) -> Result<ListedPage, Failure> {
        let page = match self.cached_page(resolver).await {
            Some(page) => page,
            None => self.fetch_page(resolver).await?,
        };
        if let Some((last, _)) = page.entries.last() {
            self.after.clone_from(last);
        }
        Ok(page)
    }

    async fn cached_page(&mut self, resolver: &Resolver) -> Option<ListedPage> {
        let age_max = self.tolerance.age_max;
        if self.request.is_some() || age_max == SyncInterval::Zero {
            return None;
        }
        let directory = (self.mounted.id, relative_to_mount(&self.mounted, &self.path));
        let look_up = || {
            let now_ms = resolver.leader.now_ms();
            let is_listed =
                self.trust == Trust::Assumes || resolver.cache.is_listed_for_readers(directory, age_max, now_ms);
            is_listed.then(|| resolver.cache.page(directory, &self.after, age_max, now_ms))?
        };
        let page = match self.trust {
            Trust::Replaces if self.after.is_empty() => {
                resolver.first_cached_page(&self.mounted, &self.path, &self.tolerance, look_up).await?
            }
            _ => look_up()?,
        };
        if self.trust == Trust::Replaces && (self.after.is_empty() || !page.entries.is_empty()) {
            self.mounted.traffic()?.count_saved(1);
        }
        Some(page)
    }

    async fn fetch_page(&mut self, resolver: &Resolver) -> Result<ListedPage, Failure> {
        let cache = &resolver.cache;
        let (id, interval) = (&self.mounted.id, &self.mounted.interval.outside_scans());
        let directory = relative_to_mount(&self.mounted, &self.path);
        if self.request.is_none() {
            let at_ms = resolver.leader.now_ms();
            // Even if it is never served, a listing ends the cached entries of immutable files that are gone.
            let is_kept = *interval != SyncInterval::Zero || self.mounted.is_remote();
            let stamp = is_kept.then(|| cache.begin_listing(*id, directory, *interval, at_ms));
            let pages = self.mounted.store()?.list(&parse_store_path(&self.mounted, &self.path)?, &self.after);
            self.request = Some(Request { pages, at_ms, stamp });
        }
        let Request { pages, at_ms, stamp } = self.request.as_mut().expect("it was just set");
        let mut listed = Vec::new();
        let wait = (!self.mounted.is_scratch()).then(StoreWait::begin);
        while listed.is_empty()
            && let Some(page) = pages.next().await
        {
            let page = page.map_err(|error| failure::of_store("listing", &error, &self.path));
            if let (Some(stamp), Err(Failure { status: Status::NotFound | Status::NotADirectory, .. })) =
                (&*stamp, &page)
            {
                cache.keep_page(stamp, None, &[], (self.trust, *interval));
            }
            let Page { entries, refused } = page?;
            self.mounted.outage.note_answer();
            (listed, self.unnameable) = (entries, self.unnameable + refused.len() as u64);
        }
        drop(wait);
        let page = ListedPage { entries: found_entries(*id, directory, listed), at_ms: *at_ms };
        let after = (self.unnameable == 0).then_some(&*self.after);
        let keep = |stamp| cache.keep_page(stamp, after, &page.entries, (self.trust, *interval));
        let unexpected = stamp.as_ref().map(keep).unwrap_or_default();
        resolver.note_listed_entries(&self.mounted, directory, &page.entries, &unexpected);
        if !unexpected.is_empty() {
            // The listing has shown that some cached metadata was outdated, so make clients drop their cached copies
            // too. The caller may pass the listed names to other clients, which must not then open older versions.
            drop(resolver.leader.recall_for_path(&self.path).await);
        }
        Ok(page)
    }
}
