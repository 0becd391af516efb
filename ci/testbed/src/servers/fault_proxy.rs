//! A proxy in front of an S3 server. It injects random faults into requests and responses: all that a network, a server
//! or an expired token can cause.
//!
//! The server behind it sends no digests. The proxy therefore adds the digest of whole objects to clients that request
//! it, as Amazon S3 does, so that a flipped bit can be detected. It flips no bits in responses without a digest: no
//! client could detect that.
//!
//! Listings of a single directory may be stale, recursive ones never are: deleting or moving a tree relies on a
//! complete listing, which S3 guarantees since December 2020.

use std::{
    collections::{BTreeMap, HashMap},
    error::Error,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::stream;
use http::{
    HeaderMap, HeaderValue, Method, Request, Response, StatusCode,
    header::{CONTENT_LENGTH, CONTENT_RANGE, ETAG, RANGE, TRANSFER_ENCODING},
    request::Parts,
};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use parking_lot::Mutex;

use super::{
    http::{rebase, send},
    http_server::{Body, HttpServer, error_response, full_body},
};
use citius_object_stores::object::DigestKind;

/// Delay of a slow response.
const SLOW_DELAY: Duration = Duration::from_millis(400);
/// How long a connection stays open without a response.
const NO_ANSWER_DELAY: Duration = Duration::from_secs(6);
/// Listings that are remembered, to serve them as stale ones.
const LISTS_MAX: usize = 1024;
/// Bytes by which [`HttpFault::Overlong`] exaggerates the length.
const EXTRA_BYTES: u64 = 7;
const CHECKSUM_MODE: &str = "x-amz-checksum-mode";
const CHECKSUM: &str = "x-amz-checksum-crc64nvme";

/// The fault that is injected into one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum HttpFault {
    /// Not executed: 500.
    Failed,
    /// Executed, but answered with 500.
    FailedAfter,
    /// Not executed: 503 `SlowDown`.
    SlowDown,
    /// Not executed: 429.
    TooMany,
    /// Not executed: 403, because the token has expired.
    Expired,
    /// Not executed: the connection is reset.
    Reset,
    /// Executed, but the connection is reset before the response.
    AnswerLost,
    /// Executed, but there is no response.
    NoAnswer,
    /// Executed, but the first byte of the response is late.
    Slow,
    /// The connection is reset in the middle of the response.
    CutOff,
    /// The response ends early, as if it were complete.
    Truncated,
    /// The response promises more bytes than it contains.
    Overlong,
    /// The response reports another range than was requested.
    WrongRange,
    /// One bit of the content is flipped.
    Damaged,
    /// The response reports a version that does not exist.
    OtherVersion,
    /// The listing is an earlier one of the same directory.
    Stale,
}

impl HttpFault {
    /// Number of kinds.
    pub const KINDS: usize = Self::WEIGHTS.len();

    /// All kinds with their relative frequencies.
    const WEIGHTS: [(Self, u64); 16] = [
        (Self::Failed, 6),
        (Self::FailedAfter, 4),
        (Self::SlowDown, 6),
        (Self::TooMany, 4),
        (Self::Expired, 2),
        (Self::Reset, 5),
        (Self::AnswerLost, 5),
        (Self::NoAnswer, 1),
        (Self::Slow, 4),
        (Self::CutOff, 8),
        (Self::Truncated, 8),
        (Self::Overlong, 8),
        (Self::WrongRange, 6),
        (Self::Damaged, 8),
        (Self::OtherVersion, 8),
        (Self::Stale, 40),
    ];

    /// Whether this fault is possible for such a request.
    fn applies_to(self, kind: &RequestKind) -> bool {
        match self {
            Self::CutOff | Self::Truncated => kind.is_content || kind.is_list,
            Self::Overlong => kind.is_content,
            Self::WrongRange => kind.is_content && kind.is_ranged,
            Self::Damaged => kind.is_content && kind.wants_digest,
            Self::OtherVersion => kind.is_content || kind.is_head,
            Self::Stale => kind.is_list && kind.is_delimited,
            _ => true,
        }
    }
}

/// The properties of a request that decide which faults are possible.
#[derive(Debug)]
struct RequestKind {
    is_content: bool,
    is_ranged: bool,
    wants_digest: bool,
    is_head: bool,
    is_list: bool,
    is_delimited: bool,
}

impl RequestKind {
    fn of(parts: &Parts) -> Self {
        let query = parts.uri.query().unwrap_or_default();
        let is_get = parts.method == Method::GET;
        let is_list = is_get && query.contains("list-type=2");
        Self {
            is_content: is_get && query.is_empty(),
            is_ranged: parts.headers.contains_key(RANGE),
            wants_digest: parts.headers.contains_key(CHECKSUM_MODE),
            is_head: parts.method == Method::HEAD,
            is_list,
            is_delimited: is_list && query.contains("delimiter="),
        }
    }
}

