//! Arguments of the commands for workers.

use clap::Subcommand;

#[derive(Subcommand, Debug)]
pub(crate) enum WorkersCommand {
    /// List the workers, with the data that depends on each.
    ///
    /// "Only here" counts the files that await upload and have a block on no other live worker. It includes must-cache
    /// files only once their worker is draining. "Unsynced" is acknowledged data that has not reached the worker's
    /// on-disk journal yet.
    #[command(before_help = "Example:
  citius workers ls")]
    Ls,
    /// Save the files that only one worker holds, move its cache to others, then stop and remove that worker.
    ///
    /// The worker gets no new blocks. Its unpersisted files are copied to other workers or persisted. The drain waits
    /// for open files without a time limit, and continues if this command is interrupted.
    #[command(before_help = "Example:
  citius workers drain node3:7701")]
    Drain {
        /// Id, address or host of the worker, as `citius workers ls` shows them.
        worker: String,
    },
    /// Permanently remove a worker that is down.
    ///
    /// Files that await upload and exist only on removed workers are marked as lost. The cluster stops waiting for
    /// those workers to return.
    #[command(before_help = "Example:
  citius workers rm node3:7701")]
    Rm {
        /// Id, address or host of the worker, as `citius workers ls` shows them.
        worker: String,
    },
}
