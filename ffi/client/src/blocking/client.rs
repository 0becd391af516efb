//! The blocking client, and its listings.

use super::{File, Writer, forward, wait};
use crate::activity::LAST_REPORT_TIMEOUT;
use crate::client::AsyncClient;
use crate::config::Config;
use crate::endpoint::Endpoint;
use crate::error::Error;
use crate::exit::ExitCheck;
use crate::namespace::listing::AsyncListing;
use crate::namespace::{MountChange, MountOptions};
use crate::stats::ClientStats;
use crate::transfer::loader::LoadScope;
use crate::transfer::parallel::CALLS_IN_FLIGHT_MAX;
use crate::transfer::residency::{Cached, EvictionMark};
use crate::write::writer::{CreateOptions, Written};
use citius_rpc::{STOP_CHECK_INTERVAL, race};
use citius_wire::{
    AclChange, AclTag, ActivityInfo, Attributes, BacklogInfo, CacheRuleInfo, ClientId, ClusterInfo, Expected, FileInfo,
    JobId, JobInfo, JobOperation, JobOutcome, JobSpec, LimitUse, LineageId, LineageInfo, LineageSpec, MasterHealth,
    MasterInfo, MountCheckup, MountInfo, Operation, Outcome, Permissions, ReadType, RunReport, StateDigest, Token,
    TokenId, TokenInfo, Ttl, TtlInfo, User, WorkerStatus, WriteTerms, WriterInfo,
};
use core::cell::Cell;
use core::task::{Poll, ready};
use core::time::Duration;
use futures::{FutureExt as _, StreamExt as _, future, stream};

/// How often `load_all` polls its callback for more paths while it waits for workers to load files.
const NEXT_PATH_INTERVAL: Duration = Duration::from_millis(10);

/// A connection to one Citius cluster. Every call blocks the calling thread, which may be any thread.
///
/// Cloning is cheap, and all clones share connections, mapped blocks and counters. A client can be used from any number
/// of threads at the same time; a program needs only one per cluster.
#[derive(Clone)]
pub struct Client(AsyncClient);

impl Client {
    /// As [`AsyncClient::connect`], blocking. It has the same errors.
    pub fn connect(endpoint: Endpoint, config: Config) -> Result<Self, Error> {
        let client = wait(AsyncClient::connect(endpoint, config))??;
        let session = std::sync::Arc::downgrade(&client.0.session);
        let report = ExitCheck::new(move |_| {
            drop(session.upgrade().map(|session| wait(session.report_now(None, LAST_REPORT_TIMEOUT))));
            Ok(())
        });
        drop(client.0.session.at_exit.set(report));
        Ok(Self(client))
    }

    /// As [`AsyncClient::report_now`], blocking. A process that exits normally does this by itself.
    pub fn report_last_calls(&self) {
        drop(wait(self.0.report_now(None, LAST_REPORT_TIMEOUT)));
    }

    /// The same client, for async code.
    pub fn as_async(&self) -> &AsyncClient {
        &self.0
    }

