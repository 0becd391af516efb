//! A queue whose entries can also be found and removed by id, each in constant time: a doubly linked list in a hash
//! map.

use hashbrown::HashMap;

/// Values in the order of their arrival.
pub struct Queue<V> {
    nodes: HashMap<u64, Node<V>>,
    /// The list is a circle, so the newest entry is the one before this.
    oldest: Option<u64>,
}

struct Node<V> {
    previous: u64,
    next: u64,
    value: V,
}

impl<V> Default for Queue<V> {
    fn default() -> Self {
        Self { nodes: HashMap::new(), oldest: None }
    }
}

impl<V> Queue<V> {
    pub(super) fn len(&self) -> usize {
        self.nodes.len()
    }

    /// The value of an entry.
    pub fn get_mut(&mut self, id: u64) -> Option<&mut V> {
        self.nodes.get_mut(&id).map(|node| &mut node.value)
    }

    /// Adds the newest entry.
    pub fn push(&mut self, id: u64, value: V) {
        let next = *self.oldest.get_or_insert(id);
        let previous = self.nodes.get(&next).map_or(id, |oldest| oldest.previous);
        assert!(self.nodes.insert(id, Node { previous, next, value }).is_none(), "item {id} is inserted twice");
        self.node(previous).next = id;
        self.node(next).previous = id;
    }

    /// Removes an entry, and returns its value.
    pub fn remove(&mut self, id: u64) -> Option<V> {
        let Node { previous, next, value } = self.nodes.remove(&id)?;
        if self.nodes.is_empty() {
            self.oldest = None;
            return Some(value);
        }
        self.node(previous).next = next;
        self.node(next).previous = previous;
        if self.oldest == Some(id) {
            self.oldest = Some(next);
        }
        Some(value)
    }

    /// The oldest entry whose id passes a test.
    pub fn peek(&self, passes: impl Fn(u64) -> bool) -> Option<(u64, &V)> {
        let circle = std::iter::successors(self.oldest, |id| Some(self.nodes[id].next));
        circle.take(self.len()).find(|&id| passes(id)).map(|id| (id, &self.nodes[&id].value))
    }

    /// Removes that entry. The others keep their places.
    pub fn pop(&mut self, passes: impl Fn(u64) -> bool) -> Option<(u64, V)> {
        let (id, _) = self.peek(passes)?;
        Some((id, self.remove(id)?))
    }

    fn node(&mut self, id: u64) -> &mut Node<V> {
        self.nodes.get_mut(&id).expect("links lead to entries of the queue")
    }
}
