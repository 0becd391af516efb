//! Checks the access key of each request, the key's permissions, and the S3 options that the request uses.
//!
//! A user's Citius token also works as an access key. Requests signed with it go through a client with that token, so
//! the master checks their permissions.
//!
//! Invariant: an option that Citius cannot honour is refused. s3s would pass it on, and the call would report a false
//! success.

use crate::callers::{Callers, Connection};
use crate::decoder::Exchange;
use crate::error::{Error, Result, refusal};
use crate::fetched::Fetched;
use crate::names::owner;
use crate::payload::ALGORITHMS;
use crate::properties::{STORAGE_CLASS_DEFAULT, USER_PREFIX};
use citius_client::{AsyncClient, Config, Secret, Status, Token, TokenId, UserRole};
use citius_wire::{AccessKey, SignIn, is_storage_property};
use http::{StatusCode, header};
use s3s::S3Result;
use s3s::access::{S3Access, S3AccessContext};
use s3s::auth::{S3Auth, SecretKey};
use std::borrow::Cow;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Semaphore;

/// The prefix of the access key id for a user's token. The token's id follows it.
const USER_KEY_PREFIX: &str = "CU";
/// The maximum number of failed authentications that are being reported to the master at once. Each report counts
/// against the master's limit on unauthenticated connections.
const REPORTS_MAX: usize = 2;
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
const COUNT_INTERVAL: Duration = Duration::from_secs(1);
/// The longest lifetime of a presigned URL, as in S3.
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
/// The calls that accept signature version 2, with which boto3 still presigns URLs.
const VERSION_2_CALLS: [&str; 6] =
    ["GetObject", "HeadObject", "PutObject", "UploadPart", "DeleteObject", "ListObjects"];
/// The s3s library parses a request with an unknown subresource, such as `DELETE /bucket?unknown`, as one of these
/// calls. They must refuse unknown query parameters, or such a request would destroy data.
const PLAIN_CHANGES: [&str; 5] = ["PutObject", "CopyObject", "DeleteObject", "CreateBucket", "DeleteBucket"];
/// The allowed prefixes of query parameter names for the calls in `PLAIN_CHANGES`.
const PLAIN_PARAMETERS: [&str; 7] =
    ["x-", "content-", "cache-control", "awsaccesskeyid", "signature", "expires", "versionid"];
/// The calls that create an object, and so can give it an encryption and a storage class.
const CREATING_CALLS: [&str; 4] = ["PutObject", "PostObject", "CopyObject", "CreateMultipartUpload"];
/// The calls that can read a version by its id. So can the source of a copy.
const VERSIONED_CALLS: [&str; 3] = ["GetObject", "HeadObject", "GetObjectAttributes"];
/// The id of an object that was written without versioning.
pub(crate) const NULL_VERSION: &str = "null";
/// The prefixes of refused header names, without their leading `x-amz-`.
const UNSUPPORTED_OPTIONS: [&str; 6] = [
    "server-side-encryption-",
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
    // The id and the secret have the same lengths as those of AWS.
    Ok(AccessKey {
        name,
        id: format!("CK{}", digits[..18].to_uppercase()),
        secret: Secret::from(&digits[24..]),
        is_administrator,
    })
}

/// Derives an S3 access key from a user's Citius token. Returns `None` for a token that has no id, such as the cluster
/// token.
pub fn key_of_user(token: &Token) -> Option<AccessKey> {
    let id = format!("{USER_KEY_PREFIX}{}", token.id()?.to_string().to_uppercase());
    Some(AccessKey { name: id.clone(), id, secret: token.to_hex().into(), is_administrator: false })
}

pub(crate) fn token_id(key_id: &str) -> Option<TokenId> {
    TokenId::from_hex(&key_id.strip_prefix(USER_KEY_PREFIX)?.to_lowercase())
}

#[derive(Clone)]
pub(crate) struct Access(Arc<Shared>);

struct Shared {
    client: AsyncClient,
    public_buckets: Vec<String>,
    /// The access keys by id.
    keys: Fetched<HashMap<String, AccessKey>>,
    callers: Callers,
    reports: Semaphore,
    /// The number of failed authentications that could not be reported one by one. The master gets only their count.
    unreported: AtomicU64,
}

/// A guard that counts a failed authentication as unreported when it is dropped. It is held while the failure is
/// reported to the master, and forgotten if the report succeeds. So the failure is counted even if the S3 client hangs
/// up, which cancels the report.
struct Unreported<'a>(&'a AtomicU64);

impl Drop for Unreported<'_> {
    fn drop(&mut self) {
        self.0.fetch_add(1, Relaxed);
    }
}

impl Access {
    pub(crate) fn new(client: AsyncClient, public_buckets: Vec<String>, connections_max: usize) -> Self {
        Self(Arc::new(Shared {
            callers: Callers::new(client.clone(), connections_max),
            client,
            public_buckets,
            keys: Fetched::default(),
            reports: Semaphore::new(REPORTS_MAX),
            unreported: AtomicU64::new(0),
        }))
    }

