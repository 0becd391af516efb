//! Lists and loads the other files that `prefetch` chooses. Errors are ignored, and show up when a file is read.
//!
//! The overhead is two clock readings for each cached read, and one table lookup for each small file. Prefetching
//! starts only after reads have had to wait.

use crate::client::ClientInner;
use crate::config::SLOW_READ_MIN;
use crate::freshness::Need;
use crate::lookup::pages::Pages;
use crate::paths::parse_path;
use crate::prefetch::siblings::{Action, FILE_BYTES_MAX, Listed, Sibling};
use crate::prefetch::{Group, extension_of};
use crate::read::file::FileState;
use crate::read::version::dispatch::dispatch;
use crate::read::version::requests::load_at_owner;
use crate::read::version::{Opener, Version};
use crate::stats::add;
use citius_wire::{EntryKind, LoadReason, Persistence, ReadType, Status};
use futures::future::join_all;
use std::sync::Arc;
use std::time::Instant;

/// A tree is prefetched only if the master has cached its listings, but for one in this many names that may be listed.
const NAMES_PER_STORE_LISTING: usize = 1024;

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
    async fn list_siblings(self: &Arc<Self>, group: &Group, after: String, limit: usize) {
        let (mut files, is_complete) = self.list_group(group, after, limit).await;
        files.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        let listed = Listed { files, is_complete, memory_bytes: self.rings.memory_bytes() };
        self.prefetcher.lock().on_listed(group, listed);
    }

    /// Returns the small files among the first `limit` names of a group, and whether it has no further names.
    async fn list_group(self: &Arc<Self>, group: &Group, after: String, limit: usize) -> (Vec<Sibling>, bool) {
        let is_tree = group.extension.is_some();
        let mut files = Vec::new();
        let mut names = 0;
        let mut store_listings = 0;
        let mut pending = vec![group.top.clone()];
        while let Some(directory) = pending.pop() {
            let need = Need::of_background(self.config.runtime.lease_time());
            let names_max = (!is_tree).then_some(limit as u64);
            let mut pages = Pages::new(Arc::clone(self), directory.clone(), after.clone(), names_max).ahead(need);
            store_listings += usize::from(is_tree && !pages.is_cached().await);
            if store_listings > limit / NAMES_PER_STORE_LISTING {
                return (files, false);
            }
            while let Some(info) = pages.next_ahead().await {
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
            let has_failed =
                loaded.is_err_and(|error| !matches!(error.status(), Status::NotFound | Status::VersionChanged));
            self.prefetcher.lock().on_loaded(group, has_failed);
        };
        join_all(versions.into_iter().map(load)).await;
    }
}
