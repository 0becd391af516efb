//! Entries: the metadata that the log keeps for a path, such as attributes, pins and TTLs. Unpersisted files are kept
//! elsewhere.
//!
//! A path has an entry only if something was set on it. A delete removes the entry, and a rename moves it. The user who
//! set a TTL is recorded in an extended attribute. Unlike other attributes, that one survives a rename onto the path.
//!
//! Other events affect the fields as follows:
//! - The stable id, owner, mode, ACLs and extended attributes survive writes. They are dropped when a rename replaces
//!   the path.
//! - A modification time that a user has set is dropped by such a rename, and by a write through Citius. It is ignored
//!   once another program has changed the content.
//! - The stamp (the true modification time in a bucket) and the properties (object metadata and tags) behave likewise,
//!   except that a write through Citius sets new ones.
//! - A pin, quota or TTL survives writes. It also survives a rename onto the path, unless the source has its own. It is
//!   dropped when a new mount hides the path.
//! - A conflict record survives writes. It is dropped when a rename replaces the path or a new mount hides it.
//! - The link group is dropped when a write or a rename replaces the path.
//!
//! The submodules:
//! - `table` holds the entries by mount and path, with their secondary indexes.
//! - `records` encodes entries for snapshots.
//! - `attributes` handles owner, mode, times and extended attributes.
//! - `on_files` tracks the attributes that a file-system under-store keeps on its own files.
//! - `stamps` records the true modification times of files and directories in a bucket.
//! - `labels` reconciles an entry with what the object in a bucket says about itself.
//! - `learned` holds what the leader has read from buckets, outside the log.
//! - `stored` tracks which attributes must still be written to a bucket.
//! - `properties` handles the object metadata and tags of file versions and directories.
//! - `terms` handles the precondition of a write, and the metadata that takes effect with its content.
//! - `stable_ids` assigns the file ids that survive renames.
//! - `hard_links` groups the names of a file whose hard links are copies.
//! - `cache_rules` handles pins and quotas, and `ttls` handles times to live.

mod attributes;
mod cache_rules;
mod hard_links;
mod labels;
mod learned;
mod on_files;
mod properties;
mod records;
mod stable_ids;
mod stamps;
mod stored;
mod table;
mod terms;
mod ttls;

pub(crate) use attributes::{ALL_EXTENDED_BYTES_MAX, ATTRIBUTED_PATHS_MAX, AttributeEntry, Details};
pub(crate) use cache_rules::Rule;
pub use citius_wire::{Basis, Stamp, Stamped};
pub use hard_links::HARD_LINKS_FORMAT;
pub use labels::{LabelledObject, is_said_by};
pub use on_files::{Outgoing, SetOccasion, SetOnFile};
pub(crate) use properties::PropertyEntry;
pub(crate) use records::{BucketRecord, EntryRecord, Scope};
pub use stamps::CopiedFile;
pub use stored::{BucketChange, Changed, StoredEntry, Unstored, join, split};
pub use table::Entries;
pub use ttls::TTLS_MAX;
pub(crate) use ttls::TtlEntry;

use crate::changes::event::{FollowsNames, NamesChanged};
use crate::changes::intents::Intent;
use crate::command::Action;
use crate::{Jobs, Mounts, Objects, Tree};
use citius_wire::{CLOCK_SKEW_MS_MAX, FileKey, MountId, NamespacePath, StableId};

/// The metadata that the replicated state keeps for one path. Most entries use only one field, so the fields are boxed
/// to save memory.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct Entry {
    pub(crate) id: Option<StableId>,
    pub(crate) attributes: Option<Box<AttributeEntry>>,
    pub(crate) stamp: Option<Box<Stamp>>,
    pub(crate) properties: Option<Box<PropertyEntry>>,
    pub(crate) rule: Option<Box<Rule>>,
    pub(crate) ttl: Option<Box<TtlEntry>>,
    /// The file's intended name, if Citius had to store it under another name because another program had written to
    /// its path.
    pub(crate) conflict: Option<Box<str>>,
    /// The attributes of a file that another cluster has stored at the path of a new file that is not stored yet. They
    /// apply again if the new file loses.
    pub(crate) rival: Option<Box<StoredEntry>>,
    pub(crate) link_group: Option<Box<FileKey>>,
}

/// Whether a delete or a rename affects the entry of one path or the entries of a whole tree.
#[derive(Clone, Copy)]
enum Extent {
    /// Only the entry of the path itself is affected, and none below it. A bucket can hold both `a` and `a/b`. When the
    /// file `a` is deleted or renamed, `a/b` stays, and must keep its permissions.
    File,
    Tree,
}

