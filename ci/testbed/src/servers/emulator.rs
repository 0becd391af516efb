//! Emulates Google Cloud Storage and Alibaba OSS, which have no server to install: a proxy translates their requests
//! for the S3 port of SeaweedFS.
//!
//! | GCS | OSS | S3 |
//! |---|---|---|
//! | `x-goog-copy-source` | `x-oss-copy-source` | `x-amz-copy-source` |
//! | | `x-oss-copy-source-range` | `x-amz-copy-source-range` |
//! | `x-goog-copy-source-if-generation-match` | `x-oss-copy-source-if-match` | `x-amz-copy-source-if-match` |
//! | `x-goog-if-generation-match: 0` | `x-oss-forbid-overwrite: true` | `If-None-Match: *` |
//! | `x-goog-if-generation-match: N` | | `If-Match`, with the etag of generation N |
//! | `x-goog-meta-…` | `x-oss-meta-…` | `x-amz-meta-…` |
//! | | `x-oss-tagging` | `x-amz-tagging` |
//! | `x-goog-generation`, in responses; `<Generation>`, in listings | | `ETag` |
//! | 412 | 409 `FileAlreadyExists`, after `x-oss-forbid-overwrite` | 412 |
//! | `x-goog-hash` of a put or a part, verified | `content-md5`, the same | |
//! | `x-goog-hash`, in responses | `x-oss-hash-crc64ecma` | the digest of the put with this etag, if known |
//!
//! Unknown headers of these services, and conditions that they do not support, are rejected with 501. SeaweedFS would
//! ignore them and do something else; it turns a copy into a put of an empty object, for example.
//!
//! Requests need a valid version 4 signature or, for GCS, the one valid token. The signature is verified over the
//! request as it arrived, with the key that the emulator issued. The verification uses the same code as signing. That
//! code is tested with published examples; this check shows that a request arrives as it was signed.

use std::{collections::HashMap, fmt, io, sync::Arc};

use bytes::Bytes;
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode,
    header::{AUTHORIZATION, CONTENT_LENGTH, ETAG, IF_MATCH, IF_NONE_MATCH},
    request::Parts,
};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use parking_lot::Mutex;

use super::{
    http::{rebase, send},
    http_server::{Body, HttpServer, error_response, forwarded_body, full_body},
    seaweedfs::{Access, SeaweedFs},
    server::{Processes, Server},
    setup,
};
use citius_object_stores::{
    object::{Digest, DigestKind},
    signature::{AccessKeys, GOOG4, OSS4, Scope},
};
use citius_understore::{MountSpec, Secret};

/// Generations that are remembered. A condition on an older one fails.
const GENERATIONS_MAX: usize = 1 << 16;
/// The region of the OSS bucket.
pub(super) const OSS_REGION: &str = "cn-citius";

/// The service that is emulated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// Google Cloud Storage with its XML API.
    Gcs,
    /// Alibaba OSS.
    Oss,
}

impl Dialect {
    fn prefix(self) -> &'static str {
        match self {
            Self::Gcs => "x-goog-",
            Self::Oss => "x-oss-",
        }
    }

    fn scope(self) -> Scope<'static> {
        match self {
            Self::Gcs => Scope { scheme: &GOOG4, region: "auto", root: "" },
            Self::Oss => Scope { scheme: &OSS4, region: OSS_REGION, root: "" },
        }
    }
}

/// A running emulator with one bucket.
#[derive(Debug)]
pub struct Emulator {
    seaweedfs: SeaweedFs,
    proxy: HttpServer,
    translator: Arc<Translator>,
}

impl Emulator {
    /// Starts SeaweedFS and the proxy in front of it.
    ///
    /// # Errors
    /// As [`SeaweedFs::start`].
    pub async fn start(dialect: Dialect) -> io::Result<Self> {
        let seaweedfs = SeaweedFs::start_for(Access::Anonymous).await?;
        let keys = AccessKeys {
            id: Secret::new(setup::random_key()?),
            secret: Secret::new(setup::random_key()?),
            token: None,
        };
        let upstream = seaweedfs.s3().endpoint().to_owned();
        let translator = Arc::new(Translator {
            dialect,
            upstream,
            keys,
            token: setup::random_key()?,
            generations: Mutex::default(),
            digests: Mutex::default(),
        });
        let serving = Arc::clone(&translator);
        let proxy = HttpServer::start(move |request| {
            let translator = Arc::clone(&serving);
            async move { translator.answer(request).await }
        })?;
        Ok(Self { seaweedfs, proxy, translator })
    }

