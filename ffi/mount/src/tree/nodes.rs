//! The table of the files and directories that the kernel knows.
//!
//! Invariants:
//! - A node stays while the kernel counts a lookup of it, while it is open or its draft is saved, and while it has a child.
//! - A node is a child of the directory in its `place`, and of no other.

use super::callers::Viewer;
use super::files::Content;
use super::metadata::{DIRECTORY_MODE, NS_PER_MS, now_ns};
use super::saved::{Record, SavedNodes};
use super::{Entry, Handle, Metadata};
use crate::error::Result;
use citius_client::{SavedDraft, SpoolSpace};
use citius_wire::{FileInfo, FileKey, MountId, Permissions};
use core::time::Duration;
use rkyv::{Archive, Deserialize, Serialize};
use rustix::io::Errno;
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Instant;

/// Lost drafts that are remembered.
const LOST_MAX: usize = 4096;

/// The number of a node, and its `st_ino`. It stays the same through renames in this mount.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct NodeId(pub u64);

impl NodeId {
    /// The mounted directory.
    pub const ROOT: Self = Self(1);

    /// The id that a child gets unless it is taken: a hash, so it is the same after the kernel has forgotten the child.
    pub(super) fn of_child(self, name: &str) -> Self {
        let hash = u128::from_le_bytes(FileKey::of_version(MountId(0), name, &self.0.to_le_bytes()).0) as u64;
        Self((hash >> 2).max(3))
    }
}

/// Counts the changes through this mount. An answer of the cluster is outdated for a node that has changed since the question.
pub(super) type Stamp = u64;

#[derive(Default)]
pub(super) struct Node {
    pub(super) record: Record,
    slot: usize,
    pub(super) children: BTreeMap<String, NodeId>,
    /// Its last change, or that of an entry of it.
    pub(super) changed_at: Stamp,
    /// The version and the set time that its times were taken from. While that stays, they do: the same object has other times in a listing than by itself.
    pub(super) source_of_times: Option<(FileKey, Option<u64>)>,
    pub(super) content: Arc<Content>,
    /// The draft of the previous process, until its first use.
    pub(super) inherited: Option<Box<SavedDraft>>,
    /// The id of its last [write](super::Write::call).
    pub(super) written_by: u64,
    /// Whether its last writer is being released. The program thinks that this is over.
    pub(super) is_closing: bool,
    /// The path that it has lost to a newer version, which may be the same file. Its locks are still those of this path.
    pub(super) last_path: Option<String>,
    /// Why its last draft was lost.
    pub(super) failure: Option<Errno>,
    /// The processes whose close publishes it, as owners of locks; `None` stands for all.
    pub(super) authors: HashSet<Option<u64>>,
    /// The owners whose last `fcntl` lock came through a read-only handle, with that handle. Its release ends their locks.
    pub(super) read_lockers: HashMap<u64, Handle>,
    /// The users to whom the master has shown it within the attribute timeout, if the mount acts for its callers.
    pub(super) viewers: Vec<Viewer>,
    /// Its ACLs on such a mount, with the time of the answer.
    pub(super) permissions: Option<(Arc<Permissions>, Instant)>,
}

impl Node {
    pub(super) fn entry(&self) -> Entry {
        let Record { id, metadata, is_private: is_draft, .. } = self.record;
        Entry {
            node: id,
            metadata,
            has_name: self.record.place.is_some() || id == NodeId::ROOT,
            is_draft,
            leased_for: Duration::ZERO,
        }
    }

