//! mkdir, delete and rename: logged as intents, carried out in the under-store, then logged as done.
//!
//! ```text
//!  lock ▶ resolve ▶ IntentBegin ▶ under-store ▶ IntentDone ▶ unlock
//!                       └ a crash, or a store that does not answer: later a background task looks what has happened
//! ```
//!
//! An intent acts once. After an interruption nothing is deleted or replaced any more: the client has seen the failure, and
//! what is at the paths then may be new.
//!
//! An intent runs in a [`Fence`], so it stops with the lease of this master. Its paths stay locked until none of its requests can
//! take effect any more, and a successor assumes such requests for each intent that it finds.

use std::sync::Arc;
use std::time::Duration;

use citius_understore::{
    Condition, Depth, Error as StoreError, Fence, Kind, Lease, Settled, Staged, StagedRecord, Stat, StorePath,
    UnderStore, VersionToken,
};
use citius_wire::{Failure, MountId, NamespacePath, Status};
use futures::StreamExt;
use hashbrown::HashMap;
use parking_lot::Mutex;

use super::batch::Prepared;
use super::batch_cache::{BatchCache, Directory};
use super::conditions::check_replaceable;
use super::join::join_bounded;
use super::locks::{LockGuard, LockRequest, LockScope};
use super::mounts::Mounted;
use super::resolve::{PathEntry, ResolvedPath, not_found};
use super::{FaultPoint, Service, failure};
use crate::state::{Action, Change, Command, Intent, IntentId, PriorVersions};

/// Intents of a group that wait for under-stores at the same time.
const CONCURRENT_MAX: usize = 32;
/// The first pause before a store that did not answer is asked again. It doubles up to [`RETRY_BACKOFF_MAX`].
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(30);
/// An intent is abandoned after this many failures of a reachable store that reports itself unavailable, because its paths
/// stay locked until it ends. The limit allows some minutes of retries: an outage can affect writes only.
const FAILURES_MAX: u32 = 24;
/// An internal error of the store counts as this many failures. It can be transient too, so it gets some seconds of
/// retries.
const STORE_ERROR_WEIGHT: u32 = 3;

/// The staged files of one mount, with the intents to publish them.
#[derive(Default)]
struct StagedOfMount {
    ids: Vec<IntentId>,
    files: Vec<(Box<dyn Staged>, Condition)>,
}

/// How far an intent is.
enum Progress {
    New,
    /// The store has been asked, with this result.
    Acted(StoreResult),
    /// An earlier attempt may have done it, or a part of it.
    Interrupted,
    /// An earlier leader may have done it, or a part of it, and its requests may still be in transit.
    Inherited,
}

/// The outcome of one attempt at an intent.
enum Attempt {
    /// The intent has ended with this result.
    Finished(Result<(), Failure>),
    /// The store is unavailable, and the result unknown: it must be asked again.
    Retry(Failure),
}

impl Service {
    /// Prepares a mkdir. `None` if there is nothing to do: the directory exists in a read-only mount, and `parents` is set.
    pub(super) async fn prepare_mkdir(
        &self,
        path: &NamespacePath,
        parents: bool,
        batch_cache: &BatchCache,
    ) -> Result<Option<Prepared>, Failure> {
        let (resolved, directory) = self.resolve_in_directory(path, batch_cache).await?;
        match resolved.entry {
            PathEntry::Missing => {}
            PathEntry::Directory { is_mount: true, .. } if parents => return Ok(None),
            PathEntry::Directory { .. } if parents => {}
            PathEntry::Directory { .. } | PathEntry::MemoryFile(_) | PathEntry::StoredFile(_) => {
                return Err(Failure::new(Status::AlreadyExists, format!("{path} already exists")));
            }
        }
        if !parents {
            self.check_parent(path, directory, batch_cache).await?;
        }
        if let Err(refusal) = resolved.mounted.check_writable(path) {
            return if matches!(resolved.entry, PathEntry::Missing) { Err(refusal) } else { Ok(None) };
        }
        let action = Action::Mkdir { path: path.as_str().to_owned(), parents };
        Ok(Some(begin_intent(resolved.mounted.id, action, PriorVersions::default())))
    }

    pub(super) async fn prepare_delete(&self, path: &NamespacePath, recursive: bool) -> Result<Prepared, Failure> {
        self.prepare_delete_of(&self.resolve_existing_or_written(path).await?, path, recursive).await
    }

