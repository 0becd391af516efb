//! `citius load` of whole trees: its requests to the under-store, and the death of a worker.

use crate::bucket::Prefix;
use crate::cluster::worker;
use crate::support::{Process, flags, noise, poll};
use citius_client::{Config, Local, interruptible};
use citius_testbed::servers::CountingBucket;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const FILES: usize = 1000;

fn name(number: usize) -> String {
    format!("d{}/f{number}", number % 30)
}

/// Every hundredth file is empty and needs no request.
fn content(number: usize) -> Vec<u8> {
    noise(if number.is_multiple_of(100) { 0 } else { 3000 + number }, number as u64)
}

fn put_tree(prefix: &Prefix) {
    prefix.put_all((0..FILES).map(|number| (name(number), content(number))));
}

fn assert_all_loaded(summary: &serde_json::Value) {
    let bytes: usize = (0..FILES).map(|number| content(number).len()).sum();
    assert_eq!(*summary, serde_json::json!({ "files": FILES, "failed": 0, "bytes": bytes }));
}

#[test]
fn tree_is_loaded_with_one_request_per_file() {
    let prefix = Prefix::new("load-tree");
    put_tree(&prefix);
    let local = prefix.local();
    assert_all_loaded(&local.json(&["load", "/data"]));
    let (loaded, _) = local.requests("/data");
    assert_eq!(loaded, (FILES - FILES / 100) as u64);
    assert_all_loaded(&local.json(&["load", "--jobs", "1", "/data"]));
    let client = local.client();
    for number in 0..FILES {
        let file = client.open(&format!("/data/{}", name(number))).unwrap();
        let mut bytes = vec![0; file.len() as usize];
        file.read_exact_at(&mut bytes, 0).unwrap();
        assert!(bytes == content(number), "{}", name(number));
    }
    assert_eq!(local.requests("/data").0, loaded, "a loaded file must not be requested again");
}

/// Regression: stats cost one HEAD request per file in each sync interval, even for cached files.
#[test]
fn many_stats_in_a_directory_are_answered_by_one_listing() {
    let prefix = Prefix::new("refill");
    prefix.put_all((0..300).map(|number| (format!("d/{number}"), content(number))));
    let local = prefix.local();
    let client = local.client();
    let before = local.requests("/data").1;
    for numbers in [0..20, 20..300] {
        for number in numbers {
            assert_eq!(client.stat(&format!("/data/d/{number}")).unwrap().length, content(number).len() as u64);
        }
        let requests = local.requests("/data").1 - before;
        assert!(requests <= 50, "{requests}");
    }
}

/// A single request for a block of 64 MiB would be limited to the speed of one connection. The server answers only when
/// all four requests have arrived.
#[test]
fn parts_of_a_block_are_requested_in_parallel() {
    const BLOCK_BYTES: usize = 64 << 20;
    const PARTS: usize = 4;
    let bytes = noise(BLOCK_BYTES, 1);
    let bucket = CountingBucket::start(bytes.clone().into()).unwrap();
    bucket.answer_in_groups_of(PARTS);
    let local = Process::mounting(&bucket.mount(), &[]);
    assert_eq!(local.json(&["load", "/data/f"])["bytes"], BLOCK_BYTES);
    assert_eq!((bucket.gets(), bucket.group_timeouts()), (PARTS as u64, 0));
    assert!(local.run(&["cat", "/data/f"]) == bytes);
    assert_eq!(bucket.gets(), PARTS as u64, "the second read must come from memory");
}

/// Half of the memory may be in flight, which is one block of four requests.
#[test]
fn a_worker_drops_the_blocks_of_a_cancelled_load_that_have_not_begun() {
    static IS_CANCELLED: AtomicBool = AtomicBool::new(false);
    let bucket = CountingBucket::start(vec![0; 192 << 20].into()).unwrap();
    let local = Process::start(&["local", "--listen=127.0.0.1:0", "--memory=128MiB"]);
    let (spec, options) = (bucket.mount(), flags(&bucket.mount()));
    local.run(&Vec::from_iter(
        ["mount", "add", "/data", &spec.uri].into_iter().chain(options.iter().map(String::as_str)),
    ));
    let client = local.client();
    let [cancelled, later] = ["/data/a", "/data/b"].map(|path| client.open(path).unwrap());
    bucket.answer_in_groups_of(5);
    std::thread::scope(|scope| {
        scope.spawn(|| interruptible(|| IS_CANCELLED.load(Ordering::Relaxed), || cancelled.load().unwrap_err()));
        poll("the first block is requested", || if bucket.gets() >= 4 { Ok(()) } else { Err(String::new()) });
        IS_CANCELLED.store(true, Ordering::Relaxed);
    });
    // The fifth request releases the others. The later load then waits behind all that is left of the cancelled one.
    cancelled.read_exact_at(&mut [0], 191 << 20).unwrap();
    bucket.answer_in_groups_of(1);
    later.load().unwrap();
    assert!(bucket.gets() < 4 + 1 + 12 + 4, "{} requests are one more block", bucket.gets());
}

/// Files that a dying worker was loading are loaded by the others, and files that it had loaded are not counted twice.
/// The summary leaves out those that were lost with it.
#[test]
fn load_completes_when_a_worker_dies() {
    let prefix = Prefix::new("load-death");
    put_tree(&prefix);
    let master = Process::start(&["master", "--listen", "127.0.0.1:0"]);
    let mut dying = worker(&master);
    let remaining = worker(&master);
    let uri = prefix.uri();
    let options = prefix.options();
    // Throttled, so that the load takes seconds.
    let mount = ["mount", "add", "/data", &uri, "--option", "read_bytes_per_second=1048576"];
    master.run(&mount.into_iter().chain(options.iter().map(String::as_str)).collect::<Vec<_>>());
    let load = master.command(&["--json", "load", "/data"]).stdout(Stdio::piped()).spawn().unwrap();
    poll("both workers have loaded something", || {
        let cluster = master.json(&["cluster"]);
        let workers = cluster["workers"].as_array().unwrap();
        let all_have_loaded =
            workers.iter().all(|worker| worker["counters"]["fetched_bytes"].as_u64().is_some_and(|bytes| bytes > 0));
        if all_have_loaded { Ok(()) } else { Err(cluster.to_string()) }
    });
    dying.kill();
    let output = load.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let summary: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let stayed = master.client().cached((0..FILES).map(|number| format!("/data/{}", name(number)))).unwrap();
    assert_eq!(summary, serde_json::json!({ "files": stayed.files, "failed": 0, "bytes": stayed.bytes }));
    assert_eq!(master.json(&["job", "show", "1"])["files"], FILES);
    // The remaining worker serves all files.
    let client =
        master.client_with(Config { local: Local::Never, timeout: Duration::from_secs(60), ..Config::default() });
    for number in 0..FILES {
        let file = client.open(&format!("/data/{}", name(number))).unwrap();
        let mut bytes = vec![0; file.len() as usize];
        file.read_exact_at(&mut bytes, 0).unwrap();
        assert!(bytes == content(number), "{}", name(number));
    }
    drop(remaining);
}
