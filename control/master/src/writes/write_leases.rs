//! Manages write leases, which let a POSIX mount change a directory tree without asking the master first. A lease is
//! recalled when another client needs the tree, and expires unless it is renewed. Renewal times are not replicated, so
//! a new leader counts the timeout from its own start.
//!
//! The cost is one log entry for each leased tree, and one when a lease ends. While no leases exist, a request costs
//! only one lookup in an empty table.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use citius_wire::{
    ClientId, Failure, LeaseStanding, NamespacePath, Operation, Outcome, Status, WRITE_LEASE_POLL_INTERVAL,
    WRITE_LEASE_TIMEOUT, WriteLeaseRequest, WriteLeaseStep,
};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use crate::callers::Principal;
use crate::leader::Leader;
use crate::state::{Change, State, WriteLease};

/// How long an ordinary user can keep a lease that was recalled. Its tree may contain other users' directories.
const RECALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The write leases of one leader.
pub(crate) struct WriteLeases {
    leader: Arc<Leader>,
    started: Instant,
    renewals: Mutex<BTreeMap<WriteLease, Renewal>>,
    /// Notified when a lease is recalled, and when one ends.
    changed: Notify,
}

#[derive(Clone, Copy)]
struct Renewal {
    at: Instant,
    recalled_at: Option<Instant>,
    /// Whether the lease is held, recalled or ended. On expiry it becomes `Ended` even before the Raft log records
    /// that.
    standing: LeaseStanding,
}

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
            Lease { .. } | WriteLease(_) | WaitReason { .. } | ReportEvents { .. } => None,
            Stat { .. } | Open { .. } | OpenIfCached(_) | LinkTarget { .. } | ExtendedAttributes { .. } => {
                Some(Self::Path)
            }
            _ => Some(Self::Tree),
        }
    }

    fn leases(self, state: &State, path: &NamespacePath) -> Vec<WriteLease> {
        match self {
            Self::Path => state.write_lease_over(path.as_str()).into_iter().collect(),
            Self::Tree => state.write_leases_around(path.as_str()).collect(),
        }
    }
}

impl WriteLeases {
    pub(crate) fn new(leader: &Arc<Leader>) -> Arc<Self> {
        Arc::new(Self {
            leader: Arc::clone(leader),
            started: Instant::now(),
            renewals: Mutex::default(),
            changed: Notify::new(),
        })
    }

    pub(crate) async fn execute(&self, principal: &Principal, request: &WriteLeaseRequest) -> Result<Outcome, Failure> {
        let lease = WriteLease { client: principal.client, id: request.id };
        self.update(lease, |renewal| {
            if principal.user.is_superuser() || renewal.recalled_at.is_none_or(|at| at.elapsed() < RECALL_TIMEOUT) {
                renewal.at = Instant::now();
            }
        });
        if let Some(top) = request.step.path() {
            self.check_tree(lease, &NamespacePath::parse(top)?)?;
        }
        match &request.step {
            WriteLeaseStep::Poll => self.wait_for_recall(lease).await,
            step => self.log(lease, step.clone()).await?,
        }
        Ok(Outcome::WriteLease(self.standing(lease)))
    }

    /// Recalls the write leases of other clients on the paths of these operations, and waits until they have ended.
    pub(crate) async fn recall_for(&self, client: ClientId, operations: &[Operation]) -> Result<(), Failure> {
        if self.leader.state(|state| state.write_leases().next().is_none()) {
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
        leases.iter().for_each(|lease| self.ask_back(*lease));
        for lease in leases {
            self.wait_for_end(lease).await?;
        }
        Ok(())
    }

    /// The background task that ends the leases of dead holders, even if no other client asks for their paths.
    pub(crate) async fn keep_ending_silent(self: Arc<Self>) {
        loop {
            sleep(WRITE_LEASE_TIMEOUT).await;
            let leases: Vec<_> = self.leader.state(|state| state.write_leases().collect());
            for lease in &leases {
                // A failure is ignored, because the next round tries again.
                drop(self.end_if_silent(*lease).await);
            }
            let is_logged = |lease: &WriteLease| leases.binary_search_by_key(&lease.id, |logged| logged.id).is_ok();
            let is_recent = |renewal: &Renewal| renewal.at.elapsed() < 2 * WRITE_LEASE_TIMEOUT;
            self.renewals.lock().retain(|lease, renewal| is_recent(renewal) || is_logged(lease));
        }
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

    async fn wait_for_recall(&self, lease: WriteLease) {
        let deadline = Instant::now() + WRITE_LEASE_POLL_INTERVAL;
        loop {
            let changed = self.changed.notified();
            if self.standing(lease) != LeaseStanding::Held || timeout_at(deadline, changed).await.is_err() {
                return;
            }
        }
    }

    fn ask_back(&self, lease: WriteLease) {
        self.update(lease, |renewal| {
            if renewal.standing == LeaseStanding::Held {
                renewal.standing = LeaseStanding::Recalled;
                renewal.recalled_at = Some(Instant::now());
                self.changed.notify_waiters();
            }
        });
    }

    /// Recalls a write lease and waits until it ends. If the POSIX mount that holds it restarts and keeps the lease,
    /// the wait continues.
    async fn wait_for_end(&self, mut lease: WriteLease) -> Result<(), Failure> {
        loop {
            let changed = self.changed.notified();
            match self.leader.state(|state| state.write_lease_of(lease.id.holder)) {
                Some(next) if next == lease || next.client != lease.client => lease = next,
                _ => return Ok(()),
            }
            self.ask_back(lease);
            if let Some(deadline) = self.end_if_silent(lease).await? {
                drop(timeout_at(deadline, changed).await);
            }
        }
    }

    /// Ends a lease whose holder has stopped renewing it. Otherwise returns the time at which the lease expires.
    async fn end_if_silent(&self, lease: WriteLease) -> Result<Option<Instant>, Failure> {
        let deadline = self.update(lease, |renewal| {
            let deadline = Some(renewal.at + WRITE_LEASE_TIMEOUT).filter(|deadline| Instant::now() < *deadline);
            if deadline.is_none() {
                renewal.standing = LeaseStanding::Ended;
            }
            deadline.filter(|_| renewal.standing != LeaseStanding::Ended)
        });
        if deadline.is_none() {
            tracing::warn!(mount = %lease.id.holder, "a silent mount loses its write lease, so others miss its last changes");
            self.log(lease, WriteLeaseStep::Return).await?;
        }
        Ok(deadline)
    }

    async fn log(&self, lease: WriteLease, step: WriteLeaseStep) -> Result<(), Failure> {
        let logged = self.leader.propose(None, Change::WriteLease(Box::new((lease, step)))).await;
        self.changed.notify_waiters();
        logged.map(drop)
    }

    fn standing(&self, lease: WriteLease) -> LeaseStanding {
        match self.leader.state(|state| state.has_write_lease(lease)) {
            true => self.update(lease, |renewal| renewal.standing),
            false => LeaseStanding::Ended,
        }
    }

    fn update<T>(&self, lease: WriteLease, update: impl FnOnce(&mut Renewal) -> T) -> T {
        let inherited = Renewal { at: self.started, recalled_at: None, standing: LeaseStanding::Held };
        update(self.renewals.lock().entry(lease).or_insert(inherited))
    }
}