/// A running proxy.
#[derive(Debug)]
pub struct FaultProxy {
    proxy: HttpServer,
    injector: Arc<FaultInjector>,
}

#[derive(Debug)]
struct FaultInjector {
    upstream: String,
    /// Percentage of requests that get a fault.
    percent: AtomicU64,
    random_state: AtomicU64,
    requests: AtomicU64,
    injected: Mutex<BTreeMap<HttpFault, u64>>,
    /// The last listing of each request target.
    lists: Mutex<HashMap<String, Bytes>>,
}

impl FaultProxy {
    /// Starts a proxy in front of the server at `upstream` (`host:port`). It injects no faults until
    /// [`FaultProxy::set_fault_percent`] is called.
    ///
    /// # Errors
    /// If no port can be bound or no thread can be started.
    pub fn start(upstream: &str, seed: u64) -> io::Result<Self> {
        let injector = Arc::new(FaultInjector {
            upstream: upstream.to_owned(),
            percent: AtomicU64::new(0),
            random_state: AtomicU64::new(seed),
            requests: AtomicU64::new(0),
            injected: Mutex::default(),
            lists: Mutex::default(),
        });
        let serving = Arc::clone(&injector);
        let proxy = HttpServer::start(move |request| {
            let injector = Arc::clone(&serving);
            async move { injector.answer(request).await }
        })?;
        Ok(Self { proxy, injector })
    }

    /// The URL that clients connect to.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.proxy.address)
    }

    /// Sets the percentage of requests that get a fault from now on.
    pub fn set_fault_percent(&self, percent: u64) {
        self.injector.percent.store(percent, Relaxed);
    }

    /// Number of injected faults by kind.
    pub fn injected(&self) -> BTreeMap<HttpFault, u64> {
        self.injector.injected.lock().clone()
    }

    /// Number of requests so far.
    pub fn requests(&self) -> u64 {
        self.injector.requests.load(Relaxed)
    }
}

impl FaultInjector {
    /// A random number below `limit`, by SplitMix64 (Steele, Lea and Flood 2014).
    fn random_below(&self, limit: u64) -> u64 {
        const STEP: u64 = 0x9e37_79b9_7f4a_7c15;
        let mut bits = self.random_state.fetch_add(STEP, Relaxed).wrapping_add(STEP);
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (bits ^ (bits >> 31)) % limit
    }

    /// Draws the fault for such a request, if any.
    fn fault(&self, kind: &RequestKind) -> Option<HttpFault> {
        if self.random_below(100) >= self.percent.load(Relaxed) {
            return None;
        }
        let fitting: Vec<_> = HttpFault::WEIGHTS.into_iter().filter(|(fault, _)| fault.applies_to(kind)).collect();
        let mut left = self.random_below(fitting.iter().map(|(_, weight)| weight).sum());
        let drawn = fitting.into_iter().find(|(_, weight)| {
            let is_drawn = left < *weight;
            left = left.saturating_sub(*weight);
            is_drawn
        });
        drawn.map(|(fault, _)| fault)
    }

    /// The response, or `None` to reset the connection.
    async fn answer(&self, request: Request<Incoming>) -> Option<Response<Body>> {
        let number = self.requests.fetch_add(1, Relaxed);
        let (parts, body) = request.into_parts();
        let kind = RequestKind::of(&parts);
        let fault = self.fault(&kind);
        let target = parts.uri.to_string();
        // Reads the whole body, so that the client can receive the response.
        let content = body.collect().await.ok()?.to_bytes();
        let refused = match fault {
            Some(HttpFault::Failed) => Some(refusal(StatusCode::INTERNAL_SERVER_ERROR, "InternalError")),
            Some(HttpFault::SlowDown) => Some(refusal(StatusCode::SERVICE_UNAVAILABLE, "SlowDown")),
            Some(HttpFault::TooMany) => Some(refusal(StatusCode::TOO_MANY_REQUESTS, "TooManyRequests")),
            Some(HttpFault::Expired) => Some(refusal(StatusCode::FORBIDDEN, "ExpiredToken")),
            _ => None,
        };
        if refused.is_some() || fault == Some(HttpFault::Reset) {
            self.count(fault);
            return refused;
        }
        let (head, mut content) = match self.ask(parts, content).await {
            Ok(answer) => answer.into_parts(),
            Err(error) => {
                tracing::error!(%error, request = target, "the server behind the fault proxy did not answer");
                return None;
            }
        };
        let mut answer = Response::from_parts(head, ());
        // The body is complete now and is sent with its length.
        answer.headers_mut().remove(TRANSFER_ENCODING);
        if kind.is_content && kind.wants_digest && answer.status() == StatusCode::OK {
            let digest = DigestKind::Crc64Nvme.of(std::slice::from_ref(&content)).await.to_base64();
            answer.headers_mut().insert(CHECKSUM, HeaderValue::from_str(&digest).ok()?);
        }
        if kind.is_delimited && answer.status().is_success() {
            content = self.list(fault, target, content);
            answer.headers_mut().remove(CONTENT_LENGTH);
        }
        match fault {
            None | Some(HttpFault::Stale) => {}
            Some(HttpFault::AnswerLost) => {
                self.count(fault);
                return None;
            }
            Some(HttpFault::NoAnswer) => {
                self.count(fault);
                tokio::time::sleep(NO_ANSWER_DELAY).await;
                return None;
            }
            Some(HttpFault::Slow) => {
                self.count(fault);
                tokio::time::sleep(SLOW_DELAY).await;
            }
            Some(HttpFault::FailedAfter) => {
                self.count(fault);
                return Some(refusal(StatusCode::INTERNAL_SERVER_ERROR, "InternalError"));
            }
            Some(fault) if answer.status().is_success() => {
                self.count(Some(fault));
                return Some(alter_response(fault, number, answer, content));
            }
            // Error responses are not altered.
            Some(_) => {}
        }
        Some(with_body(answer, content))
    }

