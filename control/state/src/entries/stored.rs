//! A bucket has an *index* for each directory whose entries have attributes: a hidden object, also called its attribute
//! object. The replicated state is a write-back cache of the entries that changes have needed; reads leave theirs in `learned`.
//!
//! ```text
//!  index ──▶ learned ──Load──▶ entries ──any command──▶ unstored ──Stored──▶ entries ──Evict──▶ index
//! ```
//! Invariants:
//! - The leader loads a directory's attribute object before it shows or changes the attributes of a child. The loaded
//!   attributes are not evicted while the directory has attribute changes that are not written back, writes in progress
//!   or unpersisted files.
//! - If this cluster and another one change the same path, the change that is stored later wins. Permissions, however,
//!   are overwritten only by a change of permissions.
//! - An automatic time alone never puts a path into an index.
//! - While an index cannot be read, only superusers can use its directory.
//! - The attributes of a mount's root are stored in the root's own attribute object, under the empty name.

use super::{AttributeEntry, CopiedFile, Entry, LabelledObject};
use crate::command::Reply;
use crate::{Entries, Intent, Intents, Metadata, Overlay, State};
pub use citius_wire::{Changed, StoredEntry, join, split};
use citius_wire::{Failure, MountId, NamespacePath, Status, is_at_or_below};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A change to the replicated state's cache of a bucket's file attributes. All return [`Reply::Done`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum BucketChange {
    /// Records that the mount's store is a bucket, and marks all its existing attributes as not yet stored.
    Recognize,
    /// Loads entries that were read from the bucket's attribute object, by path, and merges them with changes that are
    /// not written back yet.
    Load(Vec<(String, Option<StoredEntry>)>),
    /// Marks a path's attributes to be written to the bucket although no user has changed them, for example because the
    /// object that stored them has vanished.
    Keep(String),
    /// Records that a directory's attribute changes up to this sequence number have been written to the bucket.
    Stored(String, u64),
    /// Forgets that attributes were removed from a directory's children, for changes up to this sequence number. It is
    /// used if the bucket has no attribute object for the directory, so that the removals need not be written back.
    ForgetRemovals(String, u64),
    /// Evicts the cached attributes of a directory's children. Fails unless [`crate::Metadata::may_evict`] allows it.
    Evict(String),
    /// Preserves the modification times of files that a bucket has renamed by copying them.
    Copied(Vec<CopiedFile>),
    /// Reconciles entries with the labels of their objects.
    Labels(Vec<LabelledObject>),
    /// Records why the index of a directory cannot be read, or that it can be read again.
    Unreadable(String, Option<String>),
    /// Records that a rename from the first path to the second has failed, and has left copies there.
    Duplicated(String, String),
}

/// The attribute changes in one directory that are not yet written to the bucket.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Unstored {
    /// For each name, the sequence number of its last change and the most important kind of change.
    names: BTreeMap<String, (u64, Changed)>,
    /// The sequence number of the last change.
    pub last: u64,
    /// The sequence number of the last change to anything but an automatically recorded modification time, or 0 if
    /// there is none.
    pub last_urgent: u64,
}

/// The attribute changes that are not yet written to a bucket, by directory.
#[derive(Clone, Default)]
pub(crate) struct Bucket {
    pub(super) last_change: u64,
    pub(super) directories: BTreeMap<String, Unstored>,
    /// The directories whose index cannot be read, with the reason.
    pub(super) unreadable: BTreeMap<String, String>,
}

impl Entry {
    /// Returns the attributes and the stamp, in the form in which a bucket stores them.
    pub(super) fn to_stored(&self) -> Option<StoredEntry> {
        let of_attributes = self.attributes.as_deref().map(AttributeEntry::to_stored).unwrap_or_default();
        Some(StoredEntry { stamp: self.stamp.as_deref().cloned(), ..of_attributes })
            .filter(|stored| *stored != StoredEntry::default())
    }

    /// Replaces the attributes and the stamp with those that were read from a bucket.
    pub(super) fn set_stored(&mut self, stored: Option<&StoredEntry>) {
        let mut attributes = Box::new(stored.map(AttributeEntry::of_stored).unwrap_or_default());
        if let Some(earlier) = &self.attributes {
            attributes.inherit_ttl_owner(earlier);
            attributes.account = earlier.account;
        }
        (self.attributes, self.rival) = (Some(attributes), None);
        self.stamp = stored.and_then(|stored| stored.stamp.clone()).map(Box::new);
    }

