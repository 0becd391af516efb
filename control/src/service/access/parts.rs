//! Keeps the parts of multipart uploads from everybody but S3 endpoints.
//!
//! Parts are files in the root of their mount. A program that saw them could copy or delete them, as `rsync --delete`
//! does. So listings leave them out, and requests that name them are refused, also those of superusers.

use citius_wire::{Failure, NamespacePath, Operation, UPLOAD_FILE_PREFIX, is_part_name};

use super::Principal;
use crate::state::check_not_part;

/// Whether a caller gets the parts of uploads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Parts {
    Shown,
    Hidden,
}

impl Parts {
    pub(crate) fn of(principal: &Principal) -> Self {
        if principal.is_s3_endpoint() && principal.user.is_superuser() { Self::Shown } else { Self::Hidden }
    }

    /// Whether a listing leaves out this name.
    pub(crate) fn hides(self, name: &str) -> bool {
        self == Self::Hidden && is_part_name(name)
    }

    /// Refuses an operation that names a hidden part.
    pub(super) fn check(self, operation: &Operation) -> Result<(), Failure> {
        if self == Self::Shown {
            return Ok(());
        }
        let mut suspects = operation.rule().paths.into_iter().flatten().filter(|path| may_name_part(path));
        suspects.try_for_each(|path| check_not_part(&NamespacePath::parse(path)?))
    }
}

/// A quick test of a path that need not be normalized. Shortcuts leave such a path to the general way, which checks it.
pub(crate) fn may_name_part(path: &str) -> bool {
    path.contains(UPLOAD_FILE_PREFIX)
}
