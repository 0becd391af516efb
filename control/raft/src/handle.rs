//! The handle through which the rest of the control plane uses the log.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::RwLock;
use tokio::sync::{mpsc, oneshot, watch};

use super::applier::AppliedState;
use super::config::{Config, ENTRY_BYTES_MAX, PROPOSALS_QUEUED_MAX};
use super::directory::File;
use super::error::Error;
use super::log::index_after;
use super::machine::Machine;
use super::members::{self, Member};
use super::node::Node;
use super::proposer::{self, Proposal, Queued};
use super::snapshot::SnapshotHeader;
use super::stores::Stores;
use super::{Result, receiver, runtime, snapshot_scheduler, startup, ticker};

/// A handle to the replicated log and its state. Clones share one log. When the last one is dropped, the log closes in
/// the background.
pub struct Raft<M: Machine> {
    node: Arc<Node>,
    applied: Arc<RwLock<AppliedState<M>>>,
    queue: mpsc::Sender<Queued<M::Reply>>,
    /// The only term in which this handle serves, if it is fenced.
    term: Option<u64>,
    /// Its sender is dropped when the log is closed.
    running: watch::Receiver<()>,
}

impl<M: Machine> Clone for Raft<M> {
    fn clone(&self) -> Self {
        Raft {
            node: self.node.clone(),
            applied: self.applied.clone(),
            queue: self.queue.clone(),
            term: self.term,
            running: self.running.clone(),
        }
    }
}

/// Figures of the log. Each `next_index` is one more than the last index it covers, so 0 means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Metrics {
    /// Whether this member is the leader.
    pub leads: bool,
    /// The latest term that this member knows.
    pub term: u64,
    /// The index of the next entry, which is also the number of entries ever written.
    pub next_index: u64,
    /// The index of the next entry to apply.
    pub applied_next_index: u64,
    /// The first index after the current snapshot; 0 without a snapshot.
    pub snapshot_next_index: u64,
    /// Size of the current snapshot.
    pub snapshot_bytes: u64,
    /// Size of the log's files.
    pub log_bytes: u64,
    /// Syncs since the log was opened.
    pub syncs: u64,
}

impl<M: Machine> Raft<M> {
    /// Opens the log in `dir`, or creates one, for `machine`, which must be empty.
    ///
    /// The only voter returns as the leader, with everything applied. Any other member returns once its snapshot is
    /// restored, and applies entries when it learns that they are committed.
    pub async fn open(dir: impl Into<PathBuf>, config: Config, machine: M) -> Result<Raft<M>> {
        let dir = dir.into();
        let (sender, receiver) = oneshot::channel();
        let (running_sender, running) = watch::channel(());
        let path = dir.clone();
        std::thread::Builder::new()
            .name("citius-raft".to_string())
            .spawn(move || {
                run(&path, config, machine, running, sender);
                drop(running_sender);
            })
            .map_err(Error::io("start a thread for the log in", &dir))?;
        receiver.await.unwrap_or_else(|_| {
            let why = "its thread panicked while opening it; the process's output has the panic".to_string();
            Err(Error::Failed { path: dir, why })
        })
    }

    /// As [`Raft::open`], but over any stores, and with tasks on the caller's runtime instead of a thread.
    pub async fn start(stores: Stores, config: Config, machine: M) -> Result<Raft<M>> {
        let applied = Arc::new(RwLock::new(AppliedState { header: SnapshotHeader::default(), machine }));
        let node = startup::start(stores, config, applied.clone()).await?;
        let (queue, queued) = mpsc::channel(PROPOSALS_QUEUED_MAX);
        let (running_sender, running) = watch::channel(());
        let raft = Raft { node: node.clone(), applied, queue, term: None, running };
        runtime::spawn(async move {
            proposer::run(&node, queued).await;
            ticker::close(&node).await;
            // An error means that openraft's task panicked; the panic hook has reported it.
            drop(node.core.shutdown().await);
            drop(running_sender);
        });
        Ok(raft)
    }

    /// The id of this member: 1 for the founder of the cluster, random for the others. It is kept with the log.
    pub fn id(&self) -> u64 {
        self.node.id
    }

    /// Answers a request that another member passed to its [`Transport`](crate::Transport). The future may be dropped.
    pub async fn receive(&self, request: Bytes) -> Result<Bytes> {
        Box::pin(receiver::receive(&self.node, request)).await
    }

    /// The term while this member leads and has applied everything that earlier leaders committed. A leader that has no
    /// quorum for 3 s gives up. A proposal that fails also ends its term, and a term never comes back.
    pub fn leadership(&self) -> watch::Receiver<Option<u64>> {
        self.node.leadership.subscribe()
    }

    /// A handle whose leases, proposals and membership changes fail with [`Error::NotLeader`] in any other term.
    pub fn for_term(&self, term: u64) -> Raft<M> {
        Raft { term: Some(term), ..self.clone() }
    }

