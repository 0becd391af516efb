//! Injects random faults into a real cluster, and checks what its clients saw. ci/nemesis/README.md says what it
//! covers and how to read a failure.
//!
//! ```text
//!  faults ──▶ cluster: hosts, network, disks, clocks, under-stores, mounts
//!    │           ▲
//!    │        workload ──▶ history ──▶ checker
//!    │                                    │
//!    └── times to recover ──▶ record ◀────┘ ──▶ scoreboard
//! ```
//!
//! - `run` performs one run, and saves its logs and histories if it fails.
//! - `cluster` runs the processes in network namespaces, and provides the means to disturb them.
//! - `faults` defines and injects the faults, and waits for recovery.
//! - `workload` runs the clients, and finally reads all files back from Citius and from the under-stores.
//! - `interface` lists the ways to reach the cluster: the Rust client, FUSE and S3.
//! - `process` makes a test program's system calls in a child process.
//! - `cue` lets a fault request the work that it is likely to break, and `trap` starts it at an exact event.
//! - `history` records the calls of clients with their outcomes, and `checker` checks them against the guarantees.
//! - `record` collects the statistics of a run, and `scoreboard` prints them as tables.
//! - `random` makes seeded random choices.

mod checker;
mod cluster;
mod cue;
mod faults;
mod history;
mod interface;
mod process;
mod random;
mod record;
mod run;
mod scoreboard;
mod trap;
mod workload;

pub use process::{SERVE_ARGUMENT, serve_system_calls};
pub use record::Record;
pub use run::{Options, run};
pub use scoreboard::Scoreboard;
