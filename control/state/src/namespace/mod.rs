//! The tree of names that only the log knows.
//!
//! ```text
//! slot:        0        1        2        3
//! nodes:     [ / ]    [ a ]    [ f ]    free      parent, and a file or a branch
//! branches:  [ / ]    [ a ]                       children and links of the nodes that are more than one file
//! names:      ""       "a"      "f"               one string, see `names`
//! ```
//!
//! A node exists because something is linked to it (a file, its writer, a mount, an intent) or because it has children;
//! directories themselves live in the under-stores. So a node is removed with its last link and its last child. The
//! root always stays.
//!
//! `names` stores the names, and `children` the entries of large directories.

pub(crate) mod children;
pub(crate) mod names;

use crate::changes::intents::Claim;
use crate::cow::CowSlab;
use crate::files::table::FileSlot;
use crate::namespace::children::Children;
use crate::namespace::names::Names;
use citius_wire::{MountId, NAME_BYTES_MAX, NamespacePath, PATH_BYTES_MAX};

/// Limit for inodes: as many as memory can hold at about 100 bytes each, and far from the end of `u32`.
pub const INODES_MAX: usize = 1 << 30;
/// Limit for the names in a path: each takes at least one byte and a slash.
pub(crate) const DEPTH_MAX: usize = PATH_BYTES_MAX / 2;

const ROOT: u32 = 0;

/// A handle to a node, valid as long as the node exists. It differs between members, so it is never logged or shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inode(u32);

impl Inode {
    /// The inode of `/`.
    pub const ROOT: Self = Self(ROOT);
}

/// The items linked to a name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Links {
    /// A complete file.
    pub(crate) file: Option<FileSlot>,
    /// A file being written. Only its writer sees it.
    pub(crate) writer: Option<FileSlot>,
    /// A mount whose root is here.
    pub(crate) mount: Option<MountId>,
    /// An intent that has claimed the name, and perhaps everything below it.
    pub(crate) claim: Option<Claim>,
}

impl Links {
    /// The number of links that are visible to everyone.
    fn visible(&self) -> u32 {
        u32::from(self.file.is_some()) + u32::from(self.mount.is_some())
    }
}

#[derive(Clone, Copy, Default)]
struct Node {
    parent: u32,
    content: Content,
}

const _: () = assert!(size_of::<Node>() == 12);

/// The links and children of a node. Nearly all nodes are one file and nothing else.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Content {
    #[default]
    Empty,
    File(FileSlot),
    Writer(FileSlot),
    Branch(u32),
}

impl Content {
    /// The content of a node with these links and no children, unless that takes a branch.
    fn of_leaf(links: Links) -> Option<Self> {
        match links {
            Links { file: None, writer: None, mount: None, claim: None } => Some(Self::Empty),
            Links { file: Some(file), writer: None, mount: None, claim: None } => Some(Self::File(file)),
            Links { file: None, writer: Some(writer), mount: None, claim: None } => Some(Self::Writer(writer)),
            _ => None,
        }
    }
}

#[derive(Clone, Default)]
struct Branch {
    links: Links,
    children: Children,
    /// Number of visible links of all descendants.
    visible_below: u32,
}

/// A node on the way from the root to a path.
pub(crate) struct Step {
    pub(crate) inode: Inode,
    /// The end of the node's path within the whole path, in bytes; 0 for the root.
    pub(crate) end: usize,
    /// Whether this is the node of the whole path.
    pub(crate) is_last: bool,
}

/// The tree. Cheap to clone, for a snapshot.
#[derive(Clone)]
pub(crate) struct Namespace {
    nodes: CowSlab<Node>,
    branches: CowSlab<Branch>,
    names: Names,
}

impl Default for Namespace {
    /// A tree with only the root.
    fn default() -> Self {
        let mut tree = Self::without_root();
        tree.names.set(tree.nodes.allocate(), "");
        tree
    }
}

impl Namespace {
    fn without_root() -> Self {
        Self { nodes: CowSlab::default(), branches: CowSlab::default(), names: Names::default() }
    }

    /// Number of nodes, including the root.
    pub(crate) fn len(&self) -> usize {
        self.nodes.len()
    }

