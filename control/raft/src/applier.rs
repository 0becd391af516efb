//! openraft's state machine over any [`Machine`](crate::Machine): applies entries, sends replies, takes snapshots.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::SnapshotOf;
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder, Snapshot};
use parking_lot::{Mutex, RwLock};

use super::batch::Batch;
use super::clock::AppliedTime;
use super::first_error::FirstError;
use super::log::{EntryId, index_after};
use super::machine::{AnyMachine, Position, SnapshotWriter};
use super::runtime::{self, unblock};
use super::snapshot::{self, SnapshotDir, SnapshotFile, SnapshotHeader};
use super::snapshot_scheduler::LogGrowth;
use super::types::{Entry, LogId, Replies, SnapshotMeta, StoredMembership, Types};

/// Bytes of commands after which the applier lets other tasks run, so that heartbeats go out while a long log is
/// applied.
const YIELD_INTERVAL_BYTES: usize = 64 << 10;

/// The state, for code that does not know the type of the machine.
pub(crate) type SharedState = Arc<RwLock<AppliedState<dyn AnyMachine>>>;

/// A machine, and how far it has applied the log; both change together.
pub(crate) struct AppliedState<M: ?Sized> {
    pub(crate) header: SnapshotHeader,
    pub(crate) machine: M,
}

/// The state and the directory of its snapshots, shared by the applier, the snapshot scheduler and readers.
pub(crate) struct Snapshots {
    applied: SharedState,
    /// Copies from the header of `applied`, which is locked for long while a snapshot is restored.
    pub(crate) applied_next_index: AtomicU64,
    pub(crate) applied_time: Mutex<AppliedTime>,
    pub(crate) dir: SnapshotDir,
    pub(crate) growth: LogGrowth,
    first_error: Arc<FirstError>,
    /// The header of a snapshot that was written but not yet reported to openraft.
    unreported: Mutex<Option<SnapshotHeader>>,
}

/// Applies committed entries, in order, on the raft thread.
pub(crate) struct Applier {
    snapshots: Arc<Snapshots>,
    bytes_since_yield: usize,
}

impl Snapshots {
    pub(crate) fn new(applied: SharedState, dir: SnapshotDir, growth: LogGrowth, first_error: Arc<FirstError>) -> Self {
        let SnapshotHeader { last, time_ms, .. } = applied.read().header;
        Snapshots {
            applied,
            applied_next_index: AtomicU64::new(index_after(last)),
            applied_time: Mutex::new(AppliedTime::new(time_ms)),
            dir,
            growth,
            first_error,
            unreported: Mutex::new(None),
        }
    }

    /// Writes a snapshot of the present state, and makes it the current one.
    pub(crate) fn take(&self) -> io::Result<()> {
        let (header, body) = self.freeze(|machine| machine.freeze())?;
        self.dir.write(&header, body)?;
        *self.unreported.lock() = Some(header);
        Ok(())
    }

    /// Writes a backup of the present state to a file without a name.
    pub(crate) fn export(&self) -> io::Result<SnapshotFile> {
        let (header, body) = self.freeze(|machine| machine.freeze_for_backup())?;
        let mut file = self.dir.unnamed_file(&format!("exported-{}", runtime::random()))?;
        snapshot::write(&mut *file, &header, body)?;
        Ok(file)
    }

    /// Entries wait only while the machine is frozen, and readers do not wait.
    fn freeze(&self, freeze: fn(&dyn AnyMachine) -> SnapshotWriter) -> io::Result<(SnapshotHeader, SnapshotWriter)> {
        // Behind a plain read lock, a waiting entry would hold up all later readers.
        let applied = self.applied.upgradable_read();
        // An entry that failed may have been applied in part, which its header does not show.
        self.first_error.check().map(|()| (applied.header.clone(), freeze(&applied.machine)))
    }

    /// Replaces the state with the snapshot of another member.
    fn install(&self, snapshot: SnapshotFile) -> io::Result<()> {
        let mut applied = self.applied.write();
        let installed = self.dir.install(snapshot, &mut applied.machine);
        applied.header = installed.map_err(|error| self.first_error.record("install the leader's snapshot", error))?;
        self.publish(&applied.header);
        Ok(())
    }

