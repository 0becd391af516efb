//! One connection: reads requests and writes replies.
//!
//! ```text
//!  loop:  answer all buffered frames ──▶ one write ──▶ wait for bytes, or for frames of deferred replies
//! ```
//! Nothing is read while replies wait to be sent, so a peer that does not read its replies cannot send more requests.
//! After an invalid frame no later byte can be trusted: the peer gets one `Protocol` failure, and the connection is
//! closed. An undamaged frame that this release does not understand gets `Unsupported`, and the connection goes on.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use citius_rpc::Duplex;
use citius_shares::Permit;
use citius_wire::{
    Account, Authenticated, Batch, BatchReply, Encoder, Failure, Flags, FrameBuffer, FrameError, HEADER_BYTES_MAX,
    Head, Heartbeat, Hello, Kind, List, Nonce, OPERATIONS_MAX, Outcome, PRELUDE_BYTES, Register, Role, Rule,
    ServerHandshake, Status, Target, User, UserRole,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::deferred::{DeferredRequest, ReplyFrame};
use super::server::{HelloSlot, HelloTerms, Serving, Shared, Stream};
use super::{
    DEFERRED_REQUESTS_MAX, HELLO_TIMEOUT, READ_BYTES, REPLY_BYTES_TARGET, REPLY_FRAMES_QUEUED_MAX, WRITE_TIMEOUT,
    follower, sign_in,
};
use crate::callers::{Links, Peer, Principal};
use crate::leader::Leader;
use crate::member::{Member, transport};
use crate::namespace::last_directory::LastDirectory;
use crate::service::Service;
use crate::standby::Gate;

/// The longest frame that a master accepts: its requests have no payload.
const REQUEST_BYTES_MAX: usize = PRELUDE_BYTES + HEADER_BYTES_MAX;
/// The typical size of a request. Rate limiting uses it to estimate the number of requests before they are parsed.
const REQUEST_BYTES_USUAL: usize = 256;
/// A receive buffer that has grown beyond this size is replaced once it is empty.
const BUFFER_BYTES_MAX: usize = 4 * READ_BYTES;
/// The first size of a receive buffer. Most of a cluster's connections are idle, or send one short request at a time.
const BUFFER_BYTES_MIN: usize = 2 << 10;

/// Serves a connection until it ends, or until this master gains or loses the leadership. Unfinished handshakes are
/// limited in number, so a newer connection may also evict this one before it has authenticated.
pub(crate) async fn serve(
    mut stream: impl Stream,
    shared: &Arc<Shared>,
    HelloSlot { slot, evicted, terms }: HelloSlot,
) -> io::Result<()> {
    let mut buffer = FrameBuffer::new(BUFFER_BYTES_MIN);
    let mut services = shared.member.watch_service();
    let service = services.borrow_and_update().clone();
    let admitted = tokio::select! {
        biased;
        admitted = handshake(&mut stream, &mut buffer, shared, terms, service.as_deref()) => admitted?,
        _ = evicted => {
            shared.serving.counters.unauthenticated.fetch_add(1, Relaxed);
            None
        }
    };
    drop(slot);
    let (peer, _slot) = match admitted {
        Some(Admitted::Client(peer, slot)) => (peer, slot),
        Some(Admitted::Master) if shared.member.admit_peer() => {
            return transport::serve(stream, &shared.member.raft).await;
        }
        Some(Admitted::Master | Admitted::Notice | Admitted::SignIn(_)) | None => return Ok(()),
    };
    buffer.limit_frames(REQUEST_BYTES_MAX);
    let serving = async {
        match service {
            Some(service) => serve_requests(stream, buffer, peer, &shared.serving, service, None).await,
            None => follower::serve(stream, buffer, peer.role, &shared.member).await,
        }
    };
    tokio::select! {
        biased;
        _ = services.changed() => Ok(()),
        served = serving => served,
    }
}

/// An empty buffer for the requests of an authenticated peer.
pub(crate) fn new_buffer() -> FrameBuffer {
    let mut buffer = FrameBuffer::new(BUFFER_BYTES_MIN);
    buffer.limit_frames(REQUEST_BYTES_MAX);
    buffer
}

/// Answers requests until the connection ends. Only a standby has a `gate`.
pub(crate) async fn serve_requests(
    mut stream: impl Duplex,
    mut buffer: FrameBuffer,
    peer: Arc<Peer>,
    serving: &Arc<Serving>,
    service: Arc<Service>,
    gate: Option<Gate>,
) -> io::Result<()> {
    let (reply_sender, mut replies) = mpsc::channel(REPLY_FRAMES_QUEUED_MAX);
    let mut dispatcher = Dispatcher::new(peer, serving, service, gate, reply_sender);
    let mut idle_timer = IdleTimer::new(serving.idle_timeout);
    let mut longest_frame = 0;
    loop {
        let count = buffer.buffered().min(READ_BYTES).div_ceil(REQUEST_BYTES_USUAL) as u32;
        let account = dispatcher.account();
        let next_step =
            serving.pacer.run(account, count, async { dispatcher.answer(&mut buffer, &mut longest_frame) }).await;
        if !dispatcher.out.is_empty() {
            timeout(WRITE_TIMEOUT, stream.write_all(&dispatcher.out)).await??;
            dispatcher.out.clear();
            dispatcher.out.shrink_to(2 * REPLY_BYTES_TARGET);
            idle_timer.record_activity();
        }
        match next_step {
            NextStep::Close => break,
            NextStep::SendReplies => continue,
            NextStep::WaitForInput => {}
        }
        if longest_frame > BUFFER_BYTES_MAX && buffer.buffered() == 0 {
            buffer = new_buffer();
            longest_frame = 0;
        }
        let can_read = dispatcher.deferred < DEFERRED_REQUESTS_MAX;
        tokio::select! {
            biased;
            Some(reply) = replies.recv(), if dispatcher.deferred > 0 => {
                dispatcher.queue_reply(&reply);
                while dispatcher.out.len() < REPLY_BYTES_TARGET && let Ok(reply) = replies.try_recv() {
                    dispatcher.queue_reply(&reply);
                }
            }
            read = stream.read(buffer.spare()), if can_read => {
                let count = read?;
                if count == 0 {
                    return Ok(());
                }
                buffer.filled(count);
                // Grow the buffer with the amount received, so that a peer that pipelines requests needs fewer reads.
                buffer.grow_to((2 * count).min(READ_BYTES));
                idle_timer.record_activity();
            }
            () = idle_timer.wait_until_idle(), if dispatcher.deferred == 0 => return Ok(()),
        }
    }
    drain_input(&mut stream).await;
    Ok(())
}

enum Admitted {
    Client(Arc<Peer>, Permit),
    /// Another master. It takes no connection slot, so that clients cannot cut masters off from each other.
    Master,
    /// The peer only came to tell this master to stop serving, because the cluster was recovered without it. The
    /// handshake reply confirms that this master has stopped.
    Notice,
    /// A peer that wants to sign in. It need not have a token yet.
    SignIn(Arc<Peer>),
}

/// Runs the handshake; `None` if the connection must be closed.
async fn handshake(
    stream: &mut impl Stream,
    buffer: &mut FrameBuffer,
    shared: &Shared,
    terms: HelloTerms,
    service: Option<&Service>,
) -> io::Result<Option<Admitted>> {
    let address = stream.peer_ip()?;
    let mut nonce = Nonce::default();
    getrandom::fill(&mut nonce).map_err(io::Error::other)?;
    let mut handshake = ServerHandshake::new(&shared.member.config.token, nonce).over(terms.protection).with_sign_in();
    let authenticated = timeout(terms.time_left, authenticate(stream, buffer, &mut handshake, &shared.member))
        .await
        .unwrap_or_else(|_| {
            let message = format!("received no hello and proof of the token within {} s", HELLO_TIMEOUT.as_secs());
            // A handshake timeout gets a retryable status, because the client or this master may only have been paused.
            Ok(Err(Failure::new(Status::Unavailable, message)))
        })?;
    let mut out = Vec::new();
    let admitted = match check_user(authenticated, address, shared, service).await {
        Ok((client, peer)) => admit(client.hello.target, peer, shared).inspect(|_| {
            let (welcome, hint) = shared.member.welcome(service.is_some());
            client.welcome(welcome, &hint, &mut out);
            let Hello { client: id, user, target, .. } = &client.hello;
            tracing::debug!(%id, ?user, role = ?client.role, ?target, "admitted a client");
        }),
        Err(failure) => {
            let counters = &shared.serving.counters;
            let is_unauthenticated = matches!(failure.status, Status::Unauthenticated | Status::Unavailable);
            (if is_unauthenticated { &counters.unauthenticated } else { &counters.bad_frames }).fetch_add(1, Relaxed);
            Err(failure)
        }
    };
    if let Err(failure) = &admitted {
        handshake.refuse(failure, &mut out);
    }
    timeout(WRITE_TIMEOUT, stream.write_all(&out)).await??;
    match (&admitted, service) {
        (Err(_), _) => drain_input(stream).await,
        (Ok(Admitted::SignIn(peer)), Some(service)) => {
            Box::pin(sign_in::serve(stream, buffer, peer, shared, service)).await?
        }
        (Ok(_), _) => {}
    }
    Ok(admitted.ok())
}

async fn authenticate(
    stream: &mut impl Stream,
    buffer: &mut FrameBuffer,
    handshake: &mut ServerHandshake,
    member: &Member,
) -> io::Result<Result<Authenticated, Failure>> {
    loop {
        let mut out = Vec::new();
        if let Some(result) = handshake.advance(buffer, &mut out).transpose() {
            if result.is_err() && handshake.claimed_target() == Some(Target::Log) {
                member.warn_of_foreign_peer();
            }
            return Ok(result);
        }
        stream.write_all(&out).await?;
        match stream.read(buffer.spare()).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => buffer.filled(count),
        }
    }
}

