//! Fetches missing grains of a block into its pages. Each grain is fetched once, however many readers wait for it.
//!
//! ```text
//! disk tier:          allocate pages -> read into the page -> verify the checksums -> valid
//! local under-store:  allocate pages -> read into the page -> check the version -> checksums -> valid
//! all others:         allocate pages -> lend the range to tokio: copy and checksum on its thread -> valid
//! ```
//! Only a file system on this machine counts as local. One that asks a server is treated like a network store, because
//! neither this core nor the kernel threads of its I/O queue may wait for a server: other files need them.
//!
//! Bytes that a remote store confirms become valid a MiB at a time, so a reader need not wait for the whole request.
//!
//! Other workers are asked before a remote store (`peer_fetch`). A local store is as fast as any peer.
//!
//! A fetch belongs to the shard and not to the reader that caused it: it continues if the reader disconnects.

use super::cached_block::{CachedBlock, Hold};
use super::disk::DiskFile;
use super::files::{self, OpenFile};
use super::join::Layout;
use super::page_sink::{Arrival, PageSink};
use super::relay::explain;
use super::unread::Unread;
use super::{AttachedFile, BlockRange, Shard};
use crate::agent::{stored_version, subject_of};
use crate::cache::{EntryId, Event, FilePath, Purpose};
use crate::error::stopping;
use crate::executor::{Queue, catch_panic};
use crate::fault;
use crate::index::{Fetch, SectorCrcs};
use crate::io_queue::{Fd, SpanMut};
use crate::tier::mem::Memory;
use citius_slow_log::Timer;
use citius_understore::{FetchJob, REMOTE_READ_BYTES_MAX, Stability, UnderStore};
use citius_wire::units::{GRAIN_BYTES, SECTOR_BYTES};
use citius_wire::{BlockId, Describe, Described, Failure, Origin, Status};
use rustix::io::Errno;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Bytes of one read of a local under-store: long enough for a disk, short enough not to block the core.
const LOCAL_READ_BYTES_MAX: u32 = 512 << 10;
/// Bytes of one request to a remote under-store if a reader waits for the smaller half of a block, which it wants to map.
const REST_READ_BYTES_MAX: u32 = 2 << 20;
/// Starting a fetch takes as long as copying this many bytes.
const START_COST_BYTES: usize = 64 << 10;
/// The operation that error messages name.
const READING: &str = "reading";
/// Rounds of fetching a range and finding its block removed, because the file was freed.
const FETCH_ROUNDS_MAX: usize = 64;

const _: () = assert!(
    (LOCAL_READ_BYTES_MAX as usize).is_multiple_of(GRAIN_BYTES)
        && (REMOTE_READ_BYTES_MAX as usize).is_multiple_of(GRAIN_BYTES)
        && (REST_READ_BYTES_MAX as usize).is_multiple_of(GRAIN_BYTES)
);

/// For whom bytes are brought into memory.
#[derive(Clone, Copy)]
pub(super) enum Fill {
    /// A reader, who can bypass the cache.
    Read,
    /// Somebody who needs them in memory, and waits for room.
    Load,
    /// A reader who maps them, and therefore waits for room too.
    Map,
    /// A reader of an extra copy. All of the block is fetched, and the reader waits only for its own bytes.
    Copy,
    /// A reader who has not asked for them yet.
    Ahead(fn(Option<EntryId>) -> Purpose),
}

impl Fill {
    /// One request for `bytes`, before anybody has read them.
    pub(super) fn unread(self, bytes: u64) -> Unread {
        Unread { requests: 1, bytes, missed_bytes: if matches!(self, Self::Load) { 0 } else { bytes } }
    }

    fn purpose(self, block: Option<EntryId>) -> Purpose {
        match self {
            Self::Read => Purpose::Read(block),
            Self::Load | Self::Map | Self::Copy => Purpose::Load(block),
            Self::Ahead(purpose) => purpose(block),
        }
    }
}

