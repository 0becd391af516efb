//! Single decisions of the cache, with shards and devices that obey at once.

use super::spill::WAIT_MS_MAX;
use super::write_behind::DELAY_MS;
use super::writers::{STALL_MS, TURN_MS};
use super::*;
use citius_wire::{CacheRule, Erasure, ErasureCause, MountId};
use std::collections::{BTreeMap, VecDeque};

const MIB: u64 = 1 << 20;
const BLOCK: u64 = 64 * MIB;

struct Rig {
    cache: Cache,
    answers: BTreeMap<Ticket, Result<(), Refusal>>,
    numbers: u64,
    /// The result of moves.
    file_bytes: Option<u64>,
    /// The pages of each unfinished block, if the disk takes spilled ones.
    spillable: Option<BTreeMap<WriterId, u64>>,
    spilled: Vec<u64>,
    /// The number of files that were written.
    stores: usize,
}

fn block(key: u8) -> BlockId {
    BlockId { file: FileKey([key; 16]), index: 0 }
}

fn rule(path: &str, is_pinned: bool, quota_bytes: Option<u64>) -> Event {
    Event::Rules(vec![CacheRule { mount: MountId(1), path: path.into(), is_pinned, quota_bytes, pinned_by: None }])
}

fn removed(path: &str) -> Event {
    erased(path, ErasureCause::Removed, u64::MAX)
}

/// An erasure up to this time, by both clocks.
fn erased(path: &str, cause: ErasureCause, at_ms: u64) -> Event {
    let erasure = Erasure::until(at_ms, MountId(1), path, cause);
    Event::Erased { erasure: Box::new(erasure), number: 1, until_ms: at_ms }
}

impl Rig {
    /// Memory, and tiers of one device each, in MiB.
    fn new(memory: u64, tiers: &[u64]) -> Self {
        Self::with_policy(Eviction::LRU, memory, tiers)
    }

    fn is_erased(&self, key: u8) -> bool {
        self.cache.entries.of_block(block(key)).any(|(_, entry)| entry.is_erased)
    }

    fn with_policy(eviction: Eviction, memory: u64, tiers: &[u64]) -> Self {
        let devices =
            tiers.iter().enumerate().map(|(tier, mib)| DeviceLimits { tier, capacity_bytes: mib * MIB, eviction });
        let config = CacheConfig {
            memory_bytes: memory * MIB,
            memfds_max: 100,
            eviction,
            devices: devices.collect(),
            tier_names: Vec::new(),
            tier_choice: &policy::NextTier,
        };
        let cache = Cache::new(&config);
        let answers = BTreeMap::new();
        let spilled = Vec::new();
        Self { cache, answers, numbers: 0, file_bytes: Some(BLOCK), spillable: None, spilled, stores: 0 }
    }

    fn spilling(memory: u64) -> Self {
        Self { spillable: Some(BTreeMap::new()), ..Self::new(memory, &[]) }
    }

    fn spill(&mut self, writer: WriterId) -> Vec<Event> {
        let Some(blocks) = &mut self.spillable else { return vec![Event::NotSpilled { writer, has_failed: true }] };
        self.spilled.push(writer.0);
        vec![Event::WriteEnded(writer), Event::Freed { bytes: blocks.remove(&writer).unwrap() }]
    }

    fn send(&mut self, events: impl IntoIterator<Item = Event>) {
        let mut commands = VecDeque::from(self.cache.handle(events));
        while let Some(command) = commands.pop_front() {
            let mut events = Vec::new();
            match command {
                Command::Grant(ticket) => self.answers.extend([(ticket, Ok(()))]),
                Command::Refuse(ticket, refusal) => self.answers.extend([(ticket, Err(refusal))]),
                Command::Evict { id, .. } => events.extend([Event::Removed(id), Event::Freed { bytes: BLOCK }]),
                Command::Spill { writer, .. } => events = self.spill(writer),
                Command::Trim { shard } => events.push(Event::Trimmed { shard }),
                Command::Store { target, .. } => {
                    self.stores += 1;
                    events.push(Event::Stored { target, bytes: self.file_bytes });
                }
                Command::Record { .. } | Command::Relabel { .. } | Command::Delete(_) => {}
            }
            commands.extend(self.cache.handle(events));
            self.cache.validate();
        }
    }

    /// Returns the answer, or `None` if the request waits.
    fn request(&mut self, bytes: u64, purpose: Purpose) -> Option<Result<(), Refusal>> {
        self.numbers += 1;
        self.send([Event::Reserve { ticket: Ticket(self.numbers), bytes, purpose }]);
        self.last_answer()
    }

    fn last_answer(&self) -> Option<Result<(), Refusal>> {
        self.answers.get(&Ticket(self.numbers)).cloned()
    }

