//! Reports to the application why a client call is blocked, and lets the application cancel the call.

use crate::client::ClientInner;
use crate::cluster::retry::Retry;
use crate::config::Config;
use crate::error::Error;
use crate::namespace::path_of;
use citius_rpc::{Deadline, Fault, Peer, Usage, boxed};
use citius_wire::{Batch, CountersRequest, Operation, Outcome, Request, Serial, Status};
use core::cell::Cell;
use core::fmt;
use core::future::{pending, poll_fn};
use core::pin::pin;
use core::time::Duration;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Instant;

/// How long a request may go unanswered before the client asks the server for the reason, and how often it asks again.
pub(crate) const QUESTION_INTERVAL: Duration = Duration::from_secs(1);
/// How long a master or worker may take to answer why a request waits.
const QUESTION_TIMEOUT: Duration = Duration::from_millis(500);
/// The most concurrent queries for the reason of a wait. Each takes a connection, and thousands of calls may be
/// waiting.
const QUESTIONS_MAX: usize = 16;
/// Shorter waits are not reported.
const REPORTED_WAIT_MIN: Duration = Duration::from_secs(2);
/// The least time between two reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

type Callback = dyn Fn(&Error, Duration) -> bool + Send + Sync;

/// See [`Config::on_wait`].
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

impl Config {
    /// Reports a wait to [`Config::on_wait`], and returns whether to keep waiting. Code on top of the client can use
    /// this for its own wait loops.
    pub fn may_wait(&self, reason: &Error, waited: Duration) -> bool {
        if waited >= REPORTED_WAIT_MIN {
            // A thread that is ending has nobody to tell.
            let _ = LONG_WAIT.try_with(|wait| wait.set(Some((reason.clone(), waited))));
        }
        self.on_wait.as_ref().is_none_or(|observer| observer.0(reason, waited))
    }
}

thread_local! {
    /// The last long wait that a call on this thread has reported.
    static LONG_WAIT: Cell<Option<(Error, Duration)>> = const { Cell::new(None) };
}

/// Runs `work`, and tells `observe` of the long waits of its calls. [`Config::on_wait`] cannot tell whose they are.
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

/// Monitors a slow request to the master, and finds out why it is slow. The request may be waiting for a path lock, or
/// for an under-store to work through a large tree.
pub(crate) struct MasterWait<'a> {
    client: &'a ClientInner,
    request: Awaited<'a>,
    /// The deadline of the request, which is renewed whenever the request makes progress.
    deadline: Deadline,
    /// When the request was first noticed to be unanswered.
    since: Option<Instant>,
    /// The reason for the wait that the master last gave.
    reason: Option<Error>,
    is_given_up: bool,
}

/// The request that a call waits for.
#[derive(Clone, Copy)]
pub(crate) enum Awaited<'a> {
    Batch(&'a Batch),
    /// The listing of this path.
    Listing(&'a str),
}

impl Awaited<'_> {
    /// Builds a batch of `WaitReason` queries, one per awaited operation and with that operation's serial number.
    /// Returns `None` if no operation names a path.
    fn questions(self) -> Option<Batch> {
        let question = |path: &str| Operation::WaitReason { path: path.to_owned() };
        match self {
            Self::Listing(path) => Some(Batch { first: Serial(0), operations: vec![question(path)] }),
            Self::Batch(Batch { first, operations }) => {
                let first_path = operations.iter().find_map(path_of)?;
                let operations =
                    operations.iter().map(|operation| question(path_of(operation).unwrap_or(first_path))).collect();
                Some(Batch { first: *first, operations })
            }
        }
    }
}

impl<'a> MasterWait<'a> {
    pub(crate) fn new(client: &'a ClientInner, request: Awaited<'a>, deadline: Deadline) -> Self {
        Self { client, request, deadline, since: None, reason: None, is_given_up: false }
    }

    pub(crate) fn deadline(&self) -> Deadline {
        self.deadline
    }

