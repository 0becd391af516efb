//! `citius bench`: sets up a sweep of `citius_bench` in a new directory, and shows its progress. `report` prints the
//! results.

mod report;

use super::interrupt::Interrupt;
use super::progress::Progress;
use crate::args::{BenchArgs, GlobalArgs, InterfaceFlag, WorkloadFlag};
use crate::connect;
use crate::error::CliError;
use crate::output::{human_bytes, print_warnings};
use crate::serve::mounts::parse_options;
use crate::under_stores::UNDER_STORES;
use citius_bench::target::{Folder, Library, Mapped, Store, Target};
use citius_bench::{Interface, Sweep, Workload};
use citius_client::raw::wire::shell_operand;
use citius_client::{Client, Config, CreateOptions, EntryKind, Local, Secret, Status};
use clap::ValueEnum as _;
use std::path::Path;
use tokio::runtime::Handle;

/// A file of the benchmark's directory, which shows whether an interface reaches that directory.
const PROBE_NAME: &str = "probe";
/// The type of a FUSE file system in `statfs`.
const FUSE_MAGIC: rustix::fs::FsWord = 0x6573_5546;
/// The most memory for the buffers of all threads.
const BUFFERS_BYTES_MAX: u64 = 4 << 30;

/// Runs the sweep and prints the results.
pub(crate) fn run(client: &Client, global: &GlobalArgs, args: &BenchArgs) -> Result<(), CliError> {
    let workloads = workloads(args)?;
    let parent = client.stat(&args.path)?;
    if parent.kind != EntryKind::Directory {
        return Err(CliError::usage(format!("--path {} is a file: name a directory", parent.path)));
    }
    if let Some(path) = &args.plot {
        // Fail now, and not after minutes of measuring.
        write_plot(path, "")?;
    }
    let interrupt = Interrupt::watch("removing the files of the benchmark")?;
    let unique = getrandom::u64().map_err(|error| CliError::failure(error.to_string()))?;
    let directory = format!("{}/citius-bench-{unique:016x}", parent.path.trim_end_matches('/'));
    let runtime = tokio::runtime::Runtime::new()?;
    client.mkdir(&directory, false)?;
    let progress = Progress::of_steps(global, "measuring");
    let mut rows = Vec::new();
    let is_cancelled = || interrupt.check().is_err();
    let measured = Setup { global, args, directory: &directory, runtime: runtime.handle() }
        .sweep(workloads, &is_cancelled)
        .and_then(|sweep| {
            if sweep.row_count() == 0 {
                return Err(CliError::usage("the interface `mapped` only reads: choose another workload or interface"));
            }
            progress.set("measuring".to_owned(), 0, sweep.row_count() as u64);
            Ok(sweep.run(|row| {
                let label = format!("measured {} through {}", row.workload.name(), row.interface);
                rows.push(row);
                progress.set(label, rows.len() as u64, sweep.row_count() as u64);
            })?)
        });
    progress.clear();
    let removed = client.delete(&directory, true);
    // The rows so far are valid, also after a failure or Ctrl-C.
    if !rows.is_empty() {
        report::print(global, &rows)?;
        args.plot.iter().try_for_each(|path| write_plot(path, &report::plot(&rows).to_string()))?;
    }
    removed.map_err(|error| {
        CliError::from(error).with_advice(&format!("remove it with `citius rm -r {}`", shell_operand(&directory)))
    })?;
    interrupt.check()?;
    measured
}

fn write_plot(path: &Path, text: &str) -> Result<(), CliError> {
    std::fs::write(path, text).map_err(|error| CliError::failure(format!("cannot write {}: {error}", path.display())))
}

/// Each workload with each of its sizes.
fn workloads(args: &BenchArgs) -> Result<Vec<(Workload, u64)>, CliError> {
    let threads = args.concurrency.iter().copied().max().map_or(1, u64::from);
    if let Some(size) = args.size.iter().find(|size| **size > args.bytes || **size > BUFFERS_BYTES_MAX / threads) {
        return Err(CliError::usage(format!(
            "--size {} must be at most --bytes ({}), and at most {} for all threads together",
            human_bytes(*size),
            human_bytes(args.bytes),
            human_bytes(BUFFERS_BYTES_MAX)
        )));
    }
    let mut all = Vec::new();
    for flag in if args.workload.is_empty() { WorkloadFlag::value_variants() } else { &args.workload } {
        let (workload, defaults): (_, &[u64]) = match flag {
            WorkloadFlag::Large => (Workload::Large, &[1 << 20, 8 << 20]),
            WorkloadFlag::Random => (Workload::Random, &[4 << 10]),
            WorkloadFlag::Small => (Workload::Small, &[4 << 10]),
            WorkloadFlag::Metadata => (Workload::Metadata, &[0]),
            WorkloadFlag::Write => (Workload::Write, &[4 << 10, 8 << 20]),
        };
        for size in if args.size.is_empty() || workload == Workload::Metadata { defaults } else { &args.size } {
            let setting = (workload, args.bytes.min(*size));
            if !all.contains(&setting) {
                all.push(setting);
            }
        }
    }
    Ok(all)
}

/// Connects the interfaces to the directory of the benchmark.
struct Setup<'a> {
    global: &'a GlobalArgs,
    args: &'a BenchArgs,
    directory: &'a str,
    runtime: &'a Handle,
}

