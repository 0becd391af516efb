//! The table of entries.
//!
//! Invariants:
//! - No entry is empty, and no mount has an empty map.
//! - The indexes follow from the entries. Only [`Indexes::add`] and [`Indexes::remove`] change them.

use super::{AttributeEntry, Entry, Extent, Rule, TtlEntry};
use crate::cow::CowMap;
use citius_wire::{MountId, StableId};
use std::collections::BTreeMap;

/// A mount, and a path relative to it.
pub(crate) type MountPath = (MountId, String);

/// All entries, by mount and by the path in it.
#[derive(Default)]
pub(crate) struct Entries {
    pub(super) by_mount: BTreeMap<MountId, CowMap<Entry>>,
    pub(super) last_id: StableId,
    indexes: Indexes,
}

/// Finds the entries that have a field, and counts what has a limit.
#[derive(Default, PartialEq)]
pub(crate) struct Indexes {
    pub(crate) ids: BTreeMap<StableId, MountPath>,
    pub(crate) rules: BTreeMap<MountPath, Rule>,
    pub(crate) ttls: BTreeMap<MountPath, TtlEntry>,
    pub(crate) conflicts: BTreeMap<MountPath, Box<str>>,
    /// The number of paths with attributes, for the mounts that have any.
    pub(crate) attributed_paths: BTreeMap<MountId, usize>,
    pub(crate) extended_bytes: usize,
    pub(crate) property_bytes: usize,
}

impl Indexes {
    fn add(&mut self, mount: MountId, path: &str, entry: &Entry) {
        let key = || (mount, path.to_owned());
        self.ids.extend(entry.id.map(|id| (id, key())));
        self.rules.extend(entry.rule.as_deref().map(|rule| (key(), *rule)));
        self.ttls.extend(entry.ttl.as_deref().map(|ttl| (key(), *ttl)));
        self.conflicts.extend(entry.conflict.clone().map(|name| (key(), name)));
        if let Some(attributes) = &entry.attributes {
            *self.attributed_paths.entry(mount).or_default() += 1;
            self.extended_bytes += attributes.details.bytes();
        }
        self.property_bytes += entry.properties.as_ref().map_or(0, |properties| properties.weight(path));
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
        if let Some(attributes) = &entry.attributes {
            if let Some(count @ 2..) = self.attributed_paths.remove(&mount) {
                self.attributed_paths.insert(mount, count - 1);
            }
            self.extended_bytes -= attributes.details.bytes();
        }
        self.property_bytes -= entry.properties.as_ref().map_or(0, |properties| properties.weight(path));
    }
}

impl Entries {
    pub(crate) fn indexes(&self) -> &Indexes {
        &self.indexes
    }

    /// Whether any path of a mount has an entry.
    pub(crate) fn has_mount(&self, mount: MountId) -> bool {
        self.by_mount.contains_key(&mount)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (MountId, &String, &Entry)> {
        self.by_mount.iter().flat_map(|(mount, entries)| entries.iter().map(|(path, entry)| (*mount, path, entry)))
    }

    pub(crate) fn get(&self, mount: MountId, path: &str) -> Option<&Entry> {
        self.by_mount.get(&mount)?.get(path)
    }

    pub(crate) fn attributes(&self, mount: MountId, path: &str) -> Option<&AttributeEntry> {
        self.get(mount, path)?.attributes.as_deref()
    }

    /// Whether any path below `top` has attributes. `top` is not the root of the mount.
    pub(crate) fn has_attributes_below(&self, mount: MountId, top: &str) -> bool {
        let prefix = format!("{top}/");
        let later = self.by_mount.get(&mount).into_iter().flat_map(|entries| entries.iter_after(&prefix));
        let mut below = later.take_while(|(path, _)| path.starts_with(&prefix));
        self.indexes.attributed_paths.contains_key(&mount) && below.any(|(_, entry)| entry.attributes.is_some())
    }

    /// Changes the entry of a path, or an empty one.
    pub(crate) fn change<T>(&mut self, mount: MountId, path: &str, change: impl FnOnce(&mut Entry) -> T) -> T {
        let mut entry = self.remove(mount, path).unwrap_or_default();
        let result = change(&mut entry);
        entry.attributes.take_if(|attributes| attributes.is_empty());
        if !entry.is_empty() {
            self.insert(mount, path.to_owned(), entry);
        }
        result
    }

    /// Changes the attributes of a path, or empty ones.
    pub(crate) fn change_attributes(&mut self, mount: MountId, path: &str, change: impl FnOnce(&mut AttributeEntry)) {
        self.change(mount, path, |entry| change(entry.attributes.get_or_insert_default()));
    }

    /// Adds the entry of a path that has none.
    pub(super) fn insert(&mut self, mount: MountId, path: String, entry: Entry) {
        if !entry.is_empty() {
            self.indexes.add(mount, &path, &entry);
            self.by_mount.entry(mount).or_default().insert(path, entry);
        }
    }

    fn remove(&mut self, mount: MountId, path: &str) -> Option<Entry> {
        let entry = self.by_mount.get_mut(&mount)?.remove(path)?;
        self.indexes.remove(mount, path, &entry);
        self.forget_if_empty(mount);
        Some(entry)
    }

    /// Removes and returns the entries of a file or a tree.
    pub(super) fn take(&mut self, mount: MountId, top: &str, extent: Extent) -> Vec<(String, Entry)> {
        if let Extent::File = extent {
            return Vec::from_iter(self.remove(mount, top).map(|entry| (top.to_owned(), entry)));
        }
        let taken = self.by_mount.get_mut(&mount).map(|entries| entries.remove_tree(top)).unwrap_or_default();
        taken.iter().for_each(|(path, entry)| self.indexes.remove(mount, path, entry));
        self.forget_if_empty(mount);
        taken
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
