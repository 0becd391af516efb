//! The executor: processes, their tasks and their clocks, driven by one seed.
//!
//! The next task is drawn from those that are ready, and time passes only when none is. Tasks that were woken together are
//! sorted first, because tokio's `watch` wakes its receivers in an order of its own randomness.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use citius_raft::host::{Scheduler, set_scheduler};
use futures::future::BoxFuture;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, SeedableRng};

use crate::report::{Report, Violation};

/// A history that needs more simulated time, or more steps, is stuck.
const DURATION_US_MAX: u64 = 300_000_000;
const STEPS_MAX: u64 = 2_000_000;
/// The true time at which a history begins, since 1970.
const START_US: u64 = 1_800_000_000_000_000;

/// A group of tasks that share clocks, and are paused and killed together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Process(usize);

/// The process of clients, the network and the faults. Its clocks are true.
pub(crate) const WORLD: Process = Process(0);

/// The time of one process.
pub(crate) struct Clocks {
    /// The rate of the monotonic clock; 1000 is true.
    pub(crate) rate_permille: u64,
    pub(crate) monotonic_offset_us: u64,
    pub(crate) wall_offset_us: i64,
    /// The true time before which no task of the process runs.
    pub(crate) paused_until_us: u64,
}

struct Task {
    process: Process,
    future: BoxFuture<'static, ()>,
    waker: Waker,
}

/// The true time of a timer, and a number that makes it unique.
type TimerKey = (u64, u64);

struct Executor {
    random: Xoshiro256PlusPlus,
    now_us: u64,
    processes: Vec<Clocks>,
    current: Process,
    /// By id; `None` while the task runs, and after its end.
    tasks: Vec<Option<Task>>,
    ready: Vec<usize>,
    timers: BTreeMap<TimerKey, Waker>,
    timers_created: u64,
    is_tracing: bool,
    report: Report,
}

thread_local! {
    static EXECUTOR: RefCell<Executor> = RefCell::new(Executor::new(0, false));
}

/// Runs until `main` ends or a violation is found. A panic of any task is a violation.
pub(crate) fn run(seed: u64, is_tracing: bool, main: impl Future<Output = ()> + Send + 'static) -> Report {
    EXECUTOR.set(Executor::new(seed, is_tracing));
    set_scheduler(Some(Rc::new(SimulatedScheduler { origin: Instant::now() })));
    spawn(main);
    if let Err(panic) = catch_unwind(AssertUnwindSafe(run_tasks)) {
        let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
        fail(Violation::Stopped(format!("panic: {}", text.unwrap_or_default())));
    }
    drop(with(|executor| std::mem::take(&mut executor.tasks)));
    set_scheduler(None);
    with(|executor| Report { simulated_ms: executor.now_us / 1000, ..std::mem::take(&mut executor.report) })
}

fn run_tasks() {
    for _ in 0..STEPS_MAX {
        if let Some((id, mut task)) = with(Executor::next_task) {
            match task.future.as_mut().poll(&mut Context::from_waker(&task.waker)) {
                Poll::Pending => with(|executor| executor.tasks[id] = Some(task)),
                Poll::Ready(()) if id == 0 => return,
                Poll::Ready(()) => {}
            }
        } else {
            let Some(waker) = with(Executor::next_timer) else { break };
            waker.wake();
        }
    }
    fail(Violation::Stuck);
}

/// `access` must not run or drop a task.
fn with<T>(access: impl FnOnce(&mut Executor) -> T) -> T {
    EXECUTOR.with_borrow_mut(access)
}

impl Executor {
    fn new(seed: u64, is_tracing: bool) -> Executor {
        Executor {
            random: Xoshiro256PlusPlus::seed_from_u64(seed),
            now_us: 0,
            processes: vec![Clocks::default()],
            current: WORLD,
            tasks: Vec::new(),
            ready: Vec::new(),
            timers: BTreeMap::new(),
            timers_created: 0,
            is_tracing,
            report: Report::default(),
        }
    }

    fn next_task(&mut self) -> Option<(usize, Task)> {
        self.ready.sort_unstable();
        self.ready.dedup();
        while !self.ready.is_empty() {
            let id = self.ready.remove(self.random.next_u64() as usize % self.ready.len());
            let Some(task) = self.tasks[id].take() else { continue };
            let paused_until_us = self.processes[task.process.0].paused_until_us;
            if paused_until_us <= self.now_us {
                self.current = task.process;
                let step = self.now_us << 24 | id as u64;
                self.report.fingerprint =
                    (self.report.fingerprint.rotate_left(5) ^ step).wrapping_mul(0x9E37_79B9_7F4A_7C15);
                return Some((id, task));
            }
            let key = self.timer_key(paused_until_us);
            self.timers.insert(key, task.waker.clone());
            self.tasks[id] = Some(task);
        }
        None
    }

    fn next_timer(&mut self) -> Option<Waker> {
        if self.report.violation.is_some() || self.now_us > DURATION_US_MAX {
            return None;
        }
        let ((at_us, _), waker) = self.timers.pop_first()?;
        self.now_us = at_us;
        Some(waker)
    }

    fn timer_key(&mut self, at_us: u64) -> TimerKey {
        self.timers_created += 1;
        (at_us, self.timers_created)
    }

    fn clocks(&self) -> &Clocks {
        &self.processes[self.current.0]
    }
}

