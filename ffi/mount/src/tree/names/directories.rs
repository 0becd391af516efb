//! Directory listings. Entries are ordered by a hash of their names, which is also their `readdir` offset. So a reader
//! neither misses nor repeats an entry when the directory changes, or when another process takes the mount over.
//!
//! Sorting by hash needs all entries. To answer sooner, a large directory is *split* in two parts, which are sorted
//! separately. The *head* has the first pages of the master's listing, and is returned before the *tail* has arrived.
//! The name that divides them is kept as long as the node exists. A reader that began before the directory was split
//! still needs the unsplit order, so a bit in each offset tells which order it belongs to.
//!
//! A listing under a metadata lease is cached both here and in the kernel. Each open checks the lease, so it never gets
//! an outdated listing. The kernel has one cache for all handles of a directory, so only handles with the same lease
//! may use that cache at the same time.

use crate::error::Result;
use crate::tree::call::NAME_BYTES_MAX;
use crate::tree::id::NodeId;
use crate::tree::metadata::{DIRECTORY_MODE, Entry, Metadata, Sighting};
use crate::tree::names::attributes::without_following;
use crate::tree::tables::listings::{
    IN_SPLIT, IN_TAIL, LeasedListing, Listed, Listing, OpenDirectory, PARENT_OFFSET, Unfinished,
};
use crate::tree::tables::path_locks::Access;
use crate::tree::vfs::Vfs;
use citius_client::{EntryKind, Error, FileInfo, Persistence, Status};
use core::ops::Bound::{Excluded, Unbounded};
use core::sync::atomic::Ordering;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of entries in a directory listing, which then takes about 1 GB of memory. Listing a larger
/// directory fails.
const ENTRIES_MAX: usize = 4 << 20;
/// The most entries in all listings that the mount caches under leases. The kernel may cache more.
const KEPT_ENTRIES_MAX: usize = 64 << 10;
/// The fewest entries in the head of a large directory: the first part, which is returned before the rest of the
/// listing has arrived.
const HEAD_ENTRIES_MIN: usize = 500;
/// This bit marks a directory handle that uses the kernel's cache. It is part of the handle so that it survives a
/// server restart.
const CACHING_HANDLE: u64 = 1;
/// How long the attributes in a listing may be given to the kernel as lookup results, if no metadata lease covers the
/// listing.
const LISTING_AGE_MAX: Duration = Duration::from_secs(1);

/// An entry of a directory.
#[derive(Debug)]
pub struct DirEntry {
    /// The name of the entry.
    pub name: String,
    /// The offset from which the following entries are read.
    pub offset: u64,
    /// The entry's node, whose inode number is reported as `d_ino`.
    pub node: NodeId,
    /// The file type, as in `st_mode`.
    pub mode: u32,
    /// The entry's attributes; if present, the node's FUSE lookup count was incremented. `None` if the listing may be
    /// outdated, for open or unpublished files, for files that are unlikely to be used, and for `.` and `..`.
    pub found: Option<Entry>,
}

/// How a new directory handle uses the kernel's cached listing of the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListingCache {
    /// The handle does not use the cache.
    Bypass,
    /// The handle empties the cache, and fills it again.
    Refill,
    /// The cached listing is up to date, and the handle reads from it.
    Keep,
}

impl Vfs {
    /// Opens a directory. Returns the handle, and how it uses the kernel's cache.
    pub async fn open_directory(&self, id: NodeId) -> Result<(u64, ListingCache)> {
        let known = self.listings.leased.lock().get(&id).cloned();
        let leased = match known.filter(|known| self.is_listing_current(id, known)) {
            None if !self.config.acts_for_callers => self.lease_listing(id).await?,
            known => known,
        };
        let mut handles = self.listings.by_handle.lock();
        let mut caching = handles.iter().filter(|(handle, open)| *handle & CACHING_HANDLE != 0 && open.node == id);
        let has_other_lease =
            caching.any(|(_, open)| open.leased.as_ref().map(Arc::as_ptr) != leased.as_ref().map(Arc::as_ptr));
        let cache = match leased.as_ref().filter(|_| !has_other_lease) {
            Some(leased) if leased.is_in_kernel.load(Ordering::Relaxed) => ListingCache::Keep,
            Some(_) => ListingCache::Refill,
            None => ListingCache::Bypass,
        };
        let number = self.listings.next_handle.fetch_add(1, Ordering::Relaxed);
        let handle = number << 1 | if cache == ListingCache::Bypass { 0 } else { CACHING_HANDLE };
        handles.insert(handle, OpenDirectory { node: id, leased, listing: None });
        Ok((handle, cache))
    }

    /// Releases a directory handle.
    pub fn release_directory(&self, handle: u64) {
        self.listings.by_handle.lock().remove(&handle);
    }

