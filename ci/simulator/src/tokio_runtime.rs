//! The tokio runtime of one simulated process. It has no thread, and runs only when the simulator's executor drives it.

use std::sync::Arc;

use tokio::runtime::{Builder, EnterGuard, Runtime, RuntimeMetrics};
use tokio::sync::Notify;

/// A tokio runtime that the simulator drives. Dropping it cancels its tasks.
pub(crate) struct TokioRuntime {
    runtime: Runtime,
    metrics: RuntimeMetrics,
    idle: Arc<Notify>,
}

impl TokioRuntime {
    pub(crate) fn new() -> TokioRuntime {
        let idle = Arc::new(Notify::new());
        let parking = Arc::clone(&idle);
        let runtime = Builder::new_current_thread()
            .enable_time()
            .on_thread_park(move || parking.notify_waiters())
            .thread_name_fn(|| {
                panic!("a history with a blocking thread cannot be replayed: use citius_raft::host::unblock")
            })
            .build()
            .expect("a runtime without I/O needs nothing from the system");
        TokioRuntime { metrics: runtime.metrics(), runtime, idle }
    }

    /// Enters the runtime, so that the caller can use its timers and spawn tasks on it.
    pub(crate) fn enter(&self) -> EnterGuard<'_> {
        self.runtime.enter()
    }

    /// Whether a task of this runtime was spawned or woken since the last `take_turn`.
    pub(crate) fn has_ready_tasks(&self) -> bool {
        self.metrics.global_queue_depth() > 0
    }

    /// Fires the timers that are due, and runs tasks until none is ready. The clock stands still meanwhile.
    pub(crate) fn take_turn(&self) {
        self.runtime.block_on(async {
            tokio::task::yield_now().await;
            self.idle.notified().await;
        });
    }
}