    fn write(&mut self, writer: u64, mib: u64) -> Option<Result<(), Refusal>> {
        if let Some(blocks) = &mut self.spillable {
            *blocks.entry(WriterId(writer)).or_default() += mib * MIB;
        }
        self.request(mib * MIB, Purpose::Write { shard: 0, writer: WriterId(writer), claim_bytes: BLOCK })
    }

    /// Loads a file of one block.
    fn load(&mut self, key: u8, path: &str) {
        let is_stored = self.cache.stored(block(key)).is_some();
        let id = self.begin_load(key, path);
        self.send((!is_stored).then_some(Event::Filled(id)).into_iter().chain([Event::Held(id, false)]));
    }

    /// Adds a block that is held and still empty.
    fn begin_load(&mut self, key: u8, path: &str) -> EntryId {
        assert_eq!(self.request(BLOCK, Purpose::Load(None)), Some(Ok(())));
        let id = EntryId(self.numbers);
        let file = FilePath::new(MountId(1), path);
        let size = Size { bytes: BLOCK, has_file: true, is_joined: false };
        self.send([Event::Inserted {
            id,
            shard: 0,
            block: block(key),
            file,
            size,
            arrival: Arrival::Fetched(Key::Final),
            at_ms: self.numbers,
        }]);
        id
    }

    /// Adds a file of one block as a writer does.
    fn put(&mut self, key: u8, path: &str, arrival: Arrival) {
        let writer = WriterId(key.into());
        assert_eq!(self.write(writer.0, BLOCK / MIB), Some(Ok(())));
        let file = FilePath::new(MountId(1), path);
        let size = Size { bytes: BLOCK, has_file: true, is_joined: false };
        let inserted =
            Event::Inserted { id: EntryId(self.numbers), shard: 0, block: block(key), file, size, arrival, at_ms: 0 };
        self.send([inserted, Event::WriteEnded(writer)]);
    }

    fn scan(&mut self, keys: std::ops::Range<u8>) {
        keys.for_each(|key| self.load(key, &format!("scan/{key}")));
    }

    fn locations(&self, key: u8) -> Vec<Location> {
        self.cache.entries.of_block(block(key)).map(|(_, entry)| entry.location).collect()
    }
}

const MEMORY: Location = Location::Memory { shard: 0 };

#[test]
fn buffers_of_uploads_evict_blocks_and_keep_no_writer_waiting() {
    let mut rig = Rig::new(192, &[]);
    rig.scan(0..3);
    let cached = |rig: &Rig| (0..3).filter(|key| rig.locations(*key) == [MEMORY]).count();
    rig.send([Event::Buffered { bytes: MIB }]);
    assert_eq!(cached(&rig), 3, "less than a page");
    rig.send([Event::Buffered { bytes: 99 * MIB }]);
    assert_eq!((cached(&rig), rig.cache.buffers_fit(100 * MIB), rig.cache.buffers_fit(99 * MIB)), (1, true, false));
    (3..6).for_each(|key| rig.put(key, &format!("written/{key}"), Arrival::Written(Key::Provisional, Retention::Kept)));
    assert!(!rig.cache.buffers_fit(u64::MAX));
    rig.send([Event::Unbuffered { bytes: 100 * MIB }]);
    assert!(rig.cache.buffers_fit(0));
}

/// Two slow writers with 4 MiB each once kept a file of 2 MB waiting for 300 s.
#[test]
fn slow_writers_keep_only_what_they_have_written() {
    let mut rig = Rig::new(128, &[]);
    assert_eq!([rig.write(1, 4), rig.write(2, 4), rig.write(3, 2)], [Some(Ok(())), Some(Ok(())), None]);
    rig.send([Event::Tick { now_ms: TURN_MS }]);
    assert_eq!(rig.last_answer(), Some(Ok(())));
    assert_eq!(rig.write(3, 62), Some(Ok(())));
}

/// Its earlier requests were once added up, until it seemed to be larger than the memory.
#[test]
fn a_complete_block_that_asks_again_has_given_its_pages_back() {
    let mut rig = Rig::new(96, &[]);
    for _ in 0..3 {
        assert_eq!(rig.request(BLOCK, Purpose::Write { shard: 0, writer: WriterId(1), claim_bytes: 0 }), Some(Ok(())));
        rig.send([Event::Freed { bytes: BLOCK }]);
    }
}

#[test]
fn a_writer_waits_if_nobody_could_finish_otherwise() {
    let mut rig = Rig::new(96, &[]);
    rig.write(1, 40);
    rig.send([Event::Tick { now_ms: TURN_MS }]);
    assert_eq!([rig.write(2, 32), rig.write(2, 2)], [Some(Ok(())), None], "24 MiB are left for the first");
    assert_eq!(rig.write(1, 24), Some(Ok(())));
    rig.send([Event::WriteEnded(WriterId(1)), Event::Freed { bytes: BLOCK }]);
    assert_eq!(rig.cache.waiting_writers(), 0);
    assert!(rig.answers.values().all(Result::is_ok));
}

