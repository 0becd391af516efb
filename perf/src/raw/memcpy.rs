//! Copies out of mapped memory: the minimal cost of a local read.

use crate::measure::Side;
use crate::memory::WorkingSet;
use anyhow::Result;
use citius_bench::Latencies;
use citius_bench::Offsets;
use std::hint::black_box;
use std::time::Instant;

/// Copies in each timed batch. A single copy is too short for the resolution of the clock.
pub(crate) const BATCH_COPIES: usize = 1_000;

/// Median time of one copy of `length` bytes in nanoseconds, measured in batches.
#[derive(Debug)]
pub(crate) struct CopyLatency {
    /// The memory to copy from.
    pub(crate) set: WorkingSet,
    /// Bytes of each copy.
    pub(crate) length: usize,
    /// Batches in a round.
    pub(crate) batches: usize,
}

impl Side for CopyLatency {
    fn round(&mut self, seed: u64) -> Result<f64> {
        let mut offsets = Offsets::new(seed, self.set.len(), self.length);
        let mut target = vec![0; self.length];
        let mut latencies = Latencies::default();
        for _ in 0..self.batches {
            latencies.time(|| {
                for _ in 0..BATCH_COPIES {
                    copy(&self.set, offsets.next_offset(), &mut target);
                }
            });
        }
        Ok(latencies.percentile(50.0) as f64 / BATCH_COPIES as f64)
    }
}

/// Throughput of copies of `length` bytes, in bytes per second.
#[derive(Debug)]
pub(crate) struct CopyThroughput {
    /// The memory to copy from.
    pub(crate) set: WorkingSet,
    /// Bytes of each copy.
    pub(crate) length: usize,
    /// Copies in a round.
    pub(crate) copies: usize,
}

impl Side for CopyThroughput {
    fn round(&mut self, seed: u64) -> Result<f64> {
        let mut offsets = Offsets::new(seed, self.set.len(), self.length);
        let mut target = vec![0; self.length];
        let start = Instant::now();
        for _ in 0..self.copies {
            copy(&self.set, offsets.next_offset(), &mut target);
        }
        Ok((self.copies * self.length) as f64 / start.elapsed().as_secs_f64())
    }
}

/// Copies once. The compiler must not optimize this away.
fn copy(set: &[u8], offset: u64, target: &mut [u8]) {
    let offset = offset as usize;
    target.copy_from_slice(&set[offset..offset + target.len()]);
    black_box(target);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::{HUGEPAGE_BYTES, PageKind};

    #[test]
    fn copies_from_the_given_offset() {
        let set = WorkingSet::new(HUGEPAGE_BYTES, PageKind::Small).unwrap();
        let mut target = [0; 16];
        copy(&set, 4096, &mut target);
        assert!(citius_bench::Content(0).matches(&target, 4096));
    }

    #[test]
    fn rounds_return_positive_results() {
        let set = || WorkingSet::new(HUGEPAGE_BYTES, PageKind::Small).unwrap();
        assert!(CopyLatency { set: set(), length: 4096, batches: 3 }.round(1).unwrap() > 0.0);
        assert!(CopyThroughput { set: set(), length: HUGEPAGE_BYTES, copies: 3 }.round(1).unwrap() > 0.0);
    }
}
