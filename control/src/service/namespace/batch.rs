//! Batches of operations. A batch is split into groups of consecutive operations that do not depend on each other: the
//! operations of a group run concurrently, and the groups run in order.
//!
//! ```text
//!  [stat stat | create create | stat | delete rename | complete …]
//!   └ reads ┘   └ one log entry ┘      └ two log entries: the intents, then their results
//! ```
//! A new group begins where the class of the operations changes, where an operation touches a name that the group already
//! touches, or where it needs a directory that the group creates.

use std::sync::Arc;

use citius_wire::{
    AccessOperation, Batch, BatchReply, ClientId, Failure, NamespacePath, ObjectOperation, Operation, Outcome,
    ReservedCreate, Serial, Status,
};
use futures::future::BoxFuture;
use hashbrown::{HashMap, HashSet};

use super::batch_cache::BatchCache;
use super::join::join_bounded;
use super::locks::{LockRequest, LockScope, ancestors};
use super::resolve::{PathEntry, not_found};
use crate::service::jobs::checks;
use crate::service::{FaultPoint, Principal, Service};
use crate::state::{Caller, Change, Command, IntentId, Reply};

/// Largest number of operations in a group.
const GROUP_OPERATIONS_MAX: usize = 1024;
/// Operations of a group that wait for under-stores at the same time.
const CONCURRENT_MAX: usize = 32;

/// The kind of operations in a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    /// Read-only operations.
    Read,
    /// Operations that create, delete, rename or change paths, which stay locked until the change is applied.
    Name,
    /// Operations on a file being written, addressed by its key.
    File,
    /// Changes of mounts, executed one by one.
    Mount,
    /// Changes of the backlog, executed one by one.
    Backlog,
    /// Steps of publications that lock their own paths. They run concurrently, so that the log commits them together.
    Publication,
    /// Operations on jobs that lock no path, executed one by one.
    Job,
}

/// An operation of a batch.
struct Item<'a> {
    principal: &'a Principal,
    caller: Caller,
    operation: Operation,
    /// The paths that it must lock, or the failure if a path is invalid.
    lock_requests: Result<Vec<LockRequest>, Failure>,
    /// The holder for which a create reserves its name. Apart from that, it is an ordinary create.
    holder: Option<ClientId>,
}

impl<'a> Item<'a> {
    fn new(principal: &'a Principal, serial: Serial, operation: Operation) -> Self {
        let (operation, holder) = match operation {
            Operation::CreateReserved(create) => {
                let ReservedCreate { path, write_type, holder } = *create;
                (Operation::Create { path, overwrite: false, parents: false, write_type, block_bytes: 0 }, Some(holder))
            }
            other => (other, None),
        };
        let caller = Caller { client: principal.client, serial };
        Self { principal, caller, lock_requests: lock_requests_of(&operation), operation, holder }
    }
}

type Outcomes = Vec<Result<Outcome, Failure>>;

impl Class {
    fn of(operation: &Operation, service: &Service) -> Self {
        match operation {
            Operation::Persist { .. } | Operation::PersistReport(_) => Self::Backlog,
            Operation::PublishDone { .. } => Self::Publication,
            Operation::PublishIntent { file, .. } if service.is_attempt(*file) => Self::Publication,
            Operation::Create { .. }
            | Operation::Mkdir { .. }
            | Operation::Delete { .. }
            | Operation::SetAttributes { .. }
            | Operation::SetExtendedAttribute(_)
            | Operation::Identify(_)
            | Operation::SetPinned { .. }
            | Operation::SetQuota { .. }
            | Operation::Rename { .. } => Self::Name,
            Operation::MountAdd { .. } | Operation::MountRemove { .. } | Operation::MountSet { .. } => Self::Mount,
            Operation::Job(operation) if checks::locks_paths(operation) => Self::Name,
            Operation::Job(_) => Self::Job,
            Operation::Object(operation) if operation.changed_path().is_some() => Self::Name,
            Operation::Access(it) if matches!(**it, AccessOperation::ChangeAcl(..)) => Self::Name,
            other if other.is_mutation() => Self::File,
            _ => Self::Read,
        }
    }
}

