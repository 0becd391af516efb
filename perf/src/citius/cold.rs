//! Reads of data that is only in the under-store, an S3 server on this machine. Both sides read the same object.

use super::Citius;
use super::server::one_file;
use crate::context::Context;
use crate::cpu::{Stopwatch, TimeSpent};
use crate::measure::Side;
use anyhow::{Context as _, Result, bail, ensure};
use citius_bench::{Content, Offsets, Run};
use citius_client::{Client, Config, MountOptions, MountTraffic, WriteType};
use citius_testbed::servers::SeaweedFs;
use std::sync::Arc;
use std::time::Duration;

/// Bytes of each read call in a sequential read.
const CALL_BYTES: usize = 4 << 20;
/// Path of the mount of the bucket.
pub(crate) const MOUNT: &str = "/s3";
/// Key of the object in the bucket.
pub(crate) const KEY: &str = "object-0";
/// Interval between queries of the mount's traffic. It is longer than a heartbeat, with which workers report the
/// traffic.
const TRAFFIC_POLL_INTERVAL: Duration = Duration::from_millis(1200);
/// Number of queries before giving up.
const TRAFFIC_POLLS_MAX: usize = 10;

/// Citius with a mounted S3 server, which has one object written by Citius.
pub(crate) struct Cold {
    citius: Citius,
    bytes: usize,
    _server: Arc<SeaweedFs>,
}

impl Cold {
    /// Has Citius write an object of `bytes` bytes to an S3 server. Returns `None` if only baselines are measured.
    pub(crate) fn new(context: &Context, server: &Arc<SeaweedFs>, bytes: usize) -> Result<Option<Self>> {
        Self::start_with(Citius::start(context)?, server, bytes)
    }

    /// As [`Cold::new`], with Citius on the client's core.
    pub(crate) fn on_client_core(context: &Context, server: &Arc<SeaweedFs>, bytes: usize) -> Result<Option<Self>> {
        Self::start_with(Citius::start_on_client_core(context)?, server, bytes)
    }

    fn start_with(citius: Option<Citius>, server: &Arc<SeaweedFs>, bytes: usize) -> Result<Option<Self>> {
        let Some(citius) = citius else { return Ok(None) };
        mount(&citius, server)?;
        let (library, files) = one_file(citius.client(Config::default())?, &Self::path(), bytes, WriteType::default());
        Run::new(&library, &files).create()?;
        Ok(Some(Self { citius, bytes, _server: Arc::clone(server) }))
    }

    fn path() -> String {
        format!("{MOUNT}/{KEY}")
    }

    /// Frees the object in all workers. Returns a new client, since clients keep the blocks that they have mapped.
    fn evict(&self) -> Result<Client> {
        let client = self.citius.client(Config::default())?;
        client.open(&Self::path())?.free()?;
        Ok(client)
    }

    /// Bytes read from the under-store so far by all processes of Citius.
    fn bytes_fetched(client: &Client) -> Result<u64> {
        Ok(Self::traffic(client)?.read_bytes)
    }

    fn traffic(client: &Client) -> Result<MountTraffic> {
        let mut mounts = client.mounts()?.into_iter();
        Ok(*mounts.find(|mount| mount.path == MOUNT).context("the mount does not exist")?.traffic)
    }

    /// Requests sent to the under-store so far. Waits until three consecutive queries return the same number.
    fn requests(client: &Client) -> Result<u64> {
        let now = || Self::traffic(client).map(|traffic| traffic.read_requests + traffic.other_requests);
        let mut seen = 0;
        let mut last = now()?;
        for _ in 0..TRAFFIC_POLLS_MAX {
            std::thread::sleep(TRAFFIC_POLL_INTERVAL);
            let next = now()?;
            seen = if next == last { seen + 1 } else { 0 };
            last = next;
            if seen == 2 {
                return Ok(last);
            }
        }
        bail!("the number of requests does not stop growing");
    }

    /// Reads the whole object once.
    fn read(client: &Client, buffer: &mut [u8]) -> Result<()> {
        let file = client.open(&Self::path())?;
        let mut offset = 0;
        for part in buffer.chunks_mut(CALL_BYTES) {
            ensure!(file.read_at(part, offset)? == part.len(), "short read at offset {offset}");
            offset += part.len() as u64;
        }
        Ok(())
    }

