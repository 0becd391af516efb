//! The stand-ins for the memory and the journal of a worker. Files have one block, and room is unlimited.

use std::collections::BTreeMap;
use std::future::ready;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use citius_engine::host::{JournaledBlocks, ReadPiece, SealedBlock, Shards};
use citius_engine::index::sector_crcs;
use citius_wire::{BlockId, Counters, Failure, FileKey, JournalUsage, Origin, Right, Status, WriteType};
use futures::future::BoxFuture;
use parking_lot::Mutex;

use crate::executor::{event, sleep_ms};
use crate::log_disk::SYNC_MS;

/// The files that were written to one run of a worker.
#[derive(Clone, Default)]
pub(crate) struct Memory(Arc<Mutex<BTreeMap<FileKey, Block>>>);

struct Block {
    bytes: Bytes,
    /// The right and the time of its write; `None` once it is persisted.
    dirty: Option<(Arc<Right>, Instant)>,
}

impl Memory {
    pub(crate) fn write(&self, right: &Arc<Right>, bytes: Bytes) {
        self.0.lock().insert(right.file, Block { bytes, dirty: Some((right.clone(), Instant::now())) });
    }

    pub(crate) fn get(&self, file: FileKey) -> Option<Bytes> {
        self.0.lock().get(&file).map(|block| block.bytes.clone())
    }

    fn dirty(&self) -> Vec<(Arc<Right>, Instant)> {
        self.0.lock().values().filter_map(|block| block.dirty.clone()).collect()
    }
}

impl Shards for Memory {
    /// It keeps no view of its own.
    fn notify_view(&self) {}

    fn notify_staged(&self, _: u16, block: BlockId, keep: bool) {
        if !keep {
            self.drop_file(block.file);
        }
    }

    fn rekey(&self, from: FileKey, to: FileKey) -> bool {
        let mut blocks = self.0.lock();
        if let Some(block) = blocks.remove(&from) {
            blocks.insert(to, Block { dirty: None, ..block });
        }
        true
    }

    fn drop_file(&self, file: FileKey) -> bool {
        self.0.lock().remove(&file);
        true
    }

    fn share_block(&self, _: u16, block: BlockId) -> BoxFuture<'_, Result<SealedBlock, Failure>> {
        let sealed = self.get(block.file).map(|bytes| SealedBlock { crcs: sector_crcs(&bytes), bytes });
        Box::pin(ready(sealed.ok_or_else(|| missing(block))))
    }

    fn counters(&self) -> BoxFuture<'_, Counters> {
        Box::pin(ready(Counters::default()))
    }

    fn dirty_files(&self, age: Duration) -> BoxFuture<'_, Vec<FileKey>> {
        let old = self.dirty().into_iter().filter(|(_, since)| since.elapsed() > age);
        Box::pin(ready(old.map(|(right, _)| right.file).collect()))
    }

    fn memory_only_files(&self) -> BoxFuture<'_, Vec<String>> {
        let mut files = self.dirty();
        files.retain(|(right, _)| matches!(right.origin, Origin::Writer { write_type: WriteType::MustCache, .. }));
        Box::pin(ready(files.iter().map(|(right, _)| right.path.clone()).collect()))
    }
}

/// A journal that syncs each block before it acknowledges it. It outlives the processes of its worker.
#[derive(Clone, Default)]
pub(crate) struct Journal(Arc<Mutex<BTreeMap<FileKey, Bytes>>>);

impl Journal {
    pub(crate) async fn append(&self, file: FileKey, bytes: Bytes) {
        sleep_ms(SYNC_MS).await;
        self.0.lock().insert(file, bytes);
    }
}

impl JournaledBlocks for Journal {
    fn files(&self) -> Vec<FileKey> {
        self.0.lock().keys().copied().collect()
    }

    fn has(&self, block: BlockId) -> bool {
        self.0.lock().contains_key(&block.file)
    }

    fn usage(&self) -> JournalUsage {
        JournalUsage::default()
    }

    /// It never acknowledges a block early.
    fn close(&self) {}

    fn remove(&self, file: FileKey) {
        self.0.lock().remove(&file);
    }

    fn read(&self, block: BlockId, _: u32, range: Range<u32>) -> BoxFuture<'_, Result<Bytes, Failure>> {
        let bytes = self.0.lock().get(&block.file).map(|bytes| bytes.slice(range.start as usize..range.end as usize));
        Box::pin(ready(bytes.ok_or_else(|| missing(block))))
    }

    fn copy<'a>(&'a self, block: BlockId, length: u32, read: &'a ReadPiece<'a>) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            if !self.has(block) {
                self.append(block.file, read(0..length).await?).await;
                event("block copied", format_args!("{block}"));
            }
            Ok(())
        })
    }
}

fn missing(block: BlockId) -> Failure {
    Failure::new(Status::NotFound, format!("block {block} is not here"))
}
