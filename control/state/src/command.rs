//! Commands: every possible change of the state, in the form in which the log stores it.
//!
//! ```text
//! +------------+--------------------------+
//! | version u8 | rkyv archive of Command  |
//! +------------+--------------------------+
//! ```
//! If a command has [`Added`] fields, the archive follows their table, and the version is one higher.
//!
//! Time comes with the log entry. Ids, keys, tokens and placements come in the commands. Nothing else enters the state.

use crate::access::users::AccessChange;
use crate::changes::intents::IntentId;
use crate::cluster::copies::WorkerChange;
use crate::entries::BucketChange;
use crate::files::{AbortReason, WorkerIncarnation};
use crate::jobs::JobChange;
use crate::lineage::LineageChange;
use citius_wire::{
    Added, Attributes, ClientId, ClusterId, Epoch, ExtendedChange, Failure, FileKey, Incarnation, JobId, Layout,
    LineageId, LockChange, MacKey, Member, MountId, ObjectChange, Place, Ring, Secret, Serial, StableId, Status,
    WorkerId, WriteTerms, WriteType, append_archive, read_archive,
};
use rkyv::{Archive, Deserialize, Serialize};
use std::sync::Arc;

/// The versions of the binary form of commands.
const VERSION_PLAIN: u8 = 5;
const VERSION_WITH_TABLE: u8 = 6;

/// The error for bytes that have this version but are no known command.
const NO_COMMAND: &str = "the log holds a command that this release does not know: run the release that wrote it";

/// A change, and the client that asks for it.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Command {
    /// The client's operation, whose retries get the same reply; `None` if the master acts by itself.
    pub caller: Option<Caller>,
    /// The change.
    pub change: Change,
}

/// A client's operation.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Caller {
    /// The client.
    pub client: ClientId,
    /// The client's number of the operation.
    pub serial: Serial,
}

