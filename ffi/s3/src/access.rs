//! Access keys, their rights, and the options that requests may have.
//!
//! The token of a user is a key too. Its requests go through a client with that token, so the master checks their rights.
//!
//! Invariant: an option that Citius cannot honour is refused. s3s would pass it on, and the call would report a false success.

use crate::decoder::Exchange;
use crate::error::{Error, Result, refusal};
use crate::limits::{CHANGES_MAX, IDLE_TIMEOUT};
use crate::names::owner;
use crate::payload::ALGORITHMS;
use crate::properties::USER_PREFIX;
use citius_client::{AsyncClient, Config, Endpoint, Secret, Status, Token, TokenId, UserRole};
use citius_wire::{AccessKey, SignIn};
use http::{StatusCode, header};
use lru::LruCache;
use parking_lot::RwLock;
use s3s::S3Result;
use s3s::access::{S3Access, S3AccessContext};
use s3s::auth::{S3Auth, SecretKey};
use std::borrow::Cow;
use std::collections::HashMap;
use std::net::IpAddr;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, Semaphore};

/// A revoked key works for at most this long.
const KEYS_TIMEOUT: Duration = Duration::from_secs(2);
/// Unknown keys make an endpoint ask the master at most this often.
const FETCH_INTERVAL: Duration = Duration::from_millis(50);
/// The beginning of the id of a user's key. The id of the token follows.
const USER_KEY_PREFIX: &str = "CU";
/// Wrong keys that are reported at the same time. Each report takes one of the master's slots for handshakes.
const REPORTS_MAX: usize = 2;
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// Clients that stay connected: one for each user's key and each address that uses it.
const USER_CLIENTS_MAX: NonZeroUsize = NonZeroUsize::new(1024).expect("it is not zero");
/// As in S3.
const PRESIGNED_SECONDS_MAX: u32 = 7 * 86_400;

const PUBLIC_CALLS: [&str; 7] = [
    "GetObject",
    "HeadObject",
    "HeadBucket",
    "GetBucketLocation",
    "ListObjects",
    "ListObjectsV2",
    "ListObjectVersions",
];
const ADMINISTRATIVE_CALLS: [&str; 2] = ["PutBucketCors", "DeleteBucketCors"];
/// boto3 still presigns with signature version 2.
const VERSION_2_CALLS: [&str; 6] =
    ["GetObject", "HeadObject", "PutObject", "UploadPart", "DeleteObject", "ListObjects"];
/// The calls that a request with an unknown subresource is taken for.
const PLAIN_CHANGES: [&str; 5] = ["PutObject", "CopyObject", "DeleteObject", "CreateBucket", "DeleteBucket"];
/// The beginnings of the names of their parameters.
const PLAIN_PARAMETERS: [&str; 7] =
    ["x-", "content-", "cache-control", "awsaccesskeyid", "signature", "expires", "versionid"];
/// The beginnings of headers, after `x-amz-`.
const UNSUPPORTED_OPTIONS: [&str; 6] = [
    "server-side-encryption",
    "copy-source-server-side-encryption",
    "object-lock-",
    "website-redirect-location",
    "write-offset-bytes",
    "rename-source",
];

type Query<'a> = [(Cow<'a, str>, Cow<'a, str>)];

/// A key with a random id and secret.
///
/// # Errors
/// If the system has no random numbers.
pub fn new_key(name: String, is_administrator: bool) -> std::io::Result<AccessKey> {
    let mut random = [0; 32];
    getrandom::fill(&mut random).map_err(|error| std::io::Error::other(error.to_string()))?;
    let digits = blake3::Hash::from_bytes(random).to_hex();
    // As long as those of AWS.
    Ok(AccessKey {
        name,
        id: format!("CK{}", digits[..18].to_uppercase()),
        secret: Secret::from(&digits[24..]),
        is_administrator,
    })
}

