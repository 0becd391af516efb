//! Changes the namespace: creates, deletes and renames paths, and sets their attributes, pins, quotas and TTLs.
//!
//! - `prepare` validates a mkdir, link, delete or rename, `intents` logs it ahead of execution, and `store_change`
//!   carries it out in the under-store.
//! - `new_parents` lets concurrent creates share the making of their directory.
//! - `exchanges` swaps two paths by three renames, and `uploads` waits for the files that a rename stores first.
//! - `replaced_versions` checks the stored versions that unpersisted files will overwrite.
//! - `default_root` refuses new names that have missed their mount, and `path_lengths` changes that need too long a path.
//! - `objects` handles S3-style operations, such as conditional deletes, tags and multipart uploads.
//! - `implied` marks the directories that S3 puts create implicitly, and decides which of them get marker objects.
//! - `attributes` changes owner, mode, times and extended attributes.
//! - `on_files` applies these attributes to the files in under-stores that support them.
//! - `cache_rules` sets and lists pins and quotas.
//! - `ttls` removes the TTLs of paths that have vanished.
//! - `settings` refuses changes that would replace or drop a pin, a quota or a TTL.

mod attributes;
mod cache_rules;
pub(crate) mod default_root;
mod exchanges;
pub(crate) mod implied;
pub(crate) mod intents;
mod new_parents;
pub(crate) mod objects;
pub(crate) mod on_files;
pub(crate) mod path_lengths;
mod prepare;
pub(crate) mod replaced_versions;
pub(crate) mod settings;
mod store_change;
mod ttls;
mod uploads;

use crate::access::Access;
use crate::leader::Leader;
use crate::namespace::recent_mkdirs::RecentMkdirs;
use crate::namespace::{Reader, Resolver};
use crate::part::part;
use new_parents::NewParents;
use uploads::AwaitedUploads;

part! {
    /// Makes, deletes and renames files and directories.
    pub(crate) struct Intents {
        uses { leader: Leader, resolver: Resolver, reader: Reader, access: Access }
        recent_mkdirs: RecentMkdirs,
        new_parents: NewParents,
        pub(crate) awaited_uploads: AwaitedUploads,
    }
}

part! {
    /// Changes the attributes, pins, quotas and TTLs of paths.
    pub(crate) struct Settings {
        uses { leader: Leader, resolver: Resolver }
    }
}
