//! The index of the blocks of one shard. It is pure: it holds the memory of blocks, and never touches it.
//!
//! ```text
//!            insert            begin_fetch         complete_fetch
//! (absent) ---------> missing ------------> in flight ------------> valid       each grain
//!                        ^                     |
//!                        +----- fail_fetch ----+
//! ```
//!
//! Invariants, which [`BlockIndex::validate`] checks:
//! - A grain is never both valid and in flight.
//! - Each block is in the list of its file once.
//!
//! A fetch names the generation of its block's slot. So a fetch that ends after its block was removed changes no other
//! block.

use super::entry::{BlockStat, Entry, sectors_of};
use super::grains::grains_of;
use super::key_hash;
use super::prefetch::prefetch;
use citius_wire::units::{GRAIN_BYTES, SECTOR_BYTES};
use citius_wire::{BlockId, FileKey};
use core::ops::Range;
use hashbrown::HashTable;

/// The blocks of one shard. `M` is a counted reference to the memory of a block.
pub struct BlockIndex<M> {
    slots: Vec<Slot<M>>,
    vacant: Vec<u32>,
    by_id: HashTable<u32>,
    by_file: HashTable<FileBlocks>,
}

struct Slot<M> {
    /// Counts the blocks that have used this slot.
    generation: u32,
    entry: Option<Box<Entry<M>>>,
}

/// The resident blocks of one file, as a list through their entries.
#[derive(Debug)]
struct FileBlocks {
    file: FileKey,
    newest: u32,
}

/// Cached bytes.
#[derive(Debug)]
pub struct Hit<'a, M> {
    /// The block's memory.
    pub memory: &'a M,
    /// The requested range, widened to whole sectors and clipped to the block.
    pub range: Range<u32>,
    /// The checksum of each sector of `range`.
    pub crcs: &'a [u32],
}

/// The result of [`BlockIndex::locate`]. Valid as long as the block is resident.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Located {
    slot: u32,
    generation: u32,
    range: Range<u32>,
}

/// A fetch of some grains of a block. No other fetch can include them. End it with `complete_fetch` or `fail_fetch`.
#[derive(Debug, PartialEq, Eq)]
#[must_use = "grains stay in flight until the fetch is completed or failed"]
pub struct Fetch {
    slot: u32,
    generation: u32,
    grains: Range<u32>,
    bytes: Range<u32>,
}

impl Fetch {
    /// The bytes to fetch, within the block: whole grains, except at the block's end.
    pub fn bytes(&self) -> Range<u32> {
        self.bytes.clone()
    }
}

impl<M> Default for BlockIndex<M> {
    fn default() -> Self {
        Self { slots: Vec::new(), vacant: Vec::new(), by_id: HashTable::new(), by_file: HashTable::new() }
    }
}