    /// Runs concurrently with the request, and returns an error when the deadline passes or the application's `on_wait`
    /// callback cancels the call.
    pub(crate) async fn watch<T>(&mut self, leader: &Arc<Peer>) -> Result<T, Fault> {
        loop {
            let silence = self.deadline.at_most(QUESTION_INTERVAL).limit(pending()).await;
            if self.deadline.remaining().is_none() || !Box::pin(self.ask(leader)).await {
                return silence;
            }
        }
    }

    /// Asks the leader why the request has not been answered, and returns whether to keep waiting.
    async fn ask(&mut self, leader: &Arc<Peer>) -> bool {
        let Some(questions) = self.request.questions() else { return true };
        let client = self.client;
        let runtime = self.client.config.runtime;
        let waited = runtime.elapsed(*self.since.get_or_insert(runtime.now())) + QUESTION_INTERVAL;
        match ask(client, leader, &questions, self.deadline).await.map(|reply| reply.results) {
            Some(answers) if answers.contains(&Ok(Outcome::Progressing)) => {
                (self.deadline, self.reason) = (self.deadline.renewed(), None);
            }
            Some(answers) => {
                let mut failures = answers.into_iter().filter_map(Result::err);
                self.reason = failures.find(|failure| failure.status == Status::Busy).map(Error::from);
            }
            None => {}
        }
        self.is_given_up = self.reason.as_ref().is_some_and(|reason| !client.config.may_wait(reason, waited));
        !self.is_given_up
    }

    /// Waits before a retry like [`Retry::wait_after`], unless the application has cancelled the call. A timeout error
    /// is extended with the master's last explanation for the delay.
    pub(crate) async fn before_retry(&self, retry: &mut Retry<'_>, fault: Fault, was_idle: bool) -> Result<(), Error> {
        let waited = match self.reason.clone().filter(|_| self.is_given_up) {
            Some(reason) => Err(reason),
            None => retry.wait_after(fault, &self.client.masters.leader(), was_idle).await,
        };
        waited.map_err(|error| match &self.reason {
            Some(reason) if error.status() == Status::TimedOut => error.with_remark(reason.message()),
            _ => error,
        })
    }
}

/// Returns an error that explains the wait if a worker's writers are waiting for memory. Only the worker's first shard
/// has this information.
#[boxed]
pub(crate) async fn lack_of_memory(client: &ClientInner, first_shard: &Arc<Peer>, deadline: Deadline) -> Option<Error> {
    let counters = ask(client, first_shard, &CountersRequest {}, deadline)
        .await
        .filter(|counters| counters.waiting_writers > 0)?;
    let held_bytes = counters.memory_pinned_bytes.saturating_add(counters.memory_mapped_bytes);
    let message = format!(
        "the worker at {} has no memory for this write yet: unfinished, unpersisted, pinned or mapped files hold {} of its {} \
         MiB; write fewer files at once, or give it more --memory",
        first_shard.name(),
        held_bytes >> 20,
        counters.memory_capacity_bytes >> 20
    );
    Some(Error::new(Status::Busy, message))
}

/// Counts the queries for wait reasons that are in flight: each holds a clone of this `Arc`.
pub(crate) type Questions = Arc<()>;

/// Asks a server why a request is waiting. This uses a separate connection, because the server may have stopped reading
/// from connections that have waiting requests.
async fn ask<R: Request>(client: &ClientInner, peer: &Arc<Peer>, question: &R, deadline: Deadline) -> Option<R::Reply> {
    let _turn = Some(Arc::clone(&client.questions)).filter(|turn| Arc::strong_count(turn) <= QUESTIONS_MAX + 1)?;
    let deadline = deadline.at_most(QUESTION_TIMEOUT);
    let mut channel = peer.checkout(Usage::Exclusive, deadline).await.ok()?;
    deadline.limit(channel.call(question)).await.ok()
}
