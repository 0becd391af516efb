//! Arguments of `citius lineage`.

use super::parse_duration;
use clap::{Args, Subcommand};
use std::time::Duration;

#[derive(Subcommand, Debug)]
pub(crate) enum LineageCommand {
    /// Record a command, and have a worker run it.
    ///
    /// Returns when the outputs exist, and either can be recomputed within the bound or are persisted. Prints the
    /// number of the record. The command goes on if you interrupt this one.
    Create(LineageCreateArgs),
    /// List lineage records.
    ///
    /// Parents come before their children. The recovery time applies if the memory of all workers is lost.
    #[command(before_help = "Examples:
  citius lineage ls
  citius lineage ls --json | jq .state")]
    Ls,
    /// Show a lineage record.
    ///
    /// Includes the end of what its command printed in the latest run.
    #[command(before_help = "Examples:
  citius lineage show 7
  citius lineage show /data/sorted")]
    Show {
        /// Number of the record, or path of one of its outputs.
        record: String,
    },
    /// Remove lineage records.
    ///
    /// Cancels their runs. Their outputs stay and are persisted first. Recompute or delete lost ones first.
    #[command(before_help = "Example:
  citius lineage rm 7 8")]
    Rm {
        /// Numbers of the records, or paths of their outputs.
        #[arg(value_name = "RECORD", required = true)]
        records: Vec<String>,
    },
    /// Recompute lost outputs now.
    ///
    /// Lost inputs are recomputed first. Unlike a read, this also tries again after a failure.
    #[command(before_help = "Example:
  citius lineage recompute /data/sorted")]
    Recompute {
        /// Numbers of the records, or paths of their outputs.
        #[arg(value_name = "RECORD", required = true)]
        records: Vec<String>,
        /// Return without waiting for the outputs.
        #[arg(long)]
        detach: bool,
    },
}

#[derive(Args, Debug)]
#[command(before_help = "Examples:
  citius lineage create --input /data/a --output /data/b -- citius cp --write-type must-cache /data/a /data/b
  citius lineage create -i /data/raw -o /data/clean --runner spark -- /jobs/clean.jar citius://{input} citius://{output}")]
pub(crate) struct LineageCreateArgs {
    /// File or directory that the command reads. Can be repeated.
    #[arg(long = "input", short, value_name = "PATH")]
    pub(crate) inputs: Vec<String>,
    /// File or directory that the command creates. Can be repeated.
    #[arg(long = "output", short, value_name = "PATH", required = true)]
    pub(crate) outputs: Vec<String>,
    /// Environment variable of the command, which all clients can read. Can be repeated.
    #[arg(long = "env", value_name = "NAME=VALUE", value_parser = parse_variable)]
    pub(crate) environment: Vec<(String, String)>,
    /// Runner of the command, which a worker must offer with its own --runner.
    #[arg(long, value_name = "NAME", default_value = "local")]
    pub(crate) runner: String,
    /// Longest time that recomputing the outputs may take, with their unpersisted ancestors. Beyond it they are
    /// persisted first.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = parse_duration)]
    pub(crate) recovery_bound: Duration,
    /// Time after which a run is killed.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse_duration)]
    pub(crate) time_limit: Duration,
    /// Time for which background checkpointing leaves the outputs alone; for temporary files.
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = parse_duration)]
    pub(crate) checkpoint_delay: Duration,
    /// The command may write other bytes each time: persist its outputs at once, and never run it again.
    #[arg(long)]
    pub(crate) non_deterministic: bool,
    /// Return without waiting for the outputs.
    #[arg(long)]
    pub(crate) detach: bool,
    /// Program and arguments, run without a shell.
    ///
    /// {input}, {input2}, {output}, {output2} and so on stand for the paths to read and write, as does an argument that
    /// equals an input or output. Outputs are written under temporary paths, and appear when the command has succeeded.
    #[arg(value_name = "COMMAND", last = true, required = true)]
    pub(crate) command: Vec<String>,
}

#[derive(Args, Debug)]
#[command(before_help = "Example:
  citius supervise -- sleep 60")]
pub(crate) struct SuperviseArgs {
    /// Program and arguments.
    #[arg(value_name = "COMMAND", last = true, required = true)]
    pub(crate) command: Vec<String>,
}

fn parse_variable(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())).ok_or("expected NAME=VALUE")
}
