//! Background tasks of the master.
//!
//! - Once at start, check whether the under-store changes that the previous leader began (intents) took effect.
//! - Every second, expire writer leases, dead workers, unresponsive tasks and TTLs.
//! - At start, when notified, and every few seconds, check the outcome of uploads whose worker is gone, and clean up
//!   aborted writes.
//! - At start and when the set of workers changes, delete orphaned temporary files and uploads.
//! - Several times a second, and when a lost file is read, start lineage recomputations and checkpoints.
//! - Every second if needed, record the time in the Raft log, and look for TTLs whose path has vanished.
//! - Every second during a disaster recovery, forget the restored files that were persisted after the backup.
//! - Every second, find the unpersisted files that need new replicas.
//! - Twice a minute, forget expired metadata leases.
//! - Continuously, read the change notification queues of under-stores.
//! - Several times a second, write changed attributes to their buckets, and evict idle ones from the replicated state.
//! - Several times a second, apply already acknowledged (deferred) namespace changes to buckets.
//! - Every second, expire the opens and writes of dead clients in scratch directories, and save the top directory
//!   levels in the Raft log.
//! - Every few seconds, try again to open the under-stores of degraded mounts.
//! - Every second, judge whether the under-stores fail or are slow.
//!
//! All tasks are idempotent, and no request waits for them. They log failures and retry.

mod write_recovery;

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::cluster::Listening;
use crate::service::Service;
use crate::state::{Change, JobChange};
use crate::stores::table::REOPEN_INTERVAL;

/// How often claims and workers are checked for expiry.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
/// Pause between two searches for files that need new copies.
const COPIES_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two steps of removing many scratch files.
const SCRATCH_STEP_INTERVAL: Duration = Duration::from_millis(10);
/// How often interrupted writes are cleaned up if no notification triggers the cleanup sooner.
const RECOVERY_INTERVAL: Duration = Duration::from_secs(5);
/// How many rounds of that cleanup may overlap. In an object store, one round can wait for most of a minute.
const RECOVERY_ROUNDS_MAX: usize = 16;
/// How many interrupted under-store changes a new leader resolves concurrently. The limit is high because the work is
/// mostly waiting: an outcome is certain only once the old leader's requests can no longer reach the store.
const CONCURRENT_INTENTS_MAX: usize = 256;
/// How often the current time is written to the Raft log while any TTL is set, and how often otherwise. After a restart
/// of all masters, the expiry clock resumes from the last log entry.
const TTL_TIME_INTERVAL: Duration = Duration::from_secs(10);
const IDLE_TIME_INTERVAL: Duration = Duration::from_secs(600);

/// Runs a task until `stop` is set or dropped.
pub(crate) fn spawn_until_stopped(stop: &watch::Sender<bool>, task: impl Future<Output = ()> + Send + 'static) {
    let mut stopped = stop.subscribe();
    tokio::spawn(async move {
        tokio::select! {
            biased;
            _ = stopped.wait_for(|stop| *stop) => {}
            () = task => {}
        }
    });
}

