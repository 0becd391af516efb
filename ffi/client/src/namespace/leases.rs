//! Reads metadata through the cache.
//!
//! Cost: a hit takes no system call. A miss takes one round trip, which carries the lease request and then the read. A
//! listing takes one more. While there are hits, the session polls the master about three times a second.

use super::cache::{Answer, Lookup, Query, Ticket};
use crate::client::ClientInner;
use crate::cluster::session::send_once;
use crate::error::Error;
use crate::stats::add;
use citius_rpc::{Deadline, boxed};
use citius_wire::{Batch, Failure, LeaseGrant, NamespacePath, Operation, Outcome, SESSION_TERM, Status};
use std::sync::Arc;

impl ClientInner {
    pub(crate) fn look_up(&self, query: Query, path: &NamespacePath) -> Lookup {
        let runtime = self.config.runtime;
        let mut cache = self.metadata.lock();
        let lookup = cache.look_up(query, path, runtime.lease_time());
        let must_poll = cache.start_polling();
        drop(cache);
        if must_poll {
            self.session.poll_for_leases();
        }
        add(&self.stats.metadata_hits, u64::from(matches!(lookup, Lookup::Hit(_))));
        lookup
    }

    /// Starts polling the master for lease recalls, unless polling is already running. Called after passing a lease on
    /// to another cache, such as the kernel's.
    pub(super) fn poll_for_watches(&self) {
        let must_poll = self.metadata.lock().start_watching();
        if must_poll {
            self.session.poll_for_leases();
        }
    }

    /// Answers a stat or an open from the cache, or else by executing `operation`.
    pub(crate) async fn read_metadata(
        &self,
        query: Query,
        path: &NamespacePath,
        operation: impl FnOnce() -> Operation,
    ) -> Result<Outcome, Error> {
        match self.look_up(query, path) {
            Lookup::Hit(Answer::Missing(error)) => Err(error),
            Lookup::Hit(Answer::Info(info)) => Ok(Outcome::Info((*info).clone())),
            Lookup::Hit(Answer::Opened(opened)) if query == Query::Stat => Ok(Outcome::Info(opened.info.clone())),
            Lookup::Hit(Answer::Opened(opened)) => Ok(Outcome::Opened(Box::new((*opened).clone()))),
            Lookup::Hit(Answer::Listing(_)) => unreachable!("listings have a key of their own"),
            Lookup::Miss(ticket) => self.read_under_lease(query, path, operation(), ticket).await,
            Lookup::Uncacheable => self.execute(operation(), self.deadline()).await,
        }
    }

    #[boxed]
    async fn read_under_lease(
        &self,
        query: Query,
        path: &NamespacePath,
        operation: Operation,
        ticket: Ticket,
    ) -> Result<Outcome, Error> {
        let expired = self.metadata.lock().take_expired_siblings(path, ticket);
        if let Some(paths) = expired {
            self.renew_opens(&paths, ticket).await;
        }
        let lease = Operation::Lease { path: path.to_string(), is_listing: false };
        let expects_open = query == Query::Stat && self.metadata.lock().expects_open(path);
        let open = expects_open.then(|| Operation::OpenIfCached(path.to_string()));
        let operations = [lease].into_iter().chain(open).chain([operation]).collect();
        let batch = Batch { first: self.reserve_serials(0), operations };
        let mut opened = None;
        let mut grant = None;
        let on_lease = |results: &[Result<Outcome, Failure>]| {
            grant = if let [Ok(Outcome::Lease(grant)), ..] = results { *grant } else { None };
            opened = if let [_, Ok(Outcome::Opened(opened))] = results { Some(opened.clone()) } else { None };
        };
        let result = self.execute_last(&batch, self.deadline(), Status::is_retryable, on_lease).await;
        let answer = match &result {
            Ok(Outcome::Info(info)) => match opened.filter(|opened| opened.info == *info) {
                Some(opened) => Answer::Opened(opened.into()),
                None => Answer::Info(Arc::new(info.clone())),
            },
            Ok(Outcome::Opened(opened)) => Answer::Opened(opened.clone().into()),
            Err(error) if error.status() == Status::NotFound => Answer::Missing(error.clone()),
            _ => return result,
        };
        self.metadata.lock().record(query, path, ticket, grant.zip(Some(answer)));
        result
    }

    /// Refreshes the cached opens of those `paths` that the master can open without asking the under-store. Errors are
    /// ignored, and show up when a program opens the file.
    async fn renew_opens(&self, paths: &[NamespacePath], ticket: Ticket) -> Option<()> {
        let pair = |path: &NamespacePath| {
            [Operation::Lease { path: path.to_string(), is_listing: false }, Operation::OpenIfCached(path.to_string())]
        };
        let mut results =
            send_once(&self.masters, paths.iter().flat_map(pair).collect(), self.deadline().at_most(SESSION_TERM))
                .await?
                .into_iter();
        let mut cache = self.metadata.lock();
        for path in paths {
            match (results.next()?, results.next()?) {
                (Ok(Outcome::Lease(Some(grant))), Ok(Outcome::Opened(opened))) => {
                    cache.record(Query::Open, path, ticket, Some((grant, Answer::Opened(opened.into()))));
                }
                _ => cache.forget_open(path),
            }
        }
        Some(())
    }

    /// Requests a lease on a directory whose listing is not cached, so that the listing can be cached once it is
    /// fetched.
    pub(crate) async fn lease_listing(
        &self,
        path: &NamespacePath,
        ticket: Ticket,
        deadline: Deadline,
    ) -> Result<Option<LeaseGrant>, Error> {
        let lease = Operation::Lease { path: path.to_string(), is_listing: true };
        if let Outcome::Lease(Some(grant)) = self.execute(lease, deadline).await? {
            return Ok(Some(grant));
        }
        self.metadata.lock().record(Query::List, path, ticket, None);
        Ok(None)
    }
}

impl crate::AsyncClient {
    /// Drops the cached answers about a path that has changed in its under-store.
    pub(crate) fn forget_metadata(&self, path: &str) {
        let Ok(path) = NamespacePath::parse(path) else { return };
        let mut cache = self.0.metadata.lock();
        [Query::Stat, Query::Open].into_iter().for_each(|query| cache.forget(query, &path));
        path.parent().inspect(|directory| cache.forget(Query::List, directory));
    }
}
