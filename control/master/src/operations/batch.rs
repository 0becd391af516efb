//! Batches of operations. A batch is split into groups of consecutive operations that do not depend on each other: the
//! operations of a group run concurrently, and the groups run in order.
//!
//! ```text
//!  [stat stat | create create | stat | delete rename | complete …]
//!   └ reads ┘   └ one log entry ┘      └ two log entries: the intents, then their results
//! ```
//! A new group begins where the class of the operations changes, where an operation touches a name that the group
//! already touches, or where it needs a directory that the group creates.

use std::sync::Arc;

use citius_understore::act_for;
use citius_wire::{
    Batch, BatchReply, Edit, Failure, NameChange, NamespacePath, ObjectOperation, Operation, Outcome, Serial, Status,
    WriteType,
};
use futures::future::BoxFuture;
use hashbrown::{HashMap, HashSet};

use super::description::{Class, Description};
use crate::callers::{Links, Principal};
use crate::changes::default_root::Creation;
use crate::changes::intents::Actor;
use crate::changes::on_files::sets_attributes;
use crate::fault::FaultPoint;
use crate::jobs::requests::JobAnswer;
use crate::join::join_bounded;
use crate::namespace::batch_cache::BatchCache;
use crate::path_locks::{LockRequest, LockScope, ancestors};
use crate::service::Service;
use crate::state::{AccessChange, Caller, Change, Command, Fate, IntentId, PendingChange, Reply};
use crate::view::AgeLimit;
use crate::writes::Writes;
use crate::writes::writing::CreateOptions;

/// Largest number of operations in a group.
const GROUP_OPERATIONS_MAX: usize = 1024;
/// Limit for the operations of one group that wait for under-stores at the same time.
const CONCURRENT_MAX: usize = 64;

/// An operation of a batch.
struct Item<'a> {
    principal: &'a Principal,
    caller: Caller,
    operation: Operation,
    description: Description,
    /// The original request, if it arrived as an [`Operation::Edit`].
    edit: Option<Box<Edit>>,
}

impl<'a> Item<'a> {
    fn new(principal: &'a Principal, serial: Serial, operation: Operation, writes: &Writes) -> Self {
        let (operation, edit) = match operation {
            Operation::Edit(edit) => (edit.change.clone().into_operation(), Some(edit)),
            other => (other, None),
        };
        let caller = Caller { client: principal.client, serial };
        let description = Description::of(&operation, |file| writes.is_attempt(file));
        Self { principal, caller, operation, description, edit }
    }

    fn write_type(&self) -> Option<WriteType> {
        self.edit.as_ref().map(|edit| edit.write_type)
    }

    fn age_limit(&self) -> AgeLimit {
        let waits_for_store = match &self.operation {
            Operation::Create { write_type, .. } => write_type.is_persisted_at_close(),
            Operation::SetAttributes { .. } => !self.principal.peer.login.is_async_through,
            _ => self.write_type() != Some(WriteType::AsyncThrough),
        };
        AgeLimit::of_change(&self.principal.peer.login, waits_for_store)
    }

    fn actor<'u>(&self, user: Option<&'u str>) -> Actor<'u> {
        let names_key = matches!(self.operation, Operation::Mkdir { .. } | Operation::Object(_));
        let prunes =
            matches!(&self.operation, Operation::Object(it) if matches!(**it, ObjectOperation::PruneDirectory(_)));
        Actor { user, changes_only_key: names_key && self.principal.is_s3_endpoint(), prunes }
    }
}

type Outcomes = Vec<Result<Outcome, Failure>>;

/// The result of validating an operation: a change to append to the Raft log, or an immediate answer.
enum Prepared {
    Change(Change),
    /// The result of an operation that needs no log entry.
    Answered(Result<Outcome, Failure>),
}

