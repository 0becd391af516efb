//! A file or directory that the kernel knows.

use crate::error::{Error, Result};
use crate::tree::handle::Handle;
use crate::tree::id::{NodeId, Stamp};
use crate::tree::metadata::{Entry, Metadata, now_ns};
use crate::tree::nodes::links::Link;
use crate::tree::nodes::log::Log;
use crate::tree::nodes::moved_appends::MovedAppends;
use crate::tree::nodes::open_file::Content;
use crate::tree::saved::dormant::Dormant;
use crate::tree::saved::record::{Record, Usage};
use citius_client::{SavedDraft, Time};
use citius_wire::{FileInfo, FileKey, Lock, MountId, Permissions};
use core::time::Duration;
use std::cell::Cell;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Instant;

#[derive(Default)]
pub(crate) struct Node {
    pub(crate) record: Record,
    /// The node's previous parent and name. The kernel may still cache that name under a lease.
    pub(crate) last_place: Option<(NodeId, String)>,
    /// When this node's name or attributes were last sent to the kernel to be cached under a metadata lease.
    pub(crate) told_at: Cell<Option<Instant>>,
    /// Whether the kernel has dropped the node's cached attributes since the time in `told_at`. That happens when the
    /// pages of an older version are invalidated.
    pub(crate) is_refreshed: Cell<bool>,
    /// The logical time of the last local change to the node or, for a directory, to one of its entries.
    pub(crate) changed_at: Stamp,
    /// When the master was asked for the version in `source_of_times`. `None` for a link of a folder, which has none.
    pub(crate) observed_at: Option<Stamp>,
    /// The file version from which the node's timestamps were taken, and the time that a user had set explicitly, if
    /// any. The timestamps are refreshed only when one of these two values changes. Otherwise they would flip back and
    /// forth, because a listing and a stat can report different times for the same object.
    pub(crate) source_of_times: Option<(FileKey, Option<u64>)>,
    /// The last modification time that a lookup or a `stat` has shown for unpublished changes.
    pub(crate) shown_modified_ns: Cell<u64>,
    /// The under-store mount that contains the entry, once the cluster has reported the entry.
    pub(crate) mount: Option<MountId>,
    /// The handles through which the file is being executed.
    pub(crate) executions: Vec<Handle>,
    /// For a directory: whether its under-store mount has default permissions, and when the master was asked about
    /// that.
    pub(crate) mount_has_permissions: Option<(bool, Instant)>,
    pub(crate) content: Arc<Content>,
    pub(crate) kernel_pages: KernelPages,
    pub(crate) moved_appends: MovedAppends,
    pub(crate) link: Option<Link>,
    /// The other node of the last hard link that was made while the file was open for writing.
    pub(crate) linked_as: Option<NodeId>,
    /// The unpublished changes that the previous server process saved, until this process resumes them.
    pub(crate) inherited: Option<Box<SavedDraft>>,
    /// The [FUSE request id](crate::tree::Write::call) of the file's last write, which keeps a resent write from being
    /// applied twice.
    pub(crate) written_by: u64,
    /// Whether a FUSE `RELEASE` is publishing the file's changes, typically for the last writable handle. The program's
    /// `close` has already returned.
    pub(crate) is_closing: bool,
    /// Whether a writable descriptor is known to be still open, so that the mount can count on another `close` call.
    pub(crate) expects_close: bool,
    /// When the master was last told that the file may have been closed with unpublished changes. The master then
    /// briefly delays other clients' opens, so that they see those changes.
    pub(crate) announced_at: Option<Instant>,
    pub(crate) opened_at: Option<Instant>,
    /// Since when this version has been open, until the mount has decided whether to keep a copy of it.
    pub(crate) uncopied_since: Option<Instant>,
    /// When the under-store is last known to have had this metadata, or when asking for it has last failed.
    /// `None` if its name was missing.
    pub(crate) compared_at: Option<Instant>,
    /// The path to which another host has moved the open file.
    pub(crate) moved_to: Option<String>,
    /// The last thread that opened the file for writing while it had unpublished changes.
    pub(crate) opener: Option<u32>,
    pub(crate) log: Log,
    /// The error that last caused the file's unpublished writes to be lost.
    pub(crate) failure: Option<Error>,
    /// The lock owner ids of the processes that have written, and whose close publishes the file. `None` stands for any
    /// process.
    pub(crate) authors: HashSet<Option<u64>>,
    /// Maps a lock owner id to the read-only handle through which it took its last `fcntl` lock. Releasing that handle
    /// releases the owner's locks.
    pub(crate) read_lockers: HashMap<u64, Handle>,
    /// Whether the file was sized, or written through a mapping, under the locks that are held on it.
    pub(crate) may_be_mapped: bool,
    /// The locks that the mount has taken from their owners, who do not know it. They get no others until these end.
    pub(crate) revoked_locks: Vec<Lock>,
    /// On a multi-user mount, the users whom the master has allowed to see this node's metadata within the attribute
    /// timeout.
    pub(crate) viewers: Vec<Viewer>,
    /// The cached ACLs and when they were fetched. Used only on a multi-user mount.
    pub(crate) permissions: Option<(Arc<Permissions>, Instant)>,
}

/// Records that the master has recently allowed a user to see a node's metadata.
pub(crate) struct Viewer {
    pub(crate) uid: u32,
    pub(crate) asked_at: Stamp,
    pub(crate) changed_ns: u64,
    pub(crate) until: Instant,
}

