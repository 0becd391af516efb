//! Keeps the parts of multipart uploads from everybody but S3 endpoints.
//!
//! Parts are files in the root of their mount. A program that saw them could copy or delete them, as `rsync --delete`
//! does. So listings leave them out, and requests that name them are refused, also those of superusers.
//!
//! Clients give temporary files the same name prefix as parts, and rename each right after closing it. Listings hide
//! such a file too, until it is so old that its client must have died. Users can then see and delete it.

use citius_wire::{Failure, FileInfo, NamespacePath, Operation, UPLOAD_FILE_PREFIX, is_part_name};

use super::may_be_guarded;
use super::principal::Principal;
use crate::state::check_not_part;

const TEMPORARY_FILE_AGE_MS_MAX: u64 = 60 * 60 * 1000;

/// Whether a caller may see the parts of multipart uploads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Parts {
    Shown,
    Hidden,
}

impl Parts {
    pub(crate) fn of(principal: &Principal) -> Self {
        if principal.is_s3_endpoint() && principal.user.is_superuser() { Self::Shown } else { Self::Hidden }
    }

    /// Whether a listing leaves out this entry, because it is a multipart upload part or a client's recent temporary
    /// file.
    pub(crate) fn hides(self, entry: &FileInfo, wall_clock_ms: u64) -> bool {
        let is_recent = wall_clock_ms.abs_diff(entry.modified_ms) < TEMPORARY_FILE_AGE_MS_MAX;
        self == Self::Hidden && entry.path.starts_with(UPLOAD_FILE_PREFIX) && (is_recent || is_part_name(&entry.path))
    }

    /// Refuses an operation on a multipart upload part if this caller may not see such parts.
    pub(crate) fn check(self, operation: &Operation) -> Result<(), Failure> {
        if self == Self::Shown {
            return Ok(());
        }
        let mut suspects = operation.rule().paths.into_iter().flatten().filter(|path| may_be_guarded(path));
        suspects.try_for_each(|path| check_not_part(&NamespacePath::parse(path)?))
    }
}
