//! The cluster under test: three masters, four workers, their under-stores and three FUSE mounts, each on its own
//! simulated host.
//!
//! - `network` creates the hosts, and the router between them that drops packets.
//! - `server` controls the process and the clock of a master or worker.
//! - `fuse` runs the FUSE mount of a client host.
//! - `endpoint` and `http` send requests to the workers' S3 endpoints.
//! - `disk` provides a small file system that can be filled up.
//! - `stores` runs the under-stores, and accesses them directly.
//! - `proxy` sits in front of the S3 server, to delay replies and intercept requests.

mod disk;
mod endpoint;
mod fuse;
mod http;
mod network;
mod proxy;
mod server;
mod stores;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use citius_client::{Client, Config, Endpoint, Token, WriteType};

pub(crate) use self::endpoint::S3Request;
pub(crate) use self::fuse::Fuse;
use self::fuse::Promise;
pub(crate) use self::http::Reply;
pub(crate) use self::network::{CLIENTS, HOSTS, Host, Loss, MASTERS, OPERATOR, STORE, WORKERS};
pub(crate) use self::proxy::Request;
pub(crate) use self::server::Server;
pub(crate) use self::stores::{Mount, Stores, bucket_options};
use crate::random::Random;

/// The folder for all files of the test cluster. It is on a tmpfs that only the processes of this run see.
const STATE: &str = "/run/nemesis";
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const START_TIMEOUT: Duration = Duration::from_secs(180);
/// The write type (durability on close) of the FUSE mount on each host in [`CLIENTS`].
const WRITE_TYPES: [WriteType; CLIENTS.len()] =
    [WriteType::CacheThrough, WriteType::CacheThrough, WriteType::AsyncThrough];

pub(crate) struct Cluster {
    pub(crate) stores: Stores,
    servers: Vec<Server>,
    fuses: Vec<Fuse>,
    citius: PathBuf,
    logs: PathBuf,
    token: Token,
    started: Instant,
}

impl Cluster {
    /// Starts all processes, and mounts the under-stores. The calling thread is left in the network namespace of the
    /// `OPERATOR` host.
    pub(crate) fn start(citius: &Path, weed: &Path, logs: &Path, random: &mut Random) -> Result<Self> {
        let started = Instant::now();
        // Use private temporary folders: libfaketime names files in /dev/shm after process ids, which collide between
        // runs.
        for folder in ["/run", "/dev/shm"] {
            execute("mount", &["-t", "tmpfs", "none", folder])?;
        }
        fs::create_dir_all(state("root"))?;
        network::create()?;
        OPERATOR.enter()?;
        let mut token = Token([0; 32]);
        random.fill(&mut token.0);
        fs::write(state("token"), token.to_hex())?;
        let stores = Stores::start(weed, logs)?;
        let mut servers = Vec::new();
        for host in MASTERS.into_iter().chain(WORKERS) {
            let server = Server::start(host, citius, logs)?;
            wait_until(START_TIMEOUT, || server.is_ready())
                .with_context(|| format!("{host} does not start: see its log in {}", logs.display()))?;
            servers.push(server);
        }
        let mut cluster = Self {
            stores,
            servers,
            fuses: Vec::new(),
            citius: citius.to_owned(),
            logs: logs.to_owned(),
            token,
            started,
        };
        let client = cluster.connect(START_TIMEOUT)?;
        cluster.stores.mount(&client)?;
        endpoint::add_key(&client)?;
        for (host, write_type) in CLIENTS.into_iter().zip(WRITE_TYPES) {
            cluster.fuses.push(Fuse::start(host, &host.to_string(), Promise::Of(write_type), citius, logs)?);
        }
        Ok(cluster)
    }

    /// The time since the start, on a clock that no fault changes.
    pub(crate) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// The token of the cluster.
    pub(crate) fn token(&self) -> &Token {
        &self.token
    }

    /// The program under test.
    pub(crate) fn program(&self) -> &Path {
        &self.citius
    }

    pub(crate) fn server(&self, host: Host) -> &Server {
        self.servers.iter().find(|server| server.host == host).expect("the host runs a master or a worker")
    }

    pub(crate) fn servers(&self) -> &[Server] {
        &self.servers
    }

    pub(crate) fn fuse(&self, host: Host) -> &Fuse {
        self.fuses.iter().find(|fuse| fuse.host == host).expect("the host is one of the clients")
    }

    /// Starts an additional FUSE mount with `--write-back` on a client host. `name` must not have been used before.
    pub(crate) fn start_write_back(&self, host: Host, name: &str) -> Result<Fuse> {
        Fuse::start(host, name, Promise::WriteBack, &self.citius, &self.logs)
    }

    pub(crate) fn fuses(&self) -> &[Fuse] {
        &self.fuses
    }

    /// Connects a client whose calls give up after `timeout`. Each of its connections originates from the simulated
    /// host (network namespace) of the thread that opens it.
    pub(crate) fn connect(&self, timeout: Duration) -> Result<Client> {
        self.connect_as(self.token.clone(), Config::default(), timeout)
    }

    /// The same with the token of a user, and further settings.
    pub(crate) fn connect_as(&self, token: Token, config: Config, timeout: Duration) -> Result<Client> {
        let endpoint = Endpoint::new(server::master_addresses(), token);
        Ok(Client::connect(endpoint, Config { timeout, transfer_timeout: timeout, ..config })?)
    }
}

pub(crate) fn wait_until(timeout: Duration, mut condition: impl FnMut() -> bool) -> Result<()> {
    let began = Instant::now();
    while !condition() {
        if began.elapsed() > timeout {
            bail!("waited in vain for {timeout:?}");
        }
        sleep(POLL_INTERVAL);
    }
    Ok(())
}

pub(crate) fn state(name: &str) -> PathBuf {
    Path::new(STATE).join(name)
}

fn execute(program: &str, arguments: &[&str]) -> Result<()> {
    let output = Command::new(program).args(arguments).output().with_context(|| format!("cannot run {program}"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} {} failed: {said}", arguments.join(" "));
    Ok(())
}