    /// The items linked to an inode.
    #[inline]
    pub(crate) fn links(&self, inode: Inode) -> Links {
        match self.nodes[inode.0].content {
            Content::Empty => Links::default(),
            Content::File(file) => Links { file: Some(file), ..Links::default() },
            Content::Writer(writer) => Links { writer: Some(writer), ..Links::default() },
            Content::Branch(branch) => self.branches[branch].links,
        }
    }

    /// Whether the inode has children.
    #[inline]
    pub(crate) fn has_children(&self, inode: Inode) -> bool {
        self.children(inode.0).is_some()
    }

    /// Whether something visible is linked at the inode or below it.
    pub(crate) fn is_visible(&self, inode: Inode) -> bool {
        self.visible(inode.0) > 0
    }

    /// The child with this name.
    #[inline]
    pub(crate) fn child(&self, parent: Inode, name: &str) -> Option<Inode> {
        self.branch(parent.0)?.children.find(name, &self.names).map(Inode)
    }

    /// Walks from the root towards a path and returns the nodes that exist.
    #[inline]
    pub(crate) fn walk<'a>(&'a self, path: &'a NamespacePath) -> impl Iterator<Item = Step> + use<'a> {
        let text = if path.is_root() { "" } else { path.as_str() };
        let mut next = Some((Inode::ROOT, 0));
        std::iter::from_fn(
            #[inline(always)]
            move || {
                let (inode, end) = next?;
                let is_last = end == text.len();
                next = if is_last || !self.has_children(inode) {
                    None
                } else {
                    let rest = &text[end + 1..];
                    // Names are too short for `split`, whose search takes long to set up.
                    let name = &rest[..rest.bytes().position(|byte| byte == b'/').unwrap_or(rest.len())];
                    self.child(inode, name).map(|child| (child, end + 1 + name.len()))
                };
                Some(Step { inode, end, is_last })
            },
        )
    }

    /// The inode of a path.
    pub(crate) fn find(&self, path: &NamespacePath) -> Option<Inode> {
        self.walk(path).find(|step| step.is_last).map(|step| step.inode)
    }

    /// The items linked to a path; none if it has no inode.
    pub(crate) fn links_at(&self, path: &NamespacePath) -> Links {
        self.find(path).map(|inode| self.links(inode)).unwrap_or_default()
    }

    /// Whether there is an inode, and an intent has claimed it.
    pub(crate) fn is_claimed(&self, inode: Option<Inode>) -> bool {
        inode.is_some_and(|inode| self.links(inode).claim.is_some())
    }

    /// The last name of an inode's path.
    pub(crate) fn name(&self, inode: Inode) -> &str {
        self.names.get(inode.0)
    }

    /// The path of an inode.
    pub(crate) fn path(&self, inode: Inode) -> NamespacePath {
        let slots = std::iter::successors(Some(inode.0), |slot| Some(self.nodes[*slot].parent));
        let mut names: Vec<_> = slots.take_while(|slot| *slot != ROOT).map(|slot| self.names.get(slot)).collect();
        names.reverse();
        NamespacePath::parse(&format!("/{}", names.join("/"))).expect("the tree holds only valid paths")
    }

