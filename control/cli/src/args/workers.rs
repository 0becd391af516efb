//! Arguments of the commands for workers.

use clap::Subcommand;

#[derive(Subcommand, Debug)]
pub(crate) enum WorkersCommand {
    /// List the workers, with the data that depends on each.
    ///
    /// "Only here" counts the files of the backlog with a block that no other live worker has; must-cache files enter
    /// the backlog when their worker drains. "Unsynced" is acknowledged data that has not reached the worker's journal
    /// yet.
    #[command(before_help = "Example:
  citius workers ls")]
    Ls,
    /// Save the files that only one worker holds, hand its cache on, then stop and remove that worker.
    ///
    /// The worker gets no new blocks. Its must-cache and pending files are copied to other workers or persisted, and
    /// open files are waited for, without a time limit. The drain goes on if this command is interrupted.
    #[command(before_help = "Example:
  citius workers drain node3:7701")]
    Drain {
        /// Id, address or host of the worker, as `citius workers ls` shows them.
        #[arg(value_name = "WORKER")]
        worker: String,
    },
    /// Declare a worker that is down gone for good.
    ///
    /// Pending files that only removed workers hold are marked as lost, instead of waiting for them.
    #[command(before_help = "Example:
  citius workers rm node3:7701")]
    Rm {
        /// Id, address or host of the worker, as `citius workers ls` shows them.
        #[arg(value_name = "WORKER")]
        worker: String,
    },
}
