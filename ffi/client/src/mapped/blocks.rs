//! The blocks that this process has mapped. Each is mapped once, and warm reads find it without taking a lock.
//!
//! Each block has one [`Slot`] in a process, shared by all files open on it. A file finds its slots by block index, the
//! cache by block id. The cache may unmap a slot's block to make room for others, while files keep the slot. Readers
//! hold a read lock on the slot while they copy, and never wait for that lock.

use crate::config::MAPPED_INDEX_MAX;
use crate::error::Error;
use crate::mapped::mapping::MappedBlock;
use crate::stats::{Stats, add};
use citius_wire::{BlockId, FileKey};
use core::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

/// Number of slots allocated together.
const SEGMENT_SLOTS: usize = 64;
/// The cache removes unused slots when it has this many, or twice as many as were left after the last removal.
const KNOWN_MIN: usize = 1024;
/// How long a recalled block that is in use stays mapped. The worker evicts others meanwhile, if it has any.
const RECALL_DELAY_MAX: Duration = Duration::from_secs(2);

/// One block, mapped or not.
#[derive(Default)]
pub(crate) struct Slot {
    block: RwLock<Option<Arc<MappedBlock>>>,
    /// Held while a call maps the block, so that others wait for the result instead of mapping it too. Contains the
    /// time and error of the last failure, for the calls that waited for it.
    pub(crate) map_lock: futures::lock::Mutex<Option<(Instant, Error)>>,
    /// Whether the block was read since the cache last considered it for eviction.
    is_referenced: Flag,
    /// Reads that were sent to the worker, and the bytes that they requested.
    reads: AtomicU32,
    read_bytes: AtomicU64,
    /// Whether the worker refused to let this block be mapped.
    pub(crate) is_unmappable: Flag,
    /// Whether a read timed out waiting for the block. Reads then no longer wait for it; it is mapped when it is
    /// complete.
    pub(crate) is_late: Flag,
    /// Whether the worker waited for the under-store when the block was last mapped.
    pub(crate) was_fetched: Flag,
    /// Whether a view of the block was asked for. Forked processes then inherit its mappings.
    pub(crate) is_viewed: Flag,
}

/// A boolean that threads share. It orders no other accesses to memory.
#[derive(Default)]
pub(crate) struct Flag(AtomicBool);

impl Flag {
    pub(crate) fn get(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn set(&self, value: bool) {
        self.0.store(value, Ordering::Relaxed);
    }
}

impl Slot {
    /// The mapped block, for readers that must not wait. `None` if it is not mapped or is just being replaced.
    pub(crate) fn try_read(&self) -> Option<RwLockReadGuard<'_, Option<Arc<MappedBlock>>>> {
        let guard = self.block.try_read()?;
        guard.as_ref()?;
        // Written only if it changes, so that readers on many cores can share the cache line.
        if !self.is_referenced.get() {
            self.is_referenced.set(true);
        }
        Some(guard)
    }

    /// The mapped block, to be held for longer than one read.
    pub(crate) fn block(&self) -> Option<Arc<MappedBlock>> {
        self.is_referenced.set(true);
        self.block.read().clone()
    }

    /// Unmaps `block`, if it is still the one in this slot.
    pub(crate) fn unmap(&self, block: &Arc<MappedBlock>) {
        let mut current = self.block.write();
        if current.as_ref().is_some_and(|current| Arc::ptr_eq(current, block)) {
            *current = None;
        }
    }

    /// Counts a read that is sent to the worker. Returns the reads so far and the bytes that they requested.
    pub(crate) fn count_read(&self, bytes: u64) -> (u32, u64) {
        let reads = self.reads.fetch_add(1, Ordering::Relaxed).saturating_add(1);
        (reads, self.read_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes)
    }

    /// Unlike a read, asking does not count as a use of the block.
    pub(crate) fn is_mapped(&self) -> bool {
        self.block.try_read().is_some_and(|block| block.is_some())
    }
}

/// The slots of one version of a file, by block index. Until a block is mapped, the table takes little more than a
/// pointer.
pub(crate) struct SlotTable {
    file: FileKey,
    segments: OnceLock<Box<[Segment]>>,
    block_count: u32,
}

type Segment = OnceLock<Box<[OnceLock<Arc<Slot>>]>>;

impl SlotTable {
    pub(crate) fn new(file: FileKey, block_count: u32) -> Self {
        Self { file, segments: OnceLock::new(), block_count }
    }

    /// The slot of a block, if there is one yet.
    pub(crate) fn get(&self, index: u32) -> Option<&Arc<Slot>> {
        let index = index as usize;
        self.segments.get()?.get(index / SEGMENT_SLOTS)?.get()?.get(index % SEGMENT_SLOTS)?.get()
    }

