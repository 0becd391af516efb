//! Prefetches other small files when a reader has to wait for the under-store. A wait counts for the file's directory,
//! and for the files with the same extension in each tree around it. The `siblings` module chooses the files. Errors
//! are ignored, and show up when a file is read.
//!
//! The overhead is two clock readings for each cached read, and one table lookup for each small file. Prefetching
//! starts only after reads have had to wait.

mod siblings;
mod subtrees;

use crate::client::ClientInner;
use crate::freshness::Need;
use crate::namespace::listing::AsyncListing;
use crate::namespace::parse_path;
use crate::read::ahead::SLOW_READ_MIN;
use crate::read::dispatch::dispatch;
use crate::read::file::FileState;
use crate::read::shard_requests::load_at_owner;
use crate::read::version::{Opener, Version};
use crate::stats::add;
use citius_wire::{EntryKind, LoadReason, NamespacePath, Persistence, ReadType, Status};
use futures::future::join_all;
use siblings::{Action, FILE_BYTES_MAX, Listed, Sibling, Siblings};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The most directories that are tracked. `SIBLINGS_MAX` limits the file names kept for all of them together.
const DIRECTORIES_MAX: usize = 4096;
const SIBLINGS_MAX: usize = 1 << 20;
/// A directory is forgotten when it was not read for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The most files being prefetched across all directories. It is low because the reader's own misses queue behind them.
const FILES_IN_FLIGHT_MAX: usize = 64;
/// A tree is prefetched only if the master has cached its listings, but for one in this many names that may be listed.
const NAMES_PER_STORE_LISTING: usize = 1024;

/// The files of a directory; or, with an extension, those of that kind at any depth below it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    top: NamespacePath,
    extension: Option<String>,
}

/// The groups in which reads were slow, each with its prefetch state and the time of its last read.
#[derive(Default)]
pub(crate) struct Prefetcher {
    groups: BTreeMap<Group, (Siblings, Instant)>,
    files_in_flight: usize,
}

/// Tracks, for the prefetcher, how many bytes of an open file have been read and whether any read was slow.
#[derive(Default)]
pub(crate) struct ReadHistory {
    bytes: u64,
    has_waited: bool,
}

fn extension_of(path: &str) -> &str {
    let name = path.rsplit('/').next().unwrap_or_default();
    name.rsplit_once('.').map_or("", |(_, extension)| extension)
}

impl Prefetcher {
    /// The largest group that has something to do gets its turn.
    fn on_file_read(&mut self, path: &NamespacePath, has_waited: bool, now: Instant) -> Option<(Group, Action)> {
        if !has_waited && self.groups.is_empty() {
            return None;
        }
        let directory = path.parent()?;
        let above = core::iter::successors(directory.parent().filter(|_| has_waited), NamespacePath::parent);
        let trees = above.map(|top| Group { top, extension: Some(extension_of(path.as_str()).to_owned()) });
        let groups = Vec::from_iter([Group { top: directory, extension: None }].into_iter().chain(trees));
        groups
            .into_iter()
            .rev()
            .find_map(|group| self.on_read_in(&group, path, has_waited, now).map(|action| (group, action)))
    }

    fn on_read_in(&mut self, group: &Group, path: &NamespacePath, has_waited: bool, now: Instant) -> Option<Action> {
        if self.groups.get(group).is_none_or(|(_, read_at)| now > *read_at + IDLE_TIMEOUT) {
            if !has_waited {
                return None;
            }
            self.groups.retain(|_, (_, read_at)| now <= *read_at + IDLE_TIMEOUT);
            if self.groups.len() < DIRECTORIES_MAX {
                let siblings = if group.extension.is_some() { Siblings::of_tree() } else { Siblings::default() };
                self.groups.insert(group.clone(), (siblings, now));
            }
        }
        let (siblings, read_at) = self.groups.get_mut(group)?;
        *read_at = now;
        let action =
            siblings.on_read(path.relative_to(&group.top)?, has_waited, FILES_IN_FLIGHT_MAX - self.files_in_flight)?;
        if let Action::Load(names, _) = &action {
            self.files_in_flight += names.len();
        }
        Some(action)
    }

