//! Answers the requests of other members, on the caller's runtime. A heartbeat waits for neither the raft thread nor a
//! disk.

use std::sync::Arc;

use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, AppendError};
use openraft::{AsyncRuntime, LogIdOptionExt};

use super::election::Election;
use super::error::Error;
use super::log::{EntryId, Record, StoredVote};
use super::message::{Request, Response};
use super::node::Node;
use super::runtime::Runtime;
use super::storage::entry_of;
use super::types::LogId;
use super::{Result, runtime, snapshot_transfer};

/// Decodes a request, carries it out, and encodes the response.
pub(crate) async fn receive(node: &Arc<Node>, request: Bytes) -> Result<Bytes> {
    let (target, request) = Request::decode(request).ok_or_else(|| invalid("this release does not know its format"))?;
    if target != node.id {
        return Err(invalid(&format!("it is for member {target}, but this address now belongs to member {}", node.id)));
    }
    if let (Request::Heartbeat { .. }, Some(why)) = (&request, node.errors.first_error.message()) {
        return Ok(Response::Stopped { why: why.to_owned().into() }.encode());
    }
    node.check_running()?;
    let response = match request {
        Request::Heartbeat { heartbeat } => {
            let (has_promised, term) =
                node.decide(|election, now| (election.on_heartbeat(heartbeat, now), election.term()));
            let committed_next_index = node.with_metrics(|metrics| metrics.local_committed.next_index());
            Response::Heartbeat { has_promised, term, committed_next_index }
        }
        Request::PreVote { last } if last >= node.last_entry() && node.decide(Election::on_pre_vote) => {
            Response::Accepted
        }
        Request::PreVote { .. } => Response::Refused,
        Request::WallClock => Response::WallClock { time_ms: super::runtime::wall_time().as_millis() as u64 },
        Request::Vote { vote, last } if !vote.elected => run_to_completion(cast_vote(node.clone(), vote, last)).await?,
        Request::Append { vote, previous, committed, records }
            if vote.elected && is_log_of(vote, previous, &records) =>
        {
            let entries = records.iter().map(entry_of).collect::<std::io::Result<_>>();
            let request = AppendEntriesRequest {
                vote: vote.into(),
                prev_log_id: previous.map(LogId::from),
                leader_commit: committed.map(LogId::from),
                entries: entries.map_err(|error| invalid(&error.to_string()))?,
            };
            match node.core.append_entries(request).await.map_err(|_| node.errors.stopped_error())? {
                Ok(_) => Response::Accepted,
                Err(AppendError::Conflict { .. }) => Response::Refused,
                Err(AppendError::HigherVote(vote)) => Response::HigherVote { vote: (&vote).into() },
            }
        }
        Request::SnapshotPiece { transfer, offset, bytes } if transfer.vote.elected => {
            run_to_completion(snapshot_transfer::receive(node.clone(), transfer, offset, bytes)).await?
        }
        Request::Resignation { term, is_successor } => {
            node.decide(|election, _| election.on_resignation(term, is_successor));
            node.tick_now.notify_one();
            Response::Accepted
        }
        Request::Lagging { due_next_index } => {
            node.lag.lock().on_notice(due_next_index, runtime::now());
            Response::Accepted
        }
        Request::Vote { .. } | Request::Append { .. } | Request::SnapshotPiece { .. } => {
            return Err(invalid("it breaks the rules of Raft"));
        }
    };
    Ok(response.encode())
}

async fn cast_vote(node: Arc<Node>, vote: StoredVote, last: Option<EntryId>) -> Result<Response> {
    if !node.decide(Election::begin_vote) {
        return Ok(Response::Refused);
    }
    let response = node.request_own_vote(vote, last).await?;
    let vote = StoredVote::from(&response.vote);
    node.decide(|election, _| election.end_vote(vote.term));
    Ok(Response::Vote {
        is_granted: response.vote_granted,
        vote,
        last: response.last_log_id.as_ref().map(EntryId::from),
    })
}

/// Finishes `work` even if the caller stops waiting.
async fn run_to_completion(work: impl Future<Output = Result<Response>> + Send + 'static) -> Result<Response> {
    Runtime::spawn(work).await.unwrap_or(Err(Error::Closed))
}

/// Whether `records` can follow `previous` in the log of the leader with this vote. openraft relies on it.
fn is_log_of(vote: StoredVote, mut previous: Option<EntryId>, records: &[Record]) -> bool {
    records.iter().all(|&Record { id, .. }| {
        let before = previous.replace(id);
        before < Some(id) && before.map(|before| before.index) == id.index.checked_sub(1) && id.term <= vote.term
    })
}

fn invalid(why: &str) -> Error {
    Error::InvalidMessage { why: why.to_owned() }
}
