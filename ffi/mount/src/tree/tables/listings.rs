//! The listings of directories that a mount keeps, ordered by their `readdir` offsets.

use crate::tree::id::{NodeId, Stamp};
use crate::tree::metadata::now_ns;
use citius_client::{Age, AsyncListing, FileInfo, Lease};
use core::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

/// Flag bits in `readdir` offsets. A large directory is split into a head, which is returned early, and a tail.
/// `IN_SPLIT` is set in all offsets of such a directory, and `IN_TAIL` in those of the tail.
pub(crate) const IN_SPLIT: u64 = 1 << 62;
pub(crate) const IN_TAIL: u64 = 1 << 61;
/// The `readdir` offset of `..`, which precedes all other entries but `.`.
pub(crate) const PARENT_OFFSET: u64 = 2;
/// The listings that give the kernel the attributes of files, after a program has last looked up a file.
const DESCRIBING_LISTINGS: u64 = 32;

/// The listings of open directories, and the listings cached under metadata leases. In the lock order, `by_handle` and
/// `leased` come before the node table.
#[derive(Default)]
pub(crate) struct Listings {
    pub(crate) by_handle: Mutex<HashMap<u64, OpenDirectory>>,
    pub(crate) leased: Mutex<HashMap<NodeId, Arc<LeasedListing>>>,
    pub(crate) kept_entries: AtomicUsize,
    pub(crate) next_handle: AtomicU64,
    since_file_lookup: AtomicU64,
}

impl Listings {
    pub(crate) fn new() -> Self {
        // Number handles from the current time, so that they do not collide with handles from before a restart of the
        // FUSE server.
        Self { next_handle: now_ns().into(), ..Self::default() }
    }

    /// Counts a listing, and returns whether it should give the kernel the attributes of its files. Those save a lookup for
    /// each file that is used, but cost a walk that needs only names most of its time. The mount cannot see whether they are
    /// used, so it leaves them out after a while, until a lookup shows that they are missed.
    pub(crate) fn describes_files(&self) -> bool {
        self.since_file_lookup.fetch_add(1, Ordering::Relaxed) < DESCRIBING_LISTINGS
    }

    pub(crate) fn note_file_lookup(&self) {
        self.since_file_lookup.store(0, Ordering::Relaxed);
    }
}

#[derive(Clone, Default)]
pub(crate) struct OpenDirectory {
    pub(crate) node: NodeId,
    pub(crate) leased: Option<Arc<LeasedListing>>,
    pub(crate) listing: Option<Arc<Listing>>,
}

pub(crate) struct LeasedListing {
    pub(crate) lease: Lease,
    pub(crate) asked_at: Stamp,
    pub(crate) listing: OnceLock<Arc<Listing>>,
    /// Whether the kernel's cached listing of the directory was discarded and refilled after this lease was granted. If
    /// so, the kernel holds no older listing.
    pub(crate) is_in_kernel: AtomicBool,
    /// Whether the listing has files that are not in the under-store yet. Metadata leases do not cover such files, so
    /// the listing cannot be reused.
    pub(crate) has_unpersisted_files: AtomicBool,
}

pub(crate) struct Listing {
    pub(crate) by_offset: BTreeMap<u64, Listed>,
    pub(crate) asked_at: Stamp,
    pub(crate) received: Instant,
    /// How old the entries were then.
    pub(crate) age: Age,
    pub(crate) is_split: bool,
    /// See [`Listings::describes_files`].
    pub(crate) describes_files: bool,
    /// The unfinished listing from the master, if only the first part of a large directory has been received so far.
    /// The first reader that needs more entries takes it out and continues it.
    pub(crate) rest: Option<Mutex<Option<Unfinished>>>,
}

impl Listing {
    /// Whether this listing can serve a `readdir` at `offset`. Two things must hold. The listing must already contain
    /// the entries after `offset`. And it must be sorted like the listing from which `offset` came: either as a whole,
    /// or in two separate parts, as a large directory may be.
    pub(crate) fn continues(&self, offset: u64) -> bool {
        let has_order = offset <= PARENT_OFFSET || self.is_split == (offset & IN_SPLIT != 0);
        has_order && (self.rest.is_none() || self.by_offset.last_key_value().is_some_and(|(last, _)| offset < *last))
    }
}

/// A listing that is being received.
pub(crate) struct Unfinished {
    pub(crate) path: String,
    pub(crate) published: AsyncListing,
    /// The entries received so far. Local unpublished files come last, so that they override published entries of the
    /// same name.
    pub(crate) entries: VecDeque<Listed>,
    pub(crate) asked_at: Stamp,
}

#[derive(Clone)]
pub(crate) enum Listed {
    Published(FileInfo),
    /// An entry that the master does not list: an unpublished file, `.` or `..`. It holds the name, the node and the
    /// mode.
    Local(String, NodeId, u32),
}

impl Listed {
    /// Returns the `readdir` offset of this entry. If the directory is listed in two parts, `split` is the last name of
    /// the first part.
    pub(crate) fn offset(&self, directory: NodeId, split: Option<&str>) -> u64 {
        let (Self::Local(name, ..) | Self::Published(FileInfo { path: name, .. })) = self;
        match (name.as_str(), split) {
            (".", _) => 1,
            ("..", _) => PARENT_OFFSET,
            (name, None) => directory.offset_of_child(name),
            (name, Some(last)) => {
                IN_SPLIT | if name > last { IN_TAIL } else { 0 } | directory.offset_of_child(name) >> 1
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listings_describe_files_only_for_a_while_after_a_lookup() {
        let listings = Listings::new();
        let describing = || (0..1000).filter(|_| listings.describes_files()).count() as u64;
        assert_eq!([describing(), describing()], [DESCRIBING_LISTINGS, 0]);
        listings.note_file_lookup();
        assert_eq!(describing(), DESCRIBING_LISTINGS);
    }
}
