//! `citius playground`: three masters and two workers as child processes, which come back when they are killed.

use super::mounts::{self, GivenOptions};
use super::{announce_ready, web};
use crate::args::{GlobalArgs, PlaygroundArgs};
use crate::error::CliError;
use crate::home::Home;
use crate::output::eprint_line;
use crate::under_stores::UNDER_STORES;
use citius_client::raw::memory_budget;
use citius_client::raw::wire::shell_file;
use citius_client::{Client, Config, Endpoint};
use clap::ArgMatches;
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const MASTERS: usize = 3;
const WORKERS: usize = 2;
const WORKER_BYTES_DEFAULT: usize = 512 << 20;
const ANY_PORT: &str = "127.0.0.1:0";
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Long enough to watch the cluster without the process.
const RESTART_INTERVAL: Duration = Duration::from_secs(10);
/// How long the stop waits for a store that makes no progress.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// Set for the children.
const CHILD_VARIABLE: &str = "CITIUS_PLAYGROUND";

/// Makes a child of the playground stop with it, even if the playground is killed.
pub(super) fn stop_with_playground() {
    if std::env::var_os(CHILD_VARIABLE).is_some()
        && let Err(error) = set_parent_process_death_signal(Some(Signal::TERM))
    {
        tracing::warn!(%error, "this process will outlive a playground that is killed");
    }
}

