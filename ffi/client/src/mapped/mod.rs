//! Reads through memory that is shared with a worker on this host.
//!
//! | file | contents |
//! |---|---|
//! | `access_pattern`, `reads` | chooses whether to map a block; maps it |
//! | `mapping`, `copy` | the mapping, which is the only unsafe code of the client; copying out of it |
//! | `blocks` | the cache of mapped blocks |
//! | `view`, `file_map` | zero-copy access to a block; to a whole file |
//! | `readahead`, `recall` | maps blocks ahead of sequential readers; unmaps them when their worker needs the memory |

pub(crate) mod access_pattern;
pub(crate) mod blocks;
mod copy;
pub(crate) mod file_map;
pub(crate) mod mapping;
pub(crate) mod readahead;
pub(crate) mod reads;
pub(crate) mod recall;
pub(crate) mod view;
