//! Stamps: the true modification times of files and directories in a bucket, which the bucket itself does not keep.

use super::CLOCK_SKEW_MS_MAX;
use super::{AttributeEntry, PropertyEntry};
use crate::old_state::State;
use crate::old_state::command::Action;
use crate::old_state::intents::Intent;
use crate::old_state::moves::MovedObject;
use citius_wire::{FileKey, MountId, NamespacePath};
use rkyv::{Archive, Deserialize, Serialize};

const STAMPED_PATHS_MAX: usize = 1 << 18;

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) modified_ms: u64,
    pub(crate) stamped_ms: u64,
    pub(crate) subject: Stamped,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stamped {
    Directory,
    Version(Vec<u8>),
    CopyOf(Vec<u8>),
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) struct CopiedFile {
    pub(crate) path: String,
    pub(crate) source: (Vec<u8>, u64),
    pub(crate) copy: (Vec<u8>, u64),
}

impl Stamp {
    pub(super) fn moved(&mut self, now_ms: u64) {
        if let Stamped::Version(token) | Stamped::CopyOf(token) = &mut self.subject {
            self.subject = Stamped::CopyOf(core::mem::take(token));
            self.stamped_ms = now_ms;
        }
    }

    fn describes_file(&self, mount: MountId, store_path: &str, version: FileKey) -> bool {
        match &self.subject {
            Stamped::Directory => false,
            Stamped::Version(token) => version == FileKey::of_version(mount, store_path, token),
            Stamped::CopyOf(_) => true,
        }
    }

    pub(crate) fn covers(&self, stored_ms: u64) -> bool {
        stored_ms <= self.stamped_ms.saturating_add(CLOCK_SKEW_MS_MAX)
    }
}

impl State {
    pub(crate) fn stamp(&self, mount: MountId, store_path: &str) -> Option<&Stamp> {
        self.entries.get(mount, store_path)?.stamp.as_deref()
    }

    pub(crate) fn is_stamped(&self, mount: MountId, store_path: &str, version: FileKey) -> bool {
        self.stamp(mount, store_path).is_some_and(|stamp| stamp.describes_file(mount, store_path, version))
    }

    pub(crate) fn stamp_file(&mut self, mount: MountId, store_path: &str, token: &[u8], modified_ms: u64, now_ms: u64) {
        let stamp =
            Stamp { modified_ms, stamped_ms: self.time_of_day_ms(now_ms), subject: Stamped::Version(token.to_vec()) };
        if self.may_stamp(mount, store_path) {
            self.entries.change(mount, store_path, |entry| entry.stamp = Some(Box::new(stamp)));
        }
    }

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

    pub(crate) fn adopt_entry(
        &mut self,
        mount: MountId,
        path: &NamespacePath,
        object: &MovedObject,
        now_ms: u64,
    ) -> u64 {
        let store_path = self.store_path(mount, path);
        let version = FileKey::of_version(mount, store_path, &object.source.token);
        let properties = self.properties(path, Some(version), object.stored_ms).to_vec();
        if self.stamp(mount, store_path).is_some() && !self.is_stamped(mount, store_path, version) {
            self.forget_content(mount, store_path);
        }
        let stamp = self.stamp(mount, store_path).filter(|stamp| stamp.covers(object.stored_ms));
        let stamped_ms = stamp.map(|stamp| stamp.modified_ms);
        let modified_ms = stamped_ms.unwrap_or(object.stored_ms);
        let stored_ms = self.remote_time_ms(mount, now_ms);
        let payer = self.entries.payer;
        self.entries.change(mount, store_path, |entry| {
            entry.stamp = None;
            entry.properties = PropertyEntry::of_version(object.key, properties, payer);
            let Some(attributes) = &mut entry.attributes else { return };
            match stamped_ms.and(attributes.attributes.modified).or(attributes.modified(object.stored_ms)) {
                Some(_) => attributes.date_content(modified_ms, stored_ms),
                None => attributes.end_set_time(),
            }
        });
        modified_ms
    }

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
