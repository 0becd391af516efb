//! Runs the tasks of a shard on the glommio runtime, in one queue for reads and one for background work. glommio
//! divides the core's CPU time between the two queues.
//!
//! The thread never sleeps inside glommio, because glommio 0.9 needs four system calls and two timers for each sleep.
//! Instead, the event loop runs as a glommio task and sleeps in the shard's own I/O queue, which takes one system call.
//! glommio's io_urings stay unused.
//!
//! As a result, glommio cannot wake this thread when another thread calls one of its wakers. So glommio's wakers must
//! be used only on this thread.

use super::{Queue, panic_message};
use futures::FutureExt;
use glommio::{Latency, LocalExecutor, LocalExecutorBuilder, Shares, TaskQueueHandle};
use rustix::process::{Resource, getrlimit};
use rustix::thread::{CapabilitySet, capabilities};
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

/// The CPU shares of the background queue. Reads run in glommio's default queue, which has 1,000 shares.
const BACKGROUND_SHARES: usize = 250;
/// Entries of each of glommio's io_urings.
const RING_ENTRIES: usize = 16;
/// The locked memory that each shard needs. If `ulimit -l` allowed less than this per shard, glommio could use up the
/// memory that a later shard needs for its own io_uring.
const LOCKED_BYTES_MIN: u64 = 512 << 10;
/// An interval so long that glommio's preemption timer never fires; tasks yield by themselves. If the timer fired just
/// after a poll for I/O, glommio 0.9 would go to sleep although tasks are ready.
const PREEMPT_INTERVAL: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);

/// The glommio executor of this thread, before it runs.
pub(crate) struct Glommio(LocalExecutor);

impl Glommio {
    /// Starts the executor for one of `shards` shards. io_uring must be allowed.
    ///
    /// # Errors
    /// The reason why it cannot start.
    pub(crate) fn start(shards: u16) -> Result<Self, String> {
        let is_exempt = capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::IPC_LOCK));
        let needed_bytes = LOCKED_BYTES_MIN * if is_exempt { 1 } else { u64::from(shards) };
        if getrlimit(Resource::Memlock).current.is_some_and(|limit| limit < needed_bytes) {
            return Err(format!("`ulimit -l` is below {}", needed_bytes >> 10));
        }
        let make = || {
            LocalExecutorBuilder::default().io_memory(0).ring_depth(RING_ENTRIES).preempt_timer(PREEMPT_INTERVAL).make()
        };
        let made = std::panic::catch_unwind(make).map_err(|panic| panic_message(&*panic).to_owned())?;
        made.map(Self).map_err(|error| error.to_string())
    }

    pub(super) fn run(self, main: impl Future<Output = ()>) {
        self.0.run(main);
    }
}

/// The queues of a running glommio.
pub(super) struct TaskQueues(Rc<State>);

struct State {
    background: TaskQueueHandle,
    background_tasks: Cell<usize>,
    /// glommio's wakers, by the numbers of their tasks. A task has none until glommio first runs it.
    wakers: RefCell<Vec<Option<Waker>>>,
}

impl TaskQueues {
    pub(super) fn new() -> Self {
        let shares = Shares::Static(BACKGROUND_SHARES);
        let background = glommio::executor().create_task_queue(shares, Latency::NotImportant, "background");
        Self(Rc::new(State { background, background_tasks: Cell::new(0), wakers: RefCell::default() }))
    }

    /// Has glommio call `run` soon, and again after each [`TaskQueues::wake`], until it returns `Ready`.
    pub(super) fn spawn(&self, queue: Queue, number: usize, run: impl Fn() -> Poll<()> + 'static) {
        let state = Rc::clone(&self.0);
        let is_background = queue == Queue::Background;
        state.background_tasks.update(|count| count + usize::from(is_background));
        if state.wakers.borrow().len() <= number {
            state.wakers.borrow_mut().resize(number + 1, None);
        }
        let task = poll_fn(move |context| {
            state.wakers.borrow_mut()[number].get_or_insert_with(|| context.waker().clone());
            if is_background {
                // Make glommio choose a task queue again once this task has had its turn, so that reads can run next.
                // Polling the yield future once is enough for that. Awaiting it would suspend this task before its
                // turn.
                glommio::executor().yield_task_queue_now().now_or_never();
            }
            run().map(|()| {
                state.wakers.borrow_mut()[number] = None;
                state.background_tasks.update(|count| count - usize::from(is_background));
            })
        });
        let handle = if is_background { self.0.background } else { TaskQueueHandle::default() };
        glommio::spawn_local_into(task, handle).expect(QUEUES_STAY).detach();
    }

    pub(super) fn wake(&self, number: usize) {
        if let Some(Some(waker)) = self.0.wakers.borrow().get(number) {
            waker.wake_by_ref();
        }
    }

    /// Wakes every task one last time so that it can finish. glommio frees a task's memory only when the task finishes.
    pub(super) fn close(self) {
        self.0.wakers.borrow().iter().flatten().for_each(Waker::wake_by_ref);
    }

    /// Lets other tasks run: reads that are ready, and background tasks that are within their CPU share. If `has_run`
    /// reports that none ran, the core is idle, so background tasks get to run even beyond their share.
    pub(super) fn turn<HasRun: Fn() -> bool>(&self, has_run: HasRun) -> impl Future<Output = ()> + use<HasRun> {
        let background = (self.0.background_tasks.get() > 0).then_some(self.0.background);
        async move {
            let Some(background) = background else { return glommio::executor().yield_now().await };
            glommio::executor().yield_task_queue_now().await;
            if !has_run() {
                let behind_ready_tasks = async { glommio::executor().yield_task_queue_now().now_or_never() };
                glommio::spawn_local_into(behind_ready_tasks, background).expect(QUEUES_STAY).await;
            }
        }
    }
}

const QUEUES_STAY: &str = "no task queue is ever removed";
