//! Tells the master of the files that programs have open on a mount, before their content is published.

use crate::capability::WriteType;
use crate::ids::ClientId;
use core::time::Duration;
use rkyv::{Archive, Deserialize, Serialize};

/// How long an [announced close](crate::Operation::AnnounceClose) holds back opens, unless it is announced again.
pub const CLOSE_NOTICE: Duration = Duration::from_secs(2);

/// Creates a file that must not exist, as `O_EXCL` does, and reserves its name.
///
/// An ordinary write excludes other writers only while it lasts. A reserved name outlasts a write that ends by a fault:
/// the death of its client or its worker, or a refusal of the under-store. The reservation ends with the file's close,
/// with an `Abort`, or with the lease, which `Renew` goes on extending.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ReservedCreate {
    /// The path. Its directory must exist.
    pub path: String,
    /// Where the file is stored when `close` returns.
    pub write_type: WriteType,
    /// The holder of the name, which can create the file again. It may keep this id through restarts.
    pub holder: ClientId,
}