/// Runs `citius playground`.
pub(crate) fn run(global: &GlobalArgs, args: &PlaygroundArgs, matches: &ArgMatches) -> Result<(), CliError> {
    let mounts = mounts::from_args(&args.mounts, matches)?;
    if mounts.iter().any(|mount| mount.path == "/") {
        return Err(CliError::usage("the root of a playground is in its home: use --mount /data=URI"));
    }
    let home = Home::lock(&crate::home_dir(global)?, args.ephemeral)?;
    let token = home.token()?;
    home.write_client_token(&token)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    // The masters start one after the other, so they could not compare their logs.
    let homes = Vec::from_iter((1..=MASTERS).map(|number| home.state().join(format!("playground/master-{number}"))));
    runtime.block_on(citius_upgrade::upgrade_together(&homes, UNDER_STORES))?;

    // Declared in this order, so that the workers stop first.
    let mut masters = Vec::new();
    let mut addresses = Vec::new();
    let mut workers = Vec::new();
    for number in 1..=MASTERS {
        let join = addresses.first().map(|first| format!("--join={first}"));
        let flags: Vec<&str> = ["--listen", ANY_PORT].into_iter().chain(join.as_deref()).collect();
        let mut master = Process::start(&home, "master", number, &flags)?;
        addresses.push(master.wait_until_ready()?);
        masters.push(master);
    }
    let endpoint = addresses.join(",");
    let memory = args.memory.unwrap_or_else(|| memory_budget(WORKER_BYTES_DEFAULT) as u64).to_string();
    for number in 1..=WORKERS {
        let flags =
            ["--master", &endpoint, "--data-listen", ANY_PORT, "--memory", &memory, "--shards=1", "--keep-memory=0"];
        let flags: Vec<_> =
            flags.into_iter().chain(args.runners.iter().flat_map(|runner| ["--runner", runner])).collect();
        let mut worker = Process::start(&home, "worker", number, &flags)?;
        worker.wait_until_ready()?;
        workers.push(worker);
    }
    let client = Client::connect(Endpoint::new(endpoint.clone(), token.clone()), Config::default())?;
    mounts::ensure(&client, &mounts, &GivenOptions::new(&masters[0].home, &token))?;
    let mut stop = runtime.block_on(async { announce_ready(&home, &endpoint) })?;
    if !global.quiet {
        eprint_line!("citius playground is ready; logs are in {}", home.state().join("playground").display());
        for (i, process) in masters.iter().chain(&workers).enumerate() {
            eprint_line!(
                "  {}  process {:<8} {}",
                process.name,
                process.child.id(),
                addresses.get(i).map_or("", String::as_str)
            );
        }
        for line in mounts::banner_lines(Some(&client), &mounts, &home) {
            eprint_line!("{line}");
        }
        eprint_line!("Kill any of them, and watch: citius --home {} cluster", shell_file(home.dir()));
        web::print_link(&client, &token, &mounts, true);
    }
    let supervise = async {
        loop {
            masters.iter_mut().chain(&mut workers).try_for_each(Process::restart_if_due)?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    runtime.block_on(async {
        tokio::select! {
            failed = supervise => failed,
            () = stop.next() => Ok::<_, CliError>(()),
        }
    })?;
    workers.iter_mut().try_for_each(Process::stop)?;
    // The masters send mkdirs, deletes and attributes, and know of the files that the workers have left.
    let config = Config { timeout: FLUSH_TIMEOUT, ..Config::default() };
    let persisted = Client::connect(Endpoint::new(endpoint, token), config).and_then(|client| client.persist("/"));
    persisted
        .map_err(|error| CliError::unavailable(format!("stopped with changes that are not in their store: {error}")))
}

/// A child. Dropping it stops it.
struct Process {
    name: String,
    home: PathBuf,
    command: Command,
    child: Child,
    exited: Option<Instant>,
}

impl Process {
    fn start(parent: &Home, role: &str, number: usize, flags: &[&str]) -> Result<Self, CliError> {
        let dir = parent.state().join("playground");
        let name = format!("{role}-{number}");
        std::fs::create_dir_all(&dir)?;
        let home = dir.join(&name);
        // A process that was killed has left it behind.
        drop(std::fs::remove_file(home.join("endpoint")));
        let mut command = Command::new(std::env::current_exe()?);
        command.arg(role).args(flags).arg("--home").arg(&home).arg("--token-file").arg(parent.dir().join("token"));
        // Settings such as ports and folders cannot be shared by several processes.
        for (variable, _) in std::env::vars_os() {
            if variable.to_str().is_some_and(|name| name.starts_with("CITIUS_") && name != "CITIUS_LOG") {
                command.env_remove(variable);
            }
        }
        command.env(citius_client::TlsMode::VARIABLE, citius_client::TlsMode::of_process().name());
        // In a group of its own, Ctrl-C reaches it only through the playground, which stops its children in order.
        command.env(CHILD_VARIABLE, "1").process_group(0).stdin(Stdio::null()).stdout(Stdio::null());
        command.stderr(std::fs::File::create(home.with_extension("log"))?);
        Ok(Self { name, home, child: command.spawn()?, command, exited: None })
    }

    /// Returns the endpoint in its home.
    fn wait_until_ready(&mut self) -> Result<String, CliError> {
        let deadline = Instant::now() + START_TIMEOUT;
        while self.child.try_wait()?.is_none() && Instant::now() < deadline {
            if let Ok(endpoint) = std::fs::read_to_string(self.home.join("endpoint")) {
                return Ok(endpoint.trim().to_owned());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Err(self.failure("did not start"))
    }

    fn failure(&self, what: &str) -> CliError {
        let log = std::fs::read_to_string(self.home.with_extension("log")).unwrap_or_default();
        CliError::failure(format!("{} {what}: {}", self.name, log.lines().last().unwrap_or("its log is empty")))
    }

    /// Stops it, unless it has ended before.
    fn stop(&mut self) -> Result<(), CliError> {
        if self.child.try_wait()?.is_none() {
            // The user may have suspended it.
            for signal in [Signal::TERM, Signal::CONT] {
                let _ = kill_process(Pid::from_child(&self.child), signal);
            }
            // A signal ends it only while it is still starting.
            if self.child.wait()?.code().is_some_and(|code| code != 0) {
                return Err(self.failure("has failed"));
            }
        }
        Ok(())
    }

    fn restart_if_due(&mut self) -> Result<(), CliError> {
        match (self.child.try_wait()?, self.exited) {
            (Some(status), None) => {
                eprint_line!("{} has ended ({status}); it starts again in {RESTART_INTERVAL:?}", self.name);
                self.exited = Some(Instant::now());
            }
            (Some(_), Some(exited)) if exited.elapsed() >= RESTART_INTERVAL => {
                (self.child, self.exited) = (self.command.spawn()?, None);
                eprint_line!("{} is back as process {}", self.name, self.child.id());
            }
            _ => {}
        }
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.stop());
    }
}
