//! Traffic control over real connections with a real clock: connections are reused, slow reads are hedged on request,
//! and bandwidth limits are kept.
//!
//! Assertions about time use only bounds that hold on slow machines too.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use citius_testbed::{open, servers::CountingBucket};
use citius_understore::{Condition, Error, Failure, FileId, MountSpec, StorePath, UnderStore, VersionToken};
use tokio::{
    net::{TcpSocket, TcpStream},
    task::JoinSet,
};

const TIMEOUT: Duration = Duration::from_secs(120);
/// The lowest limit that can be set.
const RATE_BYTES_PER_SECOND: usize = 1 << 20;
/// The burst after an idle period, as a fraction of one second at the full rate (`traffic/bandwidth.rs`).
const BURST: f64 = 0.25;

fn path() -> StorePath {
    StorePath::parse("file").unwrap()
}

fn content(len: usize) -> Bytes {
    citius_testbed::noise(len, 0).into()
}

async fn token(store: &Arc<dyn UnderStore>) -> VersionToken {
    store.stat(&path()).await.unwrap().token
}

async fn read(store: &Arc<dyn UnderStore>, token: &VersionToken, len: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut sink = |_: u64, part: &[u8]| bytes.extend_from_slice(part);
    let path = path();
    let reading = store.read(&path, token, 0..len as u64, &mut sink);
    tokio::time::timeout(TIMEOUT, reading).await.expect("the read timed out").unwrap();
    bytes
}

/// A request that follows immediately may find its connection not yet returned to the pool, and opens another one.
fn connections_max(readers: u64) -> u64 {
    2 * readers + 8
}

/// Without reuse, each request would cost one more round trip, or three with TLS, and ports would run out.
#[tokio::test(flavor = "multi_thread")]
async fn connections_are_reused() {
    const READS: u64 = 200;
    const READERS: u64 = 8;
    const BYTES: usize = 5000;
    let content = content(BYTES);
    for scheme in ["s3", "http"] {
        let bucket = CountingBucket::start(content.clone()).unwrap();
        let spec = match scheme {
            "s3" => bucket.mount(),
            _ => MountSpec::new(bucket.endpoint()),
        };
        let store = open(&spec).unwrap();
        let token = token(&store).await;
        for _ in 0..READS {
            assert!(read(&store, &token, BYTES).await == content);
        }
        let by_one_reader = bucket.connections();
        let mut readers = JoinSet::new();
        for _ in 0..READERS {
            let store = Arc::clone(&store);
            let token = token.clone();
            let content = content.clone();
            readers.spawn(async move {
                for _ in 0..READS / READERS {
                    assert!(read(&store, &token, BYTES).await == content);
                }
            });
        }
        while let Some(ended) = readers.join_next().await {
            ended.unwrap();
        }
        println!("{scheme}: {} gets, {by_one_reader} and {} connections", bucket.gets(), bucket.connections());
        assert!(bucket.gets() >= 2 * READS);
        assert!(by_one_reader <= connections_max(1), "{scheme}: {by_one_reader} connections of one reader");
        assert!(
            bucket.connections() <= connections_max(READERS),
            "{scheme}: {} connections of {READERS}",
            bucket.connections()
        );
    }
}

