//! The `/metrics` of a mount match the requests that a counting proxy before its S3 server has seen.

use crate::bucket::Prefix;
use crate::full_disk::get;
use crate::support::{Process, noise, put};
use citius_testbed::servers::CountingProxy;

/// Exit code if a store denies access.
const DENIED: i32 = 4;
/// Sizes that are not a multiple of any unit.
const A_BYTES: usize = 200_003;
const B_BYTES: usize = 3_000_017;
const WRITTEN_BYTES: usize = 70_001;

/// Small files are copied in groups: the log is synced for each group, not for each file. Each file once cost four
/// syncs.
#[test]
fn copies_of_small_files_share_log_syncs() {
    const FILES: u64 = 1500;
    // A file that is copied alone costs three syncs. The size of a group depends on scheduling, and runs of this test
    // have shown 0.07 to 0.26 syncs per file.
    const SYNCS_PER_FILE_MAX: f64 = 0.75;
    let data = tempfile::tempdir().unwrap();
    let source = tempfile::tempdir().unwrap();
    let name = |i: u64| format!("{}/{i}", i % 3);
    (0..FILES).for_each(|i| put(source.path().join(name(i)), &noise(i as usize, i)));
    let local = Process::local(&["--mount", &format!("/data={}", data.path().display())]);
    let syncs = || -> u64 {
        let metrics = get(&local, "/metrics");
        let value = metrics.split_once("\ncitius_master_log_syncs_total ").unwrap().1;
        value.lines().next().unwrap().parse().unwrap()
    };
    let before = syncs();
    local.run(&["cp", "-r", &format!("file:{}", source.path().display()), "/data/copy"]);
    let per_file = (syncs() - before) as f64 / FILES as f64;
    assert!(per_file <= SYNCS_PER_FILE_MAX, "{per_file} syncs of the log for each file");
    println!("{per_file} syncs of the log for each file");
    for i in 0..FILES {
        assert!(std::fs::read(data.path().join("copy").join(name(i))).unwrap() == noise(i as usize, i), "{i}");
    }
}

/// Metrics of the mount, taken while no request is in progress.
struct Metrics(String);

impl Metrics {
    fn of(local: &Process) -> Self {
        // Waits for the heartbeats with which workers report their counters.
        local.requests("/data");
        Self(get(local, "/metrics"))
    }

    /// Returns a value of the mount; zero if the series does not exist. `labels` follow the label `mount`.
    fn read(&self, name: &str, labels: &str) -> u64 {
        let series = format!("\ncitius_mount_{name}{{mount=\"/data\"{labels}}} ");
        self.0.split_once(&series).map_or(0, |(_, rest)| rest.lines().next().unwrap().parse().unwrap())
    }

    fn count(&self, name: &str) -> u64 {
        assert!(self.0.contains(&format!("\ncitius_mount_{name}_total{{mount=\"/data\"}} ")), "{name}: {}", self.0);
        self.read(&format!("{name}_total"), "")
    }

    fn failures(&self, kind: &str) -> u64 {
        self.read("failures_total", &format!(",kind=\"{kind}\""))
    }

    fn requests(&self) -> u64 {
        self.count("read_requests") + self.count("other_requests")
    }

    /// Maximum number of parallel requests, of master and worker together.
    fn limit(&self) -> u64 {
        self.read("concurrency_limit", "")
    }

    /// Number of responses in the latency histogram of an operation.
    fn timed(&self, operation: &str) -> u64 {
        self.read("request_seconds_count", &format!(",operation=\"{operation}\""))
    }
}

