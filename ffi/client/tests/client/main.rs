//! Tests of the client against a server in the same process, with real sockets and file descriptors. The server can
//! inject every kind of fault.
#![allow(clippy::unwrap_used)]

mod async_calls;
mod interrupts;
mod loads;
mod local;
mod masters;
mod memory;
mod names;
mod raw;
mod read_queue;
mod reads;
mod server;
mod small_reads;
mod writes;

use citius_client::{Client, Config, Endpoint, Local};
use server::{Server, TOKEN};
use std::time::{Duration, Instant};

/// One page, which is the smallest block size, so that small files have many blocks.
pub(crate) const BLOCK: u32 = 2 << 20;

/// It reports no calls, because tests count the requests to the master, and aim faults at the next one.
pub(crate) fn config(local: Local) -> Config {
    Config { local, timeout: Duration::from_secs(20), counts_calls: false, ..Config::default() }
}

pub(crate) fn connect(server: &Server, config: Config) -> Client {
    Client::connect(Endpoint::new(server.master.clone(), TOKEN), config).unwrap()
}

pub(crate) fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out until {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Bytes that differ between blocks and between sectors.
pub(crate) fn pattern(length: usize) -> Vec<u8> {
    (0..length as u64).map(|i| (i.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 29) as u8).collect()
}
