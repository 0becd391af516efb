//! Access control: who asks, and whether they may. Every request of every interface passes through here.
//!
//! ```text
//!  hello ─▶ Peer ─ for each request ─▶ Principal ─▶ role ─▶ rights on its paths ─▶ execute ─▶ conceal what belongs to others
//! ```
//!
//! | file | content |
//! |---|---|
//! | `principal` | the user of a connection |
//! | `checks` | the rights that each operation needs, and what its result may show |
//! | `names` | the rights to create, delete and rename, and the permissions of new names |
//! | `folders` | the permissions that files have in a mounted folder |
//! | `parts` | keeps the parts of multipart uploads from everybody but S3 endpoints |
//! | `hidden_directories` | guards the second path of objects that another object hides |
//! | `viewer` | the part of warnings and errors that a user may see |
//! | `accounts` | the operations on users, tokens and ACLs |
//!
//! Budget: a superuser pays one search of the path. Others pay one lookup for each directory of a path, and a log entry
//! for each new name.

mod accounts;
mod checks;
mod folders;
mod hidden_directories;
mod names;
mod parts;
mod principal;
mod viewer;

pub(crate) use hidden_directories::hiding_name;
pub(crate) use names::{NewName, Parents};
pub(crate) use parts::Parts;
pub(crate) use principal::{Peer, Principal};
pub(crate) use viewer::Viewer;

use citius_wire::{Failure, Status, UPLOAD_FILE_PREFIX};

/// A quick test of a path that need not be normalized: whether it may name a part or a hidden directory. Shortcuts leave
/// such a path to the general way, which checks it.
pub(crate) fn may_be_guarded(path: &str) -> bool {
    path.contains(UPLOAD_FILE_PREFIX) || path.contains(hidden_directories::ESCAPE)
}

fn denied(message: String) -> Failure {
    Failure::new(Status::PermissionDenied, message)
}
