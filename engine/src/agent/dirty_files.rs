//! Chooses the dirty (unpersisted) files to report in heartbeats. The master replies with those that it no longer
//! knows, so that the worker can drop their blocks.
//!
//! A worker may have millions of dirty files. So it lists them once, and then reports one page with each heartbeat. One
//! pass over the list is a *round*.

use citius_wire::{DIRTY_FILES_MAX, FileKey};
use std::time::Duration;

/// How long this worker holds an unpersisted (dirty) file before it asks the master whether the file still exists.
const DIRTY_AGE_MIN: Duration = Duration::from_secs(60);
/// The number of dirty files in one heartbeat when the master has asked for all of them. The master replies with the
/// files that the worker should drop, so this many files must also fit into one reply.
const INVENTORY_PAGE_FILES: usize = 4_000;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Round {
    /// A pass that reports only the files that have been dirty for a while, one batch with each regular heartbeat.
    #[default]
    Routine,
    InventoryDue,
    /// A pass that reports all dirty files, with no pause between heartbeats.
    Inventory,
}

#[derive(Default)]
pub(super) struct DirtyFiles {
    round: Round,
    unreported: Vec<FileKey>,
    /// The last value of [`citius_wire::HeartbeatReply::inventory`]. The master changes it to ask for all dirty files.
    inventory: u64,
}

impl DirtyFiles {
    pub(super) fn follow_master(&mut self, inventory: u64) {
        if self.inventory != inventory {
            *self = Self { round: Round::InventoryDue, unreported: Vec::new(), inventory };
        }
    }

    pub(super) fn is_urgent(&self) -> bool {
        self.round != Round::Routine
    }

    /// How long a file must have been dirty to be included in the next pass of reports. `None` if the current pass
    /// still has files to report.
    pub(super) fn age_of_next_round(&self) -> Option<Duration> {
        self.unreported.is_empty().then_some(if self.is_urgent() { Duration::ZERO } else { DIRTY_AGE_MIN })
    }

    pub(super) fn begin_round(&mut self, age: Duration, files: Vec<FileKey>) {
        // Discard the list if the master has asked for a full inventory while the files were being listed.
        if self.age_of_next_round() == Some(age) {
            self.round = if self.is_urgent() { Round::Inventory } else { Round::Routine };
            self.unreported = files;
        }
    }

    pub(super) fn next_page(&mut self) -> Vec<FileKey> {
        let count = if self.is_urgent() { INVENTORY_PAGE_FILES } else { DIRTY_FILES_MAX };
        let page = self.unreported.split_off(self.unreported.len().saturating_sub(count));
        if self.unreported.is_empty() && self.round == Round::Inventory {
            self.round = Round::Routine;
        }
        page
    }
}
