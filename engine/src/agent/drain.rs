//! Saves the data that only this worker holds, before it stops.
//!
//! ```text
//!  leave the ring --> wait while files are copied or persisted --> sync the journal --> leave --> name what is left
//!                     until the time limit                         no time limit
//! ```
//! Leaving the ring only means that no new blocks are placed on the worker. It still serves its blocks, persists files
//! and sends heartbeats until it leaves the cluster. Finally it logs the files that it could not save.

use super::SharedWorkerState;
use super::master::unexpected_workers_outcome;
use citius_wire::{
    Failure, HOLDINGS_PATHS_MAX, Holdings, Status, WorkerState, WorkerStatus, WorkersOperation, WorkersOutcome,
};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How often a draining worker asks the master which files still depend on it.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a stopping worker with unpersisted files waits for a leading master. The masters may have been stopped
/// first.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a stopping worker waits for files that are still being written. None of their data is acknowledged yet.
const OPEN_WRITES_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a draining worker keeps waiting when all attempts to persist its remaining files fail. These files are safe
/// in its journal.
const FAILING_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a worker that cannot stop yet says why.
const NOTICE_INTERVAL: Duration = Duration::from_secs(10);

impl SharedWorkerState {
    /// Waits until the files that only this worker has are saved elsewhere. The wait ends early if saving them is
    /// stuck, or if the future `limit` completes. If `limit` is `None`, skips this wait. Then syncs the journal, leaves
    /// the cluster, and logs the unsaved files. Returns the number of `must-cache` files that are lost.
    pub(crate) async fn drain(&self, limit: Option<impl Future<Output = ()>>) -> u64 {
        let mut last = None;
        if let Some(limit) = limit {
            tokio::select! {
                () = self.hand_over(&mut last) => {}
                () = limit => {}
            }
        }
        self.sync_journal().await;
        self.leave().await;
        let Some(last) = last else { return self.name_memory_only_files().await };
        // Ask again, because files may have been closed or saved since the last status. The worker has left, so no more
        // files can come to depend on it.
        name_unsaved(&self.drain_status(Duration::ZERO).await.unwrap_or(last).holdings)
    }