impl Service {
    /// Executes a batch. Each operation has its own result.
    pub(crate) async fn batch(
        self: &Arc<Self>,
        principal: &Principal,
        mut batch: Batch,
    ) -> Result<BatchReply, Failure> {
        let client = principal.client;
        batch.operations.iter_mut().for_each(|operation| principal.translate(operation));
        // `Cluster` is answered also without a lease, from the last known state: its warnings say what is wrong.
        if !batch.operations.iter().all(|operation| matches!(operation, Operation::Cluster | Operation::Masters(_))) {
            self.check_read_lease()?;
        }
        self.wait_for_first_comparisons(&batch.operations).await;
        let first = batch.first.0;
        let count = batch.operations.len();
        let serials = first.checked_add(count as u64).map(|end| first..end);
        let overflow = || Failure::new(Status::InvalidArgument, "the serial numbers of the batch overflow");
        let serials = serials.ok_or_else(overflow)?;
        let created =
            self.create_many(&principal.user, Caller { client, serial: batch.first }, &batch.operations).await;
        let mut results = created.unwrap_or_else(|| Vec::with_capacity(count));
        let mut items = serials
            .zip(batch.operations)
            .skip(results.len())
            .map(|(serial, operation)| Item::new(principal, Serial(serial), operation))
            .peekable();
        while let Some(item) = items.next() {
            let class = Class::of(&item.operation, self);
            let mut paths = GroupPaths::default();
            // An operation with an invalid path forms its own group, and fails there.
            let is_single = class == Class::Mount || !paths.try_add(&item);
            let mut group = vec![item];
            while !is_single && group.len() < GROUP_OPERATIONS_MAX {
                match items.next_if(|next| Class::of(&next.operation, self) == class && paths.try_add(next)) {
                    Some(item) => group.push(item),
                    None => break,
                }
            }
            results.extend(self.execute_group(class, group).await);
        }
        self.abort_late_creates(client, &results).await;
        Ok(BatchReply { results })
    }

    async fn execute_group(self: &Arc<Self>, class: Class, group: Vec<Item<'_>>) -> Outcomes {
        match class {
            Class::Read => {
                join_bounded(group.len(), CONCURRENT_MAX, |i| {
                    self.read_as(group[i].principal, group[i].caller, &group[i].operation)
                })
                .await
            }
            Class::Backlog => {
                let mut results = Vec::new();
                for Item { principal, operation, .. } in &group {
                    results.push(
                        async {
                            self.authorize(principal, operation).await?;
                            self.change_backlog(operation).await
                        }
                        .await,
                    );
                }
                results
            }
            Class::Publication => {
                join_bounded(group.len(), group.len(), |i| self.change_backlog(&group[i].operation)).await
            }
            Class::Job => {
                let mut results = Vec::new();
                for item in group {
                    let allowed = self.authorize(item.principal, &item.operation).await;
                    let Operation::Job(operation) = item.operation else { unreachable!("it has this class") };
                    results.push(match allowed {
                        Ok(()) => Box::pin(self.execute_job_operation(item.principal, item.caller, *operation)).await,
                        Err(refusal) => Err(refusal),
                    });
                }
                results
            }
            Class::Mount => {
                let mut results = Vec::new();
                for item in group {
                    results.push(self.change_mounts(item.caller, item.operation).await);
                }
                results
            }
            Class::Name => self.execute_name_changes(group).await,
            Class::File => self.execute_changes(&group).await,
        }
    }