impl Entry {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn is_described(&self) -> bool {
        self.attributes.is_some() || self.stamp.is_some()
    }

    /// Returns the part of this entry that is kept when a rename replaces its path. `is_target` is true if the path is
    /// the rename's target, and false if it lies below the target. Pins, quotas and TTLs are kept, because programs
    /// often update a file by renaming a new one over it.
    fn replaced(self, is_target: bool) -> Self {
        let attributes = self.attributes.filter(|_| is_target).and_then(|attributes| attributes.only_ttl_owner());
        Self { attributes, rule: self.rule, ttl: self.ttl, ..Self::default() }
    }

    /// Merges the metadata of a renamed path with the fields that survive from the path that it replaces.
    fn moved_onto(mut self, replaced: Self) -> Self {
        if let Some(kept) = replaced.attributes {
            self.attributes.get_or_insert_default().inherit_ttl_owner(&kept);
        }
        let ttl = self.ttl.map(|ttl| Box::new(ttl.without_job()));
        Self { rule: self.rule.or(replaced.rule), ttl: ttl.or(replaced.ttl), ..self }
    }

    /// Whether the entry has a pin, a quota, a TTL or a conflict record. These fields are called *listed*, because
    /// users can list all paths in the cluster that have them.
    fn has_listed_fields(&self) -> bool {
        self.rule.is_some() || self.ttl.is_some() || self.conflict.is_some()
    }

    /// Drops the pin, quota, TTL and conflict. This is for a path that has become unreachable, where no user could
    /// remove them.
    fn drop_listed_fields(&mut self) {
        self.rule = None;
        self.ttl = None;
        self.conflict = None;
    }
}

impl Entries {
    /// Deletes the per-path metadata at and below a path that never reached its under-store.
    pub(crate) fn remove_at(&mut self, mount: MountId, top: &str) {
        self.take_with_rules(mount, top, Extent::Tree);
    }

    /// Deletes all per-path metadata of a mount that is being removed.
    pub(crate) fn remove_mount(&mut self, mount: MountId) {
        self.buckets.remove(&mount);
        self.take_with_rules(mount, "", Extent::Tree);
    }

    /// Drops the pins, quotas, TTLs and conflict records at and below a path that a new mount hides. Other metadata
    /// stays.
    pub(crate) fn hide(&mut self, mount: MountId, top: &str) {
        for (path, mut entry) in self.take_with_rules(mount, top, Extent::Tree) {
            entry.drop_listed_fields();
            self.insert(mount, path, entry);
        }
    }

    /// Removes and returns the metadata entries of a file or a tree.
    fn take_with_rules(&mut self, mount: MountId, top: &str, extent: Extent) -> Vec<(String, Entry)> {
        let taken = self.take(mount, top, extent);
        self.rule_changes += usize::from(taken.iter().any(|(_, entry)| entry.rule.is_some()));
        taken
    }

    /// Gives a new hard link the attributes of the original file.
    ///
    /// Creating a link also changes the original's version token. Object metadata and tags are tied to a version, so
    /// the original's are updated here to stay valid for the new version.
    fn share_entry(&mut self, mounts: &Mounts, intent: &Intent, from: &str, day_ms: u64) {
        let Ok(from) = NamespacePath::parse(from) else { return };
        let source = mounts.store_path(intent.mount, &from);
        let modified_ms_max = mounts.store_time_ms(intent.mount, day_ms) + CLOCK_SKEW_MS_MAX;
        self.change(intent.mount, source, |entry| {
            entry.properties.iter_mut().for_each(|properties| properties.renamed(modified_ms_max));
        });
        self.set_link_group(intent.mount, &intent.store_path, self.link_group(intent.mount, source));
        let mut shared = self.attributes(intent.mount, source).cloned().unwrap_or_default();
        shared.set_text(crate::access::permissions::TTL_OWNER, None);
        if self.has_room_for_attributes() {
            self.change_attributes(intent.mount, &intent.store_path, |entry| {
                shared.inherit_ttl_owner(entry);
                *entry = shared;
            });
        }
    }

