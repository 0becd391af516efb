//! Gets a listing from the cache, or page by page from the master.

use crate::calls::retry::Retry;
use crate::calls::wait::{Awaited, MasterWait};
use crate::client::ClientInner;
use crate::error::Error;
use crate::freshness::{Need, Subject};
use crate::metadata::{Answer, LISTED_NAMES_MAX, Lookup, Query, Term, Ticket};
use citius_rpc::{Checkout, Deadline, Fault, Usage, boxed, race};
use citius_wire::{FileInfo, Flags, LIST_PAGE_ENTRIES_MAX, LeaseGrant, List, ListPage, NamespacePath};
use std::sync::Arc;

/// The current page of a listing, and the way to its next one.
pub(crate) struct Pages {
    pub(crate) client: Arc<ClientInner>,
    pub(crate) path: NamespacePath,
    /// Name of the last entry received.
    pub(crate) after: String,
    remaining: Option<u64>,
    pub(crate) page: std::vec::IntoIter<FileInfo>,
    /// See [`List::is_ahead`].
    is_ahead: bool,
    /// The freshness of all pages, from the first request on.
    need: Option<Need>,
    stream: PageStream,
    pub(crate) unnameable: u64,
    /// See [`List::begins_walk`].
    pub(crate) begins_walk: bool,
    /// When the walk began that this listing is a part of.
    pub(crate) walk_began: Option<std::time::Instant>,
    /// Known if the master has sent a grant for the listing.
    pub(crate) term: Option<Term>,
    /// The directory's lease and the entries received so far, collected for the metadata cache. `None` if the listing
    /// will not be cached.
    leased: Option<(Ticket, LeaseGrant, Vec<FileInfo>)>,
}

enum PageStream {
    /// The listing has not started. It is for the whole directory, so the cache may have it.
    Cacheable,
    /// The next page was not requested yet, or its connection was lost.
    NotRequested,
    /// The next page is on its way.
    Requested(Box<Checkout>),
    Ended,
}

impl Pages {
    pub(crate) fn new(client: Arc<ClientInner>, path: NamespacePath, after: String, limit: Option<u64>) -> Self {
        let stream = match limit {
            Some(0) => PageStream::Ended,
            None if after.is_empty() => PageStream::Cacheable,
            _ => PageStream::NotRequested,
        };
        Self {
            is_ahead: false,
            need: None,
            client,
            path,
            after,
            remaining: limit,
            page: Vec::new().into_iter(),
            stream,
            unnameable: 0,
            begins_walk: false,
            walk_began: None,
            term: None,
            leased: None,
        }
    }

    /// Makes this a listing that no program has asked for.
    pub(crate) fn ahead(self, need: Need) -> Self {
        Self { is_ahead: true, need: Some(need), ..self }
    }

    /// Returns the next entry that has already been received, without fetching another page.
    pub(crate) fn next_buffered(&mut self) -> Option<FileInfo> {
        let entry = self.page.next()?;
        self.remaining = self.remaining.map(|remaining| remaining.saturating_sub(1));
        Some(entry)
    }

    /// The next entry of a listing that no program has asked for. An error is taken for its end.
    pub(crate) async fn next_ahead(&mut self) -> Option<FileInfo> {
        while self.page.as_slice().is_empty() && !self.is_last() {
            self.fetch().await.ok()?;
        }
        self.next_buffered()
    }

    /// Whether no page follows the current one.
    pub(crate) fn is_last(&self) -> bool {
        matches!(self.stream, PageStream::Ended)
    }

    /// Replaces the current page with the next. That is empty if none of its names can be represented in Citius.
    pub(crate) async fn fetch(&mut self) -> Result<(), Error> {
        if self.remaining == Some(0) {
            self.stream = PageStream::Ended;
            return Ok(());
        }
        let client = Arc::clone(&self.client);
        let is_first = self.after.is_empty();
        let (fetched, spent) = client.timed(self.fetch_page()).await;
        if !self.is_ahead {
            client.note_page(self.path.as_str(), is_first, self.page.as_slice());
            client.count_listing(&self.path, spent);
        }
        fetched
    }

    /// Turns to another directory, which the next request lists.
    pub(crate) fn turn_to(&mut self, path: NamespacePath) {
        (self.path, self.stream, self.leased) = (path, PageStream::NotRequested, None);
    }

    pub(crate) fn end(&mut self) {
        (self.page, self.stream) = (Vec::new().into_iter(), PageStream::Ended);
    }

    /// Before the first entry: whether this client or the master has the listing, so that no store is asked.
    pub(crate) async fn is_cached(&mut self) -> bool {
        self.consult_cache(self.client.deadline()).await.is_ok()
            && (self.is_last() || self.leased.as_ref().is_some_and(|(_, grant, _)| grant.listed_names > 0))
    }

    fn need(&mut self) -> Need {
        if !self.client.config.cached_listings {
            return Need::of_uncached_listing(self.walk_began, self.client.config.runtime.lease_time());
        }
        let path = self.path.as_str();
        let need = *self.need.get_or_insert_with(|| {
            if self.begins_walk {
                self.client.note_walk(path);
            }
            self.client.need(Subject { path, is_listing: true })
        });
        // Outside a scan the age stays, so that a client that asks the store does not come to accept a millisecond.
        if need.scan_ms == 0 { need } else { Need { now: self.client.config.runtime.lease_time(), ..need } }
    }

