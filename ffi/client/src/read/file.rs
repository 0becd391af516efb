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
//! Once a handle has returned data or metadata, it is *pinned*: it never switches to a version with other content. If
//! the file is replaced before that, the client opens the new version by itself. The versions form a linked list, whose
//! last element is the current one.

use crate::client::{AsyncClient, ClientInner};
use crate::cluster::retry::Retry;
use crate::config::{READ_PIECE_BYTES, VERSIONS_MAX};
use crate::error::Error;
use crate::mapped::reads::{MappedRead, TimeBudget};
use crate::mapped::view::View;
use crate::namespace::parse_path;
use crate::prefetch::ReadHistory;
use crate::read::ahead::planner::{Outlook, Planner};
use crate::read::dispatch::{Tracked, dispatch, no_worker_running};
use crate::read::loads::load_blocks;
use crate::read::shard_requests::{ReadRequest, Replies, ask_shards};
use crate::read::version::{Version, is_same_content, version_changed};
use crate::stats::add;
use citius_rpc::{Deadline, Spent, boxed, yield_now};
use citius_wire::units::SECTOR_BYTES;
use citius_wire::{
    Claims, FileInfo, FileKey, Free, Handle, NamespacePath, Origin, ReadMode, ReadType, Request, Resident,
    ResidentBlock, Status, WorkerId, etag_of_token,
};
use core::fmt;
use core::ops::Range;
use core::pin::pin;
use core::sync::atomic::Ordering;
use parking_lot::Mutex;
use std::sync::Arc;

/// A file open for reading, for async code.
///
/// Cloning is cheap; all clones are the same handle, which any number of threads can use at the same time.
///
/// A handle reads one version of the file. If the file is replaced, the handle switches to the new version only if it
/// has not returned any data, length or metadata yet. Otherwise reads return bytes that are still cached, or fail with
/// `VersionChanged`; open the path again to read the new version.
#[derive(Clone)]
pub struct AsyncFile(pub(crate) Arc<FileState>);

pub(crate) struct FileState {
    pub(crate) client: Arc<ClientInner>,
    first: Version,
    /// This lock is held while the current version is replaced, or while the handle is pinned to it.
    version_lock: Mutex<()>,
    pub(crate) planner: Mutex<Planner>,
    pub(crate) history: Mutex<ReadHistory>,
}

/// A block in the cache of a worker, completely or in part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockResidence {
    /// The worker that holds the block.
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
    pub(crate) sequence_bytes: u64,
}

impl AsyncClient {
    /// Opens a file for reading. Waits until the master answers, for at most
    /// [`Config::timeout`](crate::Config::timeout); the file's content is not read yet. A symbolic link is followed,
    /// with this client's rights.
    ///
    /// # Errors
    /// `NotFound`, `IsADirectory`, `DataLost` if the only copies of an unpersisted file are gone, or another status
    /// that the master returns.
    pub async fn open(&self, path: &str) -> Result<AsyncFile, Error> {
        let opened = self.0.open_last_name(&parse_path(path)?).await?;
        Ok(AsyncFile::from_version(&self.0, self.0.follow_link(opened).await?).for_program())
    }

    /// Like [`AsyncClient::open`], but `read_type` overrides the read type set for the client or the mount.
    ///
    /// With [`ReadType::NoCache`] reads go through a socket, since mapping a block caches it. [`AsyncFile::load`],
    /// [`AsyncFile::view`] and [`AsyncFile::map`] cache with every read type.
    ///
    /// # Errors
    /// As [`AsyncClient::open`].
    pub async fn open_with(&self, path: &str, read_type: ReadType) -> Result<AsyncFile, Error> {
        let opened = self.0.open_last_name(&parse_path(path)?).await?;
        let mut version = self.0.follow_link(opened).await?;
        version.read_type = read_type;
        Ok(AsyncFile::from_version(&self.0, version).for_program())
    }
}

