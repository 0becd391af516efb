//! A directory of files, as snapshots need it.

use std::fmt::Debug;
use std::fs;
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};

use super::error::Error;
use super::private;

/// Ends the names of files that are of no use after a restart.
pub(crate) const TEMPORARY_SUFFIX: &str = ".tmp";

/// An open file. It stays usable after it is renamed or removed.
pub trait File: Read + Write + Seek + Debug + Send + Sync {
    /// Makes the content durable.
    fn sync(&mut self) -> io::Result<()>;
}

/// A directory without subdirectories. Every call may block.
pub trait Directory: Debug + Send + Sync {
    /// The path, for error messages.
    fn path(&self) -> &Path;
    /// The names of the files.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Creates an empty file, for writing and reading.
    fn create(&self, name: &str) -> io::Result<Box<dyn File>>;
    /// Opens a file for reading.
    fn open(&self, name: &str) -> io::Result<Box<dyn File>>;
    /// Renames a file atomically.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Makes the names durable.
    fn sync(&self) -> io::Result<()>;
}

/// A directory of the local file system.
#[derive(Debug)]
struct LocalDirectory(PathBuf);

/// Opens or creates a directory of the local file system.
pub(crate) fn local(path: &Path) -> Result<Box<dyn Directory>, Error> {
    private::create_dir(path).map_err(Error::io("create the directory", path))?;
    Ok(Box::new(LocalDirectory(path.to_path_buf())))
}

/// Writes a file durably, so that a crash leaves all of it or nothing at `name`. Returns its size.
pub(crate) fn write_atomically(
    dir: &dyn Directory,
    name: &str,
    fill: impl FnOnce(&mut dyn File) -> io::Result<()>,
) -> io::Result<u64> {
    let temporary = format!("{name}{TEMPORARY_SUFFIX}");
    let written = dir.create(&temporary).and_then(|mut file| {
        fill(&mut *file)?;
        file.sync()?;
        dir.rename(&temporary, name)?;
        dir.sync()?;
        file.stream_position()
    });
    written.inspect_err(|_| drop(dir.remove(&temporary)))
}

impl File for fs::File {
    fn sync(&mut self) -> io::Result<()> {
        self.sync_all()
    }
}

impl Directory for LocalDirectory {
    fn path(&self) -> &Path {
        &self.0
    }

    fn list(&self) -> io::Result<Vec<String>> {
        fs::read_dir(&self.0)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn File>> {
        Ok(Box::new(private::create_file(&self.0.join(name))?))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn File>> {
        Ok(Box::new(fs::File::open(self.0.join(name))?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.0.join(from), self.0.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.0.join(name))
    }

    fn sync(&self) -> io::Result<()> {
        fs::File::open(&self.0)?.sync_all()
    }
}
