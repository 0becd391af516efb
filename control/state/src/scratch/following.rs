//! Scratch directories are cache-only mounts, whose state is not replicated. This module keeps that state in step with
//! the replicated state. It copies the cluster's keys, users and workers, and the scratch mounts with the attributes of
//! their roots.
//!
//! Some data also flows in the other direction. The directories near the top of a scratch mount are saved in the Raft
//! log, in the mount's key-value catalog. A program creates its directory only once, when it starts. So the directory
//! must still exist, with the same permissions, after a change of leader.

use super::ScratchState;
use super::recency::UseNumber;
use crate::entries::AttributeEntry;
use crate::{AbortReason, CatalogChange, Catalogs, Effect, Intent, Mount, MountOptions, Mounts, State};
use citius_wire::{ACL_NAMES, Attributes, MountId, SCRATCH_URI};
use rkyv::{Archive, Deserialize, Serialize, rancor};
use std::collections::BTreeMap;

/// Limit for the files that [`ScratchState::follow`] removes or examines in one step, because the Raft log cannot be
/// applied during that call.
const STEP_FILES: usize = if cfg!(test) { 2 } else { 10_000 };

/// Tracks how far the unreplicated state of scratch (cache-only) mounts has caught up with the replicated state.
#[derive(Default)]
pub(super) struct Followed {
    commands: Option<u64>,
    view: Option<u64>,
    users: Option<u64>,
    /// Where the search for lost files resumes, or `None` if no search is running.
    search_from: Option<(MountId, UseNumber)>,
}

/// The permissions of a directory in a scratch mount, as they are saved in the Raft log for the next leader. The
/// record's key is the directory's path in the mount, with a trailing slash.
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

impl Catalogs {
    /// Returns the directories of a scratch (cache-only) mount that were saved in the Raft log, parents first.
    pub fn saved_directories(&self, mounts: &Mounts, mount: MountId) -> Vec<String> {
        let catalog = mounts.get(mount).filter(|mount| mount.is_scratch()).and(self.get(mount));
        let keys = catalog.into_iter().flat_map(|catalog| catalog.keys(""));
        keys.map(|key| key.trim_end_matches('/').to_owned()).collect()
    }
}

impl ScratchState {
    /// Whether [`Self::follow`] may have something to do.
    pub fn is_behind(&self, logged: &State) -> bool {
        self.followed.commands != Some(logged.applied_commands) || self.followed.search_from.is_some()
    }