    /// As [`Service::execute_changes`], and ends the TTLs of paths that have vanished before or through the changes.
    async fn execute_name_changes(self: &Arc<Self>, group: Vec<Item<'_>>) -> Outcomes {
        let created = group.iter().filter_map(|item| match item.operation {
            Operation::Create { .. } | Operation::Mkdir { .. } | Operation::Rename { .. } => {
                item.lock_requests.as_ref().ok()?.last()
            }
            _ => None,
        });
        for path in self.ttls_around(created.map(|request| &request.path)) {
            if let Err(failure) = Box::pin(self.end_ttl_if_missing(&path)).await {
                return vec![Err(failure); group.len()];
            }
        }
        let removed = group.iter().filter_map(|item| match item.operation {
            Operation::Delete { .. } | Operation::Rename { .. } | Operation::Job(_) | Operation::Object(_) => {
                item.lock_requests.as_ref().ok()?.first().filter(|request| request.scope >= LockScope::Tree)
            }
            _ => None,
        });
        let emptied = self.ttls_around(removed.map(|request| &request.path));
        let results = self.execute_changes(&group).await;
        for path in emptied.iter().filter(|_| results.iter().any(Result::is_ok)) {
            if self.state(|state| state.has_settled_ttl(path)) && Box::pin(self.end_ttl_if_missing(path)).await.is_err()
            {
                // The next change there, or the background, looks again.
                break;
            }
        }
        results
    }

