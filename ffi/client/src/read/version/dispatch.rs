//! Sends requests for the blocks of a file to the shards that own them, pipelined, and retries while that can help.
//!
//! ```text
//! requests ──sort by owner──► pipelines, one channel each    ──► queue, flush, receive … ──► completed requests
//!             ▲                                                     │
//!             └── new ring, renewed capability, backoff, refetch ◄── errors of the attempt
//! ```
//!
//! The pipelines of one call run at the same time, in the future of that call.

use crate::calls::retry::{Retry, is_retryable};
use crate::client::ClientInner;
use crate::cluster::routes::Routes;
use crate::config::{MEMBERSHIP_CHECK_INTERVAL, PIPELINE_MAX, SLOW_READ_MIN};
use crate::error::Error;
use crate::read::version::{ReadAccess, Version};
use crate::stats::add;
use citius_rpc::{Channel, Checkout, Deadline, Fault, Peer, Usage, race, yield_now};
use citius_wire::{Access, Epoch, Failure, Handle, Owner, Persistence, Ring, Status, WorkerId};
use core::pin::pin;
use core::sync::atomic::Ordering;
use core::time::Duration;
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;

/// A request that is sent alone may share a connection with other calls if its reply is at most this long. Longer
/// replies avoid sharing, because it costs an extra copy in memory.
const SMALL_REPLY_BYTES_MAX: usize = 128 << 10;
/// A request to a worker that does not own the block (`Target::Copy`) times out after the remaining time divided by
/// this number. That worker may be slow, because it may have to fetch the whole block first. The shorter timeout leaves
/// time to ask the block's owner instead.
const COPY_TIME_PART: u32 = 2;
/// How long a read that a substitute has served waits for a newer ring. The masters may hang too.
const RING_TIMEOUT: Duration = Duration::from_millis(100);

/// Which shard handles a request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Target {
    /// The owner of this block.
    Block(u32),
    /// A specific shard of a worker. The request is dropped if its worker left the ring.
    Shard(WorkerId, u16),
    /// A worker that does not own the block, and is asked to serve it from an extra cached copy. The request is tried
    /// once, and its failure does not fail the call.
    Copy(WorkerId, u32),
}

impl Target {
    /// Finds the target's shard in the ring. Returns `None` if the ring has no such shard.
    pub(crate) fn shard(self, routes: &Routes, version: &Version) -> Option<Owner> {
        match self {
            Self::Block(index) => version.owner(routes, index),
            Self::Shard(worker, shard) => routes.shard(worker, shard),
            Self::Copy(worker, index) => routes.copy_holder(worker, version.place(), index),
        }
    }

    /// The owner of the block, if this is a copy. The worker of the copy may have to wait for it.
    fn source(self, routes: &Routes, version: &Version) -> Option<Owner> {
        let Self::Copy(_, index) = self else { return None };
        version.owner(routes, index)
    }

    fn is_copy(self) -> bool {
        matches!(self, Self::Copy(..))
    }
}

/// The handling of a request about a persisted file if its worker [hangs](crate::cluster::liveness).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IfHung {
    /// It waits until the worker answers or leaves the ring.
    Wait,
    /// It ends without a reply.
    Skip,
    /// It goes to another worker, which reads the under-store.
    Substitute,
}

/// A request to one shard, and what to do with the reply.
pub(crate) trait ShardRequest: Send {
    /// Whether the request can only be sent over a Unix socket.
    const LOCAL_ONLY: bool = false;

    /// Whether the file's capability must first be attached to the connection to get a handle. Otherwise the request
    /// carries the capability itself, which saves a round trip.
    fn needs_handle(&self) -> bool {
        true
    }

    /// Lets the request choose its target before each attempt.
    fn choose_target(&mut self, _: &Routes, _: &Version) {}

    fn target(&self) -> Target;

    /// Called when a busy worker redirects the request to another worker, `_holder`. Returns whether to send the
    /// request again, to its new target.
    fn redirect(&mut self, _: &Routes, _: &Version, _holder: WorkerId) -> bool {
        false
    }

    /// Called after a [`Target::Copy`] has failed. Returns whether to send the request to the owner. Otherwise it
    /// is dropped.
    fn turn_to_owner(&mut self, _: &Version) -> bool {
        false
    }

    fn if_hung(&self) -> IfHung {
        IfHung::Wait
    }

    /// Makes the target a [`Target::Copy`] at `_worker`. Called only for [`IfHung::Substitute`].
    fn turn_to_substitute(&mut self, _worker: WorkerId) {}

