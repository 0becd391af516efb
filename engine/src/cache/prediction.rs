//! Predicts the misses that a smaller or larger cache would have had. For each size, a *miniature simulation* runs the
//! worker's own eviction policy on a sample of the reads.
//!
//! The sample is spatial: a hash of the block decides, so a block is sampled with all of its reads or with none. The
//! chance grows with the block's size, and a sampled block stands for [`Sampler::unit_bytes`] of blocks like it. So a
//! simulation has a few thousand blocks at most, whether the cache holds small files or large ones.
//!
//! The real cache knows how many bytes it has missed, both in all and in the sample. Their ratio corrects the
//! simulations for a sample that happens to be too large or too small.
//!
//! The tiers count as one, with the policy of the memory. Pins and quotas are not simulated.
//!
//! Source: Waldspurger, Saemundsson, Ahmad and Park, "Cache modeling and optimization using miniature simulations",
//! USENIX ATC 2017.

use super::policy::{Eviction, Item, Policy};
use crate::index::{GrainSet, grains_of};
use citius_wire::units::{GRAIN_BYTES, GRAINS_PER_PAGE, PAGE_BYTES, SECTOR_BYTES, is_packed};
use citius_wire::{PREDICTED_SIZES, Prediction};
use hashbrown::HashMap;
use std::ops::Range;
use std::time::Duration;

/// The sampled blocks that fill a cache of the present size.
const UNITS_PER_CACHE: u64 = 512;
/// Limit for the blocks of one simulation. Only blocks of which little is read are small enough to reach it.
const BLOCKS_MAX: usize = 16_384;
/// Reads lose half of their weight in this time, so that the prediction follows the workload.
const HALF_LIFE: Duration = Duration::from_secs(3600);

/// Chooses the blocks of the sample.
#[derive(Clone, Copy)]
pub(crate) struct Sampler {
    /// Blocks of this size or more are all sampled.
    unit_bytes: u64,
}

/// A use of a sampled block.
#[derive(Clone, Debug)]
pub(crate) struct Access {
    /// The hash of the block.
    pub(crate) key: u64,
    pub(crate) block_length: u32,
    pub(crate) range: Range<u32>,
    pub(crate) kind: AccessKind,
    /// The bytes that the real cache has counted as missed.
    pub(crate) missed_bytes: u32,
}

/// The effect of an [`Access`] on a cache that lacks its bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AccessKind {
    /// They are missed, and cached.
    Read,
    /// They are missed, and not cached.
    ReadWithoutCaching,
    /// They are cached without a miss: they were loaded or written.
    Fill,
}

/// The reads of a worker since its last report, sampled or not.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    pub(crate) read_bytes: u64,
    pub(crate) missed_bytes: u64,
    pub(crate) sample: Vec<Access>,
}

/// The simulations of one worker.
pub(crate) struct Predictor {
    sampler: Sampler,
    simulations: [Simulation; PREDICTED_SIZES.len()],
    read_bytes: f64,
    missed_bytes: f64,
    /// The estimate of `missed_bytes` from the sample.
    sampled_missed_bytes: f64,
}

/// A cache of one size. Its byte counts are those that the sampled blocks stand for.
struct Simulation {
    capacity_bytes: u64,
    used_bytes: u64,
    missed_bytes: f64,
    policy: Box<dyn Policy>,
    blocks: HashMap<u64, Block>,
}

struct Block {
    length: u32,
    grains: GrainSet,
    bytes: u64,
    /// As in the real cache, reads that go on through a block are one use, and fetched bytes are missed when they are read.
    read_end: u32,
    unused_bytes: u32,
}

impl Sampler {
    pub(crate) fn new(capacity_bytes: u64) -> Self {
        Self { unit_bytes: (capacity_bytes / UNITS_PER_CACHE).max(1) }
    }

    #[inline]
    pub(crate) fn takes(self, key: u64, block_length: u32) -> bool {
        // The high bits of a hash of consecutive blocks are too regular.
        let draw = u128::from((key ^ key >> 32).wrapping_mul(0x9E37_79B9_7F4A_7C15));
        (draw * u128::from(self.unit_bytes)) >> 64 < u128::from(whole_sectors(block_length))
    }

    /// The number of blocks that a sampled one stands for.
    fn scale(self, block_length: u32) -> f64 {
        (self.unit_bytes as f64 / whole_sectors(block_length) as f64).max(1.0)
    }
}

