//! Reports the backlog: the pending changes that are due to reach their under-stores, and why some of them fail.

use citius_wire::{
    BacklogInfo, Failure, FileKey, NamespacePath, Outcome, PENDING_LISTED_MAX, PendingInfo, PendingKind,
    SUCCESS_MARKER, Status, shell_operand,
};

use super::Flusher;
use super::plan::{Failures, first_pause_ms};
use super::uploads::is_obstructed;
use crate::callers::Viewer;
use crate::state::{BacklogEntry, State, Wanted, WrittenFile};

/// Selects which of the files that wait to be persisted a request covers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum BacklogScope {
    All,
    /// All files except the parts of multipart uploads and the temporary output in jobs' staging directories.
    Committed,
}

impl BacklogScope {
    pub(super) fn has(self, state: &State, file: WrittenFile) -> bool {
        self == Self::All || !(state.tree().is_uncommitted(file) || state.tree().is_upload_file(file))
    }
}

/// The files of the backlog at and below a path. Files elsewhere cost nothing.
fn queued_below<'a>(state: &'a State, path: &NamespacePath) -> impl Iterator<Item = (WrittenFile, &'a BacklogEntry)> {
    let backlog = state.backlog();
    // The tree also has the `must-cache` files, so the backlog itself is the shorter way to all its files.
    let files: Vec<_> = if path.is_root() || backlog.files() == 0 {
        backlog.keys_after(None).filter_map(|key| state.files().by_key(key)).collect()
    } else {
        state.tree().files_below(path).collect()
    };
    files.into_iter().filter_map(|file| Some((file, backlog.get(file.key)?)))
}

