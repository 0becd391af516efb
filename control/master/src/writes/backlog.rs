//! Manages the *backlog*: the closed files that wait to be written to their under-store in the background. This module
//! assigns them to workers, logs the results, and limits the backlog's size.
//!
//! Before an uploaded file is made visible in the under-store, the master logs that intent. Until the outcome is known,
//! the state machine refuses conflicting changes, such as a rename of the parent directory. So the master holds the
//! lock on the file's path for that time, which makes such changes wait instead of failing.
//!
//! The lock also keeps the stored file from changing between another writer's `stat` and that writer's log entry. For
//! this reason, synchronous writes also hold it while they log their completion.

use std::sync::Arc;
use std::time::Duration;

use citius_understore::KeptAttributes;
use citius_wire::{
    Access, Account, BacklogInfo, Claims, ExitCode, Failure, FairShare, FileKey, MountId, NamespacePath, Outcome,
    PersistJob, PersistOrders, PersistReport, SUCCESS_MARKER, SharedLimit, Status, Usage, WorkerId,
};
use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Writes;
use super::persist_plan::{Failures, PersistPlan, first_pause_ms};
use super::writing::{Published, WRITE_MS_MAX};
use crate::callers::Viewer;
use crate::failure;
use crate::metadata_cache::Found;
use crate::namespace::batch_cache::BatchCache;
use crate::namespace::reading::{CAPABILITY_USER, stored_source, unpersisted_origin};
use crate::namespace::resolve::{PathEntry, not_found, parse_store_path};
use crate::namespace::waits::Turn;
use crate::path_locks::LockGuard;
use crate::state::{Change, Command, Overlay, Reply, State, WorkerIncarnation, WriteOutcome, WrittenFile};
use crate::stores::table::Mounted;

/// New `async-through` writers wait while the backlog of their mount has this many files, however small they are.
pub(crate) const BACKLOG_FILES_MAX: usize = 100_000;
/// The timeout of the long poll by which a worker learns that a client is waiting for a file to be persisted.
const AWAIT_TIMEOUT: Duration = Duration::from_secs(10);
/// When a client waits for files to be persisted, workers are woken for at most this many files. They learn of the
/// other files with their next heartbeat.
const WAKING_FILES_MAX: usize = 1024;

/// Selects which of the files that wait to be persisted a request covers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum BacklogScope {
    All,
    /// All files except the parts of multipart uploads and the temporary output in jobs' staging directories.
    Committed,
}

impl BacklogScope {
    fn has(self, state: &State, file: WrittenFile) -> bool {
        self == Self::All || !(state.is_uncommitted(file) || state.is_upload_file(file))
    }
}

/// The leader's unreplicated state about files that are persisted in the background. Lock order: take these mutexes
/// before the lock of the replicated state.
#[derive(Default)]
pub(crate) struct Persisting {
    pub(crate) plan: Mutex<PersistPlan>,
    /// The path locks of the background uploads that are about to make their file visible in the under-store, by
    /// attempt id.
    locks: Mutex<HashMap<FileKey, LockGuard>>,
    /// A signal for each worker, which is notified when a program waits for a file that the worker should persist.
    urgencies: Mutex<HashMap<WorkerId, Arc<Notify>>>,
}

impl Persisting {
    fn urgency_of(&self, worker: WorkerId) -> Arc<Notify> {
        Arc::clone(self.urgencies.lock().entry(worker).or_default())
    }
}

impl Writes {
    /// Whether `id` identifies a running attempt to persist a file.
    pub(crate) fn is_attempt(&self, id: FileKey) -> bool {
        self.leader.state(|state| state.backlog().attempt(id).is_some())
    }

    /// Handles a worker's report: ends its finished attempts to persist files, and assigns it new ones.
    pub(crate) async fn answer_persist_report(self: &Arc<Self>, report: &PersistReport) -> Result<Outcome, Failure> {
        self.end_attempts(report).await;
        let start = self.begin_attempts(reporter(report)).await?;
        let cancel = report.running.iter().copied().filter(|id| !self.is_attempt(*id)).collect();
        Ok(Outcome::PersistOrders(Box::new(PersistOrders { start, cancel })))
    }