    /// Locks the paths, prepares and logs the changes, carries out their intents, and returns the results.
    async fn execute_changes(self: &Arc<Self>, group: &[Item<'_>]) -> Outcomes {
        let lock_requests: Vec<&LockRequest> =
            group.iter().filter_map(|item| item.lock_requests.as_ref().ok()).flatten().collect();
        let guard = match (self.namespace.locks.lock_if_free(&lock_requests), group) {
            (Some(guard), _) => guard,
            (None, [_]) => {
                match self.wait_for_locks(&lock_requests[0].path, self.namespace.locks.lock(&lock_requests)).await {
                    Ok(guard) => guard,
                    Err(failure) => return vec![Err(failure)],
                }
            }
            (None, _) => return self.execute_halves(group).await,
        };
        // The locks are held, so an earlier attempt at the same operation has ended by now.
        let batch_cache = BatchCache::new(group.len(), self.key_prefix());
        let prepared =
            join_bounded(group.len(), CONCURRENT_MAX, |i| self.prepare_or_replay(&group[i], &batch_cache)).await;
        let mut commands = Vec::with_capacity(group.len());
        let proposed: Vec<Result<(), Result<Outcome, Failure>>> = (prepared.into_iter().zip(group))
            .map(|(prepared, item)| {
                commands.push(Command { caller: Some(item.caller), change: prepared? });
                Ok(())
            })
            .collect();
        self.crashes_at(FaultPoint::ChangesPrepared);
        let mut replies = self.propose_all(&commands).await.into_iter().zip(&commands);

        let mut results = Vec::with_capacity(group.len());
        let mut intents: Vec<(usize, IntentId)> = Vec::new();
        for (i, proposed) in proposed.into_iter().enumerate() {
            results.push(match proposed {
                Err(result) => result,
                Ok(()) => match replies.next().expect("each command has a reply") {
                    (Ok(Reply::Intent(id)), _) => {
                        intents.push((i, id));
                        Ok(Outcome::Done)
                    }
                    // For a retried create, the log returns its first reply, whose file key differs from the new one.
                    (Ok(Reply::Created { file, epoch }), Command { change: Change::Create(create), .. })
                        if file == create.file =>
                    {
                        let lock_requests =
                            group[i].lock_requests.as_ref().expect("a create was logged only if its path is valid");
                        self.outcome_of_create(&lock_requests[0].path, create, epoch)
                    }
                    (Ok(reply), Command { change: Change::Complete { file, .. }, .. }) => {
                        self.writes.completed.record(*file);
                        self.outcome(reply)
                    }
                    (Ok(reply), _) => self.outcome(reply),
                    (Err(failure), _) => Err(failure),
                },
            });
        }
        let executed = self.execute_intents(intents.iter().map(|(_, id)| *id).collect(), guard).await;
        for ((i, _), result) in intents.into_iter().zip(executed) {
            results[i] = result.map(|()| Outcome::Done);
        }
        results
    }

    /// Splits a group that needs a path that is locked, so that only the operations that need it wait.
    fn execute_halves<'a>(self: &'a Arc<Self>, group: &'a [Item<'_>]) -> BoxFuture<'a, Outcomes> {
        let (first, second) = group.split_at(group.len() / 2);
        Box::pin(async move {
            let (mut results, rest) = futures::join!(self.execute_changes(first), self.execute_changes(second));
            results.extend(rest);
            results
        })
    }

    /// Prepares an operation for the log; or returns its result as `Err`, if there is nothing to log. A retried operation
    /// gets the recorded reply of its first attempt.
    async fn prepare_or_replay(
        &self,
        item: &Item<'_>,
        batch_cache: &BatchCache,
    ) -> Result<Change, Result<Outcome, Failure>> {
        let recorded = self.state(|state| match state.answer(item.caller) {
            Ok(Some(Ok(reply))) => Some(Ok(reply.clone())),
            Ok(Some(Err(failure))) => Some(Err(failure.clone())),
            Ok(None) => match (&item.operation, item.lock_requests.as_deref()) {
                (Operation::Identify(_), Ok([request]))
                    if self
                        .rights_in(state, |rights| rights.check_rights(&item.principal.user, &request.path, 0))
                        .is_ok() =>
                {
                    state.stable_id(&request.path).map(Reply::Identified).map(Ok)
                }
                _ => None,
            },
            Err(failure) => Some(Err(failure)),
        });
        match recorded {
            None => match self.prepare(item, batch_cache).await {
                Ok(prepared) => prepared.ok_or(Ok(Outcome::Done)),
                Err(failure) => Err(Err(failure)),
            },
            Some(Err(failure)) => Err(Err(failure)),
            // The intent is still pending: resumed after a restart, or waiting for its under-store.
            Some(Ok(Reply::Intent(_))) => {
                let message = "the operation is still in progress: try again";
                Err(Err(Failure::new(Status::Unavailable, message)))
            }
            Some(Ok(reply)) => Err(self.outcome(reply)),
        }
    }

    /// Prepares an operation for the log; `None` if there is nothing to do.
    async fn prepare(&self, item: &Item<'_>, batch_cache: &BatchCache) -> Result<Option<Change>, Failure> {
        let lock_requests = item.lock_requests.as_ref().map_err(Failure::clone)?;
        let Item { principal, .. } = *item;
        self.authorize(principal, &item.operation).await?;
        let prepared = match &item.operation {
            Operation::Create { path: _, overwrite, parents, write_type, block_bytes } => {
                let options = crate::service::write::writing::CreateOptions {
                    overwrite: *overwrite,
                    parents: *parents,
                    write_type: *write_type,
                    block_bytes: *block_bytes,
                };
                self.prepare_create(principal, &lock_requests[0].path, options, batch_cache).await
            }
            Operation::Mkdir { path: _, parents } => {
                let Some(mkdir) = self.prepare_mkdir(principal, &lock_requests[0].path, *parents, batch_cache).await?
                else {
                    return Ok(None);
                };
                Ok(mkdir)
            }
            Operation::Delete { path: _, recursive } => self.prepare_delete(&lock_requests[0].path, *recursive).await,
            Operation::Rename { from, to, overwrite } => {
                let (from, to) = (NamespacePath::parse(from)?, NamespacePath::parse(to)?);
                let rename = self.prepare_rename(&from, &to, *overwrite, batch_cache).await?;
                self.check_rename_of_link(&from, &to, &rename)?;
                self.check_rename_keeps_settings(&from, &to).map(|()| rename)
            }
            Operation::SetAttributes { path: _, attributes } => {
                self.prepare_set_attributes(&lock_requests[0].path, attributes).await
            }
            Operation::SetExtendedAttribute(change) => self.prepare_set_extended(&lock_requests[0].path, change).await,
            Operation::Access(operation) => Box::pin(self.prepare_access(principal, operation)).await,
            Operation::Identify(path) => {
                // Not for a new file that is being written: its id would outlast a write that is given up.
                match self.resolve_uncached(&lock_requests[0].path).await?.entry {
                    PathEntry::Missing => Err(not_found(&lock_requests[0].path)),
                    _ => Ok(Change::Identify(path.clone())),
                }
            }
            Operation::SetLocks(change) => Ok(Change::SetLocks(change.clone())),
            Operation::SetPinned { path: _, is_pinned } => {
                self.prepare_set_pinned(&lock_requests[0].path, *is_pinned).await
            }
            Operation::SetQuota { path: _, quota_bytes } => {
                self.prepare_set_quota(&lock_requests[0].path, *quota_bytes).await
            }
            Operation::Job(operation) => {
                return Box::pin(self.prepare_job_operation(principal, operation, &lock_requests[0].path)).await;
            }
            Operation::Lineage(operation) => Box::pin(self.prepare_lineage(principal, operation)).await,
            Operation::Object(operation) => Box::pin(self.prepare_object(principal, operation)).await,
            other => self.prepare_file(other),
        }?;
        self.check_no_former_requests(&prepared)?;
        self.check_marker_order(item.caller, &prepared)?;
        Ok(Some(match (prepared, item.holder) {
            (Change::Create(create), Some(holder)) => Change::CreateReserved { create: Box::new(create), holder },
            (prepared, _) => prepared,
        }))
    }
}

