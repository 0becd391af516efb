//! The standby of a worker: the master's service for reads, on a snapshot of the mounts and their rights.
//!
//! ```text
//!  leader ──pieces──▶ snapshot, as bytes ──first client──▶ a Service without background tasks ──▶ under-stores
//! ```
//! A standby never decides that the masters are away. It serves whoever asks, because its answers are right either way:
//! a mount with fallback has every acknowledged change in its store, and each open and listing asks that store. Only
//! rights and mount options can be outdated, so they are used for a limited time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use citius_rpc::StandbyConnection;
use citius_understore::Registry;
use citius_wire::{
    Failure, MountId, NamespacePath, Operation, SnapshotHash, SnapshotPiece, StandbyPoll, Status, Token, User, WorkerId,
};
use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{OnceCell, watch};
use tokio::time::Instant;

use crate::callers::Peer;
use crate::leader::Leader;
use crate::log::{Log, LogClock, StandbyState};
use crate::master::service_config;
use crate::service::Service;
use crate::state::{Mount, State};
use crate::stores::table::{Mounted, REOPEN_INTERVAL};
use crate::{MasterConfig, rpc};

/// For how long the last known rights are used in a cluster with users, unless the mount sets a time.
const RIGHTS_AGE_MAX_DEFAULT: Duration = Duration::from_secs(15 * 60);
/// The metadata cache of a standby. It is used only in mounts that never change.
const CACHE_BYTES_MAX: usize = 256 << 20;

/// The part of a worker that answers opens, stats and listings for clients that reach no master.
pub struct Standby {
    config: MasterConfig,
    serving: Arc<rpc::Serving>,
    transfer: Mutex<Transfer>,
    /// The last complete snapshot, unless that has no mounts. A change closes all connections.
    snapshot: watch::Sender<Option<Arc<Snapshot>>>,
    answered: Arc<AtomicU64>,
}

/// The snapshot that the leader has sent last, whole or in part.
struct Transfer {
    hash: SnapshotHash,
    offset: u64,
    /// The pieces so far, until the last one has come.
    bytes: Vec<u8>,
    asked_at: Instant,
    reported: u64,
}

struct Snapshot {
    bytes: Arc<Vec<u8>>,
    freshness: Mutex<Freshness>,
    /// Started for the first client. It is dropped when the leader answers and no client is left.
    service: Mutex<Arc<OnceCell<Arc<Service>>>>,
}

#[derive(Clone, Copy)]
struct Freshness {
    clock: LogClock,
    /// When the poll was sent that last confirmed the snapshot, and how old the snapshot was then.
    asked_at: Instant,
    age: Duration,
}

impl Standby {
    /// Creates a standby on the current tokio runtime. `under_stores` are the kinds that can be mounted.
    pub fn new(token: Token, under_stores: Registry) -> Arc<Self> {
        let config = MasterConfig {
            under_stores,
            cache_bytes_max: citius_rpc::memory_budget(CACHE_BYTES_MAX),
            ..MasterConfig::new("", token)
        };
        let transfer = Transfer { hash: [0; 32], offset: 0, bytes: Vec::new(), asked_at: Instant::now(), reported: 0 };
        Arc::new(Self {
            serving: crate::master::serving(&config, Arc::default()),
            config,
            transfer: Mutex::new(transfer),
            snapshot: watch::Sender::new(None),
            answered: Arc::default(),
        })
    }

    async fn start_service(&self, snapshot: &Snapshot) -> std::io::Result<Arc<Service>> {
        let bytes = Arc::clone(&snapshot.bytes);
        let state = crate::raft::host::unblock(move || State::restore(&mut bytes.as_slice())).await?;
        let clock = snapshot.freshness.lock().clock;
        let own = Arc::new(StandbyState { state: RwLock::new(state), clock });
        let leader = Leader::new(Log::Standby(Arc::clone(&own)), 0, service_config(&self.config, String::new()));
        let service = Service::new(leader);
        open_needed_mounts(&service.leader).await;
        // The mount table has the configured intervals by now, which it shows to clients.
        own.state.write().use_standby_intervals();
        let leader = Arc::downgrade(&service.leader);
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(REOPEN_INTERVAL).await;
                let Some(leader) = leader.upgrade() else { return };
                open_needed_mounts(&leader).await;
            }
        });
        Ok(service)
    }

    async fn serve_snapshot(&self, snapshot: Arc<Snapshot>, connection: StandbyConnection) -> std::io::Result<()> {
        let StandbyConnection { stream, client, address, can_use } = connection;
        let cell = Arc::clone(&snapshot.service.lock());
        let service = Arc::clone(cell.get_or_try_init(|| self.start_service(&snapshot)).await?);
        let peer =
            Arc::new(Peer { client: client.hello.client, role: client.role, login: client.hello.login, address });
        let gate = Gate { snapshot, can_use, answered: Arc::clone(&self.answered) };
        rpc::serve_requests(stream, rpc::new_buffer(), peer, &self.serving, service, Some(gate)).await
    }
}

/// Opens the mounts with fallback, and those above them, whose directories have rights too.
async fn open_needed_mounts(leader: &Leader) {
    // The folder in the first master's home has no URI here.
    let is_needed = |mounted: &Mounted| {
        !mounted.spec.uri.is_empty()
            && leader.state(|state| state.fallback_mounts_under(&mounted.path).next().is_some())
    };
    leader.open_mounts(is_needed).await;
}

