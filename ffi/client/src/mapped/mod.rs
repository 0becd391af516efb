//! Reads through memory that is shared with a worker on this host.
//!
//! | file | contents |
//! |---|---|
//! | `reads` | maps blocks, and reads from them |
//! | `mapping`, `copy` | the mapping, which is the only unsafe code of the client; copying out of it |
//! | `blocks` | the cache of mapped blocks |
//! | `view`, `file_map` | zero-copy access to a block; to a whole file |
//! | `recall` | unmaps blocks when their worker needs the memory |

pub(crate) mod blocks;
mod copy;
pub(crate) mod file_map;
pub(crate) mod mapping;
pub(crate) mod reads;
pub(crate) mod recall;
pub(crate) mod view;
