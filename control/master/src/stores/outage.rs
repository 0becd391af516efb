//! Notices that an under-store is away, for the callers that have an older answer to fall back on.
//!
//! Their requests run in tasks of their own, so a store that is merely slow still refreshes the caches. The store is
//! *away* while such a request has been unanswered for [`SILENCE_MAX`], like all others. No further one is sent
//! then. Once they have ended the store is asked again, so a caller after a quiet time gets a current answer.

use std::sync::Arc;
use std::time::Duration;

use citius_wire::{Failure, Status};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};

/// How long callers wait for a silent store.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// A mount counts as degraded for this long after it has served expired metadata.
const DEGRADED_DURATION: Duration = Duration::from_secs(30);

pub(crate) struct Outage(Mutex<State>);

struct State {
    running_requests: usize,
    /// Since when the running requests have waited, or the store's last answer if that came later.
    silent_since: Instant,
    /// When expired metadata was last served, unless the store has answered since.
    stale_at: Option<Instant>,
    stale_answers: u64,
}

/// Counts a request as running, until it is dropped.
struct RunningRequest(Arc<Outage>);

impl Drop for RunningRequest {
    fn drop(&mut self) {
        self.0.0.lock().running_requests -= 1;
    }
}

/// Whether a store has failed to answer. A refusal is an answer.
fn is_outage(failure: &Failure) -> bool {
    matches!(failure.status, Status::Unavailable | Status::Busy | Status::TimedOut | Status::UnderStore)
}

impl Outage {
    pub(crate) fn new() -> Arc<Self> {
        let state = State { running_requests: 0, silent_since: Instant::now(), stale_at: None, stale_answers: 0 };
        Arc::new(Self(Mutex::new(state)))
    }

    /// Returns the store's answer to `request`, or `None` if it has failed to answer or is away.
    pub(crate) async fn ask<T: Send + 'static>(
        self: &Arc<Self>,
        runtime: &Handle,
        request: impl Future<Output = Result<T, Failure>> + Send + 'static,
    ) -> Option<Result<T, Failure>> {
        let running = self.begin_request()?;
        let mut task = runtime.spawn(async move {
            let answer = Some(request.await).filter(|result| !result.as_ref().is_err_and(is_outage));
            answer.inspect(|_| running.0.note_answer())
        });
        // Answers to other requests move the deadline, for then the store is only slow.
        while let Some(deadline) = self.deadline() {
            if let Ok(answer) = timeout_at(deadline, &mut task).await {
                return answer.ok()?;
            }
        }
        None
    }

    fn begin_request(self: &Arc<Self>) -> Option<RunningRequest> {
        let mut state = self.0.lock();
        if state.running_requests == 0 {
            state.silent_since = Instant::now();
        } else if state.silent_since.elapsed() >= SILENCE_MAX {
            return None;
        }
        state.running_requests += 1;
        Some(RunningRequest(Arc::clone(self)))
    }

    /// Until when callers wait for the store, unless that has passed.
    fn deadline(&self) -> Option<Instant> {
        Some(self.0.lock().silent_since + SILENCE_MAX).filter(|deadline| Instant::now() < *deadline)
    }

    pub(crate) fn note_answer(&self) {
        let mut state = self.0.lock();
        (state.silent_since, state.stale_at) = (Instant::now(), None);
    }

    pub(crate) fn note_stale_answer(&self) {
        let mut state = self.0.lock();
        state.stale_at = Some(Instant::now());
        state.stale_answers += 1;
    }

    /// Whether the mount has lately served expired metadata, and its store has not answered since.
    pub(crate) fn serves_stale(&self) -> bool {
        self.0.lock().stale_at.is_some_and(|at| at.elapsed() < DEGRADED_DURATION)
    }

    pub(crate) fn stale_answers(&self) -> u64 {
        self.0.lock().stale_answers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Asks a store that takes `seconds`. Returns its answer, and how many seconds the caller has waited.
    async fn ask(outage: &Arc<Outage>, seconds: u64, failure: Option<Status>) -> (Option<Result<(), Status>>, u64) {
        let began = Instant::now();
        let request = async move {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            failure.map_or(Ok(()), |status| Err(Failure::new(status, "")))
        };
        let answer = outage.ask(&Handle::current(), request).await;
        (answer.map(|result| result.map_err(|failure| failure.status)), began.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_first_caller_waits_for_a_silent_store_and_it_is_asked_again_afterwards() {
        let outage = Outage::new();
        assert_eq!(ask(&outage, 30, Some(Status::TimedOut)).await, (None, 2));
        assert_eq!(ask(&outage, 0, None).await, (None, 0));
        tokio::time::sleep(Duration::from_secs(29)).await;
        assert_eq!(ask(&outage, 1, None).await, (Some(Ok(())), 1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_is_an_answer_and_an_unreachable_store_gives_none() {
        let outage = Outage::new();
        assert_eq!(ask(&outage, 0, Some(Status::PermissionDenied)).await, (Some(Err(Status::PermissionDenied)), 0));
        assert_eq!(ask(&outage, 0, Some(Status::Unavailable)).await, (None, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_request_is_awaited_while_the_store_answers_others() {
        let outage = Outage::new();
        let others = async {
            for _ in 0..5 {
                ask(&outage, 1, None).await;
            }
        };
        assert_eq!(tokio::join!(ask(&outage, 5, None), others).0, (Some(Ok(())), 5));
    }
}
