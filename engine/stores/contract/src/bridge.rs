//! Passes fetches from shard threads, which must never block, to tokio.
//!
//! A shard submits a [`FetchJob`] and continues. The job runs on tokio and passes bytes from the network's buffers
//! directly to its sink. Its `done` is called exactly once, on a tokio thread, even if the runtime shuts down first.
//! The sink is dropped before that, so a shard that lent pages to it can then reuse them.
//!
//! Each store has its own limits, so that a slow or unreachable store does not delay the others: [`Bridge::new`]'s
//! `in_flight_max` jobs run and [`QUEUED_MAX`] more wait in order. The next one is returned with [`Error::Busy`].

use std::{
    collections::HashMap,
    fmt,
    ops::Range,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::{Semaphore, mpsc},
};

use crate::{Error, ReadSink, Result, StorePath, UnderStore, VersionToken};

/// Maximum number of waiting jobs for one store, while `in_flight_max` others run.
pub const QUEUED_MAX: usize = 4096;

/// A read of a range of one version of a file.
pub struct FetchJob {
    /// The store.
    pub store: Arc<dyn UnderStore>,
    /// The path in the store.
    pub path: StorePath,
    /// The version.
    pub token: VersionToken,
    /// The range in bytes.
    pub range: Range<u64>,
    /// Whether the range is the whole file.
    pub is_whole: bool,
    /// Receives the bytes.
    pub sink: Box<dyn ReadSink>,
    /// Called with the result.
    pub done: Box<dyn FnOnce(Result<()>) + Send>,
}

impl fmt::Debug for FetchJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FetchJob").field("path", &self.path).field("range", &self.range).finish_non_exhaustive()
    }
}

/// A job that was not accepted. Nothing was read, and `done` was not called.
#[derive(Debug)]
pub struct Rejected {
    /// The job.
    pub job: Box<FetchJob>,
    /// The reason.
    pub error: Error,
}

/// Passes jobs to tokio. Clones share their limits.
#[derive(Debug, Clone)]
pub struct Bridge {
    runtime: Handle,
    in_flight_max: usize,
    /// Keyed by the address of the store. No other store has this address while the entry's weak reference exists.
    queues: Arc<Mutex<HashMap<usize, StoreQueue>>>,
}

/// The queue of one store.
#[derive(Debug)]
struct StoreQueue {
    store: Weak<dyn UnderStore>,
    sender: mpsc::Sender<QueuedJob>,
}

impl Bridge {
    /// Creates a bridge to `runtime`. Each store can have up to `in_flight_max` jobs in progress.
    pub fn new(runtime: &Handle, in_flight_max: usize) -> Self {
        assert!(in_flight_max > 0, "a limit of zero would block every job");
        Self { runtime: runtime.clone(), in_flight_max, queues: Arc::default() }
    }

    /// Submits a job without blocking.
    ///
    /// # Errors
    /// Returns the job if the queue of its store is full or the runtime has ended.
    pub fn fetch(&self, job: FetchJob) -> std::result::Result<(), Rejected> {
        match self.queue_of(&job.store).try_reserve_owned() {
            Ok(place) => {
                place.send(QueuedJob::new(job));
                Ok(())
            }
            Err(mpsc::error::TrySendError::Full(_)) => Err(Rejected {
                job: Box::new(job),
                error: Error::Busy { what: "fetches from one under-store", limit: QUEUED_MAX },
            }),
            Err(mpsc::error::TrySendError::Closed(_)) => {
                let error = Error::Cancelled { path: job.path.to_string() };
                Err(Rejected { job: Box::new(job), error })
            }
        }
    }

    /// Returns the queue of a store. Its first job creates the queue, and also removes the queues of stores that no
    /// longer exist.
    fn queue_of(&self, store: &Arc<dyn UnderStore>) -> mpsc::Sender<QueuedJob> {
        let address = Arc::as_ptr(store).cast::<()>().addr();
        let mut queues = self.queues.lock();
        if let Some(entry) = queues.get(&address) {
            return entry.sender.clone();
        }
        queues.retain(|_, entry| entry.store.strong_count() > 0);
        let queue = self.open_queue();
        queues.insert(address, StoreQueue { store: Arc::downgrade(store), sender: queue.clone() });
        queue
    }

    /// Starts a dispatcher. It ends when the last sender of its queue is dropped.
    fn open_queue(&self) -> mpsc::Sender<QueuedJob> {
        let (queue, mut jobs) = mpsc::channel::<QueuedJob>(QUEUED_MAX);
        let slots = Arc::new(Semaphore::new(self.in_flight_max));
        self.runtime.spawn(async move {
            while let Some(job) = jobs.recv().await {
                let slot = Arc::clone(&slots).acquire_owned().await.expect("the semaphore is never closed");
                tokio::spawn(async move {
                    job.run().await;
                    drop(slot);
                });
            }
        });
        queue
    }
}

/// A job that reports its result even if it is dropped.
struct QueuedJob {
    /// `None` after the result was reported.
    job: Option<FetchJob>,
}

impl QueuedJob {
    fn new(job: FetchJob) -> Self {
        Self { job: Some(job) }
    }

    async fn run(mut self) {
        let job = self.job.as_mut().expect("a job runs once");
        let result = match job.is_whole {
            true => job.store.read_whole(&job.path, &job.token, job.range.end, &mut *job.sink).await,
            false => job.store.read(&job.path, &job.token, job.range.clone(), &mut *job.sink).await,
        };
        self.finish(result);
    }

    fn finish(&mut self, result: Result<()>) {
        if let Some(FetchJob { sink, done, .. }) = self.job.take() {
            drop(sink);
            done(result);
        }
    }
}

/// Reports a result if the runtime shuts down or the sink panics.
impl Drop for QueuedJob {
    fn drop(&mut self) {
        if let Some(job) = &self.job {
            let error = Error::Cancelled { path: job.path.to_string() };
            self.finish(Err(error));
        }
    }
}
