//! Tests of the log's promises to its callers.

use bytes::Bytes;
use citius_raft::{Config, Error, Raft};

use crate::checking_machine::{CheckingMachine, NEWER, POISON, command, fingerprint, open, small_limits, write};

/// Concurrent callers each get their own replies in order, and a caller that has a reply reads its own write.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_proposals_get_their_own_replies() {
    let dir = tempfile::tempdir().unwrap();
    let raft = open(dir.path(), small_limits()).await;
    raft.read_lease().unwrap();
    let mut callers = Vec::new();
    for client in 0..32 {
        let raft = raft.clone();
        callers.push(tokio::spawn(async move {
            for serial in 1..=20 {
                let receipt = raft.propose(command(client, serial, 30)).await.unwrap();
                assert_eq!(receipt.serial_before, serial - 1);
                assert_eq!(raft.with_state(|machine| machine.clients[&client]), serial);
            }
        }));
    }
    for caller in callers {
        caller.await.unwrap();
    }
    let metrics = raft.metrics();
    assert!(metrics.leads);
    assert_eq!(raft.with_state(|machine| machine.applied), 640);
    // Two entries are the membership and the leader's first one. Group commit puts several commands into each other
    // one.
    assert!(metrics.next_index <= 642, "{metrics:?}");
    assert_eq!(metrics.applied_next_index, metrics.next_index);
    assert!(metrics.syncs > 0 && metrics.log_bytes > 640 * 46, "{metrics:?}");
    raft.shutdown().await;
}

/// A batch is one entry: consecutive slots of one index, replies in order.
#[tokio::test]
async fn a_batch_is_one_entry() {
    let dir = tempfile::tempdir().unwrap();
    let raft = open(dir.path(), small_limits()).await;
    let batch: Vec<Bytes> = (1..=64).map(|serial| command(9, serial, 0).into()).collect();
    let before = raft.metrics().next_index;
    let receipts = raft.propose_batch(batch).await.unwrap();
    assert_eq!(raft.metrics().next_index, before + 1);
    for (slot, receipt) in receipts.iter().enumerate() {
        assert_eq!((receipt.at.index, receipt.at.slot as usize), (before, slot));
        assert_eq!(receipt.serial_before, slot as u64);
    }
    assert!(raft.propose_batch(Vec::new()).await.unwrap().is_empty());
    raft.shutdown().await;
}

/// Tests the largest entry, and one that is larger by a byte.
#[tokio::test]
async fn entry_size_is_limited() {
    let dir = tempfile::tempdir().unwrap();
    let raft = open(dir.path(), Config::default()).await;
    let head = 16;
    let len = 4;
    let entry_bytes_max = 16 << 20;
    raft.propose(command(1, 1, entry_bytes_max - head - len - 16)).await.unwrap();
    let refused = raft.propose(command(1, 2, entry_bytes_max - head - len - 15)).await;
    assert!(matches!(refused, Err(Error::TooLarge { bytes_max, .. }) if bytes_max == entry_bytes_max));
    let halves = vec![Bytes::from(vec![0; entry_bytes_max / 2]); 2];
    assert!(matches!(raft.propose_batch(halves).await, Err(Error::TooLarge { .. })));
    write(&raft, 1, 1, 0).await;
    let written = fingerprint(&raft);
    raft.shutdown().await;
    let raft = open(dir.path(), Config::default()).await;
    assert_eq!(fingerprint(&raft), written);
    raft.shutdown().await;
}

/// Every reopening gives the same state, terms grow, and the log continues at its end.
#[tokio::test]
async fn reopening_gives_the_same_state() {
    let dir = tempfile::tempdir().unwrap();
    let mut written = None;
    for round in 0..4 {
        let raft = open(dir.path(), small_limits()).await;
        if let Some(written) = written {
            assert_eq!(fingerprint(&raft), written, "round {round}");
        }
        // Files are 32 KiB, so the log rotates, and the replay reads entries that the cache has dropped.
        write(&raft, 1, 60, 2000).await;
        written = Some(fingerprint(&raft));
        raft.shutdown().await;
    }
}

