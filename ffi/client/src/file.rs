//! An open file, which can be read at any offset and from any thread.
//!
//! ```text
//! read_at ──► every block mapped and verified? ── yes ──► copy          (no system call, no blocking, no allocation)
//!                      │ no
//!                      ▼
//!             for each block: mapped ──► verify, copy        worth mapping ──► map, verify, copy
//!                             else ──► split into pieces ──► dispatch to the owners, by TCP or Unix socket
//! ```
//!
//! Once a file has returned a byte, or its length, it stays at that version. If the file is replaced before that, the
//! client opens the new version by itself. The versions form a linked list, whose last element is the current one.

use crate::access_pattern::SequenceDetector;
use crate::client::{Client, ClientInner};
use crate::config::{READ_PIECE_BYTES, VERSIONS_MAX};
use crate::deadline::Deadline;
use crate::dispatch::{Tracked, dispatch, no_worker_running};
use crate::error::Error;
use crate::mapped_reads::{MappedRead, TimeBudget};
use crate::namespace::parse_path;
use crate::retry::Retry;
use crate::shard_requests::{FreeRequest, LoadRequest, ReadRequest, ResidentRequest};
use crate::stats::add;
use crate::version::{Version, version_changed};
use crate::view::{View, Views};
use citius_wire::units::SECTOR_BYTES;
use citius_wire::{FileInfo, NamespacePath, Persistence, ReadMode, ReadType, ResidentBlock, Status, WorkerId};
use core::fmt;
use core::ops::Range;
use core::sync::atomic::Ordering;
use parking_lot::Mutex;
use std::sync::Arc;

/// Blocks that [`File::load`] requests before it waits for them.
const LOAD_BLOCKS_MAX: u32 = 1024;

/// A file open for reading.
///
/// Cloning is cheap; all clones are the same handle, which any number of threads can use at the same time.
///
/// A handle reads one version of the file. If the file is replaced, the handle switches to the new version only if it
/// has not returned any data, length or metadata yet. Otherwise reads return bytes that are still cached, or fail with
/// `VersionChanged`; open the path again to read the new version.
#[derive(Clone)]
pub struct File(pub(crate) Arc<FileState>);

pub(crate) struct FileState {
    pub(crate) client: Arc<ClientInner>,
    first: Version,
    /// Held to replace or pin the current version.
    version_lock: Mutex<()>,
    sequence: SequenceDetector,
}

/// A block in the cache of a worker, completely or in part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockResidence {
    /// The worker that holds it.
    pub worker: WorkerId,
    /// The shard of that worker.
    pub shard: u16,
    /// The block, and how much of it is resident.
    pub block: ResidentBlock,
}

/// The worker to read a block from. Schedulers can use it to place work near its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockLocation {
    /// Offset of the block in the file, in bytes.
    pub offset: u64,
    /// Length of the block in bytes.
    pub length: u32,
    /// The worker that owns the block.
    pub worker: WorkerId,
    /// Host name of that worker.
    pub host: String,
    /// `HOST:PORT` of that worker's data listener.
    pub address: String,
}

/// The part of a read that falls into one block.
pub(crate) struct BlockSpan<'a> {
    pub(crate) index: u32,
    /// Offset in the file, in bytes.
    pub(crate) offset: u64,
    pub(crate) buffer: &'a mut [u8],
    /// Whether the read starts where an earlier one ended.
    pub(crate) is_sequential: bool,
    /// Bytes of the block read sequentially before this span, by this and earlier reads.
    pub(crate) bytes_before: u64,
    /// Bytes that the same read needs after this span.
    pub(crate) bytes_after: u64,
}

impl Client {
    /// Opens a file for reading. Blocks until the master answers, for at most
    /// [`Config::timeout`](crate::Config::timeout); the file's content is not read yet.
    ///
    /// # Errors
    /// `NotFound`, `IsADirectory`, `DataLost` if the only copies of an unpersisted file are gone, or another status
    /// that the master returns.
    pub fn open(&self, path: &str) -> Result<File, Error> {
        let path = parse_path(path)?;
        Ok(File::from_version(&self.0, Version::open(&self.0, &path, self.0.deadline())?))
    }

    /// Like [`Client::open`], with a read type instead of that of the configuration or the mount.
    ///
    /// With [`ReadType::NoCache`] reads go through a socket, since mapping a block caches it. [`File::load`], [`File::view`]
    /// and [`File::map`] cache with every read type.
    ///
    /// # Errors
    /// As [`Client::open`].
    pub fn open_with(&self, path: &str, read_type: ReadType) -> Result<File, Error> {
        let mut version = Version::open(&self.0, &parse_path(path)?, self.0.deadline())?;
        version.read_type = read_type;
        Ok(File::from_version(&self.0, version))
    }
}

