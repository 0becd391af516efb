//! Lists jobs and TTLs, and runs a job for a caller that waits for its result.

use crate::cache::Report;
use crate::text::human_bytes;
use crate::{Job, PathTtl};
use citius_client::{Client, Error, JobId, JobInfo, JobKind, JobSpec, JobState, Status, Walk};
use citius_jobs::is_shortfall;
use std::time::{Duration, Instant};

/// How often a watcher gets the progress. It learns of the end at once.
const WATCH_INTERVAL: Duration = Duration::from_millis(200);

/// The active and the recent jobs, newest first.
///
/// # Errors
/// If the master does not answer.
pub fn list(client: &Client) -> Result<Vec<Job>, Error> {
    Ok(client.jobs()?.into_iter().map(Job::from).collect())
}

/// All TTLs, by path.
///
/// # Errors
/// If the master does not answer.
pub fn ttls(client: &Client) -> Result<Vec<PathTtl>, Error> {
    let mut ttls: Vec<_> = client.ttls()?.into_iter().map(PathTtl::from).collect();
    ttls.sort_by(|one, other| one.path.cmp(&other.path));
    Ok(ttls)
}

/// Submits a job whose requests have the timeout of the client.
///
/// # Errors
/// As [`Client::submit_job`].
pub fn submit(client: &Client, spec: JobSpec) -> Result<JobId, Error> {
    client.submit_job(JobSpec { timeout_ms: client.config().timeout.as_millis() as u64, ..spec })
}

/// Waits for the end of a job, and passes it to `on_progress` until then.
///
/// # Errors
/// As [`Client::job`], or the first error of `on_progress`.
pub fn watch<E: From<Error>>(
    client: &Client,
    id: JobId,
    mut on_progress: impl FnMut(&JobInfo) -> Result<(), E>,
) -> Result<JobInfo, E> {
    let started = Instant::now();
    let advice = format!("see `citius job show {id}`");
    let running = Error::new(Status::TimedOut, format!("job {id} has not ended yet, and goes on: {advice}"));
    loop {
        let job = client.job(id, WATCH_INTERVAL).map_err(|cause| match cause.status() {
            Status::NotFound => cause,
            status => Error::new(status, format!("{cause}; the job goes on when the cluster is back: {advice}")),
        })?;
        if job.ended_ms.is_some() {
            return Ok(job);
        }
        on_progress(&job)?;
        if !client.config().may_wait(&running, started.elapsed()) {
            return Err(running.into());
        }
    }
}

/// Submits a job and waits for its end. It is cancelled when `should_continue` returns false.
///
/// # Errors
/// `Unavailable` if no worker can take it within the timeout of the client. It is cancelled then, so that it does not
/// run unexpectedly later. Otherwise as [`submit`], [`watch`] and [`report`].
pub fn run(client: &Client, spec: JobSpec, should_continue: &dyn Fn(&JobInfo) -> bool) -> Result<Report, Error> {
    let mut served_at = Instant::now();
    let before = (spec.kind == JobKind::Load).then(|| client.eviction_mark()).flatten();
    let paths = spec.paths.clone();
    let job = watch(client, submit(client, spec)?, |job| {
        if !job.lacks_worker {
            served_at = Instant::now();
        } else if served_at.elapsed() >= client.config().timeout {
            client.cancel_job(job.id)?;
            return Err(Error::new(Status::Unavailable, Job::NO_WORKER));
        }
        if should_continue(job) || job.state == JobState::Cancelling { Ok(()) } else { client.cancel_job(job.id) }
    })?;
    // Asking about each file takes as long as loading a small one, and is needless if nothing has left the cache.
    let may_have_lost = job.kind == JobKind::Load && client.has_evicted_since(before);
    summarize(client, JobInfo { paths, ..job }, may_have_lost)
}

/// The result of a job that has ended. That of a load counts what is cached now.
///
/// # Errors
/// `Aborted` if it was cancelled.
pub fn report(client: &Client, job: JobInfo) -> Result<Report, Error> {
    let may_have_lost = job.kind == JobKind::Load;
    summarize(client, job, may_have_lost)
}

fn summarize(client: &Client, job: JobInfo, may_have_lost: bool) -> Result<Report, Error> {
    let JobInfo { id, kind, state, tally, paths, path_count, .. } = job;
    if state == JobState::Cancelled {
        let message = format!("job {id} was cancelled: `citius job show {id}` shows how far it came");
        return Err(Error::new(Status::Aborted, message));
    }
    let warnings = Job::warnings_of(&tally);
    let errors = tally.errors.into_iter().map(Error::from).collect();
    let mut report = Report {
        files: tally.files,
        failed: tally.failed,
        bytes: tally.bytes,
        warnings,
        errors,
        is_cut_short: tally.is_cut_short,
    };
    if may_have_lost && !report.is_cut_short && report.bytes > 0 {
        if paths.len() as u64 == path_count {
            report.warnings.retain(|warning| !is_shortfall(warning));
            report.count_cached(client, Walk::files(client, &paths));
        } else if !report.warnings.iter().any(|warning| is_shortfall(warning)) {
            report.warnings.push("cannot check how much stayed in the cache: the job has too many paths".to_owned());
        }
    }
    if kind == JobKind::Load
        && let Ok(cluster) = crate::status(client)
        && report.bytes > cluster.memory_bytes()
    {
        let memory = human_bytes(cluster.memory_bytes());
        report.warnings.push(format!(
            "the loaded files are larger than the workers' memory of {memory}, so some of their blocks were moved to disk"
        ));
    }
    Ok(report)
}
