//! The namespace: finds what a path names, and answers reads.
//!
//! docs/guarantees.md defines how a path is resolved: names in the masters' replicated state ("the state") take
//! precedence over the under-store, and for persisted files the under-store is the source of truth.
//!
//! | file | content |
//! |---|---|
//! | `resolve` | path resolution: state first, then the view of the under-store |
//! | `view_host` | connects the view of the under-stores to the leader |
//! | `earlier_reads` | refuses to replace a file whose outdated content a program has read |
//! | `assumptions` | lets changes in a bucket rely on the cache |
//! | `overlap` | refuses to copy or move data into itself, by whichever paths |
//! | `real_links` | finds where a path leads through the symbolic links of a folder |
//! | `real_modes` | reads the modes of a remote file system ahead of a user's checks |
//! | `link_files` | refuses requests that would take a link in a bucket for a plain file |
//! | `batch_cache` | shares parent directory lookups and new file ids among batched operations |
//! | `waits`, `pending_intents` | wait for path locks; track slow operations and stalled changes, to explain delays |
//! | `reading` | `stat`, `open` and `ring` |
//! | `pipelined_stats` | a shortcut for stats that arrive together |
//! | `recent_mkdirs` | remembers the directories whose creation may still be in progress |
//! | `last_directory` | caches a connection's permission checks for its last directory |
//! | `listing` | directory listings: pages of the under-store merged with names in the state |
//! | `attributes` | adds owner, mode and times to the replies of stats, opens and listings |
//! | `labels` | learns what objects say about themselves, and when that is worth a request |
//! | `object_metadata` | the content type, user metadata and tags of an object |
//! | `renamed` | keeps the cached blocks and the open readers of renamed files |
//! | `outputs`, `inputs` | notice the readers of lineage outputs, and changes of their inputs |

mod assumptions;
mod attributes;
pub(crate) mod batch_cache;
mod earlier_reads;
mod inputs;
pub(crate) mod labels;
pub(crate) mod last_directory;
mod link_files;
pub(crate) mod listing;
mod object_metadata;
mod outputs;
pub(crate) mod overlap;
pub(crate) mod pending_intents;
mod pipelined_stats;
pub(crate) mod reading;
pub(crate) mod real_links;
mod real_modes;
pub(crate) mod recent_mkdirs;
pub(crate) mod renamed;
pub(crate) mod resolve;
mod view_host;
pub(crate) mod waits;

use std::sync::{Arc, Weak};

use crate::leader::Leader;
use crate::part::part;
use crate::path_locks::PathLocks;
use crate::stored_attributes::StoredAttributes;
use crate::view::{DirectoryTimes, View};
use outputs::LineageDemand;
use pending_intents::PendingIntents;
use renamed::RenamedFiles;
use waits::{LockWaits, RunningIntents};

/// Resolves paths to files and directories. It owns the view of the under-stores, the attributes loaded from buckets, and the
/// path locks.
pub(crate) struct Resolver {
    leader: Arc<Leader>,
    /// A reference to this resolver, for the background tasks that requests start.
    weak: Weak<Self>,
    pub(crate) view: Arc<View>,
    pub(crate) stored: Arc<StoredAttributes>,
    pub(crate) directory_times: Arc<DirectoryTimes>,
    pub(crate) locks: PathLocks,
    lock_waits: LockWaits,
    pub(crate) running_intents: RunningIntents,
    pub(crate) pending_intents: PendingIntents,
}

impl Resolver {
    pub(crate) fn new(leader: &Arc<Leader>, directory_times: &Arc<DirectoryTimes>) -> Arc<Self> {
        let view = view_host::new_view(leader, directory_times);
        Arc::new_cyclic(|weak| Self {
            leader: Arc::clone(leader),
            weak: Weak::clone(weak),
            stored: StoredAttributes::new(leader, &view),
            view,
            directory_times: Arc::clone(directory_times),
            locks: PathLocks::default(),
            lock_waits: LockWaits::default(),
            running_intents: RunningIntents::default(),
            pending_intents: PendingIntents::default(),
        })
    }

    fn shared(&self) -> Arc<Self> {
        self.weak.upgrade().expect("its owner calls it")
    }
}

part! {
    /// Answers stats, opens and listings.
    pub(crate) struct Reader {
        uses { leader: Leader, resolver: Resolver }
        renamed: RenamedFiles,
        pub(crate) lineage_demand: LineageDemand,
    }
}
