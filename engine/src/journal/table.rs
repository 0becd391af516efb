//! Tracks the blocks of a journal, and decides when a writer may be told that its file is safe. This module does no
//! I/O.
//!
//! A commit without a sync acknowledges blocks that are only in memory. Such a commit is allowed only within the limits
//! below, and only while no acknowledged block is failing to be written. Otherwise the commit waits until its blocks
//! are on the disk.

use super::segment::Record;
use citius_wire::{BlockId, Failure, FileKey, JournalUsage, Status};
use std::collections::{HashMap, HashSet};
use std::ops::Range;

/// Limit for the acknowledged bytes that are not synced: about what a common disk writes in a second.
const UNSYNCED_BYTES_MAX: u64 = 256 << 20;
/// Limit for the number of acknowledged blocks that are not synced. Each large block costs one sync.
const UNSYNCED_BLOCKS_MAX: usize = 1024;

#[derive(Default)]
pub(super) struct Table {
    files: HashMap<FileKey, JournaledFile>,
    /// The acknowledged blocks that are not on the disk yet.
    unsynced: HashMap<BlockId, Unsynced>,
    /// Whether the worker is stopping, so that every commit must wait for its sync.
    is_closed: bool,
    pub(super) space: Space,
}

#[derive(Default)]
struct JournaledFile {
    /// The blocks that are on the disk, by index. A block without a record has a file of its own.
    synced: HashMap<u32, Option<Record>>,
    /// The number of bytes being written to the disk for each block in progress, by block index.
    appending: HashMap<u32, u64>,
    /// Whether the writer may have been told that the file is safe.
    is_committed: bool,
    /// The first error in writing a block of the file that was not yet acknowledged. It makes the client's write fail.
    failure: Option<Failure>,
}

struct Unsynced {
    bytes: u64,
    /// The error of the last attempt to write the block.
    failure: Option<Failure>,
}

/// The next step after an attempt to append a block.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum AppendEnd {
    /// The block's memory may be freed. Either the block is on the disk, or the append failed before it was
    /// acknowledged and the client will get the error.
    Release,
    /// The block's own file must be removed, because the user's file was persisted or deleted meanwhile.
    Unlink,
    /// The append failed, but the block is already acknowledged. It stays in memory and is written again.
    Retry,
}

impl Table {
    pub(super) fn files(&self) -> Vec<FileKey> {
        self.files.keys().copied().collect()
    }

    pub(super) fn is_synced(&self, block: BlockId) -> bool {
        self.files.get(&block.file).is_some_and(|file| file.synced.contains_key(&block.index))
    }

    pub(super) fn record_of(&self, block: BlockId) -> Option<Record> {
        *self.files.get(&block.file)?.synced.get(&block.index)?
    }

    pub(super) fn is_appending(&self, block: BlockId) -> bool {
        self.files.get(&block.file).is_some_and(|file| file.appending.contains_key(&block.index))
    }

    /// The reason why an acknowledged block is being retried.
    pub(super) fn failure_of(&self, block: BlockId) -> Option<&Failure> {
        self.unsynced.get(&block)?.failure.as_ref()
    }

    /// Records where a block is, and releases the record that held it before.
    pub(super) fn add_synced(&mut self, block: BlockId, record: Option<Record>) {
        let old = self.files.entry(block.file).or_default().synced.insert(block.index, record);
        self.space.release_record(old.flatten());
    }

    /// Records that an append begins, and returns whether the block is new. Fails if an earlier block of the file has
    /// failed.
    pub(super) fn begin_append(&mut self, block: BlockId, bytes: u64) -> Result<bool, Failure> {
        let file = self.files.entry(block.file).or_default();
        if let Some(failure) = &file.failure {
            return Err(failure.clone());
        }
        Ok(!file.synced.contains_key(&block.index) && file.appending.insert(block.index, bytes).is_none())
    }