impl AsyncFile {
    /// Creates a handle that initially reads the version `first`.
    pub(crate) fn from_version(client: &Arc<ClientInner>, first: Version) -> Self {
        let client = Arc::clone(client);
        let (version_lock, planner, history) = Default::default();
        Self(Arc::new(FileState { client, first, version_lock, planner, history }))
    }

    /// Length of the file in bytes.
    ///
    /// This call pins the handle to the current version of the file, so that later reads match the returned length.
    #[allow(clippy::len_without_is_empty)]
    pub fn len(&self) -> u64 {
        self.0.pinned().info.length
    }

    /// Returns the file's metadata. Like [`AsyncFile::len`], this pins the handle to the current version.
    pub fn info(&self) -> FileInfo {
        self.0.pinned().info.clone()
    }

    /// Returns the properties (metadata and tags) that the masters store for this version; see also
    /// [`AsyncFile::metadata`]. Like [`AsyncFile::len`], this pins the handle to the current version.
    pub fn properties(&self) -> &[(String, String)] {
        &self.0.pinned().properties
    }

    /// The ETag that this version has in its bucket, without quotes. `None` if it was not persisted when it was opened,
    /// or if its under-store has no ETags. Asks nobody. Like [`AsyncFile::len`], this pins the handle.
    pub fn etag_in_store(&self) -> Option<String> {
        match Claims::read_unchecked(&self.0.pinned().access().capability)?.origin {
            Origin::UnderStore { token, .. } => etag_of_token(&token).map(str::to_owned),
            _ => None,
        }
    }

    /// Whether this handle's content is the same as that of `earlier`, a version key from [`AsyncFile::info`].
    /// Comparing keys is not enough, because a file gets a new key when it is persisted or recomputed. May ask the
    /// master, and returns false if the master does not answer.
    pub async fn has_content_of(&self, earlier: FileKey) -> bool {
        let current = self.0.pinned();
        let client = &self.0.client;
        self.0.versions().any(|version| version.key() == earlier && version.is_pinned.load(Ordering::Acquire))
            || is_same_content(client, earlier, current.key(), client.deadline()).await
    }

    /// The path that was opened, or that of its target if it was known to be a symbolic link.
    pub fn path(&self) -> &NamespacePath {
        &self.0.first.path
    }

    /// The mount in which the file was opened.
    pub fn mount(&self) -> citius_wire::MountId {
        self.0.first.info.mount
    }

    /// Reads into `buffer`, starting at `offset` bytes in the file. Returns the number of bytes read, which is less
    /// than the length of `buffer` only at the end of the file, and 0 past it.
    ///
    /// Waits until the data has arrived. Each part of a large read may take
    /// [`Config::timeout`](crate::Config::timeout).
    ///
    /// # Performance
    /// Reading bytes that are mapped and verified takes no system call, no allocation and no waiting;
    /// `tests/warm_read_budget.rs` checks this. Over a socket, a warm read of up to 1 MiB takes one round trip.
    ///
    /// # Errors
    /// `VersionChanged` if the file was replaced, `DataLost`, `Corrupt`, `TimedOut`, or another status that a worker
    /// returns. The content of `buffer` is unspecified then.
    pub async fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize, Error> {
        self.readv(&mut [(offset, buffer)]).await
    }

    /// Like [`AsyncFile::read_at`], but never waits. It succeeds only if all requested bytes are mapped into this
    /// process and the handle has already returned data or metadata of the file. Otherwise it returns `None`, and the
    /// content of `buffer` is unspecified.
    pub fn read_mapped(&self, buffer: &mut [u8], offset: u64) -> Option<usize> {
        self.0.read_warm(buffer, offset, || false)
    }

    /// Reads exactly as many bytes as `buffer` holds, starting at `offset`. Waits like [`AsyncFile::read_at`].
    ///
    /// # Errors
    /// As [`AsyncFile::read_at`]; `InvalidArgument` if the file ends before `buffer` is full.
    pub async fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> Result<(), Error> {
        let wanted = buffer.len();
        match self.read_at(buffer, offset).await? {
            count if count == wanted => Ok(()),
            count => {
                let message =
                    format!("the file ends at offset {}, {} bytes too early", offset + count as u64, wanted - count);
                Err(Error::new(Status::InvalidArgument, message).with_path(self.path()))
            }
        }
    }

