//! Chooses the dirty files that heartbeats report, so that the master can answer with those that it has forgotten.
//!
//! A worker may have millions. So it lists them only once for each round, and reports one page with each heartbeat.

use citius_wire::{DIRTY_FILES_MAX, FileKey};
use std::time::Duration;

/// How long a file may be dirty here before the master is asked whether it still exists.
const DIRTY_AGE_MIN: Duration = Duration::from_secs(60);
/// A page of an inventory. The tasks that drop all of its files fit into one reply.
const INVENTORY_PAGE_FILES: usize = 4_000;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Round {
    /// It has the older files, and advances with the timed heartbeats.
    #[default]
    Routine,
    InventoryDue,
    /// It has all files, and heartbeats follow each other without a pause.
    Inventory,
}

#[derive(Default)]
pub(super) struct DirtyFiles {
    round: Round,
    unreported: Vec<FileKey>,
    /// See [`citius_wire::HeartbeatReply::inventory`].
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

    /// If a round must begin: the age from which files belong to it.
    pub(super) fn age_of_next_round(&self) -> Option<Duration> {
        self.unreported.is_empty().then_some(if self.is_urgent() { Duration::ZERO } else { DIRTY_AGE_MIN })
    }

    pub(super) fn begin_round(&mut self, age: Duration, files: Vec<FileKey>) {
        // The master may have asked for an inventory while they were listed.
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
