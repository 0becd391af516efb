//! Arguments of `citius run`.

use super::{parse_size, parse_timeout};
use clap::Args;
use std::ffi::OsString;
use std::time::Duration;

#[derive(Args, Debug)]
#[command(before_help = "Examples:
  citius run -- python job.py
  citius run --memory 16GiB -- aws s3 cp s3://bucket/model.bin .")]
pub(crate) struct RunArgs {
    /// Memory for cached data, if this run starts the cache [default: a quarter of the memory of this machine or
    /// container].
    #[arg(long, env = "CITIUS_MEMORY", value_name = "SIZE", value_parser = parse_size)]
    pub(crate) memory: Option<u64>,
    /// How long the cache stays without a run, if this run starts it.
    #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = parse_timeout)]
    pub(crate) idle_timeout: Duration,
    /// Program to run, and its arguments.
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true)]
    pub(crate) command: Vec<OsString>,
}
