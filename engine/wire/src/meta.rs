//! Messages between a client and the master: operations on the namespace.
//!
//! Nearly all requests are a [`Batch`]: operations in order, each with its own result. A single operation is a batch of
//! one, and one log entry can contain the batches of many clients. Operations that change something are deduplicated by
//! client and serial, so a retry after a lost reply returns the result of the first attempt.

use crate::access::{AccessReport, FolderComparison, FolderId};
use crate::attributes::{Attributes, ExtendedChange, Time};
use crate::backlog::{BacklogInfo, PersistOrders, PersistReport};
use crate::cache::{CacheRuleInfo, ReadType};
use crate::capability::{Capability, WriteType};
use crate::checkup::MountCheckup;
use crate::ids::{ClientId, Epoch, FileKey, Incarnation, MountId, Place, Serial, StableId, WorkerId};
use crate::jobs::{JobOperation, JobOutcome};
use crate::leases::LeaseGrant;
use crate::lineage::{LineageInfo, LineageOperation};
use crate::locks::{FileLocks, LockChange, LockedFile};
use crate::masters::{MastersOperation, MastersOutcome};
use crate::mounts::MountInfo;
use crate::objects::{ObjectOperation, ObjectOutcome, Properties, WriteTerms};
use crate::report::ClusterInfo;
use crate::ring::Ring;
use crate::secret::Secret;
use crate::status::Failure;
use crate::users::{AccessOperation, AccessOutcome};
use crate::workers::{WorkersOperation, WorkersOutcome};
use crate::writes::{Claiming, Created, WriterAttributes, WriterInfo};
use core::fmt;
use rkyv::{Archive, Deserialize, Serialize};

/// The most operations in one batch.
pub const OPERATIONS_MAX: usize = 4096;
/// The most files in [`Outcome::Writers`].
pub const WRITERS_LISTED_MAX: usize = 256;

/// Runs operations in order. Each succeeds or fails independently of the others.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct Batch {
    /// The serial of the first operation; the others have the following numbers. A retry repeats the serials of the
    /// first attempt.
    pub first: Serial,
    /// The operations, at most [`OPERATIONS_MAX`].
    pub operations: Vec<Operation>,
}

impl Batch {
    /// The freshness that it names with [`Operation::Within`].
    pub fn freshness(&self) -> Option<crate::Freshness> {
        if let Some(Operation::Within(freshness)) = self.operations.first() { Some(*freshness) } else { None }
    }
}

/// Answers [`Batch`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct BatchReply {
    /// One result for each operation, in the same order.
    pub results: Vec<Result<Outcome, Failure>>,
}

