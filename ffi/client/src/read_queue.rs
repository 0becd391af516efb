//! Asynchronous reads, for programs that keep many in flight from one thread.

use crate::error::Error;
use crate::file::File;
use crate::job_pool::{Completed, Job, JobPool};
use core::time::Duration;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};

/// A queue of reads, used like io_uring: submit a batch, do something else, and take the completions.
///
/// A fixed number of threads execute the reads, each one at a time. [`File::read_mapped`] is faster for bytes that are
/// already mapped, because it wakes no thread. The queue's descriptor is readable while there are completions to take, for
/// poll(2) and async runtimes. Dropping the queue discards the reads that have not started, and waits for the others.
pub struct ReadQueue<B: AsMut<[u8]> + Send + 'static>(JobPool<QueuedRead<B>>);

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

impl<B: AsMut<[u8]> + Send + 'static> Job for QueuedRead<B> {
    fn run(&mut self) -> Result<usize, Error> {
        self.file.read_at(self.buffer.as_mut(), self.offset)
    }
}

impl<B: AsMut<[u8]> + Send + 'static> ReadQueue<B> {
    /// A queue that holds up to `entries_max` reads, from their submission until their completions are taken, and executes
    /// `thread_count` of them at the same time, but at least one.
    ///
    /// # Errors
    /// If the system has no thread or descriptor left.
    pub fn new(entries_max: usize, thread_count: u32) -> io::Result<Self> {
        JobPool::new(entries_max, (thread_count as usize).min(entries_max).max(1)).map(Self)
    }

    /// Takes as many reads from the iterator as there is room for, and returns their number. Does not wait for them.
    pub fn submit(&self, reads: &mut impl Iterator<Item = QueuedRead<B>>) -> usize {
        self.0.submit(reads)
    }

    /// Takes up to `count` completed reads, each with its result as of [`File::read_at`], in the order in which they ended.
    /// Waits for the first one, up to `timeout` if there is one. Returns none if the time is over or the queue is empty.
    pub fn wait(&self, count: usize, timeout: Option<Duration>) -> Vec<(QueuedRead<B>, Result<usize, Error>)> {
        self.0.wait(count, timeout).into_iter().map(|Completed { job, result }| (job, result)).collect()
    }
}

impl<B: AsMut<[u8]> + Send + 'static> AsFd for ReadQueue<B> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.eventfd()
    }
}
