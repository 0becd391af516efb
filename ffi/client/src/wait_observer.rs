//! Tells a program why its calls wait, and lets it give up.

use crate::error::Error;
use core::cell::Cell;
use core::fmt;
use core::future::poll_fn;
use core::pin::pin;
use core::time::Duration;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Instant;

/// Shorter waits are not reported.
const REPORTED_WAIT_MIN: Duration = Duration::from_secs(2);
/// The least time between two reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

type Callback = dyn Fn(&Error, Duration) -> bool + Send + Sync;

/// See [`Config::on_wait`](crate::Config::on_wait).
#[derive(Clone)]
pub struct WaitObserver(Arc<Callback>);

impl WaitObserver {
    /// The prefix of each line that [`WaitObserver::reporting`] reports.
    pub const PREFIX: &str = "waiting: ";

    /// Creates an observer. A waiting call invokes `callback` with the reason for the wait and its duration so far. The
    /// reason has the status `Busy` if the call is waiting for its turn. If `callback` returns false, the call fails
    /// with that reason.
    pub fn new(callback: impl Fn(&Error, Duration) -> bool + Send + Sync + 'static) -> Self {
        Self(Arc::new(callback))
    }

    /// Creates an observer that passes a status line to `report` while calls are queued for a busy resource, or wait
    /// for a server or an under-store that is unavailable: after 2 s, and then every 10 s.
    pub fn reporting(report: impl Fn(String) + Send + Sync + 'static) -> Self {
        let reported_at = Mutex::new(None::<Instant>);
        let take_turn = move || {
            // Use `try_lock`, because after a fork the lock may be held by a thread that no longer exists.
            let mut at = reported_at.try_lock().filter(|at| at.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL))?;
            Some(at.replace(Instant::now()))
        };
        Self::new(move |reason, waited| {
            if reason.status().is_retryable() && waited >= REPORTED_WAIT_MIN && take_turn().is_some() {
                report(format!("{}{reason}", Self::PREFIX));
            }
            true
        })
    }
}

impl fmt::Debug for WaitObserver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WaitObserver")
    }
}

thread_local! {
    /// The last long wait that a call on this thread has reported.
    static LONG_WAIT: Cell<Option<(Error, Duration)>> = const { Cell::new(None) };
}

/// Reports a wait to `observer` and to [`observing_waits`], and returns whether to keep waiting.
pub(crate) fn report_wait(observer: Option<&WaitObserver>, reason: &Error, waited: Duration) -> bool {
    if waited >= REPORTED_WAIT_MIN {
        // A thread that is ending has nobody to tell.
        let _ = LONG_WAIT.try_with(|wait| wait.set(Some((reason.clone(), waited))));
    }
    observer.is_none_or(|observer| observer.0(reason, waited))
}

/// Runs `work`, and tells `observe` of the long waits of its calls. A [`WaitObserver`] cannot tell whose they are.
pub(crate) async fn observing_waits<T>(work: impl Future<Output = T>, observe: impl Fn(Error, Duration)) -> T {
    let mut work = pin!(work);
    poll_fn(|context| {
        LONG_WAIT.set(None);
        let polled = work.as_mut().poll(context);
        if let Some((reason, waited)) = LONG_WAIT.take() {
            observe(reason, waited);
        }
        polled
    })
    .await
}
