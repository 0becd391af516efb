//! Tests a client while the masters of its cluster change or are slow.

use crate::async_calls::until;
use crate::server::{InjectedFault, Server, TOKEN};
use citius_client::{AsyncClient, Config, Endpoint, Local, TrafficMeter};
use citius_rpc::{block_on, race};
use citius_wire::{Interface, Kind, LeaderHint, ServerHandshake, Welcome};
use std::io::Read as _;
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const NEW_MASTER: &str = "127.0.0.1:1";

/// Accepts one connection as the leader of `masters`.
fn accept(listener: &TcpListener, masters: Vec<String>) -> TcpStream {
    let (mut stream, _) = listener.accept().unwrap();
    let hint = LeaderHint { is_leader: true, leader: None, masters, cluster: None };
    ServerHandshake::new(&TOKEN, [1; 32]).run(&mut stream, |_| Ok((Welcome::default(), hint.encode()))).unwrap();
    stream
}

/// An idle client once knew only the first master, and hung after that master had died.
#[test]
fn an_idle_client_learns_of_masters_that_join_and_disconnects_when_dropped() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let endpoint = Endpoint::new(address.clone(), TOKEN);
    let leader = std::thread::spawn(move || {
        // A leader announces a new member by closing its connections.
        drop(accept(&listener, Vec::new()));
        accept(&listener, vec![address, NEW_MASTER.to_owned()])
    });
    let client = block_on(AsyncClient::connect(endpoint, Config::default())).unwrap();
    block_on(until(&client, || client.endpoint().master.split(',').any(|known| known == NEW_MASTER)));

    let mut connection = leader.join().unwrap();
    drop(client);
    connection.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    assert_eq!(connection.read(&mut [0]).unwrap(), 0, "the client sends no request");
}

/// Each second's counts once replaced those that no poll had taken yet.
#[test]
fn traffic_is_not_lost_while_a_poll_hangs() {
    const REQUESTS: u64 = 3;
    let server = Server::start(1, "elsewhere");
    let client = crate::connect(&server, crate::config(Local::Never));
    server.inject(Kind::Batch, [InjectedFault::Delay(Duration::from_secs(REQUESTS))]);
    let (meter, left) = (Arc::new(TrafficMeter::new(Interface::Fuse, None)), std::cell::Cell::new(REQUESTS));
    let one_each_second = || {
        if left.replace(left.get().saturating_sub(1)) > 0 {
            meter.count_request(false);
        }
    };
    let has_all = || server.state.reported_requests.load(Ordering::Relaxed) == REQUESTS;
    block_on(race(meter.keep_reporting(client.as_async(), one_each_second), until(client.as_async(), has_all)));
}
