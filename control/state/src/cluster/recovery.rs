//! Disaster recovery: restarts a cluster from a state that may be outdated, such as a backup or the log of one
//! surviving master.
//!
//! Workers, under-stores and users may have moved on since. So the recovered state must not resume its old operations,
//! must not delete a file just because it does not know it, must not hand out an id that may have been used meanwhile,
//! and must not accept a credential that may have been revoked.

use crate::command::Reply;
use crate::files::{AbortReason, WrittenFile};
use crate::{Backlog, Identity, LOG_FORMAT, State};
use citius_wire::{
    ClusterId, Epoch, Failure, FileKey, JobId, LineageId, MountId, NamespacePath, Status, TtlAction, TtlInfo,
};
use rkyv::{Archive, Deserialize, Serialize};

/// The limit for two lists that grow with each disaster recovery: the former masters, and the prefixes of file ids.
const FORMER_MASTERS_MAX: usize = 32;
/// The start of 2026. After a disaster recovery, id counters restart at values derived from the seconds since then.
const ID_ORIGIN_MS: u64 = 1_767_225_600_000;
/// The minimum by which a disaster recovery advances each id counter. This skips the ids that may have been issued in
/// the part of the log that was lost.
const ID_GAP: u64 = 1_000_000;

/// Describes the cluster's last disaster recovery from a backup or a surviving master.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Recovery {
    /// The ids and addresses of the masters from before the recovery, which must never serve again.
    pub former_masters: Vec<(u64, String)>,
    /// Whether an administrator has finished the recovery. Until then, data that seems orphaned is kept, because it may
    /// be newer than the restored state.
    pub is_finished: bool,
    /// The prefixes for file ids, newest first. Each disaster recovery chooses a new one.
    key_prefixes: Vec<[u8; 4]>,
}

/// The work that was in progress in the restored state, and that the disaster recovery has cancelled.
#[derive(Debug, Default)]
pub struct Abandoned {
    /// The paths of files that were being written.
    pub writes: Vec<NamespacePath>,
    /// The paths of interrupted under-store changes, such as deletes and renames. These changes may have been carried
    /// out fully or in part.
    pub changes: Vec<String>,
    /// The jobs that were cancelled.
    pub jobs: Vec<JobId>,
    /// The TTLs whose action is to delete their path. The recovery removes them all, so that an outdated TTL deletes
    /// nothing.
    pub ttls: Vec<TtlInfo>,
}

impl Identity {
    /// The last recovery, if there was one.
    pub fn recovery(&self) -> Option<&Recovery> {
        self.recovery.as_ref()
    }

    /// Whether a disaster recovery is in progress. Data that seems orphaned must be kept meanwhile, because it may be
    /// newer than the restored state.
    pub fn is_recovering(&self) -> bool {
        self.recovery.as_ref().is_some_and(|recovery| !recovery.is_finished)
    }

    /// Returns the prefix of new file ids. At first it comes from the cluster's id, and each disaster recovery chooses
    /// a new one. This protects new files from old masters that are still running: a master deletes an orphaned file
    /// only if it knows the prefix of the file's id.
    pub fn key_prefix(&self) -> [u8; 4] {
        self.key_prefixes().next().unwrap_or_default()
    }

    /// Whether a file id was issued by this cluster, before or after a disaster recovery.
    pub fn is_own_key(&self, key: FileKey) -> bool {
        self.key_prefixes().any(|prefix| key.0.starts_with(&prefix))
    }

    fn key_prefixes(&self) -> impl Iterator<Item = [u8; 4]> {
        let first = self.cluster().map(|ClusterId([a, b, c, d, ..])| [a, b, c, d]);
        self.recovery.iter().flat_map(|recovery| recovery.key_prefixes.iter().copied()).chain(first)
    }

    /// Whether an unpersisted file from a restored backup is probably obsolete. This is assumed if no worker has found
    /// its blocks. Most likely the file was persisted, replaced or deleted after the backup, and the workers then
    /// dropped the blocks.
    pub fn is_outdated(&self, backlog: &Backlog, file: WrittenFile) -> bool {
        self.is_recovering()
            && !file.key.0.starts_with(&self.key_prefix())
            && backlog.get(file.key).is_some_and(|entry| entry.is_lost)
    }
}

impl State {
    /// Whether the cluster was recovered without the masters that hold this state. `view_version` is a version of the
    /// cluster view, the configuration that masters send to workers. A disaster recovery advances that version by a
    /// large step. So a `view_version` that is far ahead of this state's must come from the recovered cluster.
    pub fn is_superseded_by(&self, view_version: u64) -> bool {
        view_version.saturating_sub(self.view_version) >= ID_GAP
    }