impl Shard {
    /// Brings a range into memory. It is not evicted while the result lives.
    ///
    /// # Errors
    /// The failure of the under-store; `NoSpace`; `DataLost` for bytes that exist nowhere else.
    pub(super) async fn fetch_missing(
        self: &Rc<Self>,
        file: &Rc<AttachedFile>,
        wanted: &BlockRange,
        fill: Fill,
    ) -> Result<Hold, Failure> {
        self.verify_kept(wanted.block).await;
        for _ in 0..FETCH_ROUNDS_MAX {
            if !file.has_source() && !self.is_in_a_tier(file, wanted) {
                return Err(no_source_failure(file, wanted.block));
            }
            // Before the block is added, because a packed one takes all of its memory then.
            let store = if self.is_cached(wanted) { None } else { self.usable_store(file.claims.mount).await? };
            if let Some(store) = &store {
                self.check_cacheable(file, store, wanted).await?;
            }
            let (hold, memory) = self.hold_block(file, wanted, fill).await?;
            if matches!(fill, Fill::Read) {
                hold.record_first_read(wanted.range.end);
            }
            if !self.is_cached(wanted) {
                let range = self.take_pages(&hold, &memory, wanted, fill).await?;
                if let Some(store) = &store
                    && !matches!(fill, Fill::Ahead(_))
                    && self.blocks.borrow().is_in_flight(wanted.block, wanted.range.clone())
                {
                    store.traffic().count_saved(1);
                }
                let is_store_local = store.is_some_and(|store| store.local().is_some());
                if hold.is_extra() && file.token.is_some() && !is_store_local && self.disk_file(file, wanted).is_none()
                {
                    self.start_copy(FetchTask::new(file, wanted, memory, hold.hold()), wanted, fill);
                } else {
                    self.start_fetches(file, is_store_local, wanted, range, fill);
                }
                self.wait_for_fetches(wanted).await?;
            }
            if self.is_cached(wanted) && self.indexed(hold.id).is_some() {
                return Ok(hold);
            }
        }
        Err(keeps_being_freed(file))
    }

    /// Refuses a local file that another program is writing. Each piece of the read-ahead would find that out too, but
    /// only after it has taken pages, and again for each read.
    async fn check_cacheable(
        self: &Rc<Self>,
        file: &AttachedFile,
        store: &Arc<dyn UnderStore>,
        wanted: &BlockRange,
    ) -> Result<(), Failure> {
        let is_read_locally =
            store.capabilities().descriptors && file.token.is_some() && self.disk_file(file, wanted).is_none();
        if !is_read_locally {
            return Ok(());
        }
        match self.open(file, store).await {
            Ok(Some(open)) => self.check_open(file, &open, Use::Cache),
            Err(failure) if self.diagnose(file.claims.mount, &failure).await.is_none() => Err(failure),
            Ok(None) | Err(_) => Ok(()),
        }
    }

    /// Holds a block. If it is not in the index, it is added with nothing valid yet.
    async fn hold_block(
        &self,
        file: &AttachedFile,
        wanted: &BlockRange,
        fill: Fill,
    ) -> Result<(Hold, Memory), Failure> {
        if let Some(found) = self.find_and_hold(wanted.block) {
            return Ok(found);
        }
        let memory = self.new_memory(wanted.block_length as usize, fill.purpose(None)).await?;
        Ok(self.add_block(file, wanted, memory))
    }

    fn find_and_hold(&self, block: BlockId) -> Option<(Hold, Memory)> {
        self.blocks.borrow().memory(block).map(|cached| (cached.entry.hold(), cached.memory.clone()))
    }

