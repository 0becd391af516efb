//! A write, as its writer, its publisher and the master tell each other of it.

use crate::added::Added;
use crate::attributes::Attributes;
use crate::capability::{Redacted, WriteType};
use crate::data::Published;
use crate::ids::{ClientId, Epoch, FileKey, MountId, Place};
use crate::objects::Properties;
use core::fmt;
use rkyv::{Archive, Deserialize, Serialize};

/// A file created for writing.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq)]
pub struct Created {
    /// Its key until it is persisted.
    pub file: FileKey,
    /// The hash that places its blocks on workers.
    pub place: Place,
    /// The epoch of the ring that places its blocks.
    pub epoch: Epoch,
    /// Block size in bytes.
    pub block_bytes: u32,
    /// Where the file is stored when `close` returns.
    pub write_type: WriteType,
    /// The capability to show to workers.
    pub capability: Vec<u8>,
    /// Milliseconds from now until the writer lease ends, unless it is renewed.
    pub lease_ms: u32,
    /// Whether versions of this path have cancelled each other's uploads for minutes. The writer should then give way
    /// for a while.
    #[rkyv(with = Added<5>)]
    pub is_upload_overdue: bool,
    /// For a write with terms: whether its path has no file.
    #[rkyv(with = Added<30>)]
    pub is_new_file: bool,
    /// For [`Closing::metadata`]. It holds until the terms are replaced.
    #[rkyv(with = Added<31>)]
    pub metadata: Option<Properties>,
    /// Its mount, if that takes [`Stage::copied`](crate::Stage::copied) ranges.
    #[rkyv(with = Added<46>)]
    pub copies_within: Option<MountId>,
    /// Whether the masters take it for [tentative](crate::WriteTerms::is_tentative). Earlier releases do not.
    #[rkyv(with = Added<49>)]
    pub is_tentative: bool,
}

impl fmt::Debug for Created {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Created")
            .field("file", &self.file)
            .field("place", &self.place)
            .field("epoch", &self.epoch)
            .field("block_bytes", &self.block_bytes)
            .field("write_type", &self.write_type)
            .field("capability", &Redacted(&self.capability))
            .field("lease_ms", &self.lease_ms)
            .finish()
    }
}

/// A file that is being written.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct WriterInfo {
    /// Its path.
    pub path: String,
    /// The client that writes it.
    pub client: ClientId,
    /// The IP address of that client, if it has connected to this master recently.
    pub address: Option<String>,
    /// Its write type.
    pub write_type: WriteType,
    /// When it was created, in milliseconds since 1970.
    pub started_ms: u64,
    /// Whether it is complete, and about to appear in the under-store.
    pub is_publishing: bool,
}

/// The facts that a writer tells the publisher with its close. Each field saves a request to the master.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Closing {
    /// They are added to those of the write's terms, in the log entry of its intent.
    pub attributes: Attributes,
    /// The metadata of its object in a bucket. Without it the publisher asks the master.
    pub metadata: Option<Properties>,
}

impl Closing {
    /// Makes the reply to its request from the new key of the file.
    pub fn reply(&self) -> impl FnOnce(FileKey) -> Published + use<> {
        let has_attributes = !self.attributes.is_empty();
        move |file| Published { file, has_attributes }
    }
}

/// The attributes of a [`Closing`], as its worker passes them on.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct WriterAttributes {
    /// The user in the writer's capability, who must be allowed to set them.
    pub user: String,
    /// They are added to those of the write's terms.
    pub attributes: Attributes,
}
