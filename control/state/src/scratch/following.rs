//! The scratch state follows the logged one: its keys, users and workers, and the scratch mounts with the attributes of
//! their roots.
//!
//! In the other direction, the upper directories of a mount are saved in its catalog. Programs make their directory
//! once, when they start, so a new leader must still have it, and with the same rights.

use super::ScratchState;
use super::recency::UseNumber;
use crate::entries::AttributeEntry;
use crate::permissions::ACL_NAMES;
use crate::{AbortReason, CatalogChange, Effect, Intent, Mount, MountOptions, State};
use citius_wire::{Attributes, MountId, SCRATCH_URI};
use rkyv::{Archive, Deserialize, Serialize, rancor};
use std::collections::BTreeMap;

/// The files that one call of [`ScratchState::follow`] removes or looks at. The log waits meanwhile.
const STEP_FILES: usize = if cfg!(test) { 2 } else { 10_000 };

/// The versions of the logged state that were taken over last.
#[derive(Default)]
pub(super) struct Followed {
    commands: Option<u64>,
    view: Option<u64>,
    users: Option<u64>,
    /// The place at which the search for lost files goes on, while there is one.
    search_from: Option<(MountId, UseNumber)>,
}

/// The value of a directory in the catalog. Its key is its path in the mount, with a slash at the end.
#[derive(Archive, Serialize, Deserialize, Default)]
struct SavedRights {
    owner: Option<String>,
    group: Option<String>,
    mode: Option<u32>,
    acls: [Option<String>; 2],
}

impl SavedRights {
    fn of(entry: &AttributeEntry) -> Self {
        let Attributes { owner, group, mode, .. } = entry.attributes.clone();
        Self { owner, group, mode, acls: ACL_NAMES.map(|name| entry.text(name).map(str::to_owned)) }
    }

    fn restore(self, entry: &mut AttributeEntry) {
        let Self { owner, group, mode, acls } = self;
        entry.attributes = Attributes { owner, group, mode, ..Attributes::default() };
        ACL_NAMES.into_iter().zip(acls).for_each(|(name, acl)| entry.set_text(name, acl));
    }
}

impl State {
    /// The saved directories of a scratch mount, each after its parent.
    pub fn saved_directories(&self, mount: MountId) -> Vec<String> {
        let catalog = self.mount(mount).filter(|mount| mount.is_scratch()).and(self.catalog(mount));
        let keys = catalog.into_iter().flat_map(|catalog| catalog.keys(""));
        keys.map(|key| key.trim_end_matches('/').to_owned()).collect()
    }
}

impl ScratchState {
    /// Whether [`Self::follow`] may have something to do.
    pub fn is_behind(&self, logged: &State) -> bool {
        self.followed.commands != Some(logged.applied_commands) || self.followed.search_from.is_some()
    }