    pub(super) async fn prepare_delete_of(
        &self,
        resolved: &ResolvedPath,
        path: &NamespacePath,
        recursive: bool,
    ) -> Result<Prepared, Failure> {
        if !recursive && matches!(resolved.entry, PathEntry::Directory { is_mount: false, .. }) {
            self.check_empty(resolved, path).await?;
        }
        resolved.mounted.check_writable(path)?;
        let action = Action::Delete { path: path.as_str().to_owned(), recursive };
        let versions = PriorVersions { source: self.version_to_replace(resolved, path).await?, target: None };
        Ok(begin_intent(resolved.mounted.id, action, versions))
    }

    pub(super) async fn prepare_rename(
        &self,
        from: &NamespacePath,
        to: &NamespacePath,
        overwrite: bool,
        batch_cache: &BatchCache,
    ) -> Result<Prepared, Failure> {
        let source = self.resolve_uncached(from).await?;
        let is_directory = match source.entry {
            PathEntry::Missing => return Err(not_found(from)),
            PathEntry::Directory { .. } => true,
            PathEntry::MemoryFile(_) | PathEntry::StoredFile(_) => false,
        };
        let target = self.resolve_uncached(to).await?;
        if target.mounted.id == source.mounted.id && from != to {
            match target.entry {
                PathEntry::Missing => self.check_parent(to, None, batch_cache).await?,
                PathEntry::Directory { .. } => {
                    return Err(Failure::new(
                        Status::AlreadyExists,
                        format!("{to} is a directory and cannot be overwritten: name a path inside it"),
                    ));
                }
                PathEntry::MemoryFile(_) | PathEntry::StoredFile(_) if is_directory || !overwrite => {
                    let message = format!(
                        "{to} already exists: only a file can replace a file, and only with --force; delete it first"
                    );
                    return Err(Failure::new(Status::AlreadyExists, message));
                }
                PathEntry::MemoryFile(_) | PathEntry::StoredFile(_) => {}
            }
        }
        source.mounted.check_writable(from)?;
        let versions = PriorVersions {
            source: self.version_to_replace(&source, from).await?,
            target: self.version_to_replace(&target, to).await?,
        };
        if target.mounted.id == source.mounted.id {
            if is_directory {
                self.prepare_files_for_rename(&source.mounted, from, to).await?;
            } else if matches!(source.entry, PathEntry::MemoryFile(_)) && versions.target.is_some() {
                check_replaceable(&target.mounted.store()?.capabilities(), to)?;
            }
        }
        let (from, to) = (from.as_str().to_owned(), to.as_str().to_owned());
        Ok(begin_intent(source.mounted.id, Action::Rename { from, to, overwrite }, versions))
    }

    /// Checks that the parent directory of a path exists. `known` is the directory if the caller has looked it up already.
    pub(super) async fn check_parent(
        &self,
        path: &NamespacePath,
        known: Option<Arc<Directory>>,
        batch_cache: &BatchCache,
    ) -> Result<(), Failure> {
        let directory = match known {
            Some(directory) => Some(directory),
            None => self.parent_directory(path, batch_cache).await,
        };
        directory.map_or(Ok(()), |directory| directory.existence.clone())
    }

    /// Checks that a directory has no entries, before an intent is logged.
    async fn check_empty(&self, resolved: &ResolvedPath, path: &NamespacePath) -> Result<(), Failure> {
        let is_empty_in_state = self.state(|state| state.children(path, "").next().is_none());
        let mut pages = resolved.mounted.store()?.list(&super::resolve::parse_store_path(&resolved.mounted, path)?, "");
        let mut is_empty = is_empty_in_state;
        while is_empty && let Some(page) = pages.next().await {
            match page {
                Ok(page) => is_empty = page.entries.is_empty() && page.refused.is_empty(),
                Err(StoreError::NotFound { .. }) => break,
                Err(error) => return Err(failure::of_store("listing", &error, path)),
            }
        }
        if is_empty {
            return Ok(());
        }
        let message = format!("{path} is a directory with entries: delete them first, or delete recursively");
        Err(Failure::new(Status::NotEmpty, message))
    }

