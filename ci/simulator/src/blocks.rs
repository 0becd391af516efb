//! Fakes of a worker's memory cache and on-disk journal, with unlimited capacity.

use std::collections::BTreeMap;
use std::future::ready;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use citius_engine::host::{JournaledBlocks, ReadPiece, SealedBlock, Shards};
use citius_engine::index::sector_crcs;
use citius_wire::{BlockId, Claims, Counters, Failure, FileKey, JournalUsage, Origin, Status, WriteType};
use futures::future::BoxFuture;
use parking_lot::Mutex;

use crate::executor::{event, sleep_ms};
use crate::log_disk::SYNC_MS;

/// The completely written blocks in the memory of one worker process.
#[derive(Clone, Default)]
pub(crate) struct Memory(Arc<Mutex<BTreeMap<BlockId, Block>>>);

struct Block {
    bytes: Bytes,
    /// For a block that is not persisted yet: the claims of the writer's capability, and the time of the write. `None`
    /// once the block is persisted.
    dirty: Option<(Arc<Claims>, Instant)>,
}

impl Memory {
    pub(crate) fn write(&self, claims: &Arc<Claims>, index: u32, bytes: Bytes) {
        self.0.lock().insert(
            BlockId { file: claims.file, index },
            Block { bytes, dirty: Some((claims.clone(), Instant::now())) },
        );
    }

    pub(crate) fn keep_fetched(&self, block: BlockId, bytes: Bytes) {
        self.0.lock().insert(block, Block { bytes, dirty: None });
    }

    pub(crate) fn get(&self, block: BlockId) -> Option<Bytes> {
        self.0.lock().get(&block).map(|block| block.bytes.clone())
    }

    pub(crate) fn blocks_of(&self, file: FileKey) -> Vec<(BlockId, Bytes)> {
        self.0.lock().range(ids_of(file)).map(|(id, block)| (*id, block.bytes.clone())).collect()
    }

    pub(crate) fn block_count(&self) -> usize {
        self.0.lock().len()
    }

    fn dirty(&self) -> Vec<(Arc<Claims>, Instant)> {
        let mut files: Vec<_> = self.0.lock().values().filter_map(|block| block.dirty.clone()).collect();
        files.dedup_by_key(|(claims, _)| claims.file);
        files
    }
}

impl Shards for Memory {
    /// Does nothing. Real shards are told when the view of the cluster changes, but this fake does not use that view.
    fn notify_view(&self) {}

    fn notify_staged(&self, _: u16, block: BlockId, keep: bool) {
        if !keep {
            self.0.lock().remove(&block);
        }
    }

    fn rekey(&self, from: FileKey, to: FileKey) -> bool {
        let blocks = self.blocks_of(from);
        self.drop_file(from);
        for (id, bytes) in blocks {
            self.0.lock().insert(BlockId { file: to, ..id }, Block { bytes, dirty: None });
        }
        true
    }

    fn drop_file(&self, file: FileKey) -> bool {
        self.0.lock().retain(|block, _| block.file != file);
        true
    }

    fn share_block(&self, _: u16, block: BlockId) -> BoxFuture<'_, Result<SealedBlock, Failure>> {
        let sealed = self.get(block).map(|bytes| SealedBlock { crcs: sector_crcs(&bytes), bytes });
        Box::pin(ready(sealed.ok_or_else(|| missing(block))))
    }

    fn share_range(&self, _: u16, block: BlockId, range: Range<usize>) -> BoxFuture<'_, Result<SealedBlock, Failure>> {
        let bytes = self.get(block).filter(|bytes| range.end <= bytes.len()).map(|bytes| bytes.slice(range));
        let shared = bytes.map(|bytes| SealedBlock { crcs: sector_crcs(&bytes), bytes });
        Box::pin(ready(shared.ok_or_else(|| missing(block))))
    }

    fn counters(&self) -> BoxFuture<'_, Counters> {
        Box::pin(ready(Counters::default()))
    }

    fn dirty_files(&self, age: Duration) -> BoxFuture<'_, Vec<FileKey>> {
        let old = self.dirty().into_iter().filter(|(_, since)| since.elapsed() > age);
        Box::pin(ready(old.map(|(claims, _)| claims.file).collect()))
    }

    fn memory_only_files(&self) -> BoxFuture<'_, Vec<String>> {
        let mut files = self.dirty();
        files.retain(|(claims, _)| matches!(claims.origin, Origin::Writer { write_type: WriteType::MustCache, .. }));
        Box::pin(ready(files.iter().map(|(claims, _)| claims.path.clone()).collect()))
    }
}

/// A journal that syncs each block before it acknowledges it. It outlives the processes of its worker.
#[derive(Clone, Default)]
pub(crate) struct Journal(Arc<Mutex<BTreeMap<BlockId, Bytes>>>);

impl Journal {
    pub(crate) async fn append(&self, block: BlockId, bytes: Bytes) {
        sleep_ms(SYNC_MS).await;
        self.0.lock().insert(block, bytes);
    }
}

impl JournaledBlocks for Journal {
    fn files(&self) -> Vec<FileKey> {
        let mut files: Vec<_> = self.0.lock().keys().map(|block| block.file).collect();
        files.dedup();
        files
    }

    fn has(&self, block: BlockId) -> bool {
        self.0.lock().contains_key(&block)
    }

    fn usage(&self) -> JournalUsage {
        JournalUsage::default()
    }

    /// Does nothing, because this journal never acknowledges a block before its sync.
    fn close(&self) {}

    fn remove(&self, file: FileKey) {
        self.0.lock().retain(|block, _| block.file != file);
    }

    fn read(&self, block: BlockId, _: u32, range: Range<u32>) -> BoxFuture<'_, Result<Bytes, Failure>> {
        let bytes = self.0.lock().get(&block).map(|bytes| bytes.slice(range.start as usize..range.end as usize));
        Box::pin(ready(bytes.ok_or_else(|| missing(block))))
    }

    fn copy<'a>(&'a self, block: BlockId, length: u32, read: &'a ReadPiece<'a>) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            if !self.has(block) {
                self.append(block, read(0..length).await?).await;
                event("block copied", format_args!("{block}"));
            }
            Ok(())
        })
    }
}

fn ids_of(file: FileKey) -> RangeInclusive<BlockId> {
    BlockId { file, index: 0 }..=BlockId { file, index: u32::MAX }
}

fn missing(block: BlockId) -> Failure {
    Failure::new(Status::NotFound, format!("block {block} is not here"))
}