/// Refuses a token that the leader knows to be revoked or expired, in the same way as a wrong one.
async fn check_user(
    authenticated: Result<Authenticated, Failure>,
    address: IpAddr,
    shared: &Shared,
    service: Option<&Service>,
) -> Result<(Authenticated, Arc<Peer>), Failure> {
    let peer = Arc::new(match &authenticated {
        Ok(Authenticated { hello, role, .. }) => {
            Peer { client: hello.client, role: *role, login: hello.login.clone(), address }
        }
        Err(_) => Peer::unknown(address, ""),
    });
    let checked = authenticated.and_then(|client| {
        if let Some(service) = service.filter(|_| client.hello.target == Target::Master) {
            // The status becomes `Unauthenticated`, because a handshake cannot fail with `PermissionDenied`.
            let refused = |refusal| Failure { status: Status::Unauthenticated, ..refusal };
            service.writes.client_addresses.record(service.leader.principal_of(&peer).map_err(refused)?.client, &peer);
        }
        Ok((client, Arc::clone(&peer)))
    });
    if let Err(refusal @ Failure { status: Status::Unauthenticated, .. }) = &checked {
        audit_refusal(&shared.serving, (&peer, None), &Rule::of_login(), refusal);
        if refusal.is_invalid_token() {
            tokio::time::sleep(shared.refusals.count(address, Instant::now())).await;
        }
    }
    checked
}

