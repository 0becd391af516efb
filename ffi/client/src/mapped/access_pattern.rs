//! Chooses how to read a block that is not mapped, from the access pattern so far.
//!
//! A block can be mapped only once its worker holds all of it, and most of it may still be in the under-store.
//! Therefore the amount fetched beyond the request is proportional to the amount read: the rest of a block is fetched
//! once a quarter of it was read. For sequential reads an eighth is enough, and the next block is fetched as well.
//! Random reads, and reads of only the start of a file, thus fetch little that they do not use.

use citius_wire::units::wastes_pages;
use core::sync::atomic::{AtomicU64, Ordering};

/// Bytes read at once, or sequentially, from which on mapping is worthwhile.
pub(super) const MAP_BYTES_MIN: u64 = 256 << 10;
/// Reads of one block from which on mapping is worthwhile.
const MAP_READS_MIN: u32 = 4;
/// The rest of a block is fetched when one part in this many was read.
const COMPLETE_DIVISOR: u64 = 4;
/// The same for sequential reads, from the second one on. Until then the store is nearly idle.
const SEQUENTIAL_COMPLETE_DIVISOR: u64 = 8;

/// Reads from which on a small file is worth a page of its own.
const SMALL_FILE_READS_MIN: u32 = 256;

/// Whether a file should stay where it shares pages with others. To be mapped, it would have to move to whole pages of its own.
pub(super) fn wastes_memory(first_block_bytes: u32, reads: u32) -> bool {
    wastes_pages(first_block_bytes as usize) && reads < SMALL_FILE_READS_MIN
}

/// Detects sequential reads. Two threads that read through the same handle can hide each other's sequence, which only
/// leads to fewer mapped blocks.
#[derive(Default)]
pub(crate) struct SequenceDetector {
    end: AtomicU64,
    run_bytes: AtomicU64,
}

impl SequenceDetector {
    /// Records a read that was not served from mapped blocks. Returns the number of bytes read sequentially before it.
    pub(crate) fn record(&self, offset: u64, length: u64) -> u64 {
        let continues = self.end.swap(offset + length, Ordering::Relaxed) == offset;
        let bytes_before = if continues { self.run_bytes.load(Ordering::Relaxed) } else { 0 };
        self.run_bytes.store(bytes_before + length, Ordering::Relaxed);
        bytes_before
    }
}

/// The facts that decide how one block is read.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AccessPattern {
    /// Length of the block.
    pub(crate) block_bytes: u64,
    /// Bytes to read from the block now.
    pub(crate) length: u64,
    /// Whether the read starts where an earlier one ended.
    pub(crate) is_sequential: bool,
    /// Bytes of the block read sequentially before these, by this and earlier reads.
    pub(crate) bytes_before: u64,
    /// Bytes that the same read needs from later blocks.
    pub(crate) bytes_after: u64,
    /// Whether the block was read ahead for a sequential reader, which this read may belong to.
    pub(crate) is_expected: bool,
    /// Requests to the worker for this block so far, including this one.
    pub(crate) reads: u32,
    /// Bytes that they requested.
    pub(crate) read_bytes: u64,
}

/// How to read a block that is not mapped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadMethod {
    /// Read through the socket.
    Inline,
    /// Map the block if its worker holds all of it; otherwise read through the socket.
    MapIfComplete {
        /// Whether to have the rest of the block fetched in the background.
        completes: bool,
    },
    /// Have the worker complete the block, wait for that, and map it.
    CompleteAndMap {
        /// The number of following blocks to map as well.
        readahead: u32,
    },
}

