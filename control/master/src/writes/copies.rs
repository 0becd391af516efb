//! Drains and removes workers, and replaces the copies of unpersisted files that are on dead or draining workers.
//!
//! ```text
//!  survey --> plan the copies --> assign them to workers as they report --> workers confirm --> log `Copied`
//! ```
//! A *survey* is one scan of the files that wait to be persisted. The replicated state decides which copies each file
//! needs. A draining worker may stop once a survey finds no file that depends on it.

use std::sync::Arc;
use std::time::Instant;

use citius_wire::{
    ClusterInfo, CopyJob, CopyOrders, CopyReport, Failure, FileKey, Holders, JournalUsage, Member, Outcome, Status,
    WorkerId, WorkerState, WorkerStatus, WorkersOperation, WorkersOutcome,
};
use hashbrown::HashMap;
use parking_lot::Mutex;

use super::Writes;
use super::copy_plan::{CopyPlan, Survey};
use crate::callers::Viewer;
use crate::flusher::uploads::source_of;
use crate::namespace::reading::unpersisted_origin;
use crate::state::{Change, State, WorkerChange, WorkerIncarnation};

/// How many unpersisted files a scan for missing replicas examines each time that it locks the state.
const SURVEY_STEP_FILES: usize = 256;
/// Limit for the files that a worker is told to copy in one reply.
const JOBS_MAX: usize = 256;

/// Tracks the copying of unpersisted files between workers. It is kept only in the leader's memory. Lock order: take
/// these mutexes before the lock of the replicated state.
#[derive(Default)]
pub(crate) struct Copying {
    plan: Mutex<CopyPlan>,
    last_survey: Mutex<Arc<Survey>>,
    /// When the last scan for missing replicas began. The mutex is held during a scan, so that concurrent requests
    /// share one.
    survey_began: tokio::sync::Mutex<Option<Instant>>,
    /// The last journal status of each worker that has blocks which are not yet synced to its on-disk journal.
    journals: Mutex<HashMap<WorkerId, (WorkerIncarnation, JournalUsage)>>,
}

impl Writes {
    /// Executes an administrative operation on workers. All of them are idempotent, so retries need not be
    /// deduplicated.
    pub(crate) async fn operate_workers(&self, operation: &WorkersOperation) -> Result<Outcome, Failure> {
        let outcome = match *operation {
            WorkersOperation::List => WorkersOutcome::List(self.worker_statuses(None).await),
            WorkersOperation::Drain { worker, incarnation } => {
                if self.leader.state(|state| state.workers().state_of(worker)) == Some(WorkerState::Live) {
                    self.leader
                        .propose(None, change(WorkerChange::Drain(WorkerIncarnation { worker, incarnation })))
                        .await?;
                }
                let status = self.worker_statuses(Some(worker)).await.pop();
                WorkersOutcome::Status(status.filter(|status| status.member.incarnation == incarnation).ok_or_else(
                    || {
                        let text = format!("worker {worker} was restarted or removed: see `citius workers ls`");
                        Failure::new(Status::Aborted, text)
                    },
                )?)
            }
            WorkersOperation::Remove { worker } => {
                self.leader.propose(None, change(WorkerChange::Remove(worker))).await?;
                tracing::info!(%worker, "a worker was removed");
                return Ok(Outcome::Done);
            }
            WorkersOperation::Locate { file, index } => {
                WorkersOutcome::Holders(self.leader.state(|state| locate(state, file, index))?)
            }
            WorkersOperation::PollSnapshot(_) => unreachable!("the cluster answers it"),
            WorkersOperation::Report(ref report) => WorkersOutcome::Orders(self.answer_copy_report(report).await),
        };
        Ok(Outcome::Workers(Box::new(outcome)))
    }

