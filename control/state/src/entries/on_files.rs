//! Attributes that an under-store keeps on its own files: all in a folder, modes on HDFS and SFTP.
//!
//! ```text
//!  any command ──▶ entry ──the master, or the worker that publishes──▶ the file ──SetOnFile──▶ entry, without what the file shows
//! ```
//! Invariants:
//! - A change is in the log first, and stays there if the store refuses it.
//! - Rights stay in the log, which enforces them. Only with `permissions=folder` do they leave it.
//! - The root of a mount keeps its rights to itself: they are those of the mount, and the folder's own protect all of
//!   it.
//! - Nothing is set on a file unless a user changes that file. So an upgrade changes no mode.

use super::AttributeEntry;
use super::attributes::lacks_rights;
use crate::State;
use crate::command::Reply;
use crate::files::WrittenFile;
use crate::permissions::{ACL_NAMES, acl_in};
use citius_wire::{
    Acl, AttributeChange, Attributes, EntryKind, FileInfo, MountId, SYMLINK_MODE, Time, USER_ATTRIBUTE_PREFIX,
};
use rkyv::{Archive, Deserialize, Serialize};

/// The modes that programs show for a file and a directory that have none.
const USUAL_FILE_MODE: u32 = 0o644;
const USUAL_DIRECTORY_MODE: u32 = 0o755;

/// Attributes that have been set on a file or directory of an under-store.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct SetOnFile {
    /// Its mount.
    pub mount: MountId,
    /// Its path in that.
    pub store_path: String,
    /// The attributes that it has got.
    pub change: AttributeChange,
    /// If it has properties, they go on with the version that it has now. It was modified until this time.
    pub modified_ms_max: Option<u64>,
}

impl AttributeEntry {
    /// Its rights and extended attributes, as far as its file lacks them.
    fn to_change(&self) -> AttributeChange {
        let extended = self.extended().iter().filter(|(name, _)| name.starts_with(USER_ATTRIBUTE_PREFIX));
        let extended = extended.map(|(name, value)| (name.clone(), Some(value.clone()))).collect();
        let mut attributes = self.attributes.clone().take_rights();
        attributes.mode.take_if(|_| self.is_mode_on_file);
        let [access_acl, default_acl] = ACL_NAMES.map(|name| acl_in(self, name).filter(|_| attributes.mode.is_some()));
        let access_acl = access_acl.zip(attributes.mode).map(|(acl, mode)| acl.with_mode(mode));
        AttributeChange { attributes, access_acl, default_acl, extended }
    }

    fn forget_rights(&mut self) {
        drop(self.attributes.take_rights());
        ACL_NAMES.into_iter().for_each(|name| self.set_text(name, None));
    }

    /// A time with nanoseconds stays, because only POSIX mounts get those of a file.
    fn forget_times(&mut self, set: &Attributes) {
        let Some(time) = self.attributes.modified.filter(|time| set.modified == Some(*time)) else { return };
        self.attributes.accessed.take_if(|accessed| *accessed == time);
        self.date_content(time.ms, None);
        self.attributes.modified.take_if(|time| time.extra_ns == 0);
    }
}

/// Whether a file has the mode that results from setting `mode`; see `citius_understore::KeptAttributes`.
fn is_set_as(own: u32, mode: u32, kind: EntryKind) -> bool {
    let (compared, needed) = if kind == EntryKind::Directory { (0o1777, 0o700) } else { (0o777, 0o400) };
    [mode, mode | needed].iter().any(|set| (own ^ set) & compared == 0)
}

impl State {
    /// The rights and extended attributes of a path that its file lacks. With `has_new_acls`, a missing ACL is one to
    /// remove.
    pub fn attributes_to_set(&self, mount: MountId, store_path: &str, has_new_acls: bool) -> AttributeChange {
        let mut change = self.entries.attributes(mount, store_path).map(AttributeEntry::to_change).unwrap_or_default();
        if let Some(mode) = change.attributes.mode.filter(|_| has_new_acls) {
            change.access_acl.get_or_insert_with(|| Acl::of_mode(mode));
            change.default_acl.get_or_insert_default();
        }
        // Only new content becomes a link.
        change.attributes.mode.take_if(|mode| *mode == SYMLINK_MODE);
        match store_path {
            "" => AttributeChange { extended: change.extended, ..AttributeChange::default() },
            _ => change,
        }
    }

