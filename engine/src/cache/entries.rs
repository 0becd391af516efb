//! The table of all copies of blocks, with the sums and orders that follow from it.
//!
//! Every change goes through [`Entries::update`], which keeps the sums, the policies and the quotas in step.

use super::event::{EntryId, FilePath, Key, Retention, Size};
use super::policy::{Eviction, Item, Policy};
use super::rules::Rules;
use crate::store::key_hash;
use citius_wire::{BlockId, CacheRule, FileKey};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Where a copy is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Location {
    Memory { shard: u16 },
    Device(usize),
}

/// ```text
/// Writing --> Resident --victim--> Queued --room below--> Moving --stored--> Evicting --> gone
///  (device)      ^  |                                                         ^  |
///                |  +---------------- victim, nothing to store ---------------+  v
///                +---------------------------- unmapped ----------------------- Mapped
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Writing,
    Resident,
    Queued,
    Moving,
    Evicting,
    Mapped,
}

/// Whether the space of a copy can be had. Each copy is in exactly one class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    Evictable,
    Leaving,
    /// Becomes evictable by itself.
    Draining,
    Kept,
    Pinned,
    Mapped,
}

const CLASSES: usize = Class::Mapped as usize + 1;

/// One copy of a block.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) block: BlockId,
    pub(super) file: FilePath,
    pub(super) location: Location,
    pub(super) size: Size,
    pub(super) state: State,
    pub(super) retention: Retention,
    /// The rules that cover the file, by number.
    pub(super) rules: Arc<[usize]>,
    /// Number of the event that last used it.
    pub(super) used_at: u64,
    /// Its requests for memory that are waiting.
    pub(super) requests: u32,
    pub(super) is_held: bool,
    pub(super) is_pinned: bool,
    /// Whether it is kept from the policy: see `preload`.
    pub(super) is_preloaded: bool,
    pub(super) key: Key,
    /// Whether it has bytes that no other copy on a device has. Always true on a device.
    pub(super) has_unstored_bytes: bool,
    pub(super) can_demote: bool,
}

impl Entry {
    pub(super) fn class(&self) -> Class {
        match (self.state, self.retention) {
            (State::Mapped, _) => Class::Mapped,
            (State::Queued | State::Moving | State::Evicting, _) => Class::Leaving,
            (_, Retention::Kept) => Class::Kept,
            (_, Retention::Draining) => Class::Draining,
            _ if self.is_pinned => Class::Pinned,
            (State::Writing, _) => Class::Draining,
            (State::Resident, _) => Class::Evictable,
        }
    }

    /// Whether dropping this copy would break a pin.
    pub(super) fn must_stay_cached(&self) -> bool {
        self.is_pinned && self.has_unstored_bytes
    }

    /// The device, if this is a finished file.
    pub(super) fn stored_on(&self) -> Option<usize> {
        match self.location {
            Location::Device(device) if self.state != State::Writing => Some(device),
            _ => None,
        }
    }
}

/// Sums over a set of copies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals {
    bytes: [u64; CLASSES],
    /// Copies with a file of their own that are not leaving.
    pub(super) files: u64,
    /// Copies that are leaving.
    pub(super) leaving: u64,
    /// Bytes of held blocks that do not wait for memory, and will therefore be released.
    pub(super) busy_bytes: u64,
}

impl Totals {
    pub(super) fn of(&self, class: Class) -> u64 {
        self.bytes[class as usize]
    }

    pub(super) fn all(&self) -> u64 {
        self.bytes.iter().sum()
    }

    pub(super) fn staying(&self) -> u64 {
        self.all() - self.of(Class::Leaving)
    }

    /// Adds a copy (`sign` 1) or subtracts it (-1).
    pub(super) fn count(&mut self, entry: &Entry, sign: i64) {
        let add = |sum: &mut u64, value: u64| {
            *sum = sum.checked_add_signed(sign * value as i64).expect("only counted copies are subtracted");
        };
        let class = entry.class();
        add(&mut self.bytes[class as usize], entry.size.bytes);
        add(&mut self.files, u64::from(entry.size.has_file && class != Class::Leaving));
        add(&mut self.leaving, u64::from(class == Class::Leaving));
        add(&mut self.busy_bytes, if entry.is_held && entry.requests == 0 { entry.size.bytes } else { 0 });
    }
}

