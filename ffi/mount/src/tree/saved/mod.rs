//! The state from which the next server process of a mount goes on.
//!
//! - `record` is the saved part of a node, and `dormant` the compact form of an unused one.
//! - `file` keeps both in a memfd, and `slots` allocates the space in it.

pub(super) mod dormant;
pub(super) mod file;
pub(super) mod record;
pub(super) mod slots;
