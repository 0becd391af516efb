//! Group commit: commands that callers propose while an entry is being synced form the next entry.
//!
//! The proposer is one task on the raft thread. With one caller, an entry holds one command and nothing waits. With
//! many callers, entries grow by themselves, because only [`ENTRIES_IN_FLIGHT_MAX`] are in flight at once.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::errors::{ClientWriteError, Fatal};
use openraft::impls::ProgressResponder;
use tokio::sync::{mpsc, oneshot};

use super::Result;
use super::batch::{Batch, BatchBuilder, framed_bytes};
use super::config::{ENTRIES_IN_FLIGHT_MAX, ENTRY_BYTES_TARGET, PROPOSALS_PER_ENTRY_MAX};
use super::error::Error;
use super::first_error::FirstError;
use super::node::Node;
use super::types::{Replies, Types};

/// Commands of one caller, and the channel for the reply.
pub(crate) enum Proposal<R> {
    One { command: Bytes, reply: oneshot::Sender<Result<R>> },
    Many { commands: Vec<Bytes>, reply: oneshot::Sender<Result<Vec<R>>> },
}

/// A proposal, and the only term in which it may be logged.
pub(crate) type Queued<R> = (u64, Proposal<R>);

/// Converts openraft's errors into those of this module.
#[derive(Clone)]
pub(crate) struct ErrorMapper {
    pub(crate) dir: Arc<std::path::Path>,
    pub(crate) first_error: Arc<FirstError>,
}

/// The reason why an entry was not committed. Every caller with a command in it gets it.
#[derive(Clone, Copy)]
enum Rejection {
    NotLeader,
    Uncertain,
}

impl<R> Proposal<R> {
    fn commands(&self) -> &[Bytes] {
        match self {
            Proposal::One { command, .. } => std::slice::from_ref(command),
            Proposal::Many { commands, .. } => commands,
        }
    }

    /// The size of an entry with only these commands.
    pub(crate) fn framed_bytes(&self) -> usize {
        framed_bytes(self.commands().iter().map(Bytes::len))
    }

    // Sending fails only if the caller is gone; that is no error.
    fn answer(self, replies: &mut impl Iterator<Item = R>) {
        match self {
            Proposal::One { reply, .. } => {
                let mine = replies.next().expect("the machine answers every command");
                drop(reply.send(Ok(mine)));
            }
            Proposal::Many { commands, reply } => {
                let mine: Vec<R> = replies.take(commands.len()).collect();
                assert_eq!(mine.len(), commands.len(), "the machine answers every command");
                drop(reply.send(Ok(mine)));
            }
        }
    }

    fn reject(self, error: Error) {
        match self {
            Proposal::One { reply, .. } => drop(reply.send(Err(error))),
            Proposal::Many { reply, .. } => drop(reply.send(Err(error))),
        }
    }
}

/// The task that groups proposals into entries.
///
/// Runs until every handle is dropped or one calls for shutdown. Proposals queued by then are still committed.
pub(crate) async fn run<R: 'static>(node: &Node, mut queue: mpsc::Receiver<Queued<R>>) {
    let mut in_flight = FuturesUnordered::new();
    let mut gathered = Vec::with_capacity(PROPOSALS_PER_ENTRY_MAX);
    let mut waiting = VecDeque::new();
    let mut open = true;
    while open || !waiting.is_empty() || !in_flight.is_empty() {
        while in_flight.len() < ENTRIES_IN_FLIGHT_MAX
            && let Some(&(term, _)) = waiting.front()
        {
            in_flight.push(propose(node, term, entry_from(&mut waiting, node.clock.now_ms())));
        }
        node.has_proposals_in_flight.store(!in_flight.is_empty(), Ordering::Relaxed);
        let has_room = open && in_flight.len() < ENTRIES_IN_FLIGHT_MAX;
        tokio::select! {
            biased;
            Some(()) = in_flight.next(), if !in_flight.is_empty() => {}
            received = queue.recv_many(&mut gathered, PROPOSALS_PER_ENTRY_MAX), if has_room => {
                open = received > 0;
                waiting.extend(gathered.drain(..));
            }
            () = node.stop.notified(), if open => queue.close(),
        }
    }
}

/// Proposes one entry with all these proposals, and sends the replies.
async fn propose<R: 'static>(node: &Node, term: u64, (batch, proposals): (Batch, Vec<Proposal<R>>)) {
    match commit(node, term, batch).await {
        Ok(committed) => {
            let mut replies = committed.take::<R>().into_iter();
            for proposal in proposals {
                proposal.answer(&mut replies);
            }
            assert!(replies.next().is_none(), "the machine answers every command once");
        }
        Err(rejection) => {
            // No later command of this term may succeed where an earlier one has failed.
            node.decide(|election, _| election.advance_term(term + 1));
            for proposal in proposals {
                proposal.reject(rejection.to_error(node));
            }
        }
    }
}

/// Logs one entry in `term`, and waits until it is applied or the term is over.
async fn commit(node: &Node, term: u64, batch: Batch) -> std::result::Result<Replies, Rejection> {
    if node.serving_term() != Some(term) {
        return Err(Rejection::NotLeader);
    }
    let (responder, response) = ProgressResponder::complete_only();
    let write = async {
        node.core.write(batch).with_leader(term).responder(responder).await.ok()?;
        response.await.ok()
    };
    match node.during_term(term, write).await.flatten() {
        Some(Ok(committed)) => Ok(committed.data),
        Some(Err(ClientWriteError::ForwardToLeader(_))) => Err(Rejection::NotLeader),
        Some(Err(_)) | None => Err(Rejection::Uncertain),
    }
}

/// Takes proposals of one term from the front of the queue, at least one, until the entry has its target size.
fn entry_from<R>(waiting: &mut VecDeque<Queued<R>>, now_ms: u64) -> (Batch, Vec<Proposal<R>>) {
    let mut bytes = 0;
    let count = waiting
        .iter()
        .take(PROPOSALS_PER_ENTRY_MAX)
        .take_while(|(term, _)| *term == waiting[0].0)
        .take_while(|(_, next)| {
            let first = bytes == 0;
            bytes += next.framed_bytes();
            first || bytes <= ENTRY_BYTES_TARGET
        })
        .count();
    let proposals: Vec<_> = waiting.drain(..count).map(|(_, proposal)| proposal).collect();
    let mut batch = BatchBuilder::new(bytes);
    proposals.iter().flat_map(Proposal::commands).for_each(|command| batch.push(command));
    (batch.finish(now_ms), proposals)
}

impl ErrorMapper {
    /// The error for a caller whose log has stopped.
    pub(crate) fn stopped_error(&self) -> Error {
        let path = || self.dir.to_path_buf();
        match self.first_error.check() {
            Ok(()) => Error::Closed,
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                Error::Unsupported { path: path(), why: error.to_string() }
            }
            Err(error) => Error::Failed { path: path(), why: error.to_string() },
        }
    }

    /// The error when openraft stopped by itself.
    pub(crate) fn fatal_error(&self, fatal: &Fatal<Types>) -> Error {
        match (self.stopped_error(), fatal) {
            (Error::Closed, Fatal::Stopped) => Error::Closed,
            (Error::Closed, fatal) => Error::Failed { path: self.dir.to_path_buf(), why: fatal.to_string() },
            (failed, _) => failed,
        }
    }
}

impl Rejection {
    fn to_error(self, node: &Node) -> Error {
        match (node.check_running(), self) {
            (Err(stopped), _) => stopped,
            (Ok(()), Rejection::NotLeader) => node.not_leader(),
            (Ok(()), Rejection::Uncertain) => Error::Uncertain,
        }
    }
}
