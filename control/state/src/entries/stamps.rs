//! Stamps: the true modification times of files and directories in a bucket, which the bucket itself does not keep.
//!
//! A bucket dates an object by its last upload or copy, often in whole seconds, and has no time for a directory. So a
//! file that Citius writes or renames gets a stamp with its true time, and a directory gets one when an entry comes or
//! goes. The stamp of a file names the version that it describes, so it also shows when another program has replaced
//! the object.

use super::AttributeEntry;
use super::CLOCK_SKEW_MS_MAX;
use crate::State;
use crate::changes::intents::Intent;
use crate::command::Action;
use citius_wire::{EntryKind, FileInfo, FileKey, MountId};
use rkyv::{Archive, Deserialize, Serialize};

/// The limit, per mount, for paths that have attributes or a recorded modification time (stamp). Further files get no
/// stamp, and show the time that the bucket reports.
const STAMPED_PATHS_MAX: usize = if cfg!(test) { 16 } else { 1 << 18 };

/// The true modification time of a file or directory in a bucket, which itself knows only upload times. Times are in
/// milliseconds since 1970.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// When the file's content or the directory's entries last changed.
    pub modified_ms: u64,
    /// When this record was made. An object with a later time has been rewritten since, perhaps with the same content.
    pub stamped_ms: u64,
    /// The object version or directory to which the time applies.
    pub subject: Stamped,
}

/// Identifies the directory or object version to which a recorded modification time applies.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum Stamped {
    /// A directory.
    Directory,
    /// The object with this version token.
    Version(Vec<u8>),
    /// An object that a rename created by copying. The token is that of the source object, because the copy's token is
    /// not known.
    CopyOf(Vec<u8>),
}

/// An object that a rename has copied.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct CopiedFile {
    /// The path of the copy, relative to the mount.
    pub path: String,
    /// The version token and the modification time of the source.
    pub source: (Vec<u8>, u64),
    /// The version token and the modification time of the copy.
    pub copy: (Vec<u8>, u64),
}

impl Stamp {
    pub(super) fn moved(&mut self, now_ms: u64) {
        if let Stamped::Version(token) | Stamped::CopyOf(token) = &mut self.subject {
            self.subject = Stamped::CopyOf(core::mem::take(token));
            self.stamped_ms = now_ms;
        }
    }

    /// Whether this recorded modification time still applies to the file version or directory in `info`.
    pub(crate) fn describes(&self, store_path: &str, info: &FileInfo) -> bool {
        match info.kind {
            EntryKind::Directory => self.subject == Stamped::Directory,
            EntryKind::File => self.describes_file(info.mount, store_path, info.version),
        }
    }

    fn describes_file(&self, mount: MountId, store_path: &str, version: FileKey) -> bool {
        match &self.subject {
            Stamped::Directory => false,
            Stamped::Version(token) => version == FileKey::of_version(mount, store_path, token),
            Stamped::CopyOf(_) => true,
        }
    }

    /// Whether an object was written before this record was made, allowing for clock skew. `stored_ms` is the
    /// modification time that the store reports for the object.
    pub(crate) fn covers(&self, stored_ms: u64) -> bool {
        stored_ms <= self.stamped_ms.saturating_add(CLOCK_SKEW_MS_MAX)
    }
}

impl State {
    /// Returns the modification time recorded for a path in a bucket. It may belong to an earlier version of the file.
    pub fn stamp(&self, mount: MountId, store_path: &str) -> Option<&Stamp> {
        self.entries.get(mount, store_path)?.stamp.as_deref()
    }

    /// Whether the modification time recorded for a path belongs to `version`.
    pub fn is_stamped(&self, mount: MountId, store_path: &str, version: FileKey) -> bool {
        self.stamp(mount, store_path).is_some_and(|stamp| stamp.describes_file(mount, store_path, version))
    }

    /// Returns when a directory's modification time was last recorded, by a user or automatically. This is the time of
    /// that update in milliseconds since 1970, not the value that was set. Returns `None` if no time is recorded.
    pub fn directory_dated_ms(&self, mount: MountId, store_path: &str) -> Option<u64> {
        let entry = self.entries.get(mount, store_path)?;
        let stamp = entry.stamp.as_ref().filter(|stamp| stamp.subject == Stamped::Directory);
        let set_ms = entry.attributes.as_ref().and_then(|attributes| attributes.time_valid_until_ms());
        set_ms.max(stamp.map(|stamp| stamp.stamped_ms))
    }

