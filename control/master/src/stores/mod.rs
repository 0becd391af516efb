//! The open under-stores behind the mounts.
//!
//! | file | content |
//! |---|---|
//! | `table` | opens them, and finds them by mount |
//! | `catalog` | keeps the records of a store with revisions in the log |
//! | `directories` | the under-store of a scratch directory |
//! | `folder_permissions` | reads the owners, modes and ACLs of a folder |

mod catalog;
pub(crate) mod directories;
pub(crate) mod folder_permissions;
pub(crate) mod table;
