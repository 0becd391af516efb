//! The catalog: which block is where in the kept memfds, and the checksums of its sectors. It is a memfd itself, which
//! shards write through a mapping. So it costs no system call, and is up to date whenever the worker dies.
//!
//! ```text
//! catalog, in 32-bit words:  | cluster id (4) | last erasure (2) | cell | cell | ... | 0
//! cell:                      | words of the cell | bytes of the label | CRC32 of the label | label | CRC32 of each sector |
//! label, in bytes:           | file key (16) | place (8) | memfd (8) | serial (8) | slot | length | block index | mount | path |
//! ```
//!
//! Invariants:
//! - A cell never changes its size, which is a power of two. It is free if its label has 0 bytes.
//! - The size of the label is written last and cleared first, so a death at any moment leaves only whole records.
//! - A sector that is not cached has the checksum 0. One in 2^32 cached sectors has it too, and is fetched again.

#![allow(unsafe_code)]

use super::MemfdId;
use crate::cache::FilePath;
use crate::index::join_adjacent;
use citius_wire::units::{GRAIN_BYTES, SECTOR_BYTES};
use citius_wire::{BlockId, ClusterId, FileKey, MountId, Place};
use core::ops::Range;
use memmap2::MmapRaw;
use parking_lot::Mutex;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use std::sync::atomic::{AtomicU32, AtomicU64};

const WORD_BYTES: usize = 4;
const HEADER_WORDS: usize = (size_of::<ClusterId>() + size_of::<u64>()) / WORD_BYTES;
// Positions within a cell.
const CELL_WORDS: usize = 0;
const LABEL_BYTES: usize = 1;
const LABEL_CRC: usize = 2;
const LABEL: usize = 3;

/// A block and the location of its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Label {
    pub(crate) block: BlockId,
    pub(crate) length: u32,
    /// Determines the shard.
    pub(crate) place: Place,
    /// Determines pins and quotas.
    pub(crate) file: FilePath,
    /// Higher for later blocks.
    pub(crate) serial: u64,
    pub(crate) memfd: MemfdId,
    /// The place in the memfd, as the memory tier numbers it.
    pub(crate) slot: u32,
}

/// The catalog of a worker, shared by its shards.
pub(super) struct Catalog {
    mapping: MmapRaw,
    cells: Mutex<FreeCells>,
}

struct FreeCells {
    /// Their positions, by the logarithm of their size.
    by_size: [Vec<usize>; u32::BITS as usize],
    /// The position after the last cell.
    end: usize,
}

/// The record of a block. It is erased when it is dropped, which must happen before the block's memory is reused.
pub(crate) struct Record {
    catalog: Arc<Catalog>,
    cell: usize,
    crcs: Range<usize>,
}

impl Catalog {
    /// Maps a new or inherited memfd, with at least `bytes_min` bytes. Only the part that is used takes memory.
    pub(super) fn map(memfd: &OwnedFd, bytes_min: u64) -> io::Result<Arc<Self>> {
        let bytes = bytes_min.max(rustix::fs::fstat(memfd)?.st_size as u64).next_multiple_of(WORD_BYTES as u64);
        rustix::fs::ftruncate(memfd, bytes)?;
        let cells = Mutex::new(FreeCells { by_size: Default::default(), end: HEADER_WORDS });
        Ok(Arc::new(Self { mapping: MmapRaw::map_raw(memfd)?, cells }))
    }

    /// Returns the intact records if they belong to `cluster`, and erases all others. Call it once, before the first
    /// `add`.
    pub(super) fn open(self: &Arc<Self>, cluster: ClusterId) -> Vec<(Label, Record)> {
        let words = self.words();
        let is_same_cluster = load_bytes(words, cluster.0.len()).is_some_and(|stored| stored == cluster.0);
        let mut records = Vec::new();
        let mut cell = HEADER_WORDS;
        loop {
            let size = words[cell + CELL_WORDS].load(Relaxed) as usize;
            if !size.is_power_of_two() || size <= LABEL || cell + size >= words.len() {
                break;
            }
            match read_cell(&words[cell..cell + size]).filter(|_| is_same_cluster) {
                Some((label, crcs)) => records.push((label, self.record(cell, &crcs))),
                None => self.erase(cell),
            }
            cell += size;
        }
        self.cells.lock().end = cell;
        store_bytes(words, &cluster.0);
        records
    }

