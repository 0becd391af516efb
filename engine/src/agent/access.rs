//! Checks whether this worker can use the under-store of each mount. If it cannot, the reason (the mount's *fault*) is
//! reported to the master.
//!
//! - For a local-folder under-store, the master confirms that it sees the same directory as this worker. This check
//!   runs regularly, after a change of leader, and before a write if the directory was replaced.
//! - Any other under-store runs its own health check if it could not be opened. If other workers exist, it also does so
//!   after a request has failed or gone unanswered. A lone worker does so only to close an open circuit breaker.
//!
//! A failed check is repeated until it succeeds. Meanwhile this worker reads the mount through other workers, and the
//! master assigns the mount's writes to them.

use super::master::unexpected_outcome;
use super::peers::{PeerRequest, shard_for};
use super::{PEER_TIMEOUT, SharedWorkerState};
use crate::error::stopping;
use bytes::Bytes;
use citius_understore::{Folder, UnderStore};
use citius_wire::{
    AccessReport, BreakerState, Claims, Failure, FileKey, FolderComparison, FolderId, FolderSample, MountId, Operation,
    Outcome, ReadMode, Status,
};
use futures::future::join_all;
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

/// How often the worker reports unusable under-stores to the master, and starts the access checks that are due.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How often an under-store that this worker cannot use is checked again.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How often the worker confirms that a healthy local-folder under-store is still the directory that the master sees.
const COMPARE_INTERVAL: Duration = Duration::from_secs(5);
/// Time limit for the check of a store, and for a request to the master.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a failed read waits for the under-store's health check, before it is retried through other workers.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a starting worker waits for its first checks of access to the under-stores.
const FIRST_CHECKS_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of other workers that are asked, one after another, to read from an under-store on this worker's
/// behalf. A worker that also lacks access refuses at once, so trying many is cheap.
const RELAYS_MAX: usize = 16;

/// Tracks whether this worker can use the under-store of one mount.
#[derive(Default)]
pub(crate) struct Access {
    findings: Mutex<Findings>,
    /// Locked while a check runs. Holds the time at which the last check started, and whether that check found out if
    /// the store is usable. A request that has waited for the lock uses these to decide whether it can reuse the
    /// outcome of that check instead of running its own.
    checking: tokio::sync::Mutex<Option<(Instant, bool)>>,
}

#[derive(Default)]
struct Findings {
    fault: Option<String>,
    proof: Option<Proof>,
}

/// Records that this worker and the master were found to see the same directory for a local-folder under-store. Holds
/// the id that the directory has for each of them.
#[derive(Clone, Copy)]
struct Proof {
    own: FolderId,
    master: FolderId,
}

impl Access {
    pub(super) fn fault(&self) -> Option<String> {
        self.findings.lock().fault.clone()
    }

    /// Whether the last comparison has shown that the master sees the same folder.
    pub(super) fn has_proof(&self) -> bool {
        let findings = self.findings.lock();
        findings.fault.is_none() && findings.proof.is_some()
    }

    fn is_proven(&self, folder: FolderId) -> bool {
        let findings = self.findings.lock();
        findings.fault.is_none() && findings.proof.is_some_and(|proof| proof.own == folder)
    }
}

/// Runs the first access checks of the under-stores and reports the results, so that the master sends this worker no
/// writes for one that it cannot use. Returns the background task that runs the later checks.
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
    /// Returns the under-store of a mount. Fails for a local-folder under-store if this worker and the master see
    /// different directories. A write calls this before it creates its temporary file and again before it publishes the
    /// file, because the directory may be replaced in between.
    pub(super) async fn store_to_write(self: &Arc<Self>, mount: MountId) -> Result<Arc<dyn UnderStore>, Failure> {
        let store = self.store(mount).await?;
        let Some(folder) = store.folder() else { return Ok(store) };
        let id = folder.id().await.map_err(|error| error.to_failure("opening", store.uri()))?;
        if !self.view().access(mount).is_some_and(|access| access.is_proven(id)) {
            self.start_check(mount).await.map_err(|_| stopping())??;
        }
        Ok(store)
    }

    /// Called after a read has failed with `status`. Checks whether this worker has lost access to the mount's
    /// under-store, and returns the reason if so.
    ///
    /// `VersionChanged` always causes a check, because it may mean that the directory of a local-folder under-store was
    /// replaced. Other errors cause a check only if the cluster has other workers.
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

    /// Asks another worker to read a range from the under-store on this worker's behalf. The range is within one block.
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
            match self.peers.read(&self.cache, &peer, &request, range.clone()).await {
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
            let is_silent = || {
                store.map(|store| store.traffic()).is_some_and(|traffic| {
                    !traffic.silence_reason().is_empty()
                        && (self.has_peers() || traffic.totals().breaker != BreakerState::Closed)
                })
            };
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

    /// Checks access to a mount's under-store. The check runs as a separate task, so that its probe file is removed
    /// even if the caller is cancelled. The task fails if the under-store is unusable or could not be checked.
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
            access.findings.lock().fault.clone_from(&fault);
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
        let fault = match timeout(CHECK_TIMEOUT, store.check()).await {
            Ok(checked) => checked.err().map(|error| error.to_string()),
            Err(_) => Some(format!("{} did not answer within {CHECK_TIMEOUT:?}", store.uri())),
        };
        Ok(if self.has_peers() || access.fault().is_some() { fault } else { None })
    }

    fn reopen(&self, mount: MountId) {
        let _view_update = self.view_update.lock();
        let next = self.view().reopened(mount);
        if next.store(mount).is_ok() {
            *self.view.write() = Arc::new(next);
            self.shards.notify_view();
        }
    }

    /// Checks that this worker and the master see the same directory for a local-folder under-store. Returns a
    /// description of the problem if not. Fails if the master cannot compare them now.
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
        let same_as = access.findings.lock().proof.filter(|proof| proof.own == own).map(|proof| proof.master);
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
            // This worker and the master both see an empty read-only directory. These could be different directories,
            // so do not record a match. Do not report a problem either, since nothing can be read or written.
            if is_empty && master.is_some() {
                return Ok(None);
            }
        }
        let Some(master) = master else {
            return Ok(Some(format!(
                "{} on {} is not the folder that the master has at this path: mount the same file system there",
                store.uri(),
                self.registration.member.host
            )));
        };
        access.findings.lock().proof = Some(Proof { own, master });
        Ok(None)
    }

    /// Asks the master whether it sees the same under-store directory as this worker. If so, returns the master's id
    /// for the directory.
    async fn ask_master(&self, comparison: FolderComparison) -> Result<Option<FolderId>, Failure> {
        match self.master.operate(Operation::CompareFolder(Box::new(comparison)), CHECK_TIMEOUT).await? {
            Outcome::SameFolder(master) => Ok(master.map(|id| *id)),
            other => Err(unexpected_outcome(&other, FileKey([0; 16]))),
        }
    }

    /// Tells the master which under-stores this worker cannot use. The report is repeated while there are any, because
    /// masters keep it only in memory. `is_reported` says whether the master may still have an earlier report to clear.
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
