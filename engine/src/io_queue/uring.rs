//! The driver for io_uring.
//!
//! With `COOP_TASKRUN`, the kernel does not interrupt the thread to deliver completions, but waits until the thread
//! next enters the kernel. With `TASKRUN_FLAG`, it sets a flag while such completions are pending, so `reap` makes a
//! system call only then. `DEFER_TASKRUN` is not used, because a busy thread would need a system call for every `reap`.

#![allow(unsafe_code)]

use super::DROP_TIMEOUT;
use super::driver::{Call, Completion, Driver, Request};
use io_uring::squeue::{Entry, Flags};
use io_uring::types::{self, Fd};
use io_uring::{IoUring, opcode};
use rustix::thread::{CpuSet, sched_getaffinity};
use std::collections::VecDeque;
use std::io;
use std::time::Duration;

/// The size of the completion queue, as a multiple of the submission queue's. It is larger because operations leave the
/// submission queue when submitted, but many stay in flight for long and may complete together.
const CQ_ENTRIES_PER_SQ: u32 = 4;
/// How many times submitting a full queue is tried before a new operation is refused.
const SUBMIT_ATTEMPTS_MAX: usize = 16;
/// The `user_data` of cancellation requests, whose own completions are ignored.
const USER_DATA_IGNORED: u64 = u64::MAX;

pub(super) struct Uring {
    uring: IoUring,
    completions: VecDeque<Completion>,
}

impl Uring {
    pub(super) fn new(entries: u32) -> io::Result<Self> {
        let uring = build(entries).map_err(|error| explain_setup_error(&error))?;
        if !uring.params().is_feature_nodrop() || !uring.params().is_feature_ext_arg() {
            return Err(io::Error::new(io::ErrorKind::Unsupported, "io_uring may drop completions before Linux 5.11"));
        }
        if let Err(error) = move_kernel_threads(&uring) {
            tracing::debug!(%error, "the kernel threads of an I/O queue may share the core of their shard");
        }
        Ok(Self { uring, completions: VecDeque::new() })
    }

    /// Adds an entry to the submission queue, after submitting the queue if it is full.
    ///
    /// # Safety
    /// As [`Driver::push`].
    unsafe fn push_entry(&mut self, entry: &Entry) -> io::Result<()> {
        if self.uring.submission().is_full() {
            self.submit()?;
        }
        // SAFETY: the caller keeps the entry's memory and file descriptor valid until the operation completes.
        unsafe { self.uring.submission().push(entry) }.map_err(io::Error::other)
    }

    fn take_completions(&mut self) {
        let wanted = self.uring.completion().filter(|entry| entry.user_data() != USER_DATA_IGNORED);
        self.completions.extend(wanted.map(|entry| (entry.user_data() as u32, entry.result())));
    }
}

impl Driver for Uring {
    unsafe fn push(&mut self, slot: u32, request: Request) -> io::Result<()> {
        let entry = match request {
            Request::Poll { fd, events } => opcode::PollAdd::new(Fd(fd), events).build(),
            Request::Call(call) => match call {
                Call::Read { fd, into, len, offset } => opcode::Read::new(Fd(fd), into, len).offset(offset).build(),
                Call::Fallocate { fd, mode, offset, len } => {
                    opcode::Fallocate::new(Fd(fd), len).offset(offset).mode(mode).build()
                }
                Call::Madvise { start, len, advice } => {
                    opcode::Madvise::new(start.cast(), len as libc::off_t, advice).build()
                }
                Call::Close(fd) => opcode::Close::new(Fd(fd)).build().flags(Flags::ASYNC),
            },
        };
        // SAFETY: `push_entry` has the same contract as this function.
        unsafe { self.push_entry(&entry.user_data(slot.into())) }
    }

    fn cancel(&mut self, slot: u32) {
        let entry = opcode::AsyncCancel::new(slot.into()).build().user_data(USER_DATA_IGNORED);
        // SAFETY: a cancellation refers to no memory and no descriptor.
        // A failure to queue the cancellation is ignored. The operation then just ends later, for example when the peer
        // of its socket sends data or disconnects.
        let _ = unsafe { self.push_entry(&entry) };
    }