    /// Carries out intents that were just logged, and logs their results. The locks are held until all intents have ended;
    /// if a store does not answer, the background task that waits for it keeps them.
    pub(super) async fn execute_intents(
        self: &Arc<Self>,
        ids: Vec<IntentId>,
        guard: LockGuard,
    ) -> Vec<Result<(), Failure>> {
        if ids.is_empty() {
            return Vec::new();
        }
        if self.crashes_at(FaultPoint::IntentLogged) {
            return crash(ids.len(), guard);
        }
        let (published, mut fences) = self.publish_small_files(&ids).await;
        let fences: Vec<Fence> = ids.iter().map(|id| fences.remove(id).unwrap_or_else(|| self.fence())).collect();
        let attempts: Vec<Attempt> = join_bounded(ids.len(), CONCURRENT_MAX, |i| {
            let progress = match published.lock().remove(&ids[i]) {
                Some(result) => Progress::Acted(result),
                None => Progress::New,
            };
            self.execute(ids[i], progress, &fences[i])
        })
        .await;
        if self.crashes_at(FaultPoint::IntentActed) {
            return crash(ids.len(), guard);
        }
        let finished = ids.iter().zip(&attempts).filter_map(|(id, attempt)| match attempt {
            Attempt::Finished(result) => Some(self.done_command(*id, result.clone())),
            Attempt::Retry(_) => None,
        });
        let mut logged = self.propose_all(&finished.collect::<Vec<_>>()).await.into_iter();
        let (mut results, mut retried) = (Vec::with_capacity(ids.len()), Vec::new());
        for ((id, fence), attempt) in ids.into_iter().zip(fences).zip(attempts) {
            results.push(match attempt {
                // Success is reported only after the result is logged.
                Attempt::Finished(result) => logged.next().expect("each command has a reply").and(result),
                Attempt::Retry(failure) => {
                    retried.push((id, fence));
                    Err(failure)
                }
            });
        }
        if !retried.is_empty() {
            let service = Arc::clone(self);
            self.runtime.spawn(async move {
                let settle = |i: usize| service.settle(retried[i].0, || Progress::Interrupted, &retried[i].1);
                join_bounded(retried.len(), CONCURRENT_MAX, settle).await;
                drop(guard);
            });
        }
        results
    }

    /// Finds out what became of an intent that was pending when the previous master stopped.
    pub(crate) async fn conclude(self: &Arc<Self>, id: IntentId) {
        let Some(intent) = self.state(|state| state.intent(id).cloned()) else { return };
        let scope = match intent.action {
            Action::Mkdir { .. } | Action::Put { .. } => LockScope::Name,
            Action::Delete { .. } => LockScope::Tree,
            Action::Rename { .. } => LockScope::Rename,
        };
        let paths = intent.action.paths().filter_map(|path| NamespacePath::parse(path).ok());
        let requests: Vec<LockRequest> = paths.map(|path| LockRequest { path, scope }).collect();
        let guard = self.locks.lock(&requests).await;
        self.settle(id, || Progress::Inherited, &self.fence()).await;
        drop(guard);
    }

    /// Waits until the store tells what became of an interrupted intent, and logs that. The caller holds its locks.
    async fn settle(&self, id: IntentId, progress: fn() -> Progress, fence: &Fence) {
        let mut backoff = RETRY_BACKOFF;
        while !self.has_ended() {
            match self.execute(id, progress(), fence).await {
                Attempt::Finished(result) => {
                    if let Err(failure) = &result {
                        tracing::warn!(%failure, "gave up on an intent; its partial changes stay in the under-store");
                    }
                    let command = self.done_command(id, result);
                    match self.propose(None, command.change).await {
                        Ok(_) => return self.pending_intents.remove(id),
                        Err(failure) => tracing::warn!(%failure, "cannot log the result of an intent; retrying"),
                    }
                }
                Attempt::Retry(failure) => tracing::warn!(%failure, "an intent waits for its under-store"),
            }
            tokio::time::sleep(backoff).await;
            backoff = (backoff * 2).min(RETRY_BACKOFF_MAX);
        }
    }

    /// A fence for changes of under-stores that end with the term of this service.
    pub(super) fn fence(&self) -> Fence {
        let (raft, term) = (self.raft.clone(), self.term);
        Fence::new(move || match raft.read_lease() {
            Ok(()) => Lease::Held,
            Err(_) if raft.stopped_by().is_none() && *raft.leadership().borrow() == Some(term) => Lease::Lapsed,
            Err(_) => Lease::Ended,
        })
    }

    /// Makes a fence wait for the requests of the previous leader, which sent none after this term had begun.
    fn expect_inherited_requests(&self, fence: &Fence, store: &dyn UnderStore) {
        // The predecessor of the only master has ended, and its connections were reset.
        let lifetime = if self.began_alone { Duration::ZERO } else { store.request_lifetime() };
        fence.expect_requests_until((self.started + lifetime).into());
    }

