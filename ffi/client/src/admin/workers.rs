//! Lists, drains and removes workers.

use crate::client::AsyncClient;
use crate::error::Error;
use citius_wire::{Operation, Outcome, WorkerStatus, WorkersOperation, WorkersOutcome};

impl AsyncClient {
    /// All workers, with the unpersisted files that depend on each.
    ///
    /// # Errors
    /// `NotLeader` if there is no leader within [`Config::timeout`](crate::Config::timeout).
    pub async fn workers(&self) -> Result<Vec<WorkerStatus>, Error> {
        match self.operate_workers(WorkersOperation::List).await? {
            Some(WorkersOutcome::List(workers)) => Ok(workers),
            _ => Err(self.unexpected_outcome()),
        }
    }

    /// Starts to drain a worker: the files that only it holds are copied or persisted, and then it stops. Returns the
    /// worker's status at once, so the call can be repeated to watch the progress.
    ///
    /// # Errors
    /// `PermissionDenied` with a client token; `Aborted` if the worker was restarted or removed since it was listed.
    pub async fn drain_worker(&self, listed: &WorkerStatus) -> Result<WorkerStatus, Error> {
        let worker = listed.member.worker;
        let incarnation = listed.member.incarnation;
        match self.operate_workers(WorkersOperation::Drain { worker, incarnation }).await? {
            Some(WorkersOutcome::Status(status)) => Ok(status),
            _ => Err(self.unexpected_outcome()),
        }
    }

    /// Declares a worker permanently gone. An unpersisted file is lost if only removed workers hold one of its blocks.
    ///
    /// # Errors
    /// `PermissionDenied` with a client token; `Conflict` if the worker runs.
    pub async fn remove_worker(&self, listed: &WorkerStatus) -> Result<(), Error> {
        self.operate_workers(WorkersOperation::Remove { worker: listed.member.worker }).await.map(drop)
    }

    async fn operate_workers(&self, operation: WorkersOperation) -> Result<Option<WorkersOutcome>, Error> {
        match self.0.execute(Operation::Workers(Box::new(operation)), self.0.deadline()).await? {
            Outcome::Workers(outcome) => Ok(Some(*outcome)),
            Outcome::Done => Ok(None),
            _ => Err(self.unexpected_outcome()),
        }
    }
}
