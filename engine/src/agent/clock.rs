//! The master's clock, as this worker knows it. Capabilities expire by it, so the clocks of the machines may differ.

use super::SharedWorkerState;
use citius_wire::Operation;
use rustix::time::{ClockId, clock_gettime};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

/// How often the master is told the time of this machine.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// See the module. Each reply to a heartbeat adjusts it.
#[derive(Default)]
pub(crate) struct MasterClock {
    /// The master's time when this machine started.
    start_ms: AtomicU64,
}

impl MasterClock {
    /// Adjusts the clock to a time that the master has just sent.
    pub(crate) fn adjust(&self, now_ms: u64) {
        self.start_ms.store(now_ms.saturating_sub(uptime_ms()), Ordering::Relaxed);
    }

    /// The time of the log in milliseconds, accurate to a few milliseconds and the time of a message from the master.
    pub(crate) fn now_ms(&self) -> u64 {
        self.start_ms.load(Ordering::Relaxed) + uptime_ms()
    }
}

/// Tells the master the time of this machine, so that it can warn of a difference.
pub(crate) async fn report_wall_clock(worker_state: Arc<SharedWorkerState>) {
    loop {
        let time_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        // Without retries, which would report an old time.
        let report =
            worker_state.master.operate(Operation::WallClock { worker: worker_state.worker, time_ms }, Duration::ZERO);
        if let Err(failure) = report.await {
            tracing::debug!(%failure, "cannot report the time of this machine");
        }
        tokio::time::sleep(REPORT_INTERVAL).await;
    }
}

fn uptime_ms() -> u64 {
    // The coarse clock reads shared memory, at a third of the cost of the precise clock.
    let now = clock_gettime(ClockId::MonotonicCoarse);
    now.tv_sec as u64 * 1000 + now.tv_nsec as u64 / 1_000_000
}
