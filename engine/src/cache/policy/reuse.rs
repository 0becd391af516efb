//! The `Reuse` eviction policy. A block that is fetched again after its eviction stays cached only if it is read more
//! often than its *rival*, the block that it would displace. A *ghost* is the read history of an evicted block.
//!
//! ```text
//!   new block --> once (FIFO, at least 10%) --read again--> main (LRU)
//!                                                             ^ its last three reads are newer than its rival's last
//!   ghost returns ------------> returned (LRU, 2%) -----------+--otherwise--> evicted again
//! ```
//!
//! ML training reads each file once per epoch, in a new order. If the files do not all fit, the best strategy is to
//! keep a fixed subset. Admitting every fetched block would evict files that the epoch has yet to read, in favour of
//! one that it will not read again. In this workload, a file is read at most twice between two reads of another file.
//! So three reads since the rival's last read show that a block really is more popular.
//!
//! Sources: the queues are those of 2Q (Johnson and Shasha, VLDB 1994). The comparison of two consecutive reuse
//! distances with the age of a rival is from LIRS2 (Zhong, Zhao and Jiang, SYSTOR 2021).

use super::ghosts::Ghosts;
use super::queue::Queue;
use super::{Item, Policy, weight};

/// Blocks that were read only once may take `1 / ONCE_PARTS` of the cached bytes. While they take more, they are
/// evicted before the blocks of the main queue.
const ONCE_PARTS: u64 = 10;
/// The `returned` queue holds blocks that were fetched again after an eviction. It may take `1 / RETURNED_PARTS` of the
/// cached bytes, so that a block is not evicted again while it is still being read.
const RETURNED_PARTS: u64 = 50;
/// While the `returned` queue has at most this many blocks, its limit is raised to a quarter of the cached bytes. That
/// leaves room for the block being read and its read-ahead.
const RETURNED_BLOCKS_MIN: usize = 6;
/// Limits how many evicted blocks keep their read history (*ghost*). The sizes of those blocks may add up to this many
/// times the capacity of the cache tier. If a data set is larger than that, the histories do not help.
const GHOSTS_PER_TIER: u64 = 16;

const ONCE: usize = 0;
const MAIN: usize = 1;
const RETURNED: usize = 2;

/// The times of a block's last three reads, oldest first. With fewer reads, the time of the first is repeated.
type Reads = [u64; 3];

pub(super) struct Reuse {
    queues: [Queue<Entry>; 3],
    bytes: [u64; 3],
    ghosts: Ghosts<Reads>,
    /// A logical clock: the number of reads so far.
    now: u64,
}

struct Entry {
    key: u64,
    bytes: u64,
    reads: Reads,
}

impl Reuse {
    pub(super) fn new(capacity_bytes: u64) -> Self {
        let ghosts = Ghosts::new(capacity_bytes.saturating_mul(GHOSTS_PER_TIER));
        Self { queues: Default::default(), bytes: [0; 3], ghosts, now: 0 }
    }

    fn push(&mut self, queue: usize, id: u64, entry: Entry) {
        self.bytes[queue] += entry.bytes;
        self.queues[queue].push(id, entry);
    }

    fn take(&mut self, id: u64) -> Option<(usize, Entry)> {
        let (queue, entry) =
            self.queues.iter_mut().enumerate().find_map(|(at, queue)| Some((at, queue.remove(id)?)))?;
        self.bytes[queue] -= entry.bytes;
        Some((queue, entry))
    }

    fn choose(&mut self, can_evict: &dyn Fn(u64) -> bool) -> Option<u64> {
        let [once, main, returned] =
            self.queues.each_ref().map(|queue| queue.peek(can_evict).map(|(id, entry)| (id, entry.reads)));
        let total: u64 = self.bytes.iter().sum();
        let parts = if self.queues[RETURNED].len() > RETURNED_BLOCKS_MIN { RETURNED_PARTS } else { 4 };
        let oldest = once.into_iter().chain(main).min_by_key(|(_, [.., last])| *last);
        match (returned, oldest) {
            (Some((id, [first, ..])), Some((rival, [.., last]))) if first > last => {
                let (_, entry) = self.take(id)?;
                self.push(MAIN, id, entry);
                Some(once.filter(|_| self.bytes[ONCE] > total / ONCE_PARTS).map_or(rival, |(id, _)| id))
            }
            (Some((id, [.., own])), Some((_, [.., last]))) if own < last => Some(id),
            (Some((id, _)), _) if self.bytes[RETURNED] > total / parts => Some(id),
            _ => once.filter(|_| self.bytes[ONCE] > total / ONCE_PARTS).or(oldest).or(returned).map(|(id, _)| id),
        }
    }
}

impl Policy for Reuse {
    fn insert(&mut self, Item { id, key, bytes }: Item) {
        self.now += 1;
        let (queue, reads) = match self.ghosts.take(key) {
            Some([_, second, third]) => (RETURNED, [second, third, self.now]),
            None => (ONCE, [self.now; 3]),
        };
        self.push(queue, id, Entry { key, bytes: weight(bytes), reads });
    }

    fn touch(&mut self, id: u64) {
        if let Some((queue, entry @ Entry { reads: [_, second, third], .. })) = self.take(id) {
            self.now += 1;
            self.push(queue.max(MAIN), id, Entry { reads: [second, third, self.now], ..entry });
        }
    }

    fn resize(&mut self, id: u64, bytes: u64) {
        for (queue, sum) in self.queues.iter_mut().zip(&mut self.bytes) {
            if let Some(entry) = queue.get_mut(id) {
                *sum = *sum - entry.bytes + weight(bytes);
                entry.bytes = weight(bytes);
            }
        }
    }

    fn remove(&mut self, id: u64) {
        self.take(id);
    }

    fn evict(&mut self, can_evict: &dyn Fn(u64) -> bool) -> Option<u64> {
        let id = self.choose(can_evict)?;
        let (_, Entry { key, bytes, reads }) = self.take(id)?;
        self.ghosts.add(key, reads, bytes);
        Some(id)
    }
}
