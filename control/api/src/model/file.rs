//! Files and directories, their blocks, writers, pins and quotas.

use citius_client::{BlockResidence, EntryKind, FileInfo, MEMORY_TIER, Persistence, WriterInfo};
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// The type of a directory entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// A file.
    File,
    /// A directory.
    Directory,
}

/// The place of the bytes of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum FileState {
    /// Complete in the under-store.
    Persisted,
    /// On workers, and on its way to the under-store.
    Pending,
    /// Only in the memory of workers.
    MemoryOnly,
    /// It was not persisted, and every copy is gone.
    Lost,
}

/// The metadata of a file or directory.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Metadata {
    /// The full path.
    pub path: String,
    /// File or directory.
    pub kind: Kind,
    /// Length in bytes; 0 for a directory.
    pub length: u64,
    /// Time of the last change, in milliseconds since 1970; 0 if it is unknown.
    pub modified_ms: u64,
    /// The version of a file. It changes with its content.
    pub version: Option<String>,
    /// The place of its bytes.
    pub state: FileState,
    /// True in the state `persisted`.
    pub persisted: bool,
    /// True in the state `pending`.
    pub pending: bool,
    /// True in the state `lost`.
    pub lost: bool,
    /// True for a mount point.
    pub is_mount: bool,
    /// The owner, if one was set.
    pub owner: Option<String>,
    /// The group, if one was set.
    pub group: Option<String>,
    /// Octal permission bits, if they were set.
    pub mode: Option<String>,
    /// The access time, if it was set.
    pub accessed_ms: Option<u64>,
}

/// A file or directory, and how much of it is cached.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct File {
    /// Its metadata.
    #[serde(flatten)]
    pub metadata: Metadata,
    /// The id of its mount.
    pub mount: u64,
    /// Where it is, or will be, in its under-store, such as `s3://bucket/key`. Null in a scratch mount.
    pub uri: Option<String>,
    /// The size of its blocks; 0 for a directory.
    pub block_bytes: u32,
    /// The number of its blocks.
    pub block_count: u64,
    /// Bytes that are in any tier of any worker, each counted once.
    pub cached_bytes: u64,
    /// Bytes by tier, with every copy.
    pub tiers: BTreeMap<String, u64>,
    /// The path of the pin that covers it.
    pub pinned_by: Option<String>,
    /// The client that is writing a new version.
    pub writer: Option<Writer>,
    /// All cached blocks, by index. The API serves them in pages, at `/blocks`.
    #[serde(skip)]
    pub copies: Vec<BlockCopy>,
}

/// Consecutive blocks of a file.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct BlockPage {
    /// The number of all blocks.
    pub total: u64,
    /// The blocks from the requested offset on.
    pub blocks: Vec<Block>,
}

/// One block of a file.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Block {
    /// Its position, from 0.
    pub index: u32,
    /// Its length in bytes.
    pub length: u32,
    /// Its copies on workers; empty if it is not cached.
    pub copies: Vec<BlockCopy>,
}

/// A block in the cache of one worker.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct BlockCopy {
    /// The position of the block in its file.
    pub index: u32,
    /// The length of the block in bytes.
    pub length: u32,
    /// The id of the worker.
    pub worker: String,
    /// The shard of that worker.
    pub shard: u16,
    /// Bytes in any tier, each counted once.
    pub cached_bytes: u64,
    /// Bytes by tier.
    pub tiers: BTreeMap<String, u64>,
    /// True if all of it is cached.
    pub complete: bool,
    /// True if it cannot be fetched again.
    pub dirty: bool,
}

/// A file that is being written. Others see it only when it is closed.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Writer {
    /// The path of the file.
    pub path: String,
    /// The id of the client.
    pub client: String,
    /// The IP address from which the client has connected to the master.
    pub address: Option<String>,
    /// The write type, such as `cache-through`.
    pub write_type: String,
    /// The start of the write, in milliseconds since 1970.
    pub started_ms: u64,
    /// True if it is closed, and about to appear in the under-store.
    pub is_publishing: bool,
}

/// A path whose files never leave the cache.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Pin {
    /// A file or directory.
    pub path: String,
    /// The bytes that its files take in all tiers.
    pub used_bytes: u64,
}

/// A limit on the cache that a directory uses.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Quota {
    /// The directory.
    pub path: String,
    /// The limit.
    pub quota_bytes: u64,
    /// The bytes that its files take in all tiers.
    pub used_bytes: u64,
}

impl From<EntryKind> for Kind {
    fn from(kind: EntryKind) -> Self {
        match kind {
            EntryKind::File => Self::File,
            EntryKind::Directory => Self::Directory,
        }
    }
}

impl From<Persistence> for FileState {
    fn from(persistence: Persistence) -> Self {
        match persistence {
            Persistence::Persisted => Self::Persisted,
            Persistence::Pending => Self::Pending,
            Persistence::MemoryOnly => Self::MemoryOnly,
            Persistence::Lost => Self::Lost,
        }
    }
}

impl Metadata {
    /// `path` is the full path, which the entries of a listing lack.
    pub fn new(path: &str, info: &FileInfo) -> Self {
        let attributes = info.attributes.clone().unwrap_or_default();
        Self {
            path: path.to_owned(),
            kind: info.kind.into(),
            length: info.length,
            modified_ms: info.modified_ms,
            version: (info.kind == EntryKind::File).then(|| info.version.to_string()),
            state: info.persistence.into(),
            persisted: info.persistence == Persistence::Persisted,
            pending: info.persistence == Persistence::Pending,
            lost: info.persistence == Persistence::Lost,
            is_mount: info.is_mount,
            owner: attributes.owner,
            group: attributes.group,
            mode: attributes.mode.map(|mode| format!("{mode:04o}")),
            accessed_ms: attributes.accessed.map(|time| time.ms),
        }
    }
}

impl BlockCopy {
    pub(crate) fn new(file: &FileInfo, BlockResidence { worker, shard, block }: BlockResidence) -> Self {
        let mut tiers = BTreeMap::from([(MEMORY_TIER.to_owned(), block.memory_bytes)]);
        tiers.extend((block.disk_bytes > 0).then_some((block.disk_tier, block.disk_bytes)));
        Self {
            index: block.index,
            length: citius_client::block_length(file.length, file.block_bytes, block.index),
            worker: worker.to_string(),
            shard,
            cached_bytes: block.cached_bytes,
            tiers,
            complete: block.complete,
            dirty: block.dirty,
        }
    }
}

impl From<WriterInfo> for Writer {
    fn from(WriterInfo { path, client, address, write_type, started_ms, is_publishing }: WriterInfo) -> Self {
        let client = client.to_string();
        let write_type = write_type.name().to_owned();
        Self { path, client, address, write_type, started_ms, is_publishing }
    }
}
