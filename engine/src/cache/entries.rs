//! The table of all copies of blocks, with the sums and orders that follow from it.
//!
//! Every change goes through [`Entries::update`], which keeps the sums, the policies and the quotas in step.

use super::erasure::Since;
use super::event::{EntryId, FilePath, Key, PinState, Retention, Size};
use super::policy::{Eviction, Item, Policy};
use super::rules::Rules;
use crate::index::key_hash;
use citius_wire::{BlockId, CacheRule, FileKey, MountId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// First blocks of at least this size are indexed in [`Entries::first_blocks`].
const FIRST_BLOCK_BYTES_MIN: u64 = 1 << 20;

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
    /// See `idle`.
    pub(super) idle_from_ms: u64,
    pub(super) is_taken_for_idle: bool,
    /// Its requests for memory that are waiting.
    pub(super) requests: u32,
    pub(super) is_held: bool,
    /// See `file_maps`.
    pub(super) is_in_file_map: bool,
    /// See `extras`.
    pub(super) is_extra: bool,
    pub(super) is_pinned: bool,
    /// [`PinState::serial`] when it last got its pin, or grew with it.
    pub(super) pinned_at: u64,
    /// Whether it has lost its pin only because pins took too much memory.
    pub(super) is_over_pin_limit: bool,
    /// Whether it is kept from the policy: see `preload`.
    pub(super) is_preloaded: bool,
    pub(super) key: Key,
    /// Whether it has bytes that no other copy on a device has. Always true on a device.
    pub(super) has_unstored_bytes: bool,
    /// Whether it is in memory, and its block has a file on a device, or is getting one. [`Entries`] sets this.
    pub(super) is_also_on_device: bool,
    /// Whether it is an *early copy*: a file whose block has never left memory, and that counts towards no quota.
    /// [`Entries`] clears this.
    pub(super) is_early: bool,
    /// When it is copied from memory to a device if it has unstored bytes, and how often that time has come.
    pub(super) copy_at_ms: u64,
    pub(super) copy_attempts: u8,
    pub(super) can_demote: bool,
    /// The key with which it has entered the cache. An erasure may know a file by that, although it is persisted since.
    pub(super) first_key: FileKey,
    /// See `erasure`, for both.
    pub(super) since: Since,
    pub(super) is_erased: bool,
}

impl Entry {
    /// Whether its bytes may be written to a device.
    pub(super) fn can_be_stored(&self) -> bool {
        self.can_demote && !self.is_erased
    }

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

    /// The rules whose use it counts for.
    pub(super) fn counted_rules(&self) -> &[usize] {
        let is_duplicate = self.is_early && !self.is_pinned || self.is_duplicate_pin();
        if self.is_extra || is_duplicate { &[] } else { &self.rules }
    }

    /// A pinned block is meant to be in memory and on a device. Only its file counts then.
    fn is_duplicate_pin(&self) -> bool {
        self.is_pinned && self.is_also_on_device && self.key != Key::Scratch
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
    /// The part of these bytes that is in file maps.
    file_map_bytes: [u64; CLASSES],
    /// Copies with a file of their own that are not leaving.
    pub(super) files: u64,
    /// Copies that are leaving.
    pub(super) leaving: u64,
    /// Bytes of held blocks that do not wait for memory, and will therefore be released.
    pub(super) busy_bytes: u64,
    /// The part of them in extra copies.
    pub(super) busy_extra_bytes: u64,
    /// Bytes of the extra copies that are victims once they are not held.
    pub(super) extra_bytes: u64,
    /// The part of the pinned bytes that belongs to scratch files.
    pub(super) scratch_bytes: u64,
    /// The part of the pinned bytes that a device counts too.
    pub(super) duplicate_bytes: u64,
}

impl Totals {
    pub(super) fn of(&self, class: Class) -> u64 {
        self.bytes[class as usize]
    }

    pub(super) fn in_file_maps(&self, class: Class) -> u64 {
        self.file_map_bytes[class as usize]
    }

    /// The bytes that rules have pinned.
    pub(super) fn pinned_by_rules(&self) -> u64 {
        self.of(Class::Pinned) - self.scratch_bytes
    }

    pub(super) fn all(&self) -> u64 {
        self.bytes.iter().sum()
    }

    pub(super) fn staying(&self) -> u64 {
        self.all() - self.of(Class::Leaving)
    }

