//! Request checks: the `Host` header and the token.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use citius_wire::Status;
use serde_json::json;

use super::AppState;
use super::headers::{host_of, is_own_host, token_of};

/// Refuses requests whose `Host` header does not name this server.
pub(super) async fn check_host(State(state): State<Arc<AppState>>, request: Request, next: Next) -> Response {
    match host_of(request.headers(), request.uri()) {
        Some(host) if is_own_host(host, &state.hosts) => {
            let mut response = next.run(request).await;
            let headers = response.headers_mut();
            headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
            headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
            headers.entry(header::CONTENT_SECURITY_POLICY).or_insert(HeaderValue::from_static("default-src 'none'"));
            response
        }
        Some(_) => {
            let message = "unknown host name: use the address of this server, or start it with --http-host NAME";
            error_response(StatusCode::MISDIRECTED_REQUEST, Status::InvalidArgument, message)
        }
        None => error_response(StatusCode::BAD_REQUEST, Status::InvalidArgument, "the request has no Host header"),
    }
}

/// Refuses requests without the token.
pub(super) async fn check_token(State(state): State<Arc<AppState>>, request: Request, next: Next) -> Response {
    let now_ms = state.member.raft.now_ms();
    let is_live = |id| state.member.raft.with_state(|machine| machine.state.users().token(id, now_ms).is_some());
    if token_of(request.headers(), &state.member.config.token).is_some_and(|token| token.id().is_none_or(is_live)) {
        return next.run(request).await;
    }
    let message = "this page requires the token: send `Authorization: Bearer <content of <home>/token>`";
    let mut response = error_response(StatusCode::UNAUTHORIZED, Status::Unauthenticated, message);
    response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    response
}

/// An error response with a JSON body.
pub(super) fn error_response(code: StatusCode, status: Status, message: &str) -> Response {
    let body = json!({ "error": format!("{status:?}"), "message": message });
    (code, axum::Json(body)).into_response()
}
