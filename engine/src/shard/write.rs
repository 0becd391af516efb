//! Receives blocks of files being written, and hands them to the publisher.
//!
//! ```text
//! absent --Write--> open (memory, bytes so far, running checksums) --Seal--> in the index, complete, dirty
//!        --MapWrite--> mapped by a local writer --------------------Seal--> sealed by the kernel, checksummed, dirty
//!                                                             staged --> may be evicted: the under-store has it
//! ```
//! An open block may be in a file instead of memory: see `spill`. Its upload may begin before it is sealed: see `parts`.
//!
//! Only one request at a time may write a block. A second request can only be a retry of the first on another
//! connection, and is refused with `Busy`. A block grows only at its end, so its checksums are computed once, as the
//! bytes arrive.
//!
//! Dirty blocks are never evicted. Once the publisher has staged a block, the under-store has a copy and the block may
//! be evicted.

use super::cached_block::{CachedBlock, OpenWrite};
use super::join::Layout;
use super::must_cache::Charges;
use super::spill::{self, SpillFile};
use super::{AttachedFile, Shard, SharedBlock};
use crate::agent::{CopiedRange, CopySource, Step, subject_of};
use crate::cache::{Arrival, Event, FilePath, Key, Purpose, Retention, WriterId};
use crate::executor::STEP_BYTES_MAX;
use crate::fault;
use crate::index::SectorCrcs;
use crate::io_queue::SpanMut;
use crate::tier::mem::{BlockMem, LocalWrite, MemError, Memory};
use citius_slow_log::Timer;
use citius_wire::units::{BLOCK_BYTES_DEFAULT, PAGE_BYTES, is_packed};
use citius_wire::{
    BlockId, Claims, Closing, Failure, FileKey, Origin, Published, Restage, Stage, Status, TRANSFER_BYTES_MAX,
    WriteType,
};
use std::cell::RefCell;
use std::collections::hash_map::{Entry, HashMap};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// A block whose first write ends below this is assumed to be short, and gets memory of exactly that length.
const SHORT_BLOCK_BYTES_MAX: usize = 1 << 20;
/// The smallest memory tier that lends whole blocks to local writers. Each such block takes all of its pages
/// before its final length is known, and in a smaller tier that would be most of the memory.
const MAP_WRITE_MEMORY_BYTES_MIN: u64 = 4 * BLOCK_BYTES_DEFAULT as u64;
/// Blocks that may be written on one shard at once.
const OPEN_BLOCKS_MAX: usize = 16 << 10;

/// The blocks of this shard that are being written.
#[derive(Default)]
pub(super) struct BlockWrites {
    pub(super) open: RefCell<HashMap<BlockId, OpenBlock>>,
    local_writes: RefCell<HashMap<BlockId, (LocalWrite, Rc<OpenWrite>)>>,
    /// The files that these blocks belong to.
    files: RefCell<HashMap<FileKey, FileWrites>>,
    /// Blocks that a request is writing right now, and whether their file was aborted meanwhile.
    locked: Rc<RefCell<HashMap<BlockId, bool>>>,
    /// The handle through which each unsealed block was last written.
    handles: RefCell<HashMap<BlockId, Weak<AttachedFile>>>,
    pub(super) charges: Charges,
}

/// Exclusive permission to write a block, until dropped.
struct BlockLock {
    locked: Rc<RefCell<HashMap<BlockId, bool>>>,
    block: BlockId,
}

impl Drop for BlockLock {
    fn drop(&mut self) {
        self.locked.borrow_mut().remove(&self.block);
    }
}

pub(super) struct OpenBlock {
    pub(super) storage: Storage,
    pub(super) written: usize,
    pub(super) crcs: SectorCrcs,
}

/// Where the bytes of an open block are.
#[derive(Clone)]
pub(super) enum Storage {
    Memory(Memory, Rc<OpenWrite>),
    Spilled(Arc<SpillFile>),
}

impl OpenBlock {
    pub(super) fn new(storage: Storage) -> Self {
        Self { storage, written: 0, crcs: SectorCrcs::default() }
    }

