//! Persists files of the backlog, as the master orders.
//!
//! ```text
//!  heartbeat: "there is a backlog" --+--> PersistReport --> orders --> one task for each attempt:
//!  an attempt has ended -------------+                                  read, stage, PublishIntent, publish, PublishDone
//! ```
//! An attempt is made once. The master decides about retries, and settles a publication whose outcome is unknown.

use super::master::unexpected_outcome;
use super::publish::MASTER_TIMEOUT;
use super::{Node, subject_of};
use citius_slow_log::Timer;
use citius_understore::{Condition, FileId, Staged, StagedBody, StagedRecord, StorePath, VersionToken};
use citius_wire::units::PAGE_BYTES;
use citius_wire::{Failure, Operation, Outcome, PersistJob, PersistReport, Status};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::{self, JoinSet};

/// Bytes that are read at once. Blocks are whole pages, so no piece crosses the end of a block.
const PIECE_BYTES: usize = PAGE_BYTES;
/// A failed attempt keeps its slot this long, so that an outage does not run the whole backlog through the log.
const FAILURE_PAUSE: Duration = Duration::from_millis(500);

/// Reports to the master and follows its orders, until the worker stops.
pub(crate) async fn run_persister(node: Arc<Node>) {
    let mut tasks: JoinSet<Result<(), Failure>> = JoinSet::new();
    let mut running: HashMap<task::Id, Arc<Attempt>> = HashMap::new();
    loop {
        let first = tokio::select! {
            () = node.has_backlog.notified() => None,
            Some(ended) = tasks.join_next_with_id() => Some(ended),
        };
        let mut failed = Vec::new();
        for ended in first.into_iter().chain(std::iter::from_fn(|| tasks.try_join_next_with_id())) {
            let bug = || Failure::new(Status::Internal, "a bug in the worker: see its log");
            let (task, result) = ended.unwrap_or_else(|panic| (panic.id(), Err(bug())));
            failed.extend(running.remove(&task).map(|attempt| attempt.job.attempt).zip(result.err()));
        }
        let ids = running.values().map(|attempt| attempt.job.attempt).collect();
        let report = PersistReport { worker: node.worker, incarnation: node.incarnation, running: ids, failed };
        let orders = match node.master.operate(Operation::PersistReport(Box::new(report)), MASTER_TIMEOUT).await {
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
            let attempt = Arc::new(Attempt { node: Arc::clone(&node), job, is_cancelled: AtomicBool::new(false) });
            running.insert(tasks.spawn(Arc::clone(&attempt).run()).id(), attempt);
        }
    }
}

/// One attempt to persist a file.
struct Attempt {
    node: Arc<Node>,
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
        let PersistJob { attempt, source } = &self.job;
        let _timer = Timer::start("persist", || format!("{}, {} bytes", subject_of(source), source.length));
        let store = self.node.store_to_write(source.mount).await?;
        let path = StorePath::parse(&source.path).map_err(|error| self.failed(&error))?;
        let condition = self.condition().await?;
        let staged = store.stage(&path, FileId(attempt.0), Some(source.length)).await;
        let mut staged = staged.map_err(|error| self.failed(&error))?;
        if let Err(failure) = self.stage(&mut *staged).await {
            if let Err(error) = staged.abandon().await {
                tracing::warn!(%attempt, %error, "cannot remove staged data; the master will remove it");
            }
            return Err(failure);
        }
        let token = match staged.publish(&condition).await {
            Ok(token) => token.as_bytes().to_vec(),
            Err(error) => {
                // No further request is sent, so the master keeps the path locked only for those in flight.
                let _ = self.log_intent(staged.record().after_failure(&error)).await;
                return Err(self.failed(&error));
            }
        };
        let done = Operation::PublishDone { file: *attempt, token };
        match self.node.master.operate(done, MASTER_TIMEOUT).await? {
            Outcome::Persisted { file } => {
                // New readers use the new key at once. Other workers learn it with their next heartbeat.
                self.node.rekey(source.file, file);
                Ok(())
            }
            other => Err(unexpected_outcome(&other, *attempt)),
        }
    }

    /// Asks the master what the file may replace. If the store refuses it, the master resolves the conflict.
    async fn condition(&self) -> Result<Condition, Failure> {
        let attempt = self.job.attempt;
        match self.node.master.operate(Operation::PersistCondition { attempt }, MASTER_TIMEOUT).await? {
            Outcome::Done => Ok(Condition::Any),
            Outcome::Intent { replaces: None } => Ok(Condition::MustNotExist),
            Outcome::Intent { replaces: Some(token) } => {
                VersionToken::new(&token).map(Condition::Replaces).map_err(|error| self.failed(&error))
            }
            other => Err(unexpected_outcome(&other, attempt)),
        }
    }

    /// Stages the whole file, and logs the intent to publish it.
    async fn stage(&self, staged: &mut dyn Staged) -> Result<(), Failure> {
        let PersistJob { attempt, source } = &self.job;
        let mut is_upload_logged = false;
        for start in (0..source.length).step_by(PIECE_BYTES) {
            if self.is_cancelled.load(Ordering::Relaxed) {
                return Err(Failure::new(Status::Aborted, "the file was deleted, replaced or renamed"));
            }
            let bytes =
                self.node.read_unpersisted(source, start..source.length.min(start + PIECE_BYTES as u64)).await?;
            let written = staged.write(bytes).await;
            // Also after a failure: the master can remove only uploads whose ids it knows.
            if !is_upload_logged && matches!(staged.record().body, StagedBody::Upload { .. }) {
                self.log(Operation::StageStarted { file: *attempt, record: staged.record().encode() }).await?;
                is_upload_logged = true;
            }
            written.map_err(|error| self.failed(&error))?;
        }
        let record = staged.seal().await.map_err(|error| self.failed(&error))?;
        self.node.store_to_write(source.mount).await?;
        self.log_intent(record).await
    }

    async fn log_intent(&self, record: StagedRecord) -> Result<(), Failure> {
        let record = self.node.export(record);
        let (file, length) = (self.job.attempt, self.job.source.length);
        let (worker, incarnation) = (self.node.worker, self.node.incarnation);
        self.log(Operation::PublishIntent { file, length, record, worker, incarnation }).await
    }

    async fn log(&self, step: Operation) -> Result<(), Failure> {
        self.node.master.report(step, self.job.attempt, MASTER_TIMEOUT).await
    }

    /// The failure for an error of the under-store. `Corrupt` is reserved for the source, where it marks the file as lost.
    fn failed(&self, error: &citius_understore::Error) -> Failure {
        match error.to_failure("writing", &self.job.source.path) {
            failure if failure.status == Status::Corrupt => Failure { status: Status::UnderStore, ..failure },
            failure => failure,
        }
    }
}
