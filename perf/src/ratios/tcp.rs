//! Warm reads over TCP on one connection, with server and client on different cores.

use super::{Spec, side};
use crate::child::Server;
use crate::citius::reads::{Calls, Pipeline};
use crate::context::Context;
use crate::cpu;
use crate::raw::tcp::{Client, Metric, Reads, Workload};
use crate::raw::{Serve, Service, tls};
use crate::report::{Goal, Row};
use anyhow::Result;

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
    let workload = Workload { requests: 200_000, length: 4 << 10, depth: 32 };
    pipelined(READ_4K_D32, context, workload, Metric::RequestsPerServerSecond)
}

pub(super) const READ_1M_D4: Spec =
    Spec { name: "tcp.read.1m.d4", unit: "bytes per server CPU-second", goal: Goal::AtLeast(0.95) };

/// Four reads of 1 MiB in flight.
pub(super) fn read_1m_d4(context: &Context) -> Result<Row> {
    let workload = Workload { requests: 2_000, length: 1 << 20, depth: 4 };
    pipelined(READ_1M_D4, context, workload, Metric::BytesPerServerSecond)
}

pub(super) const TLS_READ_1M_D4: Spec =
    Spec { name: "tls.read.1m.d4", unit: "bytes per server CPU-second", goal: Goal::AtLeast(0.9) };

/// The same inside TLS, beside a bare rustls server.
pub(super) fn tls_read_1m_d4(context: &Context) -> Result<Row> {
    let (workload, metric) = (Workload { requests: 2_000, length: 1 << 20, depth: 4 }, Metric::BytesPerServerSecond);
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