    fn done_command(&self, intent: IntentId, result: Result<(), Failure>) -> Command {
        Command { caller: None, change: Change::IntentDone { intent, result } }
    }

    /// Publishes the small files of these intents, those of a mount together. Returns the results, and the fences of the
    /// requests.
    async fn publish_small_files(
        &self,
        ids: &[IntentId],
    ) -> (Mutex<HashMap<IntentId, StoreResult>>, HashMap<IntentId, Fence>) {
        let mut by_mount: HashMap<MountId, StagedOfMount> = HashMap::new();
        for id in ids {
            let Some(staged) = self.staged_files.lock().remove(id) else { continue };
            let Some(intent) = self.state(|state| state.intent(*id).cloned()) else { continue };
            let replaces = intent.versions.source.and_then(|token| VersionToken::new(&token).ok());
            let condition = replaces.map_or(Condition::MustNotExist, Condition::Replaces);
            let of_mount = by_mount.entry(intent.mount).or_default();
            of_mount.ids.push(*id);
            of_mount.files.push((staged, condition));
        }
        let (mut results, mut fences) = (HashMap::new(), HashMap::new());
        for (mount, StagedOfMount { ids, mut files }) in by_mount {
            // Without a store the intents are concluded later.
            let Some(store) = self.mounts.get(mount).and_then(|mounted| mounted.open().cloned()) else { continue };
            let fence = self.fence();
            let Some(published) = fence.run(store.publish_all(&mut files)).await else { break };
            for ((id, published), (staged, _)) in ids.into_iter().zip(published).zip(files) {
                let result = match published {
                    Ok(_) => Ok(ChangedScope::Name),
                    Err(error) => settle_failed_put(&*store, staged, error, &fence).await,
                };
                results.insert(id, result);
                fences.insert(id, fence.clone());
            }
        }
        (Mutex::new(results), fences)
    }

    /// Carries out an intent in its under-store, once. After an interruption, finds out what has happened instead; see
    /// [`conclude`].
    async fn execute(&self, id: IntentId, progress: Progress, fence: &Fence) -> Attempt {
        let Some(intent) = self.state(|state| state.intent(id).cloned()) else { return Attempt::Finished(Ok(())) };
        let target = async {
            let mounted = self.mounts.find(intent.mount)?;
            let store = Arc::clone(mounted.store()?);
            let parse = |path: &str| StorePath::parse(path).map_err(|error| failure::of_mount(&error));
            Ok::<_, Failure>((mounted, store, parse(&intent.store_path)?, parse(&intent.store_path_to)?))
        };
        let (mounted, store, at, to) = match target.await {
            Ok(target) => target,
            Err(failure) if failure.status.is_retryable() => return self.retry_later(&intent, &failure, 0),
            Err(failure) => return Attempt::Finished(Err(failure)),
        };
        // The source of a rename can be missing in the store, if the directory exists only because the state has files below it.
        let may_be_missing = matches!(&intent.action, Action::Rename { from, .. } if self.has_children(from));
        let attempt = async {
            match progress {
                Progress::New => return act(&*store, &intent, &at, &to, may_be_missing).await,
                Progress::Acted(result) => return result,
                Progress::Interrupted => {}
                Progress::Inherited => self.expect_inherited_requests(fence, &*store),
            }
            fence.wait_until_quiet(&*store).await?;
            let age_ms = self.now_ms().saturating_sub(intent.began_ms);
            let began_ms =
                store.traffic().server_now_ms().map_or(intent.began_ms, |now_ms| now_ms.saturating_sub(age_ms));
            conclude(&*store, &Intent { began_ms, ..intent.clone() }, &at, &to, may_be_missing).await
        };
        let Some(outcome) = fence.run(attempt).await else {
            return self.retry_later(&intent, &Failure::new(Status::NotLeader, "this master no longer leads"), 0);
        };
        self.invalidate_cache(&intent, !matches!(outcome, Ok(ChangedScope::Name)));
        if matches!(outcome, Ok(ChangedScope::Tree)) {
            self.follow_hidden_versions(&mounted, &intent).await;
        }
        let cause = || self.pending_intents.cause(id).unwrap_or_else(|| interrupted_failure(&intent));
        match outcome {
            Ok(ChangedScope::Nothing) => Attempt::Finished(Err(cause())),
            // Not a retryable status: a retry would only report that the source is missing.
            Ok(ChangedScope::Unknown) => {
                Attempt::Finished(Err(Failure::new(Status::UnderStore, unknown_result(&cause()).message)))
            }
            Ok(ChangedScope::Name | ChangedScope::Tree) => Attempt::Finished(Ok(())),
            Err(error) => {
                let failure = to_failure(&error, &mounted, &intent);
                let failures = failure_weight(&*store, &error).await;
                let is_over_limit = failures > 0 && self.pending_intents.failure_count(id) + failures >= FAILURES_MAX;
                let is_final = is_over_limit || !error.is_transient();
                if !is_final || !matches!(fence.run(fence.wait_until_quiet(&*store)).await, Some(Ok(()))) {
                    return self.retry_later(&intent, &failure, failures);
                }
                // Not a retryable status: waiting clients must get the error, not repeat the operation.
                let status = if error.is_transient() { Status::UnderStore } else { failure.status };
                Attempt::Finished(Err(Failure { status, ..failure }))
            }
        }
    }