    /// The busy bytes that a load may wait for. An extra copy may itself be waiting for a load of its owner.
    pub(super) fn own_busy_bytes(&self) -> u64 {
        self.busy_bytes - self.busy_extra_bytes
    }

    /// Adds a copy (`sign` 1) or subtracts it (-1).
    pub(super) fn count(&mut self, entry: &Entry, sign: i64) {
        let add = |sum: &mut u64, value: u64| {
            *sum = sum.checked_add_signed(sign * value as i64).expect("only counted copies are subtracted");
        };
        let class = entry.class();
        add(&mut self.bytes[class as usize], entry.size.bytes);
        add(&mut self.file_map_bytes[class as usize], if entry.is_in_file_map { entry.size.bytes } else { 0 });
        add(&mut self.files, u64::from(entry.size.has_file && class != Class::Leaving));
        add(&mut self.leaving, u64::from(class == Class::Leaving));
        let busy_bytes = if entry.is_held && entry.requests == 0 { entry.size.bytes } else { 0 };
        add(&mut self.busy_bytes, busy_bytes);
        if entry.key == Key::Scratch && class == Class::Pinned {
            add(&mut self.scratch_bytes, entry.size.bytes);
        }
        if entry.is_duplicate_pin() && class == Class::Pinned {
            add(&mut self.duplicate_bytes, entry.size.bytes);
        }
        if entry.is_extra {
            add(&mut self.busy_extra_bytes, busy_bytes);
            add(&mut self.extra_bytes, if can_be_victim(entry) { entry.size.bytes } else { 0 });
        }
    }
}

/// The copies in memory, or on one device.
struct Space {
    totals: Totals,
    policy: Box<dyn Policy>,
    first_victims: BTreeMap<EntryId, FirstVictim>,
    /// The extra copies that are possible victims, by [`Entry::used_at`]. The policy knows no extra copies.
    extras: BTreeSet<(u64, EntryId)>,
}

/// A copy that goes before the victims of the policy.
#[derive(Clone, Copy)]
pub(super) struct FirstVictim {
    /// The number of an event.
    pub(super) unless_used_after: u64,
    /// Whether no name leads to it, so that it is not worth moving to a lower tier.
    pub(super) is_obsolete: bool,
}

#[derive(Default)]
pub(super) struct Entries {
    by_id: BTreeMap<EntryId, Entry>,
    by_block: BTreeSet<(BlockId, EntryId)>,
    by_path: BTreeSet<(FilePath, EntryId)>,
    /// The copies that were renamed or erased since the last call of [`Entries::take_relabelled`].
    relabelled: BTreeSet<EntryId>,
    /// Memory, and then each device.
    spaces: Vec<Space>,
    /// Pinned blocks in memory that could leave it: first those that a device has already, and the least recently used
    /// first.
    pinned: BTreeSet<(bool, u64, EntryId)>,
    /// The blocks in memory that are ready to be copied to a device, by [`Entry::copy_at_ms`]. Empty without devices.
    unstored: BTreeSet<(u64, EntryId)>,
    /// The blocks in memory that a rule has pinned, by [`Entry::pinned_at`].
    pins_by_age: BTreeSet<(u64, EntryId)>,
    /// The large first blocks of files, by mount and size, so that they are found without a visit to each small file.
    first_blocks: BTreeSet<(MountId, u64, EntryId)>,
    pin_state: PinState,
    /// The possible victims in memory, by [`Entry::idle_from_ms`].
    by_idle_time: BTreeSet<(u64, EntryId)>,
    /// The current version at each path that has copies. Only it is pinned.
    versions: BTreeMap<FilePath, FileKey>,
    rules: Rules,
}

fn space_of(location: Location) -> usize {
    match location {
        Location::Memory { .. } => 0,
        Location::Device(device) => device + 1,
    }
}

fn is_pin_in_memory(entry: &Entry) -> bool {
    entry.class() == Class::Pinned && matches!(entry.location, Location::Memory { .. })
}

fn can_lose_pin(entry: &Entry) -> bool {
    is_pin_in_memory(entry) && entry.key != Key::Scratch
}

fn is_movable_pin(entry: &Entry) -> bool {
    is_pin_in_memory(entry) && (entry.can_be_stored() || !entry.has_unstored_bytes)
}

fn is_ready_to_copy(entry: &Entry) -> bool {
    let is_at_rest = matches!(entry.class(), Class::Evictable | Class::Pinned) && !entry.is_held;
    let is_own = space_of(entry.location) == 0 && entry.key == Key::Final && !entry.is_extra;
    is_at_rest && is_own && entry.has_unstored_bytes && entry.can_be_stored()
}

fn is_extra_victim(entry: &Entry) -> bool {
    can_be_victim(entry) && !entry.is_held && entry.is_extra
}

fn can_be_victim(entry: &Entry) -> bool {
    entry.class() == Class::Evictable && !entry.is_preloaded
}

fn can_become_idle(entry: &Entry) -> bool {
    can_be_victim(entry) && !entry.is_held && space_of(entry.location) == 0
}

/// The key of a copy in [`Entries::first_blocks`], if it belongs there.
fn first_block_key(id: EntryId, entry: &Entry) -> Option<(MountId, u64, EntryId)> {
    let belongs = entry.block.index == 0 && !entry.is_extra && entry.size.bytes >= FIRST_BLOCK_BYTES_MIN;
    belongs.then_some((entry.file.mount, entry.size.bytes, id))
}

fn number_pin(entry: &mut Entry, state: &mut PinState) {
    state.serial += 1;
    (entry.pinned_at, entry.is_over_pin_limit, entry.copy_at_ms) = (state.serial, false, 0);
}

/// Lookups.
impl Entries {
    /// An empty table. `spaces` has the policy and the capacity in bytes of the memory, and then of each device.
    pub(super) fn new(spaces: impl Iterator<Item = (Eviction, u64)>) -> Self {
        let space = |(eviction, bytes): (Eviction, u64)| Space {
            totals: Totals::default(),
            policy: eviction.build(bytes),
            first_victims: BTreeMap::new(),
            extras: BTreeSet::new(),
        };
        Self { spaces: spaces.map(space).collect(), ..Self::default() }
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

    pub(super) fn ids_of(&self, file: FileKey) -> Vec<EntryId> {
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

    pub(super) fn pin_state(&self) -> PinState {
        self.pin_state
    }

    pub(super) fn first_idle(&self, now_ms: u64) -> Option<EntryId> {
        self.by_idle_time.first().filter(|(from_ms, _)| *from_ms <= now_ms).map(|(_, id)| *id)
    }

    /// The block in memory that got its pin last.
    pub(super) fn newest_pin(&self) -> Option<EntryId> {
        self.pins_by_age.last().map(|(_, id)| *id)
    }

    pub(super) fn version_at(&self, file: &FilePath) -> Option<FileKey> {
        self.versions.get(file).copied()
    }

    /// The copies at or below a path.
    pub(super) fn within(&self, top: &FilePath) -> impl Iterator<Item = &Entry> {
        let from = |first: FilePath| self.by_path.range((first, EntryId(0))..);
        let own = from(top.clone()).take_while(move |(file, _)| file == top);
        let prefix = if top.path.is_empty() { String::new() } else { format!("{}/", top.path) };
        let below =
            from(FilePath { mount: top.mount, path: prefix.into() }).take_while(|(file, _)| file.is_within(top));
        own.chain(below).map(|(_, id)| &self.by_id[id])
    }

    /// The current versions at or below a path.
    pub(super) fn versions_within(&self, top: &FilePath) -> BTreeSet<FileKey> {
        self.within(top).filter_map(|entry| self.version_at(&entry.file)).collect()
    }

    /// The next mount that has copies, or the first.
    pub(super) fn mount_after(&self, mount: Option<MountId>) -> Option<MountId> {
        let next = MountId(mount.map_or(Some(0), |mount| mount.0.checked_add(1))?);
        self.by_path.range((FilePath::new(next, ""), EntryId(0))..).next().map(|(file, _)| file.mount)
    }

    /// See [`Entries::pinned`].
    pub(super) fn movable_pins(&self) -> impl Iterator<Item = (EntryId, &Entry)> {
        self.pinned.iter().map(|(.., id)| (*id, &self.by_id[id]))
    }

    /// See [`Entries::unstored`].
    pub(super) fn unstored(&self) -> impl Iterator<Item = (EntryId, &Entry)> {
        self.unstored.iter().map(|(_, id)| (*id, &self.by_id[id]))
    }

    /// The first blocks of a mount's files that have at least `bytes_min` bytes and are not extra copies.
    pub(super) fn large_first_blocks(&self, mount: MountId, bytes_min: u64) -> impl Iterator<Item = &Entry> {
        assert!(bytes_min >= FIRST_BLOCK_BYTES_MIN, "smaller blocks are not indexed");
        let keys = (mount, bytes_min, EntryId(0))..=(mount, u64::MAX, EntryId(u64::MAX));
        self.first_blocks.range(keys).map(|(.., id)| &self.by_id[id])
    }
}

/// Changes.
impl Entries {
    /// Adds a copy, and determines its rules and whether it is pinned.
    pub(super) fn insert(&mut self, id: EntryId, mut entry: Entry) {
        entry.rules = self.rules.covering(&entry.file);
        let is_current = self.versions.get(&entry.file).is_none_or(|current| *current == entry.block.file);
        entry.is_pinned = self.rules.is_pinned(&entry.rules) && (is_current || entry.key != Key::Final);
        entry.is_pinned |= entry.key == Key::Scratch;
        if entry.is_pinned {
            number_pin(&mut entry, &mut self.pin_state);
        }
        self.replace(id, None, Some(&entry));
        let block = entry.block;
        assert!(self.by_id.insert(id, entry).is_none(), "{id:?} is used twice");
        self.compare_copies(block);
    }

    pub(super) fn update(&mut self, id: EntryId, change: impl FnOnce(&mut Entry)) {
        let Some(entry) = self.by_id.get_mut(&id) else { return };
        let old = entry.clone();
        change(entry);
        entry.is_pinned |= entry.key == Key::Scratch;
        if entry.is_pinned && (!old.is_pinned || entry.size.bytes > old.size.bytes) {
            number_pin(entry, &mut self.pin_state);
        }
        let new = entry.clone();
        self.replace(id, Some(&old), Some(&new));
        if old.file != new.file || old.is_erased != new.is_erased {
            self.relabelled.insert(id);
        }
        if old.block != new.block {
            self.compare_copies(old.block);
        }
        if old.block != new.block || old.state != new.state {
            self.compare_copies(new.block);
        }
    }

    pub(super) fn take_relabelled(&mut self) -> BTreeSet<EntryId> {
        std::mem::take(&mut self.relabelled)
    }

    fn is_also_on_device(&self, entry: &Entry) -> bool {
        space_of(entry.location) == 0 && self.of_block(entry.block).any(|(_, other)| space_of(other.location) > 0)
    }

    fn is_early(&self, entry: &Entry) -> bool {
        let stays_in_memory = |other: &Entry| space_of(other.location) == 0 && other.state == State::Resident;
        entry.is_early && self.of_block(entry.block).any(|(_, other)| stays_in_memory(other))
    }

    /// Brings [`Entry::is_also_on_device`] and [`Entry::is_early`] up to date, after the copies of a block have changed.
    fn compare_copies(&mut self, block: BlockId) {
        if self.spaces.len() == 1 {
            return;
        }
        let outdated = self.of_block(block).filter_map(|(id, entry)| {
            let now = (self.is_also_on_device(entry), self.is_early(entry));
            (now != (entry.is_also_on_device, entry.is_early)).then_some((id, now))
        });
        for (id, now) in Vec::from_iter(outdated) {
            self.update(id, |entry| (entry.is_also_on_device, entry.is_early) = now);
        }
    }

    pub(super) fn remove(&mut self, id: EntryId) -> Option<Entry> {
        let entry = self.by_id.remove(&id)?;
        self.replace(id, Some(&entry), None);
        self.compare_copies(entry.block);
        self.spaces[space_of(entry.location)].first_victims.remove(&id);
        let is_wanted = (entry.is_pinned || entry.is_over_pin_limit) && entry.key != Key::Scratch;
        self.pin_state.losses += u64::from(is_wanted && entry.has_unstored_bytes && self.stored(entry.block).is_none());
        if self.of_file(entry.block.file).next().is_none() {
            self.forget_version(&entry.file, entry.block.file);
        }
        Some(entry)
    }

    fn forget_version(&mut self, file: &FilePath, key: FileKey) {
        if self.versions.get(file) == Some(&key) {
            self.versions.remove(file);
        }
    }

    /// Records a use.
    pub(super) fn touch(&mut self, id: EntryId, now: u64, idle_from_ms: u64) {
        self.update(id, |entry| {
            (entry.used_at, entry.idle_from_ms, entry.is_taken_for_idle) = (now, idle_from_ms, false)
        });
        if let Some(entry) = self.by_id.get(&id) {
            self.spaces[space_of(entry.location)].policy.touch(id.0);
        }
    }

    /// Makes a copy the next victim, because it was one before or its version is obsolete.
    pub(super) fn evict_first(&mut self, id: EntryId, victim: FirstVictim) {
        if let Some(entry) = self.by_id.get(&id) {
            self.spaces[space_of(entry.location)].first_victims.insert(id, victim);
        }
    }

    /// The next victim of a device, or of the memory. The caller must make it leave.
    pub(super) fn victim(&mut self, device: Option<usize>) -> Option<EntryId> {
        let space = device.map_or(0, |device| device + 1);
        while let Some((id, victim)) = self.spaces[space].first_victims.pop_first() {
            let entry = &self.by_id[&id];
            if entry.class() == Class::Evictable && !entry.is_held && entry.used_at <= victim.unless_used_after {
                self.update(id, |entry| entry.can_demote &= !victim.is_obsolete);
                return Some(id);
            }
        }
        if let Some((_, id)) = self.spaces[space].extras.first() {
            return Some(*id);
        }
        self.spaces[space].policy.evict(&|id| !self.by_id[&EntryId(id)].is_held).map(EntryId)
    }

    /// Gives a file another path, and the rules of that path.
    fn rename(&mut self, key: FileKey, file: &FilePath) {
        let rules = self.rules.covering(file);
        for id in self.ids_of(key) {
            self.forget_version(&self.by_id[&id].file.clone(), key);
            self.update(id, |entry| {
                (entry.file, entry.rules, entry.is_pinned) = (file.clone(), Arc::clone(&rules), false);
                // It was erased under a name that it had only before it was persisted.
                entry.is_erased = false;
            });
        }
    }

    /// Pins a copy if a rule says so and `is_wanted`; otherwise it is an ordinary one.
    pub(super) fn set_pinned(&mut self, id: EntryId, is_wanted: bool) {
        let Some(entry) = self.get(id) else { return };
        let is_pinned = is_wanted && !entry.is_extra && self.rules.is_pinned(&entry.rules);
        if entry.is_pinned != is_pinned || entry.is_over_pin_limit {
            self.update(id, |entry| (entry.is_pinned, entry.is_over_pin_limit) = (is_pinned, false));
        }
    }

    /// Makes the copies of a version that is no longer at its path the next victims. A copy that had no pin is spared if
    /// it is read again: the cache may know its file by the name that it had before it was persisted.
    pub(super) fn retire(&mut self, key: FileKey) {
        for id in self.ids_of(key) {
            let Entry { file, is_pinned, used_at, .. } = self.by_id[&id].clone();
            self.forget_version(&file, key);
            self.pin_state.losses += u64::from(is_pinned);
            self.set_pinned(id, false);
            let unless_used_after = if is_pinned { u64::MAX } else { used_at };
            self.evict_first(id, FirstVictim { unless_used_after, is_obsolete: true });
        }
    }

    /// Records that this copy belongs to the current version of its file. A pin passes to it from the version before.
    pub(super) fn confirm_version(&mut self, id: EntryId) {
        let Some(entry) = self.get(id).filter(|entry| entry.key == Key::Final) else { return };
        let key = entry.block.file;
        let file = entry.file.clone();
        let is_pinned = self.rules.is_pinned(&entry.rules);
        match self.versions.insert(file, key) {
            Some(before) if before == key => return,
            Some(before) => self.retire(before),
            None => {}
        }
        self.pin_state.arrivals += u64::from(is_pinned);
        for id in self.ids_of(key) {
            self.spaces[space_of(self.by_id[&id].location)].first_victims.remove(&id);
            self.set_pinned(id, true);
        }
    }

    /// As [`Entries::confirm_version`], for a file that may have been renamed before it was persisted.
    pub(super) fn confirm_at(&mut self, id: EntryId, file: &FilePath) {
        if let Some(entry) = self.get(id).filter(|entry| entry.file != *file) {
            self.rename(entry.block.file, file);
        }
        self.confirm_version(id);
    }

    /// Replaces the rules. Visits all copies.
    pub(super) fn set_rules(&mut self, rules: Vec<CacheRule>) {
        if self.rules.are(&rules) {
            return;
        }
        self.rules = Rules::new(rules);
        self.by_id.values_mut().for_each(|entry| entry.rules = Arc::default());
        for id in self.select(|_| true) {
            let entry = &self.by_id[&id];
            let rules = self.rules.covering(&entry.file);
            let is_current = entry.key != Key::Final || self.versions.get(&entry.file) == Some(&entry.block.file);
            self.update(id, |entry| entry.rules = rules);
            self.set_pinned(id, is_current);
        }
    }

    /// Brings everything but `by_id` up to date.
    fn replace(&mut self, id: EntryId, old: Option<&Entry>, new: Option<&Entry>) {
        let is_same_block = old.map(|entry| entry.block) == new.map(|entry| entry.block);
        let is_same_path = old.map(|entry| &entry.file) == new.map(|entry| &entry.file);
        let [old_key, new_key] = [old, new].map(|entry| first_block_key(id, entry?));
        if old_key != new_key {
            if let Some(key) = old_key {
                self.first_blocks.remove(&key);
            }
            self.first_blocks.extend(new_key);
        }
        let has_devices = self.spaces.len() > 1;
        let space = &mut self.spaces[space_of(old.or(new).expect("a change has a side").location)];
        for (entry, sign) in [(old, -1), (new, 1)] {
            let Some(entry) = entry else { continue };
            space.totals.count(entry, sign);
            self.rules.count(id, entry, sign);
            if !is_same_block {
                set_member(&mut self.by_block, (entry.block, id), sign > 0);
            }
            if !is_same_path {
                set_member(&mut self.by_path, (entry.file.clone(), id), sign > 0);
            }
            if can_become_idle(entry) {
                set_member(&mut self.by_idle_time, (entry.idle_from_ms, id), sign > 0);
            }
            if is_extra_victim(entry) {
                set_member(&mut space.extras, (entry.used_at, id), sign > 0);
            }
            if can_lose_pin(entry) {
                set_member(&mut self.pins_by_age, (entry.pinned_at, id), sign > 0);
            }
            if has_devices && is_ready_to_copy(entry) {
                set_member(&mut self.unstored, (entry.copy_at_ms, id), sign > 0);
            }
            if is_movable_pin(entry) {
                set_member(&mut self.pinned, (entry.has_unstored_bytes, entry.used_at, id), sign > 0);
            }
        }
        match [old, new].map(|entry| entry.filter(|entry| can_be_victim(entry) && !entry.is_extra)) {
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
        let first_blocks = self.by_id.iter().filter_map(|(id, entry)| first_block_key(*id, entry));
        assert_eq!(self.first_blocks, first_blocks.collect::<BTreeSet<_>>());
        let mut totals = vec![Totals::default(); self.spaces.len()];
        for (id, entry) in &self.by_id {
            totals[space_of(entry.location)].count(entry, 1);
            assert!(self.by_block.contains(&(entry.block, *id)) && self.by_path.contains(&(entry.file.clone(), *id)));
            assert!(!entry.is_erased || entry.stored_on().is_none(), "an erased block is on a device");
            assert_eq!(self.pinned.contains(&(entry.has_unstored_bytes, entry.used_at, *id)), is_movable_pin(entry));
            let is_listed = self.spaces.len() > 1 && is_ready_to_copy(entry);
            assert_eq!(self.unstored.contains(&(entry.copy_at_ms, *id)), is_listed);
            assert_eq!(entry.is_early, self.is_early(entry));
            assert_eq!(entry.is_also_on_device, self.is_also_on_device(entry));
            assert_eq!(self.pins_by_age.contains(&(entry.pinned_at, *id)), can_lose_pin(entry));
            assert_eq!(self.by_idle_time.contains(&(entry.idle_from_ms, *id)), can_become_idle(entry));
            let extras = &self.spaces[space_of(entry.location)].extras;
            assert_eq!(extras.contains(&(entry.used_at, *id)), is_extra_victim(entry));
            if entry.stored_on().is_some() {
                assert_eq!(self.stored(entry.block).map(|(first, _)| first), Some(*id), "one file for each block");
            }
        }
        assert!(self.spaces.iter().map(|space| &space.totals).eq(&totals));
        assert_eq!([self.by_block.len(), self.by_path.len()], [self.by_id.len(); 2]);
        assert!(self.pinned.iter().all(|(.., id)| self.by_id.contains_key(id)));
        assert!(self.versions.values().all(|key| self.of_file(*key).next().is_some()));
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
