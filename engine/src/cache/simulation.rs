//! Random histories of a worker, against a simple model of its shards and devices.
//!
//! The model knows nothing of the cache's bookkeeping. It has plain tables of the blocks, pages and files that really
//! exist, carries out commands late and in any order that threads allow, and checks each against these tables.
//!
//! `CITIUS_CACHE_EVENTS` sets the number of events.

use super::entries::Class;
use super::policy::{NextTier, TierChoice, Victim};
use super::*;
use citius_wire::{CacheRule, Erasure, ErasureCause, MountId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

const EVENTS_DEFAULT: u64 = if option_env!("CITIUS_FULL_SIZE").is_some() { 300_000 } else { 100_000 };
const STEPS_PER_HISTORY: usize = 4_000;
const PAGE: u64 = 2 << 20;
const BLOCK_PAGES: u64 = 8;
/// Files in the under-store, of two blocks each.
const FILES: u64 = 12;
const DIRECTORIES: [&str; 3] = ["a", "a/b", "c"];
const WRITERS_MAX: usize = 12;

/// SplitMix64 (Steele, Lea and Flood 2014).
struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ mixed >> 31) % end
    }

    fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    fn pick<K: Copy, V>(&mut self, table: &BTreeMap<K, V>, test: impl Fn(&V) -> bool) -> Option<K> {
        let keys = || table.iter().filter(|(_, value)| test(value)).map(|(key, _)| *key);
        keys().nth(self.below(keys().count().max(1) as u64) as usize)
    }
}

/// A block of the file with this number. Its key changes when the file is persisted; this does not.
#[derive(Clone, Copy, PartialEq, Debug)]
struct Name {
    file: u64,
    index: u32,
}

impl Name {
    fn block(self, is_provisional: bool) -> BlockId {
        BlockId {
            file: FileKey((u128::from(self.file) << 1 | u128::from(is_provisional)).to_le_bytes()),
            index: self.index,
        }
    }

