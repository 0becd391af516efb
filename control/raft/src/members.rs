//! The members of the cluster, and changes to them.
//!
//! Each change is one entry that adds or removes one member (Ongaro's thesis, section 4.1), so a leader that fails
//! leaves nothing half done. A new member is a learner until it has caught up; before that, it cannot endanger the
//! quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::errors::{ClientWriteError, RaftError};
use openraft::impls::BasicNode;
use openraft::{ChangeMembers, EntryPayload, LogIdOptionExt, Precondition};

use super::batch::BatchBuilder;
use super::error::Error;
use super::log::index_after;
use super::node::Node;
use super::types::{LogId, Membership, Types};
use super::{Result, runtime};

/// Members of a cluster, learners included.
const MEMBERS_MAX: usize = 15;
const ADDRESS_BYTES_MAX: usize = 512;
/// How long one call waits for a learner. It goes on catching up afterwards.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A member of the cluster, as this member sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// See [`Raft::id`](crate::Raft::id).
    pub id: u64,
    /// The address at which other members reach it.
    pub address: String,
    /// False while it catches up as a learner.
    pub is_voter: bool,
    /// Whether it leads.
    pub is_leader: bool,
    /// The index of the first entry that it has not confirmed. Known on the leader.
    pub matched_next_index: Option<u64>,
    /// The time since its last answer, or since the election if it has given none. Known on the leader.
    pub silent_ms: Option<u64>,
    /// Whether it lacks entries that the leader has had for five seconds. Known on the leader.
    pub is_lagging: bool,
    /// The error that has stopped its log. Known on the leader.
    pub log_error: Option<String>,
}

/// A copy of the committed membership, to be changed and proposed.
struct Draft {
    based_on: Option<LogId>,
    voters: BTreeSet<u64>,
    nodes: BTreeMap<u64, BasicNode>,
}

pub(crate) fn list(node: &Node) -> Vec<Member> {
    let membership = node.with_metrics(|metrics| metrics.membership_config.clone());
    let leader = node.leader();
    let member = |(&id, at): (&u64, &BasicNode)| {
        let silence = node.election.lock().silence_of(id, runtime::now());
        let log_error = node.lag.lock().log_error_of(id);
        Member {
            id,
            address: at.addr.clone(),
            is_voter: membership.voter_ids().any(|voter| voter == id),
            is_leader: leader == Some(id),
            matched_next_index: node.matched_next_index(id),
            silent_ms: silence.map(|silence| silence.as_millis() as u64),
            is_lagging: node.is_lagging(id),
            log_error,
        }
    };
    membership.nodes().map(member).collect()
}

pub(crate) async fn add(node: &Node, id: u64, address: String) -> Result<()> {
    if id == 0 || address.len() > ADDRESS_BYTES_MAX {
        return Err(refused(format!(
            "a member needs an id above 0 and an address of at most {ADDRESS_BYTES_MAX} bytes"
        )));
    }
    let at = BasicNode::new(address);
    let mut draft = Draft::new(node)?;
    match draft.nodes.insert(id, at.clone()) {
        Some(known) if known == at => {}
        Some(_) => {
            let change = ChangeMembers::SetNodes([(id, at)].into());
            finish(node, node.core.change_membership(change, true).await)?;
        }
        None if draft.nodes.len() > MEMBERS_MAX => {
            return Err(refused(format!("a cluster has at most {MEMBERS_MAX} masters; remove one first")));
        }
        None => draft.commit(node).await?,
    }
    if node.voters().contains(&id) {
        return Draft::new(node).map(drop);
    }
    if runtime::timeout(CATCH_UP_TIMEOUT, catch_up(node, id)).await.is_err() {
        return Err(postponed(format!("master {id} is still catching up, or cannot be reached; try again")));
    }
    let mut draft = Draft::new(node)?;
    draft.voters.insert(id);
    draft.commit(node).await
}