    async fn answer_copy_report(&self, report: &CopyReport) -> CopyOrders {
        let reporter = WorkerIncarnation { worker: report.worker, incarnation: report.incarnation };
        match report.journal.unsynced_bytes {
            0 => self.copying.journals.lock().remove(&report.worker),
            _ => self.copying.journals.lock().insert(report.worker, (reporter, report.journal.clone())),
        };
        let copied = {
            let mut plan = self.copying.plan.lock();
            let complete = report.ended.iter().filter(|ended| plan.record(reporter, ended));
            complete.map(|&(file, epoch, _)| change(WorkerChange::Copied { file, epoch })).collect()
        };
        // Errors are ignored, because the next scan for missing replicas finds the same files.
        self.leader.propose_own(copied).await;

        let is_draining =
            self.leader.state(|state| state.workers().state_of(report.worker)) == Some(WorkerState::Draining);
        let is_empty =
            |status: &WorkerStatus| status.state == WorkerState::Draining && status.holdings.files + status.writes == 0;
        let is_released = is_draining && self.worker_statuses(Some(report.worker)).await.iter().any(is_empty);
        let files = self.copying.plan.lock().next_files(reporter, if report.is_idle { JOBS_MAX } else { 0 });
        let now_ms = self.leader.now_ms();
        self.leader.state(|state| {
            let current = state.workers().ring().epoch;
            let job = |(file, epoch)| {
                let file = state.files().by_key(file).filter(|file| epoch == file.epoch || epoch == current)?;
                Some(CopyJob { source: source_of(state, file, now_ms)?, epoch })
            };
            CopyOrders { epoch: current, jobs: files.into_iter().filter_map(job).collect(), is_released }
        })
    }

    /// The status of one worker or of all.
    async fn worker_statuses(&self, only: Option<WorkerId>) -> Vec<WorkerStatus> {
        // Open writes are counted before the closed, unpersisted files are scanned. In the other order, a file that is
        // closed in between would be missed by both.
        let workers: Vec<(Member, WorkerState, u64)> = self.leader.state(|state| {
            let members = state.workers().iter().map(|worker| &worker.member);
            let describe = |member: &Member| {
                let worker_state = state.workers().state_of(member.worker)?;
                let writes = if worker_state == WorkerState::Draining { writes_on(state, member) } else { 0 };
                Some((member.clone(), worker_state, writes))
            };
            members.filter(|member| only.is_none_or(|only| only == member.worker)).filter_map(describe).collect()
        });
        let survey = self.survey().await;
        let mut journals = self.unsynced_journals();
        let status = |(member, state, writes): (Member, _, _)| WorkerStatus {
            journal: journals.remove(&member.worker).unwrap_or_default(),
            holdings: survey.holdings.get(&member.worker).cloned().unwrap_or_default(),
            member,
            state,
            writes,
        };
        workers.into_iter().map(status).collect()
    }

    /// Updates the plan for re-replicating unpersisted files, and the related warnings. The files are scanned only if
    /// some may need new copies, for example because one of their workers is dead or draining.
    pub(crate) async fn tend_copies(&self) {
        if self.leader.state(|state| state.backlog().files() > 0 && state.workers().has_degraded_ring()) {
            self.survey().await;
        } else {
            // The start time is cleared, so that no request mistakes this empty result for a real scan for missing
            // replicas.
            let mut began = self.copying.survey_began.lock().await;
            *began = None;
            self.install_survey(Survey::default());
        }
    }

    /// Scans the unpersisted files for missing replicas. Concurrent callers may share one scan, but each gets the
    /// result of a scan that began after its own call.
    async fn survey(&self) -> Arc<Survey> {
        let asked = Instant::now();
        let mut began = self.copying.survey_began.lock().await;
        if let Some(survey) = began.filter(|at| *at > asked).map(|_| Arc::clone(&self.copying.last_survey.lock())) {
            return survey;
        }
        let now = Instant::now();
        let mut survey = Survey::default();
        let mut cursor = None;
        while let Some(last) = self.survey_step(&mut survey, cursor) {
            cursor = Some(last);
            tokio::task::yield_now().await;
        }
        *began = Some(now);
        self.install_survey(survey)
    }

    /// Scans the next batch of unpersisted files, starting after the file id `after`, and adds them to `survey`.
    /// Returns the id of the last file scanned.
    fn survey_step(&self, survey: &mut Survey, after: Option<FileKey>) -> Option<FileKey> {
        let persists = self.flusher.plan.lock();
        let copies = self.copying.plan.lock();
        self.leader.state(|state| {
            let mut last = None;
            for key in state.backlog().keys_after(after).take(SURVEY_STEP_FILES) {
                let file = state.files().by_key(key).expect("the backlog holds files");
                survey.add(state, file, copies.failure(key), persists.failures_of(key).map(|failures| &failures.last));
                last = Some(key);
            }
            last
        })
    }

