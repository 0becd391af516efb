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
    /// Whether it has returned, and `reuse` has not admitted it yet.
    is_on_trial: bool,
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

    fn take_least_reused(&mut self, can_evict: &dyn Fn(u64) -> bool) -> Option<Block> {
        let queue = |kind| self.resident.iter().filter(move |block| (block.is_main, block.is_on_trial) == kind);
        let [once, main, trial] = [(false, false), (true, false), (true, true)].map(queue);
        let first =
            |queue: &mut dyn Iterator<Item = &Block>| queue.map(|block| block.item.id).find(|id| can_evict(*id));
        let at = |id| self.resident.iter().position(|block| block.item.id == id).unwrap();
        let read = |id, back| *self.resident[at(id)].read_at.iter().rev().take(back).next_back().unwrap();
        let total = bytes_of(self.resident.iter());
        let heads = first(&mut once.clone()).into_iter().chain(first(&mut main.clone()));
        let oldest = heads.min_by(|one, other| read(*one, 1).total_cmp(&read(*other, 1)));
        let tried = first(&mut trial.clone());
        let usual = first(&mut once.clone()).filter(|_| bytes_of(once) > total / 10).or(oldest);
        let admitted = tried.filter(|id| oldest.is_some_and(|rival| read(*id, 3) > read(rival, 1)));
        let is_crowded = bytes_of(trial.clone()) > total / if trial.count() > 6 { 50 } else { 4 };
        let must_go =
            |id: &u64| admitted.is_none() && (is_crowded || oldest.is_none_or(|rival| read(*id, 1) < read(rival, 1)));
        let victim = tried.filter(must_go).or(usual)?;
        if let Some(at) = admitted.map(at) {
            let block = self.resident.remove(at);
            self.resident.push(Block { is_on_trial: false, ..block });
        }
        self.resident.extract_if(.., |block| block.item.id == victim).next()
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
        let is_main = ghost.is_some();
        let read_at = ghost.map_or(Vec::new(), |ghost| ghost.read_at);
        self.resident.push(Block { item, read_at, is_main, rounds: 0, is_on_trial: is_main });
        self.read(self.resident.len() - 1);
    }

    fn touch(&mut self, id: u64) {
        if let Some(at) = self.resident.iter().position(|block| block.item.id == id) {
            self.resident[at].rounds = 3.min(self.resident[at].rounds + 1);
            self.read(at);
            if self.eviction == Eviction::REUSE {
                let block = self.resident.remove(at);
                self.resident.push(Block { is_main: true, ..block });
            }
        }
    }

    fn resize(&mut self, id: u64, bytes: u64) {
        self.resident.iter_mut().filter(|block| block.item.id == id).for_each(|block| block.item.bytes = bytes);
    }

    fn remove(&mut self, id: u64) {
        self.resident.retain(|block| block.item.id != id);
    }

    fn evict(&mut self, can_evict: &dyn Fn(u64) -> bool) -> Option<u64> {
        let now = self.now;
        let capacity_bytes = self.capacity_bytes;
        Some(match self.eviction.name() {
            "lru" => self.take_lowest(can_evict, |read_at| read_at[read_at.len() - 1])?.item.id,
            "lrfu" => {
                let crf = |read_at: &[f64]| read_at.iter().map(|time| 0.5_f64.powf(now - time)).sum();
                let block = self.take_lowest(can_evict, crf)?;
                self.add_ghost(block, capacity_bytes)
            }
            "reuse" => {
                let block = self.take_least_reused(can_evict)?;
                self.add_ghost(block, capacity_bytes.saturating_mul(16))
            }
            "s3-fifo" => {
                let small_bytes = bytes_of(self.resident.iter().filter(|block| !block.is_main));
                let queues = [small_bytes < bytes_of(self.resident.iter()) / 10, false, true];
                let block = queues.into_iter().find_map(|is_main| self.take_from_queue(is_main, can_evict))?;
                if block.is_main { block.item.id } else { self.add_ghost(block, capacity_bytes - capacity_bytes / 10) }
            }
            other => panic!("{other} needs a naive twin"),
        })
    }
}
