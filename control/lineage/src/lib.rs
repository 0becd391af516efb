//! Runs the commands of lineage records, as tasks of a worker. `control/state/src/lineage` decides when.
//!
//! | file | content |
//! |---|---|
//! | `run` | one run, from the checks of its inputs to the appearance of its outputs |
//! | `room` | frees memory for a rerun |
//! | `runner` | the runners that an administrator can offer |
//! | `launch` | a command with its real paths, its time limit and its log |
//! | `placeholders` | puts the paths into a command, so that no name becomes code |
//! | `process`, `supervisor` | local processes, which never outlive their worker |
//! | `sandbox` | what the command of a user can see |
//! | `external`, `yarn`, `kubernetes` | commands in other systems, which do, and are found again by an id |

mod external;
mod kubernetes;
mod launch;
mod placeholders;
mod process;
mod room;
mod run;
mod runner;
mod sandbox;
mod supervisor;
mod yarn;

pub use run::Host;
pub use runner::Runner;
pub use supervisor::supervise;

use citius_client::{Error, Status};

/// An error after which the job is not repeated.
fn failed(message: impl Into<String>) -> Error {
    Error::new(Status::Aborted, message)
}