#[test]
fn one_thread_writes_two_files_into_less_than_a_block() {
    let mut rig = Rig::new(32, &[]);
    assert_eq!([rig.write(1, 2), rig.write(2, 2)], [Some(Ok(())), None]);
    rig.send([Event::Tick { now_ms: 2_000 }]);
    assert_eq!(rig.last_answer(), Some(Ok(())));
}

#[test]
fn a_refusal_says_what_holds_the_memory() {
    let mut rig = Rig::new(256, &[]);
    rig.send([rule("hot", true, None)]);
    (1..4).for_each(|key| rig.load(key, &format!("hot/{key}")));
    let message = rig.request(2 * BLOCK, Purpose::Load(None)).unwrap().unwrap_err().to_string();
    assert!(message.contains("192 MiB are pinned") && message.contains("unpin"), "{message}");
}

/// The hundredth open file once waited for 300 s, and each one before it for a turn.
#[test]
fn idle_blocks_are_spilled_for_further_files() {
    let mut rig = Rig::spilling(256);
    let mut now_ms = 0;
    for writer in 0..400 {
        rig.write(writer, 2);
        while rig.last_answer().is_none() {
            now_ms += 50;
            rig.send([Event::Tick { now_ms }]);
        }
        assert_eq!(rig.last_answer(), Some(Ok(())));
    }
    assert!(now_ms <= 12 * TURN_MS, "{now_ms}");
    assert!(rig.spilled.iter().copied().eq(0..400 - 97), "the oldest, and only as many as needed: {:?}", rig.spilled);
    rig.send([Event::Tick { now_ms: now_ms + STALL_MS }]);
    assert_eq!(rig.cache.memory_usage().writing_bytes, 128 * MIB, "readers get their half back");
}

#[test]
fn a_writer_goes_on_on_disk_if_others_keep_it_waiting() {
    let mut rig = Rig::spilling(64);
    assert_eq!([rig.write(1, 2), rig.write(2, 2)], [Some(Ok(())), None]);
    let ticket = Ticket(rig.numbers);
    for now_ms in (200..=WAIT_MS_MAX).step_by(200) {
        assert_eq!((rig.answers.get(&ticket).cloned(), rig.write(1, 2)), (None, Some(Ok(()))));
        rig.send([Event::Tick { now_ms }]);
    }
    assert_eq!((&rig.answers[&ticket], rig.spilled.len()), (&Err(Refusal::Spill), 0));
}

#[test]
fn without_a_disk_a_writer_does_not_wait_long_for_idle_ones() {
    let mut rig = Rig::new(64, &[]);
    assert_eq!([rig.write(1, 64), rig.write(2, 2)], [Some(Ok(())), None]);
    (1..=10).for_each(|second| rig.send([Event::Tick { now_ms: second * 1_000 }]));
    let message = rig.last_answer().unwrap().unwrap_err().to_string();
    assert!(message.contains("64 MiB are being written") && message.contains("--journal"), "{message}");
}

#[test]
fn pins_leave_room_for_writers() {
    let mut rig = Rig::new(256, &[]);
    rig.send([rule("hot", true, None)]);
    (1..7).for_each(|key| rig.load(key, &format!("hot/{key}")));
    assert_eq!(rig.cache.pin_refusal(EntryId(rig.numbers)), Some(Refusal::PinLimit { limit_bytes: 3 * BLOCK }));
    let losses = rig.cache.pin_state().losses;
    assert_eq!(rig.write(1, 64), Some(Ok(())));
    assert_eq!([1, 2, 3, 6].map(|key| rig.locations(key).len()), [1, 1, 1, 0]);
    assert_eq!(rig.cache.pin_state().losses, losses + 1);
}

/// Regression: a block without bytes counted as one that could move to a disk, which lifted the limit. `citius pin`
/// then succeeded for files that did not fit.
#[test]
fn a_load_that_waits_for_its_first_bytes_does_not_lift_the_limit_of_pins() {
    for (devices, is_refused) in [(&[][..], true), (&[512], false)] {
        let mut rig = Rig::new(256, devices);
        rig.send([rule("hot", true, None)]);
        let ids = [1, 2, 3, 4].map(|key| rig.begin_load(key, &format!("hot/{key}")));
        rig.send([Event::Filled(ids[3]), Event::Loaded(ids[3], FilePath::new(MountId(1), "hot/4"))]);
        assert_eq!(rig.cache.pin_refusal(ids[3]).is_some(), is_refused);
    }
}

#[test]
fn pins_in_a_small_memory_yield_to_a_large_block() {
    let mut rig = Rig::new(96, &[]);
    rig.send([rule("hot", true, None)]);
    rig.load(1, "hot");
    assert_eq!((rig.write(1, 32), rig.locations(1).len()), (Some(Ok(())), 1));
    assert_eq!((rig.write(1, 2), rig.locations(1).len()), (Some(Ok(())), 0));
}

