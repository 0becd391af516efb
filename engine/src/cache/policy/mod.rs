//! Eviction policies: which block leaves a full tier next.
//!
//! A policy only orders items. The cache decides when to evict, and keeps dirty and pinned blocks away from it.
//! Policies read no clock and use no randomness, so the same calls give the same victims.
//!
//! docs/adding-a-policy.md shows how to add one; `clock` is its example.

#[cfg(test)]
mod clock;
mod ghosts;
mod lrfu;
mod lru;
mod queue;
mod reuse;
mod s3_fifo;
#[cfg(test)]
mod tests;

use citius_wire::units::SECTOR_BYTES;
use std::fmt;
use std::str::FromStr;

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

/// The policies that `--eviction` selects from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Eviction {
    /// Least recently used.
    Lru,
    /// Least recently and frequently used: every read counts, and counts less as it ages.
    Lrfu,
    /// Three FIFO queues, which evict blocks early that are read only once.
    S3Fifo,
    /// Like that, and keeps a part of a data set that is read in epochs and does not fit.
    #[default]
    Reuse,
}

impl Eviction {
    /// All policies, in the order of the documentation.
    pub const ALL: [Self; 4] = [Self::Lru, Self::Lrfu, Self::S3Fifo, Self::Reuse];

    /// The name used by the command line and the documentation.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Lru => "lru",
            Self::Lrfu => "lrfu",
            Self::S3Fifo => "s3-fifo",
            Self::Reuse => "reuse",
        }
    }

    /// Creates the policy for an empty tier of this size.
    pub fn build(self, capacity_bytes: u64) -> Box<dyn Policy> {
        match self {
            Self::Lru => Box::new(lru::Lru::default()),
            Self::Lrfu => Box::new(lrfu::Lrfu::new(capacity_bytes)),
            Self::S3Fifo => Box::new(s3_fifo::S3Fifo::new(capacity_bytes)),
            Self::Reuse => Box::new(reuse::Reuse::new(capacity_bytes)),
        }
    }
}

impl fmt::Display for Eviction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for Eviction {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        Self::ALL.into_iter().find(|eviction| eviction.name().eq_ignore_ascii_case(name)).ok_or_else(|| {
            format!("`{name}` is not an eviction policy: use one of {}", Self::ALL.map(Self::name).join(", "))
        })
    }
}

/// The bytes that an item counts for. Empty items count too, so that a bound in bytes also bounds their number.
fn weight(bytes: u64) -> u64 {
    bytes.max(SECTOR_BYTES as u64)
}
