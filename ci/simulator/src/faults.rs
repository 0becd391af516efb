//! The faults of a random history. They overlap, and half of them hit the leader.

use std::sync::Arc;

use futures::future::join_all;

use crate::cluster::{Cluster, MemberChange};
use crate::executor::{Clocks, chance, choose, event, now_us, random, random_index, sleep_ms};
use crate::log_disk::SYNC_MS;
use crate::network::Link;

/// All faults begin within this time.
const PERIOD_MS: u64 = 3000;
const FAULTS_MAX: u64 = 8;
const MEMBERSHIP_ATTEMPTS_MAX: usize = 40;
const DAY_US: u64 = 24 * 3_600_000_000;

/// Returns when every fault has begun and ended.
pub(crate) async fn inject(cluster: &Arc<Cluster>) {
    join_all((0..random(2..FAULTS_MAX + 1)).map(|_| inject_one(cluster))).await;
}

async fn inject_one(cluster: &Arc<Cluster>) {
    sleep_ms(0..PERIOD_MS).await;
    let host = cluster.leader().filter(|_| chance(50)).unwrap_or_else(|| random_index(cluster.host_count()));
    // Faults do the most harm in the middle of a write, so half of them wait a little for one.
    let deadline_us = now_us() + choose(&[0, 500_000]);
    while now_us() < deadline_us && !cluster.hosts.lock()[host].log_disk.is_syncing() {
        sleep_ms(1..6).await;
    }
    let hosts = 0..cluster.host_count();
    // Some faults end within a lease, and some outlast a leader without a quorum.
    let duration = sleep_ms(0..choose(&[100, 2000, 2000, 5000]));
    if cluster.has_broken_clocks {
        change_clocks(cluster, random_index(hosts.end), "monotonic clock jump", |clocks| {
            clocks.monotonic_offset_us += random(0..DAY_US)
        });
    }
    match random(0..14) {
        0 | 1 => {
            cluster.crash(host);
            duration.await;
            cluster.start(host);
        }
        2 => {
            event("power failure", format_args!("all hosts"));
            hosts.clone().for_each(|host| cluster.crash(host));
            join_all(hosts.map(|host| async move {
                sleep_ms(0..1500).await;
                cluster.start(host);
            }))
            .await;
        }
        3 => {
            cluster.shut_down(host).await;
            duration.await;
            cluster.start(host);
        }
        4..=6 => {
            let links = partition(host, hosts.end);
            cluster.network.lock().cut.extend(&links);
            duration.await;
            cluster.network.lock().cut.retain(|link| !links.contains(link));
            event("partition healed", format_args!("around host {host}"));
        }
        7 => {
            let percent = random(3..30);
            event("unreliable network", format_args!("{percent}%"));
            cluster.network.lock().fault_percent = percent;
            duration.await;
            cluster.network.lock().fault_percent = 0;
        }
        8 | 9 => {
            event("slow disk", format_args!("host {host}"));
            cluster.hosts.lock()[host].log_disk.set_sync_ms(50..1500);
            duration.await;
            cluster.hosts.lock()[host].log_disk.set_sync_ms(SYNC_MS);
        }
        10 => change_clocks(cluster, host, "pause", |clocks| clocks.paused_until_us = now_us() + random(0..2_500_000)),
        11 => change_clocks(cluster, host, "wall clock jump", |clocks| {
            clocks.wall_offset_us = random(0..2 * DAY_US) as i64 - DAY_US as i64
        }),
        12 => change_members(cluster, MemberChange::Add(cluster.add_host()), "member added").await,
        // The removed master goes on running, and must disturb nobody.
        _ => change_members(cluster, MemberChange::Remove(host), "member removed").await,
    }
}

/// The links of a partition around `host`.
fn partition(host: usize, host_count: usize) -> Vec<Link> {
    let other = random_index(host_count);
    let is_in_pair = |end| end == host || end == other;
    let shapes = [
        ("isolated", &(|link: &Link| link.from == host || link.to == host) as &dyn Fn(&Link) -> bool),
        ("isolated with the other", &|link: &Link| is_in_pair(link.from) != is_in_pair(link.to)),
        ("cut from the other", &|link: &Link| is_in_pair(link.from) && is_in_pair(link.to)),
        ("unable to send", &|link: &Link| link.from == host),
        ("unable to receive", &|link: &Link| link.to == host),
    ];
    let (shape, is_cut) = choose(&shapes);
    event("partition", format_args!("host {host} is {shape} (the other is {other})"));
    (0..host_count).flat_map(|from| (0..host_count).map(move |to| Link { from, to })).filter(is_cut).collect()
}

fn change_clocks(cluster: &Cluster, host: usize, kind: &'static str, change: impl FnOnce(&mut Clocks)) {
    if let Some(process) = cluster.hosts.lock()[host].process {
        event(kind, format_args!("host {host}"));
        process.change_clocks(change);
    }
}

async fn change_members(cluster: &Arc<Cluster>, change: MemberChange, kind: &'static str) {
    event("membership change asked", format_args!("{change:?}"));
    for _ in 0..MEMBERSHIP_ATTEMPTS_MAX {
        if cluster.change_members(change).await {
            return event(kind, format_args!("{change:?}"));
        }
    }
}
