//! The result of the records so far: the vote, and the place of each entry. Writing and recovery apply records alike.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;

use super::record::WalRecord;
use crate::log::{Bounds, EntryId, Record, StoredVote, index_after};

/// An entry, and the offsets of its record in the log.
pub(super) struct Location {
    pub(super) id: EntryId,
    pub(super) offsets: Range<u64>,
}

#[derive(Default)]
pub(super) struct Index {
    pub(super) vote: Option<StoredVote>,
    pub(super) bounds: Bounds,
    /// Consecutive entries, up to the last.
    entries: VecDeque<Location>,
    /// The payloads of the last of them.
    cache: VecDeque<Bytes>,
}

impl Index {
    /// # Errors
    /// What is wrong, if the record cannot follow the earlier ones. Nothing has changed then.
    pub(super) fn apply(&mut self, record: WalRecord, offsets: Range<u64>) -> Result<(), String> {
        let Bounds { purged, last } = self.bounds;
        match record {
            WalRecord::Vote(vote) if Some(vote) < self.vote => return Err(format!("{vote:?} follows {:?}", self.vote)),
            WalRecord::Vote(vote) => self.vote = Some(vote),
            WalRecord::Entry(Record { id, payload }) => {
                if let Some(last) = last.filter(|last| id.index != last.index + 1 || id.term < last.term) {
                    return Err(format!("entry {id} follows {last}"));
                }
                self.bounds.last = Some(id);
                self.entries.push_back(Location { id, offsets });
                self.cache.push_back(payload);
            }
            WalRecord::TruncateAfter(keep) if keep < purged => {
                return Err(format!("{keep:?} should stay, but is purged"));
            }
            WalRecord::TruncateAfter(keep) => {
                self.bounds.last = last.min(keep);
                let dropped = self.entries.drain(self.position(index_after(keep))..).len();
                self.cache.truncate(self.cache.len().saturating_sub(dropped));
            }
            WalRecord::Purge(upto) => {
                self.bounds = Bounds { purged: purged.max(Some(upto)), last: last.max(Some(upto)) };
                self.entries.drain(..self.position(upto.index + 1));
                self.cache.drain(..self.cache.len().saturating_sub(self.entries.len()));
            }
            WalRecord::Checkpoint(vote, bounds) => (self.vote, self.bounds) = (vote, bounds),
        }
        Ok(())
    }

    /// The entries with these indices, and those of their payloads that are in memory.
    pub(super) fn get(&self, indices: Range<u64>) -> impl Iterator<Item = (&Location, Option<&Bytes>)> {
        let payload = |at: usize| self.cache.get(at.checked_sub(self.first_cached())?);
        (self.position(indices.start)..self.position(indices.end)).map(move |at| (&self.entries[at], payload(at)))
    }

    pub(super) fn first(&self) -> Option<&Location> {
        self.entries.front()
    }

    /// Forgets the payloads of the records that end at or before `offset`.
    pub(super) fn evict_until(&mut self, offset: u64) {
        while self.entries.get(self.first_cached()).is_some_and(|entry| entry.offsets.end <= offset) {
            self.cache.pop_front();
        }
    }

    fn first_cached(&self) -> usize {
        self.entries.len() - self.cache.len()
    }

    /// The number of entries before `index`.
    fn position(&self, index: u64) -> usize {
        self.first().map_or(0, |first| index.saturating_sub(first.id.index).min(self.entries.len() as u64) as usize)
    }
}
