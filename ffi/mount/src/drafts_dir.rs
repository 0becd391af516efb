//! Manages the local directory in which a mount's FUSE server saves unpublished file changes (drafts), so that they
//! survive a restart of the server.
//!
//! The supervisor and its server hold a shared lock on the folder. An unlocked folder is left over from a machine
//! crash, and the next mount removes it.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

const PREFIX: &str = "citius-drafts-";

/// A locked folder in which a mount saves its unpublished file changes (drafts). The last process to drop its lock
/// removes the folder.
pub(crate) struct DraftsDir {
    path: PathBuf,
    lock: File,
}

impl DraftsDir {
    /// Creates a drafts folder in `spool_dir`, after removing abandoned ones.
    pub(crate) fn create(spool_dir: &Path) -> io::Result<Self> {
        let is_own = |entry: &fs::DirEntry| {
            entry.file_name().to_string_lossy().starts_with(PREFIX)
                && entry
                    .metadata()
                    .is_ok_and(|found| found.is_dir() && found.uid() == rustix::process::geteuid().as_raw())
        };
        spool_dir
            .read_dir()
            .into_iter()
            .flatten()
            .flatten()
            .filter(is_own)
            .for_each(|entry| drop(Self::open(entry.path())));
        // Give the folder its `citius-drafts-` name only after locking it, because other mounts remove unlocked folders
        // with such names.
        let new =
            tempfile::Builder::new().prefix("").permissions(PermissionsExt::from_mode(0o700)).tempdir_in(spool_dir)?;
        let mut dir = Self::open(new.keep())?;
        let path = dir.path.with_file_name(format!("{PREFIX}{}", dir.path.file_name().unwrap_or_default().display()));
        fs::rename(&dir.path, &path)?;
        dir.path = path;
        Ok(dir)
    }

    pub(crate) fn open(path: PathBuf) -> io::Result<Self> {
        let lock = File::open(&path)?;
        lock.try_lock_shared()?;
        Ok(Self { path, lock })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.path.read_dir().into_iter().flatten().next().is_none()
    }

    pub(crate) fn remove(&self) {
        drop(fs::remove_dir_all(&self.path));
    }
}

impl Drop for DraftsDir {
    fn drop(&mut self) {
        if self.lock.try_lock().is_ok() {
            self.remove();
        }
    }
}
