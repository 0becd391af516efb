//! The decisions of a worker's cache.

pub mod policy;