/// An operation on the namespace, requested by a client or by the agent of a worker. All paths are namespace paths.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operation {
    /// Looks up a file or directory. Returns [`Outcome::Info`].
    Stat {
        /// The path.
        path: String,
    },
    /// Opens a file for reading. Returns [`Outcome::Opened`].
    Open {
        /// The path.
        path: String,
        /// A version that a worker no longer found in the under-store. If the master has this version in its cache, it
        /// asks the under-store again.
        stale: Option<FileKey>,
    },
    /// Creates a file for writing. Returns [`Outcome::Created`].
    Create {
        /// The path. Its directory must exist, unless `parents` is set.
        path: String,
        /// Whether `close` replaces an existing file.
        overwrite: bool,
        /// Whether missing parent directories are created.
        parents: bool,
        /// Where the file is stored when `close` returns.
        write_type: WriteType,
        /// Block size in bytes; 0 for the default.
        block_bytes: u32,
        /// Its condition, and what takes effect with its content.
        terms: Option<Box<WriteTerms>>,
        /// How firmly it takes its name.
        claiming: Claiming,
    },
    /// Completes a `must-cache` or `async-through` file whose blocks are all sealed. Returns [`Outcome::Done`].
    Complete {
        /// The file being written.
        file: FileKey,
        /// Its length.
        length: u64,
        /// They are added to those of its terms.
        attributes: Option<Box<Attributes>>,
        /// A write that must have been completed before. Otherwise this fails with `Aborted`, so that the files of a batch
        /// appear in order.
        after: Option<FileKey>,
    },
    /// Aborts a write and removes all its data. Returns [`Outcome::Done`].
    Abort {
        /// The file being written.
        file: FileKey,
    },
    /// Creates a directory. Returns [`Outcome::Done`].
    Mkdir {
        /// The path.
        path: String,
        /// Whether missing parent directories are created too. An existing directory is no error then.
        parents: bool,
        /// The directory appears with them. One that exists keeps its own.
        attributes: Option<Box<Attributes>>,
    },
    /// Deletes a file or a directory. Returns [`Outcome::Done`].
    Delete {
        /// The path.
        path: String,
        /// Whether a directory is deleted with its contents.
        recursive: bool,
    },
    /// Renames a file or a directory. Returns [`Outcome::Done`].
    Rename {
        /// The old path.
        from: String,
        /// The new path.
        to: String,
        /// Whether an existing file at `to` is replaced.
        overwrite: bool,
    },
    /// Mounts an under-store. Returns [`Outcome::Mount`].
    MountAdd {
        /// The mount point; it is created if it does not exist.
        path: String,
        /// The URI of the under-store.
        uri: String,
        /// Its options; values may be secrets.
        options: Vec<(String, Secret)>,
        /// Whether writes are refused.
        read_only: bool,
        /// The sync interval: the time in milliseconds for which cached metadata of the under-store is used. -1 means
        /// forever, 0 never, -2 automatic. `None` selects the default of the URI scheme.
        sync_interval_ms: Option<i64>,
        /// The owner, group and mode that its root has from its first moment.
        permissions: Option<Box<Attributes>>,
    },
    /// Removes a mount; the under-store keeps its files. Returns [`Outcome::Done`].
    MountRemove {
        /// The mount point.
        path: String,
        /// Whether to drop attributes that the bucket does not take.
        force: bool,
    },
    /// Lists all mounts, without secrets. Returns [`Outcome::Mounts`].
    MountList,
    /// Reports health, workers, capacity and traffic of the cluster. Returns [`Outcome::Cluster`].
    Cluster,
    /// Returns the ring of an epoch as [`Outcome::Ring`].
    Ring {
        /// The epoch; 0 for the newest one.
        epoch: Epoch,
    },
    /// Logs that a publisher has begun a staged write, which the master must clean up if the publisher dies. Returns
    /// [`Outcome::Done`].
    StageStarted {
        /// The file being written.
        file: FileKey,
        /// The under-store's record of the staged write; its format is known only to the under-store.
        record: Vec<u8>,
    },
    /// Logs that a publisher has staged the complete file and is about to make it visible. Returns [`Outcome::Intent`],
    /// or [`Outcome::Done`] for a [`crate::PersistJob`].
    PublishIntent {
        /// The file being written.
        file: FileKey,
        /// Its length.
        length: u64,
        /// The under-store's record of the staged write.
        record: Vec<u8>,
        /// The worker that publishes the file.
        worker: WorkerId,
        /// Its incarnation. If this ends first, the master settles the intent.
        incarnation: Incarnation,
        /// Those that the writer has sent with its close.
        attributes: Option<Box<WriterAttributes>>,
        /// Those that the staged file has; `None` if it can get none. If they are not the ones that it should have,
        /// nothing is logged, and the result is [`Outcome::AttributesToSet`].
        staged_attributes: Option<Box<crate::AttributeChange>>,
    },
    /// Logs that a file is in the under-store. Returns [`Outcome::Persisted`].
    PublishDone {
        /// The file being written.
        file: FileKey,
        /// Its version token in the under-store.
        token: Vec<u8>,
    },
    /// Logs that publishing a file has failed permanently and left nothing in the under-store. Returns
    /// [`Outcome::Done`].
    PublishFailed {
        /// The file being written.
        file: FileKey,
    },
    /// Checks the connection to the under-store of a mount step by step. Returns [`Outcome::Checkup`].
    MountCheck {
        /// The mount point.
        path: String,
        /// Whether the check may create a directory in the under-store, write to it, and delete it.
        may_write: bool,
    },
    /// Changes the settings of a mount, but not its under-store. Returns [`Outcome::Mount`].
    MountSet {
        /// The mount point.
        path: String,
        /// Options to set, with their new values; values may be secrets.
        options: Vec<(String, Secret)>,
        /// Options to remove.
        unset: Vec<String>,
        /// Whether writes are refused from now on; `None` for no change.
        read_only: Option<bool>,
        /// The new sync interval, as in [`Operation::MountAdd`]; `None` for no change.
        sync_interval_ms: Option<i64>,
    },
    /// Sets owner, mode or times of a file or directory. Returns [`Outcome::Done`].
    SetAttributes {
        /// The path.
        path: String,
        /// The attributes to change.
        attributes: Box<Attributes>,
    },
    /// Pins or unpins a file or directory. Returns [`Outcome::Done`].
    SetPinned {
        /// The path.
        path: String,
        /// Whether it is pinned from now on.
        is_pinned: bool,
    },
    /// Sets or removes the cache quota of a directory. Returns [`Outcome::Done`].
    SetQuota {
        /// The path.
        path: String,
        /// The most bytes that its files may take in the cache; `None` for no limit.
        quota_bytes: Option<u64>,
    },
    /// Lists all pins and quotas. Returns [`Outcome::CacheRules`].
    CacheRules,
    /// Adds the `must-cache` files at and below a path to the backlog. Returns [`Outcome::Done`].
    Persist {
        /// The path.
        path: String,
    },
    /// Describes a part of the backlog. Returns [`Outcome::Backlog`]. Fails with `Conflict` if no file is left, but one
    /// of them had to be persisted under another name.
    Backlog {
        /// Only files at and below this path count.
        path: String,
        /// Only files that entered the backlog until this time count; see [`BacklogInfo::now_ms`].
        until_ms: u64,
    },
    /// Looks up the key that a recent write has now: it gets a new one when it is persisted or recomputed. Returns
    /// [`Outcome::Persisted`]. Fails with `FileBusy` while the write goes on, with `Aborted` if it was aborted, and
    /// with `NotFound` if it is unknown.
    PersistedKey {
        /// The key that it was written under.
        file: FileKey,
    },
    /// Asks for files to persist. Returns [`Outcome::PersistOrders`].
    PersistReport(Box<PersistReport>),
    /// Lists, changes or compares the masters. Returns [`Outcome::Masters`].
    Masters(Box<MastersOperation>),
    /// Lists files that are being written. Returns [`Outcome::Writers`].
    Writers {
        /// Only files at and below this path are listed.
        path: String,
    },
    /// An operation on jobs or TTLs.
    Job(Box<JobOperation>),
    /// An operation on lineage records.
    Lineage(Box<LineageOperation>),
    /// Reports the wall clock of a worker, for the warnings of the cluster. Returns [`Outcome::Done`].
    WallClock {
        /// The worker.
        worker: WorkerId,
        /// Milliseconds since 1970.
        time_ms: u64,
    },
    /// Asks why a request is not answered. Returns [`Outcome::Progressing`] if the operation of this client that has
    /// the same serial has just made progress. Otherwise fails with `Busy` and the reason if an operation waits for the
    /// lock on its path, or returns [`Outcome::Done`].
    WaitReason {
        /// The first path of that operation.
        path: String,
    },
    /// Lists, drains or removes workers, or copies their files. Returns [`Outcome::Workers`].
    Workers(Box<WorkersOperation>),
    /// Compares a worker's folder with the master's. Returns [`Outcome::SameFolder`].
    CompareFolder(Box<FolderComparison>),
    /// Reports the under-stores that a worker cannot use. Returns [`Outcome::Done`].
    ReportAccess(Box<AccessReport>),
    /// Asks for the lease under which a following read of a path may be cached. Returns [`Outcome::Lease`].
    Lease {
        /// The path to stat, open or list.
        path: String,
        /// Whether it is listed. Then the lease is on the path itself, and otherwise on its parent.
        is_listing: bool,
    },
    /// Renews the claims and metadata leases of a client. Returns [`Outcome::Polled`].
    Poll(Box<crate::Poll>),
    /// Returns [`Outcome::ExtendedAttributes`].
    ExtendedAttributes {
        /// The path. One that does not exist has none.
        path: String,
    },
    /// Returns [`Outcome::Done`].
    SetExtendedAttribute(Box<ExtendedChange>),
    /// Returns [`Outcome::Locks`].
    Locks(Box<LockedFile>),
    /// Returns [`Outcome::Done`], or fails with `FileBusy` if another holder has a conflicting lock.
    SetLocks(Box<LockChange>),
    /// Aborts the writes of a client that has died, so that their paths are free at once. Returns [`Outcome::Done`].
    AbortWrites(ClientId),
    /// Returns [`Outcome::LinkTarget`], or fails with `Unsupported` unless the path is in a folder.
    LinkTarget {
        /// The path, which other operations follow if it is a symbolic link.
        path: String,
    },
    /// Gives this path an id, unless it has one. Returns [`Outcome::Identified`].
    Identify(String),
    /// Returns [`Outcome::Located`].
    Locate(StableId),
    /// An operation on objects.
    Object(Box<ObjectOperation>),
    /// Opens the content of an open file where it is now. Returns [`Outcome::Opened`], or fails with `NotFound` unless
    /// a rename has moved it lately.
    OpenMoved(Box<OpenVersion>),
    /// Opens a persisted file ahead of a program, if that needs no request to its under-store and opens are not
    /// audited. Returns [`Outcome::Opened`], or else [`Outcome::Done`].
    OpenIfCached(String),
    /// Drops the cached metadata that a message of an under-store names. Returns [`Outcome::Done`].
    ReportEvents {
        /// The path of the mount.
        path: String,
        /// The message, in the JSON of its store.
        message: String,
    },
    /// Like [`Operation::Backlog`], without the files that jobs and multipart uploads have only staged.
    CommittedBacklog {
        /// Only files at and below this path count.
        path: String,
        /// Only files that entered the backlog until this time count.
        until_ms: u64,
    },
    /// An operation on users, tokens or ACLs. Returns [`Outcome::Access`] or [`Outcome::Done`].
    Access(Box<AccessOperation>),
    /// As [`Operation::Abort`], but a reserved name stays reserved for the next write. Returns [`Outcome::Done`].
    RestartWrite {
        /// The file being written.
        file: FileKey,
    },
    /// Says that a program may have closed a file whose content is not published yet. Other clients cannot open the
    /// file for [`crate::CLOSE_NOTICE`], and get `Busy`. Returns [`Outcome::Done`].
    AnnounceClose {
        /// The path of the file.
        path: String,
        /// False withdraws the announcement.
        is_closing: bool,
    },
    /// Swaps two files or directories of one mount. Returns [`Outcome::Done`].
    Exchange(String, String),
    /// Gives a file of a folder a second name. Returns [`Outcome::Done`], or fails with `Unsupported` if only a copy
    /// can be made.
    Link(String, String),
    /// A mkdir, delete or rename that waits as far as its write type says. Returns [`Outcome::Done`].
    Edit(Box<crate::Edit>),
    /// Lists the pending changes at and below a path. Returns [`Outcome::Pending`].
    ListBacklog {
        /// The path.
        path: String,
    },
    /// Records that the unpersisted file at `path` was kept there because its own name was taken, so that `persist`
    /// reports it. Returns [`Outcome::Done`].
    RecordConflict {
        /// The path of the file.
        path: String,
        /// The name that it was to have.
        name: String,
    },
    /// Gives up the pending changes at and below a path, which then shows what its under-store has. Returns
    /// [`Outcome::Done`].
    Discard {
        /// The path.
        path: String,
    },
    /// Returns [`Outcome::Done`] when somebody waits for a file that this worker is to persist, or after some seconds.
    AwaitBacklog(WorkerId),
    /// Takes or returns a write lease. Returns [`Outcome::Done`].
    WriteLease(Box<crate::WriteLeaseRequest>),
    /// Moves the branches around a path to their newest commits. Returns [`Outcome::Updated`].
    UpdateRevisions(String),
    /// Says that a worker has lost a block of this open scratch file, which is then removed. Returns [`Outcome::Done`].
    ReportLoss(crate::HoldId),
    /// Acts on the indexes of a path in a bucket.
    Index(String, crate::IndexAction),
    /// Says that the cached content of a file lacks the hash that its store lists. Returns [`Outcome::Done`].
    ReportWrongHash(String),
    /// As the first operation of a batch, says how old the answers to the others may be. Returns [`Outcome::Done`].
    Within(crate::Freshness),
    /// Fails with `Conflict` if another program had replaced a file in its store before it was read. Otherwise returns
    /// [`Outcome::Done`].
    CheckRead(Box<crate::EarlierRead>),
}

