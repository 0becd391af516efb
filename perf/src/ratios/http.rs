//! Cached reads while the HTTP port of the same process is flooded, compared with the same reads in peace.

use super::Spec;
use crate::citius::flood::Flood;
use crate::citius::reads::Calls;
use crate::context::Context;
use crate::cpu::{self, Cores};
use crate::measure::{Constant, Side};
use crate::raw::tcp::Workload;
use crate::report::{Goal, Row};
use anyhow::Result;
use std::net::SocketAddr;

pub(super) const FLOOD: Spec = Spec { name: "http.flood.read.p99", unit: "ns", goal: Goal::AtMost(1.1) };

/// One read of 4 KiB at a time, over TCP. The HTTP server shares its core with the shard.
pub(super) fn flood(context: &Context) -> Result<Row> {
    cpu::pin(context.cores.client)?;
    let workload = Workload { requests: 100_000, length: 4 << 10, depth: 1 };
    let Some(calls) = &Calls::new(context, workload)? else {
        return FLOOD.measure(context, None, &mut Constant(f64::NAN));
    };
    let flood = Some((calls.http_address()?, context.cores));
    FLOOD.measure(context, Some(&mut Tail { calls, flood }), &mut Tail { calls, flood: None })
}

struct Tail<'a> {
    calls: &'a Calls,
    flood: Option<(SocketAddr, Cores)>,
}

impl Side for Tail<'_> {
    fn round(&mut self, seed: u64) -> Result<f64> {
        let _flood = self.flood.map(|(address, cores)| Flood::start(address, cores)).transpose()?;
        // The first pass lets the server accept the hostile clients, or close those of the previous round.
        self.calls.latencies(seed)?;
        Ok(self.calls.latencies(seed)?.percentile(99.0) as f64)
    }
}
