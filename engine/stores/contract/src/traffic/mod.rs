//! Controls the requests of a mount to its under-store: limits, retries, circuit breaker and counters.
//!
//! A store owns one [`Traffic`] and passes each request to [`Traffic::run`]. For HTTP requests, `citius-store-http`
//! does that.
//!
//! ```text
//!  call ──▶ limiter ──▶ breaker ──▶ the request, with its time limit ──▶ verdict ──▶ answer
//!             ▲         (refused     └─ hedge: a second one                 │
//!             │          at once)                                           ▼ bad
//!             └──────────────── backoff, if the call's retries and the mount's retry budget allow
//! ```
//! | file | decides |
//! |---|---|
//! | `failure.rs` | what an outcome says about the server |
//! | `limiter.rs` | how many requests are in progress at once |
//! | `retry.rs` | whether and when to retry |
//! | `breaker.rs` | whether to send requests at all |
//! | `hedge.rs` | whether to send a second request for a slow read |
//! | `large_hedge.rs` | the same for a part of an upload, and for a large read that stalls |
//! | `bandwidth.rs` | how fast content is transferred |
//! | `settings.rs` | the options for users |
//! | `counters.rs` | nothing: it counts |
//!
//! The bandwidth limit is applied above all this, by the adapters that send and receive content. Its delays are not
//! part of any request.
//!
//! The deciding code is pure: time and random numbers are parameters. A warm read makes no request and passes none of
//! this.

mod bandwidth;
mod breaker;
mod failure;
mod hedge;
mod large_hedge;

mod counters;
mod limiter;
mod retry;
mod settings;
#[cfg(test)]
mod tests;

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use citius_wire::MountTraffic;
use futures::{StreamExt, stream::FuturesUnordered};
use parking_lot::Mutex;

use self::{
    bandwidth::RateLimit,
    breaker::{Admission, Breaker},
    counters::SharedCounters,
    hedge::Hedger,
    large_hedge::LargeHedger,
    limiter::{Limiter, LimiterPermit, Load, QueueFull, WAITING_MAX},
    retry::{Jitter, RetryBudget, RetrySchedule, may_repeat},
};
pub use self::{
    counters::Operation,
    failure::{Failure, Verdict},
    large_hedge::{Direction, Hedge},
    retry::{Idempotency, retry_while_contended},
    settings::{Hedging, TrafficSettings},
};
use crate::fence::{UnansweredRequest, quiet_at, report_progress};

/// The slowest upload speed that timeouts allow for. The time to send a request's body at this speed is added to its
/// timeout. The speed is low because concurrent requests share the bandwidth.
const SENDING_BYTES_PER_SECOND_MIN: u64 = 128 << 10;

/// The time that a slow connection needs to send `bytes`.
pub fn time_to_send(bytes: u64) -> Duration {
    Duration::from_secs(bytes / SENDING_BYTES_PER_SECOND_MIN)
}

/// Limits, retries and counters of one store. Clones share their state.
#[derive(Debug, Clone)]
pub struct Traffic(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    settings: TrafficSettings,
    counters: SharedCounters,
    limiter: Arc<Limiter>,
    reserved_requests: AtomicU64,
    breaker: Mutex<Breaker>,
    budget: Mutex<RetryBudget>,
    hedger: Mutex<Hedger>,
    /// By [`Direction`].
    large_hedgers: [Mutex<LargeHedger>; 2],
    jitter: Jitter,
    reads: RateLimit,
    writes: RateLimit,
    /// The server's time from its last response that had one, in milliseconds since 1970, and when that response
    /// arrived.
    server_time: Mutex<Option<(u64, Instant)>>,
}

/// Reasons why a request was not sent, or was given up.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TrafficError {
    /// The circuit breaker is open, because the server does not answer. Users see this text inside "ENDPOINT does not
    /// answer (…); ADVICE", so it repeats neither.
    #[error("{reason}, so requests to it are paused for {} s", wait.as_secs_f32().ceil().max(1.0))]
    BreakerOpen {
        /// The error of the last request.
        reason: String,
        /// Time until the next request is sent.
        wait: Duration,
    },
    /// No answer within `request_timeout`.
    #[error("no answer came within {limit:?}")]
    TimedOut {
        /// The timeout.
        limit: Duration,
    },
    /// The request did not get a permit within `retry_timeout`.
    #[error(
        "{in_flight} requests are in progress and none finished in time; check whether the server is slow, or raise max_concurrency"
    )]
    PermitTimeout {
        /// Number of requests in progress.
        in_flight: usize,
    },
    /// The queue of waiting requests is full.
    #[error("{WAITING_MAX} requests are already waiting for this server; try again shortly")]
    QueueFull,
}

