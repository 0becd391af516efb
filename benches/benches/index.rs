//! Measures the block index of a shard: the lookup of a warm read, and the start and end of a fetch.

#![allow(missing_docs, reason = "the macros of criterion make undocumented functions")]

use citius_engine::index::BlockIndex;
use citius_wire::{BlockId, FileKey};
use criterion::{Criterion, criterion_group, criterion_main};
use std::hint::black_box;

/// Blocks in the index, which correspond to 4 TiB with the default block size.
const BLOCKS: u32 = 65_536;
const BLOCK_BYTES: u32 = 64 << 20;
const GRAIN_BYTES: u32 = 32 << 10;

fn block(i: u32) -> BlockId {
    // File keys are hashes, so these should look like hashes.
    let mut key = [0; 16];
    key[..8].copy_from_slice(&u64::from(i).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes());
    BlockId { file: FileKey(key), index: i % 16 }
}

fn crcs(grains: u32) -> Vec<u32> {
    vec![7; (grains * GRAIN_BYTES / 4096) as usize]
}

fn full(blocks: u32, length: u32) -> BlockIndex<u32> {
    let mut index = BlockIndex::default();
    for i in 0..blocks {
        let id = block(i);
        assert!(index.insert(id, length, i).is_ok());
        let flight = index.begin_fetch(id, 0..length).expect("no fetch is in flight yet");
        index.complete_fetch(flight, &crcs(length / GRAIN_BYTES));
    }
    index
}

fn lookups(c: &mut Criterion) {
    let index = full(BLOCKS, GRAIN_BYTES);
    let mut i = 0_u32;
    c.bench_function("index/lookup 4 KiB, random block of 65,536", |b| {
        b.iter(|| {
            i = i.wrapping_add(40_503) % BLOCKS;
            black_box(index.lookup(block(i), 8192, 4096).map(|hit| hit.crcs[0]))
        });
    });
    let index = full(1, BLOCK_BYTES);
    c.bench_function("index/lookup 1 MiB, one whole block", |b| {
        b.iter(|| black_box(index.lookup(block(0), 3 << 20, 1 << 20).map(|hit| hit.crcs.len())));
    });
}

fn fetches(c: &mut Criterion) {
    let one = crcs(1);
    c.bench_function("index/fetch one grain: insert, missing, begin, complete, remove", |b| {
        let mut index: BlockIndex<u32> = BlockIndex::default();
        b.iter(|| {
            assert!(index.insert(block(0), BLOCK_BYTES, 0).is_ok());
            let range = index.missing(block(0), 0..4096).remove(0);
            let flight = index.begin_fetch(block(0), range).expect("it was missing");
            index.complete_fetch(flight, &one);
            black_box(index.remove(block(0)));
        });
    });
}

criterion_group!(benches, lookups, fetches);
criterion_main!(benches);
