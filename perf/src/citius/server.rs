//! `citius local` in a separate process, or masters and a worker in one each.

use crate::context::Context;
use crate::cpu;
use anyhow::{Context as _, Result, bail, ensure};
use citius_bench::target::Library;
use citius_bench::{Files, Run};
use citius_client::raw::{Address, Connection, Deadline};
use citius_client::{Client, Config, Endpoint, Operation, Outcome, WriteType};
use citius_wire::{Access, ClientId, Credentials, Handle, Opened, Target};
use rustix::process::{Pid, Signal, kill_process};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Time limit for starting.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for stopping, after which the process is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit of a call.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// Memory in addition to the working set, for slabs and for blocks being written.
const EXTRA_BYTES: usize = 256 << 20;
/// Path of the file with the working set.
pub(crate) const WORKING_SET: &str = "/working-set-0";
/// Client id of the raw connections.
const CLIENT: ClientId = ClientId([7; 16]);

/// A running Citius with one shard. All its threads are pinned to one core.
#[derive(Debug)]
pub(crate) struct Citius {
    child: Child,
    command: Command,
    /// The other processes of a cluster.
    others: Vec<Self>,
    /// Contains the home, and the log beside it.
    folder: tempfile::TempDir,
    /// Clients use it in place of the cluster's token.
    pub(crate) user_token: Option<citius_client::Token>,
}

impl Citius {
    /// Starts Citius on the server's core, with enough memory for the working set. Returns `None` if only baselines are
    /// measured.
    pub(crate) fn start(context: &Context) -> Result<Option<Self>> {
        Self::start_on(context, &[context.cores.server])
    }

    /// Starts Citius on the client's core, which leaves the other core to the under-store.
    pub(crate) fn start_on_client_core(context: &Context) -> Result<Option<Self>> {
        Self::start_on(context, &[context.cores.client])
    }

    /// Starts Citius without a core of its own, for commands that users run.
    pub(crate) fn start_on_all_cores(context: &Context) -> Result<Option<Self>> {
        Self::start_on(context, &[context.cores.server, context.cores.client])
    }

    fn start_on(context: &Context, cores: &[usize]) -> Result<Option<Self>> {
        Self::start_with(context, cores, Self::memory_bytes(context.working_set_bytes), &[])
    }

    /// Starts Citius with further flags of `citius local`.
    pub(crate) fn start_with(
        context: &Context,
        cores: &[usize],
        memory_bytes: usize,
        flags: &[&str],
    ) -> Result<Option<Self>> {
        let Some(program) = &context.citius else { return Ok(None) };
        let memory = memory_bytes.to_string();
        let local = ["local", "--ephemeral", "--shards", "1", "--memory", &memory];
        let mut started = Self::spawn(program, cores, &[&local, flags].concat())?;
        started.wait_until(Self::has_endpoint)?;
        Ok(Some(started))
    }

    /// Starts masters and one worker on all cores. Returns the first master, which leads.
    pub(crate) fn start_cluster(context: &Context, masters: usize) -> Result<Self> {
        let program = context.citius.as_ref().context("no citius program is given")?;
        let spawn = |arguments: &[&str]| Self::spawn(program, &[context.cores.server, context.cores.client], arguments);
        let mut leader = spawn(&["master"])?;
        leader.wait_until(Self::has_endpoint)?;
        let address = leader.endpoint()?.master;
        let token = leader.home().join("token").display().to_string();
        let memory = EXTRA_BYTES.to_string();
        let mut worker =
            spawn(&["worker", "--master", &address, "--token-file", &token, "--shards", "1", "--memory", &memory])?;
        let client = leader.client(Config::default())?;
        worker.wait_until(|_| client.cluster().is_ok_and(|cluster| !cluster.workers.is_empty()))?;
        leader.others.push(worker);
        for _ in 1..masters {
            let mut follower = spawn(&["master", "--join", &address, "--token-file", &token])?;
            follower.wait_until(Self::has_endpoint)?;
            leader.others.push(follower);
        }
        Ok(leader)
    }

