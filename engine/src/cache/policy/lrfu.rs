//! LRFU: evicts the block with the lowest combined recency and frequency (CRF).
//!
//! Every read of a block adds 1 to its CRF, and all CRFs halve in one half-life. A short half-life gives LRU, a long
//! one LFU. A block that returns soon after its eviction continues with its old CRF.
//!
//! All CRFs decay alike, so the order of blocks changes only when one is read. A block therefore stores the time at
//! which its CRF will have decayed to 1, its *score*: `CRF = 2^(score - now)`, with times in half-lives.
//!
//! The paper fixes the half-life, and finds that the best one grows with the cache. Here it is proportional to the
//! number of resident blocks, so that it needs no setting.
//!
//! Source: Lee, Choi, Kim, Noh, Min, Cho and Kim, "LRFU: A spectrum of policies that subsumes the least recently used
//! and least frequently used policies", IEEE Transactions on Computers 50(12), 2001.

use super::ghosts::Ghosts;
use super::{Item, Policy};
use hashbrown::HashMap;
use std::collections::BTreeSet;

/// The half-life, in reads for each resident block. Caffeine's TinyLFU halves its counts at the same rate.
pub(super) const HALF_LIFE_READS_PER_ITEM: f64 = 10.0;

pub(super) struct Lrfu {
    entries: HashMap<u64, Entry>,
    by_rank: BTreeSet<(u64, u64)>,
    /// The scores of evicted blocks.
    ghosts: Ghosts<f64>,
    /// Half-lives since the start. Every read advances it.
    now: f64,
}

struct Entry {
    item: Item,
    score: f64,
}

impl Entry {
    /// Score and id. Scores are positive, so their bits have the order of their values.
    fn rank(&self) -> (u64, u64) {
        (self.score.to_bits(), self.item.id)
    }
}

impl Lrfu {
    pub(super) fn new(capacity_bytes: u64) -> Self {
        Self { entries: HashMap::new(), by_rank: BTreeSet::new(), ghosts: Ghosts::new(capacity_bytes), now: 0.0 }
    }

    /// Adds an item that is read now, with the score of its earlier reads.
    fn add(&mut self, item: Item, score: Option<f64>) {
        self.now += 1.0 / (HALF_LIFE_READS_PER_ITEM * (self.entries.len() + 1) as f64);
        let crf = 1.0 + score.map_or(0.0, |score| (score - self.now).exp2());
        let entry = Entry { item, score: self.now + crf.log2() };
        self.by_rank.insert(entry.rank());
        assert!(self.entries.insert(item.id, entry).is_none(), "item {} is inserted twice", item.id);
    }

    fn take(&mut self, id: u64) -> Option<Entry> {
        let entry = self.entries.remove(&id)?;
        self.by_rank.remove(&entry.rank());
        Some(entry)
    }
}

impl Policy for Lrfu {
    fn insert(&mut self, item: Item) {
        let score = self.ghosts.take(item.key);
        self.add(item, score);
    }

    fn touch(&mut self, id: u64) {
        if let Some(Entry { item, score }) = self.take(id) {
            self.add(item, Some(score));
        }
    }

    fn resize(&mut self, id: u64, bytes: u64) {
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.item.bytes = bytes;
        }
    }

    fn remove(&mut self, id: u64) {
        self.take(id);
    }

    fn evict(&mut self, can_evict: &dyn Fn(u64) -> bool) -> Option<u64> {
        let id = self.by_rank.iter().map(|&(_, id)| id).find(|&id| can_evict(id))?;
        let Entry { item, score } = self.take(id)?;
        self.ghosts.add(item.key, score, item.bytes);
        Some(id)
    }
}
