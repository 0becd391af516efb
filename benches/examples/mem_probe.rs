//! Measures the memory tier on this machine: `cargo run --release -p citius-benches --example mem_probe`.
//!
//! For each available backing it measures: allocating pages through io_uring, exporting a block, recycling a block,
//! creating a small object, and reading a whole block for the first and second time. It prints medians. It changes no
//! system setting; to measure hugepages, grow the hugepage pool first.

#![allow(unsafe_code)]

use citius_engine::io_queue::{IoEngine, IoHandle, IoQueue};
use citius_engine::tier::mem::{Backing, BackingChoice, BlockMem, PagePool, Slab};
use citius_wire::units::{BLOCK_BYTES_DEFAULT, PAGE_BYTES};
use core::future::Future;
use core::pin::pin;
use core::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

const ROUNDS: usize = 15;
const BLOCK_BYTES: usize = BLOCK_BYTES_DEFAULT as usize;
/// Three blocks, so that one may still be returning while the next is created.
const POOL_BYTES: u64 = 3 * BLOCK_BYTES as u64;

fn main() {
    for backing in [Backing::Hugetlb, Backing::Thp, Backing::Collapsed, Backing::Small] {
        let io = IoQueue::new(256, IoEngine::of_environment()).expect("io_uring");
        let began = Instant::now();
        match PagePool::start(io.handle(), BackingChoice::Only(backing), POOL_BYTES) {
            Ok((pool, grant)) if u64::from(grant.pages) * PAGE_BYTES as u64 == POOL_BYTES => {
                report(backing, "start of the pool, 96 pages", began.elapsed());
                probe(&io, &pool);
            }
            Ok((_, grant)) => report_text(&format!("{backing:?}: left out, only {} pages", grant.pages)),
            Err(error) => report_text(&format!("{backing:?}: left out, {error}")),
        }
    }
}

fn probe(io: &IoQueue, pool: &PagePool) {
    let backing = pool.backing();
    let mut empty = vec![];
    let mut page = vec![];
    let mut whole = vec![];
    let mut first = vec![];
    let mut second = vec![];
    let mut export = vec![];
    let mut after = vec![];
    let mut recycle = vec![];
    for _ in 0..ROUNDS {
        let block = timed(&mut empty, || BlockMem::new(pool, BLOCK_BYTES).expect("a block"));
        timed(&mut page, || block_on(io, block.allocate(0..1)).expect("a page"));
        timed(&mut whole, || block_on(io, block.allocate(0..BLOCK_BYTES)).expect("all pages"));
        timed(&mut first, || block.span_mut(0..BLOCK_BYTES).expect("a fill").bytes_mut().fill(1));
        timed(&mut second, || block.span_mut(0..BLOCK_BYTES).expect("a fill").bytes_mut().fill(2));
        timed(&mut export, || block.export().expect("an export"));
        let span = block.span(0..BLOCK_BYTES);
        timed(&mut after, || {
            // SAFETY: an exported block is immutable.
            let bytes = unsafe { span.bytes() };
            std::hint::black_box(bytes.iter().step_by(4096).map(|byte| u32::from(*byte)).sum::<u32>())
        });
        drop((span, block));
        assert!(io.drain(Duration::from_secs(20)), "the block's pages come back");
    }
    for _ in 0..ROUNDS {
        let block = BlockMem::new(pool, BLOCK_BYTES).expect("a block");
        block_on(io, block.allocate(0..BLOCK_BYTES)).expect("all pages");
        drop(block);
        timed(&mut recycle, || {
            let block = BlockMem::new(pool, BLOCK_BYTES).expect("a block");
            block_on(io, block.allocate(0..BLOCK_BYTES)).expect("all pages");
        });
    }
    let slab = Slab::new(pool.clone());
    block_on(io, pool.trim());
    let mut small = vec![];
    let make = |times: &mut Vec<Duration>| timed(times, || block_on(io, slab.object(4096)).expect("an object"));
    let objects: Vec<_> = (0..10_000).map(|_| make(&mut small)).collect();

    report(backing, "memfd of 64 MiB, sealed and mapped", median(empty));
    report(backing, "one page, alone", median(page));
    report(backing, "31 pages, together", median(whole));
    report(backing, "first write of 64 MiB", median(first));
    report(backing, "second write of 64 MiB", median(second));
    report(backing, "export of 64 MiB", median(export));
    report(backing, "first touch of each 4 KiB after it", median(after));
    report(backing, "recycled block, all pages", median(recycle));
    report(backing, "small object of 4 KiB", median(small));
    report_text(&format!("{backing:?}: {:?}", slab.usage()));
    drop(objects);
    io.drain(Duration::from_secs(20));
}

fn timed<T>(times: &mut Vec<Duration>, work: impl FnOnce() -> T) -> T {
    let began = Instant::now();
    let result = work();
    times.push(began.elapsed());
    result
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}

fn report(backing: Backing, what: &str, took: Duration) {
    report_text(&format!("{:8} {what:40} {:>10.1} us", backing.name(), took.as_secs_f64() * 1e6));
}

#[allow(clippy::print_stdout)]
fn report_text(text: &str) {
    println!("{text}");
}

/// Drives one future on this thread, and sleeps in io_uring as a shard does.
fn block_on<F: Future>(io: &IoHandle, future: F) -> F::Output {
    let mut cx = Context::from_waker(Waker::noop());
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut cx) {
            return output;
        }
        io.submit().expect("a flush");
        if io.reap() == 0 {
            io.submit_and_wait(None);
            io.reap();
        }
    }
}
