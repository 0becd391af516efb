//! The leader's side of fallback: gives each worker's standby a current snapshot.
//!
//! A change of rights returns only when the standbys have it, so that the masters cannot take a revocation with them.
//!
//! Budget: while any mount has fallback, a poll from each worker in every [`POLL_HOLD`]. A snapshot is built only after
//! the state has changed, and is sent only if it differs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use citius_wire::{
    Failure, NamespacePath, Operation, Outcome, SnapshotHash, SnapshotPiece, StandbyPoll, Status, WorkerId,
    WorkersOutcome,
};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::leader::Leader;
use crate::part::part;
use crate::state::State;

/// How long a poll waits for a change. A longer silence would make the worker look for another leader.
const POLL_HOLD: Duration = Duration::from_millis(750);
/// How long a change of rights waits for a standby. One that takes longer counts as cut off.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
const PIECE_BYTES: usize = 1 << 20;
/// Changes that nobody waits for are sent after this time, and after the same again for each piece of the snapshot.
const BUILD_INTERVAL: Duration = Duration::from_secs(1);
/// For how long the cluster warns after a standby has reported requests.
const WARNING_DURATION: Duration = Duration::from_secs(300);

const _: () = assert!(POLL_HOLD.as_millis() < citius_wire::LEADER_PROBE_INTERVAL.as_millis());

part! {
    /// The newest snapshot, and how far each standby has got.
    pub(crate) struct Standbys {
        uses { leader: Leader }
        /// Locked while a snapshot is built.
        newest: tokio::sync::Mutex<Option<Snapshot>>,
        reports: Mutex<Reports>,
        built: Notify,
        confirmed: Notify,
    }
}

#[derive(Clone)]
struct Snapshot {
    bytes: Arc<Vec<u8>>,
    hash: SnapshotHash,
    /// The [`State::applied_commands`] and the view that it shows.
    commands: u64,
    view_version: u64,
    built_at: Instant,
    /// When the state was last seen to be the same.
    current_at: Instant,
}

#[derive(Default)]
struct Reports {
    /// The commands that the snapshot of each standby shows.
    commands: BTreeMap<WorkerId, u64>,
    answered: u64,
    last_answerer: Option<(WorkerId, Instant)>,
}

#[derive(Clone, Copy, PartialEq)]
enum Pace {
    Limited,
    AtOnce,
}

impl Standbys {
    /// Answers [`PollSnapshot`](citius_wire::WorkersOperation::PollSnapshot).
    pub(crate) async fn poll(&self, poll: &StandbyPoll) -> Result<Outcome, Failure> {
        let built = self.built.notified();
        let mut snapshot = self.snapshot(Pace::Limited).await?;
        let has_all = (poll.hash, poll.offset) == (snapshot.hash, snapshot.bytes.len() as u64);
        self.reports.lock().record(poll, if has_all { snapshot.commands } else { 0 });
        if has_all {
            self.confirmed.notify_waiters();
            drop(timeout(POLL_HOLD, built).await);
            snapshot = self.snapshot(Pace::Limited).await?;
        }
        let offset = if poll.hash == snapshot.hash { poll.offset as usize } else { 0 };
        let rest = snapshot.bytes.get(offset..).unwrap_or_default();
        Ok(Outcome::Workers(Box::new(WorkersOutcome::Snapshot(Box::new(SnapshotPiece {
            hash: snapshot.hash,
            total_bytes: snapshot.bytes.len() as u64,
            bytes: rest[..rest.len().min(PIECE_BYTES)].to_vec(),
            age_ms: snapshot.current_at.elapsed().as_millis() as u64,
            now_ms: self.leader.now_ms(),
            view_version: snapshot.view_version,
        })))))
    }

