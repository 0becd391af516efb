//! File modes of the log. It holds the secrets of mounts, so only its owner may read its files, even in a copy of the
//! home.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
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

/// Restricts all files of a directory to the owner. Earlier releases created some of them with a wider mode.
pub fn restrict_files(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let found = entry.metadata()?;
        if found.is_file() && found.permissions().mode() & 0o777 != FILE_MODE {
            fs::set_permissions(entry.path(), Permissions::from_mode(FILE_MODE))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn files_that_others_could_read_are_closed() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("a/b");
        create_dir(&dir).unwrap();
        fs::create_dir(dir.join("folder")).unwrap();
        fs::write(dir.join("file"), "secret").unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        let folder_before = mode(&dir.join("folder"));
        restrict_files(&dir).unwrap();
        assert_eq!((mode(&dir), mode(&dir.join("file"))), (DIRECTORY_MODE, FILE_MODE));
        assert_eq!(mode(&dir.join("folder")), folder_before);
    }
}
