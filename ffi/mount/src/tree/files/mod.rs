//! Calls on open files.
//!
//! - `editor` locks an open file, and `callers` runs calls with each user's permissions.
//! - `writes` opens, creates and writes files. `closes` and `logs` decide when a draft is published.
//! - `reads` serves reads. `passthrough` lets the kernel read files directly from a worker's memory.
//! - `scratch` keeps the bytes of scratch files that stay open.
//! - `versions` decides what an open file does when another host has changed it.
//! - `locks` implements `flock` and `fcntl` locks.
//! - `takeover` resumes drafts and interrupted calls after a server restart.

pub(super) mod callers;
pub(super) mod closes;
pub(super) mod editor;
pub(super) mod locks;
pub(super) mod logs;
pub(super) mod passthrough;
pub(super) mod reads;
pub(super) mod scratch;
pub(super) mod takeover;
pub(super) mod versions;
pub(super) mod writes;
