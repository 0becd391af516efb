//! Access control.
//!
//! - `users` has the users and their tokens.
//! - `permissions` decides what modes and ACLs allow them.
//! - `records` reads and changes the permissions of a single path.
//! - `stores` is what those decisions must know about under-stores.
//! - `shares` limits the part of each table that one user may take.

pub(crate) mod permissions;
mod records;
pub(crate) mod shares;
pub(crate) mod stores;
pub(crate) mod users;
