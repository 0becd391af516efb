//! Checks hand-written synchronisation with [loom](https://github.com/tokio-rs/loom), which runs a small test many
//! times to explore the interleavings of its threads, and the outdated values that an atomic load may return.
//!
//! Each module includes a source file of the product (see `build.rs`), and gives it loom's atomics and mutexes in place
//! of the usual ones. So the product needs no `cfg(loom)` and no second build. A lost wake-up fails as a deadlock.
//!
//! - `driver` checks that a client's thread does not sleep through a wake-up.
//! - `executor` checks that a task of a shard (a worker's event-loop thread) runs after another thread has woken it,
//!   and sees that thread's work.
//! - `inbox` checks that a shard receives every message, although only the first in the queue signals the eventfd.
//! - `loan` checks that a shard uses or frees a lent byte range only after the other thread has finished writing it.
//! - `shared_block` checks that a shard frees a block only after the other thread has finished reading it.
//! - `calls` checks that a blocking call that ends just as it times out does not stay counted as overdue.
//!
//! `stubs` replaces the libraries and the kernel, and `io_queue` has memory whose accesses loom checks.
//!
//! Counters, simple flags, and state that a single lock protects have no model. Also not modelled are the leader's
//! lease in `control/raft`, the fence that stops under-store changes when a lease ends, memory that is shared
//! between processes, and the rows in which a client counts its calls, where a race only misplaces a count.

#![cfg(test)]
// The models use only a part of the included files, which also contain unsafe code and public items.
#![allow(dead_code, unused_imports, unreachable_pub, unsafe_code)]

mod calls;
mod driver;
mod executor;
mod inbox;
mod io_queue;
mod loan;
mod shared_block;
mod stubs;

// The included files look for these modules at the root of their crate.
use std::process::id as process_id;
use stubs::{index, io_thread, spin};

/// The most times that loom preempts a runnable thread in one execution. `LOOM_MAX_PREEMPTIONS` overrides it.
const PREEMPTIONS_MAX: usize = 3;

fn model(test: impl Fn() + Send + Sync + 'static) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound.get_or_insert(PREEMPTIONS_MAX);
    builder.check(move || {
        stubs::eventfd::create();
        test();
    });
}

/// Starts two threads that each finish some work and then call `waker`. Returns a check of whether both have finished.
///
/// Each thread's work is a `Relaxed` atomic store, which orders nothing. So the woken task is sure to see it only if
/// the waker synchronizes correctly.
fn wake_from_two_threads(waker: &std::task::Waker) -> impl Fn() -> bool + use<> {
    use loom::sync::atomic::{AtomicBool, Ordering::Relaxed};

    let flags = [(); 2].map(|()| std::sync::Arc::new(AtomicBool::new(false)));
    for is_done in flags.clone() {
        let waker = waker.clone();
        loom::thread::spawn(move || {
            is_done.store(true, Relaxed);
            waker.wake();
        });
    }
    move || flags.iter().all(|is_done| is_done.load(Relaxed))
}