    /// Its name in the cache, while it is in memory.
    pub(super) fn writer(&self) -> Option<WriterId> {
        match &self.storage {
            Storage::Memory(_, write) => Some(write.id),
            Storage::Spilled(_) => None,
        }
    }
}

/// State of a file being written.
struct FileWrites {
    /// When its first block arrived here, in milliseconds since 1970.
    started_ms: u64,
    block_bytes: u32,
    /// The name of a `must-cache` file, for a worker that must stop without its master.
    memory_only_name: Option<Box<str>>,
}

/// The next bytes of a block, allocated and not yet received.
pub(crate) struct PendingWrite {
    lock: BlockLock,
    start: usize,
    destination: Destination,
}

enum Destination {
    Memory(SpanMut),
    /// A buffer for the file of a spilled block.
    Spilled(Arc<SpillFile>, Vec<u8>),
}

impl PendingWrite {
    /// The destination of the bytes.
    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        match &mut self.destination {
            Destination::Memory(span) => span.bytes_mut(),
            Destination::Spilled(_, buffer) => buffer,
        }
    }
}

impl BlockWrites {
    /// Drops the open blocks of a file that was published or aborted.
    pub(super) fn forget(&self, file: FileKey) {
        let open: Vec<_> = self.open.borrow_mut().extract_if(|block, _| block.file == file).collect();
        let local: Vec<_> = self.local_writes.borrow_mut().extract_if(|block, _| block.file == file).collect();
        self.files.borrow_mut().remove(&file);
        self.charges.forget(file);
        self.handles.borrow_mut().retain(|block, _| block.file != file);
        drop((open, local));
    }

    /// Files that have been written here for longer than `age` and are not published yet.
    pub(super) fn older_than(&self, age: Duration, now_ms: u64) -> Vec<FileKey> {
        // No age means all files: the master's clock goes back when it restarts.
        let limit = if age.is_zero() { u64::MAX } else { now_ms.saturating_sub(age.as_millis() as u64) };
        self.files.borrow().iter().filter(|(_, writes)| writes.started_ms <= limit).map(|(file, _)| *file).collect()
    }

    /// Number of blocks that are being written.
    fn blocks(&self) -> usize {
        self.open.borrow().len() + self.local_writes.borrow().len()
    }

    /// The block of a writer, its memory, and the number of its bytes.
    pub(super) fn in_memory(&self, writer: WriterId) -> Option<(BlockId, Memory, usize)> {
        self.open.borrow().iter().find_map(|(block, open)| match &open.storage {
            Storage::Memory(memory, write) if write.id == writer => Some((*block, memory.clone(), open.written)),
            _ => None,
        })
    }

    /// The file of a spilled block, and the number of its bytes.
    pub(super) fn spilled(&self, block: BlockId) -> Option<(Arc<SpillFile>, usize)> {
        match self.open.borrow().get(&block)? {
            OpenBlock { storage: Storage::Spilled(file), written, .. } => Some((Arc::clone(file), *written)),
            OpenBlock { .. } => None,
        }
    }

    pub(super) fn is_locked(&self, block: BlockId) -> bool {
        self.locked.borrow().contains_key(&block)
    }

    fn lock(&self, claims: &Claims, index: u32) -> Result<BlockLock, Failure> {
        let block = BlockId { file: claims.file, index };
        if let Entry::Vacant(unlocked) = self.locked.borrow_mut().entry(block) {
            unlocked.insert(false);
            return Ok(BlockLock { locked: Rc::clone(&self.locked), block });
        }
        Err(Failure::new(
            Status::Busy,
            format!("another request is writing block {index} of {}: try again", claims.path),
        ))
    }

    pub(super) fn record_file(&self, claims: &Claims, now_ms: u64) {
        self.files.borrow_mut().entry(claims.file).or_insert_with(|| FileWrites {
            started_ms: now_ms,
            block_bytes: claims.block_bytes,
            memory_only_name: (!is_write_through(claims)).then(|| subject_of(claims).into()),
        });
    }

    /// The names of the `must-cache` files.
    pub(super) fn memory_only_files(&self) -> Vec<String> {
        self.files.borrow().values().filter_map(|writes| writes.memory_only_name.as_deref().map(String::from)).collect()
    }

