//! The io_uring of a shard, for disks, page allocation and sockets. The shard also sleeps in it.
//!
//! One [`Uring`] belongs to one shard and never leaves its thread. Operations are queued without a system call, and
//! submitted together by [`UringHandle::submit`] or [`UringHandle::submit_and_wait`]. [`UringHandle::reap`] then wakes
//! the tasks whose operations have completed. This module contains no executor; any single-threaded one can drive it.
//!
//! ```text
//!   read_at, poll_add, ...    submit              (kernel)            reap
//! future -----------> SQ entry ----> io_uring_enter ----> CQ entry ----> wake the future
//!            |                                                         |
//!            +-- slot: guard = owners of the descriptor and memory ----+--> guard dropped
//! ```
//!
//! **Invariant**: an operation owns its descriptor and its memory until its completion was read. If its future is
//! dropped, the operation stays in the table as an orphan. If the [`Uring`] is dropped, it cancels all operations,
//! waits for a limited time, and leaks what the kernel has not returned. Nothing is ever freed early.
//!
//! `COOP_TASKRUN` lets the kernel deliver completions when the thread next enters it, without an interrupt.
//! `TASKRUN_FLAG` shows `reap` from user space whether completions are waiting for that. `DEFER_TASKRUN` is not used,
//! because it would add a system call to every reap between two sleeps.

#![allow(unsafe_code)]

mod op;
mod slots;
mod span;
#[cfg(test)]
pub(crate) mod tests;

pub use op::{Op, Read};
pub use span::{Fd, Owner, Span, SpanMut};

use core::ops::Deref;
use core::task::Waker;
use io_uring::squeue::{Entry, Flags};
use io_uring::{IoUring, opcode, types};
use op::{OnDrop, result_of};
use rustix::fs::FallocateFlags;
use slots::{Done, Finished, Guard, Slots};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::os::fd::{FromRawFd, IntoRawFd, OwnedFd};
use std::rc::Rc;
use std::time::{Duration, Instant};

/// Completion entries for each submission entry. Many operations wait for a long time, so more are in flight than are
/// queued.
const CQ_ENTRIES_PER_SQ: u32 = 4;
/// Attempts to submit a full queue before an operation is refused.
const SUBMIT_ATTEMPTS_MAX: usize = 16;
/// How long a dropped [`Uring`] waits for its operations before it leaks their memory and descriptors.
const DROP_TIMEOUT: Duration = Duration::from_secs(1);
/// `user_data` of entries whose completion is ignored.
const USER_DATA_IGNORED: u64 = u64::MAX;

/// The io_uring of a shard. Operations are methods of [`UringHandle`], which this dereferences to.
pub struct Uring {
    handle: UringHandle,
}

/// Queues operations on the io_uring of a shard. Cheap to clone.
#[derive(Clone)]
pub struct UringHandle {
    core: Rc<Core>,
}

struct Core {
    uring: RefCell<IoUring>,
    slots: RefCell<Slots>,
    /// Completions that were read from the kernel, and whose tasks are not woken yet.
    completions: RefCell<VecDeque<(u64, i32)>>,
    /// New operations are refused.
    closed: Cell<bool>,
    /// The table is empty. Operations that complete after this were leaked.
    abandoned: Cell<bool>,
    enters: Cell<u64>,
}

impl Uring {
    /// Creates an io_uring with `entries` submission entries, rounded up to a power of two.
    ///
    /// # Errors
    /// If the kernel has no io_uring, forbids it, or may drop completions (before Linux 5.11). The message names the
    /// cause.
    pub fn new(entries: u32) -> io::Result<Self> {
        let uring = build(entries).map_err(explain_setup_error)?;
        let params = uring.params();
        if !params.is_feature_nodrop() || !params.is_feature_ext_arg() {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "this kernel's io_uring may drop completions; Linux 5.11 or newer is needed",
            ));
        }
        let core = Core {
            uring: RefCell::new(uring),
            slots: RefCell::default(),
            completions: RefCell::default(),
            closed: Cell::new(false),
            abandoned: Cell::new(false),
            enters: Cell::new(0),
        };
        Ok(Self { handle: UringHandle { core: Rc::new(core) } })
    }

    /// A handle for queueing operations.
    pub fn handle(&self) -> UringHandle {
        self.handle.clone()
    }

    /// Waits until all operations have completed, except those that wait for peers. Returns false after `timeout`.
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

impl Deref for Uring {
    type Target = UringHandle;

    fn deref(&self) -> &UringHandle {
        &self.handle
    }
}

