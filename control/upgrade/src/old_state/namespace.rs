//! The tree of names that only the log knows.

use super::children::Children;
use super::cow::CowSlab;
use super::file_table::FileSlot;
use super::intents::Claim;
use super::names::Names;
use citius_wire::{MountId, NAME_BYTES_MAX, NamespacePath, PATH_BYTES_MAX};

pub(crate) const INODES_MAX: usize = 1 << 30;
pub(super) const DEPTH_MAX: usize = PATH_BYTES_MAX / 2;

const ROOT: u32 = 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Inode(u32);

impl Inode {
    pub(crate) const ROOT: Self = Self(ROOT);
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Links {
    pub(super) file: Option<FileSlot>,
    pub(super) writer: Option<FileSlot>,
    pub(super) mount: Option<MountId>,
    pub(super) claim: Option<Claim>,
}

impl Links {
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

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Content {
    #[default]
    Empty,
    File(FileSlot),
    Writer(FileSlot),
    Branch(u32),
}

impl Content {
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
    visible_below: u32,
}

pub(super) struct Step {
    pub(super) inode: Inode,
    pub(super) end: usize,
    pub(super) is_last: bool,
}

#[derive(Clone)]
pub(super) struct Namespace {
    nodes: CowSlab<Node>,
    branches: CowSlab<Branch>,
    names: Names,
}

impl Namespace {
    pub(super) fn new() -> Self {
        let mut tree = Self::without_root();
        tree.names.set(tree.nodes.allocate(), "");
        tree
    }