impl Flusher {
    /// Tells a waiting client how many files at and below `path` are still to be persisted.
    ///
    /// Once all are persisted, this stores their attributes too. It fails with `Conflict` if a file had to be stored under
    /// a different name because another program had written to its path.
    pub(crate) async fn awaited_backlog(
        &self,
        path: &str,
        until_ms: u64,
        scope: BacklogScope,
        viewer: Viewer<'_>,
    ) -> Result<Box<BacklogInfo>, Failure> {
        let path = NamespacePath::parse(path)?;
        // The client's earlier `Persist` request has cancelled the delays before these uploads. Cancel them here too,
        // because the leader may have changed since, and the cancellation is not replicated.
        self.hasten(&path, until_ms, scope);
        let info = self.backlog_info(&path, until_ms, scope, viewer);
        if info.files == 0 {
            if scope == BacklogScope::All {
                self.flush_indexes_around(&path).await?;
            }
            self.check_no_conflict(&path, viewer)?;
        }
        Ok(Box::new(info))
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
        let plan = self.plan.lock();
        self.leader.state(|state| {
            let mut failing = Vec::new();
            for (file, entry) in queued_below(state, path) {
                if entry.since_ms <= until_ms && scope.has(state, file) {
                    info.files += 1;
                    info.bytes = info.bytes.saturating_add(file.length);
                    let age_ms = now_ms.saturating_sub(entry.since_ms);
                    if age_ms > info.oldest_age_ms {
                        let held_ms = first_pause_ms(state, file);
                        info.oldest_age_ms = info.oldest_age_ms.max(age_ms.saturating_sub(held_ms));
                    }
                    let failed = |cause: WrittenFile| {
                        let failures =
                            plan.failures_of(cause.key).filter(|_| !state.lineage().is_recoverable(cause))?;
                        Some((file, cause, failures))
                    };
                    failing.extend(failed(file).or_else(|| state.in_flight().files_awaited_by(file).find_map(failed)));
                }
            }
            info.failing_files = failing.len() as u64;
            let last = failing.iter().max_by_key(|(file, cause, failures)| (failures.last_ms, file != cause));
            info.failure = last.map(|&(file, cause, failures)| {
                let failure = backlog_failure(state, file, cause, failures);
                let is_visible = [file, cause].into_iter().all(|file| viewer.sees(state, &state.tree().path_of(file)));
                if is_visible { failure } else { Viewer::hidden(&failure) }
            });
            if info.files > 0 && state.workers().persisting_ring().members.is_empty() {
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
            let around = state.pending().deferred_around(of_marker.as_ref().unwrap_or(top));
            around.map(|(path, deferred)| (path, deferred.since_ms)).filter(|(_, ms)| *ms <= until_ms).collect()
        });
        for (path, since_ms) in awaited {
            info.files += 1;
            info.oldest_age_ms = info.oldest_age_ms.max(info.now_ms.saturating_sub(since_ms));
            let Some(last) = self.plan.lock().name_failures_of(&path).map(|failures| failures.last.clone()) else {
                continue;
            };
            info.failing_files += 1;
            info.failure.get_or_insert_with(|| {
                let failure =
                    Failure::new(last.status, format!("the bucket has not taken the change of {path}: {last}"));
                if self.leader.state(|state| viewer.sees(state, &path)) { failure } else { Viewer::hidden(&failure) }
            });
        }
    }

    /// Lists the pending changes at and below a path: first those that fail, files before names, and then the oldest. A
    /// change in a directory that the store refuses fails for that reason, also if it is a `must-cache` file.
    pub(crate) fn list_backlog(&self, top: &NamespacePath) -> Outcome {
        let now_ms = self.leader.now_ms();
        let plan = self.plan.lock();
        let info = |path: NamespacePath, kind, age_ms, own: Option<Failure>| {
            let mut above = std::iter::successors(Some(path.clone()), NamespacePath::parent);
            let failure = own.or_else(|| above.find_map(|path| Some(plan.name_failures_of(&path)?.last.clone())));
            PendingInfo { path: path.into_string(), kind, age_ms, failure }
        };
        let mut all: Vec<_> = self.leader.state(|state| {
            let files = state.tree().files_below(top).filter_map(|file| {
                let age_ms = state.time_of_day_ms(now_ms).saturating_sub(file.modified_ms);
                let own = plan.failures_of(file.key).map(|failures| explained(state, file.key, &failures.last));
                let info = info(state.tree().path_of(file), PendingKind::Upload(file.length), age_ms, own);
                (info.failure.is_some() || state.backlog().get(file.key).is_some()).then_some(info)
            });
            let names = state.pending().deferred_around(top).map(|(path, deferred)| {
                let kind = if deferred.wanted == Wanted::Directory { PendingKind::Mkdir } else { PendingKind::Delete };
                info(path, kind, now_ms.saturating_sub(deferred.since_ms), None)
            });
            files.chain(names).collect()
        });
        drop(plan);
        let is_name = |pending: &PendingInfo| !matches!(pending.kind, PendingKind::Upload(_));
        all.sort_by_key(|pending| (pending.failure.is_none(), is_name(pending), std::cmp::Reverse(pending.age_ms)));
        all.truncate(PENDING_LISTED_MAX);
        Outcome::Pending(all)
    }
}

/// The failure of an upload as users see it. Of a lost output of lineage, a worker knows only that its blocks are gone,
/// and would advise to delete it.
pub(super) fn explained(state: &State, key: FileKey, failure: &Failure) -> Failure {
    let lost = state.files().by_key(key).filter(|file| state.copies().is_lost(*file));
    let Some(record) = lost.and_then(|_| state.lineage().producer(key)) else { return failure.clone() };
    let recomputed = || Failure::new(Status::Busy, format!("it is lost, and lineage record {record} recomputes it"));
    state.lineage().recovery_estimate_ms(record).err().unwrap_or_else(recomputed)
}

/// Builds the error that explains why `file` is not persisted yet. `cause` is the file whose uploads fail: `file`
/// itself, or one that must be persisted first.
fn backlog_failure(state: &State, file: WrittenFile, cause: WrittenFile, failures: &Failures) -> Failure {
    let path = state.tree().path_of(cause);
    let last = &failures.last;
    let mut message = format!("cannot persist {path}: {}", explained(state, cause.key, last));
    if is_obstructed(last) {
        message += &format!(
            "; if something of another program is in its way, `citius mv {} NEW` moves only the file",
            shell_operand(&path)
        );
    }
    if file != cause {
        message += &format!("; {} waits until that file is persisted or deleted", state.tree().path_of(file));
    }
    Failure::new(last.status, message)
}