    forward! { AsyncClient:
        fn id() -> ClientId;
        fn stats() -> ClientStats;
        fn master() -> String;
        fn config() -> &Config;
        fn endpoint() -> Endpoint;
        fn masters_after_fork() -> Option<String>;

        async fn activity() -> ActivityInfo;
        async fn open(path: &str) -> File;
        async fn open_no_follow(path: &str) -> File;
        async fn open_with(path: &str, read_type: ReadType) -> File;
        async fn create(path: &str, options: CreateOptions) -> Writer;
        async fn create_with(path: &str, options: CreateOptions, terms: &WriteTerms) -> Writer;

        async fn copy(from: &File, to: &str, options: CreateOptions, on_progress: &dyn Fn(u64) -> bool) -> Written;
        async fn copy_with_attributes(
            from: &File, to: &str, options: CreateOptions, attributes: &Attributes, on_progress: &dyn Fn(u64) -> bool
        ) -> Written;
        async fn copy_by_reading(
            from: &File, to: &str, options: CreateOptions, attributes: &Attributes, on_progress: &dyn Fn(u64) -> bool
        ) -> Written;
        async fn copy_in_store(
            from: &File, to: &str, options: CreateOptions, should_continue: &dyn Fn() -> bool
        ) -> Written;

        async fn mode_of_copy(source: Option<u32>, to: &str) -> Option<u32>;
        async fn copy_local_directory(source: Option<u32>, to: &str) -> ();
        async fn copy_directory(from: &str, to: &str) -> ();

        async fn stat(path: &str) -> FileInfo;
        async fn read_file(path: &str) -> Vec<u8>;
        async fn link_target(path: &str) -> Option<String>;
        async fn mkdir(path: &str, parents: bool) -> ();
        async fn mkdir_with(path: &str, parents: bool, attributes: &Attributes) -> ();
        async fn delete(path: &str, recursive: bool) -> ();
        async fn delete_file(path: &str, expected: Expected) -> ();
        async fn rename(from: &str, to: &str, overwrite: bool) -> ();
        async fn set_attributes(path: &str, attributes: Attributes) -> ();
        async fn copy_extended_attributes(from: &str, to: &str) -> ();
        async fn writers(path: &str) -> Vec<WriterInfo>;

        async fn mount_add(path: &str, uri: &str, options: MountOptions) -> MountInfo;
        async fn mount_set(path: &str, change: MountChange) -> MountInfo;
        async fn mount_remove(path: &str) -> ();
        async fn mount_check(path: &str, may_write: bool) -> MountCheckup;
        async fn report_events(path: &str, message: &str) -> ();
        async fn update_revisions(path: &str) -> Vec<String>;
        async fn report_wrong_hash(path: &str) -> ();
        async fn mount_remove_by_force(path: &str) -> ();
        async fn sync_attributes(path: &str) -> ();
        async fn list_indexes(path: &str) -> Vec<String>;
        async fn inspect_index(path: &str) -> citius_wire::IndexInfo;
        async fn rebuild_index(path: &str) -> ();
        async fn remove_index(path: &str) -> ();
        async fn mounts() -> Vec<MountInfo>;

        async fn cached(paths: impl Iterator<Item = impl AsRef<str>>) -> Cached;
        async fn load_missing(path: &str) -> ();
        async fn wait_for_commit(path: &str) -> ();
        async fn start_persist(path: &str) -> BacklogInfo;
        async fn persist(path: &str) -> ();
        async fn pending_changes(path: &str) -> Vec<citius_wire::PendingInfo>;
        async fn discard_pending(path: &str) -> ();
        async fn persist_with_progress(path: &str, on_progress: impl FnMut(&BacklogInfo) -> Result<(), Error>) -> ();

        async fn pin(path: &str) -> ();
        async fn unpin(path: &str) -> ();
        async fn set_quota(path: &str, quota_bytes: Option<u64>) -> ();
        async fn cache_rules() -> Vec<CacheRuleInfo>;
        async fn wait_for_workers() -> ();

        async fn submit_job(spec: JobSpec) -> JobId;
        async fn job(id: JobId, wait: Duration) -> JobInfo;
        async fn jobs() -> Vec<JobInfo>;
        async fn cancel_job(id: JobId) -> ();
        async fn set_ttl(path: &str, ttl: Option<Ttl>) -> ();
        async fn ttls() -> Vec<TtlInfo>;
        async fn job_operation(operation: JobOperation, extra: Duration) -> Option<JobOutcome>;

        async fn lineage_create(spec: &LineageSpec) -> LineageInfo;
        async fn lineage_submit(spec: &LineageSpec) -> LineageInfo;
        async fn lineage_wait(id: LineageId) -> LineageInfo;
        async fn lineage_wait_for(id: LineageId, timeout: Duration) -> Option<LineageInfo>;
        async fn lineage(id: LineageId) -> LineageInfo;
        async fn lineages() -> Vec<LineageInfo>;
        async fn lineage_recompute(id: LineageId) -> LineageInfo;
        async fn lineage_start_recompute(id: LineageId) -> ();
        async fn lineage_remove(id: LineageId) -> ();
        async fn lineage_report(id: LineageId, run: u32, report: RunReport) -> ();

        async fn extended_attributes(path: &str) -> Vec<(String, Vec<u8>)>;
        async fn whoami() -> User;
        async fn limit_uses(user: Option<&str>) -> Vec<LimitUse>;
        async fn check_names(path: &str, names: Vec<AclTag>) -> ();
        async fn users() -> Vec<User>;
        async fn add_user(user: User) -> ();
        async fn set_user(user: User) -> ();
        async fn remove_user(name: &str) -> ();
        async fn issue_token(user: &str, note: &str, lifetime: Option<Duration>) -> Token;
        async fn tokens() -> Vec<TokenInfo>;
        async fn revoke_token(id: TokenId) -> ();
        async fn permissions(path: &str) -> Permissions;
        async fn change_acl(path: &str, change: AclChange) -> ();

        async fn cluster() -> ClusterInfo;
        async fn masters() -> Vec<MasterInfo>;
        async fn masters_health() -> Vec<MasterHealth>;
        async fn finish_recovery() -> ();
        async fn remove_master(id: u64) -> Vec<MasterInfo>;
        async fn state_digest(address: &str) -> StateDigest;
        async fn workers() -> Vec<WorkerStatus>;
        async fn drain_worker(listed: &WorkerStatus) -> WorkerStatus;
        async fn remove_worker(listed: &WorkerStatus) -> ();
    }

