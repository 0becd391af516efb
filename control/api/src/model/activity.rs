//! The calls of the last seconds, by user, client, mount and directory.

use citius_wire::ActivityInfo;
use serde::Serialize;
use utoipa::ToSchema;

/// The heaviest users, clients, mounts and directories, heaviest first. Only superusers get the calls of others.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct Activity {
    /// The time in which the calls were reported: the last 5 to 10 seconds.
    pub interval_ms: u64,
    /// By user.
    pub users: Vec<ActivityRow>,
    /// By client. Processes that end within a second share a row.
    pub clients: Vec<ActivityRow>,
    /// By mount.
    pub mounts: Vec<ActivityRow>,
    /// By user and directory. Calls that are spread over many directories count for their parent.
    pub directories: Vec<ActivityRow>,
}

/// The calls of a user or a client, or those in a mount or a directory.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct ActivityRow {
    /// The name of the user or the client, or the path.
    pub name: String,
    /// The user of a client or a directory.
    pub user: Option<String>,
    /// Bytes read.
    pub read_bytes: u64,
    /// Bytes written.
    pub written_bytes: u64,
    /// The share of the read bytes that did not have to be fetched for their reader, from 0 to 1; null without reads.
    pub hit_ratio: Option<f64>,
    /// The number and the times of the calls.
    #[serde(flatten)]
    pub times: CallTimes,
}

/// The number and the times of some calls. Times are in microseconds.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct CallTimes {
    /// The number of calls.
    pub calls: u64,
    /// The time of all of them together.
    pub total_us: u64,
    /// 99% of them took less than this, rounded up to a power of two; null if that is over two minutes.
    pub p99_us: Option<u64>,
    /// The part of `total_us` in which they waited for the master.
    pub master_us: u64,
    /// The part in which they waited for a worker.
    pub worker_us: u64,
    /// The part in which they waited for an under-store.
    pub store_us: u64,
}

impl CallTimes {
    /// Sums up a histogram.
    pub fn new(latency: &citius_wire::Latency, waits: citius_wire::Waits) -> Self {
        let citius_wire::Waits { master_us, worker_us, store_us } = waits;
        let p99_us = latency.percentile_us(99);
        Self { calls: latency.count(), total_us: latency.sum_us, p99_us, master_us, worker_us, store_us }
    }
}

impl From<ActivityInfo> for Activity {
    fn from(info: ActivityInfo) -> Self {
        let [users, clients, mounts, directories] = [info.users, info.clients, info.mounts, info.directories]
            .map(|rows| rows.into_iter().map(ActivityRow::from).collect());
        Self { interval_ms: info.interval_ms, users, clients, mounts, directories }
    }
}

impl From<citius_wire::ActivityRow> for ActivityRow {
    fn from(citius_wire::ActivityRow { name, user, activity }: citius_wire::ActivityRow) -> Self {
        let citius_wire::Activity { latency, waits, read_bytes, missed_bytes, written_bytes } = activity;
        let hit_ratio = (read_bytes > 0).then(|| read_bytes.saturating_sub(missed_bytes) as f64 / read_bytes as f64);
        Self { name, user, read_bytes, written_bytes, hit_ratio, times: CallTimes::new(&latency, waits) }
    }
}