impl File {
    /// An open file that starts with this version.
    pub(crate) fn from_version(client: &Arc<ClientInner>, first: Version) -> Self {
        let (client, version_lock) = (Arc::clone(client), Mutex::new(()));
        Self(Arc::new(FileState { client, first, version_lock, sequence: SequenceDetector::default() }))
    }

    /// Length of the file in bytes.
    ///
    /// Fixes the version that this handle reads: a length would be wrong for the bytes of another version.
    #[allow(clippy::len_without_is_empty)]
    pub fn len(&self) -> u64 {
        self.0.pinned().info.length
    }

    /// Metadata of the file. Like [`File::len`], this fixes the version that the handle reads.
    pub fn info(&self) -> FileInfo {
        self.0.pinned().info.clone()
    }

    /// The path that was opened.
    pub fn path(&self) -> &NamespacePath {
        &self.0.first.path
    }

    /// Reads into `buffer`, starting at `offset` bytes in the file. Returns the number of bytes read, which is less
    /// than the length of `buffer` only at the end of the file, and 0 past it.
    ///
    /// Blocks until the data has arrived. Each part of a large read may take
    /// [`Config::timeout`](crate::Config::timeout).
    ///
    /// # Performance
    /// Reading bytes that are mapped and verified takes no system call, no allocation and no waiting;
    /// `tests/warm_read_budget.rs` checks this. Over a socket, a warm read of up to 1 MiB takes two allocations, one
    /// `sendmsg` and, for 4 KiB, one `recv`.
    ///
    /// # Errors
    /// `VersionChanged` if the file was replaced, `DataLost`, `Corrupt`, `TimedOut`, or another status that a worker
    /// returns. The content of `buffer` is unspecified then.
    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize, Error> {
        match self.0.read_warm(buffer, offset) {
            Some(count) => Ok(count),
            None => self.0.read_cold(&mut [(offset, buffer)]),
        }
    }

    /// Like [`File::read_at`], but returns `None` instead of waiting: unless all requested bytes are mapped into this
    /// process, and an earlier read returned data of the file. The content of `buffer` is unspecified then.
    pub fn read_mapped(&self, buffer: &mut [u8], offset: u64) -> Option<usize> {
        self.0.read_warm(buffer, offset)
    }

    /// Reads exactly as many bytes as `buffer` holds, starting at `offset`. Blocks like [`File::read_at`].
    ///
    /// # Errors
    /// As [`File::read_at`]; `InvalidArgument` if the file ends before `buffer` is full.
    pub fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> Result<(), Error> {
        let wanted = buffer.len();
        match self.read_at(buffer, offset)? {
            count if count == wanted => Ok(()),
            count => {
                let message =
                    format!("the file ends at offset {}, {} bytes too early", offset + count as u64, wanted - count);
                Err(Error::new(Status::InvalidArgument, message).with_path(self.path()))
            }
        }
    }

    /// Reads many ranges, each an offset and a buffer, from all their workers in parallel. Returns the total number of
    /// bytes read. A buffer is filled only in part if the file ends within its range. Blocks like [`File::read_at`].
    ///
    /// # Errors
    /// As [`File::read_at`].
    pub fn readv(&self, ranges: &mut [(u64, &mut [u8])]) -> Result<usize, Error> {
        let mut total = 0;
        for (offset, buffer) in ranges.iter_mut() {
            match self.0.read_warm(buffer, *offset) {
                Some(count) => total += count,
                None => return self.0.read_cold(ranges),
            }
        }
        Ok(total)
    }

    /// Maps bytes of the file without copying them, starting at `offset`. The view has up to `length` bytes, and ends
    /// at the latest where the block or the file ends; [`File::views`] iterates over ranges that cross blocks.
    ///
    /// Blocks until the worker holds the whole block, for at most
    /// [`Config::transfer_timeout`](crate::Config::transfer_timeout).
    ///
    /// # Errors
    /// `Unsupported` if the worker is on another host, or mapping is turned off in the configuration; otherwise as
    /// [`File::read_at`].
    pub fn view(&self, offset: u64, length: usize) -> Result<View, Error> {
        let deadline = self.0.client.transfer_deadline();
        let action = |version: &Version| self.0.view(version, offset, length, deadline);
        self.0.with_version(deadline, action, |view| !view.is_empty())
    }

