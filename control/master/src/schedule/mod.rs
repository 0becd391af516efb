//! Background tasks of the master.
//!
//! | task | when |
//! |---|---|
//! | find out what became of interrupted intents | once, at start |
//! | expire writer leases, dead workers, silent tasks and TTLs | every second |
//! | settle publications whose worker is gone; clean up aborted writes | at start, when notified, and every few seconds |
//! | delete orphaned temporary files and uploads | at start, and after the ring has changed |
//! | start recomputations and checkpoints | when a lost file is read, and several times a second |
//! | log the time; look for TTLs whose path has vanished | every second, as needed |
//! | forget the files of a recovered state that were persisted since | every second, until the recovery is finished |
//! | find the unpersisted files that need new copies | every second |
//! | forget ended metadata leases | twice a minute |
//! | read the queues with the change events of stores | all the time |
//! | store attributes in their buckets, and evict them from the log | several times a second |
//! | give buckets the changes that were deferred | several times a second |
//! | expire holds and writes in scratch directories, and save their upper directories | every second |
//! | open degraded mounts | every few seconds |
//!
//! All tasks are idempotent, and no request waits for them. They log failures and retry.

mod leases;
mod write_recovery;

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::service::Service;
use crate::state::{Change, JobChange, ScratchState};
use crate::stores::table::REOPEN_INTERVAL;

/// How often writer leases and workers are checked for expiry.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
/// Pause between two searches for files that need new copies.
const COPIES_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two steps of removing many scratch files.
const SCRATCH_STEP_INTERVAL: Duration = Duration::from_millis(10);
/// How often recovery runs without a notification.
const RECOVERY_INTERVAL: Duration = Duration::from_secs(5);
/// Limit for the interrupted intents that are resolved at the same time. It is high because they mostly wait for the
/// old leader's requests to expire.
const CONCURRENT_INTENTS_MAX: usize = 256;
/// How often the time is logged while any TTL is set, and how often otherwise. A restart of all masters loses the time
/// since the last log entry.
const TTL_TIME_INTERVAL: Duration = Duration::from_secs(10);
const IDLE_TIME_INTERVAL: Duration = Duration::from_secs(600);

/// Starts all tasks on `runtime`. They end when `stop` is set.
pub(crate) fn start(service: &Arc<Service>, runtime: &Handle, stop: &watch::Receiver<bool>) {
    service.intents.resume_exchanges();
    let tasks: [(&str, futures::future::BoxFuture<'static, ()>); _] = [
        ("intents", Box::pin(conclude_intents(Arc::clone(service)))),
        ("deferred changes", Box::pin(Arc::clone(&service.intents).keep_catching_up())),
        ("expiry", Box::pin(run_expiry(Arc::clone(service)))),
        ("recovery", Box::pin(run_recovery(Arc::clone(service)))),
        ("lineage", Box::pin(Arc::clone(&service.jobs).run_lineage())),
        ("time", Box::pin(keep_time(Arc::clone(service)))),
        ("metadata leases", Box::pin(Arc::clone(&service.leader).expire_metadata_leases())),
        ("write leases", Box::pin(Arc::clone(&service.write_leases).keep_ending_silent())),
        ("ttls", Box::pin(Arc::clone(&service.settings).watch_ttls())),
        ("outdated files", Box::pin(forget_outdated_files(Arc::clone(service)))),
        ("copies", Box::pin(run_copies(Arc::clone(service)))),
        ("events", Box::pin(Arc::clone(&service.mounts).read_event_queues())),
        ("attributes", Box::pin(keep_attributes(Arc::clone(service)))),
        ("scratch", Box::pin(tend_scratch(Arc::clone(service)))),
        ("mounts", Box::pin(reopen_mounts(Arc::clone(service)))),
    ];
    for (name, task) in tasks {
        let mut stop = stop.clone();
        runtime.spawn(async move {
            tokio::select! {
                () = task => tracing::debug!(name, "a background task has finished"),
                _ = stop.wait_for(|stop| *stop) => {}
            }
        });
    }
}

/// Ends the intents that were pending when the last master stopped. New intents are carried out by their requests.
async fn conclude_intents(service: Arc<Service>) {
    let pending: Vec<_> = service.leader.state(|state| state.intents().map(|intent| intent.id).collect());
    if !pending.is_empty() {
        tracing::info!(count = pending.len(), "finding out what became of interrupted intents");
    }
    stream::iter(pending).for_each_concurrent(CONCURRENT_INTENTS_MAX, |id| service.intents.conclude(id)).await;
}

async fn run_expiry(service: Arc<Service>) {
    let mut ticks = interval(EXPIRY_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        if service.leader.check_read_lease().is_ok() {
            leases::expire(&service).await;
            service.cluster.expire_dead_workers().await;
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
        scratch.leader.change_scratch(ScratchState::tick);
        leases::expire(scratch).await;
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
        let has_ttls = service.leader.state(|state| state.ttl_count() > 0);
        if logged_at.elapsed() >= if has_ttls { TTL_TIME_INTERVAL } else { IDLE_TIME_INTERVAL } {
            logged_at = Instant::now();
            // Any command records the time. A failure is ignored, because it means that the term is over.
            drop(service.leader.propose(None, JobChange::Expire.into()).await);
        }
    }
}

async fn run_recovery(service: Arc<Service>) {
    let mut swept_epoch = None;
    let mut uploads = write_recovery::UploadAges::default();
    loop {
        if service.leader.check_read_lease().is_ok() {
            write_recovery::settle_publications(&service).await;
            write_recovery::clean_aborted_writes(&service).await;
            // The epoch changes when a worker leaves, which may have left temporaries without a record.
            let epoch = service.leader.state(|state| state.ring().epoch);
            let is_due = swept_epoch != Some(epoch) || uploads.is_any_old(service.leader.now_ms());
            if is_due && !service.leader.state(|state| state.is_recovering()) {
                write_recovery::sweep_orphans(&service, &mut uploads).await;
                swept_epoch = Some(epoch);
            }
        }
        tokio::select! {
            () = service.leader.recovery_needed.notified() => {}
            () = tokio::time::sleep(RECOVERY_INTERVAL) => {}
        }
    }
}

async fn forget_outdated_files(service: Arc<Service>) {
    let mut checked = hashbrown::HashSet::new();
    while service.leader.state(|state| state.is_recovering()) {
        tokio::time::sleep(EXPIRY_INTERVAL).await;
        service.masters.forget_outdated_files(&mut checked).await;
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
        // Concurrently, so that an unreachable store does not delay the others.
        let attempts = degraded.map(async |mounted| {
            if mounted.try_open().await {
                tracing::info!(mount = %mounted.path, "a degraded mount is open again");
                service.leader.recovery_needed.notify_one();
            }
        });
        futures::future::join_all(attempts).await;
    }
}
