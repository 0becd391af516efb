//! Manages the long-running work that the master hands to workers.
//!
//! - `requests` answers requests about jobs, and `task_board` assigns their tasks to workers.
//! - `checks` keeps jobs from losing data.
//! - `lineage` records the commands that produced files, recomputes lost outputs, and persists outputs as checkpoints.

mod checks;
mod lineage;
pub(crate) mod requests;
mod task_board;

use parking_lot::Mutex;

use crate::access::Access;
use crate::changes::{Intents, Settings};
use crate::leader::Leader;
use crate::mounts::Mounts;
use crate::namespace::{Reader, Resolver};
use crate::part::part;
use task_board::TaskBoard;

part! {
    /// Hands the tasks of jobs to workers.
    pub(crate) struct Jobs {
        uses {
            leader: Leader,
            resolver: Resolver,
            reader: Reader,
            access: Access,
            intents: Intents,
            settings: Settings,
            mounts: Mounts,
        }
        board: Mutex<TaskBoard>,
    }
}