    /// An iterator over views of a range given in bytes, one view for each block that the range touches.
    pub fn views(&self, range: Range<u64>) -> Views<'_> {
        Views::new(self, range)
    }

    /// Loads all blocks of the file into the memory of their workers, and blocks until they are there. Each part may
    /// take [`Config::transfer_timeout`](crate::Config::transfer_timeout).
    ///
    /// # Errors
    /// `NoSpace` if the blocks do not fit; otherwise as [`File::read_at`].
    pub fn load(&self) -> Result<(), Error> {
        let client = &self.0.client;
        let deadline = client.transfer_deadline();
        self.0.with_version(
            deadline,
            |version| {
                for first in (0..version.block_count()).step_by(LOAD_BLOCKS_MAX as usize) {
                    let part = first..version.block_count().min(first.saturating_add(LOAD_BLOCKS_MAX));
                    let requests = part.map(|index| Tracked::new(LoadRequest { index })).collect();
                    dispatch(client, version, requests, client.transfer_deadline()).map(drop)?;
                }
                Ok(())
            },
            |()| false,
        )
    }

    /// Drops the file's clean blocks from all tiers of all workers, unless it is pinned, and unmaps them in this client.
    /// Returns the number of bytes dropped.
    ///
    /// # Errors
    /// As [`File::read_at`].
    pub fn free(&self) -> Result<u64, Error> {
        let client = &self.0.client;
        let deadline = client.deadline();
        self.0.with_version(
            deadline,
            |version| {
                client.blocks.unmap_file(version.info.version);
                let shards = version.live_shards(client, deadline)?;
                let request = |(worker, shard)| Tracked::new(FreeRequest { worker, shard, freed_bytes: 0 });
                let requests = dispatch(client, version, shards.into_iter().map(request).collect(), deadline)?;
                Ok(requests.map(|request| request.freed_bytes).sum())
            },
            |_| false,
        )
    }

    /// The blocks that workers have in any tier, completely or in part, sorted by block index.
    ///
    /// # Errors
    /// As [`File::read_at`].
    pub fn resident(&self) -> Result<Vec<BlockResidence>, Error> {
        let client = &self.0.client;
        let deadline = client.deadline();
        self.0.with_version(
            deadline,
            |version| {
                let shards = version.live_shards(client, deadline)?;
                let request = |(worker, shard)| Tracked::new(ResidentRequest { worker, shard, blocks: Vec::new() });
                let requests = dispatch(client, version, shards.into_iter().map(request).collect(), deadline)?;
                let mut blocks: Vec<_> = requests
                    .flat_map(|request| {
                        let (worker, shard) = (request.worker, request.shard);
                        request.blocks.into_iter().map(move |block| BlockResidence { worker, shard, block })
                    })
                    .collect();
                blocks.sort_by_key(|residence| (residence.block.index, residence.worker));
                Ok(blocks)
            },
            |_| false,
        )
    }

    /// The workers to read the blocks of a range from, in file order. `range` is in bytes; the part past the end of the
    /// file is ignored. Workers are not contacted.
    ///
    /// # Errors
    /// `Unavailable` if no worker is running or the master cannot be reached.
    pub fn locations(&self, range: Range<u64>) -> Result<Vec<BlockLocation>, Error> {
        let version = self.0.current();
        let routes = version.routes(&self.0.client, self.0.client.deadline())?;
        let block_bytes = u64::from(version.info.block_bytes);
        let end = range.end.min(version.info.length);
        if range.start >= end {
            return Ok(Vec::new());
        }
        let indexes = (range.start / block_bytes) as u32..end.div_ceil(block_bytes) as u32;
        let locate = |index| {
            let owner =
                routes.owner(version.place(), index).ok_or_else(|| no_worker_running().with_path(self.path()))?;
            let member = &routes.ring().members[owner.member];
            Ok(BlockLocation {
                offset: u64::from(index) * block_bytes,
                length: version.block_length(index),
                worker: member.worker,
                host: member.host.clone(),
                address: member.data_address.clone(),
            })
        };
        indexes.map(locate).collect()
    }
}

/// Replaces a version by its successor. The caller holds `version_lock`.
fn replace_version(version: &Version, mut next: Version) {
    next.read_type = version.read_type;
    let is_first = version.replacement.set(Box::new(next)).is_ok();
    assert!(is_first, "only the holder of `version_lock` sets it");
}

impl fmt::Debug for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "File({}, {} bytes)", self.path(), self.0.current().info.length)
    }
}

impl FileState {
    /// The current version, which is the last in the list and nearly always also the first.
    pub(crate) fn current(&self) -> &Version {
        let mut version = &self.first;
        while let Some(next) = version.replacement.get() {
            version = next;
        }
        version
    }

