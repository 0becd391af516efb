//! Compares the index with a simple reference model, step by step, and tests single cases.

use super::*;
use citius_wire::units::{BLOCK_BYTES_DEFAULT, GRAIN_BYTES, SECTOR_BYTES, SECTORS_PER_GRAIN};
use citius_wire::{BlockId, FileKey};
use core::ops::Range;
use proptest::prelude::*;
use std::collections::BTreeMap;

const GRAIN: u32 = GRAIN_BYTES as u32;

type Index = BlockIndex<u32>;

fn id(file: u8, index: u32) -> BlockId {
    BlockId { file: FileKey([file; 16]), index }
}

fn crcs_for(bytes: &Range<u32>, seed: u32) -> Vec<u32> {
    let first = bytes.start as usize / SECTOR_BYTES;
    let last = (bytes.end as usize).div_ceil(SECTOR_BYTES);
    (first..last).map(|sector| seed.wrapping_add(sector as u32)).collect()
}

fn only(range: Range<u32>) -> Vec<Range<u32>> {
    std::iter::once(range).collect()
}

fn fetch_range(index: &mut Index, id: BlockId, range: Range<u32>, seed: u32) {
    let fetch = index.begin_fetch(id, range).unwrap();
    let crcs = crcs_for(&fetch.bytes(), seed);
    index.complete_fetch(fetch, &crcs);
}

#[test]
fn cold_read_fetches_its_grains_and_then_hits() {
    let mut index = Index::default();
    let block = id(1, 0);
    assert!(index.lookup(block, 0, 1).is_none());
    index.insert(block, BLOCK_BYTES_DEFAULT, 77).unwrap();
    assert_eq!(index.insert(block, 1, 78), Err(78), "one block for each id");
    let at = 10 * GRAIN + 5000;
    assert!(index.lookup(block, at, 4096).is_none());
    assert_eq!(index.missing(block, at..at + 4096), only(10 * GRAIN..11 * GRAIN), "one grain for one small read");
    fetch_range(&mut index, block, 10 * GRAIN..11 * GRAIN, 100);
    let hit = index.lookup(block, at, 4096).unwrap();
    let sector = SECTOR_BYTES as u32;
    assert_eq!((hit.memory, hit.range), (&77, 10 * GRAIN + sector..10 * GRAIN + 3 * sector), "widened to sectors");
    let first = 10 * SECTORS_PER_GRAIN as u32 + 1;
    assert_eq!(hit.crcs, [100 + first, 100 + first + 1]);
    let stat = index.stat(block).unwrap();
    assert_eq!((stat.bytes_valid, stat.is_complete), (GRAIN, false));
}

/// Several reads are located before the first is answered. If a block changes in between, its old bytes must not be
/// sent.
#[test]
fn located_bytes_hit_only_while_valid() {
    let mut index = Index::default();
    let block = id(1, 0);
    let filled = |index: &mut Index, memory| {
        index.insert(block, 2 * GRAIN, memory).unwrap();
        fetch_range(index, block, 0..2 * GRAIN, memory);
        index.locate(block, 0, 10, |_| {}).unwrap()
    };
    let first = filled(&mut index, 5);
    assert_eq!(index.hit(&first).unwrap().crcs, [5]);
    assert_eq!(*index.hit(&first).unwrap().memory, 5);
    index.remove(block).unwrap();
    assert!(index.hit(&first).is_none(), "gone");
    let again = filled(&mut index, 6);
    assert!(index.hit(&first).is_none(), "its slot has another block now");
    assert_eq!(index.hit(&again).unwrap().crcs, [6]);
}

