//! Tells the master which files of scratch directories are open, so that it does not evict them.
//!
//! No client call waits for these reports. One background task sends the updates for all files, and ends after the last
//! file is closed.
//!
//! The task sends at most one request per [`REPORT_INTERVAL`], unless there are more than `UPDATES_PER_REQUEST_MAX`
//! updates.

use crate::client::ClientInner;
use citius_rpc::Runtime;
use citius_wire::{HoldId, HoldUpdate, NEW_HOLD_TIMEOUT, Operation};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How often updates are sent. A closed file stays protected from eviction for about this long.
const REPORT_INTERVAL: Duration = Duration::from_millis(20);
const RENEWALS_PER_TIMEOUT: u32 = 6;
const UPDATES_PER_REQUEST_MAX: usize = 10_000;

/// The holds of one client. A hold protects an open scratch file from eviction.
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

/// Protects a scratch file from eviction for as long as this value exists.
pub(crate) struct Hold {
    holds: Arc<Holds>,
    id: HoldId,
}

impl Holds {
    pub(crate) fn new(client: Weak<ClientInner>) -> Arc<Self> {
        Arc::new(Self { client, state: Mutex::default() })
    }

    /// Starts renewing the eviction protection (hold) that the master granted when a scratch file was opened. If the
    /// renewal task cannot start, the next open tries again.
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
                // Errors are ignored: if a release is lost, the hold expires by itself.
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
    /// Tells the master that a block of this scratch file is lost, so that it deletes the file. If the report fails,
    /// the next reader sends it again.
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
