//! Entries: the metadata that the log keeps for a path, such as attributes, pins and TTLs.

mod attributes;
mod cache_rules;
mod on_files;
mod properties;
mod records;
mod stable_ids;
mod stamps;
mod stored;
mod table;
mod terms;
mod ttls;

pub(crate) use attributes::{ALL_EXTENDED_BYTES_MAX, ATTRIBUTED_PATHS_MAX, AttributeEntry, Details};
pub(crate) use cache_rules::Rule;
pub(crate) use on_files::SetOnFile;
pub(crate) use properties::PropertyEntry;
pub(crate) use records::{BucketRecord, EntryLoader, EntryRecord, Field};
pub(crate) use stamps::{CopiedFile, Stamp};
pub(crate) use stored::{BucketChange, StoredEntry, Unstored, split};
pub(crate) use table::Entries;
pub(crate) use ttls::TTLS_MAX;
pub(crate) use ttls::TtlEntry;

use crate::old_state::State;
use crate::old_state::command::Action;
use crate::old_state::intents::Intent;
use citius_wire::{MountId, NamespacePath, StableId};

const CLOCK_SKEW_MS_MAX: u64 = 2000;

#[derive(Clone, Default)]
pub(crate) struct Entry {
    pub(crate) id: Option<StableId>,
    pub(crate) attributes: Option<Box<AttributeEntry>>,
    pub(crate) stamp: Option<Box<Stamp>>,
    pub(crate) properties: Option<Box<PropertyEntry>>,
    pub(crate) rule: Option<Box<Rule>>,
    pub(crate) ttl: Option<Box<TtlEntry>>,
    pub(crate) conflict: Option<Box<str>>,
}

#[derive(Clone, Copy)]
enum Extent {
    File,
    Tree,
}

impl Entry {
    fn is_empty(&self) -> bool {
        matches!(
            self,
            Self { id: None, attributes: None, stamp: None, properties: None, rule: None, ttl: None, conflict: None }
        )
    }

    fn is_described(&self) -> bool {
        self.attributes.is_some() || self.stamp.is_some()
    }

    fn replaced(self, is_target: bool) -> Self {
        let attributes = self.attributes.filter(|_| is_target).and_then(|attributes| attributes.only_ttl_owner());
        Self { attributes, rule: self.rule, ttl: self.ttl, ..Self::default() }
    }

    fn moved_onto(mut self, replaced: Self) -> Self {
        if let Some(kept) = replaced.attributes {
            self.attributes.get_or_insert_default().inherit_ttl_owner(&kept);
        }
        let ttl = self.ttl.map(|ttl| Box::new(ttl.without_job()));
        Self { rule: self.rule.or(replaced.rule), ttl: ttl.or(replaced.ttl), ..self }
    }

    fn has_listed_fields(&self) -> bool {
        self.rule.is_some() || self.ttl.is_some() || self.conflict.is_some()
    }

    fn drop_listed_fields(&mut self) {
        self.rule = None;
        self.ttl = None;
        self.conflict = None;
    }
}

impl State {
    pub(crate) fn update_entries(&mut self, intent: &Intent, now_ms: u64) {
        let is_file = intent.versions.source.is_some() || intent.moves_overlay_file;
        let extent = if is_file { Extent::File } else { Extent::Tree };
        match intent.action {
            Action::Mkdir { .. } => {}
            Action::Link { ref from, .. } => self.share_entry(intent, from, now_ms),
            Action::Delete { .. } => drop(self.take_entries(intent.mount, &intent.store_path, extent)),
            Action::Rename { .. } => self.move_entries(intent, extent, now_ms),
        }
        self.stamp_directories(intent, now_ms);
        if let Action::Mkdir { attributes: Some(attributes), .. } = &intent.action {
            self.set_initial_attributes(intent.mount, &intent.store_path, attributes, None, now_ms);
        }
    }

