//! Checks whether this worker can use the under-store of each mount, and reports the mounts with a *fault* to the
//! master.
//!
//! | store | the check | when |
//! |---|---|---|
//! | a folder | the master confirms that it has the same folder | regularly; with a new leader; before a write, if the folder has changed |
//! | any other | the store's own | after a request has failed, if there are other workers; never while all is well |
//!
//! A mount with a fault is checked until it has none. Meanwhile other workers relay its reads, and the master gives its
//! writes to them.

use super::master::unexpected_outcome;
use super::peers::{PeerRequest, shard_for};
use super::{PEER_TIMEOUT, SharedWorkerState};
use bytes::Bytes;
use citius_understore::{Folder, UnderStore};
use citius_wire::{
    AccessReport, Claims, Failure, FileKey, FolderComparison, FolderId, FolderSample, MountId, Operation, Outcome,
    ReadMode, Status,
};
use futures::future::join_all;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

/// How often faults are reported, and checks that are due are started.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How often a mount with a fault is checked.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How often a folder without a fault is compared with the master's, which may have changed.
const COMPARE_INTERVAL: Duration = Duration::from_secs(5);
/// Time limit for the check of a store, and for a request to the master.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a failed read waits for a check, before it tries other workers.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a starting worker waits for its first checks.
const FIRST_CHECKS_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of workers that are asked to relay one read. Workers with the same fault refuse at once.
const RELAYS_MAX: usize = 16;

/// The state of the checks of one mount.
#[derive(Default)]
pub(crate) struct Access {
    findings: Mutex<Findings>,
    /// Held during a check. It contains the start time of the last check and whether that check had a result, so that
    /// concurrent requests share a check.
    checking: tokio::sync::Mutex<Option<(Instant, bool)>>,
}

#[derive(Default)]
struct Findings {
    fault: Option<String>,
    proof: Option<Proof>,
}

/// Two ids that were found to name the same folder.
#[derive(Clone, Copy)]
struct Proof {
    own: FolderId,
    master: FolderId,
}

impl Access {
    pub(super) fn fault(&self) -> Option<String> {
        self.findings().fault.clone()
    }

    fn is_proven(&self, folder: FolderId) -> bool {
        let findings = self.findings();
        findings.fault.is_none() && findings.proof.is_some_and(|proof| proof.own == folder)
    }

    fn findings(&self) -> MutexGuard<'_, Findings> {
        self.findings.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Checks all mounts once, so that the first writes already avoid this worker if it has a fault. Returns the task that
/// runs the later checks.
pub(crate) async fn run_access_checks(worker_state: Arc<SharedWorkerState>) -> JoinHandle<()> {
    let mut leader = worker_state.master.named_cluster.subscribe();
    let mut is_reported = false;
    let _ = timeout(FIRST_CHECKS_TIMEOUT, join_all(worker_state.start_due_checks(false))).await;
    let _ = timeout(FIRST_CHECKS_TIMEOUT, worker_state.report_faults(&mut is_reported)).await;
    tokio::spawn(async move {
        loop {
            let is_new_leader = tokio::select! {
                () = sleep(REPORT_INTERVAL) => false,
                () = worker_state.access_changed.notified() => false,
                _ = leader.changed() => true,
            };
            worker_state.start_due_checks(is_new_leader);
            worker_state.report_faults(&mut is_reported).await;
        }
    })
}

impl SharedWorkerState {
    /// Returns the under-store of a mount, but fails if it is a different folder from the master's. A write calls this
    /// before it stages its file and again before it logs its intent, because the folder may be replaced in between.
    pub(super) async fn store_to_write(self: &Arc<Self>, mount: MountId) -> Result<Arc<dyn UnderStore>, Failure> {
        let store = self.store(mount).await?;
        let Some(folder) = store.folder() else { return Ok(store) };
        let id = folder.id().await.map_err(|error| error.to_failure("opening", store.uri()))?;
        if !self.view().access(mount).is_some_and(|access| access.is_proven(id)) {
            let stopping = |_| Failure::new(Status::Unavailable, "the worker is stopping");
            self.start_check(mount).await.map_err(stopping)??;
        }
        Ok(store)
    }

