//! The task that drives election.rs: it reports time and openraft's state to it, and carries out its actions.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use openraft::LogIdOptionExt;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;

use super::election::{Action, Election, Heartbeat};
use super::log::{EntryId, StoredVote, index_after};
use super::message::{Request, Response};
use super::network::Peer;
use super::node::Node;
use super::runtime::{self, sleep, spawn};
use super::types::Types;

/// How long a leader that resigns waits for a follower. One that misses the message waits for its election timeout.
const RESIGNATION_TIMEOUT: Duration = Duration::from_millis(200);
/// How long a leader that resigns waits for a chosen successor to get its last entries. Without them it is not elected.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_millis(400);
const SUCCESSOR_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// One of so many heartbeats is a [probe](Peer::probe).
const HEARTBEATS_PER_PROBE: u64 = 10;
/// An id that no member has.
const NOBODY: u64 = 0;

/// Runs until openraft stops.
pub(crate) async fn run(node: Arc<Node>) {
    let mut role = node.core.server_metrics();
    let mut progress = node.core.data_metrics();
    let mut tick = sleep(Duration::ZERO);
    let mut resigned_term = None;
    let mut heartbeats = 0_u64;
    while node.check_running().is_ok() {
        // Progress changes with every entry, so it is watched only until a new leader serves.
        let is_taking_over = node.serving_term().is_none() && node.election.lock().leading_term().is_some();
        let event = tokio::select! {
            biased;
            () = &mut tick => Ok(true),
            () = node.tick_now.notified() => Ok(true),
            changed = role.changed() => changed.map(|()| false),
            changed = progress.changed(), if is_taking_over => changed.map(|()| false),
        };
        let Ok(is_tick_due) = event else { break };
        node.observe();
        if !is_tick_due {
            continue;
        }
        tick = sleep(node.election.lock().tick_interval());
        let action = node.decide(Election::tick);
        let is_leading = matches!(action, Some(Action::SendHeartbeats { .. }));
        let leader_next_index = is_leading.then(|| index_after(node.last_entry()));
        node.lag.lock().tick(leader_next_index, runtime::now());
        match action {
            Some(Action::SendHeartbeats { term }) => {
                send_heartbeats(&node, term, heartbeats);
                heartbeats += 1;
            }
            Some(Action::Campaign) => spawn(campaign(node.clone())),
            Some(Action::Resign { term }) if resigned_term.replace(term) != Some(term) => {
                spawn(step_down(node.clone(), term))
            }
            Some(Action::Resign { .. }) | None => {}
        }
    }
    if node.check_running().is_ok() {
        let fatal = node.with_metrics(|metrics| metrics.running_state.clone().err()).unwrap_or(Fatal::Panicked);
        node.errors.first_error.record("replicate the log", io::Error::other(fatal.to_string()));
    }
    close(&node).await;
}

/// Ends this member's part in elections. A leader hands over.
pub(crate) async fn close(node: &Node) {
    if let Some(term) = node.close() {
        hand_over(node, term).await;
    }
}

fn send_heartbeats(node: &Arc<Node>, term: u64, number: u64) {
    super::clock::read_wall_clocks(node);
    let heartbeat = Heartbeat { term, leader: node.id };
    for peer in node.network.peers(node.id) {
        let node = node.clone();
        spawn(async move {
            let sent_at = runtime::now();
            let request = Request::Heartbeat { heartbeat };
            let is_probe = number.is_multiple_of(HEARTBEATS_PER_PROBE);
            let response = if is_probe { peer.probe(request).await } else { peer.ping(request).await };
            note_answer(&node, peer.id, &response);
            let Ok(Response::Heartbeat { has_promised, term, committed_next_index }) = response else { return };
            node.decide(|election, _| {
                if has_promised {
                    election.on_promise(peer.id, heartbeat, sent_at);
                } else if term > heartbeat.term {
                    election.advance_term(heartbeat.term + 1);
                }
            });
            // If no further entry is on its way to tell the follower what is committed, openraft's empty append does.
            let (committed, last) = node.with_metrics(|metrics| (metrics.local_committed, metrics.last_log_index));
            let is_idle = committed.index() == last && node.matched_next_index(peer.id) == Some(committed.next_index());
            if is_idle && committed_next_index < committed.next_index() {
                drop(node.core.trigger().heartbeat().await);
            }
            notify_if_lagging(&node, &peer).await;
        });
    }
}

