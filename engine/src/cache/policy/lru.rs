//! LRU: evicts the least recently used block.
//!
//! It follows a changing working set at once, but one scan of more than the tier evicts everything.
//!
//! Source: Mattson, Gecsei, Slutz and Traiger, "Evaluation techniques for storage hierarchies", IBM Systems Journal
//! 9(2), 1970.

use super::queue::Queue;
use super::{Item, Policy};

#[derive(Default)]
pub(super) struct Lru {
    by_last_read: Queue<()>,
}

impl Policy for Lru {
    fn insert(&mut self, item: Item) {
        self.by_last_read.push(item.id, ());
    }

    fn touch(&mut self, id: u64) {
        if self.by_last_read.remove(id).is_some() {
            self.by_last_read.push(id, ());
        }
    }

    fn resize(&mut self, _id: u64, _bytes: u64) {}

    fn remove(&mut self, id: u64) {
        self.by_last_read.remove(id);
    }

    fn evict(&mut self, can_evict: &dyn Fn(u64) -> bool) -> Option<u64> {
        self.by_last_read.pop(can_evict).map(|(id, ())| id)
    }
}