    pub(super) fn block_bytes(&self, file: FileKey) -> Option<u32> {
        self.files.borrow().get(&file).map(|writes| writes.block_bytes)
    }

    fn check_limit(&self) -> Result<(), Failure> {
        if self.blocks() < OPEN_BLOCKS_MAX {
            return Ok(());
        }
        Err(Failure::new(
            Status::Busy,
            format!("{OPEN_BLOCKS_MAX} blocks are being written on this shard, its limit: try again"),
        ))
    }
}

impl Shard {
    /// Allocates memory for the next bytes of a block.
    ///
    /// # Errors
    /// `InvalidArgument` if the bytes do not continue the block or cross its end; `NoSpace`.
    pub(crate) async fn prepare_write(
        &self,
        file: &Rc<AttachedFile>,
        offset: u64,
        length: usize,
    ) -> Result<PendingWrite, Failure> {
        let claims = file.for_writing()?;
        let refuse = |why: &str| {
            Failure::new(
                Status::InvalidArgument,
                format!("a write of {length} bytes at {offset} of {}: {why}", claims.path),
            )
        };
        let block_bytes = claims.block_bytes as usize;
        let index = u32::try_from(offset / block_bytes as u64).map_err(|_| refuse("the offset is too large"))?;
        let start = (offset % block_bytes as u64) as usize;
        let end = start + length;
        if length == 0 || length > TRANSFER_BYTES_MAX as usize || end > block_bytes {
            return Err(refuse("it must have 1 byte to 4 MiB and stay within a block"));
        }
        let lock = self.writes.lock(claims, index)?;
        let block = lock.block;
        if self.blocks.borrow().stat(block).is_some() {
            return Err(refuse("the block is already sealed"));
        }
        if start == 0 {
            self.admit_block(claims, index).await?;
        }
        let allocate_range = async || {
            let written = self.writes.open.borrow().get(&block).map(|open| open.written);
            if written.is_none() && start > 0 {
                return Err(write_aborted(claims));
            }
            if start != written.unwrap_or(0) {
                return Err(refuse("a block must be written in order"));
            }
            self.charge(claims, index, end)?;
            self.destination(claims, block, start..end).await
        };
        let destination = self.retry_after_refresh(allocate_range).await?;
        self.writes.handles.borrow_mut().insert(block, Rc::downgrade(file));
        Ok(PendingWrite { lock, start, destination })
    }

    /// The place for the next bytes of a block: its memory, unless the block is spilled or the cache wants it to be.
    async fn destination(&self, claims: &Claims, block: BlockId, next: Range<usize>) -> Result<Destination, Failure> {
        let in_file = |file| Ok(Destination::Spilled(file, vec![0; next.len()]));
        if let Some((file, _)) = self.writes.spilled(block) {
            return in_file(file);
        }
        let memory = match self.open_block_memory(claims, block, next.clone()).await {
            Err(refusal) if refusal.status == Status::Conflict => {
                match self.spill_locked(claims, block, next.start == 0).await? {
                    Some(file) => return in_file(file),
                    None => self.open_block_memory(claims, block, next.clone()).await?,
                }
            }
            memory => memory?,
        };
        let span = memory.span_mut(next.clone());
        span.map(Destination::Memory).map_err(|error| Failure::new(Status::Conflict, error.to_string()))
    }

