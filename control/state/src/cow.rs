//! Copy-on-write collections, for the tables that can have millions of entries.
//!
//! Their items are in counted chunks. A clone copies one pointer for each chunk, and a chunk is copied when it is
//! changed while a clone has it too. So a snapshot is written from a clone while commands go on, and costs only the
//! memory of the chunks that they change meanwhile.
//!
//! Every change asks whether its chunk is shared. The `Arc` of triomphe has no weak references, so that is a plain
//! load. The standard one takes an atomic exchange, which waits for all earlier stores to reach the cache.

use core::cmp::Ordering;
use core::ops::{Index, IndexMut, Range};
use triomphe::Arc;

/// Items in a full chunk of a map. Few in tests, so that small states have several chunks.
const CHUNK_ITEMS: usize = if cfg!(test) { 4 } else { 256 };
/// Bytes of the items in a chunk of a slab. With its reference count, it fills a size class of common allocators.
const CHUNK_BYTES: usize = (12 << 10) - size_of::<usize>();

/// Items in numbered slots, which are reused. A free slot holds the default.
#[derive(Clone, Default)]
pub(crate) struct CowSlab<T> {
    chunks: Vec<Arc<[T]>>,
    /// The first slot that was never used.
    end: u32,
    free: Vec<u32>,
}

impl<T> CowSlab<T> {
    const CHUNK_SLOTS: u32 = if cfg!(test) { CHUNK_ITEMS } else { CHUNK_BYTES / size_of::<T>() } as u32;
}

impl<T: Clone + Default> CowSlab<T> {
    /// Number of slots in use.
    pub(crate) fn len(&self) -> usize {
        self.end as usize - self.free.len()
    }

    /// Takes a free slot.
    pub(crate) fn allocate(&mut self) -> u32 {
        self.free.pop().unwrap_or_else(|| {
            if self.end.is_multiple_of(Self::CHUNK_SLOTS) {
                self.chunks.push((0..Self::CHUNK_SLOTS).map(|_| T::default()).collect());
            }
            self.end += 1;
            self.end - 1
        })
    }

    #[inline]
    pub(crate) fn insert(&mut self, item: T) -> u32 {
        let slot = self.allocate();
        self[slot] = item;
        slot
    }

    pub(crate) fn remove(&mut self, slot: u32) -> T {
        self.free.push(slot);
        std::mem::take(&mut self[slot])
    }

    /// All slots with their items, also the free ones.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u32, &T)> {
        (0..self.end).zip(self.chunks.iter().flat_map(|chunk| chunk.iter()))
    }
}

impl<T> Index<u32> for CowSlab<T> {
    type Output = T;

    #[inline]
    fn index(&self, slot: u32) -> &T {
        debug_assert!(slot < self.end);
        &self.chunks[(slot / Self::CHUNK_SLOTS) as usize][(slot % Self::CHUNK_SLOTS) as usize]
    }
}

impl<T: Clone> IndexMut<u32> for CowSlab<T> {
    #[inline]
    fn index_mut(&mut self, slot: u32) -> &mut T {
        debug_assert!(slot < self.end);
        let chunk = &mut self.chunks[(slot / Self::CHUNK_SLOTS) as usize];
        if !chunk.is_unique() {
            unshare(chunk);
        }
        &mut Arc::get_mut(chunk).expect("no clone has the chunk")[(slot % Self::CHUNK_SLOTS) as usize]
    }
}

#[cold]
fn unshare<T: Clone>(chunk: &mut Arc<[T]>) {
    *chunk = chunk.iter().cloned().collect();
}

/// A map that is ordered by its keys.
#[derive(Clone)]
pub(crate) struct CowMap<V> {
    /// No chunk is empty.
    chunks: Vec<Arc<Vec<(String, V)>>>,
}

impl<V> Default for CowMap<V> {
    fn default() -> Self {
        Self { chunks: Vec::new() }
    }
}

impl<V: Clone> CowMap<V> {
    pub(crate) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &(String, V)> {
        self.chunks.iter().flat_map(|chunk| chunk.iter())
    }

    pub(crate) fn get(&self, key: &str) -> Option<&V> {
        let chunk = self.chunks.get(self.chunk_of(key))?;
        Some(&chunk[search(chunk, key).ok()?].1)
    }

    pub(crate) fn insert(&mut self, key: String, value: V) {
        let number = self.chunk_of(&key);
        if self.chunks.is_empty() {
            self.chunks.push(Arc::default());
        }
        let chunk = Arc::make_mut(&mut self.chunks[number]);
        match search(chunk, &key) {
            Ok(at) => chunk[at].1 = value,
            Err(at) => chunk.insert(at, (key, value)),
        }
        if chunk.len() >= CHUNK_ITEMS {
            let upper = chunk.split_off(CHUNK_ITEMS / 2);
            chunk.shrink_to_fit();
            self.chunks.insert(number + 1, Arc::new(upper));
        }
    }

