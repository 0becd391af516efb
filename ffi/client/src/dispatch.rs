//! Sends requests for the blocks of a file to the shards that own them, pipelined, and retries while that can help.
//!
//! ```text
//! requests ──sort by owner──► pipelines, one connection each ──► queue, flush, receive … ──► completed requests
//!             ▲                                                     │
//!             └── new ring, renewed capability, backoff, refetch ◄── errors of the attempt
//! ```
//!
//! Connections are taken from their pools in the order of the owners, which prevents deadlocks between calls that wait
//! for each other's connections. One thread drives all pipelines: while it receives from one, the replies of the others
//! collect in their socket buffers.

use crate::client::ClientInner;
use crate::config::{MEMBERSHIP_CHECK_INTERVAL, PIPELINE_MAX};
use crate::connection::{Connection, Fault};
use crate::deadline::Deadline;
use crate::error::Error;
use crate::peer::{Checkout, Peer, Usage};
use crate::retry::{Retry, is_retryable};
use crate::routes::Routes;
use crate::stats::add;
use crate::version::{ReadAccess, Version};
use citius_wire::{Access, Epoch, Failure, Handle, Owner, Persistence, Ring, Status, WorkerId};
use std::sync::Arc;

/// Which shard handles a request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Target {
    /// The owner of this block.
    Block(u32),
    /// This shard. The request is dropped if its worker left the ring.
    Shard(WorkerId, u16),
}

/// A request to one shard, and what to do with the reply.
pub(crate) trait ShardRequest {
    /// Whether the request can only be sent over a Unix socket.
    const LOCAL_ONLY: bool = false;

    fn target(&self) -> Target;

    /// Queues exactly one frame.
    fn queue(&mut self, connection: &mut Connection, handle: Handle);

    /// Payload length of the expected reply, in bytes.
    fn expected_payload_bytes(&self) -> usize {
        0
    }

    /// Reads the reply that was just received.
    fn receive(&mut self, connection: &mut Connection, deadline: Deadline) -> Result<(), Fault>;

    /// Called after `Corrupt`. Returns whether to send the request again, which then makes the worker
    /// fetch the data from the under-store.
    fn prepare_refetch(&mut self) -> bool {
        false
    }
}

/// A request, its owner and its progress.
pub(crate) struct Tracked<R> {
    request: R,
    owner: Owner,
    is_in_flight: bool,
    is_done: bool,
}

impl<R> Tracked<R> {
    pub(crate) fn new(request: R) -> Self {
        Self { request, owner: Owner { member: usize::MAX, shard: 0 }, is_in_flight: false, is_done: false }
    }
}

/// Sends all requests, waits for their replies, and returns the requests in any order. Each completed request restarts
/// the deadline for the others. Allocates once, for the pipelines.
///
/// # Errors
/// The first error that a retry cannot help, or the last one when the deadline passes.
pub(crate) fn dispatch<R: ShardRequest>(
    client: &ClientInner,
    version: &Version,
    mut requests: Vec<Tracked<R>>,
    mut deadline: Deadline,
) -> Result<impl Iterator<Item = R> + use<R>, Error> {
    let mut retry = Retry::new(deadline, client);
    let mut is_access_renewed = false;
    loop {
        let routes = version.routes(client, deadline)?;
        let access = version.access();
        let mut errors = AttemptErrors::default();
        match assign(&routes, version, &mut requests) {
            Some(0) => return Ok(requests.into_iter().map(|tracked| tracked.request)),
            Some(pending) => {
                let mut attempt = Attempt { client, version, routes: &routes, access: &access, deadline };
                attempt.run(&mut requests[..pending], &mut errors);
                if attempt.deadline.at() != deadline.at() {
                    deadline = attempt.deadline;
                    retry.record_progress(deadline);
                    is_access_renewed = false;
                }
            }
            None => {
                errors.is_peer_unreachable = true;
                errors.retryable = Some(no_worker_running());
            }
        }
        if let Err(error) =
            errors.recover(client, version, &routes, &access, &mut retry, &mut is_access_renewed, deadline)
        {
            return Err(error.with_path(&version.path));
        }
    }
}