    /// The memory of an open block, with pages for its next bytes. Waits for its turn.
    async fn open_block_memory(&self, claims: &Claims, block: BlockId, next: Range<usize>) -> Result<Memory, Failure> {
        let held = self.writes.open.borrow().get(&block).map(|open| open.storage.clone());
        let short = match held {
            Some(Storage::Memory(memory, write)) if next.end <= memory.length() => {
                let allocate = async || memory.allocate(next.clone()).await;
                self.with_pages_for(claims, block, write.purpose(memory.length()), allocate).await?;
                return Ok(memory);
            }
            Some(Storage::Memory(short, _)) => Some(short),
            Some(Storage::Spilled(_)) => unreachable!("a locked block is spilled only by its own request"),
            None => self.writes.check_limit().map(|()| None)?,
        };
        // Most scratch files come in one frame.
        let is_short =
            short.is_none() && (next.end < SHORT_BLOCK_BYTES_MAX || block.index == 0 && self.is_scratch(claims));
        let length = if is_short { next.end } else { claims.block_bytes as usize };
        let write = self.cache.begin_write();
        let purpose = write.purpose(if is_short { 0 } else { length });
        let memory = self.new_block_memory(claims, block, purpose, length, next.end).await?;
        let storage = Storage::Memory(memory.clone(), write);
        if let Some(short) = short {
            // The block is longer than its first write suggested. This copies that write, once.
            self.copy_memory(&short, &memory, next.start).await?;
            self.writes.open.borrow_mut().get_mut(&block).ok_or_else(|| write_aborted(claims))?.storage = storage;
        } else {
            self.writes.open.borrow_mut().insert(block, OpenBlock::new(storage));
            self.writes.record_file(claims, self.now_ms());
        }
        Ok(memory)
    }

    /// Memory for a locked block of up to `length` bytes, with pages for those before `end`.
    pub(super) async fn new_block_memory(
        &self,
        claims: &Claims,
        block: BlockId,
        purpose: Purpose,
        length: usize,
        end: usize,
    ) -> Result<Memory, Failure> {
        if is_packed(length) {
            let allocate = async || Memory::new(&self.pool, &self.slab, length).await;
            return self.with_pages_for(claims, block, purpose, allocate).await;
        }
        let memory = self.with_pages(purpose, async || BlockMem::without_pages(&self.pool, length)).await?;
        self.with_pages_for(claims, block, purpose, async || memory.allocate(0..end).await).await?;
        Ok(Memory::Block(memory))
    }

    /// As [`Shard::with_pages`], for a locked block. Stops waiting when its file is aborted.
    async fn with_pages_for<T>(
        &self,
        claims: &Claims,
        block: BlockId,
        purpose: Purpose,
        allocate: impl AsyncFn() -> Result<T, MemError>,
    ) -> Result<T, Failure> {
        let is_aborted = || self.writes.locked.borrow().get(&block) == Some(&true);
        let unless_aborted = async || if is_aborted() { Ok(None) } else { allocate().await.map(Some) };
        self.with_pages(purpose, unless_aborted).await?.ok_or_else(|| write_aborted(claims))
    }

    /// Ends the requests of an aborted file that wait for memory. They would keep its pages and their place in the
    /// queue.
    pub(super) fn abort_waiting_writes(&self, file: FileKey) {
        let mut locked = self.writes.locked.borrow_mut();
        let count =
            locked.iter_mut().filter(|(block, _)| block.file == file).map(|(_, is_aborted)| *is_aborted = true).count();
        drop(locked);
        if count > 0 {
            self.slots_changed.notify_waiters();
        }
    }

    /// Drops the unsealed blocks whose connections have ended. Other writers would otherwise wait for the lease of a
    /// killed one.
    pub(crate) fn drop_abandoned_writes(&self) {
        for (block, _) in self.writes.handles.borrow_mut().extract_if(|_, handle| handle.strong_count() == 0) {
            self.writes.open.borrow_mut().remove(&block);
            self.writes.local_writes.borrow_mut().remove(&block);
        }
    }

    /// Adds received bytes to their block.
    ///
    /// # Errors
    /// `Aborted` if the file was aborted meanwhile; `NoSpace` if the block is spilled, and the disk refuses them.
    pub(crate) async fn finish_write(&self, file: &AttachedFile, pending: PendingWrite) -> Result<(), Failure> {
        let PendingWrite { lock, start, destination } = pending;
        let record = async |bytes: &[u8]| {
            for (piece, at) in bytes.chunks(STEP_BYTES_MAX).zip((start..).step_by(STEP_BYTES_MAX)) {
                self.executor.step(piece.len()).await;
                let mut open = self.writes.open.borrow_mut();
                let Some(open) = open.get_mut(&lock.block).filter(|open| open.written == at) else {
                    return Err(write_aborted(&file.claims));
                };
                open.crcs.push(piece);
                open.written += piece.len();
                self.counters.borrow_mut().written_bytes += piece.len() as u64;
            }
            Ok(())
        };
        match destination {
            Destination::Memory(span) => record(span.bytes()).await,
            Destination::Spilled(spilled, buffer) => record(&spill::append(spilled, buffer, start).await?).await,
        }
    }