fn whole_sectors(length: u32) -> u64 {
    u64::from(length.max(1)).next_multiple_of(SECTOR_BYTES as u64)
}

impl Reads {
    /// Moves everything to another collection, whose sample may have `accesses_max` entries. Keeps the buffer.
    pub(crate) fn move_to(&mut self, other: &mut Self, accesses_max: usize) {
        other.read_bytes += std::mem::take(&mut self.read_bytes);
        other.missed_bytes += std::mem::take(&mut self.missed_bytes);
        other.sample.extend(self.sample.drain(..).take(accesses_max - other.sample.len()));
    }
}

impl Predictor {
    pub(crate) fn new(eviction: Eviction, capacity_bytes: u64) -> Self {
        let simulations = PREDICTED_SIZES.map(|size| Simulation::new(eviction, (capacity_bytes as f64 * size) as u64));
        let sampler = Sampler::new(capacity_bytes);
        Self { sampler, simulations, read_bytes: 0.0, missed_bytes: 0.0, sampled_missed_bytes: 0.0 }
    }

    /// Follows a change of the real cache's size, such as the loss of a device.
    pub(crate) fn resize(&mut self, capacity_bytes: u64) {
        for (simulation, size) in self.simulations.iter_mut().zip(PREDICTED_SIZES) {
            simulation.capacity_bytes = (capacity_bytes as f64 * size) as u64;
        }
    }

    /// Adds the reads of the time that has `elapsed` since the last call.
    pub(crate) fn advance(&mut self, reads: &Reads, elapsed: Duration) -> Prediction {
        let decay = 0.5_f64.powf(elapsed.div_duration_f64(HALF_LIFE));
        self.read_bytes = self.read_bytes * decay + reads.read_bytes as f64;
        self.missed_bytes = self.missed_bytes * decay + reads.missed_bytes as f64;
        self.sampled_missed_bytes *= decay;
        for access in &reads.sample {
            self.sampled_missed_bytes += f64::from(access.missed_bytes) * self.sampler.scale(access.block_length);
        }
        for simulation in &mut self.simulations {
            simulation.missed_bytes *= decay;
            reads.sample.iter().for_each(|access| simulation.apply(access, self.sampler));
        }
        // With one unit added to each count, an empty sample predicts the real misses for every size.
        let unit = self.sampler.unit_bytes as f64;
        let correction = (self.missed_bytes + unit) / (self.sampled_missed_bytes + unit);
        let corrected = |simulation: &Simulation| ((simulation.missed_bytes + unit) * correction - unit).round() as u64;
        Prediction {
            read_bytes: self.read_bytes.round() as u64,
            missed_bytes: self.simulations.each_ref().map(corrected),
        }
    }
}

impl Simulation {
    fn new(eviction: Eviction, capacity_bytes: u64) -> Self {
        let policy = eviction.build(capacity_bytes);
        Self { capacity_bytes, used_bytes: 0, missed_bytes: 0.0, policy, blocks: HashMap::new() }
    }

    fn apply(&mut self, access: &Access, sampler: Sampler) {
        let Access { key, block_length, ref range, kind, .. } = *access;
        let scale = sampler.scale(block_length);
        let (grains, length) = (grains_of(range), range.end - range.start);
        if self.blocks.get(&key).is_some_and(|block| block.length != block_length) {
            self.policy.remove(key);
            self.forget(key);
        }
        if kind == AccessKind::ReadWithoutCaching {
            let is_hit = self.blocks.get(&key).is_some_and(|block| block.grains.contains_all(grains));
            self.missed_bytes += if is_hit { 0.0 } else { f64::from(length) * scale };
            return;
        }
        let block = self.blocks.entry(key).or_insert_with(|| {
            self.policy.insert(Item { id: key, key, bytes: sampler.unit_bytes });
            let grains = GrainSet::new(block_length.div_ceil(GRAIN_BYTES as u32));
            Block { length: block_length, grains, bytes: 0, read_end: 0, unused_bytes: 0 }
        });
        let cached_grains = block.grains.len();
        block.grains.insert(grains);
        let fetched_bytes = ((block.grains.len() - cached_grains) * GRAIN_BYTES as u32).min(block_length);
        if kind == AccessKind::Read {
            let missed_bytes = (block.unused_bytes + fetched_bytes).min(length);
            block.unused_bytes = block.unused_bytes + fetched_bytes - missed_bytes;
            self.missed_bytes += f64::from(missed_bytes) * scale;
            // Reads that wait for a fetch end in any order, and are no reuse.
            if range.end <= std::mem::replace(&mut block.read_end, range.end) && fetched_bytes == 0 {
                self.policy.touch(key);
            }
        }
        if fetched_bytes > 0 {
            let bytes = (block.allocated_bytes() as f64 * scale) as u64;
            self.used_bytes += bytes - std::mem::replace(&mut block.bytes, bytes);
            // A policy limits its history in bytes, so no block may look smaller than a unit.
            self.policy.resize(key, bytes.max(sampler.unit_bytes));
            self.make_room(key);
        }
    }

