//! The log on disk: records that are only ever added, in files of about 16 MiB.
//!
//! ```text
//!  r-…0.wal                          r-…16_777_301.wal                mark
//!  | checkpoint | vote | entry | … | | checkpoint | entry | purge | entry ▼ entry | 0 0 0 0 0 |
//! ```
//! Records overwrite zeros that were written ahead, as in PostgreSQL. A sync then changes neither the length nor the
//! blocks of the file, which makes it cheaper. raft-log can only append, so it is not used.
//!
//! - A file is durable before the next one is created, and is removed only when the purge of its entries is durable.
//! - A payload stays in memory at least until its record is on disk.
//! - After the first error nothing is written or acknowledged.

mod chunks;
mod flusher;
mod high_water_mark;
mod index;
mod record;
mod recovery;
#[cfg(test)]
mod tests;

use std::fs::{File, TryLockError};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;

use self::chunks::Chunks;
use self::flusher::{FLUSHES_QUEUED_MAX, Flush, Flusher, Progress};
use self::high_water_mark::{HighWaterMark, HighWaterMarkFile};
use self::index::{Index, Location};
use self::record::WalRecord;
use self::recovery::Recovered;
use crate::config::Config;
use crate::error::Error;
use crate::first_error::FirstError;
use crate::log::{Bounds, DoneCallback, EntryId, LogStats, LogStore, Record, StoredVote, index_after};
use crate::private;

/// The log on disk. Offsets count the bytes of all records since it was created.
pub(crate) struct WalLog {
    index: Index,
    chunks: Chunks,
    /// The offsets of the files; never empty.
    starts: Vec<u64>,
    end: u64,
    cache_bytes: u64,
    /// `None` only while this is dropped.
    flusher: Option<(mpsc::SyncSender<Flush>, JoinHandle<()>)>,
    progress: Arc<Progress>,
    first_error: Arc<FirstError>,
    lock: File,
}

impl WalLog {
    /// Opens or creates the log under `dir`. A damaged log is refused, and left as it is.
    pub(crate) fn open(dir: &Path, config: &Config, first_error: Arc<FirstError>) -> Result<WalLog, Error> {
        let chunks = Chunks { dir: dir.join("log"), full_bytes: config.chunk_bytes as u64 };
        let failed = |doing| Error::io(doing, &chunks.dir);
        private::create_dir(&chunks.dir).map_err(failed("create the directory"))?;
        let lock = private::open_file(&chunks.dir.join("LOCK")).map_err(failed("lock"))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => Error::InUse { path: chunks.dir.clone() },
            TryLockError::Error(error) => failed("lock")(error),
        })?;
        let found = chunks.list().map_err(failed("list"))?;
        let (mark, acknowledged) = open_mark(dir, !found.is_empty())?;
        let Recovered { index, mut starts, end, .. } = Recovered::read(&chunks, &found, acknowledged)?;

        let mut empty = found.iter().filter(|start| !starts.contains(start));
        empty.try_for_each(|start| chunks.remove(*start)).map_err(failed("remove an empty file of"))?;
        if starts.is_empty() {
            starts.push(0);
        }
        let last = starts[starts.len() - 1];
        let open = chunks.open(last, end - last).map_err(failed("open the log"))?;
        // Records beyond the mark may be only in the page cache, and a follower confirms them without writing them
        // again.
        open.rewrite_from(acknowledged.wal_end.saturating_sub(last)).map_err(failed("sync"))?;

        let progress = Arc::new(Progress { durable_end: end.into(), syncs: 0.into() });
        let flusher = Flusher {
            chunks: chunks.clone(),
            open,
            mark,
            progress: progress.clone(),
            first_error: first_error.clone(),
        };
        let (sender, queue) = mpsc::sync_channel(FLUSHES_QUEUED_MAX);
        let thread = std::thread::Builder::new().name("citius-flusher".to_owned()).spawn(move || flusher.run(&queue));
        let flusher = Some((sender, thread.map_err(failed("start a thread for"))?));
        let cache_bytes = config.cache_bytes as u64;
        Ok(WalLog { index, chunks, starts, end, cache_bytes, flusher, progress, first_error, lock })
    }

    /// Applies records, and hands them to the flusher.
    fn write(&mut self, changes: impl IntoIterator<Item = WalRecord>, done: DoneCallback) -> io::Result<()> {
        self.write_with_limit(self.chunks.full_bytes, changes, done)
    }

    /// As [`Self::write`], and begins a new file if the last one has `full_bytes`.
    fn write_with_limit(
        &mut self,
        full_bytes: u64,
        changes: impl IntoIterator<Item = WalRecord>,
        done: DoneCallback,
    ) -> io::Result<()> {
        self.first_error.check()?;
        let start = self.end;
        let used_bytes = start - self.starts[self.starts.len() - 1];
        let new_chunk = (used_bytes >= full_bytes).then_some(start);
        self.starts.extend(new_chunk);
        let is_first = used_bytes == 0 || new_chunk.is_some();
        let checkpoint = is_first.then_some(WalRecord::Checkpoint(self.index.vote, self.index.bounds));

        let failed = |why| self.first_error.record("write the log", io::Error::other(why));
        let mut records = Vec::new();
        for change in checkpoint.into_iter().chain(changes) {
            change.encode(&mut records);
            let offsets = self.end..start + records.len() as u64;
            self.end = offsets.end;
            self.index.apply(change, offsets).map_err(failed)?;
        }
        let durable_end = self.progress.durable_end.load(Ordering::Acquire);
        self.index.evict_until(durable_end.min(self.end.saturating_sub(self.cache_bytes)));

        let first_needed = self.chunk_of(self.index.first().map_or(start, |first| first.offsets.start));
        let obsolete_chunks = self.starts.drain(..first_needed).collect();
        let reached = HighWaterMark { wal_end: self.end, last: self.index.bounds.last };
        let (queue, _) = self.flusher.as_ref().expect("the log is open");
        let sent = queue.send(Flush { new_chunk, records, reached, obsolete_chunks, done });
        sent.map_err(|_| failed("its thread has panicked".to_owned()))
    }

    /// The position in `starts` of the file with this offset.
    fn chunk_of(&self, offset: u64) -> usize {
        self.starts.partition_point(|start| *start <= offset) - 1
    }

    /// Reads an entry from its file, which stays in `open` for the next one.
    fn load(&self, Location { id, offsets }: &Location, open: &mut Option<(u64, File)>) -> io::Result<Record> {
        let start = self.starts[self.chunk_of(offsets.start)];
        let (_, file) = match open {
            Some(same) if same.0 == start => same,
            _ => open.insert((start, File::open(self.chunks.path(start))?)),
        };
        let mut bytes = vec![0; (offsets.end - offsets.start) as usize];
        file.read_exact_at(&mut bytes, offsets.start - start)?;
        match WalRecord::decode(&mut bytes.into()) {
            Ok(WalRecord::Entry(record)) if record.id == *id => Ok(record),
            _ => Err(io::Error::new(io::ErrorKind::InvalidData, format!("entry {id} of the log is damaged"))),
        }
    }
}

