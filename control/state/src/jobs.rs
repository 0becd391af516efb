//! Jobs and their tasks.
//!
//! ```text
//!           Claim            Finish
//!  waiting ───────▶ running ───────▶ removed; its tally is added to the job's
//!     ▲                │ └─ Split: the rest of the walk becomes a new task, which waits
//!     └────────────────┘ Finish with a reason to retry, Release, or its worker is gone
//! ```
//! A task is a range of the walk over the job's paths, and only a running task makes another. So the state grows with
//! the number of workers, and not with the number of files. A job ends with its last task.
//!
//! The client of an attempt that was ended for it is *fenced*: its writes are aborted, and its commands are refused. A
//! worker that was only taken for dead therefore changes nothing after its successor has begun.

use crate::command::{Caller, Change, Effect, Reply};
use crate::files::{AbortReason, WrittenFile};
use crate::{State, Workers};
use citius_wire::{
    ClientId, Epoch, Failure, JobId, JobInfo, JobKind, JobSpec, JobState, NamespacePath, Share, Status, Tally, TaskId,
    TaskSpec, Ttl, TtlAction, WorkerId,
};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Limit for jobs that have not ended.
pub const JOBS_ACTIVE_MAX: usize = 1024;
/// Number of ended jobs that are remembered.
pub const JOBS_ENDED_MAX: usize = 256;
/// Limit for the paths and targets of one job, and for those of all active jobs.
const JOB_PATH_BYTES_MAX: usize = 3 << 20;
pub(crate) const ALL_PATH_BYTES_MAX: usize = 64 << 20;
/// A job fails when a task has failed this often, or has had this many attempts, including those of lost workers.
const FAILURES_MAX: usize = 3;
const ATTEMPTS_MAX: u32 = 10;
/// The pause before a task is repeated, for each of its failures.
const RETRY_PAUSE_MS: u64 = 500;
/// Number of fenced clients that are remembered.
const FENCED_MAX: usize = 4096;

/// A change of jobs or TTLs. It returns [`Reply::Done`] unless it says otherwise; see [`citius_wire::JobOperation`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum JobChange {
    /// Adds a job. Returns [`Reply::Job`].
    Submit(JobSpec),
    /// Cancels a job.
    Cancel(JobId),
    /// Gives a waiting task to the caller, which runs on this worker.
    Claim(TaskId, WorkerId),
    /// Limits the caller's task to a share.
    Split(TaskId, Share),
    /// Ends the caller's attempt, with its results and perhaps a reason to repeat the task.
    Finish(TaskId, Tally, Option<String>),
    /// Takes a task away from a client that has stopped reporting.
    Release(TaskId, ClientId),
    /// Sets or removes the TTL of a path.
    SetTtl(String, Option<Ttl>),
    /// Submits jobs for TTLs that have ended.
    Expire,
}

impl From<JobChange> for Change {
    fn from(change: JobChange) -> Self {
        Self::Job(Box::new(change))
    }
}

/// A job.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Job {
    /// Its number.
    pub id: JobId,
    /// Its description. An ended job keeps only its first paths.
    pub spec: JobSpec,
    /// The tasks that wait or run, oldest first.
    pub tasks: Vec<Task>,
    /// The results of the other tasks.
    pub tally: Tally,
    /// When it ended.
    pub ended_ms: Option<u64>,
    submitted_ms: u64,
    path_count: u64,
    pub(crate) path_bytes: u64,
    task_count: u32,
    found_files: u64,
    found_bytes: u64,
    retries: u32,
    retry_reason: Option<String>,
    is_cancelled: bool,
    /// Whether a task has used up its attempts.
    is_given_up: bool,
}

/// A task that waits or runs.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Task {
    /// Its id.
    pub id: TaskId,
    /// The starting point of each attempt.
    pub spec: TaskSpec,
    /// The attempt that is running.
    pub attempt: Option<TaskAttempt>,
    /// It is not offered to workers before this time.
    pub due_ms: u64,
    /// Why earlier attempts have failed.
    failures: Vec<String>,
}

