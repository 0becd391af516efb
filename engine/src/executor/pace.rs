//! Spreads copies and checksums over the rounds of the event loop. A round ends with a look at the sockets.
//!
//! Task priorities alone would not be enough, because a read request that is still in its socket is in no task queue.
//! Also, io_uring copies bytes from the page cache during submission, outside any task.
//!
//! Budget: a cached read waits for at most two rounds, which is 1 MiB of such work.

use super::Executor;
use std::cell::Cell;
use tokio::sync::Semaphore;

/// Bytes that a task should copy or checksum without a pause. They take about 0.1 ms.
pub(crate) const STEP_BYTES_MAX: usize = 256 << 10;
const ROUND_BYTES_MAX: usize = 2 * STEP_BYTES_MAX;

pub(super) struct Pace {
    /// One permit for each byte that this round may still take.
    left: Semaphore,
    spent_bytes: Cell<usize>,
}

impl Default for Pace {
    fn default() -> Self {
        Self { left: Semaphore::new(ROUND_BYTES_MAX), spent_bytes: Cell::new(0) }
    }
}

impl Executor {
    /// Returns when the caller may work on this many bytes. Tasks take their turns in order.
    pub(crate) async fn step(&self, bytes: usize) {
        let bytes = bytes.min(ROUND_BYTES_MAX);
        self.pace.left.acquire_many(bytes as u32).await.expect("the semaphore is never closed").forget();
        self.pace.spent_bytes.update(|spent| spent + bytes);
    }

    /// Passes all bytes to `work`, one step at a time.
    pub(crate) async fn in_steps(&self, bytes: &[u8], mut work: impl FnMut(&[u8])) {
        for piece in bytes.chunks(STEP_BYTES_MAX) {
            self.step(piece.len()).await;
            work(piece);
        }
    }

    /// Whether tasks may be waiting for the next round. The event loop must not sleep then.
    pub(crate) fn is_round_full(&self) -> bool {
        self.pace.left.available_permits() == 0
    }

    pub(crate) fn begin_round(&self) {
        if let spent @ 1.. = self.pace.spent_bytes.take() {
            self.pace.left.add_permits(spent);
        }
    }
}