/// The paths that a group touches.
#[derive(Default)]
struct GroupPaths {
    paths: HashMap<String, LockScope>,
    /// The directories above these paths.
    ancestors: HashSet<String>,
    /// Directories that the group creates, or may create.
    created_directories: HashSet<NamespacePath>,
}

impl GroupPaths {
    /// Adds an operation to the group if its paths are valid and do not conflict with the group, and the group does not
    /// create the directory that the operation needs. Returns whether it was added.
    fn try_add(&mut self, item: &Item<'_>) -> bool {
        let Ok(lock_requests) = &item.lock_requests else { return false };
        if !self.created_directories.is_empty()
            && directory_required_by(&item.operation)
                .is_some_and(|directory| self.created_directories.contains(&directory))
        {
            return false;
        }
        let is_added = self.try_add_locks(lock_requests);
        if is_added {
            let (mut next, creates_parents) = directories_created_by(&item.operation, lock_requests);
            while let Some(directory) = next.filter(|directory| !directory.is_root()) {
                next = directory.parent().filter(|_| creates_parents);
                self.created_directories.insert(directory);
            }
        }
        is_added
    }

    /// Adds all of these locks, or none if one conflicts.
    fn try_add_locks(&mut self, lock_requests: &[LockRequest]) -> bool {
        let has_inner_conflict = lock_requests
            .iter()
            .enumerate()
            .any(|(i, request)| lock_requests[..i].iter().any(|other| request.conflicts_with(other)));
        if has_inner_conflict || lock_requests.iter().any(|request| self.conflicts_with(request)) {
            return false;
        }
        for request in lock_requests {
            self.paths.insert(request.path.as_str().to_owned(), request.scope);
            for ancestor in ancestors(request.path.as_str()) {
                if self.ancestors.contains(ancestor) {
                    break;
                }
                self.ancestors.insert(ancestor.to_owned());
            }
        }
        true
    }

    fn conflicts_with(&self, request: &LockRequest) -> bool {
        let path = request.path.as_str();
        self.paths.contains_key(path)
            || ancestors(path).any(|ancestor| self.paths.get(ancestor).is_some_and(|scope| *scope >= LockScope::Tree))
            || request.scope >= LockScope::Tree && self.ancestors.contains(path)
    }
}

