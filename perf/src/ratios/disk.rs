//! Random reads from a disk tier over TCP, beside fio on the same file system: that of the temporary folder.

use super::{Spec, side};
use crate::citius::disk::{DataSet, DiskReads, DiskTier};
use crate::context::Context;
use crate::cpu;
use crate::measure::Constant;
use crate::raw::fio::Fio;
use crate::raw::tcp::Workload;
use crate::report::{Goal, Row};
use anyhow::Result;

pub(super) const READ_4K: Spec = Spec { name: "disk.read.4k", unit: "reads/s", goal: Goal::AtLeast(0.9) };

pub(super) fn read_4k(context: &Context) -> Result<Row> {
    beside_fio(READ_4K, context, Workload { requests: 60_000, length: 4 << 10, depth: 32 })
}

pub(super) const READ_1M: Spec = Spec { name: "disk.read.1m", unit: "reads/s", goal: Goal::AtLeast(0.95) };

pub(super) fn read_1m(context: &Context) -> Result<Row> {
    beside_fio(READ_1M, context, Workload { requests: 1_500, length: 1 << 20, depth: 8 })
}

fn beside_fio(spec: Spec, context: &Context, workload: Workload) -> Result<Row> {
    cpu::pin(context.cores.client)?;
    let data = DataSet::new()?;
    let tier = DiskTier::start(context, &data)?;
    let mut citius = tier.as_ref().map(|tier| DiskReads { tier, workload, is_moving: false });
    spec.measure(context, side(&mut citius), &mut Fio { file: data.file(), workload, core: context.cores.server })
}

/// One read at a time while a load pushes other blocks to the same disk, beside the same reads alone. A mean latency
/// that is half as long again is two thirds of the rate.
pub(super) const MOVING: Spec = Spec { name: "disk.moving", unit: "reads/s", goal: Goal::AtLeast(0.67) };

pub(super) fn moving(context: &Context) -> Result<Row> {
    cpu::pin(context.cores.client)?;
    let data = DataSet::new()?;
    let Some(tier) = &DiskTier::start(context, &data)? else {
        return MOVING.measure(context, None, &mut Constant(f64::NAN));
    };
    let workload = Workload { requests: 15_000, length: 4 << 10, depth: 1 };
    let [mut moving, mut alone] = [true, false].map(|is_moving| DiskReads { tier, workload, is_moving });
    MOVING.measure(context, Some(&mut moving), &mut alone)
}
