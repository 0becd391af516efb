//! Tests of snapshots: when they are taken, how the log is purged, and restarts from both.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use citius_raft::{Config, Error, Raft};

use crate::checking_machine::{CheckingMachine, command, fingerprint, open, small_limits, write};

fn frequent_snapshots() -> Config {
    Config { snapshot_log_bytes: 64 << 10, ..small_limits() }
}

fn files(dir: &Path, part: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir.join(part)).unwrap();
    entries.map(|entry| entry.unwrap().path()).collect()
}

/// Writes until a snapshot newer than `after` exists and the log was purged up to some snapshot.
async fn write_past_a_snapshot(raft: &Raft<CheckingMachine>, after: u64) {
    // A snapshot is due after 64 KiB of log; this writes about 100 times as much.
    for _ in 0..640 {
        write(raft, 1, 10, 1000).await;
        if raft.metrics().snapshot_next_index > after && raft.metrics().log_bytes <= 512 << 10 {
            return;
        }
    }
    panic!("no snapshot, or no purge: {:?}", raft.metrics());
}

/// The log stays bounded, there is one snapshot, and both together restore the state.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_purge_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut snapshot_before = 0;
    for _ in 0..3 {
        let raft = open(dir.path(), frequent_snapshots()).await;
        write_past_a_snapshot(&raft, snapshot_before).await;
        write(&raft, 2, 5, 10).await;
        let metrics = raft.metrics();
        assert!(metrics.snapshot_next_index > snapshot_before && metrics.snapshot_bytes > 0);
        snapshot_before = metrics.snapshot_next_index;
        let written = fingerprint(&raft);
        raft.shutdown().await;
        assert_eq!(files(dir.path(), "snapshots").len(), 1);

        let raft = open(dir.path(), frequent_snapshots()).await;
        assert_eq!(fingerprint(&raft), written);
        assert_eq!(raft.metrics().snapshot_next_index, snapshot_before);
        raft.shutdown().await;
    }
    let first_chunk = files(dir.path(), "log").into_iter().filter(|path| path.extension().is_some()).min();
    assert!(!first_chunk.unwrap().ends_with("r-00_000_000_000_000_000_000.wal"), "the log was never purged");
}

/// If a snapshot cannot be written (on a full disk), no command fails. The log stays longer, and the next snapshot
/// succeeds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_snapshot_is_retried() {
    let dir = tempfile::tempdir().unwrap();
    let machine = CheckingMachine::default();
    let fail = machine.fail_snapshots.clone();
    fail.store(true, Ordering::SeqCst);
    let raft = Raft::open(dir.path(), frequent_snapshots(), machine).await.unwrap();
    write(&raft, 1, 200, 1000).await;
    assert_eq!(raft.metrics().snapshot_next_index, 0);
    fail.store(false, Ordering::SeqCst);
    write_past_a_snapshot(&raft, 0).await;
    let written = fingerprint(&raft);
    raft.shutdown().await;
    assert!(files(dir.path(), "snapshots").iter().all(|path| path.extension().unwrap() == "snapshot"));
    let raft = open(dir.path(), frequent_snapshots()).await;
    assert_eq!(fingerprint(&raft), written);
    raft.shutdown().await;
}

/// Flips a bit in each byte of a snapshot: opening fails, names the file, and changes nothing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn error_names_damaged_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let raft = open(dir.path(), frequent_snapshots()).await;
    write_past_a_snapshot(&raft, 0).await;
    let written = fingerprint(&raft);
    raft.shutdown().await;
    let path = files(dir.path(), "snapshots").remove(0);
    let whole = fs::read(&path).unwrap();
    let refused = async |bytes: &[u8]| {
        fs::write(&path, bytes).unwrap();
        match Raft::open(dir.path(), frequent_snapshots(), CheckingMachine::default()).await {
            Err(Error::Corrupt { path: named, .. }) => assert_eq!(named, path),
            Err(error) => panic!("{error}"),
            Ok(_) => panic!("opened a damaged snapshot"),
        }
        assert_eq!(fs::read(&path).unwrap(), bytes);
    };
    for at in 0..whole.len() {
        let mut bytes = whole.clone();
        bytes[at] ^= 1 << (at % 8);
        refused(&bytes).await;
    }
    refused(&whole[..whole.len() - 1]).await;
    refused(&whole[..20]).await;
    refused(&[]).await;
    // Without the snapshot, the log no longer reaches back to its beginning.
    fs::remove_file(&path).unwrap();
    let missing = Raft::open(dir.path(), frequent_snapshots(), CheckingMachine::default()).await;
    assert!(matches!(missing, Err(Error::Corrupt { .. })));
    fs::write(&path, &whole).unwrap();
    let raft = open(dir.path(), frequent_snapshots()).await;
    assert_eq!(fingerprint(&raft), written);
    raft.shutdown().await;
}

/// A crash while a snapshot is written leaves a temporary file, which the next start removes.
#[tokio::test]
async fn leftover_temporary_file_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    open(dir.path(), small_limits()).await.shutdown().await;
    let leftover = dir.path().join("snapshots/00000000000000000001-00000000000000000009.tmp");
    fs::write(&leftover, b"half").unwrap();
    open(dir.path(), small_limits()).await.shutdown().await;
    assert!(!leftover.exists());
}

/// A purge frees only whole files, so a command could stay on disk long after its snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compaction_leaves_no_earlier_command_on_disk_and_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    for round in 0..3 {
        let raft = open(dir.path(), small_limits()).await;
        write(&raft, 1, 3, 10).await;
        let logged = command(1, 4 * round + 1, 10);
        let is_on_disk = || {
            let mut contents = files(dir.path(), "log").into_iter().filter_map(|path| fs::read(path).ok());
            contents.any(|bytes| bytes.windows(logged.len()).any(|window| window == logged))
        };
        assert!(is_on_disk());
        raft.compact().await.unwrap();
        raft.compact().await.unwrap();
        write(&raft, 1, 1, 10).await;
        assert!(!is_on_disk());
        let written = fingerprint(&raft);
        raft.shutdown().await;

        let raft = open(dir.path(), small_limits()).await;
        assert_eq!(fingerprint(&raft), written);
        raft.shutdown().await;
    }
}
