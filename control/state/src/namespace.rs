//! The tree of names that only the log knows.
//!
//! ```text
//! slot:        0        1        2        3
//! nodes:     [ / ]    [ a ]    [ f ]    free      parent, generation, links, children
//! names:      ""       "a"      "f"               one string, see `names`
//! table:     (0,"a") -> 1   (1,"f") -> 2          one hash table for all directories
//! ```
//!
//! A node exists because something is linked to it (a file, its writer, a mount, an intent) or because it has children;
//! directories themselves live in the under-stores. So a node is removed with its last link and its last child. The
//! root always stays.
//!
//! An inode is a slot with a generation, so a reused slot is a different inode. The slot that was freed last is reused
//! first. This order is part of the state, because inodes must be the same on every replica.

use super::children::Children;
use super::cow::CowVec;
use super::files::FileSlot;
use super::intents::Claim;
use super::names::Names;
use citius_wire::{MountId, NamespacePath, PATH_BYTES_MAX};
use core::hash::{BuildHasher, Hasher};
use hashbrown::{DefaultHashBuilder, HashTable};

/// Limit for inodes: as many as memory can hold at about 100 bytes each, and far from the end of `u32`.
pub const INODES_MAX: usize = 1 << 30;
/// Limit for the names in a path: each takes at least one byte and a slash.
pub(super) const DEPTH_MAX: usize = PATH_BYTES_MAX / 2;

const ROOT: u32 = 0;

/// An inode: a slot and its generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Inode {
    slot: u32,
    generation: u32,
}

impl Inode {
    /// The inode of `/`.
    pub const ROOT: Self = Self { slot: ROOT, generation: 0 };

    pub(super) const fn of_slot(slot: u32, generation: u32) -> Self {
        Self { slot, generation }
    }

    /// The inode number that users see.
    pub const fn number(self) -> u64 {
        (self.generation as u64) << 32 | self.slot as u64
    }
}

/// The items linked to a name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Links {
    /// A complete file.
    pub(super) file: Option<FileSlot>,
    /// A file being written. Only its writer sees it.
    pub(super) writer: Option<FileSlot>,
    /// A mount whose root is here.
    pub(super) mount: Option<MountId>,
    /// An intent that has claimed the name, and perhaps everything below it.
    pub(super) claim: Option<Claim>,
}

impl Links {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The number of links that are visible to everyone.
    fn visible(&self) -> u32 {
        u32::from(self.file.is_some()) + u32::from(self.mount.is_some())
    }
}

#[derive(Clone, Default)]
struct Node {
    generation: u32,
    /// The parent's slot. The root and free slots have their own.
    parent: u32,
    /// Number of visible links at this node and below.
    visible: u32,
    links: Links,
    children: Option<Box<Children>>,
}

const _: () =
    assert!(size_of::<Node>() <= 72, "an inode takes about 100 bytes with its name, table entry and child entry");

/// A node in the form in which snapshots store it.
pub(super) struct StoredNode<'a> {
    pub(super) slot: u32,
    pub(super) generation: u32,
    pub(super) parent: u32,
    pub(super) name: &'a str,
    pub(super) links: Links,
}

/// A node on the way from the root to a path.
pub(super) struct Step {
    pub(super) inode: Inode,
    /// The end of the node's path within the whole path, in bytes; 0 for the root.
    pub(super) end: usize,
    /// Whether this is the node of the whole path.
    pub(super) is_last: bool,
}

/// The tree.
pub(super) struct Namespace {
    nodes: CowVec<Node>,
    names: Names,
    /// Slots by parent and name. The order depends on a random seed and is never used.
    table: HashTable<u32>,
    hasher: DefaultHashBuilder,
    /// Free slots; the last one is reused next.
    free: Vec<u32>,
}

impl Namespace {
    /// A tree with only the root.
    pub(super) fn new() -> Self {
        let mut names = Names::default();
        names.set(ROOT, "");
        Self {
            nodes: CowVec::from_iter([Node::default()]),
            names,
            table: HashTable::new(),
            hasher: DefaultHashBuilder::default(),
            free: Vec::new(),
        }
    }

    /// Number of nodes, including the root.
    pub(super) fn len(&self) -> usize {
        self.nodes.len() - self.free.len()
    }

    /// The items linked to an inode.
    pub(super) fn links(&self, inode: Inode) -> &Links {
        &self.node(inode).links
    }