    fn move_entries(&mut self, mounts: &Mounts, intent: &Intent, extent: Extent, day_ms: u64) {
        let Intent { mount, store_path: ref from, store_path_to: ref to, .. } = *intent;
        for (path, entry) in self.take(mount, to, extent) {
            let kept = entry.replaced(path == *to);
            self.insert(mount, path, kept);
        }
        let copied_ms = mounts.remote_time_ms(mount, day_ms);
        let store_ms = mounts.store_time_ms(mount, day_ms);
        for (path, mut entry) in self.take_with_rules(mount, from, extent) {
            entry.attributes.iter_mut().for_each(|attributes| attributes.stored_at(copied_ms));
            entry.stamp.iter_mut().for_each(|stamp| stamp.moved(store_ms));
            entry.properties.iter_mut().for_each(|properties| properties.renamed(store_ms + CLOCK_SKEW_MS_MAX));
            // A file that was moved aside after a write conflict loses its conflict record when a user renames the file
            // itself, but not when an ancestor is renamed.
            entry.conflict.take_if(|_| path == *from);
            entry.rival = None;
            let path = format!("{to}{}", &path[from.len()..]);
            if entry.has_listed_fields() && mounts.path_in(mount, &path).is_none() {
                entry.drop_listed_fields();
            }
            self.change(mount, &path, |kept| *kept = entry.moved_onto(core::mem::take(kept)));
        }
    }

    /// Whether a path in a bucket has its own mode or ACL that may deny some user read or search access. Always false
    /// for other under-stores.
    pub(crate) fn is_private(&self, mount: MountId, store_path: &str) -> bool {
        self.is_bucket(mount)
            && self.get(mount, store_path).and_then(Entry::to_stored).is_some_and(|entry| entry.is_private())
    }

    /// Whether the replicated state has any metadata for a path, such as attributes, a pin or a TTL.
    pub fn has(&self, mount: MountId, store_path: &str) -> bool {
        self.get(mount, store_path).is_some()
    }

    /// Whether any path below a directory has metadata in the replicated state. `prefix` is the directory's path with a
    /// trailing slash.
    pub fn has_below(&self, mount: MountId, prefix: &str) -> bool {
        self.after(mount, prefix).next().is_some_and(|(path, _)| path.starts_with(prefix))
    }

    pub(crate) fn validate_with(&self, mounts: &Mounts, jobs: &Jobs) {
        self.validate();
        assert!(self.belong_to(mounts));
        self.validate_attributes();
        self.validate_stable_ids();
        self.validate_rules();
        self.validate_conflicts();
        self.validate_ttls(mounts, jobs);
    }
}

impl FollowsNames for Entries {
    /// Deletes, moves or shares the metadata of the paths.
    fn names_changed(&mut self, &NamesChanged { intent, mounts, day_ms, .. }: &NamesChanged<'_>) {
        let is_file = intent.versions.source.is_some() || intent.moves_overlay_file;
        let extent = if is_file { Extent::File } else { Extent::Tree };
        match intent.action {
            Action::Mkdir { .. } => {}
            Action::Link { ref from, .. } => self.share_entry(mounts, intent, from, day_ms),
            Action::Delete { .. } => drop(self.take_with_rules(intent.mount, &intent.store_path, extent)),
            Action::Rename { .. } => self.move_entries(mounts, intent, extent, day_ms),
        }
        self.stamp_directories(intent, day_ms);
        if let Action::Mkdir { attributes: Some(attributes), .. } = &intent.action {
            self.set_initial_attributes(mounts, intent.mount, &intent.store_path, attributes, None, day_ms);
        }
    }
}

/// The metadata of namespace paths, also during a write. [`Entries`] has it by mount and store path.
#[derive(Clone, Copy)]
pub struct Metadata<'a> {
    pub(crate) tree: Tree<'a>,
    pub(crate) entries: &'a Entries,
    pub(crate) objects: &'a Objects,
}

impl<'a> Metadata<'a> {
    /// Whether a file is being written somewhere below a path in a bucket. The bucket may get that directory only with
    /// the file, but its name and its permissions are taken already.
    pub fn is_awaited_directory(self, path: &NamespacePath) -> bool {
        let namespace = self.tree.namespace;
        let has_writer_below =
            |top| namespace.subtree(top).any(|(inode, _)| inode != top && namespace.links(inode).writer.is_some());
        self.tree.mount_of(path).is_some_and(|mount| self.entries.is_bucket(mount.id))
            && namespace.find(path).is_some_and(has_writer_below)
    }

    /// Whether any path at or below `top` in a bucket has a mode or ACL that may deny some user read or search access.
    pub(crate) fn has_private_at_or_below(self, top: &NamespacePath) -> bool {
        self.tree.locate_in_mount(top).is_ok_and(|(mount, top)| {
            self.entries.tree(mount.id, top).any(|(path, _)| self.entries.is_private(mount.id, path))
        })
    }

    /// Returns the metadata that the replicated state keeps for a path, if any.
    pub(crate) fn entry_at(self, path: &NamespacePath) -> Option<&'a Entry> {
        let (mount, store_path) = self.tree.locate_in_mount(path).ok()?;
        self.entries.get(mount.id, store_path)
    }
}
