//! Renews, recalls and ends the [claims](Claim) of clients. `citius_wire` describes the protocol.
//!
//! - `table` knows when each claim expires.
//! - `closes` delays opens of a closed file while a POSIX mount is still uploading its data.
//! - `provisional` has the creates that were answered before they are logged.
//!
//! A claim costs a log entry when it begins and one when it ends, and none in between.

mod closes;
mod provisional;
mod table;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use citius_wire::{Claim, Failure, FileLocks, LockChange, LockedFile, Standing, Status};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::{Leader, Scope};
use crate::state::{Change, OwnedClaim, claim_of_locks};
use provisional::ProvisionalCreates;
pub(crate) use provisional::{OpenWrite, Provisional};
use table::ClaimTable;

/// The claims that one leader knows.
pub(crate) struct ClaimsOfClients {
    /// Lock order: this table is locked before the state.
    table: Mutex<ClaimTable>,
    /// False if the table has no announced close, so that an open need not lock it.
    may_have_closes: AtomicBool,
    provisional: ProvisionalCreates,
    /// Notified when a claim may have ended.
    pub(crate) ended: Notify,
}

impl ClaimsOfClients {
    pub(super) fn new(writer_lease: Duration) -> Self {
        Self {
            table: Mutex::new(ClaimTable::new(writer_lease)),
            may_have_closes: AtomicBool::new(false),
            provisional: ProvisionalCreates::default(),
            ended: Notify::new(),
        }
    }

    pub(crate) fn standing(&self, owned: &OwnedClaim) -> Standing {
        self.table.lock().standing(owned)
    }
}

impl Leader {
    /// Renews a claim. After a recall, renewals count only for `grace`.
    ///
    /// # Errors
    /// The reason why the client does not have the claim.
    pub(crate) fn renew_claim(&self, owned: &OwnedClaim, grace: Duration) -> Result<Standing, Failure> {
        // The state is read under the table's lock. Otherwise the claim could end in between, and get a new row.
        let mut table = self.claims.table.lock();
        let is_unlogged = match owned {
            (Claim::Write(file), _) => self.provisional_create(*file).is_some(),
            (Claim::Close(_), _) => table.contains(owned),
            (Claim::Hold(id), client) => self.scope == Scope::Scratch && self.scratch.files.write().renew(*client, *id),
            (Claim::Locks(..) | Claim::Trees(_), _) => false,
        };
        if !is_unlogged {
            self.state(|state| state.check_claim(owned))?;
        }
        Ok(table.renew(owned, grace, Instant::now()))
    }

    /// Tells a client that another one waits for its claim. Returns when the claim expires without a further renewal.
    pub(crate) fn recall_claim(&self, owned: &OwnedClaim) -> Instant {
        let mut table = self.claims.table.lock();
        let is_news = table.standing(owned) == Standing::Held;
        let deadline = table.recall(owned, Instant::now());
        if is_news {
            self.leases.wake_poll(owned.1);
        }
        deadline
    }

    /// Recalls a claim, and waits until `ended` is notified or the claim has expired. The caller then looks again.
    pub(crate) async fn wait_for_claim(&self, owned: OwnedClaim, ended: impl Future) -> Result<(), Failure> {
        if timeout_at(self.recall_claim(&owned), ended).await.is_ok() {
            return Ok(());
        }
        self.end_expired(vec![owned]).await
    }

    /// Logs the provisional creates, and ends the claims that have expired. Logged locks stay until they are in another
    /// holder's way, because their end makes the writes of a program fail.
    pub(crate) async fn tend_claims(&self) {
        self.log_provisional(|_| true).await;
        let claims = match self.scope {
            Scope::Logged => self.state(|state| state.claims().collect()),
            Scope::Scratch => self.scratch.files.read().claims().collect(),
        };
        let mut expired = {
            let mut table = self.claims.table.lock();
            self.claims.may_have_closes.store(table.closes("", Instant::now()).next().is_some(), Ordering::Release);
            table.keep_only(claims, Instant::now())
        };
        expired.retain(|(claim, _)| self.scope == Scope::Scratch || !matches!(claim, Claim::Locks(..)));
        if let Err(failure) = self.end_expired(Vec::from_iter(expired)).await {
            tracing::debug!(%failure, "cannot end an expired claim; retrying");
        }
    }

    /// Ends the expired locks that are in the way of a change of locks, and renews those of its holder.
    pub(crate) async fn prepare_locks(&self, change: &LockChange) -> Result<(), Failure> {
        self.end_expired(self.state(|state| state.locks_in_the_way(change))).await?;
        let own = claim_of_locks((change.file.holder, change.file.number));
        let mut table = self.claims.table.lock();
        // The change must not overtake the end of the holder's locks, which would then undo it.
        if table.contains(&own) && table.renew(&own, Duration::MAX, Instant::now()) != Standing::Held {
            return Err(Failure::new(Status::Unavailable, "the locks on this file are just expiring: try again"));
        }
        Ok(())
    }

    /// The advisory locks on a file, without the expired ones of other holders.
    pub(crate) fn locks(&self, file: &LockedFile) -> FileLocks {
        let table = self.claims.table.lock();
        self.state(|state| state.locks().on(file, |other| table.has_expired(other, Instant::now())))
    }

    /// Ends those of `claims` that have expired.
    async fn end_expired(&self, mut claims: Vec<OwnedClaim>) -> Result<(), Failure> {
        let now = Instant::now();
        claims.retain(|owned| self.claims.table.lock().begin_ending(owned, now));
        if claims.is_empty() {
            return Ok(());
        }
        for (claim, client) in &claims {
            match claim {
                Claim::Write(file) => tracing::info!(%file, "a writer did not renew its lease; its write is aborted"),
                Claim::Trees(id) => {
                    tracing::warn!(mount = %id.holder, "a mount has not renewed its write lease, so others miss its last changes; if it runs and cannot send them, `citius cluster` says why")
                }
                Claim::Hold(id) => self.change_scratch(|files, _| files.release(*client, *id)),
                Claim::Locks(..) | Claim::Close(_) => {}
            }
        }
        let logged = self.propose_each(claims.iter().filter_map(Change::ending).collect()).await;
        claims.iter().for_each(|owned| self.claims.table.lock().remove(owned));
        self.claims.ended.notify_waiters();
        logged
    }
}
