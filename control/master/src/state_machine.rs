//! The replicated state machine: decodes the log's commands and applies them to [`State`].

use std::sync::mpsc;
use std::{io, thread};

use citius_wire::Failure;

use crate::raft::{Machine, Position, SnapshotWriter};
use crate::state::{Applied, Command, NameLoader, NamelessState, State};

/// When a snapshot is restored, one thread reads its sections and another builds the tree of names from them. This many
/// sections can be queued between the two. A section takes about 300 KiB.
const SECTIONS_QUEUED_MAX: usize = 64;

/// The replicated state.
#[derive(Default)]
pub struct StateMachine {
    /// The result of all commands so far.
    pub state: State,
    /// Set only by the simulator.
    pub interceptor: Option<Box<dyn Interceptor>>,
}

/// A hook through which the simulator sees each command that is applied, to check that all masters get the same
/// results.
pub trait Interceptor: Send + Sync {
    /// Applies a command to the state.
    fn apply(&self, state: &mut State, at: Position, command: Command) -> Result<Applied, Failure>;
    /// Is called after the state was restored from a snapshot.
    fn on_restored(&self, state: &State);
}

impl Machine for StateMachine {
    type Reply = Result<Applied, Failure>;

    /// The Raft log has already verified its checksums. So a command that cannot be decoded is not damaged, but was
    /// written by another release.
    fn apply(&mut self, at: Position, command: &[u8]) -> io::Result<Self::Reply> {
        let command =
            Command::decode(command).map_err(|failure| io::Error::new(io::ErrorKind::Unsupported, failure.message))?;
        Ok(match &self.interceptor {
            None => self.state.apply(&command, at.time_ms),
            Some(interceptor) => interceptor.apply(&mut self.state, at, command),
        })
    }

    fn snapshot(&self) -> SnapshotWriter {
        let frozen = self.state.freeze();
        Box::new(move |out| frozen?.write_to(out))
    }

    fn backup(&self) -> SnapshotWriter {
        let frozen = self.state.freeze_for_backup();
        Box::new(move |out| frozen?.write_to(out))
    }

    /// Does the same as [`State::restore`], but builds the tree of names on a second thread.
    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        let (queue, sections) = mpsc::sync_channel(SECTIONS_QUEUED_MAX);
        let loading = thread::Builder::new().name("citius-restore".to_owned()).spawn(move || {
            let mut names = NameLoader::default();
            sections.iter().for_each(|section| names.load(&section));
            names
        })?;
        // Sending fails only after a panic of the thread, which the join reports.
        let nameless = NamelessState::read(from, &mut |section| drop(queue.send(section)));
        drop(queue);
        let names = loading.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        self.state = nameless?.with_names(names)?;
        if let Some(interceptor) = &self.interceptor {
            interceptor.on_restored(&self.state);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::state::{Change, Command};

    /// Regression test: a command that could not be decoded used to be skipped, with an error to its caller. Two
    /// releases then built different states from the same log.
    #[test]
    fn command_of_another_release_is_an_error() {
        let known = Command { caller: None, change: Change::MountRemove { path: "/data".to_owned() } }.encode();
        let at = Position { index: 1, slot: 0, term: 1, time_ms: 1 };
        let mut machine = StateMachine::default();
        assert!(machine.apply(at, &known).unwrap().is_err(), "the state refuses it, as every state would");
        let other_format = [&[u8::MAX][..], &known[1..]].concat();
        let unknown_command = [&known[..1], &[0xff; 64][..]].concat();
        for command in [other_format, unknown_command] {
            let error = machine.apply(at, &command).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::Unsupported);
            assert!(error.to_string().contains("run the release that wrote it"), "{error}");
        }
    }

    #[test]
    fn restore_ends_its_second_thread_wherever_the_snapshot_is_cut() {
        let mut machine = StateMachine::default();
        let mut bytes = Vec::new();
        machine.snapshot()(&mut bytes).unwrap();
        for length in 0..bytes.len() {
            assert_eq!(machine.restore(&mut &bytes[..length]).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        }
        machine.restore(&mut bytes.as_slice()).unwrap();
        machine.state.validate();
    }
}
