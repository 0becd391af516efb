//! Renews the writer leases of a client. One background task renews all of them, and ends after the last writer.

use crate::client::ClientInner;
use crate::error::Error;
use citius_rpc::Runtime;
use citius_wire::{FileKey, OPERATIONS_MAX, Operation, Status};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

/// How many times a lease is renewed within its lifetime. Two in a row may fail without losing the lease.
const RENEWALS_PER_LEASE: u32 = 3;
/// Shortest time between two renewals, however short the leases are.
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_millis(50);
/// The longest that the renewal task sleeps, because a lease added meanwhile may be due before the known ones.
const SLEEP_MAX: Duration = Duration::from_millis(250);

/// Renews all leases of a client.
#[derive(Default)]
pub(crate) struct LeaseRenewer {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    leases: BTreeMap<FileKey, Renewal>,
    is_running: bool,
}

struct Renewal {
    interval: Duration,
    due: Instant,
    lost: Arc<OnceLock<Error>>,
}

/// A writer lease. It is renewed until this is dropped.
pub(crate) struct Lease {
    renewer: Arc<LeaseRenewer>,
    file: FileKey,
    lost: Arc<OnceLock<Error>>,
}

impl Lease {
    /// Why the lease was lost, if it was.
    pub(crate) fn lost(&self) -> Option<&Error> {
        self.lost.get()
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.renewer.state.lock().leases.remove(&self.file);
    }
}

impl LeaseRenewer {
    /// Starts to renew the lease of a file, until the returned value is dropped.
    ///
    /// # Errors
    /// `Unavailable` if no task can be started.
    pub(crate) fn start(
        self: &Arc<Self>,
        client: &Arc<ClientInner>,
        file: FileKey,
        lease: Duration,
    ) -> Result<Lease, Error> {
        let interval = (lease / RENEWALS_PER_LEASE).max(RENEWAL_INTERVAL_MIN);
        let lost = Arc::new(OnceLock::new());
        let runtime = client.config.runtime;
        let mut state = self.state.lock();
        if !state.is_running {
            runtime.spawn(Box::pin(Arc::clone(self).run(Arc::downgrade(client), runtime))).map_err(|error| {
                Error::new(Status::Unavailable, format!("cannot start a thread to renew the writer lease: {error}"))
            })?;
            state.is_running = true;
        }
        state.leases.insert(file, Renewal { interval, due: runtime.now() + interval, lost: lost.clone() });
        Ok(Lease { renewer: self.clone(), file, lost })
    }

    async fn run(self: Arc<Self>, client: Weak<ClientInner>, runtime: &'static dyn Runtime) {
        while let Some(due) = self.next_due() {
            runtime.sleep_until(due.min(runtime.now() + SLEEP_MAX)).await;
            let renewals = self.take_due(runtime.now());
            if let Some(client) = client.upgrade() {
                renew(&client, &renewals).await;
            }
        }
    }

    /// Returns when the next renewal is due. If no leases are left, marks the renewal task as stopped and returns
    /// `None`.
    fn next_due(&self) -> Option<Instant> {
        let mut state = self.state.lock();
        state.is_running = !state.leases.is_empty();
        state.leases.values().map(|renewal| renewal.due).min()
    }

    fn take_due(&self, now: Instant) -> Vec<DueRenewal> {
        let mut renewals = Vec::new();
        for (file, renewal) in self.state.lock().leases.iter_mut().filter(|(_, renewal)| renewal.due <= now) {
            renewal.due = now + renewal.interval;
            renewals.push((*file, renewal.lost.clone()));
        }
        renewals
    }
}

/// A writer lease that is due for renewal: the file's key, and a slot for the error if the lease turns out to be lost.
type DueRenewal = (FileKey, Arc<OnceLock<Error>>);

async fn renew(client: &ClientInner, renewals: &[DueRenewal]) {
    for part in renewals.chunks(OPERATIONS_MAX) {
        let operations: Vec<_> = part.iter().map(|(file, _)| Operation::Renew { file: *file }).collect();
        let results = client.execute_batch(&operations).await;
        for ((_, lost), result) in part.iter().zip(results) {
            // Failing to reach the master does not end the lease. Only a reply of the master can.
            if let Err(error) = result
                && !error.status().is_retryable()
                && error.status() != Status::TimedOut
            {
                // Keeps the first error.
                let _ = lost.set(error);
            }
        }
    }
}
