//! Calls on names and their metadata.
//!
//! - `changes` handles mkdir, link, delete and rename, and `directories` listings.
//! - `attributes` handles lookups, metadata changes and extended attributes, and `acls` the permissions of entries.
//! - `leases` lets the kernel cache names and attributes until the master recalls them.
//! - `space` answers `statfs`.

pub(super) mod acls;
pub(super) mod attributes;
pub(super) mod changes;
pub(super) mod directories;
pub(super) mod leases;
pub(super) mod space;
