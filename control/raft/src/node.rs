//! One running member: the state that the handles and the tasks of the raft thread share.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Instant;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::{LogIdOptionExt, RaftMetrics};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::applier::Snapshots;
use super::clock::{Clock, WallClocks};
use super::election::{Election, Lease, View};
use super::error::Error;
use super::lag::Lag;
use super::log::{EntryId, LogStore, StoredVote};
use super::network::Network;
use super::proposer::ErrorMapper;
use super::snapshot_transfer::PartialSnapshot;
use super::types::{Core, LogId, Types};
use super::{Result, runtime};

/// See the module.
pub(crate) struct Node {
    pub(crate) id: u64,
    pub(crate) core: Core,
    pub(crate) network: Network,
    pub(crate) snapshots: Arc<Snapshots>,
    /// Weak, so that the raft thread can close the log while handles still exist.
    pub(crate) log: Weak<Mutex<dyn LogStore>>,
    pub(crate) errors: ErrorMapper,
    pub(crate) clock: Clock,
    pub(crate) wall_clocks: WallClocks,
    /// Changes go through [`Node::decide`].
    pub(crate) election: Mutex<Election>,
    pub(crate) lag: Mutex<Lag>,
    /// The member to which this one hands over when it resigns next, if that was chosen.
    pub(crate) successor: Mutex<Option<u64>>,
    pub(crate) leadership: watch::Sender<Option<u64>>,
    pub(crate) has_proposals_in_flight: AtomicBool,
    pub(crate) partial_snapshot: tokio::sync::Mutex<Option<PartialSnapshot>>,
    /// Held from the start of a snapshot to the purge that follows it.
    pub(crate) snapshotting: tokio::sync::Mutex<()>,
    pub(crate) tick_now: Notify,
    pub(crate) stop: Notify,
    /// A copy of `leadership` that needs no lock; 0 for none.
    serving_term: AtomicU64,
    /// The end of the lease, counted from `started`; `u64::MAX` if it is unlimited.
    lease_end_us: AtomicU64,
    started: Instant,
    is_closed: AtomicBool,
}

impl Node {
    pub(crate) fn new(
        core: Core,
        network: Network,
        snapshots: Arc<Snapshots>,
        log: Weak<Mutex<dyn LogStore>>,
        errors: ErrorMapper,
    ) -> Node {
        let id = *core.node_id();
        let started = runtime::now();
        Node {
            id,
            core,
            network,
            snapshots,
            log,
            errors,
            clock: Clock::start(),
            wall_clocks: WallClocks::default(),
            election: Mutex::new(Election::new(id, started, runtime::random())),
            lag: Mutex::default(),
            successor: Mutex::default(),
            leadership: watch::Sender::new(None),
            has_proposals_in_flight: AtomicBool::new(false),
            partial_snapshot: tokio::sync::Mutex::new(None),
            snapshotting: tokio::sync::Mutex::new(()),
            tick_now: Notify::new(),
            stop: Notify::new(),
            serving_term: AtomicU64::new(0),
            lease_end_us: AtomicU64::new(0),
            started,
            is_closed: AtomicBool::new(false),
        }
    }

    /// Passes an event to the election, and publishes the leadership and the lease before anybody can act on the
    /// result.
    pub(crate) fn decide<T>(&self, event: impl FnOnce(&mut Election, Instant) -> T) -> T {
        let mut election = self.election.lock();
        let result = event(&mut election, runtime::now());
        let term = election.serving_term().filter(|_| !self.is_closed.load(Ordering::Acquire));
        let lease_end_us = match term.map_or(Lease::None, |_| election.lease()) {
            Lease::None => 0,
            Lease::Until(end) => (end - self.started).as_micros() as u64,
            Lease::Unlimited => u64::MAX,
        };
        self.lease_end_us.store(lease_end_us, Ordering::Release);
        if term != self.serving_term() {
            if term.is_some() {
                self.clock.continue_from(*self.snapshots.applied_time.lock());
            }
            self.serving_term.store(term.unwrap_or(0), Ordering::Release);
            self.leadership.send_replace(term);
        }
        result
    }

    /// Reports openraft's state to the election and the network.
    pub(crate) fn observe(&self) {
        let is_elected = self.decide(|election, now| {
            let view = self.with_metrics(|metrics| {
                *self.network.membership.lock() = metrics.membership_config.clone();
                self.view(metrics)
            });
            election.observe(view, now)
        });
        if is_elected {
            self.tick_now.notify_one();
        }
    }