    /// Returns what the index has to say about a path.
    pub(super) fn indexed(&self) -> Option<StoredEntry> {
        let own = self.attributes.as_deref().filter(|own| !own.is_from_label).map(AttributeEntry::to_stored);
        let own = own
            .filter(StoredEntry::has_attributes)
            .map(|own| StoredEntry { stamp: self.stamp.as_deref().cloned(), ..own });
        match self.rival.as_deref() {
            Some(rival) if rival.is_private() || own.as_ref().is_none_or(|own| !own.is_private()) => {
                Some(rival.clone())
            }
            _ => own,
        }
    }
}

impl Unstored {
    /// Returns the sequence number of the last change of `name`, if a change that is not yet in the bucket has
    /// restricted read access to it.
    pub fn last_of_private(&self, name: &str) -> Option<u64> {
        self.names.get(name).filter(|(_, changed)| *changed == Changed::Privacy).map(|(number, _)| *number)
    }

    /// Returns the kind of attribute change that is waiting to be written for `name`, if any.
    pub fn change_of(&self, name: &str) -> Option<Changed> {
        Some(self.names.get(name)?.1)
    }

    /// Estimates the size of these changes in a snapshot.
    pub(crate) fn bytes(&self) -> usize {
        self.names.keys().map(|name| name.len() + size_of::<(String, u64, u64)>()).sum()
    }

    /// Splits the changes into pieces of at most `names_max` names.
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
    /// Marks a path's attributes for writing to the bucket, if `before` and `after` differ.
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
}

impl Entries {
    /// Whether a mount's store is known to be a bucket.
    pub fn is_bucket(&self, mount: MountId) -> bool {
        self.buckets.contains_key(&mount)
    }

    /// The number of paths in a mount that have attributes or a recorded modification time in the log.
    pub fn described_paths(&self, mount: MountId) -> usize {
        self.indexes().described_paths.get(&mount).copied().unwrap_or(0)
    }

    /// Returns the directories of a mount whose index cannot be read, with the reason.
    pub fn unreadable_indexes(&self, mount: MountId) -> impl Iterator<Item = (&String, &String)> {
        let learned = self.learned.of(mount).into_iter().flat_map(|bucket| &bucket.unreadable);
        let logged = self.buckets.get(&mount).into_iter().flat_map(|bucket| &bucket.unreadable);
        logged.chain(learned.filter_map(|(directory, reason)| Some((directory, reason.as_ref()?))))
    }

    /// Whether the index of a directory at or above a path cannot be read, so that the path's rights are unknown.
    pub fn has_unreadable_index_over(&self, mount: MountId, store_path: &str) -> bool {
        let (logged, learned) = (self.buckets.get(&mount), self.learned.of(mount));
        let is_unreadable = |directory: &str| {
            logged.is_some_and(|bucket| bucket.unreadable.contains_key(directory))
                || learned.is_some_and(|bucket| bucket.unreadable.get(directory).is_some_and(Option::is_some))
        };
        self.unreadable_indexes(mount).next().is_some()
            && core::iter::successors(Some(store_path), |at| (!at.is_empty()).then(|| split(at).0)).any(is_unreadable)
    }

    /// Whether the rights of a path, or of any path below it, are unknown because an index cannot be read.
    pub fn has_unreadable_index_around(&self, mount: MountId, top: &str) -> bool {
        self.has_unreadable_index_over(mount, top)
            || self.unreadable_indexes(mount).any(|(directory, _)| is_at_or_below(directory, top))
    }

    /// Returns the directories with attribute changes that are not yet written to the mount's bucket.
    pub fn unstored_directories(&self, mount: MountId) -> impl Iterator<Item = (&String, &Unstored)> {
        self.buckets.get(&mount).into_iter().flat_map(|bucket| &bucket.directories)
    }

    /// Returns a directory's attribute changes that are not yet written to the bucket.
    pub fn unstored(&self, mount: MountId, directory: &str) -> Option<&Unstored> {
        self.buckets.get(&mount)?.directories.get(directory)
    }

