//! `citius load` and `free`.

use super::pool::{self, Summary};
use super::progress::Progress;
use super::walk::{self, WalkEntry, WalkError};
use crate::args::{FreeArgs, GlobalArgs, LoadArgs};
use crate::error::CliError;
use crate::output::{counted, eprint_line, human_bytes};
use citius_client::{Client, ClusterInfo, Status};
use std::cell::{Cell, OnceCell, RefCell};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::sync_channel;
use std::thread;

/// Maximum number of files that are listed before they are loaded.
const LISTED_AHEAD_MAX: usize = 256;
/// Number of files to free in parallel.
const FREE_JOBS: u16 = 4;

/// The size of the caches of all live workers.
pub(super) struct Capacity {
    pub(super) memory_bytes: u64,
    /// Memory and disk tiers.
    pub(super) total_bytes: u64,
}

impl Capacity {
    pub(super) fn of(cluster: &ClusterInfo) -> Self {
        let live = || cluster.workers.iter().filter(|worker| worker.live);
        Self {
            memory_bytes: live().map(|worker| worker.counters.memory_capacity_bytes).sum(),
            total_bytes: live().flat_map(|worker| worker.tiers()).map(|tier| tier.capacity_bytes).sum(),
        }
    }
}

/// The result of [`load_files`].
pub(super) struct Loaded {
    pub(super) summary: Summary,
    pub(super) bytes: u64,
    /// The error after which no more files were tried. It is not in the summary.
    pub(super) stopped_by: Option<citius_client::Error>,
}

/// Loads files into memory, block by block.
pub(crate) fn load(client: &Client, global: &GlobalArgs, args: &LoadArgs) -> Result<(), CliError> {
    let loaded = load_files(client, global, args.jobs, || walk::files(client, &args.paths), None);
    let result = loaded.summary.finish(global, "loaded", loaded.bytes);
    if !global.json && !global.quiet {
        warn_if_evicted(client, loaded.bytes);
    }
    result
}

/// Loads the files that `list` finds, with a progress bar, until one fails with the status `stop_at`.
pub(super) fn load_files<Files: Iterator<Item = Result<WalkEntry, WalkError>>>(
    client: &Client,
    global: &GlobalArgs,
    jobs: u16,
    list: impl FnOnce() -> Files + Send,
    stop_at: Option<Status>,
) -> Loaded {
    let progress = Progress::new(global, "loading");
    let stopped_by = OnceCell::new();
    let summary = RefCell::new(Summary::default());
    let mut loaded_bytes = 0;
    thread::scope(|scope| {
        // Lists files while earlier ones are loaded, until the receiver is dropped.
        let (sender, receiver) = sync_channel(LISTED_AHEAD_MAX);
        scope.spawn(move || list().try_for_each(|entry| sender.send(entry)));
        let next = |may_wait: bool| loop {
            if stopped_by.get().is_some() {
                return None;
            }
            let entry = if may_wait { receiver.recv().ok()? } else { receiver.try_recv().ok()? };
            match entry {
                Ok(entry) => {
                    progress.add_total(entry.info.length);
                    return Some(entry);
                }
                Err(error) => summary.borrow_mut().add(Err(error.into())),
            }
        };
        client.load_all(usize::from(jobs), next, |entry, loaded| {
            loaded_bytes += *loaded.as_ref().unwrap_or(&0);
            progress.advance(entry.info.length);
            match loaded {
                Err(error) if Some(error.status()) == stop_at => drop(stopped_by.set(error)),
                loaded => summary.borrow_mut().add(loaded.map(drop).map_err(CliError::from)),
            }
        });
    });
    progress.clear();
    Loaded { summary: summary.into_inner(), bytes: loaded_bytes, stopped_by: stopped_by.into_inner() }
}

/// Warns if the loaded files are larger than the memory of the workers. Prints nothing if the master does not answer.
fn warn_if_evicted(client: &Client, loaded_bytes: u64) {
    let Ok(cluster) = client.cluster() else { return };
    let Capacity { memory_bytes, total_bytes } = Capacity::of(&cluster);
    if loaded_bytes > memory_bytes {
        let fate = if loaded_bytes > total_bytes { "evicted" } else { "moved to disk" };
        eprint_line!(
            "warning: the loaded files are larger than the workers' memory of {}, so some of their blocks were \
             {fate}; run `citius stat PATH` to see how much of a file is cached",
            human_bytes(memory_bytes)
        );
    }
}

/// Evicts the clean cached blocks of files.
pub(crate) fn free(client: &Client, global: &GlobalArgs, args: &FreeArgs) -> Result<(), CliError> {
    let bytes = AtomicU64::new(0);
    let (pins, pinned_count) = (super::pin::pins(client)?, Cell::new(0));
    let summary = for_each_file(
        client,
        &args.paths,
        FREE_JOBS,
        |entry| match entry {
            // Files that cannot be opened are not cached either.
            Err(WalkError::SkippedNames(message)) => {
                if !global.quiet && !global.json {
                    eprint_line!("warning: {message}");
                }
                None
            }
            Ok(entry) if super::pin::pinned_by(&pins, &entry.path, &entry.info).is_some() => {
                pinned_count.update(|count| count + 1);
                None
            }
            entry => Some(entry.map_err(CliError::from)),
        },
        |entry| {
            bytes.fetch_add(client.open(&entry.path)?.free()?, Ordering::Relaxed);
            Ok(())
        },
    );
    if pinned_count.get() > 0 && !global.quiet && !global.json {
        let files = counted(pinned_count.get(), "pinned file");
        eprint_line!("warning: skipped {files}: find the pins with `citius pin --list`, and `citius unpin` them first");
    }
    summary.finish(global, "freed", bytes.into_inner())
}

/// Runs `process` for each file at and below the paths for which `filter` returns an entry. Errors that `filter`
/// returns count as failures.
fn for_each_file(
    client: &Client,
    paths: &[String],
    jobs: u16,
    filter: impl Fn(Result<WalkEntry, WalkError>) -> Option<Result<WalkEntry, CliError>>,
    process: impl Fn(WalkEntry) -> Result<(), CliError> + Sync,
) -> Summary {
    pool::run(
        jobs,
        |tasks| {
            for file in walk::files(client, paths).filter_map(filter) {
                tasks.send(file)?;
            }
            Ok(())
        },
        |entry| vec![process(entry)],
    )
}
