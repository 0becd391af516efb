//! Request checks: the `Host` header and the token.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use citius_wire::{Status, Token};
use serde_json::json;

use super::AppState;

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
    let is_live = |id| state.member.raft.with_state(|it| it.state.token(id, now_ms).is_some());
    if token_of(request.headers(), &state.token).is_some_and(|token| token.id().is_none_or(is_live)) {
        return next.run(request).await;
    }
    let message = "this page requires the token: send `Authorization: Bearer <content of <home>/token>`";
    let mut response = error_response(StatusCode::UNAUTHORIZED, Status::Unauthenticated, message);
    response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    response
}

/// The token of a request, if it is one of this cluster. It may be revoked.
pub(super) fn token_of(headers: &HeaderMap, token: &Token) -> Option<Token> {
    let presented = headers.get(header::AUTHORIZATION);
    let presented = presented.and_then(|value| value.to_str().ok()).and_then(|value| {
        let (scheme, hex) = value.split_once(' ')?;
        scheme.eq_ignore_ascii_case("bearer").then(|| Token::from_hex(hex)).flatten()
    });
    presented.filter(|presented| token.role_of(presented).is_some())
}

/// An error response with a JSON body.
pub(super) fn error_response(code: StatusCode, status: Status, message: &str) -> Response {
    let body = json!({ "error": format!("{status:?}"), "message": message });
    (code, axum::Json(body)).into_response()
}

fn host_of<'a>(headers: &'a HeaderMap, uri: &'a Uri) -> Option<&'a str> {
    let host = uri.authority().map(axum::http::uri::Authority::as_str);
    host.or_else(|| headers.get(header::HOST)?.to_str().ok())
}

fn is_own_host(host: &str, hosts: &[String]) -> bool {
    let name = match host.strip_prefix('[') {
        Some(rest) => return rest.split_once(']').is_some_and(|(address, _)| address.parse::<Ipv6Addr>().is_ok()),
        None => host.rsplit_once(':').map_or(host, |(name, _)| name),
    };
    name.parse::<IpAddr>().is_ok()
        || name.eq_ignore_ascii_case("localhost")
        || hosts.iter().any(|own| own.eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_own_host_names() {
        let hosts = ["node1".to_owned()];
        for own in ["127.0.0.1:80", "127.0.0.1", "localhost:1", "LOCALHOST", "[::1]:9", "node1:5"] {
            assert!(is_own_host(own, &hosts), "{own}");
        }
        for other in ["evil.example", "127.0.0.1.evil.example:80", "[evil]:1", "", "node12", "localhost.evil:1"] {
            assert!(!is_own_host(other, &hosts), "{other}");
        }
    }
}
