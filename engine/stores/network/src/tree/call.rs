//! Calls with the traffic rules of the mount: each waits for its turn, has a timeout, is retried if that is harmless,
//! and is not sent while the circuit breaker is open.
//!
//! These calls may be retried:
//! - calls that change nothing;
//! - changes that are idempotent (setting a time or permission bits, creating the folder of temporary files), and
//!   changes whose outcome the caller can look up (renaming a temporary file, which is gone afterwards);
//! - any call, if the server reported that it did nothing. An error of the connection does not prove that: a failure to
//!   connect is not distinguished here from a connection that broke.

use std::{fmt, time::Duration};

use futures::{StreamExt, stream};
use parking_lot::Mutex;

use super::{
    ADVICE_UNREACHABLE, Inner,
    protocol::{Chunks, Listing, ReadRange},
};
use citius_understore::{
    Call, Error, Failure, Idempotency, Operation, ReadSink, RequestPermit, Result, TrafficError, Verdict, time_to_send,
};

/// Minimum timeout of a change: the server may have to copy data or wait for its disks. Clients that fail over to
/// another server do so within this time.
const CHANGE_TIMEOUT_MIN: Duration = Duration::from_secs(60);

/// The operation of a call, and whether it may be retried after its answer was lost.
pub(super) type CallKind = (Operation, Idempotency);

pub(super) const LOOKUP: CallKind = (Operation::Stat, Idempotency::Idempotent);
pub(super) const CHANGE: CallKind = (Operation::Change, Idempotency::NotIdempotent);
/// A change that is idempotent, or whose outcome the caller looks up.
pub(super) const IDEMPOTENT_CHANGE: CallKind = (Operation::Change, Idempotency::Idempotent);

/// The reason why a call returned no answer.
enum CallError {
    /// The traffic rules did not allow the call, or ended it.
    Refused(TrafficError),
    Failed(Error),
}

impl From<TrafficError> for CallError {
    fn from(refused: TrafficError) -> Self {
        Self::Refused(refused)
    }
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(refused) => refused.fmt(f),
            // Print only the reason, because the surrounding message already names the server and gives advice.
            Self::Failed(Error::Unreachable { reason, .. }) => f.write_str(reason),
            Self::Failed(Error::TimedOut { seconds, .. }) => write!(f, "no answer came within {seconds} s"),
            Self::Failed(error) => error.fmt(f),
        }
    }
}

impl Inner {
    /// Makes a call, with retries.
    pub(super) async fn call<T, F>(&self, kind: CallKind, path: &str, send: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        self.send(kind, path, 0, send).await
    }

    /// Finishes a written file, of which up to `bytes_to_send` bytes may still be in transit. This is never retried.
    pub(super) async fn finish<T>(
        &self,
        path: &str,
        bytes_to_send: u64,
        send: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let send = Mutex::new(Some(send));
        let send_once = || {
            let send = send.lock().take();
            async { send.expect("a call that is never repeated is made once").await }
        };
        self.send((Operation::Write, Idempotency::NotReplayable), path, bytes_to_send, send_once).await
    }

    async fn send<T, F>(&self, kind: CallKind, path: &str, bytes_to_send: u64, send: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let call = self.traffic.call(kind.0, kind.1);
        let (answer, mut turn) = self.begin(&call, path, bytes_to_send, send).await?;
        turn.finish();
        Ok(answer)
    }

    /// Makes a call whose answer is a stream. The caller holds the returned permit until the stream ends.
    async fn begin<T, F>(
        &self,
        call: &Call,
        path: &str,
        bytes_to_send: u64,
        send: impl Fn() -> F,
    ) -> Result<(T, RequestPermit)>
    where
        F: Future<Output = Result<T>>,
    {
        let request_timeout = self.traffic.settings().request_timeout;
        let limit = if call.is_change() { change_timeout(request_timeout) } else { request_timeout };
        let send = || {
            let sent = send();
            async { sent.await.map_err(CallError::Failed) }
        };
        let judge = |outcome: &Result<T, CallError>| match outcome {
            Err(CallError::Failed(error)) => verdict(error, call.idempotency()),
            _ => Verdict::Good,
        };
        self.traffic.begin(call, bytes_to_send, limit, send, judge).await.map_err(|error| match error {
            CallError::Failed(error) => error,
            CallError::Refused(TrafficError::TimedOut { limit }) => timed_out(path, limit),
            CallError::Refused(refused) => Error::Unreachable {
                endpoint: self.protocol.endpoint().to_owned(),
                reason: refused.to_string(),
                advice: ADVICE_UNREACHABLE,
            },
        })
    }

    /// Waits for the next part of an answer, at most for the request timeout.
    async fn next_within_timeout<T>(&self, path: &str, next: impl Future<Output = T>) -> Result<T> {
        with_timeout(self.traffic.settings().request_timeout, path, next).await
    }