/// The directory that an operation creates, or may create, and whether it also creates missing parents.
fn directories_created_by(operation: &Operation, lock_requests: &[LockRequest]) -> (Option<NamespacePath>, bool) {
    let path = lock_requests.first().map(|request| &request.path);
    match operation {
        Operation::Mkdir { parents, .. } => (path.cloned(), *parents),
        Operation::Create { parents: true, .. } => (path.and_then(NamespacePath::parent), true),
        _ => (None, false),
    }
}

/// The directory that must exist for an operation.
fn directory_required_by(operation: &Operation) -> Option<NamespacePath> {
    let path = match operation {
        Operation::Create { path, parents: false, .. } | Operation::Mkdir { path, parents: false } => path,
        Operation::Rename { to, .. } => to,
        Operation::SetAttributes { path, .. }
        | Operation::SetPinned { path, .. }
        | Operation::SetQuota { path, .. } => return NamespacePath::parse(path).ok(),
        _ => return None,
    };
    NamespacePath::parse(path).ok()?.parent()
}

/// The paths that an operation must lock.
fn lock_requests_of(operation: &Operation) -> Result<Vec<LockRequest>, Failure> {
    let request = |path: &str, scope| NamespacePath::parse(path).map(|path| LockRequest { path, scope });
    Ok(match operation {
        Operation::Mkdir { path, .. }
        | Operation::Identify(path)
        | Operation::SetAttributes { path, .. }
        | Operation::SetPinned { path, .. }
        | Operation::SetQuota { path, .. } => {
            vec![request(path, LockScope::Name)?]
        }
        Operation::SetExtendedAttribute(change) => vec![request(&change.path, LockScope::Name)?],
        // A new file needs the subtree too: a change below its path could make a directory there.
        Operation::Create { path, .. } | Operation::Delete { path, .. } => {
            vec![request(path, LockScope::Tree)?]
        }
        Operation::Rename { from, to, .. } => {
            let (from, to) = (request(from, LockScope::Rename)?, request(to, LockScope::Rename)?);
            // A rename into itself is refused later: until then the outer lock is enough.
            match (to.path.is_under(&from.path), from.path.is_under(&to.path)) {
                (true, _) => vec![from],
                (_, true) => vec![to],
                _ => vec![from, to],
            }
        }
        Operation::Access(it) if let AccessOperation::ChangeAcl(path, _) = &**it => {
            vec![request(path, LockScope::Name)?]
        }
        Operation::Job(operation) => checks::lock_requests(operation)?,
        Operation::Object(operation) if let Some(path) = operation.changed_path() => {
            let is_delete = !matches!(**operation, ObjectOperation::Change(_));
            vec![request(path, if is_delete { LockScope::Tree } else { LockScope::Name })?]
        }
        _ => Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conflicting_paths_start_a_new_group() {
        let delete = |path: &str| lock_requests_of(&Operation::Delete { path: path.into(), recursive: true });
        let mkdir = |path: &str| lock_requests_of(&Operation::Mkdir { path: path.into(), parents: false });
        let mut paths = GroupPaths::default();
        assert!(paths.try_add_locks(&mkdir("/a/b").unwrap()) && paths.try_add_locks(&mkdir("/a/c").unwrap()));
        assert!(!paths.try_add_locks(&mkdir("/a//b").unwrap()), "the same path, spelled differently");
        assert!(!paths.try_add_locks(&delete("/a").unwrap()), "a subtree that contains a path of the group");
        assert!(paths.try_add_locks(&delete("/d").unwrap()) && !paths.try_add_locks(&mkdir("/d/e").unwrap()));
        let rename = Operation::Rename { from: "/x".into(), to: "/x/y".into(), overwrite: false };
        assert_eq!(lock_requests_of(&rename).unwrap().len(), 1);
        assert!(mkdir("relative").is_err());
    }
}
