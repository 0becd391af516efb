//! Jobs and lineage: work that the master hands to workers.
//!
//! | file | content |
//! |---|---|
//! | `requests`, `task_board` | requests about jobs; which worker takes which task |
//! | `checks` | checks that keep jobs from losing data |
//! | `lineage` | lineage records, recoveries and checkpoints |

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
