//! Limits the blocks that a worker loads at once. A fetch cannot be recalled, so loads begin only what arrives within a
//! few round trips. The others wait here, where a cancelled one is simply dropped.

use citius_understore::{Budget, FileId, Reservation, Traffic};
use citius_wire::{ClientId, FileKey, MountId, Window};
use parking_lot::Mutex;
use std::time::Instant;

/// The bytes in flight with which loads begin.
const FIRST_WINDOW_BYTES: u64 = 256 << 20;

pub(crate) struct Loads {
    budget: Budget,
    began: Instant,
    window: Mutex<Window>,
}

impl Loads {
    pub(super) fn new(budget: Budget) -> Self {
        Self { budget, began: Instant::now(), window: Mutex::default() }
    }

    /// Waits until a block of `bytes` may be fetched. All loads of a client from one mount are one transfer of the budget,
    /// however many files they have.
    pub(crate) async fn admit(
        &self,
        (client, mount): (ClientId, MountId),
        bytes: u64,
        traffic: Traffic,
    ) -> Reservation {
        self.record(0);
        let shared_bytes = || FIRST_WINDOW_BYTES + self.window.lock().growth_bytes();
        let id = FileId(FileKey::of_version(mount, "", &[]).0);
        self.budget.read_ahead(id, Some(client), bytes, traffic, shared_bytes).await
    }

    /// Records bytes that have arrived.
    pub(crate) fn record(&self, bytes: u64) {
        self.window.lock().record(bytes, self.began.elapsed());
    }
}
