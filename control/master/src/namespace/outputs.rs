//! Connects requests to lineage: reading a lost output starts its recomputation, and changing an input starts the
//! checkpoint of the outputs that need it. Both then wait.

use std::collections::{BTreeMap, BTreeSet};

use citius_wire::{Epoch, Failure, FileKey, LineageId, NamespacePath, Status};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Reader;
use super::resolve::MemoryFile;
use crate::state::{Dependant, Presence, State};

/// The work that requests ask of the lineage task. This is not replicated, because a waiting client repeats its request at the
/// next leader.
#[derive(Default)]
pub(crate) struct LineageDemand {
    pub(crate) opens: Mutex<BTreeMap<FileKey, u32>>,
    pub(crate) wanted: Mutex<BTreeSet<LineageId>>,
    pub(crate) checkpoints: Mutex<BTreeSet<LineageId>>,
    pub(crate) has_wanted: Notify,
    /// The runners that jobs wait for, and that no worker in this version of the ring offers.
    pub(crate) missing_runners: Mutex<(Epoch, BTreeSet<String>)>,
}

impl Reader {
    /// Records an open of an unpersisted file that can be recomputed from its lineage, and requests the recomputation
    /// if the file is lost.
    ///
    /// # Errors
    /// For such a lost file: `Busy`, which clients of all releases retry, while it is being recomputed, or `DataLost`
    /// if that is impossible. Also `Busy` if a lost file has just been replaced.
    pub(super) fn open_output(&self, file: &MemoryFile, path: &NamespacePath) -> Result<(), Failure> {
        let demand = &self.lineage_demand;
        let key = file.written.key;
        let Some(id) = self.leader.state(|state| state.lineage().producer(key)) else {
            let is_replaced =
                file.presence == Presence::Lost && self.leader.state(|state| state.files().by_key(key).is_none());
            let replaced = || Failure::new(Status::Busy, format!("{path} has just been replaced: try again"));
            return if is_replaced { Err(replaced()) } else { Ok(()) };
        };
        let unless = match file.presence {
            Presence::Lost => String::new(),
            Presence::Away(worker) => format!(", unless worker {worker} returns with its memory,"),
            Presence::Present | Presence::Outdated => {
                demand.opens.lock().entry(key).and_modify(|count| *count = count.saturating_add(1)).or_insert(1);
                return Ok(());
            }
        };
        let estimate_ms = self.leader.state(|state| self.recovery_estimate_ms(state, id)).map_err(|failure| {
            Failure::new(Status::DataLost, format!("{path} is lost{unless} and cannot be recomputed: {failure}"))
        })?;
        if !self.leader.state(|state| state.lineage().is_wanted(id)) {
            demand.wanted.lock().insert(id);
            demand.has_wanted.notify_one();
        }
        let message = format!(
            "{path} was lost and is being recomputed, which takes about {} s once a worker is free: wait for it with \
             `citius lineage recompute {id}`",
            estimate_ms.div_ceil(1000)
        );
        Err(Failure::new(Status::Busy, message))
    }

    fn recovery_estimate_ms(&self, state: &State, id: LineageId) -> Result<u64, Failure> {
        let (epoch, missing) = &*self.lineage_demand.missing_runners.lock();
        if *epoch == state.workers().ring().epoch
            && !missing.is_empty()
            && let Some(runner) = state.lineage().recovery_runners(id).find(|runner| missing.contains(*runner))
        {
            let message = format!("no worker offers the runner {runner}: start one with `--runner {runner}`");
            return Err(Failure::new(Status::Unsupported, message));
        }
        state.lineage().recovery_estimate_ms(id)
    }

    /// Starts the checkpoints of the records that a change has to wait for.
    ///
    /// # Errors
    /// `Busy`, which clients retry, if there is such a record; `Conflict` if the recovery of one has failed.
    pub(crate) fn wait_for_checkpoints(&self, dependants: &[Dependant]) -> Result<(), Failure> {
        let Some(Dependant { id, path, has_failed }) = dependants.iter().max_by_key(|one| one.has_failed) else {
            return Ok(());
        };
        let subject = path
            .as_ref()
            .map_or(format!("lineage record {id} is needed"), |path| format!("lineage record {id} needs {path}"));
        if *has_failed {
            let message = format!(
                "{subject} for lost outputs, whose recovery has failed: try again with `citius lineage recompute {id}`, \
                 or give them up with `citius lineage rm {id}`"
            );
            return Err(Failure::new(Status::Conflict, message));
        }
        self.lineage_demand.checkpoints.lock().extend(dependants.iter().map(|one| one.id));
        self.lineage_demand.has_wanted.notify_one();
        let message = format!(
            "{subject} until its outputs are persisted, which has begun: try again, or delete the outputs first; see \
             `citius lineage show {id}`"
        );
        Err(Failure::new(Status::Busy, message))
    }
}
