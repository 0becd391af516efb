//! The HTTP client of under-stores: it signs, limits, retries and counts requests.
//!
//! ```text
//!  adapter ── Request ─────────▶ ServiceClient: signs ──▶ TrafficClient: limits, retries, counts ──▶ connections
//!          ◀─ BufferedResponse ─ the whole body, of limited length
//!          ◀─ StreamedResponse ─ the head, then the content in pieces
//! ```
//! `object_store` provides only the types of requests and options. Its own requests lack what a namespace needs: keys
//! that end in a slash, listings that continue after a name that it cannot parse, metadata on uploads that several
//! processes share, conditions when an upload is completed, copies that check their source, and lists of unfinished
//! uploads.
//!
//! | file | contents |
//! |---|---|
//! | `client.rs` | makes the connections, also for `object_store` |
//! | `traffic_client.rs` | [`TrafficClient`]: applies the limits and retries of a mount |
//! | `response.rs` | [`BufferedResponse`], [`StreamedResponse`] |
//! | `credential_cache.rs` | [`CredentialCache`]: renews credentials before they expire |
//! | `credentials.rs` | [`CredentialError`], and what credential sources share |
//! | `tls.rs` | trusted certificates, and advice for failed handshakes |
//! | `text.rs` | encodes and parses parts of URLs and headers |

mod client;
mod credential_cache;
mod credentials;
mod response;
#[cfg(test)]
mod tests;
mod text;
mod tls;
mod traffic_client;

use std::{
    error::Error as _,
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

use async_trait::async_trait;
use bytes::Bytes;
use http::{
    HeaderName, HeaderValue, Method,
    header::{CONTENT_LENGTH, LOCATION},
};
use object_store::{
    PutPayload,
    client::{HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse},
};
use url::Url;

pub use self::{
    client::{client, client_builder, proxy_of_environment},
    credential_cache::{CredentialCache, CredentialSource, IssuedCredential},
    credentials::{CredentialError, request_credentials},
    response::{BufferedResponse, Document, StreamedResponse, header_of, length_of},
    text::{STRICT, STRICT_PATH, chain, encode_path, has_dot_segments, http_time_ms, is_false, is_true, rfc3339_ms},
    tls::{CA_FILE, certificates, client_options, tls_advice},
    traffic_client::{TrafficClient, TrafficConnector, retry_after},
};
use citius_understore::{Advice, Call, Error, Failure, Idempotency, Operation, Result, Traffic};
use traffic_client::CopiedBytes;

/// Timeout of one request of a check, with all its attempts. A user is waiting for the result.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why no request is sent for a key with [dot segments](has_dot_segments).
pub const DOT_SEGMENTS: &str =
    "its key contains the segment . or .., which URLs cannot express; use the store's own tools for this object";

/// Authenticates requests.
#[async_trait]
pub trait Signer: Send + Sync {
    /// Signs a request whose body is `content`, or adds a token to it.
    async fn sign(&self, request: &mut HttpRequest, content: &[Bytes]) -> Result<()>;

    /// Checks that there are keys.
    async fn find_keys(&self) -> Result<()>;

    /// Whether a response refuses a request because of its credentials.
    fn is_refused(&self, answer: &BufferedResponse) -> bool {
        answer.status == 401
    }

    /// Called after the credentials of a request that was signed at `signed` were refused. Returns whether there are
    /// others now and the request should be sent again.
    async fn renew(&self, signed: Instant) -> Result<bool> {
        let _ = signed;
        Ok(false)
    }

    /// Called with a failed response to a request that began at `began`. Returns whether the request went to the wrong
    /// place, and would go to another one now. It is then sent again, once.
    async fn is_rerouted(&self, answer: &BufferedResponse, began: Instant) -> bool {
        let _ = (answer, began);
        false
    }
}

/// A client for one server. It has no `Debug` output for its fields, because they lead to the keys.
pub struct ServiceClient {
    http: HttpClient,
    /// Limits, retries and counters of the requests.
    pub traffic: Traffic,
    /// The name of the server in error messages.
    pub endpoint: String,
    /// The next steps for error messages.
    pub advice: &'static Advice,
    /// `None` if requests are not signed.
    signer: Option<Arc<dyn Signer>>,
}

/// A request to a server.
#[derive(Debug)]
pub struct Request<'a> {
    /// The HTTP method.
    pub method: Method,
    /// The encoded URL with its query.
    pub url: String,
    /// Additional headers.
    pub headers: &'a [(&'a str, &'a str)],
    /// The body, in pieces.
    pub content: Vec<Bytes>,
    /// Number of bytes that the server copies before it answers.
    pub copies: u64,
    /// The name of the requested object in error messages.
    pub shown: &'a str,
    /// The kind of operation, for statistics.
    pub operation: Operation,
    /// Whether the request can be repeated if its response was lost.
    pub idempotency: Idempotency,
}