    /// Completes a block. Sealing a block twice is no error.
    ///
    /// # Errors
    /// `InvalidArgument` if the block has another length than the writer says; `Aborted` if it has no bytes, because
    /// none were written or the file was aborted; `Unavailable` while a local writer still maps it; as
    /// [`Shard::restore_spilled`].
    pub(crate) async fn seal(&self, file: &AttachedFile, index: u32, length: u32) -> Result<(), Failure> {
        let claims = file.for_writing()?;
        let lock = self.writes.lock(claims, index)?;
        let block = lock.block;
        let local = self.writes.local_writes.borrow_mut().remove(&block);
        if let Some(local) = local {
            return self.seal_local_write(claims, block, local, length).await;
        }
        self.retry_after_refresh(async || self.restore_spilled(claims, block).await).await?;
        let open = self.writes.open.borrow_mut().remove(&block);
        let Some(open) = open else {
            let sealed = self.blocks.borrow().stat(block);
            return match sealed {
                Some(stat) if stat.length == length && stat.is_complete => Ok(()),
                Some(_) => Err(Failure::new(
                    Status::InvalidArgument,
                    format!("block {index} of {} was sealed with another length", claims.path),
                )),
                None => Err(write_aborted(claims)),
            };
        };
        if open.written != length as usize {
            let written = open.written;
            self.writes.open.borrow_mut().insert(block, open);
            return Err(Failure::new(
                Status::InvalidArgument,
                format!("block {index} of {} has {written} bytes, but the request says {length}", claims.path),
            ));
        }
        let Storage::Memory(memory, write) = open.storage else { unreachable!("it was restored, and is locked") };
        let memory = match memory {
            // Scratch files are too many to have a memfd each.
            Memory::Block(own) if is_packed(length as usize) && self.is_scratch(claims) => {
                self.shrink(own, length as usize).await?
            }
            memory => memory,
        };
        self.insert_written(claims, block, length, memory, &open.crcs.finish());
        if let Some(cached) = self.blocks.borrow().memory(block) {
            write.pass_shares_to(&cached.entry);
        }
        Ok(())
    }

    /// Creates a block that a local writer fills through its own mapping.
    ///
    /// # Errors
    /// `Unsupported` if there is no memory for a whole block; `InvalidArgument` if the block is already being written.
    pub(crate) async fn map_write(&self, file: &Rc<AttachedFile>, index: u32) -> Result<OwnedFd, Failure> {
        let claims = file.for_writing()?;
        let lock = self.writes.lock(claims, index)?;
        let block = lock.block;
        if self.writes.open.borrow().contains_key(&block) || self.blocks.borrow().stat(block).is_some() {
            return Err(Failure::new(
                Status::InvalidArgument,
                format!("block {index} of {} is already sealed or being written in frames", claims.path),
            ));
        }
        let is_mapped = self.writes.local_writes.borrow().contains_key(&block);
        if !is_mapped {
            self.admit_block(claims, index).await?;
            self.writes.check_limit()?;
            if self.cache.shared.memory_bytes < MAP_WRITE_MEMORY_BYTES_MIN {
                let words = "the memory tier is too small to map whole blocks for writing: write in frames";
                return Err(Failure::new(Status::Unsupported, words));
            }
            self.charge(claims, index, claims.block_bytes as usize).map_err(unsupported_if_full)?;
            let write = self.cache.begin_write();
            let allocate = async || LocalWrite::new(&self.pool, claims.block_bytes as usize).await;
            let local = self.with_pages_for(claims, block, Purpose::MapWrite(write.id), allocate).await;
            let local = local.map_err(unsupported_if_full)?;
            self.writes.local_writes.borrow_mut().insert(block, (local, write));
            self.writes.record_file(claims, self.now_ms());
        }
        self.writes.handles.borrow_mut().insert(block, Rc::downgrade(file));
        // A writer that retries, because the reply was lost, gets the same block.
        let local = self.writes.local_writes.borrow();
        let descriptor = local.get(&block).ok_or_else(|| write_aborted(claims))?.0.descriptor();
        descriptor.map_err(|error| Failure::new(Status::Busy, error.to_string()))
    }

