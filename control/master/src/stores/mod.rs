//! The open under-stores behind the mounts.
//!
//! - `table` opens the under-stores, and looks them up by mount.
//! - `keyring` encrypts their keys for the log, and decrypts them.
//! - `catalog` lets a versioned under-store keep key-value records in the Raft log, such as the commit of a branch.
//! - `directories` is the in-memory under-store of a scratch directory (a cache-only mount).
//! - `folder_permissions` reads owners, modes and ACLs from a local-folder under-store.
//! - `real_modes` gives access checks the modes of files.
//! - `real_acls` gives them the ACLs of files in a folder.
//! - `overlaps` knows the other mounts of the same files.

mod catalog;
pub(crate) mod directories;
pub(crate) mod folder_permissions;
pub(crate) mod keyring;
mod overlaps;
mod real_acls;
mod real_modes;
pub(crate) mod table;
