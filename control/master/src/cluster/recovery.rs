//! Protects data after a restore from backup or a disaster recovery, when workers and under-stores may have newer files
//! than the recovered metadata knows.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use citius_wire::{Failure, Heartbeat, NamespacePath, Status, Work, WorkerId};
use futures::{StreamExt, stream};
use hashbrown::HashMap;
use parking_lot::Mutex;

use super::Masters;
use crate::state::{Change, ExchangeChange};
use crate::view::Found;

/// The most concurrent under-store lookups for files that restored metadata lists as unpersisted, but that no worker
/// has any more.
const LOOKUPS_MAX: usize = 16;

/// The information about disaster recovery that the leader has collected from worker heartbeats in this term.
#[derive(Default)]
pub(crate) struct Recovering {
    /// For each worker, the number of files in its last heartbeat that the recovered metadata does not know.
    unknown_files: Mutex<HashMap<WorkerId, usize>>,
    is_superseded: AtomicBool,
}

impl Masters {
    /// Whether a worker's heartbeat has revealed that the cluster was recovered without this master.
    pub(crate) fn is_superseded(&self) -> bool {
        self.recovering.is_superseded.load(Relaxed)
    }

    /// Refuses a worker that has seen a later disaster recovery than this master has. This master is then outdated, and
    /// does not know the worker's files.
    pub(super) fn check_not_superseded(&self, heartbeat: &Heartbeat) -> Result<(), Failure> {
        if !self.leader.state(|state| state.is_superseded_by(heartbeat.view_version)) {
            return Ok(());
        }
        // Only a registered worker can make this master stop serving, because an unknown worker may belong to another
        // cluster.
        let is_own = self.leader.state(|state| state.workers().get(heartbeat.worker).is_some());
        self.recovering.is_superseded.fetch_or(is_own, Relaxed);
        let message = "this master has no part in the recovery that the worker has seen: stop this master";
        Err(Failure::new(Status::Unavailable, message))
    }

    /// After a disaster recovery, refuses namespace changes for as long as requests that the former masters sent may
    /// still reach the under-store. The recovered state has no record of those requests, so they may affect any path of
    /// the mount.
    pub(crate) fn check_no_former_requests(&self, change: &Change) -> Result<(), Failure> {
        let mounted = match change {
            _ if !self.began_recovering => return Ok(()),
            Change::Create(create) => self.leader.stores.find(create.mount)?,
            Change::IntentBegin { mount, .. } => self.leader.stores.find(*mount)?,
            Change::Exchange(change) if let ExchangeChange::Begin([path, _]) = &**change => {
                self.leader.find_mount(&NamespacePath::parse(path)?)?
            }
            _ => return Ok(()),
        };
        let Some(left) = mounted.store()?.request_lifetime().checked_sub(self.leader.started.elapsed()) else {
            return Ok(());
        };
        let message = format!(
            "the masters were just recovered, and deletes of the former ones may still reach the under-store of {}: it takes \
             changes again in {} s",
            mounted.path,
            left.as_secs() + 1
        );
        Err(Failure::new(Status::Busy, message))
    }

    /// During a disaster recovery, removes from `work` the orders that tell the worker to delete files written before
    /// the recovery. The worker thus keeps files that the restored metadata lacks.
    pub(super) fn spare_unknown_files(&self, worker: WorkerId, work: &mut Vec<Work>) {
        if self.leader.state(|state| state.identity().is_recovering()) {
            let prefix = self.leader.key_prefix();
            let is_older = |work: &mut Work| matches!(work, Work::Drop { file } if !file.0.starts_with(&prefix));
            let unknown: hashbrown::HashSet<_> = work.extract_if(.., is_older).collect();
            self.recovering.unknown_files.lock().insert(worker, unknown.len());
        }
    }

    pub(super) fn recovery_warning(&self) -> Option<String> {
        self.leader.state(|state| state.identity().is_recovering()).then(|| {
            let copies: usize = self.recovering.unknown_files.lock().values().sum();
            let refused = if self.leader.state(|state| state.users().has_suspended_credentials()) {
                "; until then, the tokens, S3 keys and sign-ins from before are refused, so remove those that were revoked"
            } else {
                ""
            };
            format!(
                "the masters were recovered from a state that may be older, so workers keep the files that it does not \
                 know ({copies} reported); save them with `citius masters rescue`, then run `citius masters finish-recovery`\
                 {refused}"
            )
        })
    }

    /// Cleans up *outdated* files: those that restored metadata lists as unpersisted, but that no worker has any more.
    /// If the under-store has a file at the same path, the outdated one is removed so that the stored one shows;
    /// otherwise it stays, marked as lost. Each file is looked up once in a term.
    pub(crate) async fn forget_outdated_files(&self) {
        let outdated: Vec<_> = self.leader.state(|state| {
            let files = state.identity().is_recovering().then(|| state.backlog().iter()).into_iter().flatten();
            files
                .filter_map(|(key, _)| state.files().by_key(key))
                .filter(|file| {
                    state.identity().is_outdated(state.backlog(), *file)
                        && !self.leader.missing_outdated.lock().contains(&file.key)
                })
                .map(|file| (file, state.tree().path_of(file)))
                .collect()
        });
        let lookups = outdated.into_iter().map(|(file, path)| async move {
            let mounted = self.leader.stores.get(file.mount)?;
            if let Found::File(_) = self.resolver.stat_uncached(&mounted, &path).await.ok()? {
                self.leader.propose(None, Change::ForgetOutdated { file: file.key }).await.ok()?;
                tracing::warn!(%path, "no worker has this file of the recovered state; showing that of the under-store");
                return None;
            }
            Some(file.key)
        });
        let ended: Vec<_> = stream::iter(lookups.collect::<Vec<_>>()).buffer_unordered(LOOKUPS_MAX).collect().await;
        self.leader.missing_outdated.lock().extend(ended.into_iter().flatten());
    }
}