fn audit_refusal(
    serving: &Serving,
    (peer, principal): (&Peer, Option<&Principal>),
    rule: &Rule<'_>,
    refusal: &Failure,
) {
    if let Some(log) = &serving.audit {
        log.draft(peer, principal).finish_one(rule, Some(refusal));
    }
}

fn admit(target: Target, peer: Arc<Peer>, shared: &Shared) -> Result<Admitted, Failure> {
    match (target, peer.role) {
        (Target::Master, _) => take_connection_slot(&peer, shared).map(|slot| Admitted::Client(peer, slot)),
        (Target::SignIn, _) => Ok(Admitted::SignIn(peer)),
        (Target::Shard(_) | Target::Standby, _) => {
            Err(Failure::new(Status::Protocol, "this is the address of a master, not of a worker"))
        }
        (Target::Log | Target::Retirement { .. }, Role::Client) => {
            let message = "a client token is not valid between masters: use the file token in the home of the master";
            Err(Failure::new(Status::Unauthenticated, message))
        }
        (Target::Log, Role::Administrator) => Ok(Admitted::Master),
        (Target::Retirement { master }, Role::Administrator) => {
            shared.member.on_notice(master).map(|()| Admitted::Notice)
        }
    }
}

fn take_connection_slot(peer: &Arc<Peer>, shared: &Shared) -> Result<Permit, Failure> {
    let slots = &shared.member.config.connections;
    let unreserved = citius_wire::unreserved(slots.size());
    // Only the leader looks up the user, because a follower may not know the newest users.
    let principal = shared.member.service().and_then(|service| service.leader.principal_of(peer).ok());
    let is_administrator =
        principal.as_ref().map_or(peer.is_admin(), |principal| principal.user.role == UserRole::Administrator);
    let slot = match principal {
        Some(Principal { user, .. }) if !user.is_superuser() => slots.try_take(&user, 1),
        _ if !is_administrator && slots.used() >= unreserved => {
            let message = format!(
                "this master has reached its limit of {unreserved} connections, which depends on its limit of open \
                 files: close some, or raise its `ulimit -n`"
            );
            Err(Failure::new(Status::Busy, message))
        }
        Some(_) => slots.try_connect(None),
        None => slots.try_connect(peer.login.token),
    };
    slot.inspect_err(|_| {
        shared.serving.counters.rejected.fetch_add(1, Relaxed);
    })
}

