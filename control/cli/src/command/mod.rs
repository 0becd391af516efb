//! The commands that use a running cluster. Each connects, does one thing, and prints the result.

mod acl;
mod all_buckets;
mod attributes;
mod backlog;
mod backup;
mod bench;
mod cache;
mod check;
mod cluster;
mod config;
mod copy;
mod copy_path;
mod df;
mod doctor;
mod hub;
mod interrupt;
mod job;
mod lineage;
mod list;
mod local_mounts;
mod manual;
mod masters;
mod mount;
mod mount_attributes;
mod namespace;
mod pattern;
mod persist;
mod pool;
mod print;
mod progress;
mod quota;
mod s3;
mod s3_clients;
mod stat;
mod stop;
mod tls;
mod top;
mod tree;
mod ttl;
mod ui;
mod url;
mod users;
mod workers;

use crate::args::{Cli, Command, GlobalArgs, MountCommand};
use crate::connect;
use crate::error::CliError;
use crate::output::{eprint_line, escape_unprintable};
use citius_client::raw::wire::WILDCARDS;
use citius_client::{Client, Config, FileInfo, PathResolver, change_in_parallel, wait};
use std::cell::OnceCell;

/// Runs any command but those that run services.
pub(crate) fn run(Cli { global, command }: &mut Cli) -> Result<(), CliError> {
    cache::read_list(command)?;
    let resolver = PathResolver::of_this_machine();
    let foreign = url::foreign_paths(command, &resolver);
    url::choose_cache_of_folder(command, &foreign, &resolver, global);
    let addresses = url::take_addresses(command, global)?;
    let connected = OnceCell::new();
    let mut spellings = url::Spellings::default();
    if !foreign.is_empty() {
        let client = connect_for(command, global, &addresses)?;
        spellings = url::resolve(connected.get_or_init(|| client), &resolver, command, &foreign)?;
    }
    let client = || match connected.get() {
        Some(client) => Ok(client),
        None => connect_for(command, global, &addresses).map(|client| connected.get_or_init(|| client)),
    };
    let result = dispatch(client, global, command, &spellings);
    // The client is dropped before the process exits, and so would not report by itself.
    connected.get().inspect(|client| client.report_last_calls());
    result.map_err(|error| match connected.get() {
        Some(client) => hub::explain_missing(client, error),
        None => error,
    })
}

/// Connects with the settings that suit a command. `addresses` are those in its URLs.
fn connect_for(command: &Command, global: &GlobalArgs, addresses: &[String]) -> Result<Client, CliError> {
    let read_type = match command {
        Command::Cat(args) => args.read.read_type,
        Command::Cp(args) => args.read.read_type,
        _ => None,
    };
    let is_top = matches!(command, Command::Top(_));
    let timeout = if is_top { global.timeout.min(top::STATUS_TIMEOUT) } else { global.timeout };
    let is_silent = global.quiet || global.json || is_top;
    let on_wait = (!is_silent)
        .then(|| citius_client::WaitObserver::reporting(|line| eprint_line!("{}", escape_unprintable(&line))));
    let wait_timeout = global.has_timeout.then_some(timeout);
    // A walk costs a request for each directory. One directory costs little, and people list it to see what has just
    // arrived.
    let cached_listings = match command {
        Command::Ls(args) => args.recursive,
        other => matches!(other, Command::Find(_) | Command::Du(_)),
    };
    // A transfer can last for hours without a call to a master.
    let stays_connected = matches!(command, Command::Cat(_) | Command::Head(_) | Command::Tail(_) | Command::Cp(_));
    let defaults = crate::command_config(global);
    let mut config = Config { timeout, wait_timeout, on_wait, read_type, cached_listings, stays_connected, ..defaults };
    config.consistency.asks_store = changes_few_paths(command);
    let client = connect(global, config)?;
    client.as_async().expect_changes();
    url::check_addresses(&client, global, addresses)?;
    Ok(client)
}

