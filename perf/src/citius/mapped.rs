//! Reads of mapped blocks, with the calls that programs use.

use super::Citius;
use super::server::{WORKING_SET, one_file};
use crate::context::Context;
use crate::measure::Side;
use crate::raw::memcpy::BATCH_COPIES;
use anyhow::Result;
use citius_bench::target::Library;
use citius_bench::{Files, Latencies, Offsets, Run, Workload};
use citius_client::{Config, File, WriteType};
use std::hint::black_box;

/// The working set in the memory of Citius, mapped into this process.
pub(crate) struct Mapped {
    file: File,
    library: Library,
    files: Files,
    _citius: Citius,
}

impl Mapped {
    /// Maps and verifies the working set. Returns `None` if only baselines are measured.
    pub(crate) fn new(context: &Context) -> Result<Option<Self>> {
        Citius::start(context)?.map(|citius| Self::on(citius, context)).transpose()
    }

    /// The same on a Citius that runs.
    pub(crate) fn on(citius: Citius, context: &Context) -> Result<Self> {
        Self::with(citius, context, Config::default())
    }

    /// The same with other settings of the client.
    pub(crate) fn with(citius: Citius, context: &Context, config: Config) -> Result<Self> {
        citius.fill(context.working_set_bytes)?;
        let client = citius.client(config)?;
        let file = client.open(WORKING_SET)?;
        let (library, files) = one_file(client, WORKING_SET, context.working_set_bytes, WriteType::MustCache);
        Run::new(&library, &files).verify()?;
        Ok(Self { file, library, files, _citius: citius })
    }
}

/// Median time of one read of `length` bytes in nanoseconds. A read takes about as long as reading the clock, so this
/// times batches, unlike [`Workload::Random`].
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
        let file = &self.mapped.file;
        let mut offsets = Offsets::new(seed, file.len() as usize, self.length);
        let mut target = vec![0; self.length];
        let mut read = |_| file.read_exact_at(black_box(&mut target), offsets.next_offset());
        let mut latencies = Latencies::default();
        for _ in 0..self.batches {
            latencies.time(|| (0..BATCH_COPIES).try_for_each(&mut read))?;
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
        let run = Run { operations_max: self.reads as u64, seed, ..Run::new(&self.mapped.library, &self.mapped.files) };
        Ok((self.reads * self.length) as f64 / run.measure(Workload::Random, self.length as u64)?.seconds)
    }
}
