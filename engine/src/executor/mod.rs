//! The executor of a shard: one pinned thread, whose tasks glommio schedules. It knows no I/O and no timers.
//!
//! ```text
//!  reads        | task | task | event loop: no task is ready, so sleep in the I/O queue | reap, wake | task | ...
//!  background                 | step | step |                     ^ completions, sockets, the eventfd
//! ```
//!
//! | file | contents |
//! |---|---|
//! | `task_queues` | the two task queues of glommio; the only file that uses it |
//! | `pace` | limits the bytes that are copied or checksummed before the shard looks at its sockets again |
//!
//! Where glommio cannot start, all tasks share one queue, first in, first out.
//!
//! A wake-up on the shard's thread takes no lock and no system call. One from another thread is listed, and signals an
//! eventfd that the event loop polls.

mod pace;
mod task_queues;

pub(crate) use pace::STEP_BYTES_MAX;
pub(crate) use task_queues::Glommio;

use futures::FutureExt;
use futures::future::{Either, LocalBoxFuture};
use pace::Pace;
use rustix::event::{EventfdFlags, eventfd};
use rustix::thread::{CpuSet, sched_setaffinity};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{JoinHandle, ThreadId};
use task_queues::TaskQueues;

thread_local! {
    static THREAD: ThreadId = std::thread::current().id();
    static SCHEDULER: RefCell<Scheduler> = const { RefCell::new(Scheduler::Fifo(VecDeque::new())) };
}

/// Orders the ready tasks, which it knows by their numbers.
enum Scheduler {
    Glommio(TaskQueues),
    Fifo(VecDeque<usize>),
}

impl Scheduler {
    fn schedule(&mut self, number: usize) {
        match self {
            Self::Glommio(queues) => queues.wake(number),
            Self::Fifo(ready) => ready.push_back(number),
        }
    }
}

/// The task queue in which a task waits for the core.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Queue {
    /// Connections, and the requests that take little CPU time.
    Reads,
    /// Fetches, checksums and copies. They get a smaller share of a busy core.
    Background,
}

/// Runs the event loop of a shard on this thread. It may wait only in [`Executor::run_ready_tasks`].
pub(crate) fn run_event_loop(glommio: Option<Glommio>, event_loop: impl Future<Output = ()>) {
    match glommio {
        Some(glommio) => glommio.run(async {
            SCHEDULER.set(Scheduler::Glommio(TaskQueues::new()));
            event_loop.await;
            if let Scheduler::Glommio(queues) = SCHEDULER.replace(Scheduler::Fifo(VecDeque::new())) {
                queues.close();
            }
        }),
        None => event_loop.now_or_never().expect("the event loop runs the tasks itself, and so never waits"),
    }
}

/// The thread of a shard.
pub(crate) struct ShardThread(JoinHandle<()>);

impl ShardThread {
    /// Starts a shard on its core.
    pub(crate) fn spawn(shard: u16, core: Option<usize>, body: impl FnOnce() + Send + 'static) -> io::Result<Self> {
        let run = move || {
            if let Some(core) = core {
                let mut cores = CpuSet::new();
                cores.set(core);
                if let Err(error) = sched_setaffinity(None, &cores) {
                    tracing::warn!(shard, core, %error, "a shard cannot be pinned to its core, and shares the others");
                }
            }
            body();
        };
        std::thread::Builder::new().name(format!("citius-shard-{shard}")).spawn(run).map(Self)
    }

    /// Waits for the shard to stop.
    ///
    /// # Errors
    /// The reason, if it failed.
    pub(crate) fn join(self) -> Result<(), String> {
        self.0.join().map_err(|panic| panic_message(&*panic).to_owned())
    }
}

/// A handle to the executor of a shard. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Executor {
    tasks: Rc<RefCell<Tasks>>,
    pace: Rc<Pace>,
    remote: Arc<RemoteWakes>,
}

#[derive(Default)]
struct Tasks {
    /// `None` for a free number, and while its task runs.
    by_number: Vec<Option<Task>>,
    free: Vec<usize>,
    /// How often the scheduler has run a task.
    runs: u64,
}

struct Task {
    future: LocalBoxFuture<'static, ()>,
    state: Arc<TaskState>,
    waker: Waker,
}

struct TaskState {
    number: usize,
    /// Whether it was woken since its last poll.
    is_woken: AtomicBool,
    remote: Arc<RemoteWakes>,
}

struct RemoteWakes {
    shard: ThreadId,
    woken: Mutex<Vec<usize>>,
    eventfd: OwnedFd,
}

impl Wake for TaskState {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.is_woken.swap(true, Ordering::AcqRel) {
            return;
        }
        if THREAD.with(|thread| *thread == self.remote.shard) {
            // This fails only while the thread ends.
            let _ = SCHEDULER.try_with(|scheduler| scheduler.borrow_mut().schedule(self.number));
            return;
        }
        let mut woken = self.remote.woken.lock().unwrap_or_else(PoisonError::into_inner);
        woken.push(self.number);
        if woken.len() == 1 {
            drop(woken);
            signal_eventfd(&self.remote.eventfd);
        }
    }
}

impl Executor {
    /// The one executor of this thread. `eventfd` is signalled when another thread wakes a task.
    pub(crate) fn new(eventfd: OwnedFd) -> Self {
        let remote = RemoteWakes { shard: std::thread::current().id(), woken: Mutex::default(), eventfd };
        Self { tasks: Rc::default(), pace: Rc::default(), remote: remote.into() }
    }

