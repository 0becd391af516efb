//! Reads of an open file through mapped memory. A block is mapped once, when [`crate::read::ahead::method`] chooses to
//! or a view needs it. `file_map` maps all blocks of a file side by side, and `recall` gives blocks back to their worker.

mod file_map;
mod recall;

use crate::calls::retry::Retry;
use crate::client::ClientInner;
use crate::error::Error;
use crate::mapped::blocks::Slot;
use crate::mapped::mapping::{MapError, MappedBlock};
use crate::mapped::view::View;
use crate::read::ahead::method::{BlockRead, MAP_BYTES_MIN, ReadMethod};
use crate::read::ahead::planner::Outlook;
use crate::read::file::{AsyncFile, FileState};
use crate::read::version::Version;
use crate::read::version::dispatch::{Target, Tracked, dispatch};
use crate::read::version::requests::{MapRequest, ReadRequest};
use crate::stats::add;
use citius_rpc::{Deadline, Fault, Server, boxed, note_store_wait, waiting_for};
use citius_wire::units::SECTOR_BYTES;
use citius_wire::{MapMode, Mapped, ReadMode, ReadType, Status};
use core::fmt;
use core::pin::pin;
use rustix::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

/// How long a read waits for workers to say whether they hold all of a block.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a read of a small part of a block waits for the rest of it. Mapping saves two copies, but beyond this time
/// the under-store is the limit, so the reader takes its bytes through the socket as they arrive.
const REST_OF_BLOCK_TIMEOUT: Duration = Duration::from_millis(250);

/// The time limits of one read.
pub(crate) struct TimeBudget {
    deadline: Deadline,
    /// Time limit for asking whether blocks are complete.
    probe_deadline: Deadline,
    /// Whether a block was not mapped in time. The read then waits for no other block, and reads through sockets get
    /// the time limit of a transfer, because the requested bytes may be queued behind the rest of that block.
    is_block_late: bool,
}

impl TimeBudget {
    pub(crate) fn new(client: &ClientInner) -> Self {
        Self { deadline: client.deadline(), probe_deadline: client.deadline_after(PROBE_TIMEOUT), is_block_late: false }
    }

    /// Restarts both limits after part of the read completed.
    pub(crate) fn restart(&mut self) {
        (self.deadline, self.probe_deadline) = (self.deadline.renewed(), self.probe_deadline.renewed());
    }

    /// The deadline for reading through sockets.
    pub(crate) fn socket_deadline(&self, client: &ClientInner) -> Deadline {
        if self.is_block_late { client.transfer_deadline() } else { self.deadline }
    }
}

/// The part of a read that falls into one block.
pub(crate) struct BlockSpan<'a> {
    pub(crate) index: u32,
    /// Offset in the file, in bytes.
    pub(crate) offset: u64,
    pub(crate) buffer: &'a mut [u8],
    pub(crate) sequence_bytes: u64,
}

/// The result of reading from mapped memory.
pub(crate) enum MappedRead {
    /// All bytes were read.
    Done,
    /// A sector did not match its checksum. The block is unmapped, and the worker must fetch the data again.
    Corrupt,
    /// The block is not mapped; read through the socket.
    Unmapped,
}

impl AsyncFile {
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
}

impl FileState {
    /// Reads a span from mapped memory. Maps its block first if that is worthwhile.
    pub(crate) async fn read_mapped(
        self: &Arc<Self>,
        version: &Version,
        span: &mut BlockSpan<'_>,
        budget: &mut TimeBudget,
    ) -> Result<MappedRead, Error> {
        if !self.may_map(version) {
            return Ok(MappedRead::Unmapped);
        }
        let Some(slot) = version.slots.get_or_make(span.index, &self.client.blocks) else {
            return Ok(MappedRead::Unmapped);
        };
        let block = match slot.block() {
            Some(block) => block,
            None => match self.map_if_worthwhile(version, span, slot, budget).await {
                Ok(Some(block)) => block,
                Ok(None) => return Ok(MappedRead::Unmapped),
                Err(error) if can_read_inline(error.status()) => {
                    slot.is_unmappable.set(true);
                    return Ok(MappedRead::Unmapped);
                }
                Err(error) => return Err(error),
            },
        };
        let start = (span.offset % u64::from(version.info.block_bytes)) as u32;
        match block.copy(start, span.buffer) {
            Ok(_) => Ok(MappedRead::Done),
            Err(_) => {
                add(&self.client.stats.refetches, 1);
                slot.unmap(&block);
                Ok(MappedRead::Corrupt)
            }
        }
    }