    pub(crate) async fn request_persist(&self, path: &NamespacePath) -> Result<Outcome, Failure> {
        let is_missing = matches!(self.resolver.resolve(path, self.leader.now_ms()).await?.entry, PathEntry::Missing);
        if is_missing && self.leader.state(|state| state.deferred_at(path.as_str()).is_none()) {
            return Err(not_found(path));
        }
        self.forget_resolved_conflicts(path).await?;
        self.leader.propose(None, Change::PersistRequest { path: path.to_string() }).await?;
        let mut plan = self.persisting.plan.lock();
        self.leader.state(|state| plan.end_pauses(state, path));
        Ok(Outcome::Done)
    }

    /// Skips the initial delay before persisting the files at and below a path that were closed by `until_ms`.
    pub(crate) fn hasten(&self, path: &NamespacePath, until_ms: u64, scope: BacklogScope) {
        let mut plan = self.persisting.plan.lock();
        self.leader.state(|state| {
            let is_awaited = |file: &WrittenFile| {
                state.backlog().get(file.key).is_some_and(|entry| entry.since_ms <= until_ms) && scope.has(state, *file)
            };
            self.hasten_files(&mut plan, state, &state.files_below(path).filter(is_awaited).collect::<Vec<_>>());
        });
    }

    /// Skips the initial delay before persisting these files, and wakes the workers that are likely to get them.
    pub(super) fn hasten_files(&self, plan: &mut PersistPlan, state: &State, files: &[WrittenFile]) {
        plan.hasten_files(state, files.iter().copied());
        let is_new = |file: &&WrittenFile| {
            state.backlog().get(file.key).is_some_and(|entry| entry.attempt.is_none())
                && !plan.failures.contains_key(&file.key)
        };
        let ring = state.persisting_ring();
        for owner in files.iter().take(WAKING_FILES_MAX).filter(is_new).filter_map(|file| ring.owner(file.place, 0)) {
            self.persisting.urgency_of(ring.members[owner.member].worker).notify_one();
        }
    }

    /// Answers a worker's long poll. Returns when a client waits for a file that this worker should persist, or after
    /// `AWAIT_TIMEOUT`.
    pub(crate) async fn await_urgent_files(&self, worker: WorkerId) -> Outcome {
        drop(tokio::time::timeout(AWAIT_TIMEOUT, self.persisting.urgency_of(worker).notified()).await);
        Outcome::Done
    }

    /// Lets a file be persisted again at once, without the backoff after its last failure.
    pub(super) fn retry_now(&self, file: FileKey) {
        self.persisting.plan.lock().failures.remove(&file);
    }

    /// Locks a file's path for the next step of publishing it to its under-store, or takes over the lock that the
    /// previous step has kept. Returns `None` if the file is gone or was just renamed.
    pub(crate) async fn lock_publication(&self, id: FileKey, step: &Change) -> Result<Option<LockGuard>, Failure> {
        if let Some(guard) = self.persisting.locks.lock().remove(&id) {
            return Ok(Some(guard));
        }
        let file = self.leader.state(|state| state.backlog().attempt(id).map_or(id, |(file, _)| file));
        let turn = if matches!(step, Change::PublishDone { .. }) { Turn::Ahead } else { Turn::InLine };
        Ok(self.resolver.lock_file(file, None, turn).await?.map(|(_, guard)| guard))
    }

    /// Logs that a background upload is about to make its file visible in the under-store, or that any kind of write
    /// has done so. The caller holds the path lock from `lock_publication`.
    pub(crate) async fn log_publication_step(
        &self,
        id: FileKey,
        step: Change,
        guard: Option<LockGuard>,
    ) -> Result<Reply, Failure> {
        let mut set_on_files = Vec::new();
        // The metadata cache is updated before the state forgets the file, so that readers never see the previous
        // version again.
        if let Change::PublishDone { token, .. } = &step
            && let Some(Published { file, store_path, found }) = self.published_file(id, token)?
        {
            self.reader.note_published_file(file, &store_path, found.version);
            // If the under-store keeps attributes on its files, the new file's metadata is not cached, because only a
            // stat can tell its mode and time.
            let is_known = self.leader.stores.find(file.mount)?.kept_attributes() == KeptAttributes::Nothing;
            self.resolver.record_change(file.mount, &store_path, is_known.then_some(Found::File(found)));
            set_on_files.extend(Box::pin(self.restore_directory_time(file, &store_path)).await);
            set_on_files.extend(self.take_staged_attributes(id, file.mount, store_path));
        }
        let commands: Vec<_> =
            [step].into_iter().chain(set_on_files).map(|change| Command { caller: None, change }).collect();
        let reply = self.leader.propose_all(&commands).await.swap_remove(0);
        if self.is_attempt(id) {
            self.persisting.locks.lock().extend(guard.map(|guard| (id, guard)));
            self.unlock_settled_attempts();
        }
        reply
    }