/// A change of the state. Paths are namespace paths.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Initializes the cluster. Returns [`Reply::Done`].
    Init {
        /// The id of the cluster.
        cluster: ClusterId,
        /// The keys that sign capabilities, newest first.
        keys: Vec<MacKey>,
        /// The under-store to mount at `/`.
        root: MountSpec,
    },
    /// Mounts an under-store. Returns [`Reply::Mount`].
    MountAdd {
        /// The path of the mount.
        path: String,
        /// The under-store and its options.
        spec: MountSpec,
        /// The owner, group and mode of its root.
        permissions: Option<Box<Attributes>>,
    },
    /// Removes a mount. Returns [`Reply::Done`].
    MountRemove {
        /// The path of the mount.
        path: String,
    },
    /// Adds a worker, or its next incarnation. Returns [`Reply::Registered`].
    Register {
        /// The worker's id and addresses.
        member: Member,
        /// The kind of memory that its memory tier uses, for display.
        backing: String,
        /// Bytes of its memory tier.
        memory_bytes: u64,
    },
    /// Removes a worker that left or missed its heartbeats. Returns [`Reply::Done`].
    WorkerGone {
        /// The worker.
        worker: WorkerId,
        /// The incarnation that ended; a newer one stays.
        incarnation: Incarnation,
    },
    /// Begins a write. Returns [`Reply::Created`].
    Create(Create),
    /// Completes a must-cache or async-through file. Returns [`Reply::Done`].
    Complete {
        /// The file.
        file: FileKey,
        /// The file's length in bytes.
        length: u64,
        /// They are added to those of its terms.
        attributes: Option<Box<Attributes>>,
        /// A write that must have been completed before.
        after: Option<FileKey>,
    },
    /// Aborts a write. Returns [`Reply::Done`].
    Abort {
        /// The file.
        file: FileKey,
        /// The reason.
        reason: AbortReason,
    },
    /// Records that a publisher has begun a staged write. Returns [`Reply::Done`].
    StageStarted {
        /// The file.
        file: FileKey,
        /// The under-store's record of the staged write.
        record: Vec<u8>,
        /// The publisher, if it is known.
        publisher: Option<WorkerIncarnation>,
    },
    /// Records that a publisher has staged the whole file and is about to make it visible. Returns
    /// [`Reply::Condition`]. The same publisher may send it again with a new record, which has a later deadline.
    PublishIntent {
        /// The file.
        file: FileKey,
        /// The file's length in bytes.
        length: u64,
        /// The under-store's record of the staged write.
        record: Vec<u8>,
        /// The publisher.
        publisher: WorkerIncarnation,
        /// They are added to those of its terms.
        attributes: Option<Box<Attributes>>,
        /// Whether the staged file has its attributes. In a bucket, they then protect it without the path's.
        is_labelled: bool,
    },
    /// Records that the file is persisted. Returns [`Reply::Persisted`].
    PublishDone {
        /// The file.
        file: FileKey,
        /// Its version token in the under-store.
        token: Vec<u8>,
    },
    /// Records that publishing failed for good and left nothing in the under-store. Returns [`Reply::Done`].
    PublishFailed {
        /// The file.
        file: FileKey,
    },
    /// Records that the staged data of an aborted write was removed. Returns [`Reply::Done`].
    OrphanedUploadCleaned {
        /// The file of the aborted write.
        file: FileKey,
    },
    /// Records that names are about to change in an under-store. Returns [`Reply::Intent`].
    IntentBegin {
        /// The mount of all its paths, as the proposer resolved it.
        mount: MountId,
        /// The change of names.
        action: Action,
        /// The files that are at its paths now.
        versions: PriorVersions,
        /// Whether a rename of a file of the backlog ends only when the file is stored under its new name.
        must_store: bool,
    },
    /// Records that the under-store has made the change, or refused it for good. Returns [`Reply::Done`]. The waiting
    /// client gets `result`.
    IntentDone {
        /// The intent.
        intent: IntentId,
        /// The reply to the client.
        result: Result<(), Failure>,
    },
    /// Changes the settings of a mount. Returns [`Reply::Mount`].
    MountSet {
        /// The path of the mount.
        path: String,
        /// The new options, complete.
        options: MountOptions,
        /// Whether writes are refused from now on; `None` for no change.
        read_only: Option<bool>,
        /// The new sync interval; `None` for no change.
        sync_interval_ms: Option<i64>,
    },
    /// Sets owner, mode or times. Returns [`Reply::Done`].
    SetAttributes {
        /// The path.
        path: String,
        /// The mount of the path, as the proposer resolved it.
        mount: MountId,
        /// The attributes to change.
        attributes: Box<Attributes>,
        /// The real modification time of the file or directory, in milliseconds since 1970.
        content_modified_ms: u64,
    },
    /// Pins or unpins a path. Returns [`Reply::Done`].
    SetPinned {
        /// The path.
        path: String,
        /// Whether it is pinned from now on.
        is_pinned: bool,
    },
    /// Sets or removes the cache quota of a path. Returns [`Reply::Done`].
    SetQuota {
        /// The path.
        path: String,
        /// The quota; `None` removes it.
        quota_bytes: Option<u64>,
    },
    /// Adds the must-cache files at and below a path to the backlog. Returns [`Reply::Done`].
    PersistRequest {
        /// The path.
        path: String,
    },
    /// Begins an attempt to persist a file of the backlog. Returns [`Reply::Done`].
    PersistBegin {
        /// The file.
        file: FileKey,
        /// The id of the attempt, which stands for the file in the commands from `StageStarted` to `PublishFailed`.
        attempt: FileKey,
        /// The worker that makes the attempt.
        publisher: WorkerIncarnation,
    },
    /// Records that a worker has given up an attempt. Returns [`Reply::Done`].
    PersistFailed {
        /// The id of the attempt.
        attempt: FileKey,
        /// Whether no worker has a good copy of one of the file's blocks.
        is_lost: bool,
    },
    /// Changes jobs or TTLs.
    Job(Box<JobChange>),
    /// Changes lineage records.
    Lineage(Box<LineageChange>),
    /// Changes what is pending.
    Pending(Box<crate::PendingChange>),
    /// Sets the difference between the time of day and the time of the log. Returns [`Reply::Done`].
    SetTimeOfDay {
        /// See [`crate::State::time_of_day_ms`].
        offset_ms: i64,
        /// The stores whose clocks are then ahead of the time of day, and by how much.
        #[rkyv(with = Added<202>)]
        leads_ms: Vec<(MountId, u64)>,
    },
    /// Lets workers and masters delete the data that a recovered state does not know. Returns [`Reply::Done`].
    FinishRecovery,
    /// Removes a file of a recovered state that only hides its successor in the under-store. Returns [`Reply::Done`].
    ForgetOutdated {
        /// The file; see [`crate::Identity::is_outdated`].
        file: FileKey,
    },
    /// Drains or removes a worker, or gives a file other workers.
    Workers(Box<WorkerChange>),
    /// Returns [`Reply::Done`].
    SetExtendedAttribute {
        /// The mount of the path, as the proposer resolved it.
        mount: MountId,
        /// The change.
        change: Box<ExtendedChange>,
    },
    /// Changes advisory locks. Returns [`Reply::Done`].
    SetLocks(Box<LockChange>),
    /// Gives this path an id, unless it has one. Returns [`Reply::Identified`].
    Identify(String),
    /// Changes properties, uploads or keys. Returns [`Reply::Done`].
    Object(Box<ObjectChange>),
    /// Changes users, tokens or permissions.
    Access(Box<AccessChange>),
    /// Records that all masters know the commands of this [format](crate::LOG_FORMAT). Returns [`Reply::Done`].
    SetLogFormat(u32),
    /// Changes what the log has of the bucket of a mount.
    Bucket(MountId, Box<BucketChange>),
    /// Swaps two paths.
    Exchange(Box<crate::ExchangeChange>),
    /// Returns [`Reply::Done`].
    SetOnFile(Box<crate::SetOnFile>),
    /// Returns [`Reply::Done`].
    WriteLease(Box<(crate::WriteLease, citius_wire::WriteLeaseStep)>),
    /// Returns [`Reply::Done`].
    Catalog(Box<crate::CatalogChange>),
    /// Returns [`Reply::Done`].
    Encryption(Box<crate::EncryptionChange>),
}

