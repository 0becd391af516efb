//! How an open file has been written, which tells whether it is a log.

use crate::tree::call::Write;
use citius_client::LogSchedule;
use std::time::Instant;

/// Tracks how a file has been written since it was opened, to recognize log files and publish them periodically. This
/// state does not survive a server restart.
#[derive(Default)]
pub(crate) struct Log {
    pub(crate) writes: Writes,
    pub(crate) new_bytes: NewBytes,
    pub(crate) first_writer: Option<u32>,
    pub(crate) last_writer: Option<u32>,
    pub(crate) schedule: LogSchedule,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Writes {
    /// This FUSE server process has not seen a write to the file yet.
    #[default]
    Unknown,
    OnlyAppends,
    AtOffsets,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum NewBytes {
    /// The periodic check (`due_logs`) has not seen any unpublished bytes yet. That check starts the timer for
    /// publishing them, so that writes need not read the clock.
    #[default]
    Unnoticed,
    Since(Instant),
    /// Nothing has been written since the last periodic publication.
    None,
}

impl Log {
    pub(crate) fn note_write(&mut self, write: &Write<'_>) {
        self.writes = self.writes.max(if write.offset.is_some() { Writes::AtOffsets } else { Writes::OnlyAppends });
        self.first_writer.get_or_insert(write.thread);
        self.last_writer = Some(write.thread);
        if self.new_bytes == NewBytes::None {
            self.new_bytes = NewBytes::Unnoticed;
        }
    }

    /// Records that the file has no unpublished changes. This resets the timer for its periodic publication.
    pub(crate) fn note_clean(&mut self) {
        self.new_bytes = NewBytes::Unnoticed;
    }
}
