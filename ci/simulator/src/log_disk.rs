//! A log store whose writes become durable after a delay. A crash keeps a random prefix of the others.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use citius_raft::host::{Bounds, DoneCallback, EntryId, LogStats, LogStore, Record, StoredVote, index_after};
use parking_lot::Mutex;

use crate::executor::{event, random_index, sleep_ms, spawn};

/// The duration of an fsync on a healthy disk.
pub(crate) const SYNC_MS: Range<u64> = 0..10;
/// The time after which the kernel writes back pages that nobody has synced.
const WRITE_BACK_MS: Range<u64> = 5000..30_000;

/// A handle to the log of one host.
#[derive(Clone)]
pub(crate) struct LogDisk(Arc<Mutex<Disk>>);

#[derive(Default)]
struct Disk {
    visible: Content,
    durable: Content,
    /// The writes that lead from `durable` to `visible`.
    unsynced: VecDeque<Write>,
    waiting: VecDeque<DoneCallback>,
    is_syncing: bool,
    sync_ms: Range<u64>,
    skips_fsync: bool,
}

#[derive(Clone, Default)]
struct Content {
    vote: Option<StoredVote>,
    purged: Option<EntryId>,
    records: Vec<Record>,
}

#[derive(Clone)]
enum Write {
    Vote(StoredVote),
    Append(Record),
    TruncateAfter(Option<EntryId>),
    Purge(EntryId),
}

impl Content {
    fn last(&self) -> Option<EntryId> {
        self.records.last().map(|record| record.id).or(self.purged)
    }

    /// Asserts what the real store requires.
    fn apply(&mut self, write: Write) {
        match write {
            Write::Vote(vote) => assert!(self.vote.replace(vote) <= Some(vote), "a vote goes back"),
            Write::Append(record) => {
                let id = record.id;
                let last = self.last();
                assert!(Some(id) > last && id.index == index_after(last), "entry {id} follows {last:?}");
                self.records.push(record);
            }
            Write::TruncateAfter(keep) => {
                assert!(keep >= self.purged, "purged entries are truncated");
                self.records.retain(|record| record.id.index < index_after(keep));
            }
            Write::Purge(upto) => {
                let last = self.last().max(Some(upto));
                self.records.retain(|record| record.id.index > upto.index);
                self.purged = self.purged.max(Some(upto));
                assert_eq!(self.last(), last, "the log contradicts the snapshot");
            }
        }
    }
}

impl Disk {
    fn make_durable(&mut self, count: usize) {
        self.unsynced.drain(..count).for_each(|write| self.durable.apply(write));
    }
}

impl LogDisk {
    pub(crate) fn new(skips_fsync: bool) -> LogDisk {
        LogDisk(Arc::new(Mutex::new(Disk { sync_ms: SYNC_MS, skips_fsync, ..Disk::default() })))
    }

    pub(crate) fn set_sync_ms(&self, sync_ms: Range<u64>) {
        self.0.lock().sync_ms = sync_ms;
    }

    pub(crate) fn is_syncing(&self) -> bool {
        self.0.lock().is_syncing
    }

    /// The host has lost power.
    pub(crate) fn crash(&self) {
        let mut disk = self.0.lock();
        let kept = random_index(disk.unsynced.len() + 1);
        disk.make_durable(kept);
        if !disk.unsynced.is_empty() {
            event("unsynced writes lost", format_args!("{}", disk.unsynced.len()));
        }
        disk.unsynced.clear();
        disk.waiting.clear();
        disk.is_syncing = false;
        disk.visible = disk.durable.clone();
    }

    fn write(&self, writes: impl IntoIterator<Item = Write>, done: DoneCallback) -> io::Result<()> {
        let mut disk = self.0.lock();
        for write in writes {
            disk.visible.apply(write.clone());
            disk.unsynced.push_back(write);
        }
        if disk.skips_fsync {
            done(Ok(()))
        } else {
            disk.waiting.push_back(done)
        }
        if !std::mem::replace(&mut disk.is_syncing, true) {
            spawn(self.clone().sync());
        }
        Ok(())
    }

    /// Syncs until nothing is left. Each fsync covers the writes that came before it began.
    async fn sync(self) {
        while self.is_syncing() {
            let (writes, callbacks, duration_ms) = {
                let disk = self.0.lock();
                (
                    disk.unsynced.len(),
                    disk.waiting.len(),
                    if disk.skips_fsync { WRITE_BACK_MS } else { disk.sync_ms.clone() },
                )
            };
            sleep_ms(duration_ms).await;
            let mut disk = self.0.lock();
            disk.make_durable(writes);
            disk.waiting.drain(..callbacks).for_each(|done| done(Ok(())));
            disk.is_syncing = !disk.unsynced.is_empty() || !disk.waiting.is_empty();
        }
    }
}

impl LogStore for LogDisk {
    fn bounds(&self) -> Bounds {
        let disk = self.0.lock();
        Bounds { purged: disk.visible.purged, last: disk.visible.last() }
    }

    fn vote(&self) -> Option<StoredVote> {
        self.0.lock().visible.vote
    }

    fn read(&self, range: Range<u64>) -> io::Result<Vec<Record>> {
        Ok(self.0.lock().visible.records.iter().filter(|record| range.contains(&record.id.index)).cloned().collect())
    }

    fn save_vote(&mut self, vote: StoredVote, done: DoneCallback) -> io::Result<()> {
        self.write([Write::Vote(vote)], done)
    }

    fn append(&mut self, records: &mut dyn Iterator<Item = Record>, done: DoneCallback) -> io::Result<()> {
        self.write(records.map(Write::Append), done)
    }

    fn truncate_after(&mut self, keep: Option<EntryId>, done: DoneCallback) -> io::Result<()> {
        event("log truncated", format_args!("after {keep:?}"));
        self.write([Write::TruncateAfter(keep)], done)
    }

    fn purge(&mut self, upto: EntryId, done: DoneCallback) -> io::Result<()> {
        event("log purged", format_args!("up to {upto}"));
        self.write([Write::Purge(upto)], done)
    }

    fn stats(&self) -> LogStats {
        LogStats::default()
    }
}