    /// Maps the block of a span if the access pattern makes that worthwhile.
    async fn map_if_worthwhile(
        self: &Arc<Self>,
        version: &Version,
        span: &BlockSpan<'_>,
        slot: &Arc<Slot>,
        budget: &mut TimeBudget,
    ) -> Result<Option<Arc<MappedBlock>>, Error> {
        let length = span.buffer.len() as u64;
        let (reads, read_bytes) = slot.count_read(length);
        let block_bytes = u64::from(version.block_length(span.index));
        let read = BlockRead { block_bytes, length, sequence_bytes: span.sequence_bytes, reads, read_bytes };
        let method = read.read_method();
        budget.is_block_late |= slot.is_late.get();
        if method == ReadMethod::Inline
            || version.should_stay_packed(reads)
            || slot.is_unmappable.get()
            || !self.is_local(version, span.index, budget.deadline).await?
        {
            return Ok(None);
        }
        let method = match method {
            _ if method.completes() && !self.try_complete(version, span.index, &read) => read.method_without_fetch(),
            ReadMethod::CompleteAndMap if budget.is_block_late => ReadMethod::MapIfComplete { completes: true },
            method => method,
        };
        if method == ReadMethod::Inline {
            return Ok(None);
        }
        if let ReadMethod::MapIfComplete { completes } = method {
            let mapped = self.map_if_complete(version, span.index, slot, budget.probe_deadline).await;
            if mapped.is_none() && completes {
                self.map_in_background(span.index);
            }
            return Ok(mapped);
        }
        // Keeps half of the time for the rest of the read, and for reading through the socket if mapping fails.
        let half = budget.deadline.remaining().unwrap_or_default() / 2;
        let deadline =
            self.client.deadline_after(if read.is_large_part() { half } else { half.min(REST_OF_BLOCK_TIMEOUT) });
        let mut mapped = self.map_block(version, span.index, slot, deadline).await;
        if mapped.as_ref().is_err_and(|error| error.status() == Status::NoSpace)
            && self.client.blocks.unmap_idle(&self.client.stats)
        {
            mapped = self.map_block(version, span.index, slot, deadline).await;
        }
        if mapped.as_ref().is_err_and(|error| error.status() == Status::TimedOut || error.status().is_retryable()) {
            note_store_wait(Server::Worker, REST_OF_BLOCK_TIMEOUT.as_micros() as u64);
            slot.is_late.set(true);
            budget.is_block_late = true;
            self.map_in_background(span.index);
            return Ok(None);
        }
        mapped.map(Some)
    }