impl Service {
    /// Executes a batch. The master has one service for scratch (cache-only) directories and one for everything else.
    /// All operations of the batch must belong to this service.
    pub(super) async fn execute_batch(&self, principal: &Principal, batch: Batch) -> Result<BatchReply, Failure> {
        let client = principal.client;
        // Requests for the cluster's status or about its masters skip the check of the leader's read lease. They must
        // work when the quorum is lost, because their answers explain what is wrong.
        let is_status = |operation: &Operation| match operation {
            Operation::Access(operation) => **operation == citius_wire::AccessOperation::Activity,
            other => matches!(other, Operation::Cluster | Operation::Masters(_)),
        };
        if !batch.operations.iter().all(is_status) {
            self.leader.check_read_lease()?;
        }
        self.writes.recall_for(client, &batch.operations).await?;
        self.mounts.wait_for_first_comparisons(&batch.operations).await;
        let first = batch.first.0;
        let count = batch.operations.len();
        let serials = first..first + count as u64;
        let mut results = Vec::with_capacity(count);
        let mut items = serials
            .zip(batch.operations)
            .map(|(serial, operation)| Item::new(principal, Serial(serial), operation, &self.writes))
            .peekable();
        while let Some(item) = items.next() {
            let class = item.description.class;
            let mut paths = GroupPaths::default();
            // An operation with an invalid path forms its own group, and fails there.
            let is_single = matches!(class, Class::Mount | Class::Exchange) || !paths.try_add(&item);
            let mut group = vec![item];
            while !is_single
                && group.len() < GROUP_OPERATIONS_MAX
                && let Some(item) = items.next_if(|next| next.description.class == class && paths.try_add(next))
            {
                group.push(item);
            }
            results.extend(self.execute_group(class, group).await);
        }
        Ok(BatchReply { results })
    }

    async fn execute_group(&self, class: Class, group: Vec<Item<'_>>) -> Outcomes {
        match class {
            Class::Read => {
                join_bounded(group.len(), CONCURRENT_MAX, |i| {
                    self.read_as(group[i].principal, group[i].caller, &group[i].operation)
                })
                .await
            }
            Class::Backlog => {
                let change = async |i: usize| {
                    let Item { principal, operation, .. } = &group[i];
                    self.access.authorize(principal, operation).await?;
                    self.change_backlog(principal, operation).await
                };
                join_bounded(group.len(), 1, change).await
            }
            Class::Publication => {
                join_bounded(group.len(), group.len(), |i| self.change_backlog(group[i].principal, &group[i].operation))
                    .await
            }
            Class::Job => {
                let mut results = Vec::new();
                for item in group {
                    results.push(self.execute_job_operation(item).await);
                }
                results
            }
            Class::Mount => {
                self.leader.log_provisional(|_| true).await;
                let mut results = Vec::new();
                for item in group {
                    results.push(self.change_mounts(item).await);
                }
                results
            }
            Class::Name => self.execute_name_changes(group).await,
            Class::File => self.execute_file_changes(&group).await,
            Class::Exchange => self.execute_changes(&group).await,
        }
    }

