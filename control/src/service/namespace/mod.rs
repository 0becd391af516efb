//! The namespace: finds what a path names, and changes names.
//!
//! | file | content |
//! |---|---|
//! | `resolve` | path resolution: state first, then the under-store through the metadata cache |
//! | `reading` | `stat`, `open` and `ring` |
//! | `pipelined_stats` | a shortcut for stats that arrive together |
//! | `listing` | directory listings: pages of the under-store merged with names in the state |
//! | `store_listing` | those pages, through the metadata cache |
//! | `walks` | lists many directories with one request, ahead of a program that walks a tree |
//! | `revalidation` | lists busy directories in the background, in place of many stats |
//! | `staging` | saves requests in the staging directories of jobs |
//! | `leases` | lets clients cache metadata, and recalls it before a change |
//! | `attributes` | owner, mode and times |
//! | `objects` | conditional deletes, properties, uploads and keys |
//! | `implied` | marks the directories that puts through S3 have made |
//! | `cache_rules` | pins and quotas |
//! | `batch` | batches of operations, executed in groups that share one log entry |
//! | `batch_cache` | parent directories and file keys that the operations of a group share |
//! | `create_many` | a shortcut for batches that create many files in one directory |
//! | `join` | a bounded join of futures |
//! | `locks`, `waits` | path locks; why an operation takes long |
//! | `overlap` | refuses to copy or move data into itself, by whichever paths |
//! | `settings` | refuses changes that would replace or drop a pin, a quota or a TTL |
//! | `ttls` | ends the TTLs of paths that have vanished |
//! | `intents` | mkdir, delete and rename: logged as intents, then carried out in the under-store |
//! | `renamed` | keeps the cached blocks and the open readers of renamed files |
//! | `pending_intents` | intents that wait for their under-store, and why |

pub(super) mod attributes;
pub(super) mod batch;
pub(super) mod batch_cache;
pub(super) mod cache_rules;
pub(super) mod create_many;
mod implied;
pub(super) mod intents;
pub(super) mod join;
pub(super) mod leases;
pub(super) mod listing;
pub(super) mod locks;
mod objects;
pub(super) mod overlap;
pub(super) mod pending_intents;
pub(super) mod pipelined_stats;
pub(super) mod reading;
mod renamed;
pub(super) mod resolve;
mod revalidation;
pub(super) mod settings;
mod staging;
mod store_listing;
pub(super) mod ttls;
pub(super) mod waits;
mod walks;

use crate::metadata_cache::MetadataCache;
use crate::state::State;

/// The memory of a leader about the namespace. Its successor starts without it.
pub(crate) struct Namespace {
    pub(super) cache: MetadataCache,
    revalidations: revalidation::Revalidations,
    walks: walks::SharedWalks,
    renamed: renamed::RenamedFiles,
    recent_mkdirs: implied::RecentMkdirs,
    leases: leases::Leases,
    pub(super) locks: locks::PathLocks,
    pub(super) lock_waits: waits::LockWaits,
    pub(super) running_intents: waits::RunningIntents,
    pub(super) pending_intents: pending_intents::PendingIntents,
}

impl Namespace {
    pub(super) fn new(cache_entries_max: usize, state: &State) -> Self {
        Self {
            cache: MetadataCache::new(cache_entries_max),
            revalidations: revalidation::Revalidations::new(cache_entries_max),
            walks: walks::SharedWalks::default(),
            renamed: renamed::RenamedFiles::default(),
            recent_mkdirs: implied::RecentMkdirs::default(),
            leases: leases::Leases::new(state),
            locks: locks::PathLocks::default(),
            lock_waits: waits::LockWaits::default(),
            running_intents: waits::RunningIntents::default(),
            pending_intents: pending_intents::PendingIntents::default(),
        }
    }
}