impl Drop for Uring {
    fn drop(&mut self) {
        let _ = self.submit();
        self.core.closed.set(true);
        if self.in_flight() > 0 {
            let everything = types::CancelBuilder::any();
            // Some kernels do not support this kind of cancellation. The wait below is limited in any case.
            let _ = self.core.uring.borrow().submitter().register_sync_cancel(Some(DROP_TIMEOUT.into()), everything);
            self.drain_until(DROP_TIMEOUT, Slots::in_flight);
        }
        self.core.abandoned.set(true);
        let left = self.core.slots.borrow_mut().abandon();
        if !left.is_empty() {
            tracing::warn!(
                operations = left.len(),
                "an io_uring was closed with operations in flight; their memory is leaked"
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
impl UringHandle {
    /// Submits queued operations, and blocks until something completes or `timeout` has passed. Call
    /// [`reap`](Self::reap) afterwards.
    pub fn submit_and_wait(&self, timeout: Option<Duration>) {
        // Completions that were read and not reaped must not wait for this sleep.
        if self.core.completions.borrow().is_empty() {
            self.core.submit_and_wait(timeout);
        }
    }

    /// Operations that are queued or in the kernel, orphans included.
    pub fn in_flight(&self) -> usize {
        self.core.slots.borrow().in_flight()
    }

    /// Number of system calls made for this io_uring.
    pub fn enters(&self) -> u64 {
        self.core.enters.get()
    }

    /// Submits all queued operations with one system call, or none if the queue is empty. Returns their number.
    ///
    /// # Errors
    /// If the kernel keeps refusing them. They stay queued.
    pub fn submit(&self) -> io::Result<usize> {
        self.core.submit()
    }

    /// Reads the available completions and wakes their tasks. Returns the number of completions.
    ///
    /// Makes a system call only if the kernel has flagged that completions are waiting for one.
    pub fn reap(&self) -> usize {
        if self.core.abandoned.get() {
            return 0;
        }
        self.core.collect();
        let mut count = 0;
        loop {
            let Some((user_data, result)) = self.core.completions.borrow_mut().pop_front() else { return count };
            count += 1;
            if user_data == USER_DATA_IGNORED {
                continue;
            }
            let finished = self.core.slots.borrow_mut().complete(user_data as u32, result);
            // Nothing is borrowed from here on, because a callback, a guard or a waker may queue further operations.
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

/// Operations. Each is queued without a system call, and runs after the next submit whether it is awaited or not.
/// Dropping the future of an operation that waits for a peer also cancels it.
impl UringHandle {
    /// Reads a file at `offset` into `into`. For a stream in blocking mode, reads the next bytes. See [`Read`] for
    /// short reads.
    pub fn read_at(&self, fd: impl Into<Fd>, into: SpanMut, offset: u64) -> Read {
        let fd = fd.into();
        let entry = opcode::Read::new(fd.raw(), into.start().as_ptr(), op_length(into.len())).offset(offset).build();
        // The guard holds the owner of the whole span, so the destination is released by the completion and not
        // earlier.
        let guard = Guard { fd: Some(fd.into_owner()), memory: Some(Rc::clone(into.owner())), ..Guard::default() };
        Read::new(self.start(&entry, guard, OnDrop::Cancel), into)
    }

    /// Writes `from` to a file at `offset`. Returns the number of written bytes.
    pub fn write_at(&self, fd: impl Into<Fd>, from: &Span, offset: u64) -> Op {
        let fd = fd.into();
        let entry = opcode::Write::new(fd.raw(), from.as_ptr(), op_length(from.len())).offset(offset).build();
        let guard = Guard { fd: Some(fd.into_owner()), memory: Some(Rc::clone(from.owner())), ..Guard::default() };
        self.start(&entry, guard, OnDrop::LetRun)
    }

    /// Waits until `fd` has one of `events`, as in poll(2). Returns its events.
    pub fn poll_add(&self, fd: impl Into<Fd>, events: u32) -> Op {
        let fd = fd.into();
        let entry = opcode::PollAdd::new(fd.raw(), events).build();
        let guard = Guard { fd: Some(fd.into_owner()), waits_for_peer: true, ..Guard::default() };
        self.start(&entry, guard, OnDrop::Cancel)
    }

    /// Makes the content of a file durable.
    pub fn fsync(&self, fd: impl Into<Fd>) -> Op {
        let fd = fd.into();
        let entry = opcode::Fsync::new(fd.raw()).build();
        self.start(&entry, Guard { fd: Some(fd.into_owner()), ..Guard::default() }, OnDrop::LetRun)
    }

    /// Allocates `len` bytes at `offset`, or frees them with `PUNCH_HOLE`. Runs on a kernel thread, not on the shard's
    /// core.
    pub fn fallocate(&self, fd: impl Into<Fd>, mode: FallocateFlags, offset: u64, len: u64) -> Op {
        let fd = fd.into();
        let entry = fallocate_entry(&fd, mode, offset, len);
        self.start(&entry, Guard { fd: Some(fd.into_owner()), ..Guard::default() }, OnDrop::LetRun)
    }

    /// As [`fallocate`](Self::fallocate), but passes the result to `done` instead of a future.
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
        let entry = fallocate_entry(&fd, mode, range.start, range.end - range.start);
        self.detach(&entry, Guard { fd: Some(fd.into_owner()), memory, ..Guard::default() }, Box::new(done))
    }

    /// Calls madvise(2) for `len` bytes at `start`, on a kernel thread, and passes the result to `done`.
    ///
    /// # Safety
    /// The bytes must be part of one mapping of a shared file that lives as long as a clone of `memory`. The advice must
    /// not change their content.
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
        let entry = opcode::Madvise::new(start.cast(), len as libc::off_t, advice).build();
        self.detach(&entry, Guard { memory: Some(memory), ..Guard::default() }, Box::new(done))
    }

    /// Closes a descriptor on a kernel thread, because the last close of a block frees its pages.
    ///
    /// # Errors
    /// If the operation is refused. The descriptor is then closed on this thread, and `done` is dropped without a call.
    pub(crate) fn close_then(&self, fd: OwnedFd, done: impl FnOnce(io::Result<u32>) + 'static) -> io::Result<()> {
        let raw = fd.into_raw_fd();
        let entry = opcode::Close::new(types::Fd(raw)).build().flags(Flags::ASYNC);
        self.detach(&entry, Guard::default(), Box::new(done)).inspect_err(|_| {
            // SAFETY: the descriptor was ours (into_raw_fd), and the kernel was never told to close it.
            drop(unsafe { OwnedFd::from_raw_fd(raw) });
        })
    }
}

impl UringHandle {
    fn start(&self, entry: &Entry, guard: Guard, on_drop: OnDrop) -> Op {
        match self.core.push(entry, guard, None) {
            Ok(slot) => Op::in_flight(self.clone(), slot, on_drop),
            Err(error) => Op::refused(error),
        }
    }

    fn detach(&self, entry: &Entry, guard: Guard, done: Done) -> io::Result<()> {
        self.core.push(entry, guard, Some(done)).map(drop)
    }

    fn poll_op(&self, slot: u32, waker: &Waker) -> Option<i32> {
        let polled = self.core.slots.borrow_mut().poll(slot, waker);
        // A replaced waker is dropped here, after the borrow.
        polled.ok()
    }

    fn orphan_op(&self, slot: u32, on_drop: OnDrop) {
        let (in_flight, waker) = self.core.slots.borrow_mut().orphan(slot);
        drop(waker);
        if in_flight && on_drop == OnDrop::Cancel && !self.core.closed.get() {
            let entry = opcode::AsyncCancel::new(u64::from(slot)).build().user_data(USER_DATA_IGNORED);
            // Without the cancellation the orphan ends later, when its peer acts.
            let _ = self.core.push_entry(&entry);
        }
    }
}

impl Core {
    fn push(&self, entry: &Entry, guard: Guard, done: Option<Done>) -> io::Result<u32> {
        if self.closed.get() {
            drop(guard);
            return Err(io::Error::new(io::ErrorKind::BrokenPipe, "the shard's io_uring is closed"));
        }
        let inserted = self.slots.borrow_mut().insert(guard, done);
        let slot = match inserted {
            Ok(slot) => slot,
            Err((guard, done)) => {
                drop(guard);
                drop(done);
                return Err(io::Error::new(io::ErrorKind::ResourceBusy, "too many operations in flight on this shard"));
            }
        };
        if let Err(error) = self.push_entry(&entry.clone().user_data(u64::from(slot))) {
            let (guard, done) = self.slots.borrow_mut().withdraw(slot);
            drop(guard);
            drop(done);
            return Err(error);
        }
        Ok(slot)
    }

    /// Queues an entry, and submits first if the queue is full. The memory of the entry must already be held by a slot.
    fn push_entry(&self, entry: &Entry) -> io::Result<()> {
        for _ in 0..SUBMIT_ATTEMPTS_MAX {
            // SAFETY: the slot holds the entry's memory and descriptor until the completion is read.
            if unsafe { self.uring.borrow_mut().submission().push(entry) }.is_ok() {
                return Ok(());
            }
            self.submit()?;
        }
        Err(io::Error::new(io::ErrorKind::ResourceBusy, "the kernel keeps refusing io_uring operations of this shard"))
    }

    fn submit(&self) -> io::Result<usize> {
        let mut submitted = 0;
        for _ in 0..SUBMIT_ATTEMPTS_MAX {
            if self.uring.borrow_mut().submission().is_empty() {
                return Ok(submitted);
            }
            self.enters.set(self.enters.get() + 1);
            let result = self.uring.borrow().submit();
            match result {
                Ok(count) => submitted += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // EBUSY and EAGAIN: the completion queue is full, or memory is short. Reading completions is all that
                // can help.
                Err(error) if matches!(error.raw_os_error(), Some(libc::EBUSY | libc::EAGAIN)) => {
                    self.take_completions()
                }
                Err(error) => return Err(error),
            }
        }
        if self.uring.borrow_mut().submission().is_empty() {
            return Ok(submitted);
        }
        Err(io::Error::new(io::ErrorKind::ResourceBusy, "the kernel keeps refusing io_uring operations of this shard"))
    }

    fn submit_and_wait(&self, timeout: Option<Duration>) {
        let uring = self.uring.borrow();
        self.enters.set(self.enters.get() + 1);
        // After a timeout, a signal or a full completion queue, the caller's next turn continues.
        let _ = match timeout.map(types::Timespec::from) {
            Some(timespec) => uring.submitter().submit_with_args(1, &types::SubmitArgs::new().timespec(&timespec)),
            None => uring.submit_and_wait(1),
        };
    }

    /// Reads completions from the kernel's queue. Enters the kernel first if it has flagged more of them.
    fn collect(&self) {
        let waiting = {
            let mut uring = self.uring.borrow_mut();
            let queue = uring.submission();
            queue.taskrun() || queue.cq_overflow()
        };
        self.take_completions();
        if waiting {
            self.enters.set(self.enters.get() + 1);
            // After an error the flag stays set, so the next reap tries again.
            let _ = self.uring.borrow().submit();
            self.take_completions();
        }
    }

    fn take_completions(&self) {
        let mut uring = self.uring.borrow_mut();
        self.completions.borrow_mut().extend(uring.completion().map(|entry| (entry.user_data(), entry.result())));
    }
}

fn fallocate_entry(fd: &Fd, mode: FallocateFlags, offset: u64, len: u64) -> Entry {
    opcode::Fallocate::new(fd.raw(), len).offset(offset).mode(mode.bits() as i32).build()
}

/// The length of one operation, which the kernel counts in 32 bits. A longer span is read or written only in part, as
/// with any short read or write.
fn op_length(len: usize) -> u32 {
    u32::try_from(len).unwrap_or(i32::MAX as u32)
}

fn build(entries: u32) -> io::Result<IoUring> {
    let cq_entries = entries.next_power_of_two().saturating_mul(CQ_ENTRIES_PER_SQ);
    let mut preferred = IoUring::builder();
    preferred.setup_clamp().setup_cqsize(cq_entries).setup_submit_all();
    preferred.setup_single_issuer().setup_coop_taskrun().setup_taskrun_flag();
    match preferred.build(entries) {
        // Kernels before 6.0 do not know these flags, and work without them.
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
            IoUring::builder().setup_clamp().setup_cqsize(cq_entries).build(entries)
        }
        result => result,
    }
}

/// Checks that this process may use io_uring. The ring is opened and closed by a thread of its own, because closing it
/// interrupts the next system call of the thread that opened it.
///
/// # Errors
/// The error of the kernel, with its cause and the next step.
pub(crate) fn check_allowed() -> io::Result<()> {
    let checked = std::thread::spawn(|| build(1).map(drop)).join();
    checked.unwrap_or_else(|panic| std::panic::resume_unwind(panic)).map_err(explain_setup_error)
}

fn is_disabled() -> bool {
    std::fs::read_to_string("/proc/sys/kernel/io_uring_disabled").is_ok_and(|value| value.trim() != "0")
}

/// Adds the cause and the next step to an error of io_uring_setup.
fn explain_setup_error(error: io::Error) -> io::Error {
    let why = match error.raw_os_error() {
        Some(libc::ENOSYS) => {
            "this kernel has no io_uring, or a seccomp profile hides it, as that of Podman does; use Linux 5.19 or newer, \
             and start a container with `--security-opt seccomp=unconfined`"
        }
        Some(libc::EPERM | libc::EACCES) if is_disabled() => {
            "io_uring is switched off on this machine; allow it with `sysctl kernel.io_uring_disabled=0`"
        }
        Some(libc::EPERM | libc::EACCES) => {
            "a seccomp profile forbids io_uring, as that of Docker does; start the container with a profile that allows it, \
             or with `--security-opt seccomp=unconfined`"
        }
        Some(libc::ENOMEM) => "io_uring may not lock enough memory; raise `ulimit -l`",
        Some(libc::EMFILE | libc::ENFILE) => "no descriptor is left for io_uring; raise `ulimit -n`",
        _ => return error,
    };
    io::Error::new(error.kind(), format!("{why} ({error})"))
}
