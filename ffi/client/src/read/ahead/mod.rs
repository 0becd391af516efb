//! Read-ahead within a file, shared by all client APIs. The client does the predicting, because a worker's shard sees
//! only the reads of its own blocks.
//!
//! - `pattern` and `skips` decide which bytes to fetch ahead, and `shares` how many for each file. They do no I/O.
//! - `method` decides whether a reader on the worker's host should wait for the whole block and map it. It does no I/O.
//! - `map_queue` maps upcoming blocks in the background.
//!
//! Read-ahead ignores errors. They show up when the bytes are read.
//!
//! Expected cost: read-ahead adds no work to a read of bytes that are already mapped and verified. Any other read takes
//! one lock. A long sequential scan sends one prefetch request per 16 MiB.

pub(crate) mod map_queue;
pub(crate) mod method;
mod pattern;
pub(crate) mod shares;
mod skips;

pub(crate) use pattern::{Outlook, Pattern};

use crate::mapped::mapping::Touch;
use crate::read::dispatch::{ShardRequest, Tracked, dispatch};
use crate::read::file::{AsyncFile, FileState};
use crate::read::shard_requests::{load_at_owner, read_ahead};
use crate::read::version::Version;
use citius_wire::units::GRAIN_BYTES;
use citius_wire::{LoadReason, Persistence, ReadType};
use core::ops::Range;
use pattern::{Forecast, Horizon};
use std::sync::Arc;
use std::time::Duration;

/// The read-ahead of all files of a client is limited to the workers' memory divided by this number.
const MEMORY_PARTS: u64 = 4;
/// A read that takes at least this long counts as a wait for a slow under-store, where fetching ahead pays off.
pub(crate) const SLOW_READ_MIN: Duration = Duration::from_millis(4);
/// A window advances in steps of at least this size, because under-stores bill each request. `STEP_BYTES_MAX` is the
/// largest request that a worker sends.
const STEP_BYTES_MIN: u64 = 256 << 10;
const STEP_BYTES_MAX: u64 = 16 << 20;
/// A long window advances in about this many steps, because each step in flight takes a connection.
const LONG_WINDOW_STEPS: u64 = 16;

/// The size of the steps in which a window advances.
fn step_of(window_bytes: u64) -> u64 {
    let step = (window_bytes / 4).next_power_of_two().clamp(STEP_BYTES_MIN, STEP_BYTES_MAX);
    step.max((window_bytes / LONG_WINDOW_STEPS).next_power_of_two())
}

/// How far a reader has come, which decides whether the rest of its block is fetched.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Progress {
    /// The length in bytes of the sequential run that the read continues, or 0 if there is none.
    pub(crate) sequence_bytes: u64,
    /// Whether the read-ahead of other files has left no room for the whole block, whose beginning may be evicted by now.
    pub(crate) is_crowded: bool,
}

impl AsyncFile {
    /// Asks the workers to prefetch a byte range in the background, unless the read type is `no-cache` or the file
    /// exists only in memory. Use it when the file format tells you what will be read next. Errors are reported only
    /// when the range is read.
    pub fn read_ahead(&self, range: Range<u64>) {
        self.0.send_in_background(requests_for(self.0.current(), range), None);
    }
}

impl FileState {
    /// Records a read within one block, and starts read-ahead.
    pub(crate) fn note_read(self: &Arc<Self>, version: &Version, read: &Range<u64>, outlook: Outlook) -> Progress {
        if version.read_type == ReadType::NoCache || read.end - read.start == version.info.length {
            return Progress::default();
        }
        let index = version.block_index(read.start);
        let now = || self.client.config.runtime.now();
        let total_bytes = self.client.memory_bytes() / MEMORY_PARTS;
        let mut pattern = self.pattern.lock();
        let horizon = self.horizon(version, read, pattern.share_bytes.unwrap_or(total_bytes));
        let Forecast { ahead, sequence_bytes } = pattern.record(read, outlook, horizon, now);
        let room_bytes = horizon.near.min(horizon.far).saturating_sub(read.end);
        let skipped = if version.may_prefetch { pattern.skips.record(read, room_bytes, now) } else { Vec::new() };
        let is_remote_miss = sequence_bytes == 0 && version.may_prefetch && !version.is_mapped(index);
        let wants_block = is_remote_miss && pattern.record_miss(read.start, index, version.info.length);
        if read.end >= version.info.length && sequence_bytes > 0 {
            self.client.read_ahead_shares.lock().leave(self);
        } else if !ahead.is_empty() {
            // The part of the block that has been read counts too, because it is evicted only with the rest.
            let block_start = u64::from(index) * horizon.block_bytes;
            pattern.share_bytes = self.share(ahead.end.min(version.info.length) - block_start, total_bytes);
        }
        if pattern.share_bytes.is_some_and(|bytes| bytes < version.block_length(index).into()) {
            pattern.crowded_block = Some(index);
        }
        let is_crowded = pattern.crowded_block == Some(index);
        drop(pattern);
        if wants_block {
            self.send_in_background(vec![load_at_owner(index, LoadReason::Speculative)], None);
        }
        self.send_in_background(skipped.into_iter().flat_map(|range| requests_for(version, range)).collect(), None);
        if !ahead.is_empty() {
            // Do not memory-map upcoming blocks if the bytes are being streamed. The receiver may be slow, and the
            // worker cannot evict a block while it is mapped.
            if !matches!(outlook, Outlook::StreamedUntil(_)) {
                self.map_blocks(version, index + 1, ahead.end.min(horizon.near));
            }
            self.send_in_background(requests_for(version, ahead.clone()), Some(ahead));
        }
        Progress { sequence_bytes, is_crowded }
    }

