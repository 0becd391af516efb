//! The master's small files in its home. The caller locks the home.
//!
//! ```text
//!  raft/          the log
//!    format       the name of its format
//!    listen       with several masters: the last listen address
//!    home-root    in a master that has joined: the URI of root/ in the home of the first master; may be empty
//!    compacted    the revision of the encryption up to which the log was compacted
//!    room-probe   for a moment, while the master waits for room on a full disk
//!    retired      in a master that must not start, because the cluster was recovered without it
//!  raft-until-*/  the log before `citius masters recover`
//!  store-key      the keys that encrypt the secrets in the log, one in each line
//!  root/          the default under-store of /
//! ```

use std::fs;
use std::io::{ErrorKind, Write};
use std::path::Path;

use crate::error::Error;
use crate::raft::private;

pub(crate) const LISTEN_FILE: &str = "listen";
pub(crate) const HOME_ROOT_FILE: &str = "home-root";
pub(crate) const COMPACTED_FILE: &str = "compacted";
/// The file in the home of a master that has the keys for the secrets in its log and its backups.
pub const STORE_KEY_FILE: &str = "store-key";
pub(crate) const RETIRED_FILE: &str = "retired";
/// The format of the home that this release reads and writes.
const FORMAT: &str = "citius-master 4";
const FORMAT_FILE: &str = "format";
/// The free space that must be available before a master restarts after a full disk. With less, the Raft log would fill
/// the disk and stop again at once.
const ROOM_PROBE_BYTES: usize = 4 << 20;

/// Whether the disk has enough space for the Raft log to continue. This writes a test file to find out, because the
/// free space that a file system reports does not reflect quotas.
pub(crate) fn has_room(raft_dir: &Path) -> bool {
    let path = raft_dir.join("room-probe");
    let probe = || {
        let mut file = private::create_file(&path)?;
        fs::remove_file(&path)?;
        file.write_all(&vec![1; ROOM_PROBE_BYTES])?;
        file.sync_data()
    };
    probe().is_ok()
}

/// Checks the format of the home, or writes it at the first start.
pub(crate) fn check_format(raft_dir: &Path) -> Result<(), Error> {
    let path = raft_dir.join(FORMAT_FILE);
    match read(&path)?.as_deref() {
        Some(FORMAT) => Ok(()),
        Some(found) => Err(Error::OtherVersion { path, found: found.chars().take(80).collect(), known: FORMAT }),
        None => {
            private::create_dir(raft_dir).map_err(Error::home("create", raft_dir))?;
            write(&path, FORMAT)
        }
    }
}

/// The line in a file; `None` if there is no such file.
pub(crate) fn read(path: &Path) -> Result<Option<String>, Error> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text.trim_end().to_owned())),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        Err(error) => Err(Error::home("read", path)(error)),
    }
}

/// Replaces a file by one line, atomically and durably.
pub(crate) fn write(path: &Path, line: &str) -> Result<(), Error> {
    let temporary = path.with_extension("new");
    let replace = || {
        let mut file = private::create_file(&temporary)?;
        writeln!(file, "{line}")?;
        file.sync_all()?;
        fs::rename(&temporary, path)?;
        fs::File::open(path.with_file_name("."))?.sync_all()
    };
    replace().map_err(Error::home("write", path))
}