/// The loader of pins gave the block its pin back before it was evicted, and the writer failed with `NoSpace`.
#[test]
fn a_pin_that_has_yielded_does_not_return_while_its_writer_waits() {
    let mut rig = Rig::new(96, &[]);
    rig.send([rule("hot", true, None)]);
    rig.load(1, "hot");
    let id = EntryId(rig.numbers);
    rig.send([Event::Held(id, true)]);
    assert_eq!([rig.write(1, 32), rig.write(1, 2)], [Some(Ok(())), None]);
    rig.send([Event::Loaded(id, FilePath::new(MountId(1), "hot"))]);
    rig.send([Event::Held(id, false)]);
    assert_eq!(rig.last_answer(), Some(Ok(())));
}

#[test]
fn blocks_without_a_name_go_first_and_not_to_disk() {
    let mut rig = Rig::new(5 * 64 + 32, &[1000]);
    for (key, path) in [(1, "d.txt"), (2, "d/deleted"), (3, "replaced"), (4, "replaced"), (5, "other")] {
        rig.load(key, path);
    }
    rig.send([removed("d")]);
    rig.scan(10..12);
    assert_eq!([1, 2, 3, 4].map(|key| rig.locations(key)), [vec![MEMORY], vec![], vec![], vec![MEMORY]]);
}

#[test]
fn an_erasure_clears_the_devices_of_older_blocks_at_its_path() {
    let mut rig = Rig::new(2 * 64 + 32, &[2000]);
    for (key, path) in [(1, "d/stored"), (2, "d.txt"), (3, "d/in-memory")] {
        rig.load(key, path);
    }
    let ended_ms = rig.numbers;
    rig.load(4, "d/later");
    assert_eq!([1, 3].map(|key| rig.locations(key)), [[Location::Device(0)], [MEMORY]]);
    rig.send([erased("d", ErasureCause::Removed, ended_ms)]);
    assert_eq!([1, 3].map(|key| rig.locations(key)), [vec![], vec![MEMORY]], "open files go on reading memory");
    // Even a block that is read again stays off the device.
    rig.send([Event::Read(EntryId(ended_ms)), Event::Filled(EntryId(ended_ms))]);
    rig.scan(10..14);
    assert_eq!([2, 3, 4].map(|key| rig.locations(key).len()), [1, 0, 1]);
}

#[test]
fn erasures_spare_the_new_file_and_free_spares_pins_and_unpersisted_files() {
    let mut rig = Rig::new(1024, &[1024]);
    rig.send([rule("pinned", true, None)]);
    for (key, path) in [(1, "pinned"), (2, "plain"), (3, "f"), (4, "f")] {
        rig.load(key, path);
    }
    rig.put(5, "pending", Arrival::Written(Key::Provisional, Retention::Clean));
    rig.put(6, "scratch", Arrival::Written(Key::Scratch, Retention::Clean));
    let erased_keys = |rig: &Rig| Vec::from_iter((1..=6).filter(|key| rig.is_erased(*key)));
    rig.send([erased("f", ErasureCause::Replaced { written: block(9).file, current: block(4).file }, u64::MAX)]);
    assert_eq!(erased_keys(&rig), [3]);
    rig.send([erased("", ErasureCause::Freed, u64::MAX)]);
    assert_eq!(erased_keys(&rig), [2, 3, 4]);
    rig.send([removed("")]);
    assert_eq!((erased_keys(&rig), rig.locations(1)), (vec![2, 3, 4, 5], vec![]));
}

/// Regression: a file that was persisted before its worker heard of the overwrite was taken for the old content.
#[test]
fn the_erasure_at_a_close_spares_the_new_file_under_its_later_key() {
    let mut rig = Rig::new(1024, &[]);
    rig.put(1, "f", Arrival::Written(Key::Provisional, Retention::Clean));
    let (written, persisted) = (block(1).file, block(2).file);
    rig.send([Event::Rekeyed { from: written, to: persisted }]);
    rig.send([erased("f", ErasureCause::Replaced { written, current: written }, u64::MAX)]);
    assert_eq!((rig.is_erased(2), rig.locations(2)), (false, vec![MEMORY]));
}

#[test]
fn renamed_blocks_stay_until_a_later_change_erases_their_new_path() {
    let mut rig = Rig::new(64 + 32, &[1000]);
    for (key, name) in [(1, "new"), (2, "target"), (3, "other")] {
        rig.load(key, name);
    }
    let rename = ["target", "new"].map(|path| erased(path, ErasureCause::Removed, 100));
    rig.send([Event::Renamed(block(1).file, FilePath::new(MountId(1), "target"), 101)].into_iter().chain(rename));
    assert_eq!([1, 2].map(|key| rig.locations(key).len()), [1, 0]);
    let is_gone_from = |path| rig.cache.is_gone_from(&FilePath::new(MountId(1), path), block(1));
    assert_eq!(["new", "target"].map(is_gone_from), [true, false]);
    // A reader that has opened the old name moves the block into memory.
    rig.load(1, "new");
    rig.send([erased("target", ErasureCause::Removed, 102)]);
    assert_eq!((rig.locations(1), rig.cache.lasting_path(EntryId(rig.numbers))), (vec![MEMORY], None));
}

