//! A shard's part in the disk tiers: it reads from the files of blocks, and lends blocks in memory to the devices.
//!
//! A read from an open file costs one operation of the I/O queue and no copy: the device fills the buffer that the
//! reply is sent from, or the page of the block. Every failure is a miss, and so is a device that hangs.

use super::read::ColdReply;
use super::shared_block::SharedBlocks;
use super::shared_cache::{DEVICE_TIMEOUT, Move, StoredBlock};
use super::{AttachedFile, BlockRange, Shard};
use crate::cache::{EntryId, Event};
use crate::index::sectors_of;
use crate::io_queue::SpanMut;
use crate::tier::disk::{DiskError, Piece, ReadBuffers, is_aligned, verify};
use citius_wire::units::SECTOR_BYTES;
use citius_wire::{BlockId, Failure, ReadMode, ReadReply, ResidentBlock, ResidentReply, Status};
use futures::future::{Either, select};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::ops::Range;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Files that were not read for one such interval are closed, and the use of the others is reported to the cache.
const SWEEP_INTERVAL: Duration = Duration::from_secs(2);
/// Open files of one shard. Each has its checksums in memory, 64 KiB for a whole block.
const OPEN_FILES_MAX: usize = 1024;

/// The files of blocks that a shard has open.
pub(super) struct DiskFiles {
    open: RefCell<HashMap<BlockId, Rc<DiskFile>>>,
    open_max: usize,
    is_sweeping: Cell<bool>,
    buffers: Rc<ReadBuffers>,
    /// Memory that devices are writing.
    pub(super) lent: SharedBlocks,
}

impl DiskFiles {
    pub(super) fn new(descriptors: usize, lent: SharedBlocks) -> Self {
        let open_max = descriptors.clamp(1, OPEN_FILES_MAX);
        Self { open: RefCell::default(), open_max, is_sweeping: Cell::new(false), buffers: Rc::default(), lent }
    }

    /// Resets and returns [`DiskFile::served_bytes`], if the block's file is open.
    pub(super) fn take_served(&self, block: BlockId) -> u64 {
        self.open.borrow().get(&block).map_or(0, |file| file.served_bytes.take())
    }
}

/// The file of a block, opened by its first read.
pub(super) struct DiskFile {
    pub(super) stored: Arc<StoredBlock>,
    opened: tokio::sync::OnceCell<(Rc<File>, Vec<u32>)>,
    is_used: Cell<bool>,
    /// Bytes that readers have got from it since its block was last mapped.
    pub(super) served_bytes: Cell<u64>,
}

impl DiskFile {
    fn is_deleted(&self) -> bool {
        self.stored.is_deleted.load(Ordering::Relaxed)
    }
}

impl Shard {
    /// The file of a block, if a device has one, unless that hangs and an under-store has the block too.
    pub(super) fn disk_file(self: &Rc<Self>, of: &AttachedFile, wanted: &BlockRange) -> Option<Rc<DiskFile>> {
        self.find_disk_file(wanted).filter(|file| of.token.is_none() || !file.stored.folder.is_hung())
    }

    fn find_disk_file(self: &Rc<Self>, wanted: &BlockRange) -> Option<Rc<DiskFile>> {
        if !self.cache.shared.has_devices() {
            return None;
        }
        let mut open = self.disk.open.borrow_mut();
        if let Some(file) = open.get(&wanted.block).filter(|file| !file.is_deleted()) {
            file.is_used.set(true);
            return Some(Rc::clone(file));
        }
        let stored =
            self.cache.shared.stored(wanted.block).filter(|stored| stored.file.length == wanted.block_length)?;
        self.cache.send([Event::Read(stored.id)]);
        if open.len() >= self.disk.open_max {
            // A quarter at once, and by chance, which is as good as any order for random reads and for scans.
            let mut count = 0..;
            open.retain(|_, _| count.next().is_some_and(|count| count % 4 != 0));
        }
        let (opened, is_used, served_bytes) = Default::default();
        let file = Rc::new(DiskFile { stored, opened, is_used, served_bytes });
        open.insert(wanted.block, Rc::clone(&file));
        if !self.disk.is_sweeping.replace(true) {
            self.executor.spawn(Rc::clone(self).sweep_disk_files());
        }
        Some(file)
    }