    fn directory(self) -> &'static str {
        DIRECTORIES[self.file as usize % DIRECTORIES.len()]
    }

    fn path(self) -> FilePath {
        FilePath::new(MountId(1), &format!("{}/{}", self.directory(), self.file))
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Use {
    Idle,
    Waiting,
    Fetching,
    Mapped,
    /// Mapped, and the cache knows.
    Recalled,
}

struct Block {
    name: Name,
    shard: u16,
    pages: u64,
    retention: Retention,
    usage: Use,
    is_filled: bool,
}

struct Writer {
    pages: u64,
    pages_total: u64,
    is_waiting: bool,
    /// Whether its pages are on disk. It then asks for all of them at once.
    is_spilled: bool,
}

struct File {
    name: Name,
    device: usize,
    bytes: u64,
}

#[derive(Default)]
struct Model {
    blocks: BTreeMap<EntryId, Block>,
    writers: BTreeMap<WriterId, Writer>,
    files: BTreeMap<EntryId, File>,
    /// Files that devices were told to write.
    ordered: BTreeMap<EntryId, File>,
    /// Pages of removed blocks, by shard.
    spare: BTreeMap<u16, u64>,
    requests: BTreeMap<Ticket, (Purpose, u64)>,
    /// Commands that are not carried out yet, by shard or device.
    inboxes: BTreeMap<(bool, usize), VecDeque<Command>>,
    unpublished: BTreeMap<u64, ()>,
    rules: Vec<CacheRule>,
    /// Files that may have lost their pin, because their directory was freed.
    freed: BTreeSet<u64>,
    /// Blocks that have lost their pin to the limit.
    over_limit: BTreeSet<EntryId>,
    failed: BTreeSet<usize>,
}

impl Model {
    fn pages(&self) -> u64 {
        let blocks = self.blocks.values().map(|block| block.pages);
        blocks.chain(self.writers.values().map(|writer| writer.pages)).chain(self.spare.values().copied()).sum()
    }

    fn is_pinned(&self, name: Name) -> bool {
        self.rules.iter().any(|rule| rule.is_pinned && name.directory().starts_with(&rule.path))
    }

    fn is_stored(&self, name: Name) -> bool {
        self.files.values().any(|file| file.name == name)
    }
}

struct Simulation {
    cache: Cache,
    config: CacheConfig,
    model: Model,
    random: Random,
    shards: u64,
    /// Without must-cache files, pins, mappings and long pauses. No write may fail then.
    is_gentle: bool,
    numbers: u64,
    now_ms: u64,
    digest: DefaultHasher,
    /// How often each kind of command came.
    seen: BTreeMap<&'static str, u64>,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let mut random = Random(seed);
        let eviction = Eviction::ALL[random.below(Eviction::ALL.len() as u64) as usize];
        let mut devices = Vec::new();
        for tier in 0..random.below(4) as usize {
            for _ in 0..=random.below(2) {
                devices.push(DeviceLimits { tier, capacity_bytes: (4 + random.below(30)) * PAGE, eviction });
            }
        }
        let memory_bytes = (BLOCK_PAGES + random.below(48)) * PAGE;
        let tier_names = vec![String::new(); 3];
        let tier_choice: &dyn TierChoice = if random.below(3) == 0 { &ByPath } else { &NextTier };
        let config =
            CacheConfig { memory_bytes, memfds_max: 4 + random.below(20), eviction, devices, tier_names, tier_choice };
        Self {
            cache: Cache::new(&config),
            config,
            model: Model::default(),
            shards: 1 + random.below(4),
            is_gentle: random.one_in(3),
            random,
            numbers: FILES,
            now_ms: 0,
            digest: DefaultHasher::new(),
            seen: BTreeMap::new(),
        }
    }

    fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    /// Sends an event, checks all commands, and then reacts to the answers to requests.
    fn send(&mut self, event: Event) {
        let unwanted = match event {
            Event::Removed(id) | Event::Stored { target: id, .. } => Some(id),
            _ => None,
        };
        let commands = self.cache.handle([event]);
        self.cache.validate();
        self.check_pin_limit();
        commands.hash(&mut self.digest);
        let reactions: Vec<_> = commands.into_iter().filter_map(|command| self.check(command, unwanted)).collect();
        assert!(self.model.pages() * PAGE <= self.config.memory_bytes, "more pages than memory");
        for reaction in reactions {
            if let Event::Held(id, false) = reaction {
                self.block(id).usage = Use::Idle;
            }
            self.send(reaction);
        }
    }

    /// Blocks lose their pin only while pins take the room of a writer, which may have to wait beside mapped blocks.
    fn check_pin_limit(&mut self) {
        let model = &mut self.model;
        let memory_bytes = self.config.memory_bytes;
        let over: BTreeSet<_> =
            model.blocks.keys().copied().filter(|id| self.cache.pin_refusal(*id).is_some()).collect();
        if !over.is_subset(&model.over_limit) {
            let pinned = model.blocks.values().filter(|block| model.is_pinned(block.name)).map(|block| block.pages);
            let reserve = (memory_bytes / 4).max(BLOCK_PAGES * PAGE) + memory_bytes / 4;
            assert!(pinned.sum::<u64>() * PAGE + reserve > memory_bytes, "a pin is lost within the limit");
        }
        model.over_limit.extend(over);
    }

    /// Moves an unfinished block to disk, or fails to.
    fn spill(&mut self, id: WriterId) -> Vec<Event> {
        *self.seen.entry("spill").or_default() += 1;
        let Some(writer) = self.model.writers.get(&id) else { return Vec::new() };
        if writer.is_waiting || self.random.one_in(8) {
            return vec![Event::NotSpilled { writer: id, has_failed: !self.is_gentle && self.random.one_in(4) }];
        }
        let Writer { pages, pages_total, .. } = self.model.writers.remove(&id).unwrap();
        let next = self.number();
        self.model
            .writers
            .insert(WriterId(next), Writer { pages: 0, pages_total, is_waiting: false, is_spilled: true });
        *self.model.spare.entry(0).or_default() += pages;
        vec![Event::WriteEnded(id), Event::Spare { shard: 0, bytes: pages * PAGE }]
    }

    fn check(&mut self, command: Command, unwanted: Option<EntryId>) -> Option<Event> {
        let model = &mut self.model;
        let mut count = |kind| *self.seen.entry(kind).or_default() += 1;
        let inbox = match command {
            Command::Grant(ticket) => return self.answer(ticket, true),
            Command::Refuse(ticket, Refusal::Spill) => {
                let (Purpose::Write { writer, claim_bytes: 1.., .. }, _) = model.requests.remove(&ticket)? else {
                    panic!("only a growing block is spilled")
                };
                model.writers.get_mut(&writer)?.is_waiting = false;
                model.inboxes.entry((false, 0)).or_default().push_back(Command::Spill { shard: 0, writer });
                return None;
            }
            Command::Refuse(ticket, _) => return self.answer(ticket, false),
            Command::Evict { shard, id } => {
                count("evict");
                let block = &model.blocks[&id];
                assert_eq!((block.shard, block.retention), (shard, Retention::Clean));
                assert!(matches!(block.usage, Use::Idle | Use::Mapped), "a block in use is evicted");
                let is_pinned =
                    block.is_filled && model.is_pinned(block.name) && !model.freed.contains(&block.name.file);
                let is_excused = model.is_stored(block.name) || model.over_limit.contains(&id);
                assert!(!is_pinned || is_excused, "a pinned block leaves the cache");
                (false, usize::from(shard))
            }
            Command::Relabel { .. } => return None,
            Command::Trim { shard } | Command::Spill { shard, .. } => (false, usize::from(shard)),
            Command::Store { target, device, memory, file } => {
                count(if memory.is_some() { "store" } else { "move down" });
                assert!(!model.failed.contains(&device));
                let older = file.map(|id| (model.files[&id].name, model.files[&id].bytes));
                let newer = memory.map(|(_, id)| (model.blocks[&id].name, model.blocks[&id].pages * PAGE));
                let (name, bytes) = older.into_iter().chain(newer).max_by_key(|(_, bytes)| *bytes).expect("a source");
                model.ordered.insert(target, File { name, device, bytes: bytes.max(PAGE) });
                (true, device)
            }
            Command::Record { id, block, file, .. } => {
                let name = model.files[&id].name;
                assert_eq!((block, file), (name.block(false), name.path()));
                return None;
            }
            Command::Delete(id) => {
                count("delete");
                let File { name, device, .. } = model.files.remove(&id).expect("a file is deleted once");
                let is_excused =
                    unwanted == Some(id) || model.failed.contains(&device) || model.freed.contains(&name.file);
                assert!(is_excused || !model.is_pinned(name) || model.is_stored(name), "a pinned file is deleted");
                return None;
            }
        };
        model.inboxes.entry(inbox).or_default().push_back(command);
        None
    }

    fn answer(&mut self, ticket: Ticket, is_granted: bool) -> Option<Event> {
        let (purpose, pages) = self.model.requests.remove(&ticket).expect("a request is answered once");
        *self.seen.entry(if is_granted { "grant" } else { "refuse" }).or_default() += 1;
        match purpose {
            Purpose::Read(id) | Purpose::Load(id) | Purpose::Speculation(id) if !is_granted => {
                Some(Event::Held(id?, false))
            }
            Purpose::Read(id) | Purpose::Load(id) | Purpose::Speculation(id) => {
                let block = self.block(id?);
                (block.pages, block.usage) = (block.pages + pages, Use::Fetching);
                Some(Event::Resized(id?, Size { bytes: block.pages * PAGE, has_file: true, is_joined: false }))
            }
            Purpose::Write { writer, .. } | Purpose::MapWrite(writer) => {
                let writer = self.model.writers.get_mut(&writer)?;
                writer.is_waiting = false;
                if is_granted {
                    writer.pages += pages;
                } else if matches!(purpose, Purpose::Write { .. }) {
                    assert!(!self.is_gentle, "a write that fits is refused");
                    writer.pages_total = 0;
                }
                None
            }
        }
    }

    fn block(&mut self, id: EntryId) -> &mut Block {
        self.model.blocks.get_mut(&id).unwrap()
    }

    fn pick_block(&mut self, test: impl Fn(&Block) -> bool) -> Option<EntryId> {
        self.random.pick(&self.model.blocks, test)
    }

    fn request(&mut self, pages: u64, purpose: Purpose) {
        let ticket = Ticket(self.number());
        self.model.requests.insert(ticket, (purpose, pages));
        self.send(Event::Reserve { ticket, bytes: pages * PAGE, purpose });
    }

    fn insert(&mut self, name: Name, pages: u64, arrival: Arrival) -> EntryId {
        let id = EntryId(self.number());
        let shard = ((name.file + u64::from(name.index)) % self.shards) as u16;
        let (retention, usage, is_written) = match arrival {
            Arrival::Fetched(_) => (Retention::Clean, Use::Waiting, false),
            Arrival::Written(_, retention) => (retention, Use::Idle, true),
        };
        self.model.blocks.insert(id, Block { name, shard, pages, retention, usage, is_filled: is_written });
        let size = Size { bytes: pages * PAGE, has_file: true, is_joined: false };
        self.send(Event::Inserted {
            id,
            shard,
            block: name.block(is_written),
            file: name.path(),
            size,
            arrival,
            at_ms: 0,
        });
        id
    }

    fn remove(&mut self, id: EntryId) {
        let block = self.model.blocks.remove(&id).unwrap();
        *self.model.spare.entry(block.shard).or_default() += block.pages;
        self.send(Event::Removed(id));
    }

    fn read(&mut self) {
        let name = Name { file: self.random.below(FILES), index: self.random.below(2) as u32 };
        let id = match self.pick_block(|block| block.name == name) {
            None => self.insert(name, 0, Arrival::Fetched(Key::Final)),
            Some(id) if self.block(id).usage != Use::Idle || self.block(id).pages == BLOCK_PAGES => {
                return self.send(Event::Read(id));
            }
            Some(id) => {
                self.block(id).usage = Use::Waiting;
                self.send(Event::Held(id, true));
                id
            }
        };
        let missing = BLOCK_PAGES - self.block(id).pages;
        if self.random.one_in(2) {
            self.request(missing, Purpose::Load(Some(id)))
        } else if self.random.one_in(4) {
            self.request(1, Purpose::Speculation(Some(id)))
        } else {
            self.request(1, Purpose::Read(Some(id)))
        }
    }

    fn finish_fetch(&mut self) -> Option<()> {
        let id = self.pick_block(|block| block.usage == Use::Fetching)?;
        let name = self.block(id).name;
        let stored = self.cache.stored(name.block(false));
        assert_eq!(stored.is_some(), self.model.is_stored(name));
        self.send(stored.filter(|_| id.0 % 4 != 0).map_or(Event::Filled(id), Event::Read));
        if self.random.one_in(4) {
            self.send(Event::Loaded(id, name.path()));
        }
        let block = self.block(id);
        (block.usage, block.is_filled) = (Use::Idle, true);
        self.send(Event::Held(id, false));
        Some(())
    }

    fn write(&mut self) -> Option<()> {
        let id = self.random.pick(&self.model.writers, |writer| !writer.is_waiting)?;
        let writer = self.model.writers.get_mut(&id)?;
        if writer.pages_total == 0 {
            self.abort(id);
        } else if writer.pages >= writer.pages_total {
            let pages = self.model.writers.remove(&id)?.pages;
            let retention =
                if !self.is_gentle && self.random.one_in(8) { Retention::Kept } else { Retention::Draining };
            self.insert(Name { file: id.0, index: 0 }, pages, Arrival::Written(Key::Provisional, retention));
            self.send(Event::WriteEnded(id));
        } else {
            writer.is_waiting = true;
            let is_new = writer.pages == 0;
            let spilled_pages = writer.is_spilled.then_some(writer.pages_total);
            let write = |claim_bytes| Purpose::Write { shard: 0, writer: id, claim_bytes };
            match spilled_pages {
                Some(pages) => self.request(pages, write(0)),
                None if is_new && self.random.one_in(4) => self.request(BLOCK_PAGES, Purpose::MapWrite(id)),
                None => self.request(1, write(BLOCK_PAGES * PAGE)),
            }
        }
        Some(())
    }

    fn abort(&mut self, id: WriterId) {
        let pages = self.model.writers.remove(&id).unwrap().pages;
        *self.model.spare.entry(0).or_default() += pages;
        self.send(Event::WriteEnded(id));
        self.send(Event::Spare { shard: 0, bytes: pages * PAGE });
    }

    fn stage(&mut self) -> Option<()> {
        let id = self.pick_block(|block| block.retention == Retention::Draining)?;
        self.block(id).retention = Retention::Clean;
        self.model.unpublished.insert(self.model.blocks[&id].name.file, ());
        self.send(Event::Retained(id, Retention::Clean));
        Some(())
    }

    fn publish(&mut self) -> Option<()> {
        let name = Name { file: self.random.pick(&self.model.unpublished, |()| true)?, index: 0 };
        self.model.unpublished.remove(&name.file);
        self.send(Event::Rekeyed { from: name.block(true).file, to: name.block(false).file });
        Some(())
    }

    fn unmap(&mut self) -> Option<()> {
        let id = self.pick_block(|block| matches!(block.usage, Use::Mapped | Use::Recalled))?;
        if std::mem::replace(&mut self.block(id).usage, Use::Idle) == Use::Recalled {
            self.send(Event::Unmapped(id));
        }
        Some(())
    }

    /// Lets a shard or a device carry out its next command.
    fn carry_out(&mut self) -> Option<()> {
        let inbox = self.random.pick(&self.model.inboxes, |inbox| !inbox.is_empty())?;
        match self.model.inboxes.get_mut(&inbox)?.pop_front()? {
            Command::Evict { id, .. } => match self.model.blocks.get(&id).map(|block| block.usage) {
                None => {}
                Some(Use::Idle) => self.remove(id),
                Some(Use::Waiting | Use::Fetching) => self.send(Event::Spared(id)),
                Some(Use::Mapped | Use::Recalled) => {
                    self.block(id).usage = Use::Recalled;
                    self.send(Event::Mapped(id));
                }
            },
            Command::Trim { shard } => {
                let pages = self.model.spare.remove(&shard).unwrap_or(0);
                self.send(Event::Freed { bytes: pages * PAGE });
                self.send(Event::Trimmed { shard });
            }
            Command::Spill { writer, .. } => self.spill(writer).into_iter().for_each(|event| self.send(event)),
            Command::Store { target, .. } => {
                let file = self.model.ordered.remove(&target).filter(|_| !self.random.one_in(20));
                let bytes = file.as_ref().map(|file| file.bytes);
                self.model.files.extend(file.map(|file| (target, file)));
                self.send(Event::Stored { target, bytes });
            }
            other => unreachable!("{other:?} is not queued"),
        }
        Some(())
    }

    fn tick(&mut self, ms: u64) {
        self.now_ms += ms;
        self.send(Event::Tick { now_ms: self.now_ms });
    }

    fn change_rules(&mut self) {
        let rule = |path: &str| CacheRule {
            mount: MountId(1),
            path: path.to_owned(),
            is_pinned: !self.is_gentle && self.random.one_in(4),
            quota_bytes: self.random.one_in(3).then(|| self.random.below(40) * PAGE),
            pinned_by: None,
        };
        self.model.rules = DIRECTORIES.map(rule).into();
        self.send(Event::Rules(self.model.rules.clone()));
    }

    /// Something that users or hardware do rarely.
    fn disturb(&mut self) -> Option<()> {
        let devices = self.config.devices.len();
        let device = (devices > 0).then(|| self.random.below(devices as u64) as usize);
        match self.random.below(100) {
            0..10 => self.change_rules(),
            10..50 => self.pick_block(|block| block.usage == Use::Idle).map(|id| self.remove(id))?,
            50..60 => self.random.pick(&self.model.writers, |_| true).map(|id| self.abort(id))?,
            60..75 => self.random.pick(&self.model.files, |_| true).map(|id| self.send(Event::Removed(id)))?,
            75..85 => {
                let ticket =
                    self.random.pick(&self.model.requests, |(purpose, _)| matches!(purpose, Purpose::Write { .. }))?;
                let Purpose::Write { writer, .. } = self.model.requests.remove(&ticket)?.0 else { unreachable!() };
                self.model.writers.get_mut(&writer)?.is_waiting = false;
                self.send(Event::Cancel(ticket));
            }
            85 => self.send(Event::DeviceFull(device?)),
            86 => {
                self.model.failed.insert(device?);
                self.send(Event::DeviceFailed(device?));
            }
            87 => {
                self.model
                    .freed
                    .extend((0..=self.numbers).filter(|file| Name { file: *file, index: 0 }.directory() == "c"));
                self.send(Event::Erased {
                    erasure: Box::new(Erasure::until(0, MountId(1), "c", ErasureCause::Removed)),
                    number: 1,
                    until_ms: 0,
                });
            }
            _ if self.is_gentle => {}
            _ => self.tick(20_000),
        }
        Some(())
    }

    fn step(&mut self) -> Option<()> {
        match self.random.below(100) {
            0..10 => self.read(),
            10..20 => self.finish_fetch()?,
            20..24 if self.model.writers.len() < WRITERS_MAX => {
                let pages_total = (1 + self.random.below(12)).min(BLOCK_PAGES);
                let writer = Writer { pages: 0, pages_total, is_waiting: false, is_spilled: false };
                let id = WriterId(self.number());
                self.model.writers.insert(id, writer);
            }
            20..45 => self.write()?,
            45..50 => self.stage()?,
            50..53 => self.publish()?,
            53 if !self.is_gentle => {
                self.pick_block(|block| block.usage == Use::Idle).map(|id| self.block(id).usage = Use::Mapped)?
            }
            53..56 => self.unmap()?,
            56..59 => self.disturb()?,
            59..63 => self.tick(50),
            _ => self.carry_out()?,
        }
        Some(())
    }

    /// Stops the worker, whose copies must come to an end.
    fn stop(&mut self) {
        self.send(Event::Stopping);
        for count in 0.. {
            assert!(count < 10_000, "the copies do not end");
            if self.carry_out().is_none() {
                if self.cache.is_flushed() {
                    break;
                }
                self.send(Event::Stopping);
            }
        }
        self.finish();
    }

    /// Lets everything end that has begun, and checks the state of rest.
    fn finish(&mut self) {
        let steps = [Self::carry_out, Self::finish_fetch, Self::write, Self::stage, Self::publish, Self::unmap];
        let ends_ms = self.now_ms + 60_000;
        for count in 0.. {
            assert!(count < 100_000 && self.now_ms < ends_ms, "the cache does not come to rest");
            if steps.iter().find_map(|step| step(self)).is_none() {
                if self.model.requests.is_empty() {
                    break;
                }
                self.tick(250);
            }
        }
        let model = &self.model;
        let within = |copies: Vec<(Name, u64, bool)>, limit: u64| {
            copies.iter().map(|copy| copy.1).sum::<u64>() <= limit
                || copies.iter().all(|copy| copy.2 || model.is_pinned(copy.0))
        };
        for (number, device) in self.config.devices.iter().enumerate() {
            let files = || model.files.values().filter(|file| file.device == number);
            assert_eq!(self.cache.device_usage(number), (files().map(|file| file.bytes).sum(), files().count() as u64));
            assert!(within(files().map(|file| (file.name, file.bytes, false)).collect(), device.capacity_bytes));
        }
        for (rule, usage) in model.rules.iter().zip(self.cache.rule_usage()) {
            let counts = |(id, block): &(&EntryId, &Block)| {
                !model.is_stored(block.name) || self.cache.entries.get(**id).is_some_and(|entry| !entry.is_pinned)
            };
            let blocks = model.blocks.iter().filter(counts);
            let blocks = blocks.map(|(_, block)| (block.name, block.pages * PAGE, block.retention == Retention::Kept));
            let files =
                model.files.iter().filter(|(id, _)| !self.cache.entries.get(**id).unwrap().counted_rules().is_empty());
            let all = blocks.chain(files.map(|(_, file)| (file.name, file.bytes, false)));
            let copies: Vec<_> = all.filter(|copy| copy.0.directory().starts_with(&rule.path)).collect();
            let top = FilePath::new(rule.mount, &rule.path);
            let evictable = self.cache.entries.within(&top);
            let evictable =
                evictable.filter(|entry| entry.class() == Class::Evictable && !entry.counted_rules().is_empty());
            let left_out: u64 = evictable.filter(|_| rule.quota_bytes.is_none()).map(|entry| entry.size.bytes).sum();
            assert_eq!(usage.used_bytes + left_out, copies.iter().map(|copy| copy.1).sum::<u64>());
            assert!(within(copies, rule.quota_bytes.unwrap_or(u64::MAX)), "{rule:?} is exceeded");
        }
    }
}

