//! Tracks reads of files that can be recomputed by rerunning the recorded command that produced them (their lineage).
//! Reading such a file after it was lost starts the recomputation.

use std::collections::{BTreeMap, BTreeSet};

use citius_wire::{Failure, FileKey, LineageId, NamespacePath, Status};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Reader;
use super::resolve::MemoryFile;
use crate::state::Presence;

/// Tracks the opens of files that can be recomputed from their lineage. This is not replicated, because a waiting
/// reader repeats its open at the next leader.
#[derive(Default)]
pub(crate) struct OutputReaders {
    pub(crate) opens: Mutex<BTreeMap<FileKey, u32>>,
    pub(crate) wanted: Mutex<BTreeSet<LineageId>>,
    pub(crate) has_wanted: Notify,
}

impl Reader {
    /// Records an open of an unpersisted file that can be recomputed from its lineage, and requests the recomputation
    /// if the file is lost.
    ///
    /// # Errors
    /// For such a lost file: `Busy`, which clients of all releases retry, while it is being recomputed, or `DataLost`
    /// if that is impossible. Also `Busy` if a lost file has just been replaced.
    pub(super) fn open_output(&self, file: &MemoryFile, path: &NamespacePath) -> Result<(), Failure> {
        let readers = &self.output_readers;
        let is_lost = file.presence == Presence::Lost;
        let Some(id) = self.leader.state(|state| state.lineage_of(file.written.key)) else {
            let is_replaced = is_lost && self.leader.state(|state| state.file(file.written.key).is_none());
            let replaced = || Failure::new(Status::Busy, format!("{path} has just been replaced: try again"));
            return if is_replaced { Err(replaced()) } else { Ok(()) };
        };
        if !is_lost {
            readers
                .opens
                .lock()
                .entry(file.written.key)
                .and_modify(|count| *count = count.saturating_add(1))
                .or_insert(1);
            return Ok(());
        }
        let estimate_ms = self.leader.state(|state| state.recovery_estimate_ms(id)).map_err(|failure| {
            Failure::new(Status::DataLost, format!("{path} is lost and cannot be recomputed: {failure}"))
        })?;
        if !self.leader.state(|state| state.is_lineage_wanted(id)) {
            readers.wanted.lock().insert(id);
            readers.has_wanted.notify_one();
        }
        let message = format!(
            "{path} was lost and is being recomputed, which takes about {} s once a worker is free: wait for it with \
             `citius lineage recompute {id}`",
            estimate_ms.div_ceil(1000)
        );
        Err(Failure::new(Status::Busy, message))
    }
}