    /// Spawns a task, and runs it until it first waits: a request so takes effect before the next one of its
    /// connection. A panic is logged and ends only the task, not the shard.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.spawn_in(Queue::Reads, task);
    }

    /// As [`Executor::spawn`], with a choice of the queue in which the task goes on.
    pub(crate) fn spawn_in(&self, queue: Queue, task: impl Future<Output = ()> + 'static) {
        self.start(queue, Box::pin(task));
    }

    fn start(&self, queue: Queue, future: LocalBoxFuture<'static, ()>) {
        let number = {
            let Tasks { by_number, free, .. } = &mut *self.tasks.borrow_mut();
            free.pop().unwrap_or_else(|| {
                by_number.push(None);
                by_number.len() - 1
            })
        };
        let state = Arc::new(TaskState { number, is_woken: false.into(), remote: Arc::clone(&self.remote) });
        if self.poll(number, Task { future, waker: Arc::clone(&state).into(), state }).is_pending() {
            SCHEDULER.with_borrow(|scheduler| {
                if let Scheduler::Glommio(queues) = scheduler {
                    let executor = self.clone();
                    queues.spawn(queue, number, move || executor.run(number));
                }
            });
        }
    }

    /// Gives the ready tasks a turn. If it returns false, no task is ready.
    pub(crate) async fn run_ready_tasks(&self) -> bool {
        let runs_before = self.tasks.borrow().runs;
        let has_run = || self.tasks.borrow().runs != runs_before;
        let next_of_fifo = || {
            SCHEDULER.with_borrow_mut(|scheduler| match scheduler {
                Scheduler::Fifo(ready) => ready.pop_front(),
                Scheduler::Glommio(_) => None,
            })
        };
        let turn = SCHEDULER.with_borrow(|scheduler| match scheduler {
            Scheduler::Glommio(queues) => Either::Left(queues.turn(has_run)),
            Scheduler::Fifo(ready) => Either::Right(ready.len()),
        });
        match turn {
            Either::Left(turn) => turn.await,
            Either::Right(count) => {
                for number in std::iter::from_fn(next_of_fifo).take(count) {
                    let _ = self.run(number);
                }
            }
        }
        has_run()
    }

    /// Polls a task if it was woken. Returns `Ready` if it has ended.
    fn run(&self, number: usize) -> Poll<()> {
        let mut tasks = self.tasks.borrow_mut();
        tasks.runs += 1;
        let Some(slot @ Some(_)) = tasks.by_number.get_mut(number) else { return Poll::Ready(()) };
        // An exchange, so that the task sees the work of a waker that has found it woken already.
        let woken = slot.take_if(|task| task.state.is_woken.swap(false, Ordering::AcqRel));
        drop(tasks);
        woken.map_or(Poll::Pending, |task| self.poll(number, task))
    }

    fn poll(&self, number: usize, mut task: Task) -> Poll<()> {
        let poll = move || task.future.poll_unpin(&mut Context::from_waker(&task.waker)).is_pending().then_some(task);
        let Some(pending) = catch_panic_sync(poll).flatten() else {
            self.tasks.borrow_mut().free.push(number);
            return Poll::Ready(());
        };
        self.tasks.borrow_mut().by_number[number] = Some(pending);
        Poll::Pending
    }

    /// Wakes the tasks that other threads have woken.
    pub(crate) fn deliver_remote_wakes(&self) {
        let mut woken = self.remote.woken.lock().unwrap_or_else(PoisonError::into_inner);
        SCHEDULER.with_borrow_mut(|scheduler| woken.drain(..).for_each(|number| scheduler.schedule(number)));
    }

    /// Drops all tasks, which hold their shard. Dropping one may spawn another.
    pub(crate) fn shut_down(&self) {
        while !self.tasks.take().by_number.is_empty() {}
    }
}

/// Runs a future. A panic is logged and returns `None`.
pub(crate) async fn catch_panic<T>(future: impl Future<Output = T>) -> Option<T> {
    log_panic(AssertUnwindSafe(future).catch_unwind().await)
}

/// As [`catch_panic`], for synchronous code.
pub(crate) fn catch_panic_sync<T>(body: impl FnOnce() -> T) -> Option<T> {
    log_panic(catch_unwind(AssertUnwindSafe(body)))
}

fn log_panic<T>(result: std::thread::Result<T>) -> Option<T> {
    result
        .inspect_err(|panic| {
            tracing::error!(panic = panic_message(&**panic), "a task of a shard panicked; this is a bug")
        })
        .ok()
}

fn panic_message(panic: &(dyn std::any::Any + Send)) -> &str {
    panic
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("no message")
}

/// Creates an eventfd for wake-ups.
pub(crate) fn new_eventfd() -> io::Result<OwnedFd> {
    Ok(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?)
}

/// Clears all signals of an eventfd at once.
pub(crate) fn clear_eventfd(eventfd: impl AsFd) {
    // This fails only if there was no signal, and then the eventfd is clear already.
    let _ = rustix::io::read(eventfd, &mut [0; size_of::<u64>()]);
}

/// Signals an eventfd.
pub(crate) fn signal_eventfd(eventfd: impl AsFd) {
    // This can fail only with EAGAIN, after 2^64 - 2 signals that were never cleared. Then the eventfd is signalled
    // already.
    let _ = rustix::io::write(eventfd, &1_u64.to_ne_bytes());
}