    /// Whether the state has names in a directory.
    fn has_children(&self, path: &str) -> bool {
        NamespacePath::parse(path).is_ok_and(|path| self.state(|state| state.children(&path, "").next().is_some()))
    }

    /// Records that the result of an intent is unknown, with the reason for clients that wait for its paths. `failures` is
    /// its [`failure_weight`].
    fn retry_later(&self, intent: &Intent, failure: &Failure, failures: u32) -> Attempt {
        self.pending_intents.record_failure(intent, failure.clone(), failures);
        Attempt::Retry(unknown_result(failure))
    }

    /// Removes the paths of an intent from the metadata cache, with their subtrees if `is_tree`.
    fn invalidate_cache(&self, intent: &Intent, is_tree: bool) {
        let second = matches!(intent.action, Action::Rename { .. }).then_some(&intent.store_path_to);
        for path in std::iter::once(&intent.store_path).chain(second) {
            if is_tree {
                self.cache.changed_under(intent.mount, path);
            }
            self.record_change(intent.mount, path, None);
        }
    }
}

/// How many of [`FAILURES_MAX`] an error counts for; 0 while the store is unreachable.
async fn failure_weight(store: &dyn UnderStore, error: &StoreError) -> u32 {
    let count = match error {
        _ if error.status() == Status::UnderStore => STORE_ERROR_WEIGHT,
        StoreError::Unreachable { .. } => 1,
        _ => return 0,
    };
    if store.check().await.is_ok() { count } else { 0 }
}

fn begin_intent(mount: MountId, action: Action, versions: PriorVersions) -> Prepared {
    Change::IntentBegin { mount, action, versions }.into()
}

/// Simulates a crash of the master in a test: its locks are never released, and its clients get no result.
fn crash(count: usize, guard: LockGuard) -> Vec<Result<(), Failure>> {
    std::mem::forget(guard);
    (0..count).map(|_| Err(Failure::new(Status::Unavailable, "a test crashed the master here"))).collect()
}

/// Converts a store's error to a failure that names the affected path in the namespace, as far as it is known.
fn to_failure(error: &StoreError, mounted: &Mounted, intent: &Intent) -> Failure {
    let (first, second) = (&intent.store_path, &intent.store_path_to);
    let about = match error {
        StoreError::AlreadyExists { .. } | StoreError::NotADirectory { .. } | StoreError::Conflict { .. }
            if !second.is_empty() =>
        {
            second
        }
        _ => first,
    };
    let doing = doing(intent);
    match mounted.namespace_path(about) {
        Ok(path) => failure::of_store(doing, error, &path),
        Err(_) => failure::of_mount(error),
    }
}

fn doing(intent: &Intent) -> &'static str {
    match intent.action {
        Action::Mkdir { .. } => "making",
        Action::Put { .. } => "writing",
        Action::Delete { .. } => "deleting",
        Action::Rename { .. } => "renaming",
    }
}

/// Which paths of the store a change affected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChangedScope {
    /// None: the change did not happen, or not completely.
    Nothing,
    /// Single names, and nothing below them.
    Name,
    /// Possibly the whole subtree.
    Tree,
    /// The store looks the same whether the change happened or not.
    Unknown,
}

type StoreResult = citius_understore::Result<ChangedScope>;

/// Handles the error of a small file that was perhaps not published: removes the temporary file, or finds out what happened.
async fn settle_failed_put(
    store: &dyn UnderStore,
    mut staged: Box<dyn Staged>,
    error: StoreError,
    fence: &Fence,
) -> StoreResult {
    if error.refuses_publication() {
        // If this fails, the next sweep removes the temporary file.
        let _ = staged.abandon().await;
        return Err(error);
    }
    fence.wait_until_quiet(store).await?;
    match store.settle(&staged.record().not_published_since(0)).await? {
        Settled::Published(_) => Ok(ChangedScope::Name),
        Settled::Absent => Err(error),
    }
}

