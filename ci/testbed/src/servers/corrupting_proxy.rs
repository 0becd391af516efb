//! A proxy that corrupts bodies: it flips one bit in the middle, which neither the length nor TCP's checksum reveals.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use http::{Request, Response, header::CONTENT_LENGTH};
use http_body_util::BodyExt;
use hyper::body::Incoming;

use super::{
    http::{rebase, send},
    http_server::{Body, HttpServer, bad_gateway, forwarded_body, full_body},
};
use citius_understore::{MountSpec, Secret};

/// Bytes of the smallest body that is corrupted. XML and JSON documents are shorter.
const BODY_BYTES_MIN: u64 = 4096;

/// Which bodies are corrupted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// Bodies of requests.
    Request,
    /// Bodies of responses.
    Response,
}

/// A running proxy in front of an HTTP server.
#[derive(Debug)]
pub struct CorruptingProxy {
    proxy: HttpServer,
    upstream: String,
    counts: Arc<[Counts; 2]>,
}

#[derive(Debug, Default)]
struct Counts {
    due: AtomicU64,
    corrupted: AtomicU64,
}

impl Counts {
    /// Whether to corrupt a body of this length. If so, it is counted.
    fn take_due(&self, len: Option<u64>) -> bool {
        let take_due = len.is_some_and(|len| len >= BODY_BYTES_MIN)
            && self.due.try_update(Relaxed, Relaxed, |due| due.checked_sub(1)).is_ok();
        if take_due {
            self.corrupted.fetch_add(1, Relaxed);
        }
        take_due
    }
}

impl CorruptingProxy {
    /// Starts a proxy in front of the server at `upstream` (`host:port`).
    ///
    /// # Errors
    /// If no port can be bound or no thread can be started.
    pub fn start(upstream: &str) -> io::Result<Self> {
        let counts: Arc<[Counts; 2]> = Arc::default();
        let serving = Arc::clone(&counts);
        let to = upstream.to_owned();
        let proxy = HttpServer::start(move |request| {
            let counts = Arc::clone(&serving);
            let to = to.clone();
            async move { forward(&counts, &to, request).await.unwrap_or_else(|error| bad_gateway(&error)) }
        })?;
        Ok(Self { proxy, upstream: upstream.to_owned(), counts })
    }

    /// Redirects a mount of the server through the proxy.
    #[must_use]
    pub fn mount(&self, mut spec: MountSpec) -> MountSpec {
        let proxy_address = self.proxy.address.to_string();
        spec.uri = spec.uri.replace(&self.upstream, &proxy_address);
        for value in spec.options.values_mut() {
            *value = Secret::new(value.expose().replace(&self.upstream, &proxy_address));
        }
        spec
    }

    /// Corrupts the next `count` bodies.
    pub fn corrupt_next(&self, direction: Direction, count: u64) {
        self.counts[direction as usize].due.store(count, Relaxed);
    }

    /// Number of bodies that were corrupted.
    pub fn corrupted(&self, direction: Direction) -> u64 {
        self.counts[direction as usize].corrupted.load(Relaxed)
    }
}

async fn forward(counts: &[Counts; 2], upstream: &str, request: Request<Incoming>) -> io::Result<Response<Body>> {
    let (mut parts, body) = request.into_parts();
    parts.uri = rebase(&parts.uri, &format!("http://{upstream}"))?;
    let len = length(&parts.headers);
    let body =
        if counts[Direction::Request as usize].take_due(len) { corrupt(body).await? } else { forwarded_body(body) };
    let is_get = parts.method == http::Method::GET;
    let answer = send(Request::from_parts(parts, body)).await?;
    let is_content = is_get && answer.status().is_success();
    if !is_content || !counts[Direction::Response as usize].take_due(length(answer.headers())) {
        return Ok(answer.map(forwarded_body));
    }
    let (parts, body) = answer.into_parts();
    Ok(Response::from_parts(parts, corrupt(body).await?))
}

fn length(headers: &http::HeaderMap) -> Option<u64> {
    headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

async fn corrupt(body: Incoming) -> io::Result<Body> {
    let mut bytes = Vec::from(body.collect().await.map_err(io::Error::other)?.to_bytes());
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    Ok(full_body(Bytes::from(bytes)))
}
