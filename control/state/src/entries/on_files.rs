//! Tracks the attributes that an under-store keeps on its own files. A local-folder under-store keeps all attributes,
//! while HDFS and SFTP keep modes.
//!
//! A command first records new attributes in the path's entry in the replicated state. The master, or the worker that
//! uploads the file, then sets them on the file. Finally, `SetOnFile` is logged, which drops from the entry the
//! attributes that can now be read from the file.
//!
//! ```text
//!  any command ──▶ entry ──the master, or the worker that publishes──▶ the file ──SetOnFile──▶ entry, without what the file shows
//! ```
//! Invariants:
//! - A change of attributes is recorded in the replicated state first. It stays there even if the under-store refuses
//!   to set it on the file.
//! - Permissions normally stay in the replicated state after they are set on the file, because the file has no owner
//!   of the cluster. They are dropped in two cases: the mount has `permissions=folder`, or they let everybody read and the state
//!   must save memory.
//! - The permissions of a mount's root are never set on the folder. They apply to the mount, while the folder's own
//!   permissions protect its files on the host.
//! - Attributes are set on a file only when a user changes that file, so upgrading Citius changes no modes.

use super::AttributeEntry;
use crate::access::permissions::acl_in;
use crate::command::Reply;
use crate::files::WrittenFile;
use crate::{Entries, Metadata, Modes, State};
use citius_wire::{
    ACL_NAMES, Acl, AttributeChange, Attributes, EntryKind, MountId, NamespacePath, STICKY, SYMLINK_MODE, Time,
    USER_ATTRIBUTE_PREFIX, lacks_rights,
};
use rkyv::{Archive, Deserialize, Serialize};

/// If more paths than this have attributes, the replicated state saves memory: it drops its copy of timestamps and
/// world-readable modes once they are set on the files in the under-store.
const REPEATED_PATHS_MAX: usize = if cfg!(test) { 4 } else { 100_000 };

/// Attributes that have been set on a file or directory of an under-store.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct SetOnFile {
    /// The mount of the file.
    pub mount: MountId,
    /// The file's path, relative to the mount.
    pub store_path: String,
    /// The attributes that were set.
    pub change: AttributeChange,
    /// The operation that set the attributes.
    pub occasion: SetOccasion,
}

/// The occasion on which a file gets attributes.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetOccasion {
    /// The attributes were set when the file's content was published.
    Publication,
    /// The attributes were set by a separate request, such as a chmod.
    Request {
        /// Keeps the file's object metadata and tags valid. They are tied to one version of the file, and setting
        /// attributes can change that version. If this time is given, they apply to any version that was modified no
        /// later than it.
        modified_ms_max: Option<u64>,
    },
}

/// A file on its way into its under-store.
#[derive(Clone, Copy)]
pub enum Outgoing<'a> {
    /// A file that is being written, or an unpersisted one.
    Logged(WrittenFile),
    /// A new file without terms whose create is not logged yet.
    Provisional(MountId, &'a NamespacePath),
}

impl Outgoing<'_> {
    /// The mount of the file.
    pub fn mount(self) -> MountId {
        match self {
            Self::Logged(file) => file.mount,
            Self::Provisional(mount, _) => mount,
        }
    }
}

impl AttributeEntry {
    /// Returns the permissions and extended attributes that still have to be set on the file in the under-store.
    fn to_change(&self) -> AttributeChange {
        let extended = self.extended().iter().filter(|(name, _)| name.starts_with(USER_ATTRIBUTE_PREFIX));
        let extended = extended.map(|(name, value)| (name.clone(), Some(value.clone()))).collect();
        let mut attributes = self.attributes.clone().take_rights();
        attributes.mode.take_if(|_| self.is_mode_on_file);
        let [access_acl, default_acl] = ACL_NAMES.map(|name| acl_in(self, name).filter(|_| attributes.mode.is_some()));
        let access_acl = access_acl.zip(attributes.mode).map(|(acl, mode)| acl.with_mode(mode));
        AttributeChange { attributes, access_acl, default_acl, extended }
    }

    fn to_change_with_times(&self) -> AttributeChange {
        let mut change = self.to_change();
        change.attributes.modified = self.attributes.modified;
        change.attributes.accessed = self.attributes.modified.and(self.attributes.accessed);
        change
    }

    fn forget_rights(&mut self) {
        drop(self.attributes.take_rights());
        ACL_NAMES.into_iter().for_each(|name| self.set_text(name, None));
    }