impl LogStore for WalLog {
    fn bounds(&self) -> Bounds {
        self.index.bounds
    }

    fn vote(&self) -> Option<StoredVote> {
        self.index.vote
    }

    fn read(&self, range: Range<u64>) -> io::Result<Vec<Record>> {
        let mut open = None;
        let records = self.index.get(range).map(|(location, cached)| match cached {
            Some(payload) => Ok(Record { id: location.id, payload: payload.clone() }),
            None => self.load(location, &mut open),
        });
        records.collect()
    }

    fn save_vote(&mut self, vote: StoredVote, done: DoneCallback) -> io::Result<()> {
        self.write([WalRecord::Vote(vote)], done)
    }

    fn append(&mut self, records: &mut dyn Iterator<Item = Record>, done: DoneCallback) -> io::Result<()> {
        self.write(records.map(WalRecord::Entry), done)
    }

    fn truncate_after(&mut self, keep: Option<EntryId>, done: DoneCallback) -> io::Result<()> {
        let has_effect = index_after(keep) < index_after(self.index.bounds.last);
        self.write(has_effect.then_some(WalRecord::TruncateAfter(keep)), done)
    }

    fn purge(&mut self, upto: EntryId, done: DoneCallback) -> io::Result<()> {
        let has_effect = upto.index >= index_after(self.index.bounds.purged);
        self.write(has_effect.then_some(WalRecord::Purge(upto)), done)
    }

    fn start_file(&mut self, done: DoneCallback) -> io::Result<()> {
        self.write_with_limit(1, None, done)
    }

    fn stats(&self) -> LogStats {
        LogStats { bytes_on_disk: self.end - self.starts[0], syncs: self.progress.syncs.load(Ordering::Relaxed) }
    }
}

impl Drop for WalLog {
    /// Waits until everything is written.
    fn drop(&mut self) {
        if let Some((queue, thread)) = self.flusher.take() {
            drop(queue);
            // The panic hook has reported a panic.
            drop(thread.join());
        }
        // Closing would not release the lock while a child process, between fork and exec, has the file too.
        drop(self.lock.unlock());
    }
}

/// Opens the high-water mark, or creates it if no log was ever written.
fn open_mark(dir: &Path, has_log: bool) -> Result<(HighWaterMarkFile, HighWaterMark), Error> {
    let path = dir.join("mark");
    match HighWaterMarkFile::open(&path) {
        Ok(Some(found)) => Ok(found),
        // A crash in the first start may cut the mark short, but then there is no log yet.
        Ok(None) if has_log => Err(Error::corrupt(&path, "both of its copies are damaged")),
        Err(error) if error.kind() == io::ErrorKind::NotFound && has_log => {
            Err(Error::corrupt(&path, "it is missing, but there is a log"))
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error::io("open", &path)(error)),
        Ok(None) | Err(_) => {
            let mark = HighWaterMarkFile::create(&path).map_err(Error::io("create", &path))?;
            // Makes the directory entries of the mark and of the log durable before the log holds any data.
            File::open(dir).and_then(|dir| dir.sync_all()).map_err(Error::io("sync the directory", dir))?;
            Ok((mark, HighWaterMark::default()))
        }
    }
}
