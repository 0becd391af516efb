//! `citius-perf policies`: replays traces through the worker's eviction policies, and compares their hit ratios with
//! the optimum. Nothing is timed, so the results do not depend on the machine or the build.

mod replay;
mod traces;

use anyhow::{Context as _, Result};
use citius_bench::plot::{self, Axis, Panel, Plot};
use citius_engine::cache::policy::Eviction;
use clap::Args;
use comfy_table::{CellAlignment, Table, presets};
use std::io::Write as _;
use std::path::PathBuf;
use traces::Trace;

/// The cache sizes, in percent of the data set.
const SIZES_PERCENT: [u64; 12] = [2, 5, 10, 20, 30, 40, 50, 60, 70, 80, 90, 100];
/// The points by which the default must beat LRU on the mixed trace, in the mean of all sizes.
const GOAL_POINTS: f64 = 10.0;
const OPTIMUM: &str = "optimum";

#[derive(Args)]
pub(crate) struct PoliciesArgs {
    /// Number of blocks in the data set.
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u64).range(100..=1_000_000))]
    blocks: u64,
    /// Seed of the traces.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Write a plot to FILE.
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
}

/// The results of one trace: a curve for each policy, then the optimum.
struct Comparison {
    trace: &'static str,
    description: &'static str,
    curves: Vec<Curve>,
}

/// The hit ratio at each cache size.
struct Curve {
    name: &'static str,
    hit_percent: [f64; SIZES_PERCENT.len()],
}

impl Comparison {
    fn of(trace: &Trace, blocks: u64) -> Self {
        let reads = &trace.reads;
        let curve = |name, hits: &dyn Fn(usize) -> usize| {
            let hits = SIZES_PERCENT.map(|percent| hits((blocks * percent / 100) as usize));
            Curve { name, hit_percent: hits.map(|hits| 100.0 * hits as f64 / reads.len() as f64) }
        };
        let mut curves =
            Vec::from(Eviction::ALL.map(|policy| curve(policy.name(), &|size| replay::hits(policy, reads, size))));
        curves.push(curve(OPTIMUM, &|size| replay::optimal_hits(reads, size)));
        Self { trace: trace.name, description: trace.description, curves }
    }

    fn panel(&self) -> Panel {
        let percents = || (0..=100).step_by(20).map(|percent| (f64::from(percent), percent.to_string())).collect();
        let curves = self.curves.iter().map(|curve| plot::Curve {
            name: curve.name.to_owned(),
            is_reference: curve.name == OPTIMUM,
            points: SIZES_PERCENT.map(|size| size as f64).into_iter().zip(curve.hit_percent).collect(),
        });
        Panel {
            title: self.trace.to_owned(),
            subtitle: self.description.to_owned(),
            x: Axis { title: "cache size, % of the data set".to_owned(), ticks: percents() },
            y: Axis { title: "hit ratio, %".to_owned(), ticks: percents() },
            curves: curves.collect(),
        }
    }

    fn mean_of(&self, eviction: Eviction) -> f64 {
        self.curves.iter().find(|curve| curve.name == eviction.name()).expect("every policy has a curve").mean()
    }
}

impl Curve {
    fn mean(&self) -> f64 {
        self.hit_percent.iter().sum::<f64>() / self.hit_percent.len() as f64
    }
}

pub(crate) fn run(args: &PoliciesArgs) -> Result<()> {
    let comparisons: Vec<_> =
        traces::all(args.blocks, args.seed).iter().map(|trace| Comparison::of(trace, args.blocks)).collect();
    let mut out = std::io::stdout();
    writeln!(
        out,
        "Hit ratio in percent, by cache size in percent of {} blocks:\n\n{}\n",
        args.blocks,
        table(&comparisons)
    )?;
    let mixed = comparisons.iter().find(|comparison| comparison.trace == "mixed").expect("it is one of the traces");
    let default = Eviction::default();
    let lead = mixed.mean_of(default) - mixed.mean_of(Eviction::LRU);
    let verdict = if lead >= GOAL_POINTS { "met" } else { "NOT met" };
    writeln!(out, "mixed, mean: {default} (the default) is {lead:.1} points above lru; goal {GOAL_POINTS}, {verdict}")?;
    if let Some(path) = &args.svg {
        std::fs::write(path, Plot(comparisons.iter().map(Comparison::panel).collect()).to_string())
            .with_context(|| format!("writing {}", path.display()))?;
    }
    Ok(())
}

fn table(comparisons: &[Comparison]) -> Table {
    let mut table = Table::new();
    let sizes = SIZES_PERCENT.map(|percent| format!("{percent}%"));
    let header = ["trace", "policy"].into_iter().chain(sizes.iter().map(String::as_str)).chain(["mean"]);
    table.load_style(presets::ASCII_MARKDOWN).set_header(header);
    for Comparison { trace, curves, .. } in comparisons {
        for curve in curves {
            let values = curve.hit_percent.into_iter().chain([curve.mean()]).map(|value| format!("{value:.1}"));
            table.add_row([*trace, curve.name].map(str::to_owned).into_iter().chain(values));
        }
    }
    table.column_iter_mut().skip(2).for_each(|column| column.set_cell_alignment(CellAlignment::Right));
    table
}
