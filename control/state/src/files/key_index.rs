//! Finds the slot of a file by its key, in about ten bytes a file and one cache miss.
//!
//! ```text
//!  hash:   | 03 | 11 | 1a | 26 |    | 5c |    | 71 |      sorted; each entry is at or behind its home,
//!  home:     0    1    1    2         5         7         with no gap in between
//! ```
//! This is an ordered hash table with linear probing (Amble and Knuth, 1974). An entry holds a part of the hash in
//! place of the key, so the table grows in one sequential pass. A general hash table must either store the keys, or
//! fetch each of them from a random place when it grows, which took longer than all the rest of a restart.
//!
//! It consists of shards that grow one by one, so that the log never waits long. The order of the entries depends on a
//! random seed, and cannot be observed.

use crate::files::table::FileSlot;
use citius_wire::FileKey;
use core::hash::BuildHasher;
use hashbrown::DefaultHashBuilder;

/// Few in tests, and few hashes, so that small states have collisions.
const SHARDS: usize = if cfg!(test) { 2 } else { 256 };
const HASH_MASK: u32 = if cfg!(test) { 0xfff0_0000 } else { u32::MAX };
/// A shard grows when this share of it is used, and the second is used afterwards.
const FULL_PERCENT: usize = 85;
const GROWN_PERCENT: usize = 68;
/// Room for entries that are pushed beyond the last home.
const OVERFLOW_EXPECTED: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq)]
struct Entry {
    hash: u32,
    slot: FileSlot,
}

/// Slots by the keys of their files. `key_of` returns the key in a slot.
pub(crate) struct KeyIndex {
    shards: Vec<Shard>,
    hasher: DefaultHashBuilder,
}

impl Default for KeyIndex {
    fn default() -> Self {
        Self { shards: vec![Shard::default(); SHARDS], hasher: DefaultHashBuilder::default() }
    }
}

impl KeyIndex {
    /// Indexes many files, shard by shard, so that the work fits into the processor's cache. `None` if a key repeats.
    pub(crate) fn of(
        files: impl Iterator<Item = (FileSlot, FileKey)>,
        key_of: impl Fn(FileSlot) -> FileKey,
    ) -> Option<Self> {
        let mut index = Self::default();
        let mut parts = vec![Vec::new(); SHARDS];
        files.for_each(|(slot, key)| {
            let (shard, hash) = index.locate(key);
            parts[shard].push(Entry { hash, slot });
        });
        for (shard, part) in index.shards.iter_mut().zip(parts) {
            shard.grow_for(part.len());
            for entry in part {
                if shard.matches(entry.hash).any(|(_, other)| key_of(other) == key_of(entry.slot)) {
                    return None;
                }
                shard.insert(entry);
            }
        }
        Some(index)
    }

    pub(crate) fn len(&self) -> usize {
        self.shards.iter().map(|shard| shard.len).sum()
    }

    pub(crate) fn find(&self, key: FileKey, key_of: impl Fn(FileSlot) -> FileKey) -> Option<FileSlot> {
        let (shard, hash) = self.locate(key);
        self.shards[shard].matches(hash).map(|(_, slot)| slot).find(|slot| key_of(*slot) == key)
    }

    /// Adds a key, which must be new.
    pub(crate) fn insert(&mut self, key: FileKey, slot: FileSlot) {
        let (shard, hash) = self.locate(key);
        self.shards[shard].insert(Entry { hash, slot });
    }

    /// Records that a file has moved to another slot.
    pub(crate) fn replace(&mut self, key: FileKey, old: FileSlot, new: FileSlot) {
        let (shard, hash) = self.locate(key);
        let at = self.shards[shard].position(Entry { hash, slot: old });
        self.shards[shard].entries[at] = Some(Entry { hash, slot: new });
    }

    pub(crate) fn remove(&mut self, key: FileKey, slot: FileSlot) {
        let (shard, hash) = self.locate(key);
        self.shards[shard].remove(Entry { hash, slot });
    }

