//! Runs `rclone serve s3` for tests, as an S3 server that is backed by a local folder.

use std::{fs, io, process::Command};

use super::s3_server::{S3Server, Site};

impl S3Server {
    /// Starts rclone, with these empty folders in its bucket.
    ///
    /// # Errors
    /// If it cannot be installed or does not become ready. The error shows the end of its log.
    pub async fn rclone(folders: &[&str]) -> io::Result<Self> {
        let site = Site::new("rclone", "rclone").await?;
        let bucket = site.data().join(site.bucket.name());
        folders.iter().try_for_each(|folder| fs::create_dir_all(bucket.join(folder)))?;
        let (key, secret) = site.bucket.keys();
        let mut command = Command::new(site.installed.folder.join("bin/rclone"));
        command
            .args(["serve", "s3", "--config", "", "--addr", &format!("127.0.0.1:{}", site.ports[0])])
            .args(["--auth-key", &format!("{key},{secret}"), "--cache-dir"])
            .arg(site.folder.path().join("cache"))
            .arg(site.data());
        site.launch(&command)?.with_bucket().await
    }
}
