//! The rights of a connection in the directory that it has used last.
//!
//! Programs go through a directory file by file. Until the state changes, the way to it stays open, and all of its
//! files that the log does not know have the same permissions.

use citius_wire::{MountId, NamespacePath, StatAttributes, User};

use crate::leader::Leader;
use crate::state::State;

/// It belongs to one user, and is of no use for folders with permissions of their own.
#[derive(Default)]
pub(crate) struct LastDirectory(Option<Directory>);

/// A directory that the user can pass through.
pub(super) struct Directory {
    /// Its normalized path and a slash.
    prefix: String,
    applied_commands: u64,
    /// Its mount, and the start of the part of a path that is relative to that; `None` if the log knows no path in it.
    entries: Option<(MountId, usize)>,
    /// The rights that the user was found to have on a file that inherits all.
    rights: u8,
    /// The attributes of such a file, if it has this mode in its folder.
    pub(super) attributes: Option<(Option<u16>, StatAttributes)>,
}

impl LastDirectory {
    /// The directory of a normalized path; `None` if the user cannot pass through it.
    pub(super) fn enter(&mut self, leader: &Leader, state: &State, user: &User, path: &str) -> Option<&mut Directory> {
        if !self.0.as_ref().is_some_and(|last| last.applied_commands == state.applied_commands() && last.has(path)) {
            let parsed = NamespacePath::parse(path).ok().filter(|parsed| parsed.as_str() == path)?;
            leader.rights_in(state, |rights| rights.check_rights(user, &parsed, 0)).ok()?;
            let mount = state.mount_of(&parsed.parent()?)?;
            let start = mount.path.as_str().trim_end_matches('/').len() + 1;
            let prefix = path[..=path.rfind('/')?].to_owned();
            let entries = state.has_entries_below(mount.id, &prefix[start..]).then_some((mount.id, start));
            self.0 = Some(Directory {
                prefix,
                applied_commands: state.applied_commands(),
                entries,
                rights: 0,
                attributes: None,
            });
        }
        self.0.as_mut()
    }

    /// Whether the user has the `wanted` rights on a file. Ask the state for the reason if not.
    pub(super) fn allows(&mut self, leader: &Leader, state: &State, user: &User, path: &str, wanted: u8) -> bool {
        let Some(directory) = self.enter(leader, state, user, path) else { return false };
        if wanted == 0 || wanted == directory.rights && directory.inherits_all(state, path) {
            return true;
        }
        let Ok(parsed) = NamespacePath::parse(path) else { return false };
        let is_allowed = leader.rights_in(state, |rights| rights.check_rights(user, &parsed, wanted)).is_ok();
        // A mount point has the permissions of its mount.
        if is_allowed
            && directory.inherits_all(state, path)
            && state.mount_of(&parsed).is_some_and(|mount| mount.path != parsed)
        {
            directory.rights = wanted;
        }
        is_allowed
    }
}

impl Directory {
    /// Whether the log knows nothing of this file in it.
    #[inline]
    pub(super) fn inherits_all(&self, state: &State, path: &str) -> bool {
        self.entries.is_none_or(|(mount, start)| !state.has_entry(mount, &path[start..]))
    }

    #[inline]
    fn has(&self, path: &str) -> bool {
        path.strip_prefix(&self.prefix)
            .is_some_and(|name| !matches!(name, "" | "." | "..") && !name.as_bytes().contains(&b'/'))
    }
}