    /// Whether a child of this directory has lost all its attributes and its recorded time, and the bucket has not been
    /// updated yet.
    pub fn has_unstored_removals(&self, mount: MountId, directory: &str) -> bool {
        let is_removed = |name: &String| self.get(mount, &join(directory, name)).and_then(Entry::indexed).is_none();
        self.unstored(mount, directory).is_some_and(|unstored| unstored.names.keys().any(is_removed))
    }

    /// Gives a path the attributes of stored content that shows again. If the path is private now, it stays so.
    pub(crate) fn restore_entry(&mut self, mount: MountId, store_path: &str, old: StoredEntry) {
        let now = self.get(mount, store_path).and_then(Entry::to_stored).unwrap_or_default();
        let old = StoredEntry { extended: now.extended.clone(), ..old };
        let restored = if now.is_private() && !old.is_link() { old.with_rights_of(&now) } else { old };
        self.replace_entry(mount, store_path, &restored);
    }

    /// Takes the attributes of a new file from its path, because that file will not be stored there.
    pub(crate) fn withdraw_entry(&mut self, mount: MountId, store_path: &str) {
        self.set_link_group(mount, store_path, None);
        let rival = self.change(mount, store_path, |entry| entry.rival.take());
        self.replace_entry(mount, store_path, &rival.unwrap_or_default());
    }

    /// Gives the objects that a failed rename has copied the attributes of their sources.
    fn duplicate_entries(&mut self, mount: MountId, from: &str, to: &str) {
        let copy = |(path, entry): (&str, &Entry)| Some((format!("{to}{}", &path[from.len()..]), entry.to_stored()?));
        for (path, entry) in self.tree(mount, from).filter_map(copy).collect::<Vec<_>>() {
            self.replace_entry(mount, &path, &StoredEntry { stamp: None, ..entry });
        }
    }

    fn replace_entry(&mut self, mount: MountId, store_path: &str, entry: &StoredEntry) {
        if self.may_have_attributes(mount, store_path) {
            let before = self.stored_at(mount, store_path);
            self.set_stored(mount, store_path, Some(entry));
            self.note(mount, store_path, before.as_ref());
        }
    }

    /// Returns the attributes of a directory's children by name, in the form in which a bucket stores them.
    pub fn stored_entries(&self, mount: MountId, directory: &str) -> BTreeMap<String, StoredEntry> {
        let children = self.children(mount, directory);
        children.filter_map(|(path, entry)| Some((split(path).1.to_owned(), entry.indexed()?))).collect()
    }

    /// Returns the names of a directory's children that have attributes from their labels alone.
    pub fn labelled_names(&self, mount: MountId, directory: &str) -> Vec<String> {
        let children = self.children(mount, directory);
        let labelled = children.filter(|(_, entry)| entry.attributes.as_ref().is_some_and(|own| own.is_from_label));
        labelled.map(|(path, _)| split(path).1.to_owned()).collect()
    }

    /// Returns the entries to write to a directory's attribute object. These are the `stored_entries`, plus the entry
    /// of each private (access-restricted) path that is being renamed into the directory. The permissions of such a
    /// path must reach the bucket before its content does. An arriving entry replaces an existing one of the same name,
    /// unless the existing one is private too.
    pub fn entries_to_store(
        &self,
        intents: &Intents,
        mount: MountId,
        directory: &str,
    ) -> BTreeMap<String, StoredEntry> {
        let mut entries = self.stored_entries(mount, directory);
        for intent in intents.iter().filter(|intent| intent.mount == mount && !intent.store_path_to.is_empty()) {
            let Intent { store_path: source, store_path_to: target, .. } = intent;
            let arriving = match split(target) {
                (parent, name) if parent == directory => {
                    let moved = self.get(mount, source).and_then(Entry::indexed);
                    moved.map(|entry| (name.to_owned(), entry)).into_iter().collect()
                }
                _ if is_at_or_below(directory, target) => {
                    self.stored_entries(mount, &format!("{source}{}", &directory[target.len()..]))
                }
                _ => continue,
            };
            for (name, entry) in arriving.into_iter().filter(|(_, entry)| entry.is_private()) {
                if entries.get(&name).is_none_or(|replaced| !replaced.is_private()) {
                    entries.insert(name, entry);
                }
            }
        }
        entries
    }