/// The error for a block without an owner.
pub(crate) fn no_worker_running() -> Error {
    Error::new(Status::Unavailable, "no worker is running: see `citius cluster`")
}

/// Assigns each pending request to its owner and sorts: pending requests first, grouped by owner. Returns the number of
/// pending requests, or `None` if a block has no owner.
fn assign<R: ShardRequest>(routes: &Routes, version: &Version, requests: &mut [Tracked<R>]) -> Option<usize> {
    for tracked in requests.iter_mut().filter(|tracked| !tracked.is_done) {
        tracked.is_in_flight = false;
        match tracked.request.target() {
            Target::Block(index) => tracked.owner = routes.owner(version.place(), index)?,
            Target::Shard(worker, shard) => match routes.shard(worker, shard) {
                Some(owner) => tracked.owner = owner,
                None => tracked.is_done = true,
            },
        }
    }
    requests.sort_by_key(|tracked| (tracked.is_done, tracked.owner.member, tracked.owner.shard));
    Some(requests.partition_point(|tracked| !tracked.is_done))
}

/// One attempt at all pending requests.
struct Attempt<'a> {
    client: &'a ClientInner,
    version: &'a Version,
    routes: &'a Routes,
    access: &'a ReadAccess,
    deadline: Deadline,
}

/// The requests to one owner, on one connection. Their ids are consecutive, so an id gives the index of its request.
struct Pipeline<'a, R> {
    requests: &'a mut [Tracked<R>],
    connection: Checkout,
    handle: Handle,
    first_id: u64,
    sent: usize,
    answered: usize,
    /// No request before this index is in flight.
    oldest_in_flight: usize,
}

