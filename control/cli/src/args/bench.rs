//! Arguments of `citius bench`.

use super::{WriteTypeFlag, parse_bytes, parse_timeout};
use clap::{Args, ValueEnum};
use std::path::PathBuf;
use std::time::Duration;

#[derive(Args, Debug)]
#[command(before_help = "Examples:
  citius bench --path /lake
  citius bench --path /lake --workload large --size 256KiB,1MiB,8MiB --concurrency 1,2,4,8,16 --plot large.svg
  citius bench --path /lake --interface s3 --folder /mnt/citius/lake --json")]
pub(crate) struct BenchArgs {
    /// Directory in which the benchmark creates its own directory, and removes it at the end.
    #[arg(long, value_name = "PATH", default_value = "/")]
    pub(crate) path: String,
    /// Workloads to measure, separated by commas [default: all].
    #[arg(long, value_enum, value_delimiter = ',')]
    pub(crate) workload: Vec<WorkloadFlag>,
    /// Interfaces to measure, separated by commas [default: library,mapped, or none with --folder].
    #[arg(long, value_enum, value_delimiter = ',')]
    pub(crate) interface: Vec<InterfaceFlag>,
    /// Also measure this folder of a POSIX mount, which must show the directory of --path.
    #[arg(long, value_name = "DIR")]
    pub(crate) folder: Option<PathBuf>,
    /// Sizes of a read, or of a small or written file [default: 4KiB; large: 1MiB,8MiB; write: 4KiB,8MiB].
    #[arg(long, value_name = "SIZE", value_delimiter = ',', value_parser = parse_bench_size)]
    pub(crate) size: Vec<u64>,
    /// Numbers of threads, separated by commas.
    #[arg(long, value_name = "N", value_delimiter = ',', default_value = "1,4,16", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(crate) concurrency: Vec<u16>,
    /// Duration of each measurement. Cold reads and writes end earlier if they run out of files.
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = parse_timeout)]
    pub(crate) time: Duration,
    /// Size of the large file, and the most bytes in any set of files.
    #[arg(long, value_name = "SIZE", default_value = "256MiB", value_parser = parse_bench_size)]
    pub(crate) bytes: u64,
    /// The most small files to read, and the most files that one measurement writes.
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub(crate) count: u64,
    /// Write type of the library's writes [default: cache-through].
    #[arg(long, value_enum)]
    pub(crate) write_type: Option<WriteTypeFlag>,
    /// Option with which this process opens the under-store, to measure it directly. Can be repeated.
    ///
    /// The options of the mount are used too, but the master does not reveal its secrets. Give them here, or in the
    /// environment.
    #[arg(long = "store-option", value_name = "KEY=VALUE")]
    pub(crate) store_options: Vec<String>,
    /// Do not measure the under-store.
    #[arg(long, conflicts_with = "store_options")]
    pub(crate) no_store: bool,
    /// Draw throughput by concurrency into this SVG file.
    #[arg(long, value_name = "FILE")]
    pub(crate) plot: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum WorkloadFlag {
    /// Read a large file in order, cold and warm.
    Large,
    /// Read a large file at random offsets, warm.
    Random,
    /// Open and read whole files, cold and warm.
    Small,
    /// Ask for the length of files.
    Metadata,
    /// Create, write and close files.
    Write,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum InterfaceFlag {
    /// The library behind Rust, Python, Java and C.
    Library,
    /// The library, reading from a map of the whole file. Needs a worker on this host.
    Mapped,
    /// The library over TCP only, as on a host without a worker.
    Tcp,
    /// The S3 endpoint.
    S3,
}

fn parse_bench_size(text: &str) -> Result<u64, String> {
    let bytes = parse_bytes(text)?;
    if bytes > 0 && bytes % 8 == 0 { Ok(bytes) } else { Err("expected a multiple of 8 bytes, such as 4KiB".to_owned()) }
}
