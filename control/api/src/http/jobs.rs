//! Routes of jobs and TTLs.

use super::extract::{Body, Caller, Params, Target};
use super::{Reply, Routes};
use crate::{Expiry, Job, PathTtl, jobs};
use axum::Json;
use axum::http::StatusCode;
use citius_client::{JobId, JobKind, JobSpec, Ttl};
use serde::Deserialize;
use std::time::Duration;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_jobs, submit_job))
        .routes(routes!(show_job))
        .routes(routes!(cancel_job))
        .routes(routes!(list_ttls, set_ttl, remove_ttl))
}

/// A job to submit.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewJob {
    /// Its kind.
    kind: NewJobKind,
    /// Files, or directories with their contents. A move takes one.
    paths: Vec<String>,
    /// For a copy or a move: the full new path of each.
    #[serde(default)]
    targets: Vec<String>,
    /// Whether files at the targets are replaced.
    #[serde(default)]
    overwrite: bool,
    /// A TTL that the targets, or else the paths, get when the job ends.
    ttl_ms: Option<u64>,
    /// The action when that TTL ends.
    #[serde(default)]
    ttl_action: Expiry,
}

/// The jobs that users submit.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
enum NewJobKind {
    Load,
    Free,
    Persist,
    Copy,
    Move,
}

/// Names a job.
#[derive(Deserialize, IntoParams, ToSchema)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct JobNumber {
    /// The number of the job.
    id: u64,
}

/// A TTL to set.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewTtl {
    /// The file or directory.
    path: String,
    /// Milliseconds from now.
    ttl_ms: u64,
    /// The action at that time.
    #[serde(default)]
    action: Expiry,
}

impl From<NewJob> for JobSpec {
    fn from(NewJob { kind, paths, targets, overwrite, ttl_ms, ttl_action }: NewJob) -> Self {
        let kind = match kind {
            NewJobKind::Load => JobKind::Load,
            NewJobKind::Free => JobKind::Free,
            NewJobKind::Persist => JobKind::Persist,
            NewJobKind::Copy => JobKind::Copy,
            NewJobKind::Move => JobKind::Move,
        };
        let ttl = ttl_ms.map(|duration_ms| Ttl { duration_ms, action: ttl_action.into() });
        Self { targets, overwrite, ttl, ..Self::new(kind, paths) }
    }
}

/// The active and the recent jobs, newest first.
#[utoipa::path(get, path = "/jobs", tag = "jobs", responses((status = OK, body = [Job])))]
async fn list_jobs(caller: Caller) -> Reply<Json<Vec<Job>>> {
    caller.query(jobs::list).await
}

/// Submits a job, and answers at once.
#[utoipa::path(post, path = "/jobs", tag = "jobs", request_body = NewJob, responses((status = OK, body = Job)))]
async fn submit_job(caller: Caller, Body(job): Body<NewJob>) -> Reply<Json<Job>> {
    caller.query(|client| Ok(client.job(jobs::submit(client, job.into())?, Duration::ZERO)?.into())).await
}

/// One job, with its errors and its log.
#[utoipa::path(get, path = "/job", tag = "jobs", params(JobNumber), responses((status = OK, body = Job)))]
async fn show_job(caller: Caller, Params(JobNumber { id }): Params<JobNumber>) -> Reply<Json<Job>> {
    caller.query(move |client| Ok(client.job(JobId(id), Duration::ZERO)?.into())).await
}

/// Cancels a job, unless it has ended. What it has done stays.
#[utoipa::path(post, path = "/job/cancel", tag = "jobs", request_body = JobNumber, responses((status = NO_CONTENT)))]
async fn cancel_job(caller: Caller, Body(JobNumber { id }): Body<JobNumber>) -> Reply<StatusCode> {
    caller.change(move |client| client.cancel_job(JobId(id))).await
}

/// All TTLs, by path.
#[utoipa::path(get, path = "/ttls", tag = "jobs", responses((status = OK, body = [PathTtl])))]
async fn list_ttls(caller: Caller) -> Reply<Json<Vec<PathTtl>>> {
    caller.query(jobs::ttls).await
}

/// Sets the TTL of a file or directory. One with the other action must be removed first.
#[utoipa::path(put, path = "/ttls", tag = "jobs", request_body = NewTtl, responses((status = NO_CONTENT)))]
async fn set_ttl(caller: Caller, Body(NewTtl { path, ttl_ms, action }): Body<NewTtl>) -> Reply<StatusCode> {
    caller.change(move |client| client.set_ttl(&path, Some(Ttl { duration_ms: ttl_ms, action: action.into() }))).await
}

/// Removes a TTL.
#[utoipa::path(delete, path = "/ttls", tag = "jobs", params(Target), responses((status = NO_CONTENT)))]
async fn remove_ttl(caller: Caller, Params(Target { path }): Params<Target>) -> Reply<StatusCode> {
    caller.change(move |client| client.set_ttl(&path, None)).await
}