    pub(crate) fn remove(&mut self, key: &str) -> Option<V> {
        let number = self.chunk_of(key);
        let at = search(self.chunks.get(number)?, key).ok()?;
        self.drain(number, at..at + 1).pop().map(|(_, value)| value)
    }

    /// Removes and returns the entries in a range of keys.
    pub(crate) fn remove_range(&mut self, keys: Range<&str>) -> Vec<(String, V)> {
        let mut parts = Vec::new();
        // Backwards, because a chunk that becomes empty is removed.
        for number in (self.chunk_of(keys.start)..self.chunks.len().min(self.chunk_of(keys.end) + 1)).rev() {
            let position = |key| search(&self.chunks[number], key).unwrap_or_else(|at| at);
            parts.push(self.drain(number, position(keys.start)..position(keys.end)));
        }
        parts.into_iter().rev().flatten().collect()
    }

    /// Removes and returns the entries at and below a path. All are below the empty one.
    pub(crate) fn remove_tree(&mut self, top: &str) -> Vec<(String, V)> {
        if top.is_empty() {
            return std::mem::take(self).chunks.into_iter().flat_map(Arc::unwrap_or_clone).collect();
        }
        // `0` is the character after `/`.
        let mut removed = self.remove_range(&format!("{top}/")..&format!("{top}0"));
        removed.extend(self.remove(top).map(|value| (top.to_owned(), value)));
        removed
    }

    /// The entries that follow a key.
    pub(crate) fn iter_after(&self, key: &str) -> impl Iterator<Item = &(String, V)> + use<'_, V> {
        let chunks = &self.chunks[self.chunk_of(key)..];
        let skipped = chunks.first().map_or(0, |chunk| chunk.partition_point(|(other, _)| other.as_str() <= key));
        chunks.iter().flat_map(|chunk| chunk.iter()).skip(skipped)
    }

    fn drain(&mut self, number: usize, positions: Range<usize>) -> Vec<(String, V)> {
        let chunk = Arc::make_mut(&mut self.chunks[number]);
        let removed = chunk.drain(positions).collect();
        chunk.shrink_to(2 * chunk.len());
        if chunk.is_empty() {
            self.chunks.remove(number);
        }
        removed
    }

    /// The number of the chunk that has a key, or would get it.
    fn chunk_of(&self, key: &str) -> usize {
        self.chunks.partition_point(|chunk| compare(&chunk[0].0, key).is_le()).saturating_sub(1)
    }
}

fn search<V>(chunk: &[(String, V)], key: &str) -> Result<usize, usize> {
    chunk.binary_search_by(|(other, _)| compare(other, key))
}

/// The root of a mount has the empty key, which is looked up for every check of rights. Its pointer dangles, and
/// glibc's memcmp for AVX-512 is slow on unmapped memory even for no bytes.
#[inline]
fn compare(one: &str, other: &str) -> Ordering {
    if one.is_empty() || other.is_empty() { one.len().cmp(&other.len()) } else { one.cmp(other) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    #[test]
    fn a_change_copies_one_chunk_and_leaves_the_clone_alone() {
        let mut slab = CowSlab::default();
        assert!((0..101).all(|item| slab.insert(item) == item));
        let clone = slab.clone();
        assert_eq!(slab.remove(50), 50);
        assert_eq!(slab.chunks.iter().filter(|chunk| chunk.is_unique()).count(), 1);
        assert_eq!((slab.insert(7), slab.insert(8)), (50, 101));
        assert_eq!((slab[50], slab[101], slab.len()), (7, 8, 102));
        assert!(clone.iter().map(|(_, item)| *item).eq(0..101));
    }

    proptest! {
        #[test]
        fn the_map_and_its_clones_behave_like_btree_maps(
            steps in prop::collection::vec((0..12_u8, 0..60_u8, 0..60_u8), 0..100),
        ) {
            let mut map = CowMap::default();
            let mut model = BTreeMap::new();
            let mut clones = Vec::new();
            for (action, key, value) in steps {
                let key = key.to_string();
                prop_assert_eq!(map.get(&key), model.get(&key));
                prop_assert!(map.iter_after(&key).eq(map.iter().filter(|(other, _)| *other > key)));
                match action {
                    0 => {
                        let end = value.to_string().max(key.clone());
                        let removed = map.remove_range(&key..&end);
                        prop_assert!(removed.into_iter().eq(model.extract_if(key..end, |_, _| true)));
                    }
                    1..4 => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                    _ => {
                        map.insert(key.clone(), value);
                        model.insert(key, value);
                    }
                }
                clones.push((map.clone(), model.clone()));
            }
            for (map, model) in clones {
                prop_assert_eq!(map.is_empty(), model.is_empty());
                prop_assert!(map.iter().cloned().eq(model));
            }
        }
    }
}