    fn horizon(&self, version: &Version, read: &Range<u64>, share_bytes: u64) -> Horizon {
        let blocks_ahead = u64::from(self.client.config.readahead_blocks);
        let block_bytes = u64::from(version.info.block_bytes);
        let near = (u64::from(version.block_index(read.start)) + 1 + blocks_ahead) * block_bytes;
        // The size of the memory is 0 (unknown) until the client has fetched the list of workers.
        let far = match share_bytes {
            0 => near,
            bytes if blocks_ahead == 0 => near.min(read.end + bytes),
            bytes => read.end + bytes,
        };
        Horizon { near, far, block_bytes, is_behind_kernel: self.client.config.is_posix_mount() }
    }

    /// Records the memory that this file's read-ahead needs. Returns its share of the memory, unless that is all of it.
    fn share(self: &Arc<Self>, needed_bytes: u64, total_bytes: u64) -> Option<u64> {
        let now = self.client.config.runtime.now();
        let bytes = self.client.read_ahead_shares.lock().record(self, needed_bytes, total_bytes, now);
        // With less than a step, the file would fetch nothing ahead, and never learn of a larger share.
        Some(bytes.max(STEP_BYTES_MIN)).filter(|bytes| *bytes < total_bytes)
    }

    /// As `note_read`, for a read from mapped memory. Only the first access to each aligned 32 KiB range (a grain) is
    /// recorded, and it counts as a read of that whole range.
    #[inline]
    pub(crate) fn note_mapped_read(self: &Arc<Self>, version: &Version, read: Range<u64>, touch: Touch) {
        if touch == Touch::First {
            let grain = GRAIN_BYTES as u64;
            self.note_read(version, &(read.start / grain * grain..read.end.next_multiple_of(grain)), Outlook::Unknown);
        }
    }

    /// Queues blocks to be memory-mapped in the background, from block `first` up to the byte offset `end`. If a block
    /// belongs to a worker on another host, mapping it can make an extra copy on this host.
    fn map_blocks(self: &Arc<Self>, version: &Version, first: u32, end: u64) {
        let routes = self.client.rings.newest();
        if !self.client.config.map || routes.as_ref().is_some_and(|routes| routes.local_member().is_none()) {
            return;
        }
        let beyond = if end >= version.info.length { version.block_count() } else { version.block_index(end) };
        for index in (first..beyond).filter(|index| !version.is_mapped(*index)) {
            // A short last block is not worth mapping, except to copy it here so that this host has the whole file.
            let is_copy = || routes.as_ref().is_some_and(|routes| version.local_copier(routes, index).is_some());
            if u64::from(version.block_length(index)) >= method::MAP_BYTES_MIN || is_copy() {
                self.client.map_queue.push(self, index);
            }
        }
    }

    /// Sends requests, which may be those for the range of a `forecast`.
    fn send_in_background<R: ShardRequest + 'static>(
        self: &Arc<Self>,
        requests: Vec<Tracked<R>>,
        forecast: Option<Range<u64>>,
    ) {
        let answered = move |file: &Self| forecast.iter().for_each(|range| file.pattern.lock().record_answer(range));
        if requests.is_empty() {
            return answered(self);
        }
        let file = Arc::clone(self);
        drop(self.client.config.runtime.spawn(Box::pin(async move {
            drop(dispatch(&file.client, file.current(), requests, file.client.deadline()).await);
            answered(&file);
        })));
    }
}

/// The requests that fetch a range ahead.
fn requests_for(version: &Version, range: Range<u64>) -> Vec<Tracked<impl ShardRequest + 'static + use<>>> {
    let mut requests = Vec::new();
    if version.read_type == ReadType::NoCache || version.info.persistence == Persistence::MemoryOnly {
        return requests;
    }
    let mut offset = range.start;
    while offset < range.end.min(version.info.length) {
        let index = version.block_index(offset);
        let length = (version.block_end(offset).min(range.end) - offset) as u32;
        if !version.is_mapped(index) {
            requests.push(read_ahead(index, offset, length));
        }
        offset += u64::from(length);
    }
    requests
}
