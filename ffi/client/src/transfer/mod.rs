//! Bulk transfers: calls that copy, load, persist, read or write whole files, often many at once.

pub(crate) mod copy;
pub(crate) mod loader;
pub(crate) mod modes;
pub(crate) mod parallel;
pub(crate) mod persist;
pub(crate) mod residency;
mod small_reads;
mod small_writes;
mod store_copy;
