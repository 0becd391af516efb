//! Offline tools for disaster recovery: they rebuild the state machine from a stopped member's Raft log, and start a
//! new log from such a state.
//!
//! The new log shares nothing with the old one. Its only member has a new id, so it refuses the messages of old
//! members. The new log starts at a much higher term and index. So an old member that joins gets a snapshot, and old
//! entries cannot be mistaken for new ones.
//!
//! All functions block.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::mpsc;

use openraft::impls::BasicNode;

use super::applier::AppliedState;
use super::config::Config;
use super::error::Error;
use super::log::{EntryId, StoredVote, index_after};
use super::machine::Machine;
use super::snapshot::{self, SnapshotDir, SnapshotHeader};
use super::storage::entry_of;
use super::stores::Stores;
use super::types::{Membership, StoredMembership};
use super::{Result, runtime};

/// How far the new log's index jumps ahead. It is more than the old log can have grown since the state was saved.
const INDEX_GAP: u64 = 1_000_000_000_000;

/// Describes how recent a recovered state is: its last applied Raft entry, and the members at that point.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Coverage {
    /// The id of the last applied entry. Of two members, the one with the greater `last` has the newer state.
    pub last: EntryId,
    /// The timestamp of the last applied command, by the log's clock.
    pub time_ms: u64,
    /// The ids and addresses of the members.
    pub members: Vec<(u64, String)>,
}

impl From<SnapshotHeader> for Coverage {
    fn from(header: SnapshotHeader) -> Self {
        let members = header.members.nodes().map(|(id, node)| (*id, node.addr.clone())).collect();
        Coverage { last: header.last.unwrap_or_default(), time_ms: header.time_ms, members }
    }
}

/// Loads the snapshot in `dir` into `machine`, which must be empty, and applies all log entries after the snapshot.
/// That includes entries which this member does not know to be committed, because the leader may have committed them
/// and acknowledged them to clients.
pub fn replay<M: Machine>(dir: &Path, mut machine: M) -> Result<(M, Coverage)> {
    let Stores { log, snapshots, .. } = Stores::open(dir, &Config::default())?;
    let (_, header) = SnapshotDir::open(snapshots, &mut machine)?;
    let mut applied = AppliedState { header, machine };
    let log = log.lock();
    if index_after(log.bounds().purged) > index_after(applied.header.last) {
        return Err(Error::corrupt(dir, "its log starts after the end of its snapshot"));
    }
    loop {
        let next = index_after(applied.header.last);
        let record = log.read(next..next + 1).map_err(Error::io("read the log in", dir))?.pop();
        // The replay stops at an entry of an earlier term, which is left over from a log that the snapshot has
        // replaced.
        let Some(record) = record.filter(|record| Some(record.id) > applied.header.last) else { break };
        entry_of(&record).and_then(|entry| applied.apply(&entry)).map_err(Error::io("apply the log in", dir))?;
    }
    Ok((applied.machine, applied.header.into()))
}

/// Verifies the checksum of a file from [`Raft::export`](crate::Raft::export).
pub fn verify(file: &mut std::fs::File) -> io::Result<Coverage> {
    snapshot::verify(file).map(Coverage::from)
}

/// Verifies a file from [`Raft::export`](crate::Raft::export), and loads it into `machine`, which must be empty.
pub fn import<M: Machine>(file: &mut std::fs::File, mut machine: M) -> io::Result<(M, Coverage)> {
    let header = snapshot::restore(file, &mut machine)?;
    Ok((machine, header.into()))
}

/// Creates a Raft log for a new single-member cluster whose initial state is `machine`. `dir` must not contain a log
/// yet.
pub fn bootstrap(dir: &Path, machine: &mut impl Machine, old: &Coverage) -> Result<()> {
    let Stores { id, log, snapshots, .. } = Stores::open(dir, &Config { is_joining: true, ..Config::default() })?;
    // The term comes from the clock, so that two recoveries from the same state get different terms.
    let term = runtime::wall_time().as_secs().max(old.last.term + 1);
    let last = EntryId { term, index: old.last.index + INDEX_GAP };
    // The new member's address is left empty. As the only voter, it records its own address when it starts.
    let members = Membership::new(vec![BTreeSet::from([id])], BTreeMap::from([(id, BasicNode::new(""))]));
    let members = StoredMembership::new(Some(last.into()), members.expect("the voter is a member"));
    let header = SnapshotHeader { last: Some(last), members, time_ms: old.time_ms };
    let (snapshots, _) = SnapshotDir::open(snapshots, machine)?;
    snapshots.write(&header, machine.snapshot()).map_err(Error::io("write a snapshot in", dir))?;

    let (sender, saved) = mpsc::channel();
    let vote = StoredVote { term, elected: false, member: id };
    let begun = log.lock().save_vote(vote, Box::new(move |result| drop(sender.send(result))));
    begun.and_then(|()| saved.recv().map_err(io::Error::other)?).map_err(Error::io("write the log in", dir))
}
