//! Implements writing a file: sending and replicating its blocks, renewing its writer lease, and publishing it in the
//! under-store.

mod block_writer;
pub(crate) mod lease;
mod publisher;
mod put;
mod replication;
mod turns;
mod unfinished;
pub(crate) mod writer;
