//! Routes that browse and change the namespace.

use super::error::ApiError;
use super::extract::{Body, Caller, Params, Target};
use super::{Reply, Routes};
use crate::listings::{EntryPage, Order, Scope, Sort};
use crate::{BlockPage, File, Writer};
use axum::Json;
use axum::http::StatusCode;
use citius_client::Client;
use serde::Deserialize;
use std::ops::Range;
use std::sync::Arc;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;

const PAGE_ITEMS_DEFAULT: u32 = 100;
const PAGE_ITEMS_MAX: u32 = 1000;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(entries))
        .routes(routes!(file, delete_file))
        .routes(routes!(blocks))
        .routes(routes!(cached_bytes))
        .routes(routes!(writers))
        .routes(routes!(create_directory))
        .routes(routes!(rename))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct EntriesParams {
    /// The directory.
    path: String,
    /// The `listing` of an earlier page. Without it, or if it has expired, the directory is listed again.
    listing: Option<String>,
    /// Items to skip.
    offset: Option<u32>,
    /// The most items to return.
    #[param(maximum = 1000, default = 100)]
    limit: Option<u32>,
    /// List the names at any depth that contain this text, in any case.
    search: Option<String>,
    /// Return only entries of the listing that contain this text, in any case.
    filter: Option<String>,
    /// The order of the entries.
    #[param(inline)]
    sort: Option<Sort>,
    /// Reverse the order.
    descending: Option<bool>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct BlocksParams {
    /// The file.
    path: String,
    /// Items to skip.
    offset: Option<u32>,
    /// The most items to return.
    #[param(maximum = 1000, default = 100)]
    limit: Option<u32>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct DeleteParams {
    /// The file or directory.
    path: String,
    /// Delete a directory with its contents.
    recursive: Option<bool>,
}

/// A new path for a file or directory, in the same mount.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Rename {
    /// The old path.
    from: String,
    /// The new path.
    to: String,
    /// Replace an existing file.
    #[serde(default)]
    overwrite: bool,
}

/// Files to look up.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Paths {
    /// Their paths.
    #[schema(max_items = 100)]
    paths: Vec<String>,
}

/// The cached bytes of some files.
///
/// The answer has the order of the paths, and null for one that does not exist. Nothing is changed or fetched.
#[utoipa::path(post, path = "/cached-bytes", tag = "files", request_body = Paths, responses((status = OK, body = Vec<Option<u64>>)))]
async fn cached_bytes(caller: Caller, Body(Paths { paths }): Body<Paths>) -> Reply<Json<Vec<Option<u64>>>> {
    // The schema of `Paths` repeats it.
    const PATHS: usize = 100;
    if paths.len() > PATHS {
        return Err(ApiError::invalid(format!("{} paths are too many: at most {PATHS}", paths.len())));
    }
    caller.query(move |client| crate::queries::cached_bytes(client, &paths)).await
}

/// One page of a directory, or of a search below it.
///
/// The first request starts a listing, and returns what it has found within a second, even nothing. The listing grows
/// while pages of it are requested, until `is_complete`.
#[utoipa::path(get, path = "/entries", tag = "files", params(EntriesParams), responses((status = OK, body = EntryPage)))]
async fn entries(caller: Caller, Params(params): Params<EntriesParams>) -> Reply<Json<EntryPage>> {
    let page = page_range(params.offset, params.limit)?;
    let scope =
        Scope { token: caller.token.id(), path: params.path, search: params.search.unwrap_or_default().to_lowercase() };
    let order = Order {
        filter: params.filter.unwrap_or_default().to_lowercase(),
        sort: params.sort.unwrap_or_default(),
        is_descending: params.descending == Some(true),
    };
    let api = Arc::clone(&caller.api);
    let has_all_rights = caller.token.matches(&api.config.token);
    let answer = move |client: &Client| {
        let listing = api.listings.open(client, params.listing.as_deref(), scope)?;
        let page = listing.page(order, page)?;
        if has_all_rights { Ok(page) } else { listing.still_visible(client, page) }
    };
    caller.query(answer).await
}

/// A file or directory, and how much of it is cached.
#[utoipa::path(get, path = "/files", tag = "files", params(Target), responses((status = OK, body = File)))]
async fn file(caller: Caller, Params(Target { path }): Params<Target>) -> Reply<Json<File>> {
    caller.query(move |client| crate::file(client, &path)).await
}

/// Deletes a file or directory, also from its under-store.
#[utoipa::path(delete, path = "/files", tag = "files", params(DeleteParams), responses((status = NO_CONTENT)))]
async fn delete_file(caller: Caller, Params(params): Params<DeleteParams>) -> Reply<StatusCode> {
    caller.change(move |client| client.delete(&params.path, params.recursive == Some(true))).await
}

/// The blocks of a file, with the workers and tiers that hold them.
#[utoipa::path(get, path = "/blocks", tag = "files", params(BlocksParams), responses((status = OK, body = BlockPage)))]
async fn blocks(caller: Caller, Params(params): Params<BlocksParams>) -> Reply<Json<BlockPage>> {
    let page = page_range(params.offset, params.limit)?;
    caller.query(move |client| crate::blocks(client, &params.path, page)).await
}

/// The first 256 files that are being written at or below a path.
#[utoipa::path(get, path = "/writers", tag = "files", params(Target), responses((status = OK, body = [Writer])))]
async fn writers(caller: Caller, Params(Target { path }): Params<Target>) -> Reply<Json<Vec<Writer>>> {
    caller.query(move |client| crate::writers(client, &path)).await
}

/// Creates a directory in an existing one.
#[utoipa::path(post, path = "/directories", tag = "files", request_body = Target, responses((status = NO_CONTENT)))]
async fn create_directory(caller: Caller, Body(Target { path }): Body<Target>) -> Reply<StatusCode> {
    caller.change(move |client| client.mkdir(&path, false)).await
}

/// Renames a file or directory.
#[utoipa::path(post, path = "/rename", tag = "files", request_body = Rename, responses((status = NO_CONTENT)))]
async fn rename(caller: Caller, Body(Rename { from, to, overwrite }): Body<Rename>) -> Reply<StatusCode> {
    caller.change(move |client| client.rename(&from, &to, overwrite)).await
}

fn page_range(offset: Option<u32>, limit: Option<u32>) -> Reply<Range<u32>> {
    match (offset.unwrap_or(0), limit.unwrap_or(PAGE_ITEMS_DEFAULT)) {
        (offset, limit @ ..=PAGE_ITEMS_MAX) => Ok(offset..offset.saturating_add(limit)),
        _ => Err(ApiError::invalid(format!("limit must be at most {PAGE_ITEMS_MAX}: get further pages with offset"))),
    }
}
