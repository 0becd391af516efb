//! The I/O thread. It polls sockets and timers for futures that run outside `block_on`, and runs background tasks.

use super::driver::{Driver, Entered};
use core::panic::AssertUnwindSafe;
use core::task::{Context, Poll};
use core::time::Duration;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use once_cell::race::OnceBox;
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::task::Wake as _;
use std::time::Instant;

/// How long the thread keeps running with nothing to wait for.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct IoThread {
    process: u32,
    pub(super) driver: Arc<Driver>,
    state: Mutex<State>,
    /// After a fork, the child process stores its own `IoThread` here, and uses it instead of the parent's. Reading
    /// this field takes no lock. That matters because the locks in `driver` and `state` stay locked forever in the
    /// child if another thread held them during the fork.
    of_child: OnceBox<IoThread>,
}

#[derive(Default)]
struct State {
    is_running: bool,
    new_tasks: Vec<BoxFuture<'static, ()>>,
}

impl IoThread {
    /// Returns the I/O thread of this process, without starting it.
    pub(super) fn get() -> &'static Self {
        static FIRST: OnceBox<IoThread> = OnceBox::new();
        let process = super::process_id();
        let new =
            || Box::new(Self { process, driver: Arc::default(), state: Mutex::default(), of_child: OnceBox::new() });
        let mut thread = FIRST.get_or_init(new);
        while thread.process != process || thread.of_child.get().is_some() {
            thread = thread.of_child.get_or_init(new);
        }
        thread
    }

    pub(super) fn spawn(&'static self, task: BoxFuture<'static, ()>) -> io::Result<()> {
        let mut state = self.state.lock();
        self.start_locked(&mut state)?;
        state.new_tasks.push(task);
        drop(state);
        self.driver.wake_by_ref();
        Ok(())
    }

    /// Makes sure that the thread runs. Call it after giving its driver something to wait for.
    pub(super) fn start(&'static self) -> io::Result<()> {
        self.start_locked(&mut self.state.lock())
    }

    fn start_locked(&'static self, state: &mut State) -> io::Result<()> {
        if !state.is_running {
            std::thread::Builder::new().name("citius-io".into()).spawn(|| self.run())?;
            state.is_running = true;
        }
        Ok(())
    }

    fn run(&self) {
        let mut driver = Entered::new(Arc::clone(&self.driver));
        let waker = driver.waker();
        let mut tasks = FuturesUnordered::new();
        let mut busy_at = Instant::now();
        loop {
            {
                let mut state = self.state.lock();
                // A panicking task must not stop the other tasks. The panic hook has already reported the panic.
                tasks.extend(state.new_tasks.drain(..).map(|task| AssertUnwindSafe(task).catch_unwind().map(drop)));
                if !tasks.is_empty() || self.driver.has_waits() {
                    busy_at = Instant::now();
                } else if busy_at.elapsed() >= IDLE_TIMEOUT {
                    state.is_running = false;
                    return;
                }
            }
            while tasks.poll_next_unpin(&mut Context::from_waker(&waker)) == Poll::Ready(Some(())) {}
            driver.wait(Some(IDLE_TIMEOUT));
        }
    }
}
