//! The under-stores behind the mounts.
//!
//! | file | content |
//! |---|---|
//! | `table`, `changes` | the open under-stores; adding, changing and removing mounts |
//! | `access` | which workers can use each under-store; whether they have the same folders as this master |
//! | `folder_permissions` | reads the owners, modes and ACLs of a folder |
//! | `checkup` | diagnosis of an under-store |
//! | `events`, `event_formats` | the messages in which object stores tell of their changes |

pub(super) mod access;
pub(super) mod changes;
pub(super) mod checkup;
mod event_formats;
mod events;
pub(super) mod folder_permissions;
pub(super) mod table;
