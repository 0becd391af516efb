//! The contract of [`Policy`], as checks that every policy must pass.

use super::{BLOCK_BYTES, CAPACITY_BYTES, Item, Policy, block};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::{Config, TestRunner};
use std::cell::Cell;

/// Creates an empty policy for a tier of so many bytes.
type Build<'a> = &'a dyn Fn(u64) -> Box<dyn Policy>;

/// One call. An index selects one of the items inserted so far, which may be gone.
#[derive(Clone, Debug)]
enum Step {
    Insert {
        key: u64,
        bytes: u64,
    },
    Touch(Index),
    Resize(Index, u64),
    Remove(Index),
    /// Bit `id % 8` is set for the items that cannot be evicted.
    Evict {
        busy: u8,
    },
}

/// Runs all checks.
pub(super) fn check(build: Build<'_>) {
    assert_same_victims(build, build);
    a_busy_item_keeps_its_place(build);
    evictions_test_few_items(build);
}

/// Gives two policies the same random calls. They must name the same victims, each of them resident and evictable, and
/// none only if there is none. A failure prints the shortest history that it can find.
pub(super) fn assert_same_victims(one: Build<'_>, other: Build<'_>) {
    let histories = (select(&[0, CAPACITY_BYTES, u64::MAX]), prop::collection::vec(any_step(), 0..400));
    let mut runner = TestRunner::new(Config { cases: 128, failure_persistence: None, ..Config::default() });
    let result = runner.run(&histories, |(capacity_bytes, steps)| {
        prop_assert_eq!(victims(one(capacity_bytes), &steps), victims(other(capacity_bytes), &steps));
        Ok(())
    });
    result.unwrap();
}

fn any_step() -> impl Strategy<Value = Step> {
    let bytes = || select(&[0, 1, BLOCK_BYTES / 2, BLOCK_BYTES, 1 << 30]);
    prop_oneof![
        5 => (0..24_u64, bytes()).prop_map(|(key, bytes)| Step::Insert { key, bytes }),
        10 => any::<Index>().prop_map(Step::Touch),
        2 => (any::<Index>(), bytes()).prop_map(|(index, bytes)| Step::Resize(index, bytes)),
        1 => any::<Index>().prop_map(Step::Remove),
        4 => any::<Option<u8>>().prop_map(|busy| Step::Evict { busy: busy.unwrap_or(0) }),
    ]
}

/// Makes the calls, then evicts the rest. Checks and returns the victims.
fn victims(mut policy: Box<dyn Policy>, steps: &[Step]) -> Vec<u64> {
    let mut ids = vec![u64::MAX];
    let mut resident = Vec::new();
    let mut victims = Vec::new();
    for step in steps.iter().chain(std::iter::repeat_n(&Step::Evict { busy: 0 }, steps.len())) {
        match *step {
            Step::Insert { key, bytes } => {
                // Sparse, and in no order.
                let id = (ids.len() as u64 - 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
                ids.push(id);
                resident.push(id);
                policy.insert(Item { id, key, bytes });
            }
            Step::Touch(index) => policy.touch(*index.get(&ids)),
            Step::Resize(index, bytes) => policy.resize(*index.get(&ids), bytes),
            Step::Remove(index) => {
                resident.retain(|id| id != index.get(&ids));
                policy.remove(*index.get(&ids));
            }
            Step::Evict { busy } => {
                let can_evict = |id: u64| busy & (1 << (id % 8)) == 0;
                let victim = policy.evict(&can_evict);
                match victim {
                    Some(id) => assert!(resident.contains(&id) && can_evict(id), "{id} is gone or busy"),
                    None => assert!(!resident.iter().copied().any(can_evict), "an item could be evicted"),
                }
                resident.retain(|id| Some(*id) != victim);
                victims.extend(victim);
            }
        }
    }
    victims
}

/// Attempts to evict while all items are being fetched must not use up what their reads have earned.
fn a_busy_item_keeps_its_place(build: Build<'_>) {
    let order_after = |attempts: usize| {
        let mut policy = build(CAPACITY_BYTES);
        (0..8).for_each(|id| policy.insert(block(id)));
        [0, 0, 3, 5, 0, 3].into_iter().for_each(|id| policy.touch(id));
        (0..attempts).for_each(|_| assert_eq!(policy.evict(&|_| false), None));
        std::iter::from_fn(|| policy.evict(&|_| true)).collect::<Vec<_>>()
    };
    assert_eq!(order_after(5), order_after(0));
}

/// The cache holds its lock during an eviction, so a search through all items would stall every shard.
fn evictions_test_few_items(build: Build<'_>) {
    const ITEMS: u64 = 10_000;
    const TESTS_PER_ITEM_MAX: u64 = 16;
    let mut policy = build(ITEMS * BLOCK_BYTES);
    (0..ITEMS).for_each(|id| policy.insert(block(id)));
    (0..ITEMS).step_by(2).for_each(|id| policy.touch(id));
    let tests = Cell::new(0);
    let can_evict = |id| {
        tests.update(|count| count + 1);
        assert!(tests.get() <= ITEMS * TESTS_PER_ITEM_MAX, "evictions test too many items");
        id != 1
    };
    assert_eq!(std::iter::from_fn(|| policy.evict(&can_evict)).count() as u64, ITEMS - 1);
}
