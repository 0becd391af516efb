//! Lists and loads the other files that the planner chooses. Errors are ignored, and show up when a file is read.
//!
//! The overhead is two clock readings for each cached read, and a table lookup for each directory above a small file.

use super::planner::{FileRead, FileTask, Listed, TreeListing};
use crate::client::ClientInner;
use crate::freshness::Need;
use crate::lookup::pages::Pages;
use crate::paths::parse_path;
use crate::read::file::FileState;
use crate::read::version::dispatch::dispatch;
use crate::read::version::requests::load_at_owner;
use crate::read::version::{Opener, Version};
use crate::stats::add;
use citius_wire::{EntryKind, LoadReason, Persistence, ReadType, Status};
use core::sync::atomic::Ordering;
use futures::future::join_all;
use std::sync::Arc;
use std::time::Instant;

/// A tree is listed only if the master has cached its listings, but for one in this many names that may be listed.
const NAMES_PER_STORE_LISTING: usize = 1024;
/// After this many directories with files, a listing ends if the others would pass its limit even with the fewest of those.
const SAMPLED_DIRECTORIES_MIN: usize = 3;

impl FileState {
    /// Reports a successful read to the planner.
    pub(crate) fn record_read(&self, bytes: usize, began: Instant) {
        let (version, runtime) = (self.current(), self.client.config.runtime);
        let read = FileRead {
            path: version.path.as_str(),
            file_bytes: version.info.length,
            read_bytes: bytes as u64,
            has_waited: version.has_waited.load(Ordering::Relaxed),
            may_prefetch: version.may_prefetch && version.read_type != ReadType::NoCache,
            time: began..runtime.now(),
        };
        let tasks = self.client.planner.plan_files(&mut self.stream.lock(), read);
        for task in tasks {
            let client = Arc::clone(&self.client);
            drop(runtime.spawn(Box::pin(async move {
                match task {
                    FileTask::List(listing) => {
                        let mut files = Vec::new();
                        let is_complete = client.list_tree(&listing, &mut files).await.is_some();
                        let listed = Listed { files, is_complete, memory_bytes: client.rings.memory_bytes() };
                        client.planner.record_listing(&listing, listed, runtime.now());
                    }
                    FileTask::Load(top, names, reason) => client.load_ahead(&top, &names, reason).await,
                }
            })));
        }
    }
}

impl ClientInner {
    /// Collects the files that a listing wants. Returns `None` if there may be further names.
    async fn list_tree(self: &Arc<Self>, listing: &TreeListing, files: &mut Vec<(String, u64)>) -> Option<()> {
        let TreeListing { top, after, limit, extensions } = listing;
        let (is_tree, top) = (!extensions.is_empty(), parse_path(if top.is_empty() { "/" } else { top }).ok()?);
        let (mut names, mut store_listings, mut sampled, mut fewest_files) = (0, 0, 0, *limit);
        let mut pending = vec![top.clone()];
        while let Some(directory) = pending.pop() {
            let need = Need::of_background(self.config.runtime.lease_time());
            let names_max = (!is_tree).then_some(*limit as u64);
            let mut pages = Pages::new(Arc::clone(self), directory.clone(), after.clone(), names_max).ahead(need);
            store_listings += usize::from(is_tree && !pages.is_cached().await);
            if store_listings > limit / NAMES_PER_STORE_LISTING {
                return None;
            }
            let files_before = files.len();
            while let Some(info) = pages.next_ahead().await {
                let Ok(path) = directory.join(&info.path) else { continue };
                if info.kind == EntryKind::Directory {
                    pending.extend((is_tree && !info.is_mount).then_some(path));
                } else if info.persistence == Persistence::Persisted && listing.wants(&info.path, info.length) {
                    files.push((path.relative_to(&top)?.to_owned(), info.length));
                }
                names += 1;
                if names == *limit {
                    return None;
                }
            }
            if files.len() > files_before {
                (sampled, fewest_files) = (sampled + 1, fewest_files.min(files.len() - files_before));
            }
            if sampled >= SAMPLED_DIRECTORIES_MIN && names + pending.len() * fewest_files > *limit {
                return None;
            }
        }
        Some(())
    }

    async fn load_ahead(&self, top: &str, names: &[String], reason: LoadReason) {
        add(&self.stats.files_ahead, names.len() as u64);
        let (mut versions, mut unopened) = (Vec::new(), Vec::new());
        for path in names.iter().map(|name| parse_path(&format!("{top}/{name}"))) {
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
            self.planner.record_load(top, has_failed);
        };
        join_all(versions.into_iter().map(load)).await;
    }
}
