//! Metadata operations: stat over 64 connections, compared with an echo of frames of the same size, and create,
//! compared with the log alone.

use super::{Spec, side};
use crate::child::Server;
use crate::citius::Citius;
use crate::citius::creates::{self, Creates, SyncGroup};
use crate::context::Context;
use crate::cpu;
use crate::raw::echo::{EchoClient, Exchange, Metric, Sizes, Workload};
use crate::raw::log::Log;
use crate::raw::{Serve, Service};
use crate::report::{Goal, Row};
use anyhow::{Context as _, Result, ensure};
use citius_client::raw::Deadline;
use citius_client::{Config, MountOptions};
use citius_wire::{
    Batch, BatchReply, Encoder, EntryKind, FileInfo, FileKey, MountId, Operation, Outcome, Persistence, Serial, Target,
};
use std::net::ToSocketAddrs as _;
use std::time::Duration;

const CONNECTIONS: usize = 64;
/// Mount point of the folder with the file. Its metadata never expires, so stats are answered from the master's cache.
pub(super) const MOUNT: &str = "/data";
/// The path to stat. It is as long as typical paths of table files.
pub(super) const PATH: &str = "/data/warehouse/table/part-00001.parquet";
/// Time limit of the stat that determines the size of the replies.
const STAT_TIMEOUT: Duration = Duration::from_secs(30);

/// 32 stats in flight on each connection, each in its own frame.
pub(crate) const PIPELINED: Workload = Workload { connections: CONNECTIONS, requests: 16_000, depth: 32 };
/// One stat at a time on each connection.
pub(super) const UNPIPELINED: Workload = Workload { connections: CONNECTIONS, requests: 2_000, depth: 1 };
/// Four batches of 64 creates in flight.
pub(crate) const CREATES: creates::Workload = creates::Workload { batches: 200, batch: 64, depth: 4 };

pub(super) const PER_SECOND: &str = "requests/s";
const PER_SERVER_SECOND: &str = "requests per server CPU-second";

pub(super) const STAT_PIPELINED: Spec =
    Spec { name: "meta.stat.pipelined", unit: PER_SECOND, goal: Goal::AtLeast(0.5) };
pub(super) const STAT_PIPELINED_CPU: Spec =
    Spec { name: "meta.stat.pipelined.cpu", unit: PER_SERVER_SECOND, goal: Goal::None };
pub(super) const STAT_UNPIPELINED: Spec =
    Spec { name: "meta.stat.unpipelined", unit: PER_SECOND, goal: Goal::AtLeast(0.85) };
pub(super) const STAT_UNPIPELINED_CPU: Spec =
    Spec { name: "meta.stat.unpipelined.cpu", unit: PER_SERVER_SECOND, goal: Goal::None };
pub(super) const CREATE: Spec = Spec { name: "meta.create", unit: "creates/s", goal: Goal::AtLeast(0.5) };

pub(super) fn stat_pipelined(context: &Context) -> Result<Row> {
    stat(STAT_PIPELINED, context, PIPELINED, Metric::PerSecond)
}

pub(super) fn stat_pipelined_cpu(context: &Context) -> Result<Row> {
    stat(STAT_PIPELINED_CPU, context, PIPELINED, Metric::PerServerSecond)
}

pub(super) fn stat_unpipelined(context: &Context) -> Result<Row> {
    stat(STAT_UNPIPELINED, context, UNPIPELINED, Metric::PerSecond)
}

pub(super) fn stat_unpipelined_cpu(context: &Context) -> Result<Row> {
    stat(STAT_UNPIPELINED_CPU, context, UNPIPELINED, Metric::PerServerSecond)
}

/// Durable creates of must-cache files, in batches of 64 with four batches in flight. The baseline appends the same
/// bytes to a log of its own that Citius logs for these creates.
///
/// The baseline syncs after as many creates as shared one sync in Citius in the last round, according to the master's
/// metrics. This makes the comparison fair to both. If it synced after each batch of the client, it would sync twice as
/// often as Citius. If it waited for all creates in flight, it would wait longer than a server that replies at once.
pub(super) fn create(context: &Context) -> Result<Row> {
    cpu::pin(context.cores.client)?;
    let group = SyncGroup::of_all_in_flight(CREATES);
    let mut citius = Citius::start(context)?.map(|citius| Creates::on(citius, CREATES, group.clone())).transpose()?;
    CREATE.measure(context, side(&mut citius), &mut Log::open(context.cores.server, CREATES, group)?)
}

