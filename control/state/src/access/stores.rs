//! The facts about under-stores that access checks need, beyond the replicated state.

use citius_wire::{Acl, EntryKind, MountId};
use std::sync::Arc;

/// The mode that a path has in its under-store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RealMode {
    /// The store keeps no modes, or has nothing at the path.
    Absent,
    /// The store has not been asked. Access is denied.
    Unknown,
    /// A symbolic link. The caller checks the path to which it leads.
    Link,
    /// The mode of a file or directory.
    Of(EntryKind, u16),
}

/// The under-stores behind the mounts. No method may wait.
pub trait Stores {
    /// Returns the mode of a path in a folder, HDFS or SFTP.
    fn real_mode(&self, mount: MountId, store_path: &str) -> RealMode;

    /// Returns the extended access ACL of a path in a folder or in HDFS. One that has not been read allows nothing.
    fn real_acl(&self, mount: MountId, store_path: &str) -> Option<Arc<Acl>>;

    /// Whether another mount shows any of this mount's files.
    fn has_other_mounts(&self, mount: MountId) -> bool;

    /// Whether the mounted folder belongs to the Linux account that runs the servers.
    fn is_own_folder(&self, mount: MountId) -> bool;

    /// Returns the other mounts that show this path, each with the path that it has there.
    fn other_paths(&self, mount: MountId, store_path: &str) -> Vec<(MountId, String)>;
}

/// Stores without modes, each of which is mounted once.
impl Stores for () {
    fn real_mode(&self, _: MountId, _: &str) -> RealMode {
        RealMode::Absent
    }

    fn real_acl(&self, _: MountId, _: &str) -> Option<Arc<Acl>> {
        None
    }

    fn has_other_mounts(&self, _: MountId) -> bool {
        false
    }

    fn is_own_folder(&self, _: MountId) -> bool {
        false
    }

    fn other_paths(&self, _: MountId, _: &str) -> Vec<(MountId, String)> {
        Vec::new()
    }
}
