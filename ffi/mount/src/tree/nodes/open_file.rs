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
use citius_wire::Lock;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::{Mutex, RwLock};

/// The state that the handles of a node share.
#[derive(Default)]
pub(crate) struct Content {
    /// The open file. It is `None` while the node is closed, and after a server restart until the node is first used.
    pub(crate) file: Arc<RwLock<Option<OpenFile>>>,
    pub(crate) locks: Mutex<LockState>,
    /// Held while the file's pages in the kernel's page cache are being invalidated.
    pub(crate) refreshing: Mutex<()>,
}

/// The locks of this mount on one file.
#[derive(Default)]
pub(crate) struct LockState {
    /// The locks that are held. After a server restart this is `None` until they have been fetched from the master.
    pub(crate) locks: Option<Vec<Lock>>,
    /// Whether the file is locked as a whole for other hosts, because it is used with shared memory.
    pub(crate) is_monopoly: bool,
    /// The send time of the last lock request that the master granted.
    pub(crate) confirmed: Option<Instant>,
    /// Renews the locks, as long as the master has exactly these.
    pub(crate) claim: Option<citius_client::KeptClaim>,
}

pub(crate) enum OpenFile {
    Reading(TrackedFile),
    /// FUSE passthrough: the kernel reads the content directly from an immutable file in a worker's memory.
    PassedThrough(TrackedFile),
    Drafting(Box<Draft>),
    /// The file is in the write-back queue, or has just left it. The draft is only for reading.
    Queued(Box<Draft>),
}

impl OpenFile {
    pub(crate) fn tracked(&self) -> &TrackedFile {
        match self {
            Self::Reading(file) | Self::PassedThrough(file) => file,
            Self::Drafting(draft) | Self::Queued(draft) => draft.file(),
        }
    }

    pub(crate) fn tracked_mut(&mut self) -> &mut TrackedFile {
        match self {
            Self::Reading(file) | Self::PassedThrough(file) => file,
            Self::Drafting(draft) | Self::Queued(draft) => draft.file_mut(),
        }
    }

    pub(crate) fn draft(&self) -> Option<&Draft> {
        if let Self::Drafting(draft) | Self::Queued(draft) = self { Some(draft) } else { None }
    }

    pub(crate) fn draft_mut(&mut self) -> Option<&mut Draft> {
        if let Self::Drafting(draft) = self { Some(draft) } else { None }
    }

    pub(crate) fn length(&self) -> u64 {
        self.draft().map_or_else(|| self.tracked().version().map_or(0, |version| version.length), Draft::length)
    }

    pub(crate) fn is_dirty(&self) -> bool {
        self.draft().is_some_and(Draft::is_dirty)
    }

    pub(crate) fn is_private(&self) -> bool {
        self.draft().is_some_and(Draft::is_private)
    }

    pub(crate) fn has_only_appended(&self) -> bool {
        self.draft().is_some_and(Draft::has_only_appended)
    }

    /// The offset at which the unpublished changes start, if they are all appends.
    pub(crate) fn appended_from(&self) -> Option<u64> {
        self.has_only_appended().then(|| self.tracked().version().map_or(0, |version| version.length))
    }

    /// Returns the published version, or `None` if some content exists only in this mount.
    pub(crate) async fn published(&self) -> Result<Option<&AsyncFile>> {
        if self.is_private() { Ok(None) } else { Ok(self.tracked().content().await?) }
    }

    /// Returns a newer version that another client has published at the path, unless local changes prevent switching to
    /// it.
    pub(crate) async fn newer_version(&mut self) -> Result<Option<AsyncFile>, Error> {
        match self {
            Self::Reading(file) | Self::PassedThrough(file) => file.newer_version().await,
            Self::Drafting(draft) => draft.newer_version().await,
            Self::Queued(_) => Ok(None),
        }
    }

    /// Switches to a version that `newer_version` returned.
    pub(crate) fn switch_to(&mut self, newer: AsyncFile) -> Result<()> {
        match self {
            Self::Reading(file) => file.read_through(newer),
            Self::PassedThrough(_) | Self::Queued(_) => unreachable!("such a file has no newer version"),
            Self::Drafting(draft) => draft.switch_to(newer)?,
        }
        Ok(())
    }

    /// Records that this mount has deleted the file.
    pub(crate) async fn unlink(&mut self) {
        match self {
            Self::Reading(file) | Self::PassedThrough(file) => file.forget_path(),
            Self::Drafting(draft) | Self::Queued(draft) => draft.unlink().await,
        }
    }
}
