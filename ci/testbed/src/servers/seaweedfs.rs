//! SeaweedFS: S3 and WebDAV in one process.

use std::{
    io,
    os::unix::fs::DirBuilderExt,
    path::PathBuf,
    process::Command,
    time::{Duration, Instant},
};

use tempfile::TempDir;

use super::{
    http::get,
    install::{Installed, install},
    ports::Ports,
    s3_bucket::{REGION, S3Bucket},
    server::{Processes, Server},
    server_process::{Isolation, ServerProcess},
    setup,
};

/// Soft limit: Go's garbage collector works harder as the heap approaches it. All volumes share it.
const HEAP_MIB_TARGET: u32 = 512;
const PORTS: usize = 9;
const VOLUMES_MAX: u32 = 100;
const VOLUME_MIB_MAX: u32 = 64;
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(60);
const RECLAIM_INTERVAL: Duration = Duration::from_millis(500);

/// Clients that the S3 port accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    /// Clients with the keys.
    Keys,
    /// Also clients that do not sign: the emulator verifies signatures itself.
    Anonymous,
}

/// A running SeaweedFS with one bucket and new keys.
#[derive(Debug)]
pub struct SeaweedFs {
    process: ServerProcess,
    folder: TempDir,
    installed: Installed,
    ports: Ports<PORTS>,
    bucket: S3Bucket,
    read_only_keys: (String, String),
}

impl SeaweedFs {
    /// Starts the server.
    ///
    /// # Errors
    /// If it cannot be installed or does not become ready. The error shows the end of its log.
    pub async fn start() -> io::Result<Self> {
        Self::start_for(Access::Keys).await
    }

    pub(super) async fn start_for(access: Access) -> io::Result<Self> {
        let installed = install("seaweedfs").await?;
        let folder = setup::temp_folder("seaweedfs")?;
        let ports = Ports::take()?;
        let endpoint = format!("http://127.0.0.1:{}", ports[0]);
        let bucket = S3Bucket { endpoint, region: REGION, key: setup::random_key()?, secret: setup::random_key()? };
        let read_only_keys = (setup::random_key()?, setup::random_key()?);
        write_keys(&folder, &bucket, &read_only_keys, access)?;
        let process = launch(&installed, &folder, &ports)?;
        let mut seaweedfs = Self { process, folder, installed, ports, bucket, read_only_keys };
        seaweedfs.wait().await?;
        seaweedfs.bucket.create().await?;
        Ok(seaweedfs)
    }

    /// The bucket.
    pub fn s3(&self) -> &S3Bucket {
        &self.bucket
    }

    /// A key pair that may list and read the bucket but not write.
    pub fn read_only_keys(&self) -> (&str, &str) {
        (&self.read_only_keys.0, &self.read_only_keys.1)
    }

    /// The URL of the WebDAV root folder, without a slash at the end. No credentials are needed.
    pub fn webdav(&self) -> String {
        format!("http://127.0.0.1:{}", self.ports[8])
    }

    /// The installed version.
    pub fn version(&self) -> &str {
        &self.installed.version
    }

    /// A process id. Killing it ends the whole server.
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Kills the server with SIGKILL and starts it again with the same ports, keys and data.
    ///
    /// # Errors
    /// As [`SeaweedFs::start`].
    pub async fn restart(&mut self) -> io::Result<()> {
        self.process.kill();
        self.process = launch(&self.installed, &self.folder, &self.ports)?;
        self.wait().await?;
        self.bucket.create().await
    }

    /// Reclaims the space of deleted files, because the server has little space. Deletions take effect with a delay, so
    /// this waits until at most `used_bytes_max` bytes are in use.
    ///
    /// # Errors
    /// If the server does not answer or more space stays in use.
    pub async fn reclaim(&self, used_bytes_max: u64) -> io::Result<()> {
        let deadline = Instant::now() + RECLAIM_TIMEOUT;
        loop {
            get(&format!("http://127.0.0.1:{}/vol/vacuum?garbageThreshold=0.01", self.ports[1])).await?;
            let used = self.used_bytes()?;
            if used <= used_bytes_max {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(io::Error::other(format!("SeaweedFS still uses {used} bytes after the deletion")));
            }
            tokio::time::sleep(RECLAIM_INTERVAL).await;
        }
    }

