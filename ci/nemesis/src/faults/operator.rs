//! Watches the cluster as an operator would, and restarts processes that have crashed.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Result;
use citius_client::Client;
use parking_lot::Mutex;

use super::RECOVERY_TIMEOUT;
use crate::checker::{Kind, Violation};
use crate::cluster::{Cluster, Host, MASTERS, wait_until};

const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// A master that lags by fewer than this many log entries counts as caught up. The lag is rarely zero, because clients
/// keep adding entries.
const LAG_ENTRIES_MAX: u64 = 50;

pub(super) struct Operator<'a> {
    cluster: &'a Cluster,
    client: Client,
    violations: &'a Mutex<Vec<Violation>>,
    has_given_up: AtomicBool,
}

impl<'a> Operator<'a> {
    pub(super) fn connect(cluster: &'a Cluster, violations: &'a Mutex<Vec<Violation>>) -> Result<Self> {
        Ok(Self { cluster, client: cluster.connect(CALL_TIMEOUT)?, violations, has_given_up: AtomicBool::new(false) })
    }

    pub(super) fn leader(&self) -> Option<Host> {
        let leader = self.client.masters().ok()?.into_iter().find(|master| master.is_leader)?;
        MASTERS.into_iter().find(|host| host.has(&leader.address))
    }

    /// How long the oldest file in the upload backlog has been waiting to be persisted.
    pub(super) fn backlog_age(&self) -> Option<Duration> {
        Some(Duration::from_millis(self.client.cluster().ok()?.backlog.oldest_age_ms))
    }

    pub(super) fn report(&self, kind: Kind, evidence: &str) {
        let evidence = format!("{:.3} s: {evidence}", self.cluster.now().as_secs_f64());
        self.violations.lock().push(Violation { kind, evidence });
    }

    pub(super) fn give_up(&self, evidence: &str) {
        self.report(Kind::NoRecovery, evidence);
        self.has_given_up.store(true, Ordering::Relaxed);
    }

    /// Whether the cluster has failed to recover, so that further faults would show nothing.
    pub(super) fn has_given_up(&self) -> bool {
        self.has_given_up.load(Ordering::Relaxed)
    }

    /// Restarts the crashed processes on these hosts. Only the thread that injects faults into these hosts may call
    /// this.
    pub(super) fn restart_crashed(&self, hosts: &[Host]) -> Result<()> {
        for server in hosts.iter().map(|host| self.cluster.server(*host)) {
            if let Some(status) = server.exit_status() {
                self.report(Kind::Crash, &format!("{} ended by itself with {status}", server.host));
                server.restart()?;
            }
        }
        Ok(())
    }

    /// Waits until there is a leader, and the processes of these hosts are members again.
    pub(super) fn await_members(&self, hosts: &[Host], fault: &str) {
        let healed = self.cluster.now();
        let mut absent = hosts.to_vec();
        let rejoined = wait_until(RECOVERY_TIMEOUT, || {
            absent.retain(|host| self.restart_crashed(&[*host]).is_err() || !self.is_member(*host, healed));
            absent.is_empty() && self.leader().is_some()
        });
        if rejoined.is_err() {
            let state = format!("the leader is {:?}, and absent are {absent:?}", self.leader());
            self.give_up(&format!("{RECOVERY_TIMEOUT:?} after \"{fault}\", {state}"));
        }
    }

    fn is_member(&self, host: Host, healed: Duration) -> bool {
        if !self.cluster.server(host).is_ready() {
            return false;
        }
        if MASTERS.contains(&host) {
            return self.client.masters().unwrap_or_default().iter().any(|master| {
                let follows =
                    master.is_reachable == Some(true) && master.lag_entries.is_some_and(|lag| lag < LAG_ENTRIES_MAX);
                host.has(&master.address) && (master.is_leader || follows)
            });
        }
        let since_healed = self.cluster.now() - healed;
        self.client.cluster().map(|cluster| cluster.workers).unwrap_or_default().iter().any(|worker| {
            host.has(&worker.data_address) && worker.live && Duration::from_millis(worker.seen_ms_ago) <= since_healed
        })
    }
}
