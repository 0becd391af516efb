//! Loading many small objects, and writing a long stream, through Citius.

use super::Citius;
use super::cold::{MOUNT, mount};
use super::server::write_seconds;
use crate::context::Context;
use crate::cpu::{Stopwatch, TimeSpent};
use crate::measure::Side;
use crate::raw::plain::RETAINED_BYTES_MAX;
use anyhow::Result;
use citius_client::{Config, WriteType};
use citius_testbed::servers::SeaweedFs;
use std::sync::Arc;

/// Files loaded at the same time.
const JOBS: &str = "64";

/// Loads a directory of objects that are not cached, with `citius load`.
pub(crate) struct Load<'a> {
    context: &'a Context,
    citius: Citius,
    directory: String,
    count: usize,
    time_spent: Option<TimeSpent>,
    _server: Arc<SeaweedFs>,
}

impl<'a> Load<'a> {
    /// Returns `None` if only baselines are measured.
    pub(crate) fn new(
        context: &'a Context,
        server: &Arc<SeaweedFs>,
        directory: &str,
        count: usize,
    ) -> Result<Option<Self>> {
        let Some(citius) = Citius::start_on_client_core(context)? else { return Ok(None) };
        mount(&citius, server)?;
        let directory = format!("{MOUNT}/{directory}");
        Ok(Some(Self { context, citius, directory, count, time_spent: None, _server: Arc::clone(server) }))
    }
}

impl Side for Load<'_> {
    /// Returns objects per second.
    fn round(&mut self, _seed: u64) -> Result<f64> {
        self.citius.run_command(self.context, &["--quiet", "free", &self.directory])?;
        let stopwatch = Stopwatch::start(Some(self.citius.process()))?;
        self.citius.run_command(self.context, &["--quiet", "load", "--jobs", JOBS, &self.directory])?;
        Ok(self.count as f64 / self.time_spent.insert(stopwatch.stop()?).seconds)
    }

    fn cpu_seconds(&self) -> Option<f64> {
        self.time_spent.map(|spent| spent.cpu_seconds)
    }
}

/// Writes a file through to the under-store.
pub(crate) struct Stream {
    citius: Citius,
    bytes: usize,
    time_spent: Option<TimeSpent>,
    server: Arc<SeaweedFs>,
    runtime: tokio::runtime::Runtime,
}

impl Stream {
    /// Returns `None` if only baselines are measured.
    pub(crate) fn new(context: &Context, server: &Arc<SeaweedFs>, bytes: usize) -> Result<Option<Self>> {
        let Some(citius) = Citius::start_on_client_core(context)? else { return Ok(None) };
        mount(&citius, server)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(Some(Self { citius, bytes, time_spent: None, server: Arc::clone(server), runtime }))
    }
}

impl Side for Stream {
    /// Returns bytes per second.
    fn round(&mut self, _seed: u64) -> Result<f64> {
        let path = format!("{MOUNT}/stream-0");
        let client = self.citius.client(Config::default())?;
        let stopwatch = Stopwatch::start(Some(self.citius.process()))?;
        write_seconds(&client, &path, self.bytes, WriteType::CacheThrough)?;
        let speed = self.bytes as f64 / self.time_spent.insert(stopwatch.stop()?).seconds;
        client.delete(&path, false)?;
        self.runtime.block_on(self.server.reclaim(RETAINED_BYTES_MAX))?;
        Ok(speed)
    }

    fn cpu_seconds(&self) -> Option<f64> {
        self.time_spent.map(|spent| spent.cpu_seconds)
    }
}