/// The key that the token of a user is; `None` for other tokens.
pub fn key_of_user(token: &Token) -> Option<AccessKey> {
    let id = format!("{USER_KEY_PREFIX}{}", token.id()?.to_string().to_uppercase());
    Some(AccessKey { name: id.clone(), id, secret: token.to_hex().into(), is_administrator: false })
}

pub(crate) fn token_id(key_id: &str) -> Option<TokenId> {
    TokenId::from_hex(&key_id.strip_prefix(USER_KEY_PREFIX)?.to_lowercase())
}

/// The client of the user who has signed a request, among the extensions of that request.
#[derive(Clone)]
pub(crate) struct UserClient(pub(crate) AsyncClient);

#[derive(Clone)]
pub(crate) struct Access(Arc<Shared>);

struct Shared {
    client: AsyncClient,
    public_buckets: Vec<String>,
    /// By id, with the time of their request.
    keys: RwLock<Option<(Instant, HashMap<String, AccessKey>)>>,
    fetching: Mutex<()>,
    users: parking_lot::Mutex<LruCache<(TokenId, Option<IpAddr>), AsyncClient>>,
    reports: Semaphore,
    changes: Arc<Semaphore>,
}

impl Access {
    pub(crate) fn new(client: AsyncClient, public_buckets: Vec<String>) -> Self {
        let changes = Arc::new(Semaphore::new(CHANGES_MAX));
        let users = LruCache::sparse(USER_CLIENTS_MAX).into();
        Self(Arc::new(Shared {
            client,
            public_buckets,
            keys: RwLock::default(),
            fetching: Mutex::default(),
            users,
            reports: Semaphore::new(REPORTS_MAX),
            changes,
        }))
    }

    /// Only for a request whose signature is verified.
    async fn client_of(&self, id: TokenId, forwarded_for: Option<IpAddr>) -> Result<AsyncClient> {
        if let Some(client) = self.0.users.lock().get(&(id, forwarded_for)) {
            return Ok(client.clone());
        }
        let Endpoint { master, token, .. } = self.0.client.endpoint();
        let config = Config { forwarded_for, ..self.0.client.config().clone() };
        let client = match Box::pin(AsyncClient::connect(Endpoint::new(master, token.for_user(id)), config)).await {
            Err(error) if error.status() == Status::Unauthenticated => return Err(refusal!(AccessDenied, "{error}")),
            connected => connected?,
        };
        Ok(self.0.users.lock().get_or_insert((id, forwarded_for), || client).clone())
    }

    /// Tells the master if this response refuses a key or a signature. It writes the audit log, and slows an address down that keeps trying.
    pub(crate) async fn report_if_wrong_key(&self, body: &[u8], address: IpAddr) {
        let has_code = |code| String::from_utf8_lossy(body).contains(&format!("<Code>{code}</Code>"));
        if has_code("SignatureDoesNotMatch") || has_code("InvalidAccessKeyId") {
            let config = Config { forwarded_for: Some(address), ..self.0.client.config().clone() };
            let report = async {
                let _turn = self.0.reports.acquire().await;
                self.0.client.endpoint().forward_sign_in(&SignIn::Rejected, &config).await
            };
            // The request is refused whatever comes of it.
            drop(tokio::time::timeout(REPORT_TIMEOUT, report).await);
        }
    }

    async fn read_key<T>(&self, id: &str, read: fn(&AccessKey) -> T) -> Result<T> {
        let now = Instant::now();
        let cached = || self.0.keys.read().as_ref().filter(|(at, _)| now < *at + KEYS_TIMEOUT)?.1.get(id).map(read);
        if let Some(found) = cached() {
            return Ok(found);
        }
        let _fetching = tokio::time::timeout(IDLE_TIMEOUT, self.0.fetching.lock())
            .await
            .map_err(|_| refusal!(ServiceUnavailable, "no master answers"))?;
        let asked_at = self.0.keys.read().as_ref().map(|(at, _)| *at);
        if asked_at.is_none_or(|at| at < now) && cached().is_none() {
            tokio::time::sleep_until(asked_at.map_or(now, |at| at + FETCH_INTERVAL).into()).await;
            let (asked_at, keys) = (Instant::now(), self.0.client.access_keys().await?);
            *self.0.keys.write() = Some((asked_at, keys.into_iter().map(|key| (key.id.clone(), key)).collect()));
        }
        cached()
            .ok_or_else(|| refusal!(InvalidAccessKeyId, "Citius has no such access key: `citius s3 env` prints one"))
    }

