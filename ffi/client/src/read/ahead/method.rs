//! Chooses how to read a block that is not mapped, from the access pattern so far.
//!
//! A block can be mapped only once its worker holds all of it, and most of it may still be in the under-store.
//! Therefore the amount fetched beyond the request is proportional to the amount read: the rest of a block is fetched
//! once a quarter of it was read, or an eighth in order, and only if the planner has the credit for it.

/// Mapping a block pays off once this many bytes are read in one call or in sequence.
pub(crate) const MAP_BYTES_MIN: u64 = 256 << 10;
/// Mapping a block pays off after this many reads of it.
const MAP_READS_MIN: u32 = 4;
/// The rest of a block is fetched once `1 / COMPLETE_DIVISOR` of it has been read.
const COMPLETE_DIVISOR: u64 = 4;
/// For sequential reads, the rest of a block is fetched once the run is `1 / SEQUENTIAL_COMPLETE_DIVISOR` of a block
/// long. That is sooner than for other reads, because a series of small requests uses little of the under-store's
/// bandwidth.
const SEQUENTIAL_COMPLETE_DIVISOR: u64 = 8;

/// The facts that decide how one block is read.
#[derive(Clone, Copy, Debug, Default)]
pub struct BlockRead {
    /// Length of the block.
    pub block_bytes: u64,
    /// The number of bytes that this read needs from the block.
    pub length: u64,
    /// See [`Plan::sequence_bytes`](super::planner::Plan::sequence_bytes).
    pub sequence_bytes: u64,
    /// Requests to the worker for this block so far, including this one.
    pub reads: u32,
    /// The total number of bytes in all requests for this block so far.
    pub read_bytes: u64,
}

/// How to read a block that is not mapped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadMethod {
    /// Read through the socket.
    Inline,
    /// Map the block if its worker holds all of it; otherwise read through the socket.
    MapIfComplete {
        /// Whether to have the rest of the block fetched in the background.
        completes: bool,
    },
    /// Have the worker fetch the rest of the block, wait for the fetch, and map the block.
    CompleteAndMap,
}

impl ReadMethod {
    /// Whether the rest of the block is fetched, which needs credit.
    pub fn completes(self) -> bool {
        matches!(self, Self::CompleteAndMap | Self::MapIfComplete { completes: true })
    }
}

impl BlockRead {
    /// Whether this read alone justifies fetching the rest of the block.
    pub(crate) fn is_large_part(&self) -> bool {
        self.length >= self.block_bytes.div_ceil(COMPLETE_DIVISOR)
    }

    /// Chooses between reading through the socket and mapping the block.
    pub fn read_method(&self) -> ReadMethod {
        let fetch_bytes_min = self.block_bytes.div_ceil(COMPLETE_DIVISOR);
        let run_bytes = self.sequence_bytes.max(self.length);
        // Mapping a small file, or a short last block, does not pay if it is read only once.
        let is_large = run_bytes >= MAP_BYTES_MIN && self.block_bytes >= MAP_BYTES_MIN;
        if !is_large && self.reads < MAP_READS_MIN {
            return ReadMethod::Inline;
        }
        let is_long_sequence = self.sequence_bytes >= self.block_bytes.div_ceil(SEQUENTIAL_COMPLETE_DIVISOR);
        if is_long_sequence || self.is_large_part() {
            return ReadMethod::CompleteAndMap;
        }
        // Ask for the rest of the block again after every further quarter, in case the earlier fetch was lost.
        if self.read_bytes / fetch_bytes_min > (self.read_bytes - self.length) / fetch_bytes_min {
            return ReadMethod::MapIfComplete { completes: true };
        }
        self.method_without_fetch()
    }

    /// The worker may have the whole block by now, because of other readers. That is checked only after 1, 2, 4, ...
    /// reads, because each check costs a message.
    pub(crate) fn method_without_fetch(&self) -> ReadMethod {
        if self.reads.is_power_of_two() { ReadMethod::MapIfComplete { completes: false } } else { ReadMethod::Inline }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: u64 = 64 << 20;
    const MIB: u64 = 1 << 20;

    /// Simulates reads of `length` bytes from one block. Returns the ordinal and method of each read that is not
    /// `Inline`.
    fn methods(length: u64, reads: u32, is_sequential: bool) -> Vec<(u32, ReadMethod)> {
        let pattern = |read: u32| BlockRead {
            block_bytes: BLOCK,
            length,
            sequence_bytes: if is_sequential && read > 1 { u64::from(read) * length } else { 0 },
            reads: read,
            read_bytes: u64::from(read) * length,
        };
        (1..=reads)
            .map(|read| (read, pattern(read).read_method()))
            .filter(|(_, method)| *method != ReadMethod::Inline)
            .collect()
    }

    #[test]
    fn random_reads_complete_a_block_in_proportion_to_bytes_read() {
        let probe = |read| (read, ReadMethod::MapIfComplete { completes: false });
        assert_eq!(methods(4096, 20, false), [probe(4), probe(8), probe(16)]);
        let completes = |read| (read, ReadMethod::MapIfComplete { completes: true });
        assert_eq!(methods(MIB, 17, false), [probe(1), probe(2), probe(4), probe(8), completes(16)]);
        assert_eq!(methods(16 * MIB, 1, false), [(1, ReadMethod::CompleteAndMap)]);
    }

    #[test]
    fn sequential_reads_complete_their_block_after_an_eighth() {
        let probe = |read| (read, ReadMethod::MapIfComplete { completes: false });
        let last = (8, ReadMethod::CompleteAndMap);
        assert_eq!(methods(MIB, 8, true), [probe(1), probe(2), probe(4), last]);
        assert_eq!(
            methods(8 * MIB, 1, true),
            [(1, ReadMethod::MapIfComplete { completes: false })],
            "one read is no sequence"
        );
    }

    #[test]
    fn small_files_are_mapped_only_when_read_repeatedly() {
        let pattern = |reads| BlockRead { block_bytes: 5000, length: 5000, reads, ..BlockRead::default() };
        assert_eq!(pattern(1).read_method(), ReadMethod::Inline);
        assert_eq!(pattern(4).read_method(), ReadMethod::CompleteAndMap);
    }
}
