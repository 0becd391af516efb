//! Jobs and lineage: work that the master hands to workers.
//!
//! | file | content |
//! |---|---|
//! | `requests`, `task_board`, `checks` | requests about jobs; which worker takes which task; checks that keep jobs from losing data |
//! | `lineage` | lineage records, readers of lost outputs, checkpoints |

pub(super) mod checks;
pub(super) mod lineage;
pub(super) mod requests;
pub(super) mod task_board;

/// The tasks that are on offer, and the readers that wait for their results.
#[derive(Default)]
pub(crate) struct Jobs {
    pub(super) dispatch: requests::Dispatch,
    pub(super) output_readers: lineage::OutputReaders,
}