impl Attempt<'_> {
    fn run<R: ShardRequest>(&mut self, mut requests: &mut [Tracked<R>], errors: &mut AttemptErrors) {
        let mut pipelines = Vec::new();
        while let Some(first) = requests.first() {
            let owner = first.owner;
            let count = requests.iter().take_while(|tracked| tracked.owner == owner).count();
            let (of_owner, rest) = core::mem::take(&mut requests).split_at_mut(count);
            requests = rest;
            match self.open(owner, of_owner) {
                Ok(mut pipeline) => match pipeline.send(self.deadline) {
                    Ok(()) => pipelines.push(pipeline),
                    Err(fault) => errors.record(fault, pipeline.connection.peer(), pipeline.connection.was_idle()),
                },
                Err((fault, peer, was_idle)) => errors.record(fault, &peer, was_idle),
            }
        }
        while !pipelines.is_empty() {
            pipelines.retain_mut(|pipeline| match self.step(pipeline, errors) {
                Ok(is_open) => is_open,
                Err(fault) => {
                    errors.record(fault, pipeline.connection.peer(), pipeline.connection.was_idle());
                    false
                }
            });
            // This drops the completed pipelines. `step` has released the connections that can be used again; the
            // others are closed here.
        }
    }

    fn open<'i, R: ShardRequest>(
        &self,
        owner: Owner,
        requests: &'i mut [Tracked<R>],
    ) -> Result<Pipeline<'i, R>, (Fault, Arc<Peer>, bool)> {
        loop {
            let peer = self.routes.peer(owner, &self.client.peers);
            if R::LOCAL_ONLY && !peer.is_unix() {
                let message = format!("the worker at {} is not on this host: its blocks cannot be mapped", peer.name());
                return Err((Failure::new(Status::Unsupported, message).into(), peer, false));
            }
            let mut connection = match self.client.checkout(&peer, Usage::Call, self.deadline) {
                Ok(connection) => connection,
                Err(Fault::Refused(_)) if peer.is_unix() && self.routes.fall_back_to_tcp(owner) => continue,
                Err(fault) => return Err((fault, peer, false)),
            };
            // A worker answers this at once, unless it hangs.
            let deadline = self.deadline.at_most(self.client.config.connect_timeout);
            let attached = connection.attach(self.version.key(), Access::Read, &self.access.capability, deadline);
            return match attached {
                Ok(handle) => {
                    let first_id = connection.request_id_next();
                    Ok(Pipeline { requests, connection, handle, first_id, sent: 0, answered: 0, oldest_in_flight: 0 })
                }
                Err(fault) => {
                    let was_idle = connection.was_idle();
                    if fault.leaves_connection_whole() {
                        connection.release(&self.client.dialer);
                    }
                    Err((fault, peer, was_idle))
                }
            };
        }
    }

    /// Waits for the head of a reply, and returns the index of its request.
    ///
    /// # Errors
    /// `TimedOut` as soon as the worker is silent and has left the ring; as [`Pipeline::receive`].
    fn receive<R: ShardRequest>(&self, pipeline: &mut Pipeline<'_, R>) -> Result<usize, Fault> {
        loop {
            match pipeline.receive(self.deadline.at_most(MEMBERSHIP_CHECK_INTERVAL)) {
                Err(Fault::TimedOut(_)) if self.deadline.remaining().is_some() => {
                    if self.client.has_left_ring(self.routes, pipeline.requests[0].owner, self.deadline) {
                        return Err(Fault::TimedOut(MEMBERSHIP_CHECK_INTERVAL));
                    }
                }
                Err(Fault::TimedOut(_)) => return Err(Fault::TimedOut(self.deadline.allowed())),
                received => return received,
            }
        }
    }

    /// Receives one reply and sends further requests if the window has room. Returns `false` after the last reply.
    fn step<R: ShardRequest>(
        &mut self,
        pipeline: &mut Pipeline<'_, R>,
        errors: &mut AttemptErrors,
    ) -> Result<bool, Fault> {
        let index = self.receive(pipeline)?;
        let tracked = &mut pipeline.requests[index];
        match tracked.request.receive(&mut pipeline.connection, self.deadline) {
            Ok(()) => {
                tracked.is_done = true;
                self.deadline = self.deadline.renewed();
            }
            Err(Fault::Corrupt { .. }) if tracked.request.prepare_refetch() => add(&self.client.stats.refetches, 1),
            Err(fault) if fault.leaves_connection_whole() => {
                if fault.status() == Status::CapabilityExpired {
                    pipeline.connection.forget(self.version.key());
                }
                if fault.status() == Status::WrongEpoch {
                    add(&self.client.stats.wrong_epochs, 1);
                }
                errors.record(fault, pipeline.connection.peer(), false);
            }
            Err(fault) => return Err(fault),
        }
        if pipeline.answered < pipeline.requests.len() {
            pipeline.send(self.deadline)?;
            return Ok(true);
        }
        pipeline.connection.release_mut(&self.client.dialer);
        Ok(false)
    }
}

impl<R: ShardRequest> Pipeline<'_, R> {
    /// Sends as many requests as the window has room for.
    fn send(&mut self, deadline: Deadline) -> Result<(), Fault> {
        // Refills the window when half of it is free, so that many small reads share one system call.
        if self.sent > 0 && (self.sent == self.requests.len() || self.sent - self.answered > PIPELINE_MAX / 2) {
            return Ok(());
        }
        while self.sent < self.requests.len() && self.sent - self.answered < PIPELINE_MAX {
            let tracked = &mut self.requests[self.sent];
            tracked.request.queue(&mut self.connection, self.handle);
            tracked.is_in_flight = true;
            self.sent += 1;
        }
        self.connection.flush(deadline)
    }

    /// Receives the head of one reply and returns the index of its request.
    fn receive(&mut self, deadline: Deadline) -> Result<usize, Fault> {
        while !self.requests[self.oldest_in_flight].is_in_flight {
            self.oldest_in_flight += 1;
        }
        let expected = self.requests[self.oldest_in_flight].request.expected_payload_bytes();
        let id = self.connection.receive(expected, deadline)?.request_id;
        let index = id.checked_sub(self.first_id).and_then(|index| usize::try_from(index).ok());
        match index.and_then(|index| Some((index, self.requests.get_mut(index)?))) {
            Some((index, tracked)) if tracked.is_in_flight => {
                tracked.is_in_flight = false;
                self.answered += 1;
                Ok(index)
            }
            _ => Err(Fault::Unexpected("it sent a reply to an unknown request")),
        }
    }
}

