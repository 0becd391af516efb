//! The backlog: complete files that workers persist in the background.

use crate::capability::Claims;
use crate::ids::{FileKey, Incarnation, WorkerId};
use crate::path::NAME_BYTES_MAX;
use crate::status::Failure;
use rkyv::{Archive, Deserialize, Serialize};

/// The backlog, or a part of it.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct BacklogInfo {
    /// Number of files.
    pub files: u64,
    /// Sum of their lengths.
    pub bytes: u64,
    /// The size of one mount's backlog from which on its new `async-through` writers wait.
    pub bytes_max: u64,
    /// How long the oldest file has waited, in milliseconds; 0 without files.
    pub oldest_age_ms: u64,
    /// Files whose last attempt failed.
    pub failing_files: u64,
    /// The most recent of these failures.
    pub failure: Option<Failure>,
    /// The time of the log in milliseconds; in a [`crate::ClusterInfo`], the leader's wall clock.
    pub now_ms: u64,
    /// A queue that may have further changes of the path. Only the answer to [`Operation::Backlog`](crate::Operation::Backlog)
    /// has one. Its failure is `Busy`, and also names the mount.
    pub stuck_queue: Option<Box<StuckQueue>>,
}

/// The changes of one under-store that wait in the write-back queue of a POSIX mount, because sending them has failed.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct StuckQueue {
    /// All of the changes are at or below this path. The empty string stands for the root.
    pub top: String,
    /// Their number.
    pub changes: u64,
    /// The last error.
    pub failure: Failure,
}

/// Limit for the changes in one answer to [`Operation::ListBacklog`](crate::Operation::ListBacklog).
pub const PENDING_LISTED_MAX: usize = 200;

/// A change that has not reached its under-store yet.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct PendingInfo {
    /// The path in the namespace.
    pub path: String,
    /// The request that the under-store has yet to get.
    pub kind: PendingKind,
    /// How long it has waited, in milliseconds.
    pub age_ms: u64,
    /// Why the last attempt has failed.
    pub failure: Option<Failure>,
}

/// The kind of a pending change.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum PendingKind {
    /// A file of this length in bytes.
    Upload(u64),
    /// A new directory.
    Mkdir,
    /// The removal of a file or a directory.
    Delete,
}

/// A worker's account of the attempts that it was given. The master ends those that are not running.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct PersistReport {
    /// The worker.
    pub worker: WorkerId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// Ids of the attempts that are running.
    pub running: Vec<FileKey>,
    /// Ids of the attempts that have failed since the last report, with the reasons.
    pub failed: Vec<(FileKey, Failure)>,
}

/// Answers a [`PersistReport`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct PersistOrders {
    /// Attempts to start.
    pub start: Vec<PersistJob>,
    /// Ids of running attempts that the master no longer knows.
    pub cancel: Vec<FileKey>,
}

/// One attempt to persist a file.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct PersistJob {
    /// The id under which the file is staged and published. Each attempt has its own, so that a worker that was taken
    /// for dead cannot publish the unfinished temporary file of its successor.
    pub attempt: FileKey,
    /// The right to read the file. Its path is the target in the under-store.
    pub source: Claims,
    /// The token of the version that the under-store must have at that path; `None` if it must have no file there.
    pub replaces: Option<Vec<u8>>,
}

/// The name for a file in conflict, at most `room_bytes` longer than its `name`. It begins with an underscore, so that
/// Hadoop, Spark and Arrow do not read the file as a part of a table. If room is short, the name is cut first, and then
/// all but the end of the tag.
pub fn conflict_name(name: &str, tag: u32, room_bytes: usize) -> String {
    let bytes_max = NAME_BYTES_MAX.min(name.len() + room_bytes).saturating_sub("_".len());
    let suffix = format!(".conflict-{tag:08x}");
    let suffix = &suffix[suffix.len().saturating_sub(bytes_max)..];
    let kept_bytes = bytes_max - suffix.len();
    let kept = (0..=kept_bytes.min(name.len())).rev().find_map(|end| name.get(..end)).unwrap_or_default();
    format!("_{kept}{suffix}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conflict_names_fit_the_limits_of_names_and_paths() {
        let name = |name: &str, room_bytes| conflict_name(name, 0xabab_abab, room_bytes);
        assert_eq!(name("1.json", 100), "_1.json.conflict-abababab");
        assert_eq!(name("1.json", 16), "_1.j.conflict-abababab");
        assert_eq!([0, 3].map(|room_bytes| name("1.json", room_bytes)), ["_babab", "_abababab"]);
        assert_eq!(name(&"n".repeat(NAME_BYTES_MAX), 100).len(), NAME_BYTES_MAX);
        assert_eq!(name(&format!("n{}", "ü".repeat(127)), 100).len(), NAME_BYTES_MAX - 1);
    }
}
