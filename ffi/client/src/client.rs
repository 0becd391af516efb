//! The client: the state that files, writers and listings share, and calls to the master.

use crate::blocks::BlockCache;
use crate::config::Config;
use crate::connection::Fault;
use crate::deadline::Deadline;
use crate::endpoint::Endpoint;
use crate::error::Error;
use crate::file_map::FileMaps;
use crate::lease::LeaseRenewer;
use crate::masters::Masters;
use crate::namespace::path_of;
use crate::peer::{Dialer, Peer, Peers, Usage};
use crate::readahead::Readahead;
use crate::recall::RecallListeners;
use crate::retry::Retry;
use crate::routes::{Rings, Routes};
use crate::stale_versions::StaleVersions;
use crate::stats::{ClientStats, Stats, add};
use crate::wait::LockWait;
use citius_wire::{
    Batch, BatchReply, ClientId, Epoch, Failure, MountId, Operation, Outcome, Owner, Ring, Serial, Status,
};
use core::fmt;
use core::sync::atomic::{AtomicU64, Ordering};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A connection to one Citius cluster.
///
/// Cloning is cheap, and all clones share connections, mapped blocks and counters. A client can be used from any number
/// of threads at the same time; a program needs only one per cluster.
#[derive(Clone)]
pub struct Client(pub(crate) Arc<ClientInner>);

/// State shared by all clones of a client and by the files, writers and listings that it opened.
pub(crate) struct ClientInner {
    pub(crate) config: Config,
    pub(crate) dialer: Dialer,
    pub(crate) peers: Peers,
    pub(crate) rings: Rings,
    pub(crate) stale_versions: StaleVersions,
    /// Mounts whose under-stores refused to copy a file by themselves.
    pub(crate) mounts_without_copy: Mutex<BTreeSet<MountId>>,
    pub(crate) stats: Stats,
    pub(crate) blocks: BlockCache,
    pub(crate) file_maps: FileMaps,
    pub(crate) leases: Arc<LeaseRenewer>,
    pub(crate) readahead: Arc<Readahead>,
    pub(crate) recall_listeners: RecallListeners,
    pub(crate) masters: Masters,
    host: String,
    serial_next: AtomicU64,
}

impl Client {
    /// Connects to the master and authenticates.
    ///
    /// Asks each master, and waits for silent ones for [`Config::connect_timeout`], so that a wrong address is reported
    /// at once. Workers are connected to when they are first needed.
    ///
    /// # Errors
    /// `Unavailable` or `TimedOut` if no master answers at the address; `Unauthenticated` if the token is not the
    /// cluster's.
    pub fn connect(endpoint: Endpoint, config: Config) -> Result<Self, Error> {
        let mut id = [0; 16];
        getrandom::fill(&mut id)
            .map_err(|error| Error::new(Status::Internal, format!("the kernel gives no random bytes: {error}")))?;
        let dialer = Dialer {
            token: endpoint.token,
            client: ClientId(id),
            connect_timeout: config.connect_timeout,
            connections_max: config.connections_max.max(1),
        };
        let peers = Peers::default();
        let shared = ClientInner {
            masters: Masters::new(&endpoint.master, &peers),
            blocks: BlockCache::new(config.mapped_blocks_max.max(1)),
            file_maps: FileMaps::default(),
            leases: LeaseRenewer::new(),
            readahead: Readahead::new(),
            recall_listeners: RecallListeners::default(),
            host: rustix::system::uname().nodename().to_string_lossy().into_owned(),
            serial_next: AtomicU64::new(1),
            rings: Rings::default(),
            stale_versions: StaleVersions::default(),
            mounts_without_copy: Mutex::default(),
            stats: Stats::default(),
            config,
            dialer,
            peers,
        };
        let deadline = Deadline::after(shared.config.timeout);
        let patience = deadline.at_most(shared.config.connect_timeout);
        let mut leader = shared.checkout_leader(Usage::Call, deadline);
        // One of several masters gets only a part of the time in each round.
        while matches!(leader, Err(Fault::TimedOut(_))) && patience.remaining().is_some() {
            leader = shared.checkout_leader(Usage::Call, patience);
        }
        match leader {
            Ok(leader) => leader.release(&shared.dialer),
            // The first call waits for the election.
            Err(fault) if fault.status() == Status::NotLeader => {}
            Err(fault) => return Err(Error::from_fault(fault.within(patience), &endpoint.master)),
        }
        Ok(Self(Arc::new(shared)))
    }

