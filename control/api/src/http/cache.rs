//! Routes that control the cache.

use super::error::ApiError;
use super::extract::{Body, Caller, Params, Target};
use super::{Reply, Routes};
use crate::cache::{self, BLOCKS_IN_FLIGHT_DEFAULT, Report};
use crate::{Pin, Quota, jobs};
use axum::Json;
use axum::http::StatusCode;
use citius_client::{Client, Error, JobKind, JobSpec};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa_axum::routes;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(load))
        .routes(routes!(free))
        .routes(routes!(persist))
        .routes(routes!(pins, pin, unpin))
        .routes(routes!(quotas, set_quota, remove_quota))
}

/// The result of an operation on many files.
#[derive(Serialize, ToSchema)]
struct Summary {
    /// Files for which it succeeded.
    files: u64,
    /// Files for which it failed.
    failed: u64,
    /// Bytes that were loaded or freed.
    bytes: u64,
    /// Effects that the caller may not expect.
    warnings: Vec<String>,
    /// The first failures.
    errors: Vec<ApiError>,
}

/// A quota to set.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewQuota {
    /// The directory.
    path: String,
    /// The most bytes that its files may take in the cache.
    quota_bytes: u64,
}

impl From<Report> for Summary {
    fn from(Report { files, failed, bytes, warnings, errors, .. }: Report) -> Self {
        Self { files, failed, bytes, warnings, errors: errors.into_iter().map(ApiError::from).collect() }
    }
}

fn run_job(client: &Client, kind: JobKind, path: &str) -> Result<Summary, Error> {
    jobs::run(client, JobSpec::new(kind, vec![client.stat(path)?.path]), &|_| true).map(Summary::from)
}

/// Loads a file or a directory into memory, and answers when it is there.
#[utoipa::path(post, path = "/load", tag = "cache", request_body = Target, responses((status = OK, body = Summary)))]
async fn load(caller: Caller, Body(Target { path }): Body<Target>) -> Reply<Json<Summary>> {
    caller.query(move |client| run_job(client, JobKind::Load, &path)).await
}

/// Drops a file or a directory from the cache. Pinned and unpersisted data stays.
#[utoipa::path(post, path = "/free", tag = "cache", request_body = Target, responses((status = OK, body = Summary)))]
async fn free(caller: Caller, Body(Target { path }): Body<Target>) -> Reply<Json<Summary>> {
    caller.query(move |client| run_job(client, JobKind::Free, &path)).await
}

/// Starts to write the `must-cache` files at and below a path to their under-store.
#[utoipa::path(post, path = "/persist", tag = "cache", request_body = Target, responses((status = NO_CONTENT)))]
async fn persist(caller: Caller, Body(Target { path }): Body<Target>) -> Reply<StatusCode> {
    caller.change(move |client| client.start_persist(&path).map(drop)).await
}

/// All pins, by path.
#[utoipa::path(get, path = "/pins", tag = "cache", responses((status = OK, body = [Pin])))]
async fn pins(caller: Caller) -> Reply<Json<Vec<Pin>>> {
    caller.query(crate::pins).await
}

/// Loads a file or a directory and keeps it in the cache. If it does not fit, no pin is added.
#[utoipa::path(post, path = "/pins", tag = "cache", request_body = Target, responses((status = OK, body = Summary)))]
async fn pin(caller: Caller, Body(Target { path }): Body<Target>) -> Reply<Json<Summary>> {
    caller.query(|client| Ok(cache::pin(client, &[path], BLOCKS_IN_FLIGHT_DEFAULT, &())?.into())).await
}

/// Removes a pin. The files stay cached until they are evicted.
#[utoipa::path(delete, path = "/pins", tag = "cache", params(Target), responses((status = NO_CONTENT)))]
async fn unpin(caller: Caller, Params(Target { path }): Params<Target>) -> Reply<StatusCode> {
    caller.change(move |client| client.unpin(&path)).await
}

/// All quotas, by path.
#[utoipa::path(get, path = "/quotas", tag = "cache", responses((status = OK, body = [Quota])))]
async fn quotas(caller: Caller) -> Reply<Json<Vec<Quota>>> {
    caller.query(crate::quotas).await
}

/// Limits the cache that a directory uses. For administrators.
#[utoipa::path(put, path = "/quotas", tag = "cache", request_body = NewQuota, responses((status = NO_CONTENT)))]
async fn set_quota(caller: Caller, Body(quota): Body<NewQuota>) -> Reply<StatusCode> {
    caller.change(move |client| client.set_quota(&quota.path, Some(quota.quota_bytes))).await
}

/// Removes a quota. For administrators.
#[utoipa::path(delete, path = "/quotas", tag = "cache", params(Target), responses((status = NO_CONTENT)))]
async fn remove_quota(caller: Caller, Params(Target { path }): Params<Target>) -> Reply<StatusCode> {
    caller.change(move |client| client.set_quota(&path, None)).await
}