fn run(seed: u64) -> Simulation {
    let history = || {
        let mut simulation = Simulation::new(seed);
        for _ in 0..STEPS_PER_HISTORY {
            simulation.step();
        }
        simulation.finish();
        simulation.stop();
        simulation
    };
    std::panic::catch_unwind(history).unwrap_or_else(|_| panic!("the history with seed {seed} has failed"))
}

#[test]
fn random_histories_agree_with_the_model() {
    let goal = std::env::var("CITIUS_CACHE_EVENTS").map_or(EVENTS_DEFAULT, |text| text.parse().unwrap());
    let mut events = 0;
    let mut seed = 0;
    let mut seen = BTreeMap::<_, u64>::new();
    while events < goal {
        let simulation = run(seed);
        (events, seed) = (events + simulation.cache.events, seed + 1);
        simulation.seen.into_iter().for_each(|(kind, count)| *seen.entry(kind).or_default() += count);
    }
    println!("{events} events in {seed} histories: {seen:?}");
    assert!(
        seen.len() == 7 && seen.values().all(|count| *count > events / 1000),
        "some commands hardly occur: {seen:?}"
    );
}

#[test]
fn the_same_seed_gives_the_same_commands() {
    let digests = || (0..6).map(|seed| run(seed).digest.finish()).collect::<BTreeSet<_>>();
    let first = digests();
    assert_eq!((first.len(), digests()), (6, first));
}

/// Drops some blocks, lets others skip a tier, and names tiers that do not exist.
#[derive(Debug)]
struct ByPath;

impl TierChoice for ByPath {
    fn choose(&self, victim: Victim<'_>, _below: &[String]) -> Option<usize> {
        (victim.path.bytes().map(usize::from).sum::<usize>() % 4).checked_sub(1)
    }
}
