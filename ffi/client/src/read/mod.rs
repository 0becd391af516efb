//! Open files, and their requests to the owners of blocks. `dispatch` is the one pipeline that all requests go through.

pub(crate) mod ahead;
pub(crate) mod dispatch;
pub(crate) mod file;
pub(crate) mod holds;
mod pieces;
mod posix;
pub(crate) mod route;
pub(crate) mod shard_requests;
pub(crate) mod stale_versions;
pub(crate) mod version;
