//! The cluster, its workers and their tiers.

use super::{Health, Master, Mount, Sizing};
use citius_client::{BacklogInfo, ClusterInfo, DeviceState, DeviceUsage, MEMORY_TIER, TierUsage, WorkerInfo};
use citius_wire::{InterfaceTraffic, MountTraffic, ReadTotals};
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// The state of a cluster at one moment.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Cluster {
    /// The id of the cluster.
    pub cluster: String,
    /// The Citius release of the master.
    pub release: String,
    /// The master's clock, in milliseconds since 1970.
    pub time_ms: u64,
    /// The epoch of the ring. It grows when a worker joins or leaves.
    pub epoch: u64,
    /// The addresses of the leader.
    pub endpoints: Endpoints,
    /// Time since the leader took over.
    pub uptime_ms: u64,
    /// Number of applied log entries.
    pub applied_index: u64,
    /// Number of names in the replicated state.
    pub inodes: u64,
    /// Problems that need an operator.
    pub health: Health,
    /// Traffic of the live workers since each of them started.
    pub totals: Totals,
    /// The tiers of all live workers, fastest first.
    pub tiers: Vec<Tier>,
    /// The bytes of files without a pin that all live workers can hold.
    #[serde(skip)]
    pub room_bytes: u64,
    /// The hit ratios that other sizes of the cache would have.
    pub sizing: Sizing,
    /// Files that wait to be persisted.
    pub backlog: Backlog,
    /// Traffic of S3 endpoints and POSIX mounts since the leader took over.
    pub interfaces: Vec<Interface>,
    /// All masters.
    pub masters: Vec<Master>,
    /// Live workers and recently lost ones.
    pub workers: Vec<Worker>,
    /// All mounts.
    pub mounts: Vec<Mount>,
    /// Problems, and changes of under-stores that are in progress, as sentences.
    pub warnings: Vec<String>,
}

/// The traffic of all servers of an interface.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Interface {
    /// `s3` or `fuse`.
    pub name: String,
    /// The URLs at which it is served.
    pub urls: Vec<String>,
    /// Requests that were answered.
    pub requests: u64,
    /// Requests that failed, and not by a mistake of their sender.
    pub failures: u64,
    /// Bytes sent to programs. A mount does not see the reads that the kernel answers by itself.
    pub read_bytes: u64,
    /// The part of them that was read again from mapped blocks, and that no worker has counted.
    pub reread_bytes: u64,
    /// Bytes received from programs.
    pub written_bytes: u64,
}

impl From<InterfaceTraffic> for Interface {
    fn from(traffic: InterfaceTraffic) -> Self {
        let InterfaceTraffic { interface, urls, requests, failures, read_bytes, written_bytes, reread_bytes, .. } =
            traffic;
        Self { name: interface.name().to_owned(), urls, requests, failures, read_bytes, reread_bytes, written_bytes }
    }
}

/// The listen addresses of a master, as `HOST:PORT`.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Endpoints {
    /// For clients and workers.
    pub rpc: String,
    /// For the web UI, this API and metrics.
    pub http: String,
}

/// Reads and writes of workers. Mapping a block, or opening a file that is passed through, counts as one read of it.
/// The totals of a cluster add what S3 endpoints and mounts have read again from their mapped blocks.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Totals {
    /// Requests of all kinds.
    pub requests: u64,
    /// Reads that were answered from memory or from a disk tier.
    pub hits: u64,
    /// Reads that waited for an under-store.
    pub misses: u64,
    /// The share of the read bytes that did not have to be fetched for their reader, from 0 to 1; null without reads.
    pub hit_ratio: Option<f64>,
    /// Bytes given to readers.
    pub read_bytes: u64,
    /// Bytes received from writers.
    pub written_bytes: u64,
    /// Bytes fetched from under-stores.
    pub fetched_bytes: u64,
    /// Bytes that programs have asked for, less all that were fetched from under-stores, since the leader was elected.
    pub saved_bytes: u64,
    /// An estimate: the requests that `saved_bytes` would have taken, and the lookups that needed none.
    pub saved_requests: u64,
    /// Bytes of the files that were opened for passthrough in that time. Nobody sees their reads, so none counts as saved.
    pub passthrough_bytes: u64,
    /// Requests of read-ahead and loads whose block nobody has read.
    pub unused_requests: u64,
    /// Bytes of read-ahead and loads that nobody has read, whether they are still cached or not.
    pub unused_bytes: u64,
}

/// One tier, summed over workers.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Tier {
    /// Its name; `mem` is memory.
    pub name: String,
    /// The bytes that it may hold.
    pub capacity_bytes: u64,
    /// The bytes that it holds.
    pub used_bytes: u64,
}