    /// Runs `action` on the current version. If the file was replaced and none of its bytes were returned yet, opens
    /// the new version and runs `action` on that. `returns_bytes` tells whether a result contains data of the file,
    /// which pins the version.
    pub(crate) fn with_version<T>(
        self: &Arc<Self>,
        mut deadline: Deadline,
        mut action: impl FnMut(&Version) -> Result<T, Error>,
        returns_bytes: impl Fn(&T) -> bool,
    ) -> Result<T, Error> {
        let mut retry = Retry::new(deadline, &self.client);
        loop {
            let version = self.current();
            let result = action(version);
            if deadline.remaining().is_none() {
                // A transfer may take longer than a call. The following steps get the full time again.
                deadline = deadline.renewed();
            }
            match result {
                Ok(result) if !returns_bytes(&result) || self.pin(version) => return Ok(result),
                // Another thread replaced the version in the meantime.
                Ok(_) => {}
                Err(error) if self.follow_persisted(version, &error, deadline) => {}
                Err(error) if error.status() == Status::VersionChanged => {
                    self.client.stale_versions.insert(&version.path, version.key());
                    self.reopen(version, error, &mut retry, deadline)?;
                }
                Err(error) if error.status() == Status::DataLost => {
                    self.replace_lost_version(version, error, deadline)?
                }
                Err(error) => return Err(error.with_path(&version.path)),
            }
        }
    }

    /// Pins the current version and returns it.
    fn pinned(&self) -> &Version {
        loop {
            let version = self.current();
            if self.pin(version) {
                return version;
            }
        }
    }

    /// Pins a version before data of it is returned. Returns `false` if it was replaced.
    fn pin(&self, version: &Version) -> bool {
        if version.is_pinned.load(Ordering::Acquire) {
            return true;
        }
        let _version_lock = self.version_lock.lock();
        let is_current = version.replacement.get().is_none();
        if is_current {
            version.is_pinned.store(true, Ordering::Release);
        }
        is_current
    }

    /// Continues with the persisted or recomputed version of a file, if that is why reading `version` failed. The bytes are
    /// the same, so a pinned version is replaced too.
    fn follow_persisted(&self, version: &Version, error: &Error, deadline: Deadline) -> bool {
        let is_missing = matches!(error.status(), Status::DataLost | Status::VersionChanged | Status::NotFound);
        if !is_missing || version.info.persistence == Persistence::Persisted {
            return false;
        }
        let _version_lock = self.version_lock.lock();
        if version.replacement.get().is_none() {
            let Some(next) = version.open_persisted(&self.client, deadline) else { return false };
            next.is_pinned.store(version.is_pinned.load(Ordering::Acquire), Ordering::Release);
            add(&self.client.stats.reopens, 1);
            replace_version(version, next);
        }
        true
    }

    /// Opens the path again and makes the result the current version, unless `version` is pinned.
    fn reopen(&self, version: &Version, error: Error, retry: &mut Retry<'_>, deadline: Deadline) -> Result<(), Error> {
        let _version_lock = self.version_lock.lock();
        if version.is_pinned.load(Ordering::Acquire) {
            return Err(error.with_path(&version.path));
        }
        if version.replacement.get().is_some() {
            return Ok(());
        }
        let followed =
            core::iter::successors(Some(&self.first), |version| version.replacement.get().map(|next| &**next));
        if followed.count() >= VERSIONS_MAX {
            return Err(version_changed(&version.path));
        }
        let next = Version::open(&self.client, &version.path, deadline)?;
        add(&self.client.stats.reopens, 1);
        if next.key() == version.key() {
            // The worker has seen a change in the under-store that the master does not see yet.
            return retry.wait(error.with_path(&version.path));
        }
        replace_version(version, next);
        Ok(())
    }

    /// Handles the loss of an unpersisted file's blocks. If the file was replaced or removed, the blocks were dropped
    /// for that reason, and that is what the caller learns.
    fn replace_lost_version(&self, version: &Version, error: Error, deadline: Deadline) -> Result<(), Error> {
        let _version_lock = self.version_lock.lock();
        if version.replacement.get().is_some() {
            return Ok(());
        }
        let is_pinned = version.is_pinned.load(Ordering::Acquire);
        match Version::open(&self.client, &version.path, deadline) {
            Ok(next) if next.key() != version.key() && !is_pinned => {
                add(&self.client.stats.reopens, 1);
                replace_version(version, next);
                Ok(())
            }
            Ok(next) if next.key() != version.key() => Err(version_changed(&version.path)),
            Err(recomputing) if recomputing.status() == Status::Busy => Err(recomputing),
            Err(gone) if gone.status() == Status::NotFound => {
                Err(if is_pinned { version_changed(&version.path) } else { gone })
            }
            _ => Err(error.with_path(&version.path)),
        }
    }