    fn spawn(program: &Path, cores: &[usize], arguments: &[&str]) -> Result<Self> {
        let folder = tempfile::Builder::new().prefix("citius-perf-").tempdir().context("making a folder")?;
        let mut command = Command::new(program);
        command.arg("--home").arg(folder.path().join("home")).args(arguments);
        if arguments[0] == "worker" {
            // The must-cache files of a measurement are not worth saving.
            command
                .args(["--data-listen", "127.0.0.1:0"])
                .envs([("CITIUS_KEEP_MEMORY", "0"), ("CITIUS_STOP_TIMEOUT", "0")]);
        } else {
            command.args(["--listen", "127.0.0.1:0"]);
        }
        cpu::pin_command(&mut command, cores);
        let log = std::fs::File::create(folder.path().join("stderr")).context("making a log")?;
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn();
        let child = child.with_context(|| format!("starting {}", program.display()))?;
        Ok(Self { child, command, others: Vec::new(), folder, user_token: None })
    }

    /// Ends the process with SIGKILL, and the others of its cluster too.
    pub(crate) fn kill(&mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        self.others.drain(..).try_for_each(|mut other| other.kill())
    }

    /// Starts a process that was killed, with the same home.
    pub(crate) fn start_again(&mut self) -> Result<()> {
        std::fs::remove_file(self.home().join("endpoint"))?;
        self.child = self.command.spawn().context("starting citius again")?;
        self.wait_until(Self::has_endpoint)
    }

    /// Memory that Citius takes from the hugepage pool, in bytes.
    pub(crate) fn memory_bytes(working_set_bytes: usize) -> usize {
        working_set_bytes + EXTRA_BYTES
    }

    fn has_endpoint(&self) -> bool {
        self.home().join("endpoint").exists()
    }

