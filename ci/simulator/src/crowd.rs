//! Ten client processes on each of many hosts read one data set from a few workers with many shards. They touch more
//! shards than the workers take connections, and no call may fail.

use std::sync::atomic::Ordering::Relaxed;

use citius_client::{AsyncClient, Config, CreateOptions, Endpoint};
use futures::future::join_all;

use crate::client::simulated;
use crate::cluster::{TOKEN, cluster};
use crate::executor::{measure, now_us, random_index, sleep_ms};
use crate::network::Machine;
use crate::scale::count;
use crate::scenario::{LONG_TIMEOUT, Size, form};

pub(crate) const SHARDS: u16 = 32;
const WORKERS: usize = 2;
const CLIENTS_PER_HOST: usize = 10;
const FILES: usize = 64;
const READS_PER_CLIENT: usize = 8;

/// That is 16,384 for 1,000 hosts, as on a worker whose `ulimit -n` is 131,072.
pub(crate) fn connections_max() -> u64 {
    16_384 * cluster().options.workers as u64 / 1000
}

pub(crate) async fn run() {
    let writer = form(Size { masters: 1, workers: WORKERS }).await;
    for file in 0..FILES {
        let path = path_of(file);
        writer.0.write_file(&path, path.as_bytes(), CreateOptions::default()).await.expect("there are no faults");
    }
    drop(writer);

    let numbers = 0..cluster().options.workers * CLIENTS_PER_HOST;
    let programs = numbers.map(|number| cluster().start(Machine::Client(number)).run(program(number)));
    let ended = count("1. clients start and read", join_all(programs)).await;
    let (clients, longest_us): (Vec<_>, Vec<_>) = ended.into_iter().map(|end| end.expect("no client dies")).unzip();
    measure("1. longest read in ms", longest_us.into_iter().max().unwrap_or(0) / 1000);
    measure("1. connections opened", clients.iter().map(|client| client.stats().connects).sum());
    measure("1. retries", clients.iter().map(|client| client.stats().retries).sum());
    sleep_ms(60_000..60_001).await;
    for (number, worker) in cluster().workers.lock().iter().flat_map(|host| &host.worker).enumerate() {
        measure(&format!("2. worker {number}: most connections"), worker.connections_peak.load(Relaxed));
        measure(&format!("3. worker {number}: connections of idle clients"), worker.connections.used());
    }
}

/// Returns the client, and the duration of its longest read. It connects only once, because that is a call too.
async fn program(number: usize) -> (AsyncClient, u64) {
    sleep_ms(0..1000).await;
    let host_name = Some(format!("host-{}", number / CLIENTS_PER_HOST));
    let config = simulated(Config { host_name, ..Config::default() }, LONG_TIMEOUT);
    let endpoint = Endpoint::new(cluster().master_addresses(), TOKEN.for_clients());
    let client = AsyncClient::connect(endpoint, config).await.expect("no call fails");
    let mut longest_us = 0;
    for _ in 0..READS_PER_CLIENT {
        let (path, began_us) = (path_of(random_index(FILES)), now_us());
        assert_eq!(client.read_file(&path).await.expect("no call fails"), path.as_bytes());
        longest_us = longest_us.max(now_us() - began_us);
        sleep_ms(0..500).await;
    }
    (client, longest_us)
}

fn path_of(file: usize) -> String {
    format!("/dir/{file}")
}
