//! Copy-on-write collections, for the tables that can have millions of entries.

use core::cmp::Ordering;
use core::ops::{Index, IndexMut, Range};
use triomphe::Arc;

const CHUNK_ITEMS: usize = 256;
const CHUNK_BYTES: usize = (12 << 10) - size_of::<usize>();

#[derive(Clone, Default)]
pub(super) struct CowSlab<T> {
    chunks: Vec<Arc<[T]>>,
    end: u32,
    free: Vec<u32>,
}

impl<T> CowSlab<T> {
    const CHUNK_SLOTS: u32 = (CHUNK_BYTES / size_of::<T>()) as u32;
}

impl<T: Clone + Default> CowSlab<T> {
    pub(super) fn len(&self) -> usize {
        self.end as usize - self.free.len()
    }

    pub(super) fn allocate(&mut self) -> u32 {
        self.free.pop().unwrap_or_else(|| {
            if self.end.is_multiple_of(Self::CHUNK_SLOTS) {
                self.chunks.push((0..Self::CHUNK_SLOTS).map(|_| T::default()).collect());
            }
            self.end += 1;
            self.end - 1
        })
    }

    pub(super) fn insert(&mut self, item: T) -> u32 {
        let slot = self.allocate();
        self[slot] = item;
        slot
    }

    pub(super) fn remove(&mut self, slot: u32) -> T {
        self.free.push(slot);
        std::mem::take(&mut self[slot])
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, &T)> {
        (0..self.end).zip(self.chunks.iter().flat_map(|chunk| chunk.iter()))
    }
}

impl<T> Index<u32> for CowSlab<T> {
    type Output = T;

    fn index(&self, slot: u32) -> &T {
        debug_assert!(slot < self.end);
        &self.chunks[(slot / Self::CHUNK_SLOTS) as usize][(slot % Self::CHUNK_SLOTS) as usize]
    }
}

impl<T: Clone> IndexMut<u32> for CowSlab<T> {
    fn index_mut(&mut self, slot: u32) -> &mut T {
        debug_assert!(slot < self.end);
        let chunk = &mut self.chunks[(slot / Self::CHUNK_SLOTS) as usize];
        if !chunk.is_unique() {
            unshare(chunk);
        }
        &mut Arc::get_mut(chunk).expect("no clone has the chunk")[(slot % Self::CHUNK_SLOTS) as usize]
    }
}

fn unshare<T: Clone>(chunk: &mut Arc<[T]>) {
    *chunk = chunk.iter().cloned().collect();
}

#[derive(Clone)]
pub(super) struct CowMap<V> {
    chunks: Vec<Arc<Vec<(String, V)>>>,
}

impl<V> Default for CowMap<V> {
    fn default() -> Self {
        Self { chunks: Vec::new() }
    }
}

impl<V: Clone> CowMap<V> {
    pub(super) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &(String, V)> {
        self.chunks.iter().flat_map(|chunk| chunk.iter())
    }

    pub(super) fn get(&self, key: &str) -> Option<&V> {
        let chunk = self.chunks.get(self.chunk_of(key))?;
        Some(&chunk[search(chunk, key).ok()?].1)
    }

    pub(super) fn insert(&mut self, key: String, value: V) {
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

    pub(super) fn remove(&mut self, key: &str) -> Option<V> {
        let number = self.chunk_of(key);
        let at = search(self.chunks.get(number)?, key).ok()?;
        self.drain(number, at..at + 1).pop().map(|(_, value)| value)
    }

    pub(super) fn remove_range(&mut self, keys: Range<&str>) -> Vec<(String, V)> {
        let mut parts = Vec::new();
        // Backwards, because a chunk that becomes empty is removed.
        for number in (self.chunk_of(keys.start)..self.chunks.len().min(self.chunk_of(keys.end) + 1)).rev() {
            let position = |key| search(&self.chunks[number], key).unwrap_or_else(|at| at);
            parts.push(self.drain(number, position(keys.start)..position(keys.end)));
        }
        parts.into_iter().rev().flatten().collect()
    }

    pub(super) fn remove_tree(&mut self, top: &str) -> Vec<(String, V)> {
        if top.is_empty() {
            return std::mem::take(self).chunks.into_iter().flat_map(Arc::unwrap_or_clone).collect();
        }
        // `0` is the character after `/`.
        let mut removed = self.remove_range(&format!("{top}/")..&format!("{top}0"));
        removed.extend(self.remove(top).map(|value| (top.to_owned(), value)));
        removed
    }

    pub(super) fn iter_after(&self, key: &str) -> impl Iterator<Item = &(String, V)> + use<'_, V> {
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

    fn chunk_of(&self, key: &str) -> usize {
        self.chunks.partition_point(|chunk| compare(&chunk[0].0, key).is_le()).saturating_sub(1)
    }
}

fn search<V>(chunk: &[(String, V)], key: &str) -> Result<usize, usize> {
    chunk.binary_search_by(|(other, _)| compare(other, key))
}

fn compare(one: &str, other: &str) -> Ordering {
    if one.is_empty() || other.is_empty() { one.len().cmp(&other.len()) } else { one.cmp(other) }
}