    fn without_root() -> Self {
        Self { nodes: CowSlab::default(), branches: CowSlab::default(), names: Names::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.nodes.len()
    }

    pub(super) fn links(&self, inode: Inode) -> Links {
        match self.nodes[inode.0].content {
            Content::Empty => Links::default(),
            Content::File(file) => Links { file: Some(file), ..Links::default() },
            Content::Writer(writer) => Links { writer: Some(writer), ..Links::default() },
            Content::Branch(branch) => self.branches[branch].links,
        }
    }

    pub(super) fn has_children(&self, inode: Inode) -> bool {
        self.children(inode.0).is_some()
    }

    pub(super) fn is_visible(&self, inode: Inode) -> bool {
        self.visible(inode.0) > 0
    }

    pub(super) fn child(&self, parent: Inode, name: &str) -> Option<Inode> {
        self.branch(parent.0)?.children.find(name, &self.names).map(Inode)
    }

    pub(super) fn walk<'a>(&'a self, path: &'a NamespacePath) -> impl Iterator<Item = Step> + use<'a> {
        let text = if path.is_root() { "" } else { path.as_str() };
        let mut next = Some((Inode::ROOT, 0));
        std::iter::from_fn(move || {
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
        })
    }

    pub(super) fn find(&self, path: &NamespacePath) -> Option<Inode> {
        self.walk(path).find(|step| step.is_last).map(|step| step.inode)
    }

    pub(super) fn name(&self, inode: Inode) -> &str {
        self.names.get(inode.0)
    }

    pub(super) fn path(&self, inode: Inode) -> NamespacePath {
        let slots = std::iter::successors(Some(inode.0), |slot| Some(self.nodes[*slot].parent));
        let mut names: Vec<_> = slots.take_while(|slot| *slot != ROOT).map(|slot| self.names.get(slot)).collect();
        names.reverse();
        NamespacePath::parse(&format!("/{}", names.join("/"))).expect("the tree holds only valid paths")
    }

    pub(super) fn subtree(&self, inode: Inode) -> impl Iterator<Item = (Inode, usize)> {
        let mut stack = vec![(inode.0, 0)];
        std::iter::from_fn(move || {
            let (slot, bytes) = stack.pop()?;
            if let Some(children) = self.children(slot) {
                stack.extend(children.iter().map(|child| (child, bytes + 1 + self.names.get(child).len())));
            }
            Some((Inode(slot), bytes))
        })
    }

    pub(super) fn in_order(&self) -> impl Iterator<Item = (usize, &str, Links)> {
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

    pub(super) fn link(&mut self, path: &NamespacePath, change: impl FnOnce(&mut Links)) -> Inode {
        let inode = self.ensure(path);
        self.relink(inode, change);
        inode
    }

    pub(super) fn ensure(&mut self, path: &NamespacePath) -> Inode {
        path.names().fold(Inode::ROOT, |parent, name| {
            self.child(parent, name).unwrap_or_else(|| {
                let slot = self.nodes.allocate();
                self.attach(slot, name, Node { parent: parent.0, content: Content::Empty });
                Inode(slot)
            })
        })
    }

    pub(super) fn add_writer(&mut self, parent: Inode, name: &str, writer: impl FnOnce(Inode) -> FileSlot) {
        let slot = self.nodes.allocate();
        self.attach(slot, name, Node { parent: parent.0, content: Content::Writer(writer(Inode(slot))) });
    }

    pub(super) fn relink(&mut self, Inode(slot): Inode, change: impl FnOnce(&mut Links)) {
        assert!(slot == ROOT || !self.names.get(slot).is_empty(), "inode {slot} exists");
        let mut links = self.links(Inode(slot));
        let before = links.visible();
        change(&mut links);
        self.set_links(slot, links);
        self.add_visible_above(slot, i64::from(links.visible()) - i64::from(before));
        self.prune(slot);
    }

    pub(super) fn relocate(&mut self, Inode(slot): Inode, to: &NamespacePath) {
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

    pub(super) fn has_room(&self) -> bool {
        self.len() + 2 * DEPTH_MAX <= INODES_MAX
    }

    fn branch(&self, slot: u32) -> Option<&Branch> {
        let Content::Branch(branch) = self.nodes[slot].content else { return None };
        Some(&self.branches[branch])
    }

    fn children(&self, slot: u32) -> Option<&Children> {
        self.branch(slot).map(|branch| &branch.children).filter(|children| !children.is_empty())
    }

    fn visible(&self, slot: u32) -> u32 {
        self.links(Inode(slot)).visible() + self.branch(slot).map_or(0, |branch| branch.visible_below)
    }

    fn ensure_branch(&mut self, slot: u32) -> u32 {
        if let Content::Branch(branch) = self.nodes[slot].content {
            return branch;
        }
        let branch = self.branches.insert(Branch { links: self.links(Inode(slot)), ..Branch::default() });
        self.nodes[slot].content = Content::Branch(branch);
        branch
    }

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

    fn add_visible_above(&mut self, mut slot: u32, difference: i64) {
        while slot != ROOT && difference != 0 {
            slot = self.nodes[slot].parent;
            let branch = self.ensure_branch(slot);
            let visible = &mut self.branches[branch].visible_below;
            *visible = u32::try_from(i64::from(*visible) + difference).expect("INODES_MAX limits the number of links");
        }
    }

    fn attach(&mut self, slot: u32, name: &str, node: Node) {
        self.names.set(slot, name);
        self.nodes[slot] = node;
        let branch = self.ensure_branch(node.parent);
        self.branches[branch].children.insert(slot, &self.names);
    }

    fn detach(&mut self, slot: u32) {
        let parent = self.nodes[slot].parent;
        let branch = self.ensure_branch(parent);
        self.branches[branch].children.remove(slot, &self.names);
        if self.children(parent).is_none() {
            self.set_links(parent, self.links(Inode(parent)));
        }
        self.names.clear(slot);
    }

    fn prune(&mut self, mut slot: u32) {
        while slot != ROOT && self.nodes[slot].content == Content::Empty {
            self.detach(slot);
            slot = self.nodes.remove(slot).parent;
        }
    }
}

pub(super) struct NamespaceBuilder {
    tree: Namespace,
    open: Vec<(u32, Branch)>,
}

impl Default for NamespaceBuilder {
    fn default() -> Self {
        Self { tree: Namespace::without_root(), open: Vec::new() }
    }
}

impl NamespaceBuilder {
    pub(super) fn inode_of(count: u32) -> Inode {
        Inode(count)
    }

    pub(super) fn push(&mut self, depth: usize, name: &str, links: Links) -> Option<()> {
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

    pub(super) fn finish(mut self) -> Option<Namespace> {
        self.open.first()?;
        self.close_from(0);
        Some(self.tree)
    }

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
