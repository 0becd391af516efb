//! Connection pools, one for each shard and one for the master.

use crate::connection::{Connection, Fault};
use crate::deadline::Deadline;
use crate::stream::Address;
use citius_wire::{ClientId, Hello, Token, WorkerId};
use core::fmt;
use core::ops::{Deref, DerefMut};
use core::time::Duration;
use parking_lot::{Condvar, Mutex};
use std::collections::HashMap;
use std::sync::Arc;

/// A shard or the master, with the pool of connections to it.
pub(crate) struct Peer {
    address: Address,
    /// The worker that must answer; `None` for a master.
    worker: Option<WorkerId>,
    shard: u16,
    name: String,
    state: Mutex<State>,
    connection_returned: Condvar,
}

#[derive(Default)]
struct State {
    idle: Vec<Connection>,
    /// Pooled connections that calls use now. Those of writers and listings do not count: a program that holds many of
    /// them must still be able to make calls.
    in_use: usize,
}

/// Parameters that all connections of a client share.
#[derive(Clone)]
pub(crate) struct Dialer {
    pub(crate) token: Token,
    pub(crate) client: ClientId,
    pub(crate) connect_timeout: Duration,
    pub(crate) connections_max: usize,
}

/// How long a connection is taken from the pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Usage {
    /// For one call. The number of these connections is limited.
    Call,
    /// For as long as its owner lives, such as a writer or listing. Not limited.
    LongLived,
}

/// A connection taken from the pool. [`Checkout::release`] puts it back; dropping it closes it.
pub(crate) struct Checkout {
    peer: Arc<Peer>,
    connection: Option<Connection>,
    usage: Usage,
    was_idle: bool,
}

impl Peer {
    /// `HOST:PORT` or the path of the Unix socket, for messages.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Whether the connections are Unix sockets.
    pub(crate) fn is_unix(&self) -> bool {
        matches!(self.address, Address::Unix(_))
    }

    /// Takes an idle connection from the pool, or makes a new one. Waits if calls already use as many as allowed.
    pub(crate) fn checkout(
        self: &Arc<Self>,
        dialer: &Dialer,
        usage: Usage,
        deadline: Deadline,
    ) -> Result<Checkout, Fault> {
        let idle = {
            let mut state = self.state.lock();
            if usage == Usage::Call {
                while state.in_use >= dialer.connections_max {
                    if self.connection_returned.wait_until(&mut state, deadline.at()).timed_out() {
                        return Err(Fault::TimedOut(deadline.allowed()));
                    }
                }
                state.in_use += 1;
            }
            state.idle.pop()
        };
        let mut checkout = Checkout { peer: self.clone(), was_idle: idle.is_some(), connection: idle, usage };
        if checkout.connection.is_none() {
            checkout.connection = Some(self.connect(dialer, deadline)?);
        }
        Ok(checkout)
    }

    /// Makes a connection that is not part of the pool.
    pub(crate) fn connect(&self, dialer: &Dialer, deadline: Deadline) -> Result<Connection, Fault> {
        let hello = Hello { token: dialer.token.clone(), client: dialer.client, shard: self.shard };
        let left = deadline.remaining().ok_or(Fault::TimedOut(deadline.allowed()))?;
        let connected = Connection::connect(&self.address, &hello, Deadline::after(left.min(dialer.connect_timeout)));
        let Some(worker) = self.worker else { return connected };
        // The master has accepted the token and named this address, which may have been given away since.
        let connection = connected.map_err(Fault::unreachable_if_stranger)?;
        if connection.welcome().worker != worker {
            return Err(Fault::stranger(&format_args!("it is not worker {worker}")));
        }
        Ok(connection)
    }

    /// Closes all idle connections. Called when one of them was found broken, since the others are likely to be broken
    /// too.
    pub(crate) fn close_idle(&self) {
        let idle = core::mem::take(&mut self.state.lock().idle);
        drop(idle);
    }
}

impl fmt::Debug for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Peer({} shard {})", self.name, self.shard)
    }
}

impl Checkout {
    /// Returns the connection to the pool. No request may be in flight.
    pub(crate) fn release(mut self, dialer: &Dialer) {
        self.release_mut(dialer);
    }

    /// As [`Checkout::release`], for owners that cannot be moved. The connection must not be used afterwards.
    pub(crate) fn release_mut(&mut self, dialer: &Dialer) {
        // The next user would take leftover bytes for its own reply, so such a connection is closed.
        let connection = self.connection.take().filter(Connection::is_quiet);
        let mut state = self.peer.state.lock();
        if state.idle.len() < dialer.connections_max {
            state.idle.extend(connection);
        }
    }

    /// Whether the connection had been idle in the pool. If it is broken, the peer may have restarted and be up again.
    pub(crate) fn was_idle(&self) -> bool {
        self.was_idle
    }

    /// The peer at the other end.
    pub(crate) fn peer(&self) -> &Arc<Peer> {
        &self.peer
    }
}

impl Drop for Checkout {
    fn drop(&mut self) {
        if self.usage == Usage::Call {
            self.peer.state.lock().in_use -= 1;
            self.peer.connection_returned.notify_one();
        }
    }
}

impl Deref for Checkout {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        self.connection.as_ref().expect("a checkout holds its connection until it is released")
    }
}

impl DerefMut for Checkout {
    fn deref_mut(&mut self) -> &mut Connection {
        self.connection.as_mut().expect("a checkout holds its connection until it is released")
    }
}

/// Address, worker and shard.
type PeerKey = (Address, Option<WorkerId>, u16);

/// The peers of a client.
#[derive(Default)]
pub(crate) struct Peers {
    by_address: Mutex<HashMap<PeerKey, Arc<Peer>>>,
}

impl Peers {
    /// The master at an address.
    pub(crate) fn master(&self, address: &str) -> Arc<Peer> {
        self.get((Address::Tcp(address.to_owned()), None, 0))
    }

    /// A shard of the worker at an address.
    pub(crate) fn shard(&self, address: Address, worker: WorkerId, shard: u16) -> Arc<Peer> {
        self.get((address, Some(worker), shard))
    }

    fn get(&self, key: PeerKey) -> Arc<Peer> {
        let mut peers = self.by_address.lock();
        let peer = peers.entry(key).or_insert_with_key(|(address, worker, shard)| {
            Arc::new(Peer {
                name: address.to_string(),
                address: address.clone(),
                worker: *worker,
                shard: *shard,
                state: Mutex::default(),
                connection_returned: Condvar::new(),
            })
        });
        peer.clone()
    }

    /// Removes the peers that no ring, writer or call refers to, and closes their connections.
    pub(crate) fn remove_unused(&self) {
        self.by_address.lock().retain(|_, peer| Arc::strong_count(peer) > 1);
    }
}
