//! Assigns the files of the backlog to workers, and handles their failures.

use std::sync::Arc;
use std::time::Duration;

use citius_wire::{
    Access, Claims, ExitCode, Failure, FileKey, Outcome, PersistJob, PersistOrders, PersistReport, Status, WorkerId,
};

use super::Flusher;
use super::status::explained;
use crate::namespace::batch_cache::BatchCache;
use crate::namespace::reading::{CAPABILITY_USER, unpersisted_origin};
use crate::state::{Change, State, WorkerIncarnation, WrittenFile};

/// The timeout of the long poll by which a worker learns that a client is waiting for a file to be persisted.
const AWAIT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a worker may read a file that it is told to upload or to copy.
const CAPABILITY_MS: u64 = 30 * 24 * 3_600_000;

impl Flusher {
    /// Handles a worker's report: ends its finished attempts to persist files, and assigns it new ones.
    pub(crate) async fn answer_persist_report(self: &Arc<Self>, report: &PersistReport) -> Result<Outcome, Failure> {
        self.end_attempts(report).await;
        let start = self.begin_attempts(reporter(report)).await?;
        let is_over = |id: &FileKey| self.leader.state(|state| state.backlog().attempt(*id).is_none());
        let cancel = report.running.iter().copied().filter(is_over).collect();
        Ok(Outcome::PersistOrders(Box::new(PersistOrders { start, cancel })))
    }

    /// Answers a worker's long poll. Returns when a client waits for a file that this worker should persist, or after
    /// `AWAIT_TIMEOUT`.
    pub(crate) async fn await_urgent_files(&self, worker: WorkerId) -> Outcome {
        drop(tokio::time::timeout(AWAIT_TIMEOUT, self.urgency_of(worker).notified()).await);
        Outcome::Done
    }

    /// Ends the persist attempts that a worker no longer reports as running. They have failed, or the worker never
    /// received them.
    async fn end_attempts(self: &Arc<Self>, report: &PersistReport) {
        let ended: Vec<(FileKey, FileKey)> = self.leader.state(|state| {
            let its = state.backlog().attempts().filter(|(_, attempt)| attempt.publisher == Some(reporter(report)));
            its.map(|(file, attempt)| (file, attempt.id)).filter(|(_, id)| !report.running.contains(id)).collect()
        });
        if ended.is_empty() {
            return;
        }
        let failure_of = |id| report.failed.iter().find(|(failed, _)| *failed == id).map(|(_, failure)| failure);
        let changes = ended.iter().map(|&(_, attempt)| {
            let is_lost = failure_of(attempt).is_some_and(|failure| failure.status.exit_code() == ExitCode::Integrity);
            Change::PersistFailed { attempt, is_lost }
        });
        // Errors are ignored, because the worker's next report leads to the same commands.
        self.leader.propose_own(changes.collect()).await;
        self.leader.recovery_needed.notify_one();
        for (file, failure) in ended.into_iter().filter_map(|(file, id)| Some((file, failure_of(id)?))) {
            let shown = self.leader.state(|state| explained(state, file, failure));
            tracing::warn!(%file, failure = %shown, "cannot persist a file yet; retrying");
            self.plan.lock().record_failure(file, failure.clone(), self.leader.now_ms());
            if self.fail_rename_awaiting(file, failure) || !is_obstructed(failure) && failure.status != Status::NotFound
            {
                continue;
            }
            let flusher = Arc::clone(self);
            let is_obstructed = is_obstructed(failure);
            self.leader.runtime.spawn(async move {
                let mended = if is_obstructed {
                    flusher.resolve_conflict(file).await
                } else {
                    flusher.restore_parent(file).await
                };
                if let Err(failure) = mended {
                    tracing::warn!(%file, %failure, "cannot make way for a file to persist; retrying");
                }
            });
        }
    }

