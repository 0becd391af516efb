//! Tasks, time and randomness. Neither this crate nor openraft gets them from anywhere else.
//!
//! They come from tokio and the operating system, unless the thread runs under a [`Scheduler`]. The choice is made at
//! run time and not by a type parameter, so a simulator runs the same compiled code as a master.

use std::cell::RefCell;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures::future::BoxFuture;
use openraft::{AsyncRuntime, OptionalSend, TokioRuntime};
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;
use tokio::sync::oneshot;

use super::instant::RaftInstant;

/// A replacement for tokio and for the clocks of the machine.
pub trait Scheduler {
    /// The monotonic clock.
    fn now(&self) -> Instant;
    /// The wall clock, as the time since 1970.
    fn wall_time(&self) -> Duration;
    /// A random number.
    fn random(&self) -> u64;
    /// Completes when the monotonic clock has reached `deadline`.
    fn sleep_until(&self, deadline: Instant) -> BoxFuture<'static, ()>;
    /// Starts a task.
    fn spawn(&self, task: BoxFuture<'static, ()>);
    /// Starts work that may block.
    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>);
}

thread_local! {
    static SCHEDULER: RefCell<Option<Rc<dyn Scheduler>>> = const { RefCell::new(None) };
}

/// Sets or removes the scheduler of this thread.
pub fn set_scheduler(scheduler: Option<Rc<dyn Scheduler>>) {
    SCHEDULER.set(scheduler);
}

fn scheduler() -> Option<Rc<dyn Scheduler>> {
    SCHEDULER.with_borrow(Clone::clone)
}

pub(crate) fn now() -> Instant {
    scheduler().map_or_else(Instant::now, |scheduler| scheduler.now())
}

pub(crate) fn wall_time() -> Duration {
    match scheduler() {
        Some(scheduler) => scheduler.wall_time(),
        None => SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(),
    }
}

pub(crate) fn random() -> u64 {
    scheduler().map_or_else(|| RandomState::new().hash_one(()), |scheduler| scheduler.random())
}

/// Completes after `duration`.
pub fn sleep(duration: Duration) -> BoxFuture<'static, ()> {
    Runtime::sleep_until(RaftInstant(now() + duration))
}

/// Fails if `future` takes longer than `duration`.
pub fn timeout<F: Future>(duration: Duration, future: F) -> Timeout<F> {
    Timeout { future: Box::pin(future), expiry: sleep(duration) }
}

pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    let task: BoxFuture<'static, ()> = Box::pin(task);
    match scheduler() {
        Some(scheduler) => scheduler.spawn(task),
        None => drop(tokio::spawn(task)),
    }
}

/// Runs `work` where it delays no task. A panic becomes an error.
pub async fn unblock<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    let (sender, receiver) = oneshot::channel();
    let work: Box<dyn FnOnce() + Send> = Box::new(move || drop(sender.send(work())));
    match scheduler() {
        Some(scheduler) => scheduler.spawn_blocking(work),
        None => drop(tokio::task::spawn_blocking(work)),
    }
    receiver.await.unwrap_or_else(|_| Err(io::Error::other("its thread panicked")))
}

/// The future of [`timeout`].
pub struct Timeout<F> {
    future: Pin<Box<F>>,
    expiry: BoxFuture<'static, ()>,
}

impl<F: Future> Future for Timeout<F> {
    type Output = io::Result<F::Output>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Poll::Ready(output) = self.future.as_mut().poll(context) {
            return Poll::Ready(Ok(output));
        }
        self.expiry.as_mut().poll(context).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

/// This module, as openraft uses it. tokio's channels and locks work under any executor.
#[derive(Debug)]
pub(crate) struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = oneshot::error::RecvError;
    type JoinHandle<T: OptionalSend + 'static> = oneshot::Receiver<T>;
    type Sleep = BoxFuture<'static, ()>;
    type Instant = RaftInstant;
    type TimeoutError = io::Error;
    type Timeout<R, F: Future<Output = R> + OptionalSend> = Timeout<F>;
    type ThreadLocalRng = Xoshiro256PlusPlus;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<F>(future: F) -> oneshot::Receiver<F::Output>
    where
        F: Future + OptionalSend + 'static,
        F::Output: OptionalSend + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        spawn(async move { drop(sender.send(future.await)) });
        receiver
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        sleep(duration)
    }

    fn sleep_until(deadline: RaftInstant) -> Self::Sleep {
        match scheduler() {
            Some(scheduler) => scheduler.sleep_until(deadline.0),
            None => Box::pin(tokio::time::sleep_until(deadline.0.into())),
        }
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Timeout<F> {
        timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: RaftInstant, future: F) -> Timeout<F> {
        Timeout { future: Box::pin(future), expiry: Self::sleep_until(deadline) }
    }

    /// Tasks are never cancelled, so one that ends without a result has panicked.
    fn is_panic(_error: &Self::JoinError) -> bool {
        true
    }

    fn thread_rng() -> Xoshiro256PlusPlus {
        Xoshiro256PlusPlus::seed_from_u64(random())
    }

    fn new(threads: usize) -> Self {
        Runtime(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}