/// Whether a command changes only a few paths, which are all on its command line. Such a command asks the store, because
/// people often name a path that another program has just changed, and would not notice the time saved.
fn changes_few_paths(command: &Command) -> bool {
    const PATHS_MAX: usize = 32;
    let is_local = |path: &String| !path.starts_with('/') && !path.starts_with(url::SCHEME);
    let paths = match command {
        // The sources of other copies are read as by any program.
        Command::Cp(args) if !args.recursive && args.paths.iter().rev().skip(1).all(is_local) => &args.paths,
        Command::Mv(args) => &args.paths,
        Command::Rm(args) if !args.recursive => &args.paths,
        Command::Mkdir(args) => &args.paths,
        Command::Touch(args) => &args.paths,
        Command::Chmod(args) if !args.targets.recursive => &args.targets.paths,
        Command::Chown(args) if !args.targets.recursive => &args.targets.paths,
        _ => return false,
    };
    paths.len() <= PATHS_MAX && !paths.iter().any(|path| path.contains(WILDCARDS))
}

/// `client` connects. Commands that do not call it connect by themselves, if they need a cluster.
fn dispatch<'a>(
    client: impl FnOnce() -> Result<&'a Client, CliError>,
    global: &GlobalArgs,
    command: &Command,
    spellings: &url::Spellings,
) -> Result<(), CliError> {
    match command {
        Command::Local(_)
        | Command::Run(_)
        | Command::Master(_)
        | Command::Worker(_)
        | Command::Playground(_)
        | Command::Fuse(_)
        | Command::Umount(_)
        | Command::FuseServer(_)
        | Command::Csi(_)
        | Command::Keeper(_)
        | Command::Supervise(_) => unreachable!("main runs these"),
        Command::Mount(MountCommand::Check(args)) => check::run(global, args),
        Command::Masters(command) => masters::run(global, command),
        Command::Tls(command) => tls::run(global, command),
        Command::Stop => stop::run(global),
        Command::Config => config::run(global),
        Command::Doctor(args) => doctor::run(global, args),
        Command::Completion(args) => manual::completion(args),
        Command::Man(args) => manual::man(args),
        Command::Ls(args) => list::run(client()?, global, args),
        Command::Cat(args) => print::cat(client()?, global, args),
        Command::Head(args) => print::head(client()?, global, args),
        Command::Tail(args) => print::tail(client()?, global, args),
        Command::Cp(args) => copy::run(client()?, global, args),
        Command::Mv(args) => namespace::mv(client()?, global, args),
        Command::Rm(args) => namespace::rm(client()?, global, args),
        Command::Mkdir(args) => namespace::mkdir(client()?, args),
        Command::Touch(args) => attributes::touch(client()?, global, args),
        Command::Chmod(args) => attributes::chmod(client()?, global, args),
        Command::Chown(args) => attributes::chown(client()?, global, args),
        Command::Getfacl(args) => acl::getfacl(client()?, global, args),
        Command::Setfacl(args) => acl::setfacl(client()?, global, args),
        Command::User(command) => users::user(client()?, global, command),
        Command::Token(command) => users::token(client()?, global, command),
        Command::Whoami => users::whoami(client()?, global),
        Command::Backlog(command) => backlog::run(client()?, global, command),
        Command::Persist(args) => persist::run(client()?, global, args),
        Command::Find(args) => tree::find(client()?, global, args),
        Command::Du(args) => tree::du(client()?, global, args),
        Command::Df => df::run(client()?, global),
        Command::Stat(args) => stat::run(client()?, global, args),
        Command::Mount(command) => mount::run(client()?, global, command),
        Command::Pin(args) => cache::pin(client()?, global, args),
        Command::Unpin(args) => cache::unpin(client()?, global, args),
        Command::Lineage(command) => lineage::run(client()?, global, command),
        Command::Hub(command) => hub::run(client()?, global, command),
        Command::S3(command) => s3::run(client()?, global, command),
        Command::Quota(command) => quota::run(client()?, global, command),
        Command::Load(args) => cache::load(client()?, global, args, spellings),
        Command::Free(args) => cache::free(client()?, global, args),
        Command::Job(command) => job::run(client()?, global, command),
        Command::Ttl(command) => ttl::run(client()?, global, command),
        Command::Ui { path } => ui::run(client()?, global, path.as_deref()),
        Command::Workers(command) => workers::run(client()?, global, command),
        Command::Cluster => cluster::run(client()?, global),
        Command::Top(args) => top::run(client()?.clone(), global, &args.updates),
        Command::Profile(args) => top::profile::run(global, args),
        Command::Bench(args) => bench::run(client()?, global, args),
    }
}