    /// Adds the record of a block without cached sectors; `None` if the catalog is full.
    pub(super) fn add(self: &Arc<Self>, label: &Label) -> Option<Record> {
        let bytes = label.encode();
        let crcs = crc_positions(bytes.len(), label.length);
        let cell = self.allocate(crcs.end.next_power_of_two())?;
        let words = &self.words()[cell..];
        words[crcs.clone()].iter().for_each(|crc| crc.store(0, Relaxed));
        store_bytes(&words[LABEL..], &bytes);
        words[LABEL_CRC].store(crc32fast::hash(&bytes), Relaxed);
        words[LABEL_BYTES].store(bytes.len() as u32, Release);
        Some(self.record(cell, &crcs))
    }

    fn allocate(&self, size: usize) -> Option<usize> {
        let words = self.words();
        let mut cells = self.cells.lock();
        if let Some(cell) = cells.by_size[size.ilog2() as usize].pop() {
            return Some(cell);
        }
        let cell = cells.end;
        // Old cells follow the end if `open` has stopped at a damaged one.
        words.get(cell + size + CELL_WORDS)?.store(0, Relaxed);
        words[cell + LABEL_BYTES].store(0, Relaxed);
        words[cell + CELL_WORDS].store(size as u32, Release);
        cells.end += size;
        Some(cell)
    }

    fn erase(&self, cell: usize) {
        let words = &self.words()[cell..];
        words[LABEL_BYTES].store(0, SeqCst);
        if let Some(size) = words[CELL_WORDS].load(Relaxed).checked_ilog2() {
            self.cells.lock().by_size[size as usize].push(cell);
        }
    }

    fn record(self: &Arc<Self>, cell: usize, crcs: &Range<usize>) -> Record {
        Record { catalog: Arc::clone(self), cell, crcs: cell + crcs.start..cell + crcs.end }
    }

    pub(super) fn erased_until(&self) -> &AtomicU64 {
        let words = &self.words()[HEADER_WORDS - 2..HEADER_WORDS];
        debug_assert!(words.as_ptr().cast::<AtomicU64>().is_aligned());
        // SAFETY: the two words lie 16 bytes after the start of a page, and are accessed only as this atomic.
        unsafe { &*words.as_ptr().cast() }
    }

    fn words(&self) -> &[AtomicU32] {
        // SAFETY: the words are mapped until the catalog is dropped, and the memfd never shrinks. They begin at a page,
        // and are accessed only as atomics.
        unsafe { core::slice::from_raw_parts(self.mapping.as_mut_ptr().cast(), self.mapping.len() / WORD_BYTES) }
    }
}

impl Record {
    /// Records that the sectors from the byte `offset` on are cached, with these checksums.
    pub(crate) fn set_crcs(&self, offset: u32, crcs: &[u32]) {
        let words = &self.catalog.words()[self.crcs.clone()][offset as usize / SECTOR_BYTES..][..crcs.len()];
        words.iter().zip(crcs).for_each(|(word, crc)| word.store(*crc, Release));
    }

    /// The cached bytes of a block of `length` bytes, as runs of whole grains.
    pub(crate) fn cached_ranges(&self, length: u32) -> Vec<Range<u32>> {
        let grains = (0..length).step_by(GRAIN_BYTES).map(|start| start..length.min(start + GRAIN_BYTES as u32));
        join_adjacent(grains.filter(|grain| self.crcs(grain).all(|crc| crc != 0)))
    }

    /// The checksums of the sectors of a range of bytes; 0 for those that are not cached.
    pub(crate) fn crcs(&self, bytes: &Range<u32>) -> impl Iterator<Item = u32> + use<'_> {
        let sectors = bytes.start as usize / SECTOR_BYTES..(bytes.end as usize).div_ceil(SECTOR_BYTES);
        self.catalog.words()[self.crcs.clone()][sectors].iter().map(|word| word.load(Relaxed))
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        self.catalog.erase(self.cell);
    }
}

impl Label {
    fn encode(&self) -> Vec<u8> {
        let long = [self.place.0, self.memfd.0, self.serial].map(u64::to_le_bytes);
        let short = [self.slot, self.length, self.block.index, self.file.mount.0].map(u32::to_le_bytes);
        [&self.block.file.0, long.as_flattened(), short.as_flattened(), self.file.path.as_bytes()].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (key, rest) = bytes.split_first_chunk()?;
        let (long, _) = rest.as_chunks();
        let (short, _) = rest.get(24..)?.as_chunks();
        let [place, memfd, serial] = long.first_chunk()?.map(u64::from_le_bytes);
        let [slot, length, index, mount] = short.first_chunk()?.map(u32::from_le_bytes);
        let file = FilePath::new(MountId(mount), str::from_utf8(rest.get(40..)?).ok()?);
        let block = BlockId { file: FileKey(*key), index };
        Some(Self { block, length, place: Place(place), file, serial, memfd: MemfdId(memfd), slot })
    }
}