    /// See [`AsyncFile::view`].
    async fn view(
        self: &Arc<Self>,
        version: &Version,
        offset: u64,
        length: usize,
        deadline: Deadline,
    ) -> Result<View, Error> {
        let left = version.info.length.saturating_sub(offset);
        if left == 0 || length == 0 {
            return Ok(View::empty());
        }
        let block_bytes = u64::from(version.info.block_bytes);
        let index = (offset / block_bytes) as u32;
        let start = (offset % block_bytes) as usize;
        let end = start + (version.block_end(offset) - offset).min(length as u64) as usize;
        let no_view = |why: &str| Error::new(Status::Unsupported, format!("cannot map: {why}; use a read instead"));
        if !self.client.config.map {
            return Err(no_view("mapping is turned off in this client's configuration"));
        }
        let Some(slot) = version.slots.get_or_make(index, &self.client.blocks) else {
            return Err(no_view("the block lies beyond the number of blocks that can be mapped"));
        };
        slot.is_viewed.set(true);
        let mut is_second = false;
        loop {
            let block = match slot.block() {
                Some(block) => block,
                None => self.retry_while_busy(deadline, || self.map_block(version, index, slot, deadline)).await?,
            };
            if !block.show_to_forks() {
                slot.unmap(&block);
                continue;
            }
            match block.view(start..end).map(|(_, touch)| touch) {
                Ok(touch) => {
                    self.note_mapped_read(version, offset..offset + (end - start) as u64, touch);
                    return Ok(View::new(block, start..end, touch));
                }
                Err(bad) => {
                    slot.unmap(&block);
                    let at = u64::from(index) * block_bytes + u64::from(bad.start);
                    if core::mem::replace(&mut is_second, true) {
                        let message = format!(
                            "the sector at offset {at} does not match its checksum, even after fetching it again"
                        );
                        return Err(Error::new(Status::Corrupt, message));
                    }
                    add(&self.client.stats.refetches, 1);
                    self.refetch(version, at, deadline).await?;
                }
            }
        }
    }

    /// See [`AsyncFile::view_if_worthwhile`].
    async fn view_if_worthwhile(
        self: &Arc<Self>,
        version: &Version,
        offset: u64,
        length: usize,
        deadline: Deadline,
    ) -> Result<Option<View>, Error> {
        let wanted = version.info.length.saturating_sub(offset).min(length as u64);
        if wanted == 0 || version.should_stay_packed(1) || !self.may_map(version) {
            return Ok(None);
        }
        let index = version.block_index(offset);
        let Some(slot) = version.slots.get_or_make(index, &self.client.blocks) else { return Ok(None) };
        let in_block = wanted.min(version.block_end(offset) - offset);
        // Judged as a first read, and not counted: the read that may follow counts itself.
        let block_bytes = version.block_length(index).into();
        let read = BlockRead { block_bytes, length: in_block, sequence_bytes: 0, reads: 1, read_bytes: in_block };
        let method = read.read_method();
        if method == ReadMethod::Inline || slot.is_unmappable.get() || !self.is_local(version, index, deadline).await? {
            return Ok(None);
        }
        if method.completes() {
            self.note_read(version, &(offset..offset + in_block), Outlook::NeededUntil(offset + wanted));
        }
        if !(method.completes() && self.try_complete(version, index, &read))
            && slot.block().is_none()
            && self.map_if_complete(version, index, slot, self.client.deadline_after(PROBE_TIMEOUT)).await.is_none()
        {
            return Ok(None);
        }
        match self.view(version, offset, length, deadline).await {
            Err(error) if can_read_inline(error.status()) => Ok(None),
            viewed => viewed.map(Some),
        }
    }

    /// See [`AsyncFile::view_if_cached`].
    #[boxed]
    pub(crate) async fn map_if_cached(&self, version: &Version, offset: u64, length: u64) -> Option<Arc<MappedBlock>> {
        let index = version.block_index(offset);
        let deadline = self.client.deadline_after(PROBE_TIMEOUT);
        let may_map = self.may_map(version) && length > 0;
        if !may_map || version.should_stay_packed(1) || u64::from(version.block_length(index)) <= MAP_BYTES_MIN {
            return None;
        }
        let slot = version.slots.get_or_make(index, &self.client.blocks).filter(|slot| !slot.is_unmappable.get())?;
        if !self.is_local(version, index, deadline).await.ok()? {
            return None;
        }
        self.map_if_complete(version, index, slot, deadline).await
    }

