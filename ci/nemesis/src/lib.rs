//! Injects random faults into a real cluster, and checks what its clients saw. docs/faults.md says what it covers and how
//! to read a failure.
//!
//! ```text
//!  faults ──▶ cluster: hosts, network, disks, clocks, under-stores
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
//! | `workload` | the clients, and the final comparison with the under-stores |
//! | `cue` | how a fault asks for the work that it endangers |
//! | `history` | the calls of clients with their outcomes |
//! | `checker` | the model of the guarantees; pure |
//! | `record`, `scoreboard` | the figures of a run; the tables of docs/faults.md |
//! | `random` | seeded choices |

mod checker;
mod cluster;
mod cue;
mod faults;
mod history;
mod random;
mod record;
mod run;
mod scoreboard;
mod workload;

pub use record::Record;
pub use run::{Options, run};
pub use scoreboard::Scoreboard;