    /// The slot of a block, created if needed. `None` past the end of the file or past [`MAPPED_INDEX_MAX`].
    pub(crate) fn get_or_make(&self, index: u32, cache: &BlockCache) -> Option<&Arc<Slot>> {
        if index >= MAPPED_INDEX_MAX.min(self.block_count) {
            return None;
        }
        let segments = self.segments.get_or_init(|| {
            let count = (self.block_count.min(MAPPED_INDEX_MAX) as usize).div_ceil(SEGMENT_SLOTS);
            (0..count).map(|_| OnceLock::new()).collect()
        });
        let position = index as usize;
        let slots = segments[position / SEGMENT_SLOTS].get_or_init(|| {
            let first = position / SEGMENT_SLOTS * SEGMENT_SLOTS;
            (first..(first + SEGMENT_SLOTS).min(self.block_count as usize)).map(|_| OnceLock::new()).collect()
        });
        let id = BlockId { file: self.file, index };
        Some(slots[position % SEGMENT_SLOTS].get_or_init(|| cache.slot(id)))
    }
}

/// The slots of all blocks in this process, and a bounded number of mapped ones. To make room, the CLOCK algorithm
/// (Corbató 1968) unmaps a block that was not read since the clock hand last passed it.
pub(crate) struct BlockCache {
    mapped_max: usize,
    state: Mutex<CacheState>,
}

#[derive(Default)]
struct CacheState {
    known: HashMap<BlockId, Weak<Slot>>,
    prune_at: usize,
    clock: VecDeque<Arc<Slot>>,
}

impl BlockCache {
    pub(crate) fn new(mapped_max: usize) -> Self {
        Self { mapped_max, state: Mutex::new(CacheState { prune_at: KNOWN_MIN, ..CacheState::default() }) }
    }

    fn slot(&self, id: BlockId) -> Arc<Slot> {
        let mut state = self.state.lock();
        if let Some(slot) = state.known.get(&id).and_then(Weak::upgrade) {
            return slot;
        }
        if state.known.len() >= state.prune_at {
            state.known.retain(|_, slot| slot.strong_count() > 0);
            state.prune_at = (state.known.len() * 2).max(KNOWN_MIN);
        }
        let slot = Arc::new(Slot::default());
        state.known.insert(id, Arc::downgrade(&slot));
        slot
    }

    /// Unmaps all blocks of a file, including those mapped through other handles.
    pub(crate) fn unmap_file(&self, file: FileKey) {
        let slots: Vec<_> = {
            let state = self.state.lock();
            state.known.iter().filter(|(id, _)| id.file == file).filter_map(|(_, slot)| slot.upgrade()).collect()
        };
        for slot in slots {
            let block = slot.block.write().take();
            drop(block);
        }
    }

    /// Unmaps all blocks that are not being read now. As long as a block is mapped here, its worker cannot reuse the
    /// memory, even after evicting the block. Blocks that are still resident are cheap to map again.
    ///
    /// Returns whether any block was unmapped.
    pub(crate) fn unmap_idle(&self, stats: &Stats) -> bool {
        let mut unmapped = Vec::new();
        for slot in &self.state.lock().clock {
            let Some(mut block) = slot.block.try_write() else { continue };
            // A view keeps its block mapped, so removing it here would free nothing.
            unmapped.extend(block.take_if(|block| Arc::strong_count(block) == 1));
        }
        add(&stats.unmaps, unmapped.len() as u64);
        !unmapped.is_empty()
    }

    /// Unmaps the blocks whose memfds are in `recalled`, which has the time of each recall. Returns false if one was
    /// left for a later call, because it was read since the last, or its reader has not yet reached its end.
    pub(crate) fn unmap_recalled(&self, recalled: &HashMap<u64, Instant>, stats: &Stats) -> bool {
        let slots: Vec<_> = self.state.lock().clock.iter().cloned().collect();
        let mut is_done = true;
        for slot in slots {
            let is_referenced = slot.is_referenced.0.swap(false, Ordering::Relaxed);
            let Some(block) = slot.block.read().clone() else { continue };
            let Some(since) = recalled.get(&block.inode) else { continue };
            let is_in_use = is_referenced || !block.is_end_read() && block.mapped_at.elapsed() < RECALL_DELAY_MAX;
            if is_in_use && block.mapped_at.max(*since).elapsed() < RECALL_DELAY_MAX {
                is_done = false;
            } else {
                slot.unmap(&block);
                add(&stats.unmaps, 1);
            }
        }
        is_done
    }

