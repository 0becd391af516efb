//! The log store: raft-log, with additional protection against lost entries.
//!
//! - A payload is stored as `len, !len, bytes`. A flipped bit in the length then makes a damaged record. Otherwise the
//!   record would seem to run past the end of the file, and raft-log would drop it as a torn tail.
//! - raft-log truncates a tail that looks torn. So before it opens the files, [`WalLog::open`] finds the end of the
//!   readable log and compares it with the high-water mark (high_water_mark.rs).
//! - After opening, the last entry must not be below that of the mark, and the first entry must follow the last purged
//!   one.
//! - After the first error the store fails every call. A callback that raft-log drops counts as an error.
//!
//! raft-log protects every record with a CRC32. Numbers in records are big endian.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use raft_log::api::raft_log_writer::RaftLogWriter;
use raft_log::chunked_wal::{self, ChunkedWal};
use raft_log::codeq::{Decode, Encode};
use raft_log::{RaftLog, RaftLogAction, RaftLogRecord, RaftWalTypes, Segment, WALRecord};

use super::config::{Config, ENTRY_BYTES_MAX};
use super::error::Error;
use super::first_error::FirstError;
use super::high_water_mark::{HighWaterMark, HighWaterMarkFile};
use super::log::{Bounds, DoneCallback, EntryId, LogStats, LogStore, Record, StoredVote, index_after};
use super::private;

/// Size of raft-log's read buffer when it replays a chunk.
const REPLAY_BUFFER_BYTES: usize = 1 << 20;
/// Entries kept in memory beyond those of the open file, whatever their size.
const CACHE_ENTRIES_MAX: usize = 100_000;
/// Bytes written between two corrections of the log's file modes.
const RESTRICT_INTERVAL_BYTES: u64 = 1 << 20;
/// Memory for records on their way to disk. Beyond it, appends wait.
const FLUSH_QUEUE_BYTES_MAX: usize = 64 << 20;

/// raft-log's types with their parameters filled in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Wal;

impl raft_log::Types for Wal {
    type LogId = EntryId;
    type LogPayload = Payload;
    type Vote = StoredVote;
    type Callback = FlushCallback;
    type UserData = ();

    fn log_index(id: &EntryId) -> u64 {
        id.index
    }

    fn payload_size(payload: &Payload) -> u64 {
        payload.0.len() as u64
    }
}

/// An entry's payload, stored with its length twice. Clones share the bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Payload(Bytes);

impl Encode for Payload {
    fn encode<W: io::Write>(&self, mut to: W) -> io::Result<usize> {
        let len = self.0.len() as u32;
        to.write_all(&len.to_be_bytes())?;
        to.write_all(&(!len).to_be_bytes())?;
        to.write_all(&self.0)?;
        Ok(8 + self.0.len())
    }
}

impl Decode for Payload {
    fn decode<R: Read>(mut from: R) -> io::Result<Self> {
        let (len, complement) = (u32::decode(&mut from)?, u32::decode(&mut from)?);
        if complement != !len || len as usize > ENTRY_BYTES_MAX {
            let what = format!("the two copies of a payload's length are {len} and {}", !complement);
            return Err(io::Error::new(io::ErrorKind::InvalidData, what));
        }
        let mut bytes = vec![0; len as usize];
        from.read_exact(&mut bytes)?;
        Ok(Payload(bytes.into()))
    }
}

impl Encode for EntryId {
    fn encode<W: io::Write>(&self, mut to: W) -> io::Result<usize> {
        Ok(self.term.encode(&mut to)? + self.index.encode(&mut to)?)
    }
}

impl Decode for EntryId {
    fn decode<R: Read>(mut from: R) -> io::Result<Self> {
        Ok(EntryId { term: u64::decode(&mut from)?, index: u64::decode(&mut from)? })
    }
}

impl Encode for StoredVote {
    fn encode<W: io::Write>(&self, mut to: W) -> io::Result<usize> {
        Ok(self.term.encode(&mut to)? + self.elected.encode(&mut to)? + self.member.encode(&mut to)?)
    }
}

impl Decode for StoredVote {
    fn decode<R: Read>(mut from: R) -> io::Result<Self> {
        Ok(StoredVote {
            term: u64::decode(&mut from)?,
            elected: bool::decode(&mut from)?,
            member: u64::decode(&mut from)?,
        })
    }
}

