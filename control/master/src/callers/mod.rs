//! The senders of requests, and what may be shown to them.
//!
//! | file | content |
//! |---|---|
//! | `principal` | the user of a connection |
//! | `links` | shows the symbolic links of a folder to POSIX mounts only |
//! | `parts` | keeps the parts of multipart uploads from everybody but S3 endpoints |
//! | `viewer` | the part of warnings and errors that a user may see |

mod links;
mod parts;
mod principal;
mod viewer;

pub(crate) use links::{Links, check_followed};
pub(crate) use parts::Parts;
pub(crate) use principal::{Peer, Principal};
pub(crate) use viewer::Viewer;

use citius_wire::{Failure, Status, UPLOAD_FILE_PREFIX};

/// The end of the escaped name of a directory that an object hides.
pub(crate) const ESCAPE: char = '\t';

/// Quickly tests whether a path, which need not be normalized, may name an upload part or a hidden directory. Fast
/// paths leave such requests to the general code, which checks them.
pub(crate) fn may_be_guarded(path: &str) -> bool {
    path.contains(UPLOAD_FILE_PREFIX) || path.contains(ESCAPE)
}

pub(crate) fn denied(message: String) -> Failure {
    Failure::new(Status::PermissionDenied, message)
}

/// The name of the object that hides a directory; `None` if `name` is not that of a hidden directory.
pub(crate) fn hiding_name(name: &str) -> Option<&str> {
    name.strip_suffix(ESCAPE).filter(|name| !matches!(*name, "" | "." | ".."))
}
