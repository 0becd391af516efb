//! Tests that blocks are replicated to their readers' hosts, and that the cache adapts when workers come and go. All
//! hosts are on one machine, and differ only in name.

use crate::bucket::Prefix;
use crate::cluster::worker_with;
use crate::distant::proxy;
use crate::master_health::start_link;
use crate::support::{Process, noise, poll, random};
use citius_client::{Client, Config, Local};
use citius_testbed::servers::Ports;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

const MIB: usize = 1 << 20;
/// The size of a file that has two blocks, and takes five requests to fetch.
const MODEL_BYTES: usize = 70 * MIB + 5;
const TIMEOUT: Duration = Duration::from_secs(90);

/// A bucket at `/lake`, and workers on the hosts `h0`, `h1` and so on.
struct Hosts {
    workers: Vec<Process>,
    master: Process,
    files: Vec<Vec<u8>>,
    /// The number of S3 requests that have fetched file content.
    fetches: Arc<AtomicUsize>,
    _prefix: Prefix,
}

impl Hosts {
    fn new(name: &str, hosts: usize, lengths: &[usize]) -> Self {
        let prefix = Prefix::new(name);
        let files: Vec<_> = lengths.iter().zip(0..).map(|(length, seed)| noise(*length, seed)).collect();
        prefix.put_all(files.iter().enumerate().map(|(number, bytes)| (format!("file{number}"), bytes.clone())));
        let master = Process::start(&["master", "--listen", "127.0.0.1:0"]);
        let fetches = Arc::default();
        let endpoint = count_fetches(prefix.endpoint(), Arc::clone(&fetches));
        prefix.mount_through(&endpoint, &master, "/lake", &[]);
        let mut this = Self { workers: Vec::new(), master, files, fetches, _prefix: prefix };
        this.add_workers(hosts, &[]);
        this
    }

    fn add_workers(&mut self, count: usize, flags: &[&str]) {
        for _ in 0..count {
            let host = format!("--host-name=h{}", self.workers.len());
            self.workers.push(worker_with(&self.master, None, &[&[&*host], flags].concat()));
        }
        self.wait_for_one_view();
    }

    fn wait_for_one_view(&self) {
        let client = self.master.client();
        poll("the workers have one view", || {
            let workers = client.cluster().unwrap().workers.into_iter().filter(|worker| worker.live);
            let versions: BTreeSet<_> = workers.map(|worker| worker.view_version).collect();
            if versions.len() <= 1 { Ok(()) } else { Err(format!("{versions:?}")) }
        });
    }

    /// Connects a new client on the host with this index, or on a host without a worker if `host` is `None`.
    fn client(&self, host: Option<usize>) -> Client {
        let local = if host.is_some() { Local::Auto } else { Local::Never };
        let host_name = host.map(|host| format!("h{host}"));
        self.master.client_with(Config { local, host_name, timeout: TIMEOUT, ..Config::default() })
    }

    fn read(&self, client: &Client, number: usize) {
        let file = client.open(&format!("/lake/file{number}")).unwrap();
        for (expected, offset) in self.files[number].chunks(MIB).zip((0..).step_by(MIB)) {
            let mut bytes = vec![0; expected.len()];
            file.read_exact_at(&mut bytes, offset).unwrap();
            assert!(bytes == expected, "file {number} at {offset}");
        }
    }

    /// Reads all files with a new client, and returns the bytes that it has got from other hosts.
    fn read_all(&self, host: Option<usize>) -> u64 {
        let client = self.client(host);
        (0..self.files.len()).for_each(|number| self.read(&client, number));
        client.stats().tcp_bytes
    }

    /// The number of fetches from the bucket since the last call.
    fn fetches(&self) -> usize {
        self.fetches.swap(0, Relaxed)
    }

    fn load(&self) {
        self.master.run(&["load", "/lake"]);
        assert!(self.fetches() >= self.files.len());
    }

    /// The hosts that do not own the first block of the first file.
    fn others(&self) -> Vec<usize> {
        let owner = self.client(None).open("/lake/file0").unwrap().locations(0..1).unwrap().remove(0).host;
        (0..self.workers.len()).filter(|host| format!("h{host}") != owner).collect()
    }
}

/// Starts a proxy in front of `store` that counts content fetches. Returns the proxy's endpoint.
fn count_fetches(store: &str, fetches: Arc<AtomicUsize>) -> String {
    proxy(store, move |line| {
        let is_fetch = line.starts_with("GET ") && line.contains("/file") && !line.contains('?');
        fetches.fetch_add(is_fetch.into(), Relaxed);
    })
}