    /// Releases the path locks of persist attempts that are no longer publishing their file.
    pub(crate) fn unlock_settled_attempts(&self) {
        let mut locks = self.persisting.locks.lock();
        self.leader.state(|state| {
            locks.retain(|id, _| state.backlog().attempt(*id).is_some_and(|(_, attempt)| attempt.has_intent))
        });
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
        let commands = ended.iter().map(|&(_, attempt)| {
            let is_lost = failure_of(attempt).is_some_and(|failure| failure.status.exit_code() == ExitCode::Integrity);
            Command { caller: None, change: Change::PersistFailed { attempt, is_lost } }
        });
        // Errors are ignored, because the worker's next report leads to the same commands.
        self.leader.propose_all(&commands.collect::<Vec<_>>()).await;
        self.leader.recovery_needed.notify_one();
        for (file, failure) in ended.into_iter().filter_map(|(file, id)| Some((file, failure_of(id)?))) {
            tracing::warn!(%file, %failure, "cannot persist a file yet; retrying");
            self.persisting.plan.lock().record_failure(file, failure.clone(), self.leader.now_ms());
            if matches!(failure.status, Status::VersionChanged | Status::Unsupported) {
                let writes = Arc::clone(self);
                let failure = failure.clone();
                self.leader.runtime.spawn(async move {
                    if let Err(failure) = writes.intents.check_failed_copy(file, &failure).await {
                        tracing::warn!(%file, %failure, "cannot look at the source of a renamed file; retrying");
                    }
                });
            } else if failure.status == Status::NotFound {
                let writes = Arc::clone(self);
                self.leader.runtime.spawn(async move {
                    if let Err(failure) = writes.restore_parent(file).await {
                        tracing::warn!(%file, %failure, "cannot create the directory of a file to persist");
                    }
                });
            } else if is_obstructed(failure) {
                let writes = Arc::clone(self);
                self.leader.runtime.spawn(async move {
                    if let Err(failure) = writes.resolve_conflict(file).await {
                        tracing::warn!(%file, %failure, "cannot resolve the conflict of a file to persist; retrying");
                    }
                });
            }
        }
    }

    /// Recreates the parent directory of a file that waits to be persisted, after another program has removed it from
    /// the under-store. A worker must not do this: without the path lock it could bring back a directory that a user
    /// has just deleted.
    async fn restore_parent(&self, file: FileKey) -> Result<(), Failure> {
        let Some((path, _guard)) = self.resolver.lock_file(file, None, Turn::InLine).await? else { return Ok(()) };
        let mounted = self.resolver.resolve_uncached(&path).await?.mounted;
        let Some(parent) = parse_store_path(&mounted, &path)?.parent().filter(|parent| !parent.is_root()) else {
            return Ok(());
        };
        self.intents
            .make_missing_directory(&**mounted.store()?, &parent, None)
            .await
            .map(drop)
            .map_err(|error| failure::of_store("writing", &error, &path))
    }

    async fn begin_attempts(&self, publisher: WorkerIncarnation) -> Result<Vec<PersistJob>, Failure> {
        let now_ms = self.leader.now_ms();
        let files = {
            let excluded = self.mounts.excluded_from_persisting();
            let mut plan = self.persisting.plan.lock();
            self.leader.state(|state| {
                plan.next_files(state, publisher.worker, &excluded, self.leader.config.backlog_bytes_max, now_ms)
            })
        };
        let keys = BatchCache::new(files.len(), self.leader.key_prefix());
        let ids = files.iter().map(|_| keys.new_file_key()).collect::<Result<Vec<_>, _>>()?;
        let begin =
            |(&file, &attempt)| Command { caller: None, change: Change::PersistBegin { file, attempt, publisher } };
        self.leader.propose_all(&files.iter().zip(&ids).map(begin).collect::<Vec<_>>()).await;
        Ok(self.leader.state(|state| ids.iter().filter_map(|id| job(state, *id, now_ms)).collect()))
    }

