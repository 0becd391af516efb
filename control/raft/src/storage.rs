//! openraft's log storage over any [`LogStore`], and the format of payloads.
//!
//! A payload is a kind byte and its content: nothing (a new leader's first entry), a [`Batch`], or a membership.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogState, OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::batch::{Batch, KIND_BATCH, KIND_BLANK, KIND_MEMBERSHIP};
use super::config::MESSAGE_BYTES_TARGET;
use super::log::{DoneCallback, EntryId, LogStore, Record};
use super::membership;
use super::types::{Entry, LogId, Types, Vote};

/// Entries read into memory at once while a long part of the log is applied.
const ENTRIES_PER_READ: u64 = 64;

/// A log store shared by openraft's tasks and the metrics.
#[derive(Clone)]
pub(crate) struct LogStorage(pub(crate) Arc<Mutex<dyn LogStore>>);

impl LogStorage {
    /// Writes, and waits until the write is durable.
    pub(crate) async fn write_durably(
        &self,
        write: impl FnOnce(&mut dyn LogStore, DoneCallback) -> io::Result<()>,
    ) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        // Sending fails only if the caller is gone.
        write(&mut *self.0.lock(), Box::new(move |result| drop(sender.send(result))))?;
        receiver.await.map_err(|_| io::Error::new(io::ErrorKind::BrokenPipe, "the log is closed"))?
    }
}

impl RaftLogReader<Types> for LogStorage {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let records = self.0.lock().read(half_open(&range))?;
        records.iter().map(entry_of).collect()
    }

    /// Reads the entries for one message.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let log = self.0.lock();
        let mut entries = Vec::new();
        let mut bytes = 0;
        for index in start..end {
            let Some(record) = log.read(index..index + 1)?.pop() else { break };
            bytes += record.payload.len();
            if index > start && bytes > MESSAGE_BYTES_TARGET {
                break;
            }
            entries.push(entry_of(&record)?);
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.0.lock().vote().map(Vote::from))
    }

    /// Reads in steps: a restart asks for the whole log at once.
    async fn entries_stream<R>(&mut self, range: R) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let log = self.0.clone();
        let Range { start, end } = half_open(&range);
        let pieces = futures::stream::try_unfold(start, move |from| {
            let log = log.clone();
            async move {
                if from > start {
                    tokio::task::yield_now().await;
                }
                let upto = end.min(from.saturating_add(ENTRIES_PER_READ));
                let records = log.lock().read(from..upto)?;
                let next = records.last().map(|last| last.id.index + 1);
                let entries = records.into_iter().map(|record| entry_of(&record));
                Ok::<_, io::Error>(next.map(|next| (futures::stream::iter(entries), next)))
            }
        });
        Box::pin(pieces.try_flatten())
    }
}

impl RaftLogStorage<Types> for LogStorage {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let bounds = self.0.lock().bounds();
        Ok(LogState { last_purged_log_id: bounds.purged.map(LogId::from), last_log_id: bounds.last.map(LogId::from) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.write_durably(|log, done| log.save_vote(vote.into(), done)).await
    }

    // `save_committed` is not implemented: it would write a record for every entry. It is not needed, because nothing
    // is read before the first entry of this term is applied (Raft::read_lease), and that entry follows all committed
    // ones.

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut records = entries.into_iter().map(|entry| record_of(&entry));
        self.0.lock().append(&mut records, Box::new(move |result| callback.io_completed(result)))
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.write_durably(|log, done| log.truncate_after(last.as_ref().map(EntryId::from), done)).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let upto = EntryId::from(&upto);
        let bounds = self.0.lock().bounds();
        // A snapshot can replace a shorter log that ends in a later term (figure 8 of the Raft paper). Entries are
        // ordered by term first, so the store would keep that end.
        if bounds.last.is_some_and(|last| last.index < upto.index && last.term > upto.term) {
            self.write_durably(|log, done| log.truncate_after(bounds.purged, done)).await?;
        }
        self.write_durably(|log, done| log.purge(upto, done)).await
    }
}