#[test]
fn a_listing_leaves_the_pin_to_the_blocks_that_exist_and_are_owned() {
    let mut rig = Rig::new(1024, &[]);
    rig.send([rule("hot", true, None)]);
    for (key, path) in [(1, "hot/kept"), (2, "hot/deleted"), (3, "hot/moved-away"), (4, "temporary-name")] {
        rig.load(key, path);
    }
    let serial = rig.cache.pin_state().serial;
    rig.load(5, "hot/newer-than-the-listing");
    let listed =
        |(key, path, owned_blocks): (u8, &str, _)| (block(key).file, ListedFile { path: path.into(), owned_blocks });
    let files = [(1, "hot/kept", vec![0]), (3, "hot/moved-away", vec![]), (4, "hot/renamed", vec![0])].map(listed);
    let listing = PinListing { mount: MountId(1), path: "hot".into(), serial, files: files.into() };
    rig.send([Event::Listed(Box::new(listing))]);
    assert_eq!([1, 2, 3, 4, 5].map(|key| rig.cache.is_pinned(block(key).file)), [true, false, false, true, true]);
}

/// Regression: if a pinned file was deleted while it was being loaded, its empty block stayed pinned.
#[test]
fn a_block_whose_load_failed_has_no_pin_until_it_is_filled() {
    let mut rig = Rig::new(3 * 64 + 32, &[]);
    rig.send([rule("hot", true, None)]);
    rig.load(1, "cold");
    let [retried, deleted] = [(2, "hot/retried"), (3, "hot/deleted")].map(|(key, path)| rig.begin_load(key, path));
    rig.send([Event::Held(retried, false), Event::Held(deleted, false)]);
    rig.send([Event::Held(retried, true), Event::Filled(retried), Event::Held(retried, false)]);
    assert_eq!([2, 3].map(|key| rig.cache.is_pinned(block(key).file)), [true, false]);
    rig.scan(10..11);
    assert_eq!([1, 2, 3].map(|key| rig.locations(key)), [vec![MEMORY], vec![MEMORY], vec![]]);
}

#[test]
fn blocks_sink_through_the_tiers_and_rise_when_read() {
    let mut rig = Rig::new(150, &[150, 300]);
    rig.scan(0..9);
    let found = [0, 2, 6, 8].map(|key| rig.locations(key));
    assert_eq!(found, [vec![], vec![Location::Device(1)], vec![Location::Device(0)], vec![MEMORY]]);
    rig.scan(4..5);
    assert_eq!(rig.locations(4), [MEMORY, Location::Device(1)]);
    rig.scan(20..22);
    assert_eq!(rig.locations(4), [Location::Device(0)]);
}

#[test]
fn pinned_blocks_leave_memory_last_and_the_cache_never() {
    let mut rig = Rig::new(150, &[200]);
    rig.send([rule("hot", true, None)]);
    rig.load(1, "hot/a");
    rig.scan(10..20);
    assert_eq!(rig.locations(1), [MEMORY, Location::Device(0)]);
    rig.load(2, "hot/b");
    rig.load(3, "hotter");
    rig.scan(20..30);
    assert_eq!(
        [1, 2, 3].map(|key| rig.locations(key)),
        [vec![Location::Device(0)], vec![MEMORY, Location::Device(0)], vec![]]
    );
    rig.send([removed("hot")]);
    assert_eq!([1, 2].map(|key| rig.locations(key)), [[], []]);
}

/// Regression: a replaced version counted until something evicted it, which in an idle cache is never.
#[test]
fn a_pin_counts_only_the_versions_that_it_keeps() {
    let mut rig = Rig::new(300, &[]);
    rig.send([rule("hot", true, None)]);
    rig.load(1, "hot/a");
    rig.load(2, "hot/a");
    assert_eq!((rig.locations(1), rig.cache.rule_usage()[0].used_bytes), (vec![MEMORY], BLOCK));
}

#[test]
fn a_pinned_block_is_copied_to_a_device_and_counts_once() {
    let mut rig = Rig::new(300, &[300]);
    rig.send([rule("hot", true, None)]);
    rig.load(1, "hot/a");
    rig.load(2, "cold");
    rig.send([Event::Tick { now_ms: 50 }]);
    assert_eq!([1, 2].map(|key| rig.locations(key)), [vec![MEMORY, Location::Device(0)], vec![MEMORY]]);
    assert_eq!(rig.cache.rule_usage()[0].used_bytes, BLOCK);
    assert_eq!(rig.cache.handle([Event::Tick { now_ms: 100 }]).len(), 0);
    rig.send([Event::DeviceFailed(0)]);
    assert_eq!((rig.locations(1), rig.cache.rule_usage()[0].used_bytes), (vec![MEMORY], BLOCK));
}

