//! Executes mkdir, link, delete and rename. Each is first logged as an *intent* (a write-ahead record), then carried
//! out in the under-store, then logged as done.
//!
//! ```text
//!  lock ▶ resolve ▶ IntentBegin ▶ under-store ▶ IntentDone ▶ unlock
//!                       └ after a crash or a silent store, a background task finds out what happened
//! ```
//!
//! An intent is executed at most once. An interrupted intent is not started again, because the client has seen it fail
//! and the paths may have new files by then. Only a rename by copying continues where it stopped.
//!
//! An intent runs in a [`Fence`], so it stops with the lease of this master. Its paths stay locked until none of its
//! requests can take effect any more, and a new leader assumes that each unfinished intent has requests in flight.
//!
//! `prepare.rs` has the checks before an intent is logged, and `store_change.rs` its requests to the under-store.

use std::sync::Arc;
use std::time::Duration;

use citius_rpc::{Backoff, Tokio};
use citius_understore::{Error as StoreError, Fence, MovedFile, StorePath, UnderStore, act_for};
use citius_wire::{Failure, MountId, NamespacePath, Status};

use super::Intents;
use super::prepare::has_entries;
use super::store_change::{ChangedScope, StoreChange, mkdir_all_missing};
use crate::callers::ESCAPE;
use crate::failure;
use crate::fault::FaultPoint;
use crate::join::join_bounded;
use crate::namespace::pending_intents::unknown_result;
use crate::namespace::renamed::RenameStart;
use crate::path_locks::{LockGuard, LockRequest, LockScope};
use crate::state::{Action, BucketChange, Change, CopiedFile, Intent, IntentId, Upload};
use crate::stores::table::Mounted;
use crate::view::{AgeLimit, Found, FoundFile, KnownDirectories, StoreWait};

/// Limit for the under-store changes (intents) that one group of batched operations runs concurrently.
const CONCURRENT_MAX: usize = 64;
/// A rename by copying logs the modification times of the copied files. One log command holds at most this many files.
const COPIED_FILES_MAX: usize = 1000;
/// The pauses before a store that did not answer is asked again.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(30));
/// An under-store change (intent) is abandoned after this many "unavailable" errors from a store that is otherwise
/// reachable. A limit is needed because the intent's paths stay locked meanwhile. It allows some minutes of retries,
/// since a real outage may affect only writes.
const FAILURES_MAX: u32 = 24;
/// An internal error of the under-store counts as this many failures towards `FAILURES_MAX`. Such an error can be
/// transient too, so it gets some seconds of retries.
const STORE_ERROR_WEIGHT: u32 = 3;

/// The caller on whose behalf an intent is carried out. It is not logged, because only the first attempt needs it.
#[derive(Clone, Copy, Default)]
pub(crate) struct Actor<'a> {
    /// The user to [act for](act_for).
    pub(crate) user: Option<&'a str>,
    /// Whether a bucket gets no markers for the directories above the path, as an S3 client expects.
    pub(crate) changes_only_key: bool,
    /// Whether it only cleans up a directory whose last key it has deleted.
    pub(crate) prunes: bool,
}

/// Whether an intent has been attempted before.
#[derive(Clone, Copy)]
enum Progress<'a> {
    New(Actor<'a>),
    /// An earlier attempt may have carried out all or part of the intent.
    Interrupted,
    /// An earlier leader may have carried out all or part of the intent, and that leader's requests may still be in
    /// transit.
    Inherited,
}

/// The outcome of one attempt at an intent.
enum Attempt {
    /// The intent has ended with this result.
    Finished(Result<(), Failure>),
    /// The log has ended the intent already, with this result.
    Ended(Result<(), Failure>),
    /// A rename has succeeded by copying these files.
    Copied(MountId, Vec<CopiedFile>),
    /// The result is not known yet, usually because the under-store is unavailable. The store must be asked again
    /// later.
    Retry(Failure),
}

