//! Batches concurrent metadata changes into one request to the master.
//!
//! The first call opens a batch and yields once. Calls that are polled meanwhile join the batch, and the first call
//! then sends it. So no timer delays a batch, and a lone call only pays for one yield. The master locks, resolves and
//! logs all operations of a batch together.
//!
//! Only the first attempt of an operation is batched. A call that gets no result from the batch retries alone, with its
//! own time limit. The operation keeps its serial number, so the master still executes it only once.

use crate::boxed;
use crate::deadline::Deadline;
use crate::fault::Fault;
use crate::masters::Masters;
use crate::peer::Usage;
use crate::runtime::yield_now;
use crate::waits::{Server, waiting_for};
use citius_wire::{Batch, Failure, Operation, Outcome, Serial};
use core::mem::discriminant;
use core::time::Duration;
use futures::channel::oneshot;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};

/// The maximum number of calls in one batch.
const CALLS_MAX: usize = 256;
/// How long calls wait for their batch before they retry alone. The master answers a batch only when its slowest
/// operation has ended.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The size limit for the encoded `record` of a batched `PublishIntent`, which describes a write that is about to
/// become visible in the under-store. An operation with a larger record is sent alone, because a whole batch must fit
/// within the size limit of one frame header.
const RECORD_BYTES_MAX: usize = 8 << 10;

/// The outcome of an attempt to send an operation in a shared batch.
#[derive(Debug)]
pub enum SharedCall {
    /// There was no other call to share a batch with, so nothing was sent.
    Alone,
    /// The result of the operation.
    Answered(Result<Outcome, Failure>),
    /// No result arrived, but the master may have received the operation. The retry must use the same serial number, so
    /// that the master can detect a duplicate.
    Unanswered,
}

/// The batch that calls may currently join. It lives only as long as the call that opened it.
#[derive(Default)]
pub(crate) struct OpenBatch(Mutex<Weak<Mutex<Gathered>>>);

struct Gathered {
    /// The operations collected so far. Sending the batch takes them out.
    batch: Batch,
    /// The channels that deliver results to the calls in the batch. The first call needs none: it sends the batch.
    joined: Vec<oneshot::Sender<Result<Outcome, Failure>>>,
}

enum Seat {
    First(Arc<Mutex<Gathered>>),
    Joined(oneshot::Receiver<Result<Outcome, Failure>>),
}

impl OpenBatch {
    fn enter(&self, serial: Serial, operation: &Operation) -> Seat {
        let mut open = self.0.lock();
        if let Some(gathered) = open.upgrade() {
            let Gathered { batch, joined } = &mut *gathered.lock();
            if can_join(batch, serial, operation) {
                let (sender, result) = oneshot::channel();
                batch.operations.push(operation.clone());
                joined.push(sender);
                return Seat::Joined(result);
            }
        }
        let batch = Batch { first: serial, operations: vec![operation.clone()] };
        let gathered = Arc::new(Mutex::new(Gathered { batch, joined: Vec::new() }));
        *open = Arc::downgrade(&gathered);
        Seat::First(gathered)
    }
}

fn can_join(batch: &Batch, serial: Serial, operation: &Operation) -> bool {
    let count = batch.operations.len();
    let is_alike = |first| discriminant(first) == discriminant(operation) && scope(first) == scope(operation);
    count < CALLS_MAX && serial.0 == batch.first.0 + count as u64 && batch.operations.first().is_some_and(is_alike)
}

/// Returns the key by which operations are grouped into batches. It is the parent directory, because changes of one
/// kind in one directory take about equally long. The key is empty for operations that only write to the Raft log.
///
/// Returns `None` for operations that are not batched. A change of a whole tree could delay the rest of its batch. A
/// read would gain nothing, because it has no lock or log write to share.
fn scope(operation: &Operation) -> Option<&str> {
    match operation {
        Operation::Create { path, .. }
        | Operation::Mkdir { path, .. }
        | Operation::Delete { path, recursive: false }
        | Operation::SetAttributes { path, .. } => path.rsplit_once('/').map(|(directory, _)| directory),
        Operation::Edit(edit) => edit.change.path().rsplit_once('/').map(|(directory, _)| directory),
        Operation::PublishIntent { record, .. } => (record.len() <= RECORD_BYTES_MAX).then_some(""),
        Operation::PublishDone { .. } | Operation::Complete { .. } | Operation::Abort { .. } => Some(""),
        _ => None,
    }
}

