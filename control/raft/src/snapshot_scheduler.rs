//! Takes a snapshot whenever the log has grown enough, and purges the log.
//!
//! The snapshot is written before openraft is told to use it. If writing fails (on a full disk, say), the log stays
//! longer than necessary and the scheduler tries again later. If openraft itself ran into the error, it would stop for
//! good.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::LogIdOptionExt;
use tokio::sync::Notify;

use super::log::{EntryId, index_after};
use super::members;
use super::node::Node;
use super::runtime::{sleep, timeout, unblock};
use super::storage::LogStorage;

/// The log that is kept for a follower has at most the size of two snapshots and this many shortest intervals between
/// them.
const INTERVALS_KEPT_MAX: u64 = 8;
/// Nothing is kept for a follower that has been silent for longer.
const SILENT_MS_MAX: u64 = 3000;
/// How long a compaction waits for entries to be applied, and for followers to let go of those that it purges.
const COMPACTION_STEP_TIMEOUT: Duration = Duration::from_secs(10);
const COMPACTION_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Counts the bytes logged since the last snapshot began.
#[derive(Debug)]
pub(crate) struct LogGrowth {
    bytes: AtomicU64,
    bytes_due: AtomicU64,
    due: Notify,
}

impl LogGrowth {
    pub(crate) fn new(bytes_due: u64) -> LogGrowth {
        LogGrowth { bytes: AtomicU64::new(0), bytes_due: AtomicU64::new(bytes_due), due: Notify::new() }
    }

    /// Counts an applied entry of this size.
    pub(crate) fn add(&self, bytes: u64) {
        let before = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        if before + bytes >= self.bytes_due.load(Ordering::Relaxed) {
            self.due.notify_one();
        }
    }

    /// Resets the count and sets the size at which the next snapshot is due.
    fn reset(&self, bytes_due: u64) {
        self.bytes_due.store(bytes_due, Ordering::Relaxed);
        self.bytes.store(0, Ordering::Relaxed);
    }

    fn is_due(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) >= self.bytes_due.load(Ordering::Relaxed)
    }
}

/// The growth of the log after which a snapshot is due. Replaying a byte of log takes about three times as long as
/// restoring a byte of snapshot, so the log is about a quarter of a restart. In return, snapshots write up to eight
/// times as much as the log.
pub(crate) fn bytes_due(log_bytes_min: u64, snapshot_bytes: u64) -> u64 {
    log_bytes_min.max(snapshot_bytes / 8)
}

/// Takes snapshots until the log closes.
pub(crate) async fn run(node: Arc<Node>, log_bytes_min: u64) {
    let snapshots = &node.snapshots;
    loop {
        snapshots.growth.due.notified().await;
        // The notification may be older than the last reset.
        if !snapshots.growth.is_due() {
            continue;
        }
        let _snapshotting = node.snapshotting.lock().await;
        let (previous, snapshot_bytes) = snapshots.dir.figures();
        snapshots.growth.reset(bytes_due(log_bytes_min, snapshot_bytes));
        let taking = snapshots.clone();
        // If the machine panics while it is written, only this snapshot fails, not the log.
        match unblock(move || taking.take()).await {
            Ok(()) => {
                if purge(&node, previous, log_bytes_min).await.is_none() {
                    return;
                }
            }
            Err(error) => {
                tracing::warn!("cannot write a snapshot of the state; the log stays long until the next one: {error}");
            }
        }
    }
}

/// See [`Raft::compact`](crate::Raft::compact).
pub(crate) async fn compact(node: &Node) -> io::Result<()> {
    let _snapshotting = node.snapshotting.lock().await;
    let closed = || io::Error::new(io::ErrorKind::BrokenPipe, "the log is closed");
    let log = LogStorage(node.log.upgrade().ok_or_else(closed)?);
    let bounds = || log.0.lock().bounds();
    log.write_durably(|log, done| log.start_file(done)).await?;
    // The earlier files go only when all their entries are purged. A new leader may truncate some of them instead.
    let end = index_after(bounds().last);
    wait_until(|| node.snapshots.applied_next_index.load(Ordering::Acquire) >= end.min(index_after(bounds().last)))
        .await?;
    let taking = node.snapshots.clone();
    unblock(move || taking.take()).await?;
    let Some(latest) = node.snapshots.dir.figures().0 else { return Ok(()) };
    report_snapshot(node, Some(latest)).await.ok_or_else(closed)?;
    node.core.trigger().purge_log(latest.index).await.map_err(|_| closed())?;
    wait_until(|| index_after(bounds().purged) > latest.index).await?;
    // This purge changes nothing, and returns when that of openraft is durable.
    log.write_durably(|log, done| log.purge(latest, done)).await
}

async fn wait_until(holds: impl Fn() -> bool) -> io::Result<()> {
    let waiting = async {
        while !holds() {
            sleep(COMPACTION_POLL_INTERVAL).await;
        }
    };
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, "some of its entries are still needed");
    timeout(COMPACTION_STEP_TIMEOUT, waiting).await.map_err(late)
}

/// Tells openraft of the snapshot that ends at `latest`; `None` if openraft has stopped.
async fn report_snapshot(node: &Node, latest: Option<EntryId>) -> Option<()> {
    node.core.trigger().snapshot().await.ok()?;
    let wait = node.core.wait(None);
    wait.metrics(|metrics| metrics.snapshot.next_index() >= index_after(latest), "snapshot").await.ok().map(drop)
}

/// Reports the new snapshot to openraft and purges the log; `None` if openraft has stopped.
///
/// With several members the entries since the `previous` snapshot stay. So a follower needs a snapshot only if it is
/// behind by a whole interval between snapshots.
///
/// More stays for a follower that is catching up. Otherwise a slow link could deliver one snapshot after the other,
/// each too old when it has arrived. If the link is faster than the log grows, the log grows by less than the snapshot
/// meanwhile.
async fn purge(node: &Node, previous: Option<EntryId>, log_bytes_min: u64) -> Option<()> {
    let (latest, snapshot_bytes) = node.snapshots.dir.figures();
    report_snapshot(node, latest).await?;
    let is_alone = node.with_metrics(|metrics| metrics.membership_config.nodes().count() == 1);
    let log_bytes = node.log.upgrade()?.lock().stats().bytes_on_disk;
    let has_room = log_bytes < 2 * snapshot_bytes + INTERVALS_KEPT_MAX * log_bytes_min;
    let is_needed = members::list(node).iter().any(|member| {
        member.silent_ms.is_some_and(|silent_ms| silent_ms < SILENT_MS_MAX)
            && member.matched_next_index.is_some_and(|matched| matched < index_after(previous))
    });
    if let Some(upto) = if is_alone { latest } else { previous.filter(|_| !(is_needed && has_room)) } {
        node.core.trigger().purge_log(upto.index).await.ok()?;
    }
    Some(())
}