    /// Like [`Self::execute_changes`], but a `PublishIntent` is answered only after the bucket has stored the
    /// permissions that protect the file.
    async fn execute_file_changes(&self, group: &[Item<'_>]) -> Outcomes {
        let results = self.execute_changes(group).await;
        if !self.leader.stores.has_remote() {
            return results;
        }
        let protect = async |i: usize| match (&group[i].operation, &results[i]) {
            (Operation::PublishIntent { file, staged_attributes, .. }, Ok(Outcome::Intent { .. })) => {
                self.writes.protect(*file, staged_attributes.is_some()).await
            }
            _ => Ok(()),
        };
        let protected = join_bounded(group.len(), CONCURRENT_MAX, protect).await;
        protected.into_iter().zip(results).map(|(protected, result)| protected.and(result)).collect()
    }

    /// Like [`Self::execute_changes`], and also removes the TTLs of paths that had already vanished or that vanish
    /// through these changes.
    async fn execute_name_changes(&self, group: Vec<Item<'_>>) -> Outcomes {
        for path in self.settings.ttls_around(group.iter().filter_map(|item| item.description.created_path())) {
            if let Err(failure) = Box::pin(self.settings.end_ttl_if_missing(&path)).await {
                return vec![Err(failure); group.len()];
            }
        }
        let emptied = self.settings.ttls_around(group.iter().filter_map(|item| item.description.removed_path()));
        let results = self.execute_changes(&group).await;
        // These may have been refused because of deferred changes.
        if results.iter().any(|result| result.as_ref().is_err_and(|failure| failure.status == Status::Unavailable)) {
            self.flusher.hasten_names();
        }
        for path in emptied.iter().filter(|_| results.iter().any(Result::is_ok)) {
            if self.leader.state(|state| state.metadata().has_settled_ttl(path))
                && Box::pin(self.settings.end_ttl_if_missing(path)).await.is_err()
            {
                // Ignore the failure. A later change or the background task checks again whether the TTL's path still
                // exists.
                break;
            }
        }
        results
    }

    /// Locks the paths, prepares and logs the changes, carries out their intents, and returns the results.
    async fn execute_changes(&self, group: &[Item<'_>]) -> Outcomes {
        let lock_requests: Vec<&LockRequest> =
            group.iter().filter_map(|item| item.description.locks.as_ref().ok()).flatten().collect();
        let mut batch_cache = BatchCache::new(group.len(), self.leader.key_prefix());
        (batch_cache.is_of_keys, batch_cache.arrived_ms) = (group[0].principal.is_s3_endpoint(), self.leader.now_ms());
        let guard = match (self.resolver.locks.lock_if_free(&lock_requests), group) {
            (Some(guard), _) => guard,
            (None, [_]) => {
                match self
                    .resolver
                    .wait_for_locks(&lock_requests[0].path, self.resolver.locks.lock(&lock_requests))
                    .await
                {
                    Ok(guard) => guard,
                    Err(failure) => return vec![Err(failure)],
                }
            }
            (None, _) => return self.execute_halves(group).await,
        };
        let guard = Arc::new(guard);
        // Validate the operations, or replay the recorded replies of retried ones. The path locks are held, so an
        // earlier attempt at the same operation has ended by now.
        let users: Vec<_> =
            group.iter().map(|item| self.access.user_to_act_for(item.principal, &item.operation)).collect();
        let prepare = |i: usize| act_for(users[i].as_deref(), self.prepare_or_replay(&group[i], &batch_cache));
        let prepared = join_bounded(group.len(), CONCURRENT_MAX, prepare).await;
        let mut commands = Vec::with_capacity(group.len());
        let mut answers = Vec::with_capacity(group.len());
        for (prepared, item) in prepared.into_iter().zip(group) {
            answers.push(match prepared {
                Prepared::Answered(result) => Some(result),
                Prepared::Change(change) => {
                    commands.push(Command { caller: Some(item.caller), change });
                    None
                }
            });
        }
        self.leader.crashes_at(FaultPoint::ChangesPrepared);
        let mut replies = self.leader.propose_all(&commands).await.into_iter().zip(&commands);

        let mut results = Vec::with_capacity(group.len());
        let mut intents: Vec<(usize, IntentId)> = Vec::new();
        for (i, answer) in answers.into_iter().enumerate() {
            results.push(match answer {
                Some(result) => result,
                None => match replies.next().expect("each command has a reply") {
                    (Ok(Reply::Intent(id)), Command { change: Change::Exchange(_), .. }) => {
                        let exchanged = self.intents.execute_exchange(id, group[i].caller, Arc::clone(&guard));
                        Box::pin(act_for(users[i].as_deref(), exchanged)).await.map(|()| Outcome::Done)
                    }
                    (Ok(Reply::Intent(id)), _) => {
                        intents.push((i, id));
                        Ok(Outcome::Done)
                    }
                    // Matching file ids mean that this command created the file. A retried create gets the recorded
                    // reply of its first attempt, with a different file id, and is handled by a later arm.
                    (Ok(Reply::Created { file, epoch }), Command { change: Change::Create(create), .. })
                        if create.file == file =>
                    {
                        let lock_requests =
                            group[i].description.locks.as_ref().expect("a create was logged only if its path is valid");
                        self.writes.outcome_of_create(group[i].principal, &lock_requests[0].path, create, epoch)
                    }
                    (Ok(reply), Command { change: Change::Complete { file, .. }, .. }) => {
                        self.writes.completed.lock().put(*file, ());
                        self.outcome(group[i].principal, reply)
                    }
                    (Ok(reply), Command { change: Change::Access(change), .. })
                        if let AccessChange::RevokeToken(id) = **change =>
                    {
                        self.writes.abort_writes_of_token(id).await.and(self.outcome(group[i].principal, reply))
                    }
                    (Ok(reply), _) => self.outcome(group[i].principal, reply),
                    (Err(failure), _) => Err(failure),
                },
            });
        }
        self.writes.abort_late_creates(group[0].caller.client, &results).await;
        let with_actors = intents.iter().map(|(i, id)| (*id, group[*i].actor(users[*i].as_deref()))).collect();
        let executed = self.intents.execute_intents(with_actors, Arc::clone(&guard)).await;
        for ((i, _), result) in intents.into_iter().zip(executed) {
            results[i] = result.map(|()| Outcome::Done);
        }
        Box::pin(self.set_attributes_on_files(group, &users, results)).await
    }

    /// Applies the attributes that a group of operations has logged to the files themselves, in under-stores that
    /// support file attributes.
    async fn set_attributes_on_files(
        &self,
        group: &[Item<'_>],
        users: &[Option<String>],
        results: Outcomes,
    ) -> Outcomes {
        if !group.iter().any(|item| sets_attributes(&item.operation)) {
            return results;
        }
        let set = async |i: usize| match (&results[i], group[i].description.locks.as_deref()) {
            (Ok(_), Ok([request])) if sets_attributes(&group[i].operation) => {
                act_for(users[i].as_deref(), self.settings.set_on_file(&request.path, &group[i].operation)).await
            }
            _ => Ok(()),
        };
        let all_set = join_bounded(group.len(), CONCURRENT_MAX, set).await;
        all_set.into_iter().zip(results).map(|(set, result)| set.and(result)).collect()
    }

    /// Executes a group in two halves because one of its paths is locked. Repeated splitting leaves only the operations
    /// on that path waiting.
    fn execute_halves<'a>(&'a self, group: &'a [Item<'_>]) -> BoxFuture<'a, Outcomes> {
        let (first, second) = group.split_at(group.len() / 2);
        Box::pin(async move {
            let (mut results, rest) = futures::join!(self.execute_changes(first), self.execute_changes(second));
            results.extend(rest);
            results
        })
    }

