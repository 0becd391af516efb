//! Identifies the senders of requests, and limits how much of the S3 endpoint's resources each user can take.
//!
//! A request uses none of the users' resources until its signature is verified. Until then its sender is a *stranger*,
//! whose connection can be closed to make room for a newer one. A request that changes something needs one of a limited
//! number of *turns*, and gets it only if its user may still write.
//!
//! Each caller has its own client, because the master learns the user and the address in the handshake of a connection.
//! The HTTP API and multi-user FUSE mounts cache clients for the same reason. They cannot share this implementation:
//! the HTTP API uses blocking clients, the S3 endpoint also caches each user's role, and a mount must not evict a user
//! who has open files.

use crate::access::token_id;
use crate::error::{Result, refusal};
use crate::limits::{CHANGES_MAX, IDLE_TIMEOUT, within_memory};
use citius_client::{AsyncClient, Config, Endpoint, User, UserRole};
use citius_shares::{Permit, SharedPool};
use citius_wire::{Account, HandshakeLimiter, HandshakeSlot, SharedLimit};
use lru::LruCache;
use parking_lot::Mutex;
use std::net::IpAddr;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// The most cluster clients that are kept connected. There is one per access key. A key that is derived from a user's
/// token has one per source address.
const CLIENTS_MAX: NonZeroUsize = NonZeroUsize::new(1024).expect("it is not zero");
/// At most `1 / STRANGERS_PART` of the allowed connections may be unauthenticated.
const STRANGERS_PART: usize = 3;
/// How long a user's role is cached. After that, the next modifying request or new connection fetches it from the
/// master again.
const USER_TIMEOUT: Duration = Duration::from_secs(1);

/// Identifies a cached cluster client: the access key id and, if the key is derived from a user's token, the request's
/// source address.
type CallerKey = (String, Option<IpAddr>);

/// The authenticated sender of a request. It is stored in the request's extensions.
pub(crate) struct Caller {
    pub(crate) client: AsyncClient,
    pub(crate) user: User,
    pub(crate) account: Account,
    /// When `user` was fetched from the master. `None` if the key does not belong to a user.
    asked: Option<Instant>,
}

pub(crate) struct Callers {
    client: AsyncClient,
    known: Mutex<LruCache<CallerKey, Arc<Caller>>>,
    strangers: HandshakeLimiter<oneshot::Sender<()>>,
    connections: SharedPool,
    pub(crate) turns: SharedPool,
}

/// The connection on which a request arrived. It is stored in the request's extensions.
pub(crate) struct Connection {
    pub(crate) address: IpAddr,
    slot: Mutex<Slot>,
}

#[allow(dead_code, reason = "they are held")]
enum Slot {
    Stranger(HandshakeSlot<oneshot::Sender<()>>),
    Known(Permit),
}

impl Connection {
    fn is_known(&self) -> bool {
        matches!(*self.slot.lock(), Slot::Known(_))
    }
}

impl Callers {
    pub(crate) fn new(client: AsyncClient, connections_max: usize) -> Self {
        // Divide the connection limit between unauthenticated and authenticated connections. One slot stays free, so
        // that a new connection can always be accepted before the oldest unauthenticated one is closed.
        let strangers_max = connections_max.div_ceil(STRANGERS_PART);
        let known_max = connections_max.saturating_sub(strangers_max + 1);
        Self {
            client,
            known: Mutex::new(LruCache::sparse(CLIENTS_MAX)),
            strangers: HandshakeLimiter::new(strangers_max),
            connections: SharedPool::new(SharedLimit::Connections, known_max as u64),
            turns: SharedPool::new(SharedLimit::S3Changes, within_memory(CHANGES_MAX) as u64),
        }
    }

    /// Admits a connection that is not authenticated yet. The returned future resolves if the connection is still
    /// unauthenticated when it must be closed to make room for a newer one.
    pub(crate) fn connect(&self, address: IpAddr) -> (Arc<Connection>, impl Future<Output = ()> + use<>) {
        let (keep_open, released) = oneshot::channel();
        let slot = Mutex::new(Slot::Stranger(self.strangers.enter(keep_open)));
        let connection = Arc::new(Connection { address, slot });
        let watched = Arc::clone(&connection);
        (connection, async move {
            drop(released.await);
            if watched.is_known() {
                core::future::pending().await
            }
        })
    }

    /// Returns the `Caller` for a request whose signature is verified. `key_name` is `None` if the access key is
    /// derived from a user's token.
    pub(crate) async fn find(
        &self,
        key_id: &str,
        key_name: Option<String>,
        connection: &Connection,
        is_change: bool,
    ) -> Result<Arc<Caller>> {
        let key = (key_id.to_owned(), key_name.is_none().then_some(connection.address));
        let known = self.known.lock().get(&key).cloned();
        let caller = match known {
            Some(caller)
                if !is_change && connection.is_known() || caller.asked.is_none_or(|at| at.elapsed() < USER_TIMEOUT) =>
            {
                caller
            }
            known => self.ask_master(key, key_name, known.map(|caller| caller.client.clone())).await?,
        };
        if !connection.is_known() {
            *connection.slot.lock() = Slot::Known(self.connections.try_take(&caller.user, 1)?);
        }
        Ok(caller)
    }

    async fn ask_master(
        &self,
        key: CallerKey,
        key_name: Option<String>,
        client: Option<AsyncClient>,
    ) -> Result<Arc<Caller>> {
        let id = token_id(&key.0);
        let client = match client {
            Some(client) => client,
            None => {
                let Endpoint { master, token, .. } = self.client.endpoint();
                let token = id.map_or_else(|| token.clone(), |id| token.for_user(id));
                let config =
                    Config { forwarded_for: key.1, key_name, stays_connected: false, ..self.client.config().clone() };
                AsyncClient::connect(Endpoint::new(master, token), config).await?.with_masters_of(&self.client)
            }
        };
        let asked = id.map(|_| Instant::now());
        let user = client.whoami().await?;
        let mut known = self.known.lock();
        // If a concurrent request has already connected a client for this key, use that client.
        let client = known.peek(&key).map_or(client, |first| first.client.clone());
        let caller = Arc::new(Caller { client, account: user.account(), user, asked });
        known.put(key, Arc::clone(&caller));
        Ok(caller)
    }

    /// Waits for one of the limited slots for requests that change something.
    pub(crate) async fn take_turn(
        &self,
        Caller { client, user, .. }: &Caller,
        path: impl FnOnce() -> String,
    ) -> Result<Permit> {
        if user.role < UserRole::Writer {
            // This user's role does not allow writes. Ask the master anyway, so that it records the refused attempt in
            // the audit log.
            let refused = client.check_names(&path(), Vec::new()).await.err();
            if refused.is_some() {
                return Err(refusal!(
                    AccessDenied,
                    "{} has the role {}, and cannot write",
                    user.name,
                    user.role.name()
                ));
            }
        }
        match tokio::time::timeout(IDLE_TIMEOUT, self.turns.take(user)).await {
            Ok(turn) => Ok(turn),
            Err(_) => Ok(self.turns.try_take(user, 1)?),
        }
    }
}