    /// Adds the request to the connection's send queue. It must queue exactly one frame, because replies are matched to
    /// requests by consecutive ids.
    fn queue(&self, channel: &mut Channel, handle: Handle, capability: &[u8]);

    /// Payload length of the expected reply, in bytes.
    fn expected_payload_bytes(&self) -> usize {
        0
    }

    /// Reads the reply that was just received.
    fn receive(&mut self, channel: &mut Channel) -> impl Future<Output = Result<(), Fault>> + Send;

    /// Called when the data in a reply fails its checksum. Returns whether to send the request again, which then makes
    /// the worker fetch the data from the under-store.
    fn prepare_refetch(&mut self) -> bool {
        false
    }
}

/// A request, with the shard that it is assigned to and its progress.
pub(crate) struct Tracked<R> {
    request: R,
    owner: Owner,
    /// Whether the current attempt goes to a [`Target::Copy`], which is tried only once.
    is_at_copy: bool,
    /// Whether that copy stands in for a hung owner.
    is_at_substitute: bool,
    is_in_flight: bool,
    is_done: bool,
}

impl<R> Tracked<R> {
    pub(crate) fn new(request: R) -> Self {
        Self {
            request,
            owner: Owner { member: usize::MAX, shard: 0 },
            is_at_copy: false,
            is_at_substitute: false,
            is_in_flight: false,
            is_done: false,
        }
    }
}

impl<R: ShardRequest> Tracked<R> {
    /// Only a persisted file can be read through any worker.
    fn can_pass_by(&self, routes: &Routes, version: &Version) -> bool {
        routes.ring().members.len() > 1
            && version.info.persistence == Persistence::Persisted
            && self.request.if_hung() != IfHung::Wait
    }

    /// Turns away from a hung worker, unless all others hang too.
    fn pass_by(&mut self, routes: &Routes, version: &Version) {
        match (self.request.if_hung(), self.request.target()) {
            (IfHung::Substitute, Target::Block(index)) => {
                let Some(worker) = routes.substitute(version.place(), index) else { return };
                self.request.turn_to_substitute(worker);
                self.is_at_substitute = true;
            }
            (IfHung::Skip, _) => self.is_done = true,
            _ => {}
        }
    }
}

/// Sends all requests, waits for their replies, and returns the requests in any order. Each completed request restarts
/// the deadline for the others.
///
/// # Errors
/// The first error that a retry cannot help, or the last one when the deadline passes.
pub(crate) fn dispatch<'a, R: ShardRequest + 'a>(
    client: &'a ClientInner,
    version: &'a Version,
    requests: Vec<Tracked<R>>,
    deadline: Deadline,
) -> BoxFuture<'a, Result<Vec<R>, Error>> {
    Box::pin(dispatch_retrying(client, version, requests, Retry::new(deadline, client)))
}

/// As [`dispatch`], with the deadline and the retry policy of `retry`.
pub(crate) async fn dispatch_retrying<R: ShardRequest>(
    client: &ClientInner,
    version: &Version,
    mut requests: Vec<Tracked<R>>,
    mut retry: Retry<'_>,
) -> Result<Vec<R>, Error> {
    let mut is_access_renewed = false;
    while !requests.iter().all(|tracked| tracked.is_done) {
        let routes = version.routes(client, retry.deadline()).await?;
        let access = version.access();
        let outcome = Mutex::default();
        let attempt =
            Attempt { client, version, routes: &routes, access: &access, deadline: retry.deadline(), outcome };
        match assign(&routes, version, &mut requests) {
            Some(pending) => attempt.run(&mut requests[..pending]).await,
            None => {
                let outcome = &mut *attempt.outcome.lock();
                (outcome.is_peer_unreachable, outcome.retryable) = (true, Some(no_worker_running()));
            }
        }
        // A substitute caches nothing, and does not tell when the hung owner has left the ring.
        if requests.iter().any(|tracked| tracked.is_at_substitute)
            && client.rings.take_turn_to_ask(client.config.runtime.now(), MEMBERSHIP_CHECK_INTERVAL)
        {
            client.session.report(|report| report.hung_workers = routes.hung_workers());
            drop(Box::pin(client.fetch_ring(Epoch(0), client.deadline_after(RING_TIMEOUT))).await);
        }
        if let Some(deadline) = attempt.outcome.lock().renewed_deadline {
            retry.record_progress(deadline);
            is_access_renewed = false;
        }
        if !requests.iter().all(|tracked| tracked.is_done) {
            let recovered = Box::pin(attempt.recover(&mut retry, &mut is_access_renewed)).await;
            recovered.map_err(|error| error.with_path(&version.path))?;
        }
    }
    Ok(requests.into_iter().map(|tracked| tracked.request).collect())
}