    /// Whether the inode has children.
    pub(super) fn has_children(&self, inode: Inode) -> bool {
        self.node(inode).children.is_some()
    }

    /// Whether something visible is linked at the inode or below it.
    pub(super) fn is_visible(&self, inode: Inode) -> bool {
        self.node(inode).visible > 0
    }

    /// Walks from the root towards a path and returns the nodes that exist.
    pub(super) fn walk<'a>(&'a self, path: &'a NamespacePath) -> impl Iterator<Item = Step> + use<'a> {
        let text = if path.is_root() { "" } else { path.as_str() };
        let mut next = Some((ROOT, 0));
        std::iter::from_fn(move || {
            let (slot, end) = next?;
            let is_last = end == text.len();
            next = if is_last || self.nodes[slot as usize].children.is_none() {
                None
            } else {
                let rest = &text[end + 1..];
                // Names are too short for `split`, whose search takes long to set up.
                let name = &rest[..rest.bytes().position(|byte| byte == b'/').unwrap_or(rest.len())];
                self.child(slot, name).map(|child| (child, end + 1 + name.len()))
            };
            Some(Step { inode: self.inode(slot), end, is_last })
        })
    }

    /// The inode of a path.
    pub(super) fn find(&self, path: &NamespacePath) -> Option<Inode> {
        self.walk(path).find(|step| step.is_last).map(|step| step.inode)
    }

    /// The path of an inode.
    pub(super) fn path(&self, inode: Inode) -> NamespacePath {
        let mut slots = Vec::new();
        let mut slot = self.live_slot(inode);
        while slot != ROOT {
            slots.push(slot);
            slot = self.nodes[slot as usize].parent;
        }
        let mut path = String::from("/");
        for (i, slot) in slots.iter().rev().enumerate() {
            if i > 0 {
                path.push('/');
            }
            path.push_str(self.names.get(*slot));
        }
        NamespacePath::parse(&path).expect("the tree holds only valid paths")
    }