    async fn admit(&self, request: &mut S3AccessContext<'_>) -> Result<()> {
        let user = match request.credentials().and_then(|key| token_id(&key.access_key)) {
            Some(id) => Some(self.client_of(id, request.extensions_mut().get().copied()).await?),
            None => None,
        };
        let is_administrator = async |key_id: &str| match &user {
            Some(client) => Ok(client.whoami().await?.role == UserRole::Administrator),
            None => self.read_key(key_id, |key| key.is_administrator).await,
        };
        let (call, bucket) = (request.s3_op().name(), request.s3_path().get_bucket_name());
        match request.credentials() {
            None if PUBLIC_CALLS.contains(&call)
                && self.0.public_buckets.iter().any(|public| Some(public.as_str()) == bucket) => {}
            None => return Err(refusal!(AccessDenied, "the request is not signed: `citius s3 env` prints a key")),
            Some(key) if ADMINISTRATIVE_CALLS.contains(&call) && !is_administrator(&key.access_key).await? => {
                return Err(refusal!(AccessDenied, "{call} needs a key from `citius s3 key add --administrator`"));
            }
            Some(_) => {}
        }
        check_request(request)?;
        if let Some(client) = user {
            request.extensions_mut().insert(UserClient(client));
        }
        if !request.method().is_safe() {
            let turn = tokio::time::timeout(IDLE_TIMEOUT, Arc::clone(&self.0.changes).acquire_owned()).await;
            let Ok(Ok(turn)) = turn else {
                return Err(refusal!(SlowDown, "this endpoint has {CHANGES_MAX} changes in progress"));
            };
            let exchange = Exchange::of(request.extensions_mut());
            exchange.admit(turn, request.s3_op().name(), request.headers());
        }
        Ok(())
    }
}

#[async_trait::async_trait]
impl S3Auth for Access {
    async fn get_secret_key(&self, id: &str) -> S3Result<SecretKey> {
        if let Some(id) = token_id(id) {
            return Ok(self.0.client.endpoint().token.for_user(id).to_hex().into());
        }
        Ok(self.read_key(id, |key| key.secret.expose().into()).await?)
    }
}

#[async_trait::async_trait]
impl S3Access for Access {
    async fn check(&self, request: &mut S3AccessContext<'_>) -> S3Result<()> {
        Ok(self.admit(request).await?)
    }
}

/// The checks that do not depend on the key.
pub(crate) fn check_request(request: &S3AccessContext<'_>) -> Result<()> {
    let query: Vec<_> = url::form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes()).collect();
    check_signature_scope(request, &query)?;
    if request.headers().contains_key(header::CONTENT_RANGE) {
        return Err(refusal!(NotImplemented, "an object is written as a whole, without Content-Range"));
    }
    for (name, value) in request.headers() {
        check_option(name.as_str(), value.to_str().unwrap_or("?"))?;
    }
    for (name, value) in &query {
        let name = name.to_ascii_lowercase();
        check_option(&name, value)?;
        let is_header = name.starts_with(USER_PREFIX) || name == "x-amz-tagging" || name == "x-amz-copy-source";
        let is_unknown = PLAIN_CHANGES.contains(&request.s3_op().name())
            && !PLAIN_PARAMETERS.iter().any(|plain| name.starts_with(plain));
        if is_unknown || is_header && !request.headers().contains_key(&name) {
            return Err(refusal!(NotImplemented, "Citius does not support the parameter {name:?} in this call"));
        }
        if name.starts_with("response-") && request.credentials().is_none() {
            return Err(refusal!(InvalidRequest, "only a signed request can choose the headers of its response"));
        }
        check_version((name == "versionid").then_some(value))?;
    }
    Ok(())
}

