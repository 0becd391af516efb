//! Routes that list, add, change, check and remove mounts, and take their change events.

use super::extract::{Body, Caller, Params, Target};
use super::permissions::parse_mode;
use super::{Reply, Routes};
use crate::{Checkup, Mount};
use axum::Json;
use axum::http::StatusCode;
use citius_client::{Attributes, MountOptions, Secret};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(mounts, add_mount, change_mount, remove_mount))
        .routes(routes!(check_mount))
        .routes(routes!(report_events))
}

/// An under-store to mount.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewMount {
    /// The mount point.
    path: String,
    /// A URI such as `s3://bucket/prefix`, or the absolute path of a folder on the servers.
    uri: String,
    /// Options of the under-store, such as `aws_region`.
    #[serde(default)]
    options: BTreeMap<String, String>,
    /// Refuse writes.
    #[serde(default)]
    read_only: bool,
    /// How long cached metadata is used; -1 for ever, -2 automatic. The default depends on the URI.
    sync_interval_ms: Option<i64>,
    /// The owner of its root.
    owner: Option<String>,
    /// The group of its root.
    group: Option<String>,
    /// The mode of its root in octal digits, such as `750`. Without one, the mount is open to every user.
    mode: Option<String>,
}

/// Changes to the settings of a mount.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct MountChange {
    /// The mount point.
    path: String,
    /// Options to set.
    #[serde(default)]
    options: BTreeMap<String, String>,
    /// Options to remove.
    #[serde(default)]
    unset: Vec<String>,
    /// Whether to refuse writes from now on.
    read_only: Option<bool>,
    /// How long cached metadata is used from now on; -1 for ever, -2 automatic.
    sync_interval_ms: Option<i64>,
}

/// A mount to check.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct MountCheck {
    /// The mount point.
    path: String,
    /// Also test writes, in a temporary directory.
    #[serde(default)]
    write: bool,
}

/// All mounts, with latencies and failures of their under-stores.
#[utoipa::path(get, path = "/mounts", tag = "mounts", responses((status = OK, body = [Mount])))]
async fn mounts(caller: Caller) -> Reply<Json<Vec<Mount>>> {
    caller.query(crate::mounts).await
}

/// Checks an under-store and mounts it. For administrators.
#[utoipa::path(post, path = "/mounts", tag = "mounts", request_body = NewMount, responses((status = OK, body = Mount)))]
async fn add_mount(caller: Caller, Body(mount): Body<NewMount>) -> Reply<Json<Mount>> {
    let NewMount { path, uri, options, read_only, sync_interval_ms, owner, group, mode } = mount;
    let permissions = Attributes { owner, group, ..Attributes::of_mode(mode.as_deref().map(parse_mode).transpose()?) };
    let options = MountOptions { options: secrets(options), read_only, sync_interval_ms, permissions };
    caller.query(move |client| Ok(client.mount_add(&path, &uri, options)?.into())).await
}

/// Changes settings of a mount, if the under-store works with them. For administrators.
#[utoipa::path(patch, path = "/mounts", tag = "mounts", request_body = MountChange,
    responses((status = OK, body = Mount)))]
async fn change_mount(caller: Caller, Body(change): Body<MountChange>) -> Reply<Json<Mount>> {
    let MountChange { path, options, unset, read_only, sync_interval_ms } = change;
    let change = citius_client::MountChange { options: secrets(options), unset, read_only, sync_interval_ms };
    caller.query(move |client| Ok(client.mount_set(&path, change)?.into())).await
}

/// Removes a mount. The files stay in the under-store. For administrators.
#[utoipa::path(delete, path = "/mounts", tag = "mounts", params(Target), responses((status = NO_CONTENT)))]
async fn remove_mount(caller: Caller, Params(target): Params<Target>) -> Reply<StatusCode> {
    caller.change(move |client| client.mount_remove(&target.path)).await
}

/// Tests the under-store of a mount step by step. A failed step is a result, not an error.
#[utoipa::path(post, path = "/mounts/check", tag = "mounts", request_body = MountCheck,
    responses((status = OK, body = Checkup)))]
async fn check_mount(caller: Caller, Body(check): Body<MountCheck>) -> Reply<Json<Checkup>> {
    caller.query(move |client| Ok(client.mount_check(&check.path, check.write)?.into())).await
}

fn secrets(options: BTreeMap<String, String>) -> Vec<(String, Secret)> {
    options.into_iter().map(|(name, value)| (name, value.into())).collect()
}

/// The mount that events are for.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct WebhookParams {
    /// The mount point.
    pub(super) path: String,
    /// Replaces the token: see `citius mount webhook`.
    pub(super) ticket: Option<String>,
}

/// Takes change events in the format of S3, Google Pub/Sub or Azure Event Grid, and answers when no client has their
/// paths cached.
#[utoipa::path(post, path = "/mounts/events", tag = "mounts", params(WebhookParams), request_body = Value,
    responses((status = OK, body = Object)))]
async fn report_events(
    caller: Caller,
    Params(params): Params<WebhookParams>,
    Body(message): Body<Value>,
) -> Reply<Json<Value>> {
    // Event Grid sends events only to a webhook that has echoed this code.
    let reply = message[0]["data"]["validationCode"]
        .as_str()
        .map_or_else(|| json!({}), |code| json!({ "validationResponse": code }));
    caller.query(move |client| client.report_events(&params.path, &message.to_string()).map(|()| reply)).await
}
