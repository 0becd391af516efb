//! A queue whose entries can also be found and removed by id, each in constant time.

use lru::LruCache;

/// Values in the order of their arrival.
pub struct Queue<V>(LruCache<u64, V>);

impl<V> Default for Queue<V> {
    fn default() -> Self {
        Self(LruCache::unbounded())
    }
}

impl<V> Queue<V> {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// The value of an entry.
    pub fn get_mut(&mut self, id: u64) -> Option<&mut V> {
        self.0.peek_mut(&id)
    }

    /// Adds the newest entry.
    pub fn push(&mut self, id: u64, value: V) {
        assert!(self.0.put(id, value).is_none(), "item {id} is inserted twice");
    }

    /// Removes an entry, and returns its value.
    pub fn remove(&mut self, id: u64) -> Option<V> {
        self.0.pop(&id)
    }

    /// The oldest entry whose id passes a test.
    pub fn peek(&self, passes: impl Fn(u64) -> bool) -> Option<(u64, &V)> {
        self.0.iter().rev().map(|(id, value)| (*id, value)).find(|(id, _)| passes(*id))
    }

    /// Removes that entry. The others keep their places.
    pub fn pop(&mut self, passes: impl Fn(u64) -> bool) -> Option<(u64, V)> {
        let (id, _) = self.peek(passes)?;
        Some((id, self.remove(id)?))
    }
}