/// One operation of a caller, with all its attempts. Clones are the same call: an adapter that makes several requests
/// for one read uses one call for all of them, so that their retries are counted together.
#[derive(Debug, Clone)]
pub struct Call(Arc<CallState>);

#[derive(Debug)]
struct CallState {
    operation: Operation,
    idempotency: Idempotency,
    schedule: Mutex<RetrySchedule>,
}

impl Call {
    /// The kind of operation.
    pub fn operation(&self) -> Operation {
        self.0.operation
    }

    /// Whether the request can be repeated if its outcome is unknown.
    pub fn idempotency(&self) -> Idempotency {
        self.0.idempotency
    }

    /// Whether the call changes something in the store.
    pub fn is_change(&self) -> bool {
        matches!(self.0.operation, Operation::Change | Operation::Write)
    }

    /// Whether no request of this call was retried after a failure.
    pub fn is_first_try(&self) -> bool {
        self.0.schedule.lock().is_unused()
    }
}

impl Default for Traffic {
    fn default() -> Self {
        Self::new(TrafficSettings::default())
    }
}

impl Traffic {
    /// Creates the limits and counters for a mount.
    pub fn new(settings: TrafficSettings) -> Self {
        Self::with_counters(settings, SharedCounters::default())
    }

    /// Creates a `Traffic` for another server of the same mount, such as a credential source. It has its own limits and
    /// circuit breaker, but shares the counters.
    #[must_use]
    pub fn for_other_server(&self) -> Self {
        Self::with_counters(self.0.settings.clone(), self.0.counters.clone())
    }

    /// Continues the counters of the mount's previous store, which may still have requests in progress. Call this
    /// before anything is counted.
    pub fn continue_counters_of(&self, before: &Self) {
        self.0.counters.continue_from(&before.0.counters);
    }

    fn with_counters(settings: TrafficSettings, counters: SharedCounters) -> Self {
        let now = now();
        Self(Arc::new(Shared {
            limiter: Arc::new(Limiter::new(settings.max_concurrency)),
            reserved_requests: AtomicU64::new(0),
            breaker: Mutex::default(),
            budget: Mutex::new(RetryBudget::new(now)),
            hedger: Mutex::default(),
            large_hedgers: Default::default(),
            jitter: Jitter::new(),
            reads: RateLimit::new(settings.read_bytes_per_second, now),
            writes: RateLimit::new(settings.write_bytes_per_second, now),
            server_time: Mutex::default(),
            settings,
            counters,
        }))
    }

    /// The settings of the mount.
    pub fn settings(&self) -> &TrafficSettings {
        &self.0.settings
    }

    /// How many requests may run at once now; at least 1. A caller with many requests should start no more than this,
    /// because the others would use up their retry timeout while they wait for their turn.
    pub fn concurrency_limit(&self) -> usize {
        self.0.limiter.usage().0
    }

    /// The requests that a [`Budget`](crate::Budget) has granted to transfers with this store.
    pub(crate) fn reserved_requests(&self) -> &AtomicU64 {
        &self.0.reserved_requests
    }

    /// The number of requests that were repeated after a failure so far.
    pub fn retries(&self) -> u64 {
        self.0.counters.retries.load(Relaxed)
    }

    /// The error of the last request if the server has not answered since; empty otherwise.
    pub fn silence_reason(&self) -> String {
        self.0.breaker.lock().silence_reason().to_owned()
    }

    /// Records the server's current time, as given in one of its responses, in milliseconds since 1970.
    pub fn set_server_time(&self, now_ms: u64) {
        *self.0.server_time.lock() = Some((now_ms, now()));
    }

    /// Estimates the current time on the server's clock, in milliseconds since 1970, to within about a second. Compare
    /// the times of the server's files with this, not with the local clock. `None` if the server has never sent its
    /// time.
    pub fn server_now_ms(&self) -> Option<u64> {
        let (told_ms, told_at) = (*self.0.server_time.lock())?;
        Some(told_ms + now().saturating_duration_since(told_at).as_millis() as u64)
    }

