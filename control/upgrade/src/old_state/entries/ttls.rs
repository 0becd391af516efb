//! Times to live (TTLs) of paths.

use super::table::MountPath;
use crate::old_state::jobs::Job;
use crate::old_state::write::claimed_failure;
use crate::old_state::{State, account_of, not_initialized};
use citius_wire::{
    Account, Added, Failure, JobId, JobKind, JobSpec, JobState, NamespacePath, SharedLimit, Status, Ttl, TtlAction,
};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;

pub(crate) const TTLS_MAX: usize = 1 << 16;
const EXPIRED_TOGETHER_MAX: usize = 256;
const RETRY_PAUSE_MS: u64 = 600_000;
const REQUEST_TIMEOUT_MS: u64 = 600_000;

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TtlEntry {
    expires_ms: u64,
    action: TtlAction,
    job: Option<JobId>,
    #[rkyv(with = Added<67>)]
    pub(super) account: Account,
}

impl TtlEntry {
    pub(super) fn without_job(self) -> Self {
        Self { job: None, ..self }
    }
}

impl State {
    pub(crate) fn ttl_count(&self) -> usize {
        self.all_ttls().len()
    }

    pub(crate) fn set_ttl(&mut self, path: &str, ttl: Option<Ttl>, now_ms: u64) -> Result<(), Failure> {
        let path = NamespacePath::parse(path)?;
        let key = self.ttl_key(&path).ok_or_else(not_initialized)?;
        let Some(Ttl { duration_ms, action }) = ttl else {
            let missing = || Failure::new(Status::NotFound, format!("{path} has no TTL: `citius ttl ls` lists all"));
            return self.replace_ttl(&key, None).then_some(()).ok_or_else(missing);
        };
        if action == TtlAction::Delete {
            self.check_no_mount(&path, "set a TTL that deletes")?;
            self.find_writable(&path, key.0)?;
        }
        if self.find_changeable(&path)?.is_some_and(|inode| self.namespace.links(inode).claim.is_some()) {
            return Err(claimed_failure(&path));
        }
        self.check_share(SharedLimit::Ttls, (!self.all_ttls().contains_key(&key)).into())?;
        if self.ttl_count() >= TTLS_MAX && !self.all_ttls().contains_key(&key) {
            let text = format!(
                "cannot set a TTL for {path}: {TTLS_MAX} paths have one, which is the limit; set TTLs on directories instead \
                 of their files"
            );
            return Err(Failure::new(Status::NoSpace, text));
        }
        let expires_ms = now_ms.saturating_add(duration_ms);
        self.replace_ttl(&key, Some(TtlEntry { expires_ms, action, job: None, account: self.entries.payer }));
        Ok(())
    }

    pub(crate) fn expire_ttls(&mut self, now_ms: u64) {
        for action in [TtlAction::Free, TtlAction::Delete] {
            let due = self.due_ttls(now_ms).filter(|(_, entry)| entry.action == action).take(EXPIRED_TOGETHER_MAX);
            let due: Vec<_> = due.map(|(key, entry)| (key.clone(), *entry)).collect();
            let paths = due.iter().filter_map(|(key, _)| self.ttl_path(key)).collect();
            let spec = JobSpec { timeout_ms: REQUEST_TIMEOUT_MS, ..JobSpec::new(JobKind::Expire(action), paths) };
            if !due.is_empty()
                && let Ok(job) = self.submit_job(spec, now_ms)
            {
                for (key, entry) in due {
                    self.replace_ttl(&key, Some(TtlEntry { job: Some(job), ..entry }));
                }
            }
        }
    }

    pub(crate) fn update_ttls_after(&mut self, job: &mut Job, now_ms: u64) {
        let state = job.state();
        if let JobKind::Expire(action) = job.spec.kind {
            let is_retried = action == TtlAction::Delete && state == JobState::Failed;
            let own = self.all_ttls().iter().filter(|(_, entry)| entry.job == Some(job.id));
            for (key, entry) in own.map(|(key, entry)| (key.clone(), *entry)).collect::<Vec<_>>() {
                let retry = is_retried.then_some(TtlEntry { expires_ms: now_ms + RETRY_PAUSE_MS, job: None, ..entry });
                self.replace_ttl(&key, retry);
            }
        }
        let Some(ttl) = job.spec.ttl else { return };
        let payer = account_of(self.submitter(job.id));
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

    fn all_ttls(&self) -> &BTreeMap<MountPath, TtlEntry> {
        &self.entries.indexes().ttls
    }

    fn due_ttls(&self, now_ms: u64) -> impl Iterator<Item = (&MountPath, &TtlEntry)> {
        self.all_ttls().iter().filter(move |(_, entry)| entry.job.is_none() && entry.expires_ms <= now_ms)
    }

    fn replace_ttl(&mut self, (mount, path): &MountPath, ttl: Option<TtlEntry>) -> bool {
        self.entries.change(*mount, path, |entry| core::mem::replace(&mut entry.ttl, ttl.map(Box::new)).is_some())
    }

    fn ttl_key(&self, path: &NamespacePath) -> Option<MountPath> {
        let (mount, store_path) = self.locate_in_mount(path).ok()?;
        Some((mount.id, store_path.to_owned()))
    }

    fn ttl_path(&self, (mount, path): &MountPath) -> Option<String> {
        self.path_in(*mount, path).map(NamespacePath::into_string)
    }
}
