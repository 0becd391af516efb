//! Moves between tiers: where a victim goes, and what makes room for it there.
//!
//! A block has at most one file. The file stays when the block is read into memory, so that evicting it again costs
//! nothing, unless it has grown or its file is in a lower tier. Then a new file replaces the old one; this is how
//! blocks move up from one disk tier to another.
//!
//! Most blocks have their file before they are victims (`write_behind`). That is a move whose source stays.

use super::entries::{Class, Entry, Location, State};
use super::event::{Command, EntryId, Key, Retention, Size};
use super::policy::{TierChoice, Victim};
use super::{Cache, CacheConfig, DeviceLimits};
use crate::block_format;
use crate::index::key_hash;
use citius_wire::units::SECTOR_BYTES;
use std::collections::{BTreeMap, VecDeque};

/// A tier with another below keeps one part in this many free, so that few arrivals wait for a move.
const HEADROOM_PART: u64 = 16;
/// Files on one device. Each costs about 1 KiB of heap.
const DEVICE_FILES_MAX: u64 = 4 << 20;
/// Files that are being written to one device.
const DEVICE_MOVES_MAX: usize = 64;
/// How long a device stays at its size after its file system was full.
const FULL_INTERVAL_MS: u64 = 60_000;

struct Device {
    tier: usize,
    capacity_bytes: u64,
    /// The capacity now: less while the file system is full, 0 after a failure.
    limit_bytes: u64,
    full_until_ms: u64,
    moves: usize,
}

struct Move {
    source: EntryId,
    device: usize,
}

pub(super) struct Tiers {
    /// Sorted by tier.
    devices: Vec<Device>,
    names: Vec<String>,
    choice: &'static dyn TierChoice,
    /// For each disk tier, the victims of the tier above that wait for room.
    queues: Vec<VecDeque<EntryId>>,
    /// By target.
    moves: BTreeMap<EntryId, Move>,
    target_next: EntryId,
    /// Sources of failed moves, with the time from which they may move again.
    failed: VecDeque<(u64, EntryId)>,
}

impl Tiers {
    /// The capacity of each device, in bytes.
    pub(super) fn capacities(&self) -> impl Iterator<Item = u64> {
        self.devices.iter().map(|device| device.capacity_bytes)
    }

    /// The same, but less for a device whose file system is full.
    pub(super) fn limits(&self) -> impl Iterator<Item = u64> {
        self.devices.iter().map(|device| device.limit_bytes)
    }

    pub(super) fn new(config: &CacheConfig) -> Self {
        let device = |&DeviceLimits { tier, capacity_bytes, .. }| Device {
            tier,
            capacity_bytes,
            limit_bytes: capacity_bytes,
            full_until_ms: 0,
            moves: 0,
        };
        let devices: Vec<_> = config.devices.iter().map(device).collect();
        assert!(devices.is_sorted_by_key(|device| device.tier));
        let queues = vec![VecDeque::new(); devices.last().map_or(0, |device| device.tier + 1)];
        Self {
            devices,
            names: config.tier_names.clone(),
            choice: config.tier_choice,
            queues,
            moves: BTreeMap::new(),
            target_next: EntryId::OWN_MIN,
            failed: VecDeque::new(),
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.moves.is_empty()
    }

    pub(super) fn moves_to(&self, device: usize) -> usize {
        self.devices[device].moves
    }

    pub(super) fn has_waiting_victims(&self) -> bool {
        !self.queues.iter().all(VecDeque::is_empty)
    }

    pub(super) fn is_source(&self, id: EntryId) -> bool {
        self.moves.values().any(|moved| moved.source == id)
    }

    /// The number of the first disk tier below a location.
    fn below(&self, location: Location) -> usize {
        match location {
            Location::Memory { .. } => 0,
            Location::Device(device) => self.devices[device].tier + 1,
        }
    }

    /// The number of the best tier to which a copy may move.
    fn destination(&self, entry: &Entry) -> Option<usize> {
        let first = self.below(entry.location);
        let below = self.names.get(first..).unwrap_or_default();
        if entry.is_pinned || below.is_empty() {
            return Some(first);
        }
        let victim = Victim { mount: entry.file.mount.0.into(), path: &entry.file.path, bytes: entry.size.bytes };
        first.checked_add(self.choice.choose(victim, below)?)
    }
}

/// The space to reserve for the file of a copy. Its real size is known when it is written.
fn file_bytes(entry: &Entry) -> u64 {
    let bytes = entry.size.bytes;
    let sector = SECTOR_BYTES as u64;
    match entry.location {
        Location::Memory { .. } => bytes + (block_format::file_bytes(bytes) - bytes).next_multiple_of(sector),
        Location::Device(_) => bytes,
    }
}

impl Cache {
    /// Bytes to keep free in a space whose victims go to `tier_below`.
    pub(super) fn headroom(&self, capacity_bytes: u64, tier_below: usize) -> u64 {
        let has_below = self.tiers.devices.iter().any(|device| device.tier >= tier_below && device.limit_bytes > 0);
        if has_below { capacity_bytes / HEADROOM_PART } else { 0 }
    }