#[test]
fn a_pinned_block_stays_in_memory_until_its_copy_is_written() {
    let mut rig = Rig::new(100, &[300]);
    rig.send([rule("hot", true, None)]);
    rig.load(1, "hot/a");
    let [Command::Store { target, .. }] = rig.cache.handle([Event::Tick { now_ms: 50 }])[..] else { panic!() };
    assert_eq!(rig.write(1, 64), None);
    rig.send([Event::Stored { target, bytes: Some(BLOCK) }]);
    assert_eq!((rig.last_answer(), rig.locations(1)), (Some(Ok(())), vec![Location::Device(0)]));
}

#[test]
fn a_pin_passes_to_the_next_version() {
    let mut rig = Rig::new(200, &[]);
    rig.send([rule("model", true, None)]);
    rig.load(1, "model");
    rig.load(2, "model");
    rig.send([rule("model", true, Some(1 << 40))]);
    rig.scan(10..20);
    assert_eq!([1, 2].map(|key| rig.locations(key)), [vec![], vec![MEMORY]]);
}

#[test]
fn a_quota_evicts_only_its_own_directory() {
    let mut rig = Rig::new(256, &[]);
    rig.load(1, "other");
    rig.send([rule("scan", false, Some(2 * BLOCK))]);
    rig.scan(10..20);
    assert_eq!([1, 17, 18, 19].map(|key| rig.locations(key).len()), [1, 0, 1, 1]);
}

#[test]
fn a_full_device_keeps_its_size_for_a_while() {
    let mut rig = Rig::new(150, &[1000]);
    rig.scan(0..6);
    rig.send([Event::DeviceFull(0)]);
    assert_eq!(rig.cache.device_usage(0).1, 4, "it loses nothing");
    rig.scan(6..12);
    assert!((3..=4).contains(&rig.cache.device_usage(0).1));
    rig.send([Event::Tick { now_ms: 60_000 }]);
    rig.scan(12..16);
    assert!(rig.cache.device_usage(0).1 >= 7);
}

#[test]
fn a_load_displaces_popular_blocks_and_a_scan_does_not() {
    for (eviction, is_load) in
        [Eviction::REUSE, Eviction::S3_FIFO, Eviction::LRFU].into_iter().flat_map(|one| [(one, false), (one, true)])
    {
        let mut rig = Rig::with_policy(eviction, 20 * 64, &[]);
        rig.scan(0..20);
        rig.send((0..100).map(|read| Event::Read(EntryId(1 + read % 20))));
        for key in 20..38 {
            let path = format!("new/{key}");
            rig.load(key, &path);
            rig.send(is_load.then(|| Event::Loaded(EntryId(rig.numbers), FilePath::new(MountId(1), &path))));
        }
        let cached = (20..38).filter(|key| rig.locations(*key) == [MEMORY]).count();
        assert!(if is_load { cached == 18 } else { cached <= 3 }, "{eviction}: {cached}");
        rig.send([Event::Tick { now_ms: 2_000 }]);
        assert!(rig.cache.preloaded.is_empty());
    }
}

#[test]
fn a_pinned_block_moves_again_some_time_after_its_move_has_failed() {
    let mut rig = Rig { file_bytes: None, ..Rig::new(96, &[1000]) };
    rig.send([rule("hot", true, None)]);
    rig.load(1, "hot");
    assert!(rig.request(BLOCK, Purpose::Load(None)).is_none_or(|answer| answer.is_err()));
    rig.file_bytes = Some(BLOCK);
    rig.send([Event::Tick { now_ms: 1_000 }]);
    assert_eq!(rig.locations(1), [MEMORY]);
    rig.send([Event::Tick { now_ms: 60_000 }]);
    rig.load(2, "other");
    assert_eq!(rig.locations(1), [Location::Device(0)]);
}

#[test]
fn a_device_that_was_made_smaller_drops_pinned_blocks_too() {
    let mut rig = Rig::new(64, &[150]);
    rig.send([rule("", true, None)]);
    let file = |key: u8| FilePath::new(MountId(1), &key.to_string());
    rig.send((0..4).map(|key| Event::Restored {
        id: EntryId(key.into()),
        device: 0,
        block: block(key),
        file: file(key),
        bytes: BLOCK,
    }));
    assert_eq!(rig.cache.device_usage(0), (2 * BLOCK, 2));
}

