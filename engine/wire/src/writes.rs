//! The messages about a write that the client, the publishing worker and the master exchange.

use crate::attributes::Attributes;
use crate::capability::{Capability, WriteType};
use crate::ids::{ClientId, Epoch, FileKey, MountId, Place};
use crate::objects::Properties;
use rkyv::{Archive, Deserialize, Serialize};

/// The first bytes of the record in a [`PublishIntent`](crate::Operation::PublishIntent) that appends to an object in
/// place. Such a write may have taken effect even if it fails, so the master keeps no outcome for a failed one.
pub const APPEND_RECORD_START: [u8; 2] = [1, 6];

/// How firmly a create takes its name.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Claiming {
    /// The master may answer before it has logged the create, which saves a sync. The name is taken all the same. But if
    /// the leader or the ring changes within about a second, the write may be lost, so the writer must be able to repeat
    /// it. Once [`PersistedKey`](crate::Operation::PersistedKey) has found the write, it is logged.
    Provisional,
    /// The create is logged. It excludes other writers while the write is in progress.
    #[default]
    Logged,
    /// The create is logged, and its name stays taken even if the write fails because its client or worker dies, or the
    /// under-store refuses it, as `O_EXCL` needs. The reservation ends when the file is closed, on an `Abort`, or when
    /// the [claim](crate::Claim::Write) of the write expires. Until then, only the writer and the client with this id may
    /// create the file again. That client may keep the id across restarts.
    Reserved(ClientId),
}

/// A file created for writing.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Created {
    /// The id that identifies this version of the file until it is persisted.
    pub file: FileKey,
    /// The hash that decides which workers get the file's blocks.
    pub place: Place,
    /// The version of the hash ring that assigns the file's blocks to workers.
    pub epoch: Epoch,
    /// Block size in bytes.
    pub block_bytes: u32,
    /// The write type, which says whether the file is in the cache, the under-store or both when `close` returns.
    pub write_type: WriteType,
    /// The signed permission to write this file, which the client presents to workers.
    pub capability: Capability,
    /// Milliseconds from now until the writer lease ends, unless it is renewed.
    pub lease_ms: u32,
    /// Whether the file at this path is overwritten so often that for minutes each upload was cancelled by the next
    /// version. The writer should then pause, so that the upload of the previous version can finish.
    pub is_upload_overdue: bool,
    /// Whether no file exists at the path yet. It is set only if the create request included `WriteTerms`.
    pub is_new_file: bool,
    /// The object metadata that the client should send in [`Closing::metadata`] when it closes the file. It becomes
    /// stale if the client replaces the write's `WriteTerms`.
    pub metadata: Option<Properties>,
    /// The file's mount, if its under-store supports server-side copies of byte ranges; see
    /// [`Stage::copied`](crate::Stage::copied).
    pub copies_within: Option<MountId>,
    /// Always false. It keeps the layout that 0.2.0 reads.
    pub is_tentative: bool,
    /// The size of the parts in which a bucket gets the file while it is written, or 0; see [`StageParts`](crate::StageParts).
    #[rkyv(with = crate::Added<1102>)]
    pub part_bytes: u32,
}

/// A file that is being written.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct WriterInfo {
    /// The path of the file.
    pub path: String,
    /// The client that writes the file.
    pub client: ClientId,
    /// The IP address of that client, if it has connected to this master recently.
    pub address: Option<String>,
    /// The write type of the file.
    pub write_type: WriteType,
    /// When the file was created, in milliseconds since 1970.
    pub started_ms: u64,
    /// Whether the file is complete, and about to appear in the under-store.
    pub is_publishing: bool,
}

/// Data that a client sends along with the close of a file. It goes to the worker that writes the file to the
/// under-store. Sending these fields with the close avoids separate requests to the master.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Closing {
    /// Attributes to set in addition to those in the write's `WriteTerms`. The master logs them just before the file
    /// becomes visible in the under-store.
    pub attributes: Attributes,
    /// The metadata for the file's object in a bucket. If it is `None`, the worker fetches it from the master.
    pub metadata: Option<Properties>,
}

/// The file attributes from a client's [`Closing`], in the form in which the worker forwards them to the master.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct WriterAttributes {
    /// The user to whom the master granted the write. This user must be allowed to set the attributes.
    pub user: String,
    /// Attributes to set in addition to those in the write's `WriteTerms`.
    pub attributes: Attributes,
}
