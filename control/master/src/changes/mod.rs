//! Changes the namespace: creates, deletes and renames paths, and sets their attributes, pins, quotas and TTLs.
//!
//! - `prepare` validates a mkdir, link, delete or rename, `intents` logs it ahead of execution, and `store_change`
//!   carries it out in the under-store.
//! - `catch_up` applies already acknowledged changes to buckets in the background.
//! - `exchanges` swaps two paths by three renames, and `moves` defers the copying for renames in buckets.
//! - `hidden_versions` tracks the stored versions that unpersisted files will overwrite.
//! - `objects` handles S3-style operations, such as conditional deletes, tags and multipart uploads.
//! - `implied` marks the directories that S3 puts create implicitly.
//! - `attributes` changes owner, mode, times and extended attributes.
//! - `on_files` applies these attributes to the files in under-stores that support them.
//! - `cache_rules` sets and lists pins and quotas.
//! - `ttls` removes the TTLs of paths that have vanished.
//! - `settings` refuses changes that would replace or drop a pin, a quota or a TTL.

mod attributes;
mod cache_rules;
pub(crate) mod catch_up;
mod exchanges;
pub(crate) mod hidden_versions;
mod implied;
mod intents;
mod moves;
pub(crate) mod objects;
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
