//! Finds and follows the leader among the masters, and manages their membership.

use crate::client::{Client, ClientInner};
use crate::connection::{Connection, Fault};
use crate::deadline::Deadline;
use crate::endpoint::Endpoint;
use crate::error::Error;
use crate::peer::{Checkout, Peer, Peers, Usage};
use crate::wait::LockWait;
use citius_wire::{
    Batch, KnownMasters, LEADER_PROBE_INTERVAL, MasterHealth, MasterInfo, MastersOperation, MastersOutcome, Operation,
    Outcome, Prelude, Request, Serial, StateDigest, Status,
};
use parking_lot::Mutex;
use std::sync::Arc;

/// The masters of a client's cluster.
pub(crate) struct Masters {
    known: Mutex<KnownMasters>,
    /// The last leader. Pools hold only connections that were made while their master led.
    leader: Mutex<Arc<Peer>>,
}

impl Masters {
    pub(crate) fn new(list: &str, peers: &Peers) -> Self {
        let known = KnownMasters::new(list);
        Self { leader: Mutex::new(peers.master(&known.addresses()[0])), known: Mutex::new(known) }
    }

    pub(crate) fn leader(&self) -> Arc<Peer> {
        self.leader.lock().clone()
    }

    /// The time that one master gets before others are asked.
    fn attempt(&self, deadline: Deadline) -> Deadline {
        if self.known.lock().addresses().len() > 1 { deadline.at_most(LEADER_PROBE_INTERVAL) } else { deadline }
    }
}

impl ClientInner {
    /// Takes a connection to the leader. If it has changed, each master is asked once.
    pub(crate) fn checkout_leader(&self, usage: Usage, deadline: Deadline) -> Result<Checkout, Fault> {
        let last = self.masters.leader();
        self.checkout_if_leader(&last, usage, deadline)
            .or_else(|fault| self.find_other_leader(&last, fault, usage, deadline))
    }

    /// Asks all masters but `last`, which has failed with `fault`.
    fn find_other_leader(
        &self,
        last: &Peer,
        mut fault: Fault,
        usage: Usage,
        deadline: Deadline,
    ) -> Result<Checkout, Fault> {
        let mut tried = vec![last.name().to_owned()];
        loop {
            let Some(address) = self.masters.known.lock().next(&tried) else { return Err(fault) };
            let peer = self.peers.master(&address);
            tried.push(address);
            peer.close_idle();
            match self.checkout_if_leader(&peer, usage, deadline) {
                Ok(checkout) => {
                    *self.masters.leader.lock() = peer;
                    return Ok(checkout);
                }
                // An answer says more than silence, and a follower's says that the cluster is there.
                Err(answer @ Fault::Failed(_)) if fault.status() != Status::NotLeader => fault = answer,
                // A silent master may only be slow, which is worth waiting for.
                Err(silence @ Fault::TimedOut(_)) if matches!(fault, Fault::Refused(_)) => fault = silence,
                Err(_) => {}
            }
        }
    }

    fn checkout_if_leader(&self, peer: &Arc<Peer>, usage: Usage, deadline: Deadline) -> Result<Checkout, Fault> {
        let checkout = self.checkout(peer, usage, self.masters.attempt(deadline));
        let checkout = checkout.map_err(|fault| {
            let mut known = self.masters.known.lock();
            known.demote(peer.name());
            if known.is_admitted() { fault.unreachable_if_stranger() } else { fault }
        })?;
        if !checkout.was_idle() {
            self.masters.known.lock().learn(peer.name(), checkout.welcome_payload())?;
        }
        Ok(checkout)
    }

    /// Like [`Connection::call`], but gives up on a leader that was replaced.
    pub(crate) fn call_leader<R: Request>(
        &self,
        leader: &mut Checkout,
        request: &R,
        wait: &mut LockWait<'_>,
        deadline: Deadline,
    ) -> Result<R::Reply, Fault> {
        let id = leader.queue(request);
        leader.flush(deadline)?;
        if self.receive_from_leader(leader, wait, deadline)?.request_id != id {
            return Err(Fault::Unexpected("it sent a reply to an unknown request"));
        }
        leader.reply::<R>()
    }

    /// Waits for the next reply of the leader. A leader that has lost its power or its network closes no connection, so while
    /// it is silent the others are asked whether they have replaced it. If not, it is asked why.
    pub(crate) fn receive_from_leader(
        &self,
        leader: &mut Checkout,
        wait: &mut LockWait<'_>,
        deadline: Deadline,
    ) -> Result<Prelude, Fault> {
        loop {
            match leader.receive(0, deadline.at_most(LEADER_PROBE_INTERVAL)) {
                Err(silence @ Fault::TimedOut(_)) if deadline.remaining().is_some() => {
                    let other = self.find_other_leader(leader.peer(), silence, Usage::LongLived, deadline);
                    // The same master may be known by two names.
                    if other.is_ok_and(|other| other.welcome_payload() != leader.welcome_payload()) {
                        return Err(Fault::Broken(std::io::Error::other("another master has become the leader")));
                    }
                    if !wait.ask(self, leader.peer(), deadline) {
                        return Err(Fault::TimedOut(LEADER_PROBE_INTERVAL));
                    }
                }
                received => return received,
            }
        }
    }

