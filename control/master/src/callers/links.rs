//! Decides how callers see the symbolic links in a local-folder under-store. POSIX mounts see the links themselves; all
//! other callers see the links' targets.

use citius_wire::{EntryKind, Failure, FileInfo, LinkEnd, Outcome, OwnAttributes, Status, etag_of_token};

use super::Principal;
use crate::view::FoundFile;

/// Whether a caller sees symbolic links themselves or their targets. A caller that sees the links also gets the other
/// attributes of the under-store's file ([`FileInfo::own`]).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Links {
    Seen,
    Followed,
    /// As `Followed`, for an S3 endpoint, which also gets [`FileInfo::etag`].
    FollowedAsObjects,
}

impl Links {
    /// Shows links only to POSIX mounts. Any client can claim to be a mount, so this must not be used as an access
    /// check.
    pub(crate) fn of(principal: &Principal) -> Self {
        if principal.is_posix_mount() {
            Self::Seen
        } else if principal.is_s3_endpoint() {
            Self::FollowedAsObjects
        } else {
            Self::Followed
        }
    }

    /// Like [`Links::of`], for a delete, which removes a link whatever its target holds. Only an S3 client takes it for
    /// the marker of a directory.
    pub(crate) fn of_delete(principal: &Principal) -> Self {
        if principal.is_s3_endpoint() { Self::FollowedAsObjects } else { Self::Seen }
    }

    /// Filters an entry of a listing. For a caller that follows links, this drops links that dangle, leave the mount or
    /// lead to an ancestor.
    pub(crate) fn listed(self, info: FileInfo) -> Option<FileInfo> {
        let is_hidden = self != Self::Seen && info.own.link.as_ref().is_some_and(|link| link.end != LinkEnd::Inside);
        (!is_hidden).then_some(info)
    }

    /// Returns the ETag of a stored file if the caller is an S3 endpoint. For others it would only cost an allocation.
    pub(crate) fn etag_of(self, file: Option<&FoundFile>) -> Option<String> {
        if self == Self::FollowedAsObjects { etag_of_token(file?.token.as_bytes()).map(str::to_owned) } else { None }
    }

    /// Removes the attributes that come from the under-store's file (`info.own`) unless the caller is a POSIX mount.
    /// Other callers do not use them, and they are costly to send.
    pub(crate) fn trim(self, info: &mut FileInfo) {
        if self != Self::Seen {
            info.own = OwnAttributes::default();
        }
    }

    /// Like [`Links::trim`], for an entry of a listing. A link to a directory stays marked, so that a search can leave
    /// it out.
    pub(crate) fn trim_entry(self, info: &mut FileInfo) {
        if self != Self::Seen {
            let link = info.own.link.take_if(|_| info.kind == EntryKind::Directory);
            info.own = OwnAttributes { link, ..OwnAttributes::default() };
        }
    }

    /// Adapts the result of a `stat` or an `open` to the way this caller sees symbolic links.
    pub(crate) fn show(self, mut outcome: Outcome) -> Result<Outcome, Failure> {
        match &mut outcome {
            Outcome::Info(info) => {
                if self != Self::Seen {
                    check_followed(info)?;
                }
                self.trim(info);
            }
            Outcome::Opened(opened) => {
                let has_other_names = opened.info.own.has_other_names;
                self.trim(&mut opened.info);
                opened.info.own.has_other_names = has_other_names;
            }
            _ => {}
        }
        Ok(outcome)
    }
}

/// Fails if the entry is a symbolic link that dangles or leads out of its mount.
pub(crate) fn check_followed(FileInfo { path, own, .. }: &FileInfo) -> Result<(), Failure> {
    match own.link.as_ref().map(|link| link.end) {
        None | Some(LinkEnd::Inside | LinkEnd::Above) => Ok(()),
        Some(LinkEnd::Nowhere) => Err(Failure::new(
            Status::NotFound,
            format!("{path}: no such file or directory: it is a symbolic link to nothing"),
        )),
        Some(LinkEnd::Outside) => {
            let message = format!(
                "{path} is a symbolic link that leads out of the mounted folder, or that Citius may not follow: name its \
                 target, or use it through a POSIX mount"
            );
            Err(Failure::new(Status::EscapesMount, message))
        }
    }
}
