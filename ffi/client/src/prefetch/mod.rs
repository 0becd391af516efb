//! Prefetches other small files of a directory when a reader has to wait for the under-store. The `siblings` module
//! chooses the files. Errors are ignored, and show up when a file is read.
//!
//! The overhead is two clock readings for each cached read, and one table lookup for each small file. Prefetching
//! starts only after reads have had to wait.

mod siblings;

use crate::client::ClientInner;
use crate::namespace::listing::AsyncListing;
use crate::read::dispatch::{Tracked, dispatch};
use crate::read::file::FileState;
use crate::read::shard_requests::LoadRequest;
use crate::read::version::{Version, open_listed_operation};
use citius_wire::{EntryKind, LoadReason, NamespacePath, Persistence, ReadType, Status};
use futures::future::join_all;
use siblings::{Action, FILE_BYTES_MAX, Listed, Sibling, Siblings};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A read that takes at least this long counts as a wait for a slow under-store, where prefetching pays off.
const SLOW_READ_MIN: Duration = Duration::from_millis(4);
/// The most directories that are tracked. `SIBLINGS_MAX` limits the file names kept for all of them together.
const DIRECTORIES_MAX: usize = 4096;
const SIBLINGS_MAX: usize = 1 << 20;
/// A directory is forgotten when it was not read for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The most files being prefetched across all directories. It is low because the reader's own misses queue behind them.
const FILES_IN_FLIGHT_MAX: usize = 64;

/// The directories in which reads were slow, each with its prefetch state and the time of its last read.
#[derive(Default)]
pub(crate) struct Prefetcher {
    directories: BTreeMap<String, (Siblings, Instant)>,
    files_in_flight: usize,
}

/// Tracks, for the prefetcher, how many bytes of an open file have been read and whether any read was slow.
#[derive(Default)]
pub(crate) struct ReadHistory {
    bytes: u64,
    has_waited: bool,
}

impl Prefetcher {
    fn on_file_read(&mut self, path: &NamespacePath, has_waited: bool, now: Instant) -> Option<Action> {
        let directory = path.parent_str()?;
        if self.directories.get(directory).is_none_or(|(_, read_at)| now > *read_at + IDLE_TIMEOUT) {
            if !has_waited {
                return None;
            }
            self.directories.retain(|_, (_, read_at)| now <= *read_at + IDLE_TIMEOUT);
            if self.directories.len() < DIRECTORIES_MAX {
                self.directories.insert(directory.to_owned(), (Siblings::default(), now));
            }
        }
        let (siblings, read_at) = self.directories.get_mut(directory)?;
        *read_at = now;
        let action = siblings.on_read(path.name()?, has_waited, FILES_IN_FLIGHT_MAX - self.files_in_flight)?;
        if let Action::Load(names, _) = &action {
            self.files_in_flight += names.len();
        }
        Some(action)
    }

    fn siblings(&mut self, directory: &NamespacePath) -> Option<&mut Siblings> {
        self.directories.get_mut(directory.as_str()).map(|(siblings, _)| siblings)
    }
}

impl FileState {
    /// Reports a successful read to the prefetcher. A file counts only once half of it has been read, so that programs
    /// that read only headers cause no prefetching.
    pub(crate) fn record_read(&self, bytes: usize, began: Instant) {
        let version = self.current();
        let runtime = self.client.config.runtime;
        if !version.may_prefetch || version.read_type == ReadType::NoCache || version.info.length > FILE_BYTES_MAX {
            return;
        }
        let now = runtime.now();
        let mut history = self.history.lock();
        let read = history.bytes..history.bytes + bytes as u64;
        (history.bytes, history.has_waited) = (read.end, history.has_waited || now >= began + SLOW_READ_MIN);
        let has_waited = history.has_waited;
        drop(history);
        let report = || self.client.prefetcher.lock().on_file_read(&version.path, has_waited, now);
        if let Some(action) = read.contains(&(version.info.length / 2)).then(report).flatten()
            && let Some(directory) = version.path.parent()
        {
            let client = Arc::clone(&self.client);
            drop(runtime.spawn(Box::pin(async move {
                match action {
                    Action::List { after, limit } => client.list_siblings(&directory, after, limit).await,
                    Action::Load(names, reason) => client.load_siblings(&directory, &names, reason).await,
                }
            })));
        }
    }
}

impl ClientInner {
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.rings.newest().map_or(0, |routes| routes.memory_bytes())
    }

    async fn list_siblings(self: &Arc<Self>, directory: &NamespacePath, after: String, limit: usize) {
        let mut listing = AsyncListing::new(Arc::clone(self), directory.clone(), after, Some(limit as u64));
        listing.follows_links = false;
        let mut files = Vec::new();
        let mut entries = 0;
        while let Some(Ok(info)) = listing.next().await {
            entries += 1;
            let is_stored = info.kind == EntryKind::File && info.persistence == Persistence::Persisted;
            if is_stored && (1..=FILE_BYTES_MAX).contains(&info.length) {
                files.push(Sibling { name: info.path, bytes: info.length });
            }
        }
        let memory_bytes = self.memory_bytes();
        let mut prefetcher = self.prefetcher.lock();
        let known_files = prefetcher.directories.values().map(|(siblings, _)| siblings.known_files()).sum();
        files.truncate(SIBLINGS_MAX.saturating_sub(known_files));
        if let Some(siblings) = prefetcher.siblings(directory) {
            siblings.on_listed(Listed { files, is_complete: entries < limit, memory_bytes });
        }
    }

    async fn load_siblings(&self, directory: &NamespacePath, names: &[String], reason: LoadReason) {
        let paths = names.iter().map(|name| Ok(directory.join(name)?)).collect();
        let load = |opened: Result<Version, _>| async move {
            let request = vec![Tracked::new(LoadRequest::at_owner(0, reason))];
            let loaded = async { dispatch(self, &opened?, request, self.deadline()).await }.await;
            let mut prefetcher = self.prefetcher.lock();
            prefetcher.files_in_flight -= 1;
            if loaded.is_err_and(|error| !matches!(error.status(), Status::NotFound | Status::VersionChanged)) {
                prefetcher.siblings(directory).into_iter().for_each(Siblings::end_pattern);
            }
        };
        join_all(Version::open_all(self, paths, open_listed_operation).await.into_iter().map(load)).await;
    }
}