/// A file as its reader has opened it.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct OpenVersion {
    /// Its path at that time.
    pub path: String,
    /// [`FileInfo::version`].
    pub version: FileKey,
    /// [`Opened::place`].
    pub place: Place,
}

impl Operation {
    /// Whether it sets a mode, an ACL or a modification time. For a symbolic link, only those of the target count.
    pub fn describes_content(&self) -> bool {
        match self {
            Self::SetAttributes { attributes, .. } => {
                attributes.mode.is_some_and(|mode| mode != crate::SYMLINK_MODE) || attributes.modified.is_some()
            }
            Self::Access(access) => matches!(**access, crate::AccessOperation::ChangeAcl(..)),
            _ => false,
        }
    }

    /// Whether it changes the namespace, and therefore needs a serial and a log entry.
    pub const fn is_mutation(&self) -> bool {
        match self {
            Self::Object(operation) => operation.is_mutation(),
            Self::Lineage(operation) => operation.is_mutation(),
            Self::Job(operation) => operation.is_mutation(),
            Self::Access(operation) => operation.is_mutation(),
            Self::Stat { .. }
            | Self::Open { .. }
            | Self::Lease { .. }
            | Self::Poll(_)
            | Self::AwaitBacklog(_)
            | Self::WriteLease(_)
            | Self::ExtendedAttributes { .. }
            | Self::Locks(_)
            | Self::Locate(_)
            | Self::OpenMoved(_)
            | Self::OpenIfCached(_)
            | Self::Within(_)
            | Self::CheckRead(_)
            | Self::ReportEvents { .. }
            | Self::UpdateRevisions(_)
            | Self::ReportWrongHash(_)
            | Self::ReportLoss(_)
            | Self::Index(..)
            | Self::LinkTarget { .. }
            | Self::AbortWrites(_)
            | Self::AnnounceClose { .. }
            | Self::MountList
            | Self::CacheRules
            | Self::MountCheck { .. }
            | Self::CompareFolder(_)
            | Self::ReportAccess(_)
            | Self::Masters(_)
            | Self::Workers(_)
            | Self::Cluster
            | Self::Ring { .. }
            | Self::Backlog { .. }
            | Self::CommittedBacklog { .. }
            | Self::Writers { .. }
            | Self::WallClock { .. }
            | Self::WaitReason { .. }
            | Self::PersistedKey { .. }
            | Self::ListBacklog { .. } => false,
            _ => true,
        }
    }
}