/// Counts the bytes of a file that the kernel has read. It is used to estimate the reads from the page cache, which the
/// mount never sees.
#[derive(Default)]
pub(crate) struct KernelPages {
    pub(crate) given_bytes: u64,
    pub(crate) filling: Filling,
}

/// When the kernel last got bytes of an open file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Filling {
    /// Before the file was opened.
    #[default]
    Earlier,
    /// The open has stored them in the page cache.
    AtOpen,
    /// The open has stored all but one page, for which the kernel has not asked yet.
    Withheld,
    /// It has asked for them since.
    ByReads,
}

impl Node {
    pub(crate) fn of(record: Record) -> Self {
        Self {
            written_by: record.written_by,
            moved_appends: MovedAppends::inherited(&record),
            record,
            ..Self::default()
        }
    }

    pub(crate) fn wake(Dormant { record, changed_at, source_of_times, given_bytes }: Dormant) -> Self {
        let kernel_pages = KernelPages { given_bytes, filling: Filling::Earlier };
        Self { changed_at, source_of_times, kernel_pages, ..Self::of(record) }
    }

    /// Converts the node to its compact form. Returns `None` if it is in use, is no longer in any directory, or has state
    /// that the compact form cannot hold.
    pub(crate) fn to_dormant(&self) -> Option<Dormant> {
        let record = &self.record;
        let is_in_use = record.handles > 0 || record.backing.is_some() || Arc::strong_count(&self.content) > 1;
        let has_draft = record.is_private || record.saved_as.is_some() || self.failure.is_some();
        let is_linked = self.link.is_some() || self.linked_as.is_some();
        (record.place.is_some() && !is_in_use && !has_draft && !is_linked).then(|| Dormant {
            record: record.clone(),
            changed_at: self.changed_at,
            source_of_times: self.source_of_times,
            given_bytes: self.kernel_pages.given_bytes,
        })
    }

    /// Fails if the handle is writable, and unpublished writes to the file have been lost since the handle was opened.
    pub(crate) fn check(&self, handle: Handle) -> Result<()> {
        if handle.is_valid_in(self.record.epoch) {
            return Ok(());
        }
        let earlier = || Error::lost("the previous server of the mount has lost the changes of this open file");
        Err(self.failure.clone().unwrap_or_else(earlier))
    }

    pub(crate) fn entry(&self) -> Entry {
        let Record { id, metadata, is_private, .. } = self.record;
        let has_name = self.record.place.is_some() || self.record.former_place.is_some() || id == NodeId::ROOT;
        let linked = self.link.as_ref().and_then(Link::shown);
        let (inode_number, links) = linked.unwrap_or((id.inode_number(), has_name.into()));
        Entry {
            node: id,
            metadata,
            inode_number,
            links,
            is_cacheable: !is_private && !self.moved_appends.has_stale_readers() && linked.is_none(),
            leased_for: Duration::ZERO,
            age: Duration::ZERO,
            age_for_others: None,
        }
    }

    /// Records that a program sees the node's modification time, which publishing must then keep.
    pub(crate) fn note_time_shown(&self) {
        self.shown_modified_ns.set(self.record.metadata.modified_ns);
    }

    /// Records that another host has published a newer version of the file, and that the local unpublished changes now
    /// apply on top of that version.
    pub(crate) fn note_rebase(&mut self) {
        self.record.has_stale_pages = true;
        self.moved_appends.note_rebase(self.record.handles > self.record.writers);
        self.record_stale_readers();
    }

    /// Records whether the file has stale readers, so that a restarted server knows. A reader is stale if it has read
    /// local appends, and another host's appends were then inserted before them.
    pub(crate) fn record_stale_readers(&mut self) {
        self.record.usage = match self.moved_appends.has_stale_readers() {
            true => Usage::Overtaken,
            false => self.record.usage.min(Usage::Mutable),
        };
    }

    /// Updates the node with the cluster's metadata. An open file keeps the length of its own version.
    pub(crate) fn observe(&mut self, info: &FileInfo, mut new: Metadata) {
        self.mount = Some(info.mount);
        let old = self.record.metadata;
        let set = info.attributes.as_deref();
        self.link.take_if(|link| link.version != info.version);
        let has_version = info.version != FileKey([0; 16]);
        let time = if has_version { set.and_then(|set| set.modified) } else { Some(info.modified()) };
        let source = (info.version, time.map(Time::ns));
        if self.source_of_times.replace(source) == Some(source) {
            new.modified_ns = old.modified_ns;
        }
        if set.is_none_or(|set| set.accessed.is_none()) {
            new.accessed_ns = old.accessed_ns;
        }
        new.length = if self.record.handles > 0 { old.length } else { new.length };
        new.changed_ns = old.changed_ns;
        self.permissions.take_if(|_| new.mode != old.mode || !new.has_acl);
        if old != (Metadata { has_permissions: old.has_permissions, ..new }) {
            new.changed_ns = now_ns();
        }
        self.record.metadata = new;
    }

    /// Records that the node's unpublished writes are lost because of this error.
    pub(crate) fn fail(&mut self, error: Error) {
        let record = &mut self.record;
        self.failure = Some(error);
        self.source_of_times = None;
        record.epoch = record.epoch.wrapping_add(1);
        record.has_failed = true;
        record.has_stale_pages = true;
        record.is_private = false;
        record.saved_as = None;
        record.unanswered = None;
        // If the file was deleted, it has no published version to revert to, so forget the version. Its readers then
        // get an error instead of an early end of file.
        record.version.take_if(|_| record.place.is_none());
        record.metadata.length = record.version.map_or(record.metadata.length, |version| version.length);
    }
}
