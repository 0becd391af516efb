//! Answers the requests about jobs, both from users and from the workers that run the jobs' tasks.
//!
//! Both kinds of request can be long polls: a worker waits until a task is due, and a user until a job ends. Any change
//! to a job wakes all waiting requests.

use std::time::Duration;

use citius_wire::{ClientId, Failure, JobId, JobInfo, JobOperation, JobOutcome, NamespacePath, Status, Tally, TaskId};
use tokio::time::Instant;

use super::Jobs;
use super::task_board::TaskBoard;
use crate::callers::Principal;
use crate::state::{AccessChange, Caller, JobChange, Reply, State};

/// The longest time that a request waits.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// How often a waiting request looks again, because tasks also become due as time passes.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The most jobs, and the most TTLs, in one reply. A reply fits into one RPC frame even with the longest paths.
const PAGE_JOBS_MAX: usize = 100;
const PAGE_TTLS_MAX: usize = 512;
const LISTED_WARNING_BYTES_MAX: usize = 256;

/// The result of an operation on jobs.
pub(crate) enum JobAnswer {
    Logged(Reply),
    Read(JobOutcome),
}

impl Jobs {
    /// Executes an operation that locks no path. The others are prepared in `checks`.
    pub(crate) async fn execute_job_operation(
        &self,
        principal: &Principal,
        caller: Caller,
        operation: JobOperation,
    ) -> Result<JobAnswer, Failure> {
        let log =
            async |change: JobChange| self.leader.propose(Some(caller), change.into()).await.map(JobAnswer::Logged);
        let outcome = match operation {
            JobOperation::Submit(spec) => {
                let mounts =
                    || self.leader.state(|state| state.mounts().iter().map(|mount| mount.id).collect::<Vec<_>>());
                let checked_mounts = mounts();
                // Skip the checks if this request is a retry of one that has already been answered. Its job may be
                // running by now, and the job's own changes could make the checks fail.
                if self.leader.state(|state| matches!(state.sessions().answer(caller), Ok(None))) {
                    self.check_job(&spec).await?;
                }
                let _same_mounts = self.mounts.changing.read().await;
                if mounts() != checked_mounts {
                    return Err(Failure::new(Status::Unavailable, "the mounts have just changed: try again"));
                }
                let change = match principal.restricted_name() {
                    Some(owner) => AccessChange::SubmitJob(owner.to_owned(), *spec).into(),
                    None => JobChange::Submit(*spec).into(),
                };
                return self.leader.propose(Some(caller), change).await.map(JobAnswer::Logged);
            }
            JobOperation::Cancel(job) => return log(JobChange::Cancel(job)).await,
            JobOperation::Split(task, share) => return log(JobChange::Split(task, share)).await,
            JobOperation::Finish { task, tally, retry_reason } => {
                return log(JobChange::Finish(task, *tally, retry_reason)).await;
            }
            JobOperation::Claim(task, worker) => {
                log(JobChange::Claim(task, worker)).await?;
                let spec = self
                    .leader
                    .state(|state| state.jobs().claimed_task(task, caller.client).map(|task| task.spec.clone()))?;
                JobOutcome::Claimed(Box::new(spec))
            }
            JobOperation::Poll { worker, abilities } => {
                let offer = || self.with_board(|board, state, now_ms| board.offer(state, worker, &abilities, now_ms));
                JobOutcome::Offer(self.wait_until(WAIT_MAX, offer).await?.map(Box::new))
            }
            JobOperation::Progress(task, tally) => {
                JobOutcome::ShouldStop(self.record_progress(task, caller.client, *tally)?)
            }
            JobOperation::Get { job, wait_ms } => {
                let wait = Duration::from_millis(wait_ms.into()).min(WAIT_MAX);
                JobOutcome::Job(Box::new(self.wait_for_job(job, wait).await?))
            }
            JobOperation::List(before) => JobOutcome::Jobs(self.jobs_before(principal, before)),
            JobOperation::ListTtls(after) => {
                let after = after.as_deref().map(NamespacePath::parse).transpose()?;
                JobOutcome::Ttls(self.leader.rights(|rights| {
                    let shown = rights
                        .state
                        .ttls(after.as_ref())
                        .filter(|ttl| rights.is_visible_to(&principal.user, &ttl.path));
                    shown.take(PAGE_TTLS_MAX).collect()
                }))
            }
            JobOperation::SetTtl(..) | JobOperation::DeleteMoved(_) | JobOperation::DeleteExpired(_) => {
                unreachable!("the batch executes it with its paths locked")
            }
        };
        Ok(JobAnswer::Read(outcome))
    }

