//! Lists a directory of an under-store page by page. Pages come from the metadata cache until the first miss; the rest
//! are fetched from the store and cached.

use std::sync::Arc;

use citius_understore::{Page, Pages};
use citius_wire::{Failure, NamespacePath, Status};
use futures::StreamExt;

use crate::cache::{ListedFor, found_entries};
use crate::lookup::Question;
use crate::stale::since_while_away;
use crate::{
    Found, ListedPage, ListingStamp, Since, Source, StoreWait, SyncInterval, Tolerance, View, failure_of_store,
};

/// A position in the listing of a directory.
pub struct StoreListing {
    source: Arc<Source>,
    path: NamespacePath,
    after: String,
    /// How old a cached page may be.
    tolerance: Tolerance,
    purpose: ListedFor,
    /// The listing in the under-store, which starts at the first cache miss.
    request: Option<Request>,
    /// The number of names seen so far that Citius cannot represent.
    pub unnameable: u64,
}

struct Request {
    pages: Pages,
    at_ms: u64,
    /// For caching that the directory is missing.
    question: Question,
    /// When the listing began, which is needed to cache its pages. `None` in a folder that is always asked.
    stamp: Option<ListingStamp>,
}

impl View {
    /// Begins to list a directory for a reader, after the name `after`. Returns the listing and its first page.
    ///
    /// # Errors
    /// The store's, unless it is away and an expired listing will do.
    pub async fn list(
        &self,
        source: &Arc<Source>,
        path: &NamespacePath,
        after: &str,
        tolerance: Tolerance,
    ) -> Result<(StoreListing, ListedPage), Failure> {
        let begin = |since| {
            let view = self.shared();
            let mut listing =
                StoreListing::new(source, path, after, Tolerance { since, ..tolerance }, ListedFor::Reader);
            async move { listing.next(&view).await.map(|page| (listing, page)) }
        };
        let was_listed = |since| self.cache.is_listed_for_readers((source.id, source.relative(path)), since);
        let has_expired =
            |stale: &Since| tolerance.since != Since::NEVER && was_listed(*stale) && !was_listed(tolerance.since);
        let Some(stale) = since_while_away(source, &tolerance).filter(has_expired) else {
            return begin(tolerance.since).await;
        };
        match self.ask_unless_away(source, path, begin(tolerance.since)).await {
            Some(answer) => answer,
            None => begin(stale).await,
        }
    }
}

impl StoreListing {
    pub(crate) fn new(
        source: &Arc<Source>,
        path: &NamespacePath,
        after: &str,
        tolerance: Tolerance,
        purpose: ListedFor,
    ) -> Self {
        let source = Arc::clone(source);
        let path = path.clone();
        let after = after.to_owned();
        Self { source, path, after, tolerance, purpose, request: None, unnameable: 0 }
    }

    /// The next page. It has no entries only at the end.
    ///
    /// # Errors
    /// The store's.
    pub async fn next(&mut self, view: &View) -> Result<ListedPage, Failure> {
        let page = match self.cached_page(view).await {
            Some(page) => page,
            None => self.fetch_page(view).await?,
        };
        if let Some((last, _)) = page.entries.last() {
            self.after.clone_from(last);
        }
        Ok(page)
    }

    async fn cached_page(&mut self, view: &View) -> Option<ListedPage> {
        let since = self.tolerance.since;
        if self.request.is_some() || since == Since::NEVER {
            return None;
        }
        let directory = (self.source.id, self.source.relative(&self.path));
        let look_up = || {
            let is_listed = self.purpose == ListedFor::Change || view.cache.is_listed_for_readers(directory, since);
            is_listed.then(|| view.cache.page(directory, &self.after, since))?
        };
        let page = match self.purpose {
            ListedFor::Reader if self.after.is_empty() => {
                view.first_cached_page(&self.source, &self.path, &self.tolerance, look_up).await?
            }
            _ => look_up()?,
        };
        if self.tolerance.saves_request && (self.after.is_empty() || !page.entries.is_empty()) {
            self.source.checked()?.traffic().count_saved(1);
        }
        Some(page)
    }

    async fn fetch_page(&mut self, view: &View) -> Result<ListedPage, Failure> {
        let cache = &view.cache;
        let (id, interval) = (&self.source.id, &self.source.interval.outside_scans());
        let directory = self.source.relative(&self.path);
        if self.request.is_none() {
            let at_ms = view.host.now_ms();
            // Even if it is never served, a listing ends the cached entries of immutable files that are gone.
            let is_kept = *interval != SyncInterval::Zero || self.source.is_remote();
            let stamp = is_kept.then(|| cache.begin_listing(*id, directory, *interval, at_ms));
            let pages = self.source.store()?.list(&self.source.store_path(&self.path)?, &self.after);
            self.request =
                Some(Request { pages, at_ms, question: view.begin_question(&self.source, &self.path), stamp });
        }
        let Request { pages, at_ms, question, stamp } = self.request.as_mut().expect("it was just set");
        let mut listed = Vec::new();
        let wait = (!self.source.is_scratch()).then(StoreWait::begin);
        while listed.is_empty()
            && let Some(page) = pages.next().await
        {
            let page = page.map_err(|error| failure_of_store("listing", &error, &self.path));
            if let (Some(stamp), Err(Failure { status: Status::NotFound | Status::NotADirectory, .. })) =
                (&*stamp, &page)
                && cache.keep_missing_directory(stamp, self.purpose)
            {
                view.host.recall(&self.path).await;
            }
            if self.source.is_listed_object_store() && matches!(page, Err(Failure { status: Status::NotFound, .. })) {
                view.keep_answer(&self.source, &self.path, question, &Found::Nothing).await;
            }
            let Page { entries, refused } = page?;
            self.source.outage.note_answer();
            (listed, self.unnameable) = (entries, self.unnameable + refused.len() as u64);
        }
        drop(wait);
        let page = ListedPage { entries: found_entries(*id, directory, listed), at_ms: *at_ms };
        let after = (self.unnameable == 0).then_some(&*self.after);
        let keep = |stamp| cache.keep_page(stamp, after, &page.entries, self.purpose);
        let unexpected = stamp.as_ref().map(keep).unwrap_or_default();
        view.host.note_page(&self.source, directory, &page.entries, &unexpected);
        if !unexpected.is_empty() {
            // The listing has shown that some cached metadata was outdated, so make clients drop their cached copies
            // too. The caller may pass the listed names to other clients, which must not then open older versions.
            view.host.recall(&self.path).await;
        }
        Ok(page)
    }
}