/// Runs after an fsync: writes the high-water mark, then calls `done`.
pub(crate) struct FlushCallback {
    mark: Arc<Mutex<HighWaterMarkFile>>,
    first_error: Arc<FirstError>,
    reached: HighWaterMark,
    done: Option<DoneCallback>,
}

impl raft_log::Callback for FlushCallback {
    fn send(mut self, synced: io::Result<()>) {
        let result = synced
            .map_err(|error| self.first_error.record("write and sync the log", error))
            .and_then(|()| self.first_error.check())
            .and_then(|()| {
                let marked = self.mark.lock().write(self.reached);
                marked.map_err(|error| self.first_error.record("write the high-water mark of the log", error))
            });
        if let Some(done) = self.done.take() {
            done(result);
        }
    }
}

impl Drop for FlushCallback {
    /// After a failed write, raft-log's flusher drops the callbacks that are queued.
    fn drop(&mut self) {
        if let Some(done) = self.done.take() {
            let lost = io::Error::new(io::ErrorKind::BrokenPipe, "the log's flusher stopped");
            done(Err(self.first_error.record("write the log", lost)));
        }
    }
}

/// The log on disk.
pub(crate) struct WalLog {
    log: RaftLog<Wal>,
    mark: Arc<Mutex<HighWaterMarkFile>>,
    first_error: Arc<FirstError>,
    dir: PathBuf,
    /// The end of the log when the modes of its files were last corrected.
    restricted_end: u64,
}

impl WalLog {
    /// Opens or creates the log under `dir`, checks it, and replays it.
    pub(crate) fn open(dir: &Path, config: &Config, first_error: Arc<FirstError>) -> Result<WalLog, Error> {
        let log_dir = dir.join("log");
        private::create_dir(&log_dir).map_err(Error::io("create the directory", &log_dir))?;
        let config = raft_log_config(&log_dir, config)?;
        // raft-log takes the lock again when it opens. Here it keeps the checks below from reading a log that another
        // process is writing.
        let lock =
            ChunkedWal::<RaftWalTypes<Wal>>::acquire_lock(&config.wal).map_err(|error| open_error(&log_dir, error))?;
        let chunks = chunks_of(&log_dir).map_err(Error::io("list", &log_dir))?;
        let (mark_file, mark) = open_mark(dir, &chunks)?;
        let tail = Tail::find(&chunks, mark.wal_end).map_err(Error::io("read", &log_dir))?;
        if tail.end < mark.wal_end {
            let what =
                format!("it was acknowledged up to byte {}, but is readable only up to {}", mark.wal_end, tail.end);
            return Err(Error::corrupt(&log_dir, what));
        }
        // A process that was killed leaves entries in the page cache. A follower confirms those without writing them again.
        for (_, path) in
            chunks.iter().skip(chunks.partition_point(|(start, _)| *start <= mark.wal_end).saturating_sub(1))
        {
            File::open(path).and_then(|file| file.sync_data()).map_err(Error::io("sync", path))?;
        }
        drop(lock);
        let log = RaftLog::open(Arc::new(config)).map_err(|error| open_error(&log_dir, error))?;
        let log_end = log.stat().open_chunk.global_end;
        let wal = WalLog {
            log,
            mark: Arc::new(Mutex::new(mark_file)),
            first_error,
            restricted_end: log_end,
            dir: log_dir.clone(),
        };
        private::restrict_files(&log_dir).map_err(Error::io("restrict the file modes of", &log_dir))?;
        wal.check(mark, tail).map_err(|what| Error::corrupt(&log_dir, what))?;
        Ok(wal)
    }

    /// Compares the replayed log with the high-water mark and the purged range.
    fn check(&self, mark: HighWaterMark, tail: Tail) -> Result<(), String> {
        let bounds = self.bounds();
        let end = self.log.stat().open_chunk.global_end;
        if end < mark.wal_end {
            return Err(format!("it ends at byte {end} and was acknowledged up to {}", mark.wal_end));
        }
        // Beyond the mark a follower may have truncated entries; up to the mark it may not.
        if !tail.truncates && index_after(bounds.last) < index_after(mark.last) {
            return Err(format!("its last entry is {:?}, but {:?} was acknowledged", bounds.last, mark.last));
        }
        let first = self.log.read(0, u64::MAX).next().transpose().map_err(|e| e.to_string())?;
        match first {
            Some((id, _)) if id.index != index_after(bounds.purged) => {
                Err(format!("its first entry is {id}, but it was purged up to {:?}", bounds.purged))
            }
            None if bounds.last != bounds.purged => {
                Err(format!("it has no entries, but should have those up to {:?}", bounds.last))
            }
            _ => Ok(()),
        }
    }

