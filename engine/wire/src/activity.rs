//! The calls of programs, and their waits. Clients count their own calls, because cached metadata and mapped blocks are
//! read without a server.
//!
//! ```text
//!  master, worker ──Miss, with a reply──▶ client ──ActivityReport, with a poll──▶ leader ──ActivityInfo──▶ citius top
//! ```

use crate::traffic::Latency;
use rkyv::{Archive, Deserialize, Serialize};

/// The longest name of a directory or a client in a report.
pub const REPORTED_NAME_BYTES_MAX: usize = 255;
/// The most directories in a report.
pub const REPORTED_DIRECTORIES_MAX: usize = 65;

/// A kind of call, in the same terms for all interfaces. Its number is an index on the wire, so new ones go last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum CallKind {
    Other,
    Stat,
    Open,
    List,
    Read,
    Create,
    Write,
    Close,
    Delete,
    Rename,
}

impl CallKind {
    /// The names of all kinds in metrics, by their numbers.
    pub const NAMES: [&str; 10] =
        ["other", "stat", "open", "list", "read", "create", "write", "close", "delete", "rename"];
}

/// The part that an under-store had in a request. Any reply can carry it: see [`Head::miss`](crate::Head::miss).
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Miss {
    /// The bytes that were fetched for this reader, on demand or ahead.
    pub bytes: u64,
    /// Microseconds for which the server waited for the under-store.
    pub wait_us: u64,
}

/// The microseconds for which calls waited. The rest of their time passed in the client itself.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Waits {
    /// For the master, while that did not wait for an under-store.
    pub master_us: u64,
    /// For a worker, likewise.
    pub worker_us: u64,
    /// For an under-store, through the master or a worker.
    pub store_us: u64,
}

impl Waits {
    /// Adds the waits of further calls.
    pub fn add(&mut self, more: Self) {
        self.master_us = self.master_us.saturating_add(more.master_us);
        self.worker_us = self.worker_us.saturating_add(more.worker_us);
        self.store_us = self.store_us.saturating_add(more.store_us);
    }
}

/// The sums of some calls.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    /// Their number and durations.
    pub latency: Latency,
    /// Their waits.
    pub waits: Waits,
    /// Bytes read.
    pub read_bytes: u64,
    /// The part of `read_bytes` that had to be fetched from an under-store.
    pub missed_bytes: u64,
    /// Bytes written.
    pub written_bytes: u64,
}

impl Activity {
    /// This many bytes are as much load as one call.
    const BYTES_PER_CALL: u64 = 64 << 10;

    /// Adds further calls. A sum that would not fit stays at the most: these came over the wire.
    pub fn add(&mut self, more: &Self) {
        self.latency.add(&more.latency);
        self.waits.add(more.waits);
        self.read_bytes = self.read_bytes.saturating_add(more.read_bytes);
        self.missed_bytes = self.missed_bytes.saturating_add(more.missed_bytes);
        self.written_bytes = self.written_bytes.saturating_add(more.written_bytes);
    }

    /// The figure by which rows are ranked. A millisecond counts as a call too, so that a job is still listed when it
    /// is slow.
    pub fn load(&self) -> u64 {
        let transfers = self.read_bytes.saturating_add(self.written_bytes) / Self::BYTES_PER_CALL;
        self.latency.count().saturating_add(transfers + self.latency.sum_us / 1000)
    }
}

/// The calls of one client since its last report.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct ActivityReport {
    /// The program and its host; or, in a server, the sender of the requests. It is not verified.
    pub client: String,
    /// Each call is in one of these directories.
    pub directories: Vec<(String, Activity)>,
    /// The same calls by [`CallKind`].
    pub latencies: Vec<Latency>,
}

/// The heaviest users, clients, mounts and directories of the last seconds, each sorted by [`Activity::load`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct ActivityInfo {
    /// The time in which the calls were reported.
    pub interval_ms: u64,
    /// By user.
    pub users: Vec<ActivityRow>,
    /// By client.
    pub clients: Vec<ActivityRow>,
    /// By mount, over all users whom the caller may see.
    pub mounts: Vec<ActivityRow>,
    /// By user and directory.
    pub directories: Vec<ActivityRow>,
}

/// A row of an [`ActivityInfo`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ActivityRow {
    /// The name of the user or the client, or the path.
    pub name: String,
    /// The user of a client or a directory.
    pub user: Option<String>,
    /// The calls.
    pub activity: Activity,
}
