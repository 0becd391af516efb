//! Spreads the reads of local files over the rounds of the event loop.
//!
//! io_uring copies bytes that are in the page cache during their submission, on this thread. A load asks for whole
//! blocks at once, and no cached read would be answered meanwhile. A limit on the reads in flight would do too, but a
//! disk needs many.

use super::TURNS_PER_REAP;
use crate::executor::Executor;
use tokio::sync::Semaphore;

/// Bytes of one submission, unless a single read has more.
const ROUND_BYTES_MAX: usize = 1 << 20;

/// The bytes that may still join the next round.
pub(super) struct Pace(Semaphore);

impl Default for Pace {
    fn default() -> Self {
        Self(Semaphore::new(ROUND_BYTES_MAX))
    }
}

impl Pace {
    /// Returns when a read of this length may be queued. Reads take their turns in order.
    pub(super) async fn wait(&self, executor: &Executor, bytes: usize) {
        let _share = self.0.acquire_many(bytes.min(ROUND_BYTES_MAX) as u32).await;
        for _ in 0..TURNS_PER_REAP {
            executor.yield_now().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::event::{EventfdFlags, eventfd};
    use std::cell::Cell;
    use std::rc::Rc;

    #[test]
    fn each_round_gets_its_bytes_and_no_more() {
        let executor = Executor::new(eventfd(0, EventfdFlags::CLOEXEC).unwrap());
        let shared = Rc::new((Pace::default(), Cell::new(0), executor.clone()));
        for shared in std::iter::repeat_n(Rc::clone(&shared), 20) {
            executor.spawn(async move {
                let (pace, reads, executor) = &*shared;
                pace.wait(executor, ROUND_BYTES_MAX / 4).await;
                reads.update(|reads| reads + 1);
            });
        }
        let mut rounds = Vec::new();
        while (0..TURNS_PER_REAP).filter(|_| executor.run_ready_tasks()).count() > 0 {
            rounds.push(shared.1.take());
        }
        rounds.retain(|reads| *reads > 0);
        assert_eq!(rounds, [4; 5]);
    }
}
