//! Credential files: small files that are read whole, wiped from memory, and checked for changes.

use std::{
    fs,
    io::ErrorKind,
    path::Path,
    time::{Duration, SystemTime},
};

use citius_understore::read_settings;
use zeroize::Zeroizing;

/// Shortest time between two checks of a file for changes.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Modification time and length of a file; `None` if it does not exist.
pub(crate) type FileStamp = Option<(SystemTime, u64)>;

pub(crate) fn file_stamp(file: &Path) -> FileStamp {
    let metadata = fs::metadata(file).ok()?;
    Some((metadata.modified().ok()?, metadata.len()))
}

/// Reads a whole file. `None` if it does not exist.
pub(crate) fn read_text(file: &Path) -> Result<Option<Zeroizing<String>>, String> {
    match fs::File::open(file).and_then(read_settings) {
        Ok(text) => Ok(Some(Zeroizing::new(text))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!("{} cannot be read: {error}", file.display())),
    }
}
