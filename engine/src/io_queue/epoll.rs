//! The driver for containers that forbid io_uring: epoll waits for sockets, and threads make the calls that block.
//!
//! Invariant: a descriptor is armed only while a request waits for it, and that request keeps it open. So a reused
//! descriptor number never gets an event of the file that had the number before.
//!
//! Each wait on a socket costs one `epoll_ctl`, and each iteration of the event loop costs one `epoll_wait`. A blocking
//! call costs two thread wake-ups.

#![allow(unsafe_code)]

use super::driver::{Call, Completion, Driver, Request};
use crate::executor::{clear_eventfd, new_eventfd, signal_eventfd};
use hashbrown::HashMap;
use parking_lot::Mutex;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::io::Errno;
use rustix::thread::{sched_getaffinity, sched_setaffinity};
use std::collections::VecDeque;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Runtime};

/// The maximum number of threads for the disk calls of one shard. They start on demand.
const DISK_THREADS_MAX: usize = 32;
/// The maximum number of threads for the calls that allocate and free memory: `fallocate`, `madvise` and `close`. They
/// have their own pool, so that a hung disk cannot block memory allocation.
const MEMORY_THREADS_MAX: usize = 4;
/// Idle threads never exit, because a process that has reached its thread limit could not start them again.
const THREAD_IDLE_TIMEOUT: Duration = Duration::from_secs(u32::MAX as u64);
const EVENTS_MAX: usize = 256;
/// The epoll token, used instead of a descriptor number, of the event that signals results from the threads.
const RESULTS_EVENT: u64 = u64::MAX;

pub(super) struct Epoll {
    epoll: OwnedFd,
    queued: VecDeque<(u32, Request)>,
    queued_max: usize,
    /// The waiting requests of each descriptor. Empty entries are kept, so that the next wait does not allocate.
    watches: HashMap<RawFd, Watch>,
    /// The descriptor on which each poll request waits, by the request's slot number.
    polled: HashMap<u32, RawFd>,
    disk_threads: Threads,
    memory_threads: Threads,
    results: Arc<Results>,
    completions: VecDeque<Completion>,
}

#[derive(Default)]
struct Watch {
    /// The slots of the waiting requests, with their events. A socket can have one request for receiving and one for
    /// sending.
    waiting: Vec<(u32, u32)>,
    armed: u32,
}

/// The results of the calls that the threads have finished. The eventfd is signalled when the list gets its first
/// entry.
struct Results {
    list: Mutex<Vec<Completion>>,
    eventfd: OwnedFd,
}

/// A thread pool. It is a tokio runtime of which only the blocking threads are used.
struct Threads(Option<Runtime>);

impl Epoll {
    pub(super) fn new(entries: u32) -> io::Result<Self> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let eventfd = new_eventfd()?;
        epoll::add(&epoll, &eventfd, EventData::new_u64(RESULTS_EVENT), EventFlags::IN)?;
        Ok(Self {
            epoll,
            queued: VecDeque::new(),
            queued_max: entries as usize,
            watches: HashMap::new(),
            polled: HashMap::new(),
            disk_threads: Threads::new("citius-disk-io", DISK_THREADS_MAX)?,
            memory_threads: Threads::new("citius-pages", MEMORY_THREADS_MAX)?,
            results: Arc::new(Results { list: Mutex::default(), eventfd }),
            completions: VecDeque::new(),
        })
    }

    fn start_queued(&mut self) {
        while let Some((slot, request)) = self.queued.pop_front() {
            match request {
                Request::Poll { fd, events } => {
                    let watch = self.watches.entry(fd).or_default();
                    watch.waiting.push((slot, events));
                    self.polled.insert(slot, fd);
                    if events & !watch.armed != 0 {
                        self.arm(fd);
                    }
                }
                Request::Call(call) => {
                    let is_for_disk = matches!(call, Call::Read { .. });
                    let threads = if is_for_disk { &self.disk_threads } else { &self.memory_threads };
                    let results = Arc::clone(&self.results);
                    // SAFETY: the caller of `push` keeps the buffer valid and the descriptor open until it has taken
                    // this result.
                    threads.run(move || results.add((slot, unsafe { execute(call) })));
                }
            }
        }
    }

    /// Registers a descriptor with epoll for the events that its requests wait for. If the kernel refuses, all of these
    /// requests fail.
    fn arm(&mut self, raw: RawFd) {
        let watch = self.watches.entry(raw).or_default();
        let wanted = watch.waiting.iter().fold(0, |all, (_, events)| all | events);
        if std::mem::replace(&mut watch.armed, wanted) == wanted {
            return;
        }
        // SAFETY: the caller of `push` keeps a descriptor open until it has taken the request's completion. A request
        // for this descriptor is waiting or has just been cancelled, so that has not happened yet.
        let fd = unsafe { BorrowedFd::borrow_raw(raw) };
        // The event bits of poll(2) and epoll are the same, so they need no conversion.
        let data = EventData::new_u64(raw as u64);
        let flags = EventFlags::from_bits_retain(wanted) | EventFlags::ONESHOT;
        let armed = match wanted {
            0 => epoll::delete(&self.epoll, fd),
            _ => match epoll::modify(&self.epoll, fd, data, flags) {
                Err(Errno::NOENT) => epoll::add(&self.epoll, fd, data, flags),
                modified => modified,
            },
        };
        if let Err(errno) = armed {
            watch.armed = 0;
            self.complete_polls(raw, |_, _| Some(-errno.raw_os_error()));
        }
    }

    /// Completes each request on `fd` for which `result_of(slot, events)` returns a result. The other requests keep
    /// waiting.
    fn complete_polls(&mut self, fd: RawFd, result_of: impl Fn(u32, u32) -> Option<i32>) {
        self.watches.entry(fd).or_default().waiting.retain(|&(slot, events)| {
            let Some(result) = result_of(slot, events) else { return true };
            self.polled.remove(&slot);
            self.completions.push_back((slot, result));
            false
        });
        self.arm(fd);
    }

    fn wait(&mut self, timeout: Option<Duration>) {
        let mut events = [MaybeUninit::uninit(); EVENTS_MAX];
        let timeout = timeout.and_then(|time| time.try_into().ok());
        // The wait fails only if a signal interrupts it.
        let Ok((events, _)) = epoll::wait(&self.epoll, &mut events, timeout.as_ref()) else { return };
        for &mut epoll::Event { flags, data, .. } in events {
            if data.u64() == RESULTS_EVENT {
                clear_eventfd(&self.results.eventfd);
                self.completions.extend(self.results.list.lock().drain(..));
                continue;
            }
            let fd = data.u64() as RawFd;
            let always = (EventFlags::ERR | EventFlags::HUP).bits();
            self.watches.entry(fd).or_default().armed = 0;
            self.complete_polls(fd, |_, events| {
                Some((flags.bits() & (events | always)) as i32).filter(|bits| *bits != 0)
            });
        }
    }
}

