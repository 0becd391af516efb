//! The commands that use a running cluster. Each connects, does one thing, and prints the result.

mod bench;
mod cache;
mod check;
mod cluster;
mod copy;
mod doctor;
mod interrupt;
mod list;
mod manual;
mod mount;
mod namespace;
mod persist;
mod pin;
mod pool;
mod print;
mod progress;
mod quota;
mod stat;
mod walk;

use crate::args::{Cli, Command, GlobalArgs, MountCommand};
use crate::connect;
use crate::error::CliError;
use crate::output::{counted, eprint_line, escape_unprintable};
use citius_client::{Config, MountInfo};

/// Runs any command but `local`, `master` and `worker`.
pub(crate) fn run(cli: &Cli) -> Result<(), CliError> {
    match &cli.command {
        Command::Mount(MountCommand::Check(args)) => check::run(&cli.global, args),
        Command::Doctor(args) => doctor::run(&cli.global, args),
        Command::Completion(args) => manual::completion(args),
        Command::Man(args) => manual::man(args),
        _ => run_connected(cli),
    }
}

/// Runs a command that needs a cluster.
fn run_connected(cli: &Cli) -> Result<(), CliError> {
    let global = &cli.global;
    let read_type = match &cli.command {
        Command::Cat(args) => args.read.read_type,
        Command::Cp(args) => args.read.read_type,
        _ => None,
    };
    let client = connect(global, Config { timeout: global.timeout, read_type, ..Config::default() })?;
    match &cli.command {
        Command::Local(_) | Command::Master(_) | Command::Worker(_) | Command::Keeper(_) => {
            unreachable!("main runs these")
        }
        Command::Doctor(_) | Command::Completion(_) | Command::Man(_) => unreachable!("these need no cluster"),
        Command::Ls(args) => list::run(&client, global, args),
        Command::Cat(args) => print::cat(&client, args),
        Command::Head(args) => print::head(&client, args),
        Command::Tail(args) => print::tail(&client, args),
        Command::Cp(args) => copy::run(&client, global, args),
        Command::Mv(args) => namespace::mv(&client, args),
        Command::Rm(args) => namespace::rm(&client, args),
        Command::Mkdir(args) => namespace::mkdir(&client, args),
        Command::Persist(args) => persist::run(&client, global, args),
        Command::Stat(args) => stat::run(&client, global, args),
        Command::Mount(command) => mount::run(&client, global, command),
        Command::Pin(args) => pin::pin(&client, global, args),
        Command::Unpin(args) => pin::unpin(&client, args),
        Command::Quota(command) => quota::run(&client, global, command),
        Command::Load(args) => cache::load(&client, global, args),
        Command::Free(args) => cache::free(&client, global, args),
        Command::Cluster => cluster::run(&client, global),
        Command::Bench(args) => bench::run(&client, global, args),
    }
}

/// Whether a path lies inside a directory, at any depth.
fn is_below(path: &str, dir: &str) -> bool {
    path.strip_prefix(dir.trim_end_matches('/')).is_some_and(|rest| rest.len() > 1 && rest.starts_with('/'))
}

/// Warns that a `rule`, which is a pin or a quota, does not cover the mounts below its directory.
fn warn_of_mounts_below(global: &GlobalArgs, mounts: &[MountInfo], dir: &str, rule: &str) {
    if global.json || global.quiet {
        return;
    }
    for mount in mounts.iter().filter(|mount| is_below(&mount.path, dir)) {
        let path = escape_unprintable(&mount.path);
        eprint_line!("warning: the {rule} does not cover {path}, which is another mount and needs a {rule} of its own");
    }
}

/// Explains why a listing lacks some names. The master reports only their number, so the message lists all possible
/// reasons.
fn skipped_names_message(dir: &str, names: u64) -> String {
    format!(
        "skipped {} in {}: a name cannot be used if it is not UTF-8, is too long, or contains control characters or \
         empty or dotted parts; if a file of the same name hides it; if it is a directory key with content, a special \
         file, or an entry that Citius has no permission to read; or if it is a symbolic link that is broken, leaves \
         the mount or leads back to a directory that contains it. To see the names and reasons, run `citius mount \
         check` with the URI of that directory",
        counted(names, "name"),
        escape_unprintable(dir)
    )
}

/// Processes all paths, also after one has failed. Returns all failures; the exit code is `Partial` if some paths
/// succeeded.
fn for_each<T>(paths: &[T], mut process: impl FnMut(&T) -> Result<(), CliError>) -> Result<(), CliError> {
    let mut failed = Vec::new();
    for path in paths {
        match process(path) {
            Ok(()) => {}
            Err(error) if error.is_closed_pipe() => return Err(error),
            Err(error) => failed.push(error),
        }
    }
    let Some(last) = failed.pop() else { return Ok(()) };
    if failed.len() + 1 == paths.len() {
        return Err(last.with_previous(failed));
    }
    let message = format!("{} ({} of {} paths failed)", last.message(), failed.len() + 1, paths.len());
    Err(CliError::partial(message).with_previous(failed))
}