/// Prints only the name of the operation and its paths: the options and the URI of a mount may contain secrets.
impl fmt::Debug for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rule = self.rule();
        rule.paths.iter().flatten().fold(&mut f.debug_tuple(rule.action), |tuple, path| tuple.field(path)).finish()
    }
}

/// The result of a successful operation.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// Success without a result.
    Done,
    /// A file or directory.
    Info(FileInfo),
    /// A file opened for reading.
    Opened(Box<Opened>),
    /// A file created for writing.
    Created(Box<Created>),
    /// One mount.
    Mount(Box<MountInfo>),
    /// All mounts.
    Mounts(Vec<MountInfo>),
    /// The state of the cluster.
    Cluster(Box<ClusterInfo>),
    /// A ring.
    Ring(Box<Ring>),
    /// The intent is logged: the publisher may make the file visible, on the condition in `replaces`.
    Intent {
        /// The version token of the file that the new one replaces; `None` if no file may exist at the path.
        replaces: Option<Vec<u8>>,
    },
    /// The file is persisted.
    Persisted {
        /// Its new key, which replaces the one it was written under.
        file: FileKey,
    },
    /// The file has just been persisted as this version, and its blocks get the
    /// [guarded key](FileKey::of_blocks).
    PersistedGuarded(FileKey),
    /// The result of an [`Operation::Index`].
    Index(Box<crate::IndexOutcome>),
    /// The results of a mount check.
    Checkup(Box<MountCheckup>),
    /// All pins and quotas, sorted by path.
    CacheRules(Vec<CacheRuleInfo>),
    /// Files that wait to be persisted.
    Backlog(Box<BacklogInfo>),
    /// Pending changes: those that fail before the others, and in each group files before names and the oldest first.
    Pending(Vec<crate::PendingInfo>),
    /// The attempts that a worker must start and cancel.
    PersistOrders(Box<PersistOrders>),
    /// The result of an operation on the masters.
    Masters(Box<MastersOutcome>),
    /// At most [`WRITERS_LISTED_MAX`] files that are being written, sorted by path.
    Writers(Vec<WriterInfo>),
    /// The result of an operation on jobs or TTLs.
    Job(Box<JobOutcome>),
    /// Lineage records.
    Lineage(Vec<LineageInfo>),
    /// The result of an operation on workers.
    Workers(Box<WorkersOutcome>),
    /// The master's folder, if it is proven to be the worker's.
    SameFolder(Option<Box<FolderId>>),
    /// The under-store is working through a long delete or rename.
    Progressing,
    /// A metadata lease, unless it was refused.
    Lease(Option<LeaseGrant>),
    /// The recalls of a client, and the state of its claims.
    Polled(Box<crate::Polled>),
    /// Names and values, sorted by name.
    ExtendedAttributes(Vec<(String, Vec<u8>)>),
    /// Advisory locks.
    Locks(Box<FileLocks>),
    /// The target of a symbolic link; `None` for anything else.
    LinkTarget(Option<String>),
    /// The id of a path.
    Identified(StableId),
    /// The path that has an id now; `None` if the id has ended.
    Located(Option<String>),
    /// The result of a query about objects.
    Object(Box<ObjectOutcome>),
    /// Users, tokens or permissions.
    Access(Box<AccessOutcome>),
    /// A staged file must get these attributes before its intent is logged.
    AttributesToSet(Box<crate::AttributeChange>),
    /// The directories that show another commit now.
    Updated(Vec<String>),
}