/// Lookups.
impl<M> BlockIndex<M> {
    /// Returns the bytes at `offset` if all of them are valid. Takes constant time, and allocates nothing.
    ///
    /// Bytes past the end of the block are ignored, so a range that is entirely past the end is an empty hit. After a
    /// miss, [`missing`](Self::missing) returns the ranges to fetch.
    pub fn lookup(&self, id: BlockId, offset: u32, len: u32) -> Option<Hit<'_, M>> {
        let located = self.locate(id, offset, len, |_| {})?;
        Some(self.hit(&located).expect("just located"))
    }

    /// First half of [`lookup`](Self::lookup): finds the bytes, and prefetches their checksums into the CPU cache. A
    /// cache miss costs 90 ns (measured with 4 KiB reads of 1 GiB). Locate all reads of a batch before the first
    /// [`hit`](Self::hit), so that their cache misses overlap. `found` gets the block even if bytes are missing.
    pub fn locate(&self, id: BlockId, offset: u32, len: u32, found: impl FnOnce(&M)) -> Option<Located> {
        let slot = self.find(id)?;
        let entry = self.entry(slot);
        found(&entry.memory);
        let range = clip(offset, len, entry.length);
        if !entry.has(&range) {
            return None;
        }
        prefetch(&entry.crcs, sectors_of(&range).start);
        Some(Located { slot, generation: self.slots[slot as usize].generation, range })
    }

    /// Second half of [`lookup`](Self::lookup): returns the located bytes if they are still valid.
    pub fn hit(&self, located: &Located) -> Option<Hit<'_, M>> {
        let cell = &self.slots[located.slot as usize];
        let range = &located.range;
        let entry = cell.entry.as_ref().filter(|entry| cell.generation == located.generation && entry.has(range))?;
        let sector = SECTOR_BYTES as u32;
        let start = range.start / sector * sector;
        let end = if range.is_empty() { start } else { range.end.next_multiple_of(sector).min(entry.length) };
        Some(Hit { memory: &entry.memory, range: start..end, crcs: &entry.crcs[sectors_of(range)] })
    }

    /// The properties of a block.
    pub fn stat(&self, id: BlockId) -> Option<BlockStat> {
        Some(self.entry(self.find(id)?).stat())
    }

    /// The memory of a block.
    pub fn memory(&self, id: BlockId) -> Option<&M> {
        Some(&self.entry(self.find(id)?).memory)
    }

    /// The checksums of all sectors of a complete block, to send with its descriptor.
    pub fn crcs(&self, id: BlockId) -> Option<&[u32]> {
        let entry = self.entry(self.find(id)?);
        entry.is_complete.then_some(&*entry.crcs)
    }

    /// The resident blocks of a file, in no particular order.
    pub fn blocks_of(&self, file: FileKey) -> impl Iterator<Item = BlockStat> + '_ {
        let newest =
            self.by_file.find(key_hash::of_file(file), |blocks| blocks.file == file).map(|blocks| blocks.newest);
        std::iter::successors(newest, |slot| self.entry(*slot).older_sibling).map(|slot| self.entry(slot).stat())
    }

    /// All resident blocks with their memory, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = (BlockId, &M)> {
        self.slots.iter().filter_map(|slot| slot.entry.as_ref()).map(|entry| (entry.id, &entry.memory))
    }

    /// Number of resident blocks.
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Whether no block is resident.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// The valid bytes of a block. Adjacent grains are merged.
    pub fn valid_ranges(&self, id: BlockId) -> Vec<Range<u32>> {
        let Some(entry) = self.find(id).map(|slot| self.entry(slot)) else { return Vec::new() };
        entry.ranges_of((0..entry.grain_count()).filter(|grain| entry.valid.contains(*grain)))
    }
}

/// Changes.
impl<M> BlockIndex<M> {
    /// Adds a block without valid grains. Returns the memory if the block is already resident.
    pub fn insert(&mut self, id: BlockId, length: u32, memory: M) -> Result<(), M> {
        if self.find(id).is_some() {
            return Err(memory);
        }
        let slot = self.vacant.pop().unwrap_or_else(|| {
            self.slots.push(Slot { generation: 0, entry: None });
            self.slots.len() as u32 - 1
        });
        self.slots[slot as usize].entry = Some(Box::new(Entry::new(id, length, memory)));
        self.link(slot);
        Ok(())
    }

    /// Replaces the memory of a block, for example when a small object moves to a memfd. Returns the old memory.
    ///
    /// The new memory must have the same valid bytes. Returns `None` and changes nothing if the block is not resident
    /// or has fetches in flight.
    pub fn replace_memory(&mut self, id: BlockId, memory: M) -> Option<M> {
        let slot = self.find(id)?;
        let entry = self.entry_mut(slot);
        if entry.fetches > 0 {
            return None;
        }
        Some(std::mem::replace(&mut entry.memory, memory))
    }

    /// Removes a block, even if it is being fetched.
    pub fn remove(&mut self, id: BlockId) -> Option<M> {
        let slot = self.find(id)?;
        self.unlink(slot);
        let cell = &mut self.slots[slot as usize];
        cell.generation = cell.generation.wrapping_add(1);
        self.vacant.push(slot);
        Some(cell.entry.take().expect("a listed slot has a block").memory)
    }

    /// Moves the blocks of the key `old` to the key `new`, for example when a written file is persisted.
    ///
    /// Fetches in flight continue. Blocks that were already resident under the new key are removed.
    pub fn rekey(&mut self, old: FileKey, new: FileKey) {
        if old == new {
            return;
        }
        let ids: Vec<BlockId> = self.blocks_of(old).map(|stat| stat.id).collect();
        for id in ids {
            let renamed = BlockId { file: new, index: id.index };
            self.remove(renamed);
            let slot = self.find(id).expect("just listed");
            self.unlink(slot);
            self.entry_mut(slot).id = renamed;
            self.link(slot);
        }
    }
}

