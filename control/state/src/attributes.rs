//! Attributes that users have set: owner, group, mode and times, by mount and path.
//!
//! Most under-stores cannot keep them, so the log does. Only paths with a set attribute have an entry. An entry moves with a
//! rename, ends with a delete, and survives new content, except for its modification time.

use super::State;
use super::command::Reply;
use super::cow::CowMap;
use super::write::claimed_failure;
use citius_wire::{Attributes, Failure, MountId, NamespacePath, Status};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;

/// Limit for paths with attributes. They take about 1 GB then.
const ATTRIBUTED_PATHS_MAX: usize = if cfg!(test) { 8 } else { 1 << 22 };

/// The attributes of one path.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct AttributeEntry {
    pub(super) attributes: Attributes,
    /// The real modification time when a user set another. If it changes, another program has changed the content.
    content_modified_ms: u64,
}

/// All attributes. Paths are relative to their mounts. No mount has an empty map, and no entry is empty.
#[derive(Clone, Default)]
pub(super) struct AttributeTable(BTreeMap<MountId, CowMap<AttributeEntry>>);

impl AttributeTable {
    pub(super) fn iter(&self) -> impl Iterator<Item = (MountId, &String, &AttributeEntry)> {
        self.0.iter().flat_map(|(mount, entries)| entries.iter().map(|(path, entry)| (*mount, path, entry)))
    }

    pub(super) fn insert(&mut self, mount: MountId, path: String, entry: AttributeEntry) {
        if !entry.attributes.is_empty() {
            self.0.entry(mount).or_default().insert(path, entry);
        }
    }

    pub(super) fn remove(&mut self, mount: MountId, path: &str) -> Option<AttributeEntry> {
        let entries = self.0.get_mut(&mount)?;
        let entry = entries.remove(path);
        if entries.is_empty() {
            self.0.remove(&mount);
        }
        entry
    }

    pub(super) fn remove_mount(&mut self, mount: MountId) {
        self.0.remove(&mount);
    }

    /// Removes and returns the entries at and below a path, which is not the root of the mount.
    pub(super) fn remove_tree(&mut self, mount: MountId, path: &str) -> Vec<(String, AttributeEntry)> {
        let Some(entries) = self.0.get_mut(&mount) else { return Vec::new() };
        // `0` is the character after `/`.
        let mut removed = entries.remove_range(&format!("{path}/")..&format!("{path}0"));
        removed.extend(self.remove(mount, path).map(|entry| (path.to_owned(), entry)));
        removed
    }

    /// Replaces the entries at and below `to` by those of `from`.
    pub(super) fn rename(&mut self, mount: MountId, from: &str, to: &str) {
        self.remove_tree(mount, to);
        for (path, entry) in self.remove_tree(mount, from) {
            self.insert(mount, format!("{to}{}", &path[from.len()..]), entry);
        }
    }

    /// Unsets the modification time of a file that has new content.
    pub(super) fn content_changed(&mut self, mount: MountId, path: &str) {
        if let Some(mut entry) = self.remove(mount, path) {
            entry.attributes.modified_ms = None;
            self.insert(mount, path.to_owned(), entry);
        }
    }

    pub(super) fn validate(&self) {
        assert!(self.len() <= ATTRIBUTED_PATHS_MAX);
        assert!(self.0.values().all(|entries| !entries.is_empty()));
        assert!(self.iter().all(|(.., entry)| !entry.attributes.is_empty() && entry.attributes.check().is_ok()));
    }

    fn get(&self, mount: MountId, path: &str) -> Option<&AttributeEntry> {
        self.0.get(&mount)?.get(path)
    }

    fn len(&self) -> usize {
        self.0.values().map(CowMap::len).sum()
    }
}

impl State {
    /// Whether any path of a mount has attributes.
    #[inline]
    pub fn has_attributes(&self, mount: MountId) -> bool {
        self.attributes.0.contains_key(&mount)
    }

    /// The attributes of a path, whose real modification time is `content_modified_ms`. Allocates if there are any.
    pub fn attributes(&self, mount: MountId, store_path: &str, content_modified_ms: u64) -> Option<Box<Attributes>> {
        let entry = self.attributes.get(mount, store_path)?;
        let mut attributes = Box::new(entry.attributes.clone());
        if !is_same_time(entry.content_modified_ms, content_modified_ms) {
            attributes.modified_ms = None;
        }
        Some(attributes)
    }

    pub(super) fn set_attributes(
        &mut self,
        path: &str,
        mount: MountId,
        change: &Attributes,
        content_modified_ms: u64,
    ) -> Result<Reply, Failure> {
        let path = NamespacePath::parse(path)?;
        change.check()?;
        if self.find_writable(&path, mount)?.is_some_and(|inode| self.namespace.links(inode).claim.is_some()) {
            return Err(claimed_failure(&path));
        }
        let store_path = self.store_path(mount, &path);
        if self.attributes.get(mount, store_path).is_none() && self.attributes.len() == ATTRIBUTED_PATHS_MAX {
            let text = format!(
                "cannot set attributes of {path}: {ATTRIBUTED_PATHS_MAX} paths have some, which is the limit; delete some of them"
            );
            return Err(Failure::new(Status::NoSpace, text));
        }
        let mut entry = self.attributes.remove(mount, store_path).unwrap_or_default();
        entry.attributes = change.clone().or(entry.attributes);
        if change.modified_ms.is_some() {
            entry.content_modified_ms = content_modified_ms;
        }
        self.attributes.insert(mount, store_path.to_owned(), entry);
        Ok(Reply::Done)
    }
}

/// Some object stores report milliseconds in listings, but whole seconds for a single object.
fn is_same_time(one_ms: u64, other_ms: u64) -> bool {
    let (earlier, later) = (one_ms.min(other_ms), one_ms.max(other_ms));
    earlier == later || earlier == later - later % 1000
}