/// The end of its load once counted as a use, which made it a popular block.
#[test]
fn an_obsolete_pinned_version_is_evicted_first() {
    let mut rig = Rig::new(200, &[]);
    rig.send([rule("model", true, None)]);
    rig.load(1, "other");
    rig.load(2, "model");
    rig.send([Event::Loaded(EntryId(rig.numbers), FilePath::new(MountId(1), "model"))]);
    rig.load(3, "model");
    rig.send([Event::Tick { now_ms: 2_000 }]);
    rig.scan(10..11);
    assert_eq!([1, 2, 3].map(|key| rig.locations(key).len()), [1, 0, 1]);
}

#[test]
fn a_speculative_load_displaces_only_idle_blocks() {
    let mut rig = Rig::new(128, &[]);
    rig.load(1, "read-twice");
    rig.send([Event::Read(EntryId(rig.numbers))]);
    rig.load(2, "read-once");
    let once_ms = idle::IDLE_TIMEOUT_MS;
    let twice_ms = idle::REUSED_IDLE_TIMEOUT_MS;
    for (now_ms, is_granted, copies) in
        [(1, false, [1, 1]), (once_ms, true, [1, 0]), (twice_ms - 1, false, [1, 0]), (twice_ms, true, [0, 0])]
    {
        rig.send([Event::Tick { now_ms }]);
        assert_eq!(rig.request(BLOCK, Purpose::Speculation(None)).map(|answer| answer.is_ok()), Some(is_granted));
        assert_eq!([1, 2].map(|key| rig.locations(key).len()), copies, "at {now_ms} ms");
    }
}

#[test]
fn extra_copies_go_first_and_neither_to_a_device_nor_under_a_pin() {
    let mut rig = Rig::new(5 * 64, &[1024]);
    rig.send([rule("pinned", true, None)]);
    rig.load(1, "own");
    for key in [2, 3] {
        assert!(rig.cache.has_room_for_extra(BLOCK));
        rig.load(key, &format!("pinned/{key}"));
        rig.send([Event::Extra(EntryId(rig.numbers), true)]);
    }
    // Its owner has left.
    rig.send([Event::Extra(EntryId(rig.numbers), false)]);
    rig.scan(4..6);
    assert_eq!([1, 2, 3].map(|key| rig.locations(key)), [vec![MEMORY], vec![], vec![MEMORY]]);
    assert!(rig.cache.is_pinned(block(3).file) && !rig.cache.has_room_for_extra(BLOCK));
}

#[test]
fn extra_copies_take_nothing_of_a_quota() {
    let mut rig = Rig::new(8 * 64, &[]);
    rig.load(1, "d/own");
    rig.load(2, "d/extra");
    rig.send([Event::Extra(EntryId(rig.numbers), true), rule("d", false, Some(BLOCK))]);
    assert_eq!([1, 2].map(|key| rig.locations(key)), [[MEMORY]; 2]);
}

/// With a disk tier, the bytes of scratch files were once subtracted from those of `must-cache` files.
#[test]
fn fixed_memory_is_that_of_kept_files_and_of_pins_that_cannot_move() {
    for (tiers, expected_bytes) in [(vec![], 2 * BLOCK), (vec![1024], BLOCK)] {
        let mut rig = Rig::new(1024, &tiers);
        rig.send([rule("hot", true, None)]);
        rig.load(1, "hot/a");
        rig.put(2, "kept", Arrival::Written(Key::Provisional, Retention::Kept));
        rig.put(3, "scratch", Arrival::Written(Key::Scratch, Retention::Clean));
        assert_eq!(rig.cache.entries.memory().scratch_bytes, BLOCK);
        assert_eq!(rig.cache.fixed_memory_bytes(), expected_bytes, "with the tiers {tiers:?}");
    }
}

#[test]
fn first_blocks_are_those_of_the_large_current_files_of_a_mount() {
    let mut rig = Rig::new(1024, &[]);
    rig.load(1, "model");
    rig.load(2, "model");
    assert_eq!(rig.cache.first_blocks(MountId(1), BLOCK), [(block(2).file, FilePath::new(MountId(1), "model"))]);
    assert!(rig.cache.first_blocks(MountId(1), BLOCK + 1).is_empty());
    assert!(rig.cache.first_blocks(MountId(2), BLOCK).is_empty());
}

#[test]
fn blocks_are_copied_to_a_device_in_the_background_and_then_evicted_for_free() {
    let mut rig = Rig::new(5 * 64 + 32, &[1000]);
    rig.load(1, "read");
    rig.put(2, "written", Arrival::Written(Key::Provisional, Retention::Clean));
    rig.load(3, "deleted");
    rig.load(4, "replaced");
    rig.load(5, "replaced");
    rig.send([removed("deleted"), Event::Tick { now_ms: DELAY_MS - 1 }]);
    assert_eq!(rig.stores, 0);
    rig.send([Event::Tick { now_ms: DELAY_MS }]);
    assert_eq!([1, 2, 3, 4, 5].map(|key| rig.locations(key).len()), [2, 1, 1, 1, 2]);
    rig.send([Event::Rekeyed { from: block(2).file, to: block(6).file }, Event::Tick { now_ms: DELAY_MS + 50 }]);
    rig.scan(10..15);
    assert_eq!(([1, 5, 6].map(|key| rig.locations(key)), rig.stores), ([[Location::Device(0)]; 3].map(Vec::from), 3));
}