/// An attempt at a task.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct TaskAttempt {
    /// The client that makes it, and does nothing else.
    pub client: ClientId,
    /// The worker that runs this client.
    pub worker: WorkerId,
    /// The epoch of the ring when it began.
    epoch: Epoch,
}

/// Counts since the cluster was created.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JobTotals {
    /// Submitted jobs, which is also the number of the newest.
    pub submitted: u64,
    /// Failed jobs.
    pub failed: u64,
    /// Cancelled jobs.
    pub cancelled: u64,
    /// Attempts that failed or were lost.
    pub broken_attempts: u64,
}

/// The jobs. A job is copied when it is changed while a snapshot has it too.
#[derive(Clone, Default)]
pub struct Jobs {
    active: BTreeMap<JobId, Arc<Job>>,
    ended: BTreeMap<JobId, Arc<Job>>,
    /// Each with the count of broken attempts at that time, which orders them by age.
    fenced: BTreeMap<ClientId, u64>,
    totals: JobTotals,
}

/// An item of a snapshot.
#[derive(Archive, Serialize, Deserialize)]
pub(crate) enum JobRecord {
    Totals(JobTotals),
    Job(Box<Job>),
    Fenced(ClientId, u64),
}

impl Job {
    /// How far it is.
    pub fn state(&self) -> JobState {
        match self.ended_ms {
            Some(_) if self.is_cancelled => JobState::Cancelled,
            Some(_) if self.tally.failed > 0 => JobState::Failed,
            Some(_) => JobState::Succeeded,
            None if self.is_cancelled => JobState::Cancelling,
            None if self.attempts().next().is_some() => JobState::Running,
            None => JobState::Waiting,
        }
    }

    /// Whether it only waits for its running tasks to stop.
    pub fn is_stopping(&self) -> bool {
        self.is_cancelled || self.is_given_up
    }

    /// The attempts that are running.
    pub fn attempts(&self) -> impl Iterator<Item = (TaskId, TaskAttempt)> {
        self.tasks.iter().filter_map(|task| Some((task.id, task.attempt?)))
    }

    /// The job for users, as far as the log knows it.
    pub fn info(&self) -> JobInfo {
        let first = |paths: &[String]| paths.iter().take(JobInfo::PATHS_MAX).cloned().collect();
        let mut workers: Vec<_> = self.attempts().map(|(_, attempt)| attempt.worker).collect();
        workers.sort_unstable();
        workers.dedup();
        JobInfo {
            id: self.id,
            kind: self.spec.kind,
            state: self.state(),
            paths: first(&self.spec.paths),
            targets: first(&self.spec.targets),
            path_count: self.path_count,
            submitted_ms: self.submitted_ms,
            ended_ms: self.ended_ms,
            found_files: self.found_files,
            found_bytes: self.found_bytes,
            is_listed: !self.is_stopping()
                && self.tasks.iter().all(|task| task.spec.share.is_some() || task.spec.is_final(&self.spec)),
            tally: self.tally.clone(),
            task_count: self.task_count,
            retries: self.retries,
            retry_reason: self.retry_reason.clone(),
            workers,
            lacks_worker: false,
        }
    }

    fn add_task(&mut self, spec: TaskSpec) {
        let id = TaskId { job: self.id, number: self.task_count };
        self.tasks.push(Task { id, spec, attempt: None, due_ms: 0, failures: Vec::new() });
        self.task_count += 1;
    }

    fn task_mut(&mut self, id: TaskId) -> &mut Task {
        self.tasks.iter_mut().find(|task| task.id == id).expect("the task was looked up before")
    }

    fn split(&mut self, id: TaskId, share: &Share) {
        let task = &mut self.task_mut(id).spec;
        if task.share.is_some() {
            return;
        }
        task.share = Some(share.clone());
        self.found_files = self.found_files.saturating_add(share.files);
        self.found_bytes = self.found_bytes.saturating_add(share.bytes);
        if share.until.is_some() {
            self.add_task(TaskSpec { after: share.until.clone(), ..TaskSpec::default() });
        }
    }

