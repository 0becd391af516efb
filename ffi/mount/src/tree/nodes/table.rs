//! Stores the nodes by id. Only the newest and those in use are *awake*: fully in memory, at about 1.5 KB each. The
//! others are *dormant*: they exist only in packed form in the mount's state file, and any access
//! unpacks them.
//!
//! A dormant node with a short name takes about 200 bytes. Unpacking it takes one system call, and two more if it
//! changes.

use crate::tree::id::NodeId;
use crate::tree::nodes::node::Node;
use crate::tree::saved::file::SavedNodes;
use std::cell::{OnceCell, RefCell};
use std::collections::{HashMap, VecDeque};

/// Once more than this many nodes are unpacked in memory, the oldest unused ones are packed into their dormant form.
const AWAKE_MAX: usize = if cfg!(test) { 4 } else { 16 << 10 };

pub(crate) struct Table {
    by_id: HashMap<NodeId, Kept>,
    /// The ids of the nodes that are unpacked in memory, oldest first. Some of these nodes may have been removed since.
    awake: RefCell<VecDeque<NodeId>>,
    pub(crate) saved: SavedNodes,
}

struct Kept {
    slot: usize,
    /// The unpacked node. The cell is empty while the node exists only in packed form in the state file.
    node: OnceCell<Box<Node>>,
}

impl Table {
    pub(crate) fn new(saved: SavedNodes) -> Self {
        Self { by_id: HashMap::new(), awake: RefCell::default(), saved }
    }

    /// Adds a node that is saved in the given slot of the state file. If `node` is `None`, it stays packed in that slot
    /// until its first use.
    pub(crate) fn insert(&mut self, id: NodeId, slot: usize, node: Option<Node>) {
        self.awake.get_mut().extend(node.is_some().then_some(id));
        self.by_id.insert(id, Kept { slot, node: node.map(Box::new).map(OnceCell::from).unwrap_or_default() });
    }

    pub(crate) fn contains(&self, id: NodeId) -> bool {
        self.by_id.contains_key(&id)
    }

    pub(crate) fn get(&self, id: NodeId) -> Option<&Node> {
        let kept = self.by_id.get(&id)?;
        Some(kept.node.get_or_init(|| {
            self.awake.borrow_mut().push_back(id);
            Box::new(Node::wake(self.saved.load_dormant(kept.slot)))
        }))
    }

    /// Returns a node for changing. The caller must call [`Table::save`] if it changes the node's record.
    pub(crate) fn get_mut(&mut self, id: NodeId) -> Option<&mut Node> {
        self.get(id)?;
        Some(self.by_id.get_mut(&id)?.node.get_mut()?)
    }

    /// Runs a closure on a node. A dormant (packed) node is unpacked only for this call, and stays dormant.
    pub(crate) fn peek<T>(&self, id: NodeId, look: impl FnOnce(&Node) -> T) -> Option<T> {
        let kept = self.by_id.get(&id)?;
        Some(match kept.node.get() {
            Some(node) => look(node),
            None => look(&Node::wake(self.saved.load_dormant(kept.slot))),
        })
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.by_id.keys().copied()
    }

    pub(crate) fn awake(&self) -> impl Iterator<Item = &Node> {
        self.by_id.values().filter_map(|kept| kept.node.get().map(Box::as_ref))
    }

    pub(crate) fn save(&mut self, id: NodeId) {
        if let Some(Kept { slot, node }) = self.by_id.get_mut(&id)
            && let Some(node) = node.get()
        {
            *slot = self.saved.save(*slot, &node.record);
        }
    }

    pub(crate) fn remove(&mut self, id: NodeId) -> Option<Box<Node>> {
        self.get(id)?;
        let kept = self.by_id.remove(&id)?;
        self.saved.forget_split(id);
        self.saved.free(kept.slot);
        if self.by_id.capacity() > AWAKE_MAX.max(4 * self.by_id.len()) {
            self.by_id.shrink_to_fit();
        }
        kept.node.into_inner()
    }

    /// Packs up to `steps_max` of the oldest nodes into their dormant form, if too many nodes are unpacked in memory.
    pub(crate) fn sweep(&mut self, steps_max: usize) {
        let awake = self.awake.get_mut();
        for _ in 0..awake.len().saturating_sub(AWAKE_MAX).min(steps_max) {
            let Some(kept) = awake.pop_front().and_then(|id| self.by_id.get_mut(&id)) else { continue };
            let Some(node) = kept.node.get() else { continue };
            match node.to_dormant().and_then(|dormant| self.saved.save_dormant(kept.slot, &dormant)) {
                Some(slot) => *kept = Kept { slot, node: OnceCell::new() },
                None => awake.push_back(node.record.id),
            }
        }
    }
}
