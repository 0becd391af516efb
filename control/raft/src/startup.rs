//! Starts a member: restores its snapshot, starts openraft and the tasks around it, and elects the only voter.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::RaftError;
use openraft::impls::BasicNode;
use openraft::storage::RaftLogStorage;
use openraft::{SnapshotPolicy, StepDownPolicy};

use super::applier::{Applier, SharedState, Snapshots};
use super::config::{Config, ENTRIES_PER_MESSAGE_MAX, FOUNDER_ID, READY_TIMEOUT, REPLICATION_TIMEOUT, VOTE_TIMEOUT};
use super::error::Error;
use super::log::index_after;
use super::network::Network;
use super::node::Node;
use super::snapshot::SnapshotDir;
use super::snapshot_scheduler::{self, LogGrowth};
use super::storage::LogStorage;
use super::stores::Stores;
use super::types::Core;
use super::{Result, members, runtime, ticker};

const CENTURY_MS: u64 = 100 * 365 * 24 * 3_600_000;

/// Boxed, so that openraft is compiled with this crate, and not with each crate that uses it.
#[inline(never)]
pub(crate) fn start(stores: Stores, config: Config, applied: SharedState) -> BoxFuture<'static, Result<Arc<Node>>> {
    Box::pin(async move {
        let node = Arc::new(recover(stores, &config, applied).await?);
        let is_only_voter = elect_only_voter(&node, &config).await?;
        node.observe();
        runtime::spawn(ticker::run(node.clone()));
        if is_only_voter {
            wait_until_serving(&node).await?;
            members::add(&node, node.id, config.address).await?;
        }
        runtime::spawn(snapshot_scheduler::run(node.clone(), config.snapshot_log_bytes));
        Ok(node)
    })
}

async fn recover(stores: Stores, config: &Config, applied: SharedState) -> Result<Node> {
    let Stores { id, log, snapshots, errors } = stores;
    let (snapshot_dir, header) = SnapshotDir::open(snapshots, &mut applied.write().machine)?;
    let bounds = log.lock().bounds();
    if index_after(bounds.purged) > index_after(header.last) {
        let what = format!("its log starts after {:?}, but the snapshot ends at {:?}", bounds.purged, header.last);
        return Err(Error::corrupt(&errors.dir, what));
    }
    let mut storage = LogStorage(log.clone());
    // A crash came between the installation of a snapshot and the purge of the log that it replaces.
    if let Some(last) = header.last.filter(|last| last.index >= index_after(bounds.last)) {
        storage.purge(last.into()).await.map_err(Error::io("purge the log in", &errors.dir))?;
    }
    applied.write().header = header;
    let growth = LogGrowth::new(snapshot_scheduler::bytes_due(config.snapshot_log_bytes, snapshot_dir.figures().1));
    let snapshots = Arc::new(Snapshots::new(applied, snapshot_dir, growth, errors.first_error.clone()));
    let network = Network::new(config);
    let core = Core::new(id, Arc::new(openraft_config()), network.clone(), storage, Applier::new(snapshots.clone()));
    let core = core.await.map_err(|error| match error {
        RaftError::Fatal(fatal) => errors.fatal_error(&fatal),
        RaftError::APIError(error) => Error::Failed { path: errors.dir.to_path_buf(), why: error.to_string() },
    })?;
    Ok(Node::new(core, network, snapshots, Arc::downgrade(&log), errors))
}

/// Founds the cluster, or calls an election at once if no other member can lead. Returns whether this is the only
/// voter.
async fn elect_only_voter(node: &Node, config: &Config) -> Result<bool> {
    let fatal = |fatal| node.errors.fatal_error(&fatal);
    if !node.core.is_initialized().await.map_err(fatal)? && node.id == FOUNDER_ID {
        if let Err(error) = node.core.initialize(BTreeMap::from([(node.id, BasicNode::new(&config.address))])).await {
            let why = format!("cannot initialize the cluster: {error}");
            return Err(Error::Failed { path: node.errors.dir.to_path_buf(), why });
        }
        return Ok(true);
    }
    let is_only_voter = node.voters() == [node.id].into();
    // If the last vote was for another member, that one has removed itself, and may still have a lease.
    if is_only_voter && node.with_metrics(|metrics| metrics.vote.leader_id.voted_for) == node.id {
        node.core.trigger().elect(false).await.map_err(fatal)?;
    }
    Ok(is_only_voter)
}

/// Returns when everything in the log is applied.
async fn wait_until_serving(node: &Node) -> Result<()> {
    let mut leadership = node.leadership.subscribe();
    let mut role = node.core.server_metrics();
    let applied = || node.snapshots.applied_next_index.load(Ordering::Acquire);
    while node.serving_term().is_none() {
        let applied_before = applied();
        tokio::select! {
            biased;
            _ = leadership.changed() => {}
            changed = role.changed() => if changed.is_err() {
                node.core.is_initialized().await.map_err(|fatal| node.errors.fatal_error(&fatal))?;
            },
            () = runtime::sleep(READY_TIMEOUT) => if applied() == applied_before {
                let waited_ms = READY_TIMEOUT.as_millis() as u64;
                return Err(Error::NotReady { path: node.errors.dir.to_path_buf(), waited_ms });
            },
        }
        node.check_running()?;
    }
    Ok(())
}

fn openraft_config() -> openraft::Config {
    openraft::Config {
        cluster_name: "citius".to_string(),
        // election.rs keeps the time. Without ticks, the next three values mean: the timeout of an empty append, the
        // timeout of a vote, and a lease that never makes openraft refuse a write.
        enable_tick: false,
        heartbeat_interval: REPLICATION_TIMEOUT.as_millis() as u64,
        election_timeout_min: VOTE_TIMEOUT.as_millis() as u64,
        election_timeout_max: CENTURY_MS,
        removed_leader_step_down: StepDownPolicy::Never,
        backoff: Some("50ms 100ms 200ms ...400ms".to_string()),
        max_payload_entries: ENTRIES_PER_MESSAGE_MAX,
        // snapshot_scheduler.rs takes snapshots and purges the log.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        api_channel_size: Some(1024),
        notification_channel_size: Some(1024),
        // After a restart the leader is elected again. The first entry of its new term covers everything committed
        // before, which is not recorded separately (storage.rs).
        enable_leader_restore: Some(false),
        ..openraft::Config::default()
    }
}