    fn end_task(&mut self, id: TaskId, mut tally: Tally) {
        // An earlier failure may say more than the last, such as that a file was perhaps published.
        if let Some(Failure { message, .. }) = tally.errors.first_mut() {
            for earlier in &self.task_mut(id).failures {
                if !message.contains(earlier) {
                    *message = format!("{message}; in an earlier attempt: {earlier}");
                }
            }
        }
        let was_cleanup = self.task_mut(id).spec.is_cleanup;
        self.tasks.retain(|task| task.id != id);
        self.tally.add(&tally);
        if self.tasks.is_empty() && self.spec.kind == JobKind::Move && !was_cleanup && self.tally.failed == 0 {
            self.add_task(TaskSpec { is_cleanup: true, ..TaskSpec::default() });
        }
    }

    /// Lets a task wait for another attempt, or gives the job up. `tally` is `None` if the attempt was lost.
    fn retry(&mut self, id: TaskId, tally: Option<&Tally>, reason: &str, now_ms: u64) {
        let reason = &reason[..reason.floor_char_boundary(Tally::MESSAGE_BYTES_MAX)];
        let is_stopping = self.is_stopping();
        let task = self.task_mut(id);
        task.attempt = None;
        task.spec.retries += 1;
        task.failures.extend(tally.map(|_| reason.to_owned()));
        task.due_ms = now_ms + task.failures.len() as u64 * RETRY_PAUSE_MS;
        let attempts = task.spec.retries;
        if task.failures.len() < FAILURES_MAX && attempts < ATTEMPTS_MAX && !is_stopping {
            self.retries += 1;
            self.retry_reason = Some(reason.to_owned());
            return;
        }
        let mut tally = tally.cloned().unwrap_or_default();
        if !is_stopping {
            self.is_given_up = true;
            tally.is_cut_short |= self.tasks.len() > 1;
            if tally.failed == 0 {
                let text =
                    format!("gave up after {attempts} attempts: {reason}; check the workers with `citius cluster`");
                tally.fail(Failure::new(Status::Unavailable, text));
            }
        }
        self.end_task(id, tally);
    }
}

impl Jobs {
    /// A job that is active, or has ended recently.
    pub fn get(&self, id: JobId) -> Option<&Job> {
        self.active.get(&id).or_else(|| self.ended.get(&id)).map(Arc::as_ref)
    }

    /// As [`Self::get`].
    ///
    /// # Errors
    /// `NotFound`.
    pub fn find(&self, id: JobId) -> Result<&Job, Failure> {
        self.get(id).ok_or_else(|| {
            let text = format!(
                "there is no job {id}: `citius job ls` lists the active jobs and the last {JOBS_ENDED_MAX} others"
            );
            Failure::new(Status::NotFound, text)
        })
    }

    /// The jobs that have not ended, oldest first.
    pub fn active(&self) -> impl Iterator<Item = &Job> {
        self.active.values().map(Arc::as_ref)
    }

    /// The jobs that have ended recently, oldest first.
    pub fn ended(&self) -> impl Iterator<Item = &Job> {
        self.ended.values().map(Arc::as_ref)
    }

    /// An active job that would reach other files if a mount were added or removed at this path. One that deletes for
    /// TTLs would not, because each delete looks its TTL up by mount.
    pub fn across(&self, mount_point: &NamespacePath) -> Option<&Job> {
        let overlaps = |path: &String| {
            NamespacePath::parse(path).is_ok_and(|path| path.is_under(mount_point) || mount_point.is_under(&path))
        };
        let mut jobs = self.active().filter(|job| job.spec.kind != JobKind::Expire(TtlAction::Delete));
        jobs.find(|job| job.spec.paths.iter().chain(&job.spec.targets).any(overlaps))
    }

    /// Counts of jobs since the cluster was created.
    pub fn totals(&self) -> JobTotals {
        self.totals
    }