#[test]
fn missing_merges_adjacent_grains_and_skips_those_in_flight() {
    let mut index = Index::default();
    let block = id(1, 3);
    let length = 20 * GRAIN + 17;
    index.insert(block, length, 0).unwrap();
    let fetch = index.begin_fetch(block, 4 * GRAIN..6 * GRAIN).unwrap();
    assert!(index.begin_fetch(block, 5 * GRAIN..6 * GRAIN).is_none(), "one fetch for each grain");
    assert!(index.begin_fetch(block, 20 * GRAIN..length + 1).is_none(), "nothing past the end");
    fetch_range(&mut index, block, 9 * GRAIN..10 * GRAIN, 0);
    assert_eq!(index.missing(block, 0..u32::MAX), [0..4 * GRAIN, 6 * GRAIN..9 * GRAIN, 10 * GRAIN..length]);
    assert_eq!(index.valid_ranges(block), only(9 * GRAIN..10 * GRAIN));
    assert!(index.is_in_flight(block, 5 * GRAIN..5 * GRAIN + 1) && !index.is_in_flight(block, 6 * GRAIN..7 * GRAIN));
    index.fail_fetch(fetch);
    assert_eq!(index.missing(block, 4 * GRAIN..6 * GRAIN), only(4 * GRAIN..6 * GRAIN));
    for range in index.missing(block, 0..length) {
        fetch_range(&mut index, block, range, 0);
    }
    let stat = index.stat(block).unwrap();
    assert_eq!((stat.bytes_valid, stat.is_complete), (length, true));
    let hit = index.lookup(block, length - 1, 100).unwrap();
    assert_eq!((hit.range, hit.crcs.len()), (20 * GRAIN..length, 1), "the last sector is short");
    assert_eq!(index.lookup(block, length, 10).unwrap().crcs, [0u32; 0]);
    index.validate();
}

/// A fetch started, its block was removed by a delete, and the same block was inserted again. The old fetch wrote to
/// memory that the new block does not have, so it must not make grains of the new block valid.
#[test]
fn fetch_of_a_removed_block_changes_no_other() {
    let mut index = Index::default();
    let block = id(1, 0);
    index.insert(block, GRAIN, 1).unwrap();
    let fetch = index.begin_fetch(block, 0..GRAIN).unwrap();
    assert_eq!(index.remove(block).unwrap(), 1);
    index.insert(block, GRAIN, 2).unwrap();
    let second = index.begin_fetch(block, 0..GRAIN).unwrap();
    let crcs = crcs_for(&fetch.bytes(), 0);
    index.complete_fetch(fetch, &crcs);
    assert!(index.lookup(block, 0, 1).is_none());
    index.complete_fetch(second, &crcs);
    assert!(index.stat(block).unwrap().is_complete);
    index.validate();
}

#[test]
fn rekey_moves_blocks_of_a_persisted_file() {
    let mut index = Index::default();
    for i in 0..3 {
        index.insert(id(1, i), GRAIN, i).unwrap();
    }
    fetch_range(&mut index, id(1, 1), 0..GRAIN, 5);
    let fetch = index.begin_fetch(id(1, 2), 0..GRAIN).unwrap();
    index.insert(id(2, 0), GRAIN, 90).unwrap();
    index.insert(id(2, 7), GRAIN, 97).unwrap();
    index.rekey(FileKey([1; 16]), FileKey([2; 16]));
    assert_eq!(index.lookup(id(2, 0), GRAIN, 0).unwrap().memory, &0, "the moved block replaces the resident one");
    index.validate();
    assert_eq!(index.blocks_of(FileKey([1; 16])).count(), 0);
    let mut indexes: Vec<u32> = index.blocks_of(FileKey([2; 16])).map(|stat| stat.id.index).collect();
    indexes.sort_unstable();
    assert_eq!(indexes, [0, 1, 2, 7]);
    assert_eq!(index.lookup(id(2, 1), 0, 1).unwrap().memory, &1);
    let crcs = crcs_for(&fetch.bytes(), 0);
    index.complete_fetch(fetch, &crcs);
    assert!(index.lookup(id(2, 2), 0, GRAIN).is_some(), "fetches in flight continue");
    index.rekey(FileKey([2; 16]), FileKey([2; 16]));
    assert_eq!(index.len(), 4);
    index.validate();
}

#[test]
fn gives_all_checksums_only_of_a_complete_block() {
    let mut index = Index::default();
    let block = id(1, 0);
    index.insert(block, 3 * GRAIN, 0).unwrap();
    fetch_range(&mut index, block, 0..2 * GRAIN, 0);
    assert!(index.crcs(block).is_none());
    fetch_range(&mut index, block, 2 * GRAIN..3 * GRAIN, 0);
    assert_eq!(index.crcs(block).unwrap().len(), 3 * SECTORS_PER_GRAIN);
    assert_eq!(index.replace_memory(block, 5), Some(0));
    assert_eq!(index.memory(block), Some(&5));
    index.validate();
}

