//! The native library of Citius for C and Java, over the Rust client.
//!
//! `include/citius.h` is generated from this crate: the comments of public items are its documentation, without their
//! sections on safety. After a change, run `CITIUS_WRITE_HEADER=1 cargo test -p citius-c header`.
//!
//! | file | contents |
//! |---|---|
//! | `client` | API version, connecting |
//! | `file` | open files: reads and maps |
//! | `writer` | files being written |
//! | `namespace` | stat, list, mkdir, rename, delete, mounts, load, free |
//! | `queue` | asynchronous reads |
//! | `java/` | the native methods of the Java API |
//! | `error` | errno numbers, the last error of each thread, panics |
//! | `arguments` | checks of pointers, strings and option structs |
//!
//! Every function for C checks its arguments, runs inside [`error::call`], which catches panics, and returns a negative errno
//! number if it fails.

#![allow(unsafe_code)]

mod arguments;
mod client;
mod error;
mod file;
#[cfg(test)]
mod header;
mod java;
mod namespace;
mod queue;
mod writer;

pub use client::*;
pub use error::citius_last_error;
pub use file::*;
pub use namespace::*;
pub use queue::*;
pub use writer::*;