/// Complete files that have not reached their under-store yet.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Backlog {
    /// Number of files.
    pub files: u64,
    /// Sum of their lengths.
    pub bytes: u64,
    /// New `async-through` writers wait while their mount has this many.
    pub bytes_max: u64,
    /// How long the oldest file has waited.
    pub oldest_age_ms: u64,
    /// Files whose last attempt failed.
    pub failing_files: u64,
    /// The most recent of these failures.
    pub failure: Option<String>,
}

/// A process that caches data.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Worker {
    /// Its id, which survives restarts.
    pub id: String,
    /// Changes with every start.
    pub incarnation: u64,
    /// `HOST:PORT` for reads and writes.
    pub data: String,
    /// True while it is in the ring.
    pub live: bool,
    /// Time since its last heartbeat.
    pub seen_ms_ago: u64,
    /// Number of shards.
    pub shards: u16,
    /// The kind of pages behind its memory tier.
    pub backing: String,
    /// Its tiers by name.
    pub tiers: BTreeMap<String, WorkerTier>,
    /// The devices of its disk tiers, fastest tier first.
    pub devices: Vec<Device>,
    /// Its counters, named like the metrics `citius_worker_*`.
    pub counters: BTreeMap<String, u64>,
}

/// One tier of one worker.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct WorkerTier {
    /// The bytes that it may hold.
    pub capacity_bytes: u64,
    /// The bytes that it holds.
    pub used_bytes: u64,
    /// Bytes that cannot be evicted; only for memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pinned_bytes: Option<u64>,
}

/// One device of a disk tier.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Device {
    /// The name of its tier.
    pub tier: String,
    /// Its folder on the worker's machine.
    pub path: String,
    /// The bytes that it may hold.
    pub capacity_bytes: u64,
    /// The bytes that it holds.
    pub used_bytes: u64,
    /// The blocks that it holds, completely or in part.
    pub blocks: u64,
    /// Bytes read since the worker started.
    pub read_bytes: u64,
    /// Bytes written since the worker started.
    pub written_bytes: u64,
    /// The reason if it was taken out of use.
    pub failure: Option<String>,
    /// Whether reads pass it by, because it does not answer.
    pub hung: bool,
}

impl Cluster {
    pub(crate) fn new(info: ClusterInfo, masters: Vec<Master>) -> Self {
        let tiers = sum_tiers(&info.workers);
        let room_bytes = info.workers.iter().filter(|worker| worker.live).map(room_of).fold(0, u64::saturating_add);
        let mut stores = MountTraffic::default();
        info.mounts.iter().for_each(|mount| stores.add(&mount.traffic));
        let reread_bytes = info.interfaces.iter().fold(0, |sum, traffic| traffic.reread_bytes.saturating_add(sum));
        let workers: Vec<Worker> = info.workers.into_iter().map(Worker::from).collect();
        let live = || workers.iter().filter(|worker| worker.live);
        Self {
            cluster: info.cluster.to_string(),
            release: info.release,
            time_ms: info.backlog.now_ms,
            epoch: info.epoch.0,
            endpoints: Endpoints { rpc: info.rpc_address, http: info.http_address },
            uptime_ms: info.uptime_ms,
            applied_index: info.applied_index,
            inodes: info.inodes,
            health: Health::new(&info.warnings, &workers),
            totals: Totals::new(reread_bytes, |name| live().map(|worker| worker.counter(name)).sum())
                .with_savings(info.reads, &stores),
            sizing: Sizing::new(&info.prediction, room_bytes),
            tiers,
            room_bytes,
            backlog: info.backlog.into(),
            interfaces: info.interfaces.into_iter().map(Interface::from).collect(),
            masters,
            workers,
            mounts: info.mounts.into_iter().map(Mount::from).collect(),
            warnings: info.warnings,
        }
    }

    /// The memory of all live workers, in bytes.
    pub fn memory_bytes(&self) -> u64 {
        self.tiers.first().map_or(0, |memory| memory.capacity_bytes)
    }

    /// The size of all tiers of all live workers, in bytes.
    pub fn capacity_bytes(&self) -> u64 {
        self.tiers.iter().map(|tier| tier.capacity_bytes).sum()
    }
}

fn room_of(worker: &WorkerInfo) -> u64 {
    let mut sizes = worker.tiers().map(|tier| tier.capacity_bytes);
    citius_wire::units::room_bytes(sizes.next().unwrap_or(0), sizes.fold(0, u64::saturating_add))
}

