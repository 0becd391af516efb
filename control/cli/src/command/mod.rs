//! The commands that use a running cluster. Each connects, does one thing, and prints the result.

mod bench;
mod cache;
mod check;
mod cluster;
mod config;
mod copy;
mod copy_path;
mod df;
mod doctor;
mod interrupt;
mod job;
mod lineage;
mod list;
mod manual;
mod masters;
mod mount;
mod namespace;
mod persist;
mod pool;
mod print;
mod progress;
mod quota;
mod stat;
mod top;
mod tree;
mod ttl;
mod ui;

use crate::args::{Cli, Command, MountCommand};
use crate::connect;
use crate::error::CliError;
use citius_client::Config;

/// Runs any command but `local`, `master` and `worker`.
pub(crate) fn run(cli: &Cli) -> Result<(), CliError> {
    match &cli.command {
        Command::Mount(MountCommand::Check(args)) => check::run(&cli.global, args),
        Command::Config => config::run(&cli.global),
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
    let timeout =
        if matches!(cli.command, Command::Top(_)) { global.timeout.min(top::STATUS_TIMEOUT) } else { global.timeout };
    let client = connect(global, Config { timeout, read_type, ..Config::default() })?;
    match &cli.command {
        Command::Local(_)
        | Command::Master(_)
        | Command::Worker(_)
        | Command::Playground(_)
        | Command::Keeper(_)
        | Command::Supervise(_) => {
            unreachable!("main runs these")
        }
        Command::Config | Command::Doctor(_) | Command::Completion(_) | Command::Man(_) => {
            unreachable!("these need no cluster")
        }
        Command::Ls(args) => list::run(&client, global, args),
        Command::Cat(args) => print::cat(&client, args),
        Command::Head(args) => print::head(&client, args),
        Command::Tail(args) => print::tail(&client, args),
        Command::Cp(args) => copy::run(&client, global, args),
        Command::Mv(args) => namespace::mv(&client, global, args),
        Command::Rm(args) => namespace::rm(&client, args),
        Command::Mkdir(args) => namespace::mkdir(&client, args),
        Command::Persist(args) => persist::run(&client, global, args),
        Command::Find(args) => tree::find(&client, global, args),
        Command::Du(args) => tree::du(&client, global, args),
        Command::Df => df::run(&client, global),
        Command::Stat(args) => stat::run(&client, global, args),
        Command::Mount(command) => mount::run(&client, global, command),
        Command::Pin(args) => cache::pin(&client, global, args),
        Command::Unpin(args) => cache::unpin(&client, args),
        Command::Lineage(command) => lineage::run(&client, global, command),
        Command::Quota(command) => quota::run(&client, global, command),
        Command::Load(args) => cache::load(&client, global, args),
        Command::Free(args) => cache::free(&client, global, args),
        Command::Job(command) => job::run(&client, global, command),
        Command::Ttl(command) => ttl::run(&client, global, command),
        Command::Ui { path } => ui::run(&client, global, path.as_deref()),
        Command::Masters(command) => masters::run(&client, global, command),
        Command::Cluster => cluster::run(&client, global),
        Command::Top(args) => top::run(client, global, args),
        Command::Bench(args) => bench::run(&client, global, args),
    }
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
