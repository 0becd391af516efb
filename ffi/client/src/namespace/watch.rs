//! The calls with which a cache outside the client, such as the kernel's, gets leases and learns of their recalls.

use crate::client::{AsyncClient, ClientInner};
use crate::error::Error;
use crate::freshness::{Age, Subject};
use crate::metadata::watches::{Lease, Recall};
use crate::metadata::{Lookup, Query, Term};
use crate::paths::parse_path;
use citius_wire::FileInfo;
use core::task::Poll;

impl ClientInner {
    pub(crate) fn age_of(&self, term: Option<Term>) -> Age {
        term.map_or_default(|term| term.age(self.config.runtime.lease_time()))
    }
}

impl AsyncClient {
    /// The metadata of a path, in which a link describes itself, and its age.
    ///
    /// # Errors
    /// `NotFound`, or another status that the master returns.
    pub async fn stat_with_age(&self, path: &str) -> Result<(FileInfo, Age), Error> {
        let (info, term) = self.0.stat_with_term(&parse_path(path)?).await?;
        Ok((info, self.0.age_of(term)))
    }

    /// The lease that covers `info`, which [`AsyncClient::stat_with_age`] has just returned for a path. Sends no request.
    pub fn lease_of(&self, path: &str, info: &FileInfo) -> Option<Lease> {
        let lease =
            self.0.metadata.lock().watch_entry(&parse_path(path).ok()?, info, self.0.config.runtime.lease_time())?;
        self.0.poll_for_watches();
        Some(lease)
    }

    /// Requests a lease that lets the caller cache a directory listing. Fetch the listing after this call.
    ///
    /// Returns `None` while the directory is changing, if its mount has a sync interval of 0, or if the client's own
    /// cache is disabled.
    ///
    /// # Errors
    /// Any status that the master returns.
    pub async fn lease_directory(&self, path: &str) -> Result<Option<Lease>, Error> {
        let path = parse_path(path)?;
        let need = self.0.need(Subject { path: path.as_str(), is_listing: true });
        let lease = match self.0.look_up(Query::List, &path, need) {
            Lookup::Hit(..) => self.0.metadata.lock().watch_listing(&path, need.now),
            Lookup::Miss(ticket) => {
                let leased = self.0.lease_listing(&path, (ticket, need), self.0.deadline()).await?;
                leased.and_then(|(ticket, grant)| self.0.metadata.lock().watch_directory(&path, ticket, grant))
            }
            Lookup::Uncacheable => None,
        };
        Ok(lease.inspect(|_| self.0.poll_for_watches()))
    }

    /// Whether the entries under a lease are certainly unchanged. If this is false, a recall may be on its way.
    pub fn is_current(&self, lease: &Lease) -> bool {
        let now = self.0.config.runtime.lease_time();
        self.0.metadata.lock().is_live(now) && now < lease.until() && !lease.is_recalled()
    }

    /// Waits until a [`Lease`] has been recalled since the previous call returned. Only one task may wait at a time.
    pub async fn next_recall(&self) -> Recall {
        core::future::poll_fn(|context| {
            let watches = &mut self.0.metadata.lock().watches;
            watches.waker = Some(context.waker().clone());
            watches.new_recall.take().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}