    /// Refuses a new `async-through` file while too much data of its mount waits to be persisted. The client retries.
    pub(crate) fn check_backlog_room(&self, path: &NamespacePath) -> Result<(), Failure> {
        let Some(full) = self.leader.state(|state| self.full_backlog(state, state.mount_of(path)?)) else {
            return Ok(());
        };
        let message =
            format!("cannot write {path} yet: {full}; see `citius cluster`, or raise --backlog-limit of the master");
        Err(Failure::new(Status::Busy, message))
    }

    /// Refuses a new `async-through` file while the user `payer` has used up their fair share of the persist backlog.
    /// That user's oldest files are then persisted without delay.
    pub(super) fn check_backlog_share(&self, path: &NamespacePath, payer: Account) -> Result<(), Failure> {
        if payer == Account::CLUSTER {
            return Ok(());
        }
        let mut plan = self.persisting.plan.lock();
        self.leader.state(|state| {
            let Some((user, mount)) = state.user_of(payer).zip(state.mount_of(path)) else { return Ok(()) };
            self.backlog_shares(state, mount.id, payer).iter().try_for_each(|share| share.check(user, 1)).inspect_err(
                |_| {
                    let own = state
                        .backlog()
                        .of_mount(mount.id)
                        .filter_map(|key| state.file(key))
                        .filter(|file| file.account == payer);
                    self.hasten_files(&mut plan, state, &Vec::from_iter(own.take(WAKING_FILES_MAX)));
                },
            )
        })
    }

    /// Computes one user's fair shares of a mount's persist backlog: one for the number of files, and one for bytes.
    ///
    /// The length of a file is known only at its close, so one file can exceed any share. To keep such a file from
    /// blocking everybody else, each other user's usage is counted as at most three quarters of the limit.
    fn backlog_shares(&self, state: &State, mount: MountId, account: Account) -> [FairShare; 2] {
        let empty = Default::default();
        let [files, bytes] = state.backlog().usage_of(mount).unwrap_or(&empty);
        let share = |usage: &Usage, limit, size: u64| {
            let others = usage.users().filter(|(other, _)| *other != account);
            let excess = others.map(|(_, used)| used.saturating_sub(size / 4 * 3));
            FairShare {
                used_by_all: excess.fold(usage.total(), u64::wrapping_sub),
                ..usage.share(limit, size, account)
            }
        };
        [
            share(files, SharedLimit::BacklogFiles, BACKLOG_FILES_MAX as u64),
            share(bytes, SharedLimit::BacklogBytes, self.leader.config.backlog_bytes_max),
        ]
    }

    /// Notes a new `async-through` writer of a path, and returns whether it should wait until the previous version is
    /// uploaded. Without such waits, a constantly overwritten file would never reach the under-store.
    pub(super) fn is_upload_overdue(&self, path: &NamespacePath) -> bool {
        let pending = self.leader.state(|state| match state.resolve(path).ok()?.overlay {
            Overlay::File(file) => state.backlog().get(file.key).map(|_| file.key),
            _ => None,
        });
        let now_ms = self.leader.now_ms();
        self.persisting.plan.lock().must_hold_writer(path, pending, now_ms)
    }

    /// Whether the upload of files with temporary names may be postponed until their rename; see
    /// [`citius_wire::MountInfo::holds_back`]. This requires a bucket whose persist backlog is less than half full.
    pub(crate) fn can_hold_back(&self, mounted: &Mounted) -> bool {
        let (files, bytes) = self.leader.state(|state| state.backlog().size_of(mounted.id));
        mounted.open().is_some_and(|store| store.bucket().is_some())
            && files < BACKLOG_FILES_MAX / 2
            && bytes < self.leader.config.backlog_bytes_max / 2
    }