    /// Records the true modification time of a file that was uploaded to its bucket as the version `token`.
    pub(crate) fn stamp_file(&mut self, mount: MountId, store_path: &str, token: &[u8], modified_ms: u64, now_ms: u64) {
        let stamp =
            Stamp { modified_ms, stamped_ms: self.time_of_day_ms(now_ms), subject: Stamped::Version(token.to_vec()) };
        if self.may_stamp(mount, store_path) {
            self.entries.change(mount, store_path, |entry| entry.stamp = Some(Box::new(stamp)));
        }
    }

    /// Updates the time of the parent directory after a path was created or removed.
    pub(crate) fn stamp_directory_of(&mut self, mount: MountId, store_path: &str, now_ms: u64) {
        self.stamp_directory(mount, super::stored::split(store_path).0, now_ms);
    }

    fn stamp_directory(&mut self, mount: MountId, store_path: &str, now_ms: u64) {
        if self.entries.attributes(mount, store_path).is_some_and(|entry| entry.attributes.modified.is_some()) {
            self.entries.change_attributes(mount, store_path, AttributeEntry::end_set_time);
        }
        let time_ms = self.time_of_day_ms(now_ms);
        if self.may_stamp(mount, store_path) {
            self.entries.change(mount, store_path, |entry| {
                // Programs detect changes by comparing times, so the time must advance even within one millisecond.
                let modified_ms = entry.stamp.as_ref().map_or(time_ms, |stamp| time_ms.max(stamp.modified_ms + 1));
                entry.stamp = Some(Box::new(Stamp { modified_ms, stamped_ms: time_ms, subject: Stamped::Directory }));
            });
        }
    }

    /// Updates the modification times of the directories that a namespace change has affected.
    pub(super) fn stamp_directories(&mut self, intent: &Intent, now_ms: u64) {
        let Intent { mount, store_path, store_path_to, .. } = intent;
        match intent.action {
            // With `parents`, the directory may have existed already, so no modification time is changed.
            Action::Mkdir { parents: true, .. } => return,
            Action::Mkdir { parents: false, .. } => self.stamp_directory(*mount, store_path, now_ms),
            Action::Rename { .. } => self.stamp_directory_of(*mount, store_path_to, now_ms),
            Action::Delete { .. } | Action::Link { .. } => {}
        }
        self.stamp_directory_of(*mount, store_path, now_ms);
    }

    /// Preserves the modification time of an object that a bucket has renamed by copying. The object's metadata entry
    /// has already moved to the new path.
    pub(super) fn stamp_copy(&mut self, mount: MountId, file: &CopiedFile, now_ms: u64) {
        let CopiedFile { path, source: (source_token, source_ms), copy: (token, copy_ms) } = file;
        let modified_ms = match self.stamp(mount, path) {
            // The file was written again after the rename, so keep the newer modification time that this write
            // recorded.
            Some(Stamp { subject: Stamped::Version(_), .. }) => return,
            Some(Stamp { subject: Stamped::CopyOf(stamped), modified_ms, .. }) if stamped == source_token => {
                *modified_ms
            }
            Some(_) => {
                self.forget_content(mount, path);
                *source_ms
            }
            None => *source_ms,
        };
        let stamped_ms = self.time_of_day_ms(now_ms).max(*copy_ms);
        let stamp = Stamp { modified_ms, stamped_ms, subject: Stamped::Version(token.clone()) };
        if self.may_stamp(mount, path) {
            self.entries.change(mount, path, |entry| entry.stamp = Some(Box::new(stamp)));
        }
    }

    /// Clears the recorded modification time and the content-related attributes of an object that another program has
    /// replaced.
    pub(crate) fn forget_content(&mut self, mount: MountId, store_path: &str) {
        self.entries.change(mount, store_path, |entry| {
            entry.attributes.iter_mut().for_each(|attributes| attributes.content_changed());
            entry.stamp = None;
        });
    }

    fn may_stamp(&self, mount: MountId, store_path: &str) -> bool {
        let is_described = || self.entries.get(mount, store_path).is_some_and(super::Entry::is_described);
        self.is_bucket(mount) && (self.described_paths(mount) < STAMPED_PATHS_MAX || is_described())
    }
}