    /// Returns a job when it has ended, or as it is after `wait`.
    async fn wait_for_job(&self, id: JobId, wait: Duration) -> Result<JobInfo, Failure> {
        let has_ended =
            || self.leader.state(|state| state.jobs().get(id).is_none_or(|job| job.ended_ms.is_some())).then_some(());
        self.wait_until(wait, has_ended).await?;
        self.with_board(|board, state, _| Ok(board.info(state, state.jobs().find(id)?)))
    }

    /// Takes tasks away from attempts that have stopped reporting, and starts jobs for TTLs that have ended.
    pub(crate) async fn tend_jobs(&self) {
        let changes: Vec<JobChange> = self.with_board(|board, state, now_ms| {
            let silent = board.sweep(state, now_ms).into_iter().map(|(task, client)| JobChange::Release(task, client));
            silent.chain(state.entries().has_due_ttls(now_ms).then_some(JobChange::Expire)).collect()
        });
        for change in changes {
            let _same_mounts = self.mounts.changing.read().await;
            if let Err(failure) = self.leader.propose(None, change.into()).await {
                tracing::debug!(%failure, "a change of jobs was refused; it is repeated if it stays necessary");
            }
        }
    }

    /// Returns whether the attempt should stop.
    fn record_progress(&self, task: TaskId, client: ClientId, tally: Tally) -> Result<bool, Failure> {
        self.with_board(|board, state, now_ms| {
            state.jobs().claimed_task(task, client)?;
            board.record(client, tally, now_ms);
            Ok(state.jobs().find(task.job)?.is_stopping())
        })
    }

    fn jobs_before(&self, principal: &Principal, before: JobId) -> Vec<JobInfo> {
        self.with_board(|board, state, _| {
            let all = state.jobs().ended().chain(state.jobs().active());
            let mut jobs: Vec<_> =
                all.filter(|job| job.id < before && principal.can_manage(state.job_owner(job.id))).collect();
            jobs.sort_unstable_by_key(|job| job.id);
            let brief = |job| {
                let info = board.info(state, job);
                let cut = |text: &String| text[..text.floor_char_boundary(LISTED_WARNING_BYTES_MAX)].to_owned();
                let warnings = Vec::from_iter(info.tally.warnings.first().map(cut));
                let tally = Tally { errors: Vec::new(), warnings, log: String::new(), ..info.tally };
                JobInfo { tally, ..info }
            };
            jobs.into_iter().rev().take(PAGE_JOBS_MAX).map(brief).collect()
        })
    }

    pub(crate) fn with_board<T>(&self, work: impl FnOnce(&mut TaskBoard, &State, u64) -> T) -> T {
        let now_ms = self.leader.now_ms();
        self.leader.state(|state| work(&mut self.board.lock(), state, now_ms))
    }

    /// Calls `find` after each change of jobs, until it finds something, the time is over, or this master no longer
    /// leads.
    async fn wait_until<T>(&self, wait: Duration, find: impl Fn() -> Option<T>) -> Result<Option<T>, Failure> {
        let deadline = Instant::now() + wait;
        loop {
            let changed = self.leader.jobs_changed.notified();
            self.leader.check_read_lease()?;
            let found = find();
            if found.is_some() || Instant::now() >= deadline {
                return Ok(found);
            }
            let _ = tokio::time::timeout_at(deadline.min(Instant::now() + RECHECK_INTERVAL), changed).await;
        }
    }
}
