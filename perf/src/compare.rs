//! The master of this build beside that of another: creates, stats, memory, and the time of a restart.
//!
//! The goals are those for the release that brought several masters, against the one before it.

use crate::citius::Citius;
use crate::citius::creates::{Creates, SyncGroup};
use crate::citius::namespace::Namespace;
use crate::context::Context;
use crate::cpu;
use crate::measure::{Constant, Side, interleave};
use crate::memory::HUGEPAGE_BYTES;
use crate::ratios::meta::{self, CREATES, PIPELINED};
use crate::raw::echo::Metric;
use crate::report::{self, Goal, Row};
use anyhow::{Context as _, Result};
use clap::{Args, ValueEnum};
use std::io::Write as _;
use std::path::PathBuf;

/// A round of creates takes a tenth of a second, and depends on the disk.
const CREATE_ROUNDS: u32 = 31;
const STAT_ROUNDS: u32 = 9;
const RESTART_ROUNDS: u32 = 3;
/// Files in the namespaces that are compared.
const FILES_COMPARED: usize = 1_000_000;
/// The baselines of the large namespace, which only this build fills.
const BYTES_PER_FILE_MAX: f64 = 130.0;
const SECONDS_PER_MILLION_MAX: f64 = 0.5;

const MEMORY_UNIT: &str = "resident bytes a file";
const RESTART_UNIT: &str = "s per million files";

#[derive(Args)]
pub(crate) struct CompareArgs {
    /// The `citius` program to compare with.
    #[arg(value_name = "OTHER")]
    other: PathBuf,
    /// The `citius` program to measure [default: the one beside this program].
    #[arg(long, value_name = "PROGRAM")]
    citius: Option<PathBuf>,
    /// Measure only these parts.
    #[arg(long, value_delimiter = ',')]
    only: Vec<Part>,
    /// Number of files in the large namespace.
    #[arg(long, default_value_t = 10_000_000)]
    files: usize,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Part {
    /// The workload of `meta.create`, with each server on one core.
    Create,
    /// The same with two cores, which the master shares with the client.
    TwoCores,
    /// The same with three masters, against one of the other build.
    ThreeMasters,
    /// The workload of `meta.stat.pipelined`.
    Stat,
    /// Memory of the master, and its restart after kill -9, with a million files.
    Million,
    /// The same for the large namespace, against fixed limits.
    Large,
}

pub(crate) fn run(args: &CompareArgs) -> Result<()> {
    let context = |program| Context::new(1, HUGEPAGE_BYTES, 1, Some(crate::citius_to_measure(program)?));
    let this = context(args.citius.clone())?;
    let other = context(Some(args.other.clone()))?;
    let mut rows = Vec::new();
    for part in if args.only.is_empty() { Part::value_variants() } else { &args.only } {
        writeln!(std::io::stderr(), "{part:?} ...")?;
        rows.extend(measure(*part, &this, &other, args.files).with_context(|| format!("{part:?}"))?);
    }
    Ok(writeln!(std::io::stdout(), "{}", report::table(&rows))?)
}

fn measure(part: Part, this: &Context, other: &Context, files: usize) -> Result<Vec<Row>> {
    let creates = |citius| Creates::on(citius, CREATES, SyncGroup::of_all_in_flight(CREATES));
    cpu::unpin(this.cores)?;
    Ok(match part {
        Part::Create => {
            cpu::pin(this.cores.client)?;
            let side = |context| creates(Citius::start(context)?.context("no program")?);
            vec![row("create", "creates/s", Goal::AtLeast(2.0), CREATE_ROUNDS, (side(this)?, side(other)?))?]
        }
        Part::TwoCores => {
            let side = |context| creates(Citius::start_cluster(context, 1)?);
            vec![row("create.two-cores", "creates/s", Goal::None, CREATE_ROUNDS, (side(this)?, side(other)?))?]
        }
        Part::ThreeMasters => {
            let sides = (creates(Citius::start_cluster(this, 3)?)?, creates(Citius::start_cluster(other, 1)?)?);
            vec![row("create.three-masters", "creates/s", Goal::AtLeast(1.0), CREATE_ROUNDS, sides)?]
        }
        Part::Stat => {
            cpu::pin(this.cores.client)?;
            let side = |context| meta::stats(context, PIPELINED, Metric::PerSecond)?.context("no program");
            vec![row("stat.pipelined", "requests/s", Goal::AtLeast(1.5), STAT_ROUNDS, (side(this)?, side(other)?))?]
        }
        Part::Million => {
            let sides = (Namespace::fill(this, FILES_COMPARED)?, Namespace::fill(other, FILES_COMPARED)?);
            let memory = (Constant(sides.0.bytes_per_file), Constant(sides.1.bytes_per_file));
            vec![
                row("million.memory", MEMORY_UNIT, Goal::None, 1, memory)?,
                row("million.restart", RESTART_UNIT, Goal::None, RESTART_ROUNDS, sides)?,
            ]
        }
        Part::Large => {
            let large = Namespace::fill(this, files)?;
            let memory = (Constant(large.bytes_per_file), Constant(BYTES_PER_FILE_MAX));
            let restart = (large, Constant(SECONDS_PER_MILLION_MAX));
            vec![
                row("large.memory", MEMORY_UNIT, Goal::AtMost(1.0), 1, memory)?,
                row("large.restart", RESTART_UNIT, Goal::AtMost(1.0), RESTART_ROUNDS, restart)?,
            ]
        }
    })
}

fn row(
    name: &'static str,
    unit: &'static str,
    goal: Goal,
    rounds: u32,
    (mut this, mut other): (impl Side, impl Side),
) -> Result<Row> {
    Ok(Row::new(name, unit, goal, rounds, interleave(rounds, 1, Some(&mut this), &mut other)?))
}
