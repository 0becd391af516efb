//! Tells the program why a call waits, and lets it give up.

use crate::client::ClientInner;
use crate::config::Config;
use crate::deadline::Deadline;
use crate::error::Error;
use crate::peer::Peer;
use citius_wire::{Batch, CountersRequest, Operation, Request, Serial, Status};
use core::fmt;
use core::time::Duration;
use std::sync::Arc;
use std::time::Instant;

/// How long a master or worker may be silent before it is asked why, and the interval between such questions.
pub(crate) const QUESTION_INTERVAL: Duration = Duration::from_secs(1);
/// Time limit for the answer. It is short, because the call notices nothing else meanwhile.
const QUESTION_TIMEOUT: Duration = Duration::from_millis(500);

type Callback = dyn Fn(&Error, Duration) -> bool + Send + Sync;

/// See [`Config::on_wait`].
#[derive(Clone)]
pub struct WaitObserver(Arc<Callback>);

impl WaitObserver {
    /// `callback` gets the reason of a wait and its duration so far, on the thread that waits. The status of the reason is
    /// `Busy` if the call waits for its turn. If `callback` returns false, the call fails with that reason.
    pub fn new(callback: impl Fn(&Error, Duration) -> bool + Send + Sync + 'static) -> Self {
        Self(Arc::new(callback))
    }
}

impl fmt::Debug for WaitObserver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WaitObserver")
    }
}

impl Config {
    /// Tells [`Config::on_wait`] of a wait, and returns whether it may go on. For waits that are built on the client.
    pub fn may_wait(&self, reason: &Error, waited: Duration) -> bool {
        self.on_wait.as_ref().is_none_or(|observer| observer.0(reason, waited))
    }
}

/// A request to the master that may have to wait for the lock on a path.
pub(crate) struct LockWait<'a> {
    path: Option<&'a str>,
    /// When the master was first found silent.
    since: Option<Instant>,
    /// The reason that it has given.
    reason: Option<Error>,
    is_given_up: bool,
}

impl<'a> LockWait<'a> {
    pub(crate) fn new(path: Option<&'a str>) -> Self {
        Self { path, since: None, reason: None, is_given_up: false }
    }

    /// Asks the silent leader for the reason, and returns whether to go on waiting.
    pub(crate) fn ask(&mut self, client: &ClientInner, leader: &Peer, deadline: Deadline) -> bool {
        let Some(path) = self.path else { return true };
        let waited = self.since.get_or_insert_with(Instant::now).elapsed() + QUESTION_INTERVAL;
        let batch = Batch { first: Serial(0), operations: vec![Operation::WaitReason { path: path.to_owned() }] };
        if let Some(mut reply) = ask(client, leader, &batch, deadline) {
            let failure = reply.results.pop().and_then(Result::err);
            self.reason = failure.filter(|failure| failure.status == Status::Busy).map(Error::from);
        }
        self.is_given_up = self.reason.as_ref().is_some_and(|reason| !client.config.may_wait(reason, waited));
        !self.is_given_up
    }

    /// Fails with the reason if the program has given up.
    pub(crate) fn check(&self) -> Result<(), Error> {
        self.reason.clone().filter(|_| self.is_given_up).map_or(Ok(()), Err)
    }

    /// Adds the reason to a timeout.
    pub(crate) fn explain(&self, error: Error) -> Error {
        match &self.reason {
            Some(reason) if error.status() == Status::TimedOut => error.with_remark(reason.message()),
            _ => error,
        }
    }
}

/// The reason why a worker takes no bytes, if that is its memory. Only its first shard knows.
pub(crate) fn lack_of_memory(client: &ClientInner, first_shard: &Peer, deadline: Deadline) -> Option<Error> {
    let counters = ask(client, first_shard, &CountersRequest {}, deadline).filter(|it| it.waiting_writers > 0)?;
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

/// Asks on a connection of its own, which a master of an earlier release may close.
fn ask<R: Request>(client: &ClientInner, peer: &Peer, question: &R, deadline: Deadline) -> Option<R::Reply> {
    let deadline = deadline.at_most(QUESTION_TIMEOUT);
    peer.connect(&client.dialer, deadline).ok()?.call(question, deadline).ok()
}
