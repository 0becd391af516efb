//! Fuzzes the master's HTTP header checks and API routes: tokens, sessions, tickets, sign-in codes and the paths of the
//! web UI. No input has a valid credential, so only requests for public pages may succeed.
//!
//! The lines of an input are the method, the target, `Host`, `Authorization` and the body. `s3_request` covers the
//! syntax of HTTP.
#![no_main]

mod corpus;
#[path = "../../../control/master/src/http/headers.rs"]
mod headers;

use axum::Router;
use axum::body::Body;
use axum::http::{Request, header};
use citius_api::{Api, ApiConfig};
use citius_wire::{Token, TokenId};
use std::sync::{Arc, LazyLock};
use tokio::runtime::{Builder, Runtime};
use tower::ServiceExt as _;

/// The cluster's token. It is derived by hashing, because a fuzzer would guess a token of one repeated byte.
static TOKEN: LazyLock<Token> = LazyLock::new(|| Token([1; 32]).for_clients());
static RUNTIME: LazyLock<Runtime> = LazyLock::new(runtime);
static SERVER: LazyLock<(Arc<Api>, Router)> = LazyLock::new(|| {
    // The API spawns a background task that samples the cluster. Start the API on a throwaway runtime, so that this
    // task ends when the runtime is dropped.
    let unused = runtime();
    let _entered = unused.enter();
    let api = Api::start(ApiConfig {
        master: "127.0.0.1:1".to_owned(),
        http_address: "127.0.0.1:2".to_owned(),
        token: TOKEN.clone(),
        settings: Vec::new(),
        site_dir: None,
    });
    (Arc::clone(&api), api.router())
});

libfuzzer_sys::fuzz_target!(init: corpus::seed(samples()), |input: &[u8]| {
    let Some((head, body)) = request(input).map(Request::into_parts) else { return };
    let host = headers::host_of(&head.headers, &head.uri);
    std::hint::black_box(host.map(|host| headers::is_own_host(host, &["node1".to_owned()])));
    let (api, router) = &*SERVER;
    assert!(headers::token_of(&head.headers, &TOKEN).is_none() && api.token_of(&head).is_none());
    let is_public = matches!(head.uri.path(), "/" | "/api/v1/openapi.json") || head.uri.path().starts_with("/ui/");
    let Ok(response) = RUNTIME.block_on(async { router.clone().oneshot(Request::from_parts(head, body)).await });
    assert!(response.status().is_client_error() || is_public && response.status().is_success());
});

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_time().build().expect("it needs no thread")
}

fn request(input: &[u8]) -> Option<Request<Body>> {
    let mut lines = input.splitn(5, |byte| *byte == b'\n');
    let mut request = Request::builder().method(lines.next()?).uri(lines.next()?);
    for name in [header::HOST, header::AUTHORIZATION] {
        if let Some(value) = lines.next().filter(|value| !value.is_empty()) {
            request = request.header(name, value);
        }
    }
    request.body(lines.next().unwrap_or_default().to_vec().into()).ok()
}

/// Returns seed requests that carry well-formed credentials of another cluster, wherever the API accepts a credential.
fn samples() -> [String; 7] {
    let token = Token([2; 32]).for_user(TokenId([3; 8])).to_hex();
    let ticket = "0a".repeat(56);
    [
        format!("GET\n/api/v1/status\nnode1:80\nBearer {token}"),
        format!("DELETE\n/api/v1/files?path=/a\n[::1]:80\nBearer {ticket}"),
        format!("GET\n/api/v1/content?path=%2Fa&ticket={ticket}\n127.0.0.1"),
        format!("POST\n/api/v1/mounts/events?path=/a&ticket={ticket}\nlocalhost\n\n[]"),
        format!("POST\n/api/v1/sessions\n\n\n{{\"token\":\"{token}\"}}"),
        format!("POST\n/api/v1/sessions\n\n\n{{\"code\":\"{ticket}\"}}"),
        "GET\nhttp://node1/ui/index.html".to_owned(),
    ]
}
