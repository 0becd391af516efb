//! The I/O queue of a shard, for disks, page allocation and sockets. An idle shard blocks on this queue until an
//! operation completes.
//!
//! - `driver` defines the interface of a driver, and [`IoEngine`], which selects one.
//! - `uring` and `epoll` are the two drivers.
//! - `slots` tracks the operations in flight, `op` has their futures, and `span` has their buffers.
//!
//! One [`IoQueue`] belongs to one shard and never leaves its thread. Operations are queued without a system call, and
//! submitted together by [`IoHandle::submit`] or [`IoHandle::submit_and_wait`]. [`IoHandle::reap`] then wakes
//! the tasks whose operations have completed. This module contains no executor; any single-threaded one can drive it.
//!
//! ```text
//!   read_at, poll_add, ...    submit              (kernel)            reap
//! future -----------> request -----> driver ----------> completion ----> wake the future
//!            |                                                         |
//!            +-- slot: guard = owners of the descriptor and memory ----+--> guard dropped
//! ```
//!
//! **Invariant**: an operation owns its descriptor and its memory until its completion was read. If its future is
//! dropped, the operation stays in the table as an orphan. If the [`IoQueue`] is dropped, it cancels all operations,
//! waits for a limited time, and leaks what the kernel has not returned. Nothing is ever freed early.

#![allow(unsafe_code)]

mod driver;
mod epoll;
mod op;
mod slots;
mod span;
#[cfg(test)]
pub(crate) mod tests;
mod uring;

pub use driver::IoEngine;
pub use op::Op;
pub use span::{Fd, Owner, Span, SpanMut};

use core::ops::Deref;
use core::task::Waker;
use driver::{Call, Driver, Request};
use futures::FutureExt as _;
use op::result_of;
use rustix::fs::FallocateFlags;
use slots::{Done, Finished, Guard, Slots};
use std::cell::{Cell, RefCell};
use std::io;
use std::os::fd::{FromRawFd, IntoRawFd, OwnedFd};
use std::rc::Rc;
use std::time::{Duration, Instant};

/// How long a dropped [`IoQueue`] waits for its operations before it leaks their memory and descriptors.
const DROP_TIMEOUT: Duration = Duration::from_secs(1);

/// The I/O queue of a shard. Operations are methods of [`IoHandle`], which this dereferences to.
pub struct IoQueue {
    handle: IoHandle,
}

/// Queues operations on the I/O queue of a shard. Cheap to clone.
#[derive(Clone)]
pub struct IoHandle {
    core: Rc<Core>,
}

struct Core {
    driver: RefCell<Box<dyn Driver>>,
    slots: RefCell<Slots>,
    /// Whether the queue refuses new operations.
    closed: Cell<bool>,
    /// Whether the queue has stopped waiting for its operations and leaked their resources. Later completions are
    /// ignored.
    abandoned: Cell<bool>,
}

impl IoQueue {
    /// Creates an I/O queue. Once `entries` operations are queued, it submits them without waiting for a call to
    /// submit.
    ///
    /// # Errors
    /// If the kernel refuses. The message names the cause.
    pub fn new(entries: u32, engine: IoEngine) -> io::Result<Self> {
        let driver: Box<dyn Driver> = match engine {
            IoEngine::IoUring => Box::new(uring::Uring::new(entries)?),
            IoEngine::Epoll => Box::new(epoll::Epoll::new(entries)?),
        };
        let core = Core {
            driver: RefCell::new(driver),
            slots: RefCell::default(),
            closed: Cell::new(false),
            abandoned: Cell::new(false),
        };
        Ok(Self { handle: IoHandle { core: Rc::new(core) } })
    }

    /// A handle for queueing operations.
    pub fn handle(&self) -> IoHandle {
        self.handle.clone()
    }

    /// Waits until all operations have completed, except socket waits, which may never end. Returns false after
    /// `timeout`.
    ///
    /// Blocks the thread: for a stopping shard, and for tests.
    pub fn drain(&self, timeout: Duration) -> bool {
        self.drain_until(timeout, Slots::self_completing)
    }

    /// Waits until `left` returns 0. Returns false after `timeout`.
    fn drain_until(&self, timeout: Duration, left: impl Fn(&Slots) -> usize) -> bool {
        let deadline = Instant::now() + timeout;
        loop {
            self.reap();
            let is_over = left(&self.core.slots.borrow()) == 0;
            let time_left = deadline.saturating_duration_since(Instant::now());
            if is_over || time_left.is_zero() {
                return is_over;
            }
            self.submit_and_wait(Some(time_left.min(Duration::from_millis(50))));
        }
    }
}

