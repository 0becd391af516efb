//! The table of nodes: the files and directories that the kernel knows.
//!
//! Invariants:
//! - A node is kept while it has a FUSE lookup count, is open, has saved unpublished changes or has a child. It is also
//!   kept while the node of an older version that it replaced still exists.
//! - A node has at most one parent: the directory in its `place` field.
//! - Nodes share an inode number only if they are versions of one file.

use super::callers::Viewer;
use super::editor::Content;
use super::links::Link;
use super::logs::Log;
use super::metadata::{DIRECTORY_MODE, now_ns};
use super::moved_appends::MovedAppends;
use super::reads::KernelPages;
use super::saved::{InheritedNodes, Record, SavedNodes, Stage, Usage};
use super::table::Table;
use super::{Entry, Handle, Metadata};
use crate::error::{Error, Result};
use citius_client::{SavedDraft, SpoolSpace, Time};
use citius_wire::{FileInfo, FileKey, MountId, Permissions, stable_hash};
use core::time::Duration;
use rkyv::{Archive, Deserialize, Serialize};
use rustix::io::Errno;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Instant;

/// Each `Nodes::update` also examines up to this many nodes, and packs the unused ones into their compact (dormant)
/// form. A [`Nodes::sweep`] does the same for up to `SWEEP_STEPS_MAX` nodes.
const SWEEP_STEPS_PER_UPDATE: usize = 4;
const SWEEP_STEPS_MAX: usize = 4096;
/// The most files that are remembered as having lost unpublished writes.
const LOST_MAX: usize = 4096;

/// The low bits of a node id are its inode number. The high bits distinguish versions of a file that are open at the
/// same time.
const INODE_BITS: u32 = 56;
const INODE_MASK: u64 = (1 << INODE_BITS) - 1;

/// The FUSE node id. It stays the same through renames in this mount.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

impl NodeId {
    /// The mounted directory.
    pub const ROOT: Self = Self(1);

    /// The `st_ino` of the node.
    pub fn inode_number(self) -> u64 {
        self.0 & INODE_MASK
    }

    /// The preferred node id of a child. It is a hash of this directory's id and the name, so the child normally gets
    /// the same id again after the kernel has forgotten it.
    pub(super) fn of_child(self, name: &str) -> Self {
        Self((self.offset_of_child(name) & INODE_MASK).max(3))
    }

    /// The offset of a child in a listing, which is above the offsets of `.` and `..`.
    pub(super) fn offset_of_child(self, name: &str) -> u64 {
        (stable_hash(name, &self.0.to_le_bytes()) >> 2).max(3)
    }

    /// All possible ids that share this id's inode number.
    fn versions(self) -> impl Iterator<Item = Self> {
        (0..=u64::from(u8::MAX)).map(move |version| Self(version << INODE_BITS | self.inode_number()))
    }

    /// The entry for this id in [`Nodes::later_versions`], or `None` if the id equals its inode number.
    fn as_later_version(self) -> Option<(u64, Self)> {
        (self.0 > INODE_MASK).then_some((self.inode_number(), self))
    }
}

/// A logical clock that counts the changes made through this mount. A reply from the cluster is outdated if its node
/// has changed since the clock value at which the request was sent.
pub(super) type Stamp = u64;

