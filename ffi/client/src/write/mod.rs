//! Implements writing a file: sending and replicating its blocks, and publishing it in the under-store.

mod block_writer;
mod publisher;
mod put;
mod replication;
mod turns;
mod unfinished;
pub(crate) mod writer;