    async fn seal_local_write(
        &self,
        claims: &Claims,
        block: BlockId,
        (local, write): (LocalWrite, Rc<OpenWrite>),
        length: u32,
    ) -> Result<(), Failure> {
        let memory = match local.into_block(length as usize) {
            Ok(memory) => memory,
            Err((error, local)) => {
                self.writes.local_writes.borrow_mut().insert(block, (local, write));
                let status = match error {
                    MemError::StillMapped => Status::Unavailable,
                    _ => Status::InvalidArgument,
                };
                return Err(Failure::new(status, format!("block {} of {}: {error}", block.index, claims.path)));
            }
        };
        let mut crcs = SectorCrcs::with_capacity(length as usize);
        let span = memory.span(0..length as usize);
        // SAFETY: the kernel has sealed the block against all writes.
        #[allow(unsafe_code)]
        self.executor.in_steps(unsafe { span.bytes() }, |piece| crcs.push(piece)).await;
        drop(span);
        self.counters.borrow_mut().written_bytes += u64::from(length);
        let memory = self.shrink_to_fit(memory, length as usize).await?;
        self.insert_written(claims, block, length, memory, &crcs.finish());
        Ok(())
    }

    /// Moves a partly used block to memory of its actual length, so that it does not hold unused pages. If there is no
    /// memory for the copy, the block stays where it is: the write must not fail for that.
    async fn shrink_to_fit(&self, memory: Rc<BlockMem>, length: usize) -> Result<Memory, Failure> {
        let needed = (length.div_ceil(PAGE_BYTES) * PAGE_BYTES) as u64;
        if memory.bytes_allocated() <= needed {
            return Ok(Memory::Block(memory));
        }
        self.shrink(memory, length).await
    }

    async fn shrink(&self, memory: Rc<BlockMem>, length: usize) -> Result<Memory, Failure> {
        let small = match self.new_memory(length, Purpose::Read(None)).await {
            Ok(small) => {
                self.with_pages(Purpose::Read(None), async || small.allocate(0..length).await).await.map(|()| small)
            }
            Err(failure) => Err(failure),
        };
        match small {
            Ok(small) => self.copy_memory(&Memory::Block(memory), &small, length).await.map(|()| small),
            Err(failure) if failure.status == Status::NoSpace => Ok(Memory::Block(memory)),
            Err(failure) => Err(failure),
        }
    }

    /// Copies the first `length` bytes of a block that is complete, or whose writer waits for this copy.
    pub(super) async fn copy_memory(&self, from: &Memory, to: &Memory, length: usize) -> Result<(), Failure> {
        let source = from.span(0..length);
        let mut target = to.span_mut(0..length).map_err(|error| Failure::new(Status::Internal, error.to_string()))?;
        // SAFETY: nothing writes the bytes of such a block.
        #[allow(unsafe_code)]
        let pieces = unsafe { source.bytes() }.chunks(STEP_BYTES_MAX);
        for (piece, into) in pieces.zip(target.bytes_mut().chunks_mut(STEP_BYTES_MAX)) {
            self.executor.step(piece.len()).await;
            into.copy_from_slice(piece);
        }
        Ok(())
    }