#[derive(Default)]
pub(super) struct Node {
    pub(super) record: Record,
    /// The node's previous parent and name. The kernel may still cache that name under a lease.
    pub(super) last_place: Option<(NodeId, String)>,
    /// When this node's name or attributes were last sent to the kernel to be cached under a metadata lease.
    pub(super) told_at: Cell<Option<Instant>>,
    /// Whether the kernel has dropped the node's cached attributes since the time in `told_at`. That happens when the
    /// pages of an older version are invalidated.
    pub(super) is_refreshed: Cell<bool>,
    /// The logical time of the last local change to the node or, for a directory, to one of its entries.
    pub(super) changed_at: Stamp,
    /// When the master was asked for the version in `source_of_times`. `None` for a link of a folder, which has none.
    pub(super) observed_at: Option<Stamp>,
    /// The file version from which the node's timestamps were taken, and the time that a user had set explicitly, if
    /// any. The timestamps are refreshed only when one of these two values changes. Otherwise they would flip back and
    /// forth, because a listing and a stat can report different times for the same object.
    pub(super) source_of_times: Option<(FileKey, Option<u64>)>,
    /// The under-store mount that contains the entry, once the cluster has reported the entry.
    pub(super) mount: Option<MountId>,
    /// The handles through which the file is being executed.
    pub(super) executions: Vec<Handle>,
    /// For a directory: whether its under-store mount has default permissions, and when the master was asked about
    /// that.
    pub(super) mount_has_permissions: Option<(bool, Instant)>,
    pub(super) content: Arc<Content>,
    pub(super) kernel_pages: KernelPages,
    pub(super) moved_appends: MovedAppends,
    pub(super) link: Option<Link>,
    /// The unpublished changes that the previous server process saved, until this process resumes them.
    pub(super) inherited: Option<Box<SavedDraft>>,
    /// The [FUSE request id](super::Write::call) of the file's last write, which keeps a resent write from being
    /// applied twice.
    pub(super) written_by: u64,
    /// Whether a FUSE `RELEASE` is publishing the file's changes, typically for the last writable handle. The program's
    /// `close` has already returned.
    pub(super) is_closing: bool,
    /// Whether a writable descriptor is known to be still open, so that the mount can count on another `close` call.
    pub(super) expects_close: bool,
    /// When the master was last told that the file may have been closed with unpublished changes. The master then
    /// briefly delays other clients' opens, so that they see those changes.
    pub(super) announced_at: Option<Instant>,
    pub(super) opened_at: Option<Instant>,
    /// When the open file was last compared with the newest version.
    pub(super) compared_at: Option<Instant>,
    /// The path to which another host has moved the open file.
    pub(super) moved_to: Option<String>,
    /// The last thread that opened the file for writing while it had unpublished changes.
    pub(super) opener: Option<u32>,
    pub(super) log: Log,
    /// The error that last caused the file's unpublished writes to be lost.
    pub(super) failure: Option<Error>,
    /// The lock owner ids of the processes that have written, and whose close publishes the file. `None` stands for any
    /// process.
    pub(super) authors: HashSet<Option<u64>>,
    /// Maps a lock owner id to the read-only handle through which it took its last `fcntl` lock. Releasing that handle
    /// releases the owner's locks.
    pub(super) read_lockers: HashMap<u64, Handle>,
    /// On a multi-user mount, the users whom the master has allowed to see this node's metadata within the attribute
    /// timeout.
    pub(super) viewers: Vec<Viewer>,
    /// The cached ACLs and when they were fetched. Used only on a multi-user mount.
    pub(super) permissions: Option<(Arc<Permissions>, Instant)>,
}

impl Node {
    pub(super) fn of(record: Record) -> Self {
        Self {
            written_by: record.written_by,
            moved_appends: MovedAppends::inherited(&record),
            record,
            ..Self::default()
        }
    }

