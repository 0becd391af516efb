//! The memory that this process shares with a worker on its host.
//!
//! - `mapping` wraps the memory mapping, and has the unsafe code. `copy` copies bytes out of a mapping.
//! - `blocks` caches the mapped blocks.
//! - `view` gives zero-copy access to a block, and `file_map` to a whole file.

pub(crate) mod blocks;
mod copy;
pub(crate) mod file_map;
pub(crate) mod mapping;
pub(crate) mod view;