/// Fetches. Each grain is in at most one fetch, however many readers wait for it.
impl<M> BlockIndex<M> {
    /// The parts of `range` that are neither valid nor in flight, as ranges of whole grains. Adjacent grains are
    /// merged.
    ///
    /// Empty if everything is valid or in flight, or if the block is not resident.
    pub fn missing(&self, id: BlockId, range: Range<u32>) -> Vec<Range<u32>> {
        let Some(slot) = self.find(id) else { return Vec::new() };
        let entry = self.entry(slot);
        let grains = grains_of(&clip(range.start, range.end.saturating_sub(range.start), entry.length));
        entry.ranges_of(grains.filter(|grain| !entry.valid.contains(*grain) && !entry.in_flight.contains(*grain)))
    }

    /// Whether any byte of `range` is in flight. A reader for whom nothing is missing then has to wait.
    pub fn is_in_flight(&self, id: BlockId, range: Range<u32>) -> bool {
        self.find(id).is_some_and(|slot| self.entry(slot).in_flight.contains_any(grains_of(&range)))
    }

    /// Starts a fetch of a range that [`missing`](Self::missing) returned, or of whole grains within it.
    ///
    /// Returns `None` if the block is not resident, or if a grain of the range is valid or in flight.
    pub fn begin_fetch(&mut self, id: BlockId, range: Range<u32>) -> Option<Fetch> {
        let slot = self.find(id)?;
        let generation = self.slots[slot as usize].generation;
        let entry = self.entry_mut(slot);
        let grains = grains_of(&range);
        if range.is_empty() || range.end > entry.length {
            return None;
        }
        if entry.valid.contains_any(grains.clone()) || entry.in_flight.contains_any(grains.clone()) {
            return None;
        }
        let bytes = entry.bytes_of(&grains);
        entry.in_flight.insert(grains.clone());
        entry.fetches += 1;
        Some(Fetch { slot, generation, grains, bytes })
    }

    /// Splits the first `bytes` bytes off a fetch, so that they can end on their own.
    ///
    /// # Panics
    /// Unless they are whole grains, and both parts have some.
    pub fn split_fetch(&mut self, fetch: &mut Fetch, bytes: u32) -> Fetch {
        let (start, end) = (fetch.bytes.start, fetch.bytes.start + bytes);
        assert!(bytes > 0 && (bytes as usize).is_multiple_of(GRAIN_BYTES) && end < fetch.bytes.end);
        let first = Fetch { grains: grains_of(&(start..end)), bytes: start..end, ..*fetch };
        (fetch.grains.start, fetch.bytes.start) = (first.grains.end, end);
        if let Some(entry) = self.entry_of(fetch) {
            entry.fetches += 1;
        }
        first
    }

    /// Ends a successful fetch, whose bytes are in the block's memory. `crcs` are the checksums of its sectors.
    ///
    /// # Panics
    /// If there is not one checksum for each sector.
    #[allow(clippy::needless_pass_by_value, reason = "a fetch ends once")]
    pub fn complete_fetch(&mut self, fetch: Fetch, crcs: &[u32]) {
        let sectors = sectors_of(&fetch.bytes);
        assert_eq!(crcs.len(), sectors.len(), "one checksum for each sector of {:?}", fetch.bytes);
        let Some(entry) = self.end_fetch(&fetch) else { return };
        entry.valid.insert(fetch.grains);
        entry.crcs[sectors].copy_from_slice(crcs);
        entry.is_complete = entry.valid.len() == entry.grain_count();
    }

    /// Ends a failed fetch: its grains are missing again.
    #[allow(clippy::needless_pass_by_value, reason = "a fetch ends once")]
    pub fn fail_fetch(&mut self, fetch: Fetch) {
        self.end_fetch(&fetch);
    }

    /// Takes the grains of a fetch out of flight, and returns its block, if that is still resident.
    fn end_fetch(&mut self, fetch: &Fetch) -> Option<&mut Entry<M>> {
        let entry = self.entry_of(fetch)?;
        assert!(entry.in_flight.contains_all(fetch.grains.clone()), "a fetch ends once");
        entry.in_flight.remove(fetch.grains.clone());
        entry.fetches -= 1;
        Some(entry)
    }
}

impl<M> BlockIndex<M> {
    fn entry_of(&mut self, fetch: &Fetch) -> Option<&mut Entry<M>> {
        let slot = &mut self.slots[fetch.slot as usize];
        if slot.generation == fetch.generation { slot.entry.as_deref_mut() } else { None }
    }

