//! Files from their creation until they are in their under-store.
//!
//! | file | content |
//! |---|---|
//! | `writers` | reports the files that are being written, and the machines of their writers |
//! | `writing` | files being written: create, renew, publish |
//! | `closes` | holds back the opens of a file whose close a mount has announced |
//! | `backlog`, `persist_plan` | files that are persisted in the background, and which worker takes which |
//! | `conditions` | what unpersisted files may replace in their under-store; conflicts with other programs |
//! | `markers` | holds back a `_SUCCESS` until the earlier files of its directory are persisted |
//! | `copies`, `copy_plan` | draining and removing workers; which worker copies which unpersisted file |

pub(super) mod backlog;
pub(super) mod closes;
pub(super) mod conditions;
pub(super) mod copies;
pub(super) mod copy_plan;
pub(super) mod markers;
pub(super) mod persist_plan;
pub(super) mod writers;
pub(super) mod writing;

/// The writes in progress, as far as the log does not hold them.
#[derive(Default)]
pub(crate) struct Writes {
    pub(crate) client_addresses: writers::ClientAddresses,
    pub(crate) closing: closes::ClosingFiles,
    dead_clients: writers::DeadClients,
    pub(crate) completed: writers::CompletedWrites,
    pub(super) persisting: backlog::Persisting,
    pub(super) waiting_markers: markers::WaitingMarkers,
    pub(super) copying: copies::Copying,
}
