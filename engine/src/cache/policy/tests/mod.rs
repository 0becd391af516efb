//! Every policy keeps the contract, agrees with its naive twin, and does what it is chosen for.

mod conformance;
mod naive;

use super::{Eviction, Item, Policy};
use naive::Naive;

const BLOCK_BYTES: u64 = 64 << 20;
const CAPACITY_BLOCKS: usize = 20;
const CAPACITY_BYTES: u64 = CAPACITY_BLOCKS as u64 * BLOCK_BYTES;

fn block(id: u64) -> Item {
    Item { id, key: id, bytes: BLOCK_BYTES }
}

/// The keys that a full tier holds after these reads.
fn cached_after(eviction: Eviction, keys: impl Iterator<Item = u64>) -> Vec<u64> {
    let mut policy = eviction.build(CAPACITY_BYTES);
    let mut resident = Vec::<Item>::new();
    for (id, key) in (0..).zip(keys) {
        if let Some(item) = resident.iter().find(|item| item.key == key) {
            policy.touch(item.id);
            continue;
        }
        if resident.len() == CAPACITY_BLOCKS {
            let victim = policy.evict(&|_| true).unwrap();
            resident.retain(|item| item.id != victim);
        }
        let item = Item { key, ..block(id) };
        policy.insert(item);
        resident.push(item);
    }
    resident.iter().map(|item| item.key).collect()
}

#[test]
fn all_policies_conform() {
    for eviction in Eviction::ALL {
        println!("{eviction}");
        conformance::check(&|bytes| eviction.build(bytes));
    }
}

#[test]
fn all_policies_agree_with_their_naive_twins() {
    for eviction in Eviction::ALL {
        println!("{eviction}");
        conformance::assert_same_victims(&|bytes| eviction.build(bytes), &|bytes| {
            Box::new(Naive::new(eviction, bytes))
        });
    }
}

#[test]
#[should_panic(expected = "evictions test too many items")]
fn a_policy_that_searches_all_items_does_not_conform() {
    conformance::check(&|bytes| Box::new(Naive::new(Eviction::LRU, bytes)));
}

#[test]
fn a_block_that_was_read_twice_survives_a_scan_except_with_lru() {
    for (eviction, survives) in [(Eviction::LRU, false), (Eviction::LRFU, true), (Eviction::S3_FIFO, true)] {
        // With 25 reads in between, it is evicted before its second read, and only its ghost tells of the first.
        for between in [5, 25] {
            let keys = (0..=between).chain([0]).chain(100..200);
            assert_eq!(cached_after(eviction, keys).contains(&0), survives, "{eviction}, {between} reads between");
        }
    }
}

#[test]
fn a_new_working_set_replaces_a_popular_old_one() {
    for eviction in Eviction::ALL {
        let cached = cached_after(eviction, (0..20).cycle().take(2000).chain((100..115).cycle().take(600)));
        assert!((100..115).all(|key| cached.contains(&key)), "{eviction}: {cached:?}");
    }
}