impl Driver for Epoll {
    unsafe fn push(&mut self, slot: u32, request: Request) -> io::Result<()> {
        if self.queued.len() >= self.queued_max {
            self.start_queued();
        }
        self.queued.push_back((slot, request));
        Ok(())
    }

    fn cancel(&mut self, slot: u32) {
        self.start_queued();
        if let Some(&fd) = self.polled.get(&slot) {
            self.complete_polls(fd, |waiting, _| (waiting == slot).then_some(-libc::ECANCELED));
        }
    }

    fn cancel_all(&mut self) {
        for fd in std::mem::take(&mut self.polled).into_values() {
            self.complete_polls(fd, |_, _| Some(-libc::ECANCELED));
        }
    }

    fn submit(&mut self) -> io::Result<usize> {
        let count = self.queued.len();
        self.start_queued();
        self.wait(Some(Duration::ZERO));
        Ok(count)
    }

    fn submit_and_wait(&mut self, timeout: Option<Duration>) {
        self.start_queued();
        let deadline = timeout.map(|time| Instant::now() + time);
        let mut time_left = timeout;
        while self.completions.is_empty() && time_left != Some(Duration::ZERO) {
            self.wait(time_left);
            time_left = deadline.map(|at| at.saturating_duration_since(Instant::now()));
        }
    }

    fn next_completion(&mut self) -> Option<Completion> {
        self.completions.pop_front()
    }
}

impl Results {
    fn add(&self, completion: Completion) {
        let mut list = self.list.lock();
        list.push(completion);
        if list.len() == 1 {
            drop(list);
            signal_eventfd(&self.eventfd);
        }
    }
}

impl Threads {
    fn new(name: &str, count_max: usize) -> io::Result<Self> {
        // A new thread inherits its shard's pinning to one core, so unpin it. If that fails, the thread still works.
        let unpin =
            || _ = sched_getaffinity(Some(rustix::process::getpid())).and_then(|cores| sched_setaffinity(None, &cores));
        let mut builder = Builder::new_current_thread();
        builder
            .max_blocking_threads(count_max)
            .thread_keep_alive(THREAD_IDLE_TIMEOUT)
            .thread_name(name)
            .on_thread_start(unpin);
        let threads = Self(Some(builder.build()?));
        threads.run(|| ());
        Ok(threads)
    }

    fn run(&self, work: impl FnOnce() + Send + 'static) {
        drop(self.0.as_ref().map(|runtime| runtime.spawn_blocking(work)));
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(citius_rpc::end_runtime);
    }
}

/// Makes a system call, and returns its result as io_uring would: a negative errno for an error.
///
/// # Safety
/// As [`Driver::push`].
unsafe fn execute(call: Call) -> i32 {
    loop {
        // SAFETY: the caller keeps the buffer valid and the descriptor open during the call.
        let result = unsafe {
            match call {
                Call::Read { fd, into, len, offset } => {
                    libc::pread(fd, into.cast(), len as usize, offset as i64) as i32
                }
                Call::Fallocate { fd, mode, offset, len } => libc::fallocate(fd, mode, offset as i64, len as i64),
                Call::Madvise { start, len, advice } => libc::madvise(start.cast_mut().cast(), len, advice),
                Call::Close(fd) => libc::close(fd),
            }
        };
        match io::Error::last_os_error().raw_os_error().filter(|_| result < 0) {
            // Do not retry `close`: the descriptor is closed even if the call is interrupted.
            Some(libc::EINTR) if !matches!(call, Call::Close(_)) => {}
            errno => return errno.map_or(result, |errno| -errno),
        }
    }
}