    pub(crate) fn remove_entries_of(&mut self, mount: MountId) {
        self.entries.buckets.remove(&mount);
        self.take_entries(mount, "", Extent::Tree);
    }

    pub(crate) fn hide_entries(&mut self, mount: MountId, top: &str) {
        for (path, mut entry) in self.take_entries(mount, top, Extent::Tree) {
            entry.drop_listed_fields();
            self.entries.insert(mount, path, entry);
        }
    }

    fn take_entries(&mut self, mount: MountId, top: &str, extent: Extent) -> Vec<(String, Entry)> {
        let taken = self.entries.take(mount, top, extent);
        if taken.iter().any(|(_, entry)| entry.rule.is_some()) {
            self.bump_view_version();
        }
        taken
    }

    fn share_entry(&mut self, intent: &Intent, from: &str, now_ms: u64) {
        let Ok(from) = NamespacePath::parse(from) else { return };
        let source = self.store_path(intent.mount, &from);
        let modified_ms_max = self.time_of_day_ms(now_ms) + CLOCK_SKEW_MS_MAX;
        self.entries.change(intent.mount, source, |entry| {
            entry.properties.iter_mut().for_each(|properties| properties.renamed(modified_ms_max));
        });
        let mut shared = self.entries.attributes(intent.mount, source).cloned().unwrap_or_default();
        shared.set_text(crate::old_state::permissions::TTL_OWNER, None);
        if self.has_room_for_attributes() {
            self.entries.change_attributes(intent.mount, &intent.store_path, |entry| {
                shared.inherit_ttl_owner(entry);
                *entry = shared;
            });
        }
    }

    fn move_entries(&mut self, intent: &Intent, extent: Extent, now_ms: u64) {
        let Intent { mount, store_path: ref from, store_path_to: ref to, .. } = *intent;
        for (path, entry) in self.entries.take(mount, to, extent) {
            let kept = entry.replaced(path == *to);
            self.entries.insert(mount, path, kept);
        }
        let copied_ms = self.remote_time_ms(mount, now_ms);
        let modified_ms_max = self.time_of_day_ms(now_ms) + CLOCK_SKEW_MS_MAX;
        for (path, mut entry) in self.take_entries(mount, from, extent) {
            entry.attributes.iter_mut().for_each(|attributes| attributes.stored_at(copied_ms));
            entry.stamp.iter_mut().for_each(|stamp| stamp.moved(self.time_of_day_ms(now_ms)));
            entry.properties.iter_mut().for_each(|properties| properties.renamed(modified_ms_max));
            // A file that was moved aside after a write conflict loses its conflict record when a user renames the file
            // itself, but not when an ancestor is renamed.
            entry.conflict.take_if(|_| path == *from);
            let path = format!("{to}{}", &path[from.len()..]);
            if entry.has_listed_fields() && self.path_in(mount, &path).is_none() {
                entry.drop_listed_fields();
            }
            self.entries.change(mount, &path, |kept| *kept = entry.moved_onto(core::mem::take(kept)));
        }
    }

    pub(crate) fn is_private(&self, mount: MountId, store_path: &str) -> bool {
        self.entries.stored_at(mount, store_path).is_some_and(|entry| entry.is_private())
    }

    pub(crate) fn has_private_at_or_below(&self, top: &NamespacePath) -> bool {
        self.locate_in_mount(top)
            .is_ok_and(|(mount, top)| self.entries.tree(mount.id, top).any(|(path, _)| self.is_private(mount.id, path)))
    }

    pub(crate) fn entry_at(&self, path: &NamespacePath) -> Option<&Entry> {
        let (mount, store_path) = self.locate_in_mount(path).ok()?;
        self.entries.get(mount.id, store_path)
    }

    pub(crate) fn path_in(&self, mount: MountId, store_path: &str) -> Option<NamespacePath> {
        let top = self.mount(mount)?.path.as_str().trim_end_matches('/');
        NamespacePath::parse(&format!("{top}/{store_path}")).ok()
    }
}
