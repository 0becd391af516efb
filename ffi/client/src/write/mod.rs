//! Implements writing a file: sending and replicating its blocks, and publishing it in the under-store.

mod block_writer;
mod early_parts;
pub(crate) mod metadata;
mod publisher;
mod put;
mod replication;
mod reused;
mod unfinished;
pub(crate) mod writer;
