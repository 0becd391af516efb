//! Identifies the senders of requests, and decides what they may see.
//!
//! - `principal` identifies the user of a connection.
//! - `links` shows the symbolic links in local-folder under-stores only to POSIX mounts.
//! - `parts` hides the parts of multipart uploads from everybody but S3 endpoints.
//! - `viewer` removes from warnings and errors what a user may not see.

mod links;
mod parts;
mod principal;
mod viewer;

pub(crate) use links::{Links, check_followed};
pub(crate) use parts::Parts;
pub(crate) use principal::{Peer, Principal};
pub(crate) use viewer::Viewer;

use citius_wire::{Failure, Status, UPLOAD_FILE_PREFIX};

/// The suffix that is appended to a directory's name when its bucket also has an object of the same name.
pub(crate) const ESCAPE: char = '\t';

/// Quickly tests whether a path, normalized or not, may need special access checks: it may name a multipart upload
/// part, or a directory that shares its name with an object. Fast paths leave such requests to the general code.
pub(crate) fn may_be_guarded(path: &str) -> bool {
    path.contains(UPLOAD_FILE_PREFIX) || path.contains(ESCAPE)
}

pub(crate) fn denied(message: String) -> Failure {
    Failure::new(Status::PermissionDenied, message)
}

/// A bucket can hold both an object `x` and a directory `x/`. The directory is then named `x` followed by `ESCAPE`.
/// Given such a name, returns the object's name `x`. Returns `None` for any other name.
pub(crate) fn hiding_name(name: &str) -> Option<&str> {
    name.strip_suffix(ESCAPE).filter(|name| !matches!(*name, "" | "." | ".."))
}
