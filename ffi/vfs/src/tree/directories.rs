//! Listings. Entries are ordered by a hash of their names, which is also their offset. So a reader neither misses nor repeats an
//! entry when the directory changes, or when another process takes the mount over.

use super::metadata::{DIRECTORY_MODE, now_ns};
use super::nodes::Stamp;
use super::path_locks::Access;
use super::{Entry, Metadata, NodeId, Vfs};
use crate::error::Result;
use citius_client::{Error, FileInfo, Status};
use core::ops::Bound::{Excluded, Unbounded};
use core::sync::atomic::{AtomicU64, Ordering};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Entries of a directory that can be listed. They take about 1 GB.
const ENTRIES_MAX: usize = 4 << 20;
/// How long a listing also answers lookups of its entries.
const LISTING_AGE_MAX: Duration = Duration::from_secs(1);

/// An entry of a directory.
#[derive(Debug)]
pub struct DirEntry {
    /// Its name.
    pub name: String,
    /// The offset from which the following entries are read.
    pub offset: u64,
    /// Its `d_ino`.
    pub node: NodeId,
    /// Its file type, as in `st_mode`.
    pub mode: u32,
    /// The result of a lookup, which was counted. `None` if the listing may be outdated.
    pub found: Option<Entry>,
}

/// The listings of open directories, by handle.
pub(super) struct Listings {
    by_handle: Mutex<HashMap<u64, Arc<Listing>>>,
    next_handle: AtomicU64,
}

struct Listing {
    by_offset: BTreeMap<u64, Listed>,
    asked_at: Stamp,
    received: Instant,
}

enum Listed {
    Published(FileInfo),
    /// A draft, or one of the two dots: name, node and mode.
    Local(String, NodeId, u32),
}

impl Listings {
    pub(super) fn new() -> Self {
        // Above the handles of earlier processes.
        Self { by_handle: Mutex::default(), next_handle: now_ns().into() }
    }
}

impl Vfs {
    /// A handle for reading a directory.
    pub fn open_directory(&self) -> u64 {
        self.listings.next_handle.fetch_add(1, Ordering::Relaxed)
    }

    /// Ends such a handle.
    pub fn release_directory(&self, handle: u64) {
        self.listings.by_handle.lock().remove(&handle);
    }

    /// The entries after `offset`, as long as `fits` accepts their names. Offset 0 lists the directory anew.
    pub async fn read_directory(
        &self,
        id: NodeId,
        handle: u64,
        offset: u64,
        mut fits: impl FnMut(&str) -> bool,
    ) -> Result<Vec<DirEntry>> {
        let ([path], _guard) = self.lock_names([(id, None)], Access::Use).await?;
        let known = self.listings.by_handle.lock().get(&handle).filter(|_| offset > 0).cloned();
        let listing = match known {
            Some(listing) => listing,
            None => Arc::new(self.list(id, &path).await?),
        };
        self.listings.by_handle.lock().insert(handle, Arc::clone(&listing));
        let is_unchanged = self.nodes.lock().get(id)?.changed_at <= listing.asked_at;
        let is_fresh = is_unchanged && listing.received.elapsed() < LISTING_AGE_MAX;
        let entry = |(&offset, listed): (&u64, &Listed)| match listed {
            Listed::Local(name, node, mode) => {
                fits(name).then(|| DirEntry { name: name.clone(), offset, node: *node, mode: *mode, found: None })
            }
            Listed::Published(info) => fits(&info.path).then(|| {
                let known = self.nodes.lock().child(id, &info.path).map(|node| (node.record.id, node.record.handles));
                let is_usable = is_fresh && known.is_none_or(|(_, handles)| handles == 0);
                let found = is_usable.then(|| self.enter(id, &info.path, Some(info), listing.asked_at).ok()).flatten();
                let node = found.map(|it| it.node).or(known.map(|(node, _)| node)).unwrap_or(NodeId(offset));
                DirEntry { name: info.path.clone(), offset, node, mode: Metadata::of(info, &self.config).mode, found }
            }),
        };
        Ok(listing.by_offset.range((Excluded(offset), Unbounded)).map_while(entry).collect())
    }

    async fn list(&self, id: NodeId, path: &str) -> Result<Listing> {
        // Drafts first: one that is published meanwhile would be in neither list.
        let (mut by_offset, asked_at) = self.local_entries(id)?;
        let mut published = self.client.list(path)?;
        while let Some(info) = published.next().await.transpose()? {
            if by_offset.len() == ENTRIES_MAX {
                let text = format!("a mount lists at most {ENTRIES_MAX} entries of a directory: use `citius ls`");
                return Err(Error::new(Status::Unsupported, text).with_path(path).into());
            }
            if info.path.len() <= super::NAME_BYTES_MAX {
                let info = self.without_following(&format!("{path}/{}", info.path), info).await?;
                by_offset.entry(id.of_child(&info.path).0).or_insert(Listed::Published(info));
            }
        }
        Ok(Listing { by_offset, asked_at, received: Instant::now() })
    }

    fn local_entries(&self, id: NodeId) -> Result<(BTreeMap<u64, Listed>, Stamp)> {
        let nodes = self.nodes.lock();
        let parent = nodes.get(id)?.record.place.as_ref().map_or(id, |(parent, _)| *parent);
        let dots = [(1, ".", id), (2, "..", parent)];
        let dots = dots.map(|(offset, name, node)| (offset, Listed::Local(name.into(), node, DIRECTORY_MODE)));
        let drafts = nodes.open().map(|node| &node.record).filter(|record| record.is_private).filter_map(|record| {
            let (_, name) = record.place.as_ref().filter(|(parent, _)| *parent == id)?;
            Some((id.of_child(name).0, Listed::Local(name.clone(), record.id, record.metadata.mode)))
        });
        Ok((drafts.chain(dots).collect(), nodes.stamp))
    }
}
