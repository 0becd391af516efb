//! Gives access checks the real modes of folders, HDFS and SFTP, and the other mounts of the same files.
//!
//! Checks run under the lock of the replicated state, and cannot wait. A local file system is asked on the spot. The
//! modes of any other come from a table that each request fills first, with `Resolver::read_real_modes`.
//!
//! Cost: one stat for each name in the path of a user's request. Superusers need none.

use std::sync::Arc;

use citius_understore::{KeptAttributes, LocalStat, StorePath};
use citius_wire::{Acl, EntryKind, Failure, MountId, OwnAttributes, Permissions, Status};
use parking_lot::Mutex;

use super::folder_permissions::FolderPermissions;
use super::table::{MountTable, Mounted, folder_of};
use crate::state::{RealMode, Stores};
use crate::view::{BoundedLru, Found};

/// Limit for the paths of one mount whose modes are kept. It is far more than the requests in progress need.
const PATHS_MAX: usize = 1 << 16;

/// The modes that were last read from a file system of another machine.
pub(crate) type RemoteModes = Mutex<BoundedLru<String, RealMode, PATHS_MAX>>;

impl Mounted {
    /// Whether the files of its under-store have modes.
    pub(crate) fn has_modes(&self) -> bool {
        self.kept_attributes() != KeptAttributes::Nothing
    }

    /// Returns the mode of a path if that takes no waiting.
    pub(crate) fn local_mode(&self, store_path: &str) -> Option<RealMode> {
        let Some(path) = self.has_modes().then(|| StorePath::parse(store_path).ok()).flatten() else {
            return Some(RealMode::Absent);
        };
        match self.open()?.local()?.stat_local(&path).ok()? {
            LocalStat::Found(stat) => Some(mode_of(!stat.is_file(), &stat.own)),
            LocalStat::Missing => Some(RealMode::Absent),
            LocalStat::OtherFileSystem => None,
        }
    }

    /// Keeps the store's answer about a path for the checks that follow.
    pub(crate) fn keep_remote_mode(&self, store_path: &str, found: &Found) {
        let mode = match found {
            Found::Nothing => RealMode::Absent,
            Found::Directory { own, .. } => mode_of(true, own),
            Found::File(file) => mode_of(false, &file.own),
        };
        self.remote_modes.lock().put(store_path.to_owned(), mode);
    }

    /// Reads the ACLs of a file in a folder whose ACLs Citius does not show. Returns `None` for any other store.
    pub(crate) async fn real_permissions(&self, store_path: &str) -> Result<Option<Arc<Permissions>>, Failure> {
        if self.folder().is_none() || self.folder_permissions.is_some() || store_path.is_empty() {
            return Ok(None);
        }
        let mut walk =
            FolderPermissions::new(folder_of(&self.spec.uri)).read_down_to(store_path).await.map_err(|error| {
                let message = format!("cannot read permissions in the folder of {}: {error}", self.path);
                Failure::new(Status::Unavailable, message)
            })?;
        Ok(walk.remove(store_path).map(|step| step.permissions))
    }

    pub(crate) fn remote_mode(&self, store_path: &str) -> Option<RealMode> {
        self.remote_modes.lock().get(store_path).copied()
    }
}

fn mode_of(is_directory: bool, own: &OwnAttributes) -> RealMode {
    if own.link.is_some() {
        return RealMode::Link;
    }
    let kind = if is_directory { EntryKind::Directory } else { EntryKind::File };
    own.mode.map_or(RealMode::Absent, |mode| RealMode::Of(kind, mode))
}

impl Stores for MountTable {
    fn real_mode(&self, mount: MountId, store_path: &str) -> RealMode {
        let Some(mounted) = self.get(mount) else { return RealMode::Absent };
        mounted.local_mode(store_path).or_else(|| mounted.remote_mode(store_path)).unwrap_or(RealMode::Unknown)
    }

    fn real_acl(&self, mount: MountId, store_path: &str) -> Option<Arc<Acl>> {
        self.get(mount)?.real_acl(store_path)
    }

    fn has_other_mounts(&self, mount: MountId) -> bool {
        self.overlaps.has_others(mount)
    }

    fn is_own_folder(&self, mount: MountId) -> bool {
        self.overlaps.is_own_folder(mount)
    }

    fn other_paths(&self, mount: MountId, store_path: &str) -> Vec<(MountId, String)> {
        self.overlaps.other_paths(mount, store_path)
    }
}
