//! A hash index that stores only slots. Their keys are in the table that it indexes, so an entry takes five bytes.
//!
//! It consists of shards that grow one by one: rehashing ten million entries at once would stop the log for a second.
//! The order of the entries depends on a random seed, and cannot be observed.

use core::hash::{BuildHasher, Hash};
use hashbrown::{DefaultHashBuilder, HashTable};

const SHARDS: usize = 64;

/// Slots by their keys. `key_of` returns the key of a slot that is in the index.
pub(super) struct SlotIndex<S> {
    shards: Box<[HashTable<S>; SHARDS]>,
    hasher: DefaultHashBuilder,
}

impl<S: Copy + Eq> Default for SlotIndex<S> {
    fn default() -> Self {
        Self::with_capacity(0)
    }
}

impl<S: Copy + Eq> SlotIndex<S> {
    pub(super) fn with_capacity(slots: usize) -> Self {
        let shards = Box::new(std::array::from_fn(|_| HashTable::with_capacity(slots / SHARDS)));
        Self { shards, hasher: DefaultHashBuilder::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.shards.iter().map(HashTable::len).sum()
    }

    #[inline]
    pub(super) fn find<K: Hash + Eq>(&self, key: &K, key_of: impl Fn(S) -> K) -> Option<S> {
        let hash = self.hasher.hash_one(key);
        self.shards[shard_of(hash)].find(hash, |slot| key_of(*slot) == *key).copied()
    }

    /// Adds a slot, whose key must be new.
    #[inline]
    pub(super) fn insert<K: Hash>(&mut self, key: &K, slot: S, key_of: impl Fn(S) -> K) {
        let hash = self.hasher.hash_one(key);
        self.shards[shard_of(hash)].insert_unique(hash, slot, |slot| self.hasher.hash_one(key_of(*slot)));
    }

    /// Records that the item with this key has moved to another slot.
    pub(super) fn replace(&mut self, key: &impl Hash, old: S, new: S) {
        let hash = self.hasher.hash_one(key);
        *self.shards[shard_of(hash)].find_mut(hash, |slot| *slot == old).expect("the slot is indexed") = new;
    }

    pub(super) fn remove(&mut self, key: &impl Hash, slot: S) {
        let hash = self.hasher.hash_one(key);
        let entry = self.shards[shard_of(hash)].find_entry(hash, |other| *other == slot);
        entry.unwrap_or_else(|_| panic!("the slot is indexed")).remove();
    }
}

/// Uses bits that the tables do not use: those take the lowest bits and the seven highest.
fn shard_of(hash: u64) -> usize {
    (hash >> 48) as usize % SHARDS
}
