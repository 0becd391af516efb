//! `rclone serve s3` over a folder.

use std::{fs, io, process::Command};

use tempfile::TempDir;

use super::{
    http::get,
    install::{Installed, install},
    ports::Ports,
    s3_bucket::{REGION, S3Bucket},
    server_process::{Isolation, ServerProcess},
    setup,
};

/// A running rclone with one bucket and new keys.
#[derive(Debug)]
pub struct Rclone {
    process: ServerProcess,
    _folder: TempDir,
    installed: Installed,
    bucket: S3Bucket,
    _ports: Ports<1>,
}

impl Rclone {
    /// Starts the server.
    ///
    /// # Errors
    /// If it cannot be installed or does not become ready. The error shows the end of its log.
    pub async fn start() -> io::Result<Self> {
        let installed = install("rclone").await?;
        let folder = setup::temp_folder("rclone")?;
        let ports = Ports::take()?;
        let endpoint = format!("http://127.0.0.1:{}", ports[0]);
        let bucket = S3Bucket { endpoint, region: REGION, key: setup::random_key()?, secret: setup::random_key()? };
        let served = folder.path().join("served");
        fs::create_dir(&served)?;
        let mut command = Command::new(installed.folder.join("bin/rclone"));
        command
            .args(["serve", "s3", "--config", "", "--addr", &format!("127.0.0.1:{}", ports[0])])
            .args(["--auth-key", &format!("{},{}", bucket.key, bucket.secret), "--cache-dir"])
            .arg(folder.path().join("cache"))
            .arg(served);
        let mut process = ServerProcess::start(folder.path(), "rclone", Isolation::PROCESSES, &command)?;
        process.wait_until_ready(async || get(bucket.endpoint()).await).await?;
        bucket.create().await?;
        Ok(Self { process, _folder: folder, installed, bucket, _ports: ports })
    }

    /// The bucket.
    pub fn s3(&self) -> &S3Bucket {
        &self.bucket
    }

    /// The installed version.
    pub fn version(&self) -> &str {
        &self.installed.version
    }

    /// Stops the server.
    ///
    /// # Errors
    /// If one of its processes is still running.
    pub fn stop(mut self) -> io::Result<()> {
        self.process.stop()
    }
}
