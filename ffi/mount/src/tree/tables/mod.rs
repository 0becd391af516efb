//! The other state of a mount. These modules send no requests.
//!
//! - `path_locks` serializes renames and deletes with the calls that use their paths.
//! - `users` has a client for each local user.
//! - `listings` has the listings of directories, and `leases` the entries that the kernel caches.
//! - `queue` and `write_lease` are the state of write-back, and `backlog` covers the changes that stores get later.
//! - `space` has the size and use of scratch directories.

pub(super) mod backlog;
pub(super) mod leases;
pub(super) mod listings;
pub(super) mod path_locks;
pub(super) mod queue;
pub(super) mod space;
pub(super) mod users;
pub(super) mod write_lease;
