//! Serves metadata backups to administrators. Each backup is a snapshot in an unlinked temporary file, so it takes no
//! memory and leaves nothing behind after a crash.

use std::io;
use std::io::{Read, Seek, SeekFrom};
use std::sync::Arc;
use std::time::{Duration, Instant};

use citius_wire::{Failure, MastersOutcome, Outcome, Status};
use hashbrown::HashMap;
use parking_lot::Mutex;

use super::Masters;
use crate::raft::Raft;
use crate::raft::host::File;
use crate::state_machine::StateMachine;

const BACKUPS_MAX: usize = 4;
const PIECE_BYTES: u64 = 1 << 20;
/// A backup is dropped when no piece was read for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// The backups by id. The lock is held while a backup is written.
#[derive(Default)]
pub(crate) struct Backups(Mutex<HashMap<u64, Backup>>);

struct Backup {
    file: Box<dyn File>,
    read_at: Instant,
    /// Whether the last piece was read. The backup is then kept only in case that reply was lost.
    is_read: bool,
}

impl Masters {
    /// Returns a piece of a backup. The backup has everything that was acknowledged before its first piece was
    /// requested.
    pub(super) async fn read_backup(&self, id: u64, offset: u64) -> Result<Outcome, Failure> {
        self.leader.check_read_lease()?;
        let backups = Arc::clone(&self.backups);
        let raft = self.leader.raft().clone();
        let piece = tokio::task::spawn_blocking(move || backups.read(&raft, id, offset)).await;
        Ok(Outcome::Masters(Box::new(piece.map_err(|error| Failure::new(Status::Internal, error.to_string()))??)))
    }

    /// Frees the space of backups whose readers are gone.
    pub(crate) fn drop_idle_backups(&self) {
        if let Some(mut backups) = self.backups.0.try_lock() {
            backups.retain(|_, backup| backup.read_at.elapsed() < IDLE_TIMEOUT);
        }
    }
}

impl Backups {
    fn read(&self, raft: &Raft<StateMachine>, id: u64, offset: u64) -> Result<MastersOutcome, Failure> {
        let failed = |why: String| Failure::new(Status::Aborted, format!("{why}; check the disk of the leader's home"));
        let mut backups = self.0.lock();
        if offset == 0 && !backups.contains_key(&id) {
            backups.retain(|_, backup| !backup.is_read);
            if backups.len() >= BACKUPS_MAX {
                return Err(Failure::new(Status::Busy, "too many backups are being read: try again in two minutes"));
            }
            let file = raft.export().map_err(|error| failed(error.to_string()))?;
            backups.insert(id, Backup { file, read_at: Instant::now(), is_read: false });
        }
        let backup = backups.get_mut(&id).ok_or_else(|| {
            Failure::new(Status::Aborted, "the backup was interrupted, as by a change of the leader: take it again")
        })?;
        backup.read(offset).map_err(|error| failed(format!("cannot read the backup: {error}")))
    }
}

impl Backup {
    fn read(&mut self, offset: u64) -> io::Result<MastersOutcome> {
        let total_bytes = self.file.seek(SeekFrom::End(0))?;
        let mut bytes = Vec::new();
        self.file.seek(SeekFrom::Start(offset))?;
        (&mut self.file).take(PIECE_BYTES).read_to_end(&mut bytes)?;
        (self.read_at, self.is_read) = (Instant::now(), total_bytes.saturating_sub(offset) <= PIECE_BYTES);
        Ok(MastersOutcome::Backup { total_bytes, bytes })
    }
}