    fn find(&self, id: BlockId) -> Option<u32> {
        self.by_id.find(key_hash::of_block(id), |slot| self.entry(*slot).id == id).copied()
    }

    fn entry(&self, slot: u32) -> &Entry<M> {
        self.slots[slot as usize].entry.as_ref().expect("a listed slot has a block")
    }

    fn entry_mut(&mut self, slot: u32) -> &mut Entry<M> {
        self.slots[slot as usize].entry.as_mut().expect("a listed slot has a block")
    }

    /// Adds a block to the lookup table and to the list of its file.
    fn link(&mut self, slot: u32) {
        let id = self.entry(slot).id;
        let slots = &self.slots;
        let hash_of_slot = |slot: &u32| key_hash::of_block(slots[*slot as usize].entry.as_ref().expect("listed").id);
        self.by_id.insert_unique(key_hash::of_block(id), slot, hash_of_slot);
        let hash = key_hash::of_file(id.file);
        let older = match self.by_file.find_mut(hash, |blocks| blocks.file == id.file) {
            Some(blocks) => Some(std::mem::replace(&mut blocks.newest, slot)),
            None => {
                let blocks = FileBlocks { file: id.file, newest: slot };
                self.by_file.insert_unique(hash, blocks, |blocks| key_hash::of_file(blocks.file));
                None
            }
        };
        if let Some(older) = older {
            self.entry_mut(older).newer_sibling = Some(slot);
        }
        let entry = self.entry_mut(slot);
        (entry.older_sibling, entry.newer_sibling) = (older, None);
    }

    fn unlink(&mut self, slot: u32) {
        let Entry { id, older_sibling: older, newer_sibling: newer, .. } = *self.entry(slot);
        let found = self.by_id.find_entry(key_hash::of_block(id), |other| *other == slot);
        found.expect("a block is listed under its id").remove();
        if let Some(older) = older {
            self.entry_mut(older).newer_sibling = newer;
        }
        if let Some(newer) = newer {
            self.entry_mut(newer).older_sibling = older;
            return;
        }
        // It was the newest block of its file.
        let found = self.by_file.find_entry(key_hash::of_file(id.file), |blocks| blocks.file == id.file);
        let mut found = found.expect("a block is listed under its file");
        match older {
            Some(older) => found.get_mut().newest = older,
            None => drop(found.remove()),
        }
    }

    /// Checks all invariants, for tests and the simulator.
    ///
    /// # Panics
    /// If an invariant does not hold.
    pub fn validate(&self) {
        let entries =
            || self.slots.iter().enumerate().filter_map(|(slot, cell)| Some((slot as u32, cell.entry.as_ref()?)));
        assert_eq!(entries().count(), self.by_id.len());
        assert_eq!(self.vacant.len() + self.by_id.len(), self.slots.len());
        let mut listed = 0;
        for blocks in &self.by_file {
            assert!(self.entry(blocks.newest).newer_sibling.is_none());
            let mut slot = Some(blocks.newest);
            while let Some(at) = slot {
                assert_eq!(self.entry(at).id.file, blocks.file);
                if let Some(older) = self.entry(at).older_sibling {
                    assert_eq!(self.entry(older).newer_sibling, Some(at));
                }
                listed += 1;
                assert!(listed <= self.by_id.len(), "a list of blocks has a loop");
                slot = self.entry(at).older_sibling;
            }
        }
        assert_eq!(listed, self.by_id.len());
        for (slot, entry) in entries() {
            assert_eq!(self.find(entry.id), Some(slot));
            let grains = 0..entry.grain_count();
            assert!(grains.clone().all(|grain| !(entry.valid.contains(grain) && entry.in_flight.contains(grain))));
            assert_eq!(entry.is_complete, entry.valid.contains_all(grains.clone()));
            assert_eq!(entry.fetches == 0, !entry.in_flight.contains_any(grains));
            assert_eq!(entry.crcs.len(), (entry.length as usize).div_ceil(SECTOR_BYTES));
        }
    }
}

/// The part of `len` bytes at `offset` that lies within a block of `length` bytes.
fn clip(offset: u32, len: u32, length: u32) -> Range<u32> {
    let start = offset.min(length);
    start..start.saturating_add(len).min(length)
}

const _: () = assert!(GRAIN_BYTES.is_multiple_of(SECTOR_BYTES), "a grain is made of whole sectors");