    /// Describes the backlog of a mount if it is full.
    pub(crate) fn full_backlog(&self, state: &State, mount: &crate::state::Mount) -> Option<String> {
        let (files, bytes) = state.backlog().size_of(mount.id);
        let path = &mount.path;
        let shares = self.backlog_shares(state, mount.id, Account::CLUSTER);
        (files > 0 && shares.iter().any(|share| share.used_by_all >= share.size)).then(|| {
            format!("the backlog of {path} is full, with {bytes} bytes in {files} files that wait to be persisted")
        })
    }

    /// Tells a waiting client how many files at and below `path` are still to be persisted.
    ///
    /// Once all are persisted, this fails with `Conflict` if a file had to be stored under a different name because
    /// another program had written to its path.
    pub(crate) fn awaited_backlog(
        &self,
        path: &str,
        until_ms: u64,
        scope: BacklogScope,
        viewer: Viewer<'_>,
    ) -> Result<Outcome, Failure> {
        let path = NamespacePath::parse(path)?;
        // The client's earlier `Persist` request has cancelled the delays before these uploads. Cancel them here too,
        // because the leader may have changed since, and the cancellation is not replicated.
        self.hasten(&path, until_ms, scope);
        let info = self.backlog_info(&path, until_ms, scope, viewer);
        if info.files == 0 {
            self.check_no_conflict(&path, viewer)?;
        }
        Ok(Outcome::Backlog(Box::new(info)))
    }

    /// Summarizes the files at and below `path` that were queued for persisting by `until_ms` and are still waiting.
    pub(crate) fn backlog_info(
        &self,
        path: &NamespacePath,
        until_ms: u64,
        scope: BacklogScope,
        viewer: Viewer<'_>,
    ) -> BacklogInfo {
        let now_ms = self.leader.now_ms();
        let mut info =
            BacklogInfo { bytes_max: self.leader.config.backlog_bytes_max, now_ms, ..BacklogInfo::default() };
        let plan = self.persisting.plan.lock();
        self.leader.state(|state| {
            let mut failing = Vec::new();
            for (key, entry) in state.backlog().iter().filter(|(_, entry)| entry.since_ms <= until_ms) {
                let file = state.file(key).expect("the backlog holds files");
                if (path.is_root() || state.path_of(file).is_under(path)) && scope.has(state, file) {
                    info.files += 1;
                    info.bytes = info.bytes.saturating_add(file.length);
                    let age_ms = now_ms.saturating_sub(entry.since_ms);
                    if age_ms > info.oldest_age_ms {
                        let held_ms = first_pause_ms(state, file);
                        info.oldest_age_ms = info.oldest_age_ms.max(age_ms.saturating_sub(held_ms));
                    }
                    let failed = |cause: WrittenFile| {
                        Some((file, cause, plan.failures.get(&cause.key).filter(|_| !state.is_recoverable(cause))?))
                    };
                    failing.extend(failed(file).or_else(|| state.files_awaited_by(file).find_map(failed)));
                }
            }
            info.failing_files = failing.len() as u64;
            let last = failing.iter().max_by_key(|(file, cause, failures)| (failures.last_ms, file != cause));
            info.failure = last.map(|&(file, cause, failures)| {
                let failure = backlog_failure(state, file, cause, failures);
                let is_visible = [file, cause].into_iter().all(|file| viewer.sees(state, &state.path_of(file)));
                if is_visible { failure } else { Viewer::hidden(&failure) }
            });
            if info.files > 0 && state.persisting_ring().members.is_empty() {
                let message = "cannot persist files: no worker is in the ring; start `citius worker`";
                (info.failing_files, info.failure) = (info.files, Some(Failure::new(Status::Unavailable, message)));
            }
        });
        drop(plan);
        self.add_deferred(&mut info, path, until_ms, viewer);
        info
    }