    /// Adds a block with nothing valid yet, unless another reader was quicker, and holds it.
    pub(super) fn add_block(&self, file: &AttachedFile, wanted: &BlockRange, memory: Memory) -> (Hold, Memory) {
        self.find_and_hold(wanted.block).unwrap_or_else(|| {
            let hold = self.cache.insert_fetched(
                wanted.block,
                self.key_of(&file.claims, wanted.block.index, wanted.block_length),
                file.claims.place,
                FilePath::new(file.claims.mount, &file.claims.path),
                &memory,
            );
            self.mark_if_extra(&hold);
            let cached = CachedBlock { memory: memory.clone(), entry: Rc::clone(&hold) };
            let inserted = self.blocks.borrow_mut().insert(wanted.block, wanted.block_length, cached);
            debug_assert!(inserted.is_ok(), "it was not found");
            (hold, memory)
        })
    }

    /// Gets all pages for a fetch at once, so that loads cannot each hold a part of their block and wait for the rest.
    /// Returns the range to fetch.
    async fn take_pages(
        &self,
        hold: &Hold,
        memory: &Memory,
        wanted: &BlockRange,
        fill: Fill,
    ) -> Result<Range<u32>, Failure> {
        if matches!(fill, Fill::Read) && hold.is_load_waiting.get() {
            return Err(Failure::new(Status::NoSpace, "a load of the block is waiting for memory"));
        }
        let _growing = hold.growing.lock().await;
        hold.is_load_waiting.set(matches!(fill.purpose(None), Purpose::Load(_)));
        let Range { start, end } =
            if matches!(fill, Fill::Copy) { 0..wanted.block_length } else { wanted.range.clone() };
        let allocate = async || memory.begin_allocation(start as usize..end as usize);
        let taken = self.with_pages(fill.purpose(Some(hold.id)), allocate).await.map(|()| start..end);
        hold.is_load_waiting.set(false);
        hold.resize(memory);
        taken
    }

    /// Waits until no byte of the range is in flight.
    ///
    /// # Errors
    /// The reason why a part of the range is missing. Failures outside the range, such as in the read-ahead, are
    /// ignored.
    pub(super) async fn wait_for_fetches(&self, wanted: &BlockRange) -> Result<(), Failure> {
        let mut failed = Ok(());
        while let Some(waiter) = self.in_flight.waiter(wanted.block) {
            if !self.blocks.borrow().is_in_flight(wanted.block, wanted.range.clone()) {
                break;
            }
            let result = waiter.finished().await;
            if result.is_err() && !self.blocks.borrow().missing(wanted.block, wanted.range.clone()).is_empty() {
                failed = result;
            }
        }
        if self.is_cached(wanted) { Ok(()) } else { failed }
    }

    pub(super) fn is_cached(&self, wanted: &BlockRange) -> bool {
        let Range { start, end } = wanted.range;
        self.blocks.borrow().lookup(wanted.block, start, end - start).is_some()
    }

