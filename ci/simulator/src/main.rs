//! The command line of the simulator.
#![allow(clippy::print_stdout)]

use std::collections::BTreeMap;
use std::process::ExitCode;

use citius_simulator::{Options, simulate};
use clap::Parser;

/// Simulate histories of the Citius control plane, and check them
#[derive(Parser)]
struct Arguments {
    /// The seed of the first history
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// The number of histories, with consecutive seeds
    #[arg(long, default_value_t = 1)]
    histories: usize,
    #[command(flatten)]
    options: Options,
}

fn main() -> ExitCode {
    let Arguments { seed, histories, options } = Arguments::parse();
    let (mut events, mut failovers_ms) = (BTreeMap::<_, u64>::new(), Vec::new());
    let (mut violations, mut simulated_ms, mut fingerprint) = (0, 0, 0);
    for seed in (seed..=u64::MAX).take(histories) {
        let report = simulate(seed, options);
        report.trace.iter().for_each(|line| println!("{line}"));
        if let Some(violation) = report.violation {
            println!("seed {seed}: {violation}");
            violations += 1;
        }
        report.events.into_iter().for_each(|(kind, count)| *events.entry(kind).or_default() += count);
        failovers_ms.extend(report.failover_ms);
        simulated_ms += report.simulated_ms;
        fingerprint ^= report.fingerprint;
    }
    events.iter().for_each(|(kind, count)| println!("{count:>10} {kind}"));
    failovers_ms.sort_unstable();
    if let Some(longest) = failovers_ms.last() {
        let [median, p99] = [50, 99].map(|percent| failovers_ms[(failovers_ms.len() - 1) * percent / 100]);
        println!("failover: median {median} ms, 99th percentile {p99} ms, longest {longest} ms");
    }
    let simulated_s = simulated_ms / 1000;
    println!(
        "{histories} histories, {simulated_s} simulated seconds, {violations} violations, fingerprint {fingerprint:016x}"
    );
    if violations == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