    /// Bytes of all volumes.
    fn used_bytes(&self) -> io::Result<u64> {
        let mut used = 0;
        for entry in std::fs::read_dir(data_of(&self.folder))? {
            match entry?.metadata() {
                Ok(metadata) if metadata.is_file() => used += metadata.len(),
                // A volume is renamed while it is vacuumed.
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(used)
    }

    /// Stops the server.
    ///
    /// # Errors
    /// If one of its processes is still running.
    pub fn stop(mut self) -> io::Result<()> {
        self.process.stop()
    }

    async fn wait(&mut self) -> io::Result<()> {
        let s3 = self.bucket.endpoint();
        let webdav = self.webdav();
        self.process
            .wait_until_ready(async || {
                get(s3).await?;
                get(&webdav).await
            })
            .await?;
        Ok(())
    }
}

impl Server for SeaweedFs {
    fn processes(&self) -> Processes<'_> {
        Processes(vec![&self.process])
    }
}

impl Drop for SeaweedFs {
    fn drop(&mut self) {
        // SeaweedFS leaves these sockets in the shared temporary folder.
        for (part, port) in [("master", 2), ("volume", 4), ("filer", 6), ("s3", 7)] {
            let _ = std::fs::remove_file(format!("/tmp/seaweedfs-{part}-grpc-{}.sock", self.ports[port]));
        }
    }
}

fn data_of(folder: &TempDir) -> PathBuf {
    folder.path().join("data")
}

fn keys_of(folder: &TempDir) -> PathBuf {
    folder.path().join("s3.json")
}

/// Only the owner can access the folder, and therefore the files in it.
fn write_keys(
    folder: &TempDir,
    bucket: &S3Bucket,
    read_only_keys: &(String, String),
    access: Access,
) -> io::Result<()> {
    const ACTIONS: &str = r#""actions": ["Admin", "Read", "Write", "List", "Tagging"]"#;
    let (key, secret) = bucket.keys();
    let identity = |name, key: &str, secret: &str, actions| {
        format!(
            r#"{{"name": "{name}", "credentials": [{{"accessKey": "{key}", "secretKey": "{secret}"}}], {actions}}}"#
        )
    };
    let keys = identity("citius", key, secret, ACTIONS);
    let read_only_keys = identity("guest", &read_only_keys.0, &read_only_keys.1, r#""actions": ["Read", "List"]"#);
    let anonymous = format!(r#", {{"name": "anonymous", {ACTIONS}}}"#);
    let anonymous = if access == Access::Anonymous { anonymous.as_str() } else { "" };
    std::fs::DirBuilder::new().mode(0o700).create(data_of(folder))?;
    std::fs::write(keys_of(folder), format!(r#"{{"identities": [{keys}, {read_only_keys}{anonymous}]}}"#))
}

fn launch(installed: &Installed, folder: &TempDir, ports: &Ports<PORTS>) -> io::Result<ServerProcess> {
    const FLAGS: [&str; PORTS] = [
        "s3.port",
        "master.port",
        "master.port.grpc",
        "volume.port",
        "volume.port.grpc",
        "filer.port",
        "filer.port.grpc",
        "s3.port.grpc",
        "webdav.port",
    ];
    let mut command = Command::new(installed.folder.join("weed"));
    command
        .arg(format!("-logdir={}", folder.path().display()))
        .args(["server", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-filer", "-s3", "-webdav"])
        .args(["-master.telemetry=false", "-master.electionTimeout=1s", "-s3.port.iceberg=0", "-s3.port.lance=0", "-s3.autoCreateBucket=false"])
        // Relative paths, because the names of sockets have a length limit. The working directory is the server's
        // folder.
        .args(["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock", "-webdav.cacheDir=."])
        .arg(format!("-master.volumeSizeLimitMB={VOLUME_MIB_MAX}"))
        .arg(format!("-volume.max={VOLUMES_MAX}"))
        .arg(format!("-dir={}", data_of(folder).display()))
        .arg(format!("-s3.config={}", keys_of(folder).display()))
        .args(FLAGS.iter().zip(ports.numbers()).map(|(flag, port)| format!("-{flag}={port}")))
        // Without a key, the server fails writes with SSE-S3.
        .env("WEED_S3_SSE_KEY", "citius-test")
        .env("GOMEMLIMIT", format!("{HEAP_MIB_TARGET}MiB"));
    ServerProcess::start(folder.path(), "seaweedfs", Isolation::PROCESSES, &command)
}