    /// The devices below a copy that could make room for it, best tier first.
    fn devices_below(&self, entry: &Entry) -> impl Iterator<Item = (usize, &Device)> + Clone {
        let tier = self.tiers.destination(entry).unwrap_or(usize::MAX);
        let bytes = file_bytes(entry);
        self.tiers.devices.iter().enumerate().filter(move |(number, device)| {
            device.tier >= tier && self.entries.device(*number).of(Class::Pinned) + bytes <= device.limit_bytes
        })
    }

    pub(super) fn fits_below(&self, entry: &Entry) -> bool {
        self.devices_below(entry).next().is_some()
    }

    /// Chooses a device in the best tier: by the hash of the block and in proportion to capacity, so that a policy sees
    /// a block return; but a device with free space before one without.
    pub(super) fn choose_device(&self, entry: &Entry) -> Option<usize> {
        let tier = self.devices_below(entry).next()?.1.tier;
        let devices = self.devices_below(entry).take_while(|(_, device)| device.tier == tier);
        let mut point =
            key_hash::of_block(entry.block) % devices.clone().map(|(_, device)| device.limit_bytes).sum::<u64>();
        let hashed = devices
            .clone()
            .find(|(_, device)| point.checked_sub(device.limit_bytes).map(|rest| point = rest).is_none())?;
        let mut order = [hashed].into_iter().chain(devices).map(|(number, _)| number);
        Some(order.find(|number| self.has_space(*number, file_bytes(entry))).unwrap_or(hashed.0))
    }

    fn has_space(&self, device: usize, bytes: u64) -> bool {
        self.entries.device(device).all() + bytes <= self.tiers.devices[device].limit_bytes
    }

    /// Makes a victim leave its tier: downwards if that gains anything, or else out of the cache.
    pub(super) fn demote(&mut self, id: EntryId) {
        if self.tiers.is_source(id) {
            return self.entries.update(id, |entry| entry.state = State::Moving);
        }
        let entry = self.entries.get(id).expect("a victim exists");
        let best_tier = self.devices_below(entry).next().map(|(_, device)| device.tier);
        let stored_on = || self.entries.stored(entry.block).and_then(|(_, file)| file.stored_on());
        let gains =
            |tier| entry.has_unstored_bytes || stored_on().is_some_and(|old| self.tiers.devices[old].tier > tier);
        if !entry.can_be_stored() || entry.is_extra || entry.is_declined() || !best_tier.is_some_and(gains) {
            return self.discard(id);
        }
        let below = self.tiers.below(entry.location);
        self.tiers.queues[below].push_back(id);
        self.entries.update(id, |entry| entry.state = State::Queued);
    }

    /// Drops a copy, unless it has become indispensable since it was chosen.
    pub(super) fn discard(&mut self, id: EntryId) {
        let Some(entry) = self.entries.get(id) else { return };
        match entry.location {
            _ if entry.is_held || entry.must_stay_cached() || entry.retention != Retention::Clean => {
                self.entries.update(id, |entry| entry.state = State::Resident);
            }
            Location::Memory { shard } => {
                self.entries.update(id, |entry| entry.state = State::Evicting);
                self.commands.push(Command::Evict { shard, id });
            }
            Location::Device(_) => {
                let block = entry.block;
                self.remove(id);
                self.decline(block);
            }
        }
    }