/// Starts all tasks. They end when `stop` is set or dropped.
pub(crate) fn start(service: &Arc<Service>, stop: &watch::Sender<bool>) {
    service.intents.resume_exchanges();
    let tasks: [(&str, futures::future::BoxFuture<'static, ()>); _] = [
        ("intents", Box::pin(conclude_intents(Arc::clone(service)))),
        ("flusher", Box::pin(Arc::clone(&service.flusher).run())),
        ("expiry", Box::pin(run_expiry(Arc::clone(service)))),
        ("recovery", Box::pin(run_recovery(Arc::clone(service)))),
        ("lineage", Box::pin(Arc::clone(&service.jobs).run_lineage())),
        ("time", Box::pin(keep_time(Arc::clone(service)))),
        ("metadata leases", Box::pin(Arc::clone(&service.leader).expire_metadata_leases())),
        ("ttls", Box::pin(Arc::clone(&service.settings).watch_ttls())),
        ("outdated files", Box::pin(forget_outdated_files(Arc::clone(service)))),
        ("copies", Box::pin(run_copies(Arc::clone(service)))),
        ("events", Box::pin(Arc::clone(&service.mounts).read_event_queues())),
        ("attributes", Box::pin(keep_attributes(Arc::clone(service)))),
        ("scratch", Box::pin(tend_scratch(Arc::clone(service)))),
        ("mounts", Box::pin(reopen_mounts(Arc::clone(service)))),
        ("store health", Box::pin(Arc::clone(&service.mounts).watch_stores())),
    ];
    for (name, task) in tasks {
        spawn_until_stopped(stop, task.map(move |()| tracing::debug!(name, "a background task has finished")));
    }
}

/// Resolves the under-store changes (intents) that were in progress when the previous leader stopped. Later intents are
/// finished by the requests that begin them.
async fn conclude_intents(service: Arc<Service>) {
    let pending: Vec<_> = service.leader.state(|state| state.intents().iter().map(|intent| intent.id).collect());
    if !pending.is_empty() {
        tracing::info!(count = pending.len(), "finding out what became of interrupted intents");
    }
    stream::iter(pending).for_each_concurrent(CONCURRENT_INTENTS_MAX, |id| service.intents.conclude(id)).await;
}

async fn run_expiry(service: Arc<Service>) {
    let mut ticks = interval(EXPIRY_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut listening = Listening::new(service.leader.started);
    loop {
        ticks.tick().await;
        if service.leader.check_read_lease().is_ok() {
            service.leader.tend_claims().await;
            service.cluster.expire_dead_workers(&mut listening).await;
            service.mounts.prune_access();
            service.jobs.tend_jobs().await;
            service.masters.drop_idle_backups();
        }
    }
}

async fn tend_scratch(service: Arc<Service>) {
    let Some(scratch) = &service.scratch else { return };
    loop {
        tokio::time::sleep(EXPIRY_INTERVAL).await;
        while scratch.leader.follow_log() {
            tokio::time::sleep(SCRATCH_STEP_INTERVAL).await;
        }
        scratch.leader.tend_claims().await;
        scratch.leader.change_scratch(|files, _| files.shrink());
        for change in scratch.leader.tend_directories() {
            if let Err(failure) = service.leader.propose(None, Change::Catalog(Box::new(change))).await {
                tracing::debug!(%failure, "cannot save the directories of a scratch mount; retrying");
            }
        }
    }
}

async fn keep_time(service: Arc<Service>) {
    let mut logged_at = Instant::now();
    loop {
        tokio::time::sleep(EXPIRY_INTERVAL).await;
        service.masters.adjust_time_of_day().await;
        let has_ttls = service.leader.state(|state| state.entries().ttl_count() > 0);
        if logged_at.elapsed() >= if has_ttls { TTL_TIME_INTERVAL } else { IDLE_TIME_INTERVAL } {
            logged_at = Instant::now();
            // The aim is only to record the current time, which every log entry carries. A failure is ignored: it means
            // that this master is no longer the leader.
            drop(service.leader.propose(None, JobChange::Expire.into()).await);
        }
    }
}

async fn run_recovery(service: Arc<Service>) {
    let recovery = write_recovery::Recovery::default();
    let triggers = stream::repeat(()).then(|()| async {
        tokio::select! {
            () = service.leader.recovery_needed.notified() => {}
            () = tokio::time::sleep(RECOVERY_INTERVAL) => {}
        }
    });
    stream::iter([()]).chain(triggers).for_each_concurrent(RECOVERY_ROUNDS_MAX, |()| recovery.round(&service)).await;
}

async fn forget_outdated_files(service: Arc<Service>) {
    while service.leader.state(|state| state.identity().is_recovering()) {
        tokio::time::sleep(EXPIRY_INTERVAL).await;
        service.masters.forget_outdated_files().await;
    }
}

async fn keep_attributes(service: Arc<Service>) {
    service.resolver.stored.keep_up(&service.resolver.locks).await;
}

async fn run_copies(service: Arc<Service>) {
    loop {
        tokio::time::sleep(COPIES_INTERVAL).await;
        service.writes.tend_copies().await;
    }
}

async fn reopen_mounts(service: Arc<Service>) {
    loop {
        tokio::time::sleep(REOPEN_INTERVAL).await;
        let degraded = service.leader.stores.all().into_iter().filter(|mounted| mounted.open().is_none());
        // The mounts are reopened concurrently, so that an unreachable store does not delay the others.
        let attempts = degraded.map(async |mounted| {
            if mounted.try_open().await {
                tracing::info!(mount = %mounted.path, "a degraded mount is open again");
                service.leader.recovery_needed.notify_one();
            }
        });
        futures::future::join_all(attempts).await;
    }
}
