//! Maps blocks ahead of sequential readers, in a few background tasks.
//!
//! Mapping a block makes its worker fetch the missing parts, so the next blocks are fetched while the reader still
//! copies this one. If the queue is full, a block is not read ahead; the reader maps it itself.

use citius_rpc::Runtime;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::{Arc, Weak};

/// The most blocks that may wait in the queue.
const QUEUE_MAX: usize = 16;
/// The most blocks that are mapped at the same time.
const TASKS_MAX: usize = 3;

/// An open file.
pub(crate) trait MapsAhead: Send + Sync + 'static {
    /// Maps a block ahead of its reader. Errors are ignored, since the reader will meet them.
    fn map_ahead(&self, index: u32) -> BoxFuture<'_, ()>;
}

/// The queue of blocks to map.
pub(crate) struct MapQueue(Mutex<State>, &'static dyn Runtime);

#[derive(Default)]
struct State {
    queue: VecDeque<Job>,
    tasks: usize,
}

struct Job {
    file: Weak<dyn MapsAhead>,
    index: u32,
}

impl MapQueue {
    pub(crate) fn new(runtime: &'static dyn Runtime) -> Self {
        Self(Mutex::default(), runtime)
    }

    /// Queues a block to be memory-mapped in the background, unless the queue is full.
    pub(crate) fn push(self: &Arc<Self>, file: &Arc<impl MapsAhead>, index: u32) {
        let mut state = self.0.lock();
        let is_known = |job: &Job| job.index == index && core::ptr::addr_eq(job.file.as_ptr(), Arc::as_ptr(file));
        if state.queue.len() >= QUEUE_MAX || state.queue.iter().any(is_known) {
            return;
        }
        state.queue.push_back(Job { file: Arc::downgrade(file) as _, index });
        // If no task can be started, only read-ahead is lost. The reads themselves still work.
        if state.tasks < TASKS_MAX && self.1.spawn(Box::pin(Arc::clone(self).run())).is_ok() {
            state.tasks += 1;
        }
    }

    /// Maps queued blocks until the queue is empty.
    async fn run(self: Arc<Self>) {
        while let Some(job) = self.take_job() {
            if let Some(file) = job.file.upgrade() {
                file.map_ahead(job.index).await;
            }
        }
    }

    fn take_job(&self) -> Option<Job> {
        let mut state = self.0.lock();
        let job = state.queue.pop_front();
        state.tasks -= usize::from(job.is_none());
        job
    }
}