/// The copies in memory, or on one device.
struct Space {
    totals: Totals,
    policy: Box<dyn Policy>,
}

pub(super) struct Entries {
    by_id: BTreeMap<EntryId, Entry>,
    by_block: BTreeSet<(BlockId, EntryId)>,
    /// Memory, and then each device.
    spaces: Vec<Space>,
    /// Pinned blocks in memory that could leave it: first those that a device has already, and the least recently used first.
    pinned: BTreeSet<(bool, u64, EntryId)>,
    /// The version that is pinned at a path. Older versions would otherwise stay for ever.
    pinned_versions: BTreeMap<FilePath, FileKey>,
    /// Blocks in memory that go before the victims of the policy, unless they were used after the event with this number.
    first_victims: BTreeMap<EntryId, u64>,
    rules: Rules,
}

fn space_of(location: Location) -> usize {
    match location {
        Location::Memory { .. } => 0,
        Location::Device(device) => device + 1,
    }
}

fn is_movable_pin(entry: &Entry) -> bool {
    entry.class() == Class::Pinned
        && (entry.can_demote || !entry.has_unstored_bytes)
        && matches!(entry.location, Location::Memory { .. })
}

/// Lookups.
impl Entries {
    /// An empty table. `spaces` has the policy and the capacity in bytes of the memory, and then of each device.
    pub(super) fn new(spaces: impl Iterator<Item = (Eviction, u64)>) -> Self {
        let space =
            |(eviction, bytes): (Eviction, u64)| Space { totals: Totals::default(), policy: eviction.build(bytes) };
        Self {
            by_id: BTreeMap::new(),
            by_block: BTreeSet::new(),
            spaces: spaces.map(space).collect(),
            pinned: BTreeSet::new(),
            pinned_versions: BTreeMap::new(),
            first_victims: BTreeMap::new(),
            rules: Rules::default(),
        }
    }

    pub(super) fn get(&self, id: EntryId) -> Option<&Entry> {
        self.by_id.get(&id)
    }

    /// The copies that pass a test. Visits all.
    pub(super) fn select(&self, test: impl Fn(&Entry) -> bool) -> Vec<EntryId> {
        self.by_id.iter().filter(|(_, entry)| test(entry)).map(|(id, _)| *id).collect()
    }

    pub(super) fn of_block(&self, block: BlockId) -> impl Iterator<Item = (EntryId, &Entry)> {
        self.between(block, block)
    }

    pub(super) fn of_file(&self, file: FileKey) -> impl Iterator<Item = (EntryId, &Entry)> {
        self.between(BlockId { file, index: 0 }, BlockId { file, index: u32::MAX })
    }

    fn ids_of(&self, file: FileKey) -> Vec<EntryId> {
        self.of_file(file).map(|(id, _)| id).collect()
    }

    fn between(&self, first: BlockId, last: BlockId) -> impl Iterator<Item = (EntryId, &Entry)> {
        self.by_block.range((first, EntryId(0))..=(last, EntryId(u64::MAX))).map(|(_, id)| (*id, &self.by_id[id]))
    }

    /// The file of a block on a device. There is at most one.
    pub(super) fn stored(&self, block: BlockId) -> Option<(EntryId, &Entry)> {
        self.of_block(block).find(|(_, entry)| entry.stored_on().is_some())
    }

    pub(super) fn memory(&self) -> &Totals {
        &self.spaces[0].totals
    }

    pub(super) fn device(&self, device: usize) -> &Totals {
        &self.spaces[device + 1].totals
    }

    pub(super) fn rules(&self) -> &Rules {
        &self.rules
    }