    /// Tells the flusher to write and sync everything up to `written`.
    fn flush(&mut self, written: Segment, done: DoneCallback) -> io::Result<()> {
        let wal_end = written.offset + written.size;
        if wal_end - self.restricted_end >= RESTRICT_INTERVAL_BYTES {
            // raft-log creates new files with a wider mode. Until it is corrected, the directory's mode protects them.
            if let Err(error) = private::restrict_files(&self.dir) {
                tracing::warn!(%error, "cannot restrict the modes of the log's files; other users may read them");
            }
            self.restricted_end = wal_end;
        }
        let reached = HighWaterMark { wal_end, last: self.log.log_state().last().copied() };
        let flush =
            FlushCallback { mark: self.mark.clone(), first_error: self.first_error.clone(), reached, done: Some(done) };
        self.log.flush(true, Some(flush)).map_err(|error| self.first_error.record("write the log", error))
    }
}

impl LogStore for WalLog {
    fn bounds(&self) -> Bounds {
        let state = self.log.log_state();
        Bounds { purged: state.purged().copied(), last: state.last().copied() }
    }

    fn vote(&self) -> Option<StoredVote> {
        self.log.log_state().vote().copied()
    }

    fn read(&self, range: Range<u64>) -> io::Result<Vec<Record>> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        self.log
            .read(range.start, range.end)
            .map(|found| found.map(|(id, Payload(payload))| Record { id, payload }))
            .collect()
    }

    fn save_vote(&mut self, vote: StoredVote, done: DoneCallback) -> io::Result<()> {
        self.first_error.check()?;
        let saved = self.log.save_vote(vote);
        let written = saved.map_err(|error| self.first_error.record("save the vote", error))?;
        self.flush(written, done)
    }

    fn append(&mut self, records: &mut dyn Iterator<Item = Record>, done: DoneCallback) -> io::Result<()> {
        self.first_error.check()?;
        let entries = records.map(|record| (record.id, Payload(record.payload)));
        let appended = self.log.append(entries);
        let written = appended.map_err(|error| self.first_error.record("append to the log", error))?;
        self.flush(written, done)
    }

    fn truncate_after(&mut self, keep: Option<EntryId>, done: DoneCallback) -> io::Result<()> {
        self.first_error.check()?;
        // raft-log requires that the entry to keep exists. Beyond the last entry there is nothing to truncate.
        let truncated = match index_after(keep) {
            from if from < index_after(self.bounds().last) => self.log.truncate(from),
            _ => self.log.append([]),
        };
        let written = truncated.map_err(|error| self.first_error.record("truncate the log", error))?;
        self.flush(written, done)
    }

    fn purge(&mut self, upto: EntryId, done: DoneCallback) -> io::Result<()> {
        self.first_error.check()?;
        let purged = self.log.purge(upto);
        let written = purged.map_err(|error| self.first_error.record("purge the log", error))?;
        self.flush(written, done)
    }

    fn stats(&self) -> LogStats {
        LogStats { bytes_on_disk: self.log.on_disk_size(), syncs: self.log.stat().flush_metrics.sync_batch_count }
    }
}

/// The end of the readable log.
#[derive(Clone, Copy, Debug)]
struct Tail {
    /// Bytes since the log was created.
    end: u64,
    /// Whether a record beyond the mark truncates entries.
    truncates: bool,
}