    fn cancel_all(&mut self) {
        // The error is ignored, because some kernels cannot cancel all requests at once. The caller waits only a
        // limited time for the requests to end, so it does not hang on such a kernel.
        let _ = self.uring.submitter().register_sync_cancel(Some(DROP_TIMEOUT.into()), types::CancelBuilder::any());
    }

    fn submit(&mut self) -> io::Result<usize> {
        let mut submitted = 0;
        for _ in 0..=SUBMIT_ATTEMPTS_MAX {
            if self.uring.submission().is_empty() {
                return Ok(submitted);
            }
            match self.uring.submit() {
                Ok(count) => submitted += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // The completion queue is full, or memory is short. Reading completions is all that can help.
                Err(error) if matches!(error.raw_os_error(), Some(libc::EBUSY | libc::EAGAIN)) => {
                    self.take_completions()
                }
                Err(error) => return Err(error),
            }
        }
        Err(io::Error::new(io::ErrorKind::ResourceBusy, "the kernel keeps refusing io_uring operations of this shard"))
    }

    fn submit_and_wait(&mut self, timeout: Option<Duration>) {
        if self.completions.is_empty() {
            // The error can be ignored. After a timeout, a signal or a full completion queue, the caller's next turn
            // tries again.
            let _ = match timeout.map(types::Timespec::from) {
                Some(time) => self.uring.submitter().submit_with_args(1, &types::SubmitArgs::new().timespec(&time)),
                None => self.uring.submit_and_wait(1),
            };
        }
    }

    /// Makes a system call only if the kernel has flagged that more completions are waiting.
    fn collect(&mut self) {
        let has_more = {
            let queue = self.uring.submission();
            queue.taskrun() || queue.cq_overflow()
        };
        self.take_completions();
        if has_more {
            // The error can be ignored: the kernel's flag for waiting completions stays set, so the next call tries
            // again.
            let _ = self.uring.submit();
            self.take_completions();
        }
    }

    fn next_completion(&mut self) -> Option<Completion> {
        self.completions.pop_front()
    }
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

/// Moves the kernel threads of a pinned thread's queue to the other cores of the process. They would inherit its core,
/// and reads would wait while they zero pages.
fn move_kernel_threads(uring: &IoUring) -> io::Result<()> {
    let (all, own) = (sched_getaffinity(Some(rustix::process::getpid()))?, sched_getaffinity(None)?);
    if own.count() >= all.count() {
        return Ok(());
    }
    // SAFETY: a set of cores consists of integers.
    let mut others: libc::cpu_set_t = unsafe { std::mem::zeroed() };
    for core in (0..CpuSet::MAX_CPU).filter(|core| all.is_set(*core) && !own.is_set(*core)) {
        // SAFETY: the call checks that the set has this core.
        unsafe { libc::CPU_SET(core, &mut others) };
    }
    uring.submitter().register_iowq_aff(&others)
}

fn explain_setup_error(error: &io::Error) -> io::Error {
    let is_disabled =
        || std::fs::read_to_string("/proc/sys/kernel/io_uring_disabled").is_ok_and(|value| value.trim() != "0");
    let why = match error.raw_os_error() {
        Some(libc::ENOSYS) => "this kernel has no io_uring, or a seccomp profile hides it",
        Some(libc::EPERM | libc::EACCES) if is_disabled() => "the sysctl kernel.io_uring_disabled forbids io_uring",
        Some(libc::EPERM | libc::EACCES) => "a seccomp profile forbids io_uring",
        Some(libc::ENOMEM) => "`ulimit -l` is too low for io_uring",
        Some(libc::EMFILE | libc::ENFILE) => "`ulimit -n` leaves no descriptor for io_uring",
        _ => "the kernel refuses io_uring",
    };
    io::Error::new(error.kind(), format!("{why} ({error})"))
}