    /// The address of the leader, if it was heard recently.
    pub fn leader(&self) -> Option<String> {
        self.node.network.address_of(self.node.leader()?)
    }

    /// The members in this member's log, by id. Empty until a new member has been added.
    pub fn members(&self) -> Vec<Member> {
        members::list(&self.node)
    }

    /// Adds a member as a learner, waits for it to catch up, and makes it a voter. Steps that are already done are
    /// skipped. For a known id it also changes the address.
    ///
    /// # Errors
    /// [`Error::Membership`], and those of [`Raft::propose`].
    pub async fn add_member(&self, id: u64, address: String) -> Result<()> {
        self.change_members(Box::pin(members::add(&self.node, id, address))).await
    }

    /// Removes a member, which is not told, if a majority of the others keeps up with the log. A leader that removes
    /// itself hands over shortly afterwards.
    ///
    /// # Errors
    /// As [`Raft::add_member`].
    pub async fn remove_member(&self, id: u64) -> Result<()> {
        self.change_members(Box::pin(members::remove(&self.node, id))).await
    }

    /// Ends the term of this leader, and asks `successor` to campaign. If that one is not elected, any voter may be.
    ///
    /// # Errors
    /// [`Error::NotLeader`].
    pub fn hand_over(&self, successor: u64) -> Result<()> {
        let term = self.serving_term()?;
        *self.node.successor.lock() = Some(successor);
        self.node.decide(|election, _| election.advance_term(term + 1));
        self.node.tick_now.notify_one();
        Ok(())
    }

    /// Whether the leader has found that this member lacks entries for too long, and it has not caught up since.
    pub fn is_lagging(&self) -> bool {
        let applied_next_index = self.node.snapshots.applied_next_index.load(Ordering::Acquire);
        self.node.lag.lock().is_lagging(applied_next_index, runtime::now())
    }

    /// Writes the present state, with the members and a checksum, to a file that is gone when it is closed. Blocks for
    /// as long as a snapshot takes. [`offline::import`](crate::offline::import) reads a copy of the file.
    pub fn export(&self) -> Result<Box<dyn File>> {
        self.node.snapshots.export().map_err(Error::io("write a backup in", &self.node.errors.dir))
    }

    /// Takes a snapshot, and removes all commands that this member has logged so far from its disk.
    ///
    /// # Errors
    /// If the snapshot cannot be written, or some entries are not committed in time. The log goes on in both cases.
    pub async fn compact(&self) -> Result<()> {
        let compacted = Box::pin(snapshot_scheduler::compact(&self.node)).await;
        compacted.map_err(Error::io("compact the log in", &self.node.errors.dir))
    }

    async fn change_members(&self, change: impl Future<Output = Result<()>>) -> Result<()> {
        self.node.check_running()?;
        // A call that changes nothing answers from the local state, so it is a read.
        self.read_lease()?;
        self.node.during_term(self.serving_term()?, change).await.unwrap_or(Err(Error::Uncertain))
    }

    fn serving_term(&self) -> Result<u64> {
        let term = self.node.serving_term().filter(|term| self.term.is_none_or(|fence| fence == *term));
        term.ok_or_else(|| self.node.not_leader())
    }

    /// Proposes a command. Returns the reply once the command is durable on a majority and applied here.
    ///
    /// Commands of concurrent callers share entries, in any order. Dropping the future does not cancel the command.
    ///
    /// # Errors
    /// After [`Error::NotLeader`] and [`Error::TooLarge`] the command was not logged. After [`Error::Failed`],
    /// [`Error::Uncertain`] and [`Error::Closed`] it may have been logged, so retry with a serial that the machine
    /// deduplicates.
    pub async fn propose(&self, command: impl Into<Bytes>) -> Result<M::Reply> {
        let (reply, replied) = oneshot::channel();
        self.enqueue(Proposal::One { command: command.into(), reply }, replied).await
    }

    /// Proposes commands as one entry: either all or none of them are logged, and no command of another caller is
    /// applied between them. The replies come in the order of the commands.
    ///
    /// # Errors
    /// As [`Raft::propose`].
    pub async fn propose_batch(&self, commands: Vec<Bytes>) -> Result<Vec<M::Reply>> {
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        let (reply, replied) = oneshot::channel();
        self.enqueue(Proposal::Many { commands, reply }, replied).await
    }

    async fn enqueue<T>(&self, proposal: Proposal<M::Reply>, replied: oneshot::Receiver<Result<T>>) -> Result<T> {
        let bytes = proposal.framed_bytes();
        if bytes > ENTRY_BYTES_MAX {
            return Err(Error::TooLarge { bytes, bytes_max: ENTRY_BYTES_MAX });
        }
        let stopped = || self.node.errors.stopped_error();
        self.node.check_running()?;
        let term = self.serving_term()?;
        self.queue.send((term, proposal)).await.map_err(|_| stopped())?;
        replied.await.unwrap_or_else(|_| Err(stopped()))
    }