    /// A mount of the bucket or of a prefix in it, with the keys for signatures.
    pub fn mount(&self, prefix: &str) -> MountSpec {
        let (id, secret) = self.keys();
        let spec = self.mount_without_keys(prefix);
        match self.translator.dialect {
            Dialect::Gcs => spec.option("google_hmac_access_id", id).option("google_hmac_secret", secret),
            Dialect::Oss => spec.option("oss_access_key_id", id).option("oss_access_key_secret", secret),
        }
    }

    /// A mount of the bucket or of a prefix in it, without credentials.
    pub fn mount_without_keys(&self, prefix: &str) -> MountSpec {
        let bucket = self.bucket();
        let slash = if prefix.is_empty() { "" } else { "/" };
        match self.translator.dialect {
            Dialect::Gcs => MountSpec::new(format!("gs://{bucket}{slash}{prefix}"))
                .option("google_base_url", self.endpoint())
                .option("google_allow_http", "true"),
            Dialect::Oss => MountSpec::new(format!("oss://{bucket}{slash}{prefix}"))
                .option("oss_endpoint", self.endpoint())
                .option("oss_region", OSS_REGION)
                .option("oss_allow_http", "true"),
        }
    }

    /// The key pair: id and secret.
    pub fn keys(&self) -> (&str, &str) {
        (self.translator.keys.id.expose(), self.translator.keys.secret.expose())
    }

    /// The bearer token that GCS accepts instead of a signature.
    pub fn token(&self) -> &str {
        &self.translator.token
    }

    /// The URL that clients connect to. The bucket is the first component of a path.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.proxy.address)
    }

    /// The service that is emulated.
    pub fn dialect(&self) -> Dialect {
        self.translator.dialect
    }

    /// The name of the bucket.
    pub fn bucket(&self) -> &'static str {
        self.seaweedfs.s3().name()
    }

    /// The version of SeaweedFS.
    pub fn version(&self) -> &str {
        self.seaweedfs.version()
    }

    /// Kills SeaweedFS with SIGKILL and starts it again with the same data. The proxy answers 502 meanwhile.
    ///
    /// # Errors
    /// As [`Emulator::start`].
    pub async fn restart(&mut self) -> io::Result<()> {
        self.seaweedfs.restart().await
    }

    /// Stops SeaweedFS and the proxy.
    ///
    /// # Errors
    /// If one of its processes is still running.
    pub fn stop(self) -> io::Result<()> {
        self.seaweedfs.stop()
    }
}

impl Server for Emulator {
    /// Only SeaweedFS: the proxy is a thread of the test, and waits for a paused SeaweedFS like any client.
    fn processes(&self) -> Processes<'_> {
        self.seaweedfs.processes()
    }
}

struct Translator {
    dialect: Dialect,
    upstream: String,
    keys: AccessKeys,
    token: String,
    generations: Mutex<Generations>,
    /// Digests of puts by the etag of the object. A copy has the same etag.
    digests: Mutex<HashMap<HeaderValue, Digest>>,
}

/// Written by hand because the token must not be shown.
impl fmt::Debug for Translator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Translator")
            .field("dialect", &self.dialect)
            .field("upstream", &self.upstream)
            .finish_non_exhaustive()
    }
}