    /// Puts a newly mapped block into its slot, and unmaps others if there are too many. The caller holds `map_lock`.
    pub(crate) fn insert(&self, slot: &Arc<Slot>, block: Arc<MappedBlock>, stats: &Stats) {
        *slot.block.write() = Some(block);
        // Only a read sets this flag, so that blocks mapped ahead and never read are unmapped first.
        slot.is_referenced.set(false);
        // If the block is unmapped later, counting starts again.
        slot.reads.store(0, Ordering::Relaxed);
        slot.read_bytes.store(0, Ordering::Relaxed);
        slot.is_late.set(false);
        let mut unmapped = Vec::new();
        {
            let mut state = self.state.lock();
            // The slot is still in the queue if its block was unmapped because it was corrupt.
            if !state.clock.iter().any(|known| Arc::ptr_eq(known, slot)) {
                state.clock.push_back(slot.clone());
            }
            // Each slot is visited at most twice: once to clear its flag, once to evict it.
            let mut visits = state.clock.len() * 2;
            while state.clock.len() > self.mapped_max && visits > 0 {
                visits -= 1;
                let Some(candidate) = state.clock.pop_front() else { break };
                let is_kept = Arc::ptr_eq(&candidate, slot) || candidate.is_referenced.0.swap(false, Ordering::Relaxed);
                let taken = if is_kept { None } else { candidate.block.try_write().map(|mut block| block.take()) };
                match taken {
                    Some(block) => unmapped.extend(block),
                    None => state.clock.push_back(candidate),
                }
            }
        }
        add(&stats.unmaps, unmapped.len() as u64);
        // Dropped after the lock is released, since unmapping 64 MiB of 4 KiB pages takes a while.
        drop(unmapped);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::{MemfdFlags, SealFlags};

    fn block() -> Arc<MappedBlock> {
        let fd = rustix::fs::memfd_create("test", MemfdFlags::ALLOW_SEALING | MemfdFlags::CLOEXEC).unwrap();
        rustix::fs::ftruncate(&fd, 4096).unwrap();
        rustix::fs::fcntl_add_seals(&fd, SealFlags::SHRINK | SealFlags::WRITE).unwrap();
        Arc::new(MappedBlock::new(&fd, 0, 4096, vec![crc32fast::hash(&[0; 4096])]).unwrap())
    }

    fn id(index: u32) -> BlockId {
        BlockId { file: FileKey([1; 16]), index }
    }

    #[test]
    fn unmaps_blocks_that_are_not_read_when_full() {
        let cache = BlockCache::new(4);
        let stats = Stats::default();
        let slots: Vec<_> = (0..20).map(|i| cache.slot(id(i))).collect();
        for slot in &slots {
            cache.insert(slot, block(), &stats);
            assert!(slots[0].try_read().is_some(), "a block that is read each time stays mapped");
            assert!(slots.iter().filter(|slot| slot.block.read().is_some()).count() <= 4);
        }
        assert_eq!(stats.snapshot().unmaps, 16);
    }

    #[test]
    fn keeps_blocks_being_read_and_shares_slots() {
        let cache = BlockCache::new(1);
        let stats = Stats::default();
        let first = cache.slot(id(0));
        assert!(Arc::ptr_eq(&first, &cache.slot(id(0))));
        cache.insert(&first, block(), &stats);
        let reading = first.try_read().unwrap();
        cache.insert(&cache.slot(id(1)), block(), &stats);
        assert!(reading.is_some() && first.block.read().is_some());
    }

    #[test]
    fn unmaps_only_blocks_of_the_given_file() {
        let cache = BlockCache::new(4);
        let stats = Stats::default();
        let mine = [cache.slot(id(0)), cache.slot(id(7))];
        let other = cache.slot(BlockId { file: FileKey([2; 16]), index: 0 });
        for slot in mine.iter().chain([&other]) {
            cache.insert(slot, block(), &stats);
        }
        cache.unmap_file(FileKey([1; 16]));
        assert!(mine.iter().all(|slot| slot.block().is_none()) && other.block().is_some());
    }

    #[test]
    fn unmaps_all_idle_blocks() {
        let cache = BlockCache::new(4);
        let stats = Stats::default();
        let slots: Vec<_> = (0..4).map(|i| cache.slot(id(i))).collect();
        slots.iter().for_each(|slot| cache.insert(slot, block(), &stats));
        let view = slots[1].block().unwrap();
        let reading = slots[2].try_read().unwrap();
        assert!(cache.unmap_idle(&stats) && !cache.unmap_idle(&stats));
        assert!(slots[0].block().is_none() && slots[3].block().is_none());
        assert!(Arc::ptr_eq(&view, &slots[1].block().unwrap()) && reading.is_some());
        assert_eq!(stats.snapshot().unmaps, 2);
        slots[0].count_read(7);
        cache.insert(&slots[0], block(), &stats);
        assert!(slots[0].block().is_some() && slots[0].count_read(8) == (1, 8));
    }

    #[test]
    fn removes_unused_slots() {
        let cache = BlockCache::new(1);
        for i in 0..10 * KNOWN_MIN as u32 {
            drop(cache.slot(id(i)));
        }
        assert!(cache.state.lock().known.len() <= KNOWN_MIN);
    }

    #[test]
    fn slot_table_ends_with_the_file() {
        let cache = BlockCache::new(1);
        let table = SlotTable::new(FileKey([1; 16]), 130);
        assert!(table.get(0).is_none());
        for index in [0, 63, 64, 129] {
            let slot = table.get_or_make(index, &cache).unwrap();
            assert!(Arc::ptr_eq(slot, table.get(index).unwrap()));
        }
        assert!(table.get_or_make(130, &cache).is_none() && table.get(1).is_none());
    }
}