    /// Bytes read from the under-store since it was `before`. Waits until two consecutive queries return the same
    /// number.
    fn bytes_fetched_since(client: &Client, before: u64) -> Result<u64> {
        let mut last = before;
        for _ in 0..TRAFFIC_POLLS_MAX {
            std::thread::sleep(TRAFFIC_POLL_INTERVAL);
            let now = Self::bytes_fetched(client)?;
            if now > before && now == last {
                return Ok(now - before);
            }
            last = now;
        }
        bail!("a cold read fetched no bytes");
    }
}

/// Mounts the server's bucket.
pub(crate) fn mount(citius: &Citius, server: &SeaweedFs) -> Result<()> {
    let uri = format!("s3://{}", server.s3().name());
    citius.client(Config::default())?.mount_add(MOUNT, &uri, mount_options(server))?;
    Ok(())
}

fn mount_options(server: &SeaweedFs) -> MountOptions {
    let (key, secret) = server.s3().keys();
    let options = [
        ("aws_endpoint", server.s3().endpoint()),
        ("aws_access_key_id", key),
        ("aws_secret_access_key", secret),
        ("aws_region", "us-east-1"),
        ("aws_allow_http", "true"),
    ];
    let options = options.map(|(name, value)| (name.to_owned(), value.into())).to_vec();
    MountOptions { options, ..MountOptions::default() }
}

/// Throughput of reading the object once, mapped block by block, into an existing buffer, in bytes per second.
pub(crate) struct Sequential {
    cold: Cold,
    buffer: Vec<u8>,
    time_spent: Option<TimeSpent>,
}

impl Sequential {
    pub(crate) fn new(cold: Cold) -> Self {
        Self { buffer: vec![1; cold.bytes], cold, time_spent: None }
    }
}

impl Side for Sequential {
    fn round(&mut self, _seed: u64) -> Result<f64> {
        let client = self.cold.evict()?;
        self.buffer.fill(1);
        let stopwatch = Stopwatch::start(Some(self.cold.citius.process()))?;
        Cold::read(&client, &mut self.buffer)?;
        let time_spent = self.time_spent.insert(stopwatch.stop()?);
        ensure!(Content(0).matches(&self.buffer, 0), "the bytes read differ from those written");
        Ok(self.buffer.len() as f64 / time_spent.seconds)
    }

    fn cpu_seconds(&self) -> Option<f64> {
        self.time_spent.map(|spent| spent.cpu_seconds)
    }
}

/// Which of two reads of the object is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pass {
    First,
    Second,
}

/// Requests sent to the under-store while the object is read once.
pub(crate) struct Requests {
    cold: Cold,
    pass: Pass,
    buffer: Vec<u8>,
}

impl Requests {
    pub(crate) fn new(cold: Cold, pass: Pass) -> Self {
        Self { buffer: vec![1; cold.bytes], cold, pass }
    }
}

impl Side for Requests {
    fn round(&mut self, _seed: u64) -> Result<f64> {
        let client = self.cold.evict()?;
        if self.pass == Pass::Second {
            Cold::read(&client, &mut self.buffer)?;
        }
        let before = Cold::requests(&client)?;
        self.buffer.fill(1);
        Cold::read(&client, &mut self.buffer)?;
        ensure!(Content(0).matches(&self.buffer, 0), "the bytes read differ from those written");
        Ok((Cold::requests(&client)? - before) as f64)
    }
}

/// Bytes fetched for one read of 4 KiB from an object that is not cached.
pub(crate) struct Small(pub(crate) Cold);

impl Side for Small {
    fn round(&mut self, seed: u64) -> Result<f64> {
        let client = self.0.evict()?;
        let before = Cold::bytes_fetched(&client)?;
        let offset = Offsets::new(seed, self.0.bytes, SMALL_BYTES).next_offset();
        let mut target = [0; SMALL_BYTES];
        let file = client.open(&Cold::path())?;
        ensure!(
            file.read_at(&mut target, offset)? == SMALL_BYTES && Content(0).matches(&target, offset),
            "the bytes read differ from those written"
        );
        Ok(Cold::bytes_fetched_since(&client, before)? as f64)
    }
}

/// Size of a small read.
pub(crate) const SMALL_BYTES: usize = 4 << 10;
