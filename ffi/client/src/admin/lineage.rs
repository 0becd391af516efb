//! Lineage: commands whose outputs the cluster recomputes when they are lost. See docs/lineage.md.

use crate::client::AsyncClient;
use crate::error::Error;
use citius_wire::{
    LineageId, LineageInfo, LineageOperation, LineageSpec, LineageState, Operation, Outcome, RunReport, Status,
};
use std::time::Duration;

/// A waiting client asks the master after this part of the time that it has waited, within the limits below.
const POLL_FRACTION: u32 = 16;
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);

impl AsyncClient {
    /// Records a command, has a worker run it, and waits like [`AsyncClient::lineage_wait`].
    ///
    /// # Errors
    /// As [`AsyncClient::lineage_submit`] and [`AsyncClient::lineage_wait`].
    pub async fn lineage_create(&self, spec: &LineageSpec) -> Result<LineageInfo, Error> {
        self.lineage_wait(self.lineage_submit(spec).await?.id).await
    }

    /// Records a command and has a worker run it, without waiting for that.
    ///
    /// # Errors
    /// `NotFound` for a missing input, `AlreadyExists` for an existing output, `Unsupported` if no worker offers the
    /// runner, `InvalidArgument`, or another status that the master returns.
    pub async fn lineage_submit(&self, spec: &LineageSpec) -> Result<LineageInfo, Error> {
        self.lineage_record(LineageOperation::Create(Box::new(spec.normalized()?))).await
    }

    /// Waits, without a time limit, until the job of a record has ended, and its outputs are either persisted or can be
    /// recomputed within its bound.
    ///
    /// # Errors
    /// The failure of the record, or as [`AsyncClient::lineage`].
    pub async fn lineage_wait(&self, id: LineageId) -> Result<LineageInfo, Error> {
        loop {
            if let Some(info) = self.lineage_wait_for(id, Duration::MAX).await? {
                return Ok(info);
            }
        }
    }

    /// Like [`AsyncClient::lineage_wait`], but returns `None` after about `timeout`.
    ///
    /// # Errors
    /// As [`AsyncClient::lineage_wait`].
    pub async fn lineage_wait_for(&self, id: LineageId, timeout: Duration) -> Result<Option<LineageInfo>, Error> {
        let runtime = self.0.config.runtime;
        let started = self.0.config.runtime.now();
        loop {
            let info = self.lineage(id).await.map_err(|error| match error.status() {
                Status::NotFound => error,
                _ => error.with_remark(&format!("the work goes on when the cluster is back: see lineage record {id}")),
            })?;
            match (info.state, &info.failure) {
                (_, Some(failure)) => return Err(failure.clone().into()),
                // A job ends a moment after its outputs are there. Until then, the death of its worker repeats it.
                (LineageState::MemoryOnly | LineageState::Persisted | LineageState::Obsolete, _)
                    if info.job.is_none() =>
                {
                    return Ok(Some(info));
                }
                (LineageState::Lost, _) => self.lineage_start_recompute(id).await?,
                _ if runtime.elapsed(started) >= timeout => return Ok(None),
                _ => {}
            }
            runtime.sleep((runtime.elapsed(started) / POLL_FRACTION).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
        }
    }

    /// A record, with the log of its latest run.
    ///
    /// # Errors
    /// `NotFound`, or another status that the master returns.
    pub async fn lineage(&self, id: LineageId) -> Result<LineageInfo, Error> {
        self.lineage_record(LineageOperation::Get(id)).await
    }

    /// All records without their logs, parents before their children.
    ///
    /// # Errors
    /// Any status that the master returns.
    pub async fn lineages(&self) -> Result<Vec<LineageInfo>, Error> {
        let mut all: Vec<LineageInfo> = Vec::new();
        loop {
            let after = all.last().map_or(LineageId(0), |last| last.id);
            let page = self.lineage_call(LineageOperation::List(after)).await?;
            if page.is_empty() {
                return Ok(all);
            }
            all.extend(page);
        }
    }

    /// Recomputes the lost outputs of a record, also after a failure, and waits like [`AsyncClient::lineage_wait`].
    ///
    /// # Errors
    /// As [`AsyncClient::lineage_wait`].
    pub async fn lineage_recompute(&self, id: LineageId) -> Result<LineageInfo, Error> {
        self.lineage_start_recompute(id).await?;
        self.lineage_wait(id).await
    }

    /// Like [`AsyncClient::lineage_recompute`], without waiting.
    ///
    /// # Errors
    /// As [`AsyncClient::lineage`].
    pub async fn lineage_start_recompute(&self, id: LineageId) -> Result<(), Error> {
        self.lineage_call(LineageOperation::Recompute(id)).await.map(drop)
    }

    /// Removes a record and cancels its run. Its outputs stay, and are persisted first.
    ///
    /// # Errors
    /// As [`AsyncClient::lineage`].
    pub async fn lineage_remove(&self, id: LineageId) -> Result<(), Error> {
        self.lineage_call(LineageOperation::Remove(id)).await.map(drop)
    }

    /// Reports a step of the run with the number `run`. For workers.
    ///
    /// # Errors
    /// `Aborted` if the run is no longer wanted, `Corrupt` if its files differ from the lost ones, or another status
    /// that the master returns.
    pub async fn lineage_report(&self, id: LineageId, run: u32, report: RunReport) -> Result<(), Error> {
        self.lineage_call(LineageOperation::Report(id, run, Box::new(report))).await.map(drop)
    }

    async fn lineage_record(&self, operation: LineageOperation) -> Result<LineageInfo, Error> {
        self.lineage_call(operation).await?.pop().ok_or_else(|| self.unexpected_outcome())
    }

    async fn lineage_call(&self, operation: LineageOperation) -> Result<Vec<LineageInfo>, Error> {
        match self.0.execute(Operation::Lineage(Box::new(operation)), self.0.deadline()).await? {
            Outcome::Lineage(records) => Ok(records),
            Outcome::Done => Ok(Vec::new()),
            _ => Err(self.unexpected_outcome()),
        }
    }
}
