//! Six workers in three zones: where readers get their bytes, and what the loss of a zone costs.

use crate::async_through::{Store, write};
use crate::bucket::Prefix;
use crate::cluster::worker_with;
use crate::full_disk::get;
use crate::support::{Process, noise, poll};
use citius_client::{Client, Config, Local};

const ZONES: [&str; 3] = ["a", "b", "c"];
const FILES: usize = 24;
const FILE_BYTES: usize = 50_000;
const ALL_BYTES: u64 = (FILES * FILE_BYTES) as u64;

fn content(number: usize) -> Vec<u8> {
    noise(FILE_BYTES, number as u64)
}

/// Starts the workers of the hosts `a0`, `a1`, `b0` and so on.
fn start_workers(master: &Process) -> Vec<Process> {
    let start = |zone, number| {
        let flags = [format!("--zone={zone}"), format!("--host-name={zone}{number}")];
        worker_with(master, None, &["--memory", "64MiB", &flags[0], &flags[1]])
    };
    Vec::from_iter(ZONES.iter().flat_map(|zone| [start(zone, 0), start(zone, 1)]))
}

fn client_in(master: &Process, zone: &str) -> Client {
    master.client_with(Config { local: Local::Never, zone: Some(zone.to_owned()), ..Config::default() })
}

fn read_all(client: &Client, directory: &str) {
    for number in 0..FILES {
        let mut bytes = vec![0; FILE_BYTES];
        client.open(&format!("{directory}/{number}")).unwrap().read_exact_at(&mut bytes, 0).unwrap();
        assert!(bytes == content(number), "file {number}");
    }
}

/// The bytes that have crossed zones, that were fetched from the bucket, and that workers have taken from each other.
fn traffic(client: &Client) -> [u64; 3] {
    let counters = poll("all workers answer", || client.worker_counters().ok_or(String::new()));
    [counters.cross_zone_bytes, counters.fetched_bytes, counters.moved_bytes]
}

#[test]
fn epochs_send_no_content_across_zones_unless_a_zone_has_no_workers() {
    let bucket = Prefix::new("zones");
    for directory in ["read", "loaded", "pinned"] {
        bucket.put_all((0..FILES).map(|number| (format!("{directory}/{number}"), content(number))));
    }
    let master = Process::start(&["master", "--listen", "127.0.0.1:0"]);
    bucket.mount_at(&master, "/lake", "30s");
    let _workers = start_workers(&master);
    assert_eq!(master.text(&["--json", "workers", "ls"]).matches(r#""zone":"b""#).count(), 2);

    // The last client knows only its host, which has a worker.
    let by_host = Config { local: Local::Never, host_name: Some("c1".to_owned()), ..Config::default() };
    let clients = [client_in(&master, "a"), client_in(&master, "b"), master.client_with(by_host)];
    for _epoch in 0..3 {
        clients.iter().for_each(|client| read_all(client, "/lake/read"));
        assert_eq!(traffic(&clients[0]), [0, 3 * ALL_BYTES, 0]);
    }
    master.run(&["load", "/lake/loaded"]);
    assert_eq!(traffic(&clients[0]), [0, 6 * ALL_BYTES, 0]);
    master.run(&["pin", "/lake/pinned"]);
    let all_loaded = [0, 9 * ALL_BYTES, 0];
    poll("each zone has the pinned files", || (traffic(&clients[0]) == all_loaded).then_some(()).ok_or(String::new()));
    clients.iter().for_each(|client| ["/lake/loaded", "/lake/pinned"].into_iter().for_each(|at| read_all(client, at)));
    assert_eq!(traffic(&clients[0]), all_loaded);

    read_all(&client_in(&master, "d"), "/lake/read");
    assert_eq!(traffic(&clients[0]), [ALL_BYTES, 9 * ALL_BYTES, 0]);
    poll("the metric has the bytes", || {
        let page = get(&master, "/metrics");
        let series = page.lines().filter(|line| line.starts_with("citius_worker_cross_zone_bytes_total{"));
        let sum: u64 = series.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum();
        (sum == ALL_BYTES).then_some(()).ok_or(sum.to_string())
    });
}

/// Without zones, one file in fifteen would have both copies in the lost zone.
#[test]
fn the_loss_of_a_zone_loses_no_async_through_file() {
    const PENDING_FILES: usize = 4 * FILES;
    let store = Store::refusing();
    let master = store.master();
    let mut workers = start_workers(&master);
    let client = client_in(&master, "a");
    (0..PENDING_FILES).for_each(|number| write(&client, &format!("/data/{number}"), &content(number)));
    assert!(traffic(&client)[0] >= 4 * ALL_BYTES, "a copy of each file leaves the writer's zone");

    workers[..2].iter_mut().for_each(Process::kill);
    store.accept();
    // The readers of the lost zone go on with the others.
    read_all(&client, "/data");
    master.run(&["persist", "/data"]);
    let files = Vec::from_iter((0..PENDING_FILES).map(|number| (number.to_string(), content(number))));
    store.assert_holds(&Vec::from_iter(files.iter().map(|(name, bytes)| (name.as_str(), bytes.as_slice()))));
    read_all(&client, "/data");
}