    pub(super) fn end_append(&mut self, block: BlockId, written: Result<Option<Record>, Failure>) -> AppendEnd {
        let Some(file) = self.files.get_mut(&block.file).filter(|file| file.appending.contains_key(&block.index))
        else {
            let Ok(Some(record)) = written else { return AppendEnd::Unlink };
            self.space.release(record.segment, record.range());
            return AppendEnd::Release;
        };
        match (written, self.unsynced.get_mut(&block)) {
            // `begin_append` has seen no earlier record, but a copy may have added one since.
            (Ok(record), _) => self.space.release_record(file.synced.insert(block.index, record).flatten()),
            (Err(failure), Some(unsynced)) => {
                unsynced.failure = Some(failure);
                return AppendEnd::Retry;
            }
            // Release the block at once. The write will fail, and its writer must not be stuck waiting for this block's
            // memory before it learns of the failure.
            (Err(failure), None) => drop(file.failure.get_or_insert(failure)),
        }
        file.appending.remove(&block.index);
        self.unsynced.remove(&block);
        AppendEnd::Release
    }

    /// Commits a file, which obliges the journal to keep its blocks. Returns `None` if the caller must first wait for
    /// appends.
    pub(super) fn commit(&mut self, key: FileKey, must_sync: bool) -> Option<Result<(), Failure>> {
        let Some(file) = self.files.get_mut(&key) else {
            let text = "the write was aborted: the file was deleted or renamed, or its writer lease expired";
            return Some(Err(Failure::new(Status::Aborted, text)));
        };
        if let Some(failure) = &file.failure {
            return Some(Err(failure.clone()));
        }
        if file.appending.is_empty() || file.is_committed && !must_sync {
            file.is_committed = true;
            return Some(Ok(()));
        }
        let bytes = self.unsynced.values().map(|block| block.bytes).chain(file.appending.values().copied());
        let has_room = self.unsynced.len() + file.appending.len() <= UNSYNCED_BLOCKS_MAX
            && bytes.sum::<u64>() <= UNSYNCED_BYTES_MAX
            && self.unsynced.values().all(|block| block.failure.is_none());
        if must_sync || self.is_closed || !has_room {
            return None;
        }
        file.is_committed = true;
        let unsynced = |(&index, &bytes)| (BlockId { file: key, index }, Unsynced { bytes, failure: None });
        self.unsynced.extend(file.appending.iter().map(unsynced));
        Some(Ok(()))
    }

    /// Forgets a file, and releases its records. Returns the indexes of its blocks that have files of their own.
    pub(super) fn remove(&mut self, key: FileKey) -> HashSet<u32> {
        let file = self.files.remove(&key).unwrap_or_default();
        for index in file.appending.into_keys() {
            self.unsynced.remove(&BlockId { file: key, index });
        }
        file.synced.values().for_each(|record| self.space.release_record(*record));
        file.synced.into_iter().filter_map(|(index, record)| record.is_none().then_some(index)).collect()
    }

    /// Makes all further commits wait for their sync.
    pub(super) fn close(&mut self) {
        self.is_closed = true;
    }

    pub(super) fn usage(&self) -> JournalUsage {
        JournalUsage {
            unsynced_bytes: self.unsynced.values().map(|block| block.bytes).sum(),
            failure: self.unsynced.values().find_map(|block| block.failure.clone()),
        }
    }
}

/// Decides which parts of the segments can be freed.
#[derive(Default)]
pub(super) struct Space(HashMap<u64, SegmentUse>);

#[derive(Default)]
struct SegmentUse {
    /// One for each record that is needed, and one while the segment is written or scanned.
    holds: usize,
    released: Vec<Range<u64>>,
}

/// The part of a segment that can be freed.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Garbage {
    Segment,
    /// Holes in these ranges keep a long-lived block from pinning its neighbours, with their space and their content.
    Ranges(Vec<Range<u64>>),
}

impl Space {
    pub(super) fn hold(&mut self, segment: u64) {
        self.0.entry(segment).or_default().holds += 1;
    }

    /// Ends a hold. Nothing may read or write `range` again.
    pub(super) fn release(&mut self, segment: u64, range: Range<u64>) {
        let used = self.0.get_mut(&segment).expect("each release follows a hold");
        used.holds -= 1;
        if !range.is_empty() {
            used.released.push(range);
        }
    }

    fn release_record(&mut self, record: Option<Record>) {
        if let Some(record) = record {
            self.release(record.segment, record.range());
        }
    }

