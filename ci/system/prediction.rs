//! The hit ratios that a cluster predicts for other sizes of its cache are those of real clusters of these sizes.

use crate::bucket::Prefix;
use crate::outage::Proxy;
use crate::support::{Process, poll, random};
use std::path::Path;
use std::time::Duration;

const FILES: usize = 200;
const FILE_BYTES: usize = 240 << 10;
/// The files take about one and a half times this.
const MEMORY_MIB: usize = 32;
const READS: usize = 4 * FILES;

/// Reads the files with these numbers in a new cluster. Returns it, and its state once it has counted all reads.
fn run(data: &Path, memory_mib: usize, reads: &[usize]) -> (Process, serde_json::Value) {
    let flags = [format!("--memory={memory_mib}MiB"), format!("--mount=/data={}", data.display())];
    let local = Process::start(&["local", "--listen", "127.0.0.1:0", "--shards=1", &flags[0], &flags[1]]);
    let (client, mut buffer) = (local.client(), vec![0; FILE_BYTES]);
    for number in reads {
        client.open(&format!("/data/{number}")).unwrap().read_exact_at(&mut buffer, 0).unwrap();
    }
    let cluster = poll("all reads are counted", || {
        let cluster = local.json(&["cluster"]);
        if cluster["totals"]["read_bytes"] == READS * FILE_BYTES { Ok(cluster) } else { Err(cluster.to_string()) }
    });
    (local, cluster)
}

/// Checks the predictions for half and twice the size, and returns the cluster that has made them.
fn check(reads: &[usize]) -> Process {
    let data = tempfile::tempdir().unwrap();
    for number in 0..FILES {
        std::fs::File::create(data.path().join(number.to_string())).unwrap().set_len(FILE_BYTES as u64).unwrap();
    }
    let (local, cluster) = run(data.path(), MEMORY_MIB, reads);
    for (index, memory_mib) in [(1, MEMORY_MIB / 2), (3, 2 * MEMORY_MIB)] {
        let prediction = &cluster["sizing"]["predictions"][index];
        assert_eq!(prediction["capacity_bytes"], memory_mib << 20);
        let predicted = prediction["hit_ratio"].as_f64().unwrap();
        let real = run(data.path(), memory_mib, reads).1["totals"]["hit_ratio"].as_f64().unwrap();
        println!("{memory_mib} MiB: predicted {predicted:.3}, real {real:.3}");
        assert!((predicted - real).abs() < 0.05, "{memory_mib} MiB: predicted {predicted}, real {real}");
    }
    local
}

#[test]
fn shuffled_epochs_are_predicted_and_their_cache_is_called_too_small() {
    let mut state = 1;
    let mut reads = Vec::from_iter(0..READS);
    reads.sort_by_cached_key(|read| (read / FILES, random(&mut state)));
    let local = check(&Vec::from_iter(reads.iter().map(|read| read % FILES)));
    for command in ["df", "cluster", "doctor"] {
        let said = String::from_utf8(local.try_run(&[command]).stdout).unwrap();
        assert!(said.contains("the cache is too small") && said.contains("would be 75% with 64"), "{said}");
    }
    assert!(local.text(&["df"]).lines().any(|line| line.starts_with("8x") && line.ends_with("75%")));
}

/// Regression: a reader gave up waiting for a map and asked again, and the worker counted both.
#[test]
fn a_cold_read_of_a_large_file_in_a_distant_bucket_has_no_hits() {
    let prefix = Prefix::new("counted-late");
    prefix.put("f", vec![7; 40 << 20]);
    let proxy = Proxy::start(prefix.endpoint());
    let local = prefix.local_at(&format!("http://{}", proxy.address()));
    proxy.delay_requests(Duration::from_millis(400));
    local.run(&["cat", "/data/f"]);
    local.requests("/data");
    let totals = local.json(&["cluster"])["totals"].take();
    assert!(totals["hit_ratio"].as_f64().unwrap() < 0.03, "{totals}");
}

#[test]
fn a_zipf_load_is_predicted() {
    let mut state = 2;
    let rank = |_| (FILES as f64).powf((random(&mut state) % 10_000) as f64 / 10_000.0) as usize;
    check(&Vec::from_iter((0..READS).map(rank)));
}

#[test]
fn scans_are_predicted() {
    check(&Vec::from_iter((0..READS).map(|read| read % FILES)));
}
