//! Runs the HTTP API's blocking client calls on threads, so that waiting calls cannot starve the others.
//!
//! A call is queued until an ordinary slot is free. If it runs for long, it moves to a separate pool of slots for slow
//! calls. If that pool is full, or the HTTP caller has disconnected, the call fails the next time it has to wait.

use citius_client::WaitObserver;
use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Semaphore;

/// The most ordinary calls that run at once in one `Calls` pool. Further calls are queued. A call that becomes slow
/// counts against `SLOW_MAX` instead.
const RUNNING_MAX: usize = 64;
pub(super) const SLOW_MAX: usize = 128;
/// A call that has run for this long is slow.
const SLOW_MIN: Duration = Duration::from_millis(250);
/// The most calls, ordinary and slow, that can run at once in one pool. Each may need a connection of its own.
pub(super) const CALLS_MAX: usize = RUNNING_MAX + SLOW_MAX;

thread_local! {
    /// Whether the call on this thread must stop waiting.
    static MUST_END: RefCell<Arc<AtomicBool>> = RefCell::default();
}

/// A pool of concurrency slots for blocking calls. The API has two: one for requests with the cluster's own token, and
/// one for all other callers.
pub(super) struct Calls {
    running: Arc<Semaphore>,
    slow: Arc<Semaphore>,
}

/// A guard that tells a blocking call to stop waiting when its HTTP request is dropped.
struct EndOnDrop(Arc<AtomicBool>);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

impl Default for Calls {
    fn default() -> Self {
        Self { running: Arc::new(Semaphore::new(RUNNING_MAX)), slow: Arc::new(Semaphore::new(SLOW_MAX)) }
    }
}

impl Calls {
    /// Returns a callback that the client consults while it waits. It ends the wait if this thread's call is cancelled.
    pub(super) fn observer() -> WaitObserver {
        WaitObserver::new(|_, _| MUST_END.with_borrow(|must_end| !must_end.load(Relaxed)))
    }

    /// Runs a blocking call on a thread. Returns when the call has ended or panicked.
    pub(super) async fn run(&self, call: Box<dyn FnOnce() + Send>) {
        let mut permit = Arc::clone(&self.running).acquire_owned().await.expect("it is never closed");
        let request = EndOnDrop(Arc::default());
        let slow = Arc::clone(&self.slow);
        let must_end = Arc::clone(&request.0);
        let of_thread = Arc::clone(&request.0);
        let mut thread = tokio::task::spawn_blocking(move || {
            MUST_END.set(of_thread);
            call();
            MUST_END.take();
        });
        // A separate task holds the permit, because the thread keeps running if the request is dropped.
        let supervised = tokio::spawn(async move {
            if tokio::time::timeout(SLOW_MIN, &mut thread).await.is_ok() {
                return;
            }
            match slow.try_acquire_owned() {
                Ok(slow) => drop(std::mem::replace(&mut permit, slow)),
                Err(_) => must_end.store(true, Relaxed),
            }
            drop(thread.await);
            drop(permit);
        });
        drop(supervised.await);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use citius_client::{Config, Status};
    use futures::StreamExt;

    #[tokio::test]
    async fn waiting_calls_are_limited_let_others_run_and_end_with_their_requests() {
        let calls = Calls::default();
        let config = Config { on_wait: Some(Calls::observer()), ..Config::default() };
        let (ended, ends) = std::sync::mpsc::channel();
        let wait = move || {
            while config.may_wait(&citius_client::Error::new(Status::Busy, "full"), Duration::ZERO) {
                std::thread::sleep(Duration::from_millis(50));
            }
            // The calls that outlast the test find no receiver.
            let _ = ended.send(());
        };
        let mut waiting: futures::stream::FuturesUnordered<_> =
            (0..CALLS_MAX + 5).map(|_| calls.run(Box::new(wait.clone()))).collect();
        while waiting.len() > SLOW_MAX {
            waiting.next().await.unwrap();
            assert_eq!(ends.try_recv(), Ok(()), "the call has panicked");
        }
        let (sender, result) = std::sync::mpsc::channel();
        calls.run(Box::new(move || sender.send(7).unwrap())).await;
        assert_eq!((result.try_recv(), calls.slow.available_permits()), (Ok(7), 0));
        drop(waiting);
        let all_ended = tokio::time::timeout(Duration::from_secs(60), calls.slow.acquire_many(SLOW_MAX as u32));
        assert!(all_ended.await.is_ok());
    }
}
