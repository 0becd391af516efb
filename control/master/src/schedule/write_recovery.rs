//! Recovers interrupted publications, and collects garbage in the under-stores. A *publication* is the step in which a
//! worker makes an uploaded (staged) file visible in its under-store. There are three tasks:
//! - *Settle* a publication whose worker is gone: make sure that it cannot happen later, then find out whether it
//!   has already happened.
//! - *Clean up* the staged data of an aborted write.
//! - *Sweep* away the temporary files and uploads that the master has no record of, because their worker died before it
//!   reported them.
//!
//! Mounts are handled concurrently. A mount whose under-store does not answer is skipped until the next round.
//! Rounds overlap, so that a write that has to wait does not delay those that are interrupted later.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use citius_understore::{FileId, OrphanedWrite, Settled, StagedBody, StagedRecord};
use citius_wire::{Epoch, FileKey, MountId, Status};
use futures::future::join_all;
use hashbrown::{HashMap, HashSet};
use parking_lot::Mutex;

use crate::service::Service;
use crate::state::{Change, OrphanedUpload, Phase, WrittenFile};

/// Largest number of writes of one mount that are handled in one round. The others follow in the next round.
const WRITES_PER_ROUND_MAX: usize = 256;
/// Largest number of writes of one mount that a round handles at once. In an object store, each waits for seconds.
const WRITES_IN_FLIGHT_MAX: usize = 16;
/// The minimum age at which a multipart upload is deleted if the replicated state does not know its file. A younger
/// upload may belong to a rename that is copying a persisted file, and the state does not know persisted files.
const UPLOAD_AGE_MIN: Duration = Duration::from_secs(24 * 60 * 60);
/// The most multipart uploads whose age is tracked. Any further uploads are tracked only after some of these are gone.
const UPLOADS_WATCHED_MAX: usize = 1 << 16;

/// The state that the rounds of recovery share.
#[derive(Default)]
pub(super) struct Recovery {
    claimed: Claimed,
    /// Locked by the round that sweeps.
    sweeps: tokio::sync::Mutex<Sweeps>,
}

/// The writes that a round is handling. Other rounds skip them.
type Claimed = Mutex<HashSet<FileKey>>;

#[derive(Default)]
struct Sweeps {
    /// The epoch of the ring at the last sweep.
    epoch: Option<Epoch>,
    uploads: UploadAges,
}

impl Recovery {
    pub(super) async fn round(&self, service: &Arc<Service>) {
        if service.leader.check_read_lease().is_err() {
            return;
        }
        settle_publications(service, &self.claimed).await;
        clean_aborted_writes(service, &self.claimed).await;
        let Ok(mut sweeps) = self.sweeps.try_lock() else { return };
        // Search for orphaned temporary files whenever the set of workers has changed, which a new `epoch` shows. A
        // departed worker may have left files that the master does not know of.
        let epoch = service.leader.state(|state| state.workers().ring().epoch);
        let is_due = sweeps.epoch != Some(epoch) || sweeps.uploads.is_any_old(service.leader.now_ms());
        if is_due && !service.leader.state(|state| state.identity().is_recovering()) {
            sweep_orphans(service, &mut sweeps.uploads).await;
            sweeps.epoch = Some(epoch);
        }
    }
}

/// Measures the age of each unfinished multipart upload from the first sweep that found it. The start time that the
/// store reports is not used, because the store's clock may be wrong.
#[derive(Default)]
struct UploadAges {
    /// For each upload that the last sweep has kept, the time at which it was first found, by the Raft log's clock.
    known: HashMap<(MountId, String), u64>,
    /// Like `known`, for the sweep in progress. It replaces `known` when that sweep ends.
    found: Mutex<HashMap<(MountId, String), u64>>,
}

impl UploadAges {
    /// Whether a sweep would find an old upload.
    fn is_any_old(&self, now_ms: u64) -> bool {
        self.known.values().any(|found_ms| is_old(*found_ms, now_ms))
    }

    /// Notes an upload that a sweep has found, and returns whether it is old.
    fn observe(&self, mount: MountId, upload_id: &str, now_ms: u64) -> bool {
        let key = (mount, upload_id.to_owned());
        let found_ms = self.known.get(&key).copied().unwrap_or(now_ms);
        let mut found = self.found.lock();
        if !is_old(found_ms, now_ms) && found.len() < UPLOADS_WATCHED_MAX {
            found.insert(key, found_ms);
        }
        is_old(found_ms, now_ms)
    }

    fn end_sweep(&mut self) {
        self.known = std::mem::take(self.found.get_mut());
    }
}

fn is_old(found_ms: u64, now_ms: u64) -> bool {
    Duration::from_millis(now_ms.saturating_sub(found_ms)) >= UPLOAD_AGE_MIN
}

