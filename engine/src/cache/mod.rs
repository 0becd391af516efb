//! Every decision about what a worker caches, in one state machine: events in, commands out, and no clock, randomness
//! or I/O.
//!
//! ```text
//!  shards:  Reserve, Inserted, Read, Removed ... -->|       |--> Grant, Evict, Spill ...     :shards
//!  devices: Restored, Stored, DeviceFailed ...   -->| Cache |--> Store, Record, Delete       :devices
//!  agent:   Rules, Erased, Listed, Tick          -->|       |
//! ```
//!
//! There is one cache for all shards, because memory, devices and quotas belong to the worker: a share for each of 31
//! shards may be smaller than a block. Warm reads do not involve it; shards report them in batches.
//!
//! | file | decides |
//! |---|---|
//! | `memory` | who gets pages, when blocks are evicted, who is refused |
//! | `writers` | which unfinished block may grow |
//! | `scratch` | the room for the files of scratch directories |
//! | `spill` | which unfinished block moves to disk |
//! | [`policy`] | which block is the next victim |
//! | `extras` | how much room the copies of other workers' blocks may take |
//! | `idle` | which blocks a speculative load may displace |
//! | `preload` | how long the blocks of `citius load` are no victims |
//! | `tiers` | where a victim goes |
//! | `write_behind` | when a block that stays in memory is copied to a device |
//! | `other_keys` | under which key a device has a renamed file |
//! | `heat` | when a block on a device moves up |
//! | `rules` | which pins and quotas cover a block |
//! | `pins` | how much memory pins may take, and which blocks no name leads to |
//! | `erasure` | which blocks must leave the devices, because their files are deleted or replaced |
//! | `file_maps` | how much memory open and mapped files may take |
//! | `pin_schedule` | when the pinned files are listed, and loaded again |
//! | `prediction` | nothing: simulates other sizes of the cache |
//! | `entries` | nothing: the table of copies, and its sums |
//!
//! Invariants, which `simulation` checks against a model of the shards and devices:
//! - The granted pages never exceed the memory.
//! - Blocks that are dirty or in use are not evicted, and pinned ones do not leave the cache within the limit of pins.
//! - Every request is answered once. Writers whose blocks fit and drain all finish, however many there are.
//! - At rest, devices are within their capacity and directories within their quotas, as far as pins allow.

mod entries;
mod erasure;
mod event;
mod extras;
mod file_maps;
mod heat;
mod idle;
mod memory;
mod other_keys;
mod pin_schedule;
mod pins;
pub mod policy;
mod prediction;
mod preload;
mod rules;
mod scratch;
#[cfg(test)]
mod simulation;
mod spill;
#[cfg(test)]
mod tests;
mod tiers;
mod write_behind;
mod writers;

pub(crate) use event::{
    Arrival, Command, EntryId, Event, FilePath, Key, Purpose, Refusal, Retention, Size, Ticket, WriterId,
};
pub use event::{ListedFile, PinListing, PinState};
pub(crate) use heat::{DeviceRead, Heat};
pub use pin_schedule::{PinRound, PinSchedule};
pub(crate) use prediction::{Access, AccessKind, Predictor, Reads, Sampler};
pub(crate) use scratch::ScratchRoom;

use citius_wire::{BlockId, FileKey, MountId, RuleUsage};
use entries::{Entries, Entry, FirstVictim, Location, State};
use erasure::Since;
use memory::Budget;
use other_keys::OtherKeys;
use policy::{Eviction, TierChoice};
use preload::Preloaded;
use spill::Spills;
use std::sync::Arc;
use tiers::Tiers;
use writers::Writers;

/// The memory and the devices of a cache.
#[derive(Clone, Debug)]
pub(crate) struct CacheConfig {
    pub(crate) memory_bytes: u64,
    /// Blocks that may have a memfd of their own.
    pub(crate) memfds_max: u64,
    pub(crate) eviction: Eviction,
    /// Sorted by tier.
    pub(crate) devices: Vec<DeviceLimits>,
    /// The names of the tiers below memory.
    pub(crate) tier_names: Vec<String>,
    pub(crate) tier_choice: &'static dyn TierChoice,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct DeviceLimits {
    /// 0 for the first tier below memory.
    pub(crate) tier: usize,
    pub(crate) capacity_bytes: u64,
    pub(crate) eviction: Eviction,
}

/// The state machine.
pub(crate) struct Cache {
    entries: Entries,
    budget: Budget,
    writers: Writers,
    spills: Spills,
    tiers: Tiers,
    preloaded: Preloaded,
    other_keys: OtherKeys,
    is_stopping: bool,
    now_ms: u64,
    /// Number of events so far, which orders the uses of blocks.
    events: u64,
    commands: Vec<Command>,
}

/// Questions.
impl Cache {
    /// The file of a block on a device.
    pub(crate) fn stored(&self, block: BlockId) -> Option<EntryId> {
        self.entries.stored(block).map(|(id, _)| id)
    }

