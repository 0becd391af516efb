//! Ceph: a cluster of one monitor and one object store daemon, and its gateway for S3 and Swift.

use std::{io, path::PathBuf, process::Command};

use tempfile::TempDir;

use super::{
    http::get,
    install::{Installed, install, scripts},
    ports::Ports,
    s3_bucket::{REGION, S3Bucket},
    server::{Processes, Server},
    server_process::{Isolation, ServerProcess, check_exists},
    setup,
};
use citius_understore::MountSpec;

const SWIFT_USER: &str = "citius:swift";

/// Where the object store daemon stores objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CephStore {
    /// In memory: they are lost when the daemon stops.
    Memory,
    /// In files, as in production.
    Bluestore,
}

/// The service that runs on the cluster.
#[derive(Debug, Clone, Copy)]
pub(super) enum Service {
    Gateway,
    FileSystem,
}

/// The daemons below the gateway or the file system.
#[derive(Debug)]
pub(super) struct Cluster {
    pub(super) process: ServerProcess,
    start: Command,
    /// Ports of the monitor, one for each of its protocols.
    _ports: Ports<2>,
    pub(super) folder: TempDir,
}

impl Cluster {
    pub(super) async fn start(store: CephStore, service: Service, keys: &[(&str, &str)]) -> io::Result<Self> {
        let folder = setup::temp_folder("ceph")?;
        let ports = Ports::<2>::take()?;
        let mut start = Command::new(scripts().join("ceph"));
        start.arg(folder.path()).args(ports.numbers().map(|port| port.to_string()));
        start.arg(match store {
            CephStore::Memory => "memstore",
            CephStore::Bluestore => "bluestore",
        });
        start.arg(match service {
            Service::Gateway => "rgw",
            Service::FileSystem => "mds",
        });
        start.envs(keys.iter().copied());
        let process = ServerProcess::start(folder.path(), "cluster", Isolation::PROCESSES, &start)?;
        let mut cluster = Self { process, start, _ports: ports, folder };
        cluster.wait().await?;
        Ok(cluster)
    }

    pub(super) fn conf(&self) -> PathBuf {
        self.folder.path().join("ceph.conf")
    }

    pub(super) async fn restart(&mut self) -> io::Result<()> {
        self.process.kill();
        std::fs::remove_file(self.folder.path().join("ready"))?;
        self.process = ServerProcess::start(self.folder.path(), "cluster", Isolation::PROCESSES, &self.start)?;
        self.wait().await
    }

    pub(super) fn stop(mut self) -> io::Result<()> {
        self.process.stop()
    }

    async fn wait(&mut self) -> io::Result<()> {
        let ready = self.folder.path().join("ready");
        self.process.wait_until_ready(async || check_exists(&ready)).await
    }
}

/// A running Ceph gateway with one bucket, which Swift calls a container.
///
/// With [`CephStore::Memory`], a restart kills only the gateway; with [`CephStore::Bluestore`], every daemon.
#[derive(Debug)]
pub struct CephGateway {
    // Fields are dropped in order: first the gateway, last the folder.
    process: ServerProcess,
    cluster: Cluster,
    store: CephStore,
    installed: Installed,
    ports: Ports<1>,
    bucket: S3Bucket,
    swift_key: String,
}

impl CephGateway {
    /// Starts the cluster and its gateway, with new users.
    ///
    /// # Errors
    /// If it cannot be installed or does not become ready. The error shows the end of its log.
    pub async fn start(store: CephStore) -> io::Result<Self> {
        let installed = install("ceph").await?;
        let key = setup::random_key()?;
        let secret = setup::random_key()?;
        let swift_key = setup::random_key()?;
        let keys = [
            ("CITIUS_TEST_S3_KEY", key.as_str()),
            ("CITIUS_TEST_S3_SECRET", &secret),
            ("CITIUS_TEST_SWIFT_KEY", &swift_key),
        ];
        let cluster = Cluster::start(store, Service::Gateway, &keys).await?;
        let ports = Ports::take()?;
        let process = launch(&cluster, ports[0])?;
        let bucket = S3Bucket { endpoint: format!("http://127.0.0.1:{}", ports[0]), region: REGION, key, secret };
        let mut gateway = Self { process, cluster, store, installed, ports, bucket, swift_key };
        gateway.wait().await?;
        gateway.bucket.create().await?;
        Ok(gateway)
    }

    /// The bucket, for S3 clients.
    pub fn s3(&self) -> &S3Bucket {
        &self.bucket
    }

    /// The login URL for Swift clients, for version 1 of the protocol.
    pub fn swift_auth_url(&self) -> String {
        format!("http://127.0.0.1:{}/auth/v1.0", self.ports[0])
    }

    /// The Swift user and its key.
    pub fn swift_keys(&self) -> (&'static str, &str) {
        (SWIFT_USER, &self.swift_key)
    }

    /// The name of the bucket, for Swift clients.
    pub fn container(&self) -> &'static str {
        self.bucket.name()
    }

    /// A mount of the container or of a prefix in it, over the Swift protocol.
    pub fn swift_mount(&self, prefix: &str) -> MountSpec {
        let (user, key) = self.swift_keys();
        MountSpec::new(format!("swift://{}/{prefix}", self.container()))
            .option("swift_auth_url", self.swift_auth_url())
            .option("swift_user", user)
            .option("swift_key", key)
            .option("swift_allow_http", "true")
    }

    /// The installed version.
    pub fn version(&self) -> &str {
        &self.installed.version
    }

    /// Kills the server with SIGKILL and starts it again with the same port, keys and data.
    ///
    /// # Errors
    /// As [`CephGateway::start`].
    pub async fn restart(&mut self) -> io::Result<()> {
        self.process.kill();
        if self.store == CephStore::Bluestore {
            self.cluster.restart().await?;
        }
        self.process = launch(&self.cluster, self.ports[0])?;
        self.wait().await
    }

    /// Stops the server.
    ///
    /// # Errors
    /// If one of its processes is still running.
    pub fn stop(mut self) -> io::Result<()> {
        self.process.stop()?;
        self.cluster.stop()
    }

    async fn wait(&mut self) -> io::Result<()> {
        let endpoint = self.bucket.endpoint();
        self.process.wait_until_ready(async || get(endpoint).await).await?;
        Ok(())
    }
}

impl Server for CephGateway {
    fn processes(&self) -> Processes<'_> {
        Processes(vec![&self.process, &self.cluster.process])
    }
}

fn launch(cluster: &Cluster, port: u16) -> io::Result<ServerProcess> {
    let mut command = Command::new("radosgw");
    command.args(["-f", "-n", "client.rgw", "-c"]).arg(cluster.conf());
    command.arg(format!("--rgw-frontends=beast endpoint=127.0.0.1:{port}"));
    command.arg(format!("--log-file={}", cluster.folder.path().join("gateway.log").display()));
    ServerProcess::start(cluster.folder.path(), "gateway", Isolation::PROCESSES, &command)
}
