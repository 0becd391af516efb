//! The shard's part of `async-through` (write-back) writes. Passes complete blocks to the on-disk journal, and fetches
//! blocks of files that are not in their under-store yet.

use super::read::ColdReply;
use super::{AttachedFile, BlockRange};
use super::{Shard, ShardMessage};
use crate::agent::{SharedWorkerState, subject_of};
use crate::error::stopping;
use crate::index::SectorCrcs;
use crate::io_queue::{Span, SpanMut};
use bytes::Bytes;
use citius_slow_log::Timer;
use citius_wire::units::PAGE_BYTES;
use citius_wire::{BlockId, Claims, Failure, Origin, Patch, PatchedBlock, ReadReply, Status, WriteType};
use std::ops::Range;
use std::sync::Arc;

impl Shard {
    /// Starts to write a complete block to the journal, if its file is `async-through` (write-back).
    ///
    /// # Errors
    /// If the block cannot be borrowed from memory, or the journal has failed to write an earlier block of the file.
    pub(crate) fn journal(&self, file: &AttachedFile, index: u32) -> Result<(), Failure> {
        if !matches!(file.claims.origin, Origin::Writer { write_type: WriteType::AsyncThrough, .. }) {
            return Ok(());
        }
        let block = BlockId { file: file.claims.file, index };
        let inbox = Arc::clone(&self.inbox);
        let release = move || inbox.send_unbounded(ShardMessage::Staged { block, keep: true });
        self.journal.append(block, self.share_block(block)?, release)
    }

    /// Handles [`citius_wire::Commit`]: commits a file's blocks in the journal, whichever shards have written them.
    ///
    /// # Errors
    /// The failure of the journal.
    pub(crate) async fn commit(&self, file: &AttachedFile, must_sync: bool) -> Result<(), Failure> {
        let key = file.for_writing()?.file;
        let _timer = Timer::start("journal-commit", || subject_of(&file.claims));
        let journal = Arc::clone(&self.journal);
        self.on_agent(move |_| async move { journal.commit(key, must_sync).await }).await
    }

    /// Handles [`Patch`]: writes a block of a new version of an unpersisted file to the journal. The block is built
    /// from the old version's block and the changed bytes in the request.
    ///
    /// The old block cannot be half written by a crash, so this is not checked. The reason is that both file versions
    /// must have the same ring epoch (membership version), and the epoch changes whenever a worker restarts. So the old
    /// block was written or verified by the process that is running now.
    ///
    /// # Errors
    /// `InvalidArgument` if the two versions are not stored on the same workers, or the changes do not fit; otherwise
    /// the journal's error.
    pub(crate) async fn patch(&self, file: &AttachedFile, request: Patch) -> Result<(), Failure> {
        let source = Claims::check(&request.source.capability, &self.view().keys, self.now_ms())?;
        let target = file.for_writing()?;
        let has_same_holders = match (&source.origin, &target.origin) {
            (Origin::Backlog { epoch }, Origin::Writer { write_type: WriteType::AsyncThrough, epoch: own }) => {
                (epoch, source.place, source.block_bytes) == (own, target.place, target.block_bytes)
            }
            _ => false,
        };
        let fits = |block: &PatchedBlock| {
            (1..=target.block_bytes).contains(&block.length)
                && block.changed.iter().all(|range| !range.is_empty() && range.end <= block.length)
                && block.changed.iter().map(ExactSizeIterator::len).sum::<usize>() == request.bytes.len()
        };
        let block = request.block;
        if !has_same_holders || !fits(&block) {
            return Err(Failure::invalid(format!("{} cannot reuse this block", target.path)));
        }
        let _timer = Timer::start("journal-commit", || subject_of(&file.claims));
        let journal = Arc::clone(&self.journal);
        let key = target.file;
        self.on_agent(move |_| async move { journal.patch(&source, key, block, request.bytes).await }).await
    }

    /// Fetches a range of an unpersisted block from this worker's replica or from another worker, and returns it with
    /// its checksums.
    pub(super) async fn fetch_unpersisted(
        &self,
        file: &AttachedFile,
        offset: u64,
        into: SpanMut,
    ) -> Result<(Vec<SpanMut>, Vec<u32>), Failure> {
        let claims = Arc::clone(&file.claims);
        let read = async move |worker_state: Arc<SharedWorkerState>, range| {
            worker_state.read_unpersisted(&claims, range).await
        };
        self.fetch_on_agent(offset, into, read).await
    }

    /// Fills a buffer by calling `read` for each of its pages, on the worker's tokio threads instead of this event-loop
    /// thread. Returns the buffer with its checksums.
    pub(super) async fn fetch_on_agent<Read: Future<Output = Result<Bytes, Failure>> + Send>(
        &self,
        offset: u64,
        into: SpanMut,
        read: impl FnOnce(Arc<SharedWorkerState>, Range<u64>) -> Read + Clone + Send + 'static,
    ) -> Result<(Vec<SpanMut>, Vec<u32>), Failure> {
        let busy = |_| Failure::new(Status::Busy, "too many fetches at once: try again");
        let (mut loaned, loan) = self.loans.lend(into).map_err(busy)?;
        let fill = move |worker_state: Arc<SharedWorkerState>| async move {
            let mut crcs = SectorCrcs::with_capacity(loaned.len());
            for (piece, start) in loaned.bytes_mut().chunks_mut(PAGE_BYTES).zip((offset..).step_by(PAGE_BYTES)) {
                let reading = read.clone()(Arc::clone(&worker_state), start..start + piece.len() as u64);
                let bytes = reading.await?;
                crcs.push(&bytes);
                piece.copy_from_slice(&bytes);
            }
            Ok(crcs.finish())
        };
        let crcs = self.on_agent(fill).await?;
        let in_use = |_| Failure::new(Status::Internal, "a fetch ended while its buffer was still in use");
        Ok((vec![loan.reclaim().map_err(in_use)?], crcs))
    }

    /// Serves this worker's replica of an unpersisted block to another worker, without adding it to the cache.
    pub(super) async fn read_own_copy(&self, file: &AttachedFile, wanted: &BlockRange) -> Result<ColdReply, Failure> {
        let claims = Arc::clone(&file.claims);
        let offset = wanted.offset();
        let length = wanted.range.len() as u64;
        let read = move |worker_state: Arc<SharedWorkerState>| async move {
            let bytes = worker_state.read_own_copy(&claims, offset..offset + length).await?;
            Ok((crate::index::sector_crcs(&bytes), Vec::from(bytes)))
        };
        let (crcs, bytes) = self.on_agent(read).await?;
        Ok(ColdReply { reply: ReadReply { offset, crcs: crcs.into() }, payload: vec![Span::from(bytes)] })
    }

    /// Runs work on the tokio threads of the agent (the part of the worker that talks to masters and under-stores), and
    /// waits for its result.
    pub(super) async fn on_agent<T: Send + 'static, Work>(
        &self,
        work: impl FnOnce(Arc<SharedWorkerState>) -> Work,
    ) -> Result<T, Failure>
    where
        Work: Future<Output = Result<T, Failure>> + Send + 'static,
    {
        let worker_state = self.worker_state()?;
        worker_state.runtime.spawn(work(Arc::clone(worker_state))).await.map_err(|_| stopping())?
    }
}