/// The type of a directory entry.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
#[rkyv(derive(Debug, Clone, Copy, PartialEq, Eq))]
#[repr(u8)]
pub enum EntryKind {
    /// A file.
    File = 1,
    /// A directory.
    Directory = 2,
}

/// Where the bytes of a file are stored.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
#[rkyv(derive(Debug, Clone, Copy, PartialEq, Eq))]
#[repr(u8)]
pub enum Persistence {
    /// Complete in the under-store.
    Persisted = 1,
    /// Only in the memory of workers.
    MemoryOnly = 2,
    /// Nowhere: it was only in memory, and every copy is lost.
    Lost = 3,
    /// On workers, which keep this `async-through` file until it has reached the under-store.
    Pending = 4,
}

/// A file or directory, as `stat` and `list` show it.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct FileInfo {
    /// The full path in a reply to `stat`, the name alone in a reply to `list`.
    pub path: String,
    /// File or directory.
    pub kind: EntryKind,
    /// Length of a file in bytes; 0 for a directory.
    pub length: u64,
    /// Time of the last change in milliseconds since 1970, according to the under-store or the log, or as a user set
    /// it.
    pub modified_ms: u64,
    /// The version of a file. All zeros for a directory, and in a reply to `list` if the under-store lists no versions.
    pub version: FileKey,
    /// Where its bytes are stored; a directory is always `Persisted`.
    pub persistence: Persistence,
    /// Block size in bytes; 0 for a directory.
    pub block_bytes: u32,
    /// The mount that contains it.
    pub mount: MountId,
    /// Whether it is a mount point.
    pub is_mount: bool,
    /// Owner, group and mode as they are in force, or else an unusual mode that it has in its under-store; and times
    /// that a user has set.
    pub attributes: Option<Box<Attributes>>,
    /// Whether an ACL that its mode cannot express is in force, or it has a default ACL.
    pub has_acl: bool,
    /// The attributes that it has in its under-store. Only POSIX mounts get this.
    pub own: crate::OwnAttributes,
    /// The ETag that it has in its bucket, without quotes. Only S3 endpoints get this.
    pub etag: Option<String>,
}

