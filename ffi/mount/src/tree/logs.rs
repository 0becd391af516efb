//! When a log that stays open is published. A log is a file that is only appended to, or that is the standard output or
//! error of its writer. No other file is published by time: a checkpoint must never be seen in part.
//!
//! A longer log waits longer, because each upload sends the whole file. A file that grows faster than its wait passes
//! is no log, but a dump or a download, and only its close publishes it.

use super::closes::Publication;
use super::nodes::Node;
use super::path_locks::Access;
use super::{NodeId, Vfs, Write};
use crate::error::Result;
use core::time::Duration;
use std::time::Instant;

/// How often [`Vfs::due_logs`] must be called. Two of these and the wait of a short log are less than 30 s.
pub const LOG_CHECK_INTERVAL: Duration = Duration::from_secs(5);
const WAIT_MIN: Duration = Duration::from_secs(15);
/// A log waits one second longer for each of these.
const BYTES_PER_SECOND: u64 = 1 << 20;
/// A program's writes wait for each publication. One that takes more than this part of the wait is a setback.
const STALL_DIVISOR: u32 = 5;
/// Each setback in a row doubles the wait, this often.
const DOUBLINGS_MAX: u32 = 5;

/// Why a file may be a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogKind {
    /// It is only appended to.
    Appended,
    /// It is one only if it is the standard output or error of one of these threads, which may have ended.
    Output(Vec<u32>),
}

/// The writes to a file since it was opened for writing. The next process of the mount starts anew.
#[derive(Default)]
pub(super) struct Log {
    writes: Writes,
    new_bytes: NewBytes,
    first_writer: Option<u32>,
    last_writer: Option<u32>,
    /// The last publications by time that have failed or were slow.
    setbacks: u32,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Writes {
    /// This process has seen none.
    #[default]
    Unknown,
    OnlyAppends,
    AtOffsets,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum NewBytes {
    /// No check has seen them yet, if there are any. So a write reads no clock.
    #[default]
    Unnoticed,
    Since(Instant),
    /// All were published by time.
    None,
}

impl Log {
    pub(super) fn note_write(&mut self, write: &Write<'_>) {
        self.writes = self.writes.max(if write.offset.is_some() { Writes::AtOffsets } else { Writes::OnlyAppends });
        self.first_writer.get_or_insert(write.thread);
        self.last_writer = Some(write.thread);
        if self.new_bytes == NewBytes::None {
            self.new_bytes = NewBytes::Unnoticed;
        }
    }

    /// Notes that the draft has nothing to publish.
    pub(super) fn note_clean(&mut self) {
        self.new_bytes = NewBytes::Unnoticed;
    }
}

impl Vfs {
    /// The files whose new bytes have waited long enough, if they are logs.
    pub fn due_logs(&self) -> Vec<(NodeId, LogKind)> {
        let mut nodes = self.nodes.lock();
        let written: Vec<_> = nodes.open().filter(|node| !node.authors.is_empty()).map(|node| node.record.id).collect();
        let look_at = |node: &mut Node| {
            if node.log.new_bytes == NewBytes::Unnoticed {
                node.log.new_bytes = NewBytes::Since(self.now());
            }
            self.is_due(node).then(|| node.log_kind())
        };
        written.into_iter().filter_map(|id| Some((id, nodes.update(id, look_at).ok()??))).collect()
    }

    /// Publishes a log, if it is still due and of this kind.
    pub async fn publish_log(&self, id: NodeId, kind: &LogKind) -> Result<()> {
        let (_, _guard) = self.lock_paths([(id, None)], Access::Use).await;
        // Its program may have closed it meanwhile.
        let Ok(mut file) = self.edit(id).await else { return Ok(()) };
        let is_output = *kind != LogKind::Appended;
        let is_due = |node: &Node| self.is_due(node) && is_output != node.is_only_appended();
        if !self.nodes.lock().get(id).is_ok_and(is_due) {
            return Ok(());
        }
        let began = self.now();
        let published = file.publish_draft(if is_output { Publication::OfOutput } else { Publication::Interim }).await;
        self.nodes.lock().update(id, |node| {
            let is_setback = published.is_err() || self.age(began) > node.usual_wait() / STALL_DIVISOR;
            node.log.setbacks = if is_setback { node.log.setbacks + 1 } else { 0 };
            if published.is_ok() {
                node.log.new_bytes = NewBytes::None;
                node.moved_appends.note_published();
            } else {
                node.log.new_bytes = NewBytes::Unnoticed;
            }
        })?;
        published
    }

    /// A draft without its copy in the spool would not outlast a failed attempt.
    fn is_due(&self, node: &Node) -> bool {
        let wait = node.usual_wait() * (1 << node.log.setbacks.min(DOUBLINGS_MAX));
        let has_waited = matches!(node.log.new_bytes, NewBytes::Since(since) if self.age(since) >= wait);
        has_waited && !node.authors.is_empty() && !node.record.is_unsaved()
    }
}

impl Node {
    fn is_only_appended(&self) -> bool {
        match self.log.writes {
            Writes::Unknown => self.record.has_only_appenders(),
            Writes::OnlyAppends => true,
            Writes::AtOffsets => false,
        }
    }

    fn log_kind(&self) -> LogKind {
        let threads = [self.log.last_writer, self.log.first_writer, self.opener];
        if self.is_only_appended() {
            LogKind::Appended
        } else {
            LogKind::Output(threads.into_iter().flatten().collect())
        }
    }

    fn usual_wait(&self) -> Duration {
        WAIT_MIN + Duration::from_secs(self.record.metadata.length / BYTES_PER_SECOND)
    }
}
