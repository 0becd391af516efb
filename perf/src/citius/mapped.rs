//! Reads of mapped blocks, with the calls that programs use.

use super::Citius;
use super::server::has_expected_words;
use crate::context::Context;
use crate::measure::{Latencies, Side};
use crate::offsets::Offsets;
use crate::raw::memcpy::BATCH_COPIES;
use anyhow::{Result, ensure};
use citius_client::{Config, File};
use std::hint::black_box;
use std::time::Instant;

/// Bytes of each read that maps and verifies the working set.
const PASS_BYTES: usize = 4 << 20;

/// The working set in the memory of Citius, mapped into this process.
pub(crate) struct Mapped {
    file: File,
    _citius: Citius,
}

impl Mapped {
    /// Maps and verifies the working set. Returns `None` if only baselines are measured.
    pub(crate) fn new(context: &Context) -> Result<Option<Self>> {
        Citius::start(context)?.map(|citius| Self::on(citius, context)).transpose()
    }

    /// The same on a Citius that runs.
    pub(crate) fn on(citius: Citius, context: &Context) -> Result<Self> {
        citius.fill(context.working_set_bytes)?;
        let file = citius.working_set(Config::default())?;
        let mut pass = vec![0; PASS_BYTES.min(context.working_set_bytes)];
        for offset in (0..file.len()).step_by(PASS_BYTES) {
            let count = file.read_at(&mut pass, offset)?;
            ensure!(
                has_expected_words(&pass[..count], offset),
                "the bytes at offset {offset} differ from those written"
            );
        }
        Ok(Self { file, _citius: citius })
    }

    fn read(&self, offset: u64, target: &mut [u8]) -> Result<()> {
        ensure!(self.file.read_at(target, offset)? == target.len(), "short read at offset {offset}");
        black_box(target);
        Ok(())
    }
}

/// Median time of one read of `length` bytes in nanoseconds, measured in batches.
pub(crate) struct ReadLatency {
    /// The working set to read.
    pub(crate) mapped: Mapped,
    /// Bytes of each read.
    pub(crate) length: usize,
    /// Batches in a round.
    pub(crate) batches: usize,
}

impl Side for ReadLatency {
    fn round(&mut self, seed: u64) -> Result<f64> {
        let mut offsets = Offsets::new(seed, self.mapped.file.len() as usize, self.length);
        let mut target = vec![0; self.length];
        let mut latencies = Latencies::with_capacity(self.batches);
        for _ in 0..self.batches {
            latencies.time(|| (0..BATCH_COPIES).try_for_each(|_| self.mapped.read(offsets.next(), &mut target)))?;
        }
        Ok(latencies.percentile(50.0) as f64 / BATCH_COPIES as f64)
    }
}

/// Throughput of reads of `length` bytes, in bytes per second.
pub(crate) struct ReadThroughput {
    /// The working set to read.
    pub(crate) mapped: Mapped,
    /// Bytes of each read.
    pub(crate) length: usize,
    /// Reads in a round.
    pub(crate) reads: usize,
}

impl Side for ReadThroughput {
    fn round(&mut self, seed: u64) -> Result<f64> {
        let mut offsets = Offsets::new(seed, self.mapped.file.len() as usize, self.length);
        let mut target = vec![0; self.length];
        let start = Instant::now();
        for _ in 0..self.reads {
            self.mapped.read(offsets.next(), &mut target)?;
        }
        Ok((self.reads * self.length) as f64 / start.elapsed().as_secs_f64())
    }
}
