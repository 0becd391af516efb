//! Cached small reads of a client that counts its calls, as is the default, beside one that does not.

use super::{Spec, side};
use crate::citius::Citius;
use crate::citius::mapped::{Mapped, ReadLatency};
use crate::citius::reads::Calls;
use crate::context::Context;
use crate::cpu;
use crate::measure::{Constant, Side};
use crate::raw::tcp::Workload;
use crate::report::{Goal, Row};
use anyhow::Result;
use citius_client::Config;

pub(super) const MAPPED: Spec = Spec { name: "counting.shm.4k", unit: "ns", goal: Goal::AtMost(1.1) };

/// The workload of `shm.read.4k.p50`.
pub(super) fn mapped(context: &Context) -> Result<Row> {
    pair(MAPPED, context, |config| {
        let mapped = Citius::start(context)?.map(|citius| Mapped::with(citius, context, config)).transpose()?;
        Ok(mapped.map(|mapped| ReadLatency { mapped, length: 4 << 10, batches: 300 }))
    })
}

pub(super) const TCP: Spec = Spec { name: "counting.tcp.4k", unit: "ns", goal: Goal::AtMost(1.05) };

/// The workload of `tcp.read.4k.d1.p50`.
pub(super) fn tcp(context: &Context) -> Result<Row> {
    pair(TCP, context, |config| Calls::with(context, Workload { requests: 20_000, length: 4 << 10, depth: 1 }, config))
}

fn pair<S: Side>(spec: Spec, context: &Context, start: impl Fn(Config) -> Result<Option<S>>) -> Result<Row> {
    cpu::pin(context.cores.client)?;
    let Some(mut baseline) = start(Config { counts_calls: false, ..Config::default() })? else {
        return spec.measure(context, None, &mut Constant(f64::NAN));
    };
    spec.measure(context, side(&mut start(Config::default())?), &mut baseline)
}
