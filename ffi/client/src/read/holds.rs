//! Tells the master which files of scratch directories are open, so that it does not evict them.
//!
//! No call waits for this. One background task sends the news of all files, and ends after the last is closed.
//!
//! Budget: at most one request for each [`REPORT_INTERVAL`].

use crate::client::ClientInner;
use citius_rpc::Runtime;
use citius_wire::{HoldId, HoldUpdate, NEW_HOLD_TIMEOUT, Operation};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// A closed file cannot be evicted for about this long.
const REPORT_INTERVAL: Duration = Duration::from_millis(20);
const RENEWALS_PER_TIMEOUT: u32 = 6;
const UPDATES_PER_REQUEST_MAX: usize = 10_000;

/// The holds of one client.
pub(crate) struct Holds {
    client: Weak<ClientInner>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    open: BTreeSet<HoldId>,
    unsent: Vec<HoldUpdate>,
    is_running: bool,
}

/// Keeps a file from being evicted, until it is dropped.
pub(crate) struct Hold {
    holds: Arc<Holds>,
    id: HoldId,
}

impl Holds {
    pub(crate) fn new(client: Weak<ClientInner>) -> Arc<Self> {
        Arc::new(Self { client, state: Mutex::default() })
    }

    /// Takes charge of a hold that came with an open. If no task can be started, the next open tries again.
    pub(crate) fn adopt(self: &Arc<Self>, id: HoldId, runtime: &'static dyn Runtime) -> Hold {
        let mut state = self.state.lock();
        state.open.insert(id);
        state.is_running = state.is_running || runtime.spawn(Box::pin(Arc::clone(self).run(runtime))).is_ok();
        Hold { holds: Arc::clone(self), id }
    }

    async fn run(self: Arc<Self>, runtime: &'static dyn Runtime) {
        let mut renewed_at = runtime.now();
        while self.goes_on() {
            runtime.sleep(REPORT_INTERVAL).await;
            let mut updates = core::mem::take(&mut self.state.lock().unsent);
            if runtime.now() >= renewed_at + NEW_HOLD_TIMEOUT / RENEWALS_PER_TIMEOUT {
                renewed_at = runtime.now();
                updates.extend(self.state.lock().open.iter().copied().map(HoldUpdate::Renewed));
            }
            let Some(client) = self.client.upgrade() else { return };
            for part in updates.chunks(UPDATES_PER_REQUEST_MAX) {
                // A hold whose release is lost ends by its timeout.
                drop(client.execute(Operation::UpdateHolds(part.to_vec()), client.deadline()).await);
            }
        }
    }

    fn goes_on(&self) -> bool {
        let mut state = self.state.lock();
        state.is_running = !state.open.is_empty() || !state.unsent.is_empty();
        state.is_running
    }
}

impl Hold {
    /// Has the master remove the file, because a block of it is gone. If that fails, the next reader tries again.
    pub(crate) async fn report_loss(&self, client: &ClientInner) {
        drop(client.execute(Operation::UpdateHolds(vec![HoldUpdate::Lost(self.id)]), client.deadline()).await);
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let mut state = self.holds.state.lock();
        state.open.remove(&self.id);
        state.unsent.push(HoldUpdate::Released(self.id));
    }
}
