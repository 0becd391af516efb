//! The clients. They run one short scenario after the other, each in a new directory.
//!
//! | file | contents |
//! |---|---|
//! | `scenarios` | the work in one directory |
//! | `session` | the calls of one client, and their outcomes |
//! | `content` | the bytes of files |
//! | `audit` | the reads at the end of a run |

mod audit;
mod content;
mod scenarios;
mod session;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, ScopedJoinHandle};
use std::time::Duration;

use anyhow::Result;
use citius_client::Client;
use parking_lot::Mutex;

pub(crate) use self::audit::{audit, await_backlog};
use self::scenarios::{RACE, SCENARIOS, Scenario};
pub(crate) use self::session::Directory;
use self::session::Session;
use crate::cluster::{CLIENTS, Cluster, Host, Mount, OPERATOR};
use crate::cue::Cues;
use crate::random::Random;
use crate::record::Counts;

/// Most calls outlast a fault and the locks that it leaves, because an answer tells the checker more than an unknown outcome.
const LONG_TIMEOUT: Duration = Duration::from_secs(60);
const SHORT_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause before each scenario is this, plus [`PAUSE_PER_LATENCY`] times the time that the leader took for a call. So the load
/// adapts to the machine, and scenarios do not pile up while there is no leader.
const START_INTERVAL: Duration = Duration::from_millis(60);
const PAUSE_PER_LATENCY: u32 = 10;
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Scenarios that may be busy at once. One that is older than [`BUSY_TIME`] waits for something, and does not count.
const BUSY_MAX: usize = 4;
const BUSY_TIME: Duration = Duration::from_millis(1500);
/// Scenarios that may run in one mount, so that a stuck mount leaves threads and connections for the others.
const RUNNING_IN_BUCKET_MAX: usize = 32;
const RUNNING_IN_FOLDER_MAX: usize = 12;

/// The clients of one host.
struct Clients {
    host: Host,
    patient: Client,
    impatient: Client,
}

pub(crate) struct Workload<'a> {
    cluster: &'a Cluster,
    clients: Vec<Clients>,
    operator: Client,
    /// The directories whose scenarios have ended.
    pub(crate) directories: Mutex<Vec<Directory>>,
    pub(crate) acknowledged: AtomicU64,
    /// For each mount, the beginning of the last write that it has persisted.
    written_us: [AtomicU64; Mount::ALL.len()],
}

impl<'a> Workload<'a> {
    pub(crate) fn connect(cluster: &'a Cluster) -> Result<Self> {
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
        Ok(Self {
            cluster,
            clients,
            operator,
            directories: Mutex::default(),
            acknowledged: AtomicU64::new(0),
            written_us: Default::default(),
        })
    }

    /// The last time since which every mount has persisted a new file.
    pub(crate) fn last_served(&self) -> Duration {
        Duration::from_micros(self.written_us.iter().map(|time| time.load(Ordering::Relaxed)).min().unwrap_or(0))
    }

    /// Starts scenarios until `is_over` is set, and returns when all have ended.
    pub(crate) fn run(&self, cues: &Cues, random: &mut Random, is_over: &AtomicBool) {
        thread::scope(|scope| {
            let mut running: Vec<(Mount, Duration, ScopedJoinHandle<'_, ()>)> = Vec::new();
            let mut number = 0;
            while !is_over.load(Ordering::Relaxed) {
                let asked = self.cluster.now();
                if self.operator.stat("/folder").is_err() {
                    thread::sleep(START_INTERVAL);
                    continue;
                }
                thread::sleep(PAUSE_MAX.min(START_INTERVAL + (self.cluster.now() - asked) * PAUSE_PER_LATENCY));
                running.retain(|(.., thread)| !thread.is_finished());
                let (now, (mount, scenario)) = (self.cluster.now(), self.choose(random));
                let running_max = if mount == Mount::Bucket { RUNNING_IN_BUCKET_MAX } else { RUNNING_IN_FOLDER_MAX };
                let has_room = running.iter().filter(|(_, began, _)| now - *began < BUSY_TIME).count() < BUSY_MAX
                    && running.iter().filter(|(other, ..)| *other == mount).count() < running_max;
                let cued = cues.take().into_iter().map(|cue| (Mount::Bucket, Scenario::from(cue)));
                for (mount, scenario) in cued.chain(has_room.then_some((mount, scenario))) {
                    number += 1;
                    let (directory, random) =
                        (Directory::new(mount, &format!("{}-{number}", scenario.name)), random.fork());
                    running.push((mount, now, scope.spawn(move || self.run_scenario(scenario, directory, random))));
                }
            }
        });
    }

    fn choose(&self, random: &mut Random) -> (Mount, Scenario) {
        // A slow store widens the gap between a master's lookup and its decision.
        if !self.cluster.stores.proxy.delay_to_masters().is_zero() && random.percent(30) {
            return (Mount::Bucket, RACE);
        }
        (
            random.weighted(&[(2, Mount::Bucket), (1, Mount::Folder), (1, Mount::CachedFolder)]),
            random.weighted(&SCENARIOS),
        )
    }

    fn run_scenario(&self, scenario: Scenario, directory: Directory, mut random: Random) {
        let (first, is_impatient) = (random.within(0..CLIENTS.len()), random.percent(15));
        let sessions = [0, 1, 2].map(|index| {
            let Clients { host, patient, impatient } = &self.clients[(first + index) % CLIENTS.len()];
            let client = if is_impatient { impatient } else { patient };
            Session { cluster: self.cluster, directory: &directory, host: *host, client, random: random.fork() }
        });
        sessions[0].host.enter().expect("the host was entered before");
        (scenario.run)(sessions);
        let mut counts = Counts::default();
        for call in directory.calls.lock().iter().filter(|call| call.operation.label().is_some()) {
            counts.add(call);
            if call.is_persisted_write() {
                self.written_us[directory.mount as usize].fetch_max(call.began_us, Ordering::Relaxed);
            }
        }
        self.acknowledged.fetch_add(counts.acknowledged, Ordering::Relaxed);
        self.directories.lock().push(directory);
    }
}