    /// Reads many ranges, each an offset and a buffer, from all their workers in parallel. Returns the total number of
    /// bytes read. A buffer is filled only in part if the file ends within its range. Waits like
    /// [`AsyncFile::read_at`].
    ///
    /// # Errors
    /// As [`AsyncFile::read_at`].
    pub async fn readv(&self, ranges: &mut [(u64, &mut [u8])]) -> Result<usize, Error> {
        let mut total = 0;
        for (offset, buffer) in ranges.iter_mut() {
            // Leave long copies to `read_cold`, which yields between blocks, so that they do not hold up the executor.
            match self.0.copy_mapped(buffer, *offset, || true) {
                Some(count) => total += count,
                None => return self.0.read_cold(ranges).await,
            }
        }
        self.0.count_read(total, None);
        Ok(total)
    }

    /// Maps bytes of the file without copying them, starting at `offset`. The view has up to `length` bytes, and ends
    /// at the latest where the block or the file ends.
    ///
    /// Waits until the worker holds the whole block, for at most
    /// [`Config::transfer_timeout`](crate::Config::transfer_timeout).
    ///
    /// # Errors
    /// `Unsupported` if no worker of this host owns the block or can copy it, or mapping is turned off; otherwise as
    /// [`AsyncFile::read_at`].
    pub async fn view(&self, offset: u64, length: usize) -> Result<View, Error> {
        let deadline = self.0.client.transfer_deadline();
        let view = |version| self.0.view(version, offset, length, deadline);
        let view = pin!(self.0.with_version(deadline, view, |view| !view.is_empty()));
        self.0.counted(view, |view| view.as_ref().ok().map(|view| view.len())).await
    }

    /// Like [`AsyncFile::view`], but returns `None` if mapping would not pay off, or if the worker has no room for the
    /// block. The caller should then fall back to a read.
    ///
    /// The rule is the same as for ordinary reads. The worker must be local, the read type must allow caching, and the
    /// range must not be small. Also, the block must be cached already, or much of it must be needed.
    ///
    /// If `length` reaches into later blocks, they are mapped ahead.
    ///
    /// # Errors
    /// As [`AsyncFile::read_at`].
    pub async fn view_if_worthwhile(&self, offset: u64, length: usize) -> Result<Option<View>, Error> {
        let deadline = self.0.client.transfer_deadline();
        let view = |version| self.0.view_if_worthwhile(version, offset, length, deadline);
        let began = self.0.client.config.runtime.now();
        let view = pin!(self.0.with_version(deadline, view, Option::is_some));
        let view = self.0.counted(view, |view| Some(view.as_ref().ok()?.as_ref()?.len())).await?;
        Ok(view.inspect(|view| self.0.record_read(view.len(), began)))
    }

    /// Loads all blocks of the file into the memory of their workers, and waits until they are there. The wait for each
    /// block may take up to [`Config::transfer_timeout`](crate::Config::transfer_timeout).
    ///
    /// # Errors
    /// `NoSpace` if the blocks do not fit; otherwise as [`AsyncFile::read_at`].
    #[boxed]
    pub async fn load(&self) -> Result<(), Error> {
        let client = &self.0.client;
        let load = |version| load_blocks(client, version, (0..Version::block_count(version)).collect());
        self.0.with_version(client.transfer_deadline(), load, |()| false).await
    }

    /// Drops the file's clean blocks from all tiers of all workers, unless the file is pinned in the cache, and unmaps
    /// them in this client. Returns the number of bytes dropped.
    ///
    /// # Errors
    /// As [`AsyncFile::read_at`].
    #[boxed]
    pub async fn free(&self) -> Result<u64, Error> {
        self.0.client.blocks.unmap_file(self.0.current().key());
        let replies = self.0.ask_shards(|handle| Free { handle }).await?;
        Ok(replies.into_iter().map(|(_, freed)| freed.bytes).sum())
    }