fn note_answer(node: &Node, member: u64, response: &io::Result<Response>) {
    let log_error = match response {
        Ok(Response::Stopped { why }) => Some(String::from_utf8_lossy(why).into_owned()),
        Ok(_) => None,
        Err(_) => return,
    };
    node.lag.lock().on_answer(member, log_error, runtime::now());
}

async fn notify_if_lagging(node: &Node, peer: &Peer) {
    if node.is_lagging(peer.id) {
        let committed_next_index = node.with_metrics(|metrics| metrics.local_committed.next_index());
        let due_next_index = node.lag.lock().due_next_index().min(committed_next_index);
        drop(peer.ping(Request::Lagging { due_next_index }).await);
    }
}

/// Calls an election if a majority would vote for this member. So a member that is cut off disturbs nobody.
async fn campaign(node: Arc<Node>) {
    let term = node.election.lock().term();
    let last = node.last_entry();
    let voters = node.voters();
    let peers = node.network.peers(node.id);
    let asked = peers.iter().filter(|peer| voters.contains(&peer.id));
    let asked_at = runtime::now();
    let mut responses: FuturesUnordered<_> = asked.map(|peer| peer.probe(Request::PreVote { last })).collect();
    let mut granted = usize::from(voters.contains(&node.id));
    while granted <= voters.len() / 2 {
        let Some(response) = responses.next().await else { return };
        granted += usize::from(matches!(response, Ok(Response::Accepted)));
    }
    if node.decide(|election, now| election.begin_election(term, asked_at, now))
        && let Ok(term) = call_election(&node).await
    {
        node.decide(|election, _| election.end_vote(term));
        node.observe();
    }
}

/// Returns the term of the election.
async fn call_election(node: &Node) -> Result<u64, Fatal<Types>> {
    node.core.trigger().elect(false).await?;
    node.core.with_raft_state(|state| state.vote_ref().leader_id.term).await
}

/// openraft has no call that makes a leader step down, so this member votes for nobody in the next term.
async fn step_down(node: Arc<Node>, term: u64) {
    hand_over(&node, term).await;
    let vote = StoredVote { term: term + 1, elected: false, member: NOBODY };
    // An error means that openraft has stopped, which ends the term too.
    drop(node.request_own_vote(vote, Some(EntryId { term: vote.term, index: 0 })).await);
}

/// Releases the voters from their promises, and asks one to campaign at once: the chosen one, or that with the longest
/// log.
async fn hand_over(node: &Node, term: u64) {
    let voters = node.voters();
    let mut peers = node.network.peers(node.id);
    peers.retain(|peer| voters.contains(&peer.id));
    let chosen = node.successor.lock().take();
    peers.sort_by_cached_key(|peer| (Some(peer.id) == chosen, node.matched_next_index(peer.id)));
    let Some(successor) = peers.pop() else { return };
    let deadline = runtime::now() + SUCCESSOR_TIMEOUT;
    let is_behind = || node.matched_next_index(successor.id) < Some(index_after(node.last_entry()));
    while chosen.is_some() && is_behind() && runtime::now() < deadline {
        sleep(SUCCESSOR_POLL_INTERVAL).await;
    }
    let resignation = |is_successor| Request::Resignation { term, is_successor };
    join_all(peers.iter().map(|peer| peer.call(resignation(false), RESIGNATION_TIMEOUT))).await;
    drop(successor.call(resignation(true), RESIGNATION_TIMEOUT).await);
}
