//! Chooses the dirty files that heartbeats report, so that the master can answer with those that it has forgotten.
//!
//! A worker may have millions of dirty files. So it lists them once, and then reports one page with each heartbeat. One
//! pass over the list is a *round*.

use citius_wire::{DIRTY_FILES_MAX, FileKey};
use std::time::Duration;

/// How long a file may be dirty here before the master is asked whether it still exists.
const DIRTY_AGE_MIN: Duration = Duration::from_secs(60);
/// The number of files in one page of an inventory. Even if the master orders all of them dropped, the orders fit into
/// one reply.
const INVENTORY_PAGE_FILES: usize = 4_000;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Round {
    /// A round that reports only the older dirty files, one page with each regular heartbeat.
    #[default]
    Routine,
    InventoryDue,
    /// A round that reports all dirty files, with no pause between heartbeats.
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

    /// The minimum age of the files to list for the next round, or `None` if the current round is not finished.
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