fn sum_tiers(workers: &[WorkerInfo]) -> Vec<Tier> {
    let mut sums: Vec<Tier> = Vec::new();
    for TierUsage { name, capacity_bytes, used_bytes } in
        workers.iter().filter(|worker| worker.live).flat_map(WorkerInfo::tiers)
    {
        match sums.iter_mut().find(|sum| sum.name == name) {
            Some(sum) => {
                sum.capacity_bytes += capacity_bytes;
                sum.used_bytes += used_bytes;
            }
            None => sums.push(Tier { name: name.to_owned(), capacity_bytes, used_bytes }),
        }
    }
    sums
}

impl Totals {
    /// `counter` returns the value of a worker counter by its name. `reread_bytes` are the hits that no worker has seen.
    pub(super) fn new(reread_bytes: u64, counter: impl Fn(&str) -> u64) -> Self {
        let hits = counter("hits") + counter("disk_hits");
        let misses = counter("misses");
        let read_bytes = counter("read_bytes").saturating_add(reread_bytes);
        let hit_bytes = read_bytes.saturating_sub(counter("missed_bytes"));
        Self {
            requests: counter("requests"),
            hits,
            misses,
            hit_ratio: (read_bytes > 0).then(|| hit_bytes as f64 / read_bytes as f64),
            read_bytes,
            written_bytes: counter("written_bytes"),
            fetched_bytes: counter("fetched_bytes"),
            saved_bytes: 0,
            saved_requests: 0,
            passthrough_bytes: 0,
            unused_requests: counter("unused_requests"),
            unused_bytes: counter("unused_bytes"),
        }
    }

    /// Adds the savings. `stores` is the traffic of all mounts.
    fn with_savings(self, reads: ReadTotals, stores: &MountTraffic) -> Self {
        let saved_bytes = reads.saved_bytes();
        // A program that makes many small reads would have asked its store less often, so the saved bytes count in
        // requests of the size that the stores have got. If they have got none, they count in those that workers have got.
        let requests_per_byte = match stores.read_bytes {
            0 => self.hits as f64 / self.read_bytes.max(1) as f64,
            bytes => stores.read_requests as f64 / bytes as f64,
        };
        Self {
            saved_bytes,
            saved_requests: ((saved_bytes as f64 * requests_per_byte) as u64).saturating_add(stores.saved_requests),
            passthrough_bytes: reads.passthrough_bytes,
            // Workers take a mapped block for read.
            unused_bytes: self.unused_bytes.max(reads.fetched_bytes.saturating_sub(reads.read_bytes)),
            ..self
        }
    }
}

impl Worker {
    /// One of its counters; 0 if there is none of this name.
    pub fn counter(&self, name: &str) -> u64 {
        self.counters.get(name).copied().unwrap_or(0)
    }

    /// Its traffic since it started.
    pub fn totals(&self) -> Totals {
        Totals::new(0, |name| self.counter(name))
    }
}

impl From<WorkerInfo> for Worker {
    fn from(info: WorkerInfo) -> Self {
        let tiers = info.tiers().map(|TierUsage { name, capacity_bytes, used_bytes }| {
            let pinned_bytes = (name == MEMORY_TIER).then_some(info.counters.memory_pinned_bytes);
            (name.to_owned(), WorkerTier { capacity_bytes, used_bytes, pinned_bytes })
        });
        Self {
            tiers: tiers.collect(),
            id: info.worker.to_string(),
            incarnation: info.incarnation.0,
            data: info.data_address,
            live: info.live,
            seen_ms_ago: info.seen_ms_ago,
            shards: info.shards,
            backing: info.backing,
            devices: info.devices.into_iter().map(Device::from).collect(),
            counters: info.counters.each().map(|(name, value)| (name.to_owned(), value)).collect(),
        }
    }
}

impl From<DeviceUsage> for Device {
    fn from(usage: DeviceUsage) -> Self {
        let DeviceUsage { tier, path, capacity_bytes, used_bytes, blocks, read_bytes, written_bytes, state } = usage;
        let (failure, hung) = (state.failure().map(str::to_owned), state == DeviceState::Hung);
        Self { tier, path, capacity_bytes, used_bytes, blocks, read_bytes, written_bytes, failure, hung }
    }
}

impl From<BacklogInfo> for Backlog {
    fn from(BacklogInfo { files, bytes, bytes_max, oldest_age_ms, failing_files, failure, .. }: BacklogInfo) -> Self {
        Self { files, bytes, bytes_max, oldest_age_ms, failing_files, failure: failure.map(|failure| failure.message) }
    }
}