    /// Reads the state. Commands wait while `read` runs, so keep it short. It must not propose, read again, or block.
    ///
    /// The read is linearizable if [`Raft::read_lease`] succeeded at any time after the request arrived.
    pub fn with_state<T>(&self, read: impl FnOnce(&M) -> T) -> T {
        read(&self.applied.read().machine)
    }

    /// Changes a part of this member's machine that is not replicated. Neither commands nor snapshots may depend on that
    /// part. Reads and commands wait while `change` runs.
    pub fn with_local_state<T>(&self, change: impl FnOnce(&mut M) -> T) -> T {
        change(&mut self.applied.write().machine)
    }

    /// Checks whether local reads are linearizable now. Costs three atomic loads and, with several voters, a look at
    /// the monotonic clock.
    ///
    /// While the leader has its lease no other member can acknowledge a write (election.rs), and it replies only after
    /// applying. A lease can lapse and come back within a term.
    ///
    /// # Errors
    /// [`Error::NotLeader`], or [`Error::Failed`] if the log stopped.
    pub fn read_lease(&self) -> Result<()> {
        if self.node.errors.first_error.message().is_some() {
            return Err(self.node.errors.stopped_error());
        }
        if !self.node.has_lease() {
            return Err(self.node.not_leader());
        }
        self.serving_term().map(drop)
    }

    /// The error that stopped the log, if one did.
    pub fn stopped_by(&self) -> Option<&str> {
        self.node.errors.first_error.message()
    }

    /// Whether the log has stopped only for lack of room, so that it can be opened again without a repair.
    pub fn is_stopped_by_full_disk(&self) -> bool {
        let result = self.node.errors.first_error.check();
        result.is_err_and(|error| matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded))
    }

    /// On the leader, the time of the log in milliseconds. It began with the time since 1970, but counts only time that
    /// a member has measured, so it is for durations and not for showing.
    pub fn now_ms(&self) -> u64 {
        self.node.clock.now_ms()
    }

    /// How far the wall clock of each other member was ahead of this one's, in milliseconds. On the leader, each call
    /// has them read again for the next. Members of releases that cannot tell their time are missing.
    pub fn wall_clocks(&self) -> std::collections::BTreeMap<u64, i64> {
        self.node.wall_clocks.readings()
    }

    /// Figures of the log. Those that come from its files are zero once the log is closed.
    pub fn metrics(&self) -> Metrics {
        let (snapshot, snapshot_bytes) = self.node.snapshots.dir.figures();
        let (bounds, stats) = match self.node.log.upgrade() {
            Some(log) => {
                let log = log.lock();
                (Some(log.bounds()), log.stats())
            }
            None => Default::default(),
        };
        Metrics {
            leads: self.node.serving_term().is_some(),
            term: self.node.with_metrics(|metrics| metrics.current_term),
            next_index: index_after(bounds.and_then(|bounds| bounds.last)),
            applied_next_index: self.node.snapshots.applied_next_index.load(Ordering::Acquire),
            snapshot_next_index: index_after(snapshot),
            snapshot_bytes,
            log_bytes: stats.bytes_on_disk,
            syncs: stats.syncs,
        }
    }

    /// Closes the log. Earlier proposals are still committed, later ones are refused, and a leader hands over.
    /// Returns when the files are closed, so that another process may open them.
    pub async fn shutdown(&self) {
        self.node.stop.notify_one();
        wait_until_closed(self.running.clone()).await;
    }
}

async fn wait_until_closed(mut running: watch::Receiver<()>) {
    while running.changed().await.is_ok() {}
}

/// The raft thread. About ten hand-overs between openraft's tasks, the proposer and the applier lead to a reply. On one
/// thread each is a queue operation; across threads each would be a wake-up.
fn run<M: Machine>(
    dir: &Path,
    config: Config,
    machine: M,
    thread_running: watch::Receiver<()>,
    sender: oneshot::Sender<Result<Raft<M>>>,
) {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return drop(sender.send(Err(Error::io("start a runtime for the log in", dir)(error)))),
    };
    let started = Stores::open(dir, &config).and_then(|stores| runtime.block_on(Raft::start(stores, config, machine)));
    // Dropping the runtime ends the tasks, which drops the log; that syncs and unlocks it.
    match started {
        Err(error) => {
            drop(runtime);
            drop(sender.send(Err(error)));
        }
        Ok(mut raft) => {
            let tasks_running = std::mem::replace(&mut raft.running, thread_running);
            drop(sender.send(Ok(raft)));
            runtime.block_on(wait_until_closed(tasks_running));
        }
    }
}