    /// Starts fetches for all parts of `range` that are neither valid nor in flight.
    pub(super) fn start_fetches(
        self: &Rc<Self>,
        file: &Rc<AttachedFile>,
        is_store_local: bool,
        wanted: &BlockRange,
        range: Range<u32>,
        fill: Fill,
    ) {
        let disk_file = self.disk_file(file, wanted);
        let on_disk = |range: &Range<u32>| disk_file.as_ref().filter(|disk| disk.stored.file.contains(range));
        let mut missing = self.blocks.borrow().missing(wanted.block, range);
        if let Some(disk) = &disk_file {
            missing = missing.into_iter().flat_map(|run| disk.stored.file.cut(run)).collect();
        }
        let missing_bytes: usize = missing.iter().map(Range::len).sum();
        let is_rest = matches!(fill, Fill::Map) && 2 * missing_bytes < wanted.block_length as usize;
        let remote_bytes = if is_rest { REST_READ_BYTES_MAX } else { REMOTE_READ_BYTES_MAX };
        let pieces_of = |run: Range<u32>| {
            let is_local = is_store_local || on_disk(&run).is_some();
            pieces(run, if is_local { LOCAL_READ_BYTES_MAX } else { remote_bytes })
        };
        let mut begun = Vec::new();
        for piece in missing.into_iter().flat_map(pieces_of) {
            let mut blocks = self.blocks.borrow_mut();
            let Some(CachedBlock { memory, entry }) = blocks.memory(wanted.block).cloned() else { break };
            let Some(fetch) = blocks.begin_fetch(wanted.block, piece.clone()) else { continue };
            drop(blocks);
            self.in_flight.start(wanted.block);
            if let Some(disk) = on_disk(&piece) {
                entry.count_unread(self.cache.shared.take_unread(&disk.stored, piece.len()));
            } else if !matches!(fill, Fill::Load) {
                let is_ahead = matches!(fill, Fill::Ahead(_)) || piece.start >= wanted.range.end;
                self.counters.borrow_mut().read_ahead_requests += u64::from(is_ahead);
                entry.count_unread(fill.unread(piece.len() as u64));
            } else if file.token.is_some() {
                entry.count_unread(fill.unread(piece.len() as u64));
            }
            let task =
                FetchTask { disk_file: on_disk(&piece).cloned(), ..FetchTask::new(file, wanted, memory, entry.hold()) };
            begun.push((task, fetch));
        }
        self.executor.spawn_in(Queue::Background, Rc::clone(self).spawn_fetches(begun));
    }

    /// A block of a local file has 128 fetches, whose starts would take a millisecond together.
    async fn spawn_fetches(self: Rc<Self>, fetches: Vec<(FetchTask, Fetch)>) {
        for (task, fetch) in fetches {
            self.executor.step(START_COST_BYTES).await;
            let this = Rc::clone(&self);
            self.executor.spawn_in(Queue::Background, async move { this.run_fetch(&task, fetch).await });
        }
    }

    async fn run_fetch(self: &Rc<Self>, task: &FetchTask, mut fetch: Fetch) {
        let fetched = catch_panic(self.fetch(task, &mut fetch)).await.unwrap_or_else(|| {
            Err(Failure::new(Status::Internal, "a fetch failed because of a bug in the worker: see its log"))
        });
        self.end_fetch(task, fetch, fetched);
    }

    /// Makes the bytes of a fetch valid, if it has brought their checksums, and wakes its readers.
    pub(super) fn end_fetch(self: &Rc<Self>, task: &FetchTask, fetch: Fetch, fetched: Result<Vec<u32>, Failure>) {
        let range = fetch.bytes();
        let result = match fetched {
            Ok(crcs) => {
                self.blocks.borrow_mut().complete_fetch(fetch, &crcs);
                if !task.file.is_pending() {
                    self.keep_fetched(task.block, &task.memory, range.start, &crcs);
                }
                if self.blocks.borrow().crcs(task.block).is_some() {
                    self.join_in_a_pause(Layout::of(&task.file.claims));
                }
                Ok(())
            }
            Err(failure) => {
                self.blocks.borrow_mut().fail_fetch(fetch);
                task.hold.take_unread(range.len());
                Err(failure)
            }
        };
        self.in_flight.finish(task.block, result);
    }

    /// Fetches a range of a block into its memory. Returns the checksums of the sectors that are not valid yet.
    async fn fetch(self: &Rc<Self>, task: &FetchTask, fetch: &mut Fetch) -> Result<Vec<u32>, Failure> {
        let range = fetch.bytes();
        self.allocate_for(task, &range).await?;
        if let Some(disk_file) = &task.disk_file {
            let promoted = self.promote_from_disk(disk_file, &range, task.span(&range)?);
            let promoted = self.unless_hung(&task.file, disk_file, promoted).await;
            // A device that hangs may still write into this memory, so the block starts again in other memory.
            if promoted.is_err() && self.indexed(task.hold.id).is_some() {
                self.remove_block(task.block);
            }
            if let Some(crcs) = promoted? {
                return Ok(crcs);
            }
        }
        let (mut pieces, crcs) = self.fetch_into(&task.file, &mut Destination::Block(task, fetch)).await?;
        self.cache.send([Event::Filled(task.hold.id)]);
        fault::inject(&mut pieces);
        Ok(crcs)
    }