    /// Prepares an operation for the log. A retried operation gets the recorded reply of its first attempt.
    async fn prepare_or_replay(&self, item: &Item<'_>, batch_cache: &BatchCache) -> Prepared {
        self.writes
            .log_creates_in_the_way(&item.operation, item.description.locks.as_deref().unwrap_or_default())
            .await;
        let recorded = self.leader.state(|state| match state.sessions().answer(item.caller) {
            Ok(Some(answer)) => Some(answer.clone()),
            Ok(None) => match (&item.operation, item.description.locks.as_deref()) {
                (Operation::Identify(_), Ok([request]))
                    if self
                        .leader
                        .rights_in(state, |rights| rights.check_rights(&item.principal.user, &request.path, 0))
                        .is_ok() =>
                {
                    state.metadata().stable_id(&request.path).map(Reply::Identified).map(Ok)
                }
                _ => None,
            },
            Err(failure) => Some(Err(failure)),
        });
        Prepared::Answered(match recorded {
            None => match self.prepare(item, batch_cache).await {
                Ok(Some(Change::Create(create)))
                    if let Some(created) =
                        self.writes.create_provisionally(item.principal, item.caller, &item.operation, &create) =>
                {
                    created
                }
                Ok(Some(change)) => match self.writes.ask_for_attributes(&item.operation) {
                    Some(request) => Ok(request),
                    None => return Prepared::Change(change),
                },
                Ok(None) => Ok(Outcome::Done),
                Err(failure) => Err(failure),
            },
            // This is a retry, and the under-store change that the first attempt logged is unfinished: it is being
            // resumed after a restart, or waits for the store.
            Some(Ok(Reply::Intent(_))) => {
                Err(Failure::new(Status::Unavailable, "the operation is still in progress: try again"))
            }
            Some(reply) => reply.and_then(|reply| self.outcome(item.principal, reply)),
        })
    }

    /// Prepares an operation for the log; `None` if there is nothing to do.
    async fn prepare(&self, item: &Item<'_>, batch_cache: &BatchCache) -> Result<Option<Change>, Failure> {
        let age_limit = item.age_limit();
        let prepared = self.prepare_within(item, age_limit, batch_cache).await?;
        let Some(Change::IntentBegin { mount, .. }) = &prepared else { return Ok(prepared) };
        if age_limit != AgeLimit::OfMount || !self.leader.is_bucket(*mount) {
            return Ok(prepared);
        }
        if matches!(item.operation, Operation::Rename { .. }) {
            return Ok(prepared);
        }
        // The change was validated against cached metadata, which may be old. That is safe only for a deferred change,
        // which is checked again when it is later applied to the bucket. This one cannot be deferred, so validate it
        // again with recent metadata.
        Box::pin(self.prepare_within(item, AgeLimit::Recent, batch_cache)).await
    }

