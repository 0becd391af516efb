//! Attributes that users have set: owner, group, mode, times and extended attributes, by mount and path.
//!
//! Most under-stores cannot keep them, so the log does. Only paths with a set attribute have an entry. An entry moves with a
//! rename, ends with a delete, and survives new content, except for its modification time.

use super::State;
use super::command::Reply;
use super::cow::CowMap;
use super::permissions::TTL_OWNER;
use super::write::claimed_failure;
use citius_wire::{
    Attributes, EXTENDED_BYTES_MAX, ExtendedChange, Failure, MountId, NamespacePath, SYMLINK_MODE, Status,
};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;

/// Limit for paths with attributes. They take about 1 GB then.
const ATTRIBUTED_PATHS_MAX: usize = if cfg!(test) { 8 } else { 1 << 22 };
/// Limit for the extended attributes of all paths.
const ALL_EXTENDED_BYTES_MAX: usize = if cfg!(test) { 2 * EXTENDED_BYTES_MAX } else { 256 << 20 };
/// How far the clock of an under-store may be ahead. Some round up to whole seconds.
pub(super) const CLOCK_SKEW_MS_MAX: u64 = 2000;

/// The attributes of one path.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct AttributeEntry {
    pub(super) attributes: Attributes,
    /// The real modification time when a user set another. If it changes, another program has changed the content.
    content_modified_ms: u64,
    /// Snapshots have it in a section of its own.
    #[rkyv(with = rkyv::with::Skip)]
    pub(super) details: Details,
}

/// The parts that most entries lack.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Details {
    /// Sorted by name.
    extended: Vec<(String, Vec<u8>)>,
    /// A time of day until which Citius itself may have stored or copied the content, which changes its real modification time.
    stored_ms: Option<u64>,
    /// Whether the next content is the target of a new symbolic link. Other content replaces a link by a file.
    awaits_target: bool,
}

impl Details {
    fn set(&mut self, name: &str, value: Option<Vec<u8>>) {
        self.extended.retain(|(own, _)| own != name);
        self.extended.extend(value.map(|value| (name.to_owned(), value)));
        self.extended.sort();
    }

    pub(super) fn bytes(&self) -> usize {
        self.extended.iter().map(|(name, value)| name.len() + value.len()).sum()
    }
}

impl AttributeEntry {
    fn is_empty(&self) -> bool {
        self.attributes.is_empty() && self.details.extended.is_empty()
    }

    /// The value of an extended attribute, if it is text.
    pub(super) fn text(&self, name: &str) -> Option<&str> {
        str::from_utf8(&self.details.extended.iter().find(|(own, _)| own == name)?.1).ok()
    }

    pub(super) fn set_text(&mut self, name: &str, text: Option<String>) {
        self.details.set(name, text.map(String::into_bytes));
    }

    /// The time that a user has set, unless another program has changed the content since.
    pub(super) fn modified_ms(&self, content_modified_ms: u64) -> Option<u64> {
        let is_own = self.details.stored_ms.is_some_and(|time_ms| content_modified_ms <= time_ms + CLOCK_SKEW_MS_MAX);
        self.attributes.modified_ms.filter(|_| is_own || is_same_time(self.content_modified_ms, content_modified_ms))
    }

    fn stored_at(&mut self, time_ms: Option<u64>) {
        self.details.stored_ms = self.attributes.modified_ms.and(time_ms.or(self.details.stored_ms));
    }
}

/// All attributes. Paths are relative to their mounts. No mount has an empty map, and no entry is empty.
#[derive(Clone, Default)]
pub(super) struct AttributeTable {
    by_mount: BTreeMap<MountId, CowMap<AttributeEntry>>,
    extended_bytes: usize,
}

impl AttributeTable {
    pub(super) fn iter(&self) -> impl Iterator<Item = (MountId, &String, &AttributeEntry)> {
        self.by_mount.iter().flat_map(|(mount, entries)| entries.iter().map(|(path, entry)| (*mount, path, entry)))
    }

    /// Adds the entry of a path that has none.
    pub(super) fn insert(&mut self, mount: MountId, path: String, entry: AttributeEntry) {
        if !entry.is_empty() {
            self.extended_bytes += entry.details.bytes();
            self.by_mount.entry(mount).or_default().insert(path, entry);
        }
    }

    pub(super) fn remove(&mut self, mount: MountId, path: &str) -> Option<AttributeEntry> {
        let entries = self.by_mount.get_mut(&mount)?;
        let entry = entries.remove(path);
        if entries.is_empty() {
            self.by_mount.remove(&mount);
        }
        entry.inspect(|entry| self.extended_bytes -= entry.details.bytes())
    }

