//! Jobs and TTLs. docs/jobs.md describes what workers do with them.

use crate::client::AsyncClient;
use crate::error::Error;
use citius_wire::{JobId, JobInfo, JobOperation, JobOutcome, JobSpec, Outcome, Ttl, TtlInfo};
use core::time::Duration;

impl AsyncClient {
    /// Records a job in the log, and returns. Workers run it, whatever becomes of this client.
    ///
    /// # Errors
    /// `InvalidArgument` if the job makes no sense, `Busy` if too many are active. A move is refused as a rename would
    /// be.
    pub async fn submit_job(&self, spec: JobSpec) -> Result<JobId, Error> {
        match self.job_operation(JobOperation::Submit(Box::new(spec)), Duration::ZERO).await? {
            Some(JobOutcome::Submitted(id)) => Ok(id),
            _ => Err(self.unexpected_outcome()),
        }
    }

    /// Returns a job when it has ended, or as it is after `wait` or 5 seconds, whichever is less.
    ///
    /// # Errors
    /// `NotFound` if there is no such job, or it has ended long ago.
    pub async fn job(&self, id: JobId, wait: Duration) -> Result<JobInfo, Error> {
        let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
        match self.job_operation(JobOperation::Get { job: id, wait_ms }, Duration::from_millis(wait_ms.into())).await? {
            Some(JobOutcome::Job(job)) => Ok(*job),
            _ => Err(self.unexpected_outcome()),
        }
    }

    /// The active and the recent jobs, newest first, without their messages.
    ///
    /// # Errors
    /// If the master does not answer.
    pub async fn jobs(&self) -> Result<Vec<JobInfo>, Error> {
        let mut jobs: Vec<JobInfo> = Vec::new();
        loop {
            let before = jobs.last().map_or(JobId(u64::MAX), |job| job.id);
            match self.job_operation(JobOperation::List(before), Duration::ZERO).await? {
                Some(JobOutcome::Jobs(page)) if page.is_empty() => return Ok(jobs),
                Some(JobOutcome::Jobs(page)) => jobs.extend(page),
                _ => return Err(self.unexpected_outcome()),
            }
        }
    }

    /// Cancels a job, unless it has ended. Its tasks stop soon; what they have done stays.
    ///
    /// # Errors
    /// As [`AsyncClient::job`].
    pub async fn cancel_job(&self, id: JobId) -> Result<(), Error> {
        self.job_operation(JobOperation::Cancel(id), Duration::ZERO).await.map(drop)
    }

    /// Sets the TTL of a file or directory, or removes it.
    ///
    /// # Errors
    /// `NotFound` if the path does not exist, or has no TTL to remove. A TTL that deletes is refused for a mount point
    /// and in a read-only mount.
    pub async fn set_ttl(&self, path: &str, ttl: Option<Ttl>) -> Result<(), Error> {
        self.change_at(path, |path| JobOperation::SetTtl(path, ttl).into()).await
    }

    /// All TTLs, by mount and path.
    ///
    /// # Errors
    /// If the master does not answer.
    pub async fn ttls(&self) -> Result<Vec<TtlInfo>, Error> {
        let mut ttls: Vec<TtlInfo> = Vec::new();
        loop {
            let after = ttls.last().map(|ttl| ttl.path.clone());
            match self.job_operation(JobOperation::ListTtls(after), Duration::ZERO).await? {
                Some(JobOutcome::Ttls(page)) if page.is_empty() => return Ok(ttls),
                Some(JobOutcome::Ttls(page)) => ttls.extend(page),
                _ => return Err(self.unexpected_outcome()),
            }
        }
    }

    /// Executes any operation on jobs; for programs that run tasks. It may take `extra` longer than other calls.
    ///
    /// # Errors
    /// The refusal of the master.
    pub async fn job_operation(&self, operation: JobOperation, extra: Duration) -> Result<Option<JobOutcome>, Error> {
        let deadline = self.0.deadline_after(self.0.config.timeout.saturating_add(extra));
        match self.0.execute(operation.into(), deadline).await? {
            Outcome::Job(outcome) => Ok(Some(*outcome)),
            Outcome::Done => Ok(None),
            _ => Err(self.unexpected_outcome()),
        }
    }
}