    /// The blocks of a file that are on devices.
    pub(crate) fn stored_blocks(&self, file: FileKey) -> impl Iterator<Item = (BlockId, EntryId)> {
        self.entries.of_file(file).filter(|(_, entry)| entry.stored_on().is_some()).map(|(id, entry)| (entry.block, id))
    }

    pub(crate) fn is_pinned(&self, file: FileKey) -> bool {
        self.entries.of_file(file).any(|(_, entry)| entry.is_pinned)
    }

    /// The current versions in a mount whose first block is here with at least this many bytes, and no extra copy.
    pub(crate) fn first_blocks(&self, mount: MountId, bytes_min: u64) -> Vec<(FileKey, FilePath)> {
        let copies = self.entries.large_first_blocks(mount, bytes_min);
        let current = copies.filter(|entry| self.entries.version_at(&entry.file) == Some(entry.block.file));
        let mut files: Vec<_> = current.map(|entry| (entry.block.file, entry.file.clone())).collect();
        // A block can be both in memory and on a device.
        files.sort_unstable();
        files.dedup();
        files
    }

    /// The bytes and the number of the files on a device.
    pub(crate) fn device_usage(&self, device: usize) -> (u64, u64) {
        let totals = self.entries.device(device);
        (totals.all(), totals.files)
    }

    pub(crate) fn rule_usage(&self) -> Vec<RuleUsage> {
        self.entries.rules().usage()
    }
}

impl Cache {
    pub(crate) fn new(config: &CacheConfig) -> Self {
        let devices = config.devices.iter().map(|device| (device.eviction, device.capacity_bytes));
        Self {
            entries: Entries::new([(config.eviction, config.memory_bytes)].into_iter().chain(devices)),
            budget: Budget::new(config.memory_bytes, config.memfds_max),
            writers: Writers::default(),
            spills: Spills::default(),
            tiers: Tiers::new(config),
            preloaded: Preloaded::new(),
            other_keys: OtherKeys::new(),
            is_stopping: false,
            now_ms: 0,
            events: 0,
            commands: Vec::new(),
        }
    }

    /// Handles events that happened together, and returns the commands to carry out, in order.
    pub(crate) fn handle(&mut self, events: impl IntoIterator<Item = Event>) -> Vec<Command> {
        for event in events {
            self.events += 1;
            self.apply(event);
        }
        self.relabel();
        self.decide();
        std::mem::take(&mut self.commands)
    }

    /// Takes decisions until none is left.
    fn decide(&mut self) {
        loop {
            self.enforce_quotas();
            self.grant();
            self.demote_scratch();
            self.make_room();
            if self.start_moves() || self.limit_pins() {
                continue;
            }
            self.spill_for_queued();
            if let Some(ticket) = self.impossible_request() {
                self.refuse(ticket);
            } else if let Some(ticket) = self.request_to_spill() {
                self.spill_instead(ticket);
            } else if let Some(ticket) = self.hopeless_write() {
                self.refuse(ticket);
            } else {
                return;
            }
        }
    }

    fn apply(&mut self, event: Event) {
        match event {
            Event::Reserve { ticket, bytes, purpose } => self.reserve(ticket, bytes, purpose),
            Event::Cancel(ticket) => self.withdraw(ticket),
            Event::WriteEnded(writer) => self.writers.end(writer).into_iter().for_each(|ticket| self.refuse(ticket)),
            Event::NotSpilled { writer, has_failed } => self.cancel_spill(writer, has_failed),
            Event::Freed { bytes } => self.budget.release(bytes),
            Event::Buffered { bytes } => self.budget.buffered_bytes += bytes,
            Event::Unbuffered { bytes } => self.budget.buffered_bytes -= bytes,
            Event::Spare { shard, bytes } => self.budget.add_spare(shard, bytes),
            Event::Trimmed { shard } => self.budget.end_trim(shard),
            Event::Inserted { id, shard, block, file, size, arrival, at_ms } => {
                let entry = self.new_entry(block, file, Location::Memory { shard }, size);
                let entry = self.follow_rename(Entry { since: Since::Cached(at_ms), ..entry });
                let entry = match arrival {
                    Arrival::Fetched(key) => Entry { key, is_held: true, has_unstored_bytes: false, ..entry },
                    Arrival::Written(key, retention) => Entry { key, retention, ..entry },
                };
                self.entries.insert(id, Entry { can_demote: entry.key != Key::Temporary, ..entry });
            }
            Event::Resized(id, size) => self.entries.update(id, |entry| entry.size = size),
            Event::Filled(id) => {
                self.note_filled(id);
                self.entries.confirm_version(id);
            }
            Event::Loaded(id, file) => self.finish_load(id, &file),
            Event::Read(id) => {
                self.touch(id);
                self.note_read(id);
            }
            Event::Held(id, true) => self.entries.update(id, |entry| entry.is_held = true),
            Event::Held(id, false) => {
                self.entries.update(id, |entry| entry.is_held = false);
                self.unpin_if_load_failed(id);
            }
            Event::Retained(id, retention) => self.entries.update(id, |entry| entry.retention = retention),
            Event::Extra(id, is_extra) => self.set_extra(id, is_extra),
            Event::Spared(id) => self.entries.update(id, |entry| entry.state = State::Resident),
            Event::InFileMap(id, is_in_map) => self.entries.update(id, |entry| entry.is_in_file_map = is_in_map),
            Event::Mapped(id) => self.entries.update(id, |entry| entry.state = State::Mapped),
            Event::Unmapped(id) => {
                self.entries.update(id, |entry| entry.state = State::Resident);
                self.entries.evict_first(id, FirstVictim { unless_used_after: self.events, is_obsolete: false });
            }
            Event::Removed(id) => self.remove(id),
            Event::JoinedFileLeaving(file) => self.demote_file(file),
            Event::Superseded(block) => self.supersede(block),
            Event::Rekeyed { from, to } => self.rekey(from, to, |entry| entry.key == Key::Provisional),
            Event::OtherKey(one, other) => self.pair_keys(one, other),
            Event::Asked(key) => self.take_key(key),
            Event::Restored { id, device, block, file, bytes } => self.restore(id, device, block, file, bytes),
            Event::Stored { target, bytes } => {
                self.finish_move(target, bytes);
                self.write_behind();
            }
            Event::DeviceFull(device) => self.limit_device(device),
            Event::DeviceFailed(device) => self.fail_device(device),
            Event::Rules(rules) => self.entries.set_rules(rules),
            Event::Erased { erasure, number, until_ms } => self.erase(&erasure, (number, until_ms)),
            Event::Copied(block, erased_until) => self.note_copied(block, erased_until),
            Event::Renamed(key, path, at_ms) => self.rename(key, &path, at_ms),
            Event::Listed(listing) => self.apply_listing(&listing),
            Event::Tick { now_ms } => {
                self.now_ms = now_ms;
                self.tick_budget();
                self.tick_spills();
                self.tick_preloaded();
                self.tick_tiers();
                self.write_behind();
            }
            Event::Stopping => {
                self.is_stopping = true;
                self.write_behind();
            }
        }
    }

