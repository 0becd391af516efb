//! Re-replicates files that are not in their under-store yet. On the master's orders, this worker copies blocks into
//! its journal to replace the replicas on dead and draining workers.
//!
//! ```text
//!  heartbeat: "there is a backlog" --+--> CopyReport --> orders --> one batch of jobs at a time
//!  the batch has ended --------------+
//! ```
//! A report that is lost does no harm: the master orders the same files again, and this worker verifies the blocks that
//! it already has instead of copying them again.

use super::SharedWorkerState;
use super::master::unexpected_workers_outcome;
use citius_wire::units::{block_count, block_length};
use citius_wire::{
    BlockId, Claims, CopyJob, CopyOrders, CopyReport, Epoch, Failure, FileKey, Status, WorkersOperation, WorkersOutcome,
};
use futures::{FutureExt, StreamExt, stream};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinSet;

/// The maximum number of files that are copied at the same time.
const COPIES_MAX: usize = 8;
/// Time limit for a report to the master. If it fails, the next heartbeat triggers another report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a batch in which a copy failed, so that a lasting error such as a full journal causes no busy loop.
const FAILURE_PAUSE: Duration = Duration::from_millis(500);

type Ended = (FileKey, Epoch, Result<(), Failure>);

/// Asks the master for unpersisted files to re-replicate, copies them to this worker and reports the results, until the
/// worker stops.
pub(crate) async fn run_copier(worker_state: Arc<SharedWorkerState>) {
    let mut batch: JoinSet<Vec<Ended>> = JoinSet::new();
    loop {
        let ended = tokio::select! {
            () = worker_state.should_report_copies.notified() => Vec::new(),
            Some(ended) = batch.join_next() => ended.unwrap_or_default(),
        };
        match worker_state.report_copies(ended, batch.is_empty()).await {
            Ok(orders) if orders.is_released => worker_state.released.notify_one(),
            Ok(orders) if orders.jobs.is_empty() => {}
            Ok(orders) => drop(batch.spawn(copy_all(Arc::clone(&worker_state), orders))),
            Err(failure) => tracing::debug!(%failure, "cannot ask the master for files to copy; will retry"),
        }
    }
}

async fn copy_all(worker_state: Arc<SharedWorkerState>, CopyOrders { epoch, jobs, .. }: CopyOrders) -> Vec<Ended> {
    let copy = |job: CopyJob| {
        let worker_state = Arc::clone(&worker_state);
        async move { (job.source.file, job.epoch, worker_state.copy_file(&job, epoch).await) }
    };
    let mut ended: Vec<Ended> = stream::iter(jobs).map(copy).buffer_unordered(COPIES_MAX).collect().await;
    // Do not report failures if the worker ring has changed since these copies were ordered. The master plans the
    // copies anew for the current workers.
    ended.retain(|(.., result)| result.is_ok() || !worker_state.is_past(epoch));
    if ended.iter().any(|(.., result)| result.is_err()) {
        tokio::time::sleep(FAILURE_PAUSE).await;
    }
    ended
}

impl SharedWorkerState {
    async fn report_copies(&self, ended: Vec<Ended>, is_idle: bool) -> Result<CopyOrders, Failure> {
        let worker = self.worker;
        let incarnation = self.incarnation;
        let report = CopyReport { worker, incarnation, journal: self.journal.usage(), ended, is_idle };
        match self.master.operate_workers(WorkersOperation::Report(report), REPORT_TIMEOUT).await? {
            WorkersOutcome::Orders(orders) => Ok(orders),
            _ => Err(unexpected_workers_outcome()),
        }
    }

    async fn copy_file(&self, CopyJob { source, epoch }: &CopyJob, ordered_in: Epoch) -> Result<(), Failure> {
        for index in self.held_blocks(source, *epoch).await? {
            if self.is_past(ordered_in) {
                return Err(Failure::new(Status::Aborted, "the ring has changed"));
            }
            let start = u64::from(index) * u64::from(source.block_bytes);
            let read = |at: Range<u32>| {
                self.read_unpersisted(source, start + u64::from(at.start)..start + u64::from(at.end)).boxed()
            };
            let length = block_length(source.length, source.block_bytes, index);
            self.journal.copy(BlockId { file: source.file, index }, length, &read).await?;
        }
        Ok(())
    }

    /// Returns the indexes of the file's blocks that version `epoch` of the worker ring assigns to this worker, as
    /// owner or as replica.
    pub(crate) async fn held_blocks(&self, file: &Claims, epoch: Epoch) -> Result<Vec<u32>, Failure> {
        let ring = self.ring_of(epoch).await?;
        let is_held = |index: &u32| {
            let holders = [ring.owner(file.place, *index), ring.replica(file.place, *index)];
            holders.iter().flatten().any(|holder| ring.members[holder.member].worker == self.worker)
        };
        Ok((0..block_count(file.length, file.block_bytes) as u32).filter(is_held).collect())
    }

    fn is_past(&self, epoch: Epoch) -> bool {
        self.epoch.load(Ordering::Relaxed) > epoch.0
    }
}
