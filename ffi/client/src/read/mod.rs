//! Implements reading: the handles of open files, and their requests to the workers that hold the blocks.
//!
//! ```text
//! file ──► bytes ──┬──► mapped ──┬──► version/dispatch ──► shards
//!                  ├──► ahead ───┤
//!                  └─────────────┘
//! ```
//!
//! | folder or file | content |
//! |---|---|
//! | `file`, `links` | open a file, through symbolic links, and pin its version |
//! | `bytes` | reads into buffers. `pieces` and `posix` have the other reads of servers and of a POSIX mount |
//! | `mapped/` | reads through the memory of a local worker |
//! | `ahead/` | has workers fetch what will be read next |
//! | `version/` | one version of a file, and all requests for its blocks. It knows no handle |
//! | `recovery` | turns to another version after a failed read |
//! | `residency` | finds, loads and frees blocks |
//! | `lost_updates` | checks an outdated read before its file is changed |

pub(crate) mod ahead;
mod bytes;
pub(crate) mod file;
pub(crate) mod links;
mod lost_updates;
mod mapped;
mod pieces;
mod posix;
mod recovery;
pub(crate) mod residency;
pub(crate) mod version;
