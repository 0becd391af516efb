//! Finds and follows the leader among the masters.

use crate::batching::OpenBatch;
use crate::boxed;
use crate::deadline::{Backoff, Deadline};
use crate::dialer::Dialer;
use crate::fault::Fault;
use crate::peer::{Checkout, Peer, Usage};
use crate::runtime::{Address, race};
use citius_wire::{ClusterId, KnownMasters, LEADER_PROBE_INTERVAL, Prelude, Request, Status, Token};
use core::time::Duration;
use futures::lock::Mutex as AsyncMutex;
use parking_lot::Mutex;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

/// The pauses between the checks of [`Masters::stay_connected`]. They grow only while no leader accepts a connection.
const CHECK_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// Tracks the masters of one cluster, and provides connections to their leader.
pub struct Masters {
    dialer: Arc<Dialer>,
    known: Arc<Mutex<KnownMasters>>,
    /// The masters that another client of this process knows. They are tried after those in `known`.
    fallback: OnceLock<Arc<Mutex<KnownMasters>>>,
    /// The most recently known leader.
    leader: Mutex<Arc<Peer>>,
    /// Locked during a search for the leader, so that concurrent calls do not each query all masters. Holds the result
    /// of the latest check for a failover.
    search: AsyncMutex<Option<Probe>>,
    pub(crate) open_batch: OpenBatch,
}

/// The result of the latest check for a new leader, made because the known leader did not respond.
struct Probe {
    silent: Arc<Peer>,
    ended: Instant,
    /// The payload of the new leader's handshake reply, which identifies that leader. `None` if none was found.
    found: Option<Vec<u8>>,
}

impl Masters {
    /// Creates the set of masters. No connection is made until the first call.
    pub fn new(dialer: Arc<Dialer>, known: KnownMasters) -> Self {
        Self::knowing(dialer, Arc::new(Mutex::new(known)))
    }

    /// The same masters over connections of their own, for requests that must not wait behind the others.
    #[must_use]
    pub fn with_own_connections(&self) -> Self {
        Self::knowing(Arc::clone(&self.dialer), Arc::clone(&self.known))
    }

    fn knowing(dialer: Arc<Dialer>, known: Arc<Mutex<KnownMasters>>) -> Self {
        let first = known.lock().addresses()[0].clone();
        let leader = Mutex::new(Peer::leader(&dialer, first, &known));
        Self {
            dialer,
            known,
            fallback: OnceLock::new(),
            leader,
            search: AsyncMutex::new(None),
            open_batch: OpenBatch::default(),
        }
    }

    /// The master that was the leader at the time of the last call.
    pub fn leader(&self) -> Arc<Peer> {
        Arc::clone(&self.leader.lock())
    }

    /// The standby of the worker at `address`. Connecting fails if that belongs to other masters.
    pub fn standby_at(&self, address: Address) -> Arc<Peer> {
        Peer::standby(&self.dialer, address, &self.known)
    }

    /// `HOST:PORT` of all masters that are known, the most likely leader first.
    pub fn addresses(&self) -> Vec<String> {
        self.known.lock().addresses().to_vec()
    }

