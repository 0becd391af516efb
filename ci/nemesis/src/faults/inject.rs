//! Injects a single fault: starts it, waits, heals it, and waits until the affected processes have recovered.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::process::Signal;

use super::operator::Operator;
use super::{Fault, Kind};
use crate::checker;
use crate::cluster::{CLIENTS, Cluster, HOSTS, Host, Loss, MASTERS, Request, STORE, WORKERS, wait_until};
use crate::cue::{Cue, Cues};
use crate::random::Random;

/// How long a fault waits for the event that should trigger it.
pub(super) const MOMENT_TIMEOUT: Duration = Duration::from_secs(5);
/// A process that takes longer than this to stop counts as hung.
const STOP_TIMEOUT: Duration = Duration::from_secs(120);
/// The clock skews to inject, forwards or backwards. Some are near the timeouts of Citius and S3, others far larger.
const CLOCK_OFFSETS_S: [i64; 5] = [3, 45, 200, 3600, 8 * 86_400];

/// Injects the faults of one track, which is a sequence of faults that never overlap each other.
pub(super) struct Injector<'a> {
    pub(super) operator: &'a Operator<'a>,
    pub(super) random: Random,
    pub(super) cluster: &'a Cluster,
    pub(super) cues: &'a Cues,
    /// When the current fault began.
    began: Duration,
    /// The last time at which a fault may have cost a worker its copies of files that are not in the under-store yet.
    copies_endangered: Duration,
}

impl<'a> Injector<'a> {
    pub(super) fn new(cluster: &'a Cluster, operator: &'a Operator<'a>, cues: &'a Cues, random: Random) -> Self {
        Self { operator, random, cluster, cues, began: Duration::ZERO, copies_endangered: Duration::ZERO }
    }

    /// Injects one fault, and waits for the recovery. Returns `None` if the fault was skipped, because its trigger or
    /// its precondition did not occur in time.
    pub(super) fn inject(&mut self, kind: Kind) -> Result<Option<Fault>> {
        if kind.is_of_mount() {
            return self.disturb_mount(kind).map(Some);
        }
        let hosts = self.choose_hosts(kind)?;
        self.began = self.cluster.now();
        let Some(parameters) = self.disturb(kind, &hosts)? else { return Ok(None) };
        let ended = self.cluster.now();
        let names: Vec<_> = hosts.iter().map(|host| host.name).collect();
        let detail = format!("{} {parameters}", names.join(" ")).trim().to_owned();
        self.operator.await_members(&hosts, &format!("{}: {detail}", kind.label()));
        let rejoined = self.cluster.now();
        if matches!(kind, Kind::WorkerKilled | Kind::WorkerDiskFull | Kind::WorkerDiskSlow | Kind::WorkerReplaced) {
            self.copies_endangered = rejoined;
        }
        Ok(Some(Fault { kind, detail, began: self.began, ended, rejoined }))
    }

    /// The hosts whose processes a fault disturbs.
    fn choose_hosts(&mut self, kind: Kind) -> Result<Vec<Host>> {
        let (group, chosen): (&[Host], _) = match kind {
            Kind::AllMastersKilled => (&MASTERS, MASTERS.to_vec()),
            Kind::AllWorkersStopped => (&WORKERS, WORKERS.to_vec()),
            Kind::LeaderCutOffInDelete => (&MASTERS, self.operator.leader().into_iter().collect()),
            Kind::MasterKilled
            | Kind::MasterStopped
            | Kind::MasterPaused
            | Kind::MasterCutOff
            | Kind::MasterDiskFull
            | Kind::MasterDiskSlow
            | Kind::MasterClockWrong => {
                let any = self.random.pick(&MASTERS);
                let prefers_leader = self.random.percent(50);
                (&MASTERS, vec![self.operator.leader().filter(|_| prefers_leader).unwrap_or(any)])
            }
            Kind::WorkerKilled
            | Kind::WorkerStopped
            | Kind::WorkerPaused
            | Kind::WorkerCutOff
            | Kind::WorkerDiskFull
            | Kind::WorkerDiskSlow
            | Kind::WorkerClockWrong
            | Kind::WorkerReplaced => (&WORKERS, vec![self.random.pick(&WORKERS)]),
            _ => (&[], Vec::new()),
        };
        self.operator.restart_crashed(group)?;
        Ok(chosen)
    }