    /// Executes an operation on jobs that locks no path.
    async fn execute_job_operation(&self, item: Item<'_>) -> Result<Outcome, Failure> {
        self.access.authorize(item.principal, &item.operation).await?;
        let Operation::Job(operation) = item.operation else { unreachable!("it has this class") };
        match Box::pin(self.jobs.execute_job_operation(item.principal, item.caller, *operation)).await? {
            JobAnswer::Logged(reply) => self.outcome(item.principal, reply),
            JobAnswer::Read(outcome) => Ok(Outcome::Job(Box::new(outcome))),
        }
    }

    async fn change_mounts(&self, item: Item<'_>) -> Result<Outcome, Failure> {
        if let Operation::MountAdd { path, .. } | Operation::MountRemove { path, force: false } = &item.operation {
            let path = NamespacePath::parse(path)?;
            self.reader.wait_for_checkpoints(
                &self.leader.state(|state| state.lineage().dependants(path.as_str(), Fate::Deleted)),
            )?;
        }
        self.outcome(item.principal, self.mounts.change_mounts(item.caller, item.operation).await?)
    }

    async fn prepare_within(
        &self,
        item: &Item<'_>,
        age_limit: AgeLimit,
        batch_cache: &BatchCache,
    ) -> Result<Option<Change>, Failure> {
        let lock_requests = item.description.locks.as_ref().map_err(Failure::clone)?;
        let Item { principal, .. } = *item;
        self.access.authorize(principal, &item.operation).await?;
        self.resolver.check_follows_no_link(principal, &item.operation, lock_requests).await?;
        self.intents.check_room_for_index(principal, &item.operation, lock_requests)?;
        let path = || &lock_requests[0].path;
        let prepared = match &item.operation {
            create if let Some(options) = CreateOptions::of(create) => {
                self.writes.prepare_create(principal, path(), options, age_limit, batch_cache).await
            }
            Operation::Mkdir { path: _, parents, attributes } => {
                let attributes = attributes.as_deref();
                let mkdir = self.intents.prepare_mkdir(principal, path(), *parents, attributes, age_limit, batch_cache);
                let Some(mkdir) = mkdir.await? else { return Ok(None) };
                Ok(mkdir)
            }
            Operation::Delete { path: _, recursive } => {
                let seen = match item.edit.as_deref() {
                    Some(Edit { change: NameChange::DeleteSeen(_, seen), .. }) => Some(*seen),
                    _ => None,
                };
                self.intents.prepare_delete(path(), *recursive, Links::of_delete(principal), age_limit, seen).await
            }
            Operation::RecordConflict { path, name } => {
                Ok(Change::Pending(Box::new(PendingChange::SetConflict(path.clone(), Some(name.clone())))))
            }
            Operation::Discard { path } => Ok(Change::Pending(Box::new(PendingChange::Discard(path.clone())))),
            Operation::Rename { from, to, overwrite } => {
                self.prepare_rename(principal, [from, to], *overwrite, age_limit, batch_cache).await
            }
            Operation::Link(from, to) => Box::pin(self.intents.prepare_link(from, to, batch_cache)).await,
            Operation::Exchange(one, other) => {
                Box::pin(self.intents.prepare_exchange(&principal.user, [one, other])).await
            }
            Operation::SetAttributes { path: _, attributes } => {
                if attributes.owner.is_some() || attributes.group.is_some() {
                    // A directory that an S3 put created implicitly may be removed once it is empty, which would lose
                    // this chown. Having an owner does not prevent that, because the put can set one too. So mark the
                    // directory as explicitly created.
                    self.intents.set_implied(std::slice::from_ref(path()), false).await?;
                }
                let change = self.settings.prepare_set_attributes(principal, path(), attributes, age_limit);
                let Some(change) = change.await? else { return Ok(None) };
                Ok(change)
            }
            Operation::SetExtendedAttribute(change) => {
                self.settings.prepare_set_extended(path(), change, age_limit).await
            }
            Operation::Access(operation) => Box::pin(self.access.prepare_access(principal, operation)).await,
            Operation::Identify(text) => {
                // This assigns a stable id, which survives renames and new versions. A new file that is still being
                // written counts as missing, because its id would be left behind if the write were aborted.
                self.resolver.resolve_existing(path()).await.map(|_| Change::Identify(text.clone()))
            }
            Operation::SetLocks(change) => {
                Box::pin(self.leader.prepare_locks(change)).await.map(|()| Change::SetLocks(change.clone()))
            }
            Operation::SetPinned { path: _, is_pinned } => self.settings.prepare_set_pinned(path(), *is_pinned).await,
            Operation::SetQuota { path: _, quota_bytes } => self.settings.prepare_set_quota(path(), *quota_bytes).await,
            Operation::Job(operation) => {
                let change = Box::pin(self.jobs.prepare_job_operation(principal, operation, path()));
                let Some(change) = change.await? else { return Ok(None) };
                return self.reader.after_dependants(change).await.map(Some);
            }
            Operation::Lineage(operation) => Box::pin(self.jobs.prepare_lineage(principal, operation)).await,
            Operation::Object(operation) => Box::pin(self.intents.prepare_object(principal, operation)).await,
            other => self.writes.prepare_file(other),
        }?;
        self.access.authorize_again(principal, &item.operation).await?;
        self.masters.check_no_former_requests(&prepared)?;
        let prepared = self.intents.edit_if_possible(prepared, item.write_type());
        self.flusher.check_marker_order(item.caller, &prepared)?;
        self.flusher.note_parents(&prepared).await;
        self.reader.after_dependants(prepared).await.map(Some)
    }