impl Tail {
    /// Reads the last file up to its first unreadable record. Files without a readable first record are skipped: they
    /// come from an interrupted rotation. raft-log checks the earlier files and never treats them as torn.
    fn find(chunks: &[(u64, PathBuf)], mark_end: u64) -> io::Result<Tail> {
        for (start, path) in chunks.iter().rev() {
            let mut tail = Tail { end: *start, truncates: false };
            let mut file = CountingReader { from: BufReader::with_capacity(1 << 16, File::open(path)?), bytes: 0 };
            while !file.from.fill_buf()?.is_empty() {
                let Ok(record) = RaftLogRecord::<Wal>::decode(&mut file) else { break };
                let beyond_mark = tail.end >= mark_end;
                let truncate = matches!(record, WALRecord::Action(RaftLogAction::TruncateAfter(_)));
                tail.truncates |= beyond_mark && truncate;
                tail.end = start + file.bytes;
            }
            if tail.end > *start {
                return Ok(tail);
            }
        }
        Ok(Tail { end: chunks.first().map_or(0, |(start, _)| *start), truncates: false })
    }
}

struct CountingReader<R> {
    from: R,
    bytes: u64,
}

impl<R: Read> Read for CountingReader<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.from.read(into)?;
        self.bytes += read as u64;
        Ok(read)
    }
}

fn raft_log_config(log_dir: &Path, config: &Config) -> Result<raft_log::Config, Error> {
    let not_utf8 = || io::Error::new(io::ErrorKind::InvalidInput, "the path is not UTF-8");
    let dir = log_dir.to_str().ok_or_else(not_utf8).map_err(Error::io("use the directory", log_dir))?;
    Ok(raft_log::Config {
        wal: chunked_wal::Config {
            read_buffer_size: Some(REPLAY_BUFFER_BYTES),
            chunk_max_size: Some(config.chunk_bytes),
            flush_batch_wait: Some(config.flush_wait),
            flush_queue_max_bytes: Some(FLUSH_QUEUE_BYTES_MAX),
            ..chunked_wal::Config::new(dir)
        },
        log_cache_max_items: Some(CACHE_ENTRIES_MAX),
        log_cache_capacity: Some(config.cache_bytes),
    })
}

/// The log's files and their start offsets, in order.
fn chunks_of(log_dir: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut chunks = Vec::new();
    for entry in fs::read_dir(log_dir)? {
        let entry = entry?;
        if let Ok(start) = chunked_wal::Config::parse_chunk_file_name(&entry.file_name().to_string_lossy()) {
            chunks.push((start, entry.path()));
        }
    }
    chunks.sort();
    Ok(chunks)
}

