//! Persists files of the backlog, as the master orders.
//!
//! ```text
//!  heartbeat: "there is a backlog" --+--> PersistReport --> orders --> one task for each attempt:
//!  an attempt has ended -------------+                                  read the file, and take it through `publication`
//! ```
//! An attempt is made once. The master decides about retries, and settles a publication whose outcome is unknown.

use super::publication::{MASTER_TIMEOUT, PUBLISHING, Publication, StepError};
use super::{SharedWorkerState, subject_of};
use citius_slow_log::Timer;
use citius_understore::StagedRecord;
use citius_wire::units::PAGE_BYTES;
use citius_wire::{Failure, Operation, Outcome, PUT_BYTES_MAX, PersistJob, PersistReport, Status};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::{self, JoinSet};

/// Bytes that are read at once. Blocks are whole pages, so no piece crosses the end of a block.
const PIECE_BYTES: usize = PAGE_BYTES;
/// A failed attempt keeps its slot this long, so that an outage does not run the whole backlog through the log.
const FAILURE_PAUSE: Duration = Duration::from_millis(500);
/// The pause after a failed wait for urgent files. The regular reports go on meanwhile.
const AWAIT_FAILURE_PAUSE: Duration = Duration::from_secs(10);

/// Reports to the master and follows its orders, until the worker stops.
pub(crate) async fn run_persister(worker_state: Arc<SharedWorkerState>) {
    tokio::join!(follow_orders(&worker_state), await_urgent_files(&worker_state));
}

/// Asks for orders as soon as a program waits for a file, and not only at the next heartbeat.
async fn await_urgent_files(worker_state: &SharedWorkerState) {
    loop {
        match worker_state.master.operate(Operation::AwaitBacklog(worker_state.worker), MASTER_TIMEOUT).await {
            Ok(_) => worker_state.has_backlog.notify_one(),
            Err(_) => tokio::time::sleep(AWAIT_FAILURE_PAUSE).await,
        }
    }
}

async fn follow_orders(worker_state: &Arc<SharedWorkerState>) {
    let mut tasks: JoinSet<Result<(), Failure>> = JoinSet::new();
    let mut running: HashMap<task::Id, Arc<Attempt>> = HashMap::new();
    loop {
        let first = tokio::select! {
            () = worker_state.has_backlog.notified() => None,
            Some(ended) = tasks.join_next_with_id() => Some(ended),
        };
        let mut failed = Vec::new();
        for ended in first.into_iter().chain(std::iter::from_fn(|| tasks.try_join_next_with_id())) {
            let bug = || Failure::new(Status::Internal, "a bug in the worker: see its log");
            let (task, result) = ended.unwrap_or_else(|panic| (panic.id(), Err(bug())));
            failed.extend(running.remove(&task).map(|attempt| attempt.job.attempt).zip(result.err()));
        }
        let ids = running.values().map(|attempt| attempt.job.attempt).collect();
        let report =
            PersistReport { worker: worker_state.worker, incarnation: worker_state.incarnation, running: ids, failed };
        let orders = match worker_state.master.operate(Operation::PersistReport(Box::new(report)), MASTER_TIMEOUT).await
        {
            Ok(Outcome::PersistOrders(orders)) => *orders,
            reply => {
                tracing::warn!(?reply, "cannot ask the master for files to persist; will retry");
                continue;
            }
        };
        for attempt in running.values().filter(|attempt| orders.cancel.contains(&attempt.job.attempt)) {
            attempt.is_cancelled.store(true, Ordering::Relaxed);
        }
        for job in orders.start {
            let attempt =
                Arc::new(Attempt { worker_state: Arc::clone(worker_state), job, is_cancelled: AtomicBool::new(false) });
            running.insert(tasks.spawn(Arc::clone(&attempt).run()).id(), attempt);
        }
    }
}

/// One attempt to persist a file.
struct Attempt {
    worker_state: Arc<SharedWorkerState>,
    job: PersistJob,
    /// Only saves work: the master refuses the intent of a cancelled attempt.
    is_cancelled: AtomicBool,
}

impl Attempt {
    async fn run(self: Arc<Self>) -> Result<(), Failure> {
        let result = self.persist().await;
        if result.is_err() {
            tokio::time::sleep(FAILURE_PAUSE).await;
        }
        result
    }

    async fn persist(&self) -> Result<(), Failure> {
        let PersistJob { attempt, source, replaces } = &self.job;
        let _timer = Timer::start("persist", || format!("{}, {} bytes", subject_of(source), source.length));
        self.worker_state.store_to_write(source.mount).await?;
        let mut publication =
            Publication::new(&self.worker_state, source.mount, &source.path, *attempt, Some(source.length));
        // If the store refuses the condition, the master resolves the conflict.
        let condition = publication.condition_of(Outcome::Intent { replaces: replaces.clone() })?;
        let record = match self.stage(&mut publication).await {
            Ok(record) => record,
            Err(failure) => {
                publication.abandon().await;
                return Err(failure);
            }
        };
        let token = match publication.publish(condition).await {
            Ok(token) => token,
            Err(error) => {
                // No further request is sent, so the master keeps the path locked only for those in flight.
                let _ = publication.send_intent(&record.after_failure(&error), source.length, None, None).await;
                return Err(failure_of(StepError::Store(publication.failure(PUBLISHING, &error))));
            }
        };
        let [_, blocks_key] = publication.log_done(&token, MASTER_TIMEOUT).await?;
        // New readers use the new key at once. Other workers learn it with their next heartbeat.
        self.worker_state.rekey(source.file, blocks_key);
        Ok(())
    }

    /// Stages the whole file, and logs the intent to publish it.
    async fn stage(&self, publication: &mut Publication<'_>) -> Result<StagedRecord, Failure> {
        let source = &self.job.source;
        self.write(publication).await?;
        let mut record = publication.seal().await.map_err(failure_of)?;
        publication.log_intent(&mut record, source.length, None).await.map_err(failure_of)?;
        Ok(record)
    }

    async fn write(&self, publication: &mut Publication<'_>) -> Result<(), Failure> {
        let source = &self.job.source;
        for start in (0..source.length).step_by(PIECE_BYTES) {
            if self.is_cancelled.load(Ordering::Relaxed) {
                return Err(Failure::new(Status::Aborted, "the file was deleted, replaced or renamed"));
            }
            let end = source.length.min(start + PIECE_BYTES as u64);
            let room = publication.share.room_for_buffer(end - start);
            let bytes = room.fill(self.worker_state.read_unpersisted(source, start..end).await?);
            let is_small = source.length <= PUT_BYTES_MAX as u64;
            let written =
                if is_small { publication.write_whole(bytes).await } else { publication.write(bytes.into()).await };
            written.map_err(failure_of)?;
        }
        Ok(())
    }
}

/// `Corrupt` is reserved for the source, where it marks the file as lost.
fn failure_of(error: StepError) -> Failure {
    match error {
        StepError::Store(failure) if failure.status == Status::Corrupt => {
            Failure { status: Status::UnderStore, ..failure }
        }
        StepError::Store(failure) | StepError::Master(failure) => failure,
    }
}