    /// The random id of this client. Each [`Client::connect`] generates a new one.
    pub fn id(&self) -> ClientId {
        self.0.dialer.client
    }

    /// A snapshot of the client's counters.
    pub fn stats(&self) -> ClientStats {
        self.0.stats.snapshot()
    }

    /// `HOST:PORT` of the master that led at the last call.
    pub fn master(&self) -> String {
        self.0.masters.leader().name().to_owned()
    }

    /// The configuration that was passed to [`Client::connect`].
    pub fn config(&self) -> &Config {
        &self.0.config
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Client({} of {})", self.id(), self.master())
    }
}

impl ClientInner {
    /// Deadline for a call that starts now.
    pub(crate) fn deadline(&self) -> Deadline {
        Deadline::after(self.config.timeout)
    }

    /// Deadline for a call that starts now and waits for whole blocks.
    pub(crate) fn transfer_deadline(&self) -> Deadline {
        Deadline::after(self.config.transfer_timeout.max(self.config.timeout))
    }

    /// Deadline for a writer that starts to wait for its turn now.
    pub(crate) fn wait_deadline(&self) -> Deadline {
        self.transfer_deadline().at_most(self.config.wait_timeout.unwrap_or(core::time::Duration::MAX))
    }

    /// Reserves consecutive serials for `count` operations and returns the first.
    pub(crate) fn reserve_serials(&self, count: usize) -> Serial {
        Serial(self.serial_next.fetch_add(count as u64, Ordering::Relaxed))
    }

    /// Sends a batch to the master and retries until it answers or the deadline passes.
    pub(crate) fn call_master(&self, batch: &Batch, deadline: Deadline) -> Result<BatchReply, FailedCall> {
        let mut retry = Retry::new(deadline, self);
        let mut is_unanswered = false;
        let mut wait = LockWait::new(batch.operations.first().and_then(path_of));
        loop {
            let (fault, was_idle) = match self.checkout_leader(Usage::Call, deadline) {
                Ok(mut master) => match self.call_leader(&mut master, batch, &mut wait, deadline) {
                    Ok(reply) => {
                        master.release(&self.dialer);
                        return Ok(reply);
                    }
                    Err(fault) => {
                        is_unanswered |= !matches!(fault, Fault::Failed(_));
                        let was_idle = master.was_idle();
                        if fault.leaves_connection_whole() {
                            master.release(&self.dialer);
                        }
                        (fault, was_idle)
                    }
                },
                Err(fault) => (fault, false),
            };
            let waited =
                wait.check().and_then(|()| retry.wait_after(fault.within(deadline), &self.masters.leader(), was_idle));
            waited.map_err(|error| FailedCall { error: wait.explain(error), is_unanswered })?;
        }
    }

    /// Takes a connection from a peer's pool, and counts it if it is new.
    pub(crate) fn checkout(
        &self,
        peer: &Arc<Peer>,
        usage: Usage,
        deadline: Deadline,
    ) -> Result<crate::peer::Checkout, Fault> {
        let checkout = peer.checkout(&self.dialer, usage, deadline)?;
        if !checkout.was_idle() {
            add(&self.stats.connects, 1);
        }
        Ok(checkout)
    }

    /// Executes one operation. Retries keep the serial, so the master executes a change only once.
    pub(crate) fn execute(&self, operation: Operation, deadline: Deadline) -> Result<Outcome, Error> {
        self.execute_retrying(operation, deadline, Status::is_retryable)
    }

