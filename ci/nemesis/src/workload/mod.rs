//! Generates the workload: a stream of short scenarios, each in a new directory.
//!
//! - `scenarios`, `mounts` and `endpoints` have the scenarios for Rust clients, programs on FUSE mounts and S3 clients.
//! - `scratch` has programs that share files in a scratch directory, which has no under-store.
//! - `fallback` has readers of one file, in a mount with fallback and in one without.
//! - `freshness` has clients that poll, scan and edit beside a program that bypasses Citius.
//! - `pipelines` has commands whose outputs only lineage protects.
//! - `session` makes and records the calls of one client.
//! - `program` makes and records the system calls of one program.
//! - `content` generates file contents, and `format` defines how programs store their append-only lists.
//! - `audit` reads everything back at the end of a run.

mod audit;
mod content;
mod endpoints;
mod fallback;
mod format;
mod freshness;
mod mounts;
mod pipelines;
mod program;
mod scenarios;
mod scratch;
mod session;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, ScopedJoinHandle};
use std::time::Duration;

use anyhow::Result;
use citius_client::Client;
use parking_lot::Mutex;

pub(crate) use self::audit::{audit, await_backlog};
use self::fallback::Fallback;
use self::freshness::Freshness;
use self::pipelines::Pipelines;
use self::scenarios::{RACE, SCENARIOS, Scenario};
use self::scratch::Scratch;
pub(crate) use self::session::Directory;
use self::session::Session;
use crate::cluster::{CLIENTS, Cluster, Host, Mount, OPERATOR};
use crate::cue::Cues;
use crate::interface::Interface;
use crate::random::Random;
use crate::record::Counts;

/// The time limit of most calls. It is long enough for a fault to end and for leftover locks to expire. Timeouts should
/// be rare, because the consistency checker cannot tell whether a timed-out call took effect.
const LONG_TIMEOUT: Duration = Duration::from_secs(60);
const SHORT_TIMEOUT: Duration = Duration::from_secs(1);
/// The minimum pause before new scenarios start. The harness times one `stat` call, and lengthens the pause by
/// [`PAUSE_PER_LATENCY`] times that latency, so that a slow machine gets less load. No scenario starts if the call
/// fails, so scenarios do not pile up while there is no leader.
const START_INTERVAL: Duration = Duration::from_millis(60);
const PAUSE_PER_LATENCY: u32 = 10;
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Limits on the scenarios that run concurrently through one interface (Rust client, FUSE or S3).
struct Load {
    /// The most scenarios that may be busy at once. A scenario is busy during its first `busy_time`.
    busy_max: usize,
    /// A scenario that has run for longer than this is assumed to be waiting, and does not count as busy.
    busy_time: Duration,
    /// The maximum number of concurrent scenarios in the S3 under-store. `in_folder_max` is the same limit for each
    /// local-folder under-store. The limits are separate so that one stuck store cannot take all threads and
    /// connections. They also keep a slow machine from being overloaded.
    in_bucket_max: usize,
    in_folder_max: usize,
}

impl Load {
    fn of(interface: Interface) -> Self {
        match interface {
            Interface::Clients => {
                Self { busy_max: 4, busy_time: Duration::from_millis(1500), in_bucket_max: 32, in_folder_max: 12 }
            }
            Interface::Mounts => {
                Self { busy_max: 3, busy_time: Duration::from_secs(8), in_bucket_max: 2, in_folder_max: 2 }
            }
            Interface::Endpoints => {
                Self { busy_max: 1, busy_time: Duration::from_secs(10), in_bucket_max: 1, in_folder_max: 1 }
            }
        }
    }
}

struct Running<'scope> {
    mount: Mount,
    interface: Interface,
    began: Duration,
    thread: ScopedJoinHandle<'scope, ()>,
}

/// The two clients of one host, one with a long timeout and one with a short one.
struct Clients {
    host: Host,
    patient: Client,
    impatient: Client,
}

pub(crate) struct Workload<'a> {
    cluster: &'a Cluster,
    interfaces: &'a [Interface],
    cues: &'a Cues,
    clients: Vec<Clients>,
    operator: Client,
    pub(crate) scratch: Scratch,
    pub(crate) fallback: Fallback,
    pub(crate) freshness: Freshness<'a>,
    pub(crate) pipelines: Pipelines,
    /// The directories whose scenarios have ended.
    pub(crate) directories: Mutex<Vec<Directory>>,
    pub(crate) acknowledged: AtomicU64,
    /// For each under-store, the start time of the last write that was persisted to it.
    written_us: [AtomicU64; Mount::ALL.len()],
    /// For each interface, the start time of the last write that was persisted through it.
    written_through_us: [AtomicU64; Interface::ALL.len()],
}

impl<'a> Workload<'a> {
    pub(crate) fn connect(
        cluster: &'a Cluster,
        interfaces: &'a [Interface],
        cues: &'a Cues,
        random: Random,
    ) -> Result<Self> {
        let mut clients = Vec::new();
        for host in CLIENTS {
            host.enter()?;
            clients.push(Clients {
                host,
                patient: cluster.connect(LONG_TIMEOUT)?,
                impatient: cluster.connect(SHORT_TIMEOUT)?,
            });
        }
        OPERATOR.enter()?;
        let operator = cluster.connect(SHORT_TIMEOUT)?;
        let fallback = Fallback::mount(&cluster.connect(LONG_TIMEOUT)?)?;
        Ok(Self {
            cluster,
            interfaces,
            cues,
            clients,
            operator,
            scratch: Scratch::mount(&cluster.connect(LONG_TIMEOUT)?)?,
            freshness: Freshness::mount(cluster, &fallback.stranger, random)?,
            fallback,
            pipelines: Pipelines::default(),
            directories: Mutex::default(),
            acknowledged: AtomicU64::new(0),
            written_us: Default::default(),
            written_through_us: Default::default(),
        })
    }

