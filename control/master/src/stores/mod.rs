//! The open under-stores behind the mounts.
//!
//! | file | content |
//! |---|---|
//! | `table` | opens them, and finds them by mount |
//! | `folder_permissions` | reads the owners, modes and ACLs of a folder |

pub(crate) mod folder_permissions;
pub(crate) mod table;
