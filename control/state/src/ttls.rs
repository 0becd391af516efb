//! TTLs, by mount and path. As a pin does, a TTL moves with a rename, survives the replacement of a file, and ends when its
//! path is deleted, unmounted or hidden by a mount. If the path ends in a way that the log does not see, the leader removes it.
//!
//! An expired TTL stays until its job has ended. The delete checks it again, so that a path that was renamed, made anew or
//! given more time meanwhile is safe.

use super::command::{Action, Effect};
use super::intents::Intent;
use super::jobs::{Job, JobRecord};
use super::write::claimed_failure;
use super::{State, not_initialized};
use citius_wire::{
    Failure, JobId, JobKind, JobSpec, JobState, MountId, NamespacePath, Status, Ttl, TtlAction, TtlInfo,
};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// Limit for paths with a TTL.
pub const TTLS_MAX: usize = 1 << 16;
/// The most paths in one job.
const EXPIRED_TOGETHER_MAX: usize = 256;
/// The pause before a delete that has failed is tried again.
const RETRY_PAUSE_MS: u64 = 600_000;
/// A directory is deleted by one request, which can take long.
const REQUEST_TIMEOUT_MS: u64 = 600_000;

/// A mount, and a path relative to it.
type Key = (MountId, String);

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TtlEntry {
    expires_ms: u64,
    action: TtlAction,
    /// The job that is acting on it.
    job: Option<JobId>,
}

/// All TTLs. They are copied when they are changed while a snapshot has them too.
#[derive(Clone, Default)]
pub(super) struct TtlTable(Arc<BTreeMap<Key, TtlEntry>>);

impl TtlTable {
    pub(super) fn insert(&mut self, mount: MountId, path: String, entry: TtlEntry) {
        Arc::make_mut(&mut self.0).insert((mount, path), entry);
    }

    pub(super) fn records(&self) -> impl Iterator<Item = JobRecord> {
        self.0.iter().map(|((mount, path), entry)| JobRecord::Ttl(*mount, path.clone(), *entry))
    }

    /// Removes and returns the TTLs at and below a path.
    pub(super) fn remove_tree(&mut self, mount: MountId, top: &str) -> Vec<(Key, TtlEntry)> {
        if self.0.is_empty() {
            return Vec::new();
        }
        let keys: Vec<Key> = self.below(mount, top).cloned().chain([(mount, top.to_owned())]).collect();
        keys.iter().filter_map(|key| Arc::make_mut(&mut self.0).remove_entry(key)).collect()
    }

    fn below(&self, mount: MountId, top: &str) -> impl Iterator<Item = &Key> + use<'_> {
        let prefix = if top.is_empty() { String::new() } else { format!("{top}/") };
        let later = self.0.range((mount, prefix.clone())..).map(|(key, _)| key);
        later.take_while(move |(other, path)| *other == mount && path.starts_with(&prefix))
    }

    fn due(&self, now_ms: u64) -> impl Iterator<Item = (&Key, &TtlEntry)> {
        self.0.iter().filter(move |(_, entry)| entry.job.is_none() && entry.expires_ms <= now_ms)
    }
}

impl State {
    /// The TTLs after that of a path, or all; sorted by mount and path.
    pub fn ttls(&self, after: Option<&NamespacePath>) -> impl Iterator<Item = TtlInfo> {
        let start = after.and_then(|path| self.ttl_key(path)).map_or(Bound::Unbounded, Bound::Excluded);
        self.ttls.0.range((start, Bound::Unbounded)).filter_map(|(key, entry)| {
            let expires_ms = self.time_of_day_ms(entry.expires_ms);
            Some(TtlInfo { path: self.ttl_path(key)?, expires_ms, action: entry.action })
        })
    }

    /// Number of paths with a TTL.
    pub fn ttl_count(&self) -> usize {
        self.ttls.0.len()
    }

    /// The action of the TTL that a path has itself.
    pub fn ttl_action(&self, path: &NamespacePath) -> Option<TtlAction> {
        self.ttls.0.get(&self.ttl_key(path)?).map(|entry| entry.action)
    }

    /// The paths with a TTL that are at, above or below a path, in its mount.
    pub fn ttls_around(&self, path: &NamespacePath) -> Vec<NamespacePath> {
        let Some((mount, top)) = self.ttl_key(path) else { return Vec::new() };
        let ends = top.match_indices('/').map(|(end, _)| end).chain([top.len()]);
        let above = ends.filter_map(|end| Some(self.ttls.0.get_key_value(&(mount, top[..end].to_owned()))?.0));
        let keys = above.chain(self.ttls.below(mount, &top));
        keys.filter_map(|key| NamespacePath::parse(&self.ttl_path(key)?).ok()).collect()
    }

    /// Whether a path has a TTL, and no intent is about to move or remove it.
    pub fn has_settled_ttl(&self, path: &NamespacePath) -> bool {
        let is_unclaimed = |inode: Option<_>| inode.is_none_or(|inode| self.namespace.links(inode).claim.is_none());
        self.ttl_key(path).is_some_and(|key| self.ttls.0.contains_key(&key))
            && self.find_changeable(path).is_ok_and(is_unclaimed)
    }

    /// Whether a TTL has ended and has no job yet.
    pub fn has_due_ttls(&self, now_ms: u64) -> bool {
        self.ttls.due(now_ms).next().is_some()
    }