    /// Prepares a restored state to be the start of a new Raft log. This is not a logged command, because no other
    /// master has the state. `state_ms` is the old log's last timestamp, and `now_ms` is the wall-clock time.
    pub fn recover(&mut self, masters: Vec<(u64, String)>, state_ms: u64, now_ms: u64) -> Abandoned {
        let prefix = u32::from_le_bytes(self.identity.key_prefix()).wrapping_add(now_ms as u32 | 1);
        let mut former_masters = masters;
        let mut key_prefixes = vec![prefix.to_le_bytes()];
        if let Some(earlier) = self.identity.recovery.take() {
            former_masters.extend(earlier.former_masters);
            key_prefixes.extend(earlier.key_prefixes);
        }
        former_masters.truncate(FORMER_MASTERS_MAX);
        key_prefixes.truncate(FORMER_MASTERS_MAX);
        self.identity.recovery = Some(Recovery { former_masters, is_finished: false, key_prefixes });
        self.skip_ids(now_ms);
        self.users.suspend_credentials(&self.objects);
        // The only master of the new log is of this release.
        self.log_format = self.log_format.max(LOG_FORMAT);

        let writes = self.abandon_writes();
        let mut changes: Vec<_> =
            self.intents.iter().flat_map(|intent| intent.action.paths()).map(str::to_owned).collect();
        let interrupted = Err(Failure::new(Status::Aborted, "the masters were recovered: look at the paths"));
        for id in self.intents.iter().map(|intent| intent.id).collect::<Vec<_>>() {
            for file in self.in_flight().uploads_of(&self.intents.by_id[&id]) {
                self.backlog.take_attempt(file.key);
            }
            self.intent_done(id, &interrupted, now_ms).expect("no upload is left");
        }
        changes.extend(self.pending.forget_removals());
        let ttls: Vec<_> = self.ttls(None).filter(|ttl| ttl.action == TtlAction::Delete).collect();
        self.lineage.abandon_first_runs();
        let jobs: Vec<_> = self.jobs.active().map(|job| job.id).collect();
        for job in &jobs {
            self.cancel_job(*job, state_ms).expect("the job is active");
        }
        for worker in self.workers.iter().map(|worker| worker.member.worker).collect::<Vec<_>>() {
            self.release_tasks_of(worker, state_ms);
        }
        // Errors are ignored, because cancelling an expiry job above may already have removed a TTL.
        ttls.iter().for_each(|ttl| drop(self.set_ttl(&ttl.path, None, state_ms)));
        // Discard the follow-up actions, such as telling workers to drop an aborted write's blocks: a write that is
        // open in this old state may have been completed and acknowledged since.
        self.effects.clear();
        Abandoned { writes, changes, jobs, ttls }
    }

    /// Aborts all writes and persist attempts that the restored state shows as running. The workers that ran them
    /// finished long ago, and will not report again.
    fn abandon_writes(&mut self) -> Vec<NamespacePath> {
        let writes: Vec<_> = self.files.being_written().map(|file| (file, self.tree().path_of(file))).collect();
        for (file, _) in &writes {
            if file.is_unsettled() {
                self.publish_failed(file.key).expect("the file is being published");
            } else {
                self.abort_writes(vec![*file], AbortReason::LeaseExpired);
            }
        }
        for attempt in self.backlog.attempts().map(|(_, attempt)| attempt.id).collect::<Vec<_>>() {
            self.persist_failed(attempt, false);
        }
        writes.into_iter().map(|(_, path)| path).collect()
    }

    /// Advances the id counters past any value that the lost part of the log may have used, because workers, clients
    /// and users still know those ids.
    ///
    /// Each counter is also raised to a minimum that is computed from the wall clock. That minimum grows faster than
    /// ids are used on average. So if the same backup is restored a second time, the ids that were issued after the
    /// first restore are skipped too.
    fn skip_ids(&mut self, now_ms: u64) {
        let seconds = now_ms.saturating_sub(ID_ORIGIN_MS) / 1000;
        let skip = |last: u64, per_second: u64| (last + ID_GAP).max(seconds * per_second);
        let mount = skip(self.mounts.next.0.into(), 1).min(u64::from(u32::MAX / 2));
        self.mounts.next = self.mounts.next.max(MountId(mount as u32));
        self.workers.begin_epoch(Epoch(skip(self.workers.ring().epoch.0, 100)));
        self.erasures.skip(&self.mounts, |last| skip(last, ID_GAP));
        self.lineage.last = LineageId(skip(self.lineage.last.0, 100));
        self.jobs.skip_to(JobId(skip(self.jobs.totals().submitted, 100)));
        // Advance the version of the cluster view (the configuration sent to workers) by at least twice `ID_GAP`. An
        // old master knows that it was replaced when it sees a version that is `ID_GAP` ahead of its own. Advancing by
        // twice as much keeps that true although the old master's own version may still grow.
        self.view_version = skip(self.view_version + ID_GAP, ID_GAP);
    }

    pub(crate) fn finish_recovery(&mut self) -> Reply {
        if let Some(recovery) = &mut self.identity.recovery {
            recovery.is_finished = true;
        }
        self.users.resume_credentials();
        Reply::Done
    }

    pub(crate) fn forget_outdated(&mut self, key: FileKey) -> Result<Reply, Failure> {
        let file = self.files.by_key(key).filter(|file| self.identity.is_outdated(&self.backlog, *file));
        let Some(file) = file.filter(|file| !self.tree().is_changing(*file)) else {
            return Err(Failure::new(Status::Unavailable, format!("file {key} is not outdated, or is being changed")));
        };
        self.in_flight().check_not_persisting(file.inode)?;
        let path = self.tree().path_of(file);
        self.remove_complete_file(self.files.find(key).expect("it was just found"));
        // Discard the follow-up actions, so that no worker is told to drop the file's blocks. A worker that missed the
        // search for them may still have a copy.
        self.effects.clear();
        self.pending.release_stored_file(&self.namespace, &path);
        Ok(Reply::Done)
    }
}