impl ServiceClient {
    /// Creates a client. `http` sends the requests, and `traffic` must be the one that it uses.
    pub fn new(
        http: HttpClient,
        traffic: Traffic,
        endpoint: String,
        advice: &'static Advice,
        signer: Option<Arc<dyn Signer>>,
    ) -> Self {
        Self { http, traffic, endpoint, advice, signer }
    }

    /// Sends a request and returns the whole response, whatever its status.
    pub async fn send(&self, request: &Request<'_>) -> Result<BufferedResponse> {
        let call = self.traffic.call(request.operation, request.idempotency);
        let began = Instant::now();
        let mut may_reroute = true;
        let mut may_renew = true;
        loop {
            // Until the head of the response arrives, `TrafficClient` makes the retries.
            let (head, signed) = self.execute(request, &call).await?;
            match BufferedResponse::read(head).await {
                Ok(answer) if may_reroute && self.is_rerouted(&answer, began).await => may_reroute = false,
                Ok(answer) if may_renew && self.has_renewed_after(&answer, signed).await? => may_renew = false,
                Ok(answer)
                    if request.idempotency == Idempotency::Idempotent
                        && let Some(failure) = answer.transient_failure()
                        && self.traffic.wait_to_retry(&call, failure).await =>
                {
                    let status = answer.status.as_u16();
                    let text = answer.text().unwrap_or_default();
                    tracing::warn!(
                        shown = request.shown,
                        status,
                        text,
                        "sending a request again after a temporary failure"
                    );
                }
                Ok(answer) => return Ok(BufferedResponse { is_only: call.is_first_try(), ..answer }),
                Err(error)
                    if request.idempotency == Idempotency::Idempotent
                        && error.kind() != HttpErrorKind::Decode
                        && self.traffic.wait_to_retry(&call, Failure::Broken).await =>
                {
                    tracing::debug!(%error, shown = request.shown, "sending a request again, because its response was incomplete");
                }
                Err(error) => return Err(self.connection_error(request.shown, error)),
            }
        }
    }

    /// Sends a request that belongs to `call` and returns as soon as the head of the response has arrived. The body of
    /// a failure is read completely.
    pub async fn open(&self, request: &Request<'_>, call: &Call) -> Result<StreamedResponse> {
        let began = Instant::now();
        let (mut head, mut signed) = self.execute(request, call).await?;
        let mut may_reroute = true;
        let mut may_renew = true;
        while !head.status().is_success() {
            let answer =
                BufferedResponse::read(head).await.map_err(|error| self.connection_error(request.shown, error))?;
            if may_reroute && self.is_rerouted(&answer, began).await {
                may_reroute = false;
            } else if may_renew && self.has_renewed_after(&answer, signed).await? {
                may_renew = false;
            } else {
                return Ok(StreamedResponse::Failed(answer));
            }
            (head, signed) = self.execute(request, call).await?;
        }
        StreamedResponse::streaming(head, self.endpoint.clone(), self.advice, request.shown)
    }

    /// Checks that there are keys to sign with.
    pub async fn find_keys(&self) -> Result<()> {
        match &self.signer {
            Some(signer) => signer.find_keys().await,
            None => Ok(()),
        }
    }

    /// Checks for keys with a timeout. If the mount has none, they are requested from the machine's metadata service,
    /// which often does not exist.
    pub async fn check_keys(&self) -> Result<()> {
        let found = tokio::time::timeout(CHECK_TIMEOUT, self.find_keys()).await;
        found.unwrap_or_else(|_| {
            let reason = format!("no credential source answered within {} s", CHECK_TIMEOUT.as_secs());
            Err(Error::MissingKeys { endpoint: self.endpoint.clone(), reason, advice: self.advice.missing_keys })
        })
    }

    /// Waits for a request that is part of a mount check. If it times out, fails with `Unreachable`, whose reason
    /// includes the last connection error.
    pub async fn checked<T>(&self, answer: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::time::timeout(CHECK_TIMEOUT, answer).await.unwrap_or_else(|_| {
            let mut reason = format!("no successful response within {} s", CHECK_TIMEOUT.as_secs());
            let silence = self.traffic.silence_reason();
            if !silence.is_empty() {
                reason = format!("{reason}: {silence}");
            }
            Err(Error::Unreachable { endpoint: self.endpoint.clone(), reason, advice: self.advice.unreachable })
        })
    }