impl Default for Clocks {
    fn default() -> Self {
        Clocks { rate_permille: 1000, monotonic_offset_us: 0, wall_offset_us: 0, paused_until_us: 0 }
    }
}

impl Process {
    pub(crate) fn new(clocks: Clocks) -> Process {
        with(|executor| {
            executor.processes.push(clocks);
            Process(executor.processes.len() - 1)
        })
    }

    pub(crate) fn spawn(self, future: BoxFuture<'static, ()>) {
        with(|executor| {
            let id = executor.tasks.len();
            executor.tasks.push(Some(Task { process: self, future, waker: Arc::new(TaskWaker(id)).into() }));
            executor.ready.push(id);
        });
    }

    /// Ends all tasks where they are. The caller belongs to another process.
    pub(crate) fn kill(self) {
        let take = |slot: &mut Option<Task>| slot.take_if(|task| task.process == self);
        drop(with(|executor| executor.tasks.iter_mut().filter_map(take).collect::<Vec<_>>()));
    }

    pub(crate) fn change_clocks(self, change: impl FnOnce(&mut Clocks)) {
        let mut clocks = with(|executor| std::mem::take(&mut executor.processes[self.0]));
        change(&mut clocks);
        with(|executor| executor.processes[self.0] = clocks);
    }

    /// Calls `look` with the clocks of this process.
    pub(crate) fn enter<T>(self, look: impl FnOnce() -> T) -> T {
        let caller = with(|executor| std::mem::replace(&mut executor.current, self));
        let result = look();
        with(|executor| executor.current = caller);
        result
    }
}

/// Starts a task in the caller's process.
pub(crate) fn spawn(future: impl Future<Output = ()> + Send + 'static) {
    with(|executor| executor.current).spawn(Box::pin(future));
}

/// The true time since the history began.
pub(crate) fn now_us() -> u64 {
    with(|executor| executor.now_us)
}

/// Sleeps for a true time that is drawn from this range, and never zero.
pub(crate) fn sleep_ms(range: Range<u64>) -> Sleep {
    let duration_us = 1 + random(range.start * 1000..range.end * 1000);
    Sleep(with(|executor| executor.timer_key(executor.now_us + duration_us)))
}

pub(crate) fn random(range: Range<u64>) -> u64 {
    range.start + with(|executor| executor.random.next_u64()) % (range.end - range.start)
}

pub(crate) fn random_index(len: usize) -> usize {
    random(0..len as u64) as usize
}

pub(crate) fn choose<T: Copy>(choices: &[T]) -> T {
    choices[random_index(choices.len())]
}

pub(crate) fn chance(percent: u64) -> bool {
    percent > 0 && random(0..100) < percent
}

/// Counts an event, and adds it to the trace.
pub(crate) fn event(kind: &'static str, details: fmt::Arguments<'_>) {
    with(|executor| {
        *executor.report.events.entry(kind).or_default() += 1;
        if executor.is_tracing {
            executor.report.trace.push(format!("{:10.6} {kind}: {details}", executor.now_us as f64 / 1e6));
        }
    });
}

pub(crate) fn report_failover(duration_ms: u64) {
    with(|executor| executor.report.failover_ms = Some(duration_ms));
}

/// Ends the history before time passes again. The first violation is reported.
pub(crate) fn fail(violation: Violation) {
    with(|executor| {
        executor.report.violation.get_or_insert(violation);
    });
}

struct TaskWaker(usize);

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        with(|executor| executor.ready.push(self.0));
    }
}

/// A timer.
pub(crate) struct Sleep(TimerKey);

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        with(|executor| {
            if executor.now_us >= self.0.0 {
                return Poll::Ready(());
            }
            executor.timers.insert(self.0, context.waker().clone());
            Poll::Pending
        })
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        with(|executor| executor.timers.remove(&self.0));
    }
}

/// The executor as citius-raft sees it.
struct SimulatedScheduler {
    /// An arbitrary instant: only differences between instants can be observed.
    origin: Instant,
}

impl Scheduler for SimulatedScheduler {
    fn now(&self) -> Instant {
        self.origin
            + with(|executor| {
                let clocks = executor.clocks();
                Duration::from_micros(executor.now_us * clocks.rate_permille / 1000 + clocks.monotonic_offset_us)
            })
    }

    fn wall_time(&self) -> Duration {
        Duration::from_micros(with(|executor| {
            (START_US + executor.now_us).saturating_add_signed(executor.clocks().wall_offset_us)
        }))
    }

    fn random(&self) -> u64 {
        random(0..u64::MAX)
    }

    fn sleep_until(&self, deadline: Instant) -> BoxFuture<'static, ()> {
        let deadline_us = (deadline - self.origin).as_micros() as u64;
        Box::pin(Sleep(with(|executor| {
            let clocks = executor.clocks();
            executor.timer_key(
                deadline_us
                    .saturating_sub(clocks.monotonic_offset_us)
                    .saturating_mul(1000)
                    .div_ceil(clocks.rate_permille),
            )
        })))
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        with(|executor| executor.current).spawn(task);
    }

    /// Some work takes as long as a large snapshot does.
    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        spawn(async {
            sleep_ms(if chance(3) { 100..2000 } else { 0..5 }).await;
            work();
        });
    }
}