    fn restore(&mut self, id: EntryId, device: usize, block: BlockId, file: FilePath, bytes: u64) {
        let size = Size { bytes, has_file: true, is_joined: false };
        self.entries.insert(id, self.new_entry(block, file, Location::Device(device), size));
        self.remove_other_files(id);
        self.entries.confirm_version(id);
        if self.is_overfull(device) {
            self.remove(id);
        }
    }

    fn finish_load(&mut self, id: EntryId, file: &FilePath) {
        self.entries.confirm_at(id, file);
        self.entries.set_pinned(id, true);
        self.protect(id);
    }

    fn new_entry(&self, block: BlockId, file: FilePath, location: Location, size: Size) -> Entry {
        Entry {
            block,
            file,
            location,
            size,
            state: State::Resident,
            retention: Retention::Clean,
            rules: Arc::default(),
            used_at: self.events,
            idle_from_ms: self.now_ms + idle::IDLE_TIMEOUT_MS,
            is_taken_for_idle: false,
            requests: 0,
            is_held: false,
            is_in_file_map: false,
            is_extra: false,
            is_pinned: false,
            pinned_at: 0,
            is_over_pin_limit: false,
            is_preloaded: false,
            key: Key::Final,
            has_unstored_bytes: true,
            is_also_on_device: false,
            is_early: false,
            copy_at_ms: self.copy_time_ms(0),
            copy_attempts: 0,
            can_demote: true,
            first_key: block.file,
            since: Since::Cached(0),
            is_erased: false,
        }
    }

    /// Forgets a copy, and has its file deleted.
    fn remove(&mut self, id: EntryId) {
        let Some(entry) = self.entries.remove(id) else { return };
        if let Location::Memory { shard } = entry.location {
            return self.budget.add_spare(shard, entry.size.bytes);
        }
        self.commands.push(Command::Delete(id));
        if self.entries.stored(entry.block).is_none() {
            for id in self.entries.of_block(entry.block).map(|(id, _)| id).collect::<Vec<_>>() {
                self.entries.update(id, |entry| entry.has_unstored_bytes = true);
            }
        }
    }

    fn rekey(&mut self, from: FileKey, to: FileKey, is_meant: fn(&Entry) -> bool) {
        let copies = self.entries.of_file(from).filter(|(_, entry)| is_meant(entry));
        for (id, is_stored) in copies.map(|(id, entry)| (id, entry.stored_on().is_some())).collect::<Vec<_>>() {
            self.entries.update(id, |entry| (entry.block.file, entry.key) = (to, Key::Final));
            self.entries.confirm_version(id);
            if is_stored {
                self.remove_other_files(id);
                self.record(id);
            }
        }
    }

    fn enforce_quotas(&mut self) {
        loop {
            let is_idle = |id: &EntryId| self.entries.get(*id).is_some_and(|entry| !entry.is_held);
            let Some(id) = self.entries.rules().excess().find(is_idle) else { return };
            self.discard(id);
        }
    }

    /// Checks the invariants that can be seen from inside.
    #[cfg(test)]
    fn validate(&self) {
        self.entries.validate();
        self.writers.validate();
        self.validate_budget();
        self.validate_tiers();
    }
}