    fn publish(&self, header: &SnapshotHeader) {
        self.applied_time.lock().update(header.time_ms);
        self.applied_next_index.store(index_after(header.last), Ordering::Release);
    }

    fn current(&self) -> io::Result<Option<SnapshotOf<Types, SnapshotFile>>> {
        let current = self.dir.current()?;
        Ok(current.map(|(header, snapshot)| Snapshot { meta: header.meta(), snapshot }))
    }
}

impl<M: AnyMachine + ?Sized> AppliedState<M> {
    /// Applies one entry and returns the replies to its commands.
    pub(crate) fn apply(&mut self, entry: &Entry) -> io::Result<Replies> {
        let id = EntryId::from(&entry.log_id);
        let replies = match &entry.payload {
            EntryPayload::Blank => Replies::new::<()>(Vec::new()),
            EntryPayload::Normal(batch) => self.apply_batch(id, batch)?,
            EntryPayload::Membership(members) => {
                self.header.members = StoredMembership::new(Some(entry.log_id), members.clone());
                Replies::new::<()>(Vec::new())
            }
        };
        self.header.last = Some(id);
        Ok(replies)
    }

    fn apply_batch(&mut self, id: EntryId, batch: &Batch) -> io::Result<Replies> {
        let Ok(mut commands) = batch.commands() else {
            let what = format!("entry {id} is not a batch of commands");
            return Err(io::Error::new(io::ErrorKind::InvalidData, what));
        };
        // A proposer's clock may go back, and a new leader's clock may be behind. The log's time never goes back.
        self.header.time_ms = self.header.time_ms.max(batch.time_ms());
        let first = Position { index: id.index, slot: 0, term: id.term, time_ms: self.header.time_ms };
        self.machine.apply_all(first, &mut commands)
    }
}

impl Applier {
    pub(crate) fn new(snapshots: Arc<Snapshots>) -> Self {
        Applier { snapshots, bytes_since_yield: 0 }
    }

    fn apply_entry(&self, entry: &Entry) -> io::Result<Replies> {
        let mut applied = self.snapshots.applied.write();
        // A panic leaves the machine in the middle of a command, so it must not be read or changed any more.
        let outcome = catch_unwind(AssertUnwindSafe(|| applied.apply(entry)))
            .unwrap_or_else(|_| Err(io::Error::other("the state machine panicked")));
        self.snapshots.publish(&applied.header);
        outcome
            .map_err(|error| self.snapshots.first_error.record(&format!("apply entry {}", entry.log_id.index), error))
    }
}

