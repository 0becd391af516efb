//! Measures how fast Citius is compared with the bare machine: `cargo build --release -p citius && cargo run --release -p
//! citius-perf -- ratios`. The first command builds the `citius` program to measure, which is expected beside this
//! program.
//!
//! Each ratio measures Citius and a raw baseline in the same run, in alternating rounds. Both read the same offsets of
//! working sets of the same size and kind of page; the ratio is that of the medians. A baseline does only the job that
//! is measured, as carefully written code would do it. The baselines are in `raw`. The workloads, their
//! content and their offsets come from `citius_bench`, as those of `citius bench` do.
//!
//! | file | contents |
//! |---|---|
//! | `ratios` | the ratios, one function each, with their goals |
//! | `compare` | the master beside that of another build |
//! | `policies` | hit ratios of the eviction policies on traces, beside the optimum |
//! | `read_ahead` | the costs of read-ahead on the traces of real programs |
//! | `matrix` | the programs of the column `object_store` in `perf/python/matrix.py` |
//! | `raw` | the baselines: memcpy, a blocking TCP server, an echo server, one GET, the log alone |
//! | `citius` | the Citius side: the real program in a separate process, and its client |
//! | `context` | settings shared by all ratios: rounds, cores, kind of page |
//! | `measure` | rounds and medians |
//! | `cpu` | pinning to cores, and the CPU time of processes |
//! | `pool` | grows the hugepage pool and restores it |
//! | `memory` | a working set in memory |
//! | `child` | a server in a separate process |
//! | `report` | the results as a table and as JSON |

mod child;
mod citius;
mod compare;
mod context;
mod cpu;
mod matrix;
mod measure;
mod memory;
mod policies;
mod pool;
mod ratios;
mod raw;
mod read_ahead;
mod report;

use anyhow::{Context as _, Result, ensure};
use clap::{Args, Parser, Subcommand};
use context::Context;
use std::io::Write as _;
use std::path::PathBuf;

/// Smallest number of rounds for a median.
const ROUNDS_MIN: u32 = 5;

/// Measure throughput and latency of Citius as ratios to raw baselines.
#[derive(Parser)]
#[command(version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Measure the ratios and print name, citius, baseline, ratio, unit and goal of each.
    Ratios(RatiosArgs),
    /// Measure creates, stats, memory and restarts of the master beside those of another build.
    Compare(compare::CompareArgs),
    /// Replay traces through the eviction policies, and print their hit ratios by cache size beside the optimum.
    Policies(policies::PoliciesArgs),
    /// Replay the reads of real programs through the planner of read-ahead, and print bytes, requests and waits.
    ReadAhead,
    /// Make the calls of perf/python/matrix.py through `object_store` until standard input ends.
    #[command(hide = true)]
    Matrix(matrix::MatrixArgs),
    /// Run the server of a baseline until standard input ends.
    #[command(hide = true)]
    Serve(raw::Serve),
}

#[derive(Args)]
struct RatiosArgs {
    /// Measure only ratios whose names start with NAME, such as `tcp` or `shm.read.1m`.
    #[arg(long, value_name = "NAME")]
    only: Option<String>,
    /// Write the results to FILE as a JSON list.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Number of rounds for each median.
    #[arg(long, default_value_t = ROUNDS_MIN, value_parser = clap::value_parser!(u32).range(i64::from(ROUNDS_MIN)..))]
    rounds: u32,
    /// Size of each side's working set, a multiple of 2 MiB.
    #[arg(long, default_value_t = 1 << 30, value_name = "BYTES")]
    working_set: usize,
    /// Seed of the sequence of offsets.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The `citius` program to measure [default: the one beside this program].
    #[arg(long, value_name = "PROGRAM")]
    citius: Option<PathBuf>,
    /// Measure only the baselines.
    #[arg(long, conflicts_with = "citius")]
    baselines: bool,
}

fn main() -> Result<()> {
    match Cli::parse().command {
        Command::Ratios(args) => ratios(&args),
        Command::Compare(args) => compare::run(&args),
        Command::Policies(args) => policies::run(&args),
        Command::ReadAhead => read_ahead::run(),
        Command::Matrix(args) => matrix::run(&args),
        Command::Serve(serve) => raw::serve(&serve),
    }
}

fn ratios(args: &RatiosArgs) -> Result<()> {
    let only = args.only.as_deref().unwrap_or("");
    let chosen: Vec<_> = ratios::ALL.iter().filter(|ratio| ratio.name.starts_with(only)).collect();
    let names: Vec<_> = ratios::ALL.iter().map(|ratio| ratio.name).collect();
    ensure!(!chosen.is_empty(), "no ratio has a name that starts with {only:?}; the names are {}", names.join(", "));

    let citius = if args.baselines { None } else { Some(citius_to_measure(args.citius.clone())?) };
    let context = Context::new(args.rounds, args.working_set, args.seed, citius)?;
    let mut stderr = std::io::stderr();
    writeln!(stderr, "{context}")?;
    let mut rows = Vec::with_capacity(chosen.len());
    for ratio in chosen {
        writeln!(stderr, "{} ...", ratio.name)?;
        rows.push((ratio.run)(&context).with_context(|| ratio.name)?);
    }
    writeln!(std::io::stdout(), "{}", report::table(&rows))?;
    if let Some(path) = &args.json {
        std::fs::write(path, report::json(&rows)?).with_context(|| format!("writing {}", path.display()))?;
    }
    Ok(())
}

fn citius_to_measure(given: Option<PathBuf>) -> Result<PathBuf> {
    let program = match given {
        Some(program) => program,
        None => std::env::current_exe().context("finding this program")?.with_file_name("citius"),
    };
    ensure!(
        program.is_file(),
        "{} does not exist: build it with `cargo build --release -p citius`, or measure only the baselines with --baselines",
        program.display()
    );
    Ok(program)
}