    pub(super) async fn allocate_for(&self, task: &FetchTask, range: &Range<u32>) -> Result<(), Failure> {
        let allocate = async || task.memory.allocate(range.start as usize..range.end as usize).await;
        self.with_pages(Purpose::Read(Some(task.hold.id)), allocate).await?;
        task.hold.resize(&task.memory);
        Ok(())
    }

    /// Fetches from the best source, and returns the pieces of the memory with their checksums.
    pub(super) async fn fetch_into(
        self: &Rc<Self>,
        file: &AttachedFile,
        into: &mut Destination<'_>,
    ) -> Result<Fetched, Failure> {
        let range = into.range();
        let mount = file.claims.mount;
        let _timer = Timer::start("fetch", || {
            format!("{}, {} bytes at {}", subject_of(&file.claims), range.end - range.start, range.start)
        });
        if file.is_pending() {
            return self.fetch_unpersisted(file, range.start, into.span()?).await;
        }
        if let Some(holder) = self.former_owner(file, range.clone()).await
            && let Some(fetched) = self.fetch_from(holder, file, range.start, into.span()?).await
        {
            return Ok(fetched);
        }
        if file.is_handed_on() {
            // A reader who shares this fetch tries again.
            return Err(Failure::new(Status::Busy, format!("a draining worker has not sent {}", file.claims.path)));
        }
        if let Some(fault) = self.view().fault(mount) {
            if let Some(relayed) = self.fetch_relayed(file, into).await {
                return relayed;
            }
            // No worker can do better, and the store may be back.
            return self.fetch_from_store(file, into).await.map_err(|failure| explain(failure, fault));
        }
        let failure = match self.fetch_from_store(file, into).await {
            Ok(fetched) => return Ok(fetched),
            Err(failure) => failure,
        };
        let Some(fault) = self.diagnose(mount, &failure).await else { return Err(failure) };
        self.fetch_relayed(file, into).await.unwrap_or_else(|| Err(explain(failure, fault)))
    }

    /// Fetches from the under-store, through no other worker.
    pub(super) async fn fetch_from_store(
        self: &Rc<Self>,
        file: &AttachedFile,
        into: &mut Destination<'_>,
    ) -> Result<Fetched, Failure> {
        let store = &self.store(file.claims.mount).await?;
        if store.capabilities().descriptors
            && let Some(open) = self.open(file, store).await?
        {
            // Many fetches may have waited for the file together.
            self.executor.step(START_COST_BYTES).await;
            // Asked before and after: before, it saves reading bytes that cannot be cached.
            self.check_open(file, &open, into.purpose())?;
            let read = self.read_local(file, &open, into.range().start, into.span()?).await?;
            self.check_open(file, &open, into.purpose())?;
            return Ok(read);
        }
        self.read_remote(file, store, into).await
    }

    /// Checks that an open file still shows the version that the reader wants.
    ///
    /// # Errors
    /// `VersionChanged`; `NoSpace` if the bytes are for the cache and the file is being written by another program.
    /// Readers then bypass the cache, as they do when it is full.
    fn check_open(&self, file: &AttachedFile, open: &OpenFile, purpose: Use) -> Result<(), Failure> {
        match open.check().inspect_err(|_| self.files.close(file.claims.file))? {
            Stability::Changing if purpose == Use::Cache => Err(Failure::new(
                Status::NoSpace,
                format!("{READING} {}: not cached, because another program is writing it", file.claims.path),
            )),
            Stability::Changing | Stability::Stable => Ok(()),
        }
    }