/// The error for a block that has no owner because the cluster has no workers.
pub(crate) fn no_worker_running() -> Error {
    Error::new(Status::Unavailable, "no worker is running: see `citius cluster`")
}

/// Assigns each pending request to its owner and sorts: pending requests first, grouped by owner. Returns the number of
/// pending requests, or `None` if a block has no owner.
fn assign<R: ShardRequest>(routes: &Routes, version: &Version, requests: &mut [Tracked<R>]) -> Option<usize> {
    for tracked in requests.iter_mut().filter(|tracked| !tracked.is_done) {
        tracked.is_in_flight = false;
        tracked.request.choose_target(routes, version);
        // If the request was meant for a worker with an extra copy of the block, and that worker has failed to serve it
        // or has left the ring, fall back to the block's owner. The same goes if either of the two hangs.
        let is_hung = |shard| routes.liveness(shard).is_hung();
        let has_no_copy = |target: Target| {
            target.is_copy()
                && (target.shard(routes, version).is_none_or(is_hung)
                    || target.source(routes, version).is_some_and(is_hung))
        };
        if tracked.is_at_copy || has_no_copy(tracked.request.target()) {
            tracked.is_done = !tracked.request.turn_to_owner(version);
        }
        let mut shard = tracked.request.target().shard(routes, version);
        // Attempts alternate between a hung owner and its substitute, because the under-store may be away too.
        if !core::mem::take(&mut tracked.is_at_substitute)
            && let Some(hung) = shard.filter(|shard| is_hung(*shard))
            && tracked.can_pass_by(routes, version)
        {
            routes.liveness(hung).note_passed_by();
            tracked.pass_by(routes, version);
            shard = tracked.request.target().shard(routes, version);
        }
        let target = tracked.request.target();
        tracked.is_at_copy = target.is_copy();
        match (shard, target) {
            (Some(owner), _) => tracked.owner = owner,
            (None, Target::Block(_)) => return None,
            (None, _) => tracked.is_done = true,
        }
    }
    requests.sort_by_key(|tracked| (tracked.is_done, tracked.owner.member, tracked.owner.shard, tracked.is_at_copy));
    Some(requests.partition_point(|tracked| !tracked.is_done))
}

/// One attempt at all pending requests.
struct Attempt<'a> {
    client: &'a ClientInner,
    version: &'a Version,
    routes: &'a Routes,
    access: &'a ReadAccess,
    deadline: Deadline,
    outcome: Mutex<Outcome>,
}

