//! The result of `stat`, and how it maps to the attributes that the cluster keeps.

use crate::error::Result;
use crate::tree::call::NewNode;
use crate::tree::config::{Accounts, Config};
use crate::tree::id::{NodeId, Stamp};
use citius_client::{Age, Attributes, EntryKind, FileInfo, Time};
use citius_wire::{LINK_BYTES_MAX, SETGID, SYMLINK_MODE};
use core::time::Duration;
use rkyv::{Archive, Deserialize, Serialize};
use rustix::fs::FileType;
use std::time::{SystemTime, UNIX_EPOCH};

pub(crate) const PERMISSIONS: u32 = 0o7777;
/// The default modes of files and directories. The master does not have to store them.
const FILE_MODE: u32 = 0o100_644;
pub(crate) const DIRECTORY_MODE: u32 = 0o040_755;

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
    /// mount. The mode 1777 alone does not count: the root of a mount has it by default, and passes on the usual modes.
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
    /// Whether the program has asked for the current time as both times, as `touch` does.
    pub is_touch: bool,
}

impl Metadata {
    pub(crate) fn of(info: &FileInfo, config: &Config) -> Self {
        let unset = Attributes::default();
        let set = info.attributes.as_deref().unwrap_or(&unset);
        let default = if info.kind == EntryKind::File { FILE_MODE } else { DIRECTORY_MODE };
        let mode = match set.mode {
            Some(SYMLINK_MODE) if info.length <= LINK_BYTES_MAX => SYMLINK_MODE,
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
            has_permissions: set.has_rights() && (set.mode, &set.owner, &set.group) != (Some(0o1777), &None, &None),
        }
    }

    /// Returns the metadata for a new entry in this directory.
    pub(crate) fn of_child(&self, kind: FileType, new: &NewNode<'_>) -> Self {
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

    pub(crate) fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.mode)
    }

    pub(crate) fn touch(&mut self) {
        self.changed_ns = now_ns();
        self.modified_ns = self.changed_ns;
    }

    /// Converts a new entry's owner, group and mode to cluster attributes, leaving out each one that equals its
    /// default.
    pub(crate) fn to_attributes(self, config: &Config) -> Attributes {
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
    pub(crate) fn to_attributes(self, config: &Config) -> Result<Attributes> {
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
    pub(crate) fn apply(&self, to: &mut Metadata) {
        to.mode = self.mode.map_or(to.mode, |mode| to.mode & !PERMISSIONS | mode & PERMISSIONS);
        (to.uid, to.gid) = (self.uid.unwrap_or(to.uid), self.gid.unwrap_or(to.gid));
        to.has_permissions |= self.mode.or(self.uid).or(self.gid).is_some();
        to.accessed_ns = self.accessed_ns.unwrap_or(to.accessed_ns);
        (to.modified_ns, to.changed_ns) = (self.modified_ns.unwrap_or(to.modified_ns), now_ns());
    }
}

pub(crate) fn now_ns() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_nanos() as u64)
}

/// When the cluster's metadata of a node was asked for, and how old it is.
#[derive(Clone, Copy)]
pub(crate) struct Sighting {
    pub(crate) asked_at: Stamp,
    pub(crate) age: Age,
}

impl Sighting {
    pub(crate) fn new(asked_at: Stamp) -> Self {
        Self { asked_at, age: Age::default() }
    }

    /// Gives an entry the age of this answer.
    pub(crate) fn date(self, entry: Entry) -> Entry {
        Entry { age: self.age.spent(), age_for_others: self.age.of_scan(), ..entry }
    }
}

/// A node with its metadata.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    /// The node.
    pub node: NodeId,
    /// The metadata of the node.
    pub metadata: Metadata,
    /// The value of `st_ino`.
    pub inode_number: u64,
    /// The value of `st_nlink`. It is normally 1, more for emulated hard links, and 0 once the file is deleted or
    /// another is renamed over it.
    pub links: u32,
    /// Whether the kernel may cache the metadata. This is false while its lease is not in force yet, and while the file has
    /// unpublished changes, is an emulated hard link, or has stale readers. A reader is stale if it has read local
    /// appends, and another host's appends were then inserted before them (see `moved_appends`).
    pub is_cacheable: bool,
    /// How long the kernel may cache the name and metadata, unless the master recalls the lease. It is zero without a
    /// lease.
    pub leased_for: Duration,
    /// How much of the attribute timeout has passed since the under-store had this metadata.
    pub age: Duration,
    /// The true age of the metadata, if that is fresh enough only for the scan that has asked.
    pub age_for_others: Option<Duration>,
}

impl Entry {
    /// Whether this is a directory whose metadata is fresh enough only for a scan. The kernel keeps its name, which each path
    /// below needs, but not its attributes. Of such a file it does not keep the name. So each process that looks at either asks
    /// the mount, and gets an answer that is fresh enough for it.
    pub(crate) fn is_directory_of_scan(&self) -> bool {
        self.age_for_others.is_some() && self.metadata.kind() == FileType::Directory
    }
}