/// The errors of one attempt, grouped by what to do about them.
#[derive(Default)]
struct AttemptErrors {
    /// Fail the call.
    fatal: Option<Error>,
    /// Use this newer ring.
    newer_ring: Option<Box<Ring>>,
    /// Open the file again to renew the capability.
    capability_expired: Option<Error>,
    /// Wait, then retry.
    retryable: Option<Error>,
    /// Set with `retryable` if a peer could not be reached: its worker may have left the ring.
    is_peer_unreachable: bool,
    /// Retry with a new connection.
    broken_idle: Option<Error>,
}

impl AttemptErrors {
    fn record(&mut self, fault: Fault, peer: &Peer, was_idle: bool) {
        match fault {
            Fault::Failed(Failure { status: Status::WrongEpoch, ring: Some(ring), .. }) => {
                let known = self.newer_ring.as_ref().map_or(Epoch(0), |ring| ring.epoch);
                if ring.epoch > known {
                    self.newer_ring = Some(ring);
                }
            }
            fault if fault.status() == Status::CapabilityExpired => {
                self.capability_expired = Some(Error::from_fault(fault, peer.name()));
            }
            fault @ Fault::Broken(_) if was_idle => {
                peer.close_idle();
                self.broken_idle = Some(Error::from_fault(fault, peer.name()));
            }
            fault if is_retryable(&fault) => {
                self.is_peer_unreachable |= !matches!(fault, Fault::Failed(_));
                self.retryable = Some(Error::from_fault(fault, peer.name()));
            }
            fault => {
                self.fatal.get_or_insert_with(|| Error::from_fault(fault, peer.name()));
            }
        }
    }

    /// Takes the steps that the errors call for, and returns when it is time for the next attempt.
    #[allow(clippy::too_many_arguments)]
    fn recover(
        self,
        client: &ClientInner,
        version: &Version,
        routes: &Routes,
        access: &ReadAccess,
        retry: &mut Retry<'_>,
        is_access_renewed: &mut bool,
        deadline: Deadline,
    ) -> Result<(), Error> {
        if let Some(error) = self.fatal {
            return Err(error);
        }
        if let Some(ring) = self.newer_ring {
            let epoch = ring.epoch;
            client.install_ring(*ring);
            if version.is_in_memory_only() {
                // The worker rejects the file's epoch only if the blocks were moved, so the file has another epoch now.
                version.renew(client, access, deadline)?;
            }
            if version.routes(client, deadline)?.epoch() <= routes.epoch() {
                let message =
                    format!("a worker rejected epoch {} but knows no newer ring than {epoch}", routes.epoch());
                retry.wait(Error::new(Status::WrongEpoch, message))?;
            } else {
                add(&client.stats.retries, 1);
            }
        }
        if let Some(error) = self.capability_expired {
            if core::mem::replace(is_access_renewed, true) {
                return Err(error);
            }
            version.renew(client, access, deadline)?;
        }
        if let Some(error) = self.broken_idle
            && self.retryable.is_none()
            && !retry.take_immediate_retry()
        {
            retry.wait(error)?;
        }
        if let Some(error) = self.retryable {
            match error.status() {
                // The peer is reachable.
                Status::Busy => retry.wait(error)?,
                _ => retry.wait_unreachable(error)?,
            }
            if version.info.persistence == Persistence::Pending {
                // The file may have been persisted meanwhile, and then no longer needs the workers that it was written to.
                version.renew(client, access, deadline).map_err(|error| retry.root_cause(error))?;
            }
            if self.is_peer_unreachable && version.is_in_memory_only() {
                // The worker may have held the only copy. The master then reports the data as lost, which ends the
                // retries.
                version.renew(client, access, deadline).map_err(|error| retry.root_cause(error))?;
            } else if self.is_peer_unreachable {
                client.fetch_ring(Epoch(0), deadline).map_err(|error| retry.root_cause(error))?;
            }
        }
        Ok(())
    }
}