/// Finds out whether a small file was published, and makes sure that this stays true. No request for it may be in flight.
async fn settle_put(store: &dyn UnderStore, record: &[u8]) -> StoreResult {
    match store.settle(&StagedRecord::decode(record)?.not_published_since(0)).await? {
        Settled::Published(_) => Ok(ChangedScope::Name),
        Settled::Absent => Ok(ChangedScope::Nothing),
    }
}

/// Carries out an intent for the first time.
async fn act(
    store: &dyn UnderStore,
    intent: &Intent,
    at: &StorePath,
    to: &StorePath,
    may_be_missing: bool,
) -> StoreResult {
    match &intent.action {
        Action::Put { record, .. } => settle_put(store, record).await,
        Action::Mkdir { parents: true, .. } => mkdir_all(store, at).await.map(|()| ChangedScope::Name),
        Action::Mkdir { parents: false, .. } => store.mkdir(at).await.map(|()| ChangedScope::Name),
        Action::Delete { .. } | Action::Rename { .. } if intent.moves_overlay_file => {
            delete_hidden(store, at, intent.versions.source.as_deref()).await
        }
        Action::Delete { recursive, .. } => delete(store, at, *recursive).await,
        Action::Rename { overwrite, .. } => match source_exists(store, at, may_be_missing).await? {
            true => rename(store, at, to, *overwrite).await,
            false => Ok(ChangedScope::Tree),
        },
    }
}

/// Finds out what became of an intent that was interrupted, by a crash or because the store did not answer. Nothing is
/// deleted, created or replaced now: other programs may have put new files at its paths since, and whoever asked for the
/// change has seen it fail. A client that still waits is told to try again.
///
/// Only a rename that copies is continued, because its copies are already at the target. It moves the files that were
/// there when it began; `began_ms` must be by the clock of the store.
async fn conclude(
    store: &dyn UnderStore,
    intent: &Intent,
    at: &StorePath,
    to: &StorePath,
    may_be_missing: bool,
) -> StoreResult {
    let prior = &intent.versions;
    let source = find(store, at).await?;
    let is_prior = |stat: &Stat, version: &Option<Vec<u8>>| match version {
        Some(version) => stat.is_file() && stat.token.as_bytes() == version,
        None => !stat.is_file(),
    };
    match &intent.action {
        Action::Mkdir { .. } if source.as_ref().is_some_and(|stat| !stat.is_file()) => return Ok(ChangedScope::Name),
        Action::Mkdir { .. } => return Ok(ChangedScope::Nothing),
        Action::Put { record, .. } => return settle_put(store, record).await,
        Action::Delete { .. } | Action::Rename { .. } if intent.moves_overlay_file => {
            let may_be_left = prior.source.is_some() && source.is_some();
            return Ok(if may_be_left { ChangedScope::Nothing } else { ChangedScope::Name });
        }
        // Another version may be a new file, or a wrong answer of a store that has trouble. Only an empty path proves a
        // deletion.
        Action::Delete { .. } => {
            return Ok(if source.is_some() { ChangedScope::Nothing } else { ChangedScope::Tree });
        }
        Action::Rename { .. } => {}
    }
    let is_source_left = source.as_ref().is_some_and(|stat| is_prior(stat, &prior.source));
    let target = find(store, to).await?;
    let has_target_changed = target.as_ref().is_some_and(|stat| match &prior.target {
        Some(_) => !is_prior(stat, &prior.target),
        None => stat.is_file() == prior.source.is_some(),
    });
    match (is_source_left, has_target_changed) {
        (false, false) if source.is_none() && may_be_missing => Ok(ChangedScope::Tree),
        // In an object store, a version may be a digest: a file that is replaced by the same content keeps it. The source
        // had another version if it was uploaded in parts, but also if another program deleted it before it was copied.
        (false, false) if source.is_none() && target.is_some_and(|stat| stat.is_file()) && prior.target.is_some() => {
            let is_same_content = prior.source == prior.target && !store.capabilities().native_rename;
            Ok(if is_same_content { ChangedScope::Name } else { ChangedScope::Unknown })
        }
        (_, false) => Ok(ChangedScope::Nothing),
        // As for a deletion, another version at the source proves nothing.
        (false, true) if source.is_some() => Ok(ChangedScope::Nothing),
        (false, true) => Ok(ChangedScope::Tree),
        (true, true) if !store.capabilities().native_rename => {
            match store.finish_rename(at, to, intent.began_ms).await {
                // The target is no copy of the source, so both stay.
                Err(StoreError::AlreadyExists { .. }) => Ok(ChangedScope::Nothing),
                // The store may have executed the delete of the first attempt only now.
                Err(error) if is_missing(&error) => Ok(ChangedScope::Unknown),
                finished => finished.map(|_| ChangedScope::Tree),
            }
        }
        // The same file is still at the source, so another program has written the target.
        (true, true) if prior.source.is_some() => Ok(ChangedScope::Nothing),
        // The target of a directory did not exist before. So it has moved, and the source was made anew.
        (true, true) => Ok(ChangedScope::Tree),
    }
}

