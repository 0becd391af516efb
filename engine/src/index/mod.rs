//! The index of a shard: which bytes of which blocks are in its memory, and where.
//!
//! - [`BlockIndex`]: the blocks of a shard, their valid grains and checksums, and fetches in flight. It is pure: it
//!   holds memory as a value, and never touches it.
//! - [`sector_crcs`], [`SectorCrcs`], [`verify_sectors`]: checksums of sectors, computed as bytes arrive.

mod block_index;
mod entry;
mod grains;
pub(crate) mod key_hash;
mod prefetch;
#[cfg(test)]
mod tests;

pub use block_index::{BlockIndex, Fetch, Hit, Located};
pub use citius_rpc::{SectorCrcs, sector_crcs, verify_sectors};
pub use entry::BlockStat;
pub(crate) use entry::{join_adjacent, sectors_of};
pub(crate) use grains::{GrainSet, grains_of};
