//! Routes each operation either to the main service, whose state is replicated, or to the in-memory service for scratch
//! directories (mounts without an under-store).
//!
//! The root of a scratch directory is in the replicated state, so its mode survives a change of leader. The files in it
//! do not survive.

use citius_wire::{
    Batch, BatchReply, Failure, JobKind, JobOperation, LineageOperation, MountId, NamespacePath, ObjectChange,
    ObjectOperation, Operation, Outcome, Serial, Status, WriteType, is_part_name,
};

use crate::callers::Principal;
use crate::namespace::reading::INLINE_OPERATIONS_MAX;
use crate::service::Service;
use crate::state::{Caller, Mount};
use crate::view::StoreWait;

/// The service that an operation is routed to.
#[derive(PartialEq)]
enum Route {
    Logged,
    /// The operation names a path in this scratch directory, whose root the caller must be able to reach.
    ScratchPath(ScratchMount),
    /// The operation refers by id to something that only the scratch service knows, such as an open write.
    ScratchId,
    Refused(Failure),
}

#[derive(PartialEq)]
struct ScratchMount {
    id: MountId,
    root: NamespacePath,
}

/// Whether the root of a scratch directory counts as a part of it.
#[derive(Clone, Copy, PartialEq)]
enum Root {
    Included,
    Excluded,
}

impl Service {
    /// Executes a batch. Each operation has its own result.
    pub(crate) async fn batch(&self, principal: &Principal, mut batch: Batch) -> Result<BatchReply, Failure> {
        for operation in &mut batch.operations {
            principal.translate(operation);
            self.write_through_if_needed(operation);
        }
        let overflow = || Failure::invalid("the serial numbers of the batch overflow");
        batch.first.0.checked_add(batch.operations.len() as u64).ok_or_else(overflow)?;
        let concerns_standbys = batch.operations.iter().any(|operation| self.cluster.standbys.must_learn_of(operation));
        let reply = match self.scratch_service() {
            None => self.execute_batch(principal, batch).await?,
            Some(scratch) => Box::pin(self.route_batch(scratch, principal, batch)).await?,
        };
        if concerns_standbys && reply.results.iter().any(Result::is_ok) {
            Box::pin(self.cluster.standbys.catch_up()).await;
        }
        Ok(reply)
    }

    /// Makes an `async-through` change wait for the store, in a mount with fallback. Refusing it would not do, because
    /// clients choose that type by themselves, as for a log that stays open.
    fn write_through_if_needed(&self, operation: &mut Operation) {
        let (path, write_type) = match operation {
            Operation::Create { path, write_type, .. } => (path.as_str(), write_type),
            Operation::Edit(edit) => (edit.change.path(), &mut edit.write_type),
            _ => return,
        };
        if *write_type == WriteType::AsyncThrough
            && let Ok(path) = NamespacePath::parse(path)
            && !path.name().is_some_and(is_part_name)
            && self.leader.state(|state| state.tree().mount_of(&path).is_some_and(Mount::is_write_through))
        {
            *write_type = WriteType::CacheThrough;
        }
    }

    /// Returns the service that must list `path`: the main one, or the one for scratch directories.
    pub(crate) async fn route_listing(&self, principal: &Principal, path: &str) -> Result<&Self, Failure> {
        let Some(scratch) = self.scratch_service() else { return Ok(self) };
        let Some(mount) = self.scratch_around(path, Root::Included) else { return Ok(self) };
        self.enter(scratch, principal, &mount).await.map(|()| scratch)
    }

    /// Whether a batch is unlikely to wait, because it is short and ends with an operation in a scratch directory (an
    /// in-memory mount without an under-store). A recursive delete does not qualify.
    pub(crate) fn is_for_scratch(&self, principal: &Principal, batch: &Batch) -> bool {
        let caller = Caller { client: principal.client, serial: batch.first };
        let last = batch.operations.last().filter(|_| batch.operations.len() <= INLINE_OPERATIONS_MAX);
        let last = last.filter(|operation| !matches!(operation, Operation::Delete { recursive: true, .. }));
        // This route is a guess, used only to choose the thread for the batch. `route_batch` computes it again, because
        // an earlier batch of the connection may still open a file for writing or add a mount, which can change the
        // route.
        self.scratch_service()
            .zip(last)
            .is_some_and(|(scratch, last)| self.route(scratch, caller, last) != Route::Logged)
    }

