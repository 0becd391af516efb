//! The course of a history: form a cluster, run clients under faults, let it recover, and check the result.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::{join, join_all};

use crate::client::Client;
use crate::cluster::{Cluster, MemberChange};
use crate::executor::{choose, fail, now_us, report_failover, sleep_ms};
use crate::linearizability::{self, Call};
use crate::master::{self, Log};
use crate::model::Operation;
use crate::network::{self, CLIENTS, Link};
use crate::{Options, Scenario, Violation, faults};

const WRITERS: u8 = 3;
/// One more client only reads, so it stays with a leader that can no longer commit.
const READER: u8 = WRITERS;

/// Frees the masters, which refer to their cluster, however the history ends.
struct Teardown(Arc<Cluster>);

impl Drop for Teardown {
    fn drop(&mut self) {
        (0..self.0.host_count()).for_each(|host| self.0.check_running(host));
        self.0.hosts.lock().clear();
    }
}

pub(crate) async fn run(options: Options) {
    let Teardown(cluster) = &Teardown(Cluster::new(options));
    let mut history = match options.scenario {
        Scenario::Random => run_under_faults(cluster).await,
        scenario => vec![lose_leader(cluster, scenario).await],
    };
    let mut last_reader = Client::new(cluster, history.len() as u8);
    last_reader.call(Operation::List).await;
    history.push(last_reader.calls);
    if let Err(violation) = linearizability::check(&history) {
        fail(violation);
    }
    check_equal_states(&wait_for(|| converged_members(cluster)).await);
}

async fn form(cluster: &Arc<Cluster>, size: usize) {
    cluster.add_host();
    let to = wait_for(|| cluster.leader()).await;
    network::call(cluster.clone(), Link { from: CLIENTS, to }, master::initialize).await.expect("no fault has begun");
    for _ in 1..size {
        let host = cluster.add_host();
        while !cluster.change_members(MemberChange::Add(host)).await {}
    }
}

async fn run_under_faults(cluster: &Arc<Cluster>) -> Vec<Vec<Call>> {
    form(cluster, choose(&[1, 2, 3, 3, 3, 3, 3, 5])).await;
    let has_faults = &AtomicBool::new(true);
    let clients = (0..=READER).map(|number| async move {
        let mut client = Client::new(cluster, number);
        while has_faults.load(Ordering::Relaxed) {
            if number == READER {
                sleep_ms(0..500).await;
                client.call(Operation::List).await;
            } else {
                sleep_ms(0..choose(&[20, 1500, 3000])).await;
                client.change_something().await;
            }
        }
        client.calls
    });
    let faults = async {
        faults::inject(cluster).await;
        has_faults.store(false, Ordering::Relaxed);
    };
    join(join_all(clients), faults).await.0
}

/// Measures the time until another master has applied an entry of its own term, and so can serve.
async fn lose_leader(cluster: &Arc<Cluster>, scenario: Scenario) -> Vec<Call> {
    form(cluster, 3).await;
    if scenario == Scenario::SlowDisks {
        cluster.hosts.lock().iter().for_each(|host| host.log_disk.set_sync_ms(1000..2000));
    }
    let mut client = Client::new(cluster, 0);
    sleep_ms(1000..1100).await;
    client.change_something().await;
    let (leader, lost_us) = (wait_for(|| cluster.leader()).await, now_us());
    if scenario == Scenario::LeaderShutdown {
        cluster.shut_down(leader).await
    } else {
        cluster.crash(leader)
    }
    wait_for(|| cluster.leader()).await;
    report_failover((now_us() - lost_us) / 1000);
    client.change_something().await;
    cluster.start(leader);
    client.calls
}

/// The members, if each has applied the whole log of the leader.
fn converged_members(cluster: &Cluster) -> Option<Vec<Log>> {
    let (_, leader) = cluster.master(cluster.leader()?)?;
    let next_index = leader.metrics().next_index;
    let members = leader.members().into_iter().map(|member| cluster.master(member.address.parse().ok()?));
    members
        .map(|member| member.map(|(_, log)| log).filter(|log| log.metrics().applied_next_index == next_index))
        .collect()
}

fn check_equal_states(members: &[Log]) {
    let snapshot_of = |log: &Log| {
        let mut bytes = Vec::new();
        log.with_state(|checked| checked.state.snapshot(&mut bytes)).expect("memory takes all bytes");
        bytes
    };
    let expected = snapshot_of(&members[0]);
    if let Some(other) = members[1..].iter().find(|log| snapshot_of(log) != expected) {
        fail(Violation::Diverged(format!("members {} and {} end with different states", members[0].id(), other.id())));
    }
}

/// The executor ends a history that waits too long.
async fn wait_for<T>(look: impl Fn() -> Option<T>) -> T {
    loop {
        if let Some(found) = look() {
            return found;
        }
        sleep_ms(10..30).await;
    }
}