    fn view(&self, metrics: &RaftMetrics<Types>) -> View {
        let voters: Vec<_> = metrics.membership_config.voter_ids().collect();
        View {
            term: metrics.current_term,
            is_leader: metrics.state.is_leader(),
            has_applied_own_term: metrics.last_applied.is_some_and(|id| id.leader_id.term == metrics.current_term),
            can_lead: voters.contains(&self.id)
                || metrics.committed_membership_config.voter_ids().any(|id| id == self.id),
            voters,
            committed_next_index: metrics.local_committed.next_index(),
            has_pending_entries: metrics.local_committed.index() < metrics.last_log_index
                || self.has_proposals_in_flight.load(Ordering::Relaxed),
        }
    }

    /// Stops serving for good. Returns the term that this member led.
    pub(crate) fn close(&self) -> Option<u64> {
        self.is_closed.store(true, Ordering::Release);
        self.decide(|election, _| election.resign())
    }

    pub(crate) fn check_running(&self) -> Result<()> {
        if self.errors.first_error.message().is_some() || self.is_closed.load(Ordering::Acquire) {
            return Err(self.errors.stopped_error());
        }
        Ok(())
    }

    pub(crate) fn serving_term(&self) -> Option<u64> {
        Some(self.serving_term.load(Ordering::Acquire)).filter(|term| *term > 0)
    }

    pub(crate) fn has_lease(&self) -> bool {
        let end_us = self.lease_end_us.load(Ordering::Acquire);
        end_us == u64::MAX || ((runtime::now() - self.started).as_micros() as u64) < end_us
    }

    /// Runs `work`, or returns `None` as soon as this member no longer serves `term`.
    pub(crate) async fn during_term<T>(&self, term: u64, work: impl Future<Output = T>) -> Option<T> {
        let mut leadership = self.leadership.subscribe();
        tokio::select! {
            biased;
            result = work => Some(result),
            _ = leadership.wait_for(|serving| *serving != Some(term)) => None,
        }
    }

    pub(crate) fn leader(&self) -> Option<u64> {
        self.election.lock().leader(runtime::now())
    }

    pub(crate) fn not_leader(&self) -> Error {
        Error::NotLeader {
            leader: self.leader().filter(|id| *id != self.id).and_then(|id| self.network.address_of(id)),
        }
    }

    /// `read` must not lock the election.
    pub(crate) fn with_metrics<T>(&self, read: impl FnOnce(&RaftMetrics<Types>) -> T) -> T {
        read(&self.core.metrics().borrow_watched())
    }

    pub(crate) fn voters(&self) -> BTreeSet<u64> {
        self.with_metrics(|metrics| metrics.membership_config.voter_ids().collect())
    }

    pub(crate) fn last_entry(&self) -> Option<EntryId> {
        self.core.data_metrics().borrow_watched().last_log.as_ref().map(EntryId::from)
    }

    /// On the leader, how far the log of `member` is durable and equal to its own.
    pub(crate) fn matched_next_index(&self, member: u64) -> Option<u64> {
        self.with_metrics(|metrics| Some(metrics.replication.as_ref()?.get(&member)?.next_index()))
    }

    /// On the leader, whether `member` lacks entries that are due; see lag.rs.
    pub(crate) fn is_lagging(&self, member: u64) -> bool {
        let due_next_index = self.lag.lock().due_next_index();
        member != self.id && self.matched_next_index(member).is_some_and(|matched| matched < due_next_index)
    }

    /// Asks this member's openraft for its vote.
    pub(crate) async fn request_own_vote(
        &self,
        vote: StoredVote,
        last: Option<EntryId>,
    ) -> Result<VoteResponse<Types>> {
        // A transfer from the present vote skips the check of openraft's lease, which election.rs replaces.
        let present =
            self.core.with_raft_state(|state| *state.vote_ref()).await.map_err(|_| self.errors.stopped_error())?;
        let request = VoteRequest {
            vote: vote.into(),
            last_log_id: last.map(LogId::from),
            leadership_transfer_from: Some(present),
        };
        self.core.vote(request).await.map_err(|_| self.errors.stopped_error())
    }
}