    fn make_room(&mut self, fetched: u64) {
        while (self.used_bytes > self.capacity_bytes || self.blocks.len() > BLOCKS_MAX)
            && let Some(victim) = self.policy.evict(&|id| id != fetched)
        {
            self.forget(victim);
        }
    }

    fn forget(&mut self, key: u64) {
        self.used_bytes -= self.blocks.remove(&key).map_or(0, |block| block.bytes);
    }
}

impl Block {
    fn allocated_bytes(&self) -> u64 {
        if is_packed(self.length as usize) {
            return whole_sectors(self.length);
        }
        let grains_of_page = |page: u32| page * GRAINS_PER_PAGE as u32..(page + 1) * GRAINS_PER_PAGE as u32;
        let pages =
            (0..self.length.div_ceil(PAGE_BYTES as u32)).filter(|page| self.grains.contains_any(grains_of_page(*page)));
        (pages.count() * PAGE_BYTES) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::key_hash;
    use citius_wire::{BlockId, FileKey};

    const CAPACITY_BYTES: u64 = 1 << 30;
    /// They take 2.6 times the capacity, and a tenth of them is sampled.
    const FILES: u64 = 12_000;

    fn random(seed: u64) -> u64 {
        key_hash::of_block(BlockId { file: FileKey(u128::from(seed).to_le_bytes()), index: 0 })
    }

    fn read_of(file: u64) -> Access {
        let block_length = [16 << 10, 64 << 10, 256 << 10, 576 << 10][file as usize % 4];
        Access { key: random(file), block_length, range: 0..block_length, kind: AccessKind::Read, missed_bytes: 0 }
    }

    /// Runs a policy on all reads, and returns for each whether it was a miss.
    fn misses(eviction: Eviction, capacity_bytes: u64, files: &[u64]) -> Vec<bool> {
        let (mut policy, mut cached, mut used_bytes) = (eviction.build(capacity_bytes), HashMap::new(), 0);
        let is_miss = |&id: &u64| {
            let bytes = u64::from(read_of(id).block_length);
            if cached.insert(id, bytes).is_some() {
                policy.touch(id);
                return false;
            }
            policy.insert(Item { id, key: id, bytes });
            used_bytes += bytes;
            while used_bytes > capacity_bytes {
                used_bytes -= cached.remove(&policy.evict(&|other| other != id).unwrap()).unwrap();
            }
            true
        };
        files.iter().map(is_miss).collect()
    }

    fn reads(capacity_bytes: u64, files: &[u64]) -> Reads {
        let mut reads = Reads::default();
        for (file, is_miss) in files.iter().zip(misses(Eviction::LRU, capacity_bytes, files)) {
            let access = read_of(*file);
            let missed_bytes = if is_miss { access.block_length } else { 0 };
            reads.read_bytes += u64::from(access.block_length);
            reads.missed_bytes += u64::from(missed_bytes);
            if Sampler::new(capacity_bytes).takes(access.key, access.block_length) {
                reads.sample.push(Access { missed_bytes, ..access });
            }
        }
        reads
    }

    fn predict(capacity_bytes: u64, reads: &Reads) -> [f64; PREDICTED_SIZES.len()] {
        Predictor::new(Eviction::LRU, capacity_bytes).advance(reads, Duration::ZERO).hit_ratios().unwrap()
    }

    #[test]
    fn a_sample_predicts_the_policy_on_all_reads_within_five_points() {
        let mut epochs = Vec::from_iter(0..3 * FILES);
        epochs.sort_by_key(|read| (read / FILES, random(random(*read))));
        let zipf = |read: u64| (FILES as f64).powf(random(random(read)) as f64 / u64::MAX as f64) as u64;
        let loads = [
            ("epochs", Vec::from_iter(epochs.iter().map(|read| read % FILES))),
            ("zipf", Vec::from_iter((0..3 * FILES).map(zipf))),
            ("scans", Vec::from_iter((0..3 * FILES).map(|read| read % FILES))),
        ];
        for (name, files) in loads {
            let sampled = reads(CAPACITY_BYTES, &files);
            assert!(sampled.sample.len() < files.len() / 4);
            for (size, predicted) in PREDICTED_SIZES.into_iter().zip(predict(CAPACITY_BYTES, &sampled)) {
                let all = reads((CAPACITY_BYTES as f64 * size) as u64, &files);
                let real = 1.0 - all.missed_bytes as f64 / all.read_bytes as f64;
                assert!((predicted - real).abs() < 0.05, "{name} at {size}x: {predicted} for {real}");
            }
        }
    }

    #[test]
    fn the_sizes_follow_that_of_the_real_cache() {
        let sampled = reads(CAPACITY_BYTES, &Vec::from_iter((0..2 * FILES).map(|read| read % FILES)));
        let mut predictor = Predictor::new(Eviction::LRU, CAPACITY_BYTES);
        predictor.resize(CAPACITY_BYTES / 2);
        let halved = predictor.advance(&sampled, Duration::ZERO).hit_ratios().unwrap();
        assert_eq!(halved[1..], predict(CAPACITY_BYTES, &sampled)[..5]);
    }

    #[test]
    fn an_empty_sample_predicts_the_real_hit_ratio() {
        let reads = Reads { read_bytes: 4000, missed_bytes: 1000, sample: Vec::new() };
        assert_eq!(predict(CAPACITY_BYTES, &reads), [0.75; 6]);
    }

    #[test]
    fn loaded_bytes_are_hits_and_bypassed_ones_are_not_cached() {
        let access = |file, kind| Access { kind, ..read_of(file) };
        let mut simulation = Simulation::new(Eviction::LRU, CAPACITY_BYTES);
        let mut missed_after = |access| {
            simulation.apply(&access, Sampler::new(1));
            simulation.missed_bytes as u64 >> 14
        };
        let (read, bypass) = (AccessKind::Read, AccessKind::ReadWithoutCaching);
        let steps = [(0, AccessKind::Fill), (0, read), (0, bypass), (4, bypass), (4, read), (4, read)];
        assert_eq!(steps.map(|(file, kind)| missed_after(access(file, kind))), [0, 0, 0, 1, 2, 2]);
    }

    #[test]
    fn a_block_takes_only_the_pages_that_were_read_and_blocks_are_limited() {
        let mut simulation = Simulation::new(Eviction::LRU, u64::MAX);
        for file in 0..BLOCKS_MAX as u64 + 5 {
            simulation.apply(&Access { block_length: 64 << 20, range: 0..4096, ..read_of(file) }, Sampler::new(1));
        }
        assert_eq!((simulation.blocks.len(), simulation.used_bytes), (BLOCKS_MAX, (BLOCKS_MAX * PAGE_BYTES) as u64));
    }

    #[test]
    fn the_pieces_of_a_first_read_are_no_reuse_in_any_order() {
        let mut simulation = Simulation::new(Eviction::S3_FIFO, CAPACITY_BYTES);
        let piece = |at: u32| Access { range: at << 15..(at + 1) << 15, ..read_of(1) };
        [piece(1), piece(0), read_of(0)].iter().for_each(|access| simulation.apply(access, Sampler::new(1)));
        assert_eq!(simulation.policy.evict(&|_| true), Some(read_of(1).key));
    }

    #[test]
    fn old_reads_lose_their_weight() {
        let mut predictor = Predictor::new(Eviction::LRU, CAPACITY_BYTES);
        predictor.advance(&Reads { read_bytes: 1000, missed_bytes: 1000, sample: Vec::new() }, Duration::ZERO);
        let prediction = predictor.advance(&Reads { read_bytes: 500, ..Reads::default() }, HALF_LIFE);
        assert_eq!(prediction.hit_ratios(), Some([0.5; 6]));
    }
}
