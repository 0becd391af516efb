//! Manages write leases, which let a POSIX mount change a directory tree without asking the master first. A lease is
//! recalled when another client needs the tree, and is one of the leader's `claims`.
//!
//! The cost is one log entry for each leased tree, and one when a lease ends. While no leases exist, a request costs
//! only one lookup in an empty table.

use citius_wire::{ClientId, Failure, NamespacePath, Operation, Outcome, Status, WriteLeaseRequest};

use super::Writes;
use crate::state::{Change, State, WriteLease};

/// How much of the namespace a request depends on. Other clients' write leases on that part are recalled first.
#[derive(Clone, Copy)]
pub(crate) enum Reach {
    /// Only the path itself or, for a directory, its direct children.
    Path,
    Tree,
}

impl Reach {
    /// Returns which paths an operation depends on, or `None` if it neither shows nor changes any.
    fn of(operation: &Operation) -> Option<Self> {
        use Operation::*;
        match operation {
            Lease { .. } | CheckRead(_) | WriteLease(_) | WaitReason { .. } | ReportEvents { .. } => None,
            Stat { .. } | Open { .. } | OpenIfCached(_) | LinkTarget { .. } | ExtendedAttributes { .. } => {
                Some(Self::Path)
            }
            _ => Some(Self::Tree),
        }
    }

    fn leases(self, state: &State, path: &NamespacePath) -> Vec<WriteLease> {
        match self {
            Self::Path => state.write_leases().over(path.as_str()).into_iter().collect(),
            Self::Tree => state.write_leases().around(path.as_str()).collect(),
        }
    }
}

impl Writes {
    pub(crate) async fn change_write_lease(
        &self,
        client: ClientId,
        request: &WriteLeaseRequest,
    ) -> Result<Outcome, Failure> {
        let lease = WriteLease { client, id: request.id };
        if let Some(top) = request.step.path() {
            let top = NamespacePath::parse(top)?;
            self.leader.log_provisional(|new| new.path.is_under(&top)).await;
            self.check_tree(lease, &top)?;
        }
        let logged = self.leader.propose(None, Change::WriteLease(Box::new((lease, request.step.clone())))).await;
        self.leader.claims.ended.notify_waiters();
        logged.map(|_| Outcome::Done)
    }

    /// Recalls the write leases of other clients on the paths of these operations, and waits until they have ended.
    pub(crate) async fn recall_for(&self, client: ClientId, operations: &[Operation]) -> Result<(), Failure> {
        if self.leader.state(|state| state.write_leases().iter().next().is_none()) {
            return Ok(());
        }
        for (operation, reach) in operations.iter().filter_map(|operation| Some((operation, Reach::of(operation)?))) {
            for path in operation.rule().paths.into_iter().flatten() {
                Box::pin(self.recall(client, path, reach)).await?;
            }
        }
        Ok(())
    }

    /// Recalls the write leases of other clients that affect one path, and waits until they have ended.
    pub(crate) async fn recall(&self, client: ClientId, path: &str, reach: Reach) -> Result<(), Failure> {
        let Ok(path) = NamespacePath::parse(path) else { return Ok(()) };
        let mut leases = self.leader.state(|state| reach.leases(state, &path));
        leases.retain(|lease| lease.client != client);
        for lease in &leases {
            self.leader.recall_claim(&lease.claim());
        }
        for lease in leases {
            self.wait_for_end(lease).await?;
        }
        Ok(())
    }

    fn check_tree(&self, lease: WriteLease, top: &NamespacePath) -> Result<(), Failure> {
        if self.leader.state(|state| self.leader.needs_folders(state, top.as_str())) {
            return Err(Failure::new(Status::Unsupported, format!("{top} has the permissions of its folder")));
        }
        if self.leader.leases.has_other_reader_below(lease.client, top) {
            return Err(Failure::new(Status::FileBusy, format!("another client reads below {top}")));
        }
        // Applying the Raft command repeats this check. Checking now avoids recalling other clients' metadata leases
        // for a request that will fail.
        self.leader.state(|state| state.check_write_lease(lease, top))
    }

    /// Recalls a write lease and waits until it ends. If the POSIX mount that holds it restarts and keeps the lease,
    /// the wait continues.
    async fn wait_for_end(&self, mut lease: WriteLease) -> Result<(), Failure> {
        loop {
            let ended = self.leader.claims.ended.notified();
            match self.leader.state(|state| state.write_leases().of_holder(lease.id.holder)) {
                Some(next) if next == lease || next.client != lease.client => lease = next,
                _ => return Ok(()),
            }
            self.leader.wait_for_claim(lease.claim(), ended).await?;
        }
    }
}
