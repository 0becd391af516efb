//! Reads through memory that is shared with a worker on this host.
//!
//! - `reads` maps blocks and reads from them.
//! - `mapping` wraps the memory mapping, and has the unsafe code. `copy` copies bytes out of a mapping.
//! - `blocks` caches the mapped blocks.
//! - `view` gives zero-copy access to a block, and `file_map` to a whole file.
//! - `recall` unmaps blocks when their worker needs the memory.

pub(crate) mod blocks;
mod copy;
pub(crate) mod file_map;
pub(crate) mod mapping;
pub(crate) mod reads;
pub(crate) mod recall;
pub(crate) mod view;
