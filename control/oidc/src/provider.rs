//! An OpenID Connect provider that the cluster trusts. Its keys are found by OpenID Connect Discovery, at the first
//! sign-in.
//!
//! Fetching the keys takes two requests, normally once per [`KEYS_INTERVAL`]. Wrong tokens can trigger further fetches,
//! but at most one per [`FETCH_INTERVAL`].

use crate::id_token::{IdToken, Subject};
use citius_wire::{UserRole, read_key_list, read_settings};
use reqwest::{Certificate, Client, Url, redirect::Policy};
use serde_json::Value;
use std::collections::BTreeMap;
use std::error::Error;
use std::fs::File;
use std::io;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::{Mutex, RwLock};
use tokio::time::Instant;

/// How long the provider's signing keys are cached before they are fetched again. A key that the provider has withdrawn
/// is therefore trusted for up to this long. If the fetch fails, the cached keys stay in use until they are as old as
/// [`KEYS_TIMEOUT`].
const KEYS_INTERVAL: Duration = Duration::from_secs(300);
const KEYS_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
const FETCH_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const DOCUMENT_BYTES_MAX: usize = 1 << 20;

type Fetched<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// The configuration of an OpenID Connect provider. Its text form is `issuer=URL,audience=NAME`, followed by optional
/// settings that docs/security.md lists.
#[derive(Clone, Debug)]
pub struct Provider {
    issuer: String,
    audience: String,
    claim: String,
    /// A suffix for the names of this provider's users and groups, so that it cannot impersonate those of another
    /// provider.
    suffix: String,
    role_of_new_users: Option<UserRole>,
    groups_claim: Option<String>,
    ca_file: Option<String>,
    /// A file with the token for fetching the keys, because Kubernetes shows its keys only to its own accounts.
    token_file: Option<String>,
    cache: Arc<KeyCache>,
}

#[derive(Debug, Default)]
struct KeyCache {
    /// The provider's keys, with the time at which they were requested.
    keys: RwLock<Option<(Instant, Vec<Value>)>>,
    /// When the last fetch ended. The lock is held during a fetch.
    fetching: Mutex<Option<Instant>>,
}

/// Why a token is not accepted.
#[derive(Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The token is invalid. The reason is meant for administrators, and quotes nothing from the token.
    Invalid(&'static str),
    /// The keys of its provider cannot be fetched.
    NoKeys,
}

/// Verifies an ID token against the trusted providers, and returns the identity that it proves.
///
/// # Errors
/// Any [`Refusal`].
pub async fn verify(providers: &[Provider], text: &str) -> Result<Subject, Refusal> {
    let token = IdToken::decode(text).ok_or(Refusal::Invalid("the ID token is malformed"))?;
    let provider = providers.iter().find(|provider| token.is_from(&provider.issuer, &provider.audience));
    let provider = provider.ok_or(Refusal::Invalid("no --oidc has the issuer and the audience of the ID token"))?;
    if provider.check_signature(&token, KEYS_INTERVAL).await.is_err() {
        provider.refresh_keys().await;
        provider.check_signature(&token, KEYS_TIMEOUT).await?;
    }
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let mut subject = token.subject(&provider.claim, now).map_err(Refusal::Invalid)?;
    subject.user.push_str(&provider.suffix);
    subject.role_if_new = provider.role_of_new_users;
    let groups_in = |claim| token.groups(claim).map(|name| [name, &provider.suffix].concat()).collect();
    subject.groups = provider.groups_claim.as_deref().map(groups_in);
    Ok(subject)
}

impl Provider {
    async fn check_signature(&self, token: &IdToken<'_>, age_max: Duration) -> Result<(), Refusal> {
        let cached = self.cache.keys.read().await;
        let (_, keys) = cached.as_ref().filter(|(at, _)| at.elapsed() < age_max).ok_or(Refusal::NoKeys)?;
        let is_signed = keys.iter().any(|key| token.is_signed_by(key));
        is_signed.then_some(()).ok_or(Refusal::Invalid("no key of the provider has signed the ID token"))
    }

    /// Fetches the provider's keys again. Concurrent callers share one fetch.
    async fn refresh_keys(&self) {
        let asked = Instant::now();
        let mut ended = self.cache.fetching.lock().await;
        if ended.is_some_and(|at| at > asked) {
            return;
        }
        tokio::time::sleep_until(ended.map_or(asked, |at| at + FETCH_INTERVAL)).await;
        // The time is recorded before the fetch too, so that a cancelled fetch counts towards the rate limit.
        *ended = Some(Instant::now());
        match self.fetch_keys().await {
            Ok(keys) => *self.cache.keys.write().await = Some((asked, keys)),
            Err(error) => tracing::warn!(issuer = self.issuer, error = &*error, "cannot fetch the keys of a provider"),
        }
        *ended = Some(Instant::now());
    }