/// The label of a cell and the positions of its checksums; `None` if it is free or damaged.
fn read_cell(cell: &[AtomicU32]) -> Option<(Label, Range<usize>)> {
    let bytes = load_bytes(&cell[LABEL..], cell[LABEL_BYTES].load(Acquire) as usize)?;
    let label = Label::decode(&bytes).filter(|_| crc32fast::hash(&bytes) == cell[LABEL_CRC].load(Relaxed))?;
    let crcs = crc_positions(bytes.len(), label.length);
    (crcs.end <= cell.len()).then_some((label, crcs))
}

fn crc_positions(label_bytes: usize, block_length: u32) -> Range<usize> {
    let start = LABEL + label_bytes.div_ceil(WORD_BYTES);
    start..start + (block_length as usize).div_ceil(SECTOR_BYTES)
}

fn store_bytes(words: &[AtomicU32], bytes: &[u8]) {
    for (word, chunk) in words.iter().zip(bytes.chunks(WORD_BYTES)) {
        let mut padded = [0; WORD_BYTES];
        padded[..chunk.len()].copy_from_slice(chunk);
        word.store(u32::from_ne_bytes(padded), Release);
    }
}

fn load_bytes(words: &[AtomicU32], count: usize) -> Option<Vec<u8>> {
    let words = words.get(..count.div_ceil(WORD_BYTES))?;
    Some(words.iter().flat_map(|word| word.load(Relaxed).to_ne_bytes()).take(count).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId([7; 16]);
    const CATALOG_BYTES: u64 = 512;

    fn label(index: u32) -> Label {
        let block = BlockId { file: FileKey([1; 16]), index };
        Label {
            block,
            length: 5000,
            place: Place(2),
            file: FilePath::new(MountId(3), "a/b"),
            serial: 5,
            memfd: MemfdId(4),
            slot: 6,
        }
    }

    /// A full catalog.
    fn three_records() -> (OwnedFd, Arc<Catalog>, Vec<Record>) {
        let memfd = rustix::fs::memfd_create("catalog", rustix::fs::MemfdFlags::CLOEXEC).unwrap();
        let catalog = Catalog::map(&memfd, CATALOG_BYTES).unwrap();
        assert!(catalog.open(CLUSTER).is_empty());
        let records: Vec<_> = (0..3).map(|index| catalog.add(&label(index)).unwrap()).collect();
        records.iter().for_each(|record| record.set_crcs(4096, &[9]));
        (memfd, catalog, records)
    }

    fn reopen(memfd: &OwnedFd, cluster: ClusterId) -> Vec<(Label, Vec<u32>)> {
        let records = Catalog::map(memfd, CATALOG_BYTES).unwrap().open(cluster);
        records.into_iter().map(|(label, record)| (label, record.crcs(&(0..5000)).collect())).collect()
    }

    /// If this fails, increase `FORMAT`.
    #[test]
    fn golden_cell() {
        let (_, catalog, _records) = three_records();
        let cell: Vec<_> = catalog.words()[HEADER_WORDS..][..20].iter().map(|word| word.load(Relaxed)).collect();
        let key = 0x0101_0101;
        assert_eq!(cell, [32, 59, 0x7107_3ab5, key, key, key, key, 2, 0, 4, 0, 5, 0, 6, 5000, 0, 3, 0x62_2f61, 0, 9]);
    }

    /// A reused slot still has the bytes of its former block, so the former checksums would match.
    #[test]
    fn a_reused_cell_has_nothing_of_its_former_block() {
        let (memfd, catalog, mut records) = three_records();
        assert!(catalog.add(&label(3)).is_none());
        records.truncate(1);
        let _reused = catalog.add(&label(3)).unwrap();
        assert_eq!(reopen(&memfd, CLUSTER), [(label(0), vec![0, 9]), (label(3), vec![0, 0])]);
    }

    #[test]
    fn records_of_another_cluster_are_erased() {
        let (memfd, _, _records) = three_records();
        for _ in 0..2 {
            assert_eq!(reopen(&memfd, ClusterId([8; 16])), []);
        }
    }

    #[test]
    fn a_flipped_bit_never_changes_a_label() {
        for bit in 0..CATALOG_BYTES as usize * 8 {
            let (memfd, catalog, _records) = three_records();
            catalog.words()[bit / 32].fetch_xor(1 << (bit % 32), Relaxed);
            let labels = [0, 1, 2].map(label);
            assert!(reopen(&memfd, CLUSTER).iter().all(|(found, _)| labels.contains(found)), "bit {bit}");
        }
    }
}