impl Deref for IoQueue {
    type Target = IoHandle;

    fn deref(&self) -> &IoHandle {
        &self.handle
    }
}

impl Drop for IoQueue {
    fn drop(&mut self) {
        let _ = self.submit();
        self.core.closed.set(true);
        if self.in_flight() > 0 {
            self.core.driver.borrow_mut().cancel_all();
            self.drain_until(DROP_TIMEOUT, Slots::in_flight);
        }
        self.core.abandoned.set(true);
        let left = self.core.slots.borrow_mut().abandon();
        if !left.is_empty() {
            tracing::warn!(
                operations = left.len(),
                "an I/O queue was closed with operations in flight; their memory is leaked"
            );
        }
        for Finished { guard, waker, done } in left {
            std::mem::forget(guard);
            std::mem::forget(done);
            if let Some(waker) = waker {
                waker.wake();
            }
        }
    }
}

/// Submission and completion.
impl IoHandle {
    /// Submits queued operations, and blocks until something completes or `timeout` has passed. Call
    /// [`reap`](Self::reap) afterwards.
    pub fn submit_and_wait(&self, timeout: Option<Duration>) {
        self.core.driver.borrow_mut().submit_and_wait(timeout);
    }

    /// The number of operations that are queued or in the kernel, including those whose futures were dropped.
    pub fn in_flight(&self) -> usize {
        self.core.slots.borrow().in_flight()
    }

    /// Submits all queued operations without waiting for them, and returns how many were submitted.
    ///
    /// # Errors
    /// If the kernel keeps refusing them. They stay queued.
    pub fn submit(&self) -> io::Result<usize> {
        self.core.driver.borrow_mut().submit()
    }

    /// Reads the available completions and wakes their tasks. Returns the number of completions.
    ///
    /// Makes a system call only if the kernel has flagged that it needs one to deliver more completions.
    pub fn reap(&self) -> usize {
        if self.core.abandoned.get() {
            return 0;
        }
        self.core.driver.borrow_mut().collect();
        let mut count = 0;
        loop {
            let Some((slot, result)) = self.core.driver.borrow_mut().next_completion() else { return count };
            count += 1;
            let finished = self.core.slots.borrow_mut().complete(slot, result);
            // No `RefCell` may be borrowed from here on: a callback, a guard or a waker may queue further operations.
            if let Some(done) = finished.done {
                done(result_of(result));
            }
            drop(finished.guard);
            if let Some(waker) = finished.waker {
                waker.wake();
            }
        }
    }
}

/// Operations. Each is queued, normally without a system call, and runs after the next submit whether it is awaited or
/// not. Dropping the future of a read or of a socket wait requests its cancellation; other operations run on.
impl IoHandle {
    /// Reads a file at `offset` into `into`. The output is the number of bytes read, and the destination.
    ///
    /// A count below the length of the destination is a short read; for a file that means its end. If the future is
    /// dropped, the destination is released only when the operation has completed.
    pub fn read_at<F: Into<Fd>>(
        &self,
        fd: F,
        into: SpanMut,
        offset: u64,
    ) -> impl Future<Output = (io::Result<usize>, SpanMut)> + Unpin + use<F> {
        let fd = fd.into();
        let request =
            Request::Call(Call::Read { fd: fd.raw(), into: into.start().as_ptr(), len: op_length(into.len()), offset });
        // The guard keeps the destination buffer alive until the read completes, even if the future is dropped.
        let guard = Guard { fd: Some(fd.into_owner()), memory: Some(Rc::clone(into.owner())), ..Guard::default() };
        self.start(request, guard).map(move |result| (result.map(|count| count as usize), into))
    }

    /// Waits until `fd` has one of `events`, as in poll(2). Returns its events.
    pub fn poll_add(&self, fd: impl Into<Fd>, events: u32) -> Op {
        let fd = fd.into();
        let request = Request::Poll { fd: fd.raw(), events };
        let guard = Guard { fd: Some(fd.into_owner()), waits_for_peer: true, ..Guard::default() };
        self.start(request, guard)
    }