    /// The children after a name, in order of their names.
    pub(crate) fn children_after<'a>(
        &'a self,
        inode: Inode,
        after: &str,
    ) -> impl Iterator<Item = (&'a str, Inode)> + use<'a> {
        let slots = self.children(inode.0).map(|children| children.after(after, &self.names));
        slots.into_iter().flatten().map(|slot| (self.names.get(slot), Inode(slot)))
    }

    /// The inode and all its descendants, parents first, each with the length of its path below `inode` in bytes.
    pub(crate) fn subtree(&self, inode: Inode) -> impl Iterator<Item = (Inode, usize)> {
        let mut stack = vec![(inode.0, 0)];
        std::iter::from_fn(move || {
            let (slot, bytes) = stack.pop()?;
            if let Some(children) = self.children(slot) {
                stack.extend(children.iter().map(|child| (child, bytes + 1 + self.names.get(child).len())));
            }
            Some((Inode(slot), bytes))
        })
    }

    /// Depth, name and links of all nodes: parents first, and children in order of their names.
    pub(crate) fn in_order(&self) -> impl Iterator<Item = (usize, &str, Links)> {
        let mut root = Some(ROOT);
        let mut stack = Vec::new();
        std::iter::from_fn(move || {
            loop {
                let Some(slot) = root.take().or_else(|| stack.last_mut().and_then(Iterator::next)) else {
                    drop(stack.pop()?);
                    continue;
                };
                let depth = stack.len();
                stack.extend(self.children(slot).map(Children::iter));
                return Some((depth, self.names.get(slot), self.links(Inode(slot))));
            }
        })
    }

    /// Changes the links of a path, whose node is created if necessary. Check [`Namespace::has_room`] before.
    pub(crate) fn link(&mut self, path: &NamespacePath, change: impl FnOnce(&mut Links)) -> Inode {
        let inode = self.ensure(path);
        self.relink(inode, change);
        inode
    }

    /// Returns the inode of a path, which is created if necessary. The caller must link something to it next.
    pub(crate) fn ensure(&mut self, path: &NamespacePath) -> Inode {
        path.names().fold(Inode::ROOT, |parent, name| {
            self.child(parent, name).unwrap_or_else(|| {
                let slot = self.nodes.allocate();
                self.attach(slot, name, Node { parent: parent.0, content: Content::Empty });
                Inode(slot)
            })
        })
    }

    /// Changes the links of an inode. The inode is removed if it has no links and no children left.
    pub(crate) fn relink(&mut self, Inode(slot): Inode, change: impl FnOnce(&mut Links)) {
        assert!(slot == ROOT || !self.names.get(slot).is_empty(), "inode {slot} exists");
        let mut links = self.links(Inode(slot));
        let before = links.visible();
        change(&mut links);
        self.set_links(slot, links);
        self.add_visible_above(slot, i64::from(links.visible()) - i64::from(before));
        self.prune(slot);
    }

    /// Moves an inode with all its descendants to a path that must not exist. All inodes stay the same.
    pub(crate) fn relocate(&mut self, Inode(slot): Inode, to: &NamespacePath) {
        assert!(slot != ROOT && self.find(to).is_none(), "{to} is free");
        let node = self.nodes[slot];
        let visible = i64::from(self.visible(slot));
        let (Some(to_parent), Some(to_name)) = (to.parent(), to.name()) else { unreachable!("the root always exists") };

        self.add_visible_above(slot, -visible);
        self.detach(slot);
        // Creates the new parent first: the old parent may be one of its ancestors, and would be removed if it were
        // empty.
        let Inode(parent) = self.ensure(&to_parent);
        self.attach(slot, to_name, Node { parent, ..node });
        self.add_visible_above(slot, visible);
        self.prune(node.parent);
    }

    /// Whether two more paths fit; no change adds more.
    pub(crate) fn has_room(&self) -> bool {
        self.len() + 2 * DEPTH_MAX <= INODES_MAX
    }

    #[inline]
    fn branch(&self, slot: u32) -> Option<&Branch> {
        let Content::Branch(branch) = self.nodes[slot].content else { return None };
        Some(&self.branches[branch])
    }

    /// The children of a slot, if it has any.
    #[inline]
    fn children(&self, slot: u32) -> Option<&Children> {
        self.branch(slot).map(|branch| &branch.children).filter(|children| !children.is_empty())
    }

    /// Number of visible links at a slot and below.
    fn visible(&self, slot: u32) -> u32 {
        self.links(Inode(slot)).visible() + self.branch(slot).map_or(0, |branch| branch.visible_below)
    }

    /// The number of a slot's branch, which is added if necessary.
    fn ensure_branch(&mut self, slot: u32) -> u32 {
        if let Content::Branch(branch) = self.nodes[slot].content {
            return branch;
        }
        let branch = self.branches.insert(Branch { links: self.links(Inode(slot)), ..Branch::default() });
        self.nodes[slot].content = Content::Branch(branch);
        branch
    }

    /// Stores the links of a slot, which then has a branch only if it needs one.
    fn set_links(&mut self, slot: u32, links: Links) {
        let Some(leaf) = Content::of_leaf(links).filter(|_| self.children(slot).is_none()) else {
            let branch = self.ensure_branch(slot);
            self.branches[branch].links = links;
            return;
        };
        if let Content::Branch(branch) = std::mem::replace(&mut self.nodes[slot].content, leaf) {
            self.branches.remove(branch);
        }
    }

    /// Changes the counts of visible links in the ancestors of a slot.
    fn add_visible_above(&mut self, mut slot: u32, difference: i64) {
        while slot != ROOT && difference != 0 {
            slot = self.nodes[slot].parent;
            let branch = self.ensure_branch(slot);
            let visible = &mut self.branches[branch].visible_below;
            *visible = u32::try_from(i64::from(*visible) + difference).expect("INODES_MAX limits the number of links");
        }
    }

    /// Fills a slot and adds it to its parent.
    fn attach(&mut self, slot: u32, name: &str, node: Node) {
        self.names.set(slot, name);
        self.nodes[slot] = node;
        let branch = self.ensure_branch(node.parent);
        self.branches[branch].children.insert(slot, &self.names);
    }

    /// Removes a slot from its parent, which may then be empty; see [`Namespace::prune`].
    fn detach(&mut self, slot: u32) {
        let parent = self.nodes[slot].parent;
        let branch = self.ensure_branch(parent);
        self.branches[branch].children.remove(slot, &self.names);
        if self.children(parent).is_none() {
            self.set_links(parent, self.links(Inode(parent)));
        }
        self.names.clear(slot);
    }

    /// Frees a slot that has no links and no children, then its ancestors in the same way.
    fn prune(&mut self, mut slot: u32) {
        while slot != ROOT && self.nodes[slot].content == Content::Empty {
            self.detach(slot);
            slot = self.nodes.remove(slot).parent;
        }
    }

    /// Checks every invariant of the tree.
    pub(crate) fn validate(&self) {
        self.names.validate();
        assert_eq!(self.subtree(Inode::ROOT).count(), self.len(), "every node is reached from the root exactly once");
        let mut branches = 0;
        for (inode @ Inode(slot), _) in self.subtree(Inode::ROOT) {
            assert!(slot == ROOT || self.nodes[slot].content != Content::Empty, "{} is empty", self.path(inode));
            let Some(Branch { links, children, visible_below }) = self.branch(slot) else { continue };
            branches += 1;
            assert!(!children.is_empty() || Content::of_leaf(*links).is_none(), "a branch is needed");
            children.validate(&self.names);
            assert!(children.iter().all(|child| self.nodes[child].parent == slot));
            let visible: u32 = children.iter().map(|child| self.visible(child)).sum();
            assert_eq!(*visible_below, visible, "visible links below {}", self.path(inode));
        }
        assert_eq!(branches, self.branches.len());
    }
}

