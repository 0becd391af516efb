//! The Citius side of the ratios: the real program, started as a user starts it, and the requests to it.
//!
//! | file | contents |
//! |---|---|
//! | `server` | `citius local` in a separate process on one core, with a temporary home |
//! | `mapped` | reads of mapped blocks |
//! | `reads` | warm reads over TCP |
//! | `cold` | reads of data that is only in the under-store |
//! | `many` | loading a directory of small objects, and writing a long stream |
//! | `creates` | creating files in batches |
//! | `namespace` | a master with millions of files |
//! | `small_files` | copying a directory of small files |
//!
//! There is no file for stats: the client of the echo baseline sends real frames, so it measures Citius as well (see
//! `raw::echo`).

pub(crate) mod cold;
pub(crate) mod creates;
pub(crate) mod disk;
pub(crate) mod flood;
pub(crate) mod many;
pub(crate) mod mapped;
pub(crate) mod namespace;
pub(crate) mod reads;
pub(crate) mod server;
pub(crate) mod small_files;

pub(crate) use server::Citius;
