//! The interface between a shard's I/O queue and its backend, io_uring or epoll.

#![allow(unsafe_code)]

use super::uring::Uring;
use std::io;
use std::os::fd::RawFd;
use std::time::Duration;

/// How the shards of a worker talk to the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoEngine {
    /// io_uring, which submits all operations of an event-loop turn with one system call.
    IoUring,
    /// Uses epoll for sockets, and thread pools for blocking calls such as disk I/O and memory allocation. This engine
    /// needs no locked memory, and every seccomp profile allows it.
    Epoll,
}

impl IoEngine {
    /// Checks that the kernel lets this process create an io_uring.
    ///
    /// # Errors
    /// The error of the kernel, with its cause.
    pub fn check_io_uring() -> io::Result<()> {
        // Probe on a separate thread, because closing an io_uring interrupts the next system call of the thread that
        // opened it.
        let checked = std::thread::spawn(|| Uring::new(1).map(drop)).join();
        checked.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// The engine that `CITIUS_IO_ENGINE` names, or else the one that a worker would choose. This lets the tests run on
    /// both engines, and where io_uring is forbidden.
    pub fn of_environment() -> Self {
        let named = std::env::var("CITIUS_IO_ENGINE").ok().and_then(|name| name.parse().ok());
        named.unwrap_or_else(|| if Self::check_io_uring().is_ok() { Self::IoUring } else { Self::Epoll })
    }
}

impl std::str::FromStr for IoEngine {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        match name {
            "io_uring" | "io-uring" => Ok(Self::IoUring),
            "epoll" => Ok(Self::Epoll),
            _ => Err("expected io_uring or epoll"),
        }
    }
}

#[derive(Clone, Copy)]
pub(super) enum Request {
    Poll { fd: RawFd, events: u32 },
    Call(Call),
}

/// A system call that may block on a disk or on memory allocation, but never waits for the other end of a socket.
#[derive(Clone, Copy)]
pub(super) enum Call {
    Read { fd: RawFd, into: *mut u8, len: u32, offset: u64 },
    Fallocate { fd: RawFd, mode: i32, offset: u64, len: u64 },
    Madvise { start: *const u8, len: usize, advice: i32 },
    Close(RawFd),
}

// SAFETY: the pointers are only passed to the kernel, under the contract of `Driver::push`.
unsafe impl Send for Call {}

/// The slot number that identifies a request, and the request's result: a negative errno for an error.
pub(super) type Completion = (u32, i32);

/// Executes I/O requests. Each request that was pushed completes exactly once, in any order.
pub(super) trait Driver {
    /// Queues a request.
    ///
    /// # Safety
    /// Until the request's completion is taken, its buffer and descriptor must stay valid, and nothing else may access
    /// a buffer that it reads into. If the driver is dropped first, this applies forever.
    unsafe fn push(&mut self, slot: u32, request: Request) -> io::Result<()>;

    /// Tries to cancel a request, which then completes with `ECANCELED`. A blocking call, or a request that is about to
    /// complete, may still finish normally.
    fn cancel(&mut self, slot: u32);

    /// Tries to cancel all submitted requests. Blocking calls may still finish normally.
    fn cancel_all(&mut self);

    /// Submits the queued requests, and returns their number.
    fn submit(&mut self) -> io::Result<usize>;

    /// Submits the queued requests, and waits for a completion or the timeout. Returns at once if a completion is
    /// waiting to be taken.
    fn submit_and_wait(&mut self, timeout: Option<Duration>);

    /// Collects the completions that have arrived outside `submit` and `submit_and_wait`.
    fn collect(&mut self) {}

    fn next_completion(&mut self) -> Option<Completion>;
}
