//! A master that joins late, and one that a recovery has left behind.

use crate::client::Client;
use crate::rig::{Rig, TOKEN, heartbeat, register};
use citius_control::{Master, MasterConfig};
use citius_wire::{Heartbeat, MastersOperation, Operation, Outcome, Status};
use std::time::{Duration, Instant};

fn digest(master: &Master) -> Option<Outcome> {
    Client::connect(master.rpc_address(), &TOKEN, 9)
        .unwrap()
        .one(Operation::Masters(Box::new(MastersOperation::Digest)))
        .ok()
}

#[test]
fn a_newcomer_gets_a_snapshot_and_then_holds_the_same_state() {
    let rig = Rig::with(|config| config.snapshot_log_bytes = Some(4096));
    let mut client = rig.client();
    register(&mut client, 5, 1);
    let churn = |client: &mut Client, round: &str, files: u64| {
        for i in 0..files {
            client.memory_file(&format!("/{round}{i}"), i);
        }
        (0..files).step_by(3).for_each(|i| client.delete(&format!("/{round}{i}"), false).unwrap());
    };
    churn(&mut client, "before", 600);

    let home = tempfile::tempdir().unwrap();
    let runtime = rig.runtime.as_ref().unwrap();
    let mut config = MasterConfig::new(home.path(), TOKEN);
    config.join = Some(rig.master().rpc_address().to_string());
    let newcomer = runtime.block_on(Master::start(config)).unwrap();
    assert!(
        home.path().join("raft/snapshots").read_dir().unwrap().next().is_some(),
        "it takes none of its own this early"
    );
    let refusal = Client::connect(newcomer.rpc_address(), &TOKEN, 2).unwrap().list("/").unwrap_err();
    assert_eq!(refusal.status, Status::NotLeader);

    let hash = |master| format!("{:?}", digest(master)).split_once("hash").map(|(_, hash)| hash.to_owned());
    let before = hash(rig.master());
    let mut client = rig.client_as(3);
    client.waits_for_lease = true;
    churn(&mut client, "after", 5);
    assert_ne!(hash(rig.master()), before);
    let deadline = Instant::now() + Duration::from_secs(20);
    while hash(&newcomer) != hash(rig.master()) {
        assert!(Instant::now() < deadline, "{:?} and {:?}", digest(&newcomer), digest(rig.master()));
        std::thread::sleep(Duration::from_millis(20));
    }
    runtime.block_on(newcomer.shutdown());
}

/// A master from before a disaster recovery must stop serving. Otherwise it would tell the worker to delete every file
/// that was written since the recovery.
#[test]
fn a_master_retires_when_its_worker_has_seen_a_recovery() {
    let rig = Rig::with(|_| ());
    let mut client = rig.client();
    register(&mut client, 5, 1);
    let from_recovered_cluster = |worker| Heartbeat { view_version: 1 << 40, ..heartbeat(worker, 1) };
    assert_eq!(client.ask(&from_recovered_cluster(6)).unwrap_err().status, Status::Unavailable);
    client.ask(&heartbeat(5, 1)).expect("a worker of another cluster retires nobody");
    // The call panics if the master closes the connection before it has replied.
    let mut doomed = rig.client_as(2);
    let sending = std::thread::spawn(move || doomed.ask(&from_recovered_cluster(5)).is_ok());
    assert!(!sending.join().unwrap_or(false));
    let deadline = Instant::now() + Duration::from_secs(20);
    while rig.master().ready() {
        assert!(Instant::now() < deadline, "it still serves");
        std::thread::sleep(Duration::from_millis(20));
    }
}
