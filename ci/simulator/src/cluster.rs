//! The simulated machines, and the masters that run on them.

use std::collections::BTreeMap;
use std::sync::Arc;

use citius_raft::Config;
use citius_raft::host::{FOUNDER_ID, Stores, timeout};
use parking_lot::Mutex;

use crate::executor::{Clocks, Process, chance, choose, event, fail, random, sleep_ms};
use crate::file_disk::FileDisk;
use crate::log_disk::LogDisk;
use crate::master::{AppliedCommand, CheckedState, Log};
use crate::network::{self, CLIENTS, Link, Network, SimulatedTransport};
use crate::{Bug, Options, Scenario, Violation};

const MEMBERSHIP_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

/// Everything that the tasks of a history share.
pub(crate) struct Cluster {
    pub(crate) bug: Option<Bug>,
    /// Whether monotonic clocks jump. That voids leases, so reads go through the log; writes must stay safe.
    pub(crate) has_broken_clocks: bool,
    pub(crate) network: Mutex<Network>,
    /// Every command that any master has applied, by index and slot.
    pub(crate) applied: Mutex<BTreeMap<(u64, u32), AppliedCommand>>,
    pub(crate) hosts: Mutex<Vec<Host>>,
    snapshot_log_bytes: u64,
}

/// A machine. Its disks outlive its processes.
pub(crate) struct Host {
    pub(crate) log_disk: LogDisk,
    file_disk: FileDisk,
    pub(crate) process: Option<Process>,
    /// `None` until the process has opened its log.
    log: Option<Log>,
}

/// A change of the membership, for the master of a host.
#[derive(Clone, Copy, Debug)]
pub(crate) enum MemberChange {
    Add(usize),
    Remove(usize),
}

impl Cluster {
    pub(crate) fn new(options: Options) -> Arc<Cluster> {
        Arc::new(Cluster {
            bug: options.bug,
            has_broken_clocks: options.scenario == Scenario::Random && chance(10),
            network: Mutex::default(),
            applied: Mutex::default(),
            hosts: Mutex::default(),
            snapshot_log_bytes: choose(&[300, 1000, u64::MAX]),
        })
    }

    pub(crate) fn host_count(&self) -> usize {
        self.hosts.lock().len()
    }

    /// Starts a master on a new host. The first one founds the cluster, and the others wait to be added.
    pub(crate) fn add_host(self: &Arc<Self>) -> usize {
        let log_disk = LogDisk::new(self.bug == Some(Bug::SkippedFsync));
        let host = self.host_count();
        self.hosts.lock().push(Host { log_disk, file_disk: FileDisk::default(), process: None, log: None });
        self.start(host);
        host
    }

    /// Starts the master of `host`, unless it runs.
    pub(crate) fn start(self: &Arc<Self>, host: usize) {
        let Host { log_disk, file_disk, process: slot @ None, .. } = &mut self.hosts.lock()[host] else { return };
        event("start", format_args!("host {host}"));
        let stores = Stores::new(member_id(host), log_disk.clone(), Box::new(file_disk.clone()));
        // Two rates differ by up to 13%, which is just within what the lease allows.
        let process = Process::new(Clocks { rate_permille: random(940..1061), ..Clocks::default() });
        slot.insert(process).spawn(Box::pin(self.clone().run_master(host, stores)));
    }

    async fn run_master(self: Arc<Self>, host: usize, stores: Stores) {
        let config = Config {
            address: host.to_string(),
            transport: Some(Arc::new(SimulatedTransport { cluster: self.clone(), host })),
            snapshot_log_bytes: self.snapshot_log_bytes,
            snapshot_piece_bytes: 700,
            ..Config::default()
        };
        let log = match Log::start(stores, config, CheckedState::new(self.clone(), host)).await {
            Ok(log) => log,
            Err(error) => return fail(Violation::Stopped(format!("host {host}: {error}"))),
        };
        let mut leadership = log.leadership();
        leadership.mark_changed();
        self.hosts.lock()[host].log = Some(log);
        while leadership.changed().await.is_ok() {
            let Some(term) = *leadership.borrow_and_update() else { continue };
            event("leader", format_args!("host {host} in term {term}"));
            self.check_no_lease_before(term);
        }
    }

    fn check_no_lease_before(&self, term: u64) {
        for (process, log) in (0..self.host_count()).filter_map(|host| self.master(host)) {
            let is_earlier = log.leadership().borrow().is_some_and(|other| other < term);
            if is_earlier && !self.has_broken_clocks && process.enter(|| log.read_lease().is_ok()) {
                fail(Violation::TwoLeaders(format!("term {term} began during the lease of member {}", log.id())));
            }
        }
    }

    /// Cuts the power of `host`.
    pub(crate) fn crash(&self, host: usize) {
        self.check_running(host);
        let Host { log_disk, file_disk, process, log } = &mut self.hosts.lock()[host];
        let Some(process) = process.take() else { return };
        event("crash", format_args!("host {host}"));
        process.kill();
        *log = None;
        log_disk.crash();
        file_disk.crash();
    }

    /// Stops the master of `host` as SIGTERM does, and then cuts the power.
    pub(crate) async fn shut_down(&self, host: usize) {
        let Some((process, log)) = self.master(host) else { return };
        event("shutdown", format_args!("host {host}"));
        log.shutdown().await;
        if self.hosts.lock()[host].process == Some(process) {
            self.crash(host);
        }
    }

    /// No simulated fault justifies that a log stops.
    pub(crate) fn check_running(&self, host: usize) {
        if let Some((_, log)) = self.master(host)
            && let Some(why) = log.stopped_by()
        {
            fail(Violation::Stopped(format!("host {host}: {why}")));
        }
    }

    pub(crate) fn master(&self, host: usize) -> Option<(Process, Log)> {
        let host = &self.hosts.lock()[host];
        host.process.zip(host.log.clone())
    }

    /// The host that serves the latest term.
    pub(crate) fn leader(&self) -> Option<usize> {
        let term_of = |host| *self.master(host)?.1.leadership().borrow();
        (0..self.host_count()).filter_map(|host| Some((term_of(host)?, host))).max().map(|(_, host)| host)
    }

    /// Asks the leader once, as an operator would. Returns whether the change was confirmed.
    pub(crate) async fn change_members(self: &Arc<Self>, change: MemberChange) -> bool {
        sleep_ms(0..50).await;
        let Some(to) = self.leader() else { return false };
        let call = network::call(self.clone(), Link { from: CLIENTS, to }, move |log| async move {
            match change {
                MemberChange::Add(host) => log.add_member(member_id(host), host.to_string()).await,
                MemberChange::Remove(host) => log.remove_member(member_id(host)).await,
            }
        });
        matches!(timeout(MEMBERSHIP_TIMEOUT, call).await, Ok(Ok(Ok(()))))
    }
}

fn member_id(host: usize) -> u64 {
    FOUNDER_ID + host as u64
}