    fn wait_until(&mut self, is_ready: impl Fn(&Self) -> bool) -> Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        while !is_ready(self) {
            let ended = self.child.try_wait().context("checking the process of citius")?;
            if ended.is_some() || Instant::now() > deadline {
                let words = std::fs::read_to_string(self.folder.path().join("stderr")).unwrap_or_default();
                bail!("citius did not start: {}", words.trim());
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    fn home(&self) -> PathBuf {
        self.folder.path().join("home")
    }

    /// Address and token of the master.
    pub(crate) fn endpoint(&self) -> Result<Endpoint> {
        let own = Endpoint::from_home(&self.home())?;
        Ok(Endpoint::new(own.master, self.user_token.clone().unwrap_or(own.token)))
    }

    /// Runs a `citius` command against this instance.
    pub(crate) fn run_command(&self, context: &Context, arguments: &[&str]) -> Result<()> {
        let program = context.citius.as_ref().context("no citius program is given")?;
        let output = Command::new(program).arg("--home").arg(self.home()).args(arguments).output();
        let output = output.with_context(|| format!("running {}", program.display()))?;
        let words = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "citius {}: {}", arguments.join(" "), words.trim());
        Ok(())
    }

    /// Connects a new client.
    pub(crate) fn client(&self, config: Config) -> Result<Client> {
        Ok(Client::connect(self.endpoint()?, config)?)
    }

    /// The process id.
    pub(crate) fn process(&self) -> u32 {
        self.child.id()
    }

    /// CPU time used so far by all threads of the process.
    pub(crate) fn cpu_time(&self) -> Result<Duration> {
        cpu::process_time(self.child.id())
    }

    /// Resident memory of the process.
    pub(crate) fn resident_bytes(&self) -> Result<u64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.process()))?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("the process has ended")?;
        Ok(line.trim().trim_end_matches(" kB").parse::<u64>()? << 10)
    }

    /// The value of the metric `citius_master_NAME`.
    pub(crate) fn metric(&self, name: &str) -> Result<u64> {
        let address = self.client(Config::default())?.cluster()?.http_address;
        let mut stream = TcpStream::connect(&address).context("asking the master for its metrics")?;
        let token = self.endpoint()?.token.to_hex();
        write!(
            stream,
            "GET /metrics HTTP/1.1\r\nHost: {address}\r\nAuthorization: Bearer {token}\r\nConnection: close\r\n\r\n"
        )?;
        let mut page = String::new();
        stream.read_to_string(&mut page).context("reading the master's metrics")?;
        let value = page.lines().find_map(|line| line.strip_prefix(&format!("citius_master_{name} "))?.parse().ok());
        value.with_context(|| format!("the master's metrics lack {name}"))
    }

    /// Writes a working set into the memory of Citius, with the same content as that of the baselines.
    pub(crate) fn fill(&self, bytes: usize) -> Result<()> {
        let (library, files) = one_file(self.client(Config::default())?, WORKING_SET, bytes, WriteType::MustCache);
        Ok(Run::new(&library, &files).create()?)
    }

    /// Connects to the master.
    pub(crate) fn master(&self) -> Result<Connection> {
        // The endpoint may list other masters too.
        let leader = self.client(Config::default())?.cluster()?.rpc_address;
        Ok(Connection::connect(
            &Address::Tcp(leader),
            &self.credentials(Target::Master)?,
            Deadline::after(CALL_TIMEOUT),
        )?)
    }

    /// Connects to the shard over TCP, and attaches a file for reading.
    pub(crate) fn attach(&self, path: &str) -> Result<(Connection, Handle)> {
        let client = self.client(Config::default())?;
        let deadline = Deadline::after(CALL_TIMEOUT);
        let place = client.open(path)?.locations(0..1)?.pop().context("the file has no owner")?;
        let opened = self.open(path)?;
        let mut connection =
            Connection::connect(&Address::Tcp(place.address), &self.credentials(Target::Shard(0))?, deadline)?;
        let handle = connection.attach(opened.info.version, Access::Read, &opened.capability, deadline)?;
        Ok((connection, handle))
    }

    /// Opens a file, for its capability.
    pub(crate) fn open(&self, path: &str) -> Result<Opened> {
        let open = Operation::Open { path: path.to_owned(), stale: None };
        match self.client(Config::default())?.batch(vec![open]).pop().context("no reply to an open")?? {
            Outcome::Opened(opened) => Ok(*opened),
            other => bail!("opening a file returned {other:?}"),
        }
    }

    /// The credentials of a connection of its own.
    pub(crate) fn credentials(&self, target: Target) -> Result<Credentials> {
        Ok(Credentials { token: self.endpoint()?.token, client: CLIENT, user: String::new(), target })
    }
}

impl Drop for Citius {
    /// Terminates the process so that it can clean up, and kills it if it takes too long.
    fn drop(&mut self) {
        self.others.clear();
        if let Ok(None) = self.child.try_wait()
            && let Some(pid) = Pid::from_raw(self.child.id() as i32)
        {
            let _ = kill_process(pid, Signal::TERM);
        }
        let deadline = Instant::now() + STOP_TIMEOUT;
        while let Ok(None) = self.child.try_wait() {
            if Instant::now() > deadline {
                let _ = self.child.kill();
                let _ = self.child.wait();
                break;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

/// The target and the files of a workload on one file. Its path ends with its number, which is 0.
pub(crate) fn one_file(client: Client, path: &str, bytes: usize, write_type: WriteType) -> (Library, Files) {
    let prefix = path[1..].strip_suffix('0').expect("the path ends with 0").to_owned();
    (Library { client, directory: String::new(), write_type }, Files { prefix, count: 1, length: bytes as u64 })
}

/// Times the writing of one file of `bytes` bytes, whose path ends with 0.
pub(crate) fn write_seconds(client: &Client, path: &str, bytes: usize, write_type: WriteType) -> Result<f64> {
    let (library, files) = one_file(client.clone(), path, bytes, write_type);
    Ok(Run::new(&library, &files).measure(citius_bench::Workload::Write, files.length)?.seconds)
}
