//! The logged [claims](Claim) of clients: writes, reserved names, locks and write leases.
//!
//! The state has no times for them. The leader knows when each was renewed, and logs the end of one that has expired.

use crate::State;
use crate::clients::write_leases::WriteLease;
use crate::command::Change;
use crate::files::AbortReason;
use citius_wire::{Claim, ClientId, Failure, LockChange, LockedFile, Status, WriteLeaseStep};

/// A claim, and the client that has it. For locks, that is their holder.
pub type OwnedClaim = (Claim, ClientId);

impl State {
    /// All claims that can expire. A write cannot while its publisher may be changing the under-store.
    pub fn claims(&self) -> impl Iterator<Item = OwnedClaim> {
        let writes = self.files.writes().filter(|(file, _)| file.is_leased());
        let writes = writes.map(|(file, write)| (Claim::Write(file.key), write.client));
        let locks = self.locks.0.keys().map(|key| claim_of_locks(*key));
        writes.chain(self.reservations.claims()).chain(locks).chain(self.write_leases.iter().map(WriteLease::claim))
    }

    /// Checks that a client has a logged claim.
    ///
    /// # Errors
    /// The reason why it has not.
    pub fn check_claim(&self, owned @ (claim, client): &OwnedClaim) -> Result<(), Failure> {
        let is_held = match *claim {
            Claim::Write(file) => match self.files.find_write(&self.write_outcomes, file) {
                Err(_) if self.reservations.claims().any(|kept| kept == *owned) => true,
                found => return self.tree().check_writer(found?, Some(*client)),
            },
            Claim::Locks(holder, number) => self.locks.0.contains_key(&(holder, number)),
            Claim::Trees(id) => self.write_leases.has(WriteLease { client: *client, id }),
            Claim::Close(_) | Claim::Hold(_) => false,
        };
        if is_held { Ok(()) } else { Err(Failure::new(Status::Aborted, "the lease has ended")) }
    }
}

impl Change {
    /// The change that ends an expired claim, if claims of its kind are logged.
    pub fn ending((claim, client): &OwnedClaim) -> Option<Self> {
        match *claim {
            Claim::Write(file) => Some(Self::Abort { file, reason: AbortReason::LeaseExpired }),
            Claim::Locks(holder, number) => {
                let file = LockedFile { holder, number, path: "/".to_owned() };
                Some(Self::SetLocks(Box::new(LockChange { file, locks: Vec::new(), is_held: false })))
            }
            Claim::Trees(id) => {
                Some(Self::WriteLease(Box::new((WriteLease { client: *client, id }, WriteLeaseStep::Return))))
            }
            Claim::Close(_) | Claim::Hold(_) => None,
        }
    }
}

/// The claim of a holder's locks on the file with this number.
pub fn claim_of_locks((holder, number): (ClientId, u64)) -> OwnedClaim {
    (Claim::Locks(holder, number), holder)
}