impl AccessPattern {
    /// Chooses the method. At most `readahead_max` following blocks may be mapped as well.
    pub(crate) fn read_method(&self, readahead_max: u32) -> ReadMethod {
        let fetch_bytes_min = self.block_bytes.div_ceil(COMPLETE_DIVISOR);
        let run_bytes = self.bytes_before + self.length;
        // Mapping a small file, or a short last block, does not pay if it is read only once.
        let is_large = (self.is_expected || run_bytes >= MAP_BYTES_MIN) && self.block_bytes >= MAP_BYTES_MIN;
        if !is_large && self.reads < MAP_READS_MIN {
            return ReadMethod::Inline;
        }
        let continues_sequence =
            self.is_sequential && run_bytes >= self.block_bytes.div_ceil(SEQUENTIAL_COMPLETE_DIVISOR);
        if self.is_expected || continues_sequence || run_bytes >= fetch_bytes_min {
            // Following blocks that this read alone needs at least a quarter of.
            let wanted = u32::try_from((self.bytes_after + self.block_bytes - fetch_bytes_min) / self.block_bytes)
                .unwrap_or(u32::MAX);
            let expected = if self.is_expected { readahead_max } else { u32::from(self.is_sequential) };
            return ReadMethod::CompleteAndMap { readahead: expected.max(wanted).min(readahead_max) };
        }
        // Repeated for every further quarter, in case the earlier fetch was lost.
        let completes = self.read_bytes / fetch_bytes_min > (self.read_bytes - self.length) / fetch_bytes_min;
        // Other readers may have completed the block since. Asking before every read would cost a message each time.
        if completes || self.reads.is_power_of_two() {
            ReadMethod::MapIfComplete { completes }
        } else {
            ReadMethod::Inline
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: u64 = 64 << 20;
    const MIB: u64 = 1 << 20;

    #[test]
    fn counts_bytes_of_consecutive_reads() {
        let sequence = SequenceDetector::default();
        assert_eq!(sequence.record(0, 100), 0);
        assert_eq!(sequence.record(100, 100), 100);
        assert_eq!(sequence.record(200, 50), 200);
        assert_eq!(sequence.record(0, 50), 0);
        assert_eq!(sequence.record(51, 10), 0);
    }

    /// Reads `length` bytes at a time from one block, and returns the methods other than inline, by number of the read.
    fn methods(length: u64, reads: u32, is_sequential: bool) -> Vec<(u32, ReadMethod)> {
        let pattern = |read: u32| AccessPattern {
            block_bytes: BLOCK,
            length,
            is_sequential: is_sequential && read > 1,
            bytes_before: if is_sequential { u64::from(read - 1) * length } else { 0 },
            reads: read,
            read_bytes: u64::from(read) * length,
            ..AccessPattern::default()
        };
        (1..=reads)
            .map(|read| (read, pattern(read).read_method(3)))
            .filter(|(_, method)| *method != ReadMethod::Inline)
            .collect()
    }

    #[test]
    fn random_reads_complete_a_block_in_proportion_to_bytes_read() {
        let probe = |read| (read, ReadMethod::MapIfComplete { completes: false });
        assert_eq!(methods(4096, 20, false), [probe(4), probe(8), probe(16)]);
        let completes = |read| (read, ReadMethod::MapIfComplete { completes: true });
        assert_eq!(methods(MIB, 17, false), [probe(1), probe(2), probe(4), probe(8), completes(16)]);
        assert_eq!(methods(16 * MIB, 1, false), [(1, ReadMethod::CompleteAndMap { readahead: 0 })]);
    }

    #[test]
    fn sequential_reads_fetch_the_next_block_after_an_eighth() {
        let probe = |read| (read, ReadMethod::MapIfComplete { completes: false });
        let last = (8, ReadMethod::CompleteAndMap { readahead: 1 });
        assert_eq!(methods(MIB, 8, true), [probe(1), probe(2), probe(4), last]);
        assert_eq!(
            methods(8 * MIB, 1, true),
            [(1, ReadMethod::MapIfComplete { completes: false })],
            "one read is no sequence"
        );
        let expected =
            AccessPattern { block_bytes: BLOCK, length: 4096, is_expected: true, reads: 1, ..AccessPattern::default() };
        assert_eq!(expected.read_method(3), ReadMethod::CompleteAndMap { readahead: 3 });
    }

    #[test]
    fn a_read_of_many_blocks_fetches_them_together() {
        let readahead = |bytes_after| {
            AccessPattern { block_bytes: BLOCK, length: BLOCK, bytes_after, ..AccessPattern::default() }.read_method(3)
        };
        assert_eq!(readahead(0), ReadMethod::CompleteAndMap { readahead: 0 });
        assert_eq!(readahead(MIB), ReadMethod::CompleteAndMap { readahead: 0 }, "it needs little of the next block");
        assert_eq!(readahead(BLOCK / 4), ReadMethod::CompleteAndMap { readahead: 1 });
        assert_eq!(readahead(BLOCK + MIB), ReadMethod::CompleteAndMap { readahead: 1 });
        assert_eq!(readahead(20 * BLOCK), ReadMethod::CompleteAndMap { readahead: 3 });
        // This does not make the last block's read a sequential one.
        let last =
            |length| AccessPattern { block_bytes: BLOCK, length, reads: 1, ..AccessPattern::default() }.read_method(3);
        assert_eq!((last(4096), last(BLOCK)), (ReadMethod::Inline, ReadMethod::CompleteAndMap { readahead: 0 }));
    }

    #[test]
    fn small_files_are_mapped_only_when_read_repeatedly() {
        let pattern = |reads| AccessPattern { block_bytes: 5000, length: 5000, reads, ..AccessPattern::default() };
        assert_eq!(pattern(1).read_method(3), ReadMethod::Inline);
        assert_eq!(pattern(4).read_method(3), ReadMethod::CompleteAndMap { readahead: 0 });
    }
}