    /// The attributes that a file will have once it is published, beyond those of the file that it replaces. `closing`
    /// are those that come with its close.
    pub fn attributes_to_publish(&self, file: WrittenFile, closing: Option<&Attributes>) -> AttributeChange {
        let path = self.path_of(file);
        let own = self.entries.attributes(file.mount, self.store_path(file.mount, &path));
        let mut entry = own.cloned().unwrap_or_default();
        let replaces_file = match file.is_complete() {
            true => *self.persist_condition(file.key) != crate::PersistCondition::Absent,
            false => self.write_of(file).is_some_and(|write| write.replaces.is_some()),
        };
        entry.is_mode_on_file &= replaces_file;
        let modified = if file.is_complete() {
            entry.modified(file.modified_ms).or(Some(Time::from_ms(file.modified_ms)))
        } else {
            let terms = self.objects.terms(file.key).map(|terms| terms.attributes.clone()).unwrap_or_default();
            entry.content_changed();
            entry.set(&closing.cloned().unwrap_or_default().or(terms));
            entry.attributes.modified
        };
        let mut change = entry.to_change();
        change.attributes.modified = modified;
        change.attributes.accessed = entry.attributes.accessed.filter(|_| modified.is_some());
        change
    }

    /// The time that a user has given a directory while files in it waited to be persisted, unless it has changed
    /// since.
    pub fn time_of_pending_directory(&self, mount: MountId, store_path: &str) -> Option<Time> {
        // The log implies such a directory, and so it has no time of its own.
        self.entries.attributes(mount, store_path)?.modified(0)
    }

    /// The mode that a file or directory has in its under-store, unless one in the log is to be shown instead. That is
    /// one that was not set on the file, one that has resulted in `own`, or one of a root that keeps users out.
    pub fn own_mode_to_show(&self, mount: MountId, store_path: &str, own: u32, kind: EntryKind) -> Option<u32> {
        let entry = |store_path| self.entries.attributes(mount, store_path);
        let is_shown = match entry(store_path).and_then(|entry| Some((entry.attributes.mode?, entry.is_mode_on_file))) {
            Some((mode, is_on_file)) => is_on_file && !is_set_as(own, mode, kind),
            None => entry("").map(|root| &root.attributes).is_none_or(|root| {
                root.owner.is_none() && root.group.is_none() && !root.mode.is_some_and(lacks_rights)
            }),
        };
        (is_shown && !self.mount(mount)?.has_folder_permissions()).then_some(own)
    }

    /// Puts that mode into the attributes of a path. A usual one is left out if there are no others, so a reply stays
    /// short.
    #[inline]
    pub fn show_own_mode(&self, store_path: &str, info: &mut FileInfo) {
        let usual = if info.kind == EntryKind::Directory { USUAL_DIRECTORY_MODE } else { USUAL_FILE_MODE };
        if let Some(own) = info.own.mode.map(u32::from).filter(|own| *own != usual || info.attributes.is_some())
            && let Some(own) = self.own_mode_to_show(info.mount, store_path, own, info.kind)
        {
            info.attributes.get_or_insert_default().mode = Some(own);
        }
    }

    /// Drops from an entry what its file shows now. What has changed again meanwhile stays.
    pub(crate) fn note_set_on_file(&mut self, set: &SetOnFile) -> Reply {
        let SetOnFile { mount, ref store_path, ref change, modified_ms_max } = *set;
        let Some(path) = self.path_in(mount, store_path) else { return Reply::Done };
        let has_folder_permissions = self.mount(mount).is_some_and(|mount| mount.has_folder_permissions());
        // The time of a directory that the log implies does not come from its under-store.
        let shows_own_time = self.namespace.find(&path).is_none();
        self.entries.change(mount, store_path, |entry| {
            entry.properties.iter_mut().zip(modified_ms_max).for_each(|(properties, ms)| properties.renamed(ms));
            let Some(entry) = &mut entry.attributes else { return };
            for (name, value) in &change.extended {
                if entry.extended().iter().any(|(own, known)| own == name && value.as_ref() == Some(known)) {
                    entry.set_text(name, None);
                }
            }
            if shows_own_time {
                entry.forget_times(&change.attributes);
            }
            match change.attributes.mode.filter(|mode| entry.attributes.mode == Some(*mode)) {
                _ if has_folder_permissions && !store_path.is_empty() => entry.forget_rights(),
                Some(SYMLINK_MODE) => entry.attributes.mode = None,
                Some(_) => entry.is_mode_on_file = true,
                None => {}
            }
        });
        Reply::Done
    }
}
