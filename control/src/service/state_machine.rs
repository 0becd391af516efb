//! The replicated state machine: decodes the log's commands and applies them to [`State`].

use std::io;

use citius_wire::Failure;

use crate::raft::{Machine, Position, SnapshotWriter};
use crate::state::{Applied, Command, State};

/// The replicated state.
#[derive(Default)]
pub(crate) struct StateMachine {
    pub(crate) state: State,
}

impl Machine for StateMachine {
    type Reply = Result<Applied, Failure>;

    /// The log has verified its checksums, so a command that cannot be decoded was written by another release.
    fn apply(&mut self, at: Position, command: &[u8]) -> io::Result<Self::Reply> {
        let command =
            Command::decode(command).map_err(|failure| io::Error::new(io::ErrorKind::Unsupported, failure.message))?;
        Ok(self.state.apply(&command, at.time_ms))
    }

    fn snapshot(&self) -> SnapshotWriter {
        let frozen = self.state.freeze();
        Box::new(move |out| frozen?.write_to(out))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        self.state = State::restore(from)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::state::{Change, Command};

    /// Such a command was once skipped with an error to its caller, so two releases built different states from one log.
    #[test]
    fn command_of_another_release_is_an_error() {
        let known = Command { caller: None, change: Change::MountRemove { path: "/data".to_owned() } }.encode();
        let at = Position { index: 1, slot: 0, term: 1, time_ms: 1 };
        let mut machine = StateMachine::default();
        assert!(machine.apply(at, &known).unwrap().is_err(), "the state refuses it, as every state would");
        let other_format = [&[known[0] + 1][..], &known[1..]].concat();
        let unknown_command = [&known[..1], &[0xff; 64][..]].concat();
        for command in [other_format, unknown_command] {
            let error = machine.apply(at, &command).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::Unsupported);
            assert!(error.to_string().contains("run the release that wrote it"), "{error}");
        }
    }
}