    /// Of the paths to which a rename would move the entries of indexes, returns the one with the longest directory.
    pub fn deepest_indexed_target(&self, mount: MountId, from: &str, to: &str) -> Option<String> {
        let indexed = self.tree(mount, from).filter(|(_, entry)| entry.indexed().is_some());
        let (deepest, _) = indexed.max_by_key(|(path, _)| split(path).0.len())?;
        Some(format!("{to}{}", &deepest[from.len()..]))
    }

    /// Returns the directories into which a rename moves paths that some user may not read.
    pub fn directories_of_private_arrivals(&self, rename: &Intent) -> Vec<String> {
        let moved = self.tree(rename.mount, &rename.store_path);
        let private = moved.filter(|(_, entry)| entry.indexed().is_some_and(|entry| entry.is_private()));
        let targets = private.map(|(path, _)| format!("{}{}", rename.store_path_to, &path[rename.store_path.len()..]));
        Vec::from_iter(targets.map(|path| split(&path).0.to_owned()).collect::<BTreeSet<_>>())
    }

    /// Returns the paths that sort after `store_path` and have attributes, a recorded modification time or a learned removal.
    pub fn described_after(&self, mount: MountId, store_path: &str) -> impl Iterator<Item = &str> {
        self.after(mount, store_path)
            .filter(|(_, entry)| entry.is_described() || entry.is_empty())
            .map(|(path, _)| path)
    }

    fn forget_unstored(&mut self, mount: MountId, directory: &str, is_stored: impl Fn(&str, u64) -> bool) {
        let Some(bucket) = self.buckets.get_mut(&mount) else { return };
        let Some(unstored) = bucket.directories.get_mut(directory) else { return };
        unstored.names.retain(|name, (number, _)| !is_stored(name, *number));
        if unstored.names.values().all(|(_, changed)| *changed == Changed::Stamp) {
            unstored.last_urgent = 0;
        }
        if unstored.names.is_empty() {
            bucket.directories.remove(directory);
        }
    }
}