    fn siblings(&mut self, group: &Group) -> Option<&mut Siblings> {
        self.groups.get_mut(group).map(|(siblings, _)| siblings)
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
        if let Some((group, action)) = read.contains(&(version.info.length / 2)).then(report).flatten() {
            let client = Arc::clone(&self.client);
            drop(runtime.spawn(Box::pin(async move {
                match action {
                    Action::List { after, limit } => client.list_siblings(&group, after, limit).await,
                    Action::Load(names, reason) => client.load_siblings(&group, &names, reason).await,
                }
            })));
        }
    }
}

impl ClientInner {
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.rings.newest().map_or(0, |routes| routes.memory_bytes())
    }

    async fn list_siblings(self: &Arc<Self>, group: &Group, after: String, limit: usize) {
        let (mut files, is_complete) = self.list_group(group, after, limit).await;
        files.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        let memory_bytes = self.memory_bytes();
        let mut prefetcher = self.prefetcher.lock();
        let known_files = prefetcher.groups.values().map(|(siblings, _)| siblings.known_files()).sum();
        files.truncate(SIBLINGS_MAX.saturating_sub(known_files));
        if let Some(siblings) = prefetcher.siblings(group) {
            siblings.on_listed(Listed { files, is_complete, memory_bytes });
        }
    }

    /// Returns the small files among the first `limit` names of a group, and whether it has no further names.
    async fn list_group(self: &Arc<Self>, group: &Group, after: String, limit: usize) -> (Vec<Sibling>, bool) {
        let is_tree = group.extension.is_some();
        let mut files = Vec::new();
        let mut names = 0;
        let mut store_listings = 0;
        let mut pending = vec![group.top.clone()];
        while let Some(directory) = pending.pop() {
            let mut listing = AsyncListing::new(
                Arc::clone(self),
                directory.clone(),
                after.clone(),
                (!is_tree).then_some(limit as u64),
            )
            .ahead(Need::of_background(self.config.runtime.lease_time()));
            store_listings += usize::from(is_tree && !listing.is_cached().await);
            if store_listings > limit / NAMES_PER_STORE_LISTING {
                return (files, false);
            }
            while let Some(Ok(info)) = listing.next().await {
                let Ok(path) = directory.join(&info.path) else { continue };
                let is_of_kind = group.extension.as_ref().is_none_or(|extension| extension == extension_of(&info.path));
                if info.kind == EntryKind::Directory {
                    pending.extend((is_tree && !info.is_mount).then_some(path));
                } else if is_of_kind
                    && info.persistence == Persistence::Persisted
                    && (1..=FILE_BYTES_MAX).contains(&info.length)
                {
                    files.extend(
                        path.relative_to(&group.top).map(|name| Sibling { name: name.to_owned(), bytes: info.length }),
                    );
                }
                names += 1;
                if names == limit {
                    return (files, false);
                }
            }
        }
        (files, true)
    }

    async fn load_siblings(&self, group: &Group, names: &[String], reason: LoadReason) {
        add(&self.stats.files_ahead, names.len() as u64);
        let (mut versions, mut unopened) = (Vec::new(), Vec::new());
        for path in names.iter().map(|name| parse_path(&format!("{}/{name}", group.top))) {
            let now = self.config.runtime.lease_time();
            match path.as_ref().ok().and_then(|path| Some((path, self.metadata.lock().opened(path, now)?))) {
                Some((path, opened)) => versions.push(Version::from_opened(self, path, Arc::unwrap_or_clone(opened))),
                None => unopened.push(path),
            }
        }
        versions.extend(Version::open_all(self, unopened, Opener::Prefetch).await);
        let load = |opened: Result<Version, _>| async move {
            let request = vec![load_at_owner(0, reason)];
            let loaded = async { dispatch(self, &opened?, request, self.deadline()).await }.await;
            let mut prefetcher = self.prefetcher.lock();
            prefetcher.files_in_flight -= 1;
            if loaded.is_err_and(|error| !matches!(error.status(), Status::NotFound | Status::VersionChanged)) {
                prefetcher.siblings(group).into_iter().for_each(Siblings::end_pattern);
            }
        };
        join_all(versions.into_iter().map(load)).await;
    }
}
