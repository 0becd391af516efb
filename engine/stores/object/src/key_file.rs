//! Credential files: small files that are read whole, wiped from memory, and checked for changes.

use std::{
    fs,
    io::ErrorKind,
    path::Path,
    time::{Duration, SystemTime},
};

use zeroize::Zeroizing;

/// Largest file that is read.
const FILE_BYTES_MAX: u64 = 1 << 20;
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
    let failed = |error: std::io::Error| format!("{} cannot be read: {error}", file.display());
    match fs::metadata(file) {
        Ok(metadata) if metadata.len() > FILE_BYTES_MAX => Err(format!("{} is larger than 1 MiB", file.display())),
        Ok(_) => fs::read_to_string(file).map(|text| Some(Zeroizing::new(text))).map_err(failed),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failed(error)),
    }
}
