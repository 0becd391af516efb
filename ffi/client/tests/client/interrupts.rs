//! Tests interrupting calls that wait for workers. The Python package's tests cover a completely frozen server.

use crate::server::{InjectedFault, Server};
use crate::{BLOCK, config, connect, pattern};
use citius_client::{Local, Status, interruptible};
use citius_wire::Kind;
use std::time::Duration;

/// Delays the server's reply, so that a call which ignores its interruption succeeds late and fails the test.
const DELAY: InjectedFault = InjectedFault::Delay(Duration::from_secs(15));

#[test]
fn load_ends_without_reporting_its_file_as_loaded() {
    let server = Server::start(1, "x");
    server.put("/f", pattern(100), BLOCK);
    server.inject(Kind::Load, [DELAY]);
    let client = connect(&server, config(Local::Never));
    let mut paths = ["/f"].into_iter();
    interruptible(|| true, || client.load_all(1, |_| paths.next(), |_, loaded| assert!(loaded.is_err())));
}

#[test]
fn map_ends_and_can_be_repeated() {
    let server = Server::start(1, "x");
    let bytes = pattern(3 * BLOCK as usize);
    server.put("/f", bytes.clone(), BLOCK);
    let file = connect(&server, config(Local::Always)).open("/f").unwrap();
    server.inject(Kind::Map, [DELAY]);
    assert_eq!(interruptible(|| true, || file.map()).unwrap_err().status(), Status::TimedOut);
    assert!(*file.map().unwrap() == *bytes);
}
