//! Messages that tell the master about files that are open on a FUSE mount and whose content is not published yet.

use crate::capability::WriteType;
use crate::ids::ClientId;
use core::time::Duration;
use rkyv::{Archive, Deserialize, Serialize};

/// When a FUSE mount [announces](crate::Operation::AnnounceClose) that a program has closed a file, other clients that
/// open the file wait for up to this long. This gives the mount time to publish the last writes. Repeating the
/// announcement extends the wait.
pub const CLOSE_NOTICE: Duration = Duration::from_secs(2);

/// Creates a file that must not exist, as `O_EXCL` does, and reserves its name.
///
/// An ordinary write excludes other writers only while it is in progress. A reserved name stays taken even if the write
/// fails because its client or worker dies, or the under-store refuses it. The reservation ends when the file is
/// closed, on an `Abort`, or when the writer's lease expires. `Renew` extends that lease even after the write has
/// failed.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ReservedCreate {
    /// The path. Its directory must exist.
    pub path: String,
    /// The write type, which says whether the file is in the cache, the under-store or both when `close` returns.
    pub write_type: WriteType,
    /// The client for which the file's name is reserved, and which may therefore retry the create. It may keep this id
    /// across restarts.
    pub holder: ClientId,
}
