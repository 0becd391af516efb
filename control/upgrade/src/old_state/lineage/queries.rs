//! The graph of unpersisted outputs, and records as users see them.

use super::Record;
use crate::old_state::{State, WrittenFile};
use citius_wire::{Failure, FileKey, LineageId};

const DISPATCH_MS: u64 = 100;
const RERUN_FACTOR: u64 = 2;

impl Record {
    fn rerun_ms(&self) -> u64 {
        RERUN_FACTOR * self.run_ms + DISPATCH_MS
    }
}

impl State {
    pub(crate) fn lineage_of(&self, file: FileKey) -> Option<LineageId> {
        self.lineage.producer(file)
    }

    pub(crate) fn is_recoverable(&self, file: WrittenFile) -> bool {
        self.lineage_of(file.key).is_some_and(|id| self.is_lost(file) && self.recovery_estimate_ms(id).is_ok())
    }

    pub(crate) fn recovery_estimate_ms(&self, id: LineageId) -> Result<u64, Failure> {
        let plan = self.recovery_plan(self.record(id)?)?;
        Ok(plan.keys().map(|id| self.lineage.by_id[id].rerun_ms()).sum())
    }
}