    /// Inserts a completely written block into the index, as complete and dirty.
    fn insert_written(&self, claims: &Claims, block: BlockId, length: u32, memory: Memory, crcs: &[u32]) {
        self.writes.handles.borrow_mut().remove(&block);
        self.writes.charges.settle(block, length);
        // Faults cannot be injected into memory that the kernel has sealed.
        if cfg!(debug_assertions)
            && let Ok(run) = memory.span_mut(0..length as usize)
        {
            fault::inject(&mut [run]);
        }
        let key = self.key_of(claims, block.index, length);
        let retention = match key {
            Key::Scratch => {
                self.count_scratch_block(length);
                Retention::Clean
            }
            _ if is_write_through(claims) => Retention::Draining,
            _ => Retention::Kept,
        };
        let arrival = Arrival::Written(key, retention);
        let entry = self.cache.insert(block, claims.place, FilePath::new(claims.mount, &claims.path), &memory, arrival);
        let mut blocks = self.blocks.borrow_mut();
        let replaced = blocks.remove(block);
        let inserted = blocks.insert(block, length, CachedBlock { memory, entry });
        debug_assert!(inserted.is_ok(), "it was just removed");
        let fetch = blocks.begin_fetch(block, 0..length).expect("a new block has no valid grains and no fetches");
        blocks.complete_fetch(fetch, crcs);
        drop(blocks);
        drop(replaced);
        // Recorded again, because the file may have been forgotten meanwhile. Then the master is eventually asked about
        // these blocks.
        self.writes.record_file(claims, self.now_ms());
        if key == Key::Scratch {
            // Nobody needs to be warned of its loss.
            self.writes.files.borrow_mut().entry(claims.file).and_modify(|file| file.memory_only_name = None);
        }
    }

    /// Shares a sealed block with the publisher.
    pub(super) fn share_block(&self, block: BlockId) -> Result<SharedBlock, Failure> {
        let blocks = self.blocks.borrow();
        let stat = blocks.stat(block).filter(|stat| stat.is_complete);
        let (Some(stat), Some(cached), Some(crcs)) = (stat, blocks.memory(block), blocks.crcs(block)) else {
            return Err(Failure::new(
                Status::Aborted,
                format!("block {block} cannot be staged: it was not sealed, or its file was aborted"),
            ));
        };
        self.shared_blocks
            .share(cached.memory.span(0..stat.length as usize), crcs.into(), cached.entry.share())
            .ok_or_else(|| Failure::new(Status::Busy, "too many blocks are being published at once: try again"))
    }

    /// Marks a block as staged in the under-store. The block may be evicted from now on; without `keep` it is dropped
    /// at once.
    pub(super) fn mark_staged(self: &Rc<Self>, block: BlockId, keep: bool) {
        if !keep {
            self.remove_block(block);
        } else if let Some(cached) = self.blocks.borrow().memory(block) {
            cached.entry.set_retention(Retention::Clean);
        }
    }

    /// Marks a block as staged, on request of a publisher in another worker.
    ///
    /// # Errors
    /// `PermissionDenied` without the right to write the file.
    pub(crate) fn mark_staged_by_peer(self: &Rc<Self>, file: &AttachedFile, index: u32) -> Result<(), Failure> {
        let claims = file.for_writing()?;
        self.mark_staged(BlockId { file: claims.file, index }, keeps_blocks(claims));
        Ok(())
    }

    /// Hands a sealed block to the publisher, and waits until it is staged.
    ///
    /// # Errors
    /// The failure of the under-store or the master. The write has then failed as a whole.
    pub(crate) async fn stage(&self, file: &AttachedFile, request: Stage) -> Result<(), Failure> {
        let Stage { index, length, copied, .. } = request;
        let check = |citius_wire::CopiedRange { offset, source, range }| {
            Ok(CopiedRange { offset, source: self.copy_source(&source.capability)?, range })
        };
        let copied = copied.into_iter().map(check).collect::<Result<_, Failure>>()?;
        let _timer = Timer::start("upload", || format!("{}, block {index}", subject_of(&file.claims)));
        self.publisher_step(file, |done| Step::Stage { index, length, copied, done }).await
    }

    /// Discards a staged block from all tiers, so that it can be written again.
    ///
    /// # Errors
    /// `InvalidArgument` unless the writer itself has the file uploaded; `Busy` while a request writes the block.
    pub(crate) fn reopen(self: &Rc<Self>, file: &AttachedFile, index: u32) -> Result<(), Failure> {
        let claims = file.for_writing()?;
        if !matches!(claims.origin, Origin::Writer { write_type, .. } if write_type.is_persisted_at_close()) {
            return Err(Failure::invalid(format!("the blocks of {} cannot be written again", claims.path)));
        }
        let lock = self.writes.lock(claims, index)?;
        self.cache.send([Event::Superseded(lock.block)]);
        self.remove_block(lock.block);
        Ok(())
    }

