//! Serves the read-only part of the Hugging Face Hub's API, for programs that load a model by name instead of by path.
//! All answers come from mounted `hf://` under-stores, with the caller's permissions. `docs/models.md` is the guide.
//!
//! - This file derives and checks access tokens.
//! - `route` parses the Hub's URLs.
//! - `snapshot` finds and lists the directory that holds a revision of a repository.
//! - `answers` makes the JSON documents that describe repositories, paths and publishers.
//! - `download` sends a file, and verifies its hash on the way.
//! - `refusal` formats errors so that huggingface_hub raises the right exceptions.

mod answers;
mod download;
mod refusal;
mod route;
mod snapshot;

use crate::access::Access;
use crate::callers::{Caller, Connection};
use crate::calls::Calls;
use crate::error::Error;
use citius_client::Secret;
use http::{HeaderValue, Method, Request, header};
use hyper::body::Incoming;
use refusal::{Refusal, Result};
use route::{Call, Route};
use s3s::{HttpResponse, S3ErrorCode};
use serde_json::{Value, json};
use snapshot::{Depth, Snapshot};
use std::sync::Arc;

/// The URL prefix of the Hub API on an endpoint. It cannot collide with a valid S3 bucket name.
pub const HUB_PATH: &str = "/.hub";
/// The prefix of the tokens for the Hub API. Some clients send a token only if it looks like one of the Hub: `hf_`, and
/// then only letters and digits.
pub const HUB_TOKEN_PREFIX: &str = "hf_citius";
/// The length of a token's last part, which follows the key's id.
const DERIVED_DIGITS: usize = 2 * blake3::OUT_LEN;

/// Derives the value of the `HF_TOKEN` environment variable from an S3 access key. The token is valid for as long as
/// the key. It leaks easily, because programs pass that variable around freely. To limit the damage, it does not reveal
/// the key's secret, and can only read Hugging Face mounts.
pub fn hub_token(key_id: &str, secret: &Secret) -> Secret {
    let derived =
        blake3::Hash::from(blake3::derive_key("Citius 2027 token of the Hub's protocol", secret.expose().as_bytes()));
    format!("{HUB_TOKEN_PREFIX}{key_id}{derived}").into()
}

/// Answers a request. `path` is the rest of its path after [`HUB_PATH`] and a slash.
pub(crate) async fn answer(
    calls: &Calls,
    access: &Access,
    connection: &Connection,
    request: Request<Incoming>,
    path: &str,
) -> HttpResponse {
    let answered = async {
        let caller = authenticate(access, connection, &request).await?;
        calls.pacer.run(caller.account, 1, Box::pin(execute(calls, &caller, request, path))).await
    };
    answered.await.unwrap_or_else(Refusal::into_response)
}

async fn authenticate(access: &Access, connection: &Connection, request: &Request<Incoming>) -> Result<Arc<Caller>> {
    let token =
        request.headers().get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
    let token = token.ok_or(Refusal::WrongToken)?;
    let key_id =
        token.strip_prefix(HUB_TOKEN_PREFIX).and_then(|rest| rest.get(..rest.len().checked_sub(DERIVED_DIGITS)?));
    let key_id = key_id.ok_or(Refusal::WrongToken)?;
    match access.secret_of(key_id).await {
        Ok((secret, key_name)) if hub_token(key_id, &secret) == Secret::from(token) => {
            return Ok(access.callers().find(key_id, key_name, connection, false).await?);
        }
        Ok(_) => {}
        Err(Error::Refused(error)) if *error.code() == S3ErrorCode::InvalidAccessKeyId => {}
        Err(error) => return Err(error.into()),
    }
    access.report_wrong_key(connection.address).await;
    Err(Refusal::WrongToken)
}

async fn execute(calls: &Calls, caller: &Caller, request: Request<Incoming>, path: &str) -> Result<HttpResponse> {
    let is_read = [Method::GET, Method::HEAD].contains(request.method());
    if is_read && path == "api/whoami-v2" {
        let auth = json!({"type": "access_token", "accessToken": {"displayName": "citius", "role": "read"}});
        return Ok(json_response(&json!({"type": "user", "name": caller.user.name, "orgs": [], "auth": auth})));
    }
    if is_read
        && let Some(owner) = path.strip_prefix("api/organizations/").and_then(|rest| rest.strip_suffix("/overview"))
    {
        return Ok(json_response(&answers::publisher(&caller.client, owner).await?));
    }
    let Route { repository, call, path } = Route::parse(path).ok_or(Refusal::UnknownCall)?;
    let has_right_method = if call == Call::PathsInfo { request.method() == Method::POST } else { is_read };
    if !has_right_method {
        return Err(Refusal::UnknownCall);
    }
    let snapshot = Snapshot::find(&caller.client, &repository).await?;
    let document = match call {
        Call::Info => answers::info(&snapshot, &repository).await?,
        Call::Refs => answers::refs(&snapshot).await?,
        Call::PathsInfo => answers::paths_info(&snapshot, request.into_body()).await?,
        Call::Tree => {
            let mut query = request.uri().query().unwrap_or_default().split('&');
            let is_recursive = query.any(|parameter| parameter.eq_ignore_ascii_case("recursive=true"));
            json!(snapshot.tree(&path, if is_recursive { Depth::All } else { Depth::One }).await?)
        }
        Call::Download => return download::answer(calls, &snapshot, &path, &request).await,
    };
    Ok(json_response(&document))
}

fn json_response(document: &Value) -> HttpResponse {
    let mut response = HttpResponse::new(document.to_string().into());
    set_header(&mut response, "content-type", "application/json");
    response
}

fn set_header(response: &mut HttpResponse, name: &'static str, value: &str) {
    let printable = value.replace(|character| !(' '..='~').contains(&character), "?");
    response.headers_mut().insert(name, HeaderValue::try_from(printable).expect("it is printable"));
}
