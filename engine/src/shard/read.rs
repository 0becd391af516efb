//! Serves reads.
//!
//! A warm read needs no task and no allocation, and its payload is sent straight from the page. All warm reads of one
//! batch are located first and answered afterwards, so that the CPU waits for their checksums once and not once per
//! read.
//!
//! All other reads are cold: they may wait, and their reply does not refer to the index.

use super::cached_block::{CacheEntry, CachedBlock};
use super::disk::DiskFile;
use super::fetch::{Destination, Fetched, Fill, Use, no_source_failure, pieces};
use super::{AttachedFile, BlockRange, Shard};
use crate::cache::{AccessKind, Cache, FilePath, Purpose};
use crate::executor::Queue;
use crate::index::{Located, verify_sectors};
use crate::io_queue::Span;
use crate::net::outbox::Outbox;
use citius_understore::{FileId, Traffic};
use citius_wire::units::SECTOR_BYTES;
use citius_wire::{BlockId, Failure, Kind, Miss, Read, ReadAhead, ReadMode, ReadReply, ReadReplyView, Status};
use futures::future::{Either, OptionFuture, select};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::time::Instant;

/// A hot block moves into memory in steps of this size, one at a time, so that it does not fill the queue of its
/// device.
const PROMOTE_STEP_BYTES: u32 = 512 << 10;

/// A warm read that was located and not yet answered.
pub(crate) struct WarmRead {
    /// Request id.
    pub(crate) id: u64,
    pub(crate) file: Rc<AttachedFile>,
    pub(crate) read: Read,
    wanted: BlockRange,
    located: Located,
}