impl Setup<'_> {
    fn sweep<'a>(
        &self,
        workloads: Vec<(Workload, u64)>,
        is_cancelled: &'a (dyn Fn() -> bool + Sync),
    ) -> Result<Sweep<'a>, CliError> {
        let BenchArgs { bytes, count, time, .. } = *self.args;
        let library = self.library(Local::Auto)?;
        library.client.write_file(&format!("{}/{PROBE_NAME}", self.directory), b"probe", CreateOptions::default())?;
        let store = if self.args.no_store { None } else { self.store(&library.client) };
        let interfaces = self.interfaces(&library)?;
        let mut concurrencies = Vec::from_iter(self.args.concurrency.iter().map(|threads| usize::from(*threads)));
        concurrencies.sort_unstable();
        concurrencies.dedup();
        Ok(Sweep { library, interfaces, store, workloads, concurrencies, bytes, count, time, is_cancelled })
    }

    /// A client with the settings of a program, which unlike a command caches metadata.
    fn library(&self, local: Local) -> Result<Library, CliError> {
        let client = connect(self.global, Config { local, timeout: self.global.timeout, ..Config::default() })?;
        let write_type = self.args.write_type.map(Into::into).unwrap_or_default();
        Ok(Library { client, directory: self.directory.to_owned(), write_type })
    }

    fn interfaces(&self, library: &Library) -> Result<Vec<Interface>, CliError> {
        let mapped = || Mapped(library.clone());
        let mut flags = self.args.interface.clone();
        flags.dedup();
        if flags.is_empty() && self.args.folder.is_none() {
            flags.push(InterfaceFlag::Library);
            flags.extend(mapped().open(PROBE_NAME).is_ok().then_some(InterfaceFlag::Mapped));
        }
        let mut interfaces = Vec::new();
        for flag in flags {
            let (name, target): (_, Box<dyn Target>) = match flag {
                InterfaceFlag::Library => ("library", Box::new(library.clone())),
                InterfaceFlag::Mapped => ("mapped", Box::new(mapped())),
                InterfaceFlag::Tcp => ("tcp", Box::new(self.library(Local::Never)?)),
                InterfaceFlag::S3 => ("s3", Box::new(self.endpoint(&library.client)?)),
            };
            target.open(PROBE_NAME)?;
            interfaces.push(Interface { name, target, only_reads_warm: flag == InterfaceFlag::Mapped });
        }
        if let Some(folder) = &self.args.folder {
            let name = self.directory.rsplit('/').next().unwrap_or_default();
            let target = Box::new(Folder { directory: folder.join(name), must_sync: false });
            target.stat(PROBE_NAME).map_err(|error| {
                CliError::usage(format!(
                    "--folder {} does not show --path {}: {error}",
                    folder.display(),
                    self.args.path
                ))
            })?;
            if rustix::fs::statfs(folder).is_ok_and(|found| found.f_type != FUSE_MAGIC) {
                print_warnings(self.global, &[format!("--folder {} is no mount of Citius", folder.display())]);
            }
            interfaces.push(Interface { name: "folder", target, only_reads_warm: false });
        }
        Ok(interfaces)
    }

    fn endpoint(&self, client: &Client) -> Result<Store, CliError> {
        let (url, key) = super::s3::endpoint_and_key(client, None)?;
        let options = [
            ("aws_endpoint", Secret::new(url)),
            ("aws_allow_http", Secret::new("true")),
            ("aws_region", Secret::new(citius_s3::REGION)),
            ("aws_access_key_id", Secret::new(key.id)),
            ("aws_secret_access_key", key.secret),
        ];
        self.open_store(&format!("s3:/{}", self.directory), &options.map(|(name, value)| (name.to_owned(), value)), "")
    }

    /// Returns the directory in its under-store. Warns if this process cannot reach it.
    fn store(&self, client: &Client) -> Option<Box<dyn Target>> {
        let warn = |error: CliError| {
            let warning = format!(
                "the under-store is not measured, because this process cannot reach it (give its keys with \
                 --store-option, or add --no-store): {}",
                error.message()
            );
            print_warnings(self.global, &[warning]);
        };
        self.try_store(client).map_err(warn).ok()?
    }

    fn try_store(&self, client: &Client) -> Result<Option<Box<dyn Target>>, CliError> {
        let id = client.stat(self.directory)?.mount;
        let mount = client.mounts()?.into_iter().find(|mount| mount.mount == id && mount.scratch.is_none());
        let Some(mount) = mount else { return Ok(None) };
        let below = mount.store_path(self.directory).unwrap_or_default();
        let target: Box<dyn Target> = match citius_control::mounted_folder(&mount.uri) {
            Some(folder) => Box::new(Folder { directory: folder.join(below), must_sync: true }),
            None => {
                let shown = mount.options.into_iter().filter(|(_, value)| !value.contains("***"));
                let mut options = Vec::from_iter(shown.map(|(name, value)| (name, Secret::new(value))));
                options.extend(parse_options(&self.args.store_options)?);
                Box::new(self.open_store(&mount.uri, &options, below)?)
            }
        };
        target.stat(PROBE_NAME)?;
        Ok(Some(target))
    }

    fn open_store(&self, uri: &str, options: &[(String, Secret)], directory: &str) -> Result<Store, CliError> {
        let _inside = self.runtime.enter();
        let store = UNDER_STORES.open(&citius_control::store_spec(uri, options, false));
        let store = store.map_err(|error| CliError::from_status(Status::UnderStore, error.to_string()))?;
        Ok(Store::new(store, directory.to_owned(), self.runtime.clone()))
    }
}