    /// Whether an operation must be followed by [`Self::catch_up`].
    pub(crate) fn must_learn_of(&self, operation: &Operation) -> bool {
        if !operation.changes_access() {
            return false;
        }
        let Some(path) = operation.rule().paths[0].filter(|_| !operation.is_administrative()) else { return true };
        NamespacePath::parse(path).is_ok_and(|path| self.leader.state(|state| state.is_in_or_above_fallback(&path)))
    }

    /// Waits until the standbys of all live workers show the present state, or for [`CATCH_UP_TIMEOUT`].
    pub(crate) async fn catch_up(&self) {
        let was_empty = self.newest.lock().await.as_ref().is_none_or(|snapshot| snapshot.bytes.is_empty());
        let Ok(snapshot) = self.snapshot(Pace::AtOnce).await else { return };
        if was_empty && snapshot.bytes.is_empty() {
            return;
        }
        self.built.notify_waiters();
        let is_behind = |worker| match self.reports.lock().commands.get(&worker) {
            Some(commands) => *commands < snapshot.commands,
            // Its first poll of this term may be on its way.
            None => self.leader.started.elapsed() < CATCH_UP_TIMEOUT,
        };
        let caught_up = async {
            loop {
                let confirmed = self.confirmed.notified();
                if !self.leader.current_ring().members.iter().any(|member| is_behind(member.worker)) {
                    return;
                }
                confirmed.await;
            }
        };
        if timeout(CATCH_UP_TIMEOUT, caught_up).await.is_err() {
            tracing::warn!("a worker has not confirmed a change of rights, and would not know of it in fallback");
        }
    }

    /// The requests that standbys have reported to this leader.
    pub(crate) fn answered(&self) -> u64 {
        self.reports.lock().answered
    }

    pub(crate) fn warning(&self) -> Option<String> {
        let (worker, at) = self.reports.lock().last_answerer.filter(|(_, at)| at.elapsed() < WARNING_DURATION)?;
        Some(format!(
            "clients could reach no master {} s ago, so worker {worker} answered their reads in fallback, and their \
             writes waited; see `citius masters ls`, and check the network between clients and masters",
            at.elapsed().as_secs()
        ))
    }

    async fn snapshot(&self, pace: Pace) -> Result<Snapshot, Failure> {
        let mut newest = self.newest.lock().await;
        let now = Instant::now();
        self.leader.check_read_lease()?;
        let (commands, view_version) = self.leader.state(|state| (state.applied_commands(), state.view_version()));
        if let Some(snapshot) = newest.as_mut() {
            let interval = BUILD_INTERVAL * (1 + snapshot.bytes.len() / PIECE_BYTES) as u32;
            if snapshot.commands == commands {
                snapshot.current_at = now;
                return Ok(snapshot.clone());
            }
            if pace == Pace::Limited && snapshot.view_version == view_version && now < snapshot.built_at + interval {
                return Ok(snapshot.clone());
            }
        }
        let mut bytes = Vec::new();
        // A standby has no audit log.
        if !self.leader.config.audits_opens
            && let Some(mut state) = self.leader.state(State::for_standby)
        {
            // A standby has no store key. It keeps the snapshot in memory, as its worker does the same secrets.
            state.change_secrets(|secret| self.leader.config.keyring.decrypt(secret));
            let written = crate::raft::host::unblock(move || state.snapshot(&mut bytes).map(|()| bytes)).await;
            bytes = written.map_err(|error| Failure::new(Status::Internal, error.to_string()))?;
        }
        let hash = blake3::hash(&bytes).into();
        Ok(newest
            .insert(Snapshot { bytes: bytes.into(), hash, commands, view_version, built_at: now, current_at: now })
            .clone())
    }
}

impl Reports {
    fn record(&mut self, poll: &StandbyPoll, commands: u64) {
        self.commands.insert(poll.worker, commands);
        if poll.answered > 0 {
            self.answered = self.answered.saturating_add(poll.answered);
            self.last_answerer = Some((poll.worker, Instant::now()));
        }
    }
}
