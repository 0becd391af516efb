//! Notifies tasks of a shard about changes, so that none is missed.

use core::future::poll_fn;
use core::task::{Poll, Waker};
use std::cell::{Cell, RefCell};

/// A counter of changes, and the tasks that wait for the next one.
#[derive(Default)]
pub(crate) struct Changes {
    count: Cell<u64>,
    waiting: RefCell<Vec<Waker>>,
}

impl Changes {
    /// Wakes all waiting tasks.
    pub(crate) fn notify(&self) {
        self.count.set(self.count.get() + 1);
        // Nothing is borrowed here, because a waker may run any code.
        for waker in self.waiting.take() {
            waker.wake();
        }
    }

    /// Completes at the first change after this call.
    pub(crate) fn next(&self) -> impl Future<Output = ()> + Unpin {
        let seen = self.count.get();
        poll_fn(move |cx| {
            if self.count.get() != seen {
                return Poll::Ready(());
            }
            let mut waiting = self.waiting.borrow_mut();
            // One entry for each task, so the list is never longer than the number of tasks.
            if !waiting.iter().any(|waker| waker.will_wake(cx.waker())) {
                waiting.push(cx.waker().clone());
            }
            Poll::Pending
        })
    }
}