    /// As [`ClientInner::execute`], but repeats the operation only after some of its failures.
    pub(crate) fn execute_retrying(
        &self,
        operation: Operation,
        deadline: Deadline,
        is_retried: fn(Status) -> bool,
    ) -> Result<Outcome, Error> {
        let first = self.reserve_serials(1);
        let batch = Batch { first, operations: vec![operation] };
        let mut retry = Retry::new(deadline, self);
        loop {
            let mut results = match self.call_master(&batch, deadline) {
                Ok(reply) => reply.results,
                Err(call) => return Err(call.add_doubt(&batch.operations[0], retry.root_cause(call.error.clone()))),
            };
            match (results.pop(), results.is_empty()) {
                (Some(Ok(outcome)), true) => return Ok(outcome),
                (Some(Err(failure)), true) if is_retried(failure.status) => retry.wait(failure.into())?,
                (Some(Err(failure)), true) => return Err(failure.into()),
                _ => return Err(self.protocol_error("its reply to one operation does not hold one result")),
            }
        }
    }

    /// The ring of an epoch, from memory or else from the master.
    pub(crate) fn routes_of_epoch(&self, epoch: Epoch, deadline: Deadline) -> Result<Arc<Routes>, Error> {
        match self.rings.of_epoch(epoch) {
            Some(routes) => Ok(routes),
            None => self.fetch_ring(epoch, deadline),
        }
    }

    /// The newest known ring, or the master's if that ring is older than `epoch`.
    pub(crate) fn routes_since(&self, epoch: Epoch, deadline: Deadline) -> Result<Arc<Routes>, Error> {
        match self.rings.newest() {
            Some(routes) if routes.epoch() >= epoch => Ok(routes),
            _ => self.fetch_ring(Epoch(0), deadline),
        }
    }

    /// Fetches a ring from the master. Epoch 0 stands for the newest.
    pub(crate) fn fetch_ring(&self, epoch: Epoch, deadline: Deadline) -> Result<Arc<Routes>, Error> {
        match self.execute(Operation::Ring { epoch }, deadline)? {
            Outcome::Ring(ring) if epoch == Epoch(0) || ring.epoch == epoch => Ok(self.install_ring(*ring)),
            _ => Err(self.protocol_error("its reply does not hold the requested ring")),
        }
    }

    /// Whether the worker that is an owner by `routes` has left the ring since, or was restarted. If the master does not answer
    /// by the deadline, it is taken to be there.
    pub(crate) fn has_left_ring(&self, routes: &Routes, owner: Owner, deadline: Deadline) -> bool {
        let member = &routes.ring().members[owner.member];
        let Ok(newest) = self.fetch_ring(Epoch(0), deadline) else { return false };
        let mut members = newest.ring().members.iter();
        !members.any(|other| other.worker == member.worker && other.incarnation == member.incarnation)
    }

    /// Adds a ring to the known ones. Requests are routed by the newest.
    pub(crate) fn install_ring(&self, ring: Ring) -> Arc<Routes> {
        let routes = self.rings.insert(Routes::new(ring, self.config.local, &self.host));
        self.peers.remove_unused();
        routes
    }

    /// The error for a reply of the master that does not match the request.
    pub(crate) fn protocol_error(&self, what: &'static str) -> Error {
        Error::from_fault(Fault::Unexpected(what), self.masters.leader().name())
    }
}

impl Drop for ClientInner {
    fn drop(&mut self) {
        self.leases.stop();
        self.readahead.stop();
    }
}

/// A batch for which the master has returned no results.
pub(crate) struct FailedCall {
    pub(crate) error: Error,
    /// Whether an attempt was sent and got no reply. The master completes a request even if its client has left.
    pub(crate) is_unanswered: bool,
}

impl FailedCall {
    /// Adds to the error of an operation that it may take effect nevertheless, if that is so. Without this, the error of an
    /// earlier attempt would suggest that nothing has changed.
    pub(crate) fn add_doubt(&self, operation: &Operation, error: Error) -> Error {
        if self.is_unanswered && operation.is_mutation() {
            return error.with_remark("an attempt got no reply, so the change may still take effect");
        }
        error
    }
}

/// Converts the failure of an operation to an error that names the operation's path.
pub(crate) fn error_at(failure: Failure, path: Option<&str>) -> Error {
    let error = Error::from(failure);
    match path {
        Some(path) => error.with_path(path),
        None => error,
    }
}
