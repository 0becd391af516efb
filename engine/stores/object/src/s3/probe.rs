//! Whether a store checks the conditions of copies and deletions, which saves a HEAD request before each.
//!
//! A probe is a request whose condition cannot hold, and which does only what the caller wants if the store ignores that.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// An ETag that no object has.
pub(super) const OTHER_ETAG: &str = "\"00000000000000000000000000000000\"";

/// One for each kind of request, because stores have gained these conditions one at a time.
pub(super) struct Probes {
    pub(super) creating_copy: Probe,
    pub(super) replacing_copy: Probe,
    pub(super) delete: Probe,
    pub(super) bulk_delete: Probe,
}

pub(super) struct Probe {
    is_sent: AtomicBool,
    is_checked: AtomicBool,
}

impl Probes {
    pub(super) fn new(is_guaranteed: bool) -> Self {
        let probe = || Probe { is_sent: is_guaranteed.into(), is_checked: is_guaranteed.into() };
        Self { creating_copy: probe(), replacing_copy: probe(), delete: probe(), bulk_delete: probe() }
    }
}

impl Probe {
    /// Whether the store is known to check the condition.
    pub(super) fn is_checked(&self) -> bool {
        self.is_checked.load(Relaxed)
    }

    /// Whether the caller is the one to send the probe. One without a clear answer is not repeated.
    pub(super) fn claim(&self) -> bool {
        !self.is_sent.swap(true, Relaxed)
    }

    pub(super) fn record(&self, was_refused: bool) {
        self.is_checked.store(was_refused, Relaxed);
    }
}