/// The first requests establish the usual latency. Then one gets no response, and a second request is sent beside it.
#[tokio::test(flavor = "multi_thread")]
async fn hedged_request_replaces_an_unanswered_read() {
    /// Reads before hedging starts (`traffic/hedge.rs`).
    const SAMPLES: u64 = 100;
    const BYTES: usize = 5000;
    let (content, bucket) = (content(BYTES), CountingBucket::start(content(BYTES)).unwrap());
    // The unanswered request may wait for longer than the test runs.
    let spec = bucket.mount().option("hedge", "on").option("request_timeout", "10m");
    let store = open(&spec).unwrap();
    let token = token(&store).await;
    for _ in 0..SAMPLES {
        assert!(read(&store, &token, BYTES).await == content);
    }
    assert_eq!((store.traffic().totals().hedges, bucket.gets()), (0, SAMPLES));
    bucket.ignore_next_get();
    assert!(read(&store, &token, BYTES).await == content);
    let totals = store.traffic().totals();
    assert_eq!((totals.hedges, totals.retries, totals.read_requests), (1, 0, SAMPLES + 2));
    assert_eq!((bucket.gets(), totals.in_flight), (SAMPLES + 2, 0));
    let deadline = Instant::now() + TIMEOUT;
    while bucket.abandoned_gets() == 0 {
        assert!(Instant::now() < deadline, "the unanswered request was not cancelled");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Without the option, only the request timeout ends the wait.
#[tokio::test(flavor = "multi_thread")]
async fn requests_are_not_hedged_by_default() {
    const BYTES: usize = 5000;
    let (content, bucket) = (content(BYTES), CountingBucket::start(content(BYTES)).unwrap());
    let store = open(&bucket.mount().option("request_timeout", "1s")).unwrap();
    let token = token(&store).await;
    for _ in 0..110 {
        assert!(read(&store, &token, BYTES).await == content);
    }
    bucket.ignore_next_get();
    assert!(read(&store, &token, BYTES).await == content);
    let totals = store.traffic().totals();
    assert_eq!(totals.hedges, 0);
    assert!(totals.retries >= 1, "{totals:?}");
}

/// The limit applies to the whole mount, whatever the number of readers.
#[tokio::test(flavor = "multi_thread")]
async fn read_bandwidth_is_limited() {
    const READERS: usize = 4;
    const BYTES: usize = 1 << 20;
    /// Bytes that may arrive before a reader is paused.
    const PIECE_BYTES: usize = 512 << 10;
    let bucket = CountingBucket::start(content(BYTES)).unwrap();
    let store = open(&bucket.mount().option("read_bytes_per_second", RATE_BYTES_PER_SECOND.to_string())).unwrap();
    let token = token(&store).await;
    let start = Instant::now();
    let reads = (0..READERS).map(|_| read(&store, &token, BYTES));
    let got: usize = futures::future::join_all(reads).await.iter().map(Vec::len).sum();
    let seconds = start.elapsed().as_secs_f64();
    assert_eq!(got, READERS * BYTES);
    assert_eq!(store.traffic().totals().read_bytes, got as u64);
    let most = RATE_BYTES_PER_SECOND as f64 * (seconds + BURST) + (READERS * PIECE_BYTES) as f64;
    assert!((got as f64) <= most, "{got} bytes in {seconds} s");
}

#[tokio::test(flavor = "multi_thread")]
async fn write_bandwidth_is_limited() {
    const WRITES: usize = 4;
    const BYTES: usize = 1 << 20;
    let bucket = CountingBucket::start(Bytes::new()).unwrap();
    let store = open(&bucket.mount().option("write_bytes_per_second", RATE_BYTES_PER_SECOND.to_string())).unwrap();
    let start = Instant::now();
    for number in 0..WRITES {
        let id = FileId([number as u8 + 1; 16]);
        let mut staged = store.stage(&path(), id, Some(BYTES as u64)).await.unwrap();
        staged.write(content(BYTES)).await.unwrap();
        staged.publish(&Condition::Any).await.unwrap();
    }
    let seconds = start.elapsed().as_secs_f64();
    assert_eq!(bucket.bytes_put(), (WRITES * BYTES) as u64);
    // A single write may exceed the limit. The following ones wait for it.
    let most = RATE_BYTES_PER_SECOND as f64 * (seconds + BURST) + BYTES as f64;
    assert!((WRITES * BYTES) as f64 <= most, "{} bytes in {seconds} s", WRITES * BYTES);
}

/// A check reports the cause of its failed attempts, however many retries the mount allows.
#[tokio::test]
async fn check_reports_the_error_of_its_tries() {
    // A port without a listener: it was free a moment ago.
    let endpoint = format!("http://{}", std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap());
    let s3 = MountSpec::new("s3://bucket")
        .option("aws_endpoint", &endpoint)
        .option("aws_allow_http", "true")
        .option("aws_access_key_id", "k")
        .option("aws_secret_access_key", "s");
    let azure = MountSpec::new("az://container")
        .option("azure_storage_account_name", "account")
        .option("azure_storage_account_key", "a2V5")
        .option("azure_storage_endpoint", &endpoint)
        .option("azure_allow_http", "true");
    for spec in [s3, azure] {
        let patient = spec.option("retries_max", "100").option("retry_timeout", "5m");
        let error = open(&patient).unwrap().check().await.unwrap_err();
        assert!(matches!(error, Error::Unreachable { .. }), "{error}");
        let words = error.to_string();
        // Either the time limit ends between two attempts, or the circuit breaker opens first. The random backoff
        // decides.
        let has_ended = words.contains("within 5 s") || words.contains("requests to it are paused");
        assert!(has_ended && words.contains("refused"), "{words}");
    }
}

/// A host that is down does not refuse connections. Without a timeout, a client waits as long as the kernel tries,
/// which is minutes.
#[tokio::test]
async fn connect_timeout_is_kept() {
    const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
    // A listener that accepts nothing, with a queue for one connection. When it is full, the kernel drops further
    // connection requests.
    let listener = TcpSocket::new_v4().unwrap();
    listener.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let listener = listener.listen(0).unwrap();
    let address = listener.local_addr().unwrap();
    let mut waiting = Vec::new();
    while let Ok(connected) = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        waiting.push(connected.unwrap());
        assert!(waiting.len() < 10, "the listener's queue never fills up");
    }
    let s3 = MountSpec::new("s3://bucket")
        .option("aws_endpoint", format!("http://{address}"))
        .option("aws_allow_http", "true")
        .option("aws_skip_signature", "true");
    let opendal = MountSpec { read_only: true, ..MountSpec::new("opendal+webdav:///") };
    let mut specs = vec![s3, MountSpec::new(format!("http://{address}"))];
    if cfg!(feature = "all-servers") {
        specs.push(MountSpec::new(format!("sftp://somebody@{address}/")).option("sftp_password", "none"));
        specs.push(opendal.option("endpoint", format!("http://{address}")));
    }
    for spec in specs {
        let spec = spec.option("connect_timeout", "1s").option("request_timeout", "10m").option("retries_max", "0");
        let store = open(&spec).unwrap();
        let began = Instant::now();
        let looked = tokio::time::timeout(TIMEOUT / 2, store.stat(&path())).await;
        let error = looked.unwrap_or_else(|_| panic!("{}: connecting did not time out", spec.uri)).unwrap_err();
        assert!(matches!(error, Error::Unreachable { .. }), "{}: {error:?}", spec.uri);
        assert!(began.elapsed() >= CONNECT_TIMEOUT, "{}: {error}", spec.uri);
        // Nothing was sent, so every request may be repeated.
        let failures = store.traffic().totals().failures;
        assert_eq!(failures[Failure::Unreachable as usize], 1, "{}: {failures:?}", spec.uri);
    }
}