    async fn read_local(
        &self,
        file: &AttachedFile,
        open: &OpenFile,
        offset: u64,
        into: SpanMut,
    ) -> Result<(Vec<SpanMut>, Vec<u32>), Failure> {
        let length = into.len();
        let mut crcs = SectorCrcs::with_capacity(length);
        let mut rest = into;
        let mut done = Vec::new();
        let mut at = 0;
        while at < length {
            self.executor.step(length - at).await;
            let read = self.io.read_at(Fd::from(&open.descriptor), rest, offset + at as u64);
            let (count, span) = read.await;
            let count = count.map_err(|error| read_failure(&error, &file.claims.path))?;
            let traffic = open.store.traffic();
            traffic.count_request();
            traffic.count_content();
            traffic.count_read(count as u64);
            if count == 0 {
                // The file is shorter than the version that was opened.
                self.files.close(file.claims.file);
                return Err(version_changed(file));
            }
            let (read, unread) = span.split_at(count);
            self.executor.in_steps(read.bytes(), |piece| crcs.push(piece)).await;
            done.push(read);
            rest = unread;
            at += count;
        }
        self.counters.borrow_mut().fetched_bytes += length as u64;
        Ok((done, crcs.finish()))
    }

    /// Opens a file of a local under-store. Returns `None` if the file is in another file system that is mounted there.
    /// The file is opened on another thread, because its directories may have to be read from a disk.
    async fn open(
        self: &Rc<Self>,
        file: &AttachedFile,
        store: &Arc<dyn UnderStore>,
    ) -> Result<Option<Rc<OpenFile>>, Failure> {
        let key = file.claims.file;
        if let Some(open) = self.files.get(key) {
            return Ok(Some(open));
        }
        let token = file.token.clone().ok_or_else(|| no_source_failure(file, BlockId { file: key, index: 0 }))?;
        let path = file.path.clone();
        let opener = Arc::clone(store);
        let opened = self.on_agent(|_| async move { Ok(opener.open_local(&path, &token).await) }).await?;
        let opened = opened.map_err(|error| changed_if_missing(file, &error))?;
        let Some((descriptor, version)) = opened else { return Ok(None) };
        let store = Arc::clone(store);
        let path = file.path.clone();
        let open = Rc::new(OpenFile { store, path, version, descriptor: Rc::new(descriptor) });
        if self.files.insert(key, Rc::clone(&open)) {
            let this = Rc::clone(self);
            self.executor.spawn(async move { this.close_idle_files().await });
        }
        Ok(Some(open))
    }

    /// Closes files soon after their last read, until none is open.
    async fn close_idle_files(self: Rc<Self>) {
        let mut are_open = true;
        while are_open && self.sleep(files::IDLE_MAX).await.is_ok() {
            let idle;
            (idle, are_open) = self.files.take_idle();
            for file in idle {
                // The last close of a deleted file frees its blocks, which may take long.
                let descriptor = Rc::into_inner(file).and_then(|file| Rc::into_inner(file.descriptor));
                if let Some(descriptor) = descriptor
                    && let Err(error) = self.io.close_then(descriptor, |_| {})
                {
                    tracing::debug!(%error, "cannot close a file through the I/O queue");
                }
            }
        }
    }

    /// Handles [`Describe`].
    ///
    /// # Errors
    /// `VersionChanged`; `UnderStore` if the headers are not cached, and the bucket does not tell them.
    pub(crate) async fn describe(&self, request: Describe) -> Result<Described, Failure> {
        let file = AttachedFile::check(&request.file.capability, &self.view().keys, self.now_ms())?;
        let version = stored_version(&file.claims).ok_or_else(|| version_changed(&file))?;
        let headers = match self.worker_state()?.headers.get(version, &request) {
            Some(headers) => headers,
            None => self.on_agent(move |agent| async move { agent.look_up_headers(version, request).await }).await?,
        };
        if file.claims.may_serve(&headers) { Ok(Described { headers }) } else { Err(version_changed(&file)) }
    }