    fn scratch_service(&self) -> Option<&Self> {
        self.scratch.as_deref().filter(|_| self.leader.stores.has_scratch())
    }

    /// Executes each run of operations with the same route as a batch of its own.
    async fn route_batch(&self, scratch: &Self, principal: &Principal, batch: Batch) -> Result<BatchReply, Failure> {
        let mut runs: Vec<(Route, Batch)> = Vec::new();
        for (operation, serial) in batch.operations.into_iter().zip((batch.first.0..).map(Serial)) {
            let route = self.route(scratch, Caller { client: principal.client, serial }, &operation);
            match runs.last_mut() {
                Some((last, run)) if *last == route => run.operations.push(operation),
                _ => runs.push((route, Batch { first: serial, operations: vec![operation] })),
            }
        }
        let mut results = Vec::new();
        for (route, run) in runs {
            let entered = match &route {
                Route::ScratchPath(mount) => self.enter(scratch, principal, mount).await,
                Route::Refused(refusal) => Err(refusal.clone()),
                Route::ScratchId => {
                    scratch.leader.follow_log();
                    Ok(())
                }
                Route::Logged => Ok(()),
            };
            results.extend(match entered {
                Err(refusal) => vec![Err(refusal); run.operations.len()],
                Ok(()) if route == Route::Logged => self.execute_batch(principal, run).await?.results,
                Ok(()) => scratch.execute_in_scratch(principal, run).await?.results,
            });
        }
        Ok(BatchReply { results })
    }

    /// Checks that the caller can reach a scratch directory. The main service does this check, because only its
    /// replicated state has the permissions of the directories above it.
    async fn enter(&self, scratch: &Self, principal: &Principal, mount: &ScratchMount) -> Result<(), Failure> {
        if !principal.user.is_superuser() {
            Box::pin(self.access.authorize(principal, &Operation::Stat { path: mount.root.to_string() })).await?;
        }
        scratch.leader.follow_log();
        scratch.leader.stores.find(mount.id).map(drop)
    }

    /// Executes a batch in the service for scratch directories, which have no under-store. So every new file gets the
    /// write type `must-cache`, and every open protects its file from eviction.
    async fn execute_in_scratch(&self, principal: &Principal, mut batch: Batch) -> Result<BatchReply, Failure> {
        for operation in &mut batch.operations {
            if let Operation::Create { write_type, .. } = operation {
                *write_type = WriteType::MustCache;
            }
        }
        // The stand-in for an under-store must not show as one.
        let mut reply = StoreWait::scope(self.execute_batch(principal, batch)).await?;
        for result in &mut reply.results {
            // Report a scratch file whose data is lost as missing, because the background cleanup is going to remove it
            // anyway.
            if result.as_ref().is_err_and(|failure| failure.status == Status::DataLost) {
                *result = Err(Failure::new(Status::NotFound, "the scratch file is gone with its worker"));
            }
            let Ok(Outcome::Opened(opened)) = result else { continue };
            match self.leader.scratch.files.write().hold(principal.client, opened.info.version, self.leader.now_ms()) {
                Ok(hold) => opened.hold = Some(hold),
                Err(failure) => *result = Err(failure),
            }
        }
        Ok(reply)
    }

    fn route(&self, scratch: &Self, caller: Caller, operation: &Operation) -> Route {
        if scratch.has_subject_of(caller, operation) {
            return Route::ScratchId;
        }
        if let Some(refusal) = self.refusal_of(operation) {
            return Route::Refused(refusal);
        }
        let by_path = |path: &str, root| self.scratch_around(path, root).map_or(Route::Logged, Route::ScratchPath);
        match operation {
            // The main service answers these correctly, because a scratch directory has nothing to cache, lease,
            // persist or mount.
            Operation::OpenIfCached(_)
            | Operation::WriteLease(_)
            | Operation::Persist { .. }
            | Operation::Job(_)
            | Operation::ReportEvents { .. }
            | Operation::UpdateRevisions(_)
            | Operation::ReportWrongHash(_)
            | Operation::Index(..)
            | Operation::MountAdd { .. }
            | Operation::MountSet { .. }
            | Operation::MountCheck { .. }
            | Operation::MountRemove { .. } => Route::Logged,
            Operation::OpenMoved(open) => by_path(&open.path, Root::Excluded),
            Operation::Writers { path } => by_path(path, Root::Included),
            Operation::Object(object) if let ObjectOperation::OpenUploads(prefix, _) = &**object => {
                by_path(prefix.rsplit_once('/').map_or("/", |(directory, _)| directory), Root::Included)
            }
            _ => match operation.rule().paths {
                [Some(from), Some(to)] if by_path(from, Root::Excluded) != by_path(to, Root::Excluded) => {
                    let status =
                        if let Operation::Link(..) = operation { Status::Unsupported } else { Status::CrossMount };
                    Route::Refused(Failure::new(status, format!("{from} and {to} are in different mounts: copy it")))
                }
                [path, _] => path.map_or(Route::Logged, |path| by_path(path, Root::Excluded)),
            },
        }
    }

