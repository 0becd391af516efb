//! The route that signs a browser in.

use super::error::ApiError;
use super::extract::{Body, Caller};
use super::{Api, Reply, Routes};
use crate::ticket::{self, Purpose};
use axum::Json;
use axum::extract::State;
use axum::http::Extensions;
use citius_client::{Config, Endpoint, Status, Token, UserRole};
use citius_wire::SignIn;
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
    /// The token of a user, an ID token of OpenID Connect, or the content of the file `token` or `client-token` in the
    /// home of the master.
    token: Option<String>,
}

/// A credential that expires, and works only for this API.
#[derive(Serialize, ToSchema)]
struct Session {
    /// Send it as `Authorization: Bearer TOKEN`.
    token: String,
    /// The role of its user, or `client` for the client token.
    role: String,
    /// Its end, in milliseconds since 1970.
    expires_ms: u64,
}

/// Starts a session, so that a browser need not keep the token of the cluster.
#[utoipa::path(post, path = "/sessions", tag = "sessions", security(()), request_body = Credential,
    responses((status = OK, body = Session)))]
async fn create_session(
    State(api): State<Arc<Api>>,
    extensions: Extensions,
    Body(credential): Body<Credential>,
) -> Reply<Json<Session>> {
    let now_ms = crate::now_ms();
    let address = extensions.get().copied();
    let mut lifetime_ms = Purpose::Session.lifetime_ms();
    let wrong = "this is no valid token of the cluster: one is in the file `token` in the home of the master";
    let token = match (credential.code, credential.token) {
        (Some(code), None) => {
            ticket::verify(&api.config.token, Purpose::SignIn(&api.config.http_address), &code, now_ms)
                .filter(|ticket| api.used_codes.lock().redeem(ticket, now_ms))
                .map(|ticket| ticket.token)
                .ok_or("this link was already used or has expired: run `citius ui` to get a new one")
        }
        (None, Some(text)) if let Some(request) = SignIn::with_id_token(&text) => {
            let endpoint = Endpoint::new(api.config.master.clone(), api.config.token.clone());
            let config = Config { interface: "http", forwarded_for: address, ..Config::default() };
            let signed_in = endpoint.forward_sign_in(&request, &config).await?;
            lifetime_ms = lifetime_ms.min(signed_in.lifetime_ms);
            Token::from_hex(signed_in.token.expose()).ok_or(wrong)
        }
        (None, Some(token)) => {
            Token::from_hex(&token).filter(|token| api.config.token.role_of(token).is_some()).ok_or(wrong)
        }
        _ => return Err(ApiError::invalid("send either a code or a token")),
    };
    let token = token.map_err(|message| ApiError::new(Status::Unauthenticated, message))?;
    let caller = Caller { api, token, expires_ms: now_ms, address, is_change: false, limited_user: None };
    let role = match caller.role().await {
        Err(error) if error.is_unauthenticated() => return Err(ApiError::new(Status::Unauthenticated, wrong)),
        role => role?,
    };
    Ok(Json(Session {
        token: ticket::issue(&caller.token, Purpose::Session, now_ms)?,
        role: role.map_or("client", UserRole::name).to_owned(),
        expires_ms: now_ms + lifetime_ms,
    }))
}