    /// Returns the counters and gauges. The caller adds the mount's id.
    pub fn totals(&self) -> MountTraffic {
        let (limit, in_flight) = self.0.limiter.usage();
        let breaker = self.0.breaker.lock();
        MountTraffic {
            concurrency_limit: limit as u64,
            in_flight: in_flight as u64,
            breaker: breaker.state(),
            breaker_reason: breaker.reason().to_owned(),
            ..self.0.counters.snapshot()
        }
    }

    /// Counts a request that is not made through [`Self::run`].
    pub fn count_request(&self) {
        self.0.counters.requests.fetch_add(1, Relaxed);
    }

    /// Counts a request as a read of content. The request itself must be counted separately.
    pub fn count_content(&self) {
        self.0.counters.reads.fetch_add(1, Relaxed);
    }

    /// Counts received content. The engine also calls this for what it reads through a descriptor with io_uring.
    pub fn count_read(&self, bytes: u64) {
        self.0.counters.bytes_read.fetch_add(bytes, Relaxed);
    }

    /// Counts sent content.
    pub fn count_written(&self, bytes: u64) {
        self.0.counters.bytes_written.fetch_add(bytes, Relaxed);
    }

    /// Counts requests that were avoided, because a cache or another request had the answer.
    pub fn count_saved(&self, requests: u64) {
        self.0.counters.saved.fetch_add(requests, Relaxed);
    }

    /// Delays the caller so that received content stays within the mount's bandwidth limit.
    pub async fn pace_read(&self, bytes: u64) {
        self.0.reads.take(bytes).await;
    }

    /// Delays the caller so that sent content stays within the mount's bandwidth limit. Call this before anything with
    /// a time limit begins: a [call](Self::call), a signature, a write that must be published in time. Content that is
    /// sent again after a failure is not delayed.
    pub async fn pace_write(&self, bytes: u64) {
        self.0.writes.take(bytes).await;
    }

    /// Starts a call. Its retry timeout starts now.
    pub fn call(&self, operation: Operation, idempotency: Idempotency) -> Call {
        let settings = self.settings();
        let schedule = RetrySchedule::new(settings.retries_max, now() + settings.retry_timeout);
        Call(Arc::new(CallState { operation, idempotency, schedule: Mutex::new(schedule) }))
    }

    /// Makes a request: waits for a permit, sends the request, and repeats it while `judge` returns a failure that a
    /// retry may cure. Returns the last outcome, or the reason why nothing was sent. The caller must apply the
    /// bandwidth limit.
    pub async fn run<T, E, F>(
        &self,
        call: &Call,
        send: impl Fn() -> F,
        judge: impl Fn(&Result<T, E>) -> Verdict,
    ) -> Result<T, E>
    where
        E: From<TrafficError> + fmt::Display,
        F: Future<Output = Result<T, E>>,
    {
        let (answer, mut permit) = self.begin(call, 0, self.settings().request_timeout, send, judge).await?;
        permit.finish();
        Ok(answer)
    }

    /// Makes a request like [`Self::run`], but returns as soon as the response headers have arrived. The caller holds
    /// the returned permit until it has received the body. `limit` is the timeout for the headers. Each attempt uploads
    /// `sends` bytes, and the time to send them is added to `limit`.
    pub async fn begin<T, E, F>(
        &self,
        call: &Call,
        sends: u64,
        limit: Duration,
        send: impl Fn() -> F,
        judge: impl Fn(&Result<T, E>) -> Verdict,
    ) -> Result<(T, RequestPermit), E>
    where
        E: From<TrafficError> + fmt::Display,
        F: Future<Output = Result<T, E>>,
    {
        self.0.budget.lock().deposit();
        let lifetime = limit;
        let limit = limit + time_to_send(sends);
        // If an attempt to change something has timed out, the time until which the server may still execute it.
        let mut unanswered_until = None;
        loop {
            let permit = self.acquire_permit(call).await?;
            let sent_at = tokio::time::Instant::now();
            let request = call.is_change().then(|| UnansweredRequest::new(lifetime));
            let Attempt { outcome, verdict, permit } = self.attempt(call, permit, limit, &send, &judge).await;
            match (request, verdict) {
                (None, _) => {}
                (Some(_), Verdict::Bad { failure: Failure::TimedOut, .. }) => {
                    unanswered_until = Some(sent_at + lifetime)
                }
                (Some(request), Verdict::Bad { failure: Failure::Broken | Failure::Server, .. }) => request.break_off(),
                (Some(request), Verdict::Good) => {
                    request.end();
                    report_progress();
                }
                (Some(request), _) => request.end(),
            }
            if let (Some(until), Verdict::Good) = (unanswered_until, verdict) {
                // Wait until the timed-out attempt can no longer take effect. Otherwise it could be executed after the
                // caller's next change of the same path.
                tokio::time::sleep_until(quiet_at(until, lifetime)).await;
            }
            let pause = match verdict {
                Verdict::Good => None,
                Verdict::Bad { failure, retry_after } => self.next_pause(call, failure, retry_after),
            };
            let Some(pause) = pause else { return outcome.map(|answer| (answer, permit)) };
            // Release the permit during the delay.
            drop((outcome, permit));
            tokio::time::sleep(pause).await;
        }
    }

