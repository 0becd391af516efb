//! Reads metadata through the cache: the answers to stats and opens, and listings (`pages`). No link is followed here,
//! because that takes a read.
//!
//! Cost: a hit sends no request. A miss takes one round trip, which carries the lease request and then the read. A
//! listing takes one more. A directory of 1,000 files whose listing the master has takes about 12 for all its files.
//! While there are hits, the session polls the master about three times a second.

pub(crate) mod pages;

use crate::client::{AsyncClient, ClientInner};
use crate::error::Error;
use crate::freshness::{Need, Subject};
use crate::lookup::pages::Pages;
use crate::metadata::{Ahead, Answer, Lookup, MetadataCache, Query, Term, Ticket};
use crate::stats::add;
use citius_rpc::{Deadline, boxed};
use citius_wire::{
    Batch, CallKind, EntryKind, FileInfo, LeaseGrant, NamespacePath, Operation, Outcome, SYMLINK_MODE, Status,
};
use core::pin::pin;
use parking_lot::MutexGuard;
use std::sync::Arc;

/// Whether an entry is a symbolic link that is stored as a file.
pub fn is_link(info: &FileInfo) -> bool {
    info.kind == EntryKind::File && info.attributes.as_ref().is_some_and(|set| set.mode == Some(SYMLINK_MODE))
}

impl ClientInner {
    pub(crate) fn look_up(&self, query: Query, path: &NamespacePath, need: Need) -> Lookup {
        let mut cache = self.metadata.lock();
        let lookup = cache.look_up(query, path, need);
        self.poll_if_useful(cache);
        add(&self.stats.metadata_hits, u64::from(matches!(lookup, Lookup::Hit(..))));
        lookup
    }

    fn poll_if_useful(&self, mut cache: MutexGuard<'_, MetadataCache>) {
        let must_poll = cache.start_polling();
        drop(cache);
        if must_poll {
            self.session.poll_for_leases();
        }
    }

    /// Starts polling the master for lease recalls, unless polling is already running. Called after passing a lease on
    /// to another cache, such as the kernel's.
    pub(crate) fn poll_for_watches(&self) {
        let must_poll = self.metadata.lock().start_watching();
        if must_poll {
            self.session.poll_for_leases();
        }
    }

    /// The metadata of a path as the master has it, in which a link describes itself.
    pub(crate) async fn stat_no_follow(self: &Arc<Self>, path: &NamespacePath) -> Result<FileInfo, Error> {
        Ok(self.stat_with_term(path).await?.0)
    }

    pub(crate) async fn stat_with_term(
        self: &Arc<Self>,
        path: &NamespacePath,
    ) -> Result<(FileInfo, Option<Term>), Error> {
        let stat = || Operation::Stat { path: path.to_string() };
        let (outcome, term) = self.read_metadata(Query::Stat, path, stat).await;
        match outcome.map_err(|error| error.with_path(path))? {
            Outcome::Info(info) => Ok((info, term)),
            _ => Err(self.protocol_error("its reply does not fit the operation")),
        }
    }

    /// Answers a stat or an open from the cache, or else by executing `operation`. The term is known if the master has
    /// sent a grant.
    pub(crate) async fn read_metadata(
        self: &Arc<Self>,
        query: Query,
        path: &NamespacePath,
        operation: impl FnOnce() -> Operation,
    ) -> (Result<Outcome, Error>, Option<Term>) {
        let read = pin!(async {
            let need = self.need(Subject { path: path.as_str(), is_listing: false });
            match self.look_up(query, path, need) {
                Lookup::Hit(answer, term) => (outcome_of(query, answer), Some(term)),
                Lookup::Miss(ticket) => {
                    Arc::clone(self).read_under_lease(query, path, operation(), (ticket, need)).await
                }
                Lookup::Uncacheable => (self.execute_within(need, operation(), self.deadline()).await, None),
            }
        });
        let ((result, term), spent) = self.timed(read).await;
        self.note_answer(path.as_str(), result.as_ref());
        self.count_at(if query == Query::Stat { CallKind::Stat } else { CallKind::Open }, path.as_str(), spent);
        (result, term)
    }