    /// Waits until the server has accepted `bytes` bytes. This has the timeout of a change, plus the time to send them
    /// over a slow connection.
    pub(super) async fn within_write_timeout<T>(
        &self,
        path: &str,
        bytes: u64,
        sent: impl Future<Output = T>,
    ) -> Result<T> {
        with_timeout(change_timeout(self.traffic.settings().request_timeout) + time_to_send(bytes), path, sent).await
    }

    /// Reads a byte range. If the transfer breaks off, it continues at the same offset.
    pub(super) async fn read_range(&self, path: &str, range: ReadRange<'_>, landing: &mut dyn ReadSink) -> Result<()> {
        let call = self.traffic.call(Operation::Read, Idempotency::Idempotent);
        let mut got = 0;
        loop {
            let left = ReadRange { offset: range.offset + got, len: range.len - got, ..range };
            let (chunks, mut turn) = self.begin(&call, path, 0, || self.protocol.read(path, left)).await?;
            let error = match self.read_chunks(path, left, chunks, &mut got, landing).await {
                Ok(()) => {
                    turn.finish();
                    return Ok(());
                }
                Err(error) => error,
            };
            let Verdict::Bad { failure, .. } = verdict(&error, Idempotency::Idempotent) else { return Err(error) };
            turn.fail(failure);
            // Release the permit, so that other requests can use it during the backoff.
            drop(turn);
            if got == range.len || failure == Failure::Refused || !self.traffic.wait_to_retry(&call, failure).await {
                return Err(error);
            }
        }
    }

    async fn read_chunks(
        &self,
        path: &str,
        range: ReadRange<'_>,
        mut chunks: Chunks,
        got_before: &mut u64,
        landing: &mut dyn ReadSink,
    ) -> Result<()> {
        let mut got = 0;
        let wrong_length = |got| Error::WrongLength { path: path.to_owned(), expected: range.len, got };
        while let Some(chunk) = self.next_within_timeout(path, chunks.next()).await?.transpose()? {
            let len = chunk.len() as u64;
            if got + len > range.len {
                return Err(wrong_length(got + len));
            }
            landing.receive(range.offset + got, &chunk);
            self.traffic.count_read(len);
            got += len;
            *got_before += len;
            self.traffic.pace_read(len).await;
        }
        if got == range.len { Ok(()) } else { Err(wrong_length(got)) }
    }

    /// Lists a directory in one call, which has no time limit as long as names keep arriving.
    pub(super) fn list_names<'a>(&'a self, dir: &'a str) -> stream::BoxStream<'a, Result<super::protocol::DirEntry>> {
        let begun = async move {
            let call = self.traffic.call(Operation::List, Idempotency::Idempotent);
            // Wait for the first item as part of the call, because it carries the error if the directory cannot be
            // listed.
            let send = || async {
                let names: Listing = self.protocol.list(dir);
                let mut names = names.fuse();
                match names.next().await {
                    Some(Err(error)) => Err(error),
                    first => Ok(stream::iter(first).chain(names).boxed()),
                }
            };
            let (names, turn) = self.begin(&call, dir, 0, send).await?;
            let rest = stream::try_unfold((names, turn), move |(mut names, mut turn)| async move {
                match self.next_within_timeout(dir, names.next()).await?.transpose()? {
                    Some(found) => Ok(Some((found, (names, turn)))),
                    None => {
                        turn.finish();
                        Ok(None)
                    }
                }
            });
            Ok::<_, Error>(rest)
        };
        futures::TryStreamExt::try_flatten(stream::once(begun)).boxed()
    }
}

/// Timeout of a change on a mount with this request timeout.
pub fn change_timeout(request_timeout: Duration) -> Duration {
    request_timeout.max(CHANGE_TIMEOUT_MIN)
}

async fn with_timeout<T>(limit: Duration, path: &str, next: impl Future<Output = T>) -> Result<T> {
    tokio::time::timeout(limit, next).await.map_err(|_| timed_out(path, limit))
}

fn timed_out(path: &str, limit: Duration) -> Error {
    Error::TimedOut { path: path.to_owned(), seconds: limit.as_secs() }
}

/// Interprets an error: whether the server is healthy, and whether a retry may help.
fn verdict(error: &Error, repeat: Idempotency) -> Verdict {
    match error {
        Error::Throttled { retry_after, .. } => Verdict::Bad { failure: Failure::Throttled, retry_after: *retry_after },
        Error::TimedOut { .. } => Verdict::bad(Failure::TimedOut),
        // The server may have received the change before the connection broke.
        Error::Unreachable { .. } if repeat == Idempotency::Idempotent => Verdict::bad(Failure::Unreachable),
        Error::Unreachable { .. } => Verdict::bad(Failure::Broken),
        Error::NotFound { .. }
        | Error::AlreadyExists { .. }
        | Error::Conflict { .. }
        | Error::VersionChanged { .. }
        | Error::IsADirectory { .. }
        | Error::NotADirectory { .. }
        | Error::NotEmpty { .. } => Verdict::Good,
        _ => Verdict::bad(Failure::Refused),
    }
}
