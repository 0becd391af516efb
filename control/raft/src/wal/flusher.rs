//! The thread that writes the log. Each flush costs one `pwrite`; all that are queued share one `fdatasync`, and one
//! `pwrite` of the mark.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Receiver;

use super::chunks::{Chunks, OpenChunk};
use super::high_water_mark::{HighWaterMark, HighWaterMarkFile};
use crate::first_error::FirstError;
use crate::log::DoneCallback;

/// Beyond it, writers wait. Raft has only a few in flight.
pub(super) const FLUSHES_QUEUED_MAX: usize = 64;

/// Records on their way to the disk.
pub(super) struct Flush {
    /// The offset of the records, if they begin a new file.
    pub(super) new_chunk: Option<u64>,
    pub(super) records: Vec<u8>,
    pub(super) reached: HighWaterMark,
    /// Files that nothing needs once the records are durable, the oldest first.
    pub(super) obsolete_chunks: Vec<u64>,
    pub(super) done: DoneCallback,
}

pub(super) struct Progress {
    /// The offset up to which the log is on disk.
    pub(super) durable_end: AtomicU64,
    pub(super) syncs: AtomicU64,
}

pub(super) struct Flusher {
    pub(super) chunks: Chunks,
    pub(super) open: OpenChunk,
    pub(super) mark: HighWaterMarkFile,
    pub(super) progress: Arc<Progress>,
    pub(super) first_error: Arc<FirstError>,
}

impl Flusher {
    /// Runs until the queue is closed and empty.
    pub(super) fn run(mut self, queue: &Receiver<Flush>) {
        let mut group = Vec::new();
        while let Ok(first) = queue.recv() {
            group.push(first);
            group.extend(queue.try_iter().take(FLUSHES_QUEUED_MAX));
            if let Err(error) = self.first_error.check().and_then(|()| self.write(&group)) {
                self.first_error.record("write and sync the log", error);
            }
            let mut obsolete = Vec::new();
            for flush in group.drain(..) {
                (flush.done)(self.first_error.check());
                obsolete.extend(flush.obsolete_chunks);
            }
            let remove = |()| obsolete.into_iter().try_for_each(|start| self.chunks.remove(start));
            if let Err(error) = self.first_error.check().and_then(remove) {
                self.first_error.record("remove a file of the log", error);
            }
        }
        // If this fails, the next start does it.
        drop(self.open.trim());
    }

    fn write(&mut self, group: &[Flush]) -> io::Result<()> {
        for flush in group {
            if let Some(start) = flush.new_chunk {
                self.open.sync()?;
                self.open = self.chunks.open(start, 0)?;
            }
            self.open.append(&flush.records)?;
        }
        self.open.sync()?;
        let reached = group.last().expect("a group is not empty").reached;
        self.mark.write(reached)?;
        self.progress.durable_end.store(reached.wal_end, Ordering::Release);
        self.progress.syncs.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}
