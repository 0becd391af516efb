//! Renews and returns the write lease, while the write-back queue is being sent.

use crate::error::Result;
use crate::tree::saved::record::Stage;
use crate::tree::tables::write_lease::WriteLease;
use crate::tree::vfs::Vfs;
use citius_client::Reach;
use citius_rpc::race;
use citius_wire::{Claim, WRITE_LEASE_TERM, WriteLeaseId, WriteLeaseStep};
use core::time::Duration;
use futures::future::{join, join_all};

/// If a queued change has kept failing for this long, the mount stops renewing its write lease, so that other
/// hosts can proceed.
const STUCK_MAX: Duration = Duration::from_secs(20);
/// The pause before the mount looks again at something that has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The lease number used for a write lease that was taken over from the previous server process.
const INHERITED_LEASE: u64 = 0;

impl Vfs {
    /// Sends queued changes and maintains the write lease. Never returns.
    pub async fn write_back(&self) {
        let keep_leases = async {
            loop {
                self.until(|lease| lease.lease_number()).await;
                self.hold_lease().await;
            }
        };
        join(self.write_back.queue.run(&|event| self.note_event(event)), keep_leases).await;
    }

    /// At shutdown, gives back the write lease (this mount's exclusive right to change a subtree). [`Vfs::write_back`]
    /// must have sent the whole queue, and its future must have been dropped.
    pub async fn return_lease(&self) {
        self.end_write_back();
        self.hold_lease().await;
    }

    /// Takes over the write lease of the previous process. If that fails, this process has to wait for the lease to
    /// expire, like other hosts.
    pub(crate) async fn inherit_lease(&self) {
        if self.lease().is_returning()
            && let Err(error) = self.ask_for_lease(INHERITED_LEASE, WriteLeaseStep::Inherit).await
        {
            tracing::warn!(%error, "other hosts may not wait for the last changes of the previous server");
        }
    }

    /// Renews the write lease until it is recalled, lost or no longer needed. Then sends the queue, registers the
    /// still-open new files with the master, and gives the lease back.
    async fn hold_lease(&self) {
        let Some(number) = self.lease().lease_number() else { return };
        let settle = async {
            self.until(|lease| lease.is_returning().then_some(())).await;
            drop(self.write_back.creating.write().await);
            while self.write_back.queue.wait("/", Reach::Stores).await.is_err() {}
            let open: Vec<_> = self.nodes.lock().open().map(|node| (node.record.id, node.record.stage)).collect();
            let unannounced = open.into_iter().filter(|(_, stage)| *stage == Stage::Unannounced);
            let announce = |(id, _)| async move {
                // Retry until the new file is registered with the master, or has been closed.
                while let Ok(mut file) = self.edit(id).await
                    && file.announce().await.is_err()
                {
                    drop(file);
                    self.client().config().runtime.sleep(RETRY_INTERVAL).await;
                }
            };
            join_all(unannounced.map(announce)).await;
        };
        race(settle, self.keep_renewing(number)).await;
        // Ignore errors: if the request is lost, the lease expires by itself.
        drop(self.ask_for_lease(number, WriteLeaseStep::Return).await);
        self.lease().end_lease();
    }

    async fn keep_renewing(&self, number: u64) {
        let runtime = self.client().config().runtime;
        let is_stuck = || self.write_back.queue.failure().is_some_and(|(_, lasted)| lasted >= STUCK_MAX);
        let trees = Claim::Trees(WriteLeaseId { holder: self.holder, number });
        loop {
            if !is_stuck()
                && let Ok(claim) = self.root.client.keep_claim(trees.clone(), WRITE_LEASE_TERM)
            {
                while !is_stuck() {
                    let answered = claim.next_answer();
                    if let Some((standing, sent)) = claim.standing() {
                        let is_empty = !self.has_queued_changes();
                        self.lease().note_poll(&standing, sent, self.lease_time(), is_empty);
                        self.write_back.changed.notify_waiters();
                    }
                    race(answered, runtime.sleep(RETRY_INTERVAL)).await;
                }
            }
            self.lease().begin_return();
            self.write_back.changed.notify_waiters();
            runtime.sleep(RETRY_INTERVAL).await;
        }
    }

    async fn until<T>(&self, found: impl Fn(&WriteLease) -> Option<T>) -> T {
        loop {
            let changed = self.write_back.changed.notified();
            if let Some(found) = found(&self.lease()) {
                return found;
            }
            changed.await;
        }
    }

    pub(crate) async fn ask_for_lease(&self, number: u64, step: WriteLeaseStep) -> Result<()> {
        Ok(self.root.client.write_lease(WriteLeaseId { holder: self.holder, number }, step).await?)
    }
}
