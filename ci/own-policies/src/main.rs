//! The `citius` program with two policies of its own.

mod clock;
mod logs;

use citius_cli::Program;
use citius_cli::policy::Eviction;

fn main() -> std::process::ExitCode {
    Program::default()
        .with_eviction(Eviction::new("clock", |_capacity_bytes| Box::new(clock::Clock::default())))
        .with_tier_choice(&logs::LogsLast)
        .run()
}