impl RaftStateMachine<Types> for Applier {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let applied = self.snapshots.applied.read();
        Ok((applied.header.last.map(LogId::from), applied.header.members.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let replies = self.apply_entry(&entry)?;
            if let Some(responder) = responder {
                responder.send(replies);
            }
            if let EntryPayload::Normal(batch) = &entry.payload {
                self.snapshots.growth.add(batch.payload().len() as u64);
                self.bytes_since_yield += batch.payload().len();
            }
            if self.bytes_since_yield >= YIELD_INTERVAL_BYTES {
                self.bytes_since_yield = 0;
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder(self.snapshots.clone())
    }

    async fn install_snapshot(&mut self, _meta: &SnapshotMeta, snapshot: SnapshotFile) -> io::Result<()> {
        let snapshots = self.snapshots.clone();
        unblock(move || snapshots.install(snapshot)).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, SnapshotFile>>> {
        self.snapshots.current()
    }
}

/// Gives openraft the snapshot that the snapshot scheduler took, or takes one if there is none.
pub(crate) struct SnapshotBuilder(Arc<Snapshots>);

impl RaftSnapshotBuilder<Types> for SnapshotBuilder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, SnapshotFile>> {
        if self.0.unreported.lock().take().is_none() {
            let snapshots = self.0.clone();
            unblock(move || snapshots.take()).await?;
            self.0.unreported.lock().take();
        }
        self.0.current()?.ok_or_else(|| io::Error::other("the snapshot that was just written is missing"))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::batch::BatchBuilder;
    use super::super::machine::Machine;
    use super::*;
    use std::sync::mpsc;

    /// A machine that replies with each command's position.
    struct PositionEcho;

    impl Machine for PositionEcho {
        type Reply = Position;

        fn apply(&mut self, at: Position, _command: &[u8]) -> io::Result<Position> {
            Ok(at)
        }

        fn snapshot(&self) -> SnapshotWriter {
            Box::new(|_| Ok(()))
        }

        fn restore(&mut self, _from: &mut dyn io::Read) -> io::Result<()> {
            Ok(())
        }
    }

    /// The state after a half-applied entry must not be saved, or the next start would begin with it.
    #[test]
    fn a_stopped_log_takes_no_snapshot() {
        let dir = tempfile::tempdir().unwrap();
        let (snapshot_dir, header) =
            SnapshotDir::open(crate::directory::local(dir.path()).unwrap(), &mut PositionEcho).unwrap();
        let applied = Arc::new(RwLock::new(AppliedState { machine: PositionEcho, header }));
        let first_error = Arc::new(FirstError::default());
        let snapshots = Snapshots::new(applied, snapshot_dir, LogGrowth::new(1), first_error.clone());
        snapshots.take().unwrap();
        first_error.record("apply entry 7", io::Error::from(io::ErrorKind::Unsupported));
        assert_eq!(snapshots.take().unwrap_err().kind(), io::ErrorKind::Unsupported);
    }

    /// A machine that is frozen only when the test says so.
    struct Slow(Mutex<mpsc::Sender<()>>, Mutex<mpsc::Receiver<()>>);

    impl Machine for Slow {
        type Reply = ();

        fn apply(&mut self, _at: Position, _command: &[u8]) -> io::Result<()> {
            Ok(())
        }

        fn snapshot(&self) -> SnapshotWriter {
            self.0.lock().send(()).unwrap();
            self.1.lock().recv().unwrap();
            Box::new(|_| Ok(()))
        }

        fn restore(&mut self, _from: &mut dyn io::Read) -> io::Result<()> {
            Ok(())
        }
    }

    /// Regression: readers waited behind an entry that waited for the snapshot, for seconds with a million names.
    #[test]
    fn readers_do_not_wait_for_a_snapshot() {
        let dir = tempfile::tempdir().unwrap();
        let (freezing, is_freezing) = mpsc::channel();
        let (freeze, frozen) = mpsc::channel();
        let mut machine = Slow(Mutex::new(freezing), Mutex::new(frozen));
        let (snapshot_dir, header) =
            SnapshotDir::open(crate::directory::local(dir.path()).unwrap(), &mut machine).unwrap();
        let applied = Arc::new(RwLock::new(AppliedState { machine, header }));
        let snapshots = Snapshots::new(applied.clone(), snapshot_dir, LogGrowth::new(1), Arc::default());
        std::thread::scope(|scope| {
            let taken = scope.spawn(|| snapshots.take());
            is_freezing.recv().unwrap();
            let entry = scope.spawn(|| applied.try_write_for(std::time::Duration::from_millis(100)).is_some());
            let mut has_waited = false;
            while !entry.is_finished() {
                has_waited |= applied.try_read().is_none();
            }
            freeze.send(()).unwrap();
            assert!(!entry.join().unwrap() && !has_waited);
            taken.join().unwrap().unwrap();
        });
    }

    /// If a proposer's clock goes back, the log's time does not. Snapshots keep this, because their header carries the
    /// time.
    #[test]
    fn time_never_goes_back() {
        let mut applied = AppliedState {
            machine: PositionEcho,
            header: SnapshotHeader { time_ms: 100, ..SnapshotHeader::default() },
        };
        let mut apply = |index, time_ms| {
            let mut batch = BatchBuilder::new(0);
            batch.push(b"a");
            batch.push(b"b");
            let payload = EntryPayload::Normal(batch.finish(time_ms));
            applied.apply(&Entry { log_id: EntryId { term: 3, index }.into(), payload }).unwrap().take::<Position>()
        };
        for (index, stamped, seen) in [(1, 90, 100), (2, 110, 110), (3, 20, 110)] {
            let at = |slot| Position { index, slot, term: 3, time_ms: seen };
            assert_eq!(apply(index, stamped), [at(0), at(1)]);
        }
    }
}