/// Proposals queued before the shutdown are committed; later calls fail.
#[tokio::test]
async fn shutdown_commits_queued_proposals() {
    let dir = tempfile::tempdir().unwrap();
    let raft = open(dir.path(), small_limits()).await;
    let queued: Vec<_> = (1..=50).map(|serial| raft.propose(command(1, serial, 0))).collect();
    // Polls each future once, in order, so that all are queued before the shutdown begins.
    let (results, ()) = tokio::join!(futures::future::join_all(queued), raft.shutdown());
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert!(matches!(raft.propose(command(1, 51, 0)).await, Err(Error::Closed)));
    assert!(matches!(raft.read_lease(), Err(Error::NotLeader { .. })));
    raft.shutdown().await;
    let again = open(dir.path(), small_limits()).await;
    assert_eq!(again.with_state(|machine| machine.clients[&1]), 50);
    again.shutdown().await;
}

/// Dropping the last handle also closes the log, in the background.
#[tokio::test]
async fn dropping_the_handle_closes_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let raft = open(dir.path(), small_limits()).await;
    write(&raft, 1, 3, 0).await;
    drop(raft);
    let again = loop {
        match Raft::open(dir.path(), small_limits(), CheckingMachine::default()).await {
            Ok(raft) => break raft,
            Err(Error::InUse { .. }) => tokio::task::yield_now().await,
            Err(error) => panic!("{error}"),
        }
    };
    assert_eq!(again.with_state(|machine| machine.clients[&1]), 3);
    again.shutdown().await;
}

/// A log can be open only once at a time.
#[tokio::test]
async fn opening_a_log_in_use_fails() {
    let dir = tempfile::tempdir().unwrap();
    let raft = open(dir.path(), small_limits()).await;
    let second = Raft::open(dir.path(), small_limits(), CheckingMachine::default()).await;
    assert!(matches!(second, Err(Error::InUse { .. })));
    write(&raft, 1, 1, 0).await;
    raft.shutdown().await;
}

/// A master that skipped an unknown command would have a different state from then on. So it stops, confirms no
/// command, and leaves the log to the release that wrote it.
#[tokio::test]
async fn a_command_of_a_newer_release_stops_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let raft = open(dir.path(), small_limits()).await;
    write(&raft, 1, 1, 0).await;
    let asks_for_other_release = |error: Error| {
        assert!(matches!(error, Error::Unsupported { .. }), "{error:?}");
        assert!(error.to_string().ends_with("run the release that wrote it"), "{error}");
    };
    asks_for_other_release(raft.propose_batch(vec![command(1, 2, 0).into(), NEWER.into()]).await.unwrap_err());
    asks_for_other_release(raft.read_lease().unwrap_err());
    asks_for_other_release(raft.propose(command(1, 3, 0)).await.unwrap_err());
    raft.shutdown().await;
    let Err(again) = Raft::open(dir.path(), small_limits(), CheckingMachine::default()).await else {
        panic!("it opened")
    };
    asks_for_other_release(again);

    let newer = Raft::open(dir.path(), small_limits(), CheckingMachine::newer()).await.unwrap();
    assert_eq!(newer.with_state(|machine| (machine.clients[&1], machine.applied)), (2, 3));
    write(&newer, 1, 1, 0).await;
    newer.shutdown().await;
}

/// After a panic the machine is not read any more, and the error names the panic.
#[tokio::test]
async fn a_panicking_machine_stops_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let raft = open(dir.path(), small_limits()).await;
    write(&raft, 1, 1, 0).await;
    let Err(Error::Failed { why, .. }) = raft.propose(POISON).await else { panic!("it applied") };
    assert!(why.contains("panicked"), "{why}");
    assert!(matches!(raft.read_lease(), Err(Error::Failed { .. })));
    assert!(matches!(raft.propose(command(1, 2, 0)).await, Err(Error::Failed { .. })));
    raft.shutdown().await;
}