/// The error response to a request that is not forwarded: status, code and message.
type Refusal = (StatusCode, &'static str, String);

impl Translator {
    async fn answer(&self, request: Request<Incoming>) -> Response<Body> {
        match self.forward(request).await {
            Ok(answer) => answer,
            Err((status, code, text)) => error_response(status, code, &text),
        }
    }

    async fn forward(&self, request: Request<Incoming>) -> Result<Response<Body>, Refusal> {
        let (mut parts, body) = request.into_parts();
        self.authenticate(&parts)?;
        let forbids_overwrite = self.translate_request(&mut parts)?;
        let is_list =
            parts.method == Method::GET && parts.uri.query().is_some_and(|query| query.contains("list-type=2"));
        let bad = |error: io::Error| (StatusCode::BAD_REQUEST, "InvalidURI", error.to_string());
        parts.uri = rebase(&parts.uri, &self.upstream).map_err(bad)?;
        let bad_gateway = |error: String| (StatusCode::BAD_GATEWAY, "Away", error);
        let is_content = parts.method == Method::PUT && !parts.headers.contains_key("x-amz-copy-source");
        let (body, digest) = match is_content {
            true => {
                let content = body.collect().await.map_err(|error| bad_gateway(error.to_string()))?.to_bytes();
                let digest = self.check_content(&mut parts.headers, &content).await?;
                (full_body(content), Some(digest))
            }
            false => (forwarded_body(body), None),
        };
        let mut answer =
            send(Request::from_parts(parts, body)).await.map_err(|error| bad_gateway(error.to_string()))?;
        if let (Some(digest), Some(etag), true) = (digest, answer.headers().get(ETAG), answer.status().is_success()) {
            let mut digests = self.digests.lock();
            // Forgetting is harmless: responses then have no digest.
            if digests.len() == GENERATIONS_MAX {
                digests.clear();
            }
            digests.insert(etag.clone(), digest);
        }
        if forbids_overwrite && answer.status() == StatusCode::PRECONDITION_FAILED {
            return Err((StatusCode::CONFLICT, "FileAlreadyExists", "the object exists already".to_owned()));
        }
        self.translate_response(answer.headers_mut());
        if !is_list || self.dialect != Dialect::Gcs {
            return Ok(answer.map(forwarded_body));
        }
        let (mut parts, body) = answer.into_parts();
        let body = body.collect().await.map_err(|error| bad_gateway(error.to_string()))?.to_bytes();
        parts.headers.remove(CONTENT_LENGTH);
        Ok(Response::from_parts(parts, full_body(self.with_generations(&String::from_utf8_lossy(&body)))))
    }

    /// Checks that the request has a valid signature or the token.
    fn authenticate(&self, parts: &Parts) -> Result<(), Refusal> {
        let authorization = parts.headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let scope = self.dialect.scope();
        let refusal = if authorization.is_empty() {
            (StatusCode::FORBIDDEN, "AccessDenied")
        } else if self.dialect == Dialect::Gcs && authorization.starts_with("Bearer ") {
            if authorization.strip_prefix("Bearer ") == Some(&self.token) {
                return Ok(());
            }
            (StatusCode::UNAUTHORIZED, "AuthenticationRequired")
        } else if !authorization.contains(&format!("Credential={}/", self.keys.id.expose())) {
            (StatusCode::FORBIDDEN, "InvalidAccessKeyId")
        } else if !authorization.contains(&format!("/{}/", scope.region)) {
            (StatusCode::BAD_REQUEST, "InvalidArgument")
        } else if authorization
            != scope.authorization(&parts.method, &parts.uri, &signed_headers(parts, authorization), &self.keys)
        {
            (StatusCode::FORBIDDEN, "SignatureDoesNotMatch")
        } else {
            return Ok(());
        };
        let text = match refusal.1 {
            "InvalidArgument" => "Invalid signing region in Authorization header.",
            _ => "the emulator does not accept these credentials",
        };
        Err((refusal.0, refusal.1, text.to_owned()))
    }

    /// Translates the headers of a request. Returns whether OSS must not overwrite an existing object.
    fn translate_request(&self, parts: &mut Parts) -> Result<bool, Refusal> {
        let unknown = |text: String| Err((StatusCode::NOT_IMPLEMENTED, "NotImplemented", text));
        let headers = &mut parts.headers;
        let is_write = matches!(parts.method, Method::PUT | Method::POST | Method::DELETE);
        if is_write && (headers.contains_key(IF_MATCH) || headers.contains_key(IF_NONE_MATCH)) {
            return unknown("the emulator supports no etags as conditions of writes".to_owned());
        }
        let completes =
            parts.method == Method::POST && parts.uri.query().is_some_and(|query| query.contains("uploadId="));
        let mut forbids_overwrite = false;
        headers.remove(AUTHORIZATION);
        for (name, value) in headers_with_prefix(headers, self.dialect.prefix()) {
            let rest = &name.as_str()[self.dialect.prefix().len()..];
            match (self.dialect, rest) {
                (_, "copy-source") => rename(headers, &name, "x-amz-copy-source"),
                (_, meta) if meta.starts_with("meta-") => rename(headers, &name, &format!("x-amz-{meta}")),
                (Dialect::Oss, "tagging") => rename(headers, &name, "x-amz-tagging"),
                (Dialect::Gcs, "if-generation-match") if !completes => {
                    headers.remove(&name);
                    if value == "0" {
                        headers.insert(IF_NONE_MATCH, HeaderValue::from_static("*"));
                    } else {
                        headers.insert(IF_MATCH, self.etag_of(&value)?);
                    }
                }
                (Dialect::Gcs, "copy-source-if-generation-match") => {
                    headers.remove(&name);
                    headers.insert("x-amz-copy-source-if-match", self.etag_of(&value)?);
                }
                (Dialect::Oss, "copy-source-range") => rename(headers, &name, "x-amz-copy-source-range"),
                (Dialect::Oss, "copy-source-if-match") => rename(headers, &name, "x-amz-copy-source-if-match"),
                (Dialect::Oss, "forbid-overwrite") => {
                    headers.remove(&name);
                    if value == "true" {
                        headers.insert(IF_NONE_MATCH, HeaderValue::from_static("*"));
                        forbids_overwrite = true;
                    }
                }
                // Compared with the content in `check_content`.
                (Dialect::Gcs, "hash") if parts.method == Method::PUT => {}
                // Needed only for the signature.
                (_, "date" | "content-sha256") => drop(headers.remove(&name)),
                _ => return unknown(format!("the emulator does not support the header {name} here")),
            }
        }
        Ok(forbids_overwrite)
    }

    /// Compares the content with the digest in the request, and returns the digest to send with later responses.
    async fn check_content(&self, headers: &mut HeaderMap, content: &Bytes) -> Result<Digest, Refusal> {
        let (name, prefix, kind, kept) = match self.dialect {
            Dialect::Gcs => ("x-goog-hash", "crc32c=", DigestKind::Crc32c, DigestKind::Crc32c),
            Dialect::Oss => ("content-md5", "", DigestKind::Md5, DigestKind::Crc64Xz),
        };
        let content = std::slice::from_ref(content);
        if let Some(sent) = headers.remove(name) {
            let sent = sent.to_str().unwrap_or_default();
            if sent != format!("{prefix}{}", kind.of(content).await.to_base64()) {
                let (code, text) = match self.dialect {
                    Dialect::Gcs => ("BadDigest", "the CRC32C does not match the content"),
                    Dialect::Oss => ("InvalidDigest", "the MD5 does not match the content"),
                };
                return Err((StatusCode::BAD_REQUEST, code, text.to_owned()));
            }
        }
        Ok(kept.of(content).await)
    }

    fn etag_of(&self, generation: &HeaderValue) -> Result<HeaderValue, Refusal> {
        let unknown = || {
            let text = "the object has another generation".to_owned();
            (StatusCode::PRECONDITION_FAILED, "PreconditionFailed", text)
        };
        self.generations.lock().etag(generation).ok_or_else(unknown)
    }

    /// Translates the headers of a response.
    fn translate_response(&self, headers: &mut HeaderMap) {
        for (name, _) in headers_with_prefix(headers, "x-amz-meta-") {
            let renamed = name.as_str().replacen("x-amz-", self.dialect.prefix(), 1);
            rename(headers, &name, &renamed);
        }
        let digest = headers.get(ETAG).and_then(|etag| self.digests.lock().get(etag).copied());
        if let Some(digest) = digest {
            let (name, value) = match self.dialect {
                Dialect::Gcs => ("x-goog-hash", format!("crc32c={}", digest.to_base64())),
                Dialect::Oss => ("x-oss-hash-crc64ecma", digest.to_decimal()),
            };
            let value = HeaderValue::from_str(&value).expect("base 64 and digits are valid in a header");
            headers.insert(HeaderName::from_static(name), value);
        }
        if self.dialect == Dialect::Gcs
            && let Some(etag) = headers.get(ETAG).cloned()
        {
            let generation = self.generations.lock().of(etag);
            headers.insert(HeaderName::from_static("x-goog-generation"), generation);
        }
    }

    /// Adds the generation of each object to a listing, and renames the one element that Google spells differently.
    fn with_generations(&self, list: &str) -> String {
        let mut out = String::new();
        for (at, piece) in list.split("<ETag>").enumerate() {
            if at > 0 {
                let etag = piece.split("</ETag>").next().unwrap_or_default();
                let etag = etag.replace("&quot;", "\"").replace("&#34;", "\"");
                let etag = HeaderValue::from_str(&etag).expect("an etag in a listing is valid in a header");
                let generation = self.generations.lock().of(etag);
                let generation = generation.to_str().expect("a generation is a number");
                out.push_str(&format!("<Generation>{generation}</Generation><ETag>"));
            }
            out.push_str(piece);
        }
        out.replace("<EncodingType>", "<Encoding-Type>").replace("</EncodingType>", "</Encoding-Type>")
    }
}

/// The headers that the signature covers, or all if it names none. Clients add others after signing.
pub(super) fn signed_headers(parts: &Parts, authorization: &str) -> HeaderMap {
    let named = authorization.split_once("SignedHeaders=").and_then(|(_, rest)| rest.split(',').next());
    let is_signed = |name: &HeaderName| named.is_none_or(|named| named.split(';').any(|signed| name == signed));
    let headers = parts.headers.iter().filter(|(name, _)| is_signed(name));
    headers.map(|(name, value)| (name.clone(), value.clone())).collect()
}

fn headers_with_prefix(headers: &HeaderMap, prefix: &str) -> Vec<(HeaderName, HeaderValue)> {
    let headers_with_prefix = headers.iter().filter(|(name, _)| name.as_str().starts_with(prefix));
    headers_with_prefix.map(|(name, value)| (name.clone(), value.clone())).collect()
}

fn rename(headers: &mut HeaderMap, from: &HeaderName, to: &str) {
    let to: HeaderName = to.parse().expect("a renamed header is valid");
    if let Some(value) = headers.remove(from) {
        headers.insert(to, value);
    }
}

/// Maps generation numbers to etags and back.
#[derive(Debug, Default)]
struct Generations {
    numbers: HashMap<HeaderValue, u64>,
    etags: HashMap<u64, HeaderValue>,
    newest: u64,
}

impl Generations {
    fn of(&mut self, etag: HeaderValue) -> HeaderValue {
        if let Some(number) = self.numbers.get(&etag) {
            return HeaderValue::from(*number);
        }
        self.newest += 1;
        if let Some(forgotten) = self.newest.checked_sub(GENERATIONS_MAX as u64)
            && let Some(etag) = self.etags.remove(&forgotten)
        {
            self.numbers.remove(&etag);
        }
        self.numbers.insert(etag.clone(), self.newest);
        self.etags.insert(self.newest, etag);
        HeaderValue::from(self.newest)
    }

    fn etag(&self, number: &HeaderValue) -> Option<HeaderValue> {
        self.etags.get(&number.to_str().ok()?.parse().ok()?).cloned()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// A condition on a forgotten generation must fail and never match the etag of another object.
    #[test]
    fn generations_are_bounded_and_never_reused() {
        let mut generations = Generations::default();
        let etag = |number: usize| HeaderValue::from_str(&format!("\"{number}\"")).unwrap();
        let first = generations.of(etag(0));
        assert_eq!(generations.of(etag(0)), first);
        for number in 1..GENERATIONS_MAX {
            generations.of(etag(number));
        }
        assert_eq!(generations.etag(&first), Some(etag(0)));
        generations.of(etag(GENERATIONS_MAX));
        assert_eq!(generations.etag(&first), None);
        assert_eq!(generations.etags.len(), GENERATIONS_MAX);
        assert_eq!(generations.numbers.len(), GENERATIONS_MAX);
        assert_ne!(generations.of(etag(0)), first);
    }
}