    /// Starts the moves for which there is room, and makes room for the next. Returns whether a victim left a queue.
    pub(super) fn start_moves(&mut self) -> bool {
        let mut has_changed = false;
        for number in 0..self.tiers.devices.len() {
            let device = &self.tiers.devices[number];
            self.free_space(number, self.headroom(device.limit_bytes, device.tier + 1));
        }
        for tier in 0..self.tiers.queues.len() {
            while let Some(&id) = self.tiers.queues[tier].front()
                && self.dequeue(id)
            {
                self.tiers.queues[tier].pop_front();
                has_changed = true;
            }
        }
        has_changed
    }

    /// Starts the move of a queued victim, or gives it up. Returns false if it has to wait.
    fn dequeue(&mut self, id: EntryId) -> bool {
        let Some(entry) = self.entries.get(id).filter(|entry| entry.state == State::Queued) else { return true };
        let Some(device) = self.choose_device(entry).filter(|_| !entry.is_erased) else {
            self.discard(id);
            return true;
        };
        let has_started = self.start_move(id, device, false);
        if has_started {
            self.entries.update(id, |entry| entry.state = State::Moving);
        }
        has_started
    }

    /// Chooses victims until `bytes` will be free on a device.
    fn free_space(&mut self, device: usize, bytes: u64) {
        loop {
            let totals = self.entries.device(device);
            if totals.staying() + bytes <= self.tiers.devices[device].limit_bytes && totals.files <= DEVICE_FILES_MAX {
                return;
            }
            let Some(victim) = self.entries.victim(Some(device)) else { return };
            self.demote(victim);
        }
    }

    /// Makes room for the file of a copy, and has it written. Returns false if it has to wait for other moves.
    pub(super) fn start_move(&mut self, source: EntryId, device: usize, is_early: bool) -> bool {
        let bytes = file_bytes(self.entries.get(source).expect("a source exists"));
        self.free_space(device, bytes);
        if !self.has_space(device, bytes) || self.tiers.moves_to(device) >= DEVICE_MOVES_MAX {
            return false;
        }
        let target = self.tiers.target_next;
        self.tiers.target_next.0 += 1;
        self.tiers.moves.insert(target, Move { source, device });
        self.tiers.devices[device].moves += 1;
        let entry = self.entries.get(source).expect("a source exists").clone();
        let memory = match entry.location {
            Location::Memory { shard } => Some((shard, source)),
            Location::Device(_) => None,
        };
        let older = self.entries.stored(entry.block);
        // A file that is not early may have bytes that the memory lacks.
        let is_early = (is_early || entry.is_early) && older.is_none_or(|(_, older)| older.is_early);
        let file = older.map(|(id, _)| id);
        self.commands.push(Command::Store { target, device, memory, file });
        self.entries.update(source, |entry| entry.has_unstored_bytes = memory.is_none());
        let copy = Entry {
            location: Location::Device(device),
            size: Size { bytes, has_file: true, is_joined: false },
            state: State::Writing,
            retention: Retention::Clean,
            requests: 0,
            is_held: false,
            is_preloaded: false,
            is_over_pin_limit: false,
            has_unstored_bytes: true,
            is_also_on_device: false,
            is_early,
            ..entry
        };
        self.entries.insert(target, copy);
        true
    }

