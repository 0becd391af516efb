//! A proxy that counts requests and can reject some. Tests compare the traffic counters of Citius with its counts.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use http::{Method, Request, Response, StatusCode, request::Parts};
use hyper::body::Incoming;
use parking_lot::Mutex;

use super::{
    http::{rebase, send},
    http_server::{Body, HttpServer, bad_gateway, error_response, forwarded_body, response},
};

/// A running proxy in front of an HTTP server.
#[derive(Debug)]
pub struct CountingProxy {
    proxy: HttpServer,
    counters: Arc<Counters>,
}

#[derive(Debug, Default)]
struct Counters {
    requests: AtomicU64,
    refused: AtomicU64,
    refusals: Mutex<Vec<Refusal>>,
    hides_missing_keys: AtomicBool,
}

#[derive(Debug)]
struct Refusal {
    path_end: String,
    status: StatusCode,
    times: u64,
}

impl Counters {
    /// The status with which to reject the request, if a test asked for it. The rejection is counted.
    fn refuses<B>(&self, request: &Request<B>) -> Option<StatusCode> {
        let mut refusals = self.refusals.lock();
        let wanted = |refusal: &&mut Refusal| refusal.times > 0 && request.uri().path().ends_with(&refusal.path_end);
        let refusal = refusals.iter_mut().find(wanted).filter(|_| *request.method() == Method::GET)?;
        refusal.times -= 1;
        self.refused.fetch_add(1, Relaxed);
        Some(refusal.status)
    }
}

impl CountingProxy {
    /// Starts a proxy in front of the server at `upstream` (`host:port`).
    ///
    /// # Errors
    /// If no port can be bound or no thread can be started.
    pub fn start(upstream: &str) -> io::Result<Self> {
        Self::start_with_policy(upstream, |_| false)
    }

    /// Like [`Self::start`], but denies the requests that `is_denied` selects, as the policy of an S3 bucket would.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn start_with_policy(
        upstream: &str,
        is_denied: impl Fn(&Parts) -> bool + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let is_denied = Arc::new(is_denied);
        let counters: Arc<Counters> = Arc::default();
        let serving = Arc::clone(&counters);
        let to = upstream.to_owned();
        let proxy = HttpServer::start(move |request: Request<Incoming>| {
            let (head, body) = request.into_parts();
            let is_denied = is_denied(&head);
            let request = Request::from_parts(head, body);
            let counters = Arc::clone(&serving);
            let to = to.clone();
            async move {
                counters.requests.fetch_add(1, Relaxed);
                if is_denied {
                    counters.refused.fetch_add(1, Relaxed);
                    return access_denied();
                }
                if let Some(status) = counters.refuses(&request) {
                    return response(status, "");
                }
                let hides = request.method().is_safe() && counters.hides_missing_keys.load(Relaxed);
                match forward(&to, request).await {
                    Ok(answer) if hides && answer.status() == StatusCode::NOT_FOUND => access_denied(),
                    answer => answer.unwrap_or_else(|error| bad_gateway(&error)),
                }
            }
        })?;
        Ok(Self { proxy, counters })
    }

    /// The URL that clients connect to.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.proxy.address)
    }

    /// Rejects the next `times` GETs of paths that end in `path_end`.
    ///
    /// # Panics
    /// If `status` is not an HTTP status.
    pub fn refuse(&self, path_end: &str, status: u16, times: u64) {
        let status = StatusCode::from_u16(status).expect("a status");
        self.counters.refusals.lock().push(Refusal { path_end: path_end.to_owned(), status, times });
    }

    /// Answers 403 to reads of missing keys, as Ceph does if a policy allows listings only below a prefix. Source: Ceph,
    /// pull request 68577.
    pub fn hide_missing_keys(&self) {
        self.counters.hides_missing_keys.store(true, Relaxed);
    }

    /// Number of requests so far, rejected ones included.
    pub fn requests(&self) -> u64 {
        self.counters.requests.load(Relaxed)
    }

    /// Number of requests that the proxy rejected.
    pub fn refused(&self) -> u64 {
        self.counters.refused.load(Relaxed)
    }
}

fn access_denied() -> Response<Body> {
    error_response(StatusCode::FORBIDDEN, "AccessDenied", "Access Denied")
}

async fn forward(upstream: &str, request: Request<Incoming>) -> io::Result<Response<Body>> {
    let (mut parts, body) = request.into_parts();
    parts.uri = rebase(&parts.uri, &format!("http://{upstream}"))?;
    Ok(send(Request::from_parts(parts, body)).await?.map(forwarded_body))
}
