//! Provides metadata leases for caches outside the client, such as the kernel's dentry and attribute caches for a FUSE
//! mount.
//!
//! The client cannot tell whether such a cache is still in use, because cache hits never reach it. So it keeps renewing
//! its session with the master until the last of these leases has ended.

use crate::freshness::SECOND;
use crate::metadata::Term;
use core::sync::atomic::{AtomicBool, Ordering};
use core::task::Waker;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Instant;
use tokio::sync::watch;

/// A promise from the master to report changes to the entries of one directory, so that they can be cached. It does not
/// cover files that are not persisted.
#[derive(Clone, Debug)]
pub struct Lease {
    /// A flag that is shared by all leases granted on the directory since its last recall.
    is_recalled: Arc<AtomicBool>,
    until: Instant,
}

impl Lease {
    /// When the lease expires, on the clock of [`Runtime::lease_time`](citius_rpc::Runtime::lease_time).
    pub fn until(&self) -> Instant {
        self.until
    }

    /// Whether the lease has ended early: the directory may have changed, or the master cannot be reached.
    pub fn is_recalled(&self) -> bool {
        self.is_recalled.load(Ordering::Acquire)
    }
}

/// Says that leases were recalled. The change that has caused this waits until it is dropped, but for at most 300 ms.
#[derive(Debug)]
pub struct Recall(#[allow(dead_code, reason = "its drop is the message")] watch::Receiver<()>);

/// Tracks the leases given to external caches, so that recalls can be passed on to them.
#[derive(Default)]
pub(crate) struct Watches {
    by_directory: HashMap<String, Weak<AtomicBool>>,
    prune_at: usize,
    /// When the last of the leases expires.
    until: Option<Instant>,
    pub(crate) new_recall: Option<Recall>,
    /// Is closed while there is no [`Recall`].
    recalls: watch::Sender<()>,
    /// Set once a task has asked for recalls.
    pub(crate) waker: Option<Waker>,
}

impl Watches {
    pub(super) fn add(&mut self, directory: &str, term: Term, now: Instant) -> Lease {
        let until =
            if term.fetched.is_some() { term.until.min(now + SECOND - term.age(now).spent()) } else { term.until };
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
        Lease { is_recalled, until }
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

    /// Returns a future that ends when the other cache has handled all recalls, if it has yet to.
    pub(crate) fn unhandled(&self) -> Option<impl Future<Output = ()> + use<>> {
        let recalls = (self.waker.is_some() && !self.recalls.is_closed()).then(|| self.recalls.clone())?;
        Some(async move { recalls.closed().await })
    }

    fn raise(&mut self, flag: &Weak<AtomicBool>) {
        let Some(flag) = flag.upgrade() else { return };
        flag.store(true, Ordering::Release);
        if self.new_recall.replace(Recall(self.recalls.subscribe())).is_none() {
            self.waker.iter().for_each(Waker::wake_by_ref);
        }
    }
}
