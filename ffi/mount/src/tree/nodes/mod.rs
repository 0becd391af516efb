//! The files and directories that the kernel knows.
//!
//! - `node` is one of them, `tree` gives them their names, and `table` stores them.
//! - `open_file` holds the state that the handles of a node share, and `log` tracks how it is written.
//! - `links` reports the copies that emulate hard links as one inode.
//! - `moved_appends` protects readers when another host's appends shift the local ones.

pub(super) mod links;
pub(super) mod log;
pub(super) mod moved_appends;
pub(super) mod node;
pub(super) mod open_file;
pub(super) mod table;
pub(super) mod tree;
