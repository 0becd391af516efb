//! Read-ahead, shared by all client APIs. The client does the predicting, because a worker's shard sees only the reads of
//! its own blocks.
//!
//! - `planner/` decides which bytes and files to fetch ahead, within one credit. It does no I/O.
//! - `method` decides whether a reader on the worker's host should wait for the whole block and map it. It does no I/O.
//! - `opening` reads a small file whole when a POSIX mount opens it, and finds out whether that was of use.
//! - `other_files` lists and loads the small files that the planner chooses.
//!
//! Read-ahead ignores errors. They show up when the bytes are read.
//!
//! Expected cost: read-ahead adds no work to a read of bytes that are already mapped and verified. Any other read takes
//! one lock. A long sequential scan sends a request for each 8 or 16 MiB, and up to four times as many while it waits for
//! the store.

pub(crate) mod method;
pub(crate) mod opening;
mod other_files;
pub(crate) mod planner;

use crate::mapped::mapping::Touch;
use crate::read::file::{AsyncFile, FileState};
use crate::read::version::Version;
use crate::read::version::dispatch::{ShardRequest, Tracked, dispatch};
use crate::read::version::requests::{load_at_owner, read_ahead};
use citius_rpc::race;
use citius_wire::{LoadReason, Persistence, ReadType};
use core::ops::Range;
use core::sync::atomic::Ordering;
use futures::FutureExt;
use method::BlockRead;
use planner::{Conditions, Outlook, Plan, whole_grains};
use std::sync::Arc;

/// The read-ahead of all files of a client is limited to the workers' memory divided by this number.
const MEMORY_PARTS: u64 = 4;

impl AsyncFile {
    /// Asks the workers to prefetch a byte range in the background, unless the read type is `no-cache` or the file
    /// exists only in memory. Use it when the file format tells you what will be read next. Errors are reported only
    /// when the range is read.
    pub fn read_ahead(&self, range: Range<u64>) {
        // It is no guess, so it keeps the file open.
        let handle = self.clone();
        self.0.send_in_background(requests_for(self.0.current(), range), move |_| drop(handle));
    }
}

impl FileState {
    /// Records a read within one block, and starts read-ahead. Returns [`Plan::sequence_bytes`].
    pub(crate) fn note_read(self: &Arc<Self>, version: &Version, read: &Range<u64>, outlook: Outlook) -> u64 {
        if version.read_type == ReadType::NoCache || read.end - read.start == version.info.length {
            return 0;
        }
        let index = version.block_index(read.start);
        let at =
            Conditions { has_waited: version.has_waited.swap(false, Ordering::Relaxed), ..self.conditions(version) };
        let Plan { ranges, advance, mappable_until, wants_block, sequence_bytes } =
            self.client.planner.plan(&mut self.stream.lock(), read, outlook, &at, || self.client.config.runtime.now());
        if wants_block && !version.is_mapped(index) {
            self.send_in_background(vec![load_at_owner(index, LoadReason::Speculative)], |_| {});
        }
        if mappable_until > read.end {
            self.map_blocks(version, index + 1, mappable_until);
        }
        let requests = ranges.into_iter().flat_map(|range| requests_for(version, range)).collect();
        self.send_in_background(requests, move |file| {
            if !advance.is_empty() {
                file.stream.lock().record_answer(&advance);
            }
        });
        sequence_bytes
    }

    /// Whether the credit pays for the rest of a block, after this read.
    pub(crate) fn try_complete(&self, version: &Version, index: u32, read: &BlockRead) -> bool {
        let (planner, at) = (&self.client.planner, self.conditions(version));
        planner.try_complete(&mut self.stream.lock(), index.into(), read, &at)
    }

    fn conditions(&self, version: &Version) -> Conditions {
        Conditions {
            file_bytes: version.info.length,
            block_bytes: version.info.block_bytes.into(),
            blocks_ahead: self.client.config.readahead_blocks.into(),
            memory_bytes: self.client.rings.memory_bytes() / MEMORY_PARTS,
            is_behind_kernel: self.client.config.is_posix_mount(),
            may_prefetch: version.may_prefetch,
            has_waited: false,
        }
    }

    /// As `note_read`, for a read from mapped memory. Only the first access to each aligned 32 KiB range (a grain) is
    /// recorded, and it counts as a read of that whole range.
    #[inline]
    pub(crate) fn note_mapped_read(self: &Arc<Self>, version: &Version, read: Range<u64>, touch: Touch) {
        if touch == Touch::First {
            let grains = whole_grains(&read);
            self.note_read(version, &(grains.start..grains.end.min(version.info.length)), Outlook::Unknown);
        }
    }

    /// Maps blocks in the background, from block `first` up to the byte offset `end`. If a block belongs to a worker on
    /// another host, mapping it can make an extra copy on this host.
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
                self.map_in_background(index);
            }
        }
    }

    /// Sends requests, and cancels them when the file is closed. Workers then drop those that still wait for their turn.
    fn send_in_background<R: ShardRequest + 'static>(
        self: &Arc<Self>,
        requests: Vec<Tracked<R>>,
        answered: impl FnOnce(&Self) + Send + 'static,
    ) {
        if requests.is_empty() {
            return answered(self);
        }
        let file = Arc::clone(self);
        drop(self.client.config.runtime.spawn(Box::pin(async move {
            let sent = dispatch(&file.client, file.current(), requests, file.client.deadline());
            race(file.until_closed(), sent.map(drop)).await;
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