    /// The fault of a mount, after a read from it has failed with `status`.
    pub(crate) async fn diagnose(self: &Arc<Self>, mount: MountId, status: Status) -> Option<String> {
        if status == Status::VersionChanged {
            self.store_to_write(mount).await.err()?;
        } else if !self.has_peers() {
            return None;
        } else if timeout(DIAGNOSIS_TIMEOUT, self.start_check(mount)).await.is_err() {
            return Some("the under-store does not answer".to_owned());
        }
        self.view().fault(mount)
    }

    /// Reads a range within one block through another worker.
    ///
    /// # Errors
    /// `VersionChanged` or `NoSpace`, which any worker would answer; else `Unavailable`.
    pub(crate) async fn read_relayed(
        &self,
        claims: &Claims,
        range: Range<u64>,
        mode: ReadMode,
    ) -> Result<Bytes, Failure> {
        let view = self.view();
        let index = (range.start / u64::from(claims.block_bytes)) as u32;
        let mut others: Vec<_> = view.ring.members.iter().filter(|member| member.worker != self.worker).collect();
        let first = claims.place.0.wrapping_add(index.into()).checked_rem(others.len() as u64);
        others.rotate_left(first.unwrap_or(0) as usize);
        let request = PeerRequest { claims, key: self.signing_key()?, mode, timeout: PEER_TIMEOUT };
        let deadline = Instant::now() + PEER_TIMEOUT;
        for member in others.into_iter().take(RELAYS_MAX) {
            let peer = shard_for(member, claims.place, index);
            match self.peers.read(&peer, &request, range.clone()).await {
                Err(failure) if !matches!(failure.status, Status::VersionChanged | Status::NoSpace) => {
                    tracing::debug!(%failure, "another worker cannot relay a read");
                }
                read => return read,
            }
            if Instant::now() > deadline {
                break;
            }
        }
        Err(Failure::new(Status::Unavailable, "no other worker can use the under-store"))
    }

    fn has_peers(&self) -> bool {
        self.view().ring.members.len() > 1
    }

    fn start_due_checks(self: &Arc<Self>, is_new_leader: bool) -> Vec<JoinHandle<Result<(), Failure>>> {
        let view = self.view();
        let is_due = |&(mount, access): &(MountId, &Arc<Access>)| {
            let store = view.store(mount).ok();
            let is_folder = store.is_some_and(|store| store.folder().is_some());
            let is_silent =
                || self.has_peers() && store.is_some_and(|store| !store.traffic().silence_reason().is_empty());
            let interval = if is_folder && is_new_leader {
                Duration::ZERO
            } else if view.fault(mount).is_some() || is_silent() {
                RETRY_INTERVAL
            } else if is_folder {
                COMPARE_INTERVAL
            } else {
                return false;
            };
            access.checking.try_lock().is_ok_and(|last| last.is_none_or(|(at, _)| at.elapsed() >= interval))
        };
        view.accesses().filter(is_due).map(|(mount, _)| self.start_check(mount)).collect()
    }

    /// Checks a mount in a task of its own, so that a caller that gives up leaves no sample behind. The task fails with
    /// the fault, or with the reason why the check was not possible.
    fn start_check(self: &Arc<Self>, mount: MountId) -> JoinHandle<Result<(), Failure>> {
        let worker_state = Arc::clone(self);
        let requested = Instant::now();
        self.runtime.spawn(async move {
            let Some(access) = worker_state.view().access(mount).cloned() else { return Ok(()) };
            let mut last = access.checking.lock().await;
            let known = access.fault();
            let fault = if last.is_some_and(|(at, has_result)| at > requested && (has_result || known.is_some())) {
                known.clone()
            } else {
                let (_, has_result) = last.insert((Instant::now(), false));
                worker_state.find_fault(mount, &access).await.inspect(|_| *has_result = true)?
            };
            access.findings().fault.clone_from(&fault);
            if known.is_some() != fault.is_some() {
                match &fault {
                    Some(fault) => tracing::warn!(%mount, "this worker cannot use an under-store: {fault}"),
                    None => tracing::warn!(%mount, "this worker can use an under-store again"),
                }
                worker_state.access_changed.notify_one();
            }
            fault.map_or(Ok(()), |fault| Err(Failure::new(Status::UnderStore, fault)))
        })
    }