    /// Allocates the bytes of `range`, or frees them with `PUNCH_HOLE`, and passes the result to `done`. Runs on
    /// another thread, not on the shard's core.
    ///
    /// # Errors
    /// If the operation is refused; `done` is then dropped without a call.
    pub(crate) fn fallocate_then(
        &self,
        fd: Fd,
        mode: FallocateFlags,
        range: core::ops::Range<u64>,
        memory: Option<Owner>,
        done: impl FnOnce(io::Result<u32>) + 'static,
    ) -> io::Result<()> {
        let len = range.end - range.start;
        let request =
            Request::Call(Call::Fallocate { fd: fd.raw(), mode: mode.bits() as i32, offset: range.start, len });
        self.detach(request, Guard { fd: Some(fd.into_owner()), memory, ..Guard::default() }, Box::new(done))
    }

    /// Calls madvise(2) for `len` bytes at `start`, on another thread, and passes the result to `done`.
    ///
    /// # Safety
    /// The bytes must be part of one mapping of a shared file that lives as long as a clone of `memory`. The advice
    /// must not change their content.
    ///
    /// # Errors
    /// If the operation is refused; `done` is then dropped without a call.
    pub(crate) unsafe fn madvise_then(
        &self,
        advice: i32,
        start: *const u8,
        len: usize,
        memory: Owner,
        done: impl FnOnce(io::Result<u32>) + 'static,
    ) -> io::Result<()> {
        let request = Request::Call(Call::Madvise { start, len, advice });
        self.detach(request, Guard { memory: Some(memory), ..Guard::default() }, Box::new(done))
    }

    /// Closes a descriptor on another thread, because the last close of a block's memfd frees its pages, which is slow.
    ///
    /// # Errors
    /// If the operation is refused. The descriptor is then closed on this thread, and `done` is dropped without a call.
    pub(crate) fn close_then(&self, fd: OwnedFd, done: impl FnOnce(io::Result<u32>) + 'static) -> io::Result<()> {
        let raw = fd.into_raw_fd();
        let request = Request::Call(Call::Close(raw));
        self.detach(request, Guard::default(), Box::new(done)).inspect_err(|_| {
            // SAFETY: the descriptor was ours (into_raw_fd), and the kernel was never told to close it.
            drop(unsafe { OwnedFd::from_raw_fd(raw) });
        })
    }
}

impl IoHandle {
    fn start(&self, request: Request, guard: Guard) -> Op {
        match self.core.push(request, guard, None) {
            Ok(slot) => Op::in_flight(self.clone(), slot),
            Err(error) => Op::refused(error),
        }
    }

    fn detach(&self, request: Request, guard: Guard, done: Done) -> io::Result<()> {
        self.core.push(request, guard, Some(done)).map(drop)
    }

    fn poll_op(&self, slot: u32, waker: &Waker) -> Option<i32> {
        let polled = self.core.slots.borrow_mut().poll(slot, waker);
        // If the poll replaced an older waker, drop it only now that the slot table is no longer borrowed. Dropping a
        // waker can run code that uses the table.
        polled.ok()
    }

    fn orphan_op(&self, slot: u32) {
        let (in_flight, waker) = self.core.slots.borrow_mut().orphan(slot);
        drop(waker);
        if in_flight && !self.core.closed.get() {
            self.core.driver.borrow_mut().cancel(slot);
        }
    }
}

impl Core {
    fn push(&self, request: Request, guard: Guard, done: Option<Done>) -> io::Result<u32> {
        if self.closed.get() {
            return Err(io::Error::new(io::ErrorKind::BrokenPipe, "the shard's I/O queue is closed"));
        }
        if self.slots.borrow().is_full() {
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, "too many operations in flight on this shard"));
        }
        let slot = self.slots.borrow_mut().insert(guard, done);
        // SAFETY: the slot holds the request's memory and descriptor until the completion is read.
        let pushed = unsafe { self.driver.borrow_mut().push(slot, request) };
        if let Err(error) = pushed {
            let withdrawn = self.slots.borrow_mut().withdraw(slot);
            drop(withdrawn);
            return Err(error);
        }
        Ok(slot)
    }
}

/// The length of one operation, which the kernel counts in 32 bits. A longer span is read only in part, as
/// with any short read.
fn op_length(len: usize) -> u32 {
    u32::try_from(len).unwrap_or(i32::MAX as u32)
}
