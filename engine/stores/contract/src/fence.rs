//! Fencing: keeps a change to an under-store from taking effect after its paths have been given to another writer.
//!
//! ```text
//!  lease held ──────────────▶│ ended
//!  requests are sent         │ the change is dropped: no retry, connections are reset, threads stop
//!                            │◀── lifetime of a request ──▶│ quiet: the paths may be given to others
//! ```
//! A change runs in [`Fence::run`], which stores the fence in a task-local variable. [`Traffic`](crate::Traffic) and
//! the blocking calls of a local-folder under-store find it there, so no adapter has to pass it on. The owner of the
//! paths calls [`Fence::wait_until_quiet`] before it looks at what an interrupted change has done, and releases the
//! paths only after that.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    task::Poll,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep, sleep_until};

use crate::{Error, Result, UnderStore};

/// How often a pending under-store change checks its lease, and how often a fence checks whether blocking calls have
/// returned.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

tokio::task_local! {
    static CURRENT: Fence;
}

/// The state of the lease that allows this process to make a change in an under-store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lease {
    /// The lease is valid, so nobody else may make the change now.
    Held,
    /// The lease was not renewed in time, but may still be renewed. The change pauses.
    Lapsed,
    /// The lease is lost for good.
    Ended,
}

/// Stops an under-store change when its lease ends, and tracks how long its unanswered requests may still take effect.
/// Clones share their state.
#[derive(Clone)]
pub struct Fence(Arc<Shared>);

struct Shared {
    lease: Box<dyn Fn() -> Lease + Send + Sync>,
    /// The number of this change's calls on blocking threads that have not returned yet.
    calls: AtomicUsize,
    /// The time until which an unanswered request may still take effect; `None` if all were answered.
    unanswered_until: Mutex<Option<Instant>>,
    /// When the change last made progress.
    progressed_at: Mutex<Option<Instant>>,
}

impl Fence {
    /// Creates a fence. `lease` is called before each step of a change, also on blocking threads, so it must be quick.
    pub fn new(lease: impl Fn() -> Lease + Send + Sync + 'static) -> Self {
        Self(Arc::new(Shared {
            lease: Box::new(lease),
            calls: AtomicUsize::new(0),
            unanswered_until: Mutex::new(None),
            progressed_at: Mutex::new(None),
        }))
    }

    /// Runs a change while the lease is held. Returns `None` if the lease ended first.
    pub async fn run<T>(&self, change: impl Future<Output = T>) -> Option<T> {
        let mut change = pin!(CURRENT.scope(self.clone(), change));
        let mut ticks = interval_at(Instant::now() + POLL_INTERVAL, POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        poll_fn(|cx| {
            match (self.0.lease)() {
                Lease::Ended => return Poll::Ready(None),
                Lease::Lapsed => {}
                Lease::Held => {
                    if let Poll::Ready(done) = change.as_mut().poll(cx) {
                        return Poll::Ready(Some(done));
                    }
                }
            }
            while ticks.poll_tick(cx).is_ready() {}
            Poll::Pending
        })
        .await
    }

    /// Records that an unanswered request may still take effect up to the given time. A process that takes over an
    /// interrupted change calls this for the requests that the previous process may have sent.
    pub fn expect_requests_until(&self, until: Instant) {
        let mut known = self.0.unanswered_until.lock();
        *known = (*known).max(Some(until));
    }

    /// Waits until no earlier request to `store` can take effect any more. First waits for calls on blocking threads to
    /// return. If a request went unanswered, then [checks](UnderStore::check) that the store responds, and waits until
    /// the request has expired.
    ///
    /// # Errors
    /// The transient error of that check: a store that does not answer may be stalled with requests in its queue.
    pub async fn wait_until_quiet(&self, store: &dyn UnderStore) -> Result<()> {
        while self.0.calls.load(SeqCst) > 0 {
            sleep(POLL_INTERVAL).await;
        }
        let Some(until) = *self.0.unanswered_until.lock() else { return Ok(()) };
        if let Err(error) = store.check().await
            && error.is_transient()
        {
            return Err(error);
        }
        sleep_until(quiet_at(until, store.request_lifetime())).await;
        self.0.unanswered_until.lock().take_if(|latest| *latest == until);
        Ok(())
    }

    /// Whether the change has made progress, such as a completed request to the under-store, within the last `time`.
    pub fn has_progressed_within(&self, time: Duration) -> bool {
        self.0.progressed_at.lock().is_some_and(|at| at.elapsed() <= time)
    }

    fn record_progress(&self) {
        *self.0.progressed_at.lock() = Some(Instant::now());
    }

    fn current() -> Option<Self> {
        CURRENT.try_with(Self::clone).ok()
    }
}

/// Records that the under-store change that this task runs, if any, is still making progress. Mutating requests do this
/// automatically; call it for other long work, such as reading the pages of a listing.
pub fn report_progress() {
    // An error only means that this task does not run inside `Fence::run`.
    let _ = CURRENT.try_with(Fence::record_progress);
}

/// The time that a store is given, after a stall, to work off the requests that it received meanwhile.
pub fn catch_up_time(request_lifetime: Duration) -> Duration {
    request_lifetime / 10
}

/// Returns when it is safe to assume that an unanswered request will not take effect: it has expired (`until`), and the
/// store, which has just responded again, has had time to work off its queue.
pub(crate) fn quiet_at(until: Instant, request_lifetime: Duration) -> Instant {
    until.max(Instant::now() + catch_up_time(request_lifetime))
}

/// A mutating request that has no answer yet. If it is dropped unanswered, the task's fence assumes that it may still
/// take effect for `lifetime`.
pub(crate) struct UnansweredRequest {
    fence: Option<Fence>,
    lifetime: Duration,
}

impl UnansweredRequest {
    pub(crate) fn new(lifetime: Duration) -> Self {
        Self { fence: Fence::current(), lifetime }
    }