    /// The children after a name, in order of their names.
    pub(super) fn children_after<'a>(
        &'a self,
        inode: Inode,
        after: &str,
    ) -> impl Iterator<Item = (&'a str, Inode)> + use<'a> {
        let children = self.node(inode).children.as_deref();
        children
            .map(|children| children.after(after, &self.names))
            .into_iter()
            .flatten()
            .map(|slot| (self.names.get(slot), self.inode(slot)))
    }

    /// The inode and all its descendants, parents first, each with the length of its path below `inode` in bytes.
    pub(super) fn subtree(&self, inode: Inode) -> impl Iterator<Item = (Inode, usize)> {
        let mut stack = vec![(self.live_slot(inode), 0)];
        std::iter::from_fn(move || {
            let (slot, bytes) = stack.pop()?;
            if let Some(children) = &self.nodes[slot as usize].children {
                stack.extend(children.iter().map(|child| (child, bytes + 1 + self.names.get(child).len())));
            }
            Some((self.inode(slot), bytes))
        })
    }

    /// Changes the links of a path, whose node is created if necessary. Check [`Namespace::has_room`] before.
    pub(super) fn link(&mut self, path: &NamespacePath, change: impl FnOnce(&mut Links)) -> Inode {
        let inode = self.ensure(path);
        self.relink(inode, change);
        inode
    }

    /// Returns the inode of a path, which is created if necessary. The caller must link something to it next.
    pub(super) fn ensure(&mut self, path: &NamespacePath) -> Inode {
        let slot = self.ensure_slot(path);
        self.inode(slot)
    }

    /// Changes the links of an inode. The inode is removed if it has no links and no children left.
    pub(super) fn relink(&mut self, inode: Inode, change: impl FnOnce(&mut Links)) {
        let slot = self.live_slot(inode);
        let links = &mut self.nodes[slot as usize].links;
        let before = links.visible();
        change(links);
        let after = links.visible();
        if before != after {
            self.add_visible(slot, i64::from(after) - i64::from(before));
        }
        self.prune(slot);
    }

    /// Moves an inode with all its descendants to a path that must not exist. All inodes stay the same.
    pub(super) fn relocate(&mut self, inode: Inode, to: &NamespacePath) {
        let slot = self.live_slot(inode);
        assert!(slot != ROOT && self.find(to).is_none(), "{to} is free");
        let visible = i64::from(self.nodes[slot as usize].visible);
        let from_parent = self.nodes[slot as usize].parent;
        let (Some(to_parent), Some(to_name)) = (to.parent(), to.name()) else { unreachable!("the root always exists") };

        self.detach(slot);
        self.add_visible(from_parent, -visible);
        // Creates the new parent first: the old parent may be one of its ancestors, and would be removed if it were
        // empty.
        let to_parent = self.ensure_slot(&to_parent);
        self.attach(slot, to_parent, to_name);
        self.add_visible(to_parent, visible);
        self.prune(from_parent);
    }

    /// Whether two more paths fit; no change adds more.
    pub(super) fn has_room(&self) -> bool {
        self.len() + 2 * DEPTH_MAX <= INODES_MAX
    }

    fn node(&self, inode: Inode) -> &Node {
        &self.nodes[self.live_slot(inode) as usize]
    }

    /// The slot of an inode, which must exist.
    fn live_slot(&self, inode: Inode) -> u32 {
        assert_eq!(self.nodes[inode.slot as usize].generation, inode.generation, "{inode:?} exists");
        inode.slot
    }

    fn inode(&self, slot: u32) -> Inode {
        Inode { slot, generation: self.nodes[slot as usize].generation }
    }

    fn hash(hasher: &DefaultHashBuilder, parent: u32, name: &str) -> u64 {
        let mut state = hasher.build_hasher();
        state.write_u32(parent);
        state.write(name.as_bytes());
        state.finish()
    }

    fn child(&self, parent: u32, name: &str) -> Option<u32> {
        let hash = Self::hash(&self.hasher, parent, name);
        self.table
            .find(hash, |slot| self.nodes[*slot as usize].parent == parent && self.names.get(*slot) == name)
            .copied()
    }

    /// Returns the slot of a path. Missing nodes are created; the caller must link something to the last one.
    fn ensure_slot(&mut self, path: &NamespacePath) -> u32 {
        let mut slot = ROOT;
        for name in path.names() {
            slot = match self.child(slot, name) {
                Some(child) => child,
                None => {
                    let child = self.take_slot(slot);
                    self.attach(child, slot, name);
                    child
                }
            };
        }
        slot
    }

    fn take_slot(&mut self, parent: u32) -> u32 {
        let slot = self.free.pop().unwrap_or(self.nodes.len() as u32);
        if slot as usize == self.nodes.len() {
            self.nodes.push(Node { generation: 0, parent, visible: 0, links: Links::default(), children: None });
        }
        slot
    }

    /// Names a slot and adds it to its parent.
    fn attach(&mut self, slot: u32, parent: u32, name: &str) {
        self.names.set(slot, name);
        self.nodes[slot as usize].parent = parent;
        let hash = Self::hash(&self.hasher, parent, name);
        let (nodes, names, hasher) = (&self.nodes, &self.names, &self.hasher);
        self.table.insert_unique(hash, slot, |slot| Self::hash(hasher, nodes[*slot as usize].parent, names.get(*slot)));
        self.nodes[parent as usize].children.get_or_insert_default().insert(slot, &self.names);
    }

    /// Removes a slot from its parent, which may then be empty; see [`Namespace::prune`].
    fn detach(&mut self, slot: u32) {
        let parent = self.nodes[slot as usize].parent;
        let hash = Self::hash(&self.hasher, parent, self.names.get(slot));
        self.table
            .find_entry(hash, |other| *other == slot)
            .expect("every node except the root is in the table")
            .remove();
        let children = self.nodes[parent as usize].children.as_mut().expect("a parent has children");
        children.remove(slot, &self.names);
        if children.is_empty() {
            self.nodes[parent as usize].children = None;
        }
        self.names.clear(slot);
    }

    /// Frees a slot that has no links and no children, then its ancestors in the same way.
    fn prune(&mut self, mut slot: u32) {
        loop {
            let node = &self.nodes[slot as usize];
            if slot == ROOT || node.children.is_some() || !node.links.is_empty() {
                return;
            }
            let parent = node.parent;
            debug_assert_eq!(node.visible, 0);
            self.detach(slot);
            let node = &mut self.nodes[slot as usize];
            node.parent = slot;
            // Inode numbers repeat after 2^32 uses of one slot. No client keeps a number that long.
            node.generation = node.generation.wrapping_add(1);
            self.free.push(slot);
            slot = parent;
        }
    }

    /// Changes the count of visible links of a slot and its ancestors.
    fn add_visible(&mut self, mut slot: u32, difference: i64) {
        loop {
            let node = &mut self.nodes[slot as usize];
            let visible = i64::from(node.visible) + difference;
            node.visible = u32::try_from(visible).expect("INODES_MAX limits the number of links");
            if slot == ROOT {
                return;
            }
            slot = node.parent;
        }
    }

    /// The tree as it is now, for a snapshot.
    pub(super) fn freeze(&self) -> FrozenNamespace {
        FrozenNamespace { nodes: self.nodes.clone(), names: self.names.clone(), free: self.free.clone() }
    }

    /// Builds a tree from the nodes and free slots of a [`FrozenNamespace`]; `None` if they do not describe a valid tree.
    pub(super) fn restore(stored: &[StoredNode<'_>], free: &[(u32, u32)]) -> Option<Self> {
        let total = stored.len() + free.len();
        if !stored.iter().any(|node| node.slot == ROOT) {
            return None;
        }
        let mut tree = Self::new();
        let blank = |slot| Node { generation: 0, parent: slot, visible: 0, links: Links::default(), children: None };
        tree.nodes = (0..u32::try_from(total).ok()?).map(blank).collect();
        for (slot, generation) in free {
            let node = tree.nodes.get_mut(*slot as usize)?;
            node.generation = *generation;
            tree.free.push(*slot);
        }
        let mut seen = vec![false; total];
        let slots = stored.iter().map(|node| node.slot).chain(free.iter().map(|(slot, _)| *slot));
        for slot in slots {
            if std::mem::replace(seen.get_mut(slot as usize)?, true) {
                return None;
            }
        }
        for node in stored {
            let is_root = node.slot == ROOT;
            let parent_lives = (node.parent as usize) < total;
            if is_root != node.name.is_empty() || is_root != (node.parent == node.slot) || !parent_lives {
                return None;
            }
            tree.nodes[node.slot as usize].generation = node.generation;
            tree.nodes[node.slot as usize].links = node.links;
            if !is_root {
                if tree.child(node.parent, node.name).is_some() {
                    return None;
                }
                tree.attach(node.slot, node.parent, node.name);
            }
        }
        if tree.subtree(tree.inode(ROOT)).take(total + 1).count() != stored.len() {
            return None;
        }
        for node in stored {
            match node.links.visible() {
                0 => {}
                visible => tree.add_visible(node.slot, i64::from(visible)),
            }
        }
        Some(tree)
    }

    /// Checks every invariant of the tree.
    pub(super) fn validate(&self) {
        self.names.validate();
        let root = self.inode(ROOT);
        assert_eq!(self.subtree(root).count(), self.len(), "every node is reached from the root exactly once");
        assert_eq!(self.table.len() + 1, self.len(), "every node except the root is in the table");
        for (inode, _) in self.subtree(root) {
            let node = self.node(inode);
            let mut visible = node.links.visible();
            if let Some(children) = &node.children {
                assert!(!children.is_empty(), "a node without children has no child list");
                children.validate(&self.names);
                for child in children.iter() {
                    assert_eq!(self.nodes[child as usize].parent, inode.slot);
                    assert_eq!(self.child(inode.slot, self.names.get(child)), Some(child), "the table has the child");
                    visible += self.nodes[child as usize].visible;
                }
            } else {
                assert!(inode.slot == ROOT || !node.links.is_empty(), "{} has links or children", self.path(inode));
            }
            assert_eq!(node.visible, visible, "visible links of {}", self.path(inode));
        }
        for slot in &self.free {
            let node = &self.nodes[*slot as usize];
            assert!(node.parent == *slot && node.links.is_empty() && node.children.is_none() && node.visible == 0);
        }
    }
}

/// The tree at one moment, without its hash table.
pub(super) struct FrozenNamespace {
    nodes: CowVec<Node>,
    names: Names,
    free: Vec<u32>,
}

impl FrozenNamespace {
    /// All nodes, in order of their slots.
    pub(super) fn stored_nodes(&self) -> impl Iterator<Item = StoredNode<'_>> {
        self.nodes
            .iter()
            .enumerate()
            .map(|(i, node)| (i as u32, node))
            .filter(|(slot, node)| *slot == ROOT || node.parent != *slot)
            .map(|(slot, node)| StoredNode {
                slot,
                generation: node.generation,
                parent: node.parent,
                name: self.names.get(slot),
                links: node.links,
            })
    }

    /// Free slots with their generations; the last one is reused next.
    pub(super) fn free_slots(&self) -> impl Iterator<Item = (u32, u32)> {
        self.free.iter().map(|slot| (*slot, self.nodes[*slot as usize].generation))
    }
}