/// Closes a connection so that the last reply arrives: closing a socket with unread bytes resets the connection, and
/// the peer might lose the reply.
async fn drain_input(stream: &mut impl Duplex) {
    /// How long, and how much, the peer may go on sending.
    const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
    const DRAIN_BYTES_MAX: u64 = 16 << 20;
    let drain = async {
        stream.shutdown().await?;
        tokio::io::copy(&mut stream.take(DRAIN_BYTES_MAX), &mut tokio::io::sink()).await
    };
    // The connection is closed whether or not this succeeds.
    drop(timeout(DRAIN_TIMEOUT, drain).await);
}

/// The next step after the buffered frames are answered.
#[derive(Debug, PartialEq, Eq)]
enum NextStep {
    /// Wait for more input.
    WaitForInput,
    /// Send replies, then answer the remaining frames.
    SendReplies,
    /// Close the connection: the peer has violated the protocol, and the failure is queued.
    Close,
}

/// Answers the frames of one connection.
struct Dispatcher<'a> {
    peer: Arc<Peer>,
    /// The user of the connection, as checked when the last frames were read.
    principal: Result<Principal, Failure>,
    last_directory: LastDirectory,
    serving: &'a Arc<Serving>,
    service: Arc<Service>,
    gate: Option<Gate>,
    replies: mpsc::Sender<ReplyFrame>,
    encoder: Encoder,
    /// Replies that are not written yet.
    out: Vec<u8>,
    /// The number of requests that are being answered asynchronously and have no complete reply yet.
    deferred: usize,
    /// Results of the current batch. Kept to reuse the allocation.
    results: Vec<Result<Outcome, Failure>>,
}

impl<'a> Dispatcher<'a> {
    fn new(
        peer: Arc<Peer>,
        serving: &'a Arc<Serving>,
        service: Arc<Service>,
        gate: Option<Gate>,
        replies: mpsc::Sender<ReplyFrame>,
    ) -> Self {
        Self {
            principal: service.leader.principal_of(&peer),
            last_directory: LastDirectory::default(),
            peer,
            serving,
            service,
            gate,
            replies,
            encoder: Encoder::default(),
            out: Vec::new(),
            deferred: 0,
            results: Vec::new(),
        }
    }

    fn account(&self) -> Account {
        self.principal.as_ref().map_or(Account::CLUSTER, |principal| principal.client.account())
    }

    /// Answers the buffered frames, as far as the limits allow.
    fn answer(&mut self, buffer: &mut FrameBuffer, longest_frame: &mut usize) -> NextStep {
        let now_ms = self.service.leader.now_ms();
        let is_current =
            |principal: &Principal| self.service.leader.state(|state| principal.check_current(state, now_ms)).is_ok();
        if !self.peer.is_admin() && buffer.buffered() > 0 && !self.principal.as_ref().is_ok_and(is_current) {
            self.principal = self.service.leader.principal_of(&self.peer);
            self.last_directory = LastDirectory::default();
        }
        self.last_directory.begin_requests();
        let answer_stats = |principal: &Principal| {
            self.service.reader.answer_stats(
                principal,
                &mut self.last_directory,
                buffer,
                &mut self.out,
                &mut self.encoder,
                now_ms,
            )
        };
        let takes_cached_stats =
            |principal: &&Principal| self.gate.is_none() && Links::of(principal) == Links::Followed;
        let mut requests = self.principal.iter().find(takes_cached_stats).map_or(0, answer_stats);
        let next_step = loop {
            if self.out.len() >= REPLY_BYTES_TARGET {
                break NextStep::SendReplies;
            }
            if self.deferred >= DEFERRED_REQUESTS_MAX {
                break NextStep::WaitForInput;
            }
            let (kind, request_id, failure) = match buffer.next_frame() {
                Ok(Some((head, _))) => {
                    requests += 1;
                    *longest_frame = (*longest_frame).max(head.prelude.frame_bytes());
                    match self.handle(&head, now_ms) {
                        Ok(()) => continue,
                        Err(failure) => (head.prelude.kind, head.prelude.request_id, failure),
                    }
                }
                Ok(None) => break NextStep::WaitForInput,
                Err(error) => (Kind::Batch, 0, Failure::from(error)),
            };
            self.serving.counters.bad_frames.fetch_add(1, Relaxed);
            self.encoder.failure(&mut self.out, kind, request_id, &failure);
            break NextStep::Close;
        };
        if requests > 0 {
            self.serving.counters.requests.fetch_add(requests, Relaxed);
        }
        next_step
    }

