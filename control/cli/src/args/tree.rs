//! Arguments of the commands that search and measure directory trees.

use super::parse_bytes;
use clap::{Args, ValueEnum};
use glob::Pattern;

#[derive(Args, Debug)]
#[command(before_help = "Examples:
  citius du /data/train /data/test
  citius du --cached /data/train")]
pub(crate) struct DuArgs {
    /// Files or directories to measure.
    #[arg(value_name = "PATH", required = true)]
    pub(crate) paths: Vec<String>,
    /// Also show the cached bytes, which takes requests for each file.
    #[arg(long)]
    pub(crate) cached: bool,
}

#[derive(Args, Debug)]
#[command(before_help = "Examples:
  citius find /data --name '*.parquet' --min-size 1GiB
  citius find / --unpersisted")]
pub(crate) struct FindArgs {
    /// Directories to search.
    #[arg(value_name = "PATH", required = true)]
    pub(crate) paths: Vec<String>,
    /// Only names that match this pattern, with the wildcards of a shell.
    #[arg(long, value_name = "PATTERN")]
    pub(crate) name: Option<Pattern>,
    /// Only files, or only directories.
    #[arg(long = "type", value_name = "TYPE")]
    pub(crate) kind: Option<KindFlag>,
    /// Only files of at least this size, such as 100MiB.
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    pub(crate) min_size: Option<u64>,
    /// Only files that are not in their under-store: pending, memory-only or lost.
    #[arg(long)]
    pub(crate) unpersisted: bool,
}

#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KindFlag {
    #[value(alias = "f")]
    File,
    #[value(alias = "d")]
    Directory,
}
