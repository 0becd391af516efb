//! Arguments of the commands for several masters.

use super::{MountArgs, parse_size};
use clap::{Args, Subcommand};

#[derive(Subcommand, Debug)]
pub(crate) enum MastersCommand {
    /// List the masters with their roles.
    ///
    /// The lag is the number of log entries that a master has not received yet.
    #[command(before_help = "Example:
  citius masters ls")]
    Ls,
    /// Remove a master from the cluster.
    ///
    /// It may be the leader, or no longer run. Afterwards, stop its process.
    #[command(before_help = "Example:
  citius masters rm node3:7700")]
    Rm {
        /// Address or id of the master, as `citius masters ls` shows them.
        #[arg(value_name = "MASTER")]
        member: String,
    },
    /// Check that all masters hold the same state.
    ///
    /// It needs a moment without changes, and waits for one until --timeout. The exit code is 6 if the states differ.
    #[command(before_help = "Example:
  citius masters verify")]
    Verify,
}

#[derive(Args, Debug)]
#[command(before_help = "Example:
  citius playground --mount /data=./some/folder", mut_arg("root", |flag| flag.hide(true)))]
pub(crate) struct PlaygroundArgs {
    #[command(flatten)]
    pub(crate) mounts: MountArgs,
    /// Memory of each worker.
    #[arg(long, value_name = "SIZE", default_value = "512MiB", value_parser = parse_size)]
    pub(crate) memory: u64,
    /// Runner for lineage that the workers offer, such as local; see `citius worker --help`. Can be repeated.
    #[arg(long = "runner", value_name = "RUNNER")]
    pub(crate) runners: Vec<String>,
    /// Keep all state in a temporary directory, and remove it at exit.
    #[arg(long)]
    pub(crate) ephemeral: bool,
}