/// Builds a namespace from its nodes in the order of [`Namespace::in_order`].
pub(crate) struct NamespaceBuilder {
    tree: Namespace,
    /// The slots from the root to the last node, which may get more children.
    open: Vec<(u32, Branch)>,
}

impl Default for NamespaceBuilder {
    fn default() -> Self {
        Self { tree: Namespace::without_root(), open: Vec::new() }
    }
}

impl NamespaceBuilder {
    /// The inode of the node that is added after `count` others.
    pub(crate) fn inode_of(count: u32) -> Inode {
        Inode(count)
    }

    /// Adds the next node; `None` if it cannot follow the last one.
    #[inline]
    pub(crate) fn push(&mut self, depth: usize, name: &str, links: Links) -> Option<()> {
        let slot = self.tree.nodes.allocate();
        let is_root = slot == ROOT;
        if depth > self.open.len()
            || is_root != (depth == 0)
            || is_root != name.is_empty()
            || name.len() > NAME_BYTES_MAX
        {
            return None;
        }
        self.close_from(depth);
        if let Some((_, parent)) = self.open.last_mut() {
            parent.children.all_precede(name, &self.tree.names).then(|| parent.children.push(slot, name))?;
        }
        self.tree.names.set(slot, name);
        self.open.push((slot, Branch { links, ..Branch::default() }));
        Some(())
    }

    /// The namespace; `None` if it has no root.
    pub(crate) fn finish(mut self) -> Option<Namespace> {
        self.open.first()?;
        self.close_from(0);
        Some(self.tree)
    }

    /// Stores the open nodes at this depth and below.
    fn close_from(&mut self, depth: usize) {
        while self.open.len() > depth
            && let Some((slot, branch)) = self.open.pop()
        {
            let parent = self.open.last_mut().map_or(ROOT, |(parent, above)| {
                above.visible_below += branch.links.visible() + branch.visible_below;
                *parent
            });
            let leaf = Content::of_leaf(branch.links).filter(|_| branch.children.is_empty());
            let content = leaf.unwrap_or_else(|| Content::Branch(self.tree.branches.insert(branch)));
            self.tree.nodes[slot] = Node { parent, content };
        }
    }
}