    /// Takes the whole listing from the cache, or else asks for a lease under which to cache it.
    async fn consult_cache(&mut self, deadline: Deadline) -> Result<(), Error> {
        let need = self.need();
        match self.client.look_up(Query::List, &self.path, need) {
            Lookup::Hit(Answer::Listing(listing), term) => {
                self.term = Some(term);
                let ListPage { entries, unnameable } = Arc::unwrap_or_clone(listing);
                (self.page, self.unnameable, self.stream) = (entries.into_iter(), unnameable, PageStream::Ended);
                return Ok(());
            }
            Lookup::Miss(ticket) => {
                let leased = self.client.lease_listing(&self.path, (ticket, need), deadline).await?;
                self.term = leased.map(|(ticket, grant)| Term::new(grant, ticket));
                self.leased =
                    leased.filter(|(_, grant)| grant.is_lease()).map(|(ticket, grant)| (ticket, grant, Vec::new()));
            }
            Lookup::Hit(..) | Lookup::Uncacheable => {}
        }
        self.stream = PageStream::NotRequested;
        Ok(())
    }

    /// Receives the next page, with retries.
    #[boxed]
    async fn fetch_page(&mut self) -> Result<(), Error> {
        let client = Arc::clone(&self.client);
        let deadline = client.deadline();
        if matches!(self.stream, PageStream::Cacheable) {
            self.consult_cache(deadline).await?;
        }
        if self.is_last() {
            return Ok(());
        }
        // A standby gets a request for each page, so no listing depends on a connection to it.
        let limit = self.remaining.unwrap_or(u64::MAX).min(LIST_PAGE_ENTRIES_MAX as u64);
        let one_page = List { limit, ..self.list() };
        let from_masters = async { self.fetch_from_leader(deadline).await.map(|()| None) };
        let convert =
            |answer: Result<ListPage, Fault>| answer.map(Some).map_err(|fault| Error::from_fault(fault, "a worker"));
        let fetched = client.fallback.hedge(&one_page, deadline, from_masters, convert).await;
        if let Some(page) = fetched.map_err(|error| client.explain_fallback(error))? {
            let has_more = page.entries.len() as u64 == limit;
            self.take_page(page);
            self.cache_page(has_more);
            self.stream = if has_more { PageStream::NotRequested } else { PageStream::Ended };
        }
        Ok(())
    }

    async fn fetch_from_leader(&mut self, deadline: Deadline) -> Result<(), Error> {
        let (client, path) = (Arc::clone(&self.client), self.path.clone());
        let mut retry = Retry::new(deadline, &client);
        let mut wait = MasterWait::new(&client, Awaited::Listing(path.as_str()), deadline);
        loop {
            let (fault, was_idle) = match self.request(deadline).await {
                Ok(mut leader) => match self.receive_page(&mut leader, &mut wait).await {
                    Ok(has_more) => {
                        self.cache_page(has_more);
                        if has_more {
                            leader.make_exclusive();
                        }
                        self.stream = if has_more { PageStream::Requested(leader) } else { PageStream::Ended };
                        return Ok(());
                    }
                    Err(fault) => (fault, leader.was_idle()),
                },
                Err(fault) => (fault, false),
            };
            wait.before_retry(&mut retry, fault.within(deadline), was_idle).await?;
        }
    }

    /// Collects the page that has just arrived. After the last page, stores the whole listing in the cache.
    fn cache_page(&mut self, has_more: bool) {
        let Some((ticket, grant, mut entries)) = self.leased.take() else { return };
        entries.extend_from_slice(self.page.as_slice());
        if !has_more {
            let listing = Answer::Listing(Arc::new(ListPage { entries, unnameable: self.unnameable }));
            let mut cache = self.client.metadata.lock();
            cache.record(Query::List, &self.path, ticket, Some((grant, listing)));
            if self.is_ahead && self.client.config.is_posix_mount() {
                cache.doubt_listed_files(&self.path);
            }
        } else if entries.len() < LISTED_NAMES_MAX {
            self.leased = Some((ticket, grant, entries));
        }
    }

    /// Returns the connection on which the next page will arrive. Queues a list request first, unless one is in
    /// progress.
    async fn request(&mut self, deadline: Deadline) -> Result<Box<Checkout>, Fault> {
        if let PageStream::Requested(leader) = core::mem::replace(&mut self.stream, PageStream::NotRequested) {
            return Ok(leader);
        }
        let usage = if self.client.config.shares_master_connection { Usage::Small } else { Usage::Exclusive };
        let mut leader = self.client.masters.checkout(usage, deadline).await?;
        leader.queue(&self.list());
        Ok(Box::new(leader))
    }

    /// The request for the rest of the listing.
    fn list(&mut self) -> List {
        let need = self.need();
        List {
            path: self.path.to_string(),
            after: self.after.clone(),
            limit: self.remaining.unwrap_or(0),
            may_be_cached: self.client.config.cached_listings,
            begins_walk: self.begins_walk,
            is_ahead: self.is_ahead,
            freshness: Some(need.freshness()),
        }
    }

    /// Receives one page, and returns whether more pages follow.
    async fn receive_page(&mut self, leader: &mut Checkout, wait: &mut MasterWait<'_>) -> Result<bool, Fault> {
        let peer = Arc::clone(leader.peer());
        let prelude = race(self.client.masters.receive(leader), wait.watch(&peer)).await?;
        self.take_page(leader.reply::<List>()?);
        Ok(prelude.flags.has(Flags::MORE))
    }

    fn take_page(&mut self, page: ListPage) {
        self.unnameable = self.unnameable.max(page.unnameable);
        if let Some(last) = page.entries.last() {
            self.after.clone_from(&last.path);
        }
        self.page = page.entries.into_iter();
    }
}
