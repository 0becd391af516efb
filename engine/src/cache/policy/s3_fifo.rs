//! S3-FIFO: three FIFO queues, which evict blocks early that are read only once.
//!
//! ```text
//!   new block --> small (10%) --read again--> main (90%) --not read--> evicted
//!                    | not read                ^  ^    | read: one more round
//!                    v                         |  +----+
//!                 evicted, and a ghost --returns
//! ```
//!
//! A scan passes through the small queue and leaves the main queue alone. Two details differ from the paper's
//! pseudocode:
//! - One re-read moves a block to the main queue, not two. The shard has already filtered out the reads of one pass.
//! - The shares are of the bytes that the policy holds, not of the tier, much of which may be dirty or pinned.
//!
//! Source: Yang, Zhang, Qiu, Yue and Rashmi, "FIFO queues are all you need for cache eviction", SOSP 2023.

use super::ghosts::Ghosts;
use super::queue::Queue;
use super::{Item, Policy, weight};

/// The small queue gets one of this many parts.
const PARTS: u64 = 10;
/// The most rounds through the main queue that a block can earn in advance.
const READS_MAX: u8 = 3;

pub(super) struct S3Fifo {
    small: Fifo,
    main: Fifo,
    ghosts: Ghosts<()>,
}

/// A queue and the sum of its weights.
#[derive(Default)]
struct Fifo {
    entries: Queue<Entry>,
    bytes: u64,
}

struct Entry {
    key: u64,
    bytes: u64,
    reads: u8,
}

impl Fifo {
    fn push(&mut self, id: u64, entry: Entry) {
        self.bytes += entry.bytes;
        self.entries.push(id, entry);
    }

    fn pop(&mut self, can_evict: &dyn Fn(u64) -> bool) -> Option<(u64, Entry)> {
        self.entries.pop(can_evict).inspect(|(_, entry)| self.bytes -= entry.bytes)
    }
}

impl S3Fifo {
    pub(super) fn new(capacity_bytes: u64) -> Self {
        let ghosts = Ghosts::new(capacity_bytes - capacity_bytes / PARTS);
        Self { small: Fifo::default(), main: Fifo::default(), ghosts }
    }

    fn evict_small(&mut self, can_evict: &dyn Fn(u64) -> bool) -> Option<u64> {
        loop {
            let (id, entry) = self.small.pop(can_evict)?;
            if entry.reads == 0 {
                self.ghosts.add(entry.key, (), entry.bytes);
                return Some(id);
            }
            self.main.push(id, Entry { reads: 0, ..entry });
        }
    }

    fn evict_main(&mut self, can_evict: &dyn Fn(u64) -> bool) -> Option<u64> {
        loop {
            let (id, entry) = self.main.pop(can_evict)?;
            if entry.reads == 0 {
                return Some(id);
            }
            self.main.push(id, Entry { reads: entry.reads - 1, ..entry });
        }
    }
}

impl Policy for S3Fifo {
    fn insert(&mut self, Item { id, key, bytes }: Item) {
        let fifo = if self.ghosts.take(key).is_some() { &mut self.main } else { &mut self.small };
        fifo.push(id, Entry { key, bytes: weight(bytes), reads: 0 });
    }

    fn touch(&mut self, id: u64) {
        if let Some(entry) = self.main.entries.get_mut(id).or_else(|| self.small.entries.get_mut(id)) {
            entry.reads = READS_MAX.min(entry.reads + 1);
        }
    }

    fn resize(&mut self, id: u64, bytes: u64) {
        for fifo in [&mut self.small, &mut self.main] {
            if let Some(entry) = fifo.entries.get_mut(id) {
                fifo.bytes = fifo.bytes - entry.bytes + weight(bytes);
                entry.bytes = weight(bytes);
            }
        }
    }

    fn remove(&mut self, id: u64) {
        for fifo in [&mut self.small, &mut self.main] {
            fifo.bytes -= fifo.entries.remove(id).map_or(0, |entry| entry.bytes);
        }
    }

    fn evict(&mut self, can_evict: &dyn Fn(u64) -> bool) -> Option<u64> {
        if self.small.bytes < (self.small.bytes + self.main.bytes) / PARTS
            && let Some(id) = self.evict_main(can_evict)
        {
            return Some(id);
        }
        self.evict_small(can_evict).or_else(|| self.evict_main(can_evict))
    }
}
