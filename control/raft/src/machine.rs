//! The interface of a replicated state machine.

use std::io;

use super::types::Replies;

/// A command's position in the log and the time of its proposal: everything that a [`Machine`] may know besides the
/// command itself.
///
/// `(index, slot)` is unique and grows, so ids can be derived from it. `time_ms` never goes back from one command to
/// the next, whatever the proposer's clock did.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The entry's index in the log.
    pub index: u64,
    /// The command's number within its entry, from 0.
    pub slot: u32,
    /// The term of the leader that proposed it.
    pub term: u64,
    /// The time of the log in milliseconds, stamped by the proposer; see [`Raft::now_ms`](crate::Raft::now_ms).
    pub time_ms: u64,
}

/// Writes a state that was frozen earlier. Runs on another thread while commands are applied.
pub type SnapshotWriter = Box<dyn FnOnce(&mut dyn io::Write) -> io::Result<()> + Send>;

/// A deterministic state machine: the same commands at the same positions give the same state and the same replies on
/// every member and at every replay. So it uses no clock, no randomness and no I/O.
pub trait Machine: Send + Sync + 'static {
    /// The reply to the proposer of a command.
    type Reply: Send + Sync + 'static;

    /// Applies one committed command.
    ///
    /// # Errors
    /// If the machine does not understand the command; the message says what to do. The log stops there, because a
    /// member that skipped the command would differ for good from members that know it.
    fn apply(&mut self, at: Position, command: &[u8]) -> io::Result<Self::Reply>;

    /// Freezes the present state and returns a closure that writes it.
    ///
    /// Called under a read lock: readers go on, and commands wait until this returns. The closure runs elsewhere,
    /// without a lock. A machine without cheap copies serialises to memory here, which blocks commands for one pass
    /// over its state.
    fn snapshot(&self) -> SnapshotWriter;

    /// As [`Machine::snapshot`], for a file that leaves the cluster.
    fn backup(&self) -> SnapshotWriter {
        self.snapshot()
    }

    /// Replaces the state with one that [`Machine::snapshot`] wrote. The checksum of the bytes was verified before. The
    /// machine must read them to the end.
    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()>;
}

/// A [`Machine`] without its types, so that openraft is compiled once for all machines.
pub(crate) trait AnyMachine: Send + Sync {
    /// Applies the commands of one entry, the first of them at `first`.
    fn apply_all(&mut self, first: Position, commands: &mut dyn Iterator<Item = &[u8]>) -> io::Result<Replies>;
    fn freeze(&self) -> SnapshotWriter;
    fn freeze_for_backup(&self) -> SnapshotWriter;
    fn restore_from(&mut self, from: &mut dyn io::Read) -> io::Result<()>;
}

impl<M: Machine> AnyMachine for M {
    fn apply_all(&mut self, first: Position, commands: &mut dyn Iterator<Item = &[u8]>) -> io::Result<Replies> {
        let replies = commands.zip(0..).map(|(command, slot)| self.apply(Position { slot, ..first }, command));
        replies.collect::<io::Result<_>>().map(Replies::new)
    }

    fn freeze(&self) -> SnapshotWriter {
        self.snapshot()
    }

    fn freeze_for_backup(&self) -> SnapshotWriter {
        self.backup()
    }

    fn restore_from(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        self.restore(from)
    }
}
