//! The faults of a random history. They overlap, and half of those of masters hit the leader.

use std::time::Duration;

use citius_raft::host::timeout;
use futures::future::join_all;

use crate::cluster::{MemberChange, cluster};
use crate::executor::{Clocks, Sleep, chance, choose, event, now_us, random, random_index, sleep_ms};
use crate::log_disk::SYNC_MS;
use crate::network::{Link, Machine};
use crate::scenario::CLIENTS;
use crate::store::next_change;
use crate::{Bug, Scenario, endpoint, mount};

/// All faults begin within this time.
pub(crate) const PERIOD_MS: u64 = 3000;
const PAUSE_MS_MAX: u64 = 3000;
const FAULTS_MAX: u64 = 8;
const MEMBERSHIP_ATTEMPTS_MAX: usize = 40;
/// How long a fault waits for a change of the under-store.
const WATCH_TIMEOUT: Duration = Duration::from_secs(1);
const DAY_US: u64 = 24 * 3_600_000_000;

/// Returns when every fault has begun and ended.
pub(crate) async fn inject() {
    join_all((0..random(2..FAULTS_MAX + 1)).map(|_| inject_one())).await;
}

async fn inject_one() {
    sleep_ms(0..PERIOD_MS).await;
    if cluster().has_broken_clocks {
        change_clocks(choose(&masters()), "monotonic clock jump", |clocks| {
            clocks.monotonic_offset_us += random(0..DAY_US) as i64
        });
    }
    match random(0..20) {
        0..3 => interrupt_store_change().await,
        3..5 => {
            let percent = random(5..50);
            event("unreliable store", format_args!("{percent}%"));
            cluster().store.lock().fault_percent = percent;
            duration().await;
            cluster().store.lock().fault_percent = 0;
        }
        5 | 6 => interrupt(choose(&workers())).await,
        // A drain persists files, which broken clocks make unsafe.
        7 if !cluster().has_broken_clocks => shut_down(choose(&workers())).await,
        8 => interrupt(choose(&clients())).await,
        9..12 if !matches!(cluster().options.scenario, Scenario::Random | Scenario::Fallback) => {
            interrupt(choose(&clients())).await
        }
        _ => disturb_masters().await,
    }
}

async fn disturb_masters() {
    let cluster = cluster();
    let host = cluster.leader().filter(|_| chance(50)).unwrap_or_else(|| random_index(cluster.host_count()));
    // Faults do the most harm in the middle of a write, so half of them wait a little for one.
    let deadline_us = now_us() + choose(&[0, 500_000]);
    while now_us() < deadline_us && !cluster.hosts.lock()[host].log_disk.is_syncing() {
        sleep_ms(1..6).await;
    }
    let master = Machine::Master(host);
    match random(0..14) {
        0 | 1 => crash(master, duration()).await,
        2 => {
            let machines = if chance(50) { masters() } else { [masters(), workers()].concat() };
            event("power failure", format_args!("{machines:?}"));
            join_all(machines.into_iter().map(|machine| crash(machine, sleep_ms(0..1500)))).await;
        }
        3 => shut_down(master).await,
        4..=6 => partition(master).await,
        7 => {
            let percent = random(3..30);
            event("unreliable network", format_args!("{percent}%"));
            cluster.network.lock().fault_percent = percent;
            duration().await;
            cluster.network.lock().fault_percent = 0;
        }
        8 | 9 => {
            event("slow disk", format_args!("{master}"));
            cluster.hosts.lock()[host].log_disk.set_sync_ms(50..1500);
            duration().await;
            cluster.hosts.lock()[host].log_disk.set_sync_ms(SYNC_MS);
        }
        10 => pause_for(master, random(0..PAUSE_MS_MAX)).await,
        11 => change_clocks(master, "wall clock jump", |clocks| {
            clocks.wall_offset_us = random(0..2 * DAY_US) as i64 - DAY_US as i64
        }),
        12 => change_members(MemberChange::Add(cluster.add_host()), "member added").await,
        // The removed master goes on running, and must disturb nobody.
        _ => change_members(MemberChange::Remove(host), "member removed").await,
    }
}

