//! Jobs and their tasks.

use super::State;
use super::command::{Caller, Change, Reply};
use super::entries::{EntryLoader, Field, TtlEntry};
use super::files::{AbortReason, WrittenFile};
use citius_wire::{
    ClientId, Epoch, Failure, FileKey, JobId, JobInfo, JobKind, JobSpec, JobState, MountId, NamespacePath, Share,
    Status, Tally, TaskId, TaskSpec, Ttl, WorkerId,
};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) const JOBS_ACTIVE_MAX: usize = 1024;
pub(crate) const JOBS_ENDED_MAX: usize = 256;
const JOB_PATH_BYTES_MAX: usize = 3 << 20;
pub(super) const ALL_PATH_BYTES_MAX: usize = 64 << 20;
const FAILURES_MAX: usize = 3;
const ATTEMPTS_MAX: u32 = 10;
const RETRY_PAUSE_MS: u64 = 500;
const FENCED_MAX: usize = 4096;

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) enum JobChange {
    Submit(JobSpec),
    Cancel(JobId),
    Claim(TaskId, WorkerId),
    Split(TaskId, Share),
    Finish(TaskId, Tally, Option<String>),
    Release(TaskId, ClientId),
    SetTtl(String, Option<Ttl>),
    Expire,
}

impl From<JobChange> for Change {
    fn from(change: JobChange) -> Self {
        Self::Job(Box::new(change))
    }
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) struct Job {
    pub(crate) id: JobId,
    pub(crate) spec: JobSpec,
    pub(crate) tasks: Vec<Task>,
    pub(crate) tally: Tally,
    pub(crate) ended_ms: Option<u64>,
    submitted_ms: u64,
    path_count: u64,
    pub(super) path_bytes: u64,
    task_count: u32,
    found_files: u64,
    found_bytes: u64,
    retries: u32,
    retry_reason: Option<String>,
    is_cancelled: bool,
    is_given_up: bool,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) struct Task {
    pub(crate) id: TaskId,
    pub(crate) spec: TaskSpec,
    pub(crate) attempt: Option<TaskAttempt>,
    pub(crate) due_ms: u64,
    failures: Vec<String>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TaskAttempt {
    pub(crate) client: ClientId,
    pub(crate) worker: WorkerId,
    epoch: Epoch,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct JobTotals {
    pub(crate) submitted: u64,
    pub(crate) failed: u64,
    pub(crate) cancelled: u64,
    pub(crate) broken_attempts: u64,
}

#[derive(Clone, Default)]
pub(super) struct Jobs {
    active: BTreeMap<JobId, Arc<Job>>,
    ended: BTreeMap<JobId, Arc<Job>>,
    fenced: BTreeMap<ClientId, u64>,
    totals: JobTotals,
}

#[derive(Archive, Serialize, Deserialize)]
pub(super) enum JobRecord {
    Totals(JobTotals),
    Job(Box<Job>),
    Fenced(ClientId, u64),
    Ttl(MountId, String, TtlEntry),
}

impl Job {
    pub(crate) fn state(&self) -> JobState {
        match self.ended_ms {
            Some(_) if self.is_cancelled => JobState::Cancelled,
            Some(_) if self.tally.failed > 0 => JobState::Failed,
            Some(_) => JobState::Succeeded,
            None if self.is_cancelled => JobState::Cancelling,
            None if self.attempts().next().is_some() => JobState::Running,
            None => JobState::Waiting,
        }
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_cancelled || self.is_given_up
    }

    pub(crate) fn attempts(&self) -> impl Iterator<Item = (TaskId, TaskAttempt)> {
        self.tasks.iter().filter_map(|task| Some((task.id, task.attempt?)))
    }

    pub(crate) fn info(&self) -> JobInfo {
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
                && self.tasks.iter().all(|task| task.spec.share.is_some() || task.spec.is_cleanup),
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
    pub(super) fn check_caller(&self, caller: Option<Caller>) -> Result<(), Failure> {
        if caller.is_some_and(|caller| self.fenced.contains_key(&caller.client)) { Err(taken_away()) } else { Ok(()) }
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

    pub(super) fn records(&self) -> impl Iterator<Item = JobRecord> {
        let totals = (self.totals != JobTotals::default()).then_some(JobRecord::Totals(self.totals));
        let jobs = self.ended.values().chain(self.active.values()).map(|job| JobRecord::Job(Box::new(Job::clone(job))));
        let fenced = self.fenced.iter().map(|(client, since)| JobRecord::Fenced(*client, *since));
        totals.into_iter().chain(jobs).chain(fenced)
    }
}

impl State {
    pub(crate) fn job(&self, id: JobId) -> Option<&Job> {
        self.jobs.active.get(&id).or_else(|| self.jobs.ended.get(&id)).map(Arc::as_ref)
    }

    pub(crate) fn find_job(&self, id: JobId) -> Result<&Job, Failure> {
        self.job(id).ok_or_else(|| {
            let text = format!(
                "there is no job {id}: `citius job ls` lists the active jobs and the last {JOBS_ENDED_MAX} others"
            );
            Failure::new(Status::NotFound, text)
        })
    }

    pub(crate) fn active_jobs(&self) -> impl Iterator<Item = &Job> {
        self.jobs.active.values().map(Arc::as_ref)
    }

    pub(crate) fn ended_jobs(&self) -> impl Iterator<Item = &Job> {
        self.jobs.ended.values().map(Arc::as_ref)
    }

    pub(crate) fn claimed_task(&self, id: TaskId, client: ClientId) -> Result<&Task, Failure> {
        let is_its = |task: &&Task| task.attempt.is_some_and(|attempt| attempt.client == client);
        self.jobs.task(id).filter(is_its).ok_or_else(taken_away)
    }

    pub(crate) fn is_in_ring(&self, worker: WorkerId) -> bool {
        self.ring().members.iter().any(|member| member.worker == worker)
    }

    pub(super) fn change_jobs(
        &mut self,
        change: &JobChange,
        caller: Option<Caller>,
        now_ms: u64,
    ) -> Result<Reply, Failure> {
        let client = || caller.map(|caller| caller.client).ok_or_else(taken_away);
        match change {
            JobChange::Submit(spec) => return self.submit_job(spec.clone(), now_ms).map(Reply::Job),
            JobChange::Cancel(job) => self.cancel_job(*job, now_ms)?,
            JobChange::Claim(task, worker) => self.claim_task(*task, client()?, *worker)?,
            JobChange::Split(task, share) => {
                self.claimed_task(*task, client()?)?;
                self.jobs.job_mut(task.job).split(*task, share);
                self.settle_job(task.job, now_ms);
            }
            JobChange::Finish(task, tally, retry_reason) => {
                let attempt = self.claimed_task(*task, client()?)?.attempt.expect("a claimed task has an attempt");
                // Writes are aborted when the worker that has their blocks leaves the ring.
                let aborted = tally.errors.iter().find(|error| error.status == Status::Aborted);
                let aborted = aborted.filter(|_| attempt.epoch != self.ring().epoch).map(|error| &error.message);
                if let Some(reason) = retry_reason.as_ref().or(aborted) {
                    self.break_attempt(*task, Some(tally), reason, now_ms);
                } else {
                    self.jobs.job_mut(task.job).end_task(*task, tally.clone());
                    self.settle_job(task.job, now_ms);
                }
            }
            JobChange::Release(task, client) => {
                self.claimed_task(*task, *client)?;
                self.break_attempt(*task, None, "a worker has stopped reporting on its task", now_ms);
            }
            JobChange::SetTtl(path, ttl) => self.set_ttl(path, *ttl, now_ms)?,
            JobChange::Expire => self.expire_ttls(now_ms),
        }
        Ok(Reply::Done)
    }

    pub(super) fn submit_job(&mut self, mut spec: JobSpec, now_ms: u64) -> Result<JobId, Failure> {
        let path_bytes = normalize(&mut spec)?;
        let bytes_used: u64 = self.active_jobs().map(|job| job.path_bytes).sum();
        if self.jobs.active.len() >= JOBS_ACTIVE_MAX || bytes_used + path_bytes > ALL_PATH_BYTES_MAX as u64 {
            let text = "too many jobs are active: wait for some, or cancel them; `citius job ls` lists them";
            return Err(Failure::new(Status::Busy, text));
        }
        self.jobs.totals.submitted += 1;
        let id = JobId(self.jobs.totals.submitted);
        let mut job = Job {
            id,
            path_count: spec.paths.len() as u64,
            path_bytes,
            spec,
            tasks: Vec::new(),
            tally: Tally::default(),
            submitted_ms: self.time_of_day_ms(now_ms),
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
        self.jobs.active.insert(id, Arc::new(job));
        Ok(id)
    }

    pub(super) fn cancel_job(&mut self, id: JobId, now_ms: u64) -> Result<(), Failure> {
        if self.find_job(id)?.ended_ms.is_none() {
            self.jobs.job_mut(id).is_cancelled = true;
            self.settle_job(id, now_ms);
        }
        Ok(())
    }

    pub(super) fn release_tasks_of(&mut self, worker: WorkerId, now_ms: u64) {
        let attempts = self.active_jobs().flat_map(Job::attempts).filter(|(_, attempt)| attempt.worker == worker);
        for (task, _) in attempts.collect::<Vec<_>>() {
            self.break_attempt(task, None, &format!("worker {worker} was stopped or lost"), now_ms);
        }
    }

    pub(super) fn restore_job_record(&mut self, record: JobRecord, entries: &mut EntryLoader) {
        match record {
            JobRecord::Totals(totals) => self.jobs.totals = totals,
            JobRecord::Job(job) if job.ended_ms.is_some() => drop(self.jobs.ended.insert(job.id, job.into())),
            JobRecord::Job(job) => drop(self.jobs.active.insert(job.id, job.into())),
            JobRecord::Fenced(client, since) => drop(self.jobs.fenced.insert(client, since)),
            JobRecord::Ttl(mount, path, entry) => entries.load_field(mount, &path, Field::Ttl(entry.into())),
        }
    }

    fn claim_task(&mut self, id: TaskId, client: ClientId, worker: WorkerId) -> Result<(), Failure> {
        if self.jobs.task(id).is_none_or(|task| task.attempt.is_some()) || !self.is_in_ring(worker) {
            return Err(taken_away());
        }
        let epoch = self.ring().epoch;
        self.jobs.job_mut(id.job).task_mut(id).attempt = Some(TaskAttempt { client, worker, epoch });
        Ok(())
    }

    fn break_attempt(&mut self, id: TaskId, tally: Option<&Tally>, reason: &str, now_ms: u64) {
        let client = self.jobs.task(id).and_then(|task| task.attempt).expect("the task is running").client;
        self.jobs.fence(client);
        let is_its = |file: &WrittenFile| self.write_of(*file).is_some_and(|write| write.client == client);
        let writes: Vec<FileKey> = self.files.leased().filter(is_its).map(|file| file.key).collect();
        for key in writes {
            let slot = self.files.find(key).expect("it was just found");
            self.abort_write(slot, AbortReason::LeaseExpired);
        }
        self.jobs.job_mut(id.job).retry(id, tally, reason, now_ms);
        self.settle_job(id.job, now_ms);
    }

    fn settle_job(&mut self, id: JobId, now_ms: u64) {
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
        self.update_ttls_after(&mut job, now_ms);
        self.jobs.totals.failed += u64::from(job.state() == JobState::Failed);
        self.jobs.totals.cancelled += u64::from(job.state() == JobState::Cancelled);
        let JobInfo { paths, targets, .. } = job.info();
        (job.spec.paths, job.spec.targets) = (paths, targets);
        if self.jobs.ended.len() >= JOBS_ENDED_MAX
            && let Some(oldest) = self.ended_jobs().min_by_key(|job| job.ended_ms).map(|job| job.id)
        {
            self.jobs.ended.remove(&oldest);
        }
        self.jobs.ended.insert(id, Arc::new(job));
    }
}

fn normalize(spec: &mut JobSpec) -> Result<u64, Failure> {
    let has_targets = matches!(spec.kind, JobKind::Copy | JobKind::Move);
    if spec.paths.is_empty() || spec.targets.len() != if has_targets { spec.paths.len() } else { 0 } {
        return Err(invalid(
            "a job needs paths; a copy or a move also needs a target for each, and other jobs take none",
        ));
    }
    let mut bytes = spec.ability.as_ref().map_or(0, String::len);
    for path in spec.paths.iter_mut().chain(&mut spec.targets) {
        *path = NamespacePath::parse(path)?.into_string();
        bytes += path.len() + size_of::<u64>();
    }
    if bytes > JOB_PATH_BYTES_MAX {
        return Err(invalid("the job has too many paths: name their directories, or submit several jobs"));
    }
    Ok(bytes as u64)
}

fn invalid(text: impl Into<String>) -> Failure {
    Failure::new(Status::InvalidArgument, text)
}

fn taken_away() -> Failure {
    Failure::new(Status::Aborted, "the task has ended, or belongs to another attempt")
}