    /// Has the worker fetch a corrupt sector again, so that its block is intact when it is mapped next.
    #[boxed]
    async fn refetch(&self, version: &Version, at: u64, deadline: Deadline) -> Result<(), Error> {
        debug_assert!(at.is_multiple_of(SECTOR_BYTES as u64));
        let mut sector = [0; SECTOR_BYTES];
        let length = (version.block_end(at) - at).min(SECTOR_BYTES as u64) as usize;
        let request = ReadRequest::new(&self.client.stats, version, at, &mut sector[..length], ReadMode::Refetch);
        dispatch(&self.client, version, vec![Tracked::new(request)], deadline).await.map(drop)
    }

    /// Maps a block, unless another call has done so. If another call is doing so, waits for it and returns its
    /// result, also if that is an error. If each call tried in turn instead, the last one would wait for as many
    /// timeouts of an unavailable store as there are readers.
    async fn map_block(
        &self,
        version: &Version,
        index: u32,
        slot: &Arc<Slot>,
        deadline: Deadline,
    ) -> Result<Arc<MappedBlock>, Error> {
        let runtime = self.client.config.runtime;
        let asked = runtime.now();
        let Some(mut last_failure) = deadline.timeout(waiting_for(Server::Worker, slot.map_lock.lock())).await else {
            let message = format!("block {index} was not mapped within {:?}", deadline.allowed());
            return Err(Error::new(Status::TimedOut, message));
        };
        // The time at the lock was spent on the same block, by another call.
        let explain_wait = || note_store_wait(Server::Worker, if slot.was_fetched.get() { u64::MAX } else { 0 });
        if let Some(block) = slot.block() {
            explain_wait();
            return Ok(block);
        }
        if let Some((_, error)) = last_failure.as_ref().filter(|(failed, _)| *failed >= asked) {
            return Err(error.clone());
        }
        *last_failure = None;
        let request = pin!(self.request_map(version, index, slot, MapMode::Complete, deadline));
        let (mapped, spent) = self.client.timed(request).await;
        slot.was_fetched.set(spent.waits.store_us > 0);
        explain_wait();
        let absent =
            || Error::new(Status::Unsupported, "cannot map: the worker of this host has no copy; use a read instead");
        mapped.and_then(|block| block.ok_or_else(absent)).inspect_err(|error| {
            // A timeout of this call says nothing about calls with later deadlines.
            if deadline.remaining().is_some() {
                *last_failure = Some((runtime.now(), error.clone()));
            }
        })
    }

    /// Maps a block if its worker holds all of it and says so before the deadline, and no other call is mapping it.
    /// Errors are ignored: if they matter, the read itself will fail.
    async fn map_if_complete(
        &self,
        version: &Version,
        index: u32,
        slot: &Arc<Slot>,
        deadline: Deadline,
    ) -> Option<Arc<MappedBlock>> {
        deadline.remaining()?;
        // A call that holds the lock may be waiting for missing parts of the block.
        let _map_lock = slot.map_lock.try_lock()?;
        match slot.block() {
            Some(block) => Some(block),
            None => self.request_map(version, index, slot, MapMode::Resident, deadline).await.ok().flatten(),
        }
    }

    /// Maps a block. Returns `None` if the worker does not hold all of it in [`MapMode::Resident`], or makes no extra
    /// copy of it. The caller holds `map_lock`.
    async fn request_map(
        &self,
        version: &Version,
        index: u32,
        slot: &Arc<Slot>,
        mode: MapMode,
        deadline: Deadline,
    ) -> Result<Option<Arc<MappedBlock>>, Error> {
        let copier = version.local_copier(&*version.routes(&self.client, deadline).await?, index);
        let mode = if copier.is_some() && mode == MapMode::Complete { MapMode::CopyIfRoom } else { mode };
        let target = copier.map_or(Target::Block(index), |worker| Target::Copy(worker, index));
        let request = MapRequest { index, mode, target, mapped: Ok(None) };
        let Some((descriptor, mapped)) = self.request_memory(version, request, deadline).await? else {
            return Ok(None);
        };
        let mut block = MappedBlock::new(&descriptor, mapped.offset, mapped.length, mapped.crcs)
            .map_err(|error| map_error(error, format_args!("block {index}")))?;
        if !slot.is_viewed.get() {
            block.hide_from_forks();
        }
        add(&self.client.stats.maps, 1);
        let block = Arc::new(block);
        self.client.blocks.insert(slot, block.clone(), &self.client.stats);
        let routes = version.routes(&self.client, deadline).await?;
        if let Some(holder) = target.shard(&routes, version).filter(|holder| routes.is_local(*holder)) {
            self.client.listen_for_recalls(routes.peer(holder, &self.client.peers));
        }
        Ok(Some(block))
    }