pub(crate) async fn remove(node: &Node, id: u64) -> Result<()> {
    let mut draft = Draft::new(node)?;
    if draft.nodes.remove(&id).is_none() {
        return Err(refused(format!("no master has the id {id}")));
    }
    draft.voters.remove(&id);
    if draft.voters.is_empty() {
        return Err(refused(format!("master {id} is the last voter; add another master first")));
    }
    check_can_commit(node, &draft.voters).await?;
    draft.commit(node).await
}

/// Has a majority of `voters` write an empty entry. Heartbeats prove nothing: a member answers them while it is far
/// behind, and while its disk hangs. A membership that such members must confirm would stop the cluster, and cannot be
/// taken back.
async fn check_can_commit(node: &Node, voters: &BTreeSet<u64>) -> Result<()> {
    let term = node.serving_term().ok_or_else(|| node.not_leader())?;
    let goal = index_after(node.last_entry()) + 1;
    let written = node.core.write(BatchBuilder::new(0).finish(node.clock.now_ms())).with_leader(term).await;
    written.map_err(|fatal| node.errors.fatal_error(&fatal))?;
    let deadline = runtime::now() + CATCH_UP_TIMEOUT;
    loop {
        let count = voters.iter().filter(|id| node.matched_next_index(**id) >= Some(goal)).count();
        if count > voters.len() / 2 {
            return Ok(());
        }
        if runtime::now() >= deadline {
            return Err(postponed(format!(
                "only {count} of the {} voters that would remain keep up with the log, which is no quorum; see \
                 `citius masters ls`",
                voters.len()
            )));
        }
        runtime::sleep(CATCH_UP_POLL_INTERVAL).await;
    }
}

/// Returns when the learner answers heartbeats and has everything that was committed at the time of the call.
async fn catch_up(node: &Node, id: u64) {
    let goal = node.with_metrics(|metrics| metrics.local_committed.next_index());
    while node.matched_next_index(id) < Some(goal) || !is_answering(node, id) {
        runtime::sleep(CATCH_UP_POLL_INTERVAL).await;
    }
}

impl Draft {
    fn new(node: &Node) -> Result<Draft> {
        let (latest, committed) = node
            .with_metrics(|metrics| (metrics.membership_config.clone(), *metrics.committed_membership_config.log_id()));
        if *latest.log_id() != committed {
            return Err(change_in_progress());
        }
        // A leader that has removed itself is about to hand over, and openraft takes no further change from it.
        if latest.get_node(&node.id).is_none() {
            return Err(node.not_leader());
        }
        // The lease must never be counted in a membership that is two changes old.
        node.observe();
        let nodes = latest.nodes().map(|(id, at)| (*id, at.clone())).collect();
        Ok(Draft { based_on: committed, voters: latest.voter_ids().collect(), nodes })
    }

    async fn commit(self, node: &Node) -> Result<()> {
        let answering = self.voters.iter().filter(|id| is_answering(node, **id)).count();
        let voters = self.voters.len();
        if answering <= voters / 2 {
            return Err(postponed(format!(
                "only {answering} of {voters} voters would answer, which is no quorum; start or remove the silent masters first"
            )));
        }
        let membership = Membership::new(vec![self.voters], self.nodes).map_err(|_| change_in_progress())?;
        let is_unchanged = Precondition::LastMembershipLogId { last_membership_log_id: self.based_on };
        finish(node, node.core.append_membership(membership, EntryPayload::Blank, [is_unchanged]).await)
    }
}

fn is_answering(node: &Node, id: u64) -> bool {
    node.election.lock().is_followed_by(id, runtime::now())
}

fn finish<T>(node: &Node, outcome: std::result::Result<T, RaftError<Types, ClientWriteError<Types>>>) -> Result<()> {
    node.observe();
    outcome.map(drop).map_err(|error| match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => node.not_leader(),
        RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) => Error::Uncertain,
        RaftError::APIError(_) => change_in_progress(),
        RaftError::Fatal(fatal) => node.errors.fatal_error(&fatal),
    })
}

fn change_in_progress() -> Error {
    postponed("another change of the masters is in progress; try again".to_owned())
}

fn postponed(why: String) -> Error {
    Error::Membership { why, is_temporary: true }
}

fn refused(why: String) -> Error {
    Error::Membership { why, is_temporary: false }
}
