//! The policies of the cache: which block leaves a full tier next, and which tier it goes to.
//!
//! A policy only orders items. The cache decides when to evict, and keeps dirty and pinned blocks away from it.
//! Policies read no clock and use no randomness, so the same calls give the same victims.
//!
//! ci/own-policies/README.md shows how another crate adds its own.

mod ghosts;
mod lrfu;
mod lru;
mod queue;
mod reuse;
mod s3_fifo;
#[cfg(test)]
mod tests;
mod tier_choice;

pub use queue::Queue;
pub use tier_choice::{NextTier, TierChoice, Victim};

use citius_wire::units::SECTOR_BYTES;
use std::fmt;

/// A cached block, as a policy sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Item {
    /// Identifies it while it is resident. Ids are sparse, and no other block ever gets the same one.
    pub id: u64,
    /// A hash of the block, which is the same when the block returns after an eviction.
    pub key: u64,
    /// The space that it takes. A block often begins with 0 bytes, and grows as its parts are fetched.
    pub bytes: u64,
}

/// Orders the blocks of one tier for eviction. There may be millions, so no call may look at all of them, on average.
pub trait Policy: Send {
    /// Adds an item that the policy does not hold. This counts as its first read.
    fn insert(&mut self, item: Item);

    /// Records that an item is read again; the reads of one sequential pass count as one. Ignores an unknown id.
    fn touch(&mut self, id: u64);

    /// Changes the size of an item. This is no read. Ignores an unknown id.
    fn resize(&mut self, id: u64, bytes: u64);

    /// Forgets an item that leaves for another reason than eviction. Ignores an unknown id.
    fn remove(&mut self, id: u64);

    /// Removes and returns the next victim among the items that pass `can_evict`; `None` only if no item passes.
    ///
    /// Few items fail the test, and briefly: those being fetched. They keep their history.
    fn evict(&mut self, can_evict: &dyn Fn(u64) -> bool) -> Option<u64>;
}

/// A kind of [`Policy`], which `--eviction` selects by its name.
#[derive(Clone, Copy, Debug)]
pub struct Eviction {
    name: &'static str,
    build: fn(u64) -> Box<dyn Policy>,
}

impl Eviction {
    /// Least recently used.
    pub const LRU: Self = Self::new("lru", |_| Box::new(lru::Lru::default()));
    /// Least recently and frequently used: every read counts, and counts less as it ages.
    pub const LRFU: Self = Self::new("lrfu", |bytes| Box::new(lrfu::Lrfu::new(bytes)));
    /// Three FIFO queues, which evict blocks early that are read only once.
    pub const S3_FIFO: Self = Self::new("s3-fifo", |bytes| Box::new(s3_fifo::S3Fifo::new(bytes)));
    /// Like that, and keeps a part of a data set that is read in epochs and does not fit. The default.
    pub const REUSE: Self = Self::new("reuse", |bytes| Box::new(reuse::Reuse::new(bytes)));
    /// The policies of Citius, in the order of the documentation.
    pub const ALL: [Self; 4] = [Self::LRU, Self::LRFU, Self::S3_FIFO, Self::REUSE];

    /// `build` creates the policy for an empty tier of so many bytes.
    pub const fn new(name: &'static str, build: fn(u64) -> Box<dyn Policy>) -> Self {
        Self { name, build }
    }

    /// The name used by the command line and the documentation.
    pub const fn name(self) -> &'static str {
        self.name
    }

    /// Creates the policy for an empty tier of this size.
    pub fn build(self, capacity_bytes: u64) -> Box<dyn Policy> {
        (self.build)(capacity_bytes)
    }
}

impl Default for Eviction {
    fn default() -> Self {
        Self::REUSE
    }
}

impl PartialEq for Eviction {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl fmt::Display for Eviction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The bytes that an item counts for. Empty items count too, so that a bound in bytes also bounds their number.
fn weight(bytes: u64) -> u64 {
    bytes.max(SECTOR_BYTES as u64)
}
