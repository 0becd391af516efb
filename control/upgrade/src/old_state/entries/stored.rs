//! A bucket stores the attributes and true modification times (stamps) of its files in hidden *attribute objects*, one
//! for each directory.

use super::{AttributeEntry, CopiedFile, Entry, Stamp};
use crate::old_state::command::Reply;
use crate::old_state::permissions::ACL_NAMES;
use crate::old_state::{ATTRIBUTES_FORMAT, Overlay, State};
use citius_wire::{Attributes, Failure, MountId, Status, is_at_or_below};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoredEntry {
    pub(crate) attributes: Attributes,
    pub(crate) time_valid_until_ms: Option<u64>,
    pub(crate) extended: Vec<(String, Vec<u8>)>,
    pub(crate) stamp: Option<Stamp>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) enum BucketChange {
    Recognize,
    Load(Vec<(String, Option<StoredEntry>)>),
    Keep(String),
    Stored(String, u64),
    ForgetRemovals(String, u64),
    Evict(String),
    Copied(Vec<CopiedFile>),
    Replaced(String),
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Changed {
    Stamp,
    Details,
    Rights,
    Privacy,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Unstored {
    names: BTreeMap<String, (u64, Changed)>,
    pub(crate) last: u64,
    pub(crate) last_urgent: u64,
}

#[derive(Clone, Default)]
pub(crate) struct Bucket {
    pub(super) last_change: u64,
    pub(super) directories: BTreeMap<String, Unstored>,
}

pub(crate) fn split(store_path: &str) -> (&str, &str) {
    store_path.rsplit_once('/').unwrap_or(("", store_path))
}

pub(crate) fn join(directory: &str, name: &str) -> String {
    if directory.is_empty() { name.to_owned() } else { format!("{directory}/{name}") }
}

impl StoredEntry {
    pub(super) fn of(entry: &Entry) -> Option<Self> {
        let of_attributes = entry.attributes.as_deref().map(AttributeEntry::to_stored).unwrap_or_default();
        Some(Self { stamp: entry.stamp.as_deref().cloned(), ..of_attributes })
            .filter(|stored| *stored != Self::default())
    }

    fn changed(before: Option<&Self>, after: Option<&Self>) -> Changed {
        let before = before.cloned().unwrap_or_default();
        let after = after.cloned().unwrap_or_default();
        if after.clone().with_rights_of(&before) != after {
            return if after.is_private() { Changed::Privacy } else { Changed::Rights };
        }
        let is_same = before.attributes == after.attributes && before.extended == after.extended;
        if is_same && !after.is_link() { Changed::Stamp } else { Changed::Details }
    }

    pub(crate) fn with_rights_of(mut self, other: &Self) -> Self {
        let is_acl = |(name, _): &(String, Vec<u8>)| ACL_NAMES.contains(&name.as_str());
        let Attributes { owner, group, mode, .. } = other.attributes.clone();
        self.attributes = Attributes { owner, group, mode, ..self.attributes };
        self.extended.retain(|extended| !is_acl(extended));
        self.extended.extend(other.extended.iter().filter(|extended| is_acl(extended)).cloned());
        self.extended.sort();
        self
    }

    fn merged(self, changed: Changed, stored: Self) -> Self {
        match changed {
            Changed::Stamp => Self { stamp: self.stamp, ..stored },
            Changed::Details => self.with_rights_of(&stored),
            Changed::Rights | Changed::Privacy => self,
        }
    }
}

impl Unstored {
    pub(crate) fn change_of(&self, name: &str) -> Option<Changed> {
        Some(self.names.get(name)?.1)
    }

    pub(super) fn pieces(&self, names_max: usize) -> impl Iterator<Item = Self> {
        let mut names = self.names.iter().map(|(name, change)| (name.clone(), *change)).peekable();
        core::iter::from_fn(move || {
            names.peek()?;
            Some(Self { names: names.by_ref().take(names_max).collect(), ..*self })
        })
    }

    pub(super) fn add_piece(&mut self, mut piece: Self) {
        self.names.extend(core::mem::take(&mut piece.names));
        self.last = piece.last;
        self.last_urgent = piece.last_urgent;
    }
}

impl Bucket {
    pub(super) fn note(&mut self, store_path: &str, before: Option<&StoredEntry>, after: Option<&StoredEntry>) {
        if before == after {
            return;
        }
        let (directory, name) = split(store_path);
        let unstored = self.directories.entry(directory.to_owned()).or_default();
        let changed = StoredEntry::changed(before, after);
        self.last_change += 1;
        unstored.last = self.last_change;
        if changed > Changed::Stamp {
            unstored.last_urgent = self.last_change;
        }
        let highest = unstored.change_of(name).map_or(changed, |earlier| earlier.max(changed));
        unstored.names.insert(name.to_owned(), (self.last_change, highest));
    }

    fn forget(&mut self, directory: &str, is_stored: impl Fn(&str, u64) -> bool) {
        let Some(unstored) = self.directories.get_mut(directory) else { return };
        unstored.names.retain(|name, (number, _)| !is_stored(name, *number));
        if unstored.names.values().all(|(_, changed)| *changed == Changed::Stamp) {
            unstored.last_urgent = 0;
        }
        if unstored.names.is_empty() {
            self.directories.remove(directory);
        }
    }
}

impl State {
    pub(crate) fn is_bucket(&self, mount: MountId) -> bool {
        self.entries.buckets.contains_key(&mount)
    }

    pub(crate) fn described_paths(&self, mount: MountId) -> usize {
        self.entries.indexes().described_paths.get(&mount).copied().unwrap_or(0)
    }

    pub(crate) fn unstored(&self, mount: MountId, directory: &str) -> Option<&Unstored> {
        self.entries.buckets.get(&mount)?.directories.get(directory)
    }

    pub(crate) fn stored_entries(&self, mount: MountId, directory: &str) -> BTreeMap<String, StoredEntry> {
        let children = self.entries.children(mount, directory);
        children.filter_map(|(path, entry)| Some((split(path).1.to_owned(), StoredEntry::of(entry)?))).collect()
    }

    pub(crate) fn may_evict(&self, mount: MountId, directory: &str) -> bool {
        let is_unused = self.path_in(mount, directory).is_some_and(|path| {
            self.namespace.find(&path).is_none()
                && self.resolve(&path).is_ok_and(|found| matches!(found.overlay, Overlay::None) && !found.is_changing)
        });
        let indexes = self.entries.indexes();
        let prefix = (mount, format!("{directory}/"));
        let first_listed = [
            indexes.rules.range(&prefix..).next().map(|(key, _)| key),
            indexes.ttls.range(&prefix..).next().map(|(key, _)| key),
            indexes.conflicts.range(&prefix..).next().map(|(key, _)| key),
        ];
        let has_listed =
            first_listed.iter().flatten().any(|(own, path)| *own == mount && is_at_or_below(path, directory));
        is_unused && !has_listed && self.unstored(mount, directory).is_none()
    }

    pub(crate) fn change_bucket(
        &mut self,
        mount: MountId,
        change: &BucketChange,
        now_ms: u64,
    ) -> Result<Reply, Failure> {
        if self.log_format < ATTRIBUTES_FORMAT || self.mount(mount).is_none() {
            return Err(Failure::new(Status::Unavailable, "the mounts have just changed: try again"));
        }
        match change {
            BucketChange::Recognize => self.entries.recognize_bucket(mount),
            BucketChange::Load(entries) => self.load_entries(mount, entries)?,
            BucketChange::Keep(path) => {
                let stored = self.entries.get(mount, path).and_then(StoredEntry::of);
                self.entries.note(mount, path, None, stored.as_ref());
            }
            BucketChange::Stored(directory, last) => {
                self.forget_unstored(mount, directory, |_, number| number <= *last)
            }
            BucketChange::ForgetRemovals(directory, last) => {
                let kept = self.stored_entries(mount, directory);
                self.forget_unstored(mount, directory, |name, number| number <= *last && !kept.contains_key(name));
            }
            BucketChange::Evict(directory) if self.may_evict(mount, directory) => {
                for name in self.stored_entries(mount, directory).keys() {
                    self.entries.set_stored(mount, &join(directory, name), None);
                }
            }
            BucketChange::Evict(directory) => {
                return Err(Failure::new(Status::FileBusy, format!("the attributes of {directory} are in use")));
            }
            BucketChange::Copied(files) => files.iter().for_each(|file| self.stamp_copy(mount, file, now_ms)),
            BucketChange::Replaced(path) => self.forget_content(mount, path),
        }
        Ok(Reply::Done)
    }

    fn forget_unstored(&mut self, mount: MountId, directory: &str, is_stored: impl Fn(&str, u64) -> bool) {
        if let Some(bucket) = self.entries.buckets.get_mut(&mount) {
            bucket.forget(directory, is_stored);
        }
    }

    fn load_entries(&mut self, mount: MountId, entries: &[(String, Option<StoredEntry>)]) -> Result<(), Failure> {
        let loaded = || entries.iter().filter_map(|(_, stored)| stored.as_ref());
        loaded().try_for_each(StoredEntry::check)?;
        self.check_room_for(loaded())?;
        for (path, stored) in entries {
            let (directory, name) = split(path);
            match self.unstored(mount, directory).and_then(|unstored| unstored.change_of(name)) {
                None => self.entries.set_stored(mount, path, stored.as_ref()),
                Some(changed) => {
                    let own = self.entries.get(mount, path).and_then(StoredEntry::of).unwrap_or_default();
                    let merged = own.merged(changed, stored.clone().unwrap_or_default());
                    self.entries.set_stored(mount, path, Some(&merged));
                }
            }
        }
        Ok(())
    }
}