    /// A task that this client is running.
    ///
    /// # Errors
    /// `Aborted` if it is not.
    pub fn claimed_task(&self, id: TaskId, client: ClientId) -> Result<&Task, Failure> {
        let is_its = |task: &&Task| task.attempt.is_some_and(|attempt| attempt.client == client);
        self.task(id).filter(is_its).ok_or_else(taken_away)
    }

    pub(crate) fn restore(&mut self, record: JobRecord) {
        match record {
            JobRecord::Totals(totals) => self.totals = totals,
            JobRecord::Job(job) if job.ended_ms.is_some() => drop(self.ended.insert(job.id, job.into())),
            JobRecord::Job(job) => drop(self.active.insert(job.id, job.into())),
            JobRecord::Fenced(client, since) => drop(self.fenced.insert(client, since)),
        }
    }

    fn claim(&mut self, workers: &Workers, id: TaskId, client: ClientId, worker: WorkerId) -> Result<(), Failure> {
        if self.task(id).is_none_or(|task| task.attempt.is_some()) || !workers.is_in_ring(worker) {
            return Err(taken_away());
        }
        let epoch = workers.ring().epoch;
        self.job_mut(id.job).task_mut(id).attempt = Some(TaskAttempt { client, worker, epoch });
        Ok(())
    }

    fn submit(&mut self, mut spec: JobSpec, day_ms: u64) -> Result<JobId, Failure> {
        let path_bytes = normalize(&mut spec)?;
        let bytes_used: u64 = self.active().map(|job| job.path_bytes).sum();
        if self.active.len() >= JOBS_ACTIVE_MAX || bytes_used + path_bytes > ALL_PATH_BYTES_MAX as u64 {
            let text = "too many jobs are active: wait for some, or cancel them; `citius job ls` lists them";
            return Err(Failure::new(Status::Busy, text));
        }
        self.totals.submitted += 1;
        let id = JobId(self.totals.submitted);
        let mut job = Job {
            id,
            path_count: spec.paths.len() as u64,
            path_bytes,
            spec,
            tasks: Vec::new(),
            tally: Tally::default(),
            submitted_ms: day_ms,
            ended_ms: None,
            task_count: 0,
            found_files: 0,
            found_bytes: 0,
            retries: 0,
            retry_reason: None,
            is_cancelled: false,
            is_given_up: false,
        };
        job.add_task(TaskSpec::default());
        self.active.insert(id, Arc::new(job));
        Ok(id)
    }

    /// Counts a job that has ended, and keeps it in place of the oldest.
    fn remember(&mut self, mut job: Job) {
        self.totals.failed += u64::from(job.state() == JobState::Failed);
        self.totals.cancelled += u64::from(job.state() == JobState::Cancelled);
        let JobInfo { paths, targets, .. } = job.info();
        (job.spec.paths, job.spec.targets) = (paths, targets);
        if self.ended.len() >= JOBS_ENDED_MAX
            && let Some(oldest) = self.ended().min_by_key(|job| job.ended_ms).map(|job| job.id)
        {
            self.ended.remove(&oldest);
        }
        self.ended.insert(job.id, Arc::new(job));
    }

    /// Refuses the commands of a fenced client.
    pub(crate) fn check_caller(&self, caller: Option<Caller>) -> Result<(), Failure> {
        if caller.is_some_and(|caller| self.fenced.contains_key(&caller.client)) { Err(taken_away()) } else { Ok(()) }
    }

    /// Numbers further jobs from after `last`.
    pub(crate) fn skip_to(&mut self, last: JobId) {
        self.totals.submitted = last.0;
    }

    fn job_mut(&mut self, id: JobId) -> &mut Job {
        Arc::make_mut(self.active.get_mut(&id).expect("the job was looked up before"))
    }

    fn task(&self, id: TaskId) -> Option<&Task> {
        self.active.get(&id.job)?.tasks.iter().find(|task| task.id == id)
    }