/// Where the bytes of a reply were found.
#[derive(Clone, Copy)]
enum Source<'a> {
    Memory(&'a CacheEntry),
    Disk(&'a DiskFile),
    UnderStore,
}

/// The reply to a cold read.
pub(crate) struct ColdReply {
    /// Header of the reply.
    pub(crate) reply: ReadReply,
    pub(crate) payload: Vec<Span>,
}

impl ColdReply {
    /// The reply with bytes that were fetched for it.
    pub(super) fn of(wanted: &BlockRange, (pieces, crcs): Fetched) -> Self {
        let reply = ReadReply { offset: wanted.offset(), crcs: crcs.into() };
        Self { reply, payload: pieces.into_iter().map(Span::from).collect() }
    }
}

impl Shard {
    /// Locates a read whose bytes are all in memory. Returns `None` for a cold read.
    ///
    /// # Errors
    /// If the request is invalid.
    pub(crate) fn locate_warm(
        &self,
        file: &Rc<AttachedFile>,
        read: &Read,
        id: u64,
    ) -> Result<Option<WarmRead>, Failure> {
        if self.is_read_of_open_block(file, read) {
            return Ok(None);
        }
        let blocks = self.blocks.borrow();
        let wanted = file.read_range(read.offset, read.length, |block| Some(blocks.stat(block)?.length))?;
        if read.mode == ReadMode::Refetch || self.is_withheld(file, wanted.block) {
            return Ok(None);
        }
        let record = |cached: &CachedBlock| {
            if read.mode != ReadMode::NoCache {
                cached.entry.record_read(wanted.range.end);
            }
        };
        let located = blocks.locate(wanted.block, wanted.range.start, wanted.range.end - wanted.range.start, record);
        Ok(located.map(|located| WarmRead { id, file: Rc::clone(file), read: *read, wanted, located }))
    }

    /// Answers the located reads. Reads whose block was evicted meanwhile stay in `warm_reads`.
    pub(crate) fn answer_warm(&self, warm_reads: &mut Vec<WarmRead>, outbox: &mut Outbox) {
        let blocks = self.blocks.borrow();
        warm_reads.retain(|read| {
            let Some(hit) = blocks.hit(&read.located) else { return true };
            let range = hit.range.start as usize..hit.range.end as usize;
            let view = ReadReplyView { offset: read.wanted.block_start + u64::from(hit.range.start), crcs: hit.crcs };
            self.counters.borrow_mut().requests += 1;
            let missed_before = self.cache.missed_bytes.get();
            self.count_read(&read.file, &read.wanted, read.read.mode, Source::Memory(&hit.memory.entry));
            self.count_hit(&read.file);
            outbox.note_miss(Miss { bytes: self.cache.missed_bytes.get() - missed_before, wait_us: 0 });
            outbox.reply_with(Kind::Read, read.id, &view, [hit.memory.memory.span(range)]);
            false
        });
    }

    /// Runs a request, and tells its client what the shard has counted as missed for it. Nothing else runs on the shard
    /// during a poll, so all that the counters gain meanwhile is this request's.
    pub(crate) fn with_miss<F: Future + Unpin>(&self, mut request: F) -> impl Future<Output = (F::Output, Miss)> {
        let counted = || (self.counters.borrow().misses, self.cache.missed_bytes.get());
        let began = Instant::now();
        let (mut has_waited, mut bytes) = (false, 0);
        poll_fn(move |context| {
            let before = counted();
            let polled = Pin::new(&mut request).poll(context);
            let after = counted();
            (has_waited, bytes) = (has_waited || after != before, bytes + after.1 - before.1);
            polled.map(|output| {
                (output, Miss { bytes, wait_us: if has_waited { began.elapsed().as_micros() as u64 } else { 0 } })
            })
        })
    }

    /// Serves a read that has to wait for bytes.
    ///
    /// # Errors
    /// `WrongEpoch`, or the reason why the bytes are not available.
    pub(crate) async fn read_cold(self: &Rc<Self>, file: &Rc<AttachedFile>, read: &Read) -> Result<ColdReply, Failure> {
        if self.is_read_of_open_block(file, read) {
            return self.read_open_block(file, read);
        }
        let wanted =
            file.read_range(read.offset, read.length, |block| Some(self.blocks.borrow().stat(block)?.length))?;
        if self.verify_kept(wanted.block).await
            && let Some(answer) = self.read_cached(file, &wanted, read.mode)
        {
            self.count_hit(file);
            return Ok(answer);
        }
        if read.mode == ReadMode::Refetch {
            self.evict_if_corrupt(file, &wanted)?;
        }
        if let Some(disk_file) = self.disk_file(file, &wanted).filter(|disk| disk.stored.file.contains(&wanted.range))
            && !self.is_withheld(file, wanted.block)
            && let Some(answer) = self.read_stored(file, &wanted, read.mode, &disk_file).await
        {
            self.counters.borrow_mut().disk_hits += u64::from(!file.is_for_peer);
            return Ok(answer);
        }
        if read.mode == ReadMode::Resident && file.is_pending() {
            return self.read_own_copy(file, &wanted).await;
        }
        if read.mode == ReadMode::Resident {
            return Err(not_cached(&wanted));
        }
        if matches!(read.mode, ReadMode::IfCopied | ReadMode::Copy) {
            return Box::pin(self.read_extra(file, &wanted, read.mode)).await;
        }
        if matches!(read.mode, ReadMode::Relay | ReadMode::RelayToCache) {
            return Box::pin(self.relay(file, &wanted, read.mode)).await;
        }
        // Boxed, so that the task of a read from a disk tier is small.
        Box::pin(self.read_missing(file, &wanted, read.mode)).await
    }

    /// Fetches bytes that a client expects to read, unless `cancelled` ends before their turn, or that a draining worker hands on.
    ///
    /// # Errors
    /// As [`Shard::read_cold`]; `NoSpace`.
    pub(crate) async fn read_ahead(
        self: &Rc<Self>,
        file: &Rc<AttachedFile>,
        ahead: ReadAhead,
        cancelled: impl Future<Output = ()>,
    ) -> Result<(), Failure> {
        let mut wanted = file.read_range(ahead.offset, 1, |_| None)?;
        // The range begins with the sector of the offset, but the length counts from the offset itself.
        let end = (ahead.offset - wanted.block_start) as u32 + ahead.length.clamp(1, wanted.block_length);
        wanted.range.end = end.next_multiple_of(SECTOR_BYTES as u32).min(wanted.block_length);
        if !file.is_handed_on() {
            // The range has no pages and is not in flight yet, so a reader who gets there first does not wait for this.
            let (budget, id) = (&self.worker_state()?.budget, FileId(file.claims.file.0));
            let share = |traffic| budget.read_ahead(id, file.client, wanted.range.len() as u64, traffic, || u64::MAX);
            let _in_flight =
                unless_cancelled(cancelled, self.traffic_of_store(file, &wanted).await?.map(share)).await?;
            return self.fetch_ahead(file, &wanted, Fill::Ahead(Purpose::Load)).await;
        }
        // The draining worker may not have heard of a newer version, whose pin the old one would take.
        let current =
            self.cache.shared.ask(|cache| cache.version_at(&FilePath::new(file.claims.mount, &file.claims.path)));
        if current.is_some_and(|current| current != file.claims.file) {
            return Ok(());
        }
        self.fetch_ahead(file, &wanted, Fill::Load).await
    }

    /// The traffic with the store of a range, or `None` if the range needs no store.
    pub(super) async fn traffic_of_store(
        self: &Rc<Self>,
        file: &AttachedFile,
        wanted: &BlockRange,
    ) -> Result<Option<Traffic>, Failure> {
        if !file.has_source() || self.is_in_a_tier(file, wanted) {
            return Ok(None);
        }
        let store = self.usable_store(file.claims.mount).await?;
        Ok(store.map(|store| store.traffic().clone()))
    }

    /// Fetches a range unless a tier has it.
    pub(super) async fn fetch_ahead(
        self: &Rc<Self>,
        file: &Rc<AttachedFile>,
        wanted: &BlockRange,
        fill: Fill,
    ) -> Result<(), Failure> {
        if self.is_in_a_tier(file, wanted) {
            return Ok(());
        }
        self.check_owner(file, wanted.block.index).await?;
        self.fetch_missing(file, wanted, fill).await.map(drop)
    }

    /// Whether another worker must not get a block of a persisted file, because it would stay on that worker's disks.
    pub(super) fn is_withheld(&self, file: &AttachedFile, block: BlockId) -> bool {
        let is_gone = |cache: &Cache| cache.is_gone_from(&FilePath::new(file.claims.mount, &file.claims.path), block);
        file.is_for_peer && (file.token.is_some() || file.is_handed_on()) && self.cache.shared.ask(is_gone)
    }

    pub(crate) fn erased_until(&self) -> u64 {
        self.cache.shared.last_erasure()
    }

    pub(super) fn is_in_a_tier(self: &Rc<Self>, file: &AttachedFile, wanted: &BlockRange) -> bool {
        self.is_cached(wanted)
            || self.disk_file(file, wanted).is_some_and(|disk| disk.stored.file.contains(&wanted.range))
    }

    /// Serves a read whose bytes are in a disk tier, and moves them up if the mode or the use of the block asks for it.
    async fn read_stored(
        self: &Rc<Self>,
        file: &Rc<AttachedFile>,
        wanted: &BlockRange,
        mode: ReadMode,
        disk_file: &Rc<DiskFile>,
    ) -> Option<ColdReply> {
        if mode == ReadMode::Promote
            && let Ok(Some(answer)) = Box::pin(self.read_through_memory(file, wanted)).await
        {
            return Some(answer);
        }
        if mode == ReadMode::Cache && self.cache.shared.record_read(&disk_file.stored, wanted.range.len() as u64) {
            let this = Rc::clone(self);
            let file = Rc::clone(file);
            let block = wanted.clone();
            let ranges = disk_file.stored.file.ranges.clone();
            self.executor.spawn_in(Queue::Background, async move {
                let mut _hold = None;
                for range in ranges.into_iter().flat_map(|range| pieces(range, PROMOTE_STEP_BYTES)) {
                    let Ok(hold) = this.fetch_missing(&file, &BlockRange { range, ..block }, Fill::Load).await else {
                        return;
                    };
                    _hold = Some(hold);
                }
            });
        }
        let answer = self.unless_hung(file, disk_file, self.serve_from_disk(disk_file, wanted, mode)).await.ok()??;
        self.count_read(file, wanted, mode, Source::Disk(disk_file));
        Some(answer)
    }

    async fn read_missing(
        self: &Rc<Self>,
        file: &Rc<AttachedFile>,
        wanted: &BlockRange,
        mode: ReadMode,
    ) -> Result<ColdReply, Failure> {
        self.check_owner(file, wanted.block.index).await?;
        self.counters.borrow_mut().misses += 1;
        if mode != ReadMode::NoCache
            && let Some(answer) = self.read_through_memory(file, wanted).await?
        {
            return Ok(answer);
        }
        let answer = self.read_uncached(file, wanted).await?;
        self.count_read(file, wanted, mode, Source::UnderStore);
        Ok(answer)
    }

    /// Brings the bytes into memory, and answers from there. Returns `None` if they cannot be cached.
    async fn read_through_memory(
        self: &Rc<Self>,
        file: &Rc<AttachedFile>,
        wanted: &BlockRange,
    ) -> Result<Option<ColdReply>, Failure> {
        match self.fetch_missing(file, wanted, Fill::Read).await {
            Ok(_hold) => Ok(self.read_cached(file, wanted, ReadMode::Cache)),
            Err(failure) if failure.status == Status::NoSpace => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    pub(super) fn read_cached(&self, file: &AttachedFile, wanted: &BlockRange, mode: ReadMode) -> Option<ColdReply> {
        if self.is_withheld(file, wanted.block) {
            return None;
        }
        let blocks = self.blocks.borrow();
        let hit = blocks.lookup(wanted.block, wanted.range.start, wanted.range.end - wanted.range.start)?;
        let range = hit.range.start as usize..hit.range.end as usize;
        self.count_read(file, wanted, mode, Source::Memory(&hit.memory.entry));
        Some(ColdReply {
            reply: ReadReply { offset: wanted.block_start + u64::from(hit.range.start), crcs: hit.crcs.into() },
            payload: vec![hit.memory.memory.span(range)],
        })
    }

    /// Reads from the under-store into a buffer that lives only as long as the reply.
    async fn read_uncached(self: &Rc<Self>, file: &AttachedFile, wanted: &BlockRange) -> Result<ColdReply, Failure> {
        if !file.has_source() {
            return Err(no_source_failure(file, wanted.block));
        }
        let fetched = self.fetch_into(file, &mut Destination::Buffer(wanted, Use::Reply)).await?;
        Ok(ColdReply::of(wanted, fetched))
    }

    pub(super) fn count_hit(&self, file: &AttachedFile) {
        self.counters.borrow_mut().hits += u64::from(!file.is_for_peer);
    }

    /// Counts the bytes of a reply. Those for another worker count there, when a program reads them.
    fn count_read(&self, file: &AttachedFile, wanted: &BlockRange, mode: ReadMode, source: Source<'_>) {
        let BlockRange { block, block_length, ref range, .. } = *wanted;
        let bytes = range.end - range.start;
        if file.is_for_peer {
            self.counters.borrow_mut().peer_read_bytes += u64::from(bytes);
            return;
        }
        if matches!(source, Source::Memory(entry) if entry.is_counted_by_map(file.client)) {
            return;
        }
        self.counters.borrow_mut().read_bytes += u64::from(bytes);
        self.cache.sample.borrow_mut().count_read(bytes.into());
        let kind = if mode == ReadMode::NoCache { AccessKind::ReadWithoutCaching } else { AccessKind::Read };
        let missed_bytes = match source {
            Source::Memory(entry) => {
                return entry.sample(block_length, range.clone(), kind, entry.count_served(range.len()));
            }
            Source::Disk(disk_file) => {
                disk_file.served_bytes.update(|sum| sum + u64::from(bytes));
                self.cache.shared.take_unread(&disk_file.stored, range.len());
                0
            }
            Source::UnderStore => bytes,
        };
        self.cache.missed_bytes.update(|sum| sum + u64::from(missed_bytes));
        if file.token.is_some() {
            self.cache.sample.borrow_mut().record(block, block_length, range.clone(), kind, missed_bytes);
        }
    }

    /// Checks cached bytes after a reader reported a checksum mismatch, and drops the block if the cached copy is
    /// corrupt.
    ///
    /// # Errors
    /// `Corrupt` if the cached copy is corrupt and there is no other copy.
    fn evict_if_corrupt(self: &Rc<Self>, file: &AttachedFile, wanted: &BlockRange) -> Result<(), Failure> {
        let blocks = self.blocks.borrow();
        let Some(hit) = blocks.lookup(wanted.block, wanted.range.start, wanted.range.end - wanted.range.start) else {
            return Ok(());
        };
        let span = hit.memory.memory.span(hit.range.start as usize..hit.range.end as usize);
        // SAFETY: the bytes of a hit are valid, and nothing writes valid grains while a span of them lives.
        #[allow(unsafe_code)]
        let verdict = verify_sectors(unsafe { span.bytes() }, hit.crcs);
        let Err(sector) = verdict else { return Ok(()) };
        drop(blocks);
        self.counters.borrow_mut().refetched_sectors += 1;
        tracing::error!(block = %wanted.block, sector, "a cached sector does not match its checksum");
        if !file.has_source() {
            return Err(Failure::new(
                Status::Corrupt,
                format!("{} is damaged in memory, and there is no other copy", file.claims.path),
            ));
        }
        // The whole block is dropped and not only the sector. Replies in flight and mappings of clients may refer to
        // its memory, so nothing in it may be written again; and memory that was corrupt once is not trusted again.
        self.remove_block(wanted.block);
        Ok(())
    }
}

/// Waits for a request's turn in the budget, if it needs one.
pub(super) async fn unless_cancelled<F: Future>(
    cancelled: impl Future<Output = ()>,
    turn: Option<F>,
) -> Result<Option<F::Output>, Failure> {
    match select(pin!(cancelled), pin!(OptionFuture::from(turn))).await {
        Either::Left(_) => Err(Failure::new(Status::Unavailable, "the fetch was cancelled")),
        Either::Right((in_flight, _)) => Ok(in_flight),
    }
}

pub(super) fn not_cached(wanted: &BlockRange) -> Failure {
    Failure::new(Status::NotFound, format!("block {} is not completely cached", wanted.block))
}
