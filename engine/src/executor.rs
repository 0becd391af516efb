//! The executor of a shard: one pinned thread, and one queue of tasks, first in, first out. It knows no I/O and no timers.
//!
//! ```text
//!   | task | task | event loop: no task is ready: sleep in the I/O queue | reap, wake | task | ...
//!                                                  ^ completions, readiness of sockets, the eventfd
//! ```
//!
//! A wake-up on the shard's thread takes no lock and no system call. One from another thread is listed, and signals an eventfd that the
//! event loop polls.

use futures::FutureExt;
use futures::future::LocalBoxFuture;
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

thread_local! {
    static THREAD: ThreadId = std::thread::current().id();
    /// The numbers of the ready tasks. The waker of a task that has ended may cause one needless poll of another.
    static READY: RefCell<VecDeque<usize>> = const { RefCell::new(VecDeque::new()) };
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
    remote: Arc<RemoteWakes>,
}

#[derive(Default)]
struct Tasks {
    /// `None` for a free number, and while its task runs.
    by_number: Vec<Option<Task>>,
    free: Vec<usize>,
}

struct Task {
    future: LocalBoxFuture<'static, ()>,
    state: Arc<TaskState>,
    waker: Waker,
}

struct TaskState {
    number: usize,
    /// Whether it is in one of the two lists.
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
            let _ = READY.try_with(|ready| ready.borrow_mut().push_back(self.number));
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
        Self { tasks: Rc::default(), remote: remote.into() }
    }

    /// Spawns a task, and runs it until it first waits: a request so takes effect before the next one of its connection. A panic
    /// is logged and ends only the task, not the shard.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        let number = {
            let Tasks { by_number, free } = &mut *self.tasks.borrow_mut();
            free.pop().unwrap_or_else(|| {
                by_number.push(None);
                by_number.len() - 1
            })
        };
        let state = Arc::new(TaskState { number, is_woken: false.into(), remote: Arc::clone(&self.remote) });
        self.poll(number, Task { future: Box::pin(task), waker: Arc::clone(&state).into(), state });
    }

    /// Runs the tasks that are ready now, each once, and returns whether there were any.
    pub(crate) fn run_ready_tasks(&self) -> bool {
        let count = READY.with_borrow(VecDeque::len);
        for number in (0..count).map_while(|_| READY.with_borrow_mut(VecDeque::pop_front)) {
            let Some(task) = self.tasks.borrow_mut().by_number[number].take() else { continue };
            // An exchange, so that the task sees the work of a waker that has found it woken already.
            task.state.is_woken.swap(false, Ordering::AcqRel);
            self.poll(number, task);
        }
        count > 0
    }

    fn poll(&self, number: usize, mut task: Task) {
        let poll = move || task.future.poll_unpin(&mut Context::from_waker(&task.waker)).is_pending().then_some(task);
        match catch_panic_sync(poll).flatten() {
            None => self.tasks.borrow_mut().free.push(number),
            pending => self.tasks.borrow_mut().by_number[number] = pending,
        }
    }

    /// Wakes the tasks that other threads have woken.
    pub(crate) fn deliver_remote_wakes(&self) {
        READY.with_borrow_mut(|ready| {
            ready.extend(self.remote.woken.lock().unwrap_or_else(PoisonError::into_inner).drain(..))
        });
    }

    /// Drops all tasks, which hold their shard. Dropping one may spawn another.
    pub(crate) fn shut_down(&self) {
        while !self.tasks.take().by_number.is_empty() {}
    }

    /// Moves the calling task to the end of the task queue.
    pub(crate) async fn yield_now(&self) {
        let mut is_second = false;
        std::future::poll_fn(|context| {
            if std::mem::replace(&mut is_second, true) {
                return Poll::Ready(());
            }
            context.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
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

#[cfg(test)]
mod tests {
    use super::*;
    use futures::channel::oneshot;

    #[test]
    fn tasks_take_turns_and_only_other_threads_signal_the_eventfd() {
        let (eventfd, steps) = (new_eventfd().unwrap(), Rc::new(RefCell::new(String::new())));
        let executor = Executor::new(eventfd.try_clone().unwrap());
        executor.spawn(async { panic!("of one task, which ends no other") });
        let [a, b, _never_sent] = ['a', 'b', 'c'].map(|name| {
            let ((sender, receiver), steps, own) = (oneshot::channel(), Rc::clone(&steps), executor.clone());
            executor.spawn(async move {
                own.yield_now().await;
                steps.borrow_mut().push(name);
                let received = receiver.await.unwrap();
                steps.borrow_mut().push(received);
            });
            sender
        });
        assert_eq!([(); 2].map(|()| executor.run_ready_tasks()), [true, false]);
        let mut signals = [0; 8];
        assert!(rustix::io::read(&eventfd, &mut signals).is_err());
        std::thread::spawn(|| b.send('1').and(a.send('2'))).join().unwrap().unwrap();
        rustix::io::read(&eventfd, &mut signals).unwrap();
        assert_eq!((u64::from_ne_bytes(signals), executor.run_ready_tasks()), (1, false));
        executor.deliver_remote_wakes();
        executor.run_ready_tasks();
        executor.shut_down();
        assert_eq!(Rc::into_inner(steps).unwrap().into_inner(), "abc12");
    }
}
