//! Routes that manage users and their tokens.

use super::error::ApiError;
use super::extract::{Body, Caller, Params};
use super::{Reply, Routes};
use crate::{IssuedToken, LimitUse, TokenInfo, User};
use axum::Json;
use axum::http::StatusCode;
use citius_client::TokenId;
use serde::Deserialize;
use std::time::Duration;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(whoami))
        .routes(routes!(usage))
        .routes(routes!(users, add_user, set_user, remove_user))
        .routes(routes!(tokens, issue_token, revoke_token))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct UserParams {
    /// The name of the user.
    name: String,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct TokenParams {
    /// The id of the token, not its secret.
    id: String,
}

/// A request to create an access token.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewToken {
    /// The user whom the token authenticates.
    user: String,
    /// A note on what the token is for.
    #[serde(default)]
    note: String,
    /// How long the token is valid, in milliseconds. If omitted, the token lasts until it is revoked.
    lifetime_ms: Option<u64>,
}

/// Returns the user that the caller is authenticated as.
#[utoipa::path(get, path = "/whoami", tag = "users", responses((status = OK, body = User)))]
async fn whoami(caller: Caller) -> Reply<Json<User>> {
    caller.query(|client| Ok(client.whoami()?.into())).await
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct UsageParams {
    /// The user to report on. If omitted, the heaviest users of each limit are reported.
    user: Option<String>,
}

/// Reports per-user usage of the resource limits that all users share. Only administrators see other users' usage.
#[utoipa::path(get, path = "/usage", tag = "users", params(UsageParams), responses((status = OK, body = [LimitUse])))]
async fn usage(caller: Caller, Params(UsageParams { user }): Params<UsageParams>) -> Reply<Json<Vec<LimitUse>>> {
    caller.query(move |client| Ok(client.limit_uses(user.as_deref())?.into_iter().map(LimitUse::from).collect())).await
}

/// Lists all users, sorted by name. For administrators.
#[utoipa::path(get, path = "/users", tag = "users", responses((status = OK, body = [User])))]
async fn users(caller: Caller) -> Reply<Json<Vec<User>>> {
    caller.query(|client| Ok(client.users()?.into_iter().map(User::from).collect())).await
}

/// Adds a user, who has no token yet. For administrators.
#[utoipa::path(post, path = "/users", tag = "users", request_body = User, responses((status = NO_CONTENT)))]
async fn add_user(caller: Caller, Body(user): Body<User>) -> Reply<StatusCode> {
    caller.change(move |client| client.add_user(user.try_into()?)).await
}

/// Replaces all fields of a user. For administrators.
#[utoipa::path(put, path = "/users", tag = "users", request_body = User, responses((status = NO_CONTENT)))]
async fn set_user(caller: Caller, Body(user): Body<User>) -> Reply<StatusCode> {
    caller.change(move |client| client.set_user(user.try_into()?)).await
}

/// Removes a user and revokes their tokens. Their files keep the removed name as owner. For administrators.
#[utoipa::path(delete, path = "/users", tag = "users", params(UserParams), responses((status = NO_CONTENT)))]
async fn remove_user(caller: Caller, Params(UserParams { name }): Params<UserParams>) -> Reply<StatusCode> {
    caller.change(move |client| client.remove_user(&name)).await
}

/// Lists the caller's valid tokens. An administrator gets the tokens of all users.
#[utoipa::path(get, path = "/tokens", tag = "users", responses((status = OK, body = [TokenInfo])))]
async fn tokens(caller: Caller) -> Reply<Json<Vec<TokenInfo>>> {
    caller.query(|client| Ok(client.tokens()?.into_iter().map(TokenInfo::from).collect())).await
}

/// Makes a token for a user. For administrators.
#[utoipa::path(post, path = "/tokens", tag = "users", request_body = NewToken,
    responses((status = OK, body = IssuedToken)))]
async fn issue_token(caller: Caller, Body(new): Body<NewToken>) -> Reply<Json<IssuedToken>> {
    let lifetime = new.lifetime_ms.map(Duration::from_millis);
    caller.query(move |client| Ok(client.issue_token(&new.user, &new.note, lifetime)?.into())).await
}

/// Revokes a token, and so ends its sessions. Only administrators revoke the tokens of others.
#[utoipa::path(delete, path = "/tokens", tag = "users", params(TokenParams), responses((status = NO_CONTENT)))]
async fn revoke_token(caller: Caller, Params(TokenParams { id }): Params<TokenParams>) -> Reply<StatusCode> {
    let id = TokenId::from_hex(&id).ok_or_else(|| ApiError::invalid("the id of a token has 16 hexadecimal digits"))?;
    caller.change(move |client| client.revoke_token(id)).await
}