fn stat(spec: Spec, context: &Context, workload: Workload, metric: Metric) -> Result<Row> {
    cpu::pin(context.cores.client)?;
    let exchange = exchange(workload.depth);
    let mut citius = stats(context, workload, metric)?;
    let Sizes { request_bytes, reply_bytes } = exchange.sizes;
    let service = Service::Echo { request_bytes, reply_bytes };
    let server = Server::start(&Serve { core: context.cores.server, service })?;
    let address = server.address;
    let mut echo = EchoClient::connect(address, exchange, workload, metric, Box::new(move || server.cpu_time()))?;
    spec.measure(context, side(&mut citius), &mut echo)
}

/// Citius with the file to stat.
pub(crate) fn stats(context: &Context, workload: Workload, metric: Metric) -> Result<Option<EchoClient>> {
    let Some(citius) = Citius::start(context)? else { return Ok(None) };
    let exchange = exchange(workload.depth);
    let folder = mount_folder(&citius)?;
    let mut master = citius.master()?;
    let deadline = Deadline::after(STAT_TIMEOUT);
    master.queue(&stat_of_path());
    master.flush(deadline)?;
    let reply = master.receive(0, deadline)?;
    ensure!(
        matches!(master.reply::<Batch>()?.results.first(), Some(Ok(Outcome::Info(info))) if info.path == PATH)
            && reply.frame_bytes() == exchange.sizes.reply_bytes,
        "a stat was answered by {} bytes and not the {} that the echo answers with",
        reply.frame_bytes(),
        exchange.sizes.reply_bytes
    );
    let master = citius.endpoint()?.master;
    let address = master.to_socket_addrs()?.next().context("the master has no address")?;
    let exchange = Exchange { credentials: Some(citius.credentials(Target::Master)?), ..exchange };
    let time = Box::new(move || {
        let _lives_as_long = &folder;
        citius.cpu_time()
    });
    EchoClient::connect(address, exchange, workload, metric, time).map(Some)
}

/// Mounts a folder that has the file [`PATH`].
pub(super) fn mount_folder(citius: &Citius) -> Result<tempfile::TempDir> {
    let folder = tempfile::Builder::new().prefix("citius-perf-data-").tempdir().context("making a folder")?;
    let file = folder.path().join(PATH.trim_start_matches(MOUNT).trim_start_matches('/'));
    std::fs::create_dir_all(file.parent().context("a file is in a folder")?)?;
    std::fs::write(&file, "x")?;
    let uri = folder.path().to_str().context("the folder for temporary files is not UTF-8")?;
    let options = MountOptions { sync_interval_ms: Some(-1), ..MountOptions::default() };
    citius.client(Config::default())?.mount_add(MOUNT, uri, options)?;
    Ok(folder)
}

fn stat_of_path() -> Batch {
    Batch { first: Serial(1), operations: vec![Operation::Stat { path: PATH.to_owned() }] }
}

/// Encodes `depth` stats as Citius frames, and determines the size of their replies.
fn exchange(depth: usize) -> Exchange {
    let mut encoder = Encoder::default();
    let mut requests = Vec::new();
    let mut reply = Vec::new();
    for id in 1..=depth {
        encoder.request(&mut requests, id as u64, &stat_of_path(), 0);
    }
    let info = FileInfo {
        path: PATH.to_owned(),
        kind: EntryKind::File,
        length: 1,
        modified_ms: 1,
        version: FileKey([1; 16]),
        persistence: Persistence::Persisted,
        block_bytes: 64 << 20,
        mount: MountId(1),
        is_mount: false,
        attributes: None,
        has_acl: false,
        etag: None,
        own: Default::default(),
    };
    encoder.reply::<Batch>(&mut reply, 1, &Ok(BatchReply { results: vec![Ok(Outcome::Info(info))] }));
    let sizes = Sizes { request_bytes: requests.len() / depth, reply_bytes: reply.len() };
    Exchange { credentials: None, requests, sizes }
}
