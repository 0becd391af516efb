//! The table of per-path metadata entries.
//!
//! Invariants:
//! - No entry is empty, and no mount has an empty map.
//! - In a bucket mount, each change of an entry that has attributes is marked for writing to the bucket, unless it was
//!   read from there.
//! - The indexes follow from the entries. Only [`Indexes::add`] and [`Indexes::remove`] change them.

use super::hard_links::LinkGroups;
use super::learned::Learned;
use super::stored::Bucket;
use super::{AttributeEntry, Entry, Extent, Rule, StoredEntry, TtlEntry};
use crate::cow::CowMap;
use citius_wire::{Account, MountId, NAME_BYTES_MAX, StableId, Usage};
use std::collections::BTreeMap;

/// A mount, and a path relative to it.
pub(crate) type MountPath = (MountId, String);

/// All entries, by mount and by the path in it. Outside of commands, queries also see those that the leader has learned.
#[derive(Default)]
pub struct Entries {
    pub(super) by_mount: BTreeMap<MountId, CowMap<Entry>>,
    pub(crate) last_id: StableId,
    pub(super) buckets: BTreeMap<MountId, Bucket>,
    /// The user whose fair-share limits are charged for the command that is being applied. Between commands, this is
    /// the cluster's own account.
    pub(crate) payer: Account,
    /// How often the command that is being applied has removed or moved pins or quotas. Each time, workers need a new
    /// view.
    pub(crate) rule_changes: usize,
    pub(crate) learned: Learned,
    indexes: Indexes,
}

/// Secondary indexes that find entries by field, and the counters that limits are checked against.
#[derive(Default, PartialEq)]
pub(crate) struct Indexes {
    pub(crate) ids: BTreeMap<StableId, MountPath>,
    pub(crate) rules: BTreeMap<MountPath, Rule>,
    pub(crate) ttls: BTreeMap<MountPath, TtlEntry>,
    pub(crate) conflicts: BTreeMap<MountPath, Box<str>>,
    pub(super) links: LinkGroups,
    /// The number of paths with attributes, for the mounts that have any.
    pub(crate) attributed_paths: BTreeMap<MountId, usize>,
    /// The number of paths with attributes or a recorded modification time, for the mounts that have any.
    pub(crate) described_paths: BTreeMap<MountId, usize>,
    pub(crate) usage: EntryUsage,
}

/// Each user's usage of the kinds of metadata that have fair-share limits.
#[derive(Default, PartialEq)]
pub(crate) struct EntryUsage {
    pub(crate) attributes: Usage,
    pub(crate) extended_bytes: Usage,
    pub(crate) property_bytes: Usage,
    pub(crate) ttls: Usage,
}

impl EntryUsage {
    fn count(&mut self, path: &str, entry: &Entry, change: fn(&mut Usage, Account, u64)) {
        if let Some(attributes) = &entry.attributes {
            change(&mut self.attributes, attributes.account, 1);
            change(&mut self.extended_bytes, attributes.account, attributes.details.bytes() as u64);
        }
        if let Some(properties) = &entry.properties {
            change(&mut self.property_bytes, properties.account, properties.weight(path) as u64);
        }
        if let Some(ttl) = &entry.ttl {
            change(&mut self.ttls, ttl.account, 1);
        }
    }
}

impl Indexes {
    pub(crate) fn extended_bytes(&self) -> usize {
        self.usage.extended_bytes.total() as usize
    }

    pub(crate) fn property_bytes(&self) -> usize {
        self.usage.property_bytes.total() as usize
    }

    fn add(&mut self, mount: MountId, path: &str, entry: &Entry) {
        let key = || (mount, path.to_owned());
        self.ids.extend(entry.id.map(|id| (id, key())));
        self.rules.extend(entry.rule.as_deref().map(|rule| (key(), *rule)));
        self.ttls.extend(entry.ttl.as_deref().map(|ttl| (key(), *ttl)));
        self.conflicts.extend(entry.conflict.clone().map(|name| (key(), name)));
        if let Some(group) = &entry.link_group {
            self.links.add((mount, **group), path);
        }
        if entry.attributes.is_some() {
            *self.attributed_paths.entry(mount).or_default() += 1;
        }
        if entry.is_described() {
            *self.described_paths.entry(mount).or_default() += 1;
        }
        self.usage.count(path, entry, Usage::add);
    }

    fn remove(&mut self, mount: MountId, path: &str, entry: &Entry) {
        if let Some(id) = entry.id {
            self.ids.remove(&id);
        }
        if entry.has_listed_fields() {
            let key = (mount, path.to_owned());
            self.rules.remove(&key);
            self.ttls.remove(&key);
            self.conflicts.remove(&key);
        }
        if let Some(group) = &entry.link_group {
            self.links.remove((mount, **group), path);
        }
        if entry.attributes.is_some() {
            count_down(&mut self.attributed_paths, mount);
        }
        if entry.is_described() {
            count_down(&mut self.described_paths, mount);
        }
        self.usage.count(path, entry, Usage::remove);
    }
}

