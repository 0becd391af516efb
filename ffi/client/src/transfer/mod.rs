//! Calls on many files at once, which move their bytes into the cache, the under-store or the program.

pub(crate) mod copy;
pub(crate) mod loader;
pub(crate) mod persist;
pub(crate) mod residency;
mod small_reads;
mod small_writes;