    /// Changes the entry of a path, or an empty one.
    pub(super) fn change(&mut self, mount: MountId, path: &str, change: impl FnOnce(&mut AttributeEntry)) {
        let mut entry = self.remove(mount, path).unwrap_or_default();
        change(&mut entry);
        if !entry.is_empty() {
            self.insert(mount, path.to_owned(), entry);
        }
    }

    /// Gives a path an entry that another one keeps, unless the table is full.
    pub(super) fn copy_to(&mut self, mount: MountId, path: &str, entry: AttributeEntry) {
        if self.len() < ATTRIBUTED_PATHS_MAX {
            self.change(mount, path, |own| *own = entry);
        }
    }

    pub(super) fn remove_mount(&mut self, mount: MountId) {
        self.extended_bytes -= self.by_mount.remove(&mount).map_or(0, |entries| extended_bytes(entries.iter()));
    }

    /// Removes and returns the entries at and below a path, which is not the root of the mount.
    pub(super) fn remove_tree(&mut self, mount: MountId, path: &str) -> Vec<(String, AttributeEntry)> {
        let Some(entries) = self.by_mount.get_mut(&mount) else { return Vec::new() };
        // `0` is the character after `/`.
        let mut removed = entries.remove_range(&format!("{path}/")..&format!("{path}0"));
        self.extended_bytes -= extended_bytes(removed.iter());
        removed.extend(self.remove(mount, path).map(|entry| (path.to_owned(), entry)));
        removed
    }

    /// Replaces the entries at and below `to` by those of `from`. `copied_ms` is the time of day, if the store may have copied.
    pub(super) fn rename(&mut self, mount: MountId, from: &str, to: &str, copied_ms: Option<u64>) {
        // The TTL of a file that is replaced stays, and must not gain rights.
        let ttl_owner = self.get(mount, to).and_then(|entry| entry.text(TTL_OWNER)).map(str::to_owned);
        self.remove_tree(mount, to);
        for (path, mut entry) in self.remove_tree(mount, from) {
            entry.stored_at(copied_ms);
            self.insert(mount, format!("{to}{}", &path[from.len()..]), entry);
        }
        let own = self.get(mount, to);
        let has_room = own.is_some() || self.len() < ATTRIBUTED_PATHS_MAX;
        if ttl_owner.is_some() && has_room && own.is_none_or(|entry| entry.text(TTL_OWNER).is_none()) {
            self.change(mount, to, |entry| entry.set_text(TTL_OWNER, ttl_owner));
        }
    }

    /// Unsets the modification time of a file that has new content.
    pub(super) fn content_changed(&mut self, mount: MountId, path: &str) {
        self.change(mount, path, |AttributeEntry { attributes, details, .. }| {
            (attributes.modified_ms, details.stored_ms) = (None, None);
            if !core::mem::take(&mut details.awaits_target) {
                attributes.mode.take_if(|mode| *mode == SYMLINK_MODE);
            }
        });
    }

    /// Keeps the modification time of a file that has been persisted.
    pub(super) fn content_stored(&mut self, mount: MountId, path: &str, time_ms: u64) {
        self.change(mount, path, |entry| entry.stored_at(Some(time_ms)));
    }

    pub(super) fn validate(&self) {
        assert!(self.len() <= ATTRIBUTED_PATHS_MAX);
        assert!(self.by_mount.values().all(|entries| !entries.is_empty()));
        assert!(self.iter().all(|(.., entry)| !entry.is_empty() && entry.attributes.check().is_ok()));
        assert_eq!(self.extended_bytes, extended_bytes(self.by_mount.values().flat_map(CowMap::iter)));
    }

    pub(super) fn get(&self, mount: MountId, path: &str) -> Option<&AttributeEntry> {
        self.by_mount.get(&mount)?.get(path)
    }

    pub(super) fn has_extended(&self) -> bool {
        self.extended_bytes > 0
    }

    /// Whether a path or one below it has an entry. It is not the root of the mount.
    pub(super) fn has_tree(&self, mount: MountId, path: &str) -> bool {
        let prefix = format!("{path}/");
        let next = self.by_mount.get(&mount).and_then(|entries| entries.iter_after(&prefix).next());
        self.get(mount, path).is_some() || next.is_some_and(|(below, _)| below.starts_with(&prefix))
    }

    /// Checks that the master's own extended attributes of a path can have this many bytes.
    pub(super) fn check_room_for(&self, path: &NamespacePath, bytes: usize) -> Result<(), Failure> {
        if bytes == 0 || self.extended_bytes + bytes <= ALL_EXTENDED_BYTES_MAX {
            return Ok(());
        }
        let text = format!(
            "no room for the ACL of {path}: all ACLs and extended attributes may have {ALL_EXTENDED_BYTES_MAX} bytes"
        );
        Err(Failure::new(Status::NoSpace, text))
    }