    fn fence(&mut self, client: ClientId) {
        self.totals.broken_attempts += 1;
        let count = self.totals.broken_attempts;
        self.fenced.insert(client, count);
        self.fenced.retain(|_, since| count - *since < FENCED_MAX as u64);
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = JobRecord> {
        let totals = (self.totals != JobTotals::default()).then_some(JobRecord::Totals(self.totals));
        let jobs = self.ended.values().chain(self.active.values()).map(|job| JobRecord::Job(Box::new(Job::clone(job))));
        let fenced = self.fenced.iter().map(|(client, since)| JobRecord::Fenced(*client, *since));
        totals.into_iter().chain(jobs).chain(fenced)
    }

    pub(crate) fn validate(&self) {
        assert!(self.active.len() <= JOBS_ACTIVE_MAX && self.ended.len() <= JOBS_ENDED_MAX);
        assert!(self.fenced.len() <= FENCED_MAX);
        assert!(self.active.keys().chain(self.ended.keys()).all(|id| id.0 <= self.totals.submitted));
        assert!(self.ended.values().all(|job| job.tasks.is_empty() && job.ended_ms.is_some()));
        for job in self.active.values() {
            assert!(!job.tasks.is_empty() && job.ended_ms.is_none(), "a job ends with its last task");
            assert!(job.tasks.iter().filter(|task| task.spec.share.is_none()).count() <= 1, "one task has the rest");
            assert!(!job.is_stopping() || job.attempts().count() == job.tasks.len(), "a stopping job starts no task");
        }
    }
}

impl JobRecord {
    /// About the size of its texts.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Job(job) => {
                let messages = job.tally.errors.len() + job.tally.warnings.len() + job.tasks.len();
                job.path_bytes as usize + job.tally.log.len() + messages * Tally::MESSAGE_BYTES_MAX
            }
            Self::Totals(_) | Self::Fenced(..) => 0,
        }
    }
}

impl State {
    pub(crate) fn change_jobs(
        &mut self,
        change: &JobChange,
        caller: Option<Caller>,
        now_ms: u64,
    ) -> Result<Reply, Failure> {
        let client = || caller.map(|caller| caller.client).ok_or_else(taken_away);
        match change {
            JobChange::Submit(spec) => return self.submit_job(spec.clone(), now_ms).map(Reply::Job),
            JobChange::Cancel(job) => self.cancel_job(*job, now_ms)?,
            JobChange::Claim(task, worker) => self.jobs.claim(&self.workers, *task, client()?, *worker)?,
            JobChange::Split(task, share) => {
                self.jobs.claimed_task(*task, client()?)?;
                self.jobs.job_mut(task.job).split(*task, share);
                self.settle_job(task.job, now_ms);
            }
            JobChange::Finish(task, tally, retry_reason) => {
                let attempt = self.jobs.claimed_task(*task, client()?)?.attempt.expect("a claimed task has an attempt");
                // Writes are aborted when the worker that has their blocks leaves the ring.
                let aborted = tally.errors.iter().find(|error| error.status == Status::Aborted);
                let aborted =
                    aborted.filter(|_| attempt.epoch != self.workers.ring().epoch).map(|error| &error.message);
                if let Some(reason) = retry_reason.as_ref().or(aborted) {
                    self.break_attempt(*task, Some(tally), reason, now_ms);
                } else {
                    self.jobs.job_mut(task.job).end_task(*task, tally.clone());
                    self.settle_job(task.job, now_ms);
                }
            }
            JobChange::Release(task, client) => {
                self.jobs.claimed_task(*task, *client)?;
                self.break_attempt(*task, None, "a worker has stopped reporting on its task", now_ms);
            }
            JobChange::SetTtl(path, ttl) => self.set_ttl(path, *ttl, now_ms)?,
            JobChange::Expire => self.expire_ttls(now_ms),
        }
        Ok(Reply::Done)
    }

