//! Routes for lineage records. None waits for a command: callers poll the record.

use super::extract::{Body, Caller, Params};
use super::{Reply, Routes};
use crate::Lineage;
use axum::Json;
use axum::http::StatusCode;
use citius_client::{LineageId, LineageSpec};
use serde::Deserialize;
use std::collections::BTreeMap;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(lineages, create_lineage, remove_lineage))
        .routes(routes!(lineage))
        .routes(routes!(recompute_lineage))
}

/// A command to record and run.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewLineage {
    /// The program and its arguments. `{input}`, `{input2}`, `{output}` and so on stand for the paths.
    command: Vec<String>,
    /// The files and directories that it reads.
    #[serde(default)]
    inputs: Vec<String>,
    /// The files and directories that it creates.
    outputs: Vec<String>,
    /// Its environment variables, which all clients can read.
    #[serde(default)]
    environment: BTreeMap<String, String>,
    /// A runner that workers offer. Default: `local`.
    runner: Option<String>,
    /// Whether the same inputs give the same bytes. Default: true.
    deterministic: Option<bool>,
    /// The longest that a recovery may take. Default: 10 minutes.
    recovery_bound_ms: Option<u64>,
    /// The time after which a run is killed. Default: 1 hour.
    time_limit_ms: Option<u64>,
    /// The time for which background checkpointing leaves the outputs alone.
    #[serde(default)]
    checkpoint_delay_ms: u64,
}

/// A lineage record.
#[derive(Deserialize, IntoParams, ToSchema)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct LineageTarget {
    /// Its number.
    id: u64,
}

/// All lineage records, parents before their children.
#[utoipa::path(get, path = "/lineage", tag = "lineage", responses((status = OK, body = [Lineage])))]
async fn lineages(caller: Caller) -> Reply<Json<Vec<Lineage>>> {
    caller.query(|client| Ok(client.lineages()?.into_iter().map(Lineage::from).collect())).await
}

/// One lineage record, with the log of its latest run.
#[utoipa::path(get, path = "/lineage/record", tag = "lineage", params(LineageTarget), responses((status = OK, body = Lineage)))]
async fn lineage(caller: Caller, Params(target): Params<LineageTarget>) -> Reply<Json<Lineage>> {
    caller.query(move |client| Ok(client.lineage(LineageId(target.id))?.into())).await
}

/// Records a command and starts it. Its outputs are safe in the states `memory-only` and `persisted`.
#[utoipa::path(post, path = "/lineage", tag = "lineage", request_body = NewLineage, responses((status = OK, body = Lineage)))]
async fn create_lineage(caller: Caller, Body(new): Body<NewLineage>) -> Reply<Json<Lineage>> {
    let default = LineageSpec::default();
    let spec = LineageSpec {
        command: new.command,
        environment: new.environment.into_iter().collect(),
        inputs: new.inputs,
        outputs: new.outputs,
        runner: new.runner.unwrap_or(default.runner),
        is_deterministic: new.deterministic.unwrap_or(default.is_deterministic),
        recovery_bound_ms: new.recovery_bound_ms.unwrap_or(default.recovery_bound_ms),
        time_limit_ms: new.time_limit_ms.unwrap_or(default.time_limit_ms),
        checkpoint_delay_ms: new.checkpoint_delay_ms,
    };
    caller.query(move |client| Ok(client.lineage_submit(&spec)?.into())).await
}

/// Removes a record and cancels its run. Its outputs stay, and are persisted.
#[utoipa::path(delete, path = "/lineage", tag = "lineage", params(LineageTarget), responses((status = NO_CONTENT)))]
async fn remove_lineage(caller: Caller, Params(target): Params<LineageTarget>) -> Reply<StatusCode> {
    caller.change(move |client| client.lineage_remove(LineageId(target.id))).await
}

/// Starts to recompute the lost outputs of a record, also after a failure.
#[utoipa::path(post, path = "/lineage/recompute", tag = "lineage", request_body = LineageTarget,
    responses((status = NO_CONTENT)))]
async fn recompute_lineage(caller: Caller, Body(target): Body<LineageTarget>) -> Reply<StatusCode> {
    caller.change(move |client| client.lineage_start_recompute(LineageId(target.id))).await
}