    async fn fetch_keys(&self) -> Fetched<Vec<Value>> {
        citius_rpc::install_crypto_provider();
        let mut builder = Client::builder().redirect(Policy::none()).timeout(REQUEST_TIMEOUT);
        if let Some(file) = &self.ca_file {
            builder = builder.tls_certs_only(Certificate::from_pem_bundle(&read_file(file, read_key_list).await?)?);
        }
        if is_loopback(&checked_url(&self.issuer)?) {
            builder = builder.no_proxy();
        }
        let client = builder.build()?;
        let base = self.issuer.trim_end_matches('/');
        let discovery = self.get(&client, &format!("{base}/.well-known/openid-configuration")).await?;
        if discovery["issuer"] != self.issuer {
            return Err(format!("it calls itself {}", discovery["issuer"]).into());
        }
        let set = self.get(&client, discovery["jwks_uri"].as_str().ok_or("it names no jwks_uri")?).await?;
        Ok(set["keys"].as_array().ok_or("its jwks_uri has no keys")?.clone())
    }

    async fn get(&self, client: &Client, url: &str) -> Fetched<Value> {
        let mut request = client.get(checked_url(url)?);
        if let Some(file) = &self.token_file {
            request = request.bearer_auth(read_file(file, read_settings).await?.trim());
        }
        let mut response = request.send().await?.error_for_status()?;
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await? {
            body.extend_from_slice(&chunk);
            if body.len() > DOCUMENT_BYTES_MAX {
                return Err(format!("{url} has more than {DOCUMENT_BYTES_MAX} bytes").into());
            }
        }
        Ok(serde_json::from_slice(&body)?)
    }
}

impl FromStr for Provider {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let expected = "expected issuer=URL,audience=NAME, and optionally claim, suffix, create-users, groups-claim, \
                        ca-file and token-file";
        let pairs = text.split(',').map(|pair| pair.split_once('=').filter(|(_, value)| !value.is_empty()));
        let mut settings: BTreeMap<_, _> = pairs.collect::<Option<_>>().ok_or(expected)?;
        let mut take = |name| settings.remove(name).map(str::to_owned);
        let provider = Self {
            issuer: take("issuer").ok_or(expected)?,
            audience: take("audience").ok_or(expected)?,
            claim: take("claim").unwrap_or_else(|| "sub".to_owned()),
            suffix: take("suffix").unwrap_or_default(),
            role_of_new_users: take("create-users").as_deref().map(role_of_new_users).transpose()?,
            groups_claim: take("groups-claim"),
            ca_file: take("ca-file"),
            token_file: take("token-file"),
            cache: Arc::default(),
        };
        checked_url(&provider.issuer)?;
        for file in provider.ca_file.iter().chain(&provider.token_file) {
            File::open(file).and_then(read_key_list).map_err(|error| format!("cannot read {file}: {error}"))?;
        }
        settings.keys().next().map_or(Ok(provider), |name| Err(format!("unknown setting {name}: {expected}")))
    }
}

/// Parses the role for automatically created users. It must be below superuser, which only an administrator may grant.
fn role_of_new_users(name: &str) -> Result<UserRole, String> {
    let role = UserRole::ALL.into_iter().find(|role| role.name() == name && *role < UserRole::Superuser);
    role.ok_or_else(|| "create-users takes the role of new users: monitor, reader or writer".to_owned())
}

/// Parses a URL that must use HTTPS unless it is on loopback, because keys that cross a network without TLS could be
/// replaced.
fn checked_url(text: &str) -> Result<Url, String> {
    let url = Url::parse(text).ok().filter(|url| url.scheme() == "https" || url.scheme() == "http" && is_loopback(url));
    url.ok_or_else(|| format!("{text} is no URL that begins with https://"))
}

fn is_loopback(url: &Url) -> bool {
    matches!(url.host_str(), Some("127.0.0.1" | "[::1]" | "localhost"))
}

async fn read_file<T: Send + 'static>(path: &str, read: fn(File) -> io::Result<T>) -> Fetched<T> {
    let file = path.to_owned();
    let content = tokio::task::spawn_blocking(move || File::open(file).and_then(read)).await?;
    Ok(content.map_err(|error| format!("cannot read {path}: {error}"))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistakes_in_the_settings_are_named() {
        for (text, words) in [
            ("issuer=https://id.example", "expected issuer=URL,audience=NAME"),
            ("issuer=http://id.example,audience=a", "https://"),
            ("issuer=https://id.example,audience=a,clam=b", "unknown setting clam"),
            ("issuer=https://id.example,audience=a,ca-file=missing", "cannot read missing"),
        ] {
            assert!(text.parse::<Provider>().unwrap_err().contains(words), "{text}");
        }
    }
}
