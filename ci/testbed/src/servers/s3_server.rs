//! An S3 server that tests only start and stop. `garage.rs`, `rclone.rs` and `s3proxy.rs` have the constructors.

use std::{io, path::PathBuf, process::Command};

use tempfile::TempDir;

use super::{
    http::get,
    install::{Installed, install},
    ports::Ports,
    s3_bucket::{REGION, S3Bucket},
    server_process::{Isolation, ServerProcess},
    setup,
};

/// A running S3 server with one bucket and new keys.
#[derive(Debug)]
pub struct S3Server {
    pub(super) process: ServerProcess,
    pub(super) site: Site,
}

/// The installed program, temporary folder, ports and access keys of a test server. They are prepared before it starts.
#[derive(Debug)]
pub(super) struct Site {
    system: &'static str,
    product: &'static str,
    pub(super) installed: Installed,
    pub(super) folder: TempDir,
    /// The server's ports. The first one serves S3.
    pub(super) ports: Ports<2>,
    pub(super) bucket: S3Bucket,
}

impl Site {
    pub(super) async fn new(system: &'static str, product: &'static str) -> io::Result<Self> {
        let installed = install(system).await?;
        let folder = setup::temp_folder(system)?;
        let ports = Ports::take()?;
        let endpoint = format!("http://127.0.0.1:{}", ports[0]);
        let bucket = S3Bucket { endpoint, region: REGION, key: setup::random_key()?, secret: setup::random_key()? };
        let site = Self { system, product, installed, folder, ports, bucket };
        std::fs::create_dir(site.data())?;
        Ok(site)
    }

    /// The folder for the content of buckets.
    pub(super) fn data(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    pub(super) fn launch(self, command: &Command) -> io::Result<S3Server> {
        let process = ServerProcess::start(self.folder.path(), self.system, Isolation::PROCESSES, command)?;
        Ok(S3Server { process, site: self })
    }
}

impl S3Server {
    /// Waits until the server answers, and creates the bucket.
    pub(super) async fn with_bucket(mut self) -> io::Result<Self> {
        let bucket = &self.site.bucket;
        self.process.wait_until_ready(async || get(bucket.endpoint()).await).await?;
        bucket.create().await?;
        Ok(self)
    }

    /// The bucket.
    pub fn s3(&self) -> &S3Bucket {
        &self.site.bucket
    }

    /// The server's name in recorded test results, such as `garage`.
    pub fn system(&self) -> &'static str {
        self.site.system
    }

    /// The product and its installed version, such as `Garage 2.2.0`.
    pub fn release(&self) -> String {
        format!("{} {}", self.site.product, self.site.installed.version)
    }

    /// Stops the server.
    ///
    /// # Errors
    /// If one of its processes is still running.
    pub fn stop(mut self) -> io::Result<()> {
        self.process.stop()
    }
}