    /// Answers one frame, either at once or asynchronously. An error closes the connection.
    fn handle(&mut self, head: &Head<'_>, now_ms: u64) -> Result<(), Failure> {
        let prelude = &head.prelude;
        let kind = prelude.kind;
        if matches!(kind, Kind::Hello | Kind::Proof) {
            return Err(Failure::new(Status::Protocol, "a connection has only one handshake"));
        }
        let has_payload = prelude.payload_len != 0 && !matches!(kind, Kind::Unknown(_));
        if prelude.flags.with(Flags::ADDED) != Flags::ADDED || has_payload {
            let message = "a request to a master must have no flags of a reply and no payload";
            return Err(Failure::new(Status::Protocol, message));
        }
        if self.dispatch(head, now_ms).is_err() {
            self.encoder.failure(&mut self.out, kind, prelude.request_id, &Failure::unknown_request(kind));
        }
        Ok(())
    }

    /// Decodes a request, and answers it at once or asynchronously. A request that cannot be decoded fails without any
    /// effect.
    fn dispatch(&mut self, head: &Head<'_>, now_ms: u64) -> Result<(), FrameError> {
        let request_id = head.prelude.request_id;
        match head.prelude.kind {
            kind @ (Kind::Register | Kind::Heartbeat) if self.peer.role == Role::Client => {
                let message = "a client token does not register workers: use the file token in the home of the master";
                let failure = self.principal.clone().err().unwrap_or(Failure::new(Status::PermissionDenied, message));
                self.encoder.failure(&mut self.out, kind, request_id, &failure);
            }
            kind @ (Kind::Register | Kind::Heartbeat) if self.gate.is_some() => return Err(FrameError::Archive(kind)),
            Kind::Batch => self.batch(head, now_ms)?,
            Kind::List => {
                let list = head.read::<List>()?;
                let gate = |gate: &Gate, leader: &Leader, user: &User| gate.admit_listing(leader, user, &list.path);
                let admitted = self.admit(head, &mut std::iter::once(Rule::of_listing(&list.path)), gate);
                if let Some(principal) = admitted {
                    let principal = principal.within(list.freshness, &self.serving.scan_starts, now_ms);
                    self.defer(head, DeferredRequest::List(principal, list));
                }
            }
            Kind::Register => self.defer(head, DeferredRequest::Register(Box::new(head.read::<Register>()?))),
            Kind::Heartbeat => self.defer(head, DeferredRequest::Heartbeat(Box::new(head.read::<Heartbeat>()?))),
            kind @ Kind::Unknown(_) => return Err(FrameError::Archive(kind)),
            other => {
                let message = format!("a master does not serve {other:?}: ask the worker that owns the block");
                self.encoder.failure(&mut self.out, other, request_id, &Failure::new(Status::Unsupported, message));
            }
        }
        Ok(())
    }

    fn batch(&mut self, head: &Head<'_>, now_ms: u64) -> Result<(), FrameError> {
        let request_id = head.prelude.request_id;
        let batch = head.access::<Batch>()?;
        if batch.operations.len() > OPERATIONS_MAX {
            let count = batch.operations.len();
            let message = format!("a batch of {count} operations is over the limit of {OPERATIONS_MAX}: send several");
            let failure = Failure::invalid(message);
            self.encoder.failure(&mut self.out, Kind::Batch, request_id, &failure);
            return Ok(());
        }
        let results = &mut self.results;
        results.clear();
        // Try the fast path for reads first. It reads the batch in place, and cannot see fields that were added to the
        // protocol later. So requests with such fields (`Flags::ADDED`) skip it.
        let try_answer = |principal: &Principal| {
            self.service.reader.try_answer(
                principal,
                (&mut self.last_directory, &self.serving.scan_starts),
                batch,
                now_ms,
                results,
            )
        };
        if head.prelude.flags.has(Flags::ADDED) || self.gate.is_some() || !self.principal.as_ref().is_ok_and(try_answer)
        {
            let batch = head.read::<Batch>()?;
            let gate = |gate: &Gate, leader: &Leader, user: &User| gate.admit_batch(leader, user, &batch.operations);
            let admitted = self.admit(head, &mut batch.operations.iter().map(citius_wire::Operation::rule), gate);
            if let Some(principal) = admitted {
                let principal = principal.within(batch.freshness(), &self.serving.scan_starts, now_ms);
                self.defer(head, DeferredRequest::Batch(principal, batch));
            }
            return Ok(());
        }
        let reply = Ok(BatchReply { results: std::mem::take(&mut self.results) });
        self.encoder.reply::<Batch>(&mut self.out, request_id, &reply);
        if let Ok(BatchReply { results }) = reply {
            self.results = results;
        }
        Ok(())
    }

