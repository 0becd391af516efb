//! The limit on a worker's connections. It depends on the process's limit of open files, so this test needs a process
//! of its own.

#![allow(clippy::unwrap_used)]
#![allow(dead_code, reason = "this test uses only a part of the shared modules")]

#[path = "worker/cluster.rs"]
mod cluster;
#[path = "worker/peer.rs"]
mod peer;

use citius_wire::{CountersRequest, Status, Target};
use cluster::{Cluster, TOKEN, wait_until};
use peer::Peer;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

const DESCRIPTORS: u64 = 512;
const CONNECTIONS: usize = 64;

/// Past the limit, the hello gets a failure on TCP and on the Unix socket. Existing connections still work, a closed
/// connection makes room for a new one, and connections without a hello do not count.
#[test]
fn connections_are_limited_and_closed_ones_free_their_slot() {
    let all = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: Some(DESCRIPTORS), ..all }).unwrap();
    let cluster = Cluster::start();
    // The clients are in this process too, and need descriptors.
    setrlimit(Resource::Nofile, all).unwrap();

    let silent: Vec<_> = (0..10).map(|_| Peer::without_hello(cluster.tcp_socket())).collect();
    let mut within: Vec<_> =
        (0..CONNECTIONS).map(|i| if i % 2 == 0 { cluster.tcp() } else { cluster.unix() }).collect();
    let greet = |peer: &Peer| peer.greet(TOKEN, Target::Shard(0));
    for socket in [cluster.tcp_socket(), cluster.unix_socket()] {
        let mut past = Peer::without_hello(socket);
        let refused = greet(&past).unwrap_err();
        assert_eq!(refused.status, Status::Busy, "{refused}");
        assert!(refused.message.contains("64 connections") && refused.message.contains("ulimit -n"), "{refused}");
        assert!(past.receive().is_none(), "and its connection ends");
    }
    assert!(within.iter_mut().all(|peer| peer.ask(&CountersRequest {}).is_ok()), "others are served");

    within.pop();
    wait_until("a slot is free", || {
        let mut next = Peer::without_hello(cluster.tcp_socket());
        let is_in = greet(&next).is_ok();
        if is_in {
            assert!(next.ask(&CountersRequest {}).is_ok());
            within.push(next);
        }
        is_in
    });
    assert_eq!(
        greet(&Peer::without_hello(cluster.unix_socket())).unwrap_err().status,
        Status::Busy,
        "at the limit again"
    );
    drop(silent);
}
