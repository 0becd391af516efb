//! Reads the files of the log at a start, and tells a write that a crash has torn from damage. It changes nothing.
//!
//! The log ends at its first unreadable record. That is accepted only if the record lies beyond the high-water mark, no
//! later file has records, and it looks unwritten: the file ends within it, or one of its sectors still has only zeros
//! (the rule of etcd's log).

use bytes::Bytes;

use super::chunks::Chunks;
use super::high_water_mark::HighWaterMark;
use super::index::Index;
use super::record::{Unreadable, WalRecord};
use crate::error::Error;
use crate::log::index_after;

/// A disk writes this many bytes as a whole or not at all.
pub(super) const SECTOR_BYTES: usize = 512;

/// The readable log.
#[derive(Default)]
pub(super) struct Recovered {
    pub(super) index: Index,
    /// The offsets of the files that have records.
    pub(super) starts: Vec<u64>,
    pub(super) end: u64,
    /// Whether a record beyond the mark truncates entries, or was removed with its file.
    may_be_truncated: bool,
}

impl Recovered {
    pub(super) fn read(chunks: &Chunks, starts: &[u64], mark: HighWaterMark) -> Result<Self, Error> {
        let first = starts.first().copied().unwrap_or(0);
        let mut log = Self { end: first, may_be_truncated: first > mark.wal_end, ..Self::default() };
        for start in starts {
            let path = chunks.path(*start);
            let content = std::fs::read(&path).map_err(Error::io("read", &path))?;
            log.replay(*start, &content.into(), mark).map_err(|what| Error::corrupt(&path, what))?;
        }
        log.check(mark).map_err(|what| Error::corrupt(&chunks.dir, what))?;
        Ok(log)
    }

    fn replay(&mut self, start: u64, content: &Bytes, mark: HighWaterMark) -> Result<(), String> {
        let mut rest = content.clone();
        loop {
            let from = content.len() - rest.len();
            let decoded = WalRecord::decode(&mut rest);
            let to = content.len() - rest.len();
            let record = match decoded {
                Ok(record) => record,
                Err(Unreadable::Invalid) if !has_unwritten_sector(content, from..to) => {
                    return Err(format!("the record at byte {from} does not match its checksum"));
                }
                Err(_) => return Ok(()),
            };
            if from == 0 && start != self.end {
                return Err(format!("it starts at byte {start} of the log, which is readable only up to {}", self.end));
            }
            self.starts.extend((from == 0).then_some(start));
            self.may_be_truncated |= self.end >= mark.wal_end && matches!(record, WalRecord::TruncateAfter(_));
            self.end = start + to as u64;
            self.index.apply(record, start + from as u64..self.end)?;
            self.index.evict_until(self.end);
        }
    }

    /// Compares the log with the high-water mark and the purged range.
    fn check(&self, mark: HighWaterMark) -> Result<(), String> {
        let bounds = self.index.bounds;
        let end = self.end;
        if end < mark.wal_end {
            return Err(format!("it was acknowledged up to byte {}, but is readable only up to {end}", mark.wal_end));
        }
        if self.starts.is_empty() && end > 0 {
            return Err(format!("its files before byte {end} are missing"));
        }
        if !self.may_be_truncated && index_after(bounds.last) < index_after(mark.last) {
            return Err(format!("its last entry is {:?}, but {:?} was acknowledged", bounds.last, mark.last));
        }
        match self.index.first() {
            Some(first) if first.id.index != index_after(bounds.purged) => {
                Err(format!("its first entry is {}, but it was purged up to {:?}", first.id, bounds.purged))
            }
            None if bounds.last != bounds.purged => {
                Err(format!("it has no entries, but should have those up to {:?}", bounds.last))
            }
            _ => Ok(()),
        }
    }
}

/// Whether a sector that `record` touches has only zeros, apart from earlier records.
fn has_unwritten_sector(content: &[u8], record: std::ops::Range<usize>) -> bool {
    let mut sectors = (record.start / SECTOR_BYTES * SECTOR_BYTES..record.end).step_by(SECTOR_BYTES);
    sectors.any(|at| content[at.max(record.start)..content.len().min(at + SECTOR_BYTES)].iter().all(|byte| *byte == 0))
}
