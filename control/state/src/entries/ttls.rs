//! Times to live (TTLs) of paths. If a path disappears without a logged delete, the leader removes its TTL.
//!
//! When a TTL expires, a job deletes the path or frees its cached data. The TTL stays until that job has ended. The job
//! checks the TTL again before it deletes, in case the path was renamed, recreated or given more time meanwhile.

use super::table::MountPath;
use crate::jobs::Job;
use crate::writes::claimed_failure;
use crate::{Entries, Jobs, Metadata, Mounts, State, account_of, not_initialized};
use citius_wire::{
    Account, Added, Failure, JobId, JobKind, JobSpec, JobState, NamespacePath, SharedLimit, Status, Ttl, TtlAction,
    TtlInfo,
};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Bound;

/// Limit for paths with a TTL.
pub const TTLS_MAX: usize = 1 << 16;
/// Limit for the paths with an expired TTL that one job handles.
const EXPIRED_TOGETHER_MAX: usize = 256;
/// The pause before a failed delete of a path with an expired TTL is retried.
const RETRY_PAUSE_MS: u64 = 600_000;
/// The request timeout of an expiry job. It is long because one request deletes a whole directory.
const REQUEST_TIMEOUT_MS: u64 = 600_000;

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TtlEntry {
    expires_ms: u64,
    action: TtlAction,
    /// After the TTL has expired, the job that is deleting the path or freeing its cached data.
    job: Option<JobId>,
    #[rkyv(with = Added<67>)]
    pub(super) account: Account,
}

impl TtlEntry {
    /// Forgets the job that was started when this TTL expired, so that a new one is started. This is needed after a
    /// rename, because the existing job has the old path.
    pub(super) fn without_job(self) -> Self {
        Self { job: None, ..self }
    }
}

impl Entries {
    /// Number of paths with a TTL.
    pub fn ttl_count(&self) -> usize {
        self.all_ttls().len()
    }

    /// Whether any TTL has expired and no job has been started for it yet.
    pub fn has_due_ttls(&self, now_ms: u64) -> bool {
        self.due_ttls(now_ms).next().is_some()
    }

    pub(super) fn validate_ttls(&self, mounts: &Mounts, jobs: &Jobs) {
        assert!(self.ttl_count() <= TTLS_MAX);
        for (key, entry) in self.all_ttls() {
            assert!(mounts.path_in(key.0, &key.1).is_some(), "a TTL has a path in the namespace");
            assert!(entry.job.is_none_or(|id| jobs.get(id).is_some_and(|job| job.ended_ms.is_none())));
        }
    }

    fn all_ttls(&self) -> &BTreeMap<MountPath, TtlEntry> {
        &self.indexes().ttls
    }

    fn due_ttls(&self, now_ms: u64) -> impl Iterator<Item = (&MountPath, &TtlEntry)> {
        self.all_ttls().iter().filter(move |(_, entry)| entry.job.is_none() && entry.expires_ms <= now_ms)
    }

    /// Sets or removes the TTL of a path. Returns whether the path had one before.
    fn replace_ttl(&mut self, (mount, path): &MountPath, ttl: Option<TtlEntry>) -> bool {
        self.change(*mount, path, |entry| core::mem::replace(&mut entry.ttl, ttl.map(Box::new)).is_some())
    }
}

impl Metadata<'_> {
    /// Returns the expiry action of the TTL that is set on exactly this path, ignoring ancestors.
    pub fn ttl_action(self, path: &NamespacePath) -> Option<TtlAction> {
        Some(self.entry_at(path)?.ttl.as_ref()?.action)
    }

    /// The paths with a TTL that are at, above or below a path, in its mount.
    pub fn ttls_around(self, path: &NamespacePath) -> Vec<NamespacePath> {
        let Some((mount, top)) = self.ttl_key(path) else { return Vec::new() };
        let ends = top.match_indices('/').map(|(end, _)| end).chain([top.len()]);
        let above =
            ends.filter_map(|end| Some(self.entries.all_ttls().get_key_value(&(mount, top[..end].to_owned()))?.0));
        let prefix = if top.is_empty() { String::new() } else { format!("{top}/") };
        let later = self.entries.all_ttls().range((mount, prefix.clone())..).map(|(key, _)| key);
        let below = later.take_while(|(other, path)| *other == mount && path.starts_with(&prefix));
        above.chain(below).filter_map(|(mount, path)| self.tree.mounts.path_in(*mount, path)).collect()
    }

    /// Whether a path has a TTL, and no rename or delete of the path is in progress.
    pub fn has_settled_ttl(self, path: &NamespacePath) -> bool {
        self.ttl_action(path).is_some()
            && self.tree.find_changeable(path).is_ok_and(|inode| !self.tree.namespace.is_claimed(inode))
    }

    /// Whether the path's TTL has expired, and a job has been started to delete the path.
    pub fn is_expired(self, path: &NamespacePath) -> bool {
        let entry = self.entry_at(path).and_then(|entry| entry.ttl.as_ref());
        entry.is_some_and(|entry| entry.action == TtlAction::Delete && entry.job.is_some())
    }

    fn ttl_key(self, path: &NamespacePath) -> Option<MountPath> {
        let (mount, store_path) = self.tree.locate_in_mount(path).ok()?;
        Some((mount.id, store_path.to_owned()))
    }
}