    /// As [`AsyncClient::write_file`], blocking. It has the same errors.
    pub fn write_file(&self, path: &str, content: &[u8], options: CreateOptions) -> Result<Written, Error> {
        let mut writer = self.create(path, options)?;
        writer.append(content)?;
        writer.close()
    }

    /// As [`AsyncClient::list`], as an iterator. It has the same errors.
    pub fn list(&self, path: &str) -> Result<Listing, Error> {
        self.list_from(path, "", None)
    }

    /// As [`AsyncClient::list_from`], as an iterator. It has the same errors.
    pub fn list_from(&self, path: &str, after: &str, limit: Option<u64>) -> Result<Listing, Error> {
        self.0.list_from(path, after, limit).map(|listing| Listing { listing, is_interrupted: false })
    }

    /// As [`AsyncClient::batch`], blocking.
    pub fn batch(&self, operations: Vec<Operation>) -> Vec<Result<Outcome, Error>> {
        let count = operations.len();
        wait(self.0.batch(operations)).unwrap_or_else(|interrupted| vec![Err(interrupted); count])
    }

    /// As [`Client::stat`] for each path, in order. It looks up the next [`CALLS_IN_FLIGHT_MAX`] paths together.
    pub fn stat_all<T: AsRef<str>>(
        &self,
        paths: impl IntoIterator<Item = T>,
    ) -> impl Iterator<Item = (T, Result<FileInfo, Error>)> {
        let mut paths = paths.into_iter();
        let next_part = move || {
            let part: Vec<T> = paths.by_ref().take(CALLS_IN_FLIGHT_MAX).collect();
            let stats = future::join_all(part.iter().map(|path| self.0.stat(path.as_ref())));
            let found = wait(stats).unwrap_or_else(|interrupted| vec![Err(interrupted); part.len()]);
            (!part.is_empty()).then(|| part.into_iter().zip(found))
        };
        core::iter::from_fn(next_part).flatten()
    }

    /// As [`AsyncClient::read_files`], blocking. It has the same errors.
    pub fn read_files(&self, paths: &[impl AsRef<str>]) -> Vec<Result<Vec<u8>, Error>> {
        wait(self.0.read_files(paths)).unwrap_or_else(|interrupted| vec![Err(interrupted); paths.len()])
    }

    /// As [`AsyncClient::write_files`], blocking. It has the same errors.
    pub fn write_files(&self, files: &[(&str, &[u8])], options: CreateOptions) -> Vec<Result<Written, Error>> {
        wait(self.0.write_files(files, options)).unwrap_or_else(|interrupted| vec![Err(interrupted); files.len()])
    }

    /// As [`AsyncClient::eviction_mark`], blocking.
    pub fn eviction_mark(&self) -> Option<EvictionMark> {
        wait(self.0.eviction_mark()).ok()?
    }

