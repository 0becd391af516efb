//! A master as a member of its cluster: it follows the log, and serves while it leads.
//!
//! ```text
//!             elected: new Service, open mounts, start background tasks
//!  follower ────────────────────────────────────────────────────────────▶ leader
//!           ◀────────────────────────────────────────────────────────────
//!             term ended: stop the tasks, close all connections, drop the Service
//! ```
//! **A new leader is a restarted master.** Locks, caches and queues belong to the [`Service`] of one term, whose handle
//! of the log works in no other term. So a failover needs no recovery of its own: it takes the path that every start
//! takes.

mod encryption;
pub(crate) mod handover;
pub(crate) mod join;
pub(crate) mod log_format;
mod probe;
pub(crate) mod retirement;
pub(crate) mod transport;

use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

use citius_wire::{
    Batch, LeaderHint, MastersOperation, MastersOutcome, Operation, Outcome, Serial, Target, Welcome, WorkerId,
};
use tokio::sync::watch;

use crate::leader::{Leader, RELEASE, ServiceConfig};
use crate::log::Log;
use crate::raft::Raft;
use crate::rpc::RpcCounters;
use crate::schedule;
use crate::service::Service;
use crate::state_machine::StateMachine;

/// How often the list of masters is checked for changes, which clients must be told about.
const MEMBERS_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The part of a master that outlives its terms.
pub(crate) struct Member {
    pub(crate) raft: Raft<StateMachine>,
    pub(crate) config: ServiceConfig,
    pub(crate) rpc: Arc<RpcCounters>,
    pub(crate) started: Instant,
    probe_stores: probe::ProbeStores,
    /// The file that records this master's listen address once the cluster has several masters. The other masters must
    /// find this one at the same address after a restart, even if the port was picked at random.
    listen_file: PathBuf,
    /// Set if this master has founded a new cluster, but masters of an existing cluster expect one of their members at
    /// its address. It then stops serving.
    is_usurper: AtomicBool,
    /// Set if the cluster was recovered without this master.
    is_retired: AtomicBool,
    foreign_peer_warning: Once,
    /// The metadata service, while this master is the leader. Whenever the leadership or the list of masters changes,
    /// client connections are closed, so that clients reconnect and learn the current leader and masters.
    serving: watch::Sender<Option<Arc<Service>>>,
}

/// The background tasks of one term. They stop when this is dropped.
pub(crate) struct Term {
    service: Arc<Service>,
    _stop: watch::Sender<bool>,
}

impl Member {
    pub(crate) fn new(raft: Raft<StateMachine>, config: ServiceConfig, listen_file: PathBuf) -> Arc<Self> {
        Arc::new(Self {
            raft,
            config,
            rpc: Arc::default(),
            started: Instant::now(),
            probe_stores: probe::ProbeStores::default(),
            listen_file,
            is_usurper: AtomicBool::new(false),
            is_retired: AtomicBool::new(false),
            foreign_peer_warning: Once::new(),
            serving: watch::Sender::new(None),
        })
    }

    pub(crate) fn service(&self) -> Option<Arc<Service>> {
        self.serving.borrow().clone()
    }

    pub(crate) fn watch_service(&self) -> watch::Receiver<Option<Arc<Service>>> {
        self.serving.subscribe()
    }

    /// Whether this master is the only one of its cluster.
    pub(crate) fn is_alone(&self) -> bool {
        matches!(&self.raft.members()[..], [only] if only.id == self.raft.id())
    }

