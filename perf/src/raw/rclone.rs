//! `rclone copy`, which many people use to copy directories. It synchronises nothing to disk.

use crate::cpu::{Stopwatch, TimeSpent};
use crate::measure::Side;
use anyhow::{Context as _, Result, ensure};
use citius_testbed::servers::SeaweedFs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

/// Files that both sides copy at the same time.
pub(crate) const TRANSFERS: usize = 4;
/// Files in each subdirectory.
const PER_DIRECTORY: usize = 1000;

/// A folder with a directory of small files, removed when dropped.
pub(crate) struct SmallFiles {
    folder: tempfile::TempDir,
    count: usize,
}

impl SmallFiles {
    pub(crate) fn new(count: usize, bytes: usize) -> Result<Arc<Self>> {
        let folder = tempfile::Builder::new().prefix("citius-perf-files-").tempdir().context("making a folder")?;
        let files = Self { folder, count };
        for first in (0..count).step_by(PER_DIRECTORY) {
            let directory = files.source().join(format!("{:03}", first / PER_DIRECTORY));
            std::fs::create_dir_all(&directory)?;
            for index in first..count.min(first + PER_DIRECTORY) {
                std::fs::write(directory.join(format!("{index:06}")), vec![index as u8; bytes])?;
            }
        }
        Ok(Arc::new(files))
    }

    /// The folder, in which copies can be made.
    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// The directory with the files.
    pub(crate) fn source(&self) -> PathBuf {
        self.folder.path().join("source")
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Writes what earlier rounds have left in memory to disk, so that neither side pays for the other.
    pub(crate) fn settle() {
        rustix::fs::sync();
    }

    /// Removes a copy of the directory, after checking that it has as many files.
    pub(crate) fn check_and_remove(&self, copy: &Path) -> Result<()> {
        let mut count = 0;
        for directory in std::fs::read_dir(copy).with_context(|| format!("listing {}", copy.display()))? {
            count += std::fs::read_dir(directory?.path())?.count();
        }
        ensure!(count == self.count, "{} has {count} files instead of {}", copy.display(), self.count);
        std::fs::remove_dir_all(copy).with_context(|| format!("removing {}", copy.display()))
    }
}

/// Copies the directory in each round.
pub(crate) struct Rclone {
    files: Arc<SmallFiles>,
    server: Option<Arc<SeaweedFs>>,
    time_spent: Option<TimeSpent>,
}

impl Rclone {
    /// Copies to another directory of the same folder.
    pub(crate) fn into_folder(files: &Arc<SmallFiles>) -> Self {
        Self { files: Arc::clone(files), server: None, time_spent: None }
    }

    /// Copies into an S3 bucket.
    pub(crate) fn into_bucket(files: &Arc<SmallFiles>, server: &Arc<SeaweedFs>) -> Self {
        Self { files: Arc::clone(files), server: Some(Arc::clone(server)), time_spent: None }
    }

    fn run(&self, arguments: &[&str]) -> Result<()> {
        let mut command = Command::new("rclone");
        command
            .env("RCLONE_CONFIG", "/dev/null")
            .env_remove("AWS_CA_BUNDLE")
            .args(["--transfers", &TRANSFERS.to_string()])
            .args(arguments);
        if let Some(server) = &self.server {
            let (key, secret) = server.s3().keys();
            command.envs([
                ("RCLONE_CONFIG_BUCKET_TYPE", "s3"),
                ("RCLONE_CONFIG_BUCKET_PROVIDER", "Other"),
                ("RCLONE_CONFIG_BUCKET_ENDPOINT", server.s3().endpoint()),
                ("RCLONE_CONFIG_BUCKET_ACCESS_KEY_ID", key),
                ("RCLONE_CONFIG_BUCKET_SECRET_ACCESS_KEY", secret),
            ]);
        }
        let output = command.output().context("running rclone, which is the baseline for small files: install it")?;
        ensure!(output.status.success(), "rclone: {}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(())
    }
}

impl Side for Rclone {
    /// Returns files per second.
    fn round(&mut self, _seed: u64) -> Result<f64> {
        let copy = self.files.folder().join("rclone");
        let to = match &self.server {
            Some(server) => format!("bucket:{}/rclone", server.s3().name()),
            None => copy.display().to_string(),
        };
        SmallFiles::settle();
        let stopwatch = Stopwatch::start(None)?;
        self.run(&["copy", &self.files.source().display().to_string(), &to])?;
        let speed = self.files.count() as f64 / self.time_spent.insert(stopwatch.stop()?).seconds;
        match &self.server {
            Some(_) => self.run(&["purge", &to])?,
            None => self.files.check_and_remove(&copy)?,
        }
        Ok(speed)
    }

    fn cpu_seconds(&self) -> Option<f64> {
        self.time_spent.map(|spent| spent.cpu_seconds)
    }
}