    /// Whether this service knows the open write, file id, lock or upload that an operation refers to, or has answered
    /// the operation before. It is called on the scratch service, to route operations that have no path.
    fn has_subject_of(&self, caller: Caller, operation: &Operation) -> bool {
        let now_ms = self.leader.now_ms();
        self.leader.state(|state| {
            let has_write = |file| state.files().by_key(file).is_some() || state.write_outcomes().get(file).is_some();
            match operation {
                Operation::Complete { file, .. } => {
                    has_write(*file) || matches!(state.sessions().answer(caller), Ok(Some(_)))
                }
                Operation::Abort { file } | Operation::RestartWrite { file } => has_write(*file),
                Operation::PersistedKey { file } => has_write(*file) || self.writes.completed.lock().contains(file),
                Operation::Locate(id) => state.metadata().locate(*id).is_some(),
                Operation::Locks(file) => state.locks().has(file),
                Operation::SetLocks(change) => change.is_held && state.locks().has(&change.file),
                Operation::ReportLoss(_) => true,
                Operation::Object(object) => match &**object {
                    ObjectOperation::Change(ObjectChange::SetTerms(file, _)) => has_write(*file),
                    ObjectOperation::ExpiredUploads(idle_ms) => {
                        !state.objects().expired_uploads(*idle_ms, now_ms).is_empty()
                    }
                    _ => false,
                },
                _ => false,
            }
        })
    }

    /// Returns an error for operations that scratch directories (mounts without an under-store) do not support: pins,
    /// quotas, TTLs, lineage, persisting, and jobs that move or free files.
    fn refusal_of(&self, operation: &Operation) -> Option<Failure> {
        let (paths, reason): (Vec<&String>, _) = match operation {
            Operation::SetPinned { path, is_pinned: true } => (vec![path], "has no pins: keep the file open instead"),
            Operation::SetQuota { path, quota_bytes: Some(_) } => (vec![path], "has no quotas, only its --size"),
            Operation::Persist { path } if self.scratch_around(path, Root::Excluded).is_some() => {
                (vec![path], "has no store: save it with `citius cp`")
            }
            Operation::Job(job) => match &**job {
                JobOperation::SetTtl(path, Some(_)) => (vec![path], "has no TTLs: its oldest files go by themselves"),
                JobOperation::Submit(spec) if spec.kind == JobKind::Move => {
                    (spec.paths.iter().chain(&spec.targets).collect(), "may lose files: use `citius cp`, then `rm`")
                }
                JobOperation::Submit(spec) if spec.kind == JobKind::Free => {
                    (spec.paths.iter().collect(), "has the only copy of its files: delete them with `citius rm`")
                }
                _ => return None,
            },
            Operation::Lineage(lineage) if let LineageOperation::Create(spec) = &**lineage => {
                (spec.inputs.iter().chain(&spec.outputs).collect(), "has no lineage: use another mount")
            }
            _ => return None,
        };
        let path = paths.into_iter().find(|path| self.scratch_around(path, Root::Included).is_some())?;
        Some(Failure::new(Status::Unsupported, format!("{path} is in a scratch directory, which {reason}")))
    }

    fn scratch_around(&self, path: &str, root: Root) -> Option<ScratchMount> {
        let path = NamespacePath::parse(path).ok()?;
        self.leader.state(|state| {
            let mount = state.tree().mount_of(&path).filter(|mount| mount.is_scratch())?;
            (root == Root::Included || mount.path != path)
                .then(|| ScratchMount { id: mount.id, root: mount.path.clone() })
        })
    }
}
