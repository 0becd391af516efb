//! A deterministic simulator of the control plane. docs/simulator.md says what it covers and how to replay a seed.
//!
//! ```text
//!  scenario ── faults ──▶ cluster: hosts that start, pause and crash
//!      │                     │
//!  client ── network ──▶ master ──▶ citius-raft ──▶ citius-state        (these two are the real ones)
//!      │                             │        │
//!  linearizability, model         network   log_disk, file_disk
//!
//!  executor: every task, every clock and every random number, on one thread
//! ```

mod client;
mod cluster;
mod executor;
mod faults;
mod file_disk;
mod linearizability;
mod log_disk;
mod master;
mod model;
mod network;
mod report;
mod scenario;

pub use report::{Report, Violation};

/// The parameters of a history besides its seed.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct Options {
    /// The faults to inject
    #[arg(long, value_enum, default_value_t)]
    pub scenario: Scenario,
    /// A bug to plant, to see that it is found
    #[arg(long, value_enum)]
    pub bug: Option<Bug>,
    /// Print every fault, election and operation
    #[arg(long)]
    pub trace: bool,
}

/// The faults of a history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Scenario {
    /// Faults of all kinds, on one to five masters
    #[default]
    Random,
    /// The leader of three masters crashes
    LeaderCrash,
    /// The leader of three masters shuts down
    LeaderShutdown,
    /// The fsyncs of three masters take seconds, and then the leader crashes
    SlowDisks,
}

/// A planted bug. It lives in the parts that the simulator puts around the real ones, so no master contains it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Bug {
    /// The state does not recognize a retry
    DroppedDeduplication,
    /// The log confirms writes before they are on disk
    SkippedFsync,
    /// The leader reads without checking its lease
    StaleRead,
}

/// Simulates one history. The same build, seed and options give the same report.
pub fn simulate(seed: u64, options: Options) -> Report {
    executor::run(seed, options.trace, scenario::run(options))
}
