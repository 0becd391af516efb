//! File modes of the log. It holds the secrets of mounts, so only its owner may read its files, even in a copy of the
//! home.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

/// Mode of a file: only the owner reads and writes.
const FILE_MODE: u32 = 0o600;
/// Mode of a directory: only the owner enters.
const DIRECTORY_MODE: u32 = 0o700;

/// Creates a directory and its missing parents. An existing directory keeps its mode.
pub fn create_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(dir)
}

/// Creates a file for writing and reading. An existing file is truncated and keeps its mode.
pub fn create_file(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create(true).truncate(true).mode(FILE_MODE).open(path)
}

/// Opens a file for reading and writing, and creates it if it is missing.
pub(crate) fn open_file(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(FILE_MODE).open(path)
}