    /// Asks one master, whether it leads or not.
    fn ask_master(&self, address: &str, operation: MastersOperation) -> Result<Outcome, Error> {
        let batch = Batch { first: Serial(0), operations: vec![Operation::Masters(Box::new(operation))] };
        let call = |mut connection: Connection| {
            let result = connection.call(&batch, self.deadline())?.results.pop();
            Ok(result.ok_or(Fault::Unexpected("its reply to one operation holds no result"))??)
        };
        let peer = self.peers.master(address);
        peer.connect(&self.dialer, self.deadline()).and_then(call).map_err(|fault| Error::from_fault(fault, address))
    }
}

impl Client {
    /// The endpoint for a further client, with all masters that this one has learnt of.
    pub fn endpoint(&self) -> Endpoint {
        Endpoint { master: self.0.masters.known.lock().addresses().join(","), token: self.0.dialer.token.clone() }
    }

    /// All masters, as the leader sees them.
    ///
    /// # Errors
    /// `NotLeader` if there is no leader within [`Config::timeout`](crate::Config::timeout).
    pub fn masters(&self) -> Result<Vec<MasterInfo>, Error> {
        self.change_masters(MastersOperation::List)
    }

    /// As [`Client::masters`], and whether they keep up with the log.
    ///
    /// # Errors
    /// As [`Client::masters`].
    pub fn masters_health(&self) -> Result<Vec<MasterHealth>, Error> {
        match self.ask_leader(MastersOperation::Health) {
            Ok(MastersOutcome::Health(masters)) => Ok(masters),
            Ok(_) => Err(self.unexpected_outcome()),
            // During an upgrade the leader may be of an earlier release.
            Err(error) if error.status() == Status::Protocol => {
                let healthy = |info| MasterHealth { info, is_lagging: false, log_error: None };
                Ok(self.masters()?.into_iter().map(healthy).collect())
            }
            Err(error) => Err(error),
        }
    }

    /// Takes a backup of the replicated state, and passes its pieces to `write`. It contains the secrets of mounts, and ends
    /// with a checksum. `id` is a random number.
    ///
    /// # Errors
    /// `PermissionDenied` with a client token; `Aborted` if the leader changes meanwhile; those of `write`.
    pub fn backup<E: From<Error>>(&self, id: u64, mut write: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let mut offset = 0;
        loop {
            match self.ask_leader(MastersOperation::Backup { id, offset })? {
                MastersOutcome::Backup { total_bytes, bytes } if !bytes.is_empty() => {
                    write(&bytes)?;
                    offset += bytes.len() as u64;
                    if offset >= total_bytes {
                        return Ok(());
                    }
                }
                _ => return Err(self.unexpected_outcome().into()),
            }
        }
    }

    /// Lets workers and masters delete the data that a restored or recovered state does not know.
    ///
    /// # Errors
    /// `PermissionDenied` with a client token.
    pub fn finish_recovery(&self) -> Result<(), Error> {
        self.change_masters(MastersOperation::FinishRecovery).map(drop)
    }

    /// Removes a master from the cluster, also the leader or one that no longer runs. Returns the remaining ones.
    ///
    /// # Errors
    /// `PermissionDenied` with a client token; `InvalidArgument` if the rest could not elect a leader.
    pub fn remove_master(&self, id: u64) -> Result<Vec<MasterInfo>, Error> {
        self.change_masters(MastersOperation::Remove { id })
    }

    /// Hashes the replicated state of one master. This takes about as long as a snapshot.
    ///
    /// # Errors
    /// `PermissionDenied` with a client token; `Unavailable` if that master does not run.
    pub fn state_digest(&self, address: &str) -> Result<StateDigest, Error> {
        match self.0.ask_master(address, MastersOperation::Digest)? {
            Outcome::Masters(outcome) if let MastersOutcome::Digest(digest) = *outcome => Ok(digest),
            _ => Err(self.unexpected_outcome()),
        }
    }

    fn change_masters(&self, operation: MastersOperation) -> Result<Vec<MasterInfo>, Error> {
        match self.ask_leader(operation)? {
            MastersOutcome::List { masters, .. } => Ok(masters),
            _ => Err(self.unexpected_outcome()),
        }
    }

    fn ask_leader(&self, operation: MastersOperation) -> Result<MastersOutcome, Error> {
        match self.0.execute(Operation::Masters(Box::new(operation)), self.0.deadline())? {
            Outcome::Masters(outcome) => Ok(*outcome),
            _ => Err(self.unexpected_outcome()),
        }
    }
}
