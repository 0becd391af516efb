//! MinIO: S3. It always listens on `::1` too, whatever address is configured.

use std::{io, process::Command};

use base64::{Engine, prelude::BASE64_STANDARD as BASE64};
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

/// Soft limit: Go's garbage collector works harder as the heap approaches it.
const HEAP_MIB_TARGET: u32 = 512;

/// A running MinIO with one drive, one bucket and new keys.
#[derive(Debug)]
pub struct Minio {
    process: ServerProcess,
    folder: TempDir,
    installed: Installed,
    bucket: S3Bucket,
    ports: Ports<1>,
}

impl Minio {
    /// The name of the server's only key for SSE-KMS.
    pub const KMS_KEY: &str = "citius-test";

    /// Starts the server.
    ///
    /// # Errors
    /// If it cannot be installed or does not become ready. The error shows the end of its log.
    pub async fn start() -> io::Result<Self> {
        Self::start_in(REGION).await
    }

    /// Starts the server in this region. It accepts only signatures for it.
    ///
    /// # Errors
    /// As [`Minio::start`].
    pub async fn start_in(region: &'static str) -> io::Result<Self> {
        let installed = install("minio").await?;
        let folder = setup::temp_folder("minio")?;
        let ports = Ports::take()?;
        let endpoint = format!("http://127.0.0.1:{}", ports[0]);
        let bucket = S3Bucket { endpoint, region, key: setup::random_key()?, secret: setup::random_key()? };
        let process = launch(&installed, &folder, &ports, &bucket)?;
        let mut minio = Self { process, folder, installed, bucket, ports };
        minio.wait().await?;
        Ok(minio)
    }

    /// The bucket.
    pub fn s3(&self) -> &S3Bucket {
        &self.bucket
    }

    /// The installed version.
    pub fn version(&self) -> &str {
        &self.installed.version
    }

    /// Kills the server with SIGKILL and starts it again with the same port, keys and data.
    ///
    /// # Errors
    /// As [`Minio::start`].
    pub async fn restart(&mut self) -> io::Result<()> {
        self.process.kill();
        self.process = launch(&self.installed, &self.folder, &self.ports, &self.bucket)?;
        self.wait().await
    }

    /// Stops the server.
    ///
    /// # Errors
    /// If one of its processes is still running.
    pub fn stop(mut self) -> io::Result<()> {
        self.process.stop()
    }

    async fn wait(&mut self) -> io::Result<()> {
        let endpoint = self.bucket.endpoint();
        self.process.wait_until_ready(async || get(endpoint).await).await?;
        self.bucket.create().await
    }
}

impl Server for Minio {
    fn processes(&self) -> Processes<'_> {
        Processes(vec![&self.process])
    }
}

fn launch(installed: &Installed, folder: &TempDir, ports: &Ports<1>, bucket: &S3Bucket) -> io::Result<ServerProcess> {
    let (key, secret) = bucket.keys();
    let mut command = Command::new(installed.folder.join("minio"));
    command
        .args(["server", "--quiet", "--address", &format!("127.0.0.1:{}", ports[0]), "--certs-dir"])
        .arg(folder.path().join("certs"))
        .arg(folder.path().join("data"))
        .env("MINIO_ROOT_USER", key)
        .env("MINIO_ROOT_PASSWORD", secret)
        .env("MINIO_SITE_REGION", bucket.region)
        .env("MINIO_KMS_SECRET_KEY", format!("{}:{}", Minio::KMS_KEY, BASE64.encode(blake3::hash(secret.as_bytes()).as_bytes())))
        // Disables the web console and the check for updates.
        .env("MINIO_BROWSER", "off")
        .env("MINIO_UPDATE", "off")
        .env("GOMEMLIMIT", format!("{HEAP_MIB_TARGET}MiB"));
    ServerProcess::start(folder.path(), "minio", Isolation::PROCESSES, &command)
}