/// Gives the next change of the under-store a fault, and often its sender too.
async fn interrupt_store_change() {
    match timeout(WATCH_TIMEOUT, next_change(None)).await {
        Ok(Some(sender)) if chance(70) => interrupt(sender).await,
        _ => {}
    }
}

async fn interrupt(machine: Machine) {
    match random(0..3) {
        0 if !matches!(machine, Machine::Client(_)) => crash(machine, duration()).await,
        1 => pause_for(machine, random(0..PAUSE_MS_MAX)).await,
        _ => partition(machine).await,
    }
}

pub(crate) async fn crash(machine: Machine, downtime: Sleep) {
    cluster().crash(machine);
    downtime.await;
    cluster().start(machine);
}

async fn shut_down(machine: Machine) {
    cluster().shut_down(machine).await;
    duration().await;
    cluster().start(machine);
}

pub(crate) async fn pause_for(machine: Machine, duration_ms: u64) {
    change_clocks(machine, "pause", |clocks| {
        clocks.paused_until_us = clocks.paused_until_us.max(now_us() + duration_ms * 1000);
        if cluster().has_bug(Bug::StaleRead) && matches!(machine, Machine::Master(_)) {
            clocks.monotonic_offset_us -= (duration_ms * clocks.rate_permille) as i64;
        }
    });
    sleep_ms(duration_ms..duration_ms + 1).await;
}

/// Most partitions around a master spare workers and clients, so that a leader that was replaced still gets requests.
async fn partition(machine: Machine) {
    let mut machines = masters();
    let other = choose(&machines);
    if chance(25) {
        machines.extend(workers().into_iter().chain(clients()));
    }
    machines.push(machine);
    let is_in_pair = |end| end == machine || end == other;
    let links: Vec<_> = {
        let shapes = [
            ("isolated", &(|link: &Link| link.from == machine || link.to == machine) as &dyn Fn(&Link) -> bool),
            ("isolated with the other", &|link: &Link| is_in_pair(link.from) != is_in_pair(link.to)),
            ("cut from the other", &|link: &Link| is_in_pair(link.from) && is_in_pair(link.to)),
            ("unable to send", &|link: &Link| link.from == machine),
            ("unable to receive", &|link: &Link| link.to == machine),
        ];
        let (shape, is_cut) = choose(&shapes);
        event("partition", format_args!("{machine} is {shape} (the other is {other}) among {machines:?}"));
        machines.iter().flat_map(|&from| machines.iter().map(move |&to| Link { from, to })).filter(is_cut).collect()
    };
    cluster().network.lock().cut.extend(&links);
    duration().await;
    cluster().network.lock().cut.retain(|link| !links.contains(link));
    event("partition healed", format_args!("around {machine}"));
}

fn change_clocks(machine: Machine, kind: &'static str, change: impl FnOnce(&mut Clocks)) {
    if let Some(process) = cluster().process(machine) {
        event(kind, format_args!("{machine}"));
        process.change_clocks(change);
    }
}

async fn change_members(change: MemberChange, kind: &'static str) {
    event("membership change asked", format_args!("{change:?}"));
    for _ in 0..MEMBERSHIP_ATTEMPTS_MAX {
        if cluster().change_members(change).await {
            return event(kind, format_args!("{change:?}"));
        }
    }
}

/// Some faults end within a lease, and some outlast a leader without a quorum.
fn duration() -> Sleep {
    sleep_ms(0..choose(&[100, 2000, 2000, 5000]))
}

pub(crate) fn masters() -> Vec<Machine> {
    (0..cluster().host_count()).map(Machine::Master).collect()
}

/// The machines that run a client in this scenario.
fn clients() -> Vec<Machine> {
    match cluster().options.scenario {
        Scenario::Mounts | Scenario::WriteBack => (0..mount::HOSTS).map(Machine::Mount).collect(),
        Scenario::Endpoints => (0..endpoint::HOSTS).map(Machine::Endpoint).collect(),
        _ => (0..CLIENTS).map(Machine::Client).collect(),
    }
}

fn workers() -> Vec<Machine> {
    (0..cluster().workers.lock().len()).map(Machine::Worker).collect()
}