    /// Checks the token and the role of a request's sender. Returns the sender, or queues a refusal of the whole
    /// request. Paths are checked later.
    fn admit(
        &mut self,
        head: &Head<'_>,
        rules: &mut dyn Iterator<Item = Rule<'_>>,
        passes: impl FnOnce(&Gate, &Leader, &User) -> Result<(), Failure>,
    ) -> Option<Principal> {
        let check = |rule: &Rule<'_>| self.principal.as_ref().map_err(Failure::clone)?.check_role(rule);
        let admitted = match rules.chain([Rule::of_login()]).find_map(|rule| Some((rule, check(&rule).err()?))) {
            Some((rule, refusal)) => {
                audit_refusal(self.serving, (&self.peer, self.principal.as_ref().ok()), &rule, &refusal);
                Err(refusal)
            }
            None => self.principal.clone(),
        };
        let admitted = match &self.gate {
            Some(gate) => admitted.and_then(|sender| passes(gate, &self.service.leader, &sender.user).map(|()| sender)),
            None => admitted,
        };
        let refuse =
            |refusal| self.encoder.failure(&mut self.out, head.prelude.kind, head.prelude.request_id, &refusal);
        admitted.map_err(refuse).ok()
    }

    fn defer(&mut self, head: &Head<'_>, request: DeferredRequest) {
        self.deferred += 1;
        self.serving.counters.requests_deferred.fetch_add(1, Relaxed);
        // A quick batch runs on this thread, because handing it to another thread and back would add a tenth to its
        // cost.
        let is_quick = matches!(&request, DeferredRequest::Batch(principal, batch) if self.service.is_for_scratch(principal, batch));
        let id = (head.prelude.kind, head.prelude.request_id);
        let task = request.run(id, Arc::clone(&self.service), Arc::clone(self.serving), self.replies.clone());
        if is_quick {
            tokio::spawn(task);
        } else {
            self.serving.background.spawn(task);
        }
    }

    fn queue_reply(&mut self, reply: &ReplyFrame) {
        self.out.extend_from_slice(&reply.frame);
        if reply.is_last {
            self.deferred -= 1;
        }
    }
}

/// Detects idle peers without reading the clock for each frame: it wakes up twice per timeout, and checks whether there
/// was activity since.
struct IdleTimer {
    sleep: std::pin::Pin<Box<tokio::time::Sleep>>,
    half_timeout: Duration,
    had_activity: bool,
    was_idle: bool,
}

impl IdleTimer {
    fn new(idle_timeout: Duration) -> Self {
        let half_timeout = idle_timeout / 2;
        Self { sleep: Box::pin(tokio::time::sleep(half_timeout)), half_timeout, had_activity: false, was_idle: false }
    }

    fn record_activity(&mut self) {
        self.had_activity = true;
    }

    /// Returns after two consecutive halves of the timeout without activity. Cancel safe.
    async fn wait_until_idle(&mut self) {
        loop {
            self.sleep.as_mut().await;
            if !self.had_activity && self.was_idle {
                return;
            }
            self.was_idle = !self.had_activity;
            self.had_activity = false;
            self.sleep.as_mut().reset(Instant::now() + self.half_timeout);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The clock of tokio is paused: it jumps to the next timer when all tasks are idle.
    #[tokio::test(start_paused = true)]
    async fn idle_timer_fires_only_without_activity() {
        let mut idle_timer = IdleTimer::new(Duration::from_secs(10));
        let start = Instant::now();
        for _ in 0..10 {
            idle_timer.record_activity();
            assert!(timeout(Duration::from_secs(9), idle_timer.wait_until_idle()).await.is_err());
        }
        idle_timer.wait_until_idle().await;
        let silent = start.elapsed() - Duration::from_secs(90);
        assert!(silent >= Duration::from_secs(1) && silent <= Duration::from_secs(11), "{silent:?}");
    }
}