    /// Adds to `info` the namespace changes above, at and below `top` that have not reached the bucket yet, counting
    /// each as an empty file. A `_SUCCESS` file declares its directory complete. So if `top` is such a file and is not
    /// persisted yet, the changes in its whole directory count.
    fn add_deferred(&self, info: &mut BacklogInfo, top: &NamespacePath, until_ms: u64, viewer: Viewer<'_>) {
        let of_marker = top.parent().filter(|_| info.files > 0 && top.name() == Some(SUCCESS_MARKER));
        let awaited: Vec<_> = self.leader.state(|state| {
            let around = state.deferred_around(of_marker.as_ref().unwrap_or(top));
            around.map(|(path, deferred)| (path, deferred.since_ms)).filter(|(_, ms)| *ms <= until_ms).collect()
        });
        for (path, since_ms) in awaited {
            info.files += 1;
            info.oldest_age_ms = info.oldest_age_ms.max(info.now_ms.saturating_sub(since_ms));
            let Some(last) = self.intents.catch_up_failures.of(&path) else { continue };
            info.failing_files += 1;
            info.failure.get_or_insert_with(|| {
                let failure =
                    Failure::new(last.status, format!("the bucket has not taken the change of {path}: {last}"));
                if self.leader.state(|state| viewer.sees(state, &path)) { failure } else { Viewer::hidden(&failure) }
            });
        }
    }

    pub(crate) fn persisted_key(&self, file: FileKey) -> Result<Outcome, Failure> {
        // Read the state before calling `latest_key`. In the opposite order, both lookups would miss a file that is
        // persisted between them.
        let (found, outcome) = self.leader.state(|state| (state.file(file), state.write_outcome(file)));
        match (self.reader.latest_key(file), found) {
            (Some(file), _) => Ok(Outcome::Persisted { file }),
            (None, Some(found)) if found.is_complete() => Ok(Outcome::Persisted { file }),
            (None, Some(_)) => Err(Failure::new(Status::FileBusy, format!("file {file} is being written"))),
            _ if matches!(outcome, Some(WriteOutcome::Aborted(_))) => {
                Err(Failure::new(Status::Aborted, format!("the write of file {file} was aborted")))
            }
            _ if self.completed.contains(file) => Ok(Outcome::Persisted { file }),
            _ => Err(Failure::new(Status::NotFound, format!("file {file} was not written recently"))),
        }
    }
}

/// Whether a failure may mean that another program has put something at the path of a file, or above it.
fn is_obstructed(failure: &Failure) -> bool {
    matches!(failure.status, Status::AlreadyExists | Status::Conflict | Status::IsADirectory | Status::NotADirectory)
}

/// Builds the error that explains why `file` is not persisted yet. `cause` is the file whose uploads fail: `file`
/// itself, or one that must be persisted first.
fn backlog_failure(state: &State, file: WrittenFile, cause: WrittenFile, failures: &Failures) -> Failure {
    let path = state.path_of(cause);
    let last = &failures.last;
    let mut message = format!("cannot persist {path}: {last}");
    if is_obstructed(last) {
        message +=
            &format!("; if something of another program is in its way, `citius mv {path} NEW` moves only the file");
    }
    if file != cause {
        message += &format!("; {} waits until that file is persisted or deleted", state.path_of(file));
    }
    Failure::new(last.status, message)
}

fn reporter(report: &PersistReport) -> WorkerIncarnation {
    WorkerIncarnation { worker: report.worker, incarnation: report.incarnation }
}

/// Builds the job that tells a worker to persist a file. Returns `None` if this persist attempt was refused or is
/// already cancelled.
fn job(state: &State, attempt: FileKey, now_ms: u64) -> Option<PersistJob> {
    let file = state.file(state.backlog().attempt(attempt)?.0)?;
    // The file may have been renamed to `_SUCCESS` since it was chosen, and must then wait for the earlier files of its
    // directory. The worker's next report ends the unused attempt.
    if state.files_awaited_by(file).next().is_some() {
        return None;
    }
    let copy_of = stored_source(state, file.key);
    Some(PersistJob { attempt, source: source_of(state, file, now_ms)?, copy_of })
}

/// Builds the content of a capability (a signed permission) that lets a worker read a closed, unpersisted file.
pub(crate) fn source_of(state: &State, file: WrittenFile, now_ms: u64) -> Option<Claims> {
    Some(Claims {
        file: file.key,
        place: file.place,
        mount: file.mount,
        path: state.path_of(file).relative_to(&state.mount(file.mount)?.path)?.to_owned(),
        origin: unpersisted_origin(file.write_type, file.epoch),
        length: file.length,
        block_bytes: file.block_bytes,
        access: Access::Read,
        user: CAPABILITY_USER.to_owned(),
        expires_ms: now_ms + WRITE_MS_MAX,
    })
}