    /// For callers that cannot do without a mapping.
    async fn retry_while_busy<T, Attempt: Future<Output = Result<T, Error>>>(
        &self,
        deadline: Deadline,
        attempt: impl Fn() -> Attempt,
    ) -> Result<T, Error> {
        let mut retry = Retry::new(deadline, &self.client);
        loop {
            match attempt().await {
                Err(busy) if busy.status() == Status::Busy => retry.wait(busy).await?,
                result => return result,
            }
        }
    }

    /// Asks a worker for the memory of a block, which has the length that the file's metadata says.
    #[boxed]
    async fn request_memory(
        &self,
        version: &Version,
        request: MapRequest,
        deadline: Deadline,
    ) -> Result<Option<(OwnedFd, Mapped)>, Error> {
        let index = request.index;
        let mut requests = dispatch(&self.client, version, vec![Tracked::new(request)], deadline).await?;
        let memory = requests.pop().map_or(Ok(None), |request| request.mapped)?;
        if memory.as_ref().is_some_and(|(_, mapped)| mapped.length != version.block_length(index)) {
            let fault = Fault::Unexpected("it mapped a block with another length than the file's");
            return Err(Error::from_fault(fault, "its worker"));
        }
        Ok(memory)
    }

    /// Whether reads may map blocks, which caches them.
    fn may_map(&self, version: &Version) -> bool {
        self.client.config.map && version.read_type != ReadType::NoCache
    }

    /// Whether a worker whose Unix socket is used owns a block, or may copy it.
    async fn is_local(&self, version: &Version, index: u32, deadline: Deadline) -> Result<bool, Error> {
        let routes = version.routes(&self.client, deadline).await?;
        Ok(routes.local_member().is_some() && (version.may_be_copied() || version.has_local_owner(&routes, index)))
    }

    /// Maps a block ahead of its reader. Errors are ignored, since the reader will meet them.
    pub(crate) fn map_in_background(self: &Arc<Self>, index: u32) {
        // If the lock is held, another call is mapping the block already.
        let is_wanted = |slot: &&Arc<Slot>| {
            !slot.is_unmappable.get() && slot.try_read().is_none() && slot.map_lock.try_lock().is_some()
        };
        if self.current().slots.get_or_make(index, &self.client.blocks).filter(is_wanted).is_none() {
            return;
        }
        let file = Arc::clone(self);
        drop(self.client.config.runtime.spawn(Box::pin(async move {
            let (version, deadline) = (file.current(), file.client.transfer_deadline());
            let Some(slot) = version.slots.get_or_make(index, &file.client.blocks).filter(is_wanted) else { return };
            let is_local = file.is_local(version, index, deadline).await.unwrap_or(false);
            if is_local && file.map_block(version, index, slot, deadline).await.is_ok() {
                add(&file.client.stats.readaheads, 1);
            }
        })));
    }
}

/// The error if `what` cannot be mapped.
fn map_error(error: MapError, what: impl fmt::Display) -> Error {
    match error {
        MapError::Kernel(error) => Error::new(
            Status::Unsupported,
            format!("the kernel cannot map {what}: {error}; vm.max_map_count may be too low"),
        ),
        error @ MapError::Invalid(_) => Error::new(Status::Protocol, error.to_string()),
    }
}

/// Whether a block that could not be mapped may still be read through the socket.
fn can_read_inline(status: Status) -> bool {
    matches!(status, Status::Unsupported | Status::NoSpace)
}
