//! Implements reading: the handles of open files, and their requests to the workers that hold the blocks. All block
//! requests go through `dispatch`.

pub(crate) mod ahead;
pub(crate) mod dispatch;
pub(crate) mod file;
pub(crate) mod links;
pub(crate) mod loads;
mod pieces;
mod posix;
pub(crate) mod route;
pub(crate) mod shard_requests;
pub(crate) mod stale_versions;
pub(crate) mod version;
