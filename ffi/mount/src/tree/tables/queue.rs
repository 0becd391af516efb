//! The write-back queue of a mount, and the rate of changes at which a mount recommends one.

use crate::error::Error;
use crate::tree::tables::write_lease::WriteLease;
use citius_client::CommitQueue;
use parking_lot::Mutex;
use std::sync::Once;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, RwLock};

/// A mount without write-back recommends turning it on after this many creates and deletes within `BRISK_PERIOD`.
const BRISK_CHANGES: u32 = 300;
const BRISK_PERIOD: Duration = Duration::from_secs(30);

/// Measures the rate of changes while write-back is off, to decide whether to recommend it. It holds the start of the
/// current period and the count since then.
#[derive(Default)]
pub(crate) struct Pace(Option<(Instant, u32)>);

impl Pace {
    /// Whether changes have come fast enough to recommend write-back. Once true, this stays true.
    pub(crate) fn is_brisk(&self) -> bool {
        self.0.is_some_and(|(_, changes)| changes >= BRISK_CHANGES)
    }

    /// Counts a create or delete. Returns true once, when the rate first becomes high enough to recommend write-back.
    pub(crate) fn note_change(&mut self, now: Instant) -> bool {
        if self.is_brisk() {
            return false;
        }
        self.0.take_if(|(began, _)| now >= *began + BRISK_PERIOD);
        self.0.get_or_insert((now, 0)).1 += 1;
        self.is_brisk()
    }
}

/// The write-back queue, with the locks and notifications around it.
pub(crate) struct WriteBack {
    pub(crate) queue: CommitQueue,
    /// Lock this before the table of nodes.
    pub(crate) lease: Mutex<WriteLease>,
    /// Notified when the lease changes.
    pub(crate) changed: Notify,
    /// A call holds this lock for reading while it creates a file without telling the master. The write lease is
    /// returned only after all such calls finish.
    pub(crate) creating: RwLock<()>,
    pub(crate) asking: tokio::sync::Mutex<()>,
    /// The error of the last change that the cluster refused. The next fsync of a directory reports and clears it.
    pub(crate) refusal: Mutex<Option<Error>>,
    pub(crate) pace: Mutex<Pace>,
    pub(crate) warning: Once,
}

impl WriteBack {
    pub(crate) fn new(queue: CommitQueue, lease: WriteLease) -> Self {
        Self {
            queue,
            lease: Mutex::new(lease),
            changed: Notify::new(),
            creating: RwLock::default(),
            asking: tokio::sync::Mutex::default(),
            refusal: Mutex::default(),
            pace: Mutex::default(),
            warning: Once::new(),
        }
    }
}