/// One step of a history. The numbers are small, so that steps affect the same blocks.
#[derive(Clone, Debug)]
enum Step {
    Insert { file: u8, block: u32, length: u32 },
    Lookup { file: u8, block: u32, offset: u32, len: u32 },
    Begin { file: u8, block: u32, offset: u32, len: u32 },
    End { which: usize, is_good: bool },
    Remove { file: u8, block: u32 },
    Rekey { old: u8, new: u8 },
}

const LENGTH_MAX: u32 = 70 * GRAIN;

fn steps() -> impl Strategy<Value = Step> {
    let file = 0u8..3;
    let block = 0u32..3;
    let at = (file.clone(), block);
    let range = (0..LENGTH_MAX, 0..8 * GRAIN);
    prop_oneof![
        3 => (at.clone(), 1..LENGTH_MAX).prop_map(|((file, block), length)| Step::Insert { file, block, length }),
        4 => (at.clone(), range.clone()).prop_map(|((file, block), (offset, len))| Step::Lookup { file, block, offset, len }),
        6 => (at.clone(), range).prop_map(|((file, block), (offset, len))| Step::Begin { file, block, offset, len }),
        6 => (any::<usize>(), prop::bool::weighted(0.8)).prop_map(|(which, is_good)| Step::End { which, is_good }),
        1 => at.prop_map(|(file, block)| Step::Remove { file, block }),
        1 => (file.clone(), file).prop_map(|(old, new)| Step::Rekey { old, new }),
    ]
}

/// State of a grain in the model.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Grain {
    Missing,
    InFlight,
    Valid,
}

/// A block in the model.
struct ModelBlock {
    generation: u32,
    length: u32,
    grains: Vec<Grain>,
    crcs: Vec<u32>,
}

impl ModelBlock {
    fn grains_in(&self, offset: u32, len: u32) -> Vec<usize> {
        let end = offset.saturating_add(len).min(self.length);
        (0..self.grains.len())
            .filter(|g| *g as u32 * GRAIN < end && (*g as u32 + 1) * GRAIN > offset && offset < end)
            .collect()
    }
}

/// The reference model.
#[derive(Default)]
struct Model {
    blocks: BTreeMap<BlockId, ModelBlock>,
    generations: u32,
}

impl Model {
    fn change(&mut self, id: BlockId, change: impl FnOnce(&mut ModelBlock)) -> bool {
        self.blocks.get_mut(&id).map(change).is_some()
    }

    fn remove(&mut self, id: BlockId) -> Option<u32> {
        let block = self.blocks.remove(&id)?;
        Some(block.generation)
    }

    fn with_generation(&self, generation: u32) -> Option<BlockId> {
        self.blocks.iter().find(|(_, block)| block.generation == generation).map(|(id, _)| *id)
    }
}