    /// Drops this entry's copy of the times that are now set on the file in the under-store.
    ///
    /// If the replicated state has space to spare (`has_room`), it keeps two times that not all clients would get from
    /// the file. One is a modification time finer than a millisecond. The other is an access time that differs from the
    /// modification time.
    fn forget_times(&mut self, set: &Attributes, has_room: bool) {
        let Some(time) = self.attributes.modified.filter(|time| set.modified == Some(*time)) else { return };
        self.attributes.accessed.take_if(|accessed| *accessed == time || !has_room);
        self.date_content(time.ms, None);
        self.attributes.modified.take_if(|time| time.extra_ns == 0 || !has_room);
    }

    /// Whether the entry has no owner, group or ACL, and no mode that keeps anybody from reading.
    fn is_public(&self) -> bool {
        let Attributes { owner, group, mode, .. } = &self.attributes;
        owner.is_none()
            && group.is_none()
            && !mode.is_some_and(lacks_rights)
            && ACL_NAMES.iter().all(|name| self.text(name).is_none())
    }
}

/// Whether a file's mode in the under-store (`own`) is the result of setting `mode` on it. The store may add owner
/// permissions; see `citius_understore::KeptAttributes`.
fn is_set_as(own: u32, mode: u32, kind: EntryKind) -> bool {
    let (compared, needed) = if kind == EntryKind::Directory { (0o1777, 0o700) } else { (0o777, 0o400) };
    [mode, mode | needed].iter().any(|set| (own ^ set) & compared == 0)
}

/// Returns the rights that both a mode of the replicated state and the path's mode in the under-store (`own`) give.
///
/// An executable file stays executable for all who may read it. Programs such as `cp` copy the mode that they see, and
/// would otherwise make a copy that cannot be run.
fn narrowed(mode: u32, own: u32, kind: EntryKind) -> u32 {
    match kind {
        EntryKind::Directory => mode & (own | !0o777) | own & STICKY,
        EntryKind::File => (mode & 0o666 | (mode & 0o444) >> 2) & own,
    }
}

impl Entries {
    /// Returns the permissions and extended attributes that still have to be set on the file in the under-store. If
    /// `has_new_acls` is true, the result also clears each ACL of the file that the replicated state does not have.
    pub fn attributes_to_set(&self, mount: MountId, store_path: &str, has_new_acls: bool) -> AttributeChange {
        let mut change = self.attributes(mount, store_path).map(AttributeEntry::to_change).unwrap_or_default();
        if let Some(mode) = change.attributes.mode.filter(|_| has_new_acls) {
            change.access_acl.get_or_insert_with(|| Acl::of_mode(mode));
            change.default_acl.get_or_insert_default();
        }
        // An existing file cannot be turned into a symbolic link, so that mode is left out.
        change.attributes.mode.take_if(|mode| *mode == SYMLINK_MODE);
        match store_path {
            "" => AttributeChange { extended: change.extended, ..AttributeChange::default() },
            _ => change,
        }
    }

    /// Returns the modification time to show for a directory that contains unpersisted files. This is the time that a
    /// user has set on it. Returns `None` if no user has set one, or the directory has changed since.
    pub fn time_of_pending_directory(&self, mount: MountId, store_path: &str) -> Option<Time> {
        // The argument of `modified` is the actual modification time, by which it detects changes by other programs.
        // The replicated state has no actual time for a directory that it knows only as the parent of unpersisted
        // files, so 0 is passed.
        self.attributes(mount, store_path)?.modified(0)
    }

    /// Gives a file the mode that it would have inherited in its under-store, if that keeps somebody from reading and the
    /// file has no mode of its own.
    pub(crate) fn keep_private_mode(&mut self, mount: MountId, store_path: &str, own: Option<u16>) {
        let Some(own) = own.map(u32::from).filter(|own| lacks_rights(*own)) else { return };
        self.change_attributes(mount, store_path, |entry| entry.attributes.mode = entry.attributes.mode.or(Some(own)));
    }

    fn has_public_root(&self, mount: MountId) -> bool {
        self.attributes(mount, "").is_none_or(AttributeEntry::is_public)
    }
}

impl Modes<'_> {
    /// Combines a path's mode in the under-store (`own`) with its mode in the replicated state. In a cluster with
    /// users, the result gives no right that either of them withholds.
    ///
    /// Returns `None` to keep the replicated mode. That is the case if Citius has not set that mode on the file yet, or
    /// if the file still has the mode that Citius set.
    pub(crate) fn mode_with_own(self, mount: MountId, store_path: &str, own: u32, kind: EntryKind) -> Option<u32> {
        if let Some(entry) = self.entries.attributes(mount, store_path)
            && let Some(mode) = entry.attributes.mode
        {
            let changed = if self.users.has_added() { narrowed(mode, own, kind) } else { own };
            return (entry.is_mode_on_file && !is_set_as(own, mode, kind)).then_some(changed);
        }
        let inherited = self.in_force(mount, store_path);
        let is_unrestricted = !self.users.has_added()
            && self.entries.has_public_root(mount)
            && inherited.source().is_none_or(AttributeEntry::is_public);
        Some(inherited.shown_mode(true).filter(|_| !is_unrestricted).map_or(own, |mode| narrowed(mode, own, kind)))
    }
}