#[test]
fn a_host_keeps_what_it_reads() {
    let hosts = Hosts::new("keeps", 3, &[MODEL_BYTES, 100_000, 3 * MIB]);
    hosts.load();
    for host in hosts.others() {
        assert!((1..MODEL_BYTES as u64 / 4).contains(&hosts.read_all(Some(host))));
        // The host makes its own copy of the small file only on this second read.
        hosts.read_all(Some(host));
        assert_eq!(hosts.read_all(Some(host)), 0);
    }
    assert_eq!(hosts.fetches(), 0);
}

/// Regression: what one worker copied from another counted as read by a program, and as a hit.
#[test]
fn each_byte_counts_once_and_at_the_worker_of_its_reader() {
    let hosts = Hosts::new("counted", 2, &[4 * MIB; 12]);
    for pass in 1..=2 {
        let client = hosts.client(Some(0));
        for (number, content) in hosts.files.iter().enumerate() {
            assert!(*client.open(&format!("/lake/file{number}")).unwrap().map().unwrap() == **content);
        }
        let expected = [(0, 0), (pass * 48, 48)];
        poll("the workers have counted the pass", || {
            let counters = client.cluster().unwrap().workers.into_iter().map(|worker| worker.counters);
            let mut counted = Vec::from_iter(counters.map(|of| (of.read_bytes >> 20, of.missed_bytes >> 20)));
            counted.sort_unstable();
            (counted == expected).then_some(()).ok_or(format!("{counted:?}"))
        });
    }
    let cluster = poll("the clients have reported their reads", || {
        let cluster = hosts.master.json(&["cluster"]);
        if cluster["totals"]["saved_bytes"] == 48 * MIB { Ok(cluster) } else { Err(cluster["totals"].to_string()) }
    });
    let predicted = cluster["sizing"]["predictions"][2]["hit_ratio"].as_f64().unwrap();
    assert!((predicted - 0.5).abs() < 0.02, "{predicted}");
}

#[test]
fn a_load_everywhere_reads_the_store_once() {
    let mut hosts = Hosts::new("everywhere", 3, &[MODEL_BYTES, 1000, 0]);
    hosts.master.run(&["load", "--everywhere", "/lake"]);
    assert_eq!([0, 1, 2].map(|host| hosts.read_all(Some(host))), [0; 3]);
    assert_eq!(hosts.fetches(), 6);
    hosts.add_workers(1, &["--memory", "68MiB"]);
    let refused = hosts.master.try_run(&["load", "--everywhere", "/lake/file0"]);
    assert!(!refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains("memory"), "{refused:?}");
}

#[test]
fn hosts_that_map_a_cold_model_together_read_the_store_once() {
    let hosts = &Hosts::new("together", 4, &[MODEL_BYTES]);
    std::thread::scope(|scope| {
        for client in (0..4).map(|host| hosts.client(Some(host))) {
            scope.spawn(move || assert!(*client.open("/lake/file0").unwrap().map().unwrap() == *hosts.files[0]));
        }
    });
    assert_eq!(hosts.fetches(), 5);
}

#[test]
fn a_copier_gets_past_a_source_that_hangs_and_one_that_is_dead() {
    let mut hosts = Hosts::new("sources", 4, &[10 * MIB]);
    hosts.load();
    let [first, second, third] = hosts.others()[..] else { panic!("one host is the owner") };
    [first, second].into_iter().for_each(|host| _ = hosts.read_all(Some(host)));
    hosts.workers[first].kill();
    hosts.workers[second].signal("STOP");
    hosts.read_all(Some(third));
    assert_eq!(hosts.read_all(Some(third)), 0);
    assert_eq!(hosts.read_all(Some(first)), 10 * MIB as u64, "a host without its worker reads from the owner");
    assert_eq!(hosts.fetches(), 0);
    hosts.workers[second].kill();
}

/// The copier itself would wait for the owner, and then fetch and keep the block.
#[test]
fn a_reader_does_not_wait_for_a_copy_from_an_owner_that_hangs() {
    let hosts = Hosts::new("hung-owner", 2, &[10 * MIB]);
    hosts.load();
    let [reader] = hosts.others()[..] else { panic!("one host is the owner") };
    let client = hosts.client(Some(reader));
    let file = client.open("/lake/file0").unwrap();
    hosts.workers[1 - reader].signal("STOP");
    let mut found = vec![0; 10 * MIB];
    file.read_exact_at(&mut found, 0).unwrap();
    hosts.workers[1 - reader].signal("CONT");
    assert!(found == hosts.files[0]);
    assert_eq!(client.stats().maps, 0);
}

