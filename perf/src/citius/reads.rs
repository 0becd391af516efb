//! Warm reads over TCP: one at a time with the call that programs use, and on one connection with many in flight.
//!
//! Both verify the checksums of the data, as all readers of Citius do.

use super::Citius;
use super::server::{CALL_TIMEOUT, WORKING_SET, one_file};
use crate::context::Context;
use crate::measure::Side;
use crate::raw::tcp::{Metric, Workload};
use anyhow::{Context as _, Result, bail};
use citius_bench::target::Library;
use citius_bench::{Files, Latencies, Offsets, Run};
use citius_client::raw::{Connection, Deadline};
use citius_client::{Config, Local, WriteType};
use citius_wire::{Handle, Read, ReadMode};
use std::collections::VecDeque;
use std::hint::black_box;

/// Configuration for reading over TCP only, without mapping.
fn remote() -> Config {
    Config { local: Local::Never, ..Config::default() }
}

/// Reads with the library, one at a time.
pub(crate) struct Calls {
    citius: Citius,
    library: Library,
    files: Files,
    workload: Workload,
}

impl Calls {
    /// Returns `None` if only baselines are measured.
    pub(crate) fn new(context: &Context, workload: Workload) -> Result<Option<Self>> {
        Self::with(context, workload, Config::default())
    }

    /// The same with other settings of the client.
    pub(crate) fn with(context: &Context, workload: Workload, config: Config) -> Result<Option<Self>> {
        let Some(citius) = Citius::start(context)? else { return Ok(None) };
        citius.fill(context.working_set_bytes)?;
        let client = citius.client(Config { local: Local::Never, ..config })?;
        let (library, files) = one_file(client, WORKING_SET, context.working_set_bytes, WriteType::MustCache);
        Ok(Some(Self { citius, library, files, workload }))
    }

    pub(crate) fn http_address(&self) -> Result<std::net::SocketAddr> {
        Ok(self.citius.client(remote())?.cluster()?.http_address.parse()?)
    }

    /// Times each read of one round.
    pub(crate) fn latencies(&self, seed: u64) -> Result<Latencies> {
        // Fails early if the server process has ended, at the cost of one check each round.
        self.citius.cpu_time()?;
        let run = Run { operations_max: self.workload.requests as u64, seed, ..Run::new(&self.library, &self.files) };
        Ok(run.measure(citius_bench::Workload::Random, self.workload.length as u64)?.latencies)
    }
}

impl Side for Calls {
    /// Returns the median time of a read in nanoseconds.
    fn round(&mut self, seed: u64) -> Result<f64> {
        Ok(self.latencies(seed)?.percentile(50.0) as f64)
    }
}

/// Reads on one connection, with a constant number of requests in flight.
pub(crate) struct Pipeline {
    citius: Citius,
    connection: Connection,
    handle: Handle,
    set_bytes: usize,
    workload: Workload,
    metric: Metric,
}

impl Pipeline {
    /// Returns `None` if only baselines are measured. `flags` are those of `citius local`.
    pub(crate) fn new(context: &Context, workload: Workload, metric: Metric, flags: &[&str]) -> Result<Option<Self>> {
        let memory_bytes = Citius::memory_bytes(context.working_set_bytes);
        let Some(citius) = Citius::start_with(context, &[context.cores.server], memory_bytes, flags)? else {
            return Ok(None);
        };
        citius.fill(context.working_set_bytes)?;
        let (connection, handle) = citius.attach(WORKING_SET)?;
        Ok(Some(Self { citius, connection, handle, set_bytes: context.working_set_bytes, workload, metric }))
    }

    fn queue(&mut self, offset: u64) {
        let length = self.workload.length as u32;
        self.connection.queue(&Read { handle: self.handle, length, offset, mode: ReadMode::Cache });
    }

    /// Sends new requests when no complete reply is left in the buffer, as the baseline's client does.
    fn run(&mut self, offsets: &mut Offsets) -> Result<()> {
        let workload = self.workload;
        let deadline = Deadline::after(CALL_TIMEOUT);
        let mut in_flight = VecDeque::with_capacity(workload.depth);
        let mut target = vec![0; workload.length];
        let mut to_send = workload.requests;
        let mut to_receive = workload.requests;
        while to_receive > 0 {
            while to_send > 0 && in_flight.len() < workload.depth {
                let offset = offsets.next_offset();
                self.queue(offset);
                in_flight.push_back(offset);
                to_send -= 1;
            }
            self.connection.flush(deadline)?;
            loop {
                let offset = in_flight.pop_front().context("a reply without a request")?;
                let reply = self.connection.receive(workload.length, deadline)?;
                self.connection.read_sectors(offset..offset + workload.length as u64, 0, &mut target, deadline)?;
                black_box(&mut target);
                to_receive -= 1;
                if in_flight.is_empty() || self.connection.buffered() < reply.frame_bytes() {
                    break;
                }
            }
        }
        Ok(())
    }
}

impl Side for Pipeline {
    fn round(&mut self, seed: u64) -> Result<f64> {
        let workload = self.workload;
        let mut offsets = Offsets::new(seed, self.set_bytes, workload.length);
        let before = self.citius.cpu_time()?;
        self.run(&mut offsets)?;
        let server_seconds = (self.citius.cpu_time()? - before).as_secs_f64();
        Ok(match self.metric {
            Metric::RequestsPerServerSecond => workload.requests as f64 / server_seconds,
            Metric::BytesPerServerSecond => (workload.requests * workload.length) as f64 / server_seconds,
            Metric::MedianLatency => bail!("latency is not measured with requests in a pipeline"),
        })
    }
}
