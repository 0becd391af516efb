//! `citius`: one binary for the processes of a cluster and for the commands of its users.
//!
//! | file | contents |
//! |---|---|
//! | `program` | the entry point, to which another crate can add policies |
//! | `args` | every command and flag, with its help text |
//! | `settings` | the configuration file, and the source of each value |
//! | `home` | the directory with all state of a process |
//! | `hub_login` | the token of huggingface_hub, for a new mount of the Hub |
//! | `local_socket` | how commands wait for `citius local`, keep it in use and stop it |
//! | `own_cache` | the private cache that `run` and `fuse URI` start |
//! | `serve/` | `local`, `master`, `worker`, `fuse`: creates and connects the services |
//! | `run/` | `citius run`: a command whose S3 reads are cached |
//! | `command/` | the other commands, one file for each or for a few related ones |
//! | `memory` | the allocator, and the memory that this process may use |
//! | `mode` | permission bits, as `chmod` changes and `ls` shows them |
//! | `signals` | SIGINT, SIGTERM and SIGHUP |
//! | `under_stores` | the kinds of under-stores that this build can mount |
//! | `output`, `error` | tables and JSON, errors and exit codes |

mod args;
mod command;
mod error;
mod home;
mod hub_login;
mod local_socket;
mod memory;
mod mode;
mod output;
mod own_cache;
mod program;
mod run;
mod serve;
mod settings;
mod signals;
mod under_stores;

pub use citius_engine::cache::policy;
pub use program::Program;

use args::{Cli, Command, LocalArgs, MasterArgs, WorkerArgs};
use citius_client::{Client, Config, Endpoint, Location};
use clap::{ArgMatches, CommandFactory, FromArgMatches};
use error::CliError;
use std::io::IsTerminal;
use std::process::ExitCode;
use tracing_subscriber::EnvFilter;

/// Log filter if `CITIUS_LOG` is not set. The last two libraries are off because they also return what they log as
/// errors.
const LOG_FILTER_DEFAULT: &str = "warn,glommio=error,openraft=off,hdfs_native=off,rustls_platform_verifier=off";

/// Runs the command that the arguments of the process name.
fn run() -> ExitCode {
    signals::exit_on_stop_if_init();
    memory::allow_hugepages();
    let arguments = args::from_fstab(std::env::args_os().collect());
    // Arguments that cannot be parsed may still include --json.
    let has_json = arguments.iter().take_while(|argument| *argument != "--").any(|argument| argument == "--json");
    let (mut cli, matches, settings) = match parse(&arguments, has_json) {
        Ok(parsed) => parsed,
        Err(error) => {
            error.report(has_json);
            return ExitCode::from(error.code());
        }
    };
    let filter = EnvFilter::try_from_env("CITIUS_LOG").unwrap_or_else(|_| EnvFilter::new(LOG_FILTER_DEFAULT));
    tracing_subscriber::fmt()
        // The S3 library logs whole requests, with their signatures.
        .with_env_filter(filter.add_directive("s3s=off".parse().expect("it is a directive")))
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty()))
        .with_target(false)
        // It would report a log line that cannot be written, as on a full disk, by a panic.
        .log_internal_errors(false)
        .init();
    cli.global.tls.set_for_process();
    if let Command::Local(LocalArgs { log, .. })
    | Command::Master(MasterArgs { log, .. })
    | Command::Worker(WorkerArgs { log, .. }) = &cli.command
    {
        citius_slow_log::set_threshold(log.slow_threshold);
    }
    let result = match (&cli.command, matches.subcommand()) {
        (Command::Local(args), _) if args.background => match serve::background::start(&cli.global, &arguments) {
            Ok(code) => return code,
            Err(error) => Err(error),
        },
        (Command::Local(args), Some((_, matches))) => serve::run_local(&cli.global, args, matches, settings),
        (Command::Run(args), _) => match run::run(&cli.global, args) {
            Ok(code) => return code,
            Err(error) => Err(error),
        },
        (Command::Master(args), Some((_, matches))) => serve::run_master(&cli.global, args, matches, settings),
        (Command::Worker(args), _) => serve::run_worker(&cli.global, args, settings),
        (Command::Playground(args), Some((_, matches))) => serve::playground::run(&cli.global, args, matches),
        (Command::Supervise(args), _) => serve::runners::supervise(args),
        (Command::Umount(args), _) => serve::fuse::run_umount(&cli.global, args),
        (Command::Fuse(args), _) if let Some(uri) = &args.uri => {
            serve::bucket_folder::run(&cli.global, uri, args, &arguments)
        }
        (Command::Fuse(args), _) => serve::fuse::run(&cli.global, args, &arguments),
        (Command::FuseServer(args), _) => serve::fuse::run_server(&cli.global, args),
        (Command::Csi(args), _) => serve::csi::run(&cli.global, args),
        (Command::Keeper(args), _) => serve::warm_restart::run(&cli.global, args),
        _ => command::run(&mut cli),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        // A closed pipe (`citius cat x | head`) is a normal end, neither a signal nor a panic.
        Err(error) if error.is_closed_pipe() => ExitCode::SUCCESS,
        Err(error) => {
            error.report(cli.global.json);
            ExitCode::from(error.code())
        }
    }
}