/// An interrupted write with its staged data.
#[derive(Clone)]
struct UnfinishedWrite {
    file: FileKey,
    mount: MountId,
    record: Vec<u8>,
}

/// Settles publications whose worker is gone or has given up.
async fn settle_publications(service: &Arc<Service>, claimed: &Claimed) {
    let publications: Vec<UnfinishedWrite> = service.leader.state(|state| {
        let publication = |file: WrittenFile| match &state.tree().write_of(file)?.phase {
            Phase::Intent(intended) if !state.workers().is_live(intended.publisher) => {
                Some(UnfinishedWrite { file: file.key, mount: file.mount, record: intended.record.clone() })
            }
            _ => None,
        };
        let given_up = state.backlog().attempts().filter(|(_, attempt)| attempt.publisher.is_none());
        let given_up = given_up.filter_map(|(key, attempt)| {
            let mount = state.files().by_key(key)?.mount;
            Some(UnfinishedWrite { file: attempt.id, mount, record: attempt.record.clone() })
        });
        state.files().unsettled().filter_map(publication).chain(given_up).collect()
    });
    for_each_by_mount(publications, claimed, |write| settle_publication(service, write)).await;
}

async fn settle_publication(service: &Arc<Service>, write: UnfinishedWrite) -> ControlFlow<()> {
    let file = write.file;
    let (logged, outcome) = match settle_in_store(service, &write).await? {
        None => return ControlFlow::Continue(()),
        Some(Settled::Published(token)) => {
            (service.writes.publish_done(file, token.as_bytes().to_vec()).await, "the file was published")
        }
        Some(Settled::Absent | Settled::Unknowable) => {
            let logged = service.leader.propose(None, Change::PublishFailed { file }).await;
            service.writes.unlock_settled_attempts();
            (logged.map(drop), "the write has failed")
        }
    };
    match logged {
        Ok(()) => tracing::info!(%file, "settled a publication whose worker is gone: {outcome}"),
        Err(failure) => tracing::warn!(%file, %failure, "cannot log a settled publication; retrying"),
    }
    ControlFlow::Continue(())
}

/// Deletes the staged data of aborted writes. None of this data is visible in the under-store: a worker publishes a
/// file only after its intent to do so is logged, and `settle_publications` handles such writes.
async fn clean_aborted_writes(service: &Arc<Service>, claimed: &Claimed) {
    let aborted: Vec<UnfinishedWrite> = service.leader.state(|state| {
        let write = |(file, remains): (FileKey, &OrphanedUpload)| UnfinishedWrite {
            file,
            mount: remains.mount,
            record: remains.record.clone(),
        };
        state.orphaned_uploads().map(write).collect()
    });
    for_each_by_mount(aborted, claimed, |write| clean_aborted_write(service, write)).await;
}

async fn clean_aborted_write(service: &Arc<Service>, write: UnfinishedWrite) -> ControlFlow<()> {
    let file = write.file;
    match settle_in_store(service, &write).await? {
        None => return ControlFlow::Continue(()),
        Some(Settled::Absent | Settled::Unknowable) => {}
        Some(Settled::Published(_)) => {
            tracing::error!(%file, "an aborted write was published in its under-store without a logged intent");
        }
    }
    if let Err(failure) = service.leader.propose(None, Change::OrphanedUploadCleaned { file }).await {
        tracing::warn!(%file, %failure, "cannot log the cleanup of an aborted write; retrying");
    }
    ControlFlow::Continue(())
}

/// Calls `handle` concurrently for each write that no other round has claimed. If `handle` returns `Break`, no further
/// write of that mount is begun.
async fn for_each_by_mount<Handled: Future<Output = ControlFlow<()>>>(
    mut writes: Vec<UnfinishedWrite>,
    claimed: &Claimed,
    handle: impl Fn(UnfinishedWrite) -> Handled,
) {
    writes.retain(|write| claimed.lock().insert(write.file));
    writes.sort_by_key(|write| write.mount);
    let handle = &handle;
    let mounts = writes.chunk_by(|first, next| first.mount == next.mount).map(|writes| async move {
        for group in writes.chunks(WRITES_IN_FLIGHT_MAX).take(WRITES_PER_ROUND_MAX / WRITES_IN_FLIGHT_MAX) {
            if join_all(group.iter().cloned().map(handle)).await.iter().any(ControlFlow::is_break) {
                break;
            }
        }
        for write in writes {
            claimed.lock().remove(&write.file);
        }
    });
    join_all(mounts).await;
}

