//! Small blocks in a real folder: their syncs, restarts, errors of the disk, and the space that they leave.

use super::*;
use crate::block_format::Footer;
use crate::executor::new_eventfd;
use crate::index::sector_crcs;
use crate::io_queue::Span;
use crate::shard::SharedBlocks;
use citius_wire::PUT_BYTES_MAX;
use futures::future::join_all;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::atomic::Ordering;

fn block(number: usize) -> BlockId {
    BlockId { file: FileKey((number as u128).to_le_bytes()), index: 0 }
}

fn open(dir: &tempfile::TempDir) -> Arc<Journal> {
    Journal::open(dir.path(), Handle::current()).unwrap()
}

/// Does what a shard does for a put that must be synced.
async fn put(journal: &Arc<Journal>, number: usize, bytes: &[u8]) -> Result<(), Failure> {
    thread_local!(static SHARED: SharedBlocks = SharedBlocks::new(usize::MAX, new_eventfd().unwrap()));
    let content = SHARED.with(|shared| shared.share(Span::from(bytes.to_vec()), sector_crcs(bytes).into(), ()));
    journal.append(block(number), content.unwrap(), || ())?;
    journal.commit(block(number).file, true).await
}

async fn get(journal: &Arc<Journal>, number: usize, length: usize) -> Result<Vec<u8>, Status> {
    let read = journal.read_block(block(number), length as u32, 0..length as u32).await;
    read.map(Vec::from).map_err(|failure| failure.status)
}

fn names(dir: &tempfile::TempDir) -> Vec<String> {
    let mut names: Vec<_> =
        dir.path().read_dir().unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// Lets a whole sweep run. The paused clock does not advance while a blocking task is running.
async fn sweep() {
    tokio::time::sleep(Duration::from_secs(3)).await;
}

#[tokio::test(start_paused = true)]
async fn one_block_costs_one_sync_and_a_thousand_share_a_few_and_all_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let journal = open(&dir);
    let content = |number: usize| vec![number as u8; 1 + 5 * number];
    journal.syncs.store(0, Ordering::Relaxed);
    put(&journal, 0, &content(0)).await.unwrap();
    assert_eq!(journal.syncs.swap(0, Ordering::Relaxed), 1);
    join_all((1..=1000).map(async |number| put(&journal, number, &content(number)).await.unwrap())).await;
    let syncs = journal.syncs.load(Ordering::Relaxed);
    assert!(syncs <= 20, "{syncs} syncs");
    assert_eq!(names(&dir), ["1.segment"]);

    drop(journal);
    let journal = open(&dir);
    sweep().await;
    for number in 0..=1000 {
        assert_eq!(get(&journal, number, 1 + 5 * number).await, Ok(content(number)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_lived_block_keeps_only_its_own_sectors() {
    let dir = tempfile::tempdir().unwrap();
    let journal = open(&dir);
    let count = group_commit::SEGMENT_BYTES_MAX as usize / PUT_BYTES_MAX + 1;
    put(&journal, 0, b"stays").await.unwrap();
    for number in 1..=count {
        put(&journal, number, &vec![9; PUT_BYTES_MAX]).await.unwrap();
    }
    (1..=count).for_each(|number| journal.remove(block(number).file));
    sweep().await;
    assert_eq!(names(&dir), ["1.segment", "2.segment"]);
    assert!(segment::path(dir.path(), 1).metadata().unwrap().blocks() * 512 <= 64 << 10);
    assert!(!std::fs::read(segment::path(dir.path(), 2)).unwrap().contains(&9), "the open segment is swept too");

    drop(journal);
    let journal = open(&dir);
    assert_eq!(journal.files(), [block(0).file]);
    assert_eq!(get(&journal, 0, 5).await.unwrap(), b"stays");
    journal.remove(block(0).file);
    sweep().await;
    assert_eq!(names(&dir), ["3.segment"]);
}

#[tokio::test(start_paused = true)]
async fn a_failed_write_or_sync_closes_the_segment_and_spares_its_records() {
    // The first device fails writes, and the second one syncs.
    for device in ["/dev/full", "/dev/null"] {
        let dir = tempfile::tempdir().unwrap();
        let journal = open(&dir);
        put(&journal, 0, b"before").await.unwrap();
        let (path, aside) = (segment::path(dir.path(), 1), dir.path().join("aside"));
        std::fs::rename(&path, &aside).unwrap();
        std::os::unix::fs::symlink(device, &path).unwrap();
        put(&journal, 1, b"failed").await.unwrap_err();
        std::fs::rename(&aside, &path).unwrap();
        put(&journal, 2, b"behind").await.unwrap();
        assert_eq!(journal.table.lock().record_of(block(2)).unwrap().segment, 2);
        sweep().await;

        drop(journal);
        let journal = open(&dir);
        assert_eq!(get(&journal, 0, 6).await.unwrap(), b"before");
        assert_eq!(get(&journal, 1, 6).await, Err(Status::NotFound));
        assert_eq!(get(&journal, 2, 6).await.unwrap(), b"behind");
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_replaces_only_a_damaged_record_and_a_restart_prefers_the_intact_one() {
    let dir = tempfile::tempdir().unwrap();
    let journal = open(&dir);
    put(&journal, 0, b"content").await.unwrap();
    journal.copy_block(block(0), 7, async |_| panic!("the block is intact")).await.unwrap();
    File::options().write(true).open(segment::path(dir.path(), 1)).unwrap().write_all_at(b"x", 41).unwrap();
    assert_eq!(get(&journal, 0, 7).await, Err(Status::Corrupt));
    journal.copy_block(block(0), 7, async |_| Ok(Bytes::from_static(b"content"))).await.unwrap();
    assert_eq!(get(&journal, 0, 7).await.unwrap(), b"content");
    journal.append_record(block(0), 0, Arc::new(b"torn up")).await.unwrap();

    drop(journal);
    let journal = open(&dir);
    sweep().await;
    assert_eq!(get(&journal, 0, 7).await.unwrap(), b"content");
    let to = tempfile::tempdir().unwrap();
    let rescued = rescue::rescue_journals(&[dir.path().to_owned()], to.path()).unwrap();
    assert_eq!(std::fs::read(&rescued[0].path).unwrap(), b"content");
}

#[tokio::test(start_paused = true)]
async fn patches_cross_the_limit_of_small_blocks_in_both_directions() {
    let dir = tempfile::tempdir().unwrap();
    let journal = open(&dir);
    let mut bytes: Vec<u8> = (0..5000_u32).map(|at| (at % 251) as u8).collect();
    put(&journal, 0, &bytes).await.unwrap();
    for (version, length) in (1..).zip([PUT_BYTES_MAX, PUT_BYTES_MAX + 1, PUT_BYTES_MAX + 9, 4500, 10]) {
        let old = Footer { block: block(version - 1), length: bytes.len() as u32 };
        let new = Footer { block: block(version), length: length as u32 };
        let changed = vec![version as u32..version as u32 + 1, new.length - 1..new.length];
        journal.patch_block(new, old, changed, vec![200, 201]).await.unwrap();
        journal.commit(new.block.file, true).await.unwrap();
        journal.remove(old.block.file);
        sweep().await;
        bytes.resize(length, 0);
        (bytes[version], bytes[length - 1]) = (200, 201);
        assert!(get(&journal, version, length).await.unwrap() == bytes, "version {version}");
        assert_eq!(names(&dir).len(), if length > PUT_BYTES_MAX { 3 } else { 1 }, "a segment, a block, its base");
    }
}
