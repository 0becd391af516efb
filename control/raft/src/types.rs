//! openraft's types with their parameters filled in, and conversions between them and the types of this module.

use std::any::Any;

use openraft::impls::{BasicNode, leader_id_std};

use super::batch::Batch;
use super::log::{EntryId, StoredVote};

openraft::declare_raft_types!(
    /// The one instantiation of openraft: opaque commands in, the machine's replies out.
    pub(crate) Types:
        D = Batch,
        R = Replies,
        NodeId = u64,
        Node = BasicNode,
        Term = u64,
        LeaderId = leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = super::runtime::Runtime,
);

pub(crate) type Core = openraft::Raft<Types, super::applier::Applier>;
type LeaderId = leader_id_std::LeaderId<u64, u64>;
pub(crate) type LogId = openraft::LogId<<LeaderId as openraft::vote::RaftLeaderId>::Committed>;
pub(crate) type Vote = openraft::Vote<LeaderId>;
pub(crate) type Entry = openraft::type_config::alias::EntryOf<Types>;
pub(crate) type Membership = openraft::Membership<u64, BasicNode>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<Types>;
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<Types>;

/// The replies of one entry's commands, in order. Holds a `Vec<M::Reply>`, which the proposer of the same machine takes
/// out again. The type is erased here so that openraft and the log store need no parameter for it.
#[derive(Debug)]
pub(crate) struct Replies(Box<dyn Any + Send + Sync>);

impl Replies {
    pub(crate) fn new<R: Send + Sync + 'static>(replies: Vec<R>) -> Replies {
        Replies(Box::new(replies))
    }

    /// # Panics
    /// If the replies belong to another machine: each log has one machine.
    pub(crate) fn take<R: 'static>(self) -> Vec<R> {
        *self.0.downcast().expect("replies belong to the machine of this log")
    }
}

impl From<EntryId> for LogId {
    fn from(id: EntryId) -> LogId {
        LogId { leader_id: id.term.into(), index: id.index }
    }
}

impl From<&LogId> for EntryId {
    fn from(id: &LogId) -> EntryId {
        EntryId { term: id.leader_id.term, index: id.index }
    }
}

impl From<StoredVote> for Vote {
    fn from(vote: StoredVote) -> Vote {
        let leader_id = leader_id_std::LeaderId { term: vote.term, voted_for: vote.member };
        Vote { leader_id, committed: vote.elected }
    }
}

impl From<&Vote> for StoredVote {
    fn from(vote: &Vote) -> StoredVote {
        StoredVote { term: vote.leader_id.term, elected: vote.committed, member: vote.leader_id.voted_for }
    }
}