    /// The blocks that workers have in any tier, completely or in part, sorted by block index.
    ///
    /// # Errors
    /// As [`AsyncFile::read_at`].
    #[boxed]
    pub async fn resident(&self) -> Result<Vec<BlockResidence>, Error> {
        let mut blocks = Vec::new();
        for ((worker, shard), reply) in self.0.ask_shards(|handle| Resident { handle }).await? {
            blocks.extend(reply.blocks.into_iter().map(|block| BlockResidence { worker, shard, block }));
        }
        blocks.sort_by_key(|residence| (residence.block.index, residence.worker));
        Ok(blocks)
    }

    /// The workers to read the blocks of a range from, in file order. `range` is in bytes; the part past the end of the
    /// file is ignored. Workers are not contacted.
    ///
    /// # Errors
    /// `Unavailable` if no worker is running or the master cannot be reached.
    pub async fn locations(&self, range: Range<u64>) -> Result<Vec<BlockLocation>, Error> {
        let version = self.0.current();
        let routes = version.routes(&self.0.client, self.0.client.deadline()).await?;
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

impl fmt::Debug for AsyncFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "File({}, {} bytes)", self.path(), self.0.current().info.length)
    }
}

impl FileState {
    /// The newest version that this handle has opened. Nearly always the handle has opened only one.
    pub(crate) fn current(&self) -> &Version {
        let mut version = &self.first;
        while let Some(next) = version.replacement.get() {
            version = next;
        }
        version
    }

    /// All versions that were opened, the current one last.
    fn versions(&self) -> impl Iterator<Item = &Version> {
        core::iter::successors(Some(&self.first), |version| version.replacement.get().map(|next| &**next))
    }

    /// Runs `action` on the current version. If the file was replaced and the handle is not yet pinned to its version,
    /// opens the new version and runs `action` on that. `returns_bytes` tells whether a result contains data of the
    /// file, which pins the version.
    pub(crate) async fn with_version<'a, T, Action: Future<Output = Result<T, Error>>>(
        &'a self,
        deadline: Deadline,
        mut action: impl FnMut(&'a Version) -> Action,
        returns_bytes: fn(&T) -> bool,
    ) -> Result<T, Error> {
        let mut retry = Retry::new(deadline, &self.client);
        loop {
            let version = self.current();
            match action(version).await {
                Ok(result) if !returns_bytes(&result) || self.pin(version) => return Ok(result),
                // Another call replaced the version in the meantime.
                Ok(_) => {}
                Err(error) => self.recover(version, error, &mut retry, false).await?,
            }
        }
    }

    /// Sends a request to each shard that may hold blocks of the file.
    async fn ask_shards<R: Request<Reply: Send>>(&self, build: fn(Handle) -> R) -> Result<Replies<R>, Error> {
        let client = &self.client;
        let deadline = self.client.deadline();
        let ask = |version| async move {
            let shards = Version::live_shards(version, client, deadline).await?;
            ask_shards(client, version, shards, build, deadline).await
        };
        self.with_version(deadline, ask, |_| false).await
    }

    /// Finds the version with which to repeat an action that has failed on `version`.
    ///
    /// # Errors
    /// If no other version can be read instead.
    #[boxed]
    async fn recover(
        &self,
        version: &Version,
        error: Error,
        retry: &mut Retry<'_>,
        may_follow_link: bool,
    ) -> Result<(), Error> {
        if retry.deadline().remaining().is_none() {
            // Restart the timeout for the recovery steps, because the failed transfer may have used it up.
            retry.set_deadline(retry.deadline().renewed());
        }
        let deadline = retry.deadline();
        match error.status() {
            Status::DataLost if let Some((hold, _)) = version.hold => {
                // The master then deletes the file. If the report fails, the next reader sends it again.
                drop(self.client.execute(citius_wire::Operation::ReportLoss(hold), self.client.deadline()).await);
                let message = "the scratch file is gone with its worker, its disk or the leading master";
                Err(Error::new(Status::NotFound, message).with_path(&version.path))
            }
            _ if self.follow(version, &error, retry).await => Ok(()),
            Status::VersionChanged => self.reopen(version, error, retry, may_follow_link).await,
            Status::DataLost => self.replace_lost_version(version, error, deadline).await,
            // `NotFound` may mean that this memory-only file was replaced. Its blocks are located with the hash
            // ring recorded for the file, and the master discards that ring when the file is replaced.
            Status::NotFound if version.is_in_memory_only() => {
                self.replace_lost_version(version, error, deadline).await
            }
            _ => Err(error.with_path(&version.path)),
        }
    }

