//! Arguments of the commands for several masters.

use super::{MountArgs, parse_size};
use clap::{Args, Subcommand};
use std::path::PathBuf;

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
    /// Save the state of the running cluster to a file.
    ///
    /// The backup has the mounts, users, the names of unpersisted files, attributes, pins, jobs and a checksum, but not
    /// the content of files. The keys of stores are encrypted in it. Keep copies of the files token and store-key from
    /// the home of a master, apart from it. A local file gets the mode 0600. An existing file is replaced.
    #[command(before_help = "Examples:
  citius masters backup ./citius.backup
  citius masters backup s3://vault/citius.backup --option aws_region=eu-west-1")]
    Backup {
        #[command(flatten)]
        location: BackupLocation,
        /// Write also into a mounted under-store, where every client can read the names and rights in it.
        #[arg(long)]
        allow_mounted: bool,
    },
    /// Make the home of a master from a backup, when all masters are lost.
    ///
    /// The home must have no log, and no old master may run. It prints what may be missing. Afterwards, copy the files
    /// token and store-key of an old master into the home.
    #[command(before_help = "Example:
  citius masters restore ./citius.backup --home /var/lib/citius")]
    Restore {
        #[command(flatten)]
        location: BackupLocation,
        /// Only verify the backup, and print what would happen.
        #[arg(long)]
        dry_run: bool,
    },
    /// Make a surviving master the only one, when half of the masters or more are lost for good.
    ///
    /// Stop all masters first, and run it on the one with the latest log entry. It prints what may be missing.
    #[command(before_help = "Example:
  citius masters recover --home /var/lib/citius")]
    Recover {
        /// Only print what would happen, and the last log entry.
        #[arg(long)]
        dry_run: bool,
    },
    /// Copy the files in journals of workers to a local folder.
    ///
    /// After a restore or a recovery, this saves async-through files whose names are lost. Each copy is named by the
    /// key of its file. The blocks of a large file are spread over workers, so name copies of all journals. It needs no
    /// cluster.
    #[command(before_help = "Example:
  citius masters rescue ./journal-of-node4 ./journal-of-node5 --to ./rescued")]
    Rescue {
        /// Folders with journals: --journal of a worker, or journal in its home.
        #[arg(value_name = "JOURNAL", required = true)]
        journals: Vec<PathBuf>,
        /// Folder for the copies, which must not exist.
        #[arg(long, value_name = "DIR")]
        to: PathBuf,
    },
    /// Let users in again, and let workers delete the files that a restored or recovered state does not know.
    ///
    /// The tokens, users and S3 keys of that state are refused until then. First remove those that had been revoked.
    #[command(before_help = "Example:
  citius masters finish-recovery")]
    FinishRecovery,
}

#[derive(Args, Debug)]
pub(crate) struct BackupLocation {
    /// Local file, or URI of a file in an under-store.
    #[arg(value_name = "FILE|URI")]
    pub(crate) file: String,
    /// Option of the under-store; a value of @FILE is read from that file. Can be repeated.
    #[arg(long = "option", value_name = "KEY=VALUE")]
    pub(crate) options: Vec<String>,
}

#[derive(Args, Debug)]
#[command(before_help = "Example:
  citius playground --mount /data=./some/folder", mut_arg("root", |flag| flag.hide(true)))]
pub(crate) struct PlaygroundArgs {
    #[command(flatten)]
    pub(crate) mounts: MountArgs,
    /// Memory of each worker [default: 512MiB, or an eighth of the memory of this machine or container if that is less].
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub(crate) memory: Option<u64>,
    /// Runner for lineage that the workers offer, such as local; see `citius worker --help`. Can be repeated.
    #[arg(long = "runner", value_name = "RUNNER")]
    pub(crate) runners: Vec<String>,
    /// Keep all state in a temporary directory, and remove it at exit.
    #[arg(long)]
    pub(crate) ephemeral: bool,
}
