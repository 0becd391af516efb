//! Information about the cluster and its mounts for clients, HTTP and metrics. It contains no secrets.

use std::net::IpAddr;
use std::time::Instant;

use citius_understore::Traffic;
use citius_wire::{
    Account, BacklogInfo, BreakerState, CLIENT_USER, CacheRule, ClusterId, ClusterInfo, DeviceState, Failure, MountId,
    MountInfo, MountTraffic, NamespacePath, Status, Usage, WorkerInfo, shell_operand,
};

use super::Cluster;
use crate::callers::Viewer;
use crate::flusher::status::BacklogScope;
use crate::leader::registry::LastSeen;
use crate::leader::{Leader, RELEASE, wall_ms};
use crate::mounts::access::some_of;
use crate::state::{Presence, State};
use crate::stores::table::Mounted;
use crate::view::Fault;

/// The most files that a status request checks for data loss. The number is limited because the state is locked during
/// the check. A sample of this size very likely has blocks on every worker, so it reveals the loss of any worker.
const LOST_SEARCH_FILES_MAX: usize = 16_384;
/// Limit for the mounts or S3 access keys that one warning names, and for the warnings about write-back queues.
const NAMED_MAX: usize = 8;

impl Cluster {
    /// Information about all mounts.
    pub(crate) fn mount_infos(&self, viewer: Viewer<'_>) -> Vec<MountInfo> {
        let traffic = self.leader.registry.traffic();
        let info_of = |mounted: &Mounted| {
            let mut info = self.describe(mounted, traffic.get(&mounted.id));
            if !info.traffic.breaker_reason.is_empty() {
                info.traffic.breaker_reason = viewer.cause(&info.traffic.breaker_reason);
            }
            MountInfo { failure: mounted.store_failure(viewer), ..info }
        };
        self.leader.stores.all().iter().map(|mounted| info_of(mounted)).collect()
    }

    /// Information about one mount.
    pub(crate) fn mount_info(&self, id: MountId) -> Result<MountInfo, Failure> {
        let removed = || Failure::new(Status::NotFound, format!("mount {id} has been removed"));
        let mounted = self.leader.stores.get(id).ok_or_else(removed)?;
        Ok(self.describe(&mounted, self.leader.registry.traffic().get(&id)))
    }

    /// Information about the cluster, with its warnings.
    pub(crate) fn cluster_info(&self, viewer: Viewer<'_>) -> ClusterInfo {
        let (cluster, epoch, inodes, workers) = self.leader.state(|state| {
            let cluster = state.identity().cluster().unwrap_or(ClusterId([0; 16]));
            let workers = Vec::from_iter(state.workers().iter().cloned());
            (cluster, state.workers().ring().epoch, state.tree().inode_count() as u64, workers)
        });
        let now = Instant::now();
        let workers: Vec<WorkerInfo> = workers
            .into_iter()
            .map(|worker| {
                let id = worker.member.worker;
                let incarnation = worker.member.incarnation;
                let last_seen = self.leader.registry.last_seen(id, incarnation, now);
                let LastSeen { ago, mut counters, devices, view_version } =
                    last_seen.unwrap_or_else(|| LastSeen { ago: now - self.leader.started, ..LastSeen::default() });
                // Until the worker's first heartbeat, use the memory size from its registration.
                if counters.memory_capacity_bytes == 0 {
                    counters.memory_capacity_bytes = worker.memory_bytes;
                }
                WorkerInfo {
                    worker: id,
                    incarnation,
                    data_address: worker.member.data_address,
                    shards: worker.member.shards,
                    backing: worker.backing,
                    live: worker.live,
                    seen_ms_ago: millis(ago),
                    counters,
                    devices,
                    view_version,
                }
            })
            .collect();
        let mounts = self.mount_infos(viewer);
        // Report the wall-clock time. The timestamp of a sign-in link is computed from this value, and is later checked
        // against the wall clock.
        let now_ms = wall_ms();
        let backlog = BacklogInfo {
            now_ms,
            ..self.flusher.backlog_info(&NamespacePath::root(), u64::MAX, BacklogScope::All, viewer)
        };
        let interfaces = self.interfaces.lock().totals(self.leader.now_ms());
        ClusterInfo {
            interfaces,
            reads: self.leader.registry.reads(),
            prediction: self.leader.registry.prediction(&self.leader.current_ring()),
            cluster,
            release: RELEASE.to_owned(),
            epoch,
            view_version: self.leader.state(|state| state.view_version()),
            rpc_address: self.leader.config.addresses.rpc.clone(),
            http_address: self.leader.config.addresses.http.clone(),
            uptime_ms: millis(self.leader.started.elapsed()),
            applied_index: self.leader.raft().metrics().applied_next_index,
            inodes,
            warnings: self.warnings(&workers, &mounts, &backlog, viewer),
            backlog,
            workers,
            mounts,
        }
    }