#[test]
fn a_copier_leaves_a_source_that_is_slow() {
    let mut hosts = Hosts::new("slow-source", 0, &[40 * MIB]);
    let ports = Ports::<3>::take().unwrap();
    let links = [0, 1, 2].map(|host| {
        let rate = Arc::new(AtomicU64::new(u64::MAX));
        let listen = format!("127.0.0.1:{}", ports[host]);
        let address = start_link(listen.clone(), &rate);
        hosts.add_workers(1, &["--data-listen", &listen, "--advertise", &address]);
        (address, rate)
    });
    hosts.load();
    let [slow, copier] = hosts.others()[..] else { panic!("one host is the owner") };
    let map = |host| assert!(*hosts.client(Some(host)).open("/lake/file0").unwrap().map().unwrap() == *hosts.files[0]);
    map(slow);
    let (address, rate) = &links[slow];
    rate.store(300_000, Relaxed);
    map(copier);
    // The copier compares its source with the owner after 2, 6 and 14 s, and on a busy machine the owner may look slow twice.
    // By the third time the source has sent about 4.5 MiB, and has counted another 1 MiB that is in flight.
    let workers = hosts.master.client().cluster().unwrap().workers;
    let source = workers.iter().find(|worker| worker.data_address == *address).unwrap();
    assert!(source.counters.peer_read_bytes < 10 * MIB as u64 && hosts.fetches() == 0, "{source:?}");
}

#[test]
fn clients_without_a_worker_spread_over_copies_and_outlive_them() {
    let mut hosts = Hosts::new("crowd", 3, &[20 * MIB]);
    hosts.load();
    let file = hosts.client(None).open("/lake/file0").unwrap();
    poll("all workers have the block", || {
        std::thread::scope(|scope| (0..12).for_each(|_| _ = scope.spawn(|| hosts.read_all(None))));
        let holders = file.resident().unwrap().len();
        if holders == 3 { Ok(()) } else { Err(holders.to_string()) }
    });
    hosts.others().into_iter().for_each(|host| hosts.workers[host].kill());
    std::thread::scope(|scope| (0..12).for_each(|_| _ = scope.spawn(|| hosts.read_all(None))));
    assert_eq!(hosts.fetches(), 0);
}

#[test]
fn extra_copies_displace_no_block_of_a_data_set_that_fits_into_the_cluster() {
    let mut hosts = Hosts::new("epochs", 4, &[2 * MIB; 80]);
    let client = hosts.client(None);
    let owner_of =
        |number| client.open(&format!("/lake/file{number}")).unwrap().locations(0..1).unwrap().remove(0).host;
    let owners: Vec<_> = (0..80).map(owner_of).collect();
    let largest_share = owners.iter().map(|host| owners.iter().filter(|other| *other == host).count()).max().unwrap();
    for worker in &mut hosts.workers {
        worker.terminate();
        worker.set_flag("--memory", &format!("{}MiB", 2 * largest_share + 2));
        worker.restart();
    }
    hosts.wait_for_one_view();
    hosts.load();
    let clients = [0, 1, 2, 3].map(|host| hosts.client(Some(host)));
    let mut seed = 1;
    for _ in 0..3 * 80 {
        hosts.read(&clients[random(&mut seed) as usize % 4], random(&mut seed) as usize % 80);
    }
    assert!(hosts.fetches() <= 3 * 80 / 20);
}

#[test]
fn the_cache_survives_workers_that_join_together_and_their_drains() {
    let mut hosts = Hosts::new("elastic", 4, &[[MODEL_BYTES].as_slice(), &[50_000; 60]].concat());
    hosts.load();
    hosts.add_workers(4, &[]);
    hosts.read_all(None);
    assert_eq!(hosts.fetches(), 0, "after the joins");
    for host in ["h0", "h5", "h2", "h7"] {
        hosts.master.run(&["workers", "drain", host]);
    }
    hosts.read_all(None);
    assert_eq!(hosts.fetches(), 0, "after the drains");
}

#[test]
fn a_drain_hands_on_blocks_that_their_new_owners_have_not_fetched_yet() {
    let mut hosts = Hosts::new("replaced", 1, &[50_000; 40]);
    hosts.load();
    hosts.add_workers(2, &[]);
    hosts.master.run(&["workers", "drain", "h0"]);
    hosts.read_all(None);
    assert_eq!(hosts.fetches(), 0);
}

#[test]
fn disks_count_for_the_share_of_a_worker_and_are_handed_on() {
    let disk = tempfile::tempdir().unwrap();
    let mut hosts = Hosts::new("disks", 1, &[2 * MIB; 40]);
    hosts.add_workers(1, &["--memory", "32MiB", &format!("--tier=ssd={}:4GiB", disk.path().display())]);
    hosts.load();
    let client = hosts.client(None);
    let copies = (0..40).flat_map(|number| client.open(&format!("/lake/file{number}")).unwrap().resident().unwrap());
    assert!(copies.filter(|copy| copy.block.disk_bytes > 0).count() >= 8);
    hosts.master.run(&["workers", "drain", "h1"]);
    hosts.read_all(None);
    assert_eq!(hosts.fetches(), 0);
}
