//! Caches the permission checks of a connection for the directory that it used last.
//!
//! Programs go through a directory file by file. All files there that have no attributes of their own inherit the same
//! permissions, so one check covers them all. The result is valid until the replicated state next changes.

use std::sync::Arc;

use citius_wire::{MountId, NamespacePath, StatAttributes, User};

use super::real_links::may_be_link;
use crate::leader::Leader;
use crate::state::{State, Stores};
use crate::stores::table::Mounted;

/// One user's cached permission checks for the directory that it used last. This must not be used in mounts with
/// `permissions=folder`, whose permissions change without a log entry.
#[derive(Default)]
pub(crate) struct LastDirectory(Option<Directory>);

/// The cached checks for a directory that the user has permission to traverse.
pub(super) struct Directory {
    /// The directory's normalized path, with a trailing slash.
    prefix: String,
    applied_commands: u64,
    mounted: Arc<Mounted>,
    /// The directory's mount, and the offset at which the mount-relative part of a path begins. `None` if no path below
    /// the directory has attributes of its own in the replicated state.
    entries: Option<(MountId, usize)>,
    /// The rights that the user was found to have on a file that inherits all its permissions.
    rights: u8,
    /// The attributes last shown for a file that inherits all its permissions, with that file's mode in the
    /// under-store. They are reused for further such files with the same mode.
    pub(super) attributes: Option<(Option<u16>, StatAttributes)>,
}

impl LastDirectory {
    /// Must be called when requests have arrived. The modes in a file system change without a log entry, so their checks
    /// hold only for the requests that were already there.
    pub(crate) fn begin_requests(&mut self) {
        self.0.take_if(|last| last.mounted.has_modes());
    }

    /// Returns the cached checks for the parent directory of a normalized path, or `None` if the user may not traverse
    /// that directory. It is also `None` if the full check is needed: for a real link on the way, for the modes of a
    /// remote file system, and for a directory that is mounted twice.
    pub(super) fn enter(&mut self, leader: &Leader, state: &State, user: &User, path: &str) -> Option<&mut Directory> {
        if !self.0.as_ref().is_some_and(|last| last.applied_commands == state.applied_commands() && last.has(path)) {
            let parsed = NamespacePath::parse(path).ok().filter(|parsed| parsed.as_str() == path)?;
            leader.rights_in(state, |rights| rights.check_rights(user, &parsed, 0)).ok()?;
            let mount = state.tree().mount_of(&parsed.parent()?)?;
            let start = mount.path.as_str().trim_end_matches('/').len() + 1;
            let prefix = path[..=path.rfind('/')?].to_owned();
            let mounted = leader.stores.get(mount.id)?;
            let inside = &prefix[start..];
            if inside.match_indices('/').any(|(end, _)| may_be_link(&mounted, &inside[..end]))
                || mounted.has_modes() && mounted.is_remote()
                || !leader.stores.other_paths(mount.id, inside.trim_end_matches('/')).is_empty()
            {
                return None;
            }
            let entries = state.entries().has_below(mount.id, &prefix[start..]).then_some((mount.id, start));
            self.0 = Some(Directory {
                prefix,
                applied_commands: state.applied_commands(),
                mounted,
                entries,
                rights: 0,
                attributes: None,
            });
        }
        self.0.as_mut()
    }

    /// Whether the user has the `wanted` rights on a file. If not, the caller must run the full check to get the
    /// reason.
    pub(super) fn allows(&mut self, leader: &Leader, state: &State, user: &User, path: &str, wanted: u8) -> bool {
        let Some(directory) = self.enter(leader, state, user, path) else { return false };
        let start = directory.mounted.path.as_str().trim_end_matches('/').len() + 1;
        if wanted != 0 && may_be_link(&directory.mounted, &path[start..]) {
            return false;
        }
        if wanted == 0 || wanted == directory.rights && directory.inherits_all(state, path) {
            return true;
        }
        let Ok(parsed) = NamespacePath::parse(path) else { return false };
        let is_allowed = leader.rights_in(state, |rights| rights.check_rights(user, &parsed, wanted)).is_ok();
        // The result is not cached where each file has a real mode, or for a mount point, which has the permissions of
        // its own mount.
        if is_allowed
            && !directory.mounted.has_modes()
            && directory.inherits_all(state, path)
            && state.tree().mount_of(&parsed).is_some_and(|mount| mount.path != parsed)
        {
            directory.rights = wanted;
        }
        is_allowed
    }
}

impl Directory {
    /// Whether a file in this directory has no attributes of its own in the replicated state, and so inherits all its
    /// permissions.
    #[inline]
    pub(super) fn inherits_all(&self, state: &State, path: &str) -> bool {
        self.entries.is_none_or(|(mount, start)| !state.entries().has(mount, &path[start..]))
    }

    #[inline]
    fn has(&self, path: &str) -> bool {
        path.strip_prefix(&self.prefix)
            .is_some_and(|name| !matches!(name, "" | "." | "..") && !name.as_bytes().contains(&b'/'))
    }
}