impl Change {
    /// The write that it continues or ends, if that can be the first step after the create.
    pub fn continued_write(&self) -> Option<FileKey> {
        match self {
            Self::Complete { file, .. }
            | Self::Abort { file, .. }
            | Self::StageStarted { file, .. }
            | Self::PublishIntent { file, .. } => Some(*file),
            _ => None,
        }
    }
}

/// The parameters of a new write.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Create {
    /// The path of the file.
    pub path: String,
    /// The mount of the path, as the proposer resolved it.
    pub mount: MountId,
    /// The placement of its blocks.
    pub place: Place,
    /// Its key, generated by the proposer.
    pub file: FileKey,
    /// The write type, which defines what a successful close guarantees.
    pub write_type: WriteType,
    /// Size of its blocks in bytes.
    pub block_bytes: u32,
    /// Whether it may replace an existing file.
    pub overwrite: bool,
    /// The version token of the file that the under-store has at the path; `None` if there is none.
    pub replaces: Option<Vec<u8>>,
    /// The mode of that file, if its under-store keeps modes.
    pub replaced_mode: Option<u16>,
    /// The ring that its writer was told to use, if it was answered already. The create fails if that has changed.
    pub epoch: Option<Epoch>,
    /// The client for which its name is [reserved](citius_wire::Claiming::Reserved).
    pub holder: Option<ClientId>,
    /// Its condition, and what takes effect with its content.
    pub terms: Option<Box<WriteTerms>>,
}

/// A change of names. Paths are namespace paths.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Creates a directory.
    Mkdir {
        /// The path.
        path: String,
        /// Whether missing parents are created too, and an existing directory is no error.
        parents: bool,
        /// Those that it gets, once the under-store has it.
        attributes: Option<Box<Attributes>>,
    },
    /// Deletes a file or a directory.
    Delete {
        /// The path.
        path: String,
        /// Whether a directory is deleted with its content.
        recursive: bool,
    },
    /// Renames a file or a directory.
    Rename {
        /// The old path.
        from: String,
        /// The new path.
        to: String,
        /// Whether a file at `to` is replaced.
        overwrite: bool,
    },
    /// Gives a file of a folder a second name.
    Link {
        /// The file, which is not claimed.
        from: String,
        /// The new name.
        to: String,
    },
}

/// Version tokens of the files that were at the paths of an action just before it. They show after an interruption
/// whether a file is still the one that the action was meant for.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct PriorVersions {
    /// The file to delete or rename; `None` for a directory. For an unpersisted file, here and below, the state fills
    /// in the version that it replaces.
    pub source: Option<Vec<u8>>,
    /// The file that a rename replaces.
    pub target: Option<Vec<u8>>,
}