fn half_open(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

pub(crate) fn record_of(entry: &Entry) -> Record {
    let payload = match &entry.payload {
        EntryPayload::Blank => Bytes::from_static(&[KIND_BLANK]),
        EntryPayload::Normal(batch) => batch.payload().clone(),
        EntryPayload::Membership(members) => {
            let mut bytes = vec![KIND_MEMBERSHIP];
            membership::encode(members, &mut bytes);
            bytes.into()
        }
    };
    Record { id: EntryId::from(&entry.log_id), payload }
}

pub(crate) fn entry_of(record: &Record) -> io::Result<Entry> {
    let unknown = || {
        let what = format!("entry {} has a format that this release does not know", record.id);
        io::Error::new(io::ErrorKind::InvalidData, what)
    };
    let payload = match record.payload.first().copied() {
        Some(KIND_BLANK) if record.payload.len() == 1 => EntryPayload::Blank,
        Some(KIND_BATCH) => EntryPayload::Normal(Batch::from_payload(record.payload.clone()).map_err(|_| unknown())?),
        Some(KIND_MEMBERSHIP) => {
            let mut bytes = &record.payload[1..];
            EntryPayload::Membership(membership::decode(&mut bytes).filter(|_| bytes.is_empty()).ok_or_else(unknown)?)
        }
        _ => return Err(unknown()),
    };
    Ok(Entry { log_id: record.id.into(), payload })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    //! Runs openraft's test suite for stores on the log store and the applier.

    use std::io::{Read, Write};

    use openraft::StorageError;
    use openraft::testing::log::{StoreBuilder, Suite};
    use parking_lot::RwLock;
    use tempfile::TempDir;

    use super::super::applier::{AppliedState, Applier, Snapshots};
    use super::super::config::Config;
    use super::super::first_error::FirstError;
    use super::super::machine::{Machine, Position, SnapshotWriter};
    use super::super::snapshot::SnapshotDir;
    use super::super::snapshot_scheduler::LogGrowth;
    use super::super::wal::WalLog;
    use super::*;

    /// A machine whose state is the bytes of all commands.
    #[derive(Default)]
    struct ByteLog(Vec<u8>);

    impl Machine for ByteLog {
        type Reply = ();

        fn apply(&mut self, _at: Position, command: &[u8]) -> io::Result<()> {
            self.0.extend(command);
            Ok(())
        }

        fn snapshot(&self) -> SnapshotWriter {
            let bytes = self.0.clone();
            Box::new(move |out: &mut dyn Write| out.write_all(&bytes))
        }

        fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
            self.0.clear();
            from.read_to_end(&mut self.0).map(drop)
        }
    }

    struct NewStore;

    impl StoreBuilder<Types, LogStorage, Applier, TempDir> for NewStore {
        async fn build(&self) -> Result<(TempDir, LogStorage, Applier), StorageError<Types>> {
            let dir = tempfile::tempdir().unwrap();
            let first_error = Arc::new(FirstError::default());
            let log = WalLog::open(dir.path(), &Config::default(), first_error.clone()).unwrap();
            let mut machine = ByteLog::default();
            let (snapshots, header) =
                SnapshotDir::open(crate::directory::local(&dir.path().join("snapshots")).unwrap(), &mut machine)
                    .unwrap();
            let applied = Arc::new(RwLock::new(AppliedState { machine, header }));
            let snapshots = Arc::new(Snapshots::new(applied, snapshots, LogGrowth::new(u64::MAX), first_error));
            Ok((dir, LogStorage(Arc::new(Mutex::new(log))), Applier::new(snapshots)))
        }
    }

    #[tokio::test]
    async fn passes_the_suite_of_openraft() {
        Suite::test_all(NewStore).await.unwrap();
    }

    #[tokio::test]
    async fn a_snapshot_replaces_a_shorter_log_of_a_later_term() {
        let (_dir, mut storage, _) = NewStore.build().await.unwrap();
        let record = Record { id: EntryId { term: 3, index: 0 }, payload: Bytes::from_static(&[KIND_BLANK]) };
        storage.write_durably(|log, done| log.append(&mut std::iter::once(record), done)).await.unwrap();
        let snapshot = EntryId { term: 2, index: 5 };
        storage.purge(snapshot.into()).await.unwrap();
        assert_eq!(storage.0.lock().bounds().last, Some(snapshot));
    }

    /// Every kind of entry survives encoding and decoding; unknown kinds are an error, not a panic.
    #[test]
    fn payloads_round_trip() {
        let id = EntryId { term: 3, index: 9 };
        let members = openraft::Membership::new_with_defaults(vec![[1, 2].into()], []);
        let mut batch = super::super::batch::BatchBuilder::new(0);
        batch.push(b"command");
        for payload in [EntryPayload::Blank, EntryPayload::Normal(batch.finish(5)), EntryPayload::Membership(members)] {
            let entry = Entry { log_id: id.into(), payload };
            let record = record_of(&entry);
            assert_eq!(entry_of(&record).unwrap(), entry);
            let payload = [&record.payload[..], b"x"].concat().into();
            let longer = entry_of(&Record { id, payload });
            assert!(
                longer.is_err()
                    || matches!(longer.unwrap().payload, EntryPayload::Normal(batch) if batch.commands().is_err())
            );
        }
        for unknown in [&b""[..], b"\x07", b"\x01\x00", b"\x02\xff\xff"] {
            let record = Record { id, payload: Bytes::copy_from_slice(unknown) };
            assert_eq!(entry_of(&record).unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
    }
}