    /// Copies changes of users, workers and mounts from the replicated state, `logged`. The files of removed mounts and
    /// lost workers are evicted, which may take several calls.
    pub fn follow(&mut self, logged: &State, now_ms: u64) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.state.applied_commands += 1;
        self.state.time_of_day_offset_ms = logged.time_of_day_offset_ms;
        if self.followed.users.replace(logged.users.version) != Some(logged.users.version) {
            self.state.users.follow(&logged.users);
        }
        if self.followed.view != Some(logged.view_version) {
            self.state.identity = logged.identity.without_recovery();
            effects = self.follow_workers(logged);
            if self.remove_ended_mounts(logged, now_ms, &mut effects) {
                self.add_mounts(logged);
                self.followed.view = Some(logged.view_version);
            }
        }
        effects.extend(self.evict_lost());
        for (mount, _) in self.recency.usages().filter(|(mount, _)| logged.mounts.get(*mount).is_some()) {
            let attributes = logged.entries.attributes(mount, "");
            if self.state.entries.attributes(mount, "") != attributes {
                self.state.entries.change(mount, "", |root| root.attributes = attributes.cloned().map(Box::new));
            }
        }
        self.followed.commands = (self.followed.view == Some(logged.view_version)).then_some(logged.applied_commands);
        effects
    }

    /// Returns the command that saves `directories` and their current permissions in the Raft log, and drops the
    /// mount's other saved directories. Returns `None` if nothing has changed, or if saving must wait.
    pub fn save_directories(&self, logged: &State, mount: MountId, directories: &[String]) -> Option<CatalogChange> {
        // Saving waits while one of the directories is being created or renamed, because it does not have its
        // permissions yet.
        let is_changing = |intent: &Intent| {
            intent.mount == mount
                && [&intent.store_path, &intent.store_path_to].iter().any(|path| directories.contains(path))
        };
        if self.state.intents.iter().any(is_changing) {
            return None;
        }

        let record = |directory: &String| {
            let rights = self.state.entries.attributes(mount, directory).map(SavedRights::of).unwrap_or_default();
            let bytes = rkyv::to_bytes::<rancor::Error>(&rights).expect("serializing into memory does not fail");
            (format!("{directory}/"), bytes.to_vec())
        };
        let wanted: BTreeMap<_, _> = directories.iter().map(record).collect();
        let catalog = logged.catalogs.get(mount);
        let saved = |key: &str| catalog?.get(key);
        let mut removed = catalog.map(|catalog| catalog.keys("")).unwrap_or_default();
        removed.retain(|key| saved(key).as_deref() != wanted.get(key).map(Vec::as_slice));
        // Each entry of `removed` deletes all keys with that prefix, so entries below a removed directory are
        // redundant.
        removed.dedup_by(|later, earlier| later.starts_with(earlier.as_str()));
        let is_missing = |key: &str| saved(key).is_none() || removed.iter().any(|top| key.starts_with(top));
        let added: Vec<_> = wanted.into_iter().filter(|(key, _)| is_missing(key)).collect();
        (!removed.is_empty() || !added.is_empty()).then_some(CatalogChange { mount, removed, added })
    }

    fn follow_workers(&mut self, logged: &State) -> Vec<Effect> {
        let gone = self.state.workers.follow(&logged.workers);
        for worker in gone {
            self.state.abort_writes_published_by(worker);
            self.followed.search_from = Some((MountId(0), 0));
        }
        let aborted = self.state.take_effects();
        self.settle(aborted)
    }

    /// Examines the next batch of files in scratch (cache-only) mounts, and evicts those that lost blocks when a worker
    /// died or restarted.
    fn evict_lost(&mut self) -> Vec<Effect> {
        let Some(start) = self.followed.search_from else { return Vec::new() };
        let mut files = self.recency.all_from(start);
        let step = files.by_ref().take(STEP_FILES).filter_map(|(_, key)| self.state.files.by_key(key));
        let lost: Vec<_> = step.filter(|file| self.state.copies().is_lost(*file)).map(|file| file.key).collect();
        self.followed.search_from = files.next().map(|(position, _)| position);
        drop(files);
        self.evict(lost)
    }

    /// Removes the mounts that the replicated state, `logged`, no longer has. Returns false if one of them still has
    /// files or a change in progress.
    fn remove_ended_mounts(&mut self, logged: &State, now_ms: u64, effects: &mut Vec<Effect>) -> bool {
        let ended: Vec<_> =
            self.state.mounts.iter().filter(|mount| logged.mounts.get(mount.id).is_none()).cloned().collect();
        for mount in ended {
            let written = self.state.files.being_written().filter(|file| file.mount == mount.id).collect();
            self.state.abort_writes(written, AbortReason::Deleted);
            let aborted = self.state.take_effects();
            effects.extend(self.settle(aborted));
            let files: Vec<_> = self.recency.oldest(mount.id).take(STEP_FILES).map(|(_, file)| file).collect();
            effects.extend(self.evict(files));
            let removed = self.state.mount_remove(mount.path.as_str(), now_ms);
            self.state.effects.clear();
            if removed.is_err() {
                return false;
            }
            self.recency.remove_mount(mount.id);
        }
        true
    }

    /// Copies new scratch mounts from the replicated state. The mount at `/` is copied too, because every `State` needs
    /// one. That copy is empty and open to all, because the permissions of directories above a scratch mount are
    /// checked in the replicated state.
    fn add_mounts(&mut self, logged: &State) {
        self.state.mounts.next = logged.mounts.next;
        for mount in logged.mounts.iter().filter(|mount| mount.is_scratch() || mount.path.is_root()) {
            if let Some(size_bytes) = mount.scratch_bytes() {
                self.recency.usage_mut(mount.id).size_bytes = size_bytes;
            }
            if self.state.mounts.get(mount.id).is_none() {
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
        for directory in logged.catalogs.saved_directories(&logged.mounts, id) {
            let bytes = logged.catalogs.get(id).and_then(|catalog| catalog.get(&format!("{directory}/")));
            let rights = bytes.and_then(|bytes| rkyv::from_bytes::<SavedRights, rancor::Error>(&bytes).ok());
            // If the saved permissions cannot be decoded, the directory gets mode 0, which denies access.
            let rights = rights.unwrap_or(SavedRights { mode: Some(0), ..SavedRights::default() });
            self.state.entries.change_attributes(id, &directory, |entry| rights.restore(entry));
        }
    }
}
