//! The result of `stat`, and how it maps to the attributes that the cluster keeps.

use super::Config;
use crate::error::Result;
use citius_client::{Attributes, EntryKind, FileInfo, Time};
use citius_wire::{SETGID, SYMLINK_MODE};
use rkyv::{Archive, Deserialize, Serialize};
use rustix::fs::FileType;
use std::time::{SystemTime, UNIX_EPOCH};

pub(super) const PERMISSIONS: u32 = 0o7777;
/// The default modes of files and directories. The master does not have to store them.
const FILE_MODE: u32 = 0o100_644;
pub(super) const DIRECTORY_MODE: u32 = 0o040_755;
/// The longest target of a symbolic link.
const TARGET_BYTES_MAX: u64 = 4095;

/// Maps the names of this host's users, or of its groups, to numeric ids and back. The cluster stores names, because
/// hosts may number them differently.
pub trait Accounts: Send + Sync {
    /// The id shown for entries that have no owner or group, or one that this host does not know.
    fn default_id(&self) -> u32;
    /// Returns the uid or gid for a user or group name.
    fn id(&self, name: &str) -> Option<u32>;
    /// Returns the name for a uid or gid. [`Accounts::id`] accepts the result.
    fn name(&self, id: u32) -> String;
}

/// The result of `stat`. Times are in nanoseconds since 1970. The cluster keeps only whole milliseconds, unless a user
/// has set the time.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    /// File type and permission bits, as in `st_mode`.
    pub mode: u32,
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
    /// Length in bytes.
    pub length: u64,
    /// The access time. Reads do not update it.
    pub accessed_ns: u64,
    /// The last change of the content.
    pub modified_ns: u64,
    /// The `ctime`: when this mount last noticed any change of the entry.
    pub changed_ns: u64,
    /// Whether the entry may have an ACL besides its mode.
    pub has_acl: bool,
    /// Whether the cluster may have an owner, a group or a mode for the entry, set directly or inherited from its
    /// mount.
    pub has_permissions: bool,
}

/// A change of [`Metadata`], with the same units. `None` leaves a field as it is.
#[derive(Clone, Copy, Debug, Default)]
#[allow(missing_docs, reason = "Metadata describes them")]
pub struct MetadataChange {
    pub mode: Option<u32>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    pub length: Option<u64>,
    pub accessed_ns: Option<u64>,
    pub modified_ns: Option<u64>,
}

impl Metadata {
    pub(super) fn of(info: &FileInfo, config: &Config) -> Self {
        let unset = Attributes::default();
        let set = info.attributes.as_deref().unwrap_or(&unset);
        let default = if info.kind == EntryKind::File { FILE_MODE } else { DIRECTORY_MODE };
        let mode = match set.mode {
            Some(SYMLINK_MODE) if (1..=TARGET_BYTES_MAX).contains(&info.length) => SYMLINK_MODE,
            Some(SYMLINK_MODE) | None => default,
            Some(mode) => default & !PERMISSIONS | mode,
        };
        let id = |of: &dyn Accounts, name: Option<&str>| name.and_then(|name| of.id(name)).unwrap_or(of.default_id());
        let modified_ns = info.modified().ns();
        Self {
            mode,
            uid: id(&*config.users, set.owner.as_deref()),
            gid: id(&*config.groups, set.group.as_deref()),
            length: info.length,
            accessed_ns: set.accessed.map_or(modified_ns, Time::ns),
            modified_ns,
            changed_ns: modified_ns.min(now_ns()),
            has_acl: info.has_acl,
            has_permissions: set.has_rights(),
        }
    }

    /// Returns the metadata for a new entry in this directory.
    pub(super) fn of_child(&self, kind: FileType, new: &super::NewNode<'_>) -> Self {
        let inherited = if kind == FileType::Directory { self.mode & SETGID } else { 0 };
        let mode = kind.as_raw_mode() | new.mode & PERMISSIONS | inherited;
        let now = now_ns();
        let gid = if self.mode & SETGID == 0 { new.gid } else { self.gid };
        Self {
            mode,
            uid: new.uid,
            gid,
            length: 0,
            accessed_ns: now,
            modified_ns: now,
            changed_ns: now,
            has_acl: false,
            ..*self
        }
    }

    pub(super) fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.mode)
    }

    pub(super) fn touch(&mut self) {
        self.changed_ns = now_ns();
        self.modified_ns = self.changed_ns;
    }

    /// Converts a new entry's owner, group and mode to cluster attributes, leaving out each one that equals its
    /// default.
    pub(super) fn to_attributes(self, config: &Config) -> Attributes {
        let name = |of: &dyn Accounts, id| (id != of.default_id()).then(|| of.name(id));
        let mode = match self.mode {
            FILE_MODE | DIRECTORY_MODE => None,
            SYMLINK_MODE => Some(SYMLINK_MODE),
            mode => Some(mode & PERMISSIONS),
        };
        Attributes {
            owner: name(&*config.users, self.uid),
            group: name(&*config.groups, self.gid),
            mode,
            ..<_>::default()
        }
    }
}

impl MetadataChange {
    pub(super) fn to_attributes(self, config: &Config) -> Result<Attributes> {
        let attributes = Attributes {
            owner: self.uid.map(|id| config.users.name(id)),
            group: self.gid.map(|id| config.groups.name(id)),
            mode: self.mode.map(|mode| mode & PERMISSIONS),
            modified: self.modified_ns.map(Time::from_ns),
            accessed: self.accessed_ns.map(Time::from_ns),
        };
        attributes.check().map_err(citius_client::Error::from)?;
        Ok(attributes)
    }

    /// Applies every field of the change except the length.
    pub(super) fn apply(&self, to: &mut Metadata) {
        to.mode = self.mode.map_or(to.mode, |mode| to.mode & !PERMISSIONS | mode & PERMISSIONS);
        (to.uid, to.gid) = (self.uid.unwrap_or(to.uid), self.gid.unwrap_or(to.gid));
        to.has_permissions |= self.mode.or(self.uid).or(self.gid).is_some();
        to.accessed_ns = self.accessed_ns.unwrap_or(to.accessed_ns);
        (to.modified_ns, to.changed_ns) = (self.modified_ns.unwrap_or(to.modified_ns), now_ns());
    }
}

pub(super) fn now_ns() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_nanos() as u64)
}
