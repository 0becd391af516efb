//! Limits the bytes that are copied or checksummed in one iteration (*round*) of the event loop, so that new requests
//! are noticed soon. Sockets are polled at the end of each round.
//!
//! Task priorities alone would not be enough, because a read request that is still in its socket is in no task queue.
//! Also, io_uring copies bytes from the page cache during submission, outside any task.
//!
//! As a result, a cached read waits for at most two rounds, which is 1 MiB of such work.

use super::Executor;
use std::cell::Cell;
use tokio::sync::Semaphore;

/// Bytes that a task should copy or checksum without a pause. They take about 0.1 ms.
pub(crate) const STEP_BYTES_MAX: usize = 256 << 10;
const ROUND_BYTES_MAX: usize = 2 * STEP_BYTES_MAX;

pub(super) struct Pace {
    /// One permit for each byte that may still be copied or checksummed in this iteration of the event loop.
    left: Semaphore,
    spent_bytes: Cell<usize>,
}

impl Default for Pace {
    fn default() -> Self {
        Self { left: Semaphore::new(ROUND_BYTES_MAX), spent_bytes: Cell::new(0) }
    }
}

impl Executor {
    /// Waits until an iteration of the event loop has the budget to copy or checksum this many bytes. Tasks are served
    /// in FIFO order.
    pub(crate) async fn step(&self, bytes: usize) {
        let bytes = bytes.min(ROUND_BYTES_MAX);
        self.pace.left.acquire_many(bytes as u32).await.expect("the semaphore is never closed").forget();
        self.pace.spent_bytes.update(|spent| spent + bytes);
    }

    /// Passes `bytes` to `work` in chunks of up to `STEP_BYTES_MAX`, and waits for the event loop's byte budget before
    /// each.
    pub(crate) async fn in_steps(&self, bytes: &[u8], mut work: impl FnMut(&[u8])) {
        for piece in bytes.chunks(STEP_BYTES_MAX) {
            self.step(piece.len()).await;
            work(piece);
        }
    }

    /// Whether this iteration's byte budget is used up. If so, the event loop must not sleep: tasks may be waiting for
    /// the next iteration.
    pub(crate) fn is_round_full(&self) -> bool {
        self.pace.left.available_permits() == 0
    }

    pub(crate) fn begin_round(&self) {
        if let spent @ 1.. = self.pace.spent_bytes.take() {
            self.pace.left.add_permits(spent);
        }
    }
}