fn count_down(counts: &mut BTreeMap<MountId, usize>, mount: MountId) {
    if let Some(count @ 2..) = counts.remove(&mount) {
        counts.insert(mount, count - 1);
    }
}

impl Entries {
    pub(crate) fn indexes(&self) -> &Indexes {
        &self.indexes
    }

    /// Whether this table has metadata for any path of a mount.
    pub(crate) fn has_mount(&self, mount: MountId) -> bool {
        self.by_mount.contains_key(&mount)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (MountId, &String, &Entry)> {
        self.by_mount.iter().flat_map(|(mount, entries)| entries.iter().map(|(path, entry)| (*mount, path, entry)))
    }

    pub(crate) fn get(&self, mount: MountId, path: &str) -> Option<&Entry> {
        self.learned_at(mount, path).map(|learned| &learned.entry).or_else(|| self.logged(mount, path))
    }

    pub(super) fn logged(&self, mount: MountId, path: &str) -> Option<&Entry> {
        self.by_mount.get(&mount)?.get(path)
    }

    /// The entries whose paths sort after `path`.
    pub(super) fn after(&self, mount: MountId, path: &str) -> impl Iterator<Item = (&str, &Entry)> + use<'_> {
        let logged = self.by_mount.get(&mount).map(|entries| entries.iter_after(path)).into_iter().flatten();
        let learned = self.learned.of(mount).map(|bucket| bucket.paths.iter_after(path)).into_iter().flatten();
        let mut logged = logged.map(|(path, entry)| (path.as_str(), entry)).peekable();
        let mut learned = learned.map(|(path, learned)| (path.as_str(), &learned.entry)).peekable();
        core::iter::from_fn(move || {
            let Some(&(next, _)) = learned.peek() else { return logged.next() };
            logged.next_if(|(path, _)| *path == next);
            logged.next_if(|(path, _)| *path < next).or_else(|| learned.next())
        })
    }

    pub(crate) fn attributes(&self, mount: MountId, path: &str) -> Option<&AttributeEntry> {
        self.get(mount, path)?.attributes.as_deref()
    }

    /// Whether any path below `top` has attributes. `top` is not the root of the mount.
    pub(crate) fn has_attributes_below(&self, mount: MountId, top: &str) -> bool {
        self.has_attributes(mount)
            && self.tree(mount, top).any(|(path, entry)| path != top && entry.attributes.is_some())
    }

