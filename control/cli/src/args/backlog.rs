//! The arguments of `citius backlog`.

use clap::Subcommand;
use std::path::PathBuf;

/// The subcommands of `citius backlog`. They need a superuser.
#[derive(Debug, Subcommand)]
pub(crate) enum BacklogCommand {
    /// List the pending changes, with the reason for each that fails.
    ///
    /// Failing changes come first. At most 200 are shown.
    #[command(before_help = "Example:
  citius backlog ls /lake")]
    Ls {
        /// The file or directory whose changes are listed.
        #[arg(default_value = "/")]
        path: String,
    },
    /// Copy the files whose upload fails into a local folder.
    ///
    /// Each file is saved under its path in the namespace. It stays pending.
    #[command(before_help = "Example:
  citius backlog save /lake ./refused")]
    Save {
        /// The file or directory whose failing files are saved.
        path: String,
        /// The local folder. It is created if it is missing.
        folder: PathBuf,
    },
    /// Give up the changes that fail, so that their paths show what the under-store has.
    ///
    /// The content of such a file is lost, unless you save it. A directory that the under-store refuses goes with all
    /// files in it. Changes that have not failed stay pending. Each discarded path is printed.
    #[command(before_help = "Example:
  citius backlog discard /lake/raw --save ./refused")]
    Discard {
        /// The file or directory whose failing changes are given up.
        path: String,
        /// Copy each file into this local folder just before it is discarded.
        #[arg(long, value_name = "FOLDER")]
        save: Option<PathBuf>,
    },
}