impl Intents {
    /// Carries out intents (logged mkdirs, links, deletes and renames) in their under-stores, each [as its
    /// user](act_for), and logs the results. The path locks in `guard` are held until all have ended. If a store does
    /// not answer, its intent returns an error, and a background task keeps the locks until the outcome is known.
    pub(crate) async fn execute_intents(
        self: &Arc<Self>,
        with_actors: Vec<(IntentId, Actor<'_>)>,
        guard: Arc<LockGuard>,
    ) -> Vec<Result<(), Failure>> {
        let (ids, actors): (Vec<_>, Vec<_>) = with_actors.into_iter().unzip();
        if ids.is_empty() {
            return Vec::new();
        }
        if self.leader.crashes_at(FaultPoint::IntentLogged) {
            return crash(ids.len(), guard);
        }
        let fences: Vec<Fence> = ids.iter().map(|_| self.leader.fence()).collect();
        let wait = StoreWait::begin();
        let attempts = join_bounded(ids.len(), CONCURRENT_MAX, |i| {
            act_for(actors[i].user, self.execute(ids[i], Progress::New(actors[i]), &fences[i]))
        })
        .await;
        drop(wait);
        if self.leader.crashes_at(FaultPoint::IntentActed) {
            return crash(ids.len(), guard);
        }
        let done = |intent, result| Change::IntentDone { intent, result };
        let finished = ids.iter().zip(&attempts).filter_map(|(id, attempt)| match attempt {
            Attempt::Finished(result) => Some(done(*id, result.clone())),
            Attempt::Copied(..) => Some(done(*id, Ok(()))),
            Attempt::Ended(_) | Attempt::Retry(_) => None,
        });
        let changes = finished.chain(attempts.iter().flat_map(stamp_changes)).collect();
        let mut logged = self.leader.propose_own(changes).await.into_iter();
        let mut results = Vec::with_capacity(ids.len());
        let mut retried = Vec::new();
        for ((id, fence), attempt) in ids.into_iter().zip(fences).zip(attempts) {
            results.push(match attempt {
                // Success is reported only after the result is logged.
                Attempt::Finished(result) => logged.next().expect("each command has a reply").and(result),
                Attempt::Copied(..) => logged.next().expect("each command has a reply").map(drop),
                Attempt::Ended(result) => result,
                Attempt::Retry(failure) => {
                    retried.push((id, fence));
                    Err(failure)
                }
            });
        }
        if !retried.is_empty() {
            let intents = Arc::clone(self);
            self.leader.runtime.spawn(async move {
                let settle = |i: usize| intents.settle(retried[i].0, Progress::Interrupted, &retried[i].1);
                join_bounded(retried.len(), CONCURRENT_MAX, settle).await;
                drop(guard);
            });
        }
        results
    }

    /// Finds out whether an under-store change (intent) that the previous leader left unfinished took effect, and logs
    /// the result.
    pub(crate) async fn conclude(self: &Arc<Self>, id: IntentId) {
        let Some(intent) = self.leader.state(|state| state.intents().get(id).cloned()) else { return };
        let scope = match intent.action {
            Action::Mkdir { .. } => LockScope::Name,
            Action::Delete { .. } | Action::Link { .. } => LockScope::Tree,
            Action::Rename { .. } => LockScope::Rename,
        };
        let paths = intent.action.paths().filter_map(|path| NamespacePath::parse(path).ok());
        let requests: Vec<LockRequest> = paths.map(|path| LockRequest { path, scope }).collect();
        // If this rename is a step in swapping two paths, take no locks: the exchange already holds them.
        let is_locked =
            self.leader.state(|state| state.intents().exchanges().any(|exchange| exchange.is_next(&intent.action)));
        let guard = self.resolver.locks.lock(if is_locked { &[] } else { &requests[..] }).await;
        self.settle(id, Progress::Inherited, &self.leader.fence()).await;
        drop(guard);
    }

    /// Whether an intent carries out a deferred change: one that was acknowledged to the client before it was made in
    /// the bucket. If such an intent fails, the flusher retries the change with a new intent.
    fn will_be_repeated(&self, id: IntentId) -> bool {
        self.leader.state(|state| {
            let intent = state.intents().get(id).filter(|intent| intent.caller.is_none());
            intent.is_some_and(|intent| intent.action.paths().all(|path| state.pending().deferred(path).is_some()))
        })
    }

    /// Queries the under-store until it is known whether an interrupted intent took effect, and logs the result. The
    /// caller holds the locks on the intent's paths.
    async fn settle(&self, id: IntentId, progress: Progress<'_>, fence: &Fence) {
        let mut backoff = RETRY_BACKOFF;
        while !self.leader.has_ended() {
            match self.execute(id, progress, fence).await {
                Attempt::Finished(result) => {
                    if let Err(failure) = &result
                        && !self.will_be_repeated(id)
                    {
                        tracing::warn!(%failure, "gave up on an intent; its partial changes stay in the under-store");
                    }
                    match self.leader.propose(None, Change::IntentDone { intent: id, result }).await {
                        Ok(_) => return self.resolver.pending_intents.remove(id),
                        Err(failure) => tracing::warn!(%failure, "cannot log the result of an intent; retrying"),
                    }
                }
                Attempt::Ended(_) => return self.resolver.pending_intents.remove(id),
                Attempt::Copied(..) => unreachable!("only a first attempt reports its copies"),
                Attempt::Retry(failure) => tracing::warn!(%failure, "an intent waits for its under-store"),
            }
            tokio::time::sleep(backoff.next_pause(&Tokio)).await;
        }
    }

    /// Creates a missing directory and its parents in the under-store, and returns the directories created. No intent
    /// is logged first, because a crash leaves at most empty directories.
    pub(crate) async fn make_missing_directory(
        &self,
        store: &dyn UnderStore,
        path: &StorePath,
        known: &KnownDirectories,
    ) -> citius_understore::Result<Vec<StorePath>> {
        let made = self.leader.fence().run(mkdir_all_missing(store, path, known)).await;
        made.unwrap_or_else(|| Err(StoreError::Cancelled { path: path.to_string() }))
    }

    /// Tells `fence` how long the previous leader's requests may still reach the under-store. That leader sent none
    /// after this term began, so the bound is the term's start plus the store's request lifetime.
    fn expect_inherited_requests(&self, fence: &Fence, store: &dyn UnderStore) {
        // Wait even if the cluster has a single master, which has crashed and restarted. The crash reset the
        // connections, but the store may still be executing requests that it had already received.
        fence.expect_requests_until((self.leader.started + store.request_lifetime()).into());
    }

    /// Carries out an intent in its under-store, once. After an interruption, finds out what has happened instead; see
    /// [`StoreChange::conclude`].
    async fn execute(&self, id: IntentId, progress: Progress<'_>, fence: &Fence) -> Attempt {
        let Some(intent) = self.leader.state(|state| state.intents().get(id).cloned()) else {
            return Attempt::Finished(Ok(()));
        };
        if intent.upload == Upload::None {
            return self.execute_in_store(intent, progress, fence).await;
        }
        if !matches!(progress, Progress::New(_)) {
            self.awaited_uploads.fail(id, interrupted_failure(&intent));
        }
        let running = self.resolver.running_intents.insert(&intent, fence);
        let uploaded = Box::pin(self.upload_first(id)).await;
        drop(running);
        match uploaded {
            Ok(Some(intent)) => self.execute_in_store(self.with_uploaded_link(intent).await, progress, fence).await,
            ended => Attempt::Ended(ended.map(drop)),
        }
    }

    async fn execute_in_store(&self, intent: Intent, progress: Progress<'_>, fence: &Fence) -> Attempt {
        let id = intent.id;
        let target = async {
            let mounted = self.leader.stores.find(intent.mount)?;
            let store = Arc::clone(mounted.store()?);
            let parse = |path: &str| StorePath::parse(path).map_err(|error| failure::of_mount(&error));
            let (at, to) = match &intent.action {
                Action::Link { from, .. } => {
                    (mounted.store_path(&NamespacePath::parse(from)?)?, parse(&intent.store_path)?)
                }
                _ => (parse(&intent.store_path)?, parse(&intent.store_path_to)?),
            };
            Ok::<_, Failure>((mounted, store, at, to))
        };
        let (mounted, store, at, to) = match target.await {
            Ok(target) => target,
            Err(failure) if failure.status.is_retryable() => return self.retry_later(&intent, &failure, 0),
            Err(failure) => return Attempt::Finished(Err(failure)),
        };
        // An upload to the target of a rename brings its rights along.
        if matches!(progress, Progress::New(_))
            && intent.upload != crate::state::Upload::ToTarget
            && let Err(failure) = Box::pin(self.resolver.stored.protect_rename(&intent)).await
        {
            return Attempt::Finished(Err(failure));
        }
        if let Action::Delete { path, recursive: true } = &intent.action {
            Box::pin(self.leader.empty_scratch_tree(path)).await;
        }
        // The source directory of a rename can be missing in the under-store if its contents exist only in the
        // replicated state, as unpersisted files do.
        let may_be_missing = matches!(&intent.action, Action::Rename { from, .. } if self.has_children(from));
        let is_flush =
            self.leader.state(|state| intent.action.paths().any(|path| state.pending().deferred(path).is_some()));
        let change = StoreChange { store: &*store, intent: &intent, at: &at, to: &to, may_be_missing, is_flush };
        let mut copied = Vec::new();
        let is_mkdir = matches!(intent.action, Action::Mkdir { .. });
        let stamp = is_mkdir.then(|| self.resolver.view.begin_new_directory(&mounted, &intent.store_path)).flatten();
        let began = RenameStart { at_ms: self.leader.now_ms(), events: mounted.events.lock().count };
        let attempt = async {
            match progress {
                Progress::New(actor) => {
                    let ask_cache = || self.resolver.view.known_directories(&mounted, at.as_str(), AgeLimit::Recent);
                    let known = (is_mkdir || actor.prunes).then(ask_cache).unwrap_or_default();
                    return change.act(actor.changes_only_key, known, &mut copied).await;
                }
                Progress::Interrupted => {}
                Progress::Inherited => self.expect_inherited_requests(fence, &*store),
            }
            fence.wait_until_quiet(&*store).await?;
            let age_ms = self.leader.now_ms().saturating_sub(intent.began_ms);
            let began_ms =
                store.traffic().server_now_ms().map_or(intent.began_ms, |now_ms| now_ms.saturating_sub(age_ms));
            change.conclude(began_ms).await
        };
        let _running = self.resolver.running_intents.insert(&intent, fence);
        let Some(outcome) = fence.run(attempt).await else {
            return self.retry_later(&intent, &Failure::new(Status::NotLeader, "this master no longer leads"), 0);
        };
        if matches!(intent.action, Action::Link { .. }) {
            self.resolver.view.changed(intent.mount, at.as_str(), None);
        }
        let is_certain = matches!((progress, &outcome), (Progress::New(_), Ok(ChangedScope::Name)));
        let known = if is_certain && stamp.is_some() {
            self.resolver.view.record_new_directory(intent.mount, &intent.store_path, stamp.as_ref());
            Vec::new()
        } else {
            let left = (is_certain && self.leaves_nothing(&mounted, &intent)).then_some(Found::Nothing);
            self.invalidate_cache(&intent, !matches!(outcome, Ok(ChangedScope::Name)), left)
        };
        if let (Action::Rename { .. }, Ok(ChangedScope::Name | ChangedScope::Tree), false) =
            (&intent.action, &outcome, intent.moves_overlay_file)
        {
            self.reader.note_renamed_files(&mounted, &intent, &known);
            self.reader.note_copied_files(&mounted, &intent, &copied, began);
        }
        let cause = || self.resolver.pending_intents.cause(id).unwrap_or_else(|| interrupted_failure(&intent));
        match outcome {
            Ok(ChangedScope::Nothing) => Attempt::Finished(Err(cause())),
            // The master cannot tell whether the rename happened. The client gets a status that it does not retry: if
            // the rename did happen, a retry would fail with a misleading error about a missing source.
            Ok(ChangedScope::Unknown) => {
                Attempt::Finished(Err(Failure::new(Status::UnderStore, unknown_result(&cause()).message)))
            }
            Ok(_) if !copied.is_empty() && self.leader.is_bucket(intent.mount) => {
                Attempt::Copied(intent.mount, copied.iter().map(|file| copied_file(&intent, file)).collect())
            }
            Ok(ChangedScope::Name | ChangedScope::Tree) => Attempt::Finished(Ok(())),
            Err(error) => {
                let failure = to_failure(&error, &mounted, &intent);
                let failures = failure_weight(&*store, &error).await;
                let is_over_limit =
                    failures > 0 && self.resolver.pending_intents.failure_count(id) + failures >= FAILURES_MAX;
                let is_final = is_over_limit || !error.is_transient();
                if !is_final || !matches!(fence.run(fence.wait_until_quiet(&*store)).await, Some(Ok(()))) {
                    return self.retry_later(&intent, &failure, failures);
                }
                Attempt::Finished(Err(Box::pin(self.abandon(change, fence, &error, failure)).await))
            }
        }
    }

    /// Gives up a change, and returns the failure for its client. Keys that may write but not delete leave the copies of
    /// a rename, which must not be more public than their sources.
    async fn abandon(
        &self,
        change: StoreChange<'_>,
        fence: &Fence,
        error: &StoreError,
        mut failure: Failure,
    ) -> Failure {
        let Intent { mount, store_path, store_path_to, .. } = change.intent;
        if error.status() == Status::PermissionDenied && change.has_left_copies(error).await {
            fence.run(change.remove_copy()).await;
            fence.run(fence.wait_until_quiet(change.store)).await;
            self.invalidate_cache(change.intent, false, None);
        }
        if change.has_left_copies(error).await {
            let duplicated = BucketChange::Duplicated(store_path.clone(), store_path_to.clone());
            // If this fails, so does the end of the intent, and the next leader gets here.
            drop(self.leader.propose(None, Change::Bucket(*mount, Box::new(duplicated))).await);
            failure.message +=
                &format!("; a copy stays at {}", change.intent.action.paths().last().unwrap_or_default());
        }
        // Even a transient error gets a status that clients do not retry.
        Failure { status: if error.is_transient() { Status::UnderStore } else { failure.status }, ..failure }
    }

    /// Whether the deleted path, or the source of a rename, can be cached as missing once the intent succeeds. This is
    /// not a given, because removing an object can uncover a directory of the same name.
    fn leaves_nothing(&self, mounted: &Mounted, intent: &Intent) -> bool {
        let hidden = format!("{}{ESCAPE}", intent.store_path);
        let is_fresh = |at_ms| self.resolver.view.tolerance(mounted, AgeLimit::OfMount).since.accepts(at_ms);
        mounted.is_listed_object_store()
            && matches!(intent.action, Action::Delete { recursive: false, .. } | Action::Rename { .. })
            && !intent.moves_overlay_file
            && self.resolver.view.cache.missing_since(mounted.id, &hidden).is_some_and(is_fresh)
    }

    /// Whether the replicated state has any entry inside this directory, such as an unpersisted file.
    fn has_children(&self, path: &str) -> bool {
        NamespacePath::parse(path).is_ok_and(|path| self.leader.state(|state| has_entries(state, &path)))
    }

    /// Records that an intent must be retried, and keeps `failure` as the explanation for clients that wait for the
    /// intent's paths. `failures` is the [`failure_weight`] of the error.
    fn retry_later(&self, intent: &Intent, failure: &Failure, failures: u32) -> Attempt {
        self.resolver.pending_intents.record_failure(intent, failure.clone(), failures);
        Attempt::Retry(unknown_result(failure))
    }

    /// Removes the paths of an intent from the metadata cache, with their subtrees if `is_tree`. `left` is the new
    /// state of the intent's first path, if it is known. Returns the files that the cache had there.
    fn invalidate_cache(&self, intent: &Intent, is_tree: bool, mut left: Option<Found>) -> Vec<(String, FoundFile)> {
        let source = self.resolver.view.cache.last(intent.mount, &intent.store_path);
        let mut files =
            Vec::from_iter(source.and_then(|found| Some((intent.store_path.clone(), found.file()?.clone()))));
        let second = matches!(intent.action, Action::Rename { .. }).then_some(&intent.store_path_to);
        for path in std::iter::once(&intent.store_path).chain(second) {
            if is_tree {
                files.extend(self.resolver.view.cache.changed_under(intent.mount, path));
            }
            self.resolver.view.changed(intent.mount, path, left.take());
            if !self.leader.is_bucket(intent.mount) {
                self.resolver.note_changed_entry(intent.mount, path);
            }
        }
        files
    }
}

fn copied_file(intent: &Intent, MovedFile { suffix, source, source_mtime_ms, copy }: &MovedFile) -> CopiedFile {
    let time_ms = |mtime_ms: i64| u64::try_from(mtime_ms).unwrap_or(0);
    CopiedFile {
        path: format!("{}{suffix}", intent.store_path_to),
        source: (source.as_bytes().to_vec(), time_ms(*source_mtime_ms)),
        copy: (copy.token.as_bytes().to_vec(), time_ms(copy.mtime_ms)),
    }
}

/// Builds the log commands that preserve the modification times of files that a rename has copied. They are logged
/// after the rename's `IntentDone`.
fn stamp_changes(attempt: &Attempt) -> Vec<Change> {
    let Attempt::Copied(mount, files) = attempt else { return Vec::new() };
    let change = |files: &[CopiedFile]| Change::Bucket(*mount, Box::new(BucketChange::Copied(files.to_vec())));
    files.chunks(COPIED_FILES_MAX).map(change).collect()
}

/// Returns how much an error counts towards the retry limit [`FAILURES_MAX`]. An error counts only if the store passes
/// a health check, so an intent is retried without limit while its store is down.
async fn failure_weight(store: &dyn UnderStore, error: &StoreError) -> u32 {
    let count = match error {
        _ if error.status() == Status::UnderStore => STORE_ERROR_WEIGHT,
        StoreError::Unreachable { .. } => 1,
        _ => return 0,
    };
    if store.check().await.is_ok() { count } else { 0 }
}

/// Simulates a crash of the master in a test: its locks are never released, and its clients get no result.
fn crash(count: usize, guard: Arc<LockGuard>) -> Vec<Result<(), Failure>> {
    std::mem::forget(guard);
    (0..count).map(|_| Err(Failure::new(Status::Unavailable, "a test crashed the master here"))).collect()
}

/// Converts a store's error to a failure that names the affected path in the namespace, as far as it is known.
fn to_failure(error: &StoreError, mounted: &Mounted, intent: &Intent) -> Failure {
    let first = &intent.store_path;
    let second = &intent.store_path_to;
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
        Action::Link { .. } => "linking",
        Action::Delete { .. } => "deleting",
        Action::Rename { .. } => "renaming",
    }
}

/// The failure of an intent that was interrupted and did not happen, or not completely.
fn interrupted_failure(intent: &Intent) -> Failure {
    let doing = doing(intent);
    let path = intent.action.paths().next().unwrap_or_default();
    let message = format!("{doing} {path} was interrupted, and is not continued: look at what is there, and try again");
    Failure::new(Status::Unavailable, message)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use citius_testbed::Bucket;

    use super::*;

    /// Regression test: a store that cannot copy one object reports the same error as a store that is down, so the copy
    /// used to be retried forever.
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