    /// The cluster, once its leader has answered.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.known.lock().cluster()
    }

    /// As [`Masters::addresses`], but returns `None` instead of waiting for another thread.
    pub fn try_addresses(&self) -> Option<Vec<String>> {
        Some(self.known.try_lock()?.addresses().to_vec())
    }

    /// Shares the master addresses of `other`, including those that it learns later. A search for the leader then tries
    /// them too. Further calls of this method have no effect.
    pub fn fall_back_on(&self, other: &Self) {
        self.fallback.get_or_init(|| Arc::clone(&other.known));
    }

    /// Starts a background task that connects to the leader again whenever it has closed the connection. The task sends
    /// no requests, and ends after `self` is dropped. It calls `on_connected` after each check that finds a leader.
    ///
    /// A client learns the addresses of the masters only in a handshake, so the leader closes all connections when a
    /// master joins or leaves. An idle client would notice that only at its next call, when all the masters that it
    /// knows may be gone.
    ///
    /// # Errors
    /// If no thread can be started for the task.
    pub fn stay_connected(self: &Arc<Self>, mut on_connected: impl FnMut(&Self) + Send + 'static) -> io::Result<()> {
        let runtime = self.dialer.runtime;
        let masters = Arc::downgrade(self);
        runtime.spawn(Box::pin(async move {
            let mut backoff = CHECK_BACKOFF;
            loop {
                runtime.sleep(backoff.next_pause(runtime)).await;
                let Some(masters) = masters.upgrade() else { return };
                if masters.leader().is_connected() || masters.reconnect().await.is_ok() {
                    backoff = CHECK_BACKOFF;
                    on_connected(&masters);
                }
            }
        }))
    }

    async fn reconnect(&self) -> Result<(), Fault> {
        self.leader().close_idle();
        let deadline = Deadline::on(self.dialer.runtime, self.dialer.connect_timeout);
        self.checkout(Usage::Small, deadline).await.map(drop)
    }

    /// Switches later calls to another token of the same user. Calls in flight keep their connections.
    pub async fn replace_token(&self, token: Token) {
        // Wait for a running leader search, which would otherwise install a connection that uses the old token.
        let _search = self.search.lock().await;
        *self.dialer.token.lock() = token;
        let mut leader = self.leader.lock();
        *leader = Peer::leader(&self.dialer, leader.name().to_owned(), &self.known);
    }

    /// Returns a channel to the leader. If connecting to the last known leader fails, tries each other master once.
    ///
    /// # Errors
    /// The most informative of the errors from all masters; `NotLeader` if only followers answer.
    pub async fn checkout(&self, usage: Usage, deadline: Deadline) -> Result<Checkout, Fault> {
        let last = self.leader();
        match last.checkout(usage, self.attempt(deadline)).await {
            Ok(leader) => Ok(leader),
            Err(fault) => self.checkout_successor(&last, fault, usage, deadline).await,
        }
    }

    #[boxed]
    async fn checkout_successor(
        &self,
        last: &Arc<Peer>,
        fault: Fault,
        usage: Usage,
        deadline: Deadline,
    ) -> Result<Checkout, Fault> {
        let Some(search) = deadline.timeout(self.search.lock()).await else { return Err(fault) };
        let leader = self.leader();
        if Arc::ptr_eq(&leader, last) {
            return self.search_others(last, fault, usage, deadline).await;
        }
        drop(search);
        leader.checkout(usage, self.attempt(deadline)).await
    }

    /// Sends a request to the leader and waits for the reply, watching for a failover as [`Masters::receive`] does.
    ///
    /// # Errors
    /// Any [`Fault`].
    pub async fn call<R: Request>(&self, leader: &mut Checkout, request: &R) -> Result<R::Reply, Fault> {
        leader.queue(request);
        self.receive(leader).await?;
        leader.reply::<R>()
    }

    /// Sends the queued requests, and waits for the leader's next reply. While no reply comes, asks the other masters
    /// whether there is a new leader. This is needed because a leader that has lost power or its network does not close
    /// its connections.
    ///
    /// # Errors
    /// `Broken` if there is a new leader; otherwise as [`Channel::receive`](crate::Channel::receive).
    pub async fn receive(&self, leader: &mut Checkout) -> Result<Prelude, Fault> {
        let peer = Arc::clone(leader.peer());
        let connection = Arc::clone(leader.connection());
        let replaced = async {
            loop {
                self.dialer.runtime.sleep(LEADER_PROBE_INTERVAL).await;
                let found = self.probe(&peer).await;
                // Compare handshake replies instead of addresses: the leader that was found may be the same master
                // under a second address.
                if found.is_some_and(|found| found != connection.welcome.1) {
                    return Err(Fault::Broken(io::Error::other("another master has become the leader")));
                }
            }
        };
        let reply = async {
            leader.flush().await?;
            leader.receive(0).await
        };
        race(reply, replaced).await
    }

    /// Checks whether the unresponsive leader `silent` was replaced. Returns the new leader's handshake payload.
    #[boxed]
    async fn probe(&self, silent: &Arc<Peer>) -> Option<Vec<u8>> {
        let runtime = self.dialer.runtime;
        let mut last = self.search.lock().await;
        let is_recent = |probe: &&Probe| runtime.elapsed(probe.ended) < LEADER_PROBE_INTERVAL / 2;
        if let Some(probe) = last.as_ref().filter(is_recent).filter(|probe| Arc::ptr_eq(&probe.silent, silent)) {
            return probe.found.clone();
        }
        let silence = Fault::TimedOut(LEADER_PROBE_INTERVAL);
        let other = self.search_others(silent, silence, Usage::Small, Deadline::on(runtime, Duration::MAX)).await;
        let found = other.ok().map(|other| other.welcome_payload().to_vec());
        last.insert(Probe { silent: Arc::clone(silent), ended: runtime.now(), found }).found.clone()
    }

    /// Looks for the leader among all masters except `last`, which has failed with `fault`. The caller must hold the
    /// `search` lock.
    #[boxed]
    async fn search_others(
        &self,
        last: &Peer,
        mut fault: Fault,
        usage: Usage,
        deadline: Deadline,
    ) -> Result<Checkout, Fault> {
        let mut tried = vec![last.name().to_owned()];
        let mut faults = vec![fault.clone()];
        loop {
            let Some(address) = self.next_address(&tried) else {
                let of_leader = tried.iter().zip(faults).find(|(address, _)| self.known.lock().can_refuse(address));
                return Err(of_leader
                    .map(|attempt| attempt.1)
                    .filter(|refusal| refusal.status() == Status::Unauthenticated)
                    .unwrap_or(fault));
            };
            tried.push(address.clone());
            let peer = Peer::leader(&self.dialer, address, &self.known);
            match peer.checkout(usage, self.attempt(deadline)).await.inspect_err(|fault| faults.push(fault.clone())) {
                Ok(checkout) => {
                    *self.leader.lock() = peer;
                    return Ok(checkout);
                }
                // Keep the most informative error for the caller. A master's error reply normally replaces the error of
                // an earlier attempt. An earlier `NotLeader` is kept, however, because it proves that the cluster is
                // up.
                Err(answer @ Fault::Failed(_)) if fault.status() != Status::NotLeader => fault = answer,
                // Report a timeout rather than a refused connection: the master that timed out may only be slow, so a
                // retry is worthwhile.
                Err(silence @ Fault::TimedOut(_)) if matches!(fault, Fault::Refused(_)) => fault = silence,
                Err(_) => {}
            }
        }
    }

    fn next_address(&self, tried: &[String]) -> Option<String> {
        let own = self.known.lock().next(tried);
        own.or_else(|| self.fallback.get()?.lock().next(tried))
    }

    /// The deadline for connecting to one master. It is shortened if there are other masters to try.
    fn attempt(&self, deadline: Deadline) -> Deadline {
        if self.known.lock().addresses().len() > 1 { deadline.at_most(LEADER_PROBE_INTERVAL) } else { deadline }
    }
}