impl State {
    /// Lists the TTLs in order of mount and path, starting after the path `after` if it is given.
    pub fn ttls(&self, after: Option<&NamespacePath>) -> impl Iterator<Item = TtlInfo> {
        let start = after.and_then(|path| self.metadata().ttl_key(path)).map_or(Bound::Unbounded, Bound::Excluded);
        self.entries.all_ttls().range((start, Bound::Unbounded)).filter_map(|(key, entry)| {
            let expires_ms = self.time_of_day_ms(entry.expires_ms);
            Some(TtlInfo { path: self.mounts.path_in(key.0, &key.1)?.into_string(), expires_ms, action: entry.action })
        })
    }

    pub(crate) fn set_ttl(&mut self, path: &str, ttl: Option<Ttl>, now_ms: u64) -> Result<(), Failure> {
        let path = NamespacePath::parse(path)?;
        let key = self.metadata().ttl_key(&path).ok_or_else(not_initialized)?;
        let Some(Ttl { duration_ms, action }) = ttl else {
            let missing = || Failure::new(Status::NotFound, format!("{path} has no TTL: `citius ttl ls` lists all"));
            return self.entries.replace_ttl(&key, None).then_some(()).ok_or_else(missing);
        };
        if action == TtlAction::Delete {
            self.tree().check_no_mount(&path, "set a TTL that deletes")?;
            self.tree().find_writable(&path, key.0)?;
        }
        if self.namespace.is_claimed(self.tree().find_changeable(&path)?) {
            return Err(claimed_failure(&path));
        }
        self.check_share(SharedLimit::Ttls, (!self.entries.all_ttls().contains_key(&key)).into())?;
        if self.entries.ttl_count() >= TTLS_MAX && !self.entries.all_ttls().contains_key(&key) {
            let text = format!(
                "cannot set a TTL for {path}: {TTLS_MAX} paths have one, which is the limit; set TTLs on directories instead \
                 of their files"
            );
            return Err(Failure::new(Status::NoSpace, text));
        }
        let expires_ms = now_ms.saturating_add(duration_ms);
        self.entries.replace_ttl(&key, Some(TtlEntry { expires_ms, action, job: None, account: self.entries.payer }));
        Ok(())
    }

    /// Submits jobs for the expired TTLs: one that frees cached data, and one that deletes paths. TTLs that do not fit
    /// into these jobs wait for the next call.
    pub(crate) fn expire_ttls(&mut self, now_ms: u64) {
        for action in [TtlAction::Free, TtlAction::Delete] {
            let due =
                self.entries.due_ttls(now_ms).filter(|(_, entry)| entry.action == action).take(EXPIRED_TOGETHER_MAX);
            let due: Vec<_> = due.map(|(key, entry)| (key.clone(), *entry)).collect();
            let paths = due.iter().filter_map(|((mount, path), _)| self.mounts.path_in(*mount, path));
            let paths = paths.map(NamespacePath::into_string).collect();
            let spec = JobSpec { timeout_ms: REQUEST_TIMEOUT_MS, ..JobSpec::new(JobKind::Expire(action), paths) };
            if !due.is_empty()
                && let Ok(job) = self.submit_job(spec, now_ms)
            {
                for (key, entry) in due {
                    self.entries.replace_ttl(&key, Some(TtlEntry { job: Some(job), ..entry }));
                }
            }
        }
    }

    /// Updates TTLs after a job has ended. Two kinds of job affect them:
    /// - An expiry job has handled expired TTLs. They are removed now, or set to expire again later if the job failed
    ///   to delete their paths.
    /// - A job was submitted with a TTL for its paths. That TTL is set now.
    pub(crate) fn update_ttls_after(&mut self, job: &mut Job, now_ms: u64) {
        let state = job.state();
        if let JobKind::Expire(action) = job.spec.kind {
            let is_retried = action == TtlAction::Delete && state == JobState::Failed;
            let own = self.entries.all_ttls().iter().filter(|(_, entry)| entry.job == Some(job.id));
            for (key, entry) in own.map(|(key, entry)| (key.clone(), *entry)).collect::<Vec<_>>() {
                let retry = is_retried.then_some(TtlEntry { expires_ms: now_ms + RETRY_PAUSE_MS, job: None, ..entry });
                self.entries.replace_ttl(&key, retry);
            }
        }
        let Some(ttl) = job.spec.ttl else { return };
        let payer = account_of(self.users.submitter(job.id));
        // Set a TTL with the action `Delete` only if the job has succeeded. After a failure, the files at the target
        // paths may be somebody else's.
        if state == JobState::Succeeded || (ttl.action == TtlAction::Free && job.tally.files > 0) {
            for path in if job.spec.targets.is_empty() { &job.spec.paths } else { &job.spec.targets } {
                if let Err(failure) = self.paid_by(payer, |state| state.set_ttl(path, Some(ttl), now_ms)) {
                    job.tally.fail(failure);
                }
            }
        }
    }
}