impl Metadata<'_> {
    /// Returns the attributes that a file will have once it is in its under-store.
    pub(super) fn entry_to_publish(self, outgoing: Outgoing<'_>, closing: Option<&Attributes>) -> AttributeEntry {
        let at = |mount, path: &NamespacePath| {
            self.entries.attributes(mount, self.tree.mounts.store_path(mount, path)).cloned()
        };
        let (entry, terms) = match outgoing {
            Outgoing::Logged(file) if file.is_complete() => {
                return at(file.mount, &self.tree.path_of(file)).unwrap_or_default();
            }
            Outgoing::Logged(file) => (at(file.mount, &self.tree.path_of(file)), self.objects.terms(file.key)),
            Outgoing::Provisional(mount, path) => (at(mount, path), None),
        };
        let mut entry = entry.unwrap_or_default();
        entry.content_changed();
        entry.set(
            &closing.cloned().unwrap_or_default().or(terms.map(|terms| terms.attributes.clone()).unwrap_or_default()),
        );
        entry
    }
}

impl State {
    /// Returns the attributes to set on a file when it is written to the under-store. A file may take over attributes
    /// from the file that it replaces, and the returned ones override those. `closing` holds the attributes that the
    /// client sent with the close.
    pub fn attributes_to_publish(&self, outgoing: Outgoing<'_>, closing: Option<&Attributes>) -> AttributeChange {
        let mut entry = self.metadata().entry_to_publish(outgoing, closing);
        match outgoing {
            Outgoing::Logged(file) => {
                entry.is_mode_on_file &= self.in_flight().destination_of(file).1.is_some();
                if file.is_complete() {
                    entry.attributes.modified =
                        entry.modified(file.modified_ms).or(Some(Time::from_ms(file.modified_ms)));
                }
            }
            Outgoing::Provisional(..) => entry.is_mode_on_file = false,
        }
        entry.to_change_with_times()
    }

    /// Drops the replicated state's copy of attributes that have now been set on the file in the under-store.
    /// Attributes that have changed again in the meantime stay.
    pub(crate) fn note_set_on_file(&mut self, set: &SetOnFile) -> Reply {
        let SetOnFile { mount, ref store_path, ref change, occasion } = *set;
        let Some(path) = self.mounts.path_in(mount, store_path) else { return Reply::Done };
        let has_folder_permissions = self.mounts.get(mount).is_some_and(|mount| mount.has_folder_permissions());
        // While a directory holds unpersisted files, `stat` does not take its modification time from the under-store.
        // So the replicated state must keep its copy of that time.
        let shows_own_time = self.namespace.find(&path).is_none();
        let has_room = self.entries.attributed_paths() <= REPEATED_PATHS_MAX;
        // To save memory in a cluster without added users, a world-readable mode need not be kept in the replicated
        // state. The file then has the permissions of its mount, like a file that another program wrote.
        let needs_no_public_mode = !has_room
            && occasion == SetOccasion::Publication
            && !self.users.has_added()
            && self.entries.has_public_root(mount);
        self.entries.change(mount, store_path, |entry| {
            if let (Some(properties), SetOccasion::Request { modified_ms_max: Some(ms) }) =
                (&mut entry.properties, occasion)
            {
                properties.renamed(ms);
            }
            let Some(entry) = &mut entry.attributes else { return };
            for (name, value) in &change.extended {
                if entry.extended().iter().any(|(own, known)| own == name && value.as_ref() == Some(known)) {
                    entry.set_text(name, None);
                }
            }
            if shows_own_time {
                entry.forget_times(&change.attributes, has_room);
            }
            match change.attributes.mode.filter(|mode| entry.attributes.mode == Some(*mode)) {
                _ if has_folder_permissions && !store_path.is_empty() => entry.forget_rights(),
                Some(SYMLINK_MODE) => entry.attributes.mode = None,
                Some(_) if needs_no_public_mode && entry.is_public() => entry.attributes.mode = None,
                Some(_) => entry.is_mode_on_file = true,
                None => {}
            }
        });
        Reply::Done
    }
}