    /// Applies a fault to `hosts` and heals it again. Returns a description of the parameters that were chosen, or
    /// `None` if the fault was skipped.
    fn disturb(&mut self, kind: Kind, hosts: &[Host]) -> Result<Option<String>> {
        let stores = &self.cluster.stores;
        Ok(Some(match kind {
            Kind::MasterKilled | Kind::WorkerKilled | Kind::AllMastersKilled => self.kill(hosts)?,
            Kind::MasterStopped | Kind::WorkerStopped | Kind::AllWorkersStopped => self.stop(hosts)?,
            Kind::MasterPaused | Kind::WorkerPaused => {
                let server = self.cluster.server(hosts[0]);
                let moment = self.at_change(hosts, || server.signal(Signal::STOP))?.1;
                self.last_briefly();
                server.signal(Signal::CONT)?;
                moment
            }
            Kind::MasterCutOff | Kind::WorkerCutOff => {
                let (loss, moment) = self.at_change(hosts, || cut_off(hosts))?;
                self.last_briefly();
                loss.heal()?;
                moment
            }
            Kind::LeaderCutOffInDelete => {
                self.cues.give(Cue::Rewrite, 1);
                let Some(request) = stores.proxy.catch(hosts, Request::DeleteInTree, MOMENT_TIMEOUT) else {
                    return Ok(None);
                };
                self.began = self.cluster.now();
                let loss = cut_off(hosts)?;
                drop(request);
                self.last(2500..6000);
                loss.heal()?;
                String::new()
            }
            Kind::MasterDiskFull | Kind::WorkerDiskFull => self.fill_disk(hosts[0])?,
            Kind::MasterDiskSlow | Kind::WorkerDiskSlow => self.slow_disk(hosts[0])?,
            Kind::MasterClockWrong | Kind::WorkerClockWrong => {
                let offset_s = self.random.pick(&CLOCK_OFFSETS_S) * self.random.pick(&[-1, 1]);
                self.cluster.server(hosts[0]).set_clock(offset_s)?;
                self.last(2000..4000);
                self.cluster.server(hosts[0]).set_clock(0)?;
                format!("by {offset_s} s")
            }
            Kind::WorkerReplaced => return self.replace(hosts[0]),
            Kind::Partition | Kind::OneWayLoss | Kind::PacketLoss => self.lose_packets(kind)?,
            Kind::UploadsHeldUp => self.hold_up_uploads()?,
            Kind::StoreSlow => {
                let to_masters = self.random.millis(50..400);
                let to_workers = if self.random.percent(30) { self.random.millis(50..1000) } else { Duration::ZERO };
                stores.proxy.delay_replies(to_masters, to_workers);
                self.last(1500..4000);
                stores.proxy.delay_replies(Duration::ZERO, Duration::ZERO);
                format!("by {to_masters:?} for masters and {to_workers:?} for workers")
            }
            Kind::StorePaused => {
                stores.signal(Signal::STOP)?;
                self.last(300..3000);
                stores.signal(Signal::CONT)?;
                String::new()
            }
            Kind::FolderFull => {
                stores.disk.fill()?;
                self.last(300..3000);
                stores.disk.free()?;
                String::new()
            }
            Kind::MountPaused | Kind::MountUpgraded | Kind::MountKilled => {
                unreachable!("`inject` has handled {kind:?}")
            }
        }))
    }

    pub(super) fn last(&mut self, range_ms: std::ops::Range<usize>) {
        sleep(self.random.millis(range_ms));
    }

    /// Waits for the random duration of a fault. Most faults are short, so that a run has many. Some last until the
    /// master declares a worker dead.
    fn last_briefly(&mut self) {
        let (least, most) = self.random.weighted(&[(16, (200, 2500)), (3, (2500, 6000)), (1, (10_000, 14_000))]);
        self.last(least..most);
    }

    /// Starts a fault by calling `begin`. Half of the time, it first waits until one of `hosts` sends a mutating S3
    /// request. Returns the result of `begin` and a description of the timing.
    fn at_change<T>(&mut self, hosts: &[Host], begin: impl FnOnce() -> Result<T>) -> Result<(T, String)> {
        let catch = || self.cluster.stores.proxy.catch(hosts, Request::Change, MOMENT_TIMEOUT / 5);
        let request = self.random.percent(50).then(catch).flatten();
        self.began = self.cluster.now();
        Ok((begin()?, request.map_or_else(String::new, |_| "during a change of the bucket".to_owned())))
    }

