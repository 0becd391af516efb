//! Finds the slot of a file by its key, in about ten bytes a file and one cache miss.

use super::file_table::FileSlot;
use citius_wire::FileKey;
use core::hash::BuildHasher;
use hashbrown::DefaultHashBuilder;

const SHARDS: usize = 256;
const HASH_MASK: u32 = u32::MAX;
const FULL_PERCENT: usize = 85;
const GROWN_PERCENT: usize = 68;
const OVERFLOW_EXPECTED: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq)]
struct Entry {
    hash: u32,
    slot: FileSlot,
}

pub(super) struct KeyIndex {
    shards: Vec<Shard>,
    hasher: DefaultHashBuilder,
}

impl Default for KeyIndex {
    fn default() -> Self {
        Self { shards: vec![Shard::default(); SHARDS], hasher: DefaultHashBuilder::default() }
    }
}

impl KeyIndex {
    pub(super) fn of(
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

    pub(super) fn find(&self, key: FileKey, key_of: impl Fn(FileSlot) -> FileKey) -> Option<FileSlot> {
        let (shard, hash) = self.locate(key);
        self.shards[shard].matches(hash).map(|(_, slot)| slot).find(|slot| key_of(*slot) == key)
    }

    pub(super) fn prefetch(&self, keys: impl Iterator<Item = FileKey>) {
        for (shard, hash) in keys.map(|key| self.locate(key)) {
            let shard = &self.shards[shard];
            std::hint::black_box(shard.entry(shard.home(hash)));
        }
    }

    pub(super) fn insert(&mut self, key: FileKey, slot: FileSlot) {
        let (shard, hash) = self.locate(key);
        self.shards[shard].insert(Entry { hash, slot });
    }

    pub(super) fn replace(&mut self, key: FileKey, old: FileSlot, new: FileSlot) {
        let (shard, hash) = self.locate(key);
        let at = self.shards[shard].position(Entry { hash, slot: old });
        self.shards[shard].entries[at] = Some(Entry { hash, slot: new });
    }

    pub(super) fn remove(&mut self, key: FileKey, slot: FileSlot) {
        let (shard, hash) = self.locate(key);
        self.shards[shard].remove(Entry { hash, slot });
    }

    fn locate(&self, key: FileKey) -> (usize, u32) {
        // Twice, because linear probing suffers from the patterns that one round leaves of consecutive keys.
        let hash = self.hasher.hash_one(self.hasher.hash_one(u128::from_le_bytes(key.0)));
        (hash as usize % SHARDS, (hash >> 32) as u32 & HASH_MASK)
    }
}

#[derive(Clone, Default)]
struct Shard {
    entries: Vec<Option<Entry>>,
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

    fn start(&self, hash: u32) -> usize {
        let home = self.home(hash);
        home + self.entries[home..].iter().take_while(|entry| entry.is_some_and(|entry| entry.hash < hash)).count()
    }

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
