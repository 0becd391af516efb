//! Counts the hits of a trace in a cache that starts empty and admits every block. All blocks have one size.

use citius_engine::cache::policy::{Eviction, Item};
use citius_wire::units::BLOCK_BYTES_DEFAULT;
use std::collections::{BTreeSet, HashMap};

/// The hits with one of the worker's policies.
pub(super) fn hits(eviction: Eviction, reads: &[u64], capacity_blocks: usize) -> usize {
    let bytes = u64::from(BLOCK_BYTES_DEFAULT);
    let mut policy = eviction.build(capacity_blocks as u64 * bytes);
    // The id of a resident block is the time of its miss.
    let mut ids = HashMap::new();
    let mut hits = 0;
    for (time, &key) in (0..).zip(reads) {
        if let Some(&id) = ids.get(&key) {
            policy.touch(id);
            hits += 1;
            continue;
        }
        if ids.len() == capacity_blocks {
            let victim = policy.evict(&|_| true).expect("a full cache has a victim");
            ids.remove(&reads[victim as usize]);
        }
        policy.insert(Item { id: time, key, bytes });
        ids.insert(key, time);
    }
    hits
}

/// The most hits that any policy can have: the victim is the block whose next read is furthest away (Belady, "A study
/// of replacement algorithms for a virtual-storage computer", IBM Systems Journal 5(2), 1966).
pub(super) fn optimal_hits(reads: &[u64], capacity_blocks: usize) -> usize {
    // A resident block is known by the time of its next read. Those without one get distinct times after the end.
    let mut next_reads = vec![0; reads.len()];
    let mut later = HashMap::new();
    for (time, key) in reads.iter().enumerate().rev() {
        next_reads[time] = later.insert(key, time).unwrap_or(reads.len() + time);
    }
    let mut resident = BTreeSet::new();
    let mut hits = 0;
    for (time, next_read) in next_reads.into_iter().enumerate() {
        if resident.remove(&time) {
            hits += 1;
        } else if resident.len() == capacity_blocks {
            resident.pop_last();
        }
        resident.insert(next_read);
    }
    hits
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cache is full of blocks that nobody needs any more when the epochs begin.
    #[test]
    fn each_shuffled_epoch_after_the_first_hits_nearly_all_that_fits() {
        let shuffled = super::super::traces::all(1000, 1).into_iter().find(|trace| trace.name == "shuffled").unwrap();
        let reads: Vec<u64> = (1000..2000).chain(shuffled.reads).collect();
        for capacity in [200, 500, 800] {
            let hits = [2000, 3000, 4000, 5000].map(|end| hits(Eviction::default(), &reads[..end], capacity));
            assert!(hits.windows(2).all(|pair| pair[1] - pair[0] >= capacity * 95 / 100), "{capacity}: {hits:?}");
        }
    }

    /// Silberschatz, Galvin and Gagne, "Operating System Concepts": 12 faults with LRU, and 9 at best.
    #[test]
    fn the_textbook_trace_has_its_known_misses() {
        let reads = [7, 0, 1, 2, 0, 3, 0, 4, 2, 3, 0, 3, 2, 1, 2, 0, 1, 7, 0, 1];
        assert_eq!(reads.len() - hits(Eviction::LRU, &reads, 3), 12);
        assert_eq!(reads.len() - optimal_hits(&reads, 3), 9);
    }
}
