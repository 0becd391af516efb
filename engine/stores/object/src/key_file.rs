//! Credential files: small files that are read whole, and wiped from memory.

use std::{fs, io::ErrorKind, path::Path, time::Duration};

use citius_understore::read_settings;
use zeroize::Zeroizing;

/// Shortest time between two reads of a file that may change.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Reads a whole file. `None` if it does not exist.
pub(crate) fn read_text(file: &Path) -> Result<Option<Zeroizing<String>>, String> {
    match fs::File::open(file).and_then(read_settings) {
        Ok(text) => Ok(Some(Zeroizing::new(text))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!("{} cannot be read: {error}", file.display())),
    }
}
