//! Implements writing a file: sending and replicating its blocks, and publishing it in the under-store.
//!
//! | folder or file | content |
//! |---|---|
//! | `writer/` | the steps of a write, which use all of the following |
//! | `block_writer`, `put` | send one block to its worker; send a whole small file |
//! | `replication` | the second copy and the journal of an `async-through` file |
//! | `publisher`, `early_parts` | tell the worker that uploads the file what it can upload, and decide when |
//! | `reused`, `metadata` | the ranges and the properties that a file takes from another |
//! | `unfinished` | aborts a write that is never closed |

mod block_writer;
mod early_parts;
pub(crate) mod metadata;
mod publisher;
mod put;
mod replication;
mod reused;
mod unfinished;
pub(crate) mod writer;