    fn len(&self) -> usize {
        self.by_mount.values().map(CowMap::len).sum()
    }
}

impl State {
    /// Whether any path of a mount has attributes.
    #[inline]
    pub fn has_attributes(&self, mount: MountId) -> bool {
        self.attributes.by_mount.contains_key(&mount)
    }

    /// The extended attributes of a path, sorted by name.
    pub fn extended_attributes(&self, mount: MountId, store_path: &str) -> &[(String, Vec<u8>)] {
        self.attributes.get(mount, store_path).map_or(&[], |entry| &entry.details.extended)
    }

    pub(super) fn set_attributes(
        &mut self,
        path: &str,
        mount: MountId,
        change: &Attributes,
        content_modified_ms: u64,
        now_ms: u64,
    ) -> Result<Reply, Failure> {
        let path = NamespacePath::parse(path)?;
        change.check()?;
        let store_path = self.check_attributes_of(&path, mount)?;
        let is_written = self.namespace.find(&path).is_some_and(|inode| self.namespace.links(inode).writer.is_some());
        // For a file that it has just published, the master knows only its own time.
        let stored_ms = self.remote_time_ms(mount, now_ms);
        self.attributes.change(mount, store_path, |entry| {
            let mode = entry.attributes.mode.filter(|mode| *mode == SYMLINK_MODE && !is_written).or(change.mode);
            entry.attributes = Attributes { mode, ..change.clone() }.or(core::mem::take(&mut entry.attributes));
            entry.details.awaits_target |= is_written && change.mode == Some(SYMLINK_MODE);
            if change.modified_ms.is_some() {
                (entry.content_modified_ms, entry.details.stored_ms) = (content_modified_ms, stored_ms);
            }
        });
        Ok(Reply::Done)
    }

    pub(super) fn set_extended_attribute(&mut self, mount: MountId, change: &ExtendedChange) -> Result<Reply, Failure> {
        let path = NamespacePath::parse(&change.path)?;
        let store_path = self.check_attributes_of(&path, mount)?;
        let mut details = self.attributes.get(mount, store_path).map(|entry| entry.details.clone()).unwrap_or_default();
        let room = ALL_EXTENDED_BYTES_MAX.saturating_sub(self.attributes.extended_bytes - details.bytes());
        details.set(&change.name, change.value.clone());
        if details.bytes() > room.min(EXTENDED_BYTES_MAX) {
            let text = format!(
                "no room for this extended attribute of {path}: a path may have {EXTENDED_BYTES_MAX} bytes of them, and all \
                 paths {ALL_EXTENDED_BYTES_MAX}"
            );
            return Err(Failure::new(Status::NoSpace, text));
        }
        self.attributes.change(mount, store_path, |entry| entry.details = details);
        Ok(Reply::Done)
    }

    /// The time of day, unless the mount is of a folder, which has exact times and keeps them through renames.
    pub(super) fn remote_time_ms(&self, mount: MountId, now_ms: u64) -> Option<u64> {
        let uri = &self.mount(mount)?.uri;
        (uri.contains("://") && !uri.starts_with("file:")).then(|| self.time_of_day_ms(now_ms))
    }

    /// Checks that the attributes of a path can be changed. Returns the path relative to its mount.
    pub(super) fn check_attributes_of<'a>(&self, path: &'a NamespacePath, mount: MountId) -> Result<&'a str, Failure> {
        // The root of a read-only mount has the permissions of all its files.
        let is_root = self.mount(mount).is_some_and(|it| it.read_only && it.path == *path);
        if !is_root && self.find_writable(path, mount)?.is_some_and(|inode| self.namespace.links(inode).claim.is_some())
        {
            return Err(claimed_failure(path));
        }
        let store_path = self.store_path(mount, path);
        if self.attributes.get(mount, store_path).is_none() && self.attributes.len() == ATTRIBUTED_PATHS_MAX {
            let text = format!(
                "cannot set attributes of {path}: {ATTRIBUTED_PATHS_MAX} paths have some, which is the limit; delete some of them"
            );
            return Err(Failure::new(Status::NoSpace, text));
        }
        Ok(store_path)
    }
}

fn extended_bytes<'a>(entries: impl Iterator<Item = &'a (String, AttributeEntry)>) -> usize {
    entries.map(|(_, entry)| entry.details.bytes()).sum()
}

/// Some object stores report milliseconds in listings, but whole seconds for a single object.
fn is_same_time(one_ms: u64, other_ms: u64) -> bool {
    let (earlier, later) = (one_ms.min(other_ms), one_ms.max(other_ms));
    earlier == later || earlier == later - later % 1000
}
