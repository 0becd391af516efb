//! The command line of the simulator.
#![allow(clippy::print_stdout)]

use std::collections::BTreeMap;
use std::process::ExitCode;

use citius_simulator::{Options, simulate, simulate_in_fork};
use clap::Parser;

/// Simulate histories of a Citius cluster, and check them
#[derive(Parser)]
struct Arguments {
    /// The seed of the first history
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// The number of histories, with consecutive seeds
    #[arg(long, default_value_t = 1)]
    histories: usize,
    /// Print the report of each history as a line of JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    options: Options,
}

fn main() -> ExitCode {
    let Arguments { seed, histories, json, options } = Arguments::parse();
    // A single history stays in this process, for debuggers.
    let run = if histories == 1 { simulate } else { simulate_in_fork };
    let reports = (seed..=u64::MAX).take(histories).map(|seed| (seed, run(seed, options)));
    if json {
        let printed = reports.inspect(|(_, report)| println!("{}", report.to_json()));
        return ExitCode::from(u8::from(printed.filter(|(_, report)| report.violation.is_some()).count() > 0));
    }
    let mut events = BTreeMap::<_, u64>::new();
    let mut measurements = BTreeMap::<_, Vec<u64>>::new();
    let mut violations = 0;
    let mut simulated_ms = 0;
    let mut fingerprint = 0;
    for (seed, report) in reports {
        report.trace.iter().for_each(|line| println!("{line}"));
        if let Some(violation) = report.violation {
            println!("seed {seed}: {violation}");
            violations += 1;
        }
        report.events.into_iter().for_each(|(kind, count)| *events.entry(kind).or_default() += count);
        report.measurements.into_iter().for_each(|(name, value)| measurements.entry(name).or_default().push(value));
        simulated_ms += report.simulated_ms;
        fingerprint ^= report.fingerprint;
    }
    events.iter().for_each(|(kind, count)| println!("{count:>10} {kind}"));
    for (name, mut values) in measurements {
        values.sort_unstable();
        let [median, p99, max] = [50, 99, 100].map(|percent| values[(values.len() - 1) * percent / 100]);
        match histories {
            1 => println!("{name}: {max}"),
            _ => println!("{name}: median {median}, 99th percentile {p99}, maximum {max}"),
        }
    }
    let simulated_s = simulated_ms / 1000;
    println!(
        "{histories} histories, {simulated_s} simulated seconds, {violations} violations, fingerprint {fingerprint:016x}"
    );
    if violations == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