    #[boxed]
    async fn read_under_lease(
        self: Arc<Self>,
        query: Query,
        path: &NamespacePath,
        operation: Operation,
        (ticket, need): (Ticket, Need),
    ) -> (Result<Outcome, Error>, Option<Term>) {
        let plan = self.metadata.lock().plan_ahead(query, path, need);
        let mut ahead = match plan {
            Ahead::Opens(paths) => paths,
            Ahead::Listing => {
                self.list_ahead(&path.parent().unwrap_or_else(NamespacePath::root), need).await;
                if let Lookup::Hit(answer, term) =
                    self.look_up(query, path, Need { now: self.config.runtime.lease_time(), ..need })
                {
                    return (outcome_of(query, answer), Some(term));
                }
                Vec::new()
            }
        };
        add(&self.stats.opens_ahead, ahead.len() as u64);
        // An open often follows a stat, always on a mount.
        if query == Query::Stat {
            ahead.insert(0, path.clone());
        }
        let lease = Operation::Lease { path: path.to_string(), is_listing: false };
        let opens = ahead.iter().map(|path| Operation::OpenIfCached(path.to_string()));
        let within = self.within(need);
        let has_within = within.is_some();
        let operations = within.into_iter().chain([lease]).chain(opens).chain([operation]).collect();
        let batch = Batch { first: self.reserve_serials(0), operations };
        let mut others = Vec::new();
        let result = self.execute_last(&batch, self.deadline(), Status::is_retryable, |results| others = results).await;
        let mut others = others.into_iter().skip(has_within.into());
        let grant = if let Some(Ok(Outcome::Lease(grant))) = others.next() { grant } else { None };
        let mut opened = ahead
            .iter()
            .zip(others)
            .filter_map(|(path, result)| match result {
                Ok(Outcome::Opened(opened)) => Some((path, *opened)),
                _ => None,
            })
            .peekable();
        let answer = match &result {
            Ok(Outcome::Info(info)) => match opened.next_if(|(_, opened)| opened.info == *info) {
                Some((_, opened)) => Answer::Opened(opened.into()),
                None => Answer::Info(Arc::new(info.clone())),
            },
            Ok(Outcome::Opened(opened)) => Answer::Opened(opened.clone().into()),
            Err(error) if error.status() == Status::NotFound => Answer::Missing(error.clone()),
            _ => return (result, None),
        };
        let mut cache = self.metadata.lock();
        cache.record(query, path, ticket, grant.zip(Some(answer)));
        opened.filter(|(other, _)| *other != path).for_each(|(path, opened)| cache.record_ahead(path, ticket, opened));
        self.poll_if_useful(cache);
        (result, grant.map(|grant| Term::new(grant, ticket)))
    }

    /// Lists a directory into the cache. Errors are ignored, because no program has asked for the listing.
    async fn list_ahead(self: &Arc<Self>, directory: &NamespacePath, need: Need) {
        add(&self.stats.listings_ahead, 1);
        let mut pages = Pages::new(Arc::clone(self), directory.clone(), String::new(), None).ahead(need);
        if pages.is_cached().await {
            while pages.next_ahead().await.is_some() {}
        }
    }

    /// Requests a lease on a directory whose listing is not cached, so that the listing can be cached once it is
    /// fetched.
    pub(crate) async fn lease_listing(
        &self,
        path: &NamespacePath,
        (ticket, need): (Ticket, Need),
        deadline: Deadline,
    ) -> Result<Option<(Ticket, LeaseGrant)>, Error> {
        if let Some(unused) = self.metadata.lock().take_unused_lease(path, need) {
            return Ok(Some(unused));
        }
        let lease = Operation::Lease { path: path.to_string(), is_listing: true };
        if let Outcome::Lease(Some(grant)) = self.execute_within(need, lease, deadline).await? {
            return Ok(Some((ticket, grant)));
        }
        self.metadata.lock().record(Query::List, path, ticket, None);
        Ok(None)
    }
}

impl AsyncClient {
    /// Drops the cached answers about a path that has changed in its under-store.
    pub(crate) fn forget_metadata(&self, path: &str) {
        if let Ok(path) = NamespacePath::parse(path) {
            self.0.metadata.lock().forget(&path);
        }
    }
}

fn outcome_of(query: Query, answer: Answer) -> Result<Outcome, Error> {
    match answer {
        Answer::Missing(error) => Err(error),
        Answer::Info(info) => Ok(Outcome::Info((*info).clone())),
        Answer::Opened(opened) if query == Query::Stat => Ok(Outcome::Info(opened.info.clone())),
        Answer::Opened(opened) => Ok(Outcome::Opened(Box::new((*opened).clone()))),
        Answer::Listing(_) => unreachable!("only a listing asks for one"),
    }
}