    /// Whether a job is to delete this path because its TTL has ended.
    pub fn is_expired(&self, path: &NamespacePath) -> bool {
        let entry = self.ttl_key(path).and_then(|key| self.ttls.0.get(&key));
        entry.is_some_and(|entry| entry.action == TtlAction::Delete && entry.job.is_some())
    }

    pub(super) fn set_ttl(&mut self, path: &str, ttl: Option<Ttl>, now_ms: u64) -> Result<(), Failure> {
        let path = NamespacePath::parse(path)?;
        let key = self.ttl_key(&path).ok_or_else(not_initialized)?;
        let Some(Ttl { duration_ms, action }) = ttl else {
            let missing = || Failure::new(Status::NotFound, format!("{path} has no TTL: `citius ttl ls` lists all"));
            return Arc::make_mut(&mut self.ttls.0).remove(&key).map(drop).ok_or_else(missing);
        };
        if action == TtlAction::Delete {
            self.check_no_mount(&path, "set a TTL that deletes")?;
            self.find_writable(&path, key.0)?;
        }
        if self.find_changeable(&path)?.is_some_and(|inode| self.namespace.links(inode).claim.is_some()) {
            return Err(claimed_failure(&path));
        }
        if self.ttl_count() >= TTLS_MAX && !self.ttls.0.contains_key(&key) {
            let text = format!(
                "cannot set a TTL for {path}: {TTLS_MAX} paths have one, which is the limit; set TTLs on directories instead \
                 of their files"
            );
            return Err(Failure::new(Status::NoSpace, text));
        }
        self.ttls.insert(key.0, key.1, TtlEntry { expires_ms: now_ms.saturating_add(duration_ms), action, job: None });
        Ok(())
    }

    /// Submits a job for each action that is due. What finds no room stays due.
    pub(super) fn expire_ttls(&mut self, now_ms: u64, effects: &mut Vec<Effect>) {
        for action in [TtlAction::Free, TtlAction::Delete] {
            let due = self.ttls.due(now_ms).filter(|(_, entry)| entry.action == action).take(EXPIRED_TOGETHER_MAX);
            let due: Vec<_> = due.map(|(key, entry)| (key.clone(), *entry)).collect();
            let paths = due.iter().filter_map(|(key, _)| self.ttl_path(key)).collect();
            let spec = JobSpec { timeout_ms: REQUEST_TIMEOUT_MS, ..JobSpec::new(JobKind::Expire(action), paths) };
            if !due.is_empty()
                && let Ok(job) = self.submit_job(spec, now_ms, effects)
            {
                for ((mount, path), entry) in due {
                    self.ttls.insert(mount, path, TtlEntry { job: Some(job), ..entry });
                }
            }
        }
    }

    /// Ends the TTLs that a job has acted on, and sets those that it asks for.
    pub(super) fn update_ttls_after(&mut self, job: &mut Job, now_ms: u64) {
        let state = job.state();
        if let JobKind::Expire(action) = job.spec.kind {
            Arc::make_mut(&mut self.ttls.0).retain(|_, entry| {
                if entry.job.take_if(|id| *id == job.id).is_none() {
                    return true;
                }
                entry.expires_ms = now_ms + RETRY_PAUSE_MS;
                action == TtlAction::Delete && state == JobState::Failed
            });
        }
        let Some(ttl) = job.spec.ttl else { return };
        // After a failure, what is at a target may not be the job's own.
        if state == JobState::Succeeded || (ttl.action == TtlAction::Free && job.tally.files > 0) {
            for path in if job.spec.targets.is_empty() { &job.spec.paths } else { &job.spec.targets } {
                if let Err(failure) = self.set_ttl(path, Some(ttl), now_ms) {
                    job.tally.fail(failure);
                }
            }
        }
    }

    /// Updates the TTLs after an intent has succeeded.
    pub(super) fn update_ttls(&mut self, intent: &Intent) {
        let (from, to) = (&intent.store_path, &intent.store_path_to);
        match intent.action {
            Action::Mkdir { .. } | Action::Put { .. } => {}
            Action::Delete { .. } => drop(self.ttls.remove_tree(intent.mount, from)),
            Action::Rename { .. } => {
                for ((mount, path), entry) in self.ttls.remove_tree(intent.mount, from) {
                    let key = (mount, format!("{to}{}", &path[from.len()..]));
                    if self.ttl_path(&key).is_some() {
                        self.ttls.insert(mount, key.1, TtlEntry { job: None, ..entry });
                    }
                }
            }
        }
    }

    pub(super) fn validate_ttls(&self) {
        assert!(self.ttl_count() <= TTLS_MAX);
        for (key, entry) in self.ttls.0.iter() {
            assert!(self.ttl_path(key).is_some(), "a TTL has a path in the namespace");
            assert!(entry.job.is_none_or(|id| self.job(id).is_some_and(|job| job.ended_ms.is_none())));
        }
    }

    fn ttl_key(&self, path: &NamespacePath) -> Option<Key> {
        let mount = self.mount_of(path)?.id;
        Some((mount, self.store_path(mount, path).to_owned()))
    }

    /// `None` if the path would be too long.
    fn ttl_path(&self, (mount, path): &Key) -> Option<String> {
        let base = self.mount(*mount)?.path.as_str().trim_end_matches('/');
        NamespacePath::parse(&format!("{base}/{path}")).ok().map(NamespacePath::into_string)
    }
}