    /// The shard of a key, and its hash there.
    fn locate(&self, key: FileKey) -> (usize, u32) {
        // Twice, because linear probing suffers from the patterns that one round leaves of consecutive keys.
        let hash = self.hasher.hash_one(self.hasher.hash_one(u128::from_le_bytes(key.0)));
        (hash as usize % SHARDS, (hash >> 32) as u32 & HASH_MASK)
    }
}

#[derive(Clone, Default)]
struct Shard {
    entries: Vec<Option<Entry>>,
    /// The number of positions that hashes are spread over.
    homes: usize,
    len: usize,
}

impl Shard {
    fn home(&self, hash: u32) -> usize {
        ((u64::from(hash) * self.homes as u64) >> 32) as usize
    }

    fn entry(&self, at: usize) -> Option<Entry> {
        *self.entries.get(at)?
    }

    fn put(&mut self, at: usize, entry: Entry) -> Option<Entry> {
        if at == self.entries.len() {
            self.entries.push(None);
        }
        self.entries[at].replace(entry)
    }

    /// Where the entries with this hash begin, or would.
    fn start(&self, hash: u32) -> usize {
        let home = self.home(hash);
        home + self.entries[home..].iter().take_while(|entry| entry.is_some_and(|entry| entry.hash < hash)).count()
    }

    /// Positions and slots of the entries with this hash.
    fn matches(&self, hash: u32) -> impl Iterator<Item = (usize, FileSlot)> {
        (self.start(hash)..).map_while(move |at| Some((at, self.entry(at).filter(|entry| entry.hash == hash)?.slot)))
    }

    fn position(&self, entry: Entry) -> usize {
        self.matches(entry.hash).find(|(_, slot)| *slot == entry.slot).expect("every file is indexed").0
    }

    fn insert(&mut self, mut entry: Entry) {
        self.len += 1;
        if self.len * 100 > self.homes * FULL_PERCENT {
            self.grow_for(self.len);
        }
        let mut at = self.start(entry.hash);
        while let Some(displaced) = self.put(at, entry) {
            (at, entry) = (at + 1, displaced);
        }
    }

    fn remove(&mut self, entry: Entry) {
        self.len -= 1;
        let mut at = self.position(entry);
        while let Some(next) = self.entry(at + 1).filter(|next| self.home(next.hash) <= at) {
            self.entries[at] = Some(next);
            at += 1;
        }
        self.entries[at] = None;
    }

    fn grow_for(&mut self, len: usize) {
        self.homes = (len * 100).div_ceil(GROWN_PERCENT);
        let old = std::mem::replace(&mut self.entries, Vec::with_capacity(self.homes + OVERFLOW_EXPECTED));
        self.entries.resize(self.homes, None);
        let mut free = 0;
        for entry in old.into_iter().flatten() {
            let at = self.home(entry.hash).max(free);
            self.put(at, entry);
            free = at + 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn key_of(slot: FileSlot) -> FileKey {
        FileKey(u128::from(slot.index() % 1000).to_be_bytes())
    }

    fn file(number: u32) -> (FileSlot, FileKey) {
        (FileSlot::of_complete(number), key_of(FileSlot::of_complete(number)))
    }

    #[test]
    fn a_repeated_key_is_noticed() {
        assert!(KeyIndex::of((0..=1000).map(file), key_of).is_none());
    }

    proptest! {
        #[test]
        fn behaves_like_a_set(loaded in 0_u32..300, toggled in prop::collection::vec(0_u32..1000, 0..1500)) {
            let mut index = KeyIndex::of((0..loaded).map(file), key_of).unwrap();
            let mut model: BTreeSet<u32> = (0..loaded).collect();
            for number in toggled {
                let (slot, key) = file(number);
                if model.remove(&number) {
                    index.remove(key, slot);
                } else {
                    model.insert(number);
                    index.insert(key, slot);
                }
            }
            prop_assert_eq!(index.len(), model.len());
            for (slot, key) in (0..1000).map(file) {
                prop_assert_eq!(index.find(key, key_of), model.contains(&slot.index()).then_some(slot));
            }
        }
    }
}