    /// Waits before the next attempt of a failed call. Returns false if there must not be one. For failures outside
    /// [`Self::run`], such as an incomplete body.
    pub async fn wait_to_retry(&self, call: &Call, failure: Failure) -> bool {
        match self.next_pause(call, failure, None) {
            Some(pause) => {
                tokio::time::sleep(pause).await;
                true
            }
            None => false,
        }
    }

    fn next_pause(&self, call: &Call, failure: Failure, retry_after: Option<Duration>) -> Option<Duration> {
        if !may_repeat(failure, call.0.idempotency) {
            return None;
        }
        let now = now();
        let pause = call.0.schedule.lock().next(retry_after, now, self.0.jitter.sample())?;
        if !self.0.budget.lock().withdraw(now) {
            self.0.counters.retries_denied.fetch_add(1, Relaxed);
            return None;
        }
        self.0.counters.retries.fetch_add(1, Relaxed);
        Some(pause)
    }

    /// Waits for the limiter, then checks the breaker.
    async fn acquire_permit(&self, call: &Call) -> Result<RequestPermit, TrafficError> {
        let limiter_permit = match self.0.limiter.try_acquire() {
            Some(limiter_permit) => limiter_permit,
            None => {
                let deadline = call.0.schedule.lock().deadline();
                match tokio::time::timeout_at(deadline.into(), self.0.limiter.acquire()).await {
                    Ok(Ok(limiter_permit)) => limiter_permit,
                    Ok(Err(QueueFull)) => return Err(TrafficError::QueueFull),
                    Err(_) => return Err(TrafficError::PermitTimeout { in_flight: self.0.limiter.usage().1 }),
                }
            }
        };
        self.admit(limiter_permit)
    }

    fn admit(&self, limiter_permit: LimiterPermit) -> Result<RequestPermit, TrafficError> {
        match self.0.breaker.lock().admit(now()) {
            Ok(admission) => Ok(RequestPermit {
                traffic: self.clone(),
                limiter_permit,
                admission: Some(admission),
                is_served: false,
            }),
            Err(open) => {
                self.0.counters.barred.fetch_add(1, Relaxed);
                Err(TrafficError::BreakerOpen { reason: open.reason, wait: open.wait })
            }
        }
    }

    /// Makes one attempt, with a hedged request if the first is slow.
    async fn attempt<T, E, F>(
        &self,
        call: &Call,
        permit: RequestPermit,
        limit: Duration,
        send: &impl Fn() -> F,
        judge: &impl Fn(&Result<T, E>) -> Verdict,
    ) -> Attempt<T, E>
    where
        E: From<TrafficError> + fmt::Display,
        F: Future<Output = Result<T, E>>,
    {
        let may_hedge = self.0.settings.hedge == Hedging::On
            && call.0.operation == Operation::Read
            && call.0.idempotency == Idempotency::Idempotent;
        let delay = if may_hedge { self.0.hedger.lock().begin() } else { None };
        let Some(delay) = delay else { return self.send_once(call, permit, limit, send(), judge).await };
        let mut racing = FuturesUnordered::new();
        racing.push(self.send_once(call, permit, limit, send(), judge));
        if let Ok(Some(attempt)) = tokio::time::timeout(delay, racing.next()).await {
            return attempt;
        }
        // Hedged requests never wait: they are sent only if a permit is free.
        if let Some(permit) = self.0.limiter.try_acquire().and_then(|limiter_permit| self.admit(limiter_permit).ok())
            && self.0.hedger.lock().may_send()
        {
            self.0.counters.hedges.fetch_add(1, Relaxed);
            racing.push(self.send_once(call, permit, limit, send(), judge));
        }
        loop {
            let attempt = racing.next().await.expect("every request ends, at the latest at its timeout");
            if attempt.verdict.is_good() || racing.is_empty() {
                return attempt;
            }
        }
    }