    pub(crate) fn callers(&self) -> &Callers {
        &self.0.callers
    }

    /// Reports a failed authentication to the master, if this response body rejects an access key or a signature. The
    /// master writes the audit log, and slows down an address that keeps trying.
    pub(crate) async fn report_if_wrong_key(&self, body: &[u8], address: IpAddr) {
        let has_code = |code| String::from_utf8_lossy(body).contains(&format!("<Code>{code}</Code>"));
        if has_code("SignatureDoesNotMatch") || has_code("InvalidAccessKeyId") {
            self.report_wrong_key(address).await;
        }
    }

    pub(crate) async fn report_wrong_key(&self, address: IpAddr) {
        let unreported = Unreported(&self.0.unreported);
        if let Ok(_turn) = tokio::time::timeout(REPORT_TIMEOUT, self.0.reports.acquire()).await
            && self.report(&SignIn::Rejected, Some(address)).await
        {
            core::mem::forget(unreported);
        }
    }

    /// Periodically sends the master the number of failed authentications that were not reported one by one.
    pub(crate) async fn keep_reporting_counts(&self) {
        loop {
            tokio::time::sleep(COUNT_INTERVAL).await;
            let count = self.0.unreported.load(Relaxed);
            if count > 0 && self.report(&SignIn::Unreported(count), None).await {
                self.0.unreported.fetch_sub(count, Relaxed);
            }
        }
    }

    /// Reports failed authentications, and returns whether the master received the report.
    async fn report(&self, request: &SignIn, forwarded_for: Option<IpAddr>) -> bool {
        let config = Config { forwarded_for, timeout: REPORT_TIMEOUT, ..self.0.client.config().clone() };
        let answer = self.0.client.endpoint().forward_sign_in(request, &config).await;
        answer.is_err_and(|error| error.status() == Status::Unauthenticated)
    }

    async fn read_key<T>(&self, id: &str, read: fn(&AccessKey) -> T) -> Result<T> {
        let fetch =
            async { Ok(self.0.client.access_keys().await?.into_iter().map(|key| (key.id.clone(), key)).collect()) };
        let keys = self.0.keys.get(|keys| keys.contains_key(id), fetch).await?;
        keys.get(id)
            .map(read)
            .ok_or_else(|| refusal!(InvalidAccessKeyId, "Citius has no such access key: `citius s3 env` prints one"))
    }

    /// Returns the secret and the name of an access key. A key derived from a user's token has no name.
    pub(crate) async fn secret_of(&self, id: &str) -> Result<(Secret, Option<String>)> {
        match token_id(id) {
            Some(id) => Ok((self.0.client.endpoint().token.for_user(id).to_hex().into(), None)),
            None => self.read_key(id, |key| (key.secret.clone(), Some(key.name.clone()))).await,
        }
    }

    async fn admit(&self, request: &mut S3AccessContext<'_>) -> Result<()> {
        let connection: Arc<Connection> = request.extensions_mut().get().cloned().expect("the server has added it");
        let call = request.s3_op().name();
        let bucket = request.s3_path().get_bucket_name();
        let Some(key_id) = request.credentials().map(|key| &key.access_key) else {
            if PUBLIC_CALLS.contains(&call)
                && self.0.public_buckets.iter().any(|public| Some(public.as_str()) == bucket)
            {
                return check_request(request);
            }
            return Err(refusal!(AccessDenied, "the request is not signed: `citius s3 env` prints a key"));
        };
        let key = match token_id(key_id) {
            Some(_) => None,
            None => Some(self.read_key(key_id, |key| (key.name.clone(), key.is_administrator)).await?),
        };
        let (key_name, is_administrator) = key.unzip();
        let is_change = !request.method().is_safe();
        let caller = self.0.callers.find(key_id, key_name, &connection, is_change).await?;
        if ADMINISTRATIVE_CALLS.contains(&call)
            && (is_administrator == Some(false) || caller.client.whoami().await?.role != UserRole::Administrator)
        {
            return Err(refusal!(AccessDenied, "{call} needs a key from `citius s3 key add --administrator`"));
        }
        check_request(request)?;
        if is_change {
            let path = || {
                format!("/{}/{}", bucket.unwrap_or_default(), request.s3_path().get_object_key().unwrap_or_default())
            };
            let turn = self.0.callers.take_turn(&caller, path).await?;
            let exchange = Exchange::of(request.extensions_mut());
            exchange.admit(turn, Arc::clone(&caller), request.s3_op().name(), request.headers());
        }
        request.extensions_mut().insert(caller);
        Ok(())
    }
}

#[async_trait::async_trait]
impl S3Auth for Access {
    async fn get_secret_key(&self, id: &str) -> S3Result<SecretKey> {
        Ok(self.secret_of(id).await?.0.expose().into())
    }
}