    /// Records that the server has finished the request, or has never seen it.
    pub(crate) fn end(mut self) {
        self.fence = None;
    }

    /// Records that the request failed because of a broken connection or a gateway error. The request is no longer in
    /// transit, but the server may still be executing it.
    pub(crate) fn break_off(mut self) {
        self.lifetime = Duration::ZERO;
    }
}

impl Drop for UnansweredRequest {
    fn drop(&mut self) {
        if let Some(fence) = &self.fence {
            fence.expect_requests_until(Instant::now() + self.lifetime);
        }
    }
}

/// Lets an under-store change on a blocking thread check whether it must stop. Unlike a future, such a change cannot be
/// cancelled by dropping it.
pub(crate) struct BlockingChange {
    fence: Option<Fence>,
    is_abandoned: Arc<AtomicBool>,
}

/// Held by the caller of a [`BlockingChange`]. The change stops at its next check when this is dropped.
pub(crate) struct AbandonOnDrop(Arc<AtomicBool>);

impl BlockingChange {
    pub(crate) fn new() -> (Self, AbandonOnDrop) {
        let fence = Fence::current();
        let is_abandoned = Arc::<AtomicBool>::default();
        if let Some(fence) = &fence {
            fence.0.calls.fetch_add(1, SeqCst);
        }
        (Self { fence, is_abandoned: Arc::clone(&is_abandoned) }, AbandonOnDrop(is_abandoned))
    }

    /// Call this just before each system call that changes `path`. Blocks while the lease has lapsed.
    ///
    /// # Errors
    /// `Cancelled` if the lease has ended, or if the caller has stopped waiting.
    pub(crate) fn check(&self, path: &str) -> Result<()> {
        while !self.is_abandoned.load(SeqCst) {
            match self.fence.as_ref().map_or(Lease::Held, |fence| (fence.0.lease)()) {
                Lease::Held => {
                    self.fence.iter().for_each(Fence::record_progress);
                    return Ok(());
                }
                Lease::Lapsed => std::thread::sleep(POLL_INTERVAL),
                Lease::Ended => break,
            }
        }
        Err(Error::Cancelled { path: path.to_owned() })
    }
}

impl Drop for BlockingChange {
    fn drop(&mut self) {
        if let Some(fence) = &self.fence {
            fence.0.calls.fetch_sub(1, SeqCst);
        }
    }
}

impl Drop for AbandonOnDrop {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Depth, LocalStore, StorePath};

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_change_pauses_while_its_lease_has_lapsed_and_is_dropped_when_it_ends() {
        let start = Instant::now();
        let fence = Fence::new(move || match start.elapsed().as_secs() {
            0..2 | 4..6 => Lease::Held,
            2..4 | 6..8 => Lease::Lapsed,
            _ => Lease::Ended,
        });
        let mut steps = Vec::new();
        let change = async {
            let _request = UnansweredRequest::new(20 * SECOND);
            for _ in 0..100 {
                steps.push(start.elapsed().as_secs());
                sleep(SECOND).await;
            }
        };
        assert_eq!(fence.run(change).await, None);
        assert_eq!(steps, [0, 1, 4, 5]);
        let until = fence.0.unanswered_until.lock().expect("a request was dropped");
        assert_eq!((until - start).as_secs(), 28);
    }

    /// Regression test: a leader that was paused during `rm -r` went on deleting files after it had lost its lease.
    #[tokio::test]
    async fn a_deletion_in_a_folder_stops_with_its_lease() {
        const FILES: usize = 100;
        let folder = tempfile::tempdir().unwrap();
        let tree = folder.path().join("tree");
        std::fs::create_dir(&tree).unwrap();
        (0..FILES).for_each(|name| std::fs::write(tree.join(name.to_string()), "").unwrap());
        let count = move || std::fs::read_dir(&tree).unwrap().count();
        let left = count.clone();
        let fence = Fence::new(move || if left() > FILES / 2 { Lease::Held } else { Lease::Ended });
        let store = LocalStore::new(folder.path().to_owned()).unwrap();
        let path = StorePath::parse("tree").unwrap();
        let deleted = fence.run(store.delete_dir(&path, Depth::Recursive)).await;
        assert!(!matches!(deleted, Some(Ok(()))));
        fence.wait_until_quiet(&store).await.unwrap();
        assert_eq!(count(), FILES / 2);
    }

    #[test]
    fn a_blocking_change_stops_when_its_caller_gives_up() {
        let (change, caller) = BlockingChange::new();
        change.check("f").unwrap();
        drop(caller);
        assert!(matches!(change.check("f"), Err(Error::Cancelled { .. })));
    }
}
