//! The policies by their definitions: one list, the time of every read, and a search for every step.

use super::super::lrfu::HALF_LIFE_READS_PER_ITEM;
use super::super::weight;
use super::{Eviction, Item, Policy};

pub(super) struct Naive {
    eviction: Eviction,
    capacity_bytes: u64,
    /// Oldest first.
    resident: Vec<Block>,
    ghosts: Vec<Block>,
    /// In half-lives of LRFU.
    now: f64,
}

struct Block {
    item: Item,
    read_at: Vec<f64>,
    /// The queue of S3-FIFO, and the rounds that it has earned there.
    is_main: bool,
    rounds: u8,
}

fn bytes_of<'a>(blocks: impl Iterator<Item = &'a Block>) -> u64 {
    blocks.map(|block| weight(block.item.bytes)).sum()
}

impl Naive {
    pub(super) fn new(eviction: Eviction, capacity_bytes: u64) -> Self {
        Self { eviction, capacity_bytes, resident: Vec::new(), ghosts: Vec::new(), now: 0.0 }
    }

    fn read(&mut self, at: usize) {
        self.now += 1.0 / (HALF_LIFE_READS_PER_ITEM * self.resident.len() as f64);
        self.resident[at].read_at.push(self.now);
    }

    fn take_lowest(&mut self, can_evict: &dyn Fn(u64) -> bool, value: impl Fn(&[f64]) -> f64) -> Option<Block> {
        let evictable = self.resident.iter().enumerate().filter(|(_, block)| can_evict(block.item.id));
        let (at, _) = evictable.min_by(|(_, one), (_, other)| value(&one.read_at).total_cmp(&value(&other.read_at)))?;
        Some(self.resident.remove(at))
    }

    fn take_from_queue(&mut self, is_main: bool, can_evict: &dyn Fn(u64) -> bool) -> Option<Block> {
        loop {
            let at = self.resident.iter().position(|block| block.is_main == is_main && can_evict(block.item.id))?;
            let block = self.resident.remove(at);
            if block.rounds == 0 {
                return Some(block);
            }
            self.resident.push(Block { is_main: true, rounds: if is_main { block.rounds - 1 } else { 0 }, ..block });
        }
    }

    fn add_ghost(&mut self, block: Block, bytes_max: u64) -> u64 {
        let Item { id, key, .. } = block.item;
        self.ghosts.retain(|ghost| ghost.item.key != key);
        self.ghosts.push(block);
        while bytes_of(self.ghosts.iter()) > bytes_max {
            self.ghosts.remove(0);
        }
        id
    }
}

impl Policy for Naive {
    fn insert(&mut self, item: Item) {
        let ghost = self.ghosts.extract_if(.., |ghost| ghost.item.key == item.key).next();
        let (is_main, read_at) = (ghost.is_some(), ghost.map_or(Vec::new(), |ghost| ghost.read_at));
        self.resident.push(Block { item, read_at, is_main, rounds: 0 });
        self.read(self.resident.len() - 1);
    }

    fn touch(&mut self, id: u64) {
        if let Some(at) = self.resident.iter().position(|block| block.item.id == id) {
            self.resident[at].rounds = 3.min(self.resident[at].rounds + 1);
            self.read(at);
        }
    }

    fn resize(&mut self, id: u64, bytes: u64) {
        self.resident.iter_mut().filter(|block| block.item.id == id).for_each(|block| block.item.bytes = bytes);
    }

    fn remove(&mut self, id: u64) {
        self.resident.retain(|block| block.item.id != id);
    }

    fn evict(&mut self, can_evict: &dyn Fn(u64) -> bool) -> Option<u64> {
        let (now, capacity_bytes) = (self.now, self.capacity_bytes);
        Some(match self.eviction {
            Eviction::Lru => self.take_lowest(can_evict, |read_at| read_at[read_at.len() - 1])?.item.id,
            Eviction::Lrfu => {
                let crf = |read_at: &[f64]| read_at.iter().map(|time| 0.5_f64.powf(now - time)).sum();
                let block = self.take_lowest(can_evict, crf)?;
                self.add_ghost(block, capacity_bytes)
            }
            Eviction::S3Fifo => {
                let small_bytes = bytes_of(self.resident.iter().filter(|block| !block.is_main));
                let queues = [small_bytes < bytes_of(self.resident.iter()) / 10, false, true];
                let block = queues.into_iter().find_map(|is_main| self.take_from_queue(is_main, can_evict))?;
                if block.is_main { block.item.id } else { self.add_ghost(block, capacity_bytes - capacity_bytes / 10) }
            }
        })
    }
}
