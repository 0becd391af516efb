//! Appends small blocks to segments in batches that share a sync, and frees the space of removed blocks.
//!
//! Budget: one write and one `fdatasync` for each batch. A batch is whatever has queued up during the previous one, so
//! no block waits for others to arrive. Each segment also costs one sync of the folder, before its first batch comes.
//!
//! Invariant: a segment gets no further records after an error or a restart. The kernel may drop the pages of a failed
//! sync, and a later sync that succeeds says nothing about them.

use super::segment::{self, Record};
use super::table::Garbage;
use super::{Journal, sync_dir};
use crate::error::stopping;
use citius_understore::DiskClaim;
use citius_wire::{BlockId, Failure};
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// A batch takes no more blocks once it has this many bytes of them.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// A segment takes no more batches once it is this long.
pub(super) const SEGMENT_BYTES_MAX: u64 = 16 << 20;
/// A segment grows in steps of this size, padded with zeros. The sync of a batch that only overwrites zeros needs no
/// commit of the file system's metadata. `fallocate` would not do: the first write to its extents changes metadata.
const GROWTH_BYTES: u64 = 256 << 10;
/// Removed blocks collect for this long, so that neighbours share a hole, and few syncs have to commit one.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

type Content = Arc<dyn AsRef<[u8]> + Send + Sync>;

/// A block in the queue. The queue needs no bound of its own: each entry is a block that a shard has shared, a patch
/// with a slot, or a step of a copy.
pub(super) struct Append {
    block: BlockId,
    content: Content,
    crc: u32,
    reply: oneshot::Sender<Result<Record, Failure>>,
}

impl Journal {
    /// Writes and syncs a small block with the checksum `crc`. The caller must hand the record to the table.
    pub(super) async fn append_record(&self, block: BlockId, crc: u32, content: Content) -> Result<Record, Failure> {
        let (reply, written) = oneshot::channel();
        self.queue.send(Append { block, content, crc, reply }).map_err(|_| stopping())?;
        written.await.map_err(|_| stopping())?
    }

    /// Starts the tasks that write and sweep segments. They end with the journal.
    pub(super) fn start(self: &Arc<Self>, last_segment: u64, queue: mpsc::UnboundedReceiver<Append>) {
        let mut writer = Writer { segment: last_segment, ..Writer::default() };
        // A worker must start on a full disk too. The first batch tries again, and reports the error.
        drop(writer.open(self));
        self.runtime.spawn(write_batches(Arc::downgrade(self), writer, queue));
        self.runtime.spawn(sweep(Arc::downgrade(self)));
    }
}

async fn write_batches(journal: Weak<Journal>, mut writer: Writer, mut queue: mpsc::UnboundedReceiver<Append>) {
    while let Some(first) = queue.recv().await {
        let mut bytes = (*first.content).as_ref().len();
        let mut batch = vec![first];
        while bytes < BATCH_BYTES_MAX
            && let Ok(next) = queue.try_recv()
        {
            bytes += (*next.content).as_ref().len();
            batch.push(next);
        }
        let Some(journal) = journal.upgrade() else { return };
        let Ok(next) = journal.blocking(move |journal| Ok(writer.commit(journal, batch))).await else { return };
        writer = next;
    }
}

async fn sweep(journal: Weak<Journal>) {
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        let Some(journal) = journal.upgrade() else { return };
        let garbage = journal.table.lock().space.take_garbage();
        for (number, garbage) in garbage {
            let path = segment::path(&journal.dir, number);
            let free = move |_: &Journal| match garbage {
                Garbage::Segment => std::fs::remove_file(path),
                Garbage::Ranges(ranges) => segment::punch(&path, &ranges),
            };
            if let Err(failure) = journal.write_step(free).await {
                tracing::warn!(segment = number, %failure, "cannot free space in the journal");
            }
        }
    }
}

/// The newest segment.
#[derive(Default)]
struct Writer {
    segment: u64,
    is_open: bool,
    /// The end of the synced records.
    end: u64,
    file_bytes: u64,
}

impl Writer {
    fn commit(mut self, journal: &Journal, batch: Vec<Append>) -> Self {
        let opened = self.open(journal);
        let mut sectors = Vec::new();
        let mut replies = Vec::new();
        for Append { block, content, crc, reply } in batch {
            let bytes = (*content).as_ref();
            let offset = self.end + sectors.len() as u64;
            replies.push((reply, Record { segment: self.segment, offset, length: bytes.len() as u32 }));
            segment::encode(&mut sectors, block, bytes, crc);
        }
        let written = opened.and_then(|()| self.write(journal, sectors)).map_err(|error| journal.write_failure(&error));
        let mut table = journal.table.lock();
        for (reply, record) in replies {
            if written.is_ok() {
                table.space.hold(record.segment);
            }
            if let Err(Ok(unwanted)) = reply.send(written.clone().map(|()| record)) {
                table.space.release(unwanted.segment, unwanted.range());
            }
        }
        drop(table);
        if written.is_err() || self.end >= SEGMENT_BYTES_MAX {
            self.close(journal);
            drop(self.open(journal));
        }
        self
    }

    fn write(&mut self, journal: &Journal, mut sectors: Vec<u8>) -> io::Result<()> {
        let end = self.end + sectors.len() as u64;
        if end > self.file_bytes {
            self.file_bytes = end.next_multiple_of(GROWTH_BYTES);
            sectors.resize((self.file_bytes - self.end) as usize, 0);
        }
        // A descriptor that stayed open would go on acknowledging blocks after someone has deleted the folder.
        let file = File::options().write(true).open(segment::path(&journal.dir, self.segment))?;
        let _claim = DiskClaim::take(&file, sectors.len() as u64)?;
        file.write_all_at(&sectors, self.end)?;
        #[cfg(test)]
        journal.syncs.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        file.sync_data()?;
        self.end = end;
        Ok(())
    }

    /// Creates the next segment, unless one is open.
    fn open(&mut self, journal: &Journal) -> io::Result<()> {
        if self.is_open {
            return Ok(());
        }
        *self = Self { segment: self.segment + 1, ..Self::default() };
        File::options().write(true).create_new(true).mode(0o600).open(segment::path(&journal.dir, self.segment))?;
        journal.table.lock().space.hold(self.segment);
        self.is_open = true;
        #[cfg(test)]
        journal.syncs.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        sync_dir(&journal.dir).inspect_err(|_| self.close(journal))
    }

    /// Gives up the rest of the segment: its padding, and a batch that has failed.
    fn close(&mut self, journal: &Journal) {
        if std::mem::take(&mut self.is_open) {
            journal.table.lock().space.release(self.segment, self.end..self.file_bytes);
        }
    }
}
