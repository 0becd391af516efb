//! Routes that describe the cluster.

use super::extract::{Caller, Params};
use super::{Reply, Routes};
use crate::monitor::Event;
use crate::{Activity, Cluster, Master, Sample, Setting, Tier, Worker};
use axum::Json;
use axum::http::StatusCode;
use axum::response::sse::{self, Sse};
use citius_client::UserRole;
use futures::{Stream, StreamExt, stream};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::routes;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(status))
        .routes(routes!(masters, remove_master))
        .routes(routes!(workers))
        .routes(routes!(tiers))
        .routes(routes!(metrics))
        .routes(routes!(activity))
        .routes(routes!(events))
        .routes(routes!(config))
}

/// The state of the cluster, as `citius cluster --json` prints it.
#[utoipa::path(get, path = "/status", tag = "cluster", responses((status = OK, body = Cluster)))]
async fn status(caller: Caller) -> Reply<Json<Cluster>> {
    caller.query(crate::status).await
}

/// All masters with their roles.
#[utoipa::path(get, path = "/masters", tag = "cluster", responses((status = OK, body = [Master])))]
async fn masters(caller: Caller) -> Reply<Json<Vec<Master>>> {
    caller.query(crate::masters).await
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct MasterParams {
    /// Its address or id.
    master: String,
}

/// Removes a master from the cluster. For administrators.
#[utoipa::path(delete, path = "/masters", tag = "cluster", params(MasterParams), responses((status = NO_CONTENT)))]
async fn remove_master(caller: Caller, Params(params): Params<MasterParams>) -> Reply<StatusCode> {
    caller.change(move |client| crate::remove_master(client, &params.master)).await
}

/// Live workers and recently lost ones, with their devices.
#[utoipa::path(get, path = "/workers", tag = "cluster", responses((status = OK, body = [Worker])))]
async fn workers(caller: Caller) -> Reply<Json<Vec<Worker>>> {
    caller.query(|client| Ok(crate::status(client)?.workers)).await
}

/// Capacity and use of each tier, fastest first.
#[utoipa::path(get, path = "/tiers", tag = "cluster", responses((status = OK, body = [Tier])))]
async fn tiers(caller: Caller) -> Reply<Json<Vec<Tier>>> {
    caller.query(|client| Ok(crate::status(client)?.tiers)).await
}

/// Throughput and hit ratio of each second of the last 15 minutes, oldest first.
#[utoipa::path(get, path = "/metrics", tag = "cluster", responses((status = OK, body = [Sample])))]
async fn metrics(caller: Caller) -> Json<Vec<Sample>> {
    Json(caller.api.monitor.samples())
}

/// The calls of the last seconds, by user, client, mount and directory. Only superusers get those of others.
#[utoipa::path(get, path = "/activity", tag = "cluster", responses((status = OK, body = Activity)))]
async fn activity(caller: Caller) -> Reply<Json<Activity>> {
    caller.query(|client| Ok(client.activity()?.into())).await
}

/// Server-sent events with the state of the cluster, at once and then every second.
///
/// A slow reader skips events. The stream ends when the session expires, or its token is revoked.
#[utoipa::path(get, path = "/events", tag = "cluster",
    responses((status = OK, body = Event, content_type = "text/event-stream")))]
async fn events(caller: Caller) -> Sse<impl Stream<Item = Result<sse::Event, axum::Error>>> {
    let mut events = caller.api.monitor.subscribe();
    let expires_ms = caller.expires_ms;
    // The last sample may be a second old, and miss a change that the caller has just made.
    let first = own_event(&caller, None).await;
    events.mark_unchanged();
    let later = stream::unfold((events, caller), move |(mut events, caller)| async move {
        events.changed().await.ok().filter(|()| crate::now_ms() < expires_ms)?;
        let (shared, sample) = events.borrow_and_update().clone();
        let event = match caller.role().await.ok()? {
            Some(role) if role >= UserRole::Superuser => Ok(sse::Event::default().data(shared)),
            _ => own_event(&caller, sample).await,
        };
        Some((event, (events, caller)))
    });
    Sse::new(stream::iter([first]).chain(later))
}

/// The state of the cluster as the caller may see it: warnings can name files.
async fn own_event(caller: &Caller, sample: Option<Sample>) -> Result<sse::Event, axum::Error> {
    sse::Event::default().json_data(match caller.run(crate::status).await {
        Ok(cluster) => Event::Status { cluster: Box::new(cluster), sample },
        Err(error) => Event::Unavailable { message: error.message },
    })
}

/// The settings of this process, with the source of each value. For administrators.
#[utoipa::path(get, path = "/config", tag = "cluster", responses((status = OK, body = [Setting])))]
async fn config(caller: Caller) -> Reply<Json<Vec<Setting>>> {
    caller.require_administrator().await?;
    Ok(Json(caller.api.config.settings.clone()))
}
