//! A submission and completion queue for reads, for programs that keep many reads in flight without an async runtime.
//!
//! ```text
//! submit ──in turn──► a few threads, each with any number of reads in flight ──► completed ──► wait
//!                                                                                   └──► eventfd, readable while it is not empty
//! ```

use super::File;
use crate::error::Error;
use core::panic::AssertUnwindSafe;
use core::time::Duration;
use futures::channel::{mpsc, oneshot};
use futures::{FutureExt as _, StreamExt as _};
use parking_lot::{Condvar, Mutex};
use rustix::event::{EventfdFlags, eventfd};
use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::thread::{self, JoinHandle};

/// A queue of reads, used like io_uring: submit a batch, do something else, and take the completions.
///
/// All submitted reads are in flight at once; a fixed number of threads copy their bytes. [`File::read_mapped`] is
/// faster for bytes that are already mapped, because it wakes no thread. The queue's descriptor is readable while there
/// are completions to take, for poll(2). Dropping the queue cancels its reads, and no buffer is written to afterwards.
pub struct ReadQueue<B: AsMut<[u8]> + Send + 'static> {
    shared: Arc<Shared<B>>,
    entries_max: usize,
    threads: Vec<Reader<B>>,
}

/// A read that owns its buffer.
#[derive(Debug)]
pub struct QueuedRead<B> {
    /// The file.
    pub file: File,
    /// Offset in the file, in bytes.
    pub offset: u64,
    /// Receives the bytes; its length is that of the read.
    pub buffer: B,
    /// Any number by which the program recognizes the read.
    pub user_data: u64,
}

type Completion<B> = (QueuedRead<B>, Result<usize, Error>);

/// A thread of a queue.
struct Reader<B> {
    /// Sends reads to the thread. The queue's `entries_max` limits how many can wait here.
    reads: mpsc::UnboundedSender<QueuedRead<B>>,
    /// Dropping this sender stops the thread.
    running: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

struct Shared<B> {
    state: Mutex<State<B>>,
    /// Signalled when a read has completed, or none is left.
    has_completed: Condvar,
    eventfd: OwnedFd,
}

struct State<B> {
    /// The number of submitted reads whose completions have not been taken yet.
    entries: usize,
    submitted: usize,
    completed: VecDeque<Completion<B>>,
}

impl<B: AsMut<[u8]> + Send + 'static> ReadQueue<B> {
    /// A queue that holds up to `entries_max` reads, from their submission until their completions are taken. It has
    /// `thread_count` threads, but at least one.
    ///
    /// # Errors
    /// If the system has no thread or descriptor left.
    pub fn new(entries_max: usize, thread_count: u32) -> io::Result<Self> {
        let eventfd = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        let state = Mutex::new(State { entries: 0, submitted: 0, completed: VecDeque::new() });
        let shared = Arc::new(Shared { state, has_completed: Condvar::new(), eventfd });
        let mut queue = Self { shared, entries_max, threads: Vec::new() };
        for _ in 0..(thread_count as usize).min(entries_max).max(1) {
            let shared = Arc::clone(&queue.shared);
            let (reads, submitted) = mpsc::unbounded();
            let (running, stopped) = oneshot::channel();
            let run = move || {
                let reading = submitted.for_each_concurrent(None, |read| shared.execute(read));
                citius_rpc::block_on(citius_rpc::race(stopped.map(drop), reading));
            };
            queue.threads.push(Reader {
                reads,
                running,
                thread: thread::Builder::new().name("citius-queue".into()).spawn(run)?,
            });
        }
        Ok(queue)
    }

    /// Takes as many reads from the iterator as there is room for, and returns their number. Does not wait for them.
    pub fn submit(&self, reads: &mut impl Iterator<Item = QueuedRead<B>>) -> usize {
        let state = &mut *self.shared.state.lock();
        let before = state.entries;
        for read in reads.take(self.entries_max - before) {
            let sent = self.threads[state.submitted % self.threads.len()].reads.unbounded_send(read);
            assert!(sent.is_ok(), "the threads run until the queue is dropped");
            (state.entries, state.submitted) = (state.entries + 1, state.submitted.wrapping_add(1));
        }
        state.entries - before
    }

    /// Takes up to `count` completed reads, each with its result as from [`File::read_at`], in the order in which they
    /// ended. Waits for the first one, up to `timeout` if there is one. Returns none if the time is over or the queue
    /// is empty.
    pub fn wait(&self, count: usize, timeout: Option<Duration>) -> Vec<Completion<B>> {
        let Shared { state, has_completed, eventfd } = &*self.shared;
        let mut state = state.lock();
        let must_wait = |state: &mut State<B>| state.completed.is_empty() && state.entries > 0;
        has_completed.wait_while_for(&mut state, must_wait, timeout.unwrap_or(Duration::MAX));
        let count = count.min(state.completed.len());
        let taken = state.completed.drain(..count).collect();
        state.entries -= count;
        if count > 0 && state.completed.is_empty() {
            let _ = rustix::io::read(eventfd, &mut [0; 8]);
        }
        if state.entries == 0 {
            // No reads are outstanding. Wake the other waiting threads, because no completion will arrive for them.
            has_completed.notify_all();
        }
        taken
    }
}

impl<B: AsMut<[u8]>> Shared<B> {
    async fn execute(&self, mut read: QueuedRead<B>) {
        let reading = async { read.file.0.read_at(read.buffer.as_mut(), read.offset).await };
        let result = AssertUnwindSafe(reading).catch_unwind().await;
        let result = result.unwrap_or_else(|payload| Err(Error::from_panic(&*payload)));
        let mut state = self.state.lock();
        if state.completed.is_empty() {
            // The eventfd's counter is 0 here, so this write cannot overflow it and fail.
            let _ = rustix::io::write(&self.eventfd, &1_u64.to_ne_bytes());
        }
        state.completed.push_back((read, result));
        self.has_completed.notify_one();
    }
}

impl<B: AsMut<[u8]> + Send + 'static> AsFd for ReadQueue<B> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.shared.eventfd.as_fd()
    }
}

impl<B: AsMut<[u8]> + Send + 'static> Drop for ReadQueue<B> {
    fn drop(&mut self) {
        for Reader { running, thread, .. } in self.threads.drain(..) {
            drop(running);
            // The result can be ignored, because `execute` catches the panics of reads.
            let _ = thread.join();
        }
    }
}