/// Runs calls to under-stores or masters on a runtime of their own.
fn block_on<T>(work: impl Future<Output = T>) -> std::io::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(work);
    citius_rpc::end_runtime(runtime);
    Ok(result)
}

/// Processes all paths, also after one has failed, and combines the results. Stops when two paths in a row find a
/// service unavailable, because each of the others would wait as long.
fn for_each<T>(paths: &[T], mut process: impl FnMut(&T) -> Result<(), CliError>) -> Result<(), CliError> {
    let results = paths.iter().scan(0, |outages, path| {
        let result = (*outages < 2).then(|| process(path))?;
        *outages = if result.as_ref().is_err_and(CliError::is_unavailable) { *outages + 1 } else { 0 };
        Some(result)
    });
    combine(paths.len(), results)
}

/// As [`for_each`], with the metadata of each path. The paths are looked up in parallel.
fn for_each_found(
    client: &Client,
    paths: &[String],
    mut process: impl FnMut(&str, FileInfo) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let mut found = client.stat_all(paths);
    for_each(paths, |path| process(path, found.next().expect("each path has a result").1?))
}

/// Changes all paths in parallel, also after one has failed, and combines the results. Paths that lie inside each other
/// keep their order. Stops when a service is unavailable.
fn change_each(paths: &[String], change: impl AsyncFn(&String) -> Result<(), CliError>) -> Result<(), CliError> {
    let is_outage = |result: &Result<(), CliError>| result.as_ref().is_err_and(CliError::is_unavailable);
    let results = wait(change_in_parallel(paths, |path| [path.as_str()], is_outage, change))?;
    combine(paths.len(), results.into_iter())
}

/// Returns all failures among the results of `total` paths; the exit code is `Partial` if some succeeded. Paths without
/// a result were not tried, because of an outage.
fn combine(total: usize, results: impl Iterator<Item = Result<(), CliError>>) -> Result<(), CliError> {
    let mut failed = Vec::new();
    let mut tried = 0;
    for result in results {
        tried += 1;
        match result {
            Ok(()) => {}
            Err(error) if error.is_closed_pipe() => return Err(error),
            Err(error) => failed.push(error),
        }
    }
    let count = failed.len();
    let untried = total - tried;
    let Some(last) = failed.pop() else { return Ok(()) };
    if count == total {
        return Err(last.with_previous(failed));
    }
    let rest = if untried > 0 { format!(", {untried} not tried") } else { String::new() };
    let message = format!("{} ({count} of {total} paths failed{rest})", last.message());
    let error = if count == tried { CliError::unavailable(message) } else { CliError::partial(message) };
    Err(error.with_previous(failed))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use citius_client::ExitCode;

    #[test]
    fn remaining_paths_are_skipped_only_in_a_lasting_outage() {
        let run = |paths: &[&str]| {
            let process = |path: &&str| if *path == "up" { Ok(()) } else { Err(CliError::unavailable("down")) };
            for_each(paths, process).map_err(|error| (error.message().to_owned(), error.code())).unwrap_err()
        };
        let partial = ExitCode::Partial as u8;
        let unavailable = ExitCode::Unavailable as u8;
        assert_eq!(run(&["down", "up", "down", "up"]), ("down (2 of 4 paths failed)".into(), partial));
        assert_eq!(run(&["up", "down", "down", "up"]), ("down (2 of 4 paths failed, 1 not tried)".into(), partial));
        assert_eq!(run(&["down"; 9]), ("down (2 of 9 paths failed, 7 not tried)".into(), unavailable));
        assert_eq!(run(&["down"; 2]), ("down".into(), unavailable));
    }

    #[test]
    fn results_that_exist_already_are_all_reported() {
        let down = || Err(CliError::unavailable("down"));
        let error = combine(3, [down(), down(), Ok(())].into_iter()).unwrap_err();
        assert_eq!((error.message(), error.code()), ("down (2 of 3 paths failed)", ExitCode::Partial as u8));
    }
}
