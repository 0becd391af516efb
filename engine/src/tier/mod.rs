//! Storage for blocks. [`crate::cache`] decides what is where.
//!
//! - [`mem`]: hugepage memory. Blocks that clients can map, small objects in slabs, and the page pool.
//! - [`disk`]: files on SSDs and HDDs.

pub mod disk;
pub mod mem;