    /// Sends one request and records its outcome.
    async fn send_once<T, E, F>(
        &self,
        call: &Call,
        mut permit: RequestPermit,
        limit: Duration,
        request: F,
        judge: &impl Fn(&Result<T, E>) -> Verdict,
    ) -> Attempt<T, E>
    where
        E: From<TrafficError> + fmt::Display,
        F: Future<Output = Result<T, E>>,
    {
        let operation = call.0.operation;
        self.count_request();
        if operation == Operation::Read {
            self.count_content();
        }
        let start = now();
        let (outcome, verdict) = match tokio::time::timeout(limit, request).await {
            Ok(outcome) => {
                let verdict = judge(&outcome);
                (outcome, verdict)
            }
            Err(_) => (Err(TrafficError::TimedOut { limit }.into()), Verdict::bad(Failure::TimedOut)),
        };
        let latency = now().saturating_duration_since(start);
        self.0.counters.time(operation, latency);
        if operation == Operation::Read && self.0.settings.hedge == Hedging::On && verdict.is_good() {
            self.0.hedger.lock().record(latency);
        }
        permit.record_head(verdict, outcome.as_ref().err().map(|error| error as &dyn fmt::Display));
        Attempt { outcome, verdict, permit }
    }
}

/// Result of one attempt.
struct Attempt<T, E> {
    outcome: Result<T, E>,
    verdict: Verdict,
    permit: RequestPermit,
}

/// Permission for a request in progress. Dropping it ends the request, whatever its outcome.
#[derive(Debug)]
pub struct RequestPermit {
    traffic: Traffic,
    limiter_permit: LimiterPermit,
    /// `None` after the breaker was told the outcome.
    admission: Option<Admission>,
    /// Whether the head of the answer was good.
    is_served: bool,
}

impl RequestPermit {
    /// The traffic to which the request belongs.
    pub fn traffic(&self) -> &Traffic {
        &self.traffic
    }

    /// Records the outcome of the request, as known from the head of the answer.
    fn record_head(&mut self, verdict: Verdict, error: Option<&dyn fmt::Display>) {
        let shared = &self.traffic.0;
        let failure = match verdict {
            Verdict::Good => None,
            Verdict::Bad { failure, .. } => Some(failure),
        };
        self.is_served = failure.is_none();
        if let Some(failure) = failure {
            shared.counters.fail(failure);
            if failure.is_overload() {
                self.limiter_permit.set_load(Load::Overloaded);
            }
        }
        let Some(admission) = self.admission.take() else { return };
        let mut breaker = shared.breaker.lock();
        match (failure, error) {
            (Some(failure), Some(error)) if failure.is_silence() => {
                breaker.record_silence(admission, &error.to_string(), now())
            }
            // A broken connection says neither that the server works nor that it does not.
            (Some(Failure::Broken), _) => breaker.record_dropped(admission, now()),
            _ => breaker.record_answer(),
        }
    }

    /// Records that the whole answer has arrived.
    pub fn finish(&mut self) {
        if self.is_served {
            self.limiter_permit.set_load(Load::Served);
        }
    }

    /// Records that the body of the answer failed.
    pub fn fail(&mut self, failure: Failure) {
        self.traffic.0.counters.fail(failure);
        self.limiter_permit.set_load(if failure.is_overload() { Load::Overloaded } else { Load::Unknown });
    }
}

impl Drop for RequestPermit {
    fn drop(&mut self) {
        if let Some(admission) = self.admission.take() {
            self.traffic.0.breaker.lock().record_dropped(admission, now());
        }
    }
}

/// Tokio's clock, so that tests can pause it.
fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}