    fn kill(&mut self, hosts: &[Host]) -> Result<String> {
        let servers: Vec<_> = hosts.iter().map(|host| self.cluster.server(*host)).collect();
        let moment = self.at_change(hosts, || servers.iter().try_for_each(|server| server.kill()))?.1;
        self.last_briefly();
        servers.iter().try_for_each(|server| server.restart())?;
        Ok(moment)
    }

    fn stop(&mut self, hosts: &[Host]) -> Result<String> {
        let servers: Vec<_> = hosts.iter().map(|host| self.cluster.server(*host)).collect();
        servers.iter().try_for_each(|server| server.signal(Signal::TERM))?;
        for server in &servers {
            if wait_until(STOP_TIMEOUT, || server.exit_status().is_some()).is_err() {
                self.operator.report(checker::Kind::NoRecovery, &format!("{} does not stop", server.host));
            }
        }
        let took = self.cluster.now() - self.began;
        self.last(0..1000);
        servers.iter().try_for_each(|server| server.restart())?;
        Ok(format!("within {took:.1?}"))
    }

    fn fill_disk(&mut self, host: Host) -> Result<String> {
        let server = self.cluster.server(host);
        server.disk.fill()?;
        self.last(1500..5000);
        server.disk.free()?;
        Ok(String::new())
    }

    fn slow_disk(&mut self, host: Host) -> Result<String> {
        let delay = self.random.millis(50..1500);
        let mut tracer = self.cluster.server(host).delay_syncs(delay)?;
        self.last(1500..4000);
        ensure!(tracer.try_wait()?.is_none(), "strace cannot slow the disk of {host}: see its message above");
        tracer.kill()?;
        tracer.wait()?;
        Ok(format!("by {delay:?} for each sync"))
    }

    /// Replaces a worker's host with an empty one. An earlier fault may have left unpersisted files with only one copy,
    /// so this first waits until those files are persisted. If that takes too long, it skips the fault and returns
    /// `None`.
    fn replace(&mut self, host: Host) -> Result<Option<String>> {
        let is_safe = || {
            let calm = self.cluster.now() - self.copies_endangered;
            self.operator.backlog_age().is_some_and(|age| age < calm)
        };
        if wait_until(MOMENT_TIMEOUT, is_safe).is_err() {
            return Ok(None);
        }
        self.began = self.cluster.now();
        let server = self.cluster.server(host);
        server.kill()?;
        server.erase()?;
        self.last_briefly();
        server.restart()?;
        Ok(Some(String::new()))
    }

    fn lose_packets(&mut self, kind: Kind) -> Result<String> {
        let mut others = [&MASTERS[..], &WORKERS, &CLIENTS, &[STORE]].concat();
        let mut take = |count: std::ops::Range<usize>| -> Vec<Host> {
            (0..self.random.within(count)).map(|_| others.swap_remove(self.random.within(0..others.len()))).collect()
        };
        let mut one = take(if kind == Kind::Partition { 1..4 } else { 1..2 });
        let mut other = take(1..7);
        if self.random.percent(50) {
            (one, other) = (other, one);
        }
        let percent = if kind == Kind::PacketLoss { self.random.within(5..40) } else { 100 };
        let loss = match kind {
            Kind::Partition => Loss::between(&one, &other)?,
            _ => Loss::one_way(&one, &other, percent)?,
        };
        self.last(200..2500);
        loss.heal()?;
        let [one, other] = [one, other].map(|hosts| hosts.iter().map(|host| host.name).collect::<Vec<_>>().join(" "));
        Ok(format!("{percent}% from {one} to {other}"))
    }

    /// Drops a worker's packets to the S3 server for 40 to 46 s, so that Citius gives up its uploads. TCP keeps
    /// retransmitting the abandoned requests with growing pauses, so they reach the store late, after about 72 s.
    fn hold_up_uploads(&mut self) -> Result<String> {
        let worker = self.random.pick(&WORKERS);
        let is_total = self.random.percent(25);
        let loss =
            if is_total { Loss::one_way(&[worker], &[STORE], 100)? } else { Loss::of_large_packets(worker, STORE)? };
        self.cues.give(Cue::Supersede, 10);
        self.cues.give(Cue::Success, 2);
        self.last(40_000..46_000);
        loss.heal()?;
        Ok(format!("{worker}, {} packets", if is_total { "all" } else { "large" }))
    }
}

fn cut_off(hosts: &[Host]) -> Result<Loss> {
    Loss::between(hosts, &HOSTS.concat())
}