    /// Returns the latest time since which every under-store and every interface has completed a persisted write. The
    /// cluster has recovered from any fault that ended before this time.
    pub(crate) fn last_served(&self) -> Duration {
        let of_interfaces = self.interfaces.iter().map(|interface| &self.written_through_us[*interface as usize]);
        let times_us = self.written_us.iter().chain(of_interfaces).map(|time| time.load(Ordering::Relaxed));
        Duration::from_micros(times_us.min().unwrap_or(0))
    }

    /// Starts scenarios until `is_over` is set, and returns when all have ended.
    pub(crate) fn run(&self, random: &mut Random, is_over: &AtomicBool) {
        thread::scope(|scope| {
            for fuse in self.cluster.fuses().iter().filter(|_| self.interfaces.contains(&Interface::Mounts)) {
                let random = random.fork();
                scope.spawn(move || self.scratch.use_pages(fuse, random, is_over));
            }
            let has_clients = self.interfaces.contains(&Interface::Clients);
            for Clients { host, patient, .. } in if has_clients { &self.clients[..] } else { &[] } {
                let random = random.fork();
                scope.spawn(move || host.enter().map(|()| self.pipelines.run(self.cluster, patient, random, is_over)));
                scope.spawn(move || self.fallback.read(self.cluster, *host, is_over));
            }
            scope.spawn(|| self.fallback.write(&self.operator, is_over));
            scope.spawn(|| self.freshness.run(is_over));
            let mut running: Vec<Running<'_>> = Vec::new();
            let mut number = 0;
            while !is_over.load(Ordering::Relaxed) {
                let asked = self.cluster.now();
                if self.operator.stat("/folder").is_err() {
                    thread::sleep(START_INTERVAL);
                    continue;
                }
                thread::sleep(PAUSE_MAX.min(START_INTERVAL + (self.cluster.now() - asked) * PAUSE_PER_LATENCY));
                running.retain(|scenario| !scenario.thread.is_finished());
                let mut due: Vec<_> = self.cues.take().into_iter().map(scenarios::cued).collect();
                due.extend(self.interfaces.iter().filter_map(|interface| self.choose(*interface, &running, random)));
                due.retain(|(_, scenario)| self.interfaces.contains(&scenario.interface));
                for (mount, scenario) in due {
                    number += 1;
                    let Scenario { name, interface, .. } = scenario;
                    let directory = Directory::new(mount, interface, &format!("{name}-{number}"));
                    let random = random.fork();
                    let thread = scope.spawn(move || self.run_scenario(scenario, directory, random));
                    running.push(Running { mount, interface, began: self.cluster.now(), thread });
                }
            }
        });
    }

    /// Picks the next scenario for an interface, and its under-store. Returns `None` if too many scenarios are running.
    fn choose(&self, interface: Interface, running: &[Running<'_>], random: &mut Random) -> Option<(Mount, Scenario)> {
        let mount = random.weighted(&[(2, Mount::Bucket), (1, Mount::Folder), (1, Mount::CachedFolder)]);
        let is_store_slow = !self.cluster.stores.proxy.delay_to_masters().is_zero();
        let (mount, scenario) = match interface {
            // Prefer the `RACE` scenario, in which clients compete for one file name, while the store is slow. The
            // master asks the store whether a name is free, and a slow reply gives another client more time to take the
            // name.
            Interface::Clients if is_store_slow && random.percent(30) => (Mount::Bucket, RACE),
            Interface::Clients => (mount, random.weighted(&SCENARIOS)),
            Interface::Mounts => (mount, random.weighted(&mounts::SCENARIOS)),
            Interface::Endpoints => (mount, endpoints::CONDITIONAL),
        };
        let Load { busy_max, busy_time, in_bucket_max, in_folder_max } = Load::of(interface);
        let running_max = if mount == Mount::Bucket { in_bucket_max } else { in_folder_max };
        let others = || running.iter().filter(|other| other.interface == interface);
        let has_room = others().filter(|other| self.cluster.now() - other.began < busy_time).count() < busy_max
            && others().filter(|other| other.mount == mount).count() < running_max;
        has_room.then_some((mount, scenario))
    }

    fn run_scenario(&self, scenario: Scenario, directory: Directory, mut random: Random) {
        let first = random.within(0..CLIENTS.len());
        let is_impatient = random.percent(15);
        let sessions = [0, 1, 2].map(|index| {
            let Clients { host, patient, impatient } = &self.clients[(first + index) % CLIENTS.len()];
            let client = if is_impatient { impatient } else { patient };
            Session {
                cluster: self.cluster,
                cues: self.cues,
                directory: &directory,
                host: *host,
                client,
                random: random.fork(),
            }
        });
        sessions[0].host.enter().expect("the host was entered before");
        (scenario.run)(sessions);
        let mut counts = Counts::default();
        for call in directory.calls.lock().iter() {
            if call.operation.label().is_some() {
                counts.add(call);
            }
            if call.is_persisted_write() {
                self.written_us[directory.mount as usize].fetch_max(call.began_us, Ordering::Relaxed);
                self.written_through_us[directory.interface as usize].fetch_max(call.began_us, Ordering::Relaxed);
            }
        }
        self.acknowledged.fetch_add(counts.acknowledged, Ordering::Relaxed);
        self.directories.lock().push(directory);
    }
}
