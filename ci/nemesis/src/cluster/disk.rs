//! An in-memory file system that can be filled up, to simulate a full disk.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use anyhow::Result;

use super::{execute, state};

const BYTES_MAX: u64 = 2 << 30;
/// Room for data that is written between measuring a file system and shrinking it. Shrinking below the used size would
/// fail.
const SLACK_BYTES: u64 = 16 << 20;

pub(crate) struct Disk {
    path: PathBuf,
}

impl Disk {
    pub(super) fn create(name: &str) -> Result<Self> {
        let disk = Self { path: state(name) };
        fs::create_dir_all(&disk.path)?;
        disk.mount("rw", BYTES_MAX)?;
        Ok(disk)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Makes the file system full. It is shrunk first, so that little filler data is needed.
    pub(crate) fn fill(&self) -> Result<()> {
        let usage = rustix::fs::statvfs(&self.path)?;
        self.mount("remount", (usage.f_blocks - usage.f_bfree) * usage.f_frsize + SLACK_BYTES)?;
        match io::copy(&mut io::repeat(0).take(BYTES_MAX), &mut File::create(self.path.join("filler"))?) {
            Err(error) if error.kind() != io::ErrorKind::StorageFull => Err(error.into()),
            _ => Ok(()),
        }
    }

    pub(crate) fn free(&self) -> Result<()> {
        self.mount("remount", BYTES_MAX)?;
        Ok(fs::remove_file(self.path.join("filler"))?)
    }

    fn mount(&self, mode: &str, bytes: u64) -> Result<()> {
        execute("mount", &["-t", "tmpfs", "-o", &format!("{mode},size={bytes}"), "none", &self.path.to_string_lossy()])
    }
}