    async fn read_remote(
        self: &Rc<Self>,
        file: &AttachedFile,
        store: &Arc<dyn UnderStore>,
        into: &mut Destination<'_>,
    ) -> Result<Fetched, Failure> {
        let token =
            file.token.clone().ok_or_else(|| no_source_failure(file, BlockId { file: file.claims.file, index: 0 }))?;
        let busy = || Failure::new(Status::Busy, "too many fetches from under-stores at once: try again");
        let range = into.range();
        let (loaned, loan) = self.loans.lend(into.span()?).map_err(|_| busy())?;
        // It holds at most a message for each MiB, and two more.
        let (sender, mut arrivals) = mpsc::unbounded_channel();
        let headers = Arc::clone(&self.worker_state()?.headers);
        let job = FetchJob {
            store: Arc::clone(store),
            path: file.path.clone(),
            token,
            range: range.clone(),
            is_whole: range == (0..file.claims.length),
            sink: Box::new(PageSink::new(loaned, range.start, Arc::clone(&file.claims), headers, sender.clone())),
            done: Box::new(move |result| drop(sender.send(Arrival::End(result)))),
        };
        self.bridge.fetch(job).map_err(|rejected| rejected.error.to_failure(READING, &file.claims.path))?;
        let (mut crcs, mut may_serve) = (Vec::new(), false);
        loop {
            match (arrivals.recv().await.ok_or_else(stopping)?, &mut *into) {
                (Arrival::Confirmed(first), Destination::Block(task, fetch)) => self.end_first(task, fetch, first),
                (Arrival::Confirmed(first), Destination::Buffer(..)) => crcs.extend(first),
                (Arrival::Rest(rest), _) => (crcs, may_serve) = ([crcs, rest].concat(), true),
                (Arrival::End(result), _) => break result.map_err(|error| changed_if_missing(file, &error))?,
            }
        }
        let span = loan
            .reclaim()
            .map_err(|_| Failure::new(Status::Internal, "a fetch ended while its buffer was still in use"))?;
        if !may_serve {
            return Err(version_changed(file));
        }
        let (_, rest) = span.split_at((into.range().start - range.start) as usize);
        self.counters.borrow_mut().fetched_bytes += rest.len() as u64;
        Ok((vec![rest], crcs))
    }

    /// Makes the first sectors of a running fetch valid.
    fn end_first(self: &Rc<Self>, task: &FetchTask, fetch: &mut Fetch, crcs: Vec<u32>) {
        let bytes = crcs.len() * SECTOR_BYTES;
        let first = self.blocks.borrow_mut().split_fetch(fetch, bytes as u32);
        self.counters.borrow_mut().fetched_bytes += bytes as u64;
        self.cache.send([Event::Filled(task.hold.id)]);
        self.in_flight.start(task.block);
        self.end_fetch(task, first, Ok(crcs));
    }
}

/// The pieces of the memory that a fetch has filled, and the checksums of their sectors.
pub(super) type Fetched = (Vec<SpanMut>, Vec<u32>);

/// The use of fetched bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Use {
    /// They stay in memory for later readers.
    Cache,
    /// They are sent to one reader.
    Reply,
}

/// The memory that a fetch fills.
pub(super) enum Destination<'a> {
    /// A new buffer for these bytes, which lives as long as the reply.
    Buffer(&'a BlockRange, Use),
    /// The pages of a block. The fetch shrinks as its first bytes become valid.
    Block(&'a FetchTask, &'a mut Fetch),
}

impl Destination<'_> {
    /// The missing bytes, as offsets in the file.
    pub(super) fn range(&self) -> Range<u64> {
        let (block_start, Range { start, end }) = match self {
            Self::Buffer(wanted, _) => (wanted.block_start, wanted.range.clone()),
            Self::Block(task, fetch) => (task.block_start, fetch.bytes()),
        };
        block_start + u64::from(start)..block_start + u64::from(end)
    }

    /// The memory of the missing bytes, for one attempt.
    pub(super) fn span(&self) -> Result<SpanMut, Failure> {
        match self {
            Self::Buffer(wanted, _) => Ok(SpanMut::from(vec![0; wanted.range.len()])),
            Self::Block(task, fetch) => task.span(&fetch.bytes()),
        }
    }

    pub(super) fn purpose(&self) -> Use {
        match self {
            Self::Buffer(_, purpose) => *purpose,
            Self::Block(..) => Use::Cache,
        }
    }
}