    /// Takes the cluster's metadata. An open file keeps the length of its own version.
    pub(super) fn observe(&mut self, info: &FileInfo, mut new: Metadata) {
        let (old, set) = (self.record.metadata, info.attributes.as_deref());
        let has_version = info.version != FileKey([0; 16]);
        let source =
            (info.version, if has_version { set.and_then(|it| it.modified_ms) } else { Some(info.modified_ms) });
        if self.source_of_times.replace(source) == Some(source) || old.modified_ns / NS_PER_MS == info.modified_ms {
            new.modified_ns = old.modified_ns;
        }
        if set.and_then(|it| it.accessed_ms).is_none_or(|time_ms| time_ms == old.accessed_ns / NS_PER_MS) {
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

    /// Records that its draft is lost.
    pub(super) fn fail(&mut self, errno: Errno) {
        let record = &mut self.record;
        (record.epoch, record.has_failed, record.has_stale_pages) = (record.epoch.wrapping_add(1), true, true);
        (self.failure, self.source_of_times, record.is_private) = (Some(errno), None, false);
        (record.saved_as, record.publishing) = (None, None);
        // A file without a name has nothing to go back to. Its readers must get an error, and not an early end.
        record.version.take_if(|_| record.place.is_none());
        record.metadata.length = record.version.map_or(record.metadata.length, |(_, length)| length);
    }
}

pub(super) struct Nodes {
    by_id: HashMap<NodeId, Node>,
    open: HashSet<NodeId>,
    pub(super) saved: SavedNodes,
    /// The places of the last drafts that were lost, until they are written again.
    lost: VecDeque<(NodeId, String)>,
    pub(super) stamp: Stamp,
    /// Counts the changes of places. While it stays, all paths do.
    pub(super) moves: u64,
}

impl Nodes {
    /// The nodes of an earlier process, with the drafts that it has saved in `spool`; or only the root.
    pub(super) fn new(mut saved: SavedNodes, mut records: Vec<(usize, Record)>, spool: &SpoolSpace) -> Self {
        if records.is_empty() {
            let metadata = Metadata { mode: DIRECTORY_MODE, ..Metadata::default() };
            records.push((saved.allocate(), Record { id: NodeId::ROOT, lookups: 1, metadata, ..Record::default() }));
            saved.save(records[0].0, &records[0].1);
        }
        let node = |(slot, record): &(_, Record)| {
            (record.id, Node { record: record.clone(), slot: *slot, written_by: record.written_by, ..Node::default() })
        };
        let mut nodes = Self {
            by_id: records.iter().map(node).collect(),
            open: records.iter().filter(|(_, record)| record.handles > 0).map(|(_, record)| record.id).collect(),
            saved,
            lost: VecDeque::new(),
            stamp: 0,
            moves: 0,
        };
        for (_, Record { id, place, is_private, version, .. }) in records {
            let inherit = |node: &mut Node| match node.inherit_draft(spool) {
                None if is_private => node.fail(Errno::IO),
                None => node.record.saved_as = None,
                Some(()) => {}
            };
            drop(nodes.update(id, inherit));
            let is_lost = is_private && nodes.by_id[&id].inherited.is_none();
            nodes.attach(id, place.filter(|_| !is_lost || version.is_some()));
        }
        let valid: HashSet<_> = nodes.saved_drafts().map(|(_, number)| number).collect();
        spool
            .saved()
            .into_iter()
            .filter(|number| !valid.contains(number))
            .for_each(|number| spool.remove_saved(number));
        nodes
    }

    pub(super) fn get(&self, id: NodeId) -> Result<&Node> {
        self.by_id.get(&id).ok_or(Errno::STALE.into())
    }

    pub(super) fn child(&self, parent: NodeId, name: &str) -> Option<&Node> {
        self.by_id.get(self.by_id.get(&parent)?.children.get(name)?)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Node> {
        self.by_id.values()
    }

    pub(super) fn open(&self) -> impl Iterator<Item = &Node> {
        self.open.iter().map(|id| &self.by_id[id])
    }

    /// The path below the root, which has the empty one. `None` if it has no name.
    pub(super) fn path(&self, mut id: NodeId) -> Option<String> {
        let mut parts = Vec::new();
        while id != NodeId::ROOT {
            let (parent, name) = self.by_id.get(&id)?.record.place.as_ref()?;
            parts.extend([name, "/"]);
            id = *parent;
        }
        Some(parts.into_iter().rev().collect())
    }

    /// Changes a node, but not its place.
    pub(super) fn update<T>(&mut self, id: NodeId, update: impl FnOnce(&mut Node) -> T) -> Result<T> {
        let node = self.by_id.get_mut(&id).ok_or(Errno::STALE)?;
        let (mut before, result) = (node.record.without_place(), update(node));
        if node.record.is_private {
            // They are saved or lost with the draft, so a write needs no system call here.
            before.metadata = node.record.metadata;
        }
        if before.epoch != node.record.epoch {
            self.lost.drain(..self.lost.len().saturating_sub(LOST_MAX - 1));
            self.lost.extend(node.record.place.clone());
        } else if before.writers < node.record.writers {
            self.lost.retain(|place| Some(place) != node.record.place.as_ref());
        }
        if before != node.record.without_place() {
            self.saved.save(node.slot, &node.record);
        }
        match (before.handles, node.record.handles) {
            (1.., 0) => self.open.remove(&id),
            (0, 1..) => self.open.insert(id),
            _ => false,
        };
        Ok(result)
    }

    /// As [`Nodes::update`], for a change that this mount has made.
    pub(super) fn change<T>(&mut self, id: NodeId, change: impl FnOnce(&mut Node) -> T) -> Result<T> {
        self.stamp += 1;
        let parent = self.get(id)?.record.place.as_ref().map(|(parent, _)| *parent);
        for id in parent.into_iter().chain([id]) {
            self.by_id.entry(id).and_modify(|node| node.changed_at = self.stamp);
        }
        self.update(id, change)
    }

    /// Whether a draft was lost below a directory since the last call.
    pub(super) fn take_losses_below(&mut self, directory: NodeId) -> bool {
        let (count, parent) = (self.lost.len(), |id: &NodeId| Some(self.by_id.get(id)?.record.place.as_ref()?.0));
        self.lost.retain(|(at, _)| !core::iter::successors(Some(*at), parent).any(|id| id == directory));
        self.lost.len() < count
    }

    /// Adds a node with one lookup. It replaces one of that name.
    pub(super) fn insert(&mut self, parent: NodeId, name: &str, metadata: Metadata) -> NodeId {
        let mut id = parent.of_child(name);
        while self.by_id.contains_key(&id) {
            id = id.of_child("");
        }
        let record = Record { id, lookups: 1, metadata, ..Record::default() };
        self.by_id.insert(id, Node { record, slot: self.saved.allocate(), ..Node::default() });
        self.attach(id, Some((parent, name.to_owned())));
        id
    }

    /// Gives a node another name, or none.
    pub(super) fn relocate(&mut self, id: NodeId, place: Option<(NodeId, String)>) {
        let Some((parent, name)) = self.by_id.get(&id).and_then(|node| node.record.place.clone()) else { return };
        self.by_id.get_mut(&parent).and_then(|parent| parent.children.remove(&name));
        self.attach(id, place);
        self.forget(parent, 0);
    }

    /// Takes lookups back, and removes the nodes that nothing keeps any more.
    pub(super) fn forget(&mut self, mut id: NodeId, count: u64) {
        drop(self.update(id, |node| node.record.lookups = node.record.lookups.saturating_sub(count)));
        let is_unused = |it: &Node| {
            it.record.lookups == 0 && it.record.handles == 0 && it.record.saved_as.is_none() && it.children.is_empty()
        };
        while id != NodeId::ROOT
            && self.by_id.get(&id).is_some_and(is_unused)
            && let Some(node) = self.by_id.remove(&id)
        {
            self.saved.free(node.slot);
            let Some((parent, name)) = node.record.place else { return };
            self.by_id.get_mut(&parent).and_then(|parent| parent.children.remove(&name));
            id = parent;
        }
    }

    fn attach(&mut self, id: NodeId, place: Option<(NodeId, String)>) {
        let replaced = place.clone().and_then(|(parent, name)| self.by_id.get_mut(&parent)?.children.insert(name, id));
        if let Some(replaced) = replaced {
            self.set_place(replaced, None);
        }
        self.set_place(id, place);
    }

    fn set_place(&mut self, id: NodeId, place: Option<(NodeId, String)>) {
        if let Some(node) = self.by_id.get_mut(&id).filter(|node| node.record.place != place) {
            (node.record.place, self.moves) = (place, self.moves + 1);
            self.saved.save(node.slot, &node.record);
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
        Nodes::new(saved, left.records, &SpoolSpace::none())
    }

    #[test]
    fn the_next_process_has_the_same_tree_and_frees_it_in_any_order() {
        let (file, long) = (tempfile::tempfile().unwrap(), "n".repeat(255));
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
        assert_eq!(take_over(&file).by_id.len(), 2);
    }

    #[test]
    fn the_next_process_knows_which_drafts_are_lost() {
        let file = tempfile::tempfile().unwrap();
        let mut nodes = take_over(&file);
        let [new, old] = ["new", "old"].map(|name| nodes.insert(NodeId::ROOT, name, Metadata::default()));
        nodes.update(old, |node| node.record.version = Some((FileKey([1; 16]), 7))).unwrap();
        [new, old].iter().for_each(|id| nodes.update(*id, |node| node.record.is_private = true).unwrap());

        let nodes = take_over(&file);
        let record = &nodes.get(old).unwrap().record;
        assert_eq!((nodes.path(new), record.epoch, record.has_failed, record.metadata.length), (None, 1, true, 7));
    }
}