    fn warnings(
        &self,
        workers: &[WorkerInfo],
        mounts: &[MountInfo],
        backlog: &BacklogInfo,
        viewer: Viewer<'_>,
    ) -> Vec<String> {
        let mut warnings = Vec::new();
        if let Err(failure) = self.leader.check_read_lease() {
            warnings.push(failure.message);
        }
        warnings.extend(super::masters::warnings(&super::masters::health(self.leader.raft())));
        warnings.extend(self.cut_off_warning.lock().clone());
        warnings.extend(self.masters.recovery_warning());
        warnings.extend(self.standbys.warning());
        if !workers.iter().any(|worker| worker.live) {
            warnings.push("no worker is in the ring: nothing can be read or written; start `citius worker`".to_owned());
        }
        warnings.extend(workers.iter().filter_map(|worker| self.hang_warning(worker, viewer)));
        warnings.extend(workers.iter().filter(|worker| worker.live).flat_map(device_warnings));
        warnings.extend(self.leader.state(|state| loss_warning(&self.leader, state, viewer)));
        warnings.extend(self.writes.copy_warnings(viewer));
        warnings.extend(mounts.iter().filter_map(|MountInfo { path, degraded_reason, .. }| {
            let reason = degraded_reason.as_ref()?;
            Some(format!(
                "the mount at {path} is degraded, retrying: {reason}; run `citius mount check {}`",
                shell_operand(&path)
            ))
        }));
        warnings.extend(mounts.iter().filter_map(|mount| self.store_warning(mount, viewer)));
        warnings.extend(self.leader.stores.all().iter().filter(|mounted| mounted.outage.serves_stale()).map(|mounted| {
            let path = &mounted.path;
            format!(
                "the under-store of {path} is away, so cached files and listings are served although they may be outdated; run \
                 `citius mount check {}`", shell_operand(&path))
        }));
        warnings.extend(self.flusher.conflict_warning(viewer).into_iter().chain(self.mounts.event_queue_warnings()));
        warnings.extend(self.flusher.index_warnings(viewer));
        if let Some(failure) = &backlog.failure {
            warnings
                .push(format!("retrying {} of the files in the backlog; last error: {failure}; test their mount with `citius mount check --write PATH`", backlog.failing_files));
        }
        warnings.extend(self.writer_warnings(workers));
        let now_ms = self.leader.now_ms();
        warnings.extend(self.interfaces.lock().queue_warnings(viewer, now_ms).take(NAMED_MAX));
        warnings.extend(self.masters.clock_warnings());
        if viewer.is_superuser() {
            warnings.extend(self.leader.state(open_warnings));
        }
        let (intents, unsettled, remains) = self.leader.state(|state| {
            (state.intents().iter().count(), state.files().unsettled().count(), state.orphaned_uploads().count())
        });
        let in_progress = [
            (intents, ["namespace change waits for its under-store", "namespace changes wait for their under-stores"]),
            (unsettled, ["file is being published", "files are being published"]),
            (remains, ["aborted write awaits cleanup in its store", "aborted writes await cleanup in their stores"]),
        ];
        for (count, [one, many]) in in_progress.into_iter().filter(|(count, _)| *count > 0) {
            warnings.push(format!("{}{count} {}", ClusterInfo::IN_PROGRESS, if count == 1 { one } else { many }));
        }
        warnings
    }