/// Finds out whether a write was published, and if it was not, makes sure that it cannot be published later. Returns
/// `Continue(None)` if the outcome of this write cannot be determined now, and `Break` if the mount's store is
/// unavailable.
async fn settle_in_store(service: &Service, write: &UnfinishedWrite) -> ControlFlow<(), Option<Settled>> {
    let file = write.file;
    let store = service.leader.stores.get(write.mount).and_then(|mounted| mounted.open().cloned());
    let Some(store) = store else { return ControlFlow::Break(()) };
    let record = match StagedRecord::decode(&write.record) {
        Ok(record) => record.imported(service.leader.now_ms()),
        Err(error) => {
            tracing::error!(%file, %error, "cannot decode the record of a staged write; leaving its data in place");
            return ControlFlow::Continue(None);
        }
    };
    match store.settle(&record).await {
        Ok(settled) => ControlFlow::Continue(Some(settled)),
        // The store has refused the file, and now refuses the check too, as after a change of keys.
        Err(error)
            if error.status() == Status::PermissionDenied
                && record.body == (StagedBody::Small { publish_by_ms: 0 }) =>
        {
            ControlFlow::Continue(Some(Settled::Absent))
        }
        Err(error) => {
            tracing::warn!(%file, %error, "cannot settle a staged write yet; retrying");
            match error.status() {
                Status::TimedOut | Status::Unavailable => ControlFlow::Break(()),
                _ => ControlFlow::Continue(None),
            }
        }
    }
}

/// Deletes temporary files and uploads of this cluster's files that the state does not know.
async fn sweep_orphans(service: &Arc<Service>, uploads: &mut UploadAges) {
    let ages = &*uploads;
    join_all(service.leader.stores.all().into_iter().map(|mounted| async move {
        let Some(store) = mounted.open().cloned().filter(|store| store.capabilities().writes) else { return };
        let is_known = |FileId(id)| {
            // If this master has lost its read lease, treat every file as known. A new leader may have created files
            // that this master's state lacks.
            service.leader.check_read_lease().is_err()
                || !service.leader.state(|state| state.identity().is_own_key(FileKey(id)))
                || service.writes.is_attempt(FileKey(id))
                || service.leader.state(|state| state.files().by_key(FileKey(id)).is_some())
        };
        let is_old = |upload_id: &str| ages.observe(mounted.id, upload_id, service.leader.now_ms());
        let is_orphan = |remnant: &OrphanedWrite| is_orphaned(remnant, is_known, is_old);
        match store.sweep(&is_orphan).await {
            Ok(swept) if swept.removed > 0 => {
                tracing::info!(mount = %mounted.path, removed = swept.removed, "deleted orphaned temporary files");
            }
            Ok(_) => {}
            Err(error) => tracing::warn!(mount = %mounted.path, %error, "cannot delete orphaned temporary files"),
        }
    }))
    .await;
    uploads.end_sweep();
}

/// Whether a temporary file or upload belongs to a write that will never finish, and so can be deleted. `is_known` must
/// also return true for the files of other clusters. An upload without a file id is kept, because it may belong to
/// another program.
fn is_orphaned(remnant: &OrphanedWrite, is_known: impl Fn(FileId) -> bool, is_old: impl Fn(&str) -> bool) -> bool {
    match remnant {
        OrphanedWrite::Temp { file_id, .. } => !is_known(*file_id),
        OrphanedWrite::Upload { file_id: Some(file_id), upload_id, .. } => !is_known(*file_id) && is_old(upload_id),
        OrphanedWrite::Upload { file_id: None, .. } => false,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use citius_understore::StorePath;

    /// Regression test for two bugs. At first, uploads of unknown files were never deleted, nor were the segments of
    /// replaced large objects on Swift. Later they were deleted at once if the store's clock was a day behind.
    #[test]
    fn uploads_of_unknown_files_are_orphaned_a_day_after_they_were_found() {
        const DAY_MS: u64 = 24 * 60 * 60 * 1000;
        let known = FileId([1; 16]);
        let unknown = FileId([2; 16]);
        let mut ages = UploadAges::default();
        let upload = |file_id| OrphanedWrite::Upload {
            path: StorePath::parse("f").unwrap(),
            upload_id: "id".into(),
            file_id,
            begun_ms: 1,
        };
        let temporary = |file_id| OrphanedWrite::Temp { file_id, mtime_ms: 1 };
        let remnants = [upload(Some(unknown)), upload(Some(known)), upload(None), temporary(unknown), temporary(known)];
        for (now_ms, is_old) in [(9 * DAY_MS, false), (10 * DAY_MS - 1, false), (10 * DAY_MS, true)] {
            assert_eq!(ages.is_any_old(now_ms), is_old);
            let is_orphan = |remnant| is_orphaned(remnant, |id| id == known, |id| ages.observe(MountId(1), id, now_ms));
            assert_eq!(remnants.each_ref().map(is_orphan), [is_old, false, false, true, false]);
            ages.end_sweep();
        }
        assert!(!ages.is_any_old(u64::MAX), "an upload that stays is not swept again and again");
    }
}