    async fn find_fault(self: &Arc<Self>, mount: MountId, access: &Access) -> Result<Option<String>, Failure> {
        if self.view().store(mount).is_err() {
            let worker_state = Arc::clone(self);
            // Opening the store may block on files, so it runs on a blocking thread. If it panics, the store stays
            // closed.
            let _ = tokio::task::spawn_blocking(move || worker_state.reopen(mount)).await;
        }
        let store = match self.view().store(mount) {
            Ok(store) => Arc::clone(store),
            Err(failure) => return Ok(Some(failure.message)),
        };
        if let Some(folder) = store.folder() {
            return self.compare_folder(mount, &*store, &folder, access).await;
        }
        Ok(match timeout(CHECK_TIMEOUT, store.check()).await {
            Ok(checked) => checked.err().map(|error| error.to_string()),
            Err(_) => Some(format!("{} did not answer within {CHECK_TIMEOUT:?}", store.uri())),
        })
    }

    fn reopen(&self, mount: MountId) {
        let _view_update = self.view_update.lock().unwrap_or_else(PoisonError::into_inner);
        let next = self.view().reopened(mount);
        if next.store(mount).is_ok() {
            *self.view.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(next);
            self.shards.notify_view();
        }
    }

    /// Compares this worker's folder with the master's, and returns the fault if there is one. Fails if the master
    /// cannot compare them now.
    async fn compare_folder(
        &self,
        mount: MountId,
        store: &dyn UnderStore,
        folder: &Folder,
        access: &Access,
    ) -> Result<Option<String>, Failure> {
        let own = match folder.id().await {
            Ok(own) => own,
            Err(error) => return Ok(Some(error.to_string())),
        };
        let same_as = access.findings().proof.filter(|proof| proof.own == own).map(|proof| proof.master);
        let worker = self.worker;
        let incarnation = self.incarnation;
        let comparison = FolderComparison { worker, incarnation, mount, folder: own, same_as, sample: None };
        let mut master = self.ask_master(comparison.clone()).await?;
        if master.is_none() {
            let sample = match folder.take_sample(store.capabilities().writes).await {
                Ok(sample) => sample,
                Err(error) => return Ok(Some(error.to_string())),
            };
            let answer = self.ask_master(FolderComparison { sample: Some(sample.clone()), ..comparison }).await;
            let is_empty = sample == FolderSample::Empty;
            if let Err(error) = folder.remove_sample(sample).await {
                tracing::warn!(%mount, %error, "cannot remove the file by which a folder was compared");
            }
            master = answer?;
            if folder.id().await.ok() != Some(own) {
                return Err(Failure::new(Status::Unavailable, format!("{} was just replaced: try again", store.uri())));
            }
            // Two empty folders may still be different folders. That is harmless, since nothing can be read from them
            // or written to them.
            if is_empty && master.is_some() {
                return Ok(None);
            }
        }
        let Some(master) = master else {
            return Ok(Some(format!(
                "{} on {} is not the folder that the master has at this path: mount the same file system there",
                store.uri(),
                self.member.host
            )));
        };
        access.findings().proof = Some(Proof { own, master });
        Ok(None)
    }

    /// Asks the master to compare the folders. Returns the id of the master's folder if both are the same.
    async fn ask_master(&self, comparison: FolderComparison) -> Result<Option<FolderId>, Failure> {
        match self.master.operate(Operation::CompareFolder(Box::new(comparison)), CHECK_TIMEOUT).await? {
            Outcome::SameFolder(master) => Ok(master.map(|id| *id)),
            other => Err(unexpected_outcome(&other, FileKey([0; 16]))),
        }
    }

    /// Reports the faults of mounts to the master. The report is repeated while there are faults, because masters keep
    /// it only in memory. `is_reported` says whether the master may still have a fault on record.
    async fn report_faults(&self, is_reported: &mut bool) {
        let view = self.view();
        let faults: Vec<_> = view.accesses().filter_map(|(mount, _)| Some((mount, view.fault(mount)?))).collect();
        let has_faults = !faults.is_empty();
        *is_reported |= has_faults;
        if *is_reported {
            let report = AccessReport { worker: self.worker, incarnation: self.incarnation, faults };
            let sent = self.master.operate(Operation::ReportAccess(Box::new(report)), Duration::ZERO).await;
            *is_reported = has_faults || sent.is_err();
        }
    }
}
