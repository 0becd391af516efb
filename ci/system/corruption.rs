//! Bytes that are corrupted between the under-store and a worker: they are read again or lead to an error, and are
//! never cached.

use crate::support::{Process, noise};
use citius_client::Config;
use citius_testbed::open;
use citius_testbed::servers::{CorruptingProxy, Dialect, Direction, Emulator};
use citius_understore::{Condition, FileId, StorePath};
use std::time::Duration;
use tokio::runtime::Runtime;

const BYTES: usize = 300_001;
/// More response bodies than this test transfers.
const ALWAYS: u64 = 1000;

#[test]
fn corrupted_bytes_are_read_again_and_never_cached() {
    let runtime = Runtime::new().unwrap();
    let server = runtime.block_on(Emulator::start(Dialect::Gcs)).unwrap();
    let proxy = CorruptingProxy::start(server.endpoint().strip_prefix("http://").unwrap()).unwrap();
    let spec = proxy.mount(server.mount("p").option("retries_max", "2"));
    let [once, always, written] = [1, 2, 3].map(|seed| noise(BYTES, seed));
    let store = runtime.block_on(async { open(&spec) }).unwrap();
    runtime.block_on(async {
        for (name, bytes) in [("once", &once), ("always", &always)] {
            let mut staged = store.stage(&StorePath::parse(name).unwrap(), FileId([9; 16]), None).await.unwrap();
            staged.write(bytes.clone().into()).await.unwrap();
            staged.publish(&Condition::Any).await.unwrap();
        }
    });
    let local = Process::mounting(&spec, &[]);
    // Reads whole files, because mapping completes a block with one request.
    let client = local.client_with(Config { timeout: Duration::from_secs(20), ..Config::default() });
    let read = |path: &str| {
        let mut bytes = vec![0; BYTES];
        client.open(path).and_then(|file| file.read_at(&mut bytes, 0)).map(|_| bytes)
    };

    proxy.corrupt_next(Direction::Response, 1);
    assert!(read("/data/once").unwrap() == once, "the second attempt must return the right bytes");
    assert_eq!(proxy.corrupted(Direction::Response), 1);

    proxy.corrupt_next(Direction::Response, ALWAYS);
    let said = read("/data/always").unwrap_err().to_string();
    for words in ["/data/always", "reading", "does not match the digest (CRC32C)"] {
        assert!(said.contains(words), "{words}: {said}");
    }
    assert_eq!(proxy.corrupted(Direction::Response), 4, "one attempt and two retries");
    assert!(read("/data/once").unwrap() == once, "cached bytes must not change");
    proxy.corrupt_next(Direction::Response, 0);
    assert!(read("/data/always").unwrap() == always, "corrupted bytes must not be cached");

    // Writes: the server refuses corrupted bytes and the worker sends them again. If they are always corrupted, nothing
    // is published.
    proxy.corrupt_next(Direction::Request, 1);
    let source = tempfile::tempdir().unwrap();
    let file = source.path().join("f");
    std::fs::write(&file, &written).unwrap();
    let from = format!("file:{}", file.display());
    local.run(&["cp", &from, "/data/written"]);
    assert_eq!(proxy.corrupted(Direction::Request), 1);
    assert!(local.run(&["cat", "/data/written"]) == written);
    proxy.corrupt_next(Direction::Request, ALWAYS);
    let output = local.try_run(&["cp", &from, "/data/never"]);
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success());
    for words in ["/data/never", "publishing", "BadDigest"] {
        assert!(said.contains(words), "{words}: {said}");
    }
    proxy.corrupt_next(Direction::Request, 0);
    local.fails(3, &["stat", "/data/never"]);
    let there = runtime.block_on(store.stat(&StorePath::parse("never").unwrap()));
    assert!(there.unwrap_err().is_not_found());
    server.stop().unwrap();
}