/// Regression: a full device took a block only when it left memory, so a crash lost all that a later job had read.
#[test]
fn a_full_device_makes_room_for_the_blocks_in_memory() {
    for eviction in Eviction::ALL {
        let mut rig = Rig::with_policy(eviction, 2 * 64 + 32, &[4 * 64 + 32]);
        for key in 0..8 {
            rig.scan(key..key + 1);
            rig.send([Event::Tick { now_ms: u64::from(key + 1) * DELAY_MS }]);
            assert_eq!(rig.locations(key), [MEMORY, Location::Device(0)], "{eviction}");
        }
        assert_eq!(rig.stores, 8, "{eviction}");
    }
}

#[test]
fn reads_in_memory_keep_the_file_of_their_block() {
    for eviction in Eviction::ALL {
        let mut rig = Rig::with_policy(eviction, 2048, &[4 * 64 + 32]);
        rig.load(0, "hot");
        for key in 1..12 {
            rig.send([Event::Tick { now_ms: u64::from(key) * DELAY_MS }, Event::Read(EntryId(1))]);
            assert_eq!(rig.locations(0), [MEMORY, Location::Device(0)], "{eviction}");
            rig.scan(key..key + 1);
        }
        assert_eq!(rig.stores, 11, "{eviction}");
    }
}

#[test]
fn a_block_whose_file_was_evicted_gets_another_only_after_a_read() {
    const HOUR_MS: u64 = 3_600_000;
    let mut rig = Rig::new(4 * 64 + 32, &[2 * 64 + 32]);
    rig.scan(0..4);
    (1..5).for_each(|hour| rig.send([Event::Tick { now_ms: hour * HOUR_MS }]));
    assert_eq!(([0, 1, 2, 3].map(|key| rig.locations(key).len()), rig.stores), ([1, 1, 2, 2], 4));
    rig.send([Event::Read(EntryId(2)), Event::Tick { now_ms: 5 * HOUR_MS }]);
    rig.scan(4..5);
    assert_eq!(([0, 1, 2, 3].map(|key| rig.locations(key).len()), rig.stores), ([0, 2, 1, 2], 5));

    let mut stores = Vec::new();
    for hour in 6..100 {
        rig.send((2..=5).map(|id| Event::Read(EntryId(id))).chain([Event::Tick { now_ms: hour * HOUR_MS }]));
        stores.push(rig.stores);
    }
    assert_eq!(stores[50], rig.stores, "blocks that take turns on a small device stop doing so");
}

#[test]
fn a_quota_counts_a_block_and_its_early_copy_once() {
    let mut rig = Rig::new(1024, &[1024]);
    rig.send([rule("scan", false, Some(2 * BLOCK))]);
    rig.scan(0..2);
    rig.send([Event::Tick { now_ms: DELAY_MS }]);
    assert_eq!([0, 1].map(|key| rig.locations(key).len()), [2, 2]);
    rig.scan(2..3);
    assert_eq!([0, 1].map(|key| rig.locations(key).len()), [0, 2]);
}

#[test]
fn a_block_that_keeps_growing_is_written_a_few_times() {
    let mut rig = Rig::new(1024, &[1024]);
    rig.load(1, "f");
    (1..=600).for_each(|second| rig.send([Event::Filled(EntryId(1)), Event::Tick { now_ms: second * 1000 }]));
    assert!((5..=10).contains(&rig.stores), "{}", rig.stores);
}

#[test]
fn a_stop_copies_at_once_and_displaces_older_blocks() {
    let mut rig = Rig::new(2 * 64 + 32, &[3 * 64 + 32]);
    rig.scan(0..4);
    rig.send([Event::Stopping]);
    assert!(rig.cache.is_flushed());
    assert_eq!([0, 1, 2, 3].map(|key| rig.locations(key).len()), [0, 1, 2, 2]);
}

#[test]
fn the_file_of_a_renamed_block_takes_the_key_that_is_asked_for() {
    let mut rig = Rig::new(1024, &[1024]);
    let [old, stale, new] = [1, 2, 3].map(|key| block(key).file);
    rig.send([Event::OtherKey(old, stale), Event::OtherKey(old, new)]);
    rig.load(1, "f");
    rig.send([Event::Tick { now_ms: DELAY_MS }]);
    for (asked, expected) in [(stale, 1), (new, 3), (old, 1)] {
        rig.send([Event::Asked(asked)]);
        assert_eq!(Vec::from_iter((1..=3).filter(|key| rig.cache.stored(block(*key)).is_some())), [expected]);
    }
}