    /// Hands a block that was written again to the publisher, and waits until its changes are staged.
    ///
    /// # Errors
    /// As [`Shard::stage`].
    pub(crate) async fn restage(&self, file: &AttachedFile, request: Restage) -> Result<(), Failure> {
        let Restage { index, length, changed, .. } = request;
        self.publisher_step(file, |done| Step::Restage { index, length, changed, done }).await
    }

    /// Has the under-store copy one of its files into the file being written, and waits for the copy.
    ///
    /// # Errors
    /// `Unsupported` if the source is in another under-store or in none, or if the store cannot copy; otherwise as
    /// [`Shard::stage`].
    pub(crate) async fn stage_copy(&self, file: &AttachedFile, capability: &[u8]) -> Result<(), Failure> {
        let source = self.copy_source(capability)?;
        let _timer = Timer::start("copy", || subject_of(&file.claims));
        self.publisher_step(file, |done| Step::Copy { source, done }).await
    }

    fn copy_source(&self, capability: &[u8]) -> Result<CopySource, Failure> {
        let source = AttachedFile::check(capability, &self.view().keys, self.now_ms())?;
        let Some(token) = source.token else {
            let words = format!("{} is in no under-store", source.claims.path);
            return Err(Failure::new(Status::Unsupported, words));
        };
        let (mount, length, is_checked) = (source.claims.mount, source.claims.length, source.claims.is_checked());
        Ok(CopySource { mount, path: source.path, token, length, is_checked })
    }

    /// Makes a written file visible in its under-store, and returns its new key.
    ///
    /// # Errors
    /// As [`Shard::stage`].
    pub(crate) async fn publish(
        self: &Rc<Self>,
        file: &AttachedFile,
        length: u64,
        closing: Closing,
    ) -> Result<Published, Failure> {
        let _timer = Timer::start("publish", || subject_of(&file.claims));
        let published =
            self.publisher_step(file, |done| Step::Publish { length, closing: closing.into(), done }).await?;
        let block_bytes = citius_wire::units::BLOCK_BYTES_DEFAULT;
        self.join_in_a_pause(Layout { key: published.file, place: file.claims.place, length, block_bytes });
        Ok(published)
    }

    /// Sends a step to the publisher, and waits for its result.
    pub(super) async fn publisher_step<T>(
        &self,
        file: &AttachedFile,
        step: impl FnOnce(oneshot::Sender<Result<T, Failure>>) -> Step,
    ) -> Result<T, Failure> {
        let claims: &Arc<Claims> = file.for_writing()?;
        if !matches!(claims.origin, Origin::Writer { .. }) {
            return Err(Failure::new(Status::PermissionDenied, format!("{} is not being written", claims.path)));
        }
        let worker_state = self.worker_state()?;
        worker_state.publisher.step(worker_state, claims, step).await
    }
}

/// Whether the blocks of a file being written go to an under-store.
fn is_write_through(claims: &Claims) -> bool {
    matches!(
        claims.origin,
        Origin::Writer { write_type: WriteType::CacheThrough | WriteType::Through | WriteType::AsyncThrough, .. }
    )
}

/// Whether the blocks of a written file stay cached after they are staged.
pub(crate) fn keeps_blocks(claims: &Claims) -> bool {
    matches!(claims.origin, Origin::Writer { write_type: WriteType::CacheThrough | WriteType::MustCache, .. })
}

/// `Unsupported` tells the writer to send frames instead: these need only page by page what a mapped block needs at
/// once.
fn unsupported_if_full(failure: Failure) -> Failure {
    match failure.status {
        Status::NoSpace => Failure { status: Status::Unsupported, ..failure },
        _ => failure,
    }
}

/// The failure for a write whose bytes are gone, because the file was deleted or aborted or its writer lease ended.
pub(super) fn write_aborted(claims: &Claims) -> Failure {
    Failure::new(
        Status::Aborted,
        format!(
            "the write of {} was aborted: the file was deleted or renamed, its writer lease expired, or the connection to the worker broke",
            claims.path
        ),
    )
}