/// As in S3, a signature must cover all headers of S3.
fn check_signature_scope(request: &S3AccessContext<'_>, query: &Query<'_>) -> Result<()> {
    let parameter = |wanted| query.iter().find(|(name, _)| name == wanted).map(|(_, value)| &**value);
    let (call, is_version_2) = (request.s3_op().name(), parameter("Signature").is_some());
    if request.credentials().is_none() || call == "PostObject" || is_version_2 && VERSION_2_CALLS.contains(&call) {
        return Ok(());
    }
    let signed = match (
        parameter("X-Amz-Signature"),
        request.headers().get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()),
    ) {
        _ if is_version_2 => None,
        (Some(_), None) => parameter("X-Amz-SignedHeaders"),
        (None, Some(text)) if text.starts_with("AWS4-HMAC-SHA256 ") => {
            text.rsplit_once("SignedHeaders=").and_then(|halves| halves.1.split(',').next())
        }
        _ => None,
    };
    let signed = signed.ok_or_else(|| refusal!(InvalidRequest, "sign this request once, with AWS4-HMAC-SHA256"))?;
    let mut names = request.headers().keys().map(|name| name.as_str()).filter(|name| name.starts_with("x-amz-"));
    match names.find(|name| *name != "x-amz-content-sha256" && signed.split(';').all(|signed| signed != *name)) {
        Some(name) => Err(refusal!(AccessDenied, "the header {name} is not signed")),
        None => Ok(()),
    }
}

/// Checks a header, a parameter or a field of a form.
pub(crate) fn check_option(name: &str, value: &str) -> Result<()> {
    let Some(option) = name.strip_prefix("x-amz-").filter(|_| !value.is_empty()) else { return Ok(()) };
    let is_checksum = |name: &str| ALGORITHMS.iter().any(|algorithm| name.eq_ignore_ascii_case(algorithm.header));
    let is_supported = match option {
        "acl" if matches!(value, "private" | "bucket-owner-full-control") => true,
        _ if option == "acl" || option.starts_with("grant-") => return Err(no_acls()),
        "expires" if !value.parse().is_ok_and(|seconds: u32| seconds <= PRESIGNED_SECONDS_MAX) => {
            return Err(refusal!(AccessDenied, "a presigned URL may be valid for a week"));
        }
        "storage-class" => value == "STANDARD",
        "bucket-object-lock-enabled" => value.eq_ignore_ascii_case("false"),
        "trailer" => is_checksum(value),
        "object-ownership" => value == "BucketOwnerEnforced",
        "expected-bucket-owner" | "source-expected-bucket-owner" => owner().id.is_some_and(|id| id == value),
        "checksum-algorithm" => is_checksum(&format!("x-amz-checksum-{value}")),
        "checksum-mode" | "checksum-type" => true,
        _ if option.starts_with("checksum-") => is_checksum(name),
        _ => !UNSUPPORTED_OPTIONS.iter().any(|unsupported| option.starts_with(unsupported)),
    };
    // The value may be a key.
    if is_supported {
        Ok(())
    } else {
        Err(refusal!(NotImplemented, "Citius does not support this {name:?}: send the request without it"))
    }
}

pub(crate) fn no_acls() -> Error {
    Error::with_code(
        StatusCode::BAD_REQUEST,
        "AccessControlListNotSupported",
        "Citius has no ACLs: --s3-public lets everybody read a bucket",
    )
}

pub(crate) fn check_version(id: Option<&str>) -> Result<()> {
    match id {
        None | Some("null") => Ok(()),
        Some(_) => Err(refusal!(InvalidArgument, "Citius keeps no old versions, so the only version id is null")),
    }
}
