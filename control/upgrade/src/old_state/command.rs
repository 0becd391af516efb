//! Commands: every possible change of the state, in the form in which the log stores it.

use super::conditions::ConditionChange;
use super::copies::WorkerChange;
use super::create_many::CreateMany;
use super::entries::BucketChange;
use super::files::{AbortReason, WorkerIncarnation};
use super::intents::IntentId;
use super::jobs::JobChange;
use super::lineage::LineageChange;
use super::users::AccessChange;
use citius_wire::{
    Added, Attributes, ClientId, ClusterId, Epoch, ExtendedChange, Failure, FileKey, Incarnation, JobId, Layout,
    LineageId, LockChange, MacKey, Member, MountId, ObjectChange, Place, Secret, Serial, StableId, Status, WorkerId,
    WriteTerms, WriteType, read_archive,
};
use core::fmt;
use rkyv::{Archive, Deserialize, Serialize};

const VERSION_PLAIN: u8 = 1;
const VERSION_WITH_TABLE: u8 = 2;

const NO_COMMAND: &str = "the log holds a command that this release does not know: run the release that wrote it";

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) struct Command {
    pub(crate) caller: Option<Caller>,
    pub(crate) change: Change,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Caller {
    pub(crate) client: ClientId,
    pub(crate) serial: Serial,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Init {
        cluster: ClusterId,
        keys: Vec<MacKey>,
        root: MountSpec,
    },
    MountAdd {
        path: String,
        spec: MountSpec,
        #[rkyv(with = Added<62>)]
        permissions: Option<Box<Attributes>>,
    },
    MountRemove {
        path: String,
    },
    Register {
        member: Member,
        backing: String,
        memory_bytes: u64,
    },
    WorkerGone {
        worker: WorkerId,
        incarnation: Incarnation,
    },
    Create(Create),
    Renew {
        file: FileKey,
        lease_ms: u32,
    },
    Complete {
        file: FileKey,
        length: u64,
        #[rkyv(with = Added<35>)]
        attributes: Option<Box<Attributes>>,
    },
    Abort {
        file: FileKey,
        reason: AbortReason,
    },
    StageStarted {
        file: FileKey,
        record: Vec<u8>,
        publisher: Option<WorkerIncarnation>,
    },
    PublishIntent {
        file: FileKey,
        length: u64,
        record: Vec<u8>,
        publisher: WorkerIncarnation,
        #[rkyv(with = Added<36>)]
        attributes: Option<Box<Attributes>>,
    },
    PublishDone {
        file: FileKey,
        token: Vec<u8>,
    },
    PublishFailed {
        file: FileKey,
    },
    OrphanedUploadCleaned {
        file: FileKey,
    },
    IntentBegin {
        mount: MountId,
        action: Action,
        versions: PriorVersions,
    },
    IntentDone {
        intent: IntentId,
        result: Result<(), Failure>,
    },
    MountSet {
        path: String,
        options: MountOptions,
    },
    SetAttributes {
        path: String,
        mount: MountId,
        attributes: Box<Attributes>,
        content_modified_ms: u64,
    },
    SetPinned {
        path: String,
        is_pinned: bool,
    },
    SetQuota {
        path: String,
        quota_bytes: Option<u64>,
    },
    PersistRequest {
        path: String,
    },
    PersistBegin {
        file: FileKey,
        attempt: FileKey,
        publisher: WorkerIncarnation,
    },
    PersistFailed {
        attempt: FileKey,
        is_lost: bool,
    },
    CreateMany(Box<CreateMany>),
    Job(Box<JobChange>),
    Lineage(Box<LineageChange>),
    Condition(Box<ConditionChange>),
    SetTimeOfDay {
        offset_ms: i64,
    },
    FinishRecovery,
    ForgetOutdated {
        file: FileKey,
    },
    Workers(Box<WorkerChange>),
    SetExtendedAttribute {
        mount: MountId,
        change: Box<ExtendedChange>,
    },
    SetLocks(Box<LockChange>),
    Identify(String),
    Object(Box<ObjectChange>),
    Access(Box<AccessChange>),
    CreateReserved {
        create: Box<Create>,
        holder: ClientId,
    },
    SetLogFormat(u32),
    Bucket(MountId, Box<BucketChange>),
    Exchange(Box<super::ExchangeChange>),
    SetOnFile(Box<super::SetOnFile>),
    Deferred(Box<super::DeferredChange>),
    WriteLease(Box<(super::WriteLease, super::write_leases::WriteLeaseStep)>),
    Catalog(Box<super::CatalogChange>),
}

impl Change {
    pub(crate) fn as_create(&self) -> Option<&Create> {
        match self {
            Self::Create(create) => Some(create),
            Self::CreateReserved { create, .. } => Some(create),
            _ => None,
        }
    }
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) struct Create {
    pub(crate) path: String,
    pub(crate) mount: MountId,
    pub(crate) place: Place,
    pub(crate) file: FileKey,
    pub(crate) write_type: WriteType,
    pub(crate) block_bytes: u32,
    pub(crate) overwrite: bool,
    pub(crate) replaces: Option<Vec<u8>>,
    pub(crate) lease_ms: u32,
    #[rkyv(with = Added<38>)]
    pub(crate) terms: Option<Box<WriteTerms>>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Mkdir {
        path: String,
        parents: bool,
        #[rkyv(with = Added<39>)]
        attributes: Option<Box<Attributes>>,
    },
    Delete {
        path: String,
        recursive: bool,
    },
    Rename {
        from: String,
        to: String,
        overwrite: bool,
    },
    Link {
        from: String,
        to: String,
    },
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PriorVersions {
    pub(crate) source: Option<Vec<u8>>,
    pub(crate) target: Option<Vec<u8>>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) struct MountSpec {
    pub(crate) uri: String,
    pub(crate) options: MountOptions,
    pub(crate) read_only: bool,
    pub(crate) sync_interval_ms: i64,
}

#[derive(Archive, Serialize, Deserialize, Clone, Default, PartialEq, Eq)]
pub(crate) struct MountOptions(pub Vec<(String, Secret)>);

impl fmt::Debug for MountOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|(name, _)| name)).finish()
    }
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Done,
    Mount(MountId),
    Registered(Epoch),
    Created { file: FileKey, epoch: Epoch },
    Condition { replaces: Option<Vec<u8>> },
    Persisted(FileKey),
    Intent(IntentId),
    CreatedMany { count: u32, epoch: Epoch },
    Job(JobId),
    Lineage(LineageId),
    Identified(StableId),
    Token(citius_wire::TokenId),
}

impl Command {
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Failure> {
        let read =
            |archive, layout| read_archive(archive, layout).ok_or_else(|| Failure::new(Status::Corrupt, NO_COMMAND));
        match bytes.split_first() {
            Some((&VERSION_PLAIN, archive)) => read(archive, Layout::Plain),
            Some((&VERSION_WITH_TABLE, archive)) => read(archive, Layout::WithTable),
            Some((version, _)) => Err(Failure::new(
                Status::Unsupported,
                format!(
                    "the log holds a command of version {version}, and this release reads up to {VERSION_WITH_TABLE}: \
                     run the release that wrote it"
                ),
            )),
            None => Err(Failure::new(Status::Corrupt, "an entry of the log is empty")),
        }
    }
}
