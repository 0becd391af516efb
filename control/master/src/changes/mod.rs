//! Changes of the namespace: creating, deleting and renaming paths, and setting their attributes, pins, quotas and
//! TTLs.
//!
//! | file | content |
//! |---|---|
//! | `prepare`, `intents`, `store_change` | checks mkdir, link, delete and rename; logs them as intents; carries them out |
//! | `catch_up` | gives buckets the changes that were acknowledged early |
//! | `exchanges` | swaps two paths by three renames |
//! | `hidden_versions` | the versions in an under-store that unpersisted files hide |
//! | `objects` | conditional deletes, properties, uploads and keys |
//! | `implied` | marks the directories that puts through S3 have made |
//! | `attributes` | owner, mode, times and extended attributes |
//! | `on_files` | sets attributes on the files of a folder |
//! | `cache_rules` | pins and quotas |
//! | `ttls` | ends the TTLs of paths that have vanished |
//! | `settings` | refuses changes that would replace or drop a pin, a quota or a TTL |

mod attributes;
mod cache_rules;
pub(crate) mod catch_up;
mod exchanges;
pub(crate) mod hidden_versions;
mod implied;
mod intents;
mod moves;
mod objects;
pub(crate) mod on_files;
mod prepare;
pub(crate) mod settings;
mod store_change;
mod ttls;

use std::sync::Arc;

use crate::access::Access;
use crate::leader::Leader;
use crate::namespace::recent_mkdirs::RecentMkdirs;
use crate::namespace::{Reader, Resolver};
use catch_up::CatchUpFailures;

/// Makes, deletes and renames files and directories.
pub(crate) struct Intents {
    leader: Arc<Leader>,
    resolver: Arc<Resolver>,
    reader: Arc<Reader>,
    access: Arc<Access>,
    recent_mkdirs: RecentMkdirs,
    pub(crate) catch_up_failures: CatchUpFailures,
}

impl Intents {
    pub(crate) fn new(
        leader: &Arc<Leader>,
        resolver: &Arc<Resolver>,
        reader: &Arc<Reader>,
        access: &Arc<Access>,
    ) -> Arc<Self> {
        Arc::new(Self {
            leader: Arc::clone(leader),
            resolver: Arc::clone(resolver),
            reader: Arc::clone(reader),
            access: Arc::clone(access),
            recent_mkdirs: RecentMkdirs::default(),
            catch_up_failures: CatchUpFailures::default(),
        })
    }
}

/// Changes the attributes, pins, quotas and TTLs of paths.
pub(crate) struct Settings {
    leader: Arc<Leader>,
    resolver: Arc<Resolver>,
}

impl Settings {
    pub(crate) fn new(leader: &Arc<Leader>, resolver: &Arc<Resolver>) -> Arc<Self> {
        Arc::new(Self { leader: Arc::clone(leader), resolver: Arc::clone(resolver) })
    }
}