    fn store_warning(
        &self,
        MountInfo { mount, path, uri, traffic, .. }: &MountInfo,
        viewer: Viewer<'_>,
    ) -> Option<String> {
        // If the master can reach the store, the problem lies with some workers, so the warning names their faults.
        let reached = self.leader.stores.get(*mount).filter(|mounted| {
            mounted.open().is_some_and(|store| store.traffic().silence_reason().is_empty())
                && !matches!(mounted.fault(), Some(Fault::CheckFails(_)))
                && !mounted.is_home_root
        });
        if let Some(faults) = reached.and_then(|mounted| self.mounts.describe_faults(&mounted, viewer)) {
            return Some(faults);
        }
        if traffic.breaker == BreakerState::Closed {
            return self.leader.stores.get(*mount)?.store_warning(viewer);
        }
        Some(format!(
            "the under-store of {path} ({uri}) does not answer; only occasional probes are sent to it. Last error: {}; check \
             that it runs and can be reached",
            traffic.breaker_reason
        ))
    }

    /// Whether a worker of the ring has missed half of the heartbeats that end its membership.
    pub(crate) fn is_silent(&self, worker: &WorkerInfo) -> bool {
        worker.live && worker.seen_ms_ago > millis(self.worker_timeout() / 2)
    }

    /// The address of a client that gets no answer from a worker of the ring.
    pub(crate) fn passed_by(&self, worker: &WorkerInfo) -> Option<IpAddr> {
        if worker.live { self.leader.registry.passed_by(worker.worker, Instant::now()) } else { None }
    }

    fn hang_warning(&self, worker: &WorkerInfo, viewer: Viewer<'_>) -> Option<String> {
        let address = &worker.data_address;
        if self.is_silent(worker) {
            return Some(format!(
                "the worker at {address} sends no heartbeats, and will leave the ring unless it answers; check its host and \
                 network"
            ));
        }
        let client = viewer.cause(&self.passed_by(worker)?);
        Some(format!(
            "clients get no answer from the worker at {address}, so their reads pass it by and are not cached. The last was \
             at {client}; check the worker's load and its `--advertise`, and run `citius doctor` on that client's machine"
        ))
    }

    /// Returns warnings about writers that are blocked, either by a mount's backlog of unpersisted files or by a
    /// worker's lack of memory.
    fn writer_warnings(&self, workers: &[WorkerInfo]) -> Vec<String> {
        let mut warnings: Vec<_> = self.leader.state(|state| {
            let full = state.mounts().iter().filter_map(|mount| self.flusher.full_backlog(state, mount));
            let advice = "raise --backlog-limit, or write with cache-through";
            full.map(|full| format!("{full}, so new async-through writers wait there; {advice}")).collect()
        });
        warnings.extend(workers.iter().filter(|worker| worker.live).filter_map(|worker| {
            let count = self.leader.registry.waiting_writers(worker.worker);
            let address = &worker.data_address;
            (count > 0).then(|| {
                format!(
                    "writers wait for memory on the worker at {address}, {count} at present; write fewer files at once, or \
                     give it more --memory"
                )
            })
        }));
        warnings
    }

    /// Returns the total capacity of all cache tiers, and the bytes that each user has pinned in them.
    pub(crate) fn pinned_bytes(&self) -> (u64, Usage) {
        let registry = &self.leader.registry;
        let used = registry.bytes_by_rule(&self.leader.current_ring());
        let workers =
            self.leader.state(|state| Vec::from_iter(state.workers().iter().filter(|worker| worker.live).cloned()));
        let seen = workers
            .iter()
            .filter_map(|worker| registry.last_seen(worker.member.worker, worker.member.incarnation, Instant::now()));
        let devices = seen.flat_map(|seen| seen.devices).map(|device| device.capacity_bytes);
        let capacity_bytes = workers.iter().map(|worker| worker.memory_bytes).chain(devices).sum();
        let charge = |pin: CacheRule| {
            Some((pin.pinned_by.map_or(Account::CLUSTER, |user| user.account()), *used.get(&(pin.mount, pin.path))?))
        };
        (
            capacity_bytes,
            self.leader.state(|state| state.cache_rules().filter(|rule| rule.is_pinned).filter_map(charge).collect()),
        )
    }

