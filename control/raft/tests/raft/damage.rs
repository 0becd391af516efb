//! Tests with missing or truncated log files. wal/tests.rs has single flipped bits.

use std::fs;

use citius_raft::{Error, Raft};

use crate::checking_machine::{CheckingMachine, fingerprint, open, small_limits, write};

async fn open_error(dir: &std::path::Path) -> String {
    match Raft::open(dir, small_limits(), CheckingMachine::default()).await {
        Err(error @ Error::Corrupt { .. }) => error.to_string(),
        Err(error) => panic!("{error}"),
        Ok(_) => panic!("opened a damaged log"),
    }
}

/// A missing file of the log makes opening fail. Putting it back is enough to open the log again, because the failed
/// attempt changed nothing.
#[tokio::test]
async fn detects_every_missing_file() {
    let dir = tempfile::tempdir().unwrap();
    let raft = open(dir.path(), small_limits()).await;
    write(&raft, 1, 60, 2000).await;
    let written = fingerprint(&raft);
    raft.shutdown().await;
    let mut files = vec![dir.path().join("mark")];
    let log = fs::read_dir(dir.path().join("log")).unwrap().map(|entry| entry.unwrap().path());
    files.extend(log.filter(|path| path.extension().is_some_and(|kind| kind == "wal")));
    assert!(files.len() > 3, "the log has several files");
    for path in &files {
        let aside = dir.path().join("aside");
        fs::rename(path, &aside).unwrap();
        let error = open_error(dir.path()).await;
        assert!(error.contains("is damaged"), "{error}");
        fs::rename(&aside, path).unwrap();
    }
    // Restores only the log from an older copy. The high-water mark shows that entries are missing.
    let newest = files.iter().skip(1).max().unwrap();
    let whole = fs::read(newest).unwrap();
    fs::write(newest, &whole[..whole.len() - 100]).unwrap();
    let error = open_error(dir.path()).await;
    assert!(error.contains("acknowledged"), "{error}");
    fs::write(newest, &whole).unwrap();
    let raft = open(dir.path(), small_limits()).await;
    assert_eq!(fingerprint(&raft), written);
    raft.shutdown().await;
}