    fn install_survey(&self, mut survey: Survey) -> Arc<Survey> {
        self.copying.plan.lock().update(std::mem::take(&mut survey.targets));
        let survey = Arc::new(survey);
        *self.copying.last_survey.lock() = Arc::clone(&survey);
        survey
    }

    /// Returns the journal status of each running worker that has acknowledged blocks but not yet synced them to disk.
    pub(crate) fn unsynced_journals(&self) -> HashMap<WorkerId, JournalUsage> {
        let mut journals = self.copying.journals.lock();
        // The workers' journal reports are dropped once no file waits to be persisted, because workers stop updating
        // them then.
        self.leader.state(|state| {
            journals.retain(|_, (worker, _)| state.workers().is_live(*worker) && state.backlog().files() > 0)
        });
        journals.iter().map(|(worker, (_, usage))| (*worker, usage.clone())).collect()
    }

    /// Warnings about missing copies, failing journals and draining workers.
    pub(crate) fn copy_warnings(&self, viewer: Viewer<'_>) -> Vec<String> {
        let survey = Arc::clone(&self.copying.last_survey.lock());
        let mut warnings = Vec::new();
        if survey.one_copy_files > 0 {
            let advice = match self.copying.plan.lock().any_failure() {
                Some(failure) => format!(", and copying fails: {}", viewer.cause(&failure)),
                None => "; they get a second one if two workers run: see `citius workers ls`".to_owned(),
            };
            warnings.push(format!("{} of the pending files have only one copy{advice}", survey.one_copy_files));
        }
        if survey.unavailable_files > 0 {
            warnings.push(format!(
                "{} of the pending files are only on workers that are down; start those that `citius workers ls` shows, \
                 or give them up with `citius workers rm`",
                survey.unavailable_files
            ));
        }
        for (worker, JournalUsage { unsynced_bytes, failure }) in self.unsynced_journals() {
            warnings.extend(failure.map(|failure| {
                let failure = viewer.cause(&failure);
                format!("{unsynced_bytes} acknowledged bytes are in no journal of worker {worker}, retrying: {failure}")
            }));
        }
        self.leader.state(|state| {
            let ids = state.workers().iter().map(|worker| worker.member.worker);
            let draining = ids.filter(|id| state.workers().state_of(*id) == Some(WorkerState::Draining));
            warnings.extend(draining.map(|id| format!("{}worker {id} is draining", ClusterInfo::IN_PROGRESS)));
        });
        warnings
    }
}

fn change(change: WorkerChange) -> Change {
    Change::Workers(Box::new(change))
}

fn locate(state: &State, key: FileKey, index: u32) -> Result<Holders, Failure> {
    let Some(file) = state.files().by_key(key).filter(|file| file.is_complete()) else {
        return Err(Failure::new(Status::NotFound, format!("file {key} was persisted or deleted")));
    };
    let holders = |live| state.workers().holders_of(file, index).filter(move |worker| worker.live == live);
    Ok(Holders {
        origin: unpersisted_origin(file.write_type, file.epoch),
        running: holders(true).map(|worker| worker.member.clone()).collect(),
        down: holders(false).map(|worker| worker.member.worker).collect(),
    })
}

/// Counts the writes that depend on a worker: open files that may have blocks on it, and files that it is publishing to
/// an under-store.
fn writes_on(state: &State, member: &Member) -> u64 {
    let worker = WorkerIncarnation { worker: member.worker, incarnation: member.incarnation };
    let open = state
        .files()
        .being_written()
        .filter(|file| state.workers().ring_of(file.epoch).is_some_and(|ring| ring.members.contains(member)));
    let publishing =
        state.backlog().attempts().filter(|(_, attempt)| attempt.has_intent && attempt.publisher == Some(worker));
    (open.count() + publishing.count()) as u64
}
