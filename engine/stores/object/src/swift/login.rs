//! Authentication: version 1 logins of Swift, Keystone version 3, or a given token.
//!
//! A login returns a token and the storage URL that it is for. [`CredentialCache`] keeps both until the token expires
//! or is refused, and makes one login for all concurrent callers. If the login method comes from files ([`Cloud`]), a
//! change of the files also causes a new login.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use async_trait::async_trait;
use bytes::Bytes;
use http::{HeaderValue, Method};
use object_store::client::HttpRequest;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;
use zeroize::Zeroizing;

use super::{
    clouds::Cloud,
    login_method::{LoginMethod, Proof},
};
use crate::key_file::CHECK_INTERVAL;
use citius_store_http::{
    BufferedResponse, CredentialCache, CredentialSource, IssuedCredential, Request, ServiceClient, Signer, rfc3339_ms,
};
use citius_understore::{Error, Idempotency, Operation, Result, Secret};

/// Time before its expiry at which a token is renewed. For a short-lived token, a tenth of its lifetime.
const EXPIRY_MARGIN: Duration = Duration::from_secs(60);
/// Shortest time between two logins after refused tokens.
const LOGIN_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Keystone records revocations in whole seconds. A token that was issued in the same second as a revocation is refused
/// as long as it lives. After a refusal, the next login therefore waits until that second is over.
const REVOCATION_RESOLUTION: Duration = Duration::from_secs(1);

/// The result of a login.
struct Session {
    token: Secret,
    storage_url: String,
}

/// Logs in, and keeps the session until it expires.
pub(super) struct Login {
    /// The files with the login method, if it may change.
    cloud: Option<Arc<Cloud>>,
    /// Time of the last check of the files.
    checked_at: Mutex<Instant>,
    is_unreadable: AtomicBool,
    sessions: CredentialCache<LoginClient>,
    /// Replaces the storage URL of each session, for a container of another account.
    storage_url: Option<String>,
}

impl Login {
    pub(super) fn new(
        login_method: LoginMethod,
        cloud: Option<Cloud>,
        storage_url: Option<&str>,
        web: ServiceClient,
    ) -> Self {
        let sessions = CredentialCache::new(LoginClient { web, login_method: Mutex::new(Arc::new(login_method)) });
        let storage_url = storage_url.map(|url| url.trim_end_matches('/').to_owned());
        let (checked_at, is_unreadable) = (Mutex::new(Instant::now()), AtomicBool::new(false));
        Self { cloud: cloud.map(Arc::new), checked_at, is_unreadable, sessions, storage_url }
    }

    /// The URL of the account, without a trailing slash.
    pub(super) async fn storage_url(&self) -> Result<String> {
        let session = self.session().await?;
        Ok(self.storage_url.as_ref().unwrap_or(&session.storage_url).clone())
    }

    /// Whether another program has logged in, so that a refused token cannot be replaced.
    pub(super) fn is_token_given(&self) -> bool {
        matches!(self.sessions.source().login_method.lock().proof, Proof::Token(_))
    }

    async fn session(&self) -> Result<Arc<Session>> {
        let is_due = self.checked_at.lock().elapsed() >= CHECK_INTERVAL;
        let has_new_method = is_due && self.reload_clouds().await;
        // If the login with the new method fails, the old session remains in use until it expires.
        let session = if has_new_method { self.sessions.refresh().await } else { self.sessions.get().await };
        session.map_err(|error| self.sessions.source().to_error(&error))
    }

    /// Reads the files. Returns whether the login method has changed.
    async fn reload_clouds(&self) -> bool {
        let Some(cloud) = self.cloud.clone() else { return false };
        *self.checked_at.lock() = Instant::now();
        let Ok(read) = tokio::task::spawn_blocking(move || cloud.login_method()).await else { return false };
        if let (Err(error), false) = (&read, self.is_unreadable.swap(read.is_err(), Relaxed)) {
            tracing::warn!(%error, "cannot read the clouds files; keeping the old settings");
        }
        let Ok(new) = read.map(Arc::new) else { return false };
        std::mem::replace(&mut *self.sessions.source().login_method.lock(), Arc::clone(&new)) != new
    }
}