    /// Returns the directory entries after `offset`, until the callback `fits` rejects a name. Reading from offset 0
    /// gets an up-to-date listing.
    pub async fn read_directory(
        &self,
        id: NodeId,
        handle: u64,
        offset: u64,
        mut fits: impl FnMut(&str) -> bool,
    ) -> Result<Vec<DirEntry>> {
        let ([path], _guard) = self.lock_names([(id, None)], Access::Use).await?;
        let OpenDirectory { leased, listing, .. } =
            self.listings.by_handle.lock().get(&handle).cloned().unwrap_or_default();
        let kept = || leased.as_ref().filter(|leased| self.is_listing_current(id, leased))?.listing.get().cloned();
        let listing = match listing.filter(|_| offset > 0).or_else(kept) {
            Some(listing) if listing.continues(offset) => listing,
            earlier => self.keep_listing(leased.as_deref(), self.list(id, &path, offset, earlier).await?),
        };
        let open = OpenDirectory { node: id, leased: leased.clone(), listing: Some(Arc::clone(&listing)) };
        self.listings.by_handle.lock().insert(handle, open);
        let leased = leased.filter(|leased| self.is_listing_valid(id, leased));
        if let Some(leased) = &leased {
            leased.is_in_kernel.fetch_or(handle & CACHING_HANDLE != 0, Ordering::Relaxed);
        }
        self.nodes.lock().sweep();
        let is_unchanged = self.nodes.lock().get(id)?.changed_at <= listing.asked_at;
        let is_fresh = is_unchanged && (leased.is_some() || self.age(listing.received) < LISTING_AGE_MAX);
        let seen = Sighting { asked_at: listing.asked_at, age: listing.age.after(self.age(listing.received)) };
        let keeps_files = seen.age.of_scan().is_none_or(|age| age < self.config.attribute_timeout);
        let enter = |info: &FileInfo| {
            let entry = self.enter(id, &info.path, Some(info), seen).ok()?;
            Some(leased.as_ref().map_or(entry, |leased| self.with_lease(entry, info, &leased.lease, listing.asked_at)))
        };
        let entry = |(&offset, listed): (&u64, &Listed)| match listed {
            Listed::Local(name, node, mode) => {
                fits(name).then(|| DirEntry { name: name.clone(), offset, node: *node, mode: *mode, found: None })
            }
            Listed::Published(info) => fits(&info.path).then(|| {
                let known = self.nodes.lock().child(id, &info.path).map(|node| (node.record.id, node.record.handles));
                let is_wanted = listing.describes_files && keeps_files || info.kind == EntryKind::Directory;
                let is_usable = is_wanted && is_fresh && known.is_none_or(|(_, handles)| handles == 0);
                let found = is_usable.then(|| enter(info)).flatten();
                let node = found
                    .map(|entry| entry.node)
                    .or(known.map(|(node, _)| node))
                    .unwrap_or_else(|| id.of_child(&info.path));
                DirEntry { name: info.path.clone(), offset, node, mode: Metadata::of(info, &self.config).mode, found }
            }),
        };
        Ok(listing.by_offset.range((Excluded(offset), Unbounded)).map_while(entry).collect())
    }

    /// Drops expired listings, and returns the directories whose listings the kernel must drop too. See
    /// [`Vfs::expire_leases`].
    pub(crate) fn expire_listings(&self) -> Vec<NodeId> {
        let mut leased = self.listings.leased.lock();
        leased.retain(|id, leased| self.is_valid(&leased.lease) && self.nodes.lock().table().contains(*id));
        let kept =
            leased.values().filter_map(|directory| directory.listing.get()).map(|listing| listing.by_offset.len());
        self.listings.kept_entries.store(kept.sum(), Ordering::Relaxed);
        drop(leased);
        let is_outdated = |(handle, open): &(&u64, &OpenDirectory)| {
            *handle & CACHING_HANDLE != 0
                && open.leased.as_ref().is_none_or(|leased| !self.is_listing_valid(open.node, leased))
        };
        let handles = self.listings.by_handle.lock();
        // Drop old unfinished listings, because each holds a connection to the master.
        let listings = handles.values().filter_map(|open| open.listing.as_ref());
        for rest in listings.filter(|head| self.age(head.received) >= LISTING_AGE_MAX).flat_map(|head| &head.rest) {
            *rest.lock() = None;
        }
        handles.iter().filter(is_outdated).map(|(_, open)| open.node).collect()
    }

    async fn lease_listing(&self, id: NodeId) -> Result<Option<Arc<LeasedListing>>> {
        let ([Some(path)], _guard) = self.lock_paths([(id, None)], Access::Use).await else { return Ok(None) };
        let asked_at = self.nodes.lock().stamp;
        let Some(lease) = self.client().lease_directory(&path).await? else { return Ok(None) };
        self.nodes.lock().update(id, |node| node.record.was_leased = true)?;
        let (listing, is_in_kernel, has_unpersisted_files) = Default::default();
        let leased = Arc::new(LeasedListing { lease, asked_at, listing, is_in_kernel, has_unpersisted_files });
        self.listings.leased.lock().insert(id, Arc::clone(&leased));
        Ok(Some(leased))
    }