impl Attempt<'_> {
    async fn run<R: ShardRequest>(&self, requests: &mut [Tracked<R>]) {
        // Handle the usual case, a single request, without allocating.
        if requests.len() == 1 {
            return self.run_pipeline(requests).await;
        }
        let mut pipelines = Vec::new();
        for of_owner in
            requests.chunk_by_mut(|one, other| one.owner == other.owner && one.is_at_copy == other.is_at_copy)
        {
            pipelines.push(self.run_pipeline(of_owner));
        }
        join_all(pipelines).await;
    }

    /// Sends requests that all have the same target shard. Leaves them pending if they can pass by a worker that hangs.
    async fn run_pipeline<R: ShardRequest>(&self, requests: &mut [Tracked<R>]) {
        let first = &requests[0];
        let (mut shard, mut source) = (None, None);
        if first.can_pass_by(self.routes, self.version) {
            shard = Some(first.owner);
            if !first.is_at_substitute {
                source = first.request.target().source(self.routes, self.version);
            }
        }
        race(pin!(self.send(requests)), race(pin!(self.until_hung(shard)), pin!(self.until_hung(source)))).await;
    }

    async fn until_hung(&self, shard: Option<Owner>) {
        let Some(shard) = shard else { return core::future::pending().await };
        let peer = || self.routes.peer(shard, &self.client.peers);
        self.routes.liveness(shard).until_hung(peer, self.client.config.runtime).await;
    }

    /// Sends the requests of a pipeline, and records their errors in `self.outcome`. Connection errors are ignored for
    /// a `Target::Copy`, because the block's owner can still be asked.
    async fn send<R: ShardRequest>(&self, requests: &mut [Tracked<R>]) {
        let mut deadline = self.deadline;
        // This worker does not own the block, so leave time to ask the owner if it fails. Requests to memory-map a
        // block are exempt, because they have their own time limit.
        if requests[0].is_at_copy && !R::LOCAL_ONLY {
            deadline = self.client.deadline_after(deadline.remaining().unwrap_or_default() / COPY_TIME_PART);
        }
        let owner = requests[0].owner;
        let peers = &self.client.peers;
        let is_small = matches!(&*requests, [only] if only.request.expected_payload_bytes() <= SMALL_REPLY_BYTES_MAX);
        let usage = if is_small { Usage::Small } else { Usage::Bulk };
        let not_local = || {
            let name = &self.routes.ring().members[owner.member].data_address;
            let message = format!("the worker at {name} is not on this host: its blocks cannot be mapped");
            Error::new(Status::Unsupported, message)
        };
        let of_copy = Mutex::default();
        let errors = if requests[0].is_at_copy { &of_copy } else { &self.outcome };
        match self.routes.checkout(owner, peers, usage, deadline).await {
            _ if R::LOCAL_ONLY && !self.routes.is_local(owner) => {
                errors.lock().fatal.get_or_insert_with(not_local);
            }
            Ok(mut channel) => {
                if let Err(fault) = self.exchange(&mut channel, requests, deadline).await {
                    errors.lock().record(fault, channel.peer(), channel.was_idle());
                }
            }
            Err(fault) => {
                let peer = self.routes.peer(owner, peers);
                errors.lock().record(fault, &peer, false);
                if requests[0].can_pass_by(self.routes, self.version) {
                    self.routes.liveness(owner).start_probe(peer, self.client.config.runtime);
                }
            }
        }
    }

    /// Keeps a window of requests in flight until all are answered. Request ids are consecutive, so an id gives the
    /// index of its request.
    async fn exchange<R: ShardRequest>(
        &self,
        channel: &mut Checkout,
        requests: &mut [Tracked<R>],
        mut deadline: Deadline,
    ) -> Result<(), Fault> {
        let capability = &self.access.capability;
        let mut handle = Handle(0);
        if requests.iter().any(|tracked| tracked.request.needs_handle()) {
            // Use a short timeout: a healthy worker answers immediately when a capability is attached to the
            // connection.
            let at_once = deadline.at_most(self.client.config.connect_timeout);
            handle =
                at_once.limit(channel.attach(self.version.handle_key(self.access), Access::Read, capability)).await?;
        }
        let first_id = channel.request_id_next();
        let mut sent = 0;
        let mut oldest_in_flight = 0;
        for answered in 0..requests.len() {
            // Refills the window when half of it is free, so that many small reads share one system call.
            if sent < requests.len() && sent - answered <= PIPELINE_MAX / 2 {
                let end = requests.len().min(answered + PIPELINE_MAX);
                for tracked in &mut requests[core::mem::replace(&mut sent, end)..end] {
                    tracked.request.queue(channel, handle, capability);
                    tracked.is_in_flight = true;
                }
                deadline.limit(channel.flush()).await?;
            } else {
                // Let other tasks run, because this loop never waits while replies keep arriving.
                yield_now().await;
            }
            while !requests[oldest_in_flight].is_in_flight {
                oldest_in_flight += 1;
            }
            let owner = requests[0].owner;
            let expected = requests[oldest_in_flight].request.expected_payload_bytes();
            let id = self.receive(channel, owner, expected, deadline).await?;
            self.routes.liveness(owner).note_reply();
            add(&self.version.missed_bytes, channel.miss().bytes);
            if Duration::from_micros(channel.miss().wait_us) >= SLOW_READ_MIN {
                self.version.has_waited.store(true, Ordering::Relaxed);
            }
            let tracked = id.checked_sub(first_id).and_then(|index| requests.get_mut(usize::try_from(index).ok()?));
            let tracked = tracked.filter(|tracked| tracked.is_in_flight).ok_or(Fault::UNKNOWN_REPLY)?;
            tracked.is_in_flight = false;
            match deadline.limit(tracked.request.receive(channel)).await {
                Ok(()) => {
                    (tracked.is_done, deadline) = (true, deadline.renewed());
                    self.outcome.lock().renewed_deadline = Some(self.deadline.renewed());
                }
                Err(Fault::Corrupt { .. }) if tracked.request.prepare_refetch() => {
                    tracked.is_at_copy = false;
                    add(&self.client.stats.refetches, 1);
                }
                Err(Fault::Failed(Failure { status: Status::Redirected, ring: Some(ring), .. }))
                    if let [holder] = &ring.members[..]
                        && tracked.request.redirect(self.routes, self.version, holder.worker) => {}
                Err(fault) if fault.is_answer() => {
                    if matches!(fault.status(), Status::CapabilityExpired | Status::VersionChanged) {
                        channel.forget(self.version.handle_key(self.access));
                    }
                    add(&self.client.stats.wrong_epochs, (fault.status() == Status::WrongEpoch).into());
                    let has_changed = tracked.is_at_substitute && fault.status() == Status::VersionChanged;
                    if !tracked.is_at_copy || has_changed || fault.status() == Status::CapabilityExpired {
                        self.outcome.lock().record(fault, channel.peer(), false);
                    }
                }
                Err(fault) => return Err(fault),
            }
        }
        Ok(())
    }

    /// Waits for the head of a reply, and returns the id of its request.
    ///
    /// # Errors
    /// As [`Channel::receive`]. Fails with `TimedOut` before the deadline if the worker does not answer and has left
    /// the ring.
    async fn receive(
        &self,
        channel: &mut Channel,
        owner: Owner,
        expected_payload_bytes: usize,
        deadline: Deadline,
    ) -> Result<u64, Fault> {
        loop {
            match deadline.at_most(MEMBERSHIP_CHECK_INTERVAL).limit(channel.receive(expected_payload_bytes)).await {
                Err(Fault::TimedOut(_)) if deadline.remaining().is_some() => {
                    if self.client.has_left_ring_lately(self.routes, owner, deadline).await {
                        return Err(Fault::TimedOut(MEMBERSHIP_CHECK_INTERVAL));
                    }
                }
                received => return Ok(received.map_err(|fault| fault.within(deadline))?.request_id),
            }
        }
    }

    /// Recovers from this attempt's errors, for example by renewing the capability, fetching the ring or backing off.
    /// Returns when the next attempt is due.
    async fn recover(self, retry: &mut Retry<'_>, is_access_renewed: &mut bool) -> Result<(), Error> {
        let Self { client, version, routes, access, outcome, .. } = self;
        let outcome = outcome.into_inner();
        let deadline = retry.deadline();
        if let Some(error) = outcome.fatal {
            return Err(error);
        }
        if let Some(ring) = outcome.newer_ring {
            let epoch = ring.epoch;
            client.install_ring(*ring);
            if version.is_in_memory_only() {
                // A memory-only file is located with the ring version (epoch) recorded for it, not with the newest
                // ring. A worker rejects that epoch only if the file's blocks have moved, so reopen the file to get its
                // new epoch.
                version.renew(client, access, deadline).await?;
            }
            if version.routes(client, deadline).await?.epoch() <= routes.epoch() {
                let message =
                    format!("a worker rejected epoch {} but knows no newer ring than {epoch}", routes.epoch());
                retry.wait(Error::new(Status::WrongEpoch, message)).await?;
            } else {
                add(&client.stats.retries, 1);
            }
        }
        if let Some(error) = outcome.capability_expired {
            if core::mem::replace(is_access_renewed, true) {
                return Err(error);
            }
            version.renew(client, access, deadline).await?;
        }
        if let Some(error) = outcome.broken_idle
            && outcome.retryable.is_none()
            && !retry.take_immediate_retry()
        {
            retry.wait(error).await?;
        }
        if let Some(error) = outcome.retryable {
            match error.status() {
                // A busy peer has answered, so it does not count as unreachable.
                Status::Busy => retry.wait(error).await?,
                _ => retry.wait_unreachable(error).await?,
            }
            if version.info.persistence == Persistence::Pending {
                // The file may have been persisted meanwhile, and then no longer needs the workers that it was written
                // to.
                version.renew(client, access, deadline).await.map_err(|error| retry.root_cause(error))?;
            }
            if outcome.is_peer_unreachable && version.is_in_memory_only() {
                // The unreachable worker may have held the only copy, so reopen the file. If the master reports the
                // data as lost, that error ends the retries.
                version.renew(client, access, deadline).await.map_err(|error| retry.root_cause(error))?;
            } else if outcome.is_peer_unreachable {
                client.fetch_ring(Epoch(0), deadline).await.map_err(|error| retry.root_cause(error))?;
            }
        }
        Ok(())
    }
}

/// The progress and the errors of one attempt, grouped by what to do about them.
#[derive(Default)]
struct Outcome {
    /// The restarted deadline for the remaining requests. `None` if no request has completed in this attempt.
    renewed_deadline: Option<Deadline>,
    /// An error that fails the whole call.
    fatal: Option<Error>,
    /// A newer ring that a worker has sent, to be used for the next attempt.
    newer_ring: Option<Box<Ring>>,
    /// Set if the file must be opened again to renew its capability.
    capability_expired: Option<Error>,
    /// An error that is retried after a pause.
    retryable: Option<Error>,
    /// Set together with `retryable` if a worker could not be reached. That worker may have left the ring.
    is_peer_unreachable: bool,
    /// The error of an idle connection that turned out to be broken. It is retried on a new connection.
    broken_idle: Option<Error>,
}

impl Outcome {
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
}
