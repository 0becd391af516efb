//! Limits the number and the duration of blocking calls for each mount.
//!
//! A call into a file system whose server is unreachable does not return and cannot be cancelled: it blocks its thread.
//! So each mount has at most [`CALLS_MAX`] such threads, and callers get an error after a timeout. A call that has
//! timed out but not returned is *overdue*. While any call is overdue, new calls get a much shorter timeout, so that
//! their callers do not wait in vain.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::{
    sync::Semaphore,
    time::{Instant, timeout_at},
};

/// Maximum number of concurrent calls of one mount. Others wait without a thread.
const CALLS_MAX: usize = 32;

/// Timeouts of blocking calls.
#[derive(Debug, Clone, Copy)]
pub struct CallTimeouts {
    /// The timeout for access to a single file or name. It is shorter than the clients' timeout, so that a client gets
    /// this error instead of timing out itself.
    pub short: Duration,
    /// The timeout for changes and for calls on whole directories, such as deleting a tree or syncing a terabyte.
    pub long: Duration,
    /// The timeout that replaces `short` and `long` while an earlier call has timed out and not yet returned.
    pub overdue: Duration,
}

impl Default for CallTimeouts {
    fn default() -> Self {
        Self { short: Duration::from_secs(15), long: Duration::from_secs(300), overdue: Duration::from_secs(1) }
    }
}

/// The kind of a call, which determines its timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Call {
    /// Accesses a single file or name.
    Short,
    /// Writes to an open file, or accesses many names.
    Long,
    /// Changes names or attributes, or opens a file for that. It may [act for a user](crate::act_for).
    Change,
}

/// The blocking calls of one mount.
#[derive(Debug)]
pub(super) struct Calls {
    permits: Arc<Semaphore>,
    timeouts: CallTimeouts,
    /// Number of calls that have timed out and not returned.
    overdue: Arc<AtomicUsize>,
}

/// Reasons for a missing result.
#[derive(Debug)]
pub(super) enum NoAnswer {
    /// The call did not return, or got no thread, within this time.
    TimedOut(Duration),
    /// The runtime is shutting down.
    ShuttingDown,
}

impl Calls {
    pub(super) fn new(timeouts: CallTimeouts) -> Self {
        Self { permits: Arc::new(Semaphore::new(CALLS_MAX)), timeouts, overdue: Arc::default() }
    }

    /// Runs `work` on a blocking thread. Even if this returns an error, `work` may still run at any later time.
    pub(super) async fn make<T: Send + 'static>(
        &self,
        call: Call,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, NoAnswer> {
        let timeout = self.timeout(call);
        let deadline = Instant::now() + timeout;
        let late = |_| NoAnswer::TimedOut(timeout);
        let permit = timeout_at(deadline, Arc::clone(&self.permits).acquire_owned()).await.map_err(late)?;
        let permit = permit.expect("the semaphore is never closed");
        // Set when the call returns or when it times out, whichever happens first.
        let ended = Arc::new(AtomicBool::new(false));
        let overdue = Arc::clone(&self.overdue);
        let end = Arc::clone(&ended);
        // Box the closure, so that tokio's task code is compiled once per result type instead of once per caller.
        let task = tokio::task::spawn_blocking(Box::new(move || {
            let _guard = FinishGuard { end, overdue };
            let _permit = permit;
            work()
        }) as Box<dyn FnOnce() -> T + Send>);
        match timeout_at(deadline, task).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(error)) => match error.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                Err(_) => Err(NoAnswer::ShuttingDown),
            },
            Err(elapsed) => {
                self.overdue.fetch_add(1, Ordering::AcqRel);
                if ended.swap(true, Ordering::AcqRel) {
                    self.overdue.fetch_sub(1, Ordering::AcqRel);
                }
                Err(late(elapsed))
            }
        }
    }

    fn timeout(&self, call: Call) -> Duration {
        match call {
            _ if self.overdue.load(Ordering::Acquire) > 0 => self.timeouts.overdue,
            Call::Short => self.timeouts.short,
            Call::Long | Call::Change => self.timeouts.long,
        }
    }
}

/// Records the end of a call, also after a panic.
struct FinishGuard {
    end: Arc<AtomicBool>,
    overdue: Arc<AtomicUsize>,
}

impl Drop for FinishGuard {
    fn drop(&mut self) {
        if self.end.swap(true, Ordering::AcqRel) {
            self.overdue.fetch_sub(1, Ordering::AcqRel);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    const TIMEOUTS: CallTimeouts = CallTimeouts {
        short: Duration::from_millis(60),
        long: Duration::from_secs(3600),
        overdue: Duration::from_millis(20),
    };

    /// Starts a call that blocks until the returned sender is dropped.
    fn hang(calls: &Arc<Calls>, call: Call) -> (tokio::task::JoinHandle<Result<(), NoAnswer>>, mpsc::Sender<()>) {
        let (back, away) = mpsc::channel::<()>();
        let calls = Arc::clone(calls);
        let wait = move || assert!(away.recv().is_err(), "nothing is sent");
        (tokio::spawn(async move { calls.make(call, wait).await }), back)
    }

    fn is_late(answer: &Result<(), NoAnswer>, after: Duration) -> bool {
        matches!(answer, Err(NoAnswer::TimedOut(time)) if *time == after)
    }

    #[tokio::test]
    async fn later_calls_time_out_sooner_while_one_is_overdue() {
        let calls = Arc::new(Calls::new(TIMEOUTS));
        let (first, first_back) = hang(&calls, Call::Short);
        assert!(is_late(&first.await.unwrap(), TIMEOUTS.short));
        let (second, second_back) = hang(&calls, Call::Long);
        assert!(is_late(&second.await.unwrap(), TIMEOUTS.overdue));
        drop((first_back, second_back));
        while calls.overdue.load(Ordering::Acquire) > 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(calls.timeout(Call::Long), TIMEOUTS.long);
        assert_eq!(calls.make(Call::Long, || 7).await.unwrap(), 7);
    }

    #[tokio::test]
    async fn number_of_calls_is_limited() {
        let calls = Arc::new(Calls::new(TIMEOUTS));
        let out: Vec<_> = (0..CALLS_MAX).map(|_| hang(&calls, Call::Long)).collect();
        while calls.permits.available_permits() > 0 {
            tokio::task::yield_now().await;
        }
        assert!(is_late(&calls.make(Call::Short, || unreachable!("there is no thread")).await, TIMEOUTS.short));
        for (asked, back) in out {
            drop(back);
            asked.await.unwrap().unwrap();
        }
        calls.make(Call::Long, || ()).await.unwrap();
    }

    #[tokio::test]
    async fn panics_reach_the_caller() {
        let calls = Arc::new(Calls::new(TIMEOUTS));
        let asking = Arc::clone(&calls);
        let asked = tokio::spawn(async move { asking.make(Call::Long, || panic!("a test's own")).await });
        assert!(asked.await.unwrap_err().is_panic());
        assert_eq!(calls.overdue.load(Ordering::Acquire), 0);
    }
}