    fn describe(&self, mounted: &Mounted, worker_traffic: Option<&MountTraffic>) -> MountInfo {
        let totals = mounted.traffic().map(Traffic::totals).unwrap_or_default();
        let mut traffic = MountTraffic { mount: mounted.id, ..totals };
        traffic.saved_requests += self.resolver.view.cache.saved_requests(mounted.id);
        if let Some(worker_traffic) = worker_traffic {
            traffic.add(worker_traffic);
        }
        MountInfo {
            mount: mounted.id,
            degraded_reason: mounted.open().is_none().then(|| mounted.reason_not_open()),
            path: mounted.path.as_str().to_owned(),
            uri: mounted.uri_shown.clone(),
            options: mounted.options_shown.clone(),
            read_only: !mounted.is_writable(),
            sync_interval_ms: mounted.sync_interval_ms,
            traffic: Box::new(traffic),
            failure: None,
            inherits_permissions: self.leader.state(|state| state.users().inherits_permissions()),
            is_default_root: mounted.is_home_root,
            holds_back: self.flusher.can_hold_back(mounted),
            scratch: self
                .leader
                .state(|state| self.leader.scratch.files.read().report(state.mounts().get(mounted.id)?)),
            attributed_paths: self.leader.state(|state| {
                match state.entries().is_bucket(mounted.id) && mounted.stores_attributes() {
                    true => 0,
                    false => state.entries().attributed_paths_of(mounted.id) as u64,
                }
            }),
        }
    }
}

/// Warns about the remaining ways to bypass permissions in a cluster that has users.
fn open_warnings(state: &State) -> Vec<String> {
    if state.users().added().next().is_none() {
        return Vec::new();
    }
    let mut warnings = Vec::new();
    if state.users().get(CLIENT_USER).is_some_and(|client| client.is_superuser()) {
        warnings.push("the client token can use all files; run `citius user set client --role monitor`".to_owned());
    }
    let open = Vec::from_iter(
        state.mounts().iter().filter(|mount| state.modes().is_without_mode(mount)).map(|mount| mount.path.as_str()),
    );
    if !open.is_empty() {
        let open = some_of(&open, NAMED_MAX);
        warnings.push(format!("every user can use the mounts at {open}; give each a mode with `citius chmod`"));
    }
    let keys = Vec::from_iter(state.objects().access_keys().map(|key| key.name.as_str()));
    if !keys.is_empty() {
        let keys = some_of(&keys, NAMED_MAX);
        warnings.push(format!("these S3 keys can use all files: {keys}; revoke them with `citius s3 key rm`"));
    }
    warnings.iter().map(|warning| [ClusterInfo::STILL_OPEN, warning].concat()).collect()
}

fn loss_warning(leader: &Leader, state: &State, viewer: Viewer<'_>) -> Option<String> {
    let file = state.copies().any_lost(state.files(), LOST_SEARCH_FILES_MAX)?;
    let path = state.tree().path_of(file);
    let path = if viewer.sees(state, &path) { path.as_str() } else { Viewer::HIDDEN };
    Some(match leader.presence(state, file) {
        Presence::Away(worker) => format!(
            "files that were not persisted cannot be read while worker {worker} is away, such as {path}; if that \
             worker has ended, give it up with `citius workers rm {worker}`"
        ),
        Presence::Outdated => format!(
            "no worker has some files of the restored backup, such as {path}; the master is looking for them in their \
             under-stores"
        ),
        Presence::Present | Presence::Lost => format!(
            "files that were not persisted are lost with their worker, such as {path}; `citius ls -lR` marks them: \
             write them again, recompute them or delete them"
        ),
    })
}

fn device_warnings(worker: &WorkerInfo) -> impl Iterator<Item = String> {
    worker.devices.iter().filter_map(|device| {
        let path = &device.path;
        let tier = &device.tier;
        let state = match &device.state {
            DeviceState::Working => return None,
            DeviceState::Hung => {
                "does not answer, so its blocks are read from their under-stores; check the device".to_owned()
            }
            DeviceState::Failed(reason) => {
                format!("has failed and is not used: {reason}; repair or replace the device, then restart the worker")
            }
        };
        Some(format!("{path} (tier {tier}) of the worker at {} {state}", worker.data_address))
    })
}

fn millis(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