impl citius_rpc::Standby for Standby {
    fn next_poll(&self, worker: WorkerId) -> StandbyPoll {
        let mut transfer = self.transfer.lock();
        (transfer.asked_at, transfer.reported) = (Instant::now(), self.answered.load(Relaxed));
        StandbyPoll { worker, hash: transfer.hash, offset: transfer.offset, answered: transfer.reported }
    }

    fn on_piece(&self, piece: SnapshotPiece) {
        let mut transfer = self.transfer.lock();
        self.answered.fetch_sub(std::mem::take(&mut transfer.reported), Relaxed);
        let is_known = (transfer.hash, transfer.offset) == (piece.hash, piece.total_bytes);
        if transfer.hash != piece.hash {
            (transfer.hash, transfer.offset, transfer.bytes) = (piece.hash, 0, Vec::new());
        }
        transfer.offset += piece.bytes.len() as u64;
        transfer.bytes.extend(piece.bytes);
        if transfer.offset < piece.total_bytes {
            return;
        }
        let clock = LogClock { read_ms: piece.now_ms, read_at: Instant::now() };
        let freshness = Freshness { clock, asked_at: transfer.asked_at, age: Duration::from_millis(piece.age_ms) };
        if !is_known {
            let bytes = Arc::new(std::mem::take(&mut transfer.bytes));
            let snapshot = Snapshot { bytes, freshness: Mutex::new(freshness), service: Mutex::default() };
            self.snapshot.send_replace((piece.total_bytes > 0).then(|| Arc::new(snapshot)));
        } else if let Some(snapshot) = &*self.snapshot.borrow() {
            *snapshot.freshness.lock() = freshness;
            Arc::get_mut(&mut snapshot.service.lock()).map(OnceCell::take);
        }
    }

    fn has_mounts(&self) -> bool {
        self.snapshot.borrow().is_some()
    }

    fn serve(self: Arc<Self>, connection: StandbyConnection) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut snapshots = self.snapshot.subscribe();
            let Some(snapshot) = snapshots.borrow_and_update().clone() else { return };
            tokio::select! {
                biased;
                _ = snapshots.changed() => {}
                served = self.serve_snapshot(snapshot, connection) => {
                    served.unwrap_or_else(|error| tracing::debug!(%error, "a connection to the standby failed"));
                }
            }
        })
    }
}

/// Decides which requests of a connection the standby answers. A refusal says `NotLeader`, so that the client goes on
/// waiting for the masters.
pub(crate) struct Gate {
    snapshot: Arc<Snapshot>,
    can_use: Box<dyn Fn(MountId) -> bool + Send + Sync>,
    answered: Arc<AtomicU64>,
}

impl Gate {
    pub(crate) fn admit_batch(&self, leader: &Leader, user: &User, operations: &[Operation]) -> Result<(), Failure> {
        let is_served = |operation: &Operation| {
            let path = match operation {
                Operation::OpenMoved(open) => Some(open.path.as_str()),
                other => other.rule().paths[0],
            };
            let Ok(path) = path.map_or(Ok(NamespacePath::root()), NamespacePath::parse) else { return false };
            // The directories above a mount need no store, so the lookups of a POSIX mount get through.
            operation.can_fall_back()
                && leader.state(|state| {
                    let mut mounts = state.tree().mount_of(&path).into_iter().chain(state.fallback_mounts_under(&path));
                    mounts.any(|mount| self.serves(leader, state, mount, user))
                })
        };
        let is_counted = operations.iter().any(|operation| operation.rule().paths[0].is_some());
        self.decide(operations.iter().all(is_served), is_counted)
    }

    pub(crate) fn admit_listing(&self, leader: &Leader, user: &User, path: &str) -> Result<(), Failure> {
        let path = NamespacePath::parse(path)?;
        let serves =
            |state: &State| state.tree().mount_of(&path).is_some_and(|mount| self.serves(leader, state, mount, user));
        self.decide(leader.state(serves), true)
    }

    fn decide(&self, is_served: bool, is_counted: bool) -> Result<(), Failure> {
        if !is_served {
            return Err(Failure::new(Status::NotLeader, "only a master can answer this"));
        }
        self.answered.fetch_add(is_counted.into(), Relaxed);
        Ok(())
    }

    fn serves(&self, leader: &Leader, state: &State, mount: &Mount, user: &User) -> bool {
        let Some(mounted) = leader.stores.get(mount.id) else { return false };
        let Freshness { asked_at, age, .. } = *self.snapshot.freshness.lock();
        let age_max = mounted.fallback_max.or(state.users().has_added().then_some(RIGHTS_AGE_MAX_DEFAULT));
        // The snapshot may lack the newest files, so a user needs the store to say whose they are.
        let store_has_rights =
            mount.has_folder_permissions() || mounted.stores_attributes() && mounted.bucket().is_some();
        state.has_fallback(mount)
            && (self.can_use)(mount.id)
            && age_max.is_none_or(|age_max| age + asked_at.elapsed() < age_max)
            && (user.is_superuser() || mount.read_only || store_has_rights)
    }
}