    /// The reason why this master should get no traffic, although its log works.
    pub(crate) fn unready_reason(&self) -> Option<&'static str> {
        if self.is_retired.load(Relaxed) {
            Some("the cluster was recovered without this master")
        } else if self.raft.leader().is_none() {
            Some("this master knows no leader")
        } else if self.raft.is_lagging() {
            Some("this master lags behind the leader")
        } else {
            let is_voter = self.raft.members().iter().any(|member| member.id == self.raft.id() && member.is_voter);
            (!is_voter).then_some("this master does not vote yet")
        }
    }

    /// The welcome that ends a handshake, and its payload.
    pub(crate) fn welcome(&self, is_leader: bool) -> (Welcome, Vec<u8>) {
        // Only the leader reads its state here. A follower's state may be locked for seconds while it restores a
        // snapshot.
        let known = is_leader.then(|| {
            self.raft.with_state(|machine| (machine.state.workers().ring().epoch, machine.state.identity().cluster()))
        });
        let (epoch, cluster) = known.unwrap_or_default();
        let masters = self.master_addresses();
        let hint = LeaderHint { is_leader, leader: self.raft.leader(), masters, cluster };
        (Welcome { worker: WorkerId(0), epoch, shards: 0, release: RELEASE.to_owned() }, hint.encode())
    }

    /// Sends an operation to one master, which need not be the leader. Returns `None` if that fails in any way.
    async fn ask(&self, address: &str, operation: MastersOperation) -> Option<MastersOutcome> {
        let batch = Batch { first: Serial(0), operations: vec![Operation::Masters(Box::new(operation))] };
        let mut channel = transport::connect(address, &self.config.token, Target::Master).await.ok()?;
        let Outcome::Masters(outcome) = channel.call(&batch).await.ok()?.results.pop()?.ok()? else { return None };
        Some(*outcome)
    }

    fn master_addresses(&self) -> Vec<String> {
        self.raft.members().into_iter().map(|member| member.address).collect()
    }

    /// Creates a service for the current term, if this master leads.
    pub(crate) fn new_service(&self) -> Option<Arc<Service>> {
        let term = (*self.raft.leadership().borrow())?;
        self.raft.with_local_state(|machine| machine.state.set_learning_term(term));
        let leader = Leader::new(Log::Raft(self.raft.for_term(term)), term, self.config.clone());
        Some(Service::new(leader))
    }

    /// Starts to serve.
    pub(crate) async fn begin(&self, service: Arc<Service>) -> Term {
        self.config.keyring.learn(&service.leader.state(|state| state.encryption().shared_keys.clone()));
        service.leader.open_mounts(|_| true).await;
        service.masters.catch_up_time_of_day().await;
        if self.raft.members().len() == 1 {
            self.raise_log_format(&service.leader).await;
        }
        encryption::encrypt_secrets(&service.leader).await;
        let stop = watch::Sender::new(false);
        schedule::start(&service, &stop);
        self.serving.send_replace(Some(Arc::clone(&service)));
        Term { service, _stop: stop }
    }

    /// Starts the metadata service whenever Raft elects this master, and stops the service when the term ends.
    pub(crate) async fn run(&self, mut term: Option<Term>) {
        let mut leadership = self.raft.leadership();
        let mut members = self.master_addresses();
        while !self.is_usurper.load(Relaxed) {
            if self.is_retired.load(Relaxed) || term.as_ref().is_some_and(|term| term.service.masters.is_superseded()) {
                drop(term);
                return self.stop_for_good().await;
            }
            // If the Raft log of a cluster's only master has stopped, keep the service running so that it can tell
            // clients why.
            let is_last_resort = || self.raft.stopped_by().is_some() && members.len() == 1;
            if term.take_if(|term| term.service.leader.has_ended() && !is_last_resort()).is_some() {
                tracing::warn!("this master no longer leads");
                self.serving.send_replace(None);
                self.raft.with_local_state(|machine| machine.state.set_learning_term(0));
            }
            if let Some(service) = term.is_none().then(|| self.new_service()).flatten() {
                tracing::warn!("this master has become the leader");
                term = Some(self.begin(service).await);
            }
            if std::mem::replace(&mut members, self.master_addresses()) != members {
                self.serving.send_modify(|_| {});
                if members.len() > 1
                    && let Err(error) = crate::home::write(&self.listen_file, &self.config.addresses.rpc)
                {
                    tracing::warn!(%error, "cannot record the listen address; name it with --listen at the next start");
                }
            }
            tokio::select! {
                Ok(()) = leadership.changed() => {}
                () = tokio::time::sleep(MEMBERS_POLL_INTERVAL) => {}
            }
        }
        self.serving.send_replace(None);
        tracing::error!(
            "this home is a new cluster, but other masters with the same token expect a member of theirs here, so nothing \
             is served: run `citius masters rm` with this address, and start again with an empty home and --join"
        );
    }

    /// Stops this master permanently, because the cluster was recovered without it. The Raft log stays on disk, but a
    /// marker file keeps any master from starting in this home directory again.
    async fn stop_for_good(&self) {
        self.is_retired.store(true, Relaxed);
        self.serving.send_replace(None);
        if let Err(error) = crate::home::write(&self.listen_file.with_file_name(crate::home::RETIRED_FILE), "") {
            tracing::warn!(%error, "cannot record that this master has retired; do not start it again");
        }
        self.raft.shutdown().await;
        tracing::error!("{}", crate::Error::Retired);
    }

    /// Whether to accept a connection from another master. A master that is alone in its cluster refuses. It may be a
    /// first master that lost its home directory and founded a new cluster, with its old id but a different log. That
    /// log must never mix with the old cluster's, and the old cluster's clients must not take this master for their
    /// leader.
    pub(crate) fn admit_peer(&self) -> bool {
        let is_alone = self.is_alone();
        // The listen file exists if this cluster once had several masters. In that case the peer is just a master that
        // was removed, and this master keeps serving.
        self.is_usurper.fetch_or(is_alone && !self.listen_file.exists(), Relaxed);
        !is_alone
    }

    /// Warns that a peer claims to be a master, but has a different token. This happens if this master lost its home
    /// directory, and with it the cluster's token, and then founded a new cluster. Anybody can make that claim, so this
    /// master keeps serving and warns only once.
    pub(crate) fn warn_of_foreign_peer(&self) {
        self.foreign_peer_warning.call_once(|| {
            tracing::warn!(
                "a master with another token expects a member here. If this home replaces a lost one, it is a second \
                 cluster: stop it, run `citius masters rm` with this address, and start again with an empty home, --join \
                 and --token-file"
            );
        });
    }
}
