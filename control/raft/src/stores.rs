//! Everything that a member keeps on disk.

use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use super::config::{Config, FOUNDER_ID};
use super::directory::{self, Directory};
use super::error::Error;
use super::first_error::FirstError;
use super::log::LogStore;
use super::proposer::ErrorMapper;
use super::wal::WalLog;
use super::{Result, runtime};

/// The file with the id of a member that joined, in decimal. The founder has none.
const ID_FILE: &str = "member";
/// Ids of members that join have nine digits: short enough to type, and unlikely to be drawn twice.
const JOINER_ID_MIN: u64 = 100_000_000;

/// The id, the log and the snapshots of a member.
pub struct Stores {
    pub(crate) id: u64,
    pub(crate) log: Arc<Mutex<dyn LogStore>>,
    pub(crate) snapshots: Box<dyn Directory>,
    pub(crate) errors: ErrorMapper,
}

impl Stores {
    /// Stores other than local files. The member with [`FOUNDER_ID`] founds a cluster if its log is empty.
    pub fn new(id: u64, log: impl LogStore, snapshots: Box<dyn Directory>) -> Stores {
        let errors = ErrorMapper { dir: snapshots.path().into(), first_error: Arc::default() };
        Stores { id, log: Arc::new(Mutex::new(log)), snapshots, errors }
    }

    /// Opens or creates the files under `path`.
    pub(crate) fn open(path: &Path, config: &Config) -> Result<Stores> {
        let dir = directory::local(path)?;
        let first_error = Arc::new(FirstError::default());
        // The log is opened first, because it holds the lock.
        let log = WalLog::open(path, config, first_error.clone())?;
        let is_empty = log.vote().is_none() && log.bounds().last.is_none();
        Ok(Stores {
            id: member_id(&*dir, config.is_joining && is_empty)?,
            log: Arc::new(Mutex::new(log)),
            snapshots: directory::local(&path.join("snapshots"))?,
            errors: ErrorMapper { dir: path.into(), first_error },
        })
    }
}

/// The id lives and dies with the log: a member that has lost its votes and entries must come back as another.
fn member_id(dir: &dyn Directory, is_new_joiner: bool) -> Result<u64> {
    let path = dir.path().join(ID_FILE);
    match dir.open(ID_FILE).and_then(io::read_to_string) {
        Ok(text) => text.trim_end().parse().map_err(|_| Error::corrupt(&path, "it does not hold a member's id")),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error::io("read", &path)(error)),
        Err(_) if is_new_joiner => {
            let id = JOINER_ID_MIN + runtime::random() % (9 * JOINER_ID_MIN);
            directory::write_atomically(dir, ID_FILE, |file| writeln!(file, "{id}"))
                .map_err(Error::io("write", &path))?;
            Ok(id)
        }
        Err(_) => Ok(FOUNDER_ID),
    }
}