/// Parses the command line and the configuration file. Exits after printing help, or a usage error as text.
fn parse(
    arguments: &[std::ffi::OsString],
    has_json: bool,
) -> Result<(Cli, ArgMatches, Vec<citius_api::Setting>), CliError> {
    let fail = |error: clap::Error| {
        if has_json && error.use_stderr() { CliError::usage(error.to_string().trim_end()) } else { error.exit() }
    };
    let program = || args::with_home_expansion(Cli::command());
    let given = args::with_groups(program()).try_get_matches_from(arguments).map_err(fail)?;
    let (matches, settings) = match given.subcommand_name() {
        Some("local" | "master" | "worker") => settings::resolve(program(), arguments, &given)?,
        _ => (given, Vec::new()),
    };
    let mut cli = Cli::from_arg_matches(&matches).map_err(fail)?;
    cli.global.has_timeout = matches.value_source("timeout") == Some(clap::parser::ValueSource::CommandLine);
    Ok((cli, matches, settings))
}

/// The settings of a command's client. Most commands end soon or keep calling, so they need no idle connection.
fn command_config(global: &args::GlobalArgs) -> Config {
    Config { timeout: global.timeout, stays_connected: false, ..Config::without_leases() }
}

/// Connects to the cluster that the global options name.
fn connect(global: &args::GlobalArgs, config: Config) -> Result<Client, CliError> {
    Ok(Client::connect(endpoint(global)?, Config { acts_for: global.act_for.clone(), interface: "cli", ..config })?)
}

fn endpoint(global: &args::GlobalArgs) -> Result<Endpoint, CliError> {
    let master = global.master.clone();
    let token_file = global.token_file.clone();
    if let Some(master) = &master {
        check_address("--master", master)?;
    }
    // The options include the environment.
    let home = if token_file.is_some() { home_dir(global).ok() } else { Some(home_dir(global)?) };
    Ok(Location { home, master, token_file, token: None }.endpoint()?)
}

/// Rejects text that is not an address, so that it is a usage error rather than a failed connection.
fn check_address(flag: &str, text: &str) -> Result<(), CliError> {
    if text.split(',').all(citius_client::raw::wire::is_address) {
        return Ok(());
    }
    Err(CliError::usage(format!("invalid {flag} {text:?}: expected HOST:PORT, such as 127.0.0.1:7700")))
}

fn home_dir(global: &args::GlobalArgs) -> Result<std::path::PathBuf, CliError> {
    let missing = "cannot find the default home directory because HOME is not set: choose one with --home DIR";
    global.home.clone().or_else(Location::default_home).ok_or_else(|| CliError::usage(missing))
}