    async fn is_rerouted(&self, answer: &BufferedResponse, began: Instant) -> bool {
        match &self.signer {
            Some(signer) if !answer.status.is_success() => signer.is_rerouted(answer, began).await,
            _ => false,
        }
    }

    /// Whether there are new keys after a response that refused the old ones.
    async fn has_renewed_after(&self, answer: &BufferedResponse, signed: Instant) -> Result<bool> {
        match &self.signer {
            Some(signer) if !answer.status.is_success() && signer.is_refused(answer) => signer.renew(signed).await,
            _ => Ok(false),
        }
    }

    /// Signs and sends a request. Also returns the time just after it was signed.
    async fn execute(&self, request: &Request<'_>, call: &Call) -> Result<(HttpResponse, Instant)> {
        let mut http = self.prepared(request).await?;
        let signed = Instant::now();
        http.extensions_mut().insert(call.clone());
        let answered = self.http.execute(http).await;
        let head = answered.map_err(|error| self.connection_error(request.shown, error))?;
        match redirect_target(&head) {
            Some(place) => Err(Error::Unreachable {
                endpoint: self.endpoint.clone(),
                reason: format!(
                    "it redirects requests to {place}, and Citius does not send keys there; use that endpoint if it is the right one"
                ),
                advice: self.advice.unreachable,
            }),
            None => Ok((head, signed)),
        }
    }

    async fn prepared(&self, request: &Request<'_>) -> Result<HttpRequest> {
        let bad = |error: http::Error| Error::store(request.shown, error);
        if has_dot_segments(request.url.split_once('?').map_or(request.url.as_str(), |(path, _)| path)) {
            return Err(Error::InvalidName { path: request.shown.to_owned(), reason: DOT_SEGMENTS.to_owned() });
        }
        let body = match request.content.as_slice() {
            [] => HttpRequestBody::empty(),
            [whole] => whole.clone().into(),
            pieces => PutPayload::from_iter(pieces.iter().cloned()).into(),
        };
        let mut http =
            http::Request::builder().method(request.method.clone()).uri(&request.url).body(body).map_err(bad)?;
        // Without this header, an empty body would have no length, which Ceph refuses, and a body in pieces would be
        // sent in chunks, which S3 refuses.
        if matches!(*http.method(), Method::PUT | Method::POST) || !request.content.is_empty() {
            let length: usize = request.content.iter().map(Bytes::len).sum();
            http.headers_mut().insert(CONTENT_LENGTH, length.into());
        }
        for (name, value) in request.headers {
            let name = HeaderName::from_bytes(name.as_bytes()).map_err(|error| bad(error.into()))?;
            let value = HeaderValue::from_str(value).map_err(|error| bad(error.into()))?;
            http.headers_mut().insert(name, value);
        }
        http.extensions_mut().insert(CopiedBytes(request.copies));
        if let Some(signer) = &self.signer {
            signer.sign(&mut http, &request.content).await?;
        }
        Ok(http)
    }

    fn connection_error(&self, shown: &str, error: HttpError) -> Error {
        connection_error(&self.endpoint, self.advice, shown, error)
    }
}

/// Omits the fields, because they lead to keys.
impl fmt::Debug for ServiceClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServiceClient").field("endpoint", &self.endpoint).finish_non_exhaustive()
    }
}

/// The server to which a response redirects, without the parts of the URL that may be secret. Returns `None` for
/// responses from S3, which has its own error for a bucket at another endpoint.
fn redirect_target(head: &HttpResponse) -> Option<String> {
    let target = head.headers().get(LOCATION).filter(|_| head.status().is_redirection())?;
    if head.headers().contains_key("x-amz-request-id") {
        return None;
    }
    let url = target.to_str().ok().and_then(|target| Url::parse(target).ok());
    Some(url.map_or_else(|| "another path".to_owned(), |url| url.origin().ascii_serialization()))
}

/// Converts the error of a request without a response.
fn connection_error(endpoint: &str, advice: &Advice, shown: &str, error: HttpError) -> Error {
    // The error's own text is only "HTTP error".
    let reason = error.source().map_or_else(|| error.to_string(), chain);
    let endpoint = endpoint.to_owned();
    match (error.kind(), tls_advice(&reason)) {
        (HttpErrorKind::Connect, Some(advice)) => Error::Untrusted { endpoint, reason, advice },
        (HttpErrorKind::Decode | HttpErrorKind::Unknown, _) => Error::store(shown, error),
        _ => Error::Unreachable { endpoint, reason, advice: advice.unreachable },
    }
}
