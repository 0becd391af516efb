//! `citius pin` and `unpin`.
//!
//! A pin that does not fit would leave no room for any other file. So `pin` refuses files that are larger than the cache
//! before it evicts anything, and takes its pins back if a worker runs out of room while they are loaded.

use super::walk;
use crate::args::{GlobalArgs, PinArgs, UnpinArgs};
use crate::error::CliError;
use crate::output::{eprint_line, escape_unprintable, human_bytes, json_line, table};
use citius_client::{CacheRuleInfo, Client, ClusterInfo, FileInfo, Operation, Status};
use serde_json::json;
use std::io::{self, Write};

const ADVICE: &str = "pin less, remove other pins (`citius pin --list`), or give the workers more --memory or a --tier";

/// Pins files and loads them, or lists the pins.
pub(crate) fn pin(client: &Client, global: &GlobalArgs, args: &PinArgs) -> Result<(), CliError> {
    let pins = pins(client)?;
    if args.list {
        return list(global, &pins);
    }
    let mut targets = args.paths.iter().map(|path| client.stat(path)).collect::<Result<Vec<_>, _>>()?;
    targets.sort_by(|one, other| one.path.cmp(&other.path));
    targets.dedup_by(|one, other| one.path == other.path);
    let paths: Vec<String> = targets.iter().map(|target| target.path.clone()).collect();
    let outermost = outermost_paths(&targets);
    let cluster = client.cluster()?;
    let files = || walk::files_of_same_mount(client, &outermost);
    // Loading meets the errors of this listing again, and reports them.
    check_size(global, &cluster, files().flatten().map(|file| file.info.length).sum())?;
    paths.iter().for_each(|path| super::warn_of_mounts_below(global, &cluster.mounts, path, "pin"));

    set_pinned(client, &paths, true)?;
    let loaded = super::cache::load_files(client, global, args.jobs, files, Some(Status::NoSpace));
    if let Some(error) = loaded.stopped_by {
        let added: Vec<String> = paths.into_iter().filter(|path| pins.iter().all(|pin| pin.path != *path)).collect();
        set_pinned(client, &added, false)?;
        let message = format!("the files do not fit into the cache, so no pin was added: {ADVICE}");
        return Err(CliError::from_status(Status::NoSpace, message).with_previous(vec![error.into()]));
    }
    loaded.summary.finish(global, "pinned", loaded.bytes)
}

/// Removes pins.
pub(crate) fn unpin(client: &Client, args: &UnpinArgs) -> Result<(), CliError> {
    set_pinned(client, &args.paths, false)
}

/// All pins, sorted by path.
pub(super) fn pins(client: &Client) -> Result<Vec<CacheRuleInfo>, CliError> {
    Ok(client.cache_rules()?.into_iter().filter(|rule| rule.is_pinned).collect())
}

/// The path of the outermost pin that covers the file or directory at `path`.
pub(super) fn pinned_by<'a>(pins: &'a [CacheRuleInfo], path: &str, info: &FileInfo) -> Option<&'a str> {
    let covers =
        |pin: &&CacheRuleInfo| pin.mount == info.mount && (pin.path == path || super::is_below(path, &pin.path));
    pins.iter().find(covers).map(|pin| pin.path.as_str())
}

/// Leaves out the paths that another one covers, so that no file counts twice.
fn outermost_paths(targets: &[FileInfo]) -> Vec<String> {
    let is_covered = |inner: &FileInfo| {
        targets.iter().any(|outer| outer.mount == inner.mount && super::is_below(&inner.path, &outer.path))
    };
    targets.iter().filter(|target| !is_covered(target)).map(|target| target.path.clone()).collect()
}

/// Changes all paths, and then waits once for the workers.
fn set_pinned(client: &Client, paths: &[String], is_pinned: bool) -> Result<(), CliError> {
    let operations = paths.iter().map(|path| Operation::SetPinned { path: path.clone(), is_pinned });
    let results = client.batch(operations.collect());
    if results.iter().any(Result::is_ok) {
        client.wait_for_workers()?;
    }
    super::for_each(&results, |result| {
        result.as_ref().map(drop).map_err(|error| CliError::from_status(error.status(), error.to_string()))
    })
}

fn check_size(global: &GlobalArgs, cluster: &ClusterInfo, bytes: u64) -> Result<(), CliError> {
    let capacity = super::cache::Capacity::of(cluster);
    let size = human_bytes(bytes);
    if capacity.total_bytes == 0 {
        return Err(CliError::unavailable("no worker is running, so nothing can be loaded: start `citius worker`"));
    }
    if bytes > capacity.total_bytes {
        let total = human_bytes(capacity.total_bytes);
        let message = format!("{size} do not fit into the cache of {total}, so no pin was added: {ADVICE}");
        return Err(CliError::from_status(Status::NoSpace, message));
    }
    if bytes > capacity.memory_bytes && !global.json && !global.quiet {
        let memory = human_bytes(capacity.memory_bytes);
        eprint_line!("warning: {size} are more than the workers' memory of {memory}; the rest has to go to disk");
    }
    Ok(())
}

fn list(global: &GlobalArgs, pins: &[CacheRuleInfo]) -> Result<(), CliError> {
    let mut out = io::stdout().lock();
    if global.json {
        for pin in pins {
            json_line(&mut out, &json!({ "path": pin.path, "used_bytes": pin.used_bytes }))?;
        }
    } else {
        let rows = pins.iter().map(|pin| vec![escape_unprintable(&pin.path), human_bytes(pin.used_bytes)]);
        write!(out, "{}", table(&["path", ">used"], rows))?;
    }
    Ok(())
}