impl PriorVersions {
    pub(crate) fn bytes(&self) -> usize {
        self.source.iter().chain(&self.target).map(Vec::len).sum()
    }
}

/// An under-store to mount, and the options of the mount.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct MountSpec {
    /// The URI of the under-store.
    pub uri: String,
    /// Options for the under-store, such as credentials.
    pub options: MountOptions,
    /// Whether writes are refused.
    pub read_only: bool,
    /// How long its cached metadata is used without asking again: -1 for ever, 0 never, else milliseconds.
    pub sync_interval_ms: i64,
}

/// Options of a mount: names and values. Values may be secrets, so they are never printed, and they are wiped when
/// dropped.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct MountOptions(pub Vec<(String, Secret)>);

/// The reply to a command.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The command was executed.
    Done,
    /// The id of the mount.
    Mount(MountId),
    /// The epoch of the ring that contains the worker.
    Registered(Epoch),
    /// The write was created.
    Created {
        /// The key of the file.
        file: FileKey,
        /// The epoch of the ring that places its blocks.
        epoch: Epoch,
    },
    /// The file may be published if the under-store still has this version at the path.
    Condition {
        /// The mount of the file.
        mount: MountId,
        /// The version token that must be there; `None` if there must be no file.
        replaces: Option<Vec<u8>>,
    },
    /// The file is persisted, under this key. The flag says whether it is [guarded](FileKey::of_blocks).
    Persisted(FileKey, bool),
    /// The intent is logged. Next, make the change in the under-store and log [`Change::IntentDone`].
    Intent(IntentId),
    /// The job is recorded.
    Job(JobId),
    /// The id of a new lineage record.
    Lineage(LineageId),
    /// The id of the path.
    Identified(StableId),
    /// A token was issued.
    Token(citius_wire::TokenId),
}

/// A consequence of a change for workers, writers or under-stores. Effects are not part of the state. If the leader
/// fails, they are lost, and the next leader derives the remaining work from the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Workers of this ring must drop the blocks of a file.
    Forget {
        /// The file.
        file: FileKey,
        /// The ring that placed the blocks.
        ring: Arc<Ring>,
    },
    /// Workers of this ring must mark the blocks of a file as clean and store them under a new key.
    Rekey {
        /// The key of the written file.
        from: FileKey,
        /// The key of the persisted file.
        to: FileKey,
        /// The ring that placed the blocks.
        ring: Arc<Ring>,
    },
    /// An aborted write has left data in an under-store; see [`crate::State::orphaned_uploads`].
    OrphanedUpload(FileKey),
    /// The ring, the mounts, or pins and quotas changed; see [`crate::State::view_version`].
    View,
    /// A task may be due, or a job may have ended.
    Jobs,
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The reply to the caller.
    pub reply: Reply,
    /// Consequences for others. Empty if the command was applied before and this is the recorded reply.
    pub effects: Vec<Effect>,
}

impl Command {
    /// Encodes the command for the log.
    pub fn encode(&self) -> Vec<u8> {
        self.append_to(Vec::new())
    }

    /// Appends the encoded command to `bytes`.
    #[must_use]
    pub fn append_to(&self, mut bytes: Vec<u8>) -> Vec<u8> {
        let start = bytes.len();
        bytes.push(VERSION_PLAIN);
        if append_archive(self, &mut bytes) == Layout::WithTable {
            bytes[start] = VERSION_WITH_TABLE;
        }
        bytes
    }

    /// Decodes a command that [`Command::encode`] wrote.
    ///
    /// # Errors
    /// `Unsupported` for another version, `Corrupt` for invalid bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, Failure> {
        let read =
            |archive, layout| read_archive(archive, layout).ok_or_else(|| Failure::new(Status::Corrupt, NO_COMMAND));
        match bytes.split_first() {
            Some((&VERSION_PLAIN, archive)) => read(archive, Layout::Plain),
            Some((&VERSION_WITH_TABLE, archive)) => read(archive, Layout::WithTable),
            Some((version, _)) => Err(Failure::new(
                Status::Unsupported,
                format!(
                    "the log holds a command of version {version}, and this release reads {VERSION_PLAIN} and \
                     {VERSION_WITH_TABLE}: run the release that wrote it"
                ),
            )),
            None => Err(Failure::new(Status::Corrupt, "an entry of the log is empty")),
        }
    }
}
