//! Loading many small objects, and writing a long stream, through Citius.

use super::Citius;
use super::cold::{MOUNT, mount};
use crate::context::Context;
use crate::cpu::{Stopwatch, TimeSpent};
use crate::measure::Side;
use crate::raw::plain::RETAINED_BYTES_MAX;
use anyhow::Result;
use citius_client::{Client, Config, CreateOptions, WriteType};
use citius_testbed::servers::SeaweedFs;
use std::sync::{Arc, LazyLock};

/// Files loaded at the same time.
const JOBS: &str = "64";

/// Bytes of each write call, as in the baseline.
const APPEND_BYTES: usize = 4 << 20;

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

/// Writes a file of equal bytes, so that generating the data is not part of a measurement.
pub(crate) fn write_constant(client: &Client, path: &str, bytes: usize, write_type: WriteType) -> Result<()> {
    static CONTENT: LazyLock<Vec<u8>> = LazyLock::new(|| vec![7; APPEND_BYTES]);
    let mut writer = client.create(path, CreateOptions { write_type, ..CreateOptions::default() })?;
    for start in (0..bytes).step_by(APPEND_BYTES) {
        writer.append(&CONTENT[..APPEND_BYTES.min(bytes - start)])?;
    }
    writer.close()?;
    Ok(())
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
        let path = format!("{MOUNT}/stream");
        let client = self.citius.client(Config::default())?;
        let stopwatch = Stopwatch::start(Some(self.citius.process()))?;
        write_constant(&client, &path, self.bytes, WriteType::CacheThrough)?;
        let speed = self.bytes as f64 / self.time_spent.insert(stopwatch.stop()?).seconds;
        client.delete(&path, false)?;
        self.runtime.block_on(self.server.reclaim(RETAINED_BYTES_MAX))?;
        Ok(speed)
    }

    fn cpu_seconds(&self) -> Option<f64> {
        self.time_spent.map(|spent| spent.cpu_seconds)
    }
}