    /// See [`Entries::pinned`].
    pub(super) fn movable_pins(&self) -> impl Iterator<Item = (EntryId, &Entry)> {
        self.pinned.iter().map(|(.., id)| (*id, &self.by_id[id]))
    }
}

/// Changes.
impl Entries {
    /// Adds a copy, and determines its rules and whether it is pinned.
    pub(super) fn insert(&mut self, id: EntryId, mut entry: Entry) {
        entry.rules = self.rules.covering(&entry.file);
        let is_current = self.pinned_versions.get(&entry.file).is_none_or(|current| *current == entry.block.file);
        entry.is_pinned = self.rules.is_pinned(&entry.rules) && (is_current || entry.key != Key::Final);
        self.replace(id, None, Some(&entry));
        assert!(self.by_id.insert(id, entry).is_none(), "{id:?} is used twice");
    }

    pub(super) fn update(&mut self, id: EntryId, change: impl FnOnce(&mut Entry)) {
        let Some(entry) = self.by_id.get_mut(&id) else { return };
        let old = entry.clone();
        change(entry);
        let new = entry.clone();
        self.replace(id, Some(&old), Some(&new));
    }

    fn update_file(&mut self, file: FileKey, change: impl Fn(&mut Entry)) {
        for id in self.ids_of(file) {
            self.update(id, &change);
        }
    }

    pub(super) fn remove(&mut self, id: EntryId) -> Option<Entry> {
        let entry = self.by_id.remove(&id)?;
        self.replace(id, Some(&entry), None);
        self.first_victims.remove(&id);
        let key = entry.block.file;
        if self.pinned_versions.get(&entry.file) == Some(&key) && self.of_file(key).next().is_none() {
            self.pinned_versions.remove(&entry.file);
        }
        Some(entry)
    }

    /// Records a use.
    pub(super) fn touch(&mut self, id: EntryId, now: u64) {
        self.update(id, |entry| entry.used_at = now);
        if let Some(entry) = self.by_id.get(&id) {
            self.spaces[space_of(entry.location)].policy.touch(id.0);
        }
    }

    /// Makes a block the next victim, because it was one before or its version is obsolete.
    pub(super) fn evict_first(&mut self, id: EntryId, unless_used_after: u64) {
        if self.by_id.get(&id).is_some_and(|entry| matches!(entry.location, Location::Memory { .. })) {
            self.first_victims.insert(id, unless_used_after);
        }
    }

    pub(super) fn first_victim(&mut self) -> Option<EntryId> {
        loop {
            let (id, used_at) = self.first_victims.pop_first()?;
            let entry = &self.by_id[&id];
            if entry.class() == Class::Evictable && !entry.is_held && entry.used_at <= used_at {
                return Some(id);
            }
        }
    }

    /// Asks the policy of a device, or of the memory, for a victim. The caller must make it leave.
    pub(super) fn victim(&mut self, device: Option<usize>) -> Option<EntryId> {
        let space = &mut self.spaces[device.map_or(0, |device| device + 1)];
        space.policy.evict(&|id| !self.by_id[&EntryId(id)].is_held).map(EntryId)
    }

    /// Gives a file another path, and the rules of that path.
    pub(super) fn rename(&mut self, key: FileKey, file: &FilePath) {
        self.pinned_versions.retain(|_, current| *current != key);
        let rules = self.rules.covering(file);
        self.update_file(key, |entry| {
            (entry.file, entry.rules, entry.is_pinned) = (file.clone(), Arc::clone(&rules), false)
        });
    }

    /// Takes the pin from a copy of a version that is no longer at its path.
    pub(super) fn unpin(&mut self, id: EntryId) {
        self.update(id, |entry| (entry.is_pinned, entry.can_demote) = (false, false));
        self.evict_first(id, u64::MAX);
        if let Some(entry) =
            self.by_id.get(&id).filter(|entry| self.pinned_versions.get(&entry.file) == Some(&entry.block.file))
        {
            self.pinned_versions.remove(&entry.file);
        }
    }

