//! The records that belong to one client.
//!
//! - `sessions` has the answers to its commands, for retries.
//! - `claims` lists all that it must renew.
//! - `locks` has its advisory locks.
//! - `write_leases` has the trees that a mount changes by itself.

pub(crate) mod claims;
pub(crate) mod locks;
pub(crate) mod sessions;
pub(crate) mod write_leases;
