//! The source of a service's state: the replicated log, or the snapshot of a standby.

use std::sync::Arc;

use bytes::Bytes;
use citius_wire::Failure;
use parking_lot::RwLock;
use tokio::time::Instant;

use crate::raft::{self, Raft};
use crate::state::{Applied, Command, State};
use crate::state_machine::StateMachine;

/// The state that a service reads, and the way in which it changes it.
#[derive(Clone)]
pub(crate) enum Log {
    /// The log of the masters, for one term.
    Raft(Raft<StateMachine>),
    /// A standby's own copy. Nobody else learns of the commands that it applies.
    Standby(Arc<StandbyState>),
}

/// A restored snapshot, with the time of the log as it goes on from there.
pub(crate) struct StandbyState {
    pub(crate) state: RwLock<State>,
    pub(crate) clock: LogClock,
}

/// A reading of the log's clock.
#[derive(Clone, Copy)]
pub(crate) struct LogClock {
    pub(crate) read_ms: u64,
    pub(crate) read_at: Instant,
}

impl LogClock {
    fn now_ms(self) -> u64 {
        self.read_ms + self.read_at.elapsed().as_millis() as u64
    }
}

impl Log {
    #[inline]
    pub(crate) fn state<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        match self {
            Self::Raft(raft) => raft.with_state(|machine| read(&machine.state)),
            Self::Standby(standby) => read(&standby.state.read()),
        }
    }

    /// Changes what this process has [learned](State::learn).
    pub(crate) fn change_learned<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        match self {
            Self::Raft(raft) => raft.with_local_state(|machine| change(&mut machine.state)),
            Self::Standby(standby) => change(&mut standby.state.write()),
        }
    }

    #[inline]
    pub(crate) fn now_ms(&self) -> u64 {
        match self {
            Self::Raft(raft) => raft.now_ms(),
            Self::Standby(standby) => standby.clock.now_ms(),
        }
    }

    /// As [`Raft::read_lease`]. A standby checks the age of its snapshot when it admits a request.
    #[inline]
    pub(crate) fn read_lease(&self) -> raft::Result<()> {
        match self {
            Self::Raft(raft) => raft.read_lease(),
            Self::Standby(_) => Ok(()),
        }
    }

    /// As [`Raft::propose`].
    pub(crate) async fn propose(&self, command: &Command) -> raft::Result<Result<Applied, Failure>> {
        match self {
            Self::Raft(raft) => raft.propose(command.encode()).await,
            Self::Standby(standby) => Ok(standby.apply(command)),
        }
    }

    /// As [`Raft::propose_batch`].
    pub(crate) async fn propose_batch(&self, commands: Vec<Bytes>) -> raft::Result<Vec<Result<Applied, Failure>>> {
        match self {
            Self::Raft(raft) => raft.propose_batch(commands).await,
            Self::Standby(standby) => {
                Ok(commands.iter().map(|bytes| standby.apply(&Command::decode(bytes)?)).collect())
            }
        }
    }
}

impl StandbyState {
    fn apply(&self, command: &Command) -> Result<Applied, Failure> {
        let mut state = self.state.write();
        state.apply(command, self.clock.now_ms())
    }
}
