//! The log store as Raft needs it: the trait, and the types of its content.

use std::fmt;
use std::io;
use std::ops::Range;

use bytes::Bytes;

/// The identity of an entry: the term of the leader that proposed it, and its index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryId {
    /// The term of its leader.
    pub term: u64,
    /// Its place in the log, from 0.
    pub index: u64,
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of term {}", self.index, self.term)
    }
}

/// The index after `id`; 0 without an `id`.
pub fn index_after(id: Option<EntryId>) -> u64 {
    id.map_or(0, |id| id.index + 1)
}

/// A vote of this member. Ordered as Raft orders votes: by term, and within a term the elected leader last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoredVote {
    pub(crate) term: u64,
    pub(crate) elected: bool,
    pub(crate) member: u64,
}

/// An entry as it is stored. storage.rs defines the payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Its term and index.
    pub id: EntryId,
    pub(crate) payload: Bytes,
}

/// The range of the log: the entries after `purged`, up to `last`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bounds {
    /// The last entry that was purged.
    pub purged: Option<EntryId>,
    /// The last entry; `purged` if none is left.
    pub last: Option<EntryId>,
}

/// Figures for the metrics.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogStats {
    pub(crate) bytes_on_disk: u64,
    pub(crate) syncs: u64,
}

/// Called once: with `Ok` when the write before it is on disk, with an error if it never will be.
pub type DoneCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// A durable log.
///
/// Writes are ordered: when a write is acknowledged, all earlier ones are on disk. A call returns when its change is
/// visible to [`LogStore::read`]; `done` is called when the change is durable. After the first error every write fails,
/// and no `done` gets an `Ok`.
pub trait LogStore: Send + 'static {
    /// The range of entries in the log.
    fn bounds(&self) -> Bounds;
    /// The vote that was saved last.
    fn vote(&self) -> Option<StoredVote>;
    /// The entries of `range` that are in the log, in order.
    fn read(&self, range: Range<u64>) -> io::Result<Vec<Record>>;
    /// Saves a vote.
    fn save_vote(&mut self, vote: StoredVote, done: DoneCallback) -> io::Result<()>;
    /// Appends entries whose indices continue the log.
    fn append(&mut self, records: &mut dyn Iterator<Item = Record>, done: DoneCallback) -> io::Result<()>;
    /// Drops the entries after `keep`.
    fn truncate_after(&mut self, keep: Option<EntryId>, done: DoneCallback) -> io::Result<()>;
    /// Drops the entries up to and including `upto`.
    fn purge(&mut self, upto: EntryId, done: DoneCallback) -> io::Result<()>;
    /// Continues in a new file, so that a purge of the entries so far removes their bytes from the disk. A store without
    /// files has nothing to do.
    fn start_file(&mut self, done: DoneCallback) -> io::Result<()> {
        done(Ok(()));
        Ok(())
    }
    /// Figures for the metrics.
    fn stats(&self) -> LogStats;
}