    async fn sweep_disk_files(self: Rc<Self>) {
        while self.sleep(SWEEP_INTERVAL).await.is_ok() {
            let mut open = self.disk.open.borrow_mut();
            open.retain(|_, file| file.is_used.take() && !file.is_deleted());
            if open.is_empty() {
                break;
            }
            self.cache.send(open.values().map(|file| Event::Read(file.stored.id)));
        }
        self.disk.buffers.clear();
        self.disk.is_sweeping.set(false);
    }

    async fn open_disk_file<'a>(&self, file: &'a DiskFile) -> Result<&'a (Rc<File>, Vec<u32>), DiskError> {
        let open = async || {
            let stopping = || DiskError::Busy(std::io::ErrorKind::BrokenPipe.into());
            let stored = Arc::clone(&file.stored);
            let runtime = &self.worker_state().map_err(|_| stopping())?.runtime;
            let opening = {
                let _context = runtime.enter();
                tokio::time::timeout(DEVICE_TIMEOUT, runtime.spawn_blocking(move || stored.file.open(&stored.folder)))
            };
            let opened = opening.await.map_err(|elapsed| DiskError::Failed(elapsed.into()))?;
            opened.map_err(|_| stopping())?.map(|(descriptor, crcs)| (Rc::new(descriptor), crcs))
        };
        // Boxed, so that the tasks of all other reads stay small.
        match file.opened.get() {
            Some(opened) => Ok(opened),
            None => Box::pin(file.opened.get_or_try_init(open)).await,
        }
    }

    /// Runs a read of a block's file.
    ///
    /// # Errors
    /// `NoSpace`, so that readers bypass the cache, if the device hangs and an under-store has the block too.
    pub(super) async fn unless_hung<T>(
        self: &Rc<Self>,
        of: &AttachedFile,
        file: &Rc<DiskFile>,
        read: impl Future<Output = T>,
    ) -> Result<T, Failure> {
        let folder = &file.stored.folder;
        let (_waiting, mut read) = (folder.begin_read(), pin!(read));
        match select(read.as_mut(), pin!(folder.hangs.notified())).await {
            Either::Left((result, _)) => Ok(result),
            Either::Right(_) if of.token.is_none() => Ok(read.await),
            Either::Right(_) => {
                self.executor.spawn(Rc::clone(self).wait_for_device(Rc::clone(file)));
                Err(Failure::new(Status::NoSpace, "a device of a disk tier does not answer"))
            }
        }
    }

    /// Takes the place of a read that was given up, so that the device counts as hung until it answers.
    async fn wait_for_device(self: Rc<Self>, file: Rc<DiskFile>) {
        let StoredBlock { folder, file: stored, .. } = &*file.stored;
        let _waiting = folder.begin_read();
        let read = async {
            let (descriptor, _) = self.open_disk_file(&file).await?;
            let start = stored.ranges.first().map_or(0, |range| range.start);
            folder.read_async(&self.io, descriptor, self.disk.buffers.take(SECTOR_BYTES), start.into()).await
        };
        drop(read.await.inspect_err(|error| self.cache.shared.read_failed(&file.stored, error)));
    }

    /// Answers a read from a file that contains its range. The reader verifies the bytes; the shard does only if they
    /// were wrong once.
    pub(super) async fn serve_from_disk(
        &self,
        file: &DiskFile,
        wanted: &BlockRange,
        mode: ReadMode,
    ) -> Option<ColdReply> {
        let range = &wanted.range;
        let folder = &file.stored.folder;
        folder.served_bytes.fetch_add(range.len() as u64, Ordering::Relaxed);
        let read = async {
            let (descriptor, crcs) = self.open_disk_file(file).await?;
            let buffer = self.disk.buffers.take(range.len());
            let sectors = folder.read_async(&self.io, descriptor, buffer, u64::from(range.start)).await?;
            let bytes = sectors.split_at(range.len()).0;
            let crcs = &crcs[sectors_of(range)];
            if mode == ReadMode::Refetch {
                verify(bytes.bytes(), crcs)?;
            }
            Ok(ColdReply {
                reply: ReadReply { offset: wanted.offset(), crcs: crcs.into() },
                payload: vec![bytes.into()],
            })
        };
        read.await.inspect_err(|error| self.cache.shared.read_failed(&file.stored, error)).ok()
    }

    /// Reads a range that a file contains into the memory of its block, verifies it, and returns its checksums.
    pub(super) async fn promote_from_disk(
        &self,
        file: &DiskFile,
        range: &Range<u32>,
        into: SpanMut,
    ) -> Option<Vec<u32>> {
        let read = async {
            let (descriptor, crcs) = self.open_disk_file(file).await?;
            let read =
                |into, at| file.stored.folder.read_async(&self.io, descriptor, into, u64::from(range.start) + at);
            // The device fills whole, aligned sectors. The rest goes through a buffer.
            let whole = if is_aligned(into.bytes()) { range.len() / SECTOR_BYTES } else { 0 };
            let crcs = &crcs[sectors_of(range)];
            let (sectors, mut tail) = into.split_at(whole * SECTOR_BYTES);
            if whole > 0 {
                let sectors = read(sectors, 0).await?;
                self.executor.step(sectors.len()).await;
                verify(sectors.bytes(), crcs)?;
            }
            if !tail.is_empty() {
                let last = read(self.disk.buffers.take(tail.len()), (whole * SECTOR_BYTES) as u64).await?;
                let bytes = &last.bytes()[..tail.len()];
                self.executor.step(bytes.len()).await;
                verify(bytes, &crcs[whole..])?;
                tail.bytes_mut().copy_from_slice(bytes);
            }
            self.counters.borrow_mut().promoted_bytes += range.len() as u64;
            Ok(crcs.to_vec())
        };
        read.await.inspect_err(|error| self.cache.shared.read_failed(&file.stored, error)).ok()
    }

    /// Lends the valid bytes of a block to a device. The block goes on serving meanwhile.
    pub(super) fn demote(&self, id: EntryId, to: Move) {
        let Some(cached) = self.indexed(id) else { return self.cache.shared.skip(&to) };
        let blocks = self.blocks.borrow();
        let block = cached.entry.block.get();
        let lend = |range: Range<u32>| {
            let crcs = blocks.lookup(block, range.start, range.end - range.start)?.crcs.to_vec();
            let span = cached.memory.span(range.start as usize..range.end as usize);
            Some(Piece { range, bytes: Box::new(self.disk.lent.share(span, Box::default(), ())?), crcs })
        };
        let pieces: Vec<_> = blocks.valid_ranges(block).into_iter().filter_map(lend).collect();
        match blocks.stat(block) {
            Some(stat) if !pieces.is_empty() => self.cache.shared.store(to, stat.length, pieces),
            _ => self.cache.shared.skip(&to),
        }
    }

    /// The blocks of a file on devices that this shard would read. Any shard could, but each block is to be reported
    /// once.
    pub(super) fn own_stored_blocks(&self, file: &AttachedFile) -> Vec<(u32, Arc<StoredBlock>)> {
        let view = self.view();
        let mut blocks = self.cache.shared.stored_blocks(file.claims.file);
        let member = self.worker_state.get().and_then(|worker_state| view.ring.member(worker_state.worker));
        let shard_of = |index| member.map_or(0, |member| member.shard_of(file.claims.place, index));
        blocks.retain(|(index, _)| shard_of(*index) == self.number);
        blocks
    }

    /// The blocks of a file, in all tiers.
    pub(crate) fn resident(&self, file: &AttachedFile) -> ResidentReply {
        let index = self.blocks.borrow();
        let key = file.claims.file;
        let mut blocks = BTreeMap::<u32, ResidentBlock>::new();
        for stat in index.blocks_of(key) {
            let block = blocks.entry(stat.id.index).or_insert_with(|| absent(stat.id.index));
            (block.memory_bytes, block.cached_bytes) = (stat.bytes_valid.into(), stat.bytes_valid.into());
            block.complete = stat.is_complete;
            block.dirty = index.memory(stat.id).is_some_and(|cached| cached.entry.is_dirty());
        }
        for (number, stored) in self.own_stored_blocks(file) {
            let in_memory = index.valid_ranges(BlockId { file: key, index: number });
            let parts = in_memory.into_iter().flat_map(|range| stored.file.cut(range));
            let only_in_memory: usize = parts.filter(|part| !stored.file.contains(part)).map(|part| part.len()).sum();
            let block = blocks.entry(number).or_insert_with(|| absent(number));
            block.disk_tier = self.cache.shared.tier_of(&stored).to_owned();
            block.disk_bytes = stored.file.valid_bytes();
            block.cached_bytes = block.disk_bytes + only_in_memory as u64;
            block.complete = block.cached_bytes == u64::from(stored.file.length);
        }
        ResidentReply { blocks: blocks.into_values().collect() }
    }
}

fn absent(index: u32) -> ResidentBlock {
    let disk_tier = String::new();
    ResidentBlock { index, memory_bytes: 0, disk_bytes: 0, disk_tier, cached_bytes: 0, complete: false, dirty: false }
}