/// The file or directory at a path, if there is one.
async fn find(store: &dyn UnderStore, path: &StorePath) -> citius_understore::Result<Option<Stat>> {
    match store.stat(path).await {
        Ok(stat) => Ok(Some(stat)),
        Err(error) if is_missing(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The failure for clients while it is unknown whether the under-store has made a change.
pub(super) fn unknown_result(cause: &Failure) -> Failure {
    Failure::new(Status::Unavailable, format!("{cause}; it may have happened, or a part of it"))
}

/// The failure of an intent that was interrupted and did not happen, or not completely.
fn interrupted_failure(intent: &Intent) -> Failure {
    let (doing, path) = (doing(intent), intent.action.paths().next().unwrap_or_default());
    let message = format!("{doing} {path} was interrupted, and is not continued: look at what is there, and try again");
    Failure::new(Status::Unavailable, message)
}

/// Creates a directory and its missing parents. Idempotent; a failure leaves at most some empty directories.
pub(super) async fn mkdir_all(store: &dyn UnderStore, path: &StorePath) -> citius_understore::Result<()> {
    let mut missing = Vec::new();
    let mut next = Some(path.clone());
    while let Some(path) = next.filter(|path| !path.is_root()) {
        match store.stat(&path).await {
            Ok(stat) if stat.kind == Kind::Dir => break,
            Ok(_) => return Err(StoreError::NotADirectory { path: path.to_string() }),
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error),
        }
        next = path.parent();
        missing.push(path);
    }
    for path in missing.iter().rev() {
        match store.mkdir(path).await {
            Err(error) if is_existing_directory(store, path, &error).await? => {}
            other => other?,
        }
    }
    Ok(())
}

async fn is_existing_directory(
    store: &dyn UnderStore,
    path: &StorePath,
    error: &StoreError,
) -> citius_understore::Result<bool> {
    Ok(matches!(error, StoreError::AlreadyExists { .. }) && store.stat(path).await?.kind == Kind::Dir)
}

/// Deletes the version that a file in memory hides, which must not reappear. Anything else at the path is another program's.
async fn delete_hidden(store: &dyn UnderStore, path: &StorePath, hidden: Option<&[u8]>) -> StoreResult {
    if let Some(hidden) = hidden
        && find(store, path).await?.is_some_and(|stat| stat.is_file() && stat.token.as_bytes() == hidden)
        && let Err(error) = store.delete_file(path).await
        && !is_missing(&error)
    {
        return Err(error);
    }
    Ok(ChangedScope::Name)
}

async fn delete(store: &dyn UnderStore, path: &StorePath, recursive: bool) -> StoreResult {
    let deleted = match store.stat(path).await {
        Ok(stat) if stat.kind == Kind::File => store.delete_file(path).await.map(|()| ChangedScope::Name),
        Ok(_) => {
            let depth = if recursive { Depth::Recursive } else { Depth::Empty };
            store.delete_dir(path, depth).await.map(|()| ChangedScope::Tree)
        }
        Err(error) => Err(error),
    };
    match deleted {
        // The path existed only in the state, or another program deleted it first. Nothing is left below it either.
        Err(error) if is_missing(&error) => Ok(ChangedScope::Name),
        other => other,
    }
}

/// Whether the source of a rename exists. A missing source is an error unless `may_be_missing`: another program has deleted
/// it since it was resolved.
async fn source_exists(
    store: &dyn UnderStore,
    path: &StorePath,
    may_be_missing: bool,
) -> citius_understore::Result<bool> {
    match store.stat(path).await {
        Ok(_) => Ok(true),
        Err(error) if may_be_missing && is_missing(&error) => Ok(false),
        Err(error) => Err(error),
    }
}

async fn rename(store: &dyn UnderStore, from: &StorePath, to: &StorePath, overwrite: bool) -> StoreResult {
    let condition = if overwrite { Condition::Any } else { Condition::MustNotExist };
    let moved = store.rename(from, to, &condition).await?;
    Ok(if moved.is_file() { ChangedScope::Name } else { ChangedScope::Tree })
}

fn is_missing(error: &StoreError) -> bool {
    matches!(error, StoreError::NotFound { .. } | StoreError::NotADirectory { .. })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use citius_testbed::Bucket;

    use super::*;

    fn intent(action: Action, versions: PriorVersions) -> Intent {
        let mut paths = action.paths().map(|path| path[1..].to_owned());
        let (store_path, store_path_to) = (paths.next().unwrap(), paths.next().unwrap_or_default());
        drop(paths);
        Intent {
            id: IntentId(std::num::NonZero::<u64>::MIN),
            caller: None,
            mount: MountId(1),
            action,
            store_path,
            store_path_to,
            moves_overlay_file: false,
            versions,
            began_ms: 0,
        }
    }

    /// A rename once reported success if another program deleted the source between the check and the rename.
    #[tokio::test]
    async fn rename_of_a_deleted_source_fails() {
        let store = Bucket::default().mount("");
        let path = StorePath::parse("gone").unwrap();
        assert!(matches!(source_exists(&*store, &path, false).await, Err(StoreError::NotFound { .. })));
        assert!(!source_exists(&*store, &path, true).await.unwrap());
    }

    /// A delete that failed once was reported as done, because the store then named another version of the same file.
    #[tokio::test]
    async fn interrupted_delete_is_done_only_if_nothing_is_there() {
        let bucket = Bucket::default();
        let store = bucket.mount("");
        let (path, nowhere) = (StorePath::parse("file").unwrap(), StorePath::parse("").unwrap());
        let versions = PriorVersions { source: Some(b"another".to_vec()), target: None };
        let intent = intent(Action::Delete { path: "/file".into(), recursive: false }, versions);
        bucket.put_object("file", "content");
        assert_eq!(conclude(&*store, &intent, &path, &nowhere, false).await.unwrap(), ChangedScope::Nothing);
        store.delete_file(&path).await.unwrap();
        assert_eq!(conclude(&*store, &intent, &path, &nowhere, false).await.unwrap(), ChangedScope::Tree);
    }

    /// A rename onto the same content once counted as not done, so that the client's retry reported a missing source.
    #[tokio::test]
    async fn interrupted_rename_may_leave_the_version_of_its_target_unchanged() {
        let bucket = Bucket::default();
        let store = bucket.mount("");
        let (from, to) = (StorePath::parse("from").unwrap(), StorePath::parse("to").unwrap());
        bucket.put_object("to", "content");
        let version = store.stat(&to).await.unwrap().token.as_bytes().to_vec();
        let conclude_with_source = async |source: &[u8]| {
            let action = Action::Rename { from: "/from".into(), to: "/to".into(), overwrite: true };
            let versions = PriorVersions { source: Some(source.to_vec()), target: Some(version.clone()) };
            conclude(&*store, &intent(action, versions), &from, &to, false).await.unwrap()
        };
        assert_eq!(conclude_with_source(&version).await, ChangedScope::Name);
        assert_eq!(conclude_with_source(b"another").await, ChangedScope::Unknown);
        bucket.put_object("from", "content");
        assert_eq!(conclude_with_source(&version).await, ChangedScope::Nothing, "the source is still there");
    }

    /// A store that cannot copy one object reports the same error as a store that is down. The copy was once retried for
    /// ever.
    #[tokio::test]
    async fn only_an_unreachable_store_is_retried_without_limit() {
        let unreachable = StoreError::Unreachable { endpoint: "e".into(), reason: "HTTP 500".into(), advice: "" };
        let store_error = StoreError::WrongCopy { path: "f".into(), reason: "it has another length" };
        let reachable = Bucket::default().mount("");
        assert_eq!(failure_weight(&*reachable, &unreachable).await, 1);
        assert_eq!(failure_weight(&*reachable, &store_error).await, STORE_ERROR_WEIGHT);
        let missing = citius_testbed::open(&citius_understore::MountSpec::new("/nothing/is/here")).unwrap();
        assert_eq!(failure_weight(&*missing, &unreachable).await, 0);
        assert_eq!(failure_weight(&*missing, &store_error).await, 0);
    }
}
