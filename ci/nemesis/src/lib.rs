//! Injects random faults into a real cluster, and checks what its clients saw. docs/faults.md says what it covers and
//! how to read a failure.
//!
//! ```text
//!  faults ──▶ cluster: hosts, network, disks, clocks, under-stores, mounts
//!    │           ▲
//!    │        workload ──▶ history ──▶ checker
//!    │                                    │
//!    └── times to recover ──▶ record ◀────┘ ──▶ scoreboard
//! ```
//!
//! | module | contents |
//! |---|---|
//! | `run` | one run from start to end, and the files that it leaves |
//! | `cluster` | the processes in their network namespaces, and the means to disturb them |
//! | `faults` | the kinds of fault, when they are injected, and the wait for recovery |
//! | `workload` | the clients, the programs on mounts, the S3 clients, and the final comparison with the under-stores |
//! | `interface` | the ways in which the workload reaches the cluster |
//! | `process` | a child that makes the system calls of a program |
//! | `cue`, `trap` | how a fault asks for the work that it endangers, and waits for its moment |
//! | `history` | the calls of clients with their outcomes |
//! | `checker` | the model of the guarantees; pure |
//! | `record`, `scoreboard` | the figures of a run; the tables of docs/faults.md |
//! | `random` | seeded choices |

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
