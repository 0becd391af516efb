//! Reads the log or a backup of 0.1.0, and writes its state as a new log. The files around the commands and the
//! snapshots have kept their format, so today's Raft log reads them.

use crate::Error;
use crate::home::Layout;
use crate::old_state::{Command, State};
use citius_control::raft::offline::{self, Coverage};
use citius_control::raft::{Machine, Position, SnapshotWriter};
use citius_control::{ConvertedState, state};
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// The state at the end of an old log.
pub(crate) struct OldLog {
    pub(crate) state: State,
    pub(crate) coverage: Coverage,
}

/// Reads a backup of 0.1.0 for a restore. Returns `None` if it is of another release.
///
/// # Errors
/// The file is damaged.
pub fn read_backup(backup: &mut File) -> Result<Option<ConvertedState>, Error> {
    match offline::import(backup, State::new()) {
        Ok((state, coverage)) => Ok(Some(OldLog::new(state, coverage).for_recovery())),
        Err(error) if error.kind() == ErrorKind::Unsupported => Ok(None),
        Err(error) => Err(Error::Backup(error)),
    }
}

/// Reads the log in a locked home for a recovery, and leaves it as it is. Returns `None` unless it is of 0.1.0.
///
/// # Errors
/// The log is damaged, or cannot be copied.
pub fn read_home(home: &Path) -> Result<Option<ConvertedState>, Error> {
    let layout = Layout::of(home);
    if !layout.has_old_log()? {
        return Ok(None);
    }
    let log = layout.read_copy()?;
    crate::finish(home)?;
    Ok(Some(log.for_recovery()))
}

impl OldLog {
    /// Applies all entries, also those that this master does not know to be committed. It may repair the log's files.
    pub(crate) fn replay(dir: &Path) -> Result<Self, Error> {
        let (state, coverage) = offline::replay(dir, State::new())?;
        Ok(Self::new(state, coverage))
    }

    pub(crate) fn new(mut state: State, coverage: Coverage) -> Self {
        state.abort_calls(coverage.time_ms);
        Self { state, coverage }
    }

    /// Writes a log of which this master is the only member, once this release has accepted its state.
    pub(crate) fn write(&self, dir: &Path) -> Result<(), Error> {
        let snapshot = self.state.export();
        let state = state::State::restore(&mut &snapshot[..]).map_err(Error::Invalid)?;
        if cfg!(debug_assertions) {
            state.validate();
        }
        Ok(offline::bootstrap(dir, &mut Converted(snapshot.into()), &self.coverage)?)
    }

    /// A recovered state may be outdated, so it changes no bucket: its deferred renames are given up.
    pub(crate) fn for_recovery(mut self) -> ConvertedState {
        let mut abandoned_paths = Vec::new();
        while let Some(rename) = self.state.next_rename() {
            let file = rename.file;
            abandoned_paths.extend(rename.paths.map(|path| path.into_string()));
            self.state.undo_rename(file);
        }
        ConvertedState { snapshot: self.state.export(), coverage: self.coverage, abandoned_paths }
    }
}

impl Machine for State {
    type Reply = ();

    fn apply(&mut self, at: Position, command: &[u8]) -> io::Result<()> {
        let command = Command::decode(command).map_err(|failure| io::Error::other(failure.message))?;
        // A refusal is part of the history.
        drop(State::apply(self, &command, at.time_ms));
        Ok(())
    }

    fn snapshot(&self) -> SnapshotWriter {
        Box::new(|_| Err(io::Error::other("the state of 0.1.0 is only read")))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        State::restore(from).map(|state| *self = state)
    }
}

/// The snapshot with which a new log begins.
struct Converted(std::sync::Arc<[u8]>);

impl Machine for Converted {
    type Reply = ();

    fn apply(&mut self, _: Position, _: &[u8]) -> io::Result<()> {
        Err(io::Error::other("the new log has entries already"))
    }

    fn snapshot(&self) -> SnapshotWriter {
        let bytes = self.0.clone();
        Box::new(move |to| to.write_all(&bytes))
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Err(io::Error::other("the new log has a snapshot already"))
    }
}