impl FileInfo {
    /// [`FileInfo::modified_ms`], with nanoseconds if they are known.
    pub fn modified(&self) -> Time {
        self.attributes
            .as_ref()
            .and_then(|set| set.modified)
            .unwrap_or(Time { extra_ns: self.own.extra_ns, ..Time::from_ms(self.modified_ms) })
    }
}

/// A file opened for reading.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Opened {
    /// Its metadata.
    pub info: FileInfo,
    /// The hash that places its blocks on workers.
    pub place: Place,
    /// The epoch of the ring that places its blocks: the newest one for a persisted file, otherwise the one under which
    /// the file was written.
    pub epoch: Epoch,
    /// The capability to show to workers.
    pub capability: Capability,
    /// When the capability expires, in milliseconds since 1970 by the master's clock.
    pub expires_ms: u64,
    /// The read type of its mount.
    pub read_type: ReadType,
    /// Whether its mount refuses writes.
    pub is_read_only: bool,
    /// Whether the under-store may have another version already: the answer came from the metadata cache, or the
    /// mount's sync interval lets clients cache it.
    pub may_be_outdated: bool,
    /// Those of this version.
    pub properties: Properties,
    /// Whether its under-store is remote, and its mount allows fetching its neighbours before they are read.
    pub may_prefetch: bool,
    /// Whether it is an object of a bucket, which may have further properties: see [`ObjectOperation::StoredMetadata`].
    pub is_in_bucket: bool,
    /// In a scratch directory: the hold that keeps the file from being evicted.
    pub hold: Option<crate::HoldId>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_hides_mount_secrets_and_capabilities() {
        let mount = Operation::MountAdd {
            path: "/data".into(),
            uri: "s3://me:hunter2@bucket".into(),
            options: vec![("aws_secret_access_key".into(), "hunter2".into())],
            read_only: false,
            sync_interval_ms: None,
            permissions: None,
        };
        let batch = Batch { first: Serial(1), operations: vec![mount] };
        let printed = format!("{batch:?}");
        assert!(printed.contains("mount-add(\"/data\")") && !printed.contains("hunter2"), "{printed}");

        let created = Created {
            copies_within: None,
            is_tentative: false,
            part_bytes: 0,
            is_upload_overdue: false,
            file: FileKey([1; 16]),
            place: Place(2),
            epoch: Epoch(3),
            block_bytes: 4,
            write_type: WriteType::Through,
            capability: vec![0xee; 9].into(),
            lease_ms: 5,
            is_new_file: false,
            metadata: None,
        };
        let printed = format!("{created:?}");
        assert!(printed.contains("<9 bytes>") && !printed.contains("238"), "{printed}");
    }
}