    /// Returns the current version, and pins the handle to it so that later reads never switch to other content.
    pub(crate) fn pinned(&self) -> &Version {
        loop {
            let version = self.current();
            if self.pin(version) {
                return version;
            }
        }
    }

    /// Pins the handle to `version`, so that later reads never switch to other content. Called before data of that
    /// version is returned. Returns `false` if it is too late, because the handle has switched to a newer version.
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

    /// Makes `next` the successor of `version`, unless there already is one. Returns `false` if `version` is pinned and
    /// `next` has different content, or if the file has become a link.
    fn replace(&self, version: &Version, mut next: Version, has_same_bytes: bool) -> bool {
        if version.became_link(&next.info) {
            return false;
        }
        let _version_lock = self.version_lock.lock();
        let is_pinned = version.is_pinned.load(Ordering::Acquire);
        if version.replacement.get().is_none() && (has_same_bytes || !is_pinned) {
            (next.read_type, next.is_pinned) = (version.read_type, is_pinned.into());
            version.replacement.get_or_init(|| Box::new(next));
            add(&self.client.stats.reopens, 1);
        }
        version.replacement.get().is_some()
    }

    /// Switches to the file's new version if the read failed because the file was persisted, recomputed or renamed. The
    /// content is the same, so this is allowed even if the handle is pinned to `version`.
    async fn follow(&self, version: &Version, error: &Error, retry: &mut Retry<'_>) -> bool {
        if !matches!(error.status(), Status::DataLost | Status::VersionChanged | Status::NotFound) {
            return false;
        }
        if version.replacement.get().is_some() {
            return true;
        }
        if let Some(next) = version.open_persisted(&self.client, retry.deadline()).await {
            return self.replace(version, next, true);
        }
        match version.open_moved(&self.client, retry.deadline()).await {
            // The master reports the same path and version, yet the read failed. The worker may have joined the read to
            // a fetch that began before a rename, and so used the old path. Retry if the under-store confirms that the
            // version is unchanged.
            Some(next) if (next.key(), next.place(), &next.path) == (version.key(), version.place(), &version.path) => {
                self.client.stale_versions.insert(&version.path, version.key());
                let stored = Version::open(&self.client, &version.path, retry.deadline()).await;
                stored.is_ok_and(|stored| version.adopt(&self.client, &stored))
                    && retry.wait(error.clone()).await.is_ok()
            }
            next => next.is_some_and(|next| self.replace(version, next, true)),
        }
    }

    /// Opens the path again and makes the result the current version, unless `version` is pinned.
    ///
    /// The version can also be the same. A worker refuses an object that the master knew only from a listing, if the
    /// object's metadata gives it another kind or other rights.
    async fn reopen(
        &self,
        version: &Version,
        error: Error,
        retry: &mut Retry<'_>,
        may_follow_link: bool,
    ) -> Result<(), Error> {
        let error = error.with_path(&version.path);
        self.client.stale_versions.insert(&version.path, version.key());
        let is_pinned = version.is_pinned.load(Ordering::Acquire);
        if is_pinned && !version.is_in_bucket {
            return Err(error);
        }
        if version.replacement.get().is_some() {
            return Ok(());
        }
        if self.versions().count() >= VERSIONS_MAX {
            return Err(version_changed(&version.path));
        }
        let mut next = match Version::open(&self.client, &version.path, retry.deadline()).await {
            Err(failed) if is_pinned && failed.status() != Status::PermissionDenied => return Err(error),
            next => next?,
        };
        if version.adopt(&self.client, &next) {
            add(&self.client.stats.reopens, 1);
            if version.is_in_bucket && retry.take_immediate_retry() {
                return Ok(());
            }
            // The worker has seen a change in the under-store that the master does not see yet.
            self.client.stale_versions.insert(&version.path, version.key());
            return if is_pinned { Err(error) } else { retry.wait(error).await };
        }
        if version.became_link(&next.info) {
            self.client.metadata.lock().forget(&version.path);
            if may_follow_link && !is_pinned {
                next = self.client.follow_link(next).await?;
            }
        }
        if self.replace(version, next, false) { Ok(()) } else { Err(error) }
    }

