//! The steps that all calls of a client share.
//!
//! | file | content |
//! |---|---|
//! | `master`, `batch` | send one operation, or many, to the master; fetch rings |
//! | `retry` | decides whether and when a failed attempt is repeated |
//! | `turns` | repeats a change while another writer has its path |
//! | `wait` | asks a server why a call waits |
//! | `scans` | follows the scan of each process, which decides how old an answer may be |
//! | `counting` | counts each call for `citius top` |
//! | `probe` | finds out which parts of the cluster answer |

mod batch;
mod counting;
mod master;
pub(crate) mod probe;
pub(crate) mod retry;
mod scans;
pub(crate) mod turns;
pub(crate) mod wait;