    /// Ends the rename that waits for a failed upload, if there is one. Returns whether it is the rename of that very
    /// file. Its client then tries again, and that attempt meets whatever was in the way.
    fn fail_rename_awaiting(&self, file: FileKey, failure: &Failure) -> bool {
        let awaiting = self.leader.state(|state| {
            let file = state.files().by_key(file)?;
            Some((state.in_flight().rename_awaiting(file)?.clone(), state.in_flight().destination_of(file).0))
        });
        let Some((rename, destination)) = awaiting else { return false };
        if let Ok(mounted) = self.leader.stores.find(rename.mount) {
            self.resolver.view.record_refusal(&mounted, &destination);
        }
        let may_pass = is_obstructed(failure)
            || matches!(failure.status, Status::NotFound | Status::UnderStore | Status::TimedOut | Status::Aborted);
        let status = if may_pass { Status::Unavailable } else { failure.status };
        let text = format!("cannot store {destination}, so nothing was renamed: {failure}");
        self.intents.awaited_uploads.fail(rename.id, Failure::new(status, text));
        rename.moves_overlay_file
    }

    async fn begin_attempts(&self, publisher: WorkerIncarnation) -> Result<Vec<PersistJob>, Failure> {
        let now_ms = self.leader.now_ms();
        let files = {
            let excluded = self.mounts.excluded_from_persisting();
            let mut plan = self.plan.lock();
            self.leader.state(|state| {
                plan.next_files(state, publisher.worker, &excluded, self.leader.config.backlog_bytes_max, now_ms)
            })
        };
        let keys = BatchCache::new(files.len(), self.leader.key_prefix());
        let ids = files.iter().map(|_| keys.new_file_key()).collect::<Result<Vec<_>, _>>()?;
        let begin = |(&file, &attempt)| Change::PersistBegin { file, attempt, publisher };
        self.leader.propose_own(files.iter().zip(&ids).map(begin).collect()).await;
        let jobs: Vec<_> = self.leader.state(|state| ids.iter().filter_map(|id| job(state, *id, now_ms)).collect());
        let latest = |job: PersistJob| PersistJob {
            replaces: job.replaces.map(|token| self.intents.latest_token(job.source.mount, token)),
            ..job
        };
        Ok(jobs.into_iter().map(latest).collect())
    }
}

/// Whether a failure may mean that another program has put something at the path of a file, or above it.
pub(super) fn is_obstructed(failure: &Failure) -> bool {
    matches!(failure.status, Status::AlreadyExists | Status::Conflict | Status::IsADirectory | Status::NotADirectory)
}

fn reporter(report: &PersistReport) -> WorkerIncarnation {
    WorkerIncarnation { worker: report.worker, incarnation: report.incarnation }
}

/// Builds the job that tells a worker to persist a file. Returns `None` if this persist attempt was refused or is
/// already cancelled.
fn job(state: &State, attempt: FileKey, now_ms: u64) -> Option<PersistJob> {
    let file = state.files().by_key(state.backlog().attempt(attempt)?.0)?;
    // The file may have been renamed to `_SUCCESS` since it was chosen, and must then wait for the earlier files of its
    // directory. The worker's next report ends the unused attempt.
    if state.in_flight().files_awaited_by(file).next().is_some() {
        return None;
    }
    let (path, replaces) = state.in_flight().destination_of(file);
    let path = path.relative_to(&state.mounts().get(file.mount)?.path)?.to_owned();
    Some(PersistJob {
        attempt,
        source: Claims { path, ..source_of(state, file, now_ms)? },
        replaces: replaces.map(Vec::from),
    })
}

/// Builds the content of a capability (a signed permission) that lets a worker read a closed, unpersisted file.
pub(crate) fn source_of(state: &State, file: WrittenFile, now_ms: u64) -> Option<Claims> {
    Some(Claims {
        file: file.key,
        place: file.place,
        mount: file.mount,
        path: state.tree().path_of(file).relative_to(&state.mounts().get(file.mount)?.path)?.to_owned(),
        origin: unpersisted_origin(file.write_type, file.epoch),
        length: file.length,
        block_bytes: file.block_bytes,
        access: Access::Read,
        user: CAPABILITY_USER.to_owned(),
        expires_ms: now_ms + CAPABILITY_MS,
    })
}