    /// Handles the loss of an unpersisted file's blocks. If they were dropped because the file was replaced or removed,
    /// reports that instead of data loss.
    async fn replace_lost_version(&self, version: &Version, error: Error, deadline: Deadline) -> Result<(), Error> {
        if version.replacement.get().is_some() {
            return Ok(());
        }
        match Version::open(&self.client, &version.path, deadline).await {
            Ok(next) if next.key() != version.key() => {
                if self.replace(version, next, false) {
                    Ok(())
                } else {
                    Err(version_changed(&version.path))
                }
            }
            Err(recomputing) if recomputing.status() == Status::Busy => Err(recomputing),
            Err(gone) if gone.status() == Status::NotFound => {
                Err(if version.is_pinned.load(Ordering::Acquire) { version_changed(&version.path) } else { gone })
            }
            _ => Err(error.with_path(&version.path)),
        }
    }

    /// Reads from memory-mapped blocks. Returns `None` if the handle is not pinned to its version yet, or if some
    /// requested bytes are not mapped. It also calls `should_stop` before each long copy, and returns `None` if that is
    /// true.
    ///
    /// This is the warm path: for verified bytes it only uses atomics, takes read locks without waiting, and copies.
    pub(crate) fn read_warm(
        self: &Arc<Self>,
        buffer: &mut [u8],
        offset: u64,
        should_stop: fn() -> bool,
    ) -> Option<usize> {
        let runtime = self.client.config.runtime;
        let began = (buffer.len() >= READ_PIECE_BYTES).then(|| runtime.now());
        let count = self.copy_mapped(buffer, offset, should_stop)?;
        self.count_read(count, began.map(|began| Spent { total: runtime.elapsed(began), ..Spent::default() }));
        Some(count)
    }

    /// As [`FileState::read_warm`], without counting the read.
    fn copy_mapped(self: &Arc<Self>, buffer: &mut [u8], offset: u64, should_stop: fn() -> bool) -> Option<usize> {
        let version = self.current();
        if !version.is_pinned.load(Ordering::Acquire) {
            return None;
        }
        let length = version.info.length;
        let block_bytes = u64::from(version.info.block_bytes);
        let total = length.saturating_sub(offset).min(buffer.len() as u64) as usize;
        let mut done = 0;
        while done < total {
            let at = offset + done as u64;
            let index = (at / block_bytes) as u32;
            let start = at % block_bytes;
            let count = (total - done).min((block_bytes - start) as usize);
            if count >= READ_PIECE_BYTES && should_stop() {
                return None;
            }
            let slot = version.slots.get(index)?;
            let guard = slot.try_read()?;
            let touch = guard.as_ref()?.copy(start as u32, &mut buffer[done..done + count]).ok()?;
            drop(guard);
            self.note_mapped_read(version, at..at + count as u64, touch);
            done += count;
        }
        Some(total)
    }

