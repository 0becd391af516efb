//! Adds up how long a request waits for under-stores, so that its reply can tell the client.

use std::cell::Cell;

use citius_wire::Miss;
use tokio::time::Instant;

tokio::task_local! {
    static WAITED_US: Cell<u64>;
}

/// A wait for an under-store, which ends when this is dropped. Outside of a request it counts for nothing.
pub struct StoreWait(Instant);

impl StoreWait {
    /// Begins a wait.
    pub fn begin() -> Self {
        Self(Instant::now())
    }

    /// Runs a request, whose waits are added up.
    pub fn scope<F: Future>(request: F) -> impl Future<Output = F::Output> {
        WAITED_US.scope(Cell::new(0), request)
    }

    /// The waits of this request since its last frame.
    pub fn take() -> Miss {
        Miss { bytes: 0, wait_us: WAITED_US.try_with(Cell::take).unwrap_or(0) }
    }
}

impl Drop for StoreWait {
    fn drop(&mut self) {
        let _ = WAITED_US.try_with(|waited| waited.update(|us| us + self.0.elapsed().as_micros() as u64));
    }
}