/// Sends login requests.
struct LoginClient {
    web: ServiceClient,
    login_method: Mutex<Arc<LoginMethod>>,
}

#[async_trait]
impl CredentialSource for LoginClient {
    type Credential = Session;
    type Failure = Arc<Error>;

    async fn issue(&self) -> Result<IssuedCredential<Session>, Arc<Error>> {
        let login_method = Arc::clone(&self.login_method.lock());
        self.log_in(&login_method).await.map_err(Arc::new)
    }
}

impl LoginClient {
    /// A copy of a login's error, because all callers that waited for the login get one.
    fn to_error(&self, error: &Error) -> Error {
        let endpoint = self.web.endpoint.clone();
        let web = self.web.advice;
        match error {
            Error::Unreachable { reason, .. } => {
                Error::Unreachable { endpoint, reason: reason.clone(), advice: web.unreachable }
            }
            Error::WrongKeys { reason, .. } => {
                Error::WrongKeys { endpoint, reason: reason.clone(), advice: web.wrong_keys }
            }
            Error::Untrusted { reason, advice, .. } => Error::Untrusted { endpoint, reason: reason.clone(), advice },
            Error::Throttled { reason, retry_after, .. } => {
                Error::Throttled { endpoint, reason: reason.clone(), retry_after: *retry_after }
            }
            Error::WrongRegion { bucket, region, reason, advice } => {
                let bucket = bucket.clone();
                let region = region.clone();
                let reason = reason.clone();
                Error::WrongRegion { bucket, region, reason, advice }
            }
            Error::Store { source, .. } => Error::store(&endpoint, source.to_string()),
            other => Error::store(&endpoint, other.to_string()),
        }
    }

    async fn log_in(&self, LoginMethod { url, proof }: &LoginMethod) -> Result<IssuedCredential<Session>> {
        match proof {
            Proof::Key { user, key } => self.log_in_by_v1(url, user, key).await,
            Proof::Keystone { body, region, interface } => {
                self.log_in_by_keystone(url, body, region.as_deref(), interface).await
            }
            Proof::Token(token) => Ok(session(token.clone(), url, None)),
        }
    }

    async fn log_in_by_v1(&self, url: &str, user: &Secret, key: &Secret) -> Result<IssuedCredential<Session>> {
        let answer = self.send(url, &[("x-auth-user", user.expose()), ("x-auth-key", key.expose())], None).await?;
        let said = |name: &str| answer.header(name).filter(|value| !value.is_empty());
        let (Some(token), Some(storage_url)) =
            (said("x-auth-token").or(said("x-storage-token")), said("x-storage-url"))
        else {
            return Err(Error::store(&self.web.endpoint, "it answered the login without a token and a storage URL"));
        };
        let lifetime = said("x-auth-token-expires").and_then(|seconds| seconds.parse().ok()).map(Duration::from_secs);
        Ok(session(Secret::new(token), storage_url, lifetime))
    }

    async fn log_in_by_keystone(
        &self,
        url: &str,
        body: &Secret,
        region: Option<&str>,
        interface: &str,
    ) -> Result<IssuedCredential<Session>> {
        let headers = [("content-type", "application/json"), ("accept", "application/json")];
        let answer = self.send(&format!("{url}/auth/tokens"), &headers, Some(body)).await?;
        let token = answer
            .header("x-subject-token")
            .ok_or_else(|| Error::store(&self.web.endpoint, "Keystone answered the login without a token"))?;
        let document: TokenDocument =
            serde_json::from_slice(&answer.body).map_err(|error| Error::store(&self.web.endpoint, error))?;
        let storage_url = document.token.storage_url(region, interface).map_err(|reason| {
            let advice = self.web.advice.wrong_region;
            let region = region.unwrap_or("any").to_owned();
            Error::WrongRegion { bucket: "object-store".into(), region, reason, advice }
        })?;
        let now_ms = chrono::Utc::now().timestamp_millis();
        let left_ms = rfc3339_ms(&document.token.expires_at) - now_ms;
        let lifetime = u64::try_from(left_ms).ok().map(Duration::from_millis);
        Ok(session(Secret::new(token), storage_url, lifetime))
    }

