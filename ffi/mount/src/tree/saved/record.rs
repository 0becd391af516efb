//! The part of a node that the next server process of a mount inherits.

use crate::tree::config::BackingId;
use crate::tree::id::NodeId;
use crate::tree::metadata::Metadata;
use citius_client::FileVersion;
use citius_wire::{ClientId, FileKey, Serial, StableId};
use rkyv::{Archive, Deserialize, Serialize};

/// A cluster request that may already have taken effect. It is saved so that a restarted FUSE server can find out the
/// result, instead of applying the change twice.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unanswered {
    /// The last request that created, removed or renamed an entry of this directory. Saving one is enough, because the
    /// kernel runs only one such call per directory at a time.
    Naming { call: u64, request: Request },
    /// The write that is sending a file's buffered changes to the cluster as a new version.
    Publication { write: FileKey, length: u64 },
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// A change of the namespace, such as a mkdir, delete or rename. `step` numbers the requests of a FUSE call that
    /// needs several.
    Change { step: u8, id: (ClientId, Serial) },
    /// The write that creates the file of a link or symlink.
    Write(FileKey),
    /// A mkdir or delete that was added to the write-back queue, or was about to be.
    Queued,
}

/// The state of an open file with respect to the write-back queue.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The file does not use the queue. Its changes go to the cluster directly.
    #[default]
    Direct,
    /// The file is new and unknown to the master. Only the write lease keeps other hosts from taking its name.
    Unannounced,
    /// The file is closed and waits in the queue. Its queue entry counts as an open handle.
    Queued,
}

/// How programs use a file. Only `Plain` files are eligible for FUSE passthrough.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Usage {
    #[default]
    Plain,
    /// The file is used like a log or a database, whose readers must see changes.
    Mutable,
    /// Like `Mutable`, but some readers have a stale view. They read this host's unpublished appends. Then another host
    /// appended first, which moved those bytes to later offsets. See `moved_appends`.
    Overtaken,
}

/// The part of a node that is saved so that it survives a server restart.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) id: NodeId,
    /// The node's parent directory and name. `None` for the root, and after the node is deleted or replaced.
    pub(crate) place: Option<(NodeId, String)>,
    /// The parent and name that this node had until a newer version of the file replaced it. A bind mount may still
    /// lead to this node, and the node's locks still apply to that path.
    pub(crate) former_place: Option<(NodeId, String)>,
    /// The FUSE lookup count.
    pub(crate) lookups: u64,
    pub(crate) metadata: Metadata,
    /// The version that was opened or published last.
    pub(crate) version: Option<FileVersion>,
    /// The open file's stable id, which survives renames and new versions.
    pub(crate) stable_id: Option<StableId>,
    /// The user whose permissions the open file uses.
    pub(crate) file_uid: u32,
    /// The user that holds all of the file's locks at the master.
    pub(crate) locks_uid: u32,
    pub(crate) handles: u32,
    /// The number of writable handles.
    pub(crate) writers: u32,
    /// Whether a writer has opened the file without `O_APPEND`. It stays set until the last writable handle is
    /// released.
    pub(crate) has_editors: bool,
    /// Whether more than one user has shared the open file.
    pub(crate) has_several_users: bool,
    /// The call ids of the last open, release and rename. They keep a resent call from being applied twice.
    pub(crate) opened_by: u64,
    pub(crate) released_by: u64,
    pub(crate) renamed_by: u64,
    /// The call id of the last write that was published.
    pub(crate) written_by: u64,
    /// The number that identifies the local file in which the node's unpublished changes are saved.
    pub(crate) saved_as: Option<u64>,
    pub(crate) unanswered: Option<Unanswered>,
    /// Incremented when unpublished writes are lost. Handles from an older epoch can no longer write.
    pub(crate) epoch: u16,
    /// Whether some of the file's content exists only in this mount.
    pub(crate) is_private: bool,
    /// Whether the file's last unpublished writes were lost. If so, renaming or linking the file fails.
    pub(crate) has_failed: bool,
    /// Whether a lock was asked for since the file was opened.
    pub(crate) uses_locks: bool,
    /// Whether this mount holds a lock on the file at the master.
    pub(crate) has_locks: bool,
    /// Whether the kernel's page cache may hold outdated content of the file, and must be invalidated.
    pub(crate) has_stale_pages: bool,
    /// With FUSE passthrough, the file from which the kernel serves all handles of this node.
    pub(crate) backing: Option<BackingId>,
    pub(crate) usage: Usage,
    /// Whether the kernel may have been allowed to cache the node, or its listing, under a lease.
    pub(crate) was_leased: bool,
    pub(crate) stage: Stage,
}

impl Record {
    /// Whether this is a new file that is not published, and has had no write or change of attributes.
    pub(crate) fn is_untouched(&self) -> bool {
        let Metadata { accessed_ns, modified_ns, changed_ns, .. } = self.metadata;
        self.is_private && self.version.is_none() && accessed_ns == changed_ns && modified_ns == changed_ns
    }

    /// Returns a copy with `place` and `former_place` left empty, which avoids allocating their names.
    pub(crate) fn without_places(&self) -> Self {
        Self { place: None, former_place: None, ..*self }
    }

    /// Sets the file's write-back state and adjusts `handles`, because the write-back queue counts as one handle of a
    /// queued file.
    pub(crate) fn set_stage(&mut self, stage: Stage) {
        let handles_of = |stage| u32::from(stage == Stage::Queued);
        self.handles = self.handles.saturating_sub(handles_of(self.stage)) + handles_of(stage);
        self.stage = stage;
    }

    /// Records that the write-back queue has taken the file over, with its saved draft.
    pub(crate) fn hand_to_queue(&mut self) {
        self.set_stage(Stage::Queued);
        self.saved_as = None;
    }

    pub(crate) fn is_mutable(&self) -> bool {
        self.usage >= Usage::Mutable
    }

    pub(crate) fn make_mutable(&mut self) {
        self.usage = self.usage.max(Usage::Mutable);
    }

    /// Whether the end of this process would lose some of the file's content.
    pub(crate) fn is_unsaved(&self) -> bool {
        self.is_private && self.saved_as.is_none() && self.stage != Stage::Queued
    }

    /// Whether the file is open for writing, but only to append.
    pub(crate) fn has_only_appenders(&self) -> bool {
        self.writers > 0 && !self.has_editors
    }

    /// Whether the file's handles switch to the newest version whenever a lock is taken.
    pub(crate) fn follows_locks(&self) -> bool {
        self.uses_locks && self.backing.is_none()
    }
}