/// Runs a history on index and model, and compares every result. The memory of a block is its generation.
#[allow(clippy::too_many_lines, reason = "one arm for each step, for index and model")]
fn run(history: Vec<Step>) {
    let mut index = Index::default();
    let mut model = Model::default();
    let mut fetches: Vec<(Fetch, u32)> = Vec::new();
    for (time, step) in history.into_iter().enumerate() {
        match step {
            Step::Insert { file, block, length } => {
                let at = id(file, block);
                let generation = model.generations;
                model.generations += 1;
                assert_eq!(index.insert(at, length, generation).is_ok(), !model.blocks.contains_key(&at));
                if let std::collections::btree_map::Entry::Vacant(vacant) = model.blocks.entry(at) {
                    let grains = vec![Grain::Missing; length.div_ceil(GRAIN) as usize];
                    let crcs = vec![0; (length as usize).div_ceil(SECTOR_BYTES)];
                    vacant.insert(ModelBlock { generation, length, grains, crcs });
                }
            }
            Step::Lookup { file, block, offset, len } => lookup_on_both(&index, &model, id(file, block), offset, len),
            Step::Begin { file, block, offset, len } => {
                let at = id(file, block);
                let missing = index.missing(at, offset..offset.saturating_add(len));
                let expected_block = model.blocks.get(&at).map(|b| {
                    let grains = b.grains_in(offset, len).into_iter().filter(|g| b.grains[*g] == Grain::Missing);
                    grains.map(|g| g as u32).collect::<Vec<_>>()
                });
                let grains: Vec<u32> =
                    missing.iter().flat_map(|range| range.start / GRAIN..range.end.div_ceil(GRAIN)).collect();
                assert_eq!(grains, expected_block.unwrap_or_default());
                assert!(
                    missing.windows(2).all(|pair| pair[0].end < pair[1].start),
                    "adjacent grains are merged: {missing:?}"
                );
                for range in missing {
                    let fetch = index.begin_fetch(at, range.clone()).unwrap();
                    assert_eq!(fetch.bytes(), range);
                    model.change(at, |b| {
                        b.grains_in(range.start, range.end - range.start)
                            .into_iter()
                            .for_each(|g| b.grains[g] = Grain::InFlight);
                    });
                    fetches.push((fetch, model.blocks[&at].generation));
                }
            }
            Step::End { which, is_good } if !fetches.is_empty() => {
                let (mut fetch, generation) = fetches.swap_remove(which % fetches.len());
                if time % 2 == 1 && fetch.bytes().len() > GRAIN as usize {
                    let first = index.split_fetch(&mut fetch, GRAIN);
                    fetches.push((std::mem::replace(&mut fetch, first), generation));
                }
                let bytes = fetch.bytes();
                let crcs = crcs_for(&bytes, time as u32);
                let at = model.with_generation(generation);
                if let Some(at) = at {
                    model.change(at, |b| {
                        let now = if is_good { Grain::Valid } else { Grain::Missing };
                        b.grains_in(bytes.start, bytes.end - bytes.start).into_iter().for_each(|g| b.grains[g] = now);
                        if is_good {
                            let first = bytes.start as usize / SECTOR_BYTES;
                            b.crcs[first..first + crcs.len()].copy_from_slice(&crcs);
                        }
                    });
                }
                if is_good {
                    index.complete_fetch(fetch, &crcs);
                } else {
                    index.fail_fetch(fetch);
                }
                if let Some(at) = at {
                    let is_complete = model.blocks[&at].grains.iter().all(|g| *g == Grain::Valid);
                    assert_eq!(index.stat(at).unwrap().is_complete, is_complete);
                }
            }
            Step::End { .. } => {}
            Step::Remove { file, block } => {
                assert_eq!(index.remove(id(file, block)), model.remove(id(file, block)));
            }
            Step::Rekey { old, new } => rekey_on_both(&mut index, &mut model, old, new),
        }
        index.validate();
        assert_eq!(index.len(), model.blocks.len());
    }
}

fn lookup_on_both(index: &Index, model: &Model, at: BlockId, offset: u32, len: u32) {
    let found = index.lookup(at, offset, len);
    let Some(block) = model.blocks.get(&at) else {
        assert!(found.is_none());
        return;
    };
    let is_here = block.grains_in(offset, len).iter().all(|g| block.grains[*g] == Grain::Valid);
    match found {
        None => assert!(!is_here),
        Some(hit) => {
            assert!(is_here);
            assert_eq!(*hit.memory, block.generation);
            let end = offset.saturating_add(len).min(block.length);
            if offset < end {
                assert!(hit.range.start <= offset && hit.range.end >= end && hit.range.end <= block.length);
                assert!(
                    (hit.range.start as usize).is_multiple_of(SECTOR_BYTES)
                        && offset - hit.range.start < SECTOR_BYTES as u32
                );
                let first = hit.range.start as usize / SECTOR_BYTES;
                assert_eq!(hit.crcs, &block.crcs[first..(hit.range.end as usize).div_ceil(SECTOR_BYTES)]);
            } else {
                assert!(hit.range.is_empty() && hit.crcs.is_empty());
            }
        }
    }
}

fn rekey_on_both(index: &mut Index, model: &mut Model, old: u8, new: u8) {
    index.rekey(FileKey([old; 16]), FileKey([new; 16]));
    if old != new {
        for block in 0..3 {
            if let Some(moved) = model.blocks.remove(&id(old, block)) {
                model.remove(id(new, block));
                model.blocks.insert(id(new, block), moved);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn behaves_as_the_model(history in prop::collection::vec(steps(), 1..120)) {
        run(history);
    }
}
