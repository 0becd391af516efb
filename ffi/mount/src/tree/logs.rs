//! When a log that stays open is published. A log is a file whose writer appends, or has it as its standard output or
//! error. No other file is published by time: a checkpoint must never be seen in part.
//!
//! A longer log waits longer, because each upload sends the whole file. Output that grows faster than its wait passes is
//! no log, but a dump or an archive, and only its close publishes it.
//!
//! Other hosts can rename, empty or append to a log once they see it. Its later output must not be lost for that. So
//! the writes that continue a standard output count as appends.

use super::closes::Publication;
use super::nodes::Node;
use super::path_locks::Access;
use super::{Handle, NodeId, Vfs, Write};
use crate::error::Result;
use core::time::Duration;
use std::time::Instant;

/// How often [`Vfs::due_logs`] must be called. Two of these and the wait of a short log are less than 30 s.
pub const LOG_CHECK_INTERVAL: Duration = Duration::from_secs(5);
const WAIT_MIN: Duration = Duration::from_secs(15);
/// A log waits one second longer for each of these.
const BYTES_PER_SECOND: u64 = 1 << 20;
/// Each failure in a row doubles the wait, this often. A program's writes wait for each attempt.
const DOUBLINGS_MAX: u32 = 5;

/// The condition under which a file is a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogCondition {
    /// It is one.
    Holds,
    /// It must be the standard output or error of one of these threads, which may have ended.
    IsOutputOf(Vec<u32>),
}

/// The writes to a file since it was opened for writing. The next process of the mount starts anew.
#[derive(Default)]
pub(super) struct Log {
    kind: Kind,
    new_bytes: NewBytes,
    first_writer: Option<u32>,
    last_writer: Option<u32>,
    failures: u32,
}

#[derive(Clone, Copy, Default)]
enum Kind {
    #[default]
    Unknown,
    /// The last write was an append.
    Appended,
    /// A standard output that was published by time. Its writer goes on at `tail`, and nothing else on this mount has
    /// changed it since.
    Output { tail: u64 },
}

#[derive(Clone, Copy, Default)]
enum NewBytes {
    /// No check has seen them yet, if there are any. So a write reads no clock.
    #[default]
    Unnoticed,
    Since(Instant),
    /// All were published by time.
    None,
}

impl Log {
    /// Returns the offset that a write gets in the draft; `None` appends.
    pub(super) fn note_write(&mut self, handle: Handle, write: &Write<'_>) -> Option<u64> {
        self.first_writer.get_or_insert(write.thread);
        self.last_writer = Some(write.thread);
        if matches!(self.new_bytes, NewBytes::None) {
            self.new_bytes = NewBytes::Unnoticed;
        }
        self.kind = match (self.kind, write.offset) {
            // The page cache would keep the bytes at their offset.
            (Kind::Output { tail }, Some(offset)) if offset == tail && handle.is_direct() => {
                Kind::Output { tail: tail + write.bytes.len() as u64 }
            }
            (_, Some(_)) => Kind::Unknown,
            (_, None) => Kind::Appended,
        };
        write.offset.filter(|_| matches!(self.kind, Kind::Unknown))
    }

    /// Notes that this mount has changed the length.
    pub(super) fn note_resize(&mut self) {
        self.kind = Kind::Unknown;
    }

    /// Notes that the draft has nothing to publish.
    pub(super) fn note_clean(&mut self) {
        self.new_bytes = NewBytes::Unnoticed;
    }
}

impl Vfs {
    /// The files whose new bytes have waited long enough, if they are logs.
    pub fn due_logs(&self) -> Vec<(NodeId, LogCondition)> {
        let mut nodes = self.nodes.lock();
        let written: Vec<_> = nodes.open().filter(|node| !node.authors.is_empty()).map(|node| node.record.id).collect();
        let look_at = |node: &mut Node| {
            if matches!(node.log.new_bytes, NewBytes::Unnoticed) {
                node.log.new_bytes = NewBytes::Since(self.now());
            }
            self.is_due(node).then(|| node.log_condition())
        };
        written.into_iter().filter_map(|id| Some((id, nodes.update(id, look_at).ok()??))).collect()
    }

    /// Publishes a log, if it is still due.
    pub async fn publish_log(&self, id: NodeId) -> Result<()> {
        let (_, _guard) = self.lock_paths([(id, None)], Access::Use).await;
        // Its program may have closed it meanwhile.
        let Ok(mut file) = self.edit(id).await else { return Ok(()) };
        if !self.nodes.lock().get(id).is_ok_and(|node| self.is_due(node)) {
            return Ok(());
        }
        let length = file.opened()?.length();
        let published = file.publish_draft(Publication::Interim).await;
        self.nodes.lock().update(id, |node| match published {
            Ok(()) => node.note_interim(length),
            Err(_) => node.note_failed_interim(),
        })?;
        published
    }

    /// A draft without its copy in the spool would not outlast a failed attempt.
    fn is_due(&self, Node { record, log, .. }: &Node) -> bool {
        let wait = WAIT_MIN + Duration::from_secs(record.metadata.length / BYTES_PER_SECOND);
        let wait = wait * (1 << log.failures.min(DOUBLINGS_MAX));
        !record.is_unsaved() && matches!(log.new_bytes, NewBytes::Since(since) if self.age(since) >= wait)
    }
}

impl Node {
    fn log_condition(&self) -> LogCondition {
        let Log { kind, first_writer, last_writer, .. } = self.log;
        match kind {
            Kind::Unknown if !self.record.has_only_appenders() => {
                LogCondition::IsOutputOf([last_writer, first_writer, self.opener].into_iter().flatten().collect())
            }
            Kind::Unknown | Kind::Appended | Kind::Output { .. } => LogCondition::Holds,
        }
    }

    /// `length` is that before the publication, which may have gone on top of another host's.
    fn note_interim(&mut self, length: u64) {
        if matches!(self.log.kind, Kind::Unknown) && !self.record.has_only_appenders() {
            self.log.kind = Kind::Output { tail: length };
        }
        self.log.new_bytes = NewBytes::None;
        self.log.failures = 0;
        self.moved_appends.note_published();
    }

    fn note_failed_interim(&mut self) {
        self.log.new_bytes = NewBytes::Unnoticed;
        self.log.failures += 1;
    }
}