    /// Returns what was released since the last call, by segment. Adjacent ranges are joined.
    pub(super) fn take_garbage(&mut self) -> Vec<(u64, Garbage)> {
        let unused = self.0.extract_if(|_, used| used.holds == 0);
        let mut garbage: Vec<_> = unused.map(|(segment, _)| (segment, Garbage::Segment)).collect();
        for (segment, used) in self.0.iter_mut().filter(|(_, used)| !used.released.is_empty()) {
            let mut ranges = std::mem::take(&mut used.released);
            ranges.sort_unstable_by_key(|range| range.start);
            let runs = ranges.chunk_by(|one, next| one.end == next.start);
            garbage.push((*segment, Garbage::Ranges(runs.map(|run| run[0].start..run[run.len() - 1].end).collect())));
        }
        garbage
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(file: u8, index: u32) -> BlockId {
        BlockId { file: FileKey([file; 16]), index }
    }

    /// Begins to append the blocks of a file, and commits it without a sync.
    fn write(table: &mut Table, file: u8, blocks: usize, bytes: u64) -> Option<Result<(), Failure>> {
        (0..blocks as u32).for_each(|index| assert_eq!(table.begin_append(block(file, index), bytes), Ok(true)));
        table.commit(block(file, 0).file, false)
    }

    #[test]
    fn commit_with_sync_or_after_the_close_waits_for_the_disk() {
        for must_sync in [true, false] {
            let mut table = Table::default();
            let block = block(1, 0);
            table.begin_append(block, 5).unwrap();
            table.is_closed = !must_sync;
            assert_eq!(table.commit(block.file, must_sync), None);
            assert_eq!(table.end_append(block, Ok(None)), AppendEnd::Release);
            assert_eq!(table.commit(block.file, must_sync), Some(Ok(())));
        }
    }

    #[test]
    fn acknowledged_bytes_and_blocks_outside_the_journal_are_bounded() {
        for (blocks, bytes) in [(1, UNSYNCED_BYTES_MAX), (UNSYNCED_BLOCKS_MAX, 1)] {
            let mut table = Table::default();
            assert_eq!(write(&mut table, 1, blocks, bytes), Some(Ok(())));
            assert_eq!(table.commit(block(1, 0).file, false), Some(Ok(())), "a repeated commit needs no room");
            assert_eq!(write(&mut table, 2, 1, 1), None);
            assert_eq!(table.usage().unsynced_bytes, blocks as u64 * bytes);
            table.end_append(block(1, 0), Ok(None));
            assert_eq!(table.commit(block(2, 0).file, false), Some(Ok(())));
        }
    }

    #[test]
    fn records_of_removed_files_become_holes_and_the_last_one_frees_the_segment() {
        let mut table = Table::default();
        for file in 0..5 {
            table.begin_append(block(file, 0), 5).unwrap();
            table.space.hold(7);
        }
        table.remove(block(1, 0).file);
        for file in 0..5 {
            let record = Record { segment: 7, offset: u64::from(file) * 4096, length: 5 };
            assert_eq!(table.end_append(block(file, 0), Ok(Some(record))), AppendEnd::Release);
        }
        assert!([3, 0].iter().all(|file| table.remove(block(*file, 0).file).is_empty()));
        assert_eq!(table.space.take_garbage(), [(7, Garbage::Ranges(vec![0..8192, 12_288..16_384]))]);
        assert_eq!(table.space.take_garbage(), []);
        assert!([2, 4].iter().all(|file| table.remove(block(*file, 0).file).is_empty()));
        assert_eq!(table.space.take_garbage(), [(7, Garbage::Segment)]);
    }

    #[test]
    fn failed_append_is_retried_if_it_is_acknowledged_and_else_fails_the_write() {
        let mut table = Table::default();
        let full = Failure::new(Status::NoSpace, "full");
        assert_eq!(write(&mut table, 1, 1, 5), Some(Ok(())));
        assert_eq!(table.end_append(block(1, 0), Err(full.clone())), AppendEnd::Retry);
        assert_eq!(table.usage(), JournalUsage { unsynced_bytes: 5, failure: Some(full.clone()) });

        assert_eq!(write(&mut table, 2, 1, 5), None, "a failing journal promises nothing");
        assert_eq!(table.end_append(block(2, 0), Err(full.clone())), AppendEnd::Release);
        assert_eq!(table.commit(block(2, 0).file, false), Some(Err(full)));

        table.remove(block(1, 0).file);
        assert_eq!(table.usage(), JournalUsage::default());
        assert_eq!(table.end_append(block(1, 0), Ok(None)), AppendEnd::Unlink);
    }
}