    /// The entries at and below a path that is not the root of the mount.
    pub(super) fn tree<'a>(&'a self, mount: MountId, top: &'a str) -> impl Iterator<Item = (&'a str, &'a Entry)> {
        let prefix = format!("{top}/");
        let below = self.after(mount, &prefix).take_while(move |(path, _)| path.starts_with(&prefix));
        self.get(mount, top).map(|entry| (top, entry)).into_iter().chain(below)
    }

    /// Returns the entries of a directory's direct children. For the root of a mount, the root's own entry is included.
    pub(super) fn children(&self, mount: MountId, directory: &str) -> impl Iterator<Item = (&str, &Entry)> {
        let prefix = if directory.is_empty() { String::new() } else { format!("{directory}/") };
        let root = self.get(mount, "").filter(|_| directory.is_empty()).map(|entry| ("", entry));
        let mut later = self.after(mount, &prefix);
        root.into_iter().chain(core::iter::from_fn(move || {
            loop {
                let (path, entry) = later.next().filter(|(path, _)| path.starts_with(&prefix))?;
                match path[prefix.len()..].find('/') {
                    None => return Some((path, entry)),
                    // Skips the whole subdirectory by seeking past the greatest name that it could contain.
                    Some(end) => {
                        let last_name = char::MAX.to_string().repeat(NAME_BYTES_MAX.div_ceil(char::MAX.len_utf8()));
                        let last_below = [&path[..=prefix.len() + end], &last_name].concat();
                        later = self.after(mount, &last_below);
                    }
                }
            }
        }))
    }

    /// Applies `change` to the entry of a path, starting from an empty entry if there is none.
    pub(crate) fn change<T>(&mut self, mount: MountId, path: &str, change: impl FnOnce(&mut Entry) -> T) -> T {
        let before = self.stored_at(mount, path);
        let result = self.change_in_log(mount, path, |entry| {
            let labelled = entry.attributes.as_ref().filter(|own| own.is_from_label).cloned();
            let result = change(entry);
            if let (Some(old), Some(new)) = (labelled, &mut entry.attributes) {
                new.is_from_label &= new.says_no_more_than(&old);
            }
            result
        });
        self.note(mount, path, before.as_ref());
        result
    }

    /// Like [`Self::change`], for what the bucket need not be told.
    pub(super) fn change_in_log<T>(&mut self, mount: MountId, path: &str, change: impl FnOnce(&mut Entry) -> T) -> T {
        let mut entry = self.remove(mount, path).unwrap_or_default();
        let result = change(&mut entry);
        entry.attributes.take_if(|attributes| attributes.is_empty());
        if !entry.is_empty() {
            self.add(mount, path.to_owned(), entry);
        }
        result
    }

    /// Replaces a path's attributes and recorded modification time with those read from its bucket, without marking
    /// them for write-back.
    pub(super) fn set_stored(&mut self, mount: MountId, path: &str, stored: Option<&StoredEntry>) {
        self.change_in_log(mount, path, |entry| entry.set_stored(stored));
    }

    /// Returns the entry in the form that an index stores, or `None` if there is nothing to store or the mount is not a
    /// bucket.
    pub(super) fn stored_at(&self, mount: MountId, path: &str) -> Option<StoredEntry> {
        Entry::indexed(self.buckets.get(&mount).and_then(|_| self.get(mount, path))?)
    }

    /// Marks a path's attributes for writing to the bucket, if they are no longer as `before`.
    pub(super) fn note(&mut self, mount: MountId, path: &str, before: Option<&StoredEntry>) {
        let after = self.stored_at(mount, path);
        if let Some(bucket) = self.buckets.get_mut(&mount) {
            bucket.note(path, before, after.as_ref());
        }
    }

    pub(super) fn recognize_bucket(&mut self, mount: MountId) {
        self.buckets.entry(mount).or_insert_with(|| {
            let mut bucket = Bucket::default();
            for (path, entry) in self.by_mount.get(&mount).into_iter().flat_map(CowMap::iter) {
                bucket.note(path, None, entry.indexed().as_ref());
            }
            bucket
        });
    }

    /// Applies `change` to the attributes of a path, creating them if needed. If they are new or grow, they count
    /// against the fair share of the current command's user.
    pub(crate) fn change_attributes(&mut self, mount: MountId, path: &str, change: impl FnOnce(&mut AttributeEntry)) {
        let payer = self.payer;
        self.change(mount, path, |entry| {
            let bytes_before = entry.attributes.as_ref().map(|attributes| attributes.details.bytes());
            let attributes = entry.attributes.get_or_insert_default();
            change(attributes);
            if Some(attributes.details.bytes()) > bytes_before {
                attributes.account = payer;
            }
        });
    }

    /// Adds the entry of a path that has none.
    pub(super) fn insert(&mut self, mount: MountId, path: String, entry: Entry) {
        if let Some(bucket) = self.buckets.get_mut(&mount) {
            bucket.note(&path, None, entry.indexed().as_ref());
        }
        if !entry.is_empty() {
            self.add(mount, path, entry);
        }
    }

    fn add(&mut self, mount: MountId, path: String, entry: Entry) {
        self.learned.note_change(mount, &path);
        self.indexes.add(mount, &path, &entry);
        self.by_mount.entry(mount).or_default().insert(path, entry);
    }

    fn remove(&mut self, mount: MountId, path: &str) -> Option<Entry> {
        // A command can outdate a label even if the log has no entry for its path.
        self.learned.note_change(mount, path);
        let entry = self.by_mount.get_mut(&mount)?.remove(path)?;
        self.indexes.remove(mount, path, &entry);
        self.forget_if_empty(mount);
        Some(entry)
    }

    /// Removes and returns the entries of a file or a tree.
    pub(super) fn take(&mut self, mount: MountId, top: &str, extent: Extent) -> Vec<(String, Entry)> {
        let taken = match extent {
            Extent::File => Vec::from_iter(self.remove(mount, top).map(|entry| (top.to_owned(), entry))),
            Extent::Tree => self.remove_tree(mount, top),
        };
        if let Some(bucket) = self.buckets.get_mut(&mount) {
            taken.iter().for_each(|(path, entry)| bucket.note(path, entry.indexed().as_ref(), None));
        }
        taken
    }

    fn remove_tree(&mut self, mount: MountId, top: &str) -> Vec<(String, Entry)> {
        let removed = self.by_mount.get_mut(&mount).map(|entries| entries.remove_tree(top)).unwrap_or_default();
        for (path, entry) in &removed {
            self.learned.note_change(mount, path);
            self.indexes.remove(mount, path, entry);
        }
        self.forget_if_empty(mount);
        removed
    }

    fn forget_if_empty(&mut self, mount: MountId) {
        if self.by_mount.get(&mount).is_some_and(CowMap::is_empty) {
            self.by_mount.remove(&mount);
        }
    }

    pub(super) fn validate(&self) {
        assert!(self.by_mount.values().all(|entries| !entries.is_empty()));
        let mut derived = Indexes::default();
        for (mount, path, entry) in self.iter() {
            assert!(!entry.is_empty(), "{path} has an empty entry");
            derived.add(mount, path, entry);
        }
        assert!(derived == self.indexes, "the indexes differ from the entries");
    }
}
