//! Warm reads over TCP on one connection, with server and client on different cores.

use super::{Spec, side};
use crate::child::Server;
use crate::citius::Citius;
use crate::citius::mapped::{Mapped, ReadLatency};
use crate::citius::reads::{Calls, Pipeline};
use crate::context::Context;
use crate::cpu;
use crate::measure::Side;
use crate::raw::tcp::{Client, Metric, Reads, Workload};
use crate::raw::{Serve, Service, tls};
use crate::report::{Goal, Row};
use anyhow::{Context as _, Result};

const SMALL_READS: Workload = Workload { requests: 200_000, length: 4 << 10, depth: 32 };
const LARGE_READS: Workload = Workload { requests: 2_000, length: 1 << 20, depth: 4 };

pub(super) const READ_4K_D1_P50: Spec = Spec { name: "tcp.read.4k.d1.p50", unit: "ns", goal: Goal::AtMost(1.5) };

/// One read of 4 KiB at a time.
pub(super) fn read_4k_d1_p50(context: &Context) -> Result<Row> {
    let workload = Workload { requests: 20_000, length: 4 << 10, depth: 1 };
    let mut baseline = baseline(context, workload, Metric::MedianLatency)?;
    READ_4K_D1_P50.measure(context, side(&mut Calls::new(context, workload)?), &mut baseline)
}

pub(super) const READ_4K_D32: Spec =
    Spec { name: "tcp.read.4k.d32", unit: "requests per server CPU-second", goal: Goal::AtLeast(0.85) };

/// 32 reads of 4 KiB in flight.
pub(super) fn read_4k_d32(context: &Context) -> Result<Row> {
    pipelined(READ_4K_D32, context, SMALL_READS, Metric::RequestsPerServerSecond)
}

pub(super) const READ_1M_D4: Spec =
    Spec { name: "tcp.read.1m.d4", unit: "bytes per server CPU-second", goal: Goal::AtLeast(0.95) };

/// Four reads of 1 MiB in flight.
pub(super) fn read_1m_d4(context: &Context) -> Result<Row> {
    pipelined(READ_1M_D4, context, LARGE_READS, Metric::BytesPerServerSecond)
}

pub(super) const TLS_READ_1M_D4: Spec =
    Spec { name: "tls.read.1m.d4", unit: "bytes per server CPU-second", goal: Goal::AtLeast(0.9) };

/// The same inside TLS, beside a bare rustls server.
pub(super) fn tls_read_1m_d4(context: &Context) -> Result<Row> {
    let workload = LARGE_READS;
    let metric = Metric::BytesPerServerSecond;
    cpu::pin(context.cores.client)?;
    let set_bytes = context.working_set_bytes;
    let service = Service::Tls { bytes: set_bytes, pages: context.pages };
    let server = Server::start(&Serve { core: context.cores.server, service })?;
    let client = Client::connect_with(server.address, tls::connect)?;
    let mut baseline = Reads { server, client, workload, set_bytes, metric };
    // Such a server refuses plain TCP, so its clients use TLS.
    let mut citius = Pipeline::new(context, workload, metric, &["--tls=always"])?;
    TLS_READ_1M_D4.measure(context, side(&mut citius), &mut baseline)
}

pub(super) const EPOLL_4K: Spec = Spec { name: "epoll.read.4k.d32", goal: Goal::AtLeast(0.7), ..READ_4K_D32 };
pub(super) const EPOLL_1M: Spec = Spec { name: "epoll.read.1m.d4", goal: Goal::AtLeast(0.9), ..READ_1M_D4 };
pub(super) const EPOLL_MAPPED: Spec = Spec { name: "epoll.shm.read.4k.p50", unit: "ns", goal: Goal::AtMost(1.05) };

pub(super) fn epoll_4k(context: &Context) -> Result<Row> {
    engines(EPOLL_4K, context, |flag| Pipeline::new(context, SMALL_READS, Metric::RequestsPerServerSecond, &[flag]))
}

pub(super) fn epoll_1m(context: &Context) -> Result<Row> {
    engines(EPOLL_1M, context, |flag| Pipeline::new(context, LARGE_READS, Metric::BytesPerServerSecond, &[flag]))
}

pub(super) fn epoll_mapped(context: &Context) -> Result<Row> {
    engines(EPOLL_MAPPED, context, |flag| {
        let citius = Citius::start_with(
            context,
            &[context.cores.server],
            Citius::memory_bytes(context.working_set_bytes),
            &[flag],
        )?;
        citius
            .map(|citius| Ok(ReadLatency { mapped: Mapped::on(citius, context)?, length: 4 << 10, batches: 300 }))
            .transpose()
    })
}

/// A worker on epoll beside one on io_uring.
fn engines<S: Side>(spec: Spec, context: &Context, start: impl Fn(&str) -> Result<Option<S>>) -> Result<Row> {
    cpu::pin(context.cores.client)?;
    let mut baseline = start("--io-engine=io_uring")?.context("both sides of this ratio need the program citius")?;
    spec.measure(context, side(&mut start("--io-engine=epoll")?), &mut baseline)
}

fn pipelined(spec: Spec, context: &Context, workload: Workload, metric: Metric) -> Result<Row> {
    let mut baseline = baseline(context, workload, metric)?;
    spec.measure(context, side(&mut Pipeline::new(context, workload, metric, &[])?), &mut baseline)
}

/// The blocking TCP server in a separate process.
fn baseline(context: &Context, workload: Workload, metric: Metric) -> Result<Reads> {
    cpu::pin(context.cores.client)?;
    let set_bytes = context.working_set_bytes;
    let service = Service::Tcp { bytes: set_bytes, pages: context.pages };
    let server = Server::start(&Serve { core: context.cores.server, service })?;
    let client = Client::connect(server.address)?;
    Ok(Reads { server, client, workload, set_bytes, metric })
}