    /// Ends a move. `bytes` is the size of the new file, if there is one.
    pub(super) fn finish_move(&mut self, target: EntryId, bytes: Option<u64>) {
        let moved = self.tiers.moves.remove(&target).inspect(|moved| self.tiers.devices[moved.device].moves -= 1);
        // If the source is gone, its file was freed or deleted, or a newer file has replaced it.
        let source = moved.map(|moved| moved.source).filter(|source| self.entries.get(*source).is_some());
        match bytes.filter(|_| source.is_some() && self.entries.get(target).is_some_and(|file| !file.is_erased)) {
            Some(bytes) => {
                self.entries.update(target, |entry| (entry.state, entry.size.bytes) = (State::Resident, bytes));
                self.remove_other_files(target);
                self.record(target);
            }
            None => {
                self.entries.remove(target);
                self.commands.extend(bytes.map(|_| Command::Delete(target)));
                if let Some(source) = source {
                    // A second attempt now would fail in the same way.
                    self.tiers.failed.push_back((self.now_ms + FULL_INTERVAL_MS, source));
                    self.entries.update(source, |entry| (entry.has_unstored_bytes, entry.can_demote) = (true, false));
                }
            }
        }
        let Some((source, entry)) = source.and_then(|id| Some((id, self.entries.get(id)?))) else { return };
        match entry.state {
            State::Moving if entry.has_unstored_bytes && entry.can_be_stored() => {
                // It has grown meanwhile, so it is in use.
                self.entries.update(source, |entry| entry.state = State::Resident);
            }
            State::Moving => self.discard(source),
            _ => {}
        }
    }

    /// Makes a file the only one of its block.
    pub(super) fn remove_other_files(&mut self, id: EntryId) {
        let Some(entry) = self.entries.get(id) else { return };
        let files =
            self.entries.of_block(entry.block).filter(|(other, file)| *other != id && file.stored_on().is_some());
        for other in files.map(|(other, _)| other).collect::<Vec<_>>() {
            self.remove(other);
        }
    }

    /// Has a file entered into the index of its device, once its key is final.
    pub(super) fn record(&mut self, id: EntryId) {
        if let Some(entry) = self.entries.get(id).filter(|entry| entry.key == Key::Final) {
            let other_key = self.other_keys.get(entry.block.file);
            self.commands.push(Command::Record { id, block: entry.block, file: entry.file.clone(), other_key });
        }
    }

    pub(super) fn tick_tiers(&mut self) {
        for device in self.tiers.devices.iter_mut().filter(|device| self.now_ms >= device.full_until_ms) {
            device.limit_bytes = device.capacity_bytes;
        }
        while let Some(&(_, id)) = self.tiers.failed.front().filter(|(from_ms, _)| self.now_ms >= *from_ms) {
            self.tiers.failed.pop_front();
            self.entries.update(id, |entry| entry.can_demote = true);
        }
    }

    /// Whether a device has more pinned bytes than capacity, because it was made smaller.
    pub(super) fn is_overfull(&self, device: usize) -> bool {
        self.entries.device(device).of(Class::Pinned) > self.tiers.devices[device].capacity_bytes
    }

    /// Limits a device to the files that it has.
    pub(super) fn limit_device(&mut self, number: usize) {
        let totals = self.entries.device(number);
        let device = &mut self.tiers.devices[number];
        device.limit_bytes = device.limit_bytes.min(totals.all() - totals.of(Class::Draining));
        device.full_until_ms = self.now_ms + FULL_INTERVAL_MS;
    }

    /// Takes a device out of use. Nobody waits for its moves any more, because it may hang.
    pub(super) fn fail_device(&mut self, number: usize) {
        let device = &mut self.tiers.devices[number];
        (device.capacity_bytes, device.limit_bytes) = (0, 0);
        for id in self.entries.select(|entry| entry.stored_on() == Some(number)) {
            self.remove(id);
        }
        let targets = self.tiers.moves.iter().filter(|(_, moved)| moved.device == number).map(|(target, _)| *target);
        for target in targets.collect::<Vec<_>>() {
            self.finish_move(target, None);
        }
    }

    #[cfg(test)]
    pub(super) fn validate_tiers(&self) {
        let Tiers { devices, queues, moves, .. } = &self.tiers;
        for (number, device) in devices.iter().enumerate() {
            assert_eq!(device.moves, moves.values().filter(|moved| moved.device == number).count());
        }
        for id in self.entries.select(|entry| entry.state != State::Resident) {
            match self.entries.get(id).expect("selected").state {
                State::Writing => assert!(moves.contains_key(&id)),
                State::Moving => assert!(moves.values().any(|moved| moved.source == id)),
                State::Queued => assert!(queues.iter().any(|queue| queue.contains(&id))),
                State::Resident | State::Evicting | State::Mapped => {}
            }
        }
        assert!(!moves.is_empty() || queues.iter().all(VecDeque::is_empty), "victims wait only for running moves");
    }
}