    /// As [`AsyncClient::worker_counters`], blocking.
    pub fn worker_counters(&self) -> Option<citius_wire::Counters> {
        wait(self.0.worker_counters()).ok()?
    }

    /// As [`AsyncClient::has_evicted_since`], blocking.
    pub fn has_evicted_since(&self, mark: Option<EvictionMark>) -> bool {
        wait(self.0.has_evicted_since(mark)).unwrap_or(true)
    }

    /// As [`AsyncClient::backup`], blocking. It has the same errors.
    pub fn backup<E: From<Error>>(&self, id: u64, write: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        wait(self.0.backup(id, write))?
    }

    /// As [`AsyncClient::load_all`]. Blocks until each file is loaded or has failed.
    ///
    /// `next` returns the paths. If its argument is `true`, it may block, and `None` means that there are no more
    /// files. If it is `false`, `next` must not block, and `None` means that there is no path yet. `done` is called
    /// once for each file, in any order, with the length of the file in bytes or the error.
    pub fn load_all<T: AsRef<str>>(
        &self,
        blocks_in_flight_max: usize,
        next: impl FnMut(bool) -> Option<T>,
        done: impl FnMut(T, Result<u64, Error>),
    ) {
        self.load_all_while(LoadScope::Owners, blocks_in_flight_max, next, done, &|| true);
    }

    /// As [`Client::load_all`], but returns as soon as `should_continue` is false, also in the middle of a file. `done`
    /// is not called for unfinished files.
    pub fn load_all_while<T: AsRef<str>>(
        &self,
        scope: LoadScope,
        blocks_in_flight_max: usize,
        mut next: impl FnMut(bool) -> Option<T>,
        mut done: impl FnMut(T, Result<u64, Error>),
        should_continue: &dyn Fn() -> bool,
    ) {
        let runtime = self.config().runtime;
        let unfinished = Cell::new(0_u64);
        let mut pause = None;
        let paths = stream::poll_fn(|context| {
            loop {
                let is_idle = unfinished.get() == 0;
                let path = if should_continue() { next(is_idle) } else { return Poll::Ready(None) };
                if path.is_some() || is_idle {
                    unfinished.update(|count| count + u64::from(path.is_some()));
                    return Poll::Ready(path);
                }
                ready!(pause.get_or_insert_with(|| runtime.sleep(NEXT_PATH_INTERVAL)).poll_unpin(context));
                pause = None;
            }
        });
        let load = self.0.load_all(scope, blocks_in_flight_max, paths).for_each(|(file, loaded)| {
            unfinished.update(|count| count - 1);
            done(file, loaded);
            future::ready(())
        });
        let stopped = async {
            while should_continue() {
                runtime.sleep(STOP_CHECK_INTERVAL).await;
            }
        };
        drop(wait(race(load, stopped)));
    }
}

impl From<AsyncClient> for Client {
    fn from(client: AsyncClient) -> Self {
        Self(client)
    }
}

impl core::fmt::Debug for Client {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        self.0.fmt(f)
    }
}

/// An [`AsyncListing`] as an iterator, which blocks while it fetches a page.
#[derive(Debug)]
pub struct Listing {
    pub(super) listing: AsyncListing,
    is_interrupted: bool,
}

impl Listing {
    /// Makes this a part of a walk of a whole tree, which sees the store as it was at `began` or later. The master then lists
    /// many directories with each request. The time is that of [`Runtime::lease_time`](citius_rpc::Runtime::lease_time).
    #[must_use]
    pub fn in_walk(mut self, began: std::time::Instant, is_top: bool) -> Self {
        (self.listing.pages.walk_began, self.listing.pages.begins_walk) = (Some(began), is_top);
        self
    }

    /// As [`AsyncListing::unnameable`].
    pub fn unnameable(&self) -> u64 {
        self.listing.unnameable()
    }
}

impl Iterator for Listing {
    type Item = Result<FileInfo, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.is_interrupted {
            return None;
        }
        self.listing.next_buffered().map(Ok).or_else(|| {
            let next = wait(self.listing.next());
            self.is_interrupted = next.is_err();
            next.unwrap_or_else(|interrupted| Some(Err(interrupted)))
        })
    }
}