    fn keep_listing(&self, leased: Option<&LeasedListing>, listing: Listing) -> Arc<Listing> {
        let count = listing.by_offset.len();
        let listing = Arc::new(listing);
        let Some(leased) = leased else { return listing };
        let is_unpersisted =
            |listed: &Listed| matches!(listed, Listed::Published(info) if info.persistence != Persistence::Persisted);
        if listing.by_offset.values().any(is_unpersisted) {
            leased.has_unpersisted_files.store(true, Ordering::Relaxed);
        } else if listing.rest.is_none()
            && self.listings.kept_entries.fetch_add(count, Ordering::Relaxed) + count <= KEPT_ENTRIES_MAX
        {
            leased.listing.get_or_init(|| Arc::clone(&listing));
        }
        listing
    }

    /// Whether a cached listing is valid as far as this mount knows. The master may have sent a lease recall that has
    /// not arrived yet.
    fn is_listing_valid(&self, id: NodeId, leased: &LeasedListing) -> bool {
        let is_unchanged = self.nodes.lock().table().peek(id, |node| node.changed_at <= leased.asked_at) == Some(true);
        is_unchanged && self.is_valid(&leased.lease) && !leased.has_unpersisted_files.load(Ordering::Relaxed)
    }

    /// Whether a cached listing is certainly up to date: no change is known, and the session through which the master
    /// would recall its lease is still live.
    fn is_listing_current(&self, id: NodeId, leased: &LeasedListing) -> bool {
        self.client().is_current(&leased.lease) && self.is_listing_valid(id, leased)
    }

    /// Fetches a listing that has the entries after `offset`. Resumes the `earlier` partial listing if it is recent.
    async fn list(&self, id: NodeId, path: &str, offset: u64, earlier: Option<Arc<Listing>>) -> Result<Listing> {
        let rest = earlier
            .filter(|head| self.age(head.received) < LISTING_AGE_MAX)
            .and_then(|head| head.rest.as_ref()?.lock().take());
        let mut listing = match rest.filter(|rest| rest.path == path) {
            Some(rest) => rest,
            None => self.begin_listing(id, path).await?,
        };
        let (asked_at, describes_files) = (listing.asked_at, self.listings.describes_files());
        // If two entries have the same name, the later one wins, so a local unpublished file hides the published one.
        let order = |entries: VecDeque<Listed>, split: Option<&str>| -> BTreeMap<_, _> {
            entries.into_iter().map(|listed| (listed.offset(id, split), listed)).collect()
        };
        while let Some(info) = listing.published.next().await.transpose()? {
            if listing.entries.len() == ENTRIES_MAX {
                let text = format!("a mount lists at most {ENTRIES_MAX} entries of a directory: use `citius ls`");
                return Err(Error::new(Status::Unsupported, text).with_path(path).into());
            }
            if info.path.len() > NAME_BYTES_MAX {
                continue;
            }
            let can_pause =
                offset == 0 && listing.entries.len() >= HEAD_ENTRIES_MIN && listing.published.is_between_pages();
            let split = can_pause.then(|| self.nodes.lock().saved().split_after(id, &info.path).to_owned());
            let reached_split = split.filter(|split| *split <= info.path);
            listing.entries.push_front(Listed::Published(without_following(info)));
            if let Some(split) = reached_split {
                let mut by_offset = order(listing.entries.clone(), Some(&split));
                by_offset.retain(|offset, _| offset & IN_TAIL == 0);
                let (age, rest) = (listing.published.age(), Some(Mutex::new(Some(listing))));
                return Ok(Listing {
                    by_offset,
                    asked_at,
                    received: self.now(),
                    age,
                    is_split: true,
                    describes_files,
                    rest,
                });
            }
        }
        let may_be_split = offset <= PARENT_OFFSET || offset & IN_SPLIT != 0;
        let split = self.nodes.lock().saved().split_of(id).filter(|_| may_be_split).map(str::to_owned);
        let by_offset = order(listing.entries, split.as_deref());
        Ok(Listing {
            by_offset,
            asked_at,
            received: self.now(),
            age: listing.published.age(),
            is_split: split.is_some(),
            describes_files,
            rest: None,
        })
    }

    async fn begin_listing(&self, id: NodeId, path: &str) -> Result<Unfinished> {
        self.wait_for_path(path).await?;
        // Collect the local unpublished files before listing the directory at the master. In the other order, a file
        // published in between would be in neither list.
        let nodes = self.nodes.lock();
        let parent = nodes.get(id)?.record.place.as_ref().map_or(id, |(parent, _)| *parent);
        let dots = [(".", id), ("..", parent)].map(|(name, node)| Listed::Local(name.into(), node, DIRECTORY_MODE));
        let drafts =
            nodes.drafts_in(id).map(|(name, record)| Listed::Local(name.into(), record.id, record.metadata.mode));
        let published = self.client().list(path)?;
        Ok(Unfinished {
            path: path.to_owned(),
            published,
            entries: drafts.chain(dots).collect(),
            asked_at: nodes.stamp,
        })
    }
}
