//! The route that signs a browser in.

use super::error::ApiError;
use super::extract::Body;
use super::{Api, Reply, Routes};
use crate::ticket::{self, Purpose};
use axum::Json;
use axum::extract::State;
use citius_client::{Status, Token};
use citius_wire::Role;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use utoipa::ToSchema;
use utoipa_axum::routes;

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(create_session))
}

/// One of the two ways to sign in.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Credential {
    /// The code in a link of `citius local` or `citius ui`. It works once.
    code: Option<String>,
    /// The content of the file `token` or `client-token` in the home of the master.
    token: Option<String>,
}

/// A credential that expires, and works only for this API.
#[derive(Serialize, ToSchema)]
struct Session {
    /// Send it as `Authorization: Bearer TOKEN`.
    token: String,
    /// `administrator` or `client`.
    role: String,
    /// Its end, in milliseconds since 1970.
    expires_ms: u64,
}

/// Starts a session, so that a browser need not keep the token of the cluster.
#[utoipa::path(post, path = "/sessions", tag = "sessions", security(()), request_body = Credential,
    responses((status = OK, body = Session)))]
async fn create_session(State(api): State<Arc<Api>>, Body(credential): Body<Credential>) -> Reply<Json<Session>> {
    let now_ms = crate::now_ms();
    let role = match (credential.code, credential.token) {
        (Some(code), None) => {
            ticket::verify(&api.config.token, Purpose::SignIn(&api.config.http_address), &code, now_ms)
                .filter(|ticket| api.used_codes.lock().redeem(ticket, now_ms))
                .map(|ticket| ticket.role)
                .ok_or("this link was already used or has expired: run `citius ui` to get a new one")
        }
        (None, Some(token)) => Token::from_hex(&token)
            .and_then(|token| api.config.token.role_of(&token))
            .ok_or("this is not the token of the cluster: it is in the file `token` in the home of the master"),
        _ => return Err(ApiError::invalid("send either a code or a token")),
    };
    let role = role.map_err(|message| ApiError::new(Status::Unauthenticated, message))?;
    Ok(Json(Session {
        token: ticket::issue(&api.token_of(role), Purpose::Session, now_ms)?,
        role: if role == Role::Administrator { "administrator" } else { "client" }.to_owned(),
        expires_ms: now_ms + Purpose::Session.lifetime_ms(),
    }))
}