impl Metadata<'_> {
    /// Returns the attributes of a path in the form in which a bucket stores them.
    pub(crate) fn stored_entry(self, path: &NamespacePath) -> Option<StoredEntry> {
        Entry::to_stored(self.entry_at(path)?)
    }

    /// Whether the cached attributes of a directory's children may be evicted.
    pub fn may_evict(self, mount: MountId, directory: &str) -> bool {
        !self.is_needed_by_log(mount, directory) && self.entries.unstored(mount, directory).is_none()
    }

    /// Whether the log has something at or below a path that is shown without asking the bucket: a name, or a pin, quota,
    /// TTL or write conflict. The permissions of its ancestors decide who sees it.
    pub(super) fn is_needed_by_log(self, mount: MountId, directory: &str) -> bool {
        let is_unused = self.tree.mounts.path_in(mount, directory).is_some_and(|path| {
            self.tree.namespace.find(&path).is_none()
                && self.tree.resolve(&path).is_ok_and(|found| found.overlay == Overlay::None && !found.is_changing)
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
        !is_unused || has_listed
    }

    pub(super) fn check_bucket_change(self, mount: MountId, change: &BucketChange) -> Result<(), Failure> {
        if self.tree.mounts.get(mount).is_none() {
            return Err(Failure::new(Status::Unavailable, "the mounts have just changed: try again"));
        }
        let BucketChange::Load(entries) = change else { return Ok(()) };
        let loaded = || entries.iter().filter_map(|(_, stored)| stored.as_ref());
        loaded().try_for_each(StoredEntry::check)?;
        if self.entries.has_room_to_load(loaded().count(), loaded().map(StoredEntry::extended_bytes).sum()) {
            return Ok(());
        }
        Err(Failure::new(Status::NoSpace, "the masters have no room for further attributes"))
    }

    /// Merges the entry of a path with what its index has.
    pub(super) fn with_index(
        self,
        mount: MountId,
        store_path: &str,
        mut entry: Entry,
        stored: Option<&StoredEntry>,
    ) -> Entry {
        let (directory, name) = split(store_path);
        let changed = self.entries.unstored(mount, directory).and_then(|unstored| unstored.change_of(name));
        let own = entry.to_stored().unwrap_or_default();
        let path = self.tree.mounts.path_in(mount, store_path);
        let is_pending = path.as_ref().is_some_and(|path| self.tree.file_at(path).is_some());
        let is_new = path.is_some_and(|path| {
            let is_written = is_pending || self.tree.has_writer(&path);
            is_written && self.tree.pending.replaced_token(&path).is_none()
        });
        let token = stored.and_then(StoredEntry::token);
        if is_new {
            let rival = stored.filter(|_| token.is_some()).cloned().map(Box::new);
            return Entry { rival, ..entry };
        }
        // Citius 0.1.0 stored automatic times too. Those in the log are newer.
        if own.stamp.is_some() && !own.has_attributes() && stored.is_some_and(|stored| !stored.has_attributes()) {
            return entry;
        }
        let has_other_content = is_pending || changed.is_some() && own.token().is_some_and(|own| Some(own) != token);
        let merged = match changed {
            _ if has_other_content && changed < Some(Changed::Rights) => {
                Some(own.merged_with_other_content(&stored.cloned().unwrap_or_default()))
            }
            Some(changed) => Some(own.merged(changed, stored.cloned().unwrap_or_default())),
            None => stored.cloned(),
        };
        entry.set_stored(merged.as_ref());
        entry
    }
}

impl State {
    pub(crate) fn change_bucket(
        &mut self,
        mount: MountId,
        change: &BucketChange,
        now_ms: u64,
    ) -> Result<Reply, Failure> {
        self.metadata().check_bucket_change(mount, change)?;
        match change {
            BucketChange::Recognize => self.entries.recognize_bucket(mount),
            BucketChange::Load(entries) => entries.iter().for_each(|(path, stored)| {
                let entry = self.entries.get(mount, path).cloned().unwrap_or_default();
                let entry = self.metadata().with_index(mount, path, entry, stored.as_ref());
                self.entries.change_in_log(mount, path, |own| *own = entry);
            }),
            BucketChange::Keep(path) => {
                self.entries.change_in_log(mount, path, |entry| {
                    entry.attributes.iter_mut().for_each(|own| own.is_from_label = false);
                });
                self.entries.note(mount, path, None);
            }
            BucketChange::Stored(directory, last) => {
                self.entries.forget_unstored(mount, directory, |_, number| number <= *last)
            }
            BucketChange::ForgetRemovals(directory, last) => {
                let kept = self.entries.stored_entries(mount, directory);
                self.entries
                    .forget_unstored(mount, directory, |name, number| number <= *last && !kept.contains_key(name));
            }
            BucketChange::Evict(directory) if self.metadata().may_evict(mount, directory) => {
                let children = self.entries.children(mount, directory).map(|(path, _)| path.to_owned());
                for path in children.collect::<Vec<_>>() {
                    self.entries.set_stored(mount, &path, None);
                }
            }
            BucketChange::Evict(directory) => {
                return Err(Failure::new(Status::FileBusy, format!("the attributes of {directory} are in use")));
            }
            BucketChange::Copied(files) => {
                files.iter().for_each(|file| self.entries.stamp_copy(mount, file, self.time_of_day_ms(now_ms)))
            }
            BucketChange::Labels(objects) => objects.iter().for_each(|object| {
                let entry = self.entries.get(mount, &object.path).cloned().unwrap_or_default();
                if let Some(entry) = self.modes().with_object(mount, entry, object) {
                    self.entries.change_in_log(mount, &object.path, |own| *own = entry);
                }
            }),
            BucketChange::Unreadable(directory, reason) => {
                if let Some(bucket) = self.entries.buckets.get_mut(&mount) {
                    bucket.unreadable.remove(directory);
                    bucket.unreadable.extend(reason.clone().map(|reason| (directory.clone(), reason)));
                }
            }
            BucketChange::Duplicated(from, to) => self.entries.duplicate_entries(mount, from, to),
        }
        Ok(Reply::Done)
    }
}
