//! The choice of the tier to which an evicted block moves.

use std::fmt::Debug;

/// A block that is about to leave its tier.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Victim<'a> {
    /// The id of its mount, as `citius stat --json` shows it.
    pub mount: u64,
    /// The path of its file within that mount, without a slash at the start.
    pub path: &'a str,
    /// The space that it takes.
    pub bytes: u64,
}

/// Chooses where evicted blocks go. It is not asked about pinned blocks, which always take the next tier with room.
pub trait TierChoice: Debug + Send + Sync {
    /// Returns the index of a tier in `below`, or `None` to drop the block from the cache. `below` has the names of the
    /// lower tiers, the fastest first, and is never empty. If the chosen tier cannot hold the block, a later one is used.
    ///
    /// The cache asks several times for one block, under its lock: be quick, and give the same answer.
    fn choose(&self, victim: Victim<'_>, below: &[String]) -> Option<usize>;
}

/// Moves every block down by one tier. The default.
#[derive(Clone, Copy, Debug)]
pub struct NextTier;

impl TierChoice for NextTier {
    fn choose(&self, _victim: Victim<'_>, _below: &[String]) -> Option<usize> {
        Some(0)
    }
}