impl Masters {
    /// Tries to send an operation in one batch with concurrent calls. Sends nothing if there are no such calls.
    pub async fn share_batch(&self, serial: Serial, operation: &Operation, deadline: Deadline) -> SharedCall {
        if scope(operation).is_none() {
            return SharedCall::Alone;
        }
        let deadline = deadline.at_most(WAIT_MAX);
        let result = match self.open_batch.enter(serial, operation) {
            Seat::Joined(result) => deadline.timeout(waiting_for(Server::Master, result)).await.and_then(Result::ok),
            Seat::First(gathered) => {
                yield_now().await;
                let (operations, joined) = {
                    let Gathered { batch, joined } = &mut *gathered.lock();
                    (core::mem::take(&mut batch.operations), core::mem::take(joined))
                };
                if joined.is_empty() {
                    return SharedCall::Alone;
                }
                let results = self.send_once(&Batch { first: serial, operations }, deadline).await;
                let mut results = results.unwrap_or_default().into_iter();
                let own = results.next();
                joined.into_iter().zip(results).for_each(|(call, result)| drop(call.send(result)));
                own
            }
        };
        result.map_or(SharedCall::Unanswered, SharedCall::Answered)
    }

    /// Sends a batch to the leader, without retrying. Returns one result for each operation.
    ///
    /// # Errors
    /// If no leader answers before the deadline, or its reply does not fit the batch.
    #[boxed]
    pub async fn send_once(&self, batch: &Batch, deadline: Deadline) -> Result<Vec<Result<Outcome, Failure>>, Fault> {
        let mut leader = self.checkout(Usage::Small, deadline).await?;
        let results = deadline.limit(self.call(&mut leader, batch)).await?.results;
        if results.len() != batch.operations.len() {
            return Err(Fault::Unexpected("its reply to a batch has another number of results"));
        }
        Ok(results)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mkdir(path: &str) -> Operation {
        Operation::Mkdir { path: path.into(), parents: false, attributes: None }
    }

    #[test]
    fn a_batch_takes_the_next_serial_of_the_same_kind_in_the_same_directory() {
        let batch = Batch { first: Serial(5), operations: vec![mkdir("/d/a"), mkdir("/d/b")] };
        assert!(can_join(&batch, Serial(7), &mkdir("/d/c")));
        assert!(!can_join(&batch, Serial(8), &mkdir("/d/c")));
        assert!(!can_join(&batch, Serial(7), &mkdir("/e/c")));
        assert!(!can_join(&batch, Serial(7), &Operation::Delete { path: "/d/c".into(), recursive: false }));
        let full = Batch { first: Serial(0), operations: vec![mkdir("/d/a"); CALLS_MAX] };
        assert!(!can_join(&full, Serial(CALLS_MAX as u64), &mkdir("/d/c")));
        let sent = Batch { first: Serial(5), operations: Vec::new() };
        assert!(!can_join(&sent, Serial(5), &mkdir("/d/c")));
    }

    #[test]
    fn a_cancelled_first_call_releases_those_that_have_joined() {
        let open = OpenBatch::default();
        let first = open.enter(Serial(1), &mkdir("/a"));
        let Seat::Joined(mut joined) = open.enter(Serial(2), &mkdir("/b")) else { panic!("it did not join") };
        drop(first);
        assert!(joined.try_recv().is_err());
        assert!(matches!(open.enter(Serial(3), &mkdir("/c")), Seat::First(_)));
    }
}