    /// Records that this copy belongs to the current version of its file. A pin passes to it from the version before.
    pub(super) fn confirm_version(&mut self, id: EntryId) {
        let Some(entry) = self.get(id).filter(|entry| entry.key == Key::Final && self.rules.is_pinned(&entry.rules))
        else {
            return;
        };
        let key = entry.block.file;
        match self.pinned_versions.insert(entry.file.clone(), key) {
            Some(before) if before == key => return,
            Some(before) => self.ids_of(before).into_iter().for_each(|id| self.unpin(id)),
            None => {}
        }
        self.update_file(key, |entry| (entry.is_pinned, entry.can_demote) = (true, true));
    }

    /// Replaces the rules. Visits all copies.
    pub(super) fn set_rules(&mut self, rules: Vec<CacheRule>) {
        if self.rules.are(&rules) {
            return;
        }
        // The version that is confirmed last gets the pin: the one that has it now, or else the one used last.
        let mut order: Vec<_> = self.by_id.iter().map(|(id, entry)| (entry.is_pinned, entry.used_at, *id)).collect();
        order.sort_unstable();
        self.rules = Rules::new(rules);
        self.pinned_versions.clear();
        self.by_id.values_mut().for_each(|entry| entry.rules = Arc::default());
        for (.., id) in &order {
            let rules = self.rules.covering(&self.by_id[id].file);
            let is_pinned = self.rules.is_pinned(&rules);
            self.update(*id, |entry| (entry.rules, entry.is_pinned) = (rules, is_pinned));
        }
        order.into_iter().for_each(|(.., id)| self.confirm_version(id));
    }

    /// Brings everything but `by_id` up to date.
    fn replace(&mut self, id: EntryId, old: Option<&Entry>, new: Option<&Entry>) {
        let is_same_block = old.map(|entry| entry.block) == new.map(|entry| entry.block);
        let space = &mut self.spaces[space_of(old.or(new).expect("a change has a side").location)];
        for (entry, sign) in [(old, -1), (new, 1)] {
            let Some(entry) = entry else { continue };
            space.totals.count(entry, sign);
            self.rules.count(id, entry, sign);
            if !is_same_block {
                set_member(&mut self.by_block, (entry.block, id), sign > 0);
            }
            if is_movable_pin(entry) {
                set_member(&mut self.pinned, (entry.has_unstored_bytes, entry.used_at, id), sign > 0);
            }
        }
        match [old, new].map(|entry| entry.filter(|entry| entry.class() == Class::Evictable && !entry.is_preloaded)) {
            [None, Some(new)] => {
                space.policy.insert(Item { id: id.0, key: key_hash::of_block(new.block), bytes: new.size.bytes });
            }
            [Some(old), Some(new)] if old.size != new.size => space.policy.resize(id.0, new.size.bytes),
            [Some(_), None] => space.policy.remove(id.0),
            _ => {}
        }
    }

    /// Computes all sums and orders anew, and compares.
    #[cfg(test)]
    pub(super) fn validate(&self) {
        let mut totals = vec![Totals::default(); self.spaces.len()];
        for (id, entry) in &self.by_id {
            totals[space_of(entry.location)].count(entry, 1);
            assert!(self.by_block.contains(&(entry.block, *id)));
            assert_eq!(self.pinned.contains(&(entry.has_unstored_bytes, entry.used_at, *id)), is_movable_pin(entry));
            if entry.stored_on().is_some() {
                assert_eq!(self.stored(entry.block).map(|(first, _)| first), Some(*id), "one file for each block");
            }
        }
        assert!(self.spaces.iter().map(|space| &space.totals).eq(&totals));
        assert_eq!(self.by_block.len(), self.by_id.len());
        assert!(self.pinned.iter().all(|(.., id)| self.by_id.contains_key(id)));
        assert!(self.pinned_versions.values().all(|key| self.of_file(*key).next().is_some()));
        self.rules.validate(&self.by_id);
    }
}

pub(super) fn set_member<T: Ord>(set: &mut BTreeSet<T>, value: T, is_member: bool) {
    if is_member {
        set.insert(value);
    } else {
        set.remove(&value);
    }
}
