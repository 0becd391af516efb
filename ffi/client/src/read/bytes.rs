//! Reads bytes of an open file into the caller's buffers.
//!
//! ```text
//! read_at ──► every block mapped and verified? ── yes ──► copy          (no system call, no blocking, no allocation)
//!                      │ no
//!                      ▼
//!             for each block: mapped ──► verify, copy        worth mapping ──► map, verify, copy
//!                             else ──► split into pieces ──► dispatch to the owners, by TCP or Unix socket
//! ```

use crate::activity::counts::Bytes;
use crate::calls::retry::Retry;
use crate::config::READ_PIECE_BYTES;
use crate::error::Error;
use crate::read::ahead::planner::Outlook;
use crate::read::file::{AsyncFile, FileState};
use crate::read::mapped::{BlockSpan, MappedRead, TimeBudget};
use crate::read::version::Version;
use crate::read::version::dispatch::{Tracked, dispatch};
use crate::read::version::requests::{ReadRequest, split};
use citius_rpc::{Spent, boxed, yield_now};
use citius_wire::{CallKind, ReadMode, Status};
use core::pin::pin;
use core::sync::atomic::Ordering::{Acquire, Relaxed};
use std::sync::Arc;

impl AsyncFile {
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
}

impl FileState {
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
        if !version.is_pinned.load(Acquire) {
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
        let began = self.client.config.runtime.now();
        let count =
            self.counted(pin!(self.read_any_version(ranges)), |count| Some(*count.as_ref().unwrap_or(&0))).await?;
        self.record_read(count, began);
        Ok(count)
    }

    pub(crate) async fn read_any_version(self: &Arc<Self>, ranges: &mut [(u64, &mut [u8])]) -> Result<usize, Error> {
        // This repeats the loop of `with_version`, because the closure that it takes could not borrow the buffers.
        let mut retry = Retry::new(self.client.deadline(), &self.client);
        loop {
            let version = self.current();
            match self.read_version(version, ranges).await {
                Ok(count) if count == 0 || self.pin(version) => return Ok(count),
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
            if count > 0 && run.end - run.start > version.info.block_bytes.into() {
                // The ring tells the workers' memory, without which only a few blocks would be requested at once.
                version.routes(client, budget.socket_deadline(client)).await?;
            }
            let outlook = Outlook::NeededUntil(run.end);
            for (offset, buffer) in split(*offset, &mut buffer[..count], |offset| version.block_end(offset)) {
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
        let mode = match self.read_mapped(version, &mut span, budget).await? {
            MappedRead::Done => return Ok(()),
            MappedRead::Corrupt => ReadMode::Refetch,
            MappedRead::Unmapped => version.read_type.mode(),
        };
        requests.extend(ReadRequest::pieces(&self.client.stats, version, span.offset, span.buffer, mode));
        Ok(())
    }

    /// Runs a read and counts it. `length_of` gives the bytes in its result, or `None` if the caller has to read them
    /// in another way.
    pub(crate) async fn counted<F: Future + Unpin>(
        &self,
        read: F,
        length_of: fn(&F::Output) -> Option<usize>,
    ) -> F::Output {
        let (output, spent) = self.client.timed(read).await;
        match length_of(&output) {
            Some(length) => self.count_read(length, Some(spent)),
            None if spent.waits.store_us > 0 => self.count_read(0, Some(spent)),
            None => {}
        }
        output
    }

    /// Counts a read. `spent` is `None` for a short one from mapped memory.
    #[inline]
    pub(crate) fn count_read(&self, length: usize, spent: Option<Spent>) {
        let Some(counts) = self.client.counts() else { return };
        let (version, read) = (self.current(), length as u64);
        // A worker tells of all missed bytes of a block when it is mapped, and they are read only later.
        let taken = version.missed_bytes.try_update(Relaxed, Relaxed, |left| (left > 0).then(|| left - left.min(read)));
        let bytes = Bytes { read, missed: taken.unwrap_or(0).min(read), written: 0 };
        let key = (&version.directory, version.path.as_str());
        match spent {
            Some(spent) => counts.count(CallKind::Read, key, spent, bytes),
            None => counts.count_mapped(key, bytes),
        }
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