    async fn prepare_rename(
        &self,
        principal: &Principal,
        [from, to]: [&str; 2],
        overwrite: bool,
        age_limit: AgeLimit,
        batch_cache: &BatchCache,
    ) -> Result<Change, Failure> {
        let from = NamespacePath::parse(from)?;
        let to = NamespacePath::parse(to)?;
        let links = Links::of(principal);
        let rename = self.intents.prepare_rename(&from, &to, overwrite, links, age_limit, batch_cache).await?;
        if self.leader.state(|state| state.mounts().removed().contains(&to)) {
            self.intents.check_meant_for_root(principal, &*self.leader.find_mount(&to)?, &to, Creation::Other).await?;
        }
        self.access.check_move_of_link(&principal.user, &rename)?;
        // A caller that follows symbolic links sees a link as a regular file, and may rename it over its own target by
        // mistake. Other callers skip the check: if they see the same file under both names, those are hard links.
        if links != Links::Seen {
            self.resolver.check_rename_of_link(&from, &to, &rename)?;
        }
        self.settings.check_rename_keeps_settings(&from, &to)?;
        self.access.keep_permissions(&principal.user, &from, &to).await.map(|()| rename)
    }

    /// Executes an operation on the backlog of unpersisted files, or finishes committing a file to its under-store.
    /// These operations are idempotent, so they need no client session to detect retries.
    async fn change_backlog(&self, principal: &Principal, operation: &Operation) -> Result<Outcome, Failure> {
        match operation {
            Operation::Persist { path } => self.flusher.request_persist(&NamespacePath::parse(path)?).await,
            Operation::PersistReport(report) => self.flusher.answer_persist_report(report).await,
            Operation::PublishIntent { file, .. } | Operation::PublishDone { file, .. } => {
                if let Operation::PublishIntent { staged_attributes, .. } = operation {
                    self.writes.protect(*file, staged_attributes.is_some()).await?;
                }
                let step = self.writes.prepare_file(operation)?;
                let guard = self.writes.lock_publication(*file, &step).await?;
                match self.writes.ask_for_attributes(operation) {
                    Some(request) => Ok(request),
                    None => self.outcome(principal, self.writes.log_publication_step(*file, step, guard).await?),
                }
            }
            other => unreachable!("{other:?} does not change the backlog"),
        }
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
        let description = &item.description;
        let Ok(lock_requests) = &description.locks else { return false };
        if !self.created_directories.is_empty()
            && description.required_path().is_some_and(|path| self.created_directories.contains(&path))
        {
            return false;
        }
        let is_added = self.try_add_locks(lock_requests);
        if is_added {
            self.created_directories.extend(description.created_directories());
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

#[cfg(test)]
mod tests {
    use super::*;

    fn lock_requests_of(operation: &Operation) -> Result<Vec<LockRequest>, Failure> {
        Description::of(operation, |_| false).locks
    }

    #[test]
    fn conflicting_paths_start_a_new_group() {
        let delete = |path: &str| lock_requests_of(&Operation::Delete { path: path.into(), recursive: true });
        let mkdir =
            |path: &str| lock_requests_of(&Operation::Mkdir { path: path.into(), parents: false, attributes: None });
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
