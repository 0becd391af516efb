//! When a log that stays open is published. A log is a file that is open only for appending, or that is the standard
//! output or error of its writer. No other file is published by time: a checkpoint must never be seen in part.
//!
//! Each publication writes the whole file, so a longer log waits longer. Output that grows faster than its wait passes
//! is no log, but a dump or an archive, and only its close publishes it.
//!
//! Nobody has asked for these publications, so a failure must not hurt the program: each is one attempt, and the draft
//! stays.

use super::nodes::Node;
use super::path_locks::Access;
use super::{NodeId, Vfs};
use crate::error::Result;
use citius_client::Effort;
use core::time::Duration;

/// How often [`Vfs::due_logs`] must be called. Two of these and the wait of a short log are less than 30 s.
pub const LOG_CHECK_INTERVAL: Duration = Duration::from_secs(5);
const WAIT_MIN: Duration = Duration::from_secs(15);
/// A log waits one second longer for each of these.
const BYTES_PER_SECOND: u64 = 1 << 20;

/// The condition under which a file is a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogCondition {
    /// It is one: it is open only for appending.
    Holds,
    /// It must be the standard output or error of this thread.
    IsOutputOf(u32),
}

impl Vfs {
    /// The files whose written bytes have waited long enough, if they are logs. Their wait begins with the first call
    /// that finds them, so a write reads no clock.
    pub fn due_logs(&self) -> Vec<(NodeId, LogCondition)> {
        let mut nodes = self.nodes.lock();
        let written: Vec<_> = nodes.open().filter(|node| !node.authors.is_empty()).map(|node| node.record.id).collect();
        let look_at = |node: &mut Node| {
            node.waits_since.get_or_insert_with(|| self.now());
            node.log_condition().filter(|_| self.is_due(node))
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
        let published = file.publish_draft(Effort::OneAttempt).await;
        self.nodes.lock().update(id, |node| node.waits_since = None)?;
        published?;
        file.follow_renames().await
    }

    /// A draft without its copy in the spool would not outlast a failed attempt.
    fn is_due(&self, node: &Node) -> bool {
        let wait = WAIT_MIN + Duration::from_secs(node.record.metadata.length / BYTES_PER_SECOND);
        !node.record.is_unsaved() && node.waits_since.is_some_and(|since| self.age(since) >= wait)
    }
}

impl Node {
    fn log_condition(&self) -> Option<LogCondition> {
        match self.record.has_only_appenders() {
            true => Some(LogCondition::Holds),
            false => self.last_writer.or(self.opener).map(LogCondition::IsOutputOf),
        }
    }
}