    /// Reads through mapped memory or sockets, whichever suits each block.
    #[boxed]
    pub(crate) async fn read_cold<'a>(self: &'a Arc<Self>, ranges: &'a mut [(u64, &mut [u8])]) -> Result<usize, Error> {
        self.counted(pin!(self.read_any_version(ranges)), |count| Some(*count.as_ref().unwrap_or(&0))).await
    }

    async fn read_any_version(self: &Arc<Self>, ranges: &mut [(u64, &mut [u8])]) -> Result<usize, Error> {
        // This repeats the loop of `with_version`, because the closure that it takes could not borrow the buffers.
        let mut retry = Retry::new(self.client.deadline(), &self.client);
        let began = self.client.config.runtime.now();
        loop {
            let version = self.current();
            match self.read_version(version, ranges).await {
                Ok(count) if count == 0 || self.pin(version) => {
                    self.record_read(count, began);
                    return Ok(count);
                }
                Ok(_) => {}
                Err(error) => {
                    // A caller that stops at the old length may have it from a `stat`, and would take the start of a
                    // link's target for all of it.
                    let passes_end =
                        |(at, buffer): &(u64, &mut [u8])| at.saturating_add(buffer.len() as u64) > version.info.length;
                    let may_follow_link = ranges.iter().any(passes_end);
                    self.recover(version, error, &mut retry, may_follow_link).await?;
                }
            }
        }
    }

    async fn read_version(
        self: &Arc<Self>,
        version: &Version,
        ranges: &mut [(u64, &mut [u8])],
    ) -> Result<usize, Error> {
        let client = &*self.client;
        let mut requests = Vec::new();
        let mut total = 0;
        let mut budget = TimeBudget::new(client);
        let mut rest = ranges;
        let mut run = 0..0;
        while let Some(((offset, buffer), later)) = rest.split_first_mut() {
            if !run.contains(offset) {
                run = *offset..end_of_run(offset.saturating_add(buffer.len() as u64), later);
            }
            rest = later;
            let count = version.info.length.saturating_sub(*offset).min(buffer.len() as u64) as usize;
            total += count;
            let outlook = Outlook::NeededUntil(run.end);
            for (offset, buffer) in split_by_blocks(version, *offset, &mut buffer[..count]) {
                let sequence_bytes = self.note_read(version, &(offset..offset + buffer.len() as u64), outlook);
                let span = BlockSpan { index: version.block_index(offset), offset, buffer, sequence_bytes };
                let queued_before = requests.len();
                self.read_span(version, span, &mut requests, &mut budget).await?;
                if requests.len() == queued_before {
                    // Restart the time budget, because mapping the block for this span may have taken long.
                    budget.restart();
                    yield_now().await;
                }
            }
        }
        dispatch(client, version, requests, budget.socket_deadline(client)).await?;
        Ok(total)
    }

    /// Reads a span from mapped memory, or adds the requests that read it through a socket.
    async fn read_span<'a>(
        self: &'a Arc<Self>,
        version: &Version,
        mut span: BlockSpan<'a>,
        requests: &mut Vec<Tracked<ReadRequest<'a>>>,
        budget: &mut TimeBudget,
    ) -> Result<(), Error> {
        let client = &*self.client;
        let mode = match self.read_mapped(version, &mut span, budget).await? {
            MappedRead::Done => return Ok(()),
            MappedRead::Corrupt => ReadMode::Refetch,
            MappedRead::Unmapped => version.read_type.mode(),
        };
        let mut offset = span.offset;
        let mut rest = span.buffer;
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

/// Returns where a contiguous run of reads ends. The run reaches `end` so far, and continues through `ranges` for as
/// long as each range starts where the previous one ended.
fn end_of_run(mut end: u64, ranges: &[(u64, &mut [u8])]) -> u64 {
    for (offset, buffer) in ranges {
        if *offset != end {
            break;
        }
        end = end.saturating_add(buffer.len() as u64);
    }
    end
}

/// Splits a range at block boundaries. It must end within the file.
fn split_by_blocks<'a>(
    version: &Version,
    mut offset: u64,
    mut buffer: &'a mut [u8],
) -> impl Iterator<Item = (u64, &'a mut [u8])> + Send {
    core::iter::from_fn(move || {
        let rest = Some(core::mem::take(&mut buffer)).filter(|rest| !rest.is_empty())?;
        let length = (rest.len() as u64).min(version.block_end(offset) - offset);
        let part;
        (part, buffer) = rest.split_at_mut(length as usize);
        offset += length;
        Some((offset - length, part))
    })
}