    /// Reads from mapped blocks of a pinned version. Returns `None` unless all requested bytes are mapped.
    ///
    /// This is the warm path: it only loads atomics, takes read locks without waiting, and copies.
    fn read_warm(self: &Arc<Self>, buffer: &mut [u8], offset: u64) -> Option<usize> {
        let version = self.current();
        if !version.is_pinned.load(Ordering::Acquire) {
            return None;
        }
        let (length, block_bytes) = (version.info.length, u64::from(version.info.block_bytes));
        let total = length.saturating_sub(offset).min(buffer.len() as u64) as usize;
        let mut done = 0;
        while done < total {
            let at = offset + done as u64;
            let (index, start) = ((at / block_bytes) as u32, at % block_bytes);
            let count = (total - done).min((block_bytes - start) as usize);
            let slot = version.slots.get(index)?;
            let guard = slot.try_read()?;
            let touch = guard.as_ref()?.copy(start as u32, &mut buffer[done..done + count]).ok()?;
            drop(guard);
            self.continue_readahead(version, at, touch, slot);
            done += count;
        }
        Some(total)
    }

    /// Reads through mapped memory or sockets, whichever suits each block.
    fn read_cold(self: &Arc<Self>, ranges: &mut [(u64, &mut [u8])]) -> Result<usize, Error> {
        let client = &*self.client;
        let action = |version: &Version| {
            let mut budget = TimeBudget::new(client);
            let mut requests = Vec::new();
            let mut total = 0;
            for (offset, buffer) in ranges.iter_mut() {
                let count = version.info.length.saturating_sub(*offset).min(buffer.len() as u64) as usize;
                total += count;
                let earlier = self.sequence.record(*offset, count as u64);
                split_by_blocks(version, *offset, &mut buffer[..count], earlier, |span| {
                    let queued_before = requests.len();
                    self.read_span(version, span, &mut requests, &mut budget)?;
                    if requests.len() == queued_before {
                        // The span was read from mapped memory, and mapping its block may have taken long.
                        budget.restart();
                    }
                    Ok(())
                })?;
            }
            if !requests.is_empty() {
                dispatch(client, version, requests, budget.socket_deadline(client)).map(drop)?;
            }
            Ok(total)
        };
        self.with_version(client.deadline(), action, |count| *count > 0)
    }

    /// Reads a span from mapped memory, or adds the requests that read it through a socket.
    fn read_span<'a>(
        self: &'a Arc<Self>,
        version: &Version,
        mut span: BlockSpan<'a>,
        requests: &mut Vec<Tracked<ReadRequest<'a>>>,
        budget: &mut TimeBudget,
    ) -> Result<(), Error> {
        let client = &*self.client;
        let mode = match self.read_mapped(version, &mut span, budget)? {
            MappedRead::Done => return Ok(()),
            MappedRead::Corrupt => ReadMode::Refetch,
            MappedRead::Unmapped => version.read_type.mode(),
        };
        let (mut offset, mut rest) = (span.offset, span.buffer);
        while !rest.is_empty() {
            // Pieces end at sector boundaries, so that no sector is requested twice.
            let sector_offset = (offset % SECTOR_BYTES as u64) as usize;
            let length = rest.len().min(READ_PIECE_BYTES - sector_offset);
            let (piece, tail) = rest.split_at_mut(length);
            requests.push(Tracked::new(ReadRequest::new(&client.stats, version, offset, piece, mode)));
            offset += length as u64;
            rest = tail;
        }
        Ok(())
    }
}

/// Splits a range at block boundaries and calls `each` with the parts. The range must end within the file. `earlier` is
/// the number of bytes read sequentially before it.
fn split_by_blocks<'a>(
    version: &Version,
    mut offset: u64,
    mut buffer: &'a mut [u8],
    earlier: u64,
    mut each: impl FnMut(BlockSpan<'a>) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut before = earlier;
    while !buffer.is_empty() {
        let index = (offset / u64::from(version.info.block_bytes)) as u32;
        let length = (buffer.len() as u64).min(version.block_end(offset) - offset);
        let (part, rest) = buffer.split_at_mut(length as usize);
        let bytes_before = before.min(offset % u64::from(version.info.block_bytes));
        let (is_sequential, bytes_after) = (earlier > 0, rest.len() as u64);
        each(BlockSpan { index, offset, buffer: part, is_sequential, bytes_before, bytes_after })?;
        offset += length;
        before += length;
        buffer = rest;
    }
    Ok(())
}