/// Opens the high-water mark, or creates it if no log was ever written.
fn open_mark(dir: &Path, chunks: &[(u64, PathBuf)]) -> Result<(HighWaterMarkFile, HighWaterMark), Error> {
    let path = dir.join("mark");
    match HighWaterMarkFile::open(&path) {
        Ok(Some(found)) => Ok(found),
        // A crash in the first start may cut the mark short, but then there is no log yet.
        Ok(None) if !chunks.is_empty() => Err(Error::corrupt(&path, "both of its copies are damaged")),
        Err(error) if error.kind() == io::ErrorKind::NotFound && !chunks.is_empty() => {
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

/// Maps raft-log's errors: it reports damage as one of several kinds; the other kinds come from the system.
fn open_error(log_dir: &Path, error: io::Error) -> Error {
    use io::ErrorKind::{InvalidData, InvalidInput, Other, UnexpectedEof, WouldBlock};
    match error.kind() {
        WouldBlock => Error::InUse { path: log_dir.to_path_buf() },
        InvalidData | InvalidInput | Other | UnexpectedEof => Error::corrupt(log_dir, error.to_string()),
        _ => Error::io("open the log", log_dir)(error),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::mpsc;

    use super::*;

    fn open(dir: &Path) -> Result<WalLog, Error> {
        WalLog::open(dir, &Config::default(), Arc::new(FirstError::default()))
    }

    fn record(index: u64) -> Record {
        Record { id: EntryId { term: 2, index }, payload: vec![index as u8; 1 + index as usize * 3].into() }
    }

    /// Runs one write and waits for its fsync.
    fn write_durably(log: &mut WalLog, write: impl FnOnce(&mut WalLog, DoneCallback) -> io::Result<()>) {
        let (sender, receiver) = mpsc::channel();
        write(log, Box::new(move |result| sender.send(result).unwrap())).unwrap();
        receiver.recv().unwrap().unwrap();
    }

    fn append(log: &mut WalLog, indices: Range<u64>) {
        write_durably(log, |log, done| log.append(&mut indices.map(record), done));
    }

    const VOTE: StoredVote = StoredVote { term: 2, elected: true, member: 1 };

    /// The log's files once had mode 0644, so a copy of the home gave the secrets of its mounts to every user.
    #[test]
    fn log_files_are_readable_by_their_owner_only() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let config = Config { chunk_bytes: 64 << 10, ..Config::default() };
        let mut log = WalLog::open(dir.path(), &config, Arc::new(FirstError::default())).unwrap();
        let big = |index| Record { id: EntryId { term: 2, index }, payload: vec![7; 40 << 10].into() };
        let modes = || {
            let files = fs::read_dir(dir.path().join("log")).unwrap().map(|entry| entry.unwrap());
            let is_private = |file: &fs::DirEntry| file.metadata().unwrap().permissions().mode() & 0o077 == 0;
            let (private, readable): (Vec<_>, Vec<_>) = files.partition(is_private);
            (private.len(), readable.len())
        };
        assert_eq!(modes().1, 0);
        for index in 0..40 {
            write_durably(&mut log, |log, done| log.append(&mut std::iter::once(big(index)), done));
        }
        let (private, readable) = modes();
        assert!(private > 10 && readable < 20, "{private} private, {readable} readable: only the newest MiB may be");
        drop(log);
        drop(WalLog::open(dir.path(), &config, Arc::new(FirstError::default())).unwrap());
        assert_eq!(modes().1, 0);
    }

    /// Creates a log with a vote and ten entries, the first three purged, all acknowledged. Returns the entries left.
    fn acknowledged(dir: &Path) -> Vec<Record> {
        let mut log = open(dir).unwrap();
        write_durably(&mut log, |log, done| log.save_vote(VOTE, done));
        append(&mut log, 0..1);
        append(&mut log, 1..7);
        write_durably(&mut log, |log, done| log.purge(record(2).id, done));
        append(&mut log, 7..10);
        log.read(0..u64::MAX).unwrap()
    }

    fn only_chunk(dir: &Path) -> PathBuf {
        let [(0, path)] = &chunks_of(&dir.join("log")).unwrap()[..] else { panic!("one file from 0") };
        path.clone()
    }

    /// Opens a log with this content. Either everything acknowledged is there (true), or opening fails and leaves the
    /// file unchanged (false).
    fn holds_or_refuses(dir: &Path, bytes: &[u8], acknowledged: &[Record]) -> bool {
        let chunk = only_chunk(dir);
        fs::write(&chunk, bytes).unwrap();
        match open(dir) {
            Ok(log) => {
                assert_eq!(log.read(0..u64::MAX).unwrap(), acknowledged);
                assert_eq!(log.vote(), Some(VOTE));
                true
            }
            Err(Error::Corrupt { .. }) => {
                assert!(fs::read(&chunk).unwrap() == bytes, "a failed open changes nothing");
                false
            }
            Err(error) => panic!("{error}"),
        }
    }

    #[test]
    fn reopened_log_has_same_content() {
        let dir = tempfile::tempdir().unwrap();
        let records = acknowledged(dir.path());
        assert_eq!(records, (3..10).map(record).collect::<Vec<_>>());
        for _ in 0..3 {
            let log = open(dir.path()).unwrap();
            assert_eq!(log.read(0..u64::MAX).unwrap(), records);
            assert_eq!(log.read(5..7).unwrap(), records[2..4]);
            assert_eq!(log.bounds(), Bounds { purged: Some(record(2).id), last: Some(record(9).id) });
            assert_eq!(log.vote(), Some(VOTE));
        }
    }

    /// Flips every single bit of an acknowledged log: each flip is noticed before anything is dropped.
    ///
    /// Without the second copy of the length, a flip that makes a record seem longer than the file would drop that
    /// record and all later ones, unless the mark notices.
    #[test]
    fn a_flipped_bit_never_drops_acknowledged_entries() {
        let dir = tempfile::tempdir().unwrap();
        let records = acknowledged(dir.path());
        let whole = fs::read(only_chunk(dir.path())).unwrap();
        let mark = fs::read(dir.path().join("mark")).unwrap();
        for bit in 0..whole.len() * 8 {
            let mut bytes = whole.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(!holds_or_refuses(dir.path(), &bytes, &records), "bit {bit} went unnoticed");
            assert_eq!(fs::read(dir.path().join("mark")).unwrap(), mark);
        }
        assert!(holds_or_refuses(dir.path(), &whole, &records));
    }

    /// A tail that was never acknowledged may be cut at any byte; an acknowledged one may not.
    #[test]
    fn a_torn_tail_is_dropped_only_beyond_the_mark() {
        let dir = tempfile::tempdir().unwrap();
        let before = acknowledged(dir.path());
        let (chunk, mark) = (only_chunk(dir.path()), dir.path().join("mark"));
        let (acknowledged_bytes, acknowledged_mark) =
            (fs::metadata(&chunk).unwrap().len() as usize, fs::read(&mark).unwrap());
        append(&mut open(dir.path()).unwrap(), 10..11);
        let (whole, later_mark) = (fs::read(&chunk).unwrap(), fs::read(&mark).unwrap());
        assert!(whole.len() > acknowledged_bytes + 30);
        for cut in 0..whole.len() {
            fs::write(&mark, &later_mark).unwrap();
            assert!(!holds_or_refuses(dir.path(), &whole[..cut], &before), "cut at {cut}, acknowledged");
            fs::write(&mark, &acknowledged_mark).unwrap();
            let opened = holds_or_refuses(dir.path(), &whole[..cut], &before);
            assert_eq!(opened, cut >= acknowledged_bytes, "cut at {cut}, not acknowledged");
            // After a torn tail, raft-log continues in a new file.
            for (start, path) in chunks_of(&dir.path().join("log")).unwrap() {
                if start > 0 {
                    fs::remove_file(path).unwrap();
                }
            }
        }
        // A lost write-back leaves zeros instead of data. The same rule applies.
        let mut zeroed = whole;
        zeroed[acknowledged_bytes..].fill(0);
        fs::write(&mark, &later_mark).unwrap();
        assert!(!holds_or_refuses(dir.path(), &zeroed, &before));
        fs::write(&mark, &acknowledged_mark).unwrap();
        assert!(holds_or_refuses(dir.path(), &zeroed, &before));
    }

    /// A new leader's truncation lowers the end of the log, and the mark with it.
    #[test]
    fn truncated_entries_stay_truncated() {
        let dir = tempfile::tempdir().unwrap();
        acknowledged(dir.path());
        let mut log = open(dir.path()).unwrap();
        write_durably(&mut log, |log, done| log.truncate_after(Some(record(7).id), done));
        drop(log);
        let log = open(dir.path()).unwrap();
        assert_eq!(log.bounds().last, Some(record(7).id));
        assert_eq!(log.read(0..u64::MAX).unwrap().len(), 5);
    }

    /// Small files rotate, wholly purged files are removed, and the remaining ones open.
    #[test]
    fn purged_files_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config { chunk_bytes: 4 << 10, cache_bytes: 1, ..Config::default() };
        let first_error = Arc::new(FirstError::default());
        let mut log = WalLog::open(dir.path(), &config, first_error.clone()).unwrap();
        for index in 0..200 {
            append(&mut log, index..index + 1);
        }
        let bytes_before = log.stats().bytes_on_disk;
        write_durably(&mut log, |log, done| log.purge(record(190).id, done));
        append(&mut log, 200..201);
        assert!(log.stats().bytes_on_disk < bytes_before / 4, "{:?}", log.stats());
        drop(log);
        assert!(chunks_of(&dir.path().join("log")).unwrap()[0].0 > 0);
        let log = WalLog::open(dir.path(), &config, first_error).unwrap();
        assert_eq!(log.read(0..u64::MAX).unwrap(), (191..201).map(record).collect::<Vec<_>>());
    }

    /// The format must not change, because existing logs use it: one entry as raft-log writes it.
    #[test]
    fn golden_record() {
        let dir = tempfile::tempdir().unwrap();
        append(&mut open(dir.path()).unwrap(), 0..1);
        let bytes = fs::read(only_chunk(dir.path())).unwrap();
        let mut golden = vec![0, 0, 0, 1];
        golden.extend([0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 0]);
        golden.extend([0, 0, 0, 1, 0xff, 0xff, 0xff, 0xfe, 0]);
        golden.extend(u64::from(crc32fast::hash(&golden)).to_be_bytes());
        assert!(bytes.ends_with(&golden), "{bytes:?}");
    }
}
