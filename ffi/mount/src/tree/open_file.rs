//! The content that all handles of a node share.
//!
//! ```text
//!                 its first reader finds it large and cached
//!  an open ──▶ Reading ──────────────────────────────────────▶ PassedThrough
//!               │   ▲
//!      a change ▼   │ all is published, and the last writer has gone
//!              Drafting ◀── a create
//! ```

use crate::error::Result;
use citius_client::{AsyncFile, Draft, Error, TrackedFile};

pub(super) enum OpenFile {
    Reading(TrackedFile),
    /// FUSE passthrough: the kernel reads the content directly from an immutable file in a worker's memory.
    PassedThrough(TrackedFile),
    Drafting(Box<Draft>),
    /// The file is in the write-back queue, or has just left it. The draft is only for reading.
    Queued(Box<Draft>),
}

impl OpenFile {
    pub(super) fn tracked(&self) -> &TrackedFile {
        match self {
            Self::Reading(file) | Self::PassedThrough(file) => file,
            Self::Drafting(draft) | Self::Queued(draft) => draft.file(),
        }
    }

    pub(super) fn tracked_mut(&mut self) -> &mut TrackedFile {
        match self {
            Self::Reading(file) | Self::PassedThrough(file) => file,
            Self::Drafting(draft) | Self::Queued(draft) => draft.file_mut(),
        }
    }

    pub(super) fn draft(&self) -> Option<&Draft> {
        if let Self::Drafting(draft) | Self::Queued(draft) = self { Some(draft) } else { None }
    }

    pub(super) fn draft_mut(&mut self) -> Option<&mut Draft> {
        if let Self::Drafting(draft) = self { Some(draft) } else { None }
    }

    pub(super) fn length(&self) -> u64 {
        self.draft().map_or_else(|| self.tracked().version().map_or(0, |version| version.length), Draft::length)
    }

    pub(super) fn is_dirty(&self) -> bool {
        self.draft().is_some_and(Draft::is_dirty)
    }

    pub(super) fn is_private(&self) -> bool {
        self.draft().is_some_and(Draft::is_private)
    }

    pub(super) fn has_only_appended(&self) -> bool {
        self.draft().is_some_and(Draft::has_only_appended)
    }

    /// The offset at which the unpublished changes start, if they are all appends.
    pub(super) fn appended_from(&self) -> Option<u64> {
        self.has_only_appended().then(|| self.tracked().version().map_or(0, |version| version.length))
    }

    /// Returns the published version, or `None` if some content exists only in this mount.
    pub(super) async fn published(&self) -> Result<Option<&AsyncFile>> {
        if self.is_private() { Ok(None) } else { Ok(self.tracked().content().await?) }
    }

    /// Returns a newer version that another client has published at the path, unless local changes prevent switching to
    /// it.
    pub(super) async fn newer_version(&mut self) -> core::result::Result<Option<AsyncFile>, Error> {
        match self {
            Self::Reading(file) | Self::PassedThrough(file) => file.newer_version().await,
            Self::Drafting(draft) => draft.newer_version().await,
            Self::Queued(_) => Ok(None),
        }
    }

    /// Switches to a version that `newer_version` returned.
    pub(super) fn switch_to(&mut self, newer: AsyncFile) -> Result<()> {
        match self {
            Self::Reading(file) => file.read_through(newer),
            Self::PassedThrough(_) | Self::Queued(_) => unreachable!("such a file has no newer version"),
            Self::Drafting(draft) => draft.switch_to(newer)?,
        }
        Ok(())
    }

    /// Records that this mount has deleted the file.
    pub(super) async fn unlink(&mut self) {
        match self {
            Self::Reading(file) | Self::PassedThrough(file) => file.forget_path(),
            Self::Drafting(draft) | Self::Queued(draft) => draft.unlink().await,
        }
    }
}
