//! Manages the long-running work that the master hands to workers.
//!
//! - `requests` answers requests about jobs, and `task_board` assigns their tasks to workers.
//! - `checks` keeps jobs from losing data.
//! - `lineage` records the commands that produced files, recomputes lost outputs, and persists outputs as checkpoints.

mod checks;
mod lineage;
pub(crate) mod requests;
mod task_board;

use std::sync::Arc;

use parking_lot::Mutex;

use crate::access::Access;
use crate::changes::{Intents, Settings};
use crate::leader::Leader;
use crate::mounts::Mounts;
use crate::namespace::{Reader, Resolver};
use task_board::TaskBoard;

/// Hands the tasks of jobs to workers.
pub(crate) struct Jobs {
    leader: Arc<Leader>,
    resolver: Arc<Resolver>,
    reader: Arc<Reader>,
    access: Arc<Access>,
    intents: Arc<Intents>,
    settings: Arc<Settings>,
    mounts: Arc<Mounts>,
    board: Mutex<TaskBoard>,
}

impl Jobs {
    pub(crate) fn new(
        leader: &Arc<Leader>,
        resolver: &Arc<Resolver>,
        reader: &Arc<Reader>,
        access: &Arc<Access>,
        intents: &Arc<Intents>,
        settings: &Arc<Settings>,
        mounts: &Arc<Mounts>,
    ) -> Arc<Self> {
        Arc::new(Self {
            leader: Arc::clone(leader),
            resolver: Arc::clone(resolver),
            reader: Arc::clone(reader),
            access: Arc::clone(access),
            intents: Arc::clone(intents),
            settings: Arc::clone(settings),
            mounts: Arc::clone(mounts),
            board: Mutex::default(),
        })
    }
}