    pub(super) fn entry(&self) -> Entry {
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
        }
    }

    /// Records that another host has published a newer version of the file, and that the local unpublished changes now
    /// apply on top of that version.
    pub(super) fn note_rebase(&mut self) {
        self.record.has_stale_pages = true;
        self.moved_appends.note_rebase(self.record.handles > self.record.writers);
        self.record_stale_readers();
    }

    /// Records whether the file has stale readers, so that a restarted server knows. A reader is stale if it has read
    /// local appends, and another host's appends were then inserted before them.
    pub(super) fn record_stale_readers(&mut self) {
        self.record.usage = match self.moved_appends.has_stale_readers() {
            true => Usage::Overtaken,
            false => self.record.usage.min(Usage::Mutable),
        };
    }

    /// Updates the node with the cluster's metadata. An open file keeps the length of its own version.
    pub(super) fn observe(&mut self, info: &FileInfo, mut new: Metadata) {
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
        self.record.metadata = Metadata {
            changed_ns: if old == (Metadata { has_permissions: old.has_permissions, ..new }) {
                old.changed_ns
            } else {
                now_ns()
            },
            ..new
        };
    }

    /// Records that the node's unpublished writes are lost because of this error.
    pub(super) fn fail(&mut self, error: Error) {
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

/// The nodes that have a name in one directory.
#[derive(Default)]
struct Children {
    count: usize,
    /// The children whose id cannot be computed from their name with [`NodeId::of_child`].
    irregular: BTreeMap<String, NodeId>,
}

pub(super) struct Nodes {
    table: Table,
    /// The children of each directory. Directories without children have no entry.
    children: BTreeMap<NodeId, Children>,
    open: BTreeSet<NodeId>,
    /// The nodes created for newer versions of an open file, as pairs of inode number and node id. Only these nodes
    /// have an id that differs from their inode number.
    later_versions: BTreeSet<(u64, NodeId)>,
    /// The parent and name of each file that recently lost unpublished writes. An entry is removed when its file is
    /// opened for writing again.
    lost: VecDeque<(NodeId, String)>,
    pub(super) stamp: Stamp,
    /// Incremented whenever a node's parent or name changes, so that callers can cheaply tell that the paths they
    /// computed are still valid.
    pub(super) moves: u64,
    /// The time of the last rename. It gives new versions to all files below a directory.
    pub(super) renamed_at: Stamp,
}

impl Nodes {
    /// Restores the nodes of the previous server process, and the unpublished changes that it saved locally. A new
    /// mount starts with only the root.
    pub(super) fn new(
        mut saved: SavedNodes,
        inherited: InheritedNodes,
        spool: &SpoolSpace,
        queued: HashSet<u64>,
    ) -> Self {
        let InheritedNodes { mut records, dormant } = inherited;
        if records.is_empty() {
            let metadata = Metadata { mode: DIRECTORY_MODE, ..Metadata::default() };
            records.push((saved.allocate(), Record { id: NodeId::ROOT, lookups: 1, metadata, ..Record::default() }));
            saved.save(records[0].0, &records[0].1);
        }
        let mut nodes = Self {
            table: Table::new(saved),
            children: BTreeMap::new(),
            open: records.iter().filter(|(_, record)| record.handles > 0).map(|(_, record)| record.id).collect(),
            later_versions: BTreeSet::new(),
            lost: VecDeque::new(),
            stamp: 0,
            moves: 0,
            renamed_at: 0,
        };
        for (slot, record) in &records {
            nodes.inherit(*slot, record, Some(Node::of(record.clone())));
        }
        for slot in dormant {
            let node = nodes.saved().load_dormant(slot);
            nodes.stamp = nodes.stamp.max(node.changed_at);
            nodes.inherit(slot, &node.record, None);
        }
        for (_, Record { id, place, is_private, version, saved_as, stage, .. }) in records {
            if stage == Stage::Queued || saved_as.is_some_and(|number| queued.contains(&number)) {
                drop(nodes.update(id, |node| node.record.hand_to_queue()));
                continue;
            }
            let inherit = |node: &mut Node| match node.inherit_draft(spool) {
                None if is_private => {
                    let name = place.as_ref().map_or("a deleted file", |(_, name)| name);
                    let error = Error::lost(&format!("the changes of {name} were lost with the server of the mount"));
                    tracing::warn!("{error}");
                    node.fail(error);
                }
                None => node.record.saved_as = None,
                Some(()) => {}
            };
            drop(nodes.update(id, inherit));
            if is_private && version.is_none() && nodes.get(id).is_ok_and(|node| node.inherited.is_none()) {
                nodes.set_place(id, None);
            }
        }
        let valid: HashSet<_> = nodes.saved_drafts().into_values().chain(queued).collect();
        spool
            .saved()
            .into_iter()
            .filter(|number| !valid.contains(number))
            .for_each(|number| spool.remove_saved(number));
        nodes
    }

    /// Adds a node from the saved state, and resolves duplicates. The previous server process may have died while a
    /// node was saved twice, or while two nodes had the same name.
    fn inherit(&mut self, slot: usize, record: &Record, node: Option<Node>) {
        if self.table.contains(record.id) {
            return self.saved().free(slot);
        }
        self.vacate(record.place.as_ref());
        self.table.insert(record.id, slot, node);
        self.later_versions.extend(record.id.as_later_version());
        self.enter_child(record.id, record.place.as_ref());
    }

    /// Saves memory by packing old, unused nodes into a compact form. `update` does that too, but some operations
    /// unpack nodes and never call `update`.
    pub(super) fn sweep(&mut self) {
        self.table.sweep(SWEEP_STEPS_MAX);
    }

    pub(super) fn saved(&mut self) -> &mut SavedNodes {
        &mut self.table.saved
    }

    pub(super) fn get(&self, id: NodeId) -> Result<&Node> {
        self.table.get(id).ok_or(Errno::STALE.into())
    }

    /// Returns a node's page cache statistics. Unlike [`Nodes::update`], it does not copy the node's `Record`, so it is
    /// cheap enough for every read.
    pub(super) fn kernel_pages(&mut self, id: NodeId) -> Option<&mut KernelPages> {
        self.table.get_mut(id).map(|node| &mut node.kernel_pages)
    }

    /// Returns the state that tracks which readers of a node are stale after another host's appends. Like
    /// [`Nodes::kernel_pages`], it is cheap enough for every read.
    pub(super) fn moved_appends(&mut self, id: NodeId) -> Option<&mut MovedAppends> {
        self.table.get_mut(id).map(|node| &mut node.moved_appends)
    }

    pub(super) fn child(&self, parent: NodeId, name: &str) -> Option<&Node> {
        let id = self.children.get(&parent)?.irregular.get(name).copied().unwrap_or_else(|| parent.of_child(name));
        let is_there = |(directory, own): &(NodeId, String)| *directory == parent && own == name;
        self.table.get(id).filter(|node| node.record.place.as_ref().is_some_and(is_there))
    }

    /// The files of a directory that have unpublished content, with their names.
    pub(super) fn drafts_in(&self, directory: NodeId) -> impl Iterator<Item = (&str, &Record)> {
        self.open().map(|node| &node.record).filter(|record| record.is_private).filter_map(move |record| {
            let (_, name) = record.place.as_ref().filter(|(parent, _)| *parent == directory)?;
            Some((name.as_str(), record))
        })
    }

    /// Returns the underlying table, through which dormant (compacted) nodes can be inspected without keeping them
    /// unpacked.
    pub(super) fn table(&self) -> &Table {
        &self.table
    }

    pub(super) fn open(&self) -> impl Iterator<Item = &Node> {
        self.open.iter().filter_map(|id| self.table.get(*id))
    }

    /// The path of a node relative to the mount's root, whose own path is empty. `None` if the node has no name.
    pub(super) fn path(&self, mut id: NodeId) -> Option<String> {
        let mut parts = Vec::new();
        while id != NodeId::ROOT {
            let (parent, name) = self.table.get(id)?.record.place.as_ref()?;
            parts.extend([name, "/"]);
            id = *parent;
        }
        Some(parts.into_iter().rev().collect())
    }

    /// Applies a closure to a node, and saves the node's `Record` for a server restart if needed. The closure must not
    /// change the node's parent or name.
    pub(super) fn update<T>(&mut self, id: NodeId, update: impl FnOnce(&mut Node) -> T) -> Result<T> {
        self.table.sweep(SWEEP_STEPS_PER_UPDATE);
        let node = self.table.get_mut(id).ok_or(Errno::STALE)?;
        let mut before = node.record.without_places();
        let result = update(node);
        if node.record.is_private {
            // While the file has unpublished changes, its metadata is saved along with them. So do not save the
            // `Record` if only the metadata changed, which spares each write a system call.
            before.metadata = node.record.metadata;
        }
        if before.epoch != node.record.epoch {
            self.lost.drain(..self.lost.len().saturating_sub(LOST_MAX - 1));
            self.lost.extend(node.record.place.clone());
        } else if before.writers < node.record.writers {
            self.lost.retain(|place| Some(place) != node.record.place.as_ref());
        }
        if node.record.writers > before.writers || node.record.is_private {
            node.link = None;
        }
        match (before.handles, node.record.handles) {
            (1.., 0) => self.open.remove(&id),
            (0, 1..) => self.open.insert(id),
            _ => false,
        };
        if before != node.record.without_places() {
            self.table.save(id);
        }
        Ok(result)
    }

    /// Like [`Nodes::update`], but also marks the node as changed locally, so that replies to earlier cluster requests
    /// count as outdated.
    pub(super) fn change<T>(&mut self, id: NodeId, change: impl FnOnce(&mut Node) -> T) -> Result<T> {
        self.stamp += 1;
        let parent = self.get(id)?.record.place.as_ref().map(|(parent, _)| *parent);
        for id in parent.into_iter().chain([id]) {
            if let Some(node) = self.table.get_mut(id) {
                node.changed_at = self.stamp;
            }
        }
        self.update(id, change)
    }

    /// Emulates a hard link by reporting a new copy and its source as one inode. Each argument holds a node and its
    /// version.
    pub(super) fn join_as_links(&mut self, source: (NodeId, FileKey), copy: (NodeId, FileKey)) -> Result<Entry> {
        let link = self.update(source.0, |node| {
            node.link.take_if(|link| link.shown().is_none() || link.version != source.1);
            node.link.get_or_insert_with(|| Link::new(source.0.inode_number(), source.1)).further(copy.1)
        })?;
        self.update(copy.0, |node| node.link = Some(link))?;
        self.get(copy.0).map(Node::entry)
    }

    /// Returns whether any file below a directory has lost unpublished writes, and forgets those losses.
    pub(super) fn take_losses_below(&mut self, directory: NodeId) -> bool {
        let count = self.lost.len();
        let parent = |id: &NodeId| Some(self.table.get(*id)?.record.place.as_ref()?.0);
        self.lost.retain(|(at, _)| !core::iter::successors(Some(*at), parent).any(|id| id == directory));
        self.lost.len() < count
    }

    /// Adds a node with a lookup count of one. It replaces any node with the same name.
    pub(super) fn insert(&mut self, parent: NodeId, name: &str, metadata: Metadata) -> NodeId {
        let closed = self.child(parent, name).filter(|node| node.record.handles == 0).map(|node| node.record.id);
        let id = self.unused_number(parent.of_child(name));
        self.add(Record { id, lookups: 1, metadata, ..Record::default() }, (parent, name.to_owned()));
        if let Some(closed) = closed {
            self.set_former_place(closed, Some((parent, name.to_owned())));
            self.forget(closed, 0);
        }
        id
    }

    /// Creates a node for a newer version of an open file, and moves the name to it. The new node gets the same inode
    /// number, unless all 256 ids with that number are in use.
    pub(super) fn displace(&mut self, id: NodeId, metadata: Metadata) {
        let Ok(Node { record: Record { place: Some(place), usage, .. }, .. }) = self.get(id) else { return };
        let place = place.clone();
        let next = id.versions().find(|next| !self.table.contains(*next)).unwrap_or_else(|| self.unused_number(id));
        self.add(Record { id: next, metadata, usage: Usage::Mutable.min(*usage), ..Record::default() }, place.clone());
        self.set_former_place(id, Some(place));
    }

    /// Records that a node's path no longer exists in the cluster. A node that is not open keeps its name, because it
    /// may be a working directory or a bind mount, which must work again if the path is recreated.
    pub(super) fn note_missing(&mut self, id: NodeId) {
        if self.get(id).is_ok_and(|node| node.record.handles > 0) {
            self.relocate(id, None);
        }
        drop(self.update(id, |node| node.moved_to = None));
    }

    /// Excludes a file from passthrough, along with any newer node that has taken its name.
    pub(super) fn mark_mutable(&mut self, id: NodeId) {
        for id in self.successor(id).into_iter().chain([id]) {
            drop(self.update(id, |node| node.record.make_mutable()));
        }
    }

    /// Returns the open nodes that had this name until a newer version of the file replaced them.
    pub(super) fn older_versions(&self, (parent, name): (NodeId, &str)) -> Vec<NodeId> {
        let had_name = |record: &&Record| {
            record.former_place.as_ref().is_some_and(|(directory, former)| *directory == parent && former == name)
        };
        self.open().map(|node| &node.record).filter(had_name).map(|record| record.id).collect()
    }

    pub(super) fn set_former_place(&mut self, id: NodeId, place: Option<(NodeId, String)>) {
        if let Some(node) = self.table.get_mut(id).filter(|node| node.record.former_place != place) {
            node.record.former_place = place;
            self.table.save(id);
        }
    }

    /// Gives a node another name, or none.
    pub(super) fn relocate(&mut self, id: NodeId, place: Option<(NodeId, String)>) {
        let Some(node) = self.table.get_mut(id) else { return };
        let Some((parent, _)) = node.record.place else { return };
        node.link.take_if(|_| place.is_none());
        if node.record.place != place {
            self.vacate(place.as_ref());
            self.set_place(id, place);
        }
        self.forget(id, 0);
        self.forget(parent, 0);
    }

    /// Gives each of two nodes the name of the other.
    pub(super) fn swap_places(&mut self, one: NodeId, other: NodeId) {
        let [place_of_one, place_of_other] = [one, other].map(|id| self.table.get(id)?.record.place.clone());
        self.set_place(one, place_of_other);
        self.set_place(other, place_of_one);
    }

    /// Decreases a node's lookup count, and removes the nodes that are no longer in use.
    pub(super) fn forget(&mut self, mut id: NodeId, count: u64) {
        drop(self.update(id, |node| node.record.lookups = node.record.lookups.saturating_sub(count)));
        while self.is_unused(id)
            && let Some(node) = self.table.remove(id)
        {
            self.remove_child(id, node.record.place.as_ref());
            id.as_later_version().map(|entry| self.later_versions.remove(&entry));
            // If a newer version has replaced this node, check next whether the newer version's node is unused too. The
            // kernel may never have seen that node, in which case no `FORGET` would ever remove it.
            if let Some(successor) = self.successor_of(&node.record) {
                id = successor;
                continue;
            }
            let Some((parent, _)) = node.record.place else { return };
            id = parent;
        }
    }

    fn is_unused(&self, id: NodeId) -> bool {
        let Some(Node { record, .. }) = self.table.get(id).filter(|_| id != NodeId::ROOT) else {
            return false;
        };
        // Each version of a file has its own node, and these nodes share an inode number. Keep the newest node as long
        // as an older one exists. If it were removed and later created again, the older node would still hold the inode
        // number, so the file would get a different one. The lookup count alone does not keep the newest node, because
        // the kernel sends a `FORGET` when it first sees it.
        let is_successor = || record.place.is_some() && self.with_number(id.inode_number()).any(|other| other != id);
        record.lookups == 0
            && record.handles == 0
            && record.saved_as.is_none()
            && !self.children.contains_key(&id)
            && !is_successor()
    }

    pub(super) fn with_number(&self, inode_number: u64) -> impl Iterator<Item = NodeId> {
        let first = Some(NodeId(inode_number)).filter(|id| self.table.contains(*id));
        let later = self.later_versions.range((inode_number, NodeId(0))..(inode_number + 1, NodeId(0)));
        first.into_iter().chain(later.map(|(_, id)| *id))
    }

    fn successor(&self, id: NodeId) -> Option<NodeId> {
        self.successor_of(&self.table.get(id)?.record)
    }

    fn successor_of(&self, record: &Record) -> Option<NodeId> {
        let (parent, name) = record.former_place.as_ref()?;
        self.child(*parent, name).map(|node| node.record.id)
    }

    /// Returns an id with an unused inode number, starting from the id `wanted` and rehashing it after each collision.
    fn unused_number(&self, wanted: NodeId) -> NodeId {
        let mut id = wanted;
        while self.with_number(id.inode_number()).next().is_some() {
            id = id.of_child("");
        }
        id
    }

    fn add(&mut self, record: Record, place: (NodeId, String)) {
        let id = record.id;
        self.later_versions.extend(id.as_later_version());
        let slot = self.saved().allocate();
        self.table.insert(id, slot, Some(Node::of(record)));
        self.vacate(Some(&place));
        self.set_place(id, Some(place));
    }

    /// Frees a name in a directory, by detaching the node that currently has it.
    fn vacate(&mut self, place: Option<&(NodeId, String)>) {
        if let Some(node) = place.and_then(|(parent, name)| self.child(*parent, name)) {
            self.set_place(node.record.id, None);
        }
    }

    fn set_place(&mut self, id: NodeId, place: Option<(NodeId, String)>) {
        let Some(node) = self.table.get_mut(id).filter(|node| node.record.place != place) else { return };
        let new = place.clone();
        let old = core::mem::replace(&mut node.record.place, place);
        node.last_place = old.clone().filter(|_| node.record.was_leased);
        self.remove_child(id, old.as_ref());
        self.enter_child(id, new.as_ref());
        self.moves += 1;
        self.table.save(id);
    }

    fn enter_child(&mut self, id: NodeId, place: Option<&(NodeId, String)>) {
        let Some((parent, name)) = place else { return };
        let children = self.children.entry(*parent).or_default();
        children.count += 1;
        if id != parent.of_child(name) {
            children.irregular.insert(name.clone(), id);
        }
    }

    fn remove_child(&mut self, id: NodeId, place: Option<&(NodeId, String)>) {
        let Some((parent, name)) = place else { return };
        let children = self.children.get_mut(parent).expect("a node with a place is counted there");
        children.count -= 1;
        // Remove the name only if it still maps to this node. While two nodes swap their names, it may already map to
        // the other one.
        if children.irregular.get(name) == Some(&id) {
            children.irregular.remove(name);
        }
        if children.count == 0 {
            self.children.remove(parent);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::fs::File;

    fn take_over(file: &File) -> Nodes {
        let (saved, left) = SavedNodes::open(file.try_clone().unwrap(), citius_wire::ClientId([1; 16])).unwrap();
        Nodes::new(saved, left.nodes, &SpoolSpace::none(), HashSet::new())
    }

    #[test]
    fn the_next_process_has_the_same_tree_and_frees_it_in_any_order() {
        let file = tempfile::tempfile().unwrap();
        let long = "n".repeat(255);
        let mut nodes = take_over(&file);
        let directory = nodes.insert(NodeId::ROOT, "d", Metadata::default());
        let files: Vec<_> = (0..30).map(|i| nodes.insert(directory, &long[i..], Metadata::default())).collect();
        nodes.relocate(directory, Some((NodeId::ROOT, "e".into())));
        nodes.relocate(files[1], Some((directory, long.clone())));
        nodes.forget(files[2], 1);

        let mut nodes = take_over(&file);
        assert_eq!([0, 1, 2].map(|i| nodes.path(files[i])), [None, Some(format!("/e/{long}")), None]);
        assert_ne!(nodes.insert(NodeId::ROOT, "d", Metadata::default()), directory);
        [directory].iter().chain(&files).for_each(|id| nodes.forget(*id, 1));
        assert_eq!(take_over(&file).table.ids().count(), 2);
    }

    #[test]
    fn unused_nodes_take_little_room_outlive_their_process_and_give_the_room_back() {
        let file = File::from(rustix::fs::memfd_create("nodes", rustix::fs::MemfdFlags::CLOEXEC).unwrap());
        let saved_bytes = || rustix::fs::fstat(&file).unwrap().st_blocks * 512;
        let mut nodes = take_over(&file);
        let name_of = |number: u64| format!("{number:0width$}", width = number as usize % 40);
        for length in 0..2000 {
            let id = nodes.insert(NodeId::ROOT, &name_of(length), Metadata { length, ..Metadata::default() });
            nodes.change(id, |node| node.record.handles = (length == 0).into()).unwrap();
        }
        assert!(nodes.table.awake().count() < 10 && saved_bytes() < 2000 * 160, "{}", saved_bytes());

        let mut nodes = take_over(&file);
        assert!(nodes.table.awake().count() < 10 && nodes.open().count() == 1);
        for length in 1..2000 {
            let node = nodes.child(NodeId::ROOT, &name_of(length)).unwrap();
            assert!(node.record.metadata.length == length && node.changed_at <= nodes.stamp);
            nodes.forget(node.record.id, 1);
        }
        assert!(take_over(&file).table.ids().count() == 2 && saved_bytes() <= 3 * 4096);
    }

    #[test]
    fn only_the_versions_of_one_file_share_an_inode_number() {
        let file = tempfile::tempfile().unwrap();
        let mut nodes = take_over(&file);
        let old = nodes.insert(NodeId::ROOT, "f", Metadata::default());
        nodes.displace(old, Metadata::default());

        let mut nodes = take_over(&file);
        let new = nodes.successor(old).unwrap();
        nodes.forget(new, 0);
        assert!(nodes.get(new).is_ok() && new != old && new.inode_number() == old.inode_number());
        nodes.update(new, |node| node.record.lookups = 1).unwrap();
        nodes.relocate(new, Some((NodeId::ROOT, "g".into())));
        nodes.forget(old, 1);
        let other = nodes.insert(NodeId::ROOT, "f", Metadata::default());
        assert_ne!(other.inode_number(), new.inode_number());
        nodes.displace(other, Metadata::default());
        [other, new].iter().for_each(|id| nodes.forget(*id, 1));
        assert_eq!((nodes.table.ids().count(), nodes.later_versions.len()), (1, 0));
    }

    #[test]
    fn the_next_process_knows_which_drafts_are_lost() {
        let file = tempfile::tempfile().unwrap();
        let mut nodes = take_over(&file);
        let [new, old] = ["new", "old"].map(|name| nodes.insert(NodeId::ROOT, name, Metadata::default()));
        let version = citius_client::FileVersion { key: FileKey([1; 16]), length: 7, series: None };
        nodes.update(old, |node| node.record.version = Some(version)).unwrap();
        [new, old].iter().for_each(|id| nodes.update(*id, |node| node.record.is_private = true).unwrap());

        let nodes = take_over(&file);
        let record = &nodes.get(old).unwrap().record;
        assert_eq!((nodes.path(new), record.epoch, record.has_failed, record.metadata.length), (None, 1, true, 7));
    }
}
