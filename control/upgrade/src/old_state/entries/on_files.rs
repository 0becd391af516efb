//! Tracks the attributes that an under-store keeps on its own files.

use super::AttributeEntry;
use super::attributes::lacks_rights;
use crate::old_state::State;
use crate::old_state::command::Reply;
use crate::old_state::permissions::ACL_NAMES;
use citius_wire::{AttributeChange, Attributes, MountId, SYMLINK_MODE};
use rkyv::{Archive, Deserialize, Serialize};

const REPEATED_PATHS_MAX: usize = 100_000;

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) struct SetOnFile {
    pub(crate) mount: MountId,
    pub(crate) store_path: String,
    pub(crate) change: AttributeChange,
    pub(crate) occasion: SetOccasion,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SetOccasion {
    Publication,
    Request { modified_ms_max: Option<u64> },
}

impl AttributeEntry {
    fn forget_rights(&mut self) {
        drop(self.attributes.take_rights());
        ACL_NAMES.into_iter().for_each(|name| self.set_text(name, None));
    }

    fn forget_times(&mut self, set: &Attributes, has_room: bool) {
        let Some(time) = self.attributes.modified.filter(|time| set.modified == Some(*time)) else { return };
        self.attributes.accessed.take_if(|accessed| *accessed == time || !has_room);
        self.date_content(time.ms, None);
        self.attributes.modified.take_if(|time| time.extra_ns == 0 || !has_room);
    }

    fn is_public(&self) -> bool {
        let Attributes { owner, group, mode, .. } = &self.attributes;
        owner.is_none()
            && group.is_none()
            && !mode.is_some_and(lacks_rights)
            && ACL_NAMES.iter().all(|name| self.text(name).is_none())
    }
}

impl State {
    fn has_public_root(&self, mount: MountId) -> bool {
        self.entries.attributes(mount, "").is_none_or(AttributeEntry::is_public)
    }

    pub(crate) fn note_set_on_file(&mut self, set: &SetOnFile) -> Reply {
        let SetOnFile { mount, ref store_path, ref change, occasion } = *set;
        let Some(path) = self.path_in(mount, store_path) else { return Reply::Done };
        let has_folder_permissions = self.mount(mount).is_some_and(|mount| mount.has_folder_permissions());
        // While a directory holds unpersisted files, `stat` does not take its modification time from the under-store.
        // So the replicated state must keep its copy of that time.
        let shows_own_time = self.namespace.find(&path).is_none();
        let has_room = self.attributed_paths() <= REPEATED_PATHS_MAX;
        // To save memory in a cluster without added users, a world-readable mode need not be kept in the replicated
        // state. The file then has the permissions of its mount, like a file that another program wrote.
        let needs_no_public_mode =
            !has_room && occasion == SetOccasion::Publication && !self.has_added_users() && self.has_public_root(mount);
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