    /// Waits until no file depends on this worker, or until waiting longer cannot help. `last` receives the latest
    /// status, or `None` if no master answers.
    async fn hand_over(&self, last: &mut Option<WorkerStatus>) {
        let holds_files = !self.journal.files().is_empty() || !self.memory_only_files().await.is_empty();
        let started = Instant::now();
        let mut changed = Instant::now();
        let mut notice = Instant::now() + OPEN_WRITES_TIMEOUT;
        loop {
            let status = self.drain_status(if holds_files { LEADER_TIMEOUT } else { Duration::ZERO }).await;
            let before = std::mem::replace(last, status.ok());
            let Some(status) = last.as_ref() else { return };
            if before.is_none_or(|before| before.holdings.files != status.holdings.files) {
                changed = Instant::now();
            }
            if is_over(status, Waited { in_total: started.elapsed(), without_progress: changed.elapsed() }) {
                return;
            }
            if status.holdings.files > 0 && is_due(&mut notice) {
                let files = status.holdings.files;
                let bytes = status.holdings.bytes;
                tracing::warn!(files, bytes, "saving the files that only this worker holds, until --stop-timeout");
            }
            self.wake_backlog_tasks();
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until all acknowledged blocks are in the journal. If the journal is failing, the wait also ends once all
    /// files are saved elsewhere.
    async fn sync_journal(&self) {
        self.journal.close();
        let mut notice = Instant::now() + OPEN_WRITES_TIMEOUT;
        loop {
            let usage = self.journal.usage();
            let is_needless = |status: WorkerStatus| status.holdings.files + status.writes == 0;
            if usage.unsynced_bytes == 0
                || usage.failure.is_some() && self.drain_status(Duration::ZERO).await.is_ok_and(is_needless)
            {
                return;
            }
            if is_due(&mut notice) {
                let reason = usage.failure.map_or("its disk is slow".to_owned(), |failure| failure.message);
                tracing::warn!(
                    "not stopping yet: {} acknowledged bytes are not in the journal, and a kill may lose them: {reason}",
                    usage.unsynced_bytes
                );
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Asks the master to drain this worker, and returns the worker's status. Looks for a leader until `retry_time` has
    /// passed.
    async fn drain_status(&self, retry_time: Duration) -> Result<WorkerStatus, Failure> {
        let drain = WorkersOperation::Drain { worker: self.worker, incarnation: self.incarnation };
        match timeout(LEADER_TIMEOUT, self.master.operate_workers(drain, retry_time)).await {
            Ok(Ok(WorkersOutcome::Status(status))) => Ok(status),
            Ok(Ok(_)) => Err(unexpected_workers_outcome()),
            Ok(Err(failure)) => Err(failure),
            Err(_) => Err(Failure::new(Status::TimedOut, "no master answers")),
        }
    }

    /// The `must-cache` (memory-only) files that have blocks on this worker. Each has the path that it had when
    /// written.
    async fn memory_only_files(&self) -> BTreeSet<String> {
        self.shards.memory_only_files().await.into_iter().collect()
    }

    async fn name_memory_only_files(&self) -> u64 {
        let files = Vec::from_iter(self.memory_only_files().await);
        if !files.is_empty() {
            tracing::error!(
                "must-cache files end with this worker, because no master answers or --stop-timeout is 0: {}; \
                 `citius ls -lR` marks those that are lost",
                list(&files[..files.len().min(HOLDINGS_PATHS_MAX)], files.len() as u64)
            );
        }
        files.len() as u64
    }
}

/// The time that a stopping worker has waited.
#[derive(Clone, Copy)]
struct Waited {
    in_total: Duration,
    without_progress: Duration,
}

/// Whether a stopping worker has no more reason to wait.
fn is_over(WorkerStatus { state, holdings, writes, .. }: &WorkerStatus, waited: Waited) -> bool {
    let is_stuck = holdings.memory_only_files + holdings.copying_files == 0
        && holdings.failure.is_some()
        && waited.without_progress >= FAILING_TIMEOUT;
    // Keep waiting unless the master lists this worker as draining. If the master has declared it dead instead, the
    // worker registers again with its next heartbeat, and can then still save its files.
    *state == WorkerState::Draining
        && (holdings.files == 0 || is_stuck)
        && (*writes == 0 || waited.in_total >= OPEN_WRITES_TIMEOUT)
}

fn is_due(notice: &mut Instant) -> bool {
    let is_due = Instant::now() >= *notice;
    if is_due {
        *notice = Instant::now() + NOTICE_INTERVAL;
    }
    is_due
}

fn name_unsaved(Holdings { files, memory_only_files, paths, failure, .. }: &Holdings) -> u64 {
    let (lost, journaled) = paths.split_at(paths.len().min(*memory_only_files as usize));
    let reason = failure.as_ref().map_or("there was no more time (--stop-timeout)", |failure| &failure.message);
    if *memory_only_files > 0 {
        let lost = list(lost, *memory_only_files);
        tracing::error!("must-cache files could not be saved and are lost: {lost}. Reason: {reason}");
    }
    if files > memory_only_files {
        tracing::warn!(
            "pending files need the journal of this worker, so keep it and start the worker again: {}. Reason: {reason}",
            list(journaled, files - memory_only_files)
        );
    }
    *memory_only_files
}

/// Formats a sample of paths together with the total number of files.
fn list(paths: &[String], count: u64) -> String {
    format!("{paths:?} ({count} in all)")
}

#[cfg(test)]
mod tests {
    use super::*;
    use citius_wire::{Incarnation, JournalUsage, Member, WorkerId};

    #[test]
    fn waits_as_long_as_that_may_save_a_file() {
        let member = Member {
            worker: WorkerId(1),
            incarnation: Incarnation(1),
            data_address: String::new(),
            socket_path: String::new(),
            host: String::new(),
            shards: 1,
            weight: 1,
            disk_weight: 0,
            zone: String::new(),
        };
        let is_over = |state, holdings: &Holdings, writes, seconds| {
            let member = member.clone();
            let journal = JournalUsage::default();
            let time = Duration::from_secs(seconds);
            let status = WorkerStatus { member, state, journal, holdings: holdings.clone(), writes };
            is_over(&status, Waited { in_total: time, without_progress: time })
        };
        let draining = WorkerState::Draining;
        let nothing = Holdings::default();
        assert!(is_over(draining, &nothing, 0, 0) && !is_over(WorkerState::Down, &nothing, 0, 60));
        assert!(!is_over(draining, &nothing, 1, 0) && is_over(draining, &nothing, 1, 60));

        let failing = Holdings { files: 1, failure: Some(Failure::new(Status::UnderStore, "")), ..nothing };
        assert!(!is_over(draining, &failing, 0, 0) && is_over(draining, &failing, 0, 60));
        for holdings in [
            Holdings { failure: None, ..failing.clone() },
            Holdings { copying_files: 1, ..failing.clone() },
            Holdings { memory_only_files: 1, ..failing },
        ] {
            assert!(!is_over(draining, &holdings, 0, 60), "{holdings:?}");
        }
    }
}