    /// Takes over the changes of the logged state. The files of removed mounts and of lost workers go, in as many
    /// calls as that takes.
    pub fn follow(&mut self, logged: &State, now_ms: u64) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.state.applied_commands += 1;
        self.state.log_format = logged.log_format;
        self.state.time_of_day_offset_ms = logged.time_of_day_offset_ms;
        if self.followed.users.replace(logged.users.version) != Some(logged.users.version) {
            self.state.users.follow(&logged.users);
        }
        if self.followed.view != Some(logged.view_version) {
            self.state.identity.clone_from(&logged.identity);
            effects = self.follow_workers(logged);
            if self.remove_ended_mounts(logged, now_ms, &mut effects) {
                self.add_mounts(logged);
                self.followed.view = Some(logged.view_version);
            }
        }
        effects.extend(self.evict_lost());
        for (mount, _) in self.recency.usages().filter(|(mount, _)| logged.mount(*mount).is_some()) {
            let attributes = logged.entries.attributes(mount, "");
            if self.state.entries.attributes(mount, "") != attributes {
                self.state.entries.change(mount, "", |root| root.attributes = attributes.cloned().map(Box::new));
            }
        }
        self.followed.commands = (self.followed.view == Some(logged.view_version)).then_some(logged.applied_commands);
        effects
    }

    /// The change that makes these the saved directories of a mount, with their present rights; `None` if they are.
    pub fn save_directories(&self, logged: &State, mount: MountId, directories: &[String]) -> Option<CatalogChange> {
        // A directory that is being made or renamed does not have its rights yet.
        let is_changing = |intent: &Intent| {
            intent.mount == mount
                && [&intent.store_path, &intent.store_path_to].iter().any(|path| directories.contains(path))
        };
        if self.state.intents().any(is_changing) {
            return None;
        }

        let record = |directory: &String| {
            let rights = self.state.entries.attributes(mount, directory).map(SavedRights::of).unwrap_or_default();
            let bytes = rkyv::to_bytes::<rancor::Error>(&rights).expect("serializing into memory does not fail");
            (format!("{directory}/"), bytes.to_vec())
        };
        let wanted: BTreeMap<_, _> = directories.iter().map(record).collect();
        let catalog = logged.catalog(mount);
        let saved = |key: &str| catalog?.get(key);
        let mut removed = catalog.map(|catalog| catalog.keys("")).unwrap_or_default();
        removed.retain(|key| saved(key).as_deref() != wanted.get(key).map(Vec::as_slice));
        // A key is removed with all below it.
        removed.dedup_by(|later, earlier| later.starts_with(earlier.as_str()));
        let is_missing = |key: &str| saved(key).is_none() || removed.iter().any(|top| key.starts_with(top));
        let added: Vec<_> = wanted.into_iter().filter(|(key, _)| is_missing(key)).collect();
        (!removed.is_empty() || !added.is_empty()).then_some(CatalogChange { mount, removed, added })
    }

    fn follow_workers(&mut self, logged: &State) -> Vec<Effect> {
        let gone = self.state.workers.follow(&logged.workers);
        let mut aborted = Vec::new();
        for worker in gone {
            self.state.abort_writes_published_by(worker, &mut aborted);
            self.followed.search_from = Some((MountId(0), 0));
        }
        self.settle(aborted)
    }

    /// One step of the search for the files of lost workers.
    fn evict_lost(&mut self) -> Vec<Effect> {
        let Some(start) = self.followed.search_from else { return Vec::new() };
        let mut files = self.recency.all_from(start);
        let step = files.by_ref().take(STEP_FILES).filter_map(|(_, key)| self.state.file(key));
        let lost: Vec<_> = step.filter(|file| self.state.is_lost(*file)).map(|file| file.key).collect();
        self.followed.search_from = files.next().map(|(position, _)| position);
        drop(files);
        self.evict(lost)
    }

    /// Returns false if a mount has more files, or a change in progress.
    fn remove_ended_mounts(&mut self, logged: &State, now_ms: u64, effects: &mut Vec<Effect>) -> bool {
        let ended: Vec<_> = self.state.mounts().filter(|mount| logged.mount(mount.id).is_none()).cloned().collect();
        for mount in ended {
            let mut aborted = Vec::new();
            for file in Vec::from_iter(self.state.being_written().filter(|file| file.mount == mount.id)) {
                let slot = self.state.files.find(file.key).expect("it was just found");
                self.state.abort_write(slot, AbortReason::Deleted, &mut aborted);
            }
            effects.extend(self.settle(aborted));
            let files: Vec<_> = self.recency.oldest(mount.id).take(STEP_FILES).map(|(_, file)| file).collect();
            effects.extend(self.evict(files));
            if self.state.mount_remove(mount.path.as_str(), now_ms, &mut Vec::new()).is_err() {
                return false;
            }
            self.recency.remove_mount(mount.id);
        }
        true
    }

    /// Every state needs a root. Here it is empty and open to all: the logged state checks the way to each mount.
    fn add_mounts(&mut self, logged: &State) {
        self.state.mounts.next = logged.mounts.next;
        for mount in logged.mounts().filter(|mount| mount.is_scratch() || mount.path.is_root()) {
            if let Some(size_bytes) = mount.scratch_bytes() {
                self.recency.usage_mut(mount.id).size_bytes = size_bytes;
            }
            if self.state.mount(mount.id).is_none() {
                self.add_mount(logged, mount);
            }
        }
    }

    fn add_mount(&mut self, logged: &State, mount: &Mount) {
        let id = mount.id;
        let own = Mount {
            id,
            path: mount.path.clone(),
            uri: SCRATCH_URI.to_owned(),
            options: MountOptions(Vec::new()),
            read_only: !mount.is_scratch(),
            sync_interval_ms: 0,
            generation: 0,
        };
        self.state.namespace.link(&mount.path, |links| links.mount = Some(id));
        self.state.mounts.by_id.insert(id, own);
        for directory in logged.saved_directories(id) {
            let bytes = logged.catalog(id).and_then(|catalog| catalog.get(&format!("{directory}/")));
            let rights = bytes.and_then(|bytes| rkyv::from_bytes::<SavedRights, rancor::Error>(&bytes).ok());
            // A directory whose rights cannot be read stays closed.
            let rights = rights.unwrap_or(SavedRights { mode: Some(0), ..SavedRights::default() });
            self.state.entries.change_attributes(id, &directory, |entry| rights.restore(entry));
        }
    }
}