    /// Sends a login, and returns its answer if it is accepted.
    async fn send(&self, url: &str, headers: &[(&str, &str)], body: Option<&Secret>) -> Result<BufferedResponse> {
        let request = Request {
            method: if body.is_some() { Method::POST } else { Method::GET },
            url: url.to_owned(),
            headers,
            content: Vec::from_iter(body.map(|body| Bytes::from_owner(Zeroizing::new(body.expose().to_owned())))),
            copies: 0,
            shown: &self.web.endpoint,
            operation: Operation::Stat,
            idempotency: Idempotency::Idempotent,
        };
        let answer = self.web.send(&request).await?;
        let (endpoint, advice, status) = (self.web.endpoint.clone(), self.web.advice, answer.status.as_u16());
        let said = keystone_message(&answer);
        let reason = format!("HTTP {status} {}", said.as_deref().unwrap_or_default()).trim_end().to_owned();
        let unreachable =
            |reason| Error::Unreachable { endpoint: endpoint.clone(), reason, advice: advice.unreachable };
        // Keystone answers 404 for a deleted application credential. Another server's 404 has no error document of Keystone.
        let is_application = body.is_some_and(|body| body.expose().contains(r#"["application_credential"]"#));
        Err(match status {
            200..300 => return Ok(answer),
            404 if is_application && said.is_some() => Error::WrongKeys { endpoint, reason, advice: advice.wrong_keys },
            401 | 403 => Error::WrongKeys { endpoint, reason, advice: advice.wrong_keys },
            404 | 405 => unreachable(format!("no login service at this address: {reason}")),
            429 | 500.. => unreachable(format!("it answered a login with {reason}")),
            _ => Error::store(&endpoint, format!("it answered a login with {reason}")),
        })
    }
}

#[async_trait]
impl Signer for Login {
    async fn sign(&self, request: &mut HttpRequest, _content: &[Bytes]) -> Result<()> {
        let session = self.session().await?;
        let mut token =
            HeaderValue::try_from(session.token.expose()).map_err(|error| Error::store("the token", error))?;
        token.set_sensitive(true);
        request.headers_mut().insert("x-auth-token", token);
        Ok(())
    }

    async fn find_keys(&self) -> Result<()> {
        self.session().await.map(drop)
    }

    async fn renew(&self, signed: Instant) -> Result<bool> {
        let is_keystone = match self.sessions.source().login_method.lock().proof {
            Proof::Token(_) => return Ok(false),
            Proof::Key { .. } => false,
            Proof::Keystone { .. } => true,
        };
        let has_new_method = self.reload_clouds().await;
        let refused = self.sessions.issued_at();
        // The session is newer than the request's signature, so the refused token was an earlier one.
        if !has_new_method && refused.is_some_and(|since| since.into_std() > signed) {
            return Ok(true);
        }
        let age = refused.map_or(LOGIN_INTERVAL_MIN, |since| since.elapsed());
        tokio::time::sleep(if is_keystone { REVOCATION_RESOLUTION } else { LOGIN_INTERVAL_MIN.saturating_sub(age) })
            .await;
        // Discard only the refused session. Other requests were refused too, and one of them may already have logged in
        // again.
        self.sessions.discard(refused);
        self.session().await.map(|_| true)
    }
}

fn session(token: Secret, storage_url: &str, left: Option<Duration>) -> IssuedCredential<Session> {
    let session = Session { token, storage_url: storage_url.trim_end_matches('/').to_owned() };
    let margin = left.map_or(EXPIRY_MARGIN, |left| EXPIRY_MARGIN.min(left / 10));
    IssuedCredential { credential: Arc::new(session), lifetime: left, margin }
}

#[derive(Deserialize)]
struct TokenDocument {
    token: TokenBody,
}

#[derive(Deserialize)]
struct TokenBody {
    #[serde(default)]
    expires_at: String,
    #[serde(default)]
    catalog: Vec<Service>,
}

#[derive(Deserialize)]
struct Service {
    #[serde(rename = "type")]
    kind: String,
    #[serde(default)]
    endpoints: Vec<Endpoint>,
}

#[derive(Deserialize)]
struct Endpoint {
    interface: String,
    /// The old name of `region_id`.
    #[serde(default)]
    region: Option<String>,
    #[serde(default)]
    region_id: Option<String>,
    url: String,
}

impl Endpoint {
    fn region(&self) -> Option<&str> {
        self.region_id.as_deref().or(self.region.as_deref())
    }
}

impl TokenBody {
    /// The URL of the object store in the catalog. The error says which others exist.
    fn storage_url(&self, region: Option<&str>, interface: &str) -> Result<&str, String> {
        if self.catalog.is_empty() {
            return Err("the token is of no project, so it has no service catalog".to_owned());
        }
        let stores = self.catalog.iter().filter(|service| service.kind == "object-store");
        let endpoints: Vec<&Endpoint> =
            stores.flat_map(|service| &service.endpoints).filter(|endpoint| endpoint.interface == interface).collect();
        let of_region = |endpoint: &&&Endpoint| region.is_none_or(|region| endpoint.region() == Some(region));
        let mut found = endpoints.iter().filter(of_region);
        let regions = || {
            let mut regions: Vec<_> = endpoints.iter().filter_map(|endpoint| endpoint.region()).collect();
            regions.dedup();
            regions.join(", ")
        };
        // Like keystoneauth, take the first of several endpoints in one region. No option could choose among them.
        let first = found.next();
        let elsewhere = found.find(|other| first.is_some_and(|first| first.region() != other.region()));
        match (first, elsewhere) {
            (Some(first), None) => Ok(&first.url),
            (Some(_), Some(_)) => Err(format!("it exists in the regions {}; choose one", regions())),
            (None, _) if endpoints.is_empty() => Err(format!("the catalog has no {interface} object store")),
            (None, _) => Err(format!("it exists in the regions {}", regions())),
        }
    }
}

fn keystone_message(answer: &BufferedResponse) -> Option<String> {
    let document: Value = serde_json::from_str(answer.text()?).ok()?;
    Some(document.get("error")?.get("message")?.as_str()?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body(endpoints: &[(&str, Option<&str>, &str)]) -> TokenBody {
        let endpoint = |(interface, region, url): &(&str, Option<&str>, &str)| Endpoint {
            interface: (*interface).to_owned(),
            region: region.map(str::to_owned),
            region_id: None,
            url: (*url).to_owned(),
        };
        let endpoints = endpoints.iter().map(endpoint).collect();
        let others = Service { kind: "compute".into(), endpoints: Vec::new() };
        let catalog = vec![others, Service { kind: "object-store".into(), endpoints }];
        TokenBody { expires_at: String::new(), catalog }
    }

    #[test]
    fn finds_storage_url_by_region_and_interface() {
        let two = body(&[("public", Some("A"), "a"), ("internal", Some("A"), "i"), ("public", Some("B"), "b")]);
        assert_eq!(two.storage_url(Some("B"), "public"), Ok("b"));
        assert_eq!(two.storage_url(None, "internal"), Ok("i"));
        assert!(two.storage_url(None, "public").unwrap_err().contains("A, B"));
        assert!(two.storage_url(Some("C"), "public").unwrap_err().contains("A, B"));
        assert!(two.storage_url(None, "admin").unwrap_err().contains("no admin object store"));
        let twice = body(&[("public", Some("A"), "a"), ("public", Some("A"), "b")]);
        assert_eq!(twice.storage_url(Some("A"), "public"), Ok("a"));
        let none = TokenBody { expires_at: String::new(), catalog: Vec::new() };
        assert!(none.storage_url(None, "public").unwrap_err().contains("no project"));
    }
}
