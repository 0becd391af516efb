//! Reads from a disk tier over TCP. The reader verifies the checksums, as all readers of Citius do.

use super::Citius;
use super::server::CALL_TIMEOUT;
use crate::context::Context;
use crate::measure::Side;
use crate::raw::tcp::Workload;
use anyhow::{Context as _, Result, ensure};
use citius_bench::target::Folder;
use citius_bench::{Content, Files, Offsets, Run};
use citius_client::raw::Deadline;
use citius_wire::{CountersRequest, Free, Load, Read, ReadMode};
use std::collections::HashMap;
use std::fs::File;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

/// Eight times the memory, so that random reads move nothing up.
const SET_BYTES: usize = 1 << 30;
const MEMORY_BYTES: usize = 128 << 20;
/// Blocks of a file of zeros, which is loaded to push other blocks down.
const FILLER_BLOCKS: u32 = 96;

/// A folder with the file to read.
pub(crate) struct DataSet(tempfile::TempDir);

impl DataSet {
    pub(crate) fn new() -> Result<Self> {
        let set = Self(tempfile::Builder::new().prefix("citius-perf-disk-").tempdir().context("making a folder")?);
        File::create(set.0.path().join("filler"))?.set_len(u64::from(FILLER_BLOCKS) << 26)?;
        let folder = Folder { directory: set.0.path().to_owned(), must_sync: true };
        Run::new(&folder, &Files { prefix: "set-".to_owned(), count: 1, length: SET_BYTES as u64 }).create()?;
        Ok(set)
    }

    pub(crate) fn file(&self) -> PathBuf {
        self.0.path().join("set-0")
    }
}

/// A Citius that has the data set on its disk tier, and none of it in memory.
pub(crate) struct DiskTier(Citius);

impl DiskTier {
    pub(crate) fn start(context: &Context, data: &DataSet) -> Result<Option<Self>> {
        let folder = data.0.path().display();
        let flags =
            ["--mount", &format!("/data={folder}"), "--tier", &format!("ssd={folder}:8GiB"), "--eviction", "lru"];
        let Some(citius) = Citius::start_with(context, &[context.cores.server], MEMORY_BYTES, &flags)? else {
            return Ok(None);
        };
        citius.run_command(context, &["load", "/data/set-0"])?;
        let tier = Self(citius);
        tier.push_down(|index| index < 3)?;
        Ok(Some(tier))
    }

    /// Loads blocks of the filler as long as `goes_on` says so, and frees them again.
    fn push_down(&self, goes_on: impl Fn(u32) -> bool) -> Result<()> {
        let (mut connection, handle) = self.0.attach("/data/filler")?;
        let capability = self.0.open("/data/filler")?.capability;
        for index in (0..).take_while(|index| goes_on(*index)) {
            connection.call(
                &Load { capability: capability.clone(), index, reason: citius_wire::LoadReason::Requested },
                Deadline::after(CALL_TIMEOUT),
            )?;
        }
        connection.call(&Free { handle }, Deadline::after(CALL_TIMEOUT))?;
        // Lets the last move and the deletions end.
        std::thread::sleep(std::time::Duration::from_millis(500));
        rustix::fs::sync();
        Ok(())
    }

    /// Returns reads per second.
    fn read(&self, Workload { requests, length, depth }: Workload, seed: u64) -> Result<f64> {
        let (mut connection, handle) = self.0.attach("/data/set-0")?;
        let deadline = Deadline::after(CALL_TIMEOUT);
        let mut offsets = Offsets::new(seed, SET_BYTES, length);
        let mut in_flight = HashMap::new();
        let mut target = vec![0; length];
        let before = connection.call(&CountersRequest {}, deadline)?.disk_hits;
        let started = Instant::now();
        for received in 0..requests {
            if connection.buffered() < length || in_flight.len() <= depth - depth / 4 {
                while in_flight.len() < depth.min(requests - received) {
                    let offset = offsets.next_offset();
                    in_flight.insert(
                        connection.queue(&Read { handle, length: length as u32, offset, mode: ReadMode::Cache }),
                        offset,
                    );
                }
                connection.flush(deadline)?;
            }
            let offset = in_flight
                .remove(&connection.receive(length, deadline)?.request_id)
                .context("a reply without a request")?;
            connection.read_sectors(offset..offset + length as u64, 0, &mut target, deadline)?;
            ensure!(Content(0).matches(&target[..64], offset), "the bytes read differ from those written");
        }
        let rate = requests as f64 / started.elapsed().as_secs_f64();
        let disk_hits = connection.call(&CountersRequest {}, deadline)?.disk_hits - before;
        ensure!(disk_hits == requests as u64, "only {disk_hits} of {requests} reads came from the disk");
        Ok(rate)
    }
}

pub(crate) struct DiskReads<'a> {
    pub(crate) tier: &'a DiskTier,
    pub(crate) workload: Workload,
    /// Whether other blocks move down meanwhile.
    pub(crate) is_moving: bool,
}

impl Side for DiskReads<'_> {
    fn round(&mut self, seed: u64) -> Result<f64> {
        if !self.is_moving {
            return self.tier.read(self.workload, seed);
        }
        let is_reading = AtomicBool::new(true);
        std::thread::scope(|scope| {
            let mover = scope.spawn(|| self.tier.push_down(|_| is_reading.load(Ordering::Relaxed)));
            let rate = self.tier.read(self.workload, seed);
            is_reading.store(false, Ordering::Relaxed);
            mover.join().ok().context("the load has panicked")?.and(rate)
        })
    }
}