#[test]
fn mount_metrics_match_the_requests_of_the_server() {
    let bucket = Prefix::new("metrics");
    let a = noise(A_BYTES, 1);
    let b = noise(B_BYTES, 2);
    bucket.put("a", a.clone());
    bucket.put("b", b.clone());
    bucket.put("denied", vec![7; 1000]);
    let witness = CountingProxy::start(bucket.endpoint().strip_prefix("http://").unwrap()).unwrap();
    let local = bucket.local_at(&witness.endpoint());
    local.run(&["mount", "set", "/data", "--sync-interval=1h"]);
    let idle = Metrics::of(&local);
    assert_eq!((idle.count("read_requests"), idle.count("read_bytes"), idle.count("write_bytes")), (0, 0, 0));

    // The second read comes from memory.
    assert!(local.run(&["cat", "/data/a"]) == a);
    let cold = Metrics::of(&local);
    assert_eq!(cold.count("read_bytes"), A_BYTES as u64);
    assert!(cold.count("read_requests") >= 1 && cold.requests() == witness.requests(), "{}", cold.0);
    let seen = witness.requests();
    assert!(local.client().read_file("/data/a").unwrap() == a);
    let warm = Metrics::of(&local);
    assert_eq!(warm.count("read_bytes"), A_BYTES as u64, "the second read must come from memory");
    let sent = witness.requests() - seen;
    let saved = warm.count("saved_requests") - cold.count("saved_requests");
    assert!(sent <= 1 && saved >= 1, "{sent} sent, {saved} saved");
    assert_eq!((warm.count("retries"), warm.failures("throttled"), warm.failures("refused")), (0, 0, 0));

    // A temporary error is retried.
    witness.refuse("/b", 503, 1);
    assert!(local.run(&["cat", "/data/b"]) == b);
    assert_eq!(witness.refused(), 1);
    let retried = Metrics::of(&local);
    assert_eq!(retried.count("read_bytes"), (A_BYTES + B_BYTES) as u64);
    assert_eq!((retried.count("retries"), retried.failures("throttled"), retried.failures("refused")), (1, 1, 0));

    // A permanent error is not retried.
    witness.refuse("/denied", 403, u64::MAX);
    let error = local.fails(DENIED, &["cat", "/data/denied"]);
    assert!(error.contains("/data/denied") && error.contains("denies access"), "{error}");
    let failed = Metrics::of(&local);
    let refused = witness.refused() - 1;
    assert_eq!((failed.count("retries"), failed.failures("throttled"), failed.failures("refused")), (1, 1, refused));
    assert_eq!(failed.count("read_bytes"), (A_BYTES + B_BYTES) as u64, "a refused read must not transfer data");

    let folder = tempfile::tempdir().unwrap();
    let source = folder.path().join("source");
    put(&source, &noise(WRITTEN_BYTES, 3));
    local.run(&["cp", &format!("file:{}", source.display()), "/data/written"]);
    let all = Metrics::of(&local);
    assert_eq!(all.count("write_bytes"), WRITTEN_BYTES as u64);
    assert_eq!(all.count("read_bytes"), (A_BYTES + B_BYTES) as u64);
    assert!(all.timed("write") >= 1 && all.timed("write") > failed.timed("write"), "{}", all.0);

    // Each request that the server has seen is counted and timed once.
    assert_eq!(all.requests(), witness.requests(), "{}", all.0);
    assert_eq!(all.timed("read"), all.count("read_requests"));
    let operations = ["read", "write", "stat", "list", "change"];
    assert_eq!(operations.iter().map(|operation| all.timed(operation)).sum::<u64>(), all.requests(), "{}", all.0);
    for kind in ["unreachable", "timed_out", "broken", "server"] {
        assert_eq!(all.failures(kind), 0, "{kind}");
    }
    assert_eq!((all.count("retries_denied"), all.count("hedges"), all.count("barred_requests")), (0, 0, 0));
}

/// The limit on parallel requests adapts to the server: it falls when the server throttles, and rises again while
/// requests succeed.
#[test]
fn concurrency_limit_adapts_to_throttling() {
    const FILES: usize = 100;
    const REFUSALS: u64 = 4;
    let bucket = Prefix::new("limit");
    bucket.put_all((0..FILES).map(|number| (format!("d/{number}"), noise(1000, number as u64))));
    bucket.put("busy", noise(1000, 0));
    let witness = CountingProxy::start(bucket.endpoint().strip_prefix("http://").unwrap()).unwrap();
    let local = Process::local(&[]);
    bucket.mount_through(&witness.endpoint(), &local, "/data", &["--option", "max_concurrency=8"]);
    local.run(&["cat", "/data/d/0"]);
    let initial = Metrics::of(&local);

    witness.refuse("/busy", 503, REFUSALS);
    assert!(local.run(&["cat", "/data/busy"]) == noise(1000, 0));
    let reduced = Metrics::of(&local);
    assert_eq!((reduced.failures("throttled"), reduced.count("retries")), (REFUSALS, REFUSALS));
    assert!(reduced.limit() < initial.limit(), "{} after {}", reduced.limit(), initial.limit());

    local.run(&["load", "/data/d"]);
    let recovered = Metrics::of(&local);
    assert_eq!(recovered.failures("throttled"), REFUSALS);
    assert!(recovered.limit() > reduced.limit(), "{} after {}", recovered.limit(), reduced.limit());
    assert!(recovered.limit() <= initial.limit(), "{} after {}", recovered.limit(), initial.limit());
}

/// Sizes around the limit of a small file, each with every write type that caches, all in flight at once.
#[test]
fn small_files_are_cached_when_they_are_written() {
    use citius_client::{Config, CreateOptions, PUT_BYTES_MAX, WriteType};
    let bucket = Prefix::new("small-cached");
    let local = bucket.local_at(bucket.endpoint());
    let client = local.client_with(Config::default());
    let types = [WriteType::CacheThrough, WriteType::AsyncThrough, WriteType::MustCache];
    let files: Vec<_> = [0, 1, 4096, PUT_BYTES_MAX, PUT_BYTES_MAX + 1]
        .into_iter()
        .flat_map(|length| {
            types.map(|write_type| (format!("/data/{write_type:?}-{length}"), noise(length, length as u64), write_type))
        })
        .collect();
    let writes = files.iter().map(|(path, content, write_type)| {
        client.as_async().write_file(path, content, CreateOptions { write_type: *write_type, ..Default::default() })
    });
    futures::executor::block_on(futures::future::try_join_all(writes)).unwrap();
    local.run(&["persist", "/data"]);
    for (path, content, _) in &files {
        assert!(local.run(&["cat", path]) == *content, "{path}");
    }
    let metrics = Metrics::of(&local);
    let written: usize = files.iter().map(|(_, content, _)| content.len()).sum();
    assert_eq!((metrics.count("read_bytes"), metrics.count("write_bytes")), (0, written as u64));
}
