//! Provides metadata leases for caches outside the client, such as the kernel's dentry and attribute caches for a FUSE
//! mount.
//!
//! The client cannot tell whether such a cache is still in use, because cache hits never reach it. So it keeps renewing
//! its session with the master until the last of these leases has ended.

use super::cache::{Lookup, Query, Term};
use super::parse_path;
use crate::client::AsyncClient;
use crate::error::Error;
use crate::freshness::Subject;
use citius_wire::{FileInfo, Freshness};
use core::sync::atomic::{AtomicBool, Ordering};
use core::task::{Poll, Waker};
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// A promise from the master to report changes to the entries of one directory, so that they can be cached. It does not
/// cover files that are not persisted.
#[derive(Clone, Debug)]
pub struct Lease {
    /// A flag that is shared by all leases granted on the directory since its last recall.
    is_recalled: Arc<AtomicBool>,
    until: Instant,
    age: Duration,
}

impl Lease {
    /// How much of the second for which they may be cached had passed for the entries, when the lease was given out.
    pub fn age(&self) -> Duration {
        self.age
    }

    /// When the lease expires, on the clock of [`Runtime::lease_time`](citius_rpc::Runtime::lease_time).
    pub fn until(&self) -> Instant {
        self.until
    }

    /// Whether the lease has ended early: the directory may have changed, or the master cannot be reached.
    pub fn is_recalled(&self) -> bool {
        self.is_recalled.load(Ordering::Acquire)
    }
}

/// Tracks the leases given to external caches, so that recalls can be passed on to them.
#[derive(Default)]
pub(super) struct Watches {
    by_directory: HashMap<String, Weak<AtomicBool>>,
    prune_at: usize,
    /// When the last of the leases expires.
    until: Option<Instant>,
    has_new_recalls: bool,
    waker: Option<Waker>,
}

impl Watches {
    pub(super) fn add(&mut self, directory: &str, Term { until, fetched }: Term, now: Instant) -> Lease {
        // The other cache does not tell a scan from a program that polls, so it keeps an answer for at most a second. An
        // older one is a scan's, whose stats and opens of that name are one use.
        let second = Duration::from_millis(Freshness::AGE_MS.into());
        let age = fetched.map(|fetched| now - fetched).filter(|age| *age < second).unwrap_or_default();
        let until = if fetched.is_some() { until.min(now + second - age) } else { until };
        if self.by_directory.len() > self.prune_at {
            self.by_directory.retain(|_, flag| flag.strong_count() > 0);
            self.prune_at = 2 * self.by_directory.len();
        }
        let is_recalled = self.by_directory.get(directory).and_then(Weak::upgrade).unwrap_or_else(|| {
            let flag = Arc::default();
            self.by_directory.insert(directory.to_owned(), Arc::downgrade(&flag));
            flag
        });
        self.until = self.until.max(Some(until));
        Lease { is_recalled, until, age }
    }

    pub(super) fn needs_session(&self, now: Instant) -> bool {
        Some(now) < self.until && !self.by_directory.is_empty()
    }

    pub(super) fn recall(&mut self, directory: &str) {
        self.by_directory.remove(directory).iter().for_each(|flag| self.raise(flag));
    }

    pub(super) fn recall_all(&mut self) {
        core::mem::take(&mut self.by_directory).values().for_each(|flag| self.raise(flag));
    }

    fn raise(&mut self, flag: &Weak<AtomicBool>) {
        let Some(flag) = flag.upgrade() else { return };
        flag.store(true, Ordering::Release);
        self.has_new_recalls = true;
        self.waker.take().into_iter().for_each(Waker::wake);
    }
}

impl AsyncClient {
    /// The lease that covers `info`, which [`AsyncClient::stat`] has just returned for a path. Sends no request.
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
            Lookup::Hit(_) => self.0.metadata.lock().watch_listing(&path, need.now),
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
        self.0.metadata.lock().is_live(now) && now < lease.until && !lease.is_recalled()
    }

    /// Waits until a [`Lease`] has been recalled since the previous call returned. Only one task may wait at a time.
    pub async fn next_recall(&self) {
        core::future::poll_fn(|context| {
            let watches = &mut self.0.metadata.lock().watches;
            watches.waker = Some(context.waker().clone());
            if core::mem::take(&mut watches.has_new_recalls) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}