    fn count(&self, fault: Option<HttpFault>) {
        if let Some(fault) = fault {
            *self.injected.lock().entry(fault).or_insert(0) += 1;
        }
    }

    /// The listing to send: the current one or, if stale, the previous one.
    fn list(&self, fault: Option<HttpFault>, target: String, now: Bytes) -> Bytes {
        let mut lists = self.lists.lock();
        if lists.len() == LISTS_MAX {
            lists.clear();
        }
        let before = lists.insert(target, now.clone());
        match before.filter(|before| fault == Some(HttpFault::Stale) && *before != now) {
            Some(before) => {
                self.count(fault);
                before
            }
            None => now,
        }
    }

    /// Forwards the request and reads the whole response.
    async fn ask(&self, mut parts: Parts, content: Bytes) -> io::Result<Response<Bytes>> {
        parts.uri = rebase(&parts.uri, &format!("http://{}", self.upstream))?;
        let (head, body) = send(Request::from_parts(parts, full_body(content))).await?.into_parts();
        Ok(Response::from_parts(head, body.collect().await.map_err(io::Error::other)?.to_bytes()))
    }
}

/// Keeps the headers: the response to a HEAD has a length but no body.
fn with_body(answer: Response<()>, content: Bytes) -> Response<Body> {
    answer.map(|()| full_body(content))
}

/// A body whose length only the headers tell.
fn streamed_body(pieces: Vec<Result<Bytes, Box<dyn Error + Send + Sync>>>) -> Body {
    StreamBody::new(stream::iter(pieces.into_iter().map(|piece| piece.map(Frame::data)))).boxed()
}

/// Applies the fault to a successful response. `number` makes each invented version unique.
fn alter_response(fault: HttpFault, number: u64, mut answer: Response<()>, content: Bytes) -> Response<Body> {
    let len = content.len();
    let headers = answer.headers_mut();
    match fault {
        HttpFault::CutOff => {
            let broken = Err("the connection is reset, injected by a test".into());
            return answer.map(|()| streamed_body(vec![Ok(content.slice(..len / 2)), broken]));
        }
        HttpFault::Truncated => {
            headers.insert(CONTENT_LENGTH, HeaderValue::from(len / 2));
            return with_body(answer, content.slice(..len / 2));
        }
        HttpFault::Overlong => {
            headers.insert(CONTENT_LENGTH, HeaderValue::from(len as u64 + EXTRA_BYTES));
            return answer.map(|()| streamed_body(vec![Ok(content)]));
        }
        HttpFault::WrongRange => shift_range(headers),
        HttpFault::OtherVersion => {
            let another = HeaderValue::from_str(&format!("\"another-{number}\""));
            headers.insert(ETAG, another.expect("the etag is valid in a header"));
        }
        HttpFault::Damaged => {
            let mut bytes = Vec::from(content);
            if let Some(byte) = bytes.get_mut(len / 2) {
                *byte ^= 1;
            }
            return with_body(answer, bytes.into());
        }
        other => unreachable!("{other:?} does not alter responses"),
    }
    with_body(answer, content)
}

/// Shifts the reported range by one byte.
fn shift_range(headers: &mut HeaderMap) {
    let numbers = headers.get(CONTENT_RANGE).and_then(|range| range.to_str().ok()).and_then(|range| {
        let (first, rest) = range.strip_prefix("bytes ")?.split_once('-')?;
        let (last, total) = rest.split_once('/')?;
        Some((first.parse::<u64>().ok()? + 1, last.parse::<u64>().ok()? + 1, total.to_owned()))
    });
    if let Some((first, last, total)) = numbers
        && let Ok(shifted) = HeaderValue::from_str(&format!("bytes {first}-{last}/{total}"))
    {
        headers.insert(CONTENT_RANGE, shifted);
    }
}

fn refusal(status: StatusCode, code: &str) -> Response<Body> {
    error_response(status, code, "injected by a test")
}