#[async_trait::async_trait]
impl S3Access for Access {
    async fn check(&self, request: &mut S3AccessContext<'_>) -> S3Result<()> {
        Ok(self.admit(request).await?)
    }
}

/// Runs the checks on a request that do not depend on its access key.
pub(crate) fn check_request(request: &S3AccessContext<'_>) -> Result<()> {
    let query: Vec<_> = url::form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes()).collect();
    check_signature_scope(request, &query)?;
    if request.headers().contains_key(header::CONTENT_RANGE) {
        return Err(refusal!(NotImplemented, "an object is written as a whole, without Content-Range"));
    }
    let call = request.s3_op().name();
    for (name, value) in request.headers() {
        let value = value.to_str().unwrap_or("?");
        check_option(name.as_str(), value)?;
        if is_storage_property(name.as_str()) && value != STORAGE_CLASS_DEFAULT && !CREATING_CALLS.contains(&call) {
            return Err(refusal!(
                InvalidArgument,
                "{call} takes no {name}: send it with the request that creates the object"
            ));
        }
    }
    for (name, value) in &query {
        let name = name.to_ascii_lowercase();
        check_option(&name, value)?;
        let is_header = name.starts_with(USER_PREFIX)
            || name == "x-amz-tagging"
            || name == "x-amz-copy-source"
            || is_storage_property(&name) && value != STORAGE_CLASS_DEFAULT;
        let is_unknown = PLAIN_CHANGES.contains(&call) && !PLAIN_PARAMETERS.iter().any(|plain| name.starts_with(plain));
        if is_unknown || is_header && !request.headers().contains_key(&name) {
            return Err(refusal!(NotImplemented, "Citius does not support the parameter {name:?} in this call"));
        }
        if name.starts_with("response-") && request.credentials().is_none() {
            return Err(refusal!(InvalidRequest, "only a signed request can choose the headers of its response"));
        }
        if name == "versionid" && value != NULL_VERSION && !VERSIONED_CALLS.contains(&call) {
            return Err(only_reads_old_versions());
        }
    }
    Ok(())
}

/// Checks that the request has one version 4 signature, which covers all its `x-amz-` headers except
/// `x-amz-content-sha256`, as S3 requires. Anonymous requests, form uploads (`PostObject`) and version 2 presigned URLs
/// for `VERSION_2_CALLS` are exempt.
fn check_signature_scope(request: &S3AccessContext<'_>, query: &Query<'_>) -> Result<()> {
    let parameter = |wanted| query.iter().find(|(name, _)| name == wanted).map(|(_, value)| &**value);
    let call = request.s3_op().name();
    let is_version_2 = parameter("Signature").is_some();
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

/// Refuses an unsupported `x-amz-` option in a header, a query parameter or a form field.
pub(crate) fn check_option(name: &str, value: &str) -> Result<()> {
    let Some(option) = name.strip_prefix("x-amz-").filter(|_| !value.is_empty()) else { return Ok(()) };
    let is_checksum = |name: &str| ALGORITHMS.iter().any(|algorithm| name.eq_ignore_ascii_case(algorithm.header));
    let is_supported = match option {
        "acl" if matches!(value, "private" | "bucket-owner-full-control") => true,
        _ if option == "acl" || option.starts_with("grant-") => return Err(no_acls()),
        "expires" if !value.parse().is_ok_and(|seconds: u32| seconds <= PRESIGNED_SECONDS_MAX) => {
            return Err(refusal!(AccessDenied, "a presigned URL may be valid for a week"));
        }
        "server-side-encryption" => matches!(value, "AES256" | "aws:kms" | "aws:kms:dsse"),
        "server-side-encryption-aws-kms-key-id" | "server-side-encryption-context" => true,
        "server-side-encryption-bucket-key-enabled" => true,
        _ if option.contains("server-side-encryption-customer-") => {
            return Err(refusal!(
                NotImplemented,
                "Citius does not support SSE-C, because it caches content: use SSE-S3 or SSE-KMS"
            ));
        }
        "bucket-object-lock-enabled" => value.eq_ignore_ascii_case("false"),
        "trailer" => is_checksum(value),
        "object-ownership" => value == "BucketOwnerEnforced",
        "expected-bucket-owner" | "source-expected-bucket-owner" => owner().id.is_some_and(|id| id == value),
        "checksum-algorithm" => is_checksum(&format!("x-amz-checksum-{value}")),
        "checksum-mode" | "checksum-type" => true,
        _ if option.starts_with("checksum-") => is_checksum(name),
        _ => !UNSUPPORTED_OPTIONS.iter().any(|unsupported| option.starts_with(unsupported)),
    };
    // Leave the value out of the error message, because it may be an encryption key.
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

pub(crate) fn only_reads_old_versions() -> Error {
    refusal!(InvalidArgument, "Citius can only read old versions: send this request to the bucket itself")
}