/// A fetch into a block.
pub(super) struct FetchTask {
    pub(super) file: Rc<AttachedFile>,
    block: BlockId,
    pub(super) block_start: u64,
    memory: Memory,
    pub(super) hold: Hold,
    /// A file in a disk tier that has the bytes.
    disk_file: Option<Rc<DiskFile>>,
}

impl FetchTask {
    fn new(file: &Rc<AttachedFile>, wanted: &BlockRange, memory: Memory, hold: Hold) -> Self {
        let BlockRange { block, block_start, .. } = *wanted;
        Self { file: Rc::clone(file), block, block_start, memory, hold, disk_file: None }
    }

    /// The memory of a range whose pages are allocated.
    pub(super) fn span(&self, range: &Range<u32>) -> Result<SpanMut, Failure> {
        let span = self.memory.span_mut(range.start as usize..range.end as usize);
        span.map_err(|error| Failure::new(Status::Internal, format!("{error}: grains {range:?} of {}", self.block)))
    }
}

/// Splits a range into pieces of at most `bytes`.
pub(crate) fn pieces(range: Range<u32>, bytes: u32) -> impl Iterator<Item = Range<u32>> {
    let Range { start, end } = range;
    (start..end).step_by(bytes as usize).map(move |at| at..at.saturating_add(bytes).min(end))
}

/// The failure of a read from a file on this machine. If only this worker cannot read it, another one can.
fn read_failure(error: &std::io::Error, path: &str) -> Failure {
    let is_canceled = error.raw_os_error() == Some(Errno::CANCELED.raw_os_error());
    if is_canceled || error.kind() == std::io::ErrorKind::BrokenPipe {
        // The I/O queue is closed.
        return stopping();
    }
    let is_busy = error.kind() == std::io::ErrorKind::ResourceBusy;
    let status = if is_busy { Status::Busy } else { Status::UnderStore };
    Failure::new(status, format!("{READING} {path}: {error}"))
}

pub(super) fn keeps_being_freed(file: &AttachedFile) -> Failure {
    Failure::new(Status::NoSpace, format!("{} is freed again and again while it is being cached", file.claims.path))
}

/// The failure for an error of an open file. A file that is missing now existed when it was opened, so it has changed.
fn changed_if_missing(file: &AttachedFile, error: &citius_understore::Error) -> Failure {
    if error.is_not_found() { version_changed(file) } else { error.to_failure(READING, &file.claims.path) }
}

fn version_changed(file: &AttachedFile) -> Failure {
    Failure::new(
        Status::VersionChanged,
        format!("{READING} {}: changed in the under-store since it was opened; open it again", file.claims.path),
    )
}

/// The failure for a block that is not in memory and has no copy in an under-store.
pub(super) fn no_source_failure(file: &AttachedFile, block: BlockId) -> Failure {
    match file.claims.origin {
        Origin::Writer { .. } => {
            Failure::new(Status::NotFound, format!("block {} of {} is not written yet", block.index, file.claims.path))
        }
        Origin::Memory { .. } | Origin::Backlog { .. } | Origin::UnderStore { .. } | Origin::Handover(_) => {
            Failure::new(
                Status::DataLost,
                format!("{} was only in memory and is lost: delete it or write it again", file.claims.path),
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_tile_a_range() {
        assert_eq!(pieces(0..10, 4).collect::<Vec<_>>(), [0..4, 4..8, 8..10]);
        assert_eq!(pieces(8..8, 4).count(), 0);
    }
}