    pub(crate) fn submit_job(&mut self, spec: JobSpec, now_ms: u64) -> Result<JobId, Failure> {
        self.jobs.submit(spec, self.time_of_day_ms(now_ms)).inspect(|_| self.effects.push(Effect::Jobs))
    }

    /// Does nothing to a job that has ended.
    pub(crate) fn cancel_job(&mut self, id: JobId, now_ms: u64) -> Result<(), Failure> {
        if self.jobs.find(id)?.ended_ms.is_none() {
            self.jobs.job_mut(id).is_cancelled = true;
            self.settle_job(id, now_ms);
        }
        Ok(())
    }

    /// Takes all tasks away from a worker that has left the ring, or was restarted.
    pub(crate) fn release_tasks_of(&mut self, worker: WorkerId, now_ms: u64) {
        let attempts = self.jobs.active().flat_map(Job::attempts).filter(|(_, attempt)| attempt.worker == worker);
        for (task, _) in attempts.collect::<Vec<_>>() {
            self.break_attempt(task, None, &format!("worker {worker} was stopped or lost"), now_ms);
        }
    }

    /// Ends a running attempt that has failed or is lost, and fences its client.
    fn break_attempt(&mut self, id: TaskId, tally: Option<&Tally>, reason: &str, now_ms: u64) {
        let client = self.jobs.task(id).and_then(|task| task.attempt).expect("the task is running").client;
        self.jobs.fence(client);
        let is_its = |file: &WrittenFile| self.tree().write_of(*file).is_some_and(|write| write.client == client);
        self.abort_writes(self.files.leased().filter(is_its).collect(), AbortReason::LeaseExpired);
        self.jobs.job_mut(id.job).retry(id, tally, reason, now_ms);
        self.settle_job(id.job, now_ms);
    }

    /// After a change of an active job: drops the tasks that must not start, and ends the job if none is left.
    fn settle_job(&mut self, id: JobId, now_ms: u64) {
        self.effects.push(Effect::Jobs);
        let job = self.jobs.job_mut(id);
        if job.is_stopping() {
            job.tasks.retain(|task| task.attempt.is_some());
        }
        if job.tasks.is_empty() {
            self.job_ended(id, now_ms);
            self.lineage_job_ended(id, now_ms);
        }
    }

    fn job_ended(&mut self, id: JobId, now_ms: u64) {
        let mut job = Arc::unwrap_or_clone(self.jobs.active.remove(&id).expect("the job was active"));
        job.ended_ms = Some(self.time_of_day_ms(now_ms));
        // The tasks have reached only the files that a listing shows, and only the workers that run.
        if matches!(job.spec.kind, JobKind::Free | JobKind::Expire(citius_wire::TtlAction::Free)) && !job.is_cancelled {
            job.spec
                .paths
                .iter()
                .flat_map(|path| NamespacePath::parse(path))
                .for_each(|top| self.erase_freed(&top, now_ms));
        }
        self.update_ttls_after(&mut job, now_ms);
        self.jobs.remember(job);
    }
}

/// Checks a job and normalizes its paths. Returns the memory that they take.
fn normalize(spec: &mut JobSpec) -> Result<u64, Failure> {
    let has_targets = matches!(spec.kind, JobKind::Copy | JobKind::Move);
    if spec.paths.is_empty() || spec.targets.len() != if has_targets { spec.paths.len() } else { 0 } {
        return Err(Failure::invalid(
            "a job needs paths; a copy or a move also needs a target for each, and other jobs take none",
        ));
    }
    let mut bytes = spec.ability.as_ref().map_or(0, String::len);
    for path in spec.paths.iter_mut().chain(&mut spec.targets) {
        *path = NamespacePath::parse(path)?.into_string();
        bytes += path.len() + size_of::<u64>();
    }
    if bytes > JOB_PATH_BYTES_MAX {
        return Err(Failure::invalid("the job has too many paths: name their directories, or submit several jobs"));
    }
    Ok(bytes as u64)
}

fn taken_away() -> Failure {
    Failure::new(Status::Aborted, "the task has ended, or belongs to another attempt")
}
