//! In-flight fetches, and the readers that wait for them.
//!
//! The index knows which grains are in flight; this module signals when a fetch of a block ends. A waiting reader then
//! checks its grains again. They may be valid, or missing because their fetch failed; then the reader gets the failure
//! instead of retrying for ever.

use citius_wire::{BlockId, Failure};
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use tokio::sync::Notify;

/// The blocks with fetches in flight.
#[derive(Default)]
pub(crate) struct InFlight {
    blocks: RefCell<HashMap<BlockId, Rc<BlockFetches>>>,
}

/// The fetches of one block.
#[derive(Default)]
struct BlockFetches {
    changes: Notify,
    count: Cell<u32>,
    failures: Cell<u64>,
    last_failure: RefCell<Option<Failure>>,
}

/// Waits for the end of a fetch.
pub(crate) struct FetchWaiter {
    fetches: Rc<BlockFetches>,
    failures: u64,
}

impl InFlight {
    /// Records that a fetch of the block started. Call [`InFlight::finish`] when it ends.
    pub(crate) fn start(&self, block: BlockId) {
        let mut blocks = self.blocks.borrow_mut();
        let fetches = blocks.entry(block).or_default();
        fetches.count.set(fetches.count.get() + 1);
    }

    /// Records that a fetch of the block ended, and wakes all readers that wait for the block.
    pub(crate) fn finish(&self, block: BlockId, result: Result<(), Failure>) {
        let mut blocks = self.blocks.borrow_mut();
        let Some(fetches) = blocks.get(&block).map(Rc::clone) else { return };
        fetches.count.set(fetches.count.get() - 1);
        if fetches.count.get() == 0 {
            blocks.remove(&block);
        }
        drop(blocks);
        if let Err(failure) = result {
            fetches.failures.set(fetches.failures.get() + 1);
            *fetches.last_failure.borrow_mut() = Some(failure);
        }
        fetches.changes.notify_waiters();
    }

    /// Creates a waiter for the next fetch of the block that ends. Returns `None` if no fetch is in flight.
    pub(crate) fn waiter(&self, block: BlockId) -> Option<FetchWaiter> {
        let fetches = Rc::clone(self.blocks.borrow().get(&block)?);
        let failures = fetches.failures.get();
        Some(FetchWaiter { fetches, failures })
    }
}

impl FetchWaiter {
    /// Waits for the first fetch that ends after this waiter was created.
    ///
    /// # Errors
    /// The failure of a fetch that failed since then.
    pub(crate) async fn finished(self) -> Result<(), Failure> {
        if self.fetches.failures.get() == self.failures && self.fetches.count.get() > 0 {
            self.fetches.changes.notified().await;
        }
        if self.fetches.failures.get() > self.failures {
            let last_failure = self.fetches.last_failure.borrow().clone();
            return Err(last_failure.expect("a counted failure is stored"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use citius_wire::{FileKey, Status};
    use futures::FutureExt;

    const BLOCK: BlockId = BlockId { file: FileKey([1; 16]), index: 0 };

    #[test]
    fn waiters_get_success_and_failure() {
        let in_flight = InFlight::default();
        assert!(in_flight.waiter(BLOCK).is_none());
        in_flight.start(BLOCK);
        in_flight.start(BLOCK);
        let first = in_flight.waiter(BLOCK).unwrap();
        let second = in_flight.waiter(BLOCK).unwrap();
        let mut first = Box::pin(first.finished());
        assert!(first.as_mut().now_or_never().is_none());
        in_flight.finish(BLOCK, Ok(()));
        assert_eq!(first.now_or_never(), Some(Ok(())));
        in_flight.finish(BLOCK, Err(Failure::new(Status::VersionChanged, "x")));
        assert_eq!(second.finished().now_or_never().unwrap().unwrap_err().status, Status::VersionChanged);
        assert!(in_flight.waiter(BLOCK).is_none(), "no fetch is in flight any more");
    }

    #[test]
    fn later_waiter_does_not_get_an_earlier_failure() {
        let in_flight = InFlight::default();
        in_flight.start(BLOCK);
        in_flight.start(BLOCK);
        in_flight.finish(BLOCK, Err(Failure::new(Status::UnderStore, "x")));
        let waiter = in_flight.waiter(BLOCK).unwrap();
        in_flight.finish(BLOCK, Ok(()));
        assert_eq!(waiter.finished().now_or_never(), Some(Ok(())));
    }
}
