//! A bucket in which every key has the same content, on a server that counts its connections and requests. It can leave
//! one GET without a response, or hold back GETs until several are waiting. Plain HTTP clients can read its objects
//! too.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use http::{
    HeaderValue, Method, Request, Response, StatusCode,
    header::{CONTENT_RANGE, ETAG, LAST_MODIFIED, RANGE},
};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use parking_lot::Mutex;
use tokio::{sync::Barrier, time::timeout};

use super::http_server::{Body, HttpServer, response};
use citius_understore::MountSpec;

const BUCKET: &str = "counting";
/// How long a GET waits for the others of its group.
const GROUP_TIMEOUT: Duration = Duration::from_secs(10);

/// A running server with one bucket.
#[derive(Debug)]
pub struct CountingBucket {
    server: HttpServer,
    state: Arc<State>,
}

#[derive(Debug)]
struct State {
    content: Bytes,
    gets: AtomicU64,
    bytes_put: AtomicU64,
    /// The number of the GET that gets no response. GETs are counted from 1, so 0 means none.
    ignored_get: AtomicU64,
    abandoned_gets: AtomicU64,
    group: Mutex<Option<Arc<Barrier>>>,
    group_timeouts: AtomicU64,
}

impl CountingBucket {
    /// Starts a server whose objects all have this content.
    ///
    /// # Errors
    /// If no port can be bound or no thread can be started.
    pub fn start(content: Bytes) -> io::Result<Self> {
        let (gets, bytes_put, ignored_get, abandoned_gets) = Default::default();
        let (group, group_timeouts) = Default::default();
        let state = Arc::new(State { content, gets, bytes_put, ignored_get, abandoned_gets, group, group_timeouts });
        let serving = Arc::clone(&state);
        let server = HttpServer::start(move |request| {
            let state = Arc::clone(&serving);
            async move { state.answer(request).await }
        })?;
        Ok(Self { server, state })
    }

    /// A mount of the bucket.
    pub fn mount(&self) -> MountSpec {
        MountSpec::new(format!("s3://{BUCKET}"))
            .option("aws_endpoint", self.endpoint())
            .option("aws_region", "us-east-1")
            .option("aws_allow_http", "true")
            .option("aws_skip_signature", "true")
    }

    /// The URL of the server, also for plain HTTP clients.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.server.address)
    }

    /// Connections so far.
    pub fn connections(&self) -> u64 {
        self.server.connections()
    }

    /// GET requests for content so far.
    pub fn gets(&self) -> u64 {
        self.state.gets.load(Relaxed)
    }

    /// Bytes that were written so far.
    pub fn bytes_put(&self) -> u64 {
        self.state.bytes_put.load(Relaxed)
    }

    /// Never responds to the next GET. Later ones are served.
    pub fn ignore_next_get(&self) {
        self.state.ignored_get.store(self.gets() + 1, Relaxed);
    }

    /// From now on, responds to GETs only when `count` of them are waiting, or after a timeout.
    pub fn answer_in_groups_of(&self, count: usize) {
        *self.state.group.lock() = Some(Arc::new(Barrier::new(count)));
    }

    /// GETs whose group was not complete in time.
    pub fn group_timeouts(&self) -> u64 {
        self.state.group_timeouts.load(Relaxed)
    }

    /// GETs without a response whose client has closed the connection.
    pub fn abandoned_gets(&self) -> u64 {
        self.state.abandoned_gets.load(Relaxed)
    }
}

/// A GET without a response. It is dropped when its connection closes.
struct UnansweredGet(Arc<State>);

impl Drop for UnansweredGet {
    fn drop(&mut self) {
        self.0.abandoned_gets.fetch_add(1, Relaxed);
    }
}

impl State {
    async fn answer(self: Arc<Self>, request: Request<Incoming>) -> Response<Body> {
        match *request.method() {
            Method::HEAD => answer(StatusCode::OK, self.content.clone()),
            // Every key exists, so the listing is left empty.
            Method::GET if request.uri().query().is_some_and(|query| query.contains("list-type=")) => {
                answer(StatusCode::OK, Bytes::from_static(b"<ListBucketResult/>"))
            }
            Method::GET if request.uri().query().is_some_and(|query| query.starts_with("versioning")) => {
                answer(StatusCode::OK, Bytes::from_static(b"<VersioningConfiguration/>"))
            }
            Method::GET => {
                if self.gets.fetch_add(1, Relaxed) + 1 == self.ignored_get.load(Relaxed) {
                    let _unanswered = UnansweredGet(Arc::clone(&self));
                    return std::future::pending().await;
                }
                let group = self.group.lock().clone();
                if let Some(group) = group
                    && timeout(GROUP_TIMEOUT, group.wait()).await.is_err()
                {
                    self.group_timeouts.fetch_add(1, Relaxed);
                }
                self.part(&request)
            }
            Method::PUT => {
                let bytes = request.into_body().collect().await.map_or(0, |body| body.to_bytes().len());
                self.bytes_put.fetch_add(bytes as u64, Relaxed);
                answer(StatusCode::OK, Bytes::new())
            }
            _ => answer(StatusCode::NOT_IMPLEMENTED, Bytes::new()),
        }
    }

    fn part(&self, request: &Request<Incoming>) -> Response<Body> {
        let range = request.headers().get(RANGE).and_then(|value| value.to_str().ok());
        let bounds = range.and_then(|text| text.strip_prefix("bytes=")?.split_once('-'));
        let Some((start, end)) = bounds else { return answer(StatusCode::OK, self.content.clone()) };
        let (Ok(start), Ok(last)) = (start.parse::<usize>(), end.parse::<usize>()) else {
            return answer(StatusCode::NOT_IMPLEMENTED, Bytes::new());
        };
        let end = self.content.len().min(last + 1);
        if start >= end {
            return answer(StatusCode::RANGE_NOT_SATISFIABLE, Bytes::new());
        }
        let mut answer = answer(StatusCode::PARTIAL_CONTENT, self.content.slice(start..end));
        let range = format!("bytes {start}-{}/{}", end - 1, self.content.len());
        answer.headers_mut().insert(CONTENT_RANGE, range.parse().expect("digits are valid in a header"));
        answer
    }
}

fn answer(status: StatusCode, content: Bytes) -> Response<Body> {
    let mut answer = response(status, content);
    if status.is_success() {
        let time = HeaderValue::from_static("Tue, 02 Jan 2024 03:04:05 GMT");
        answer.headers_mut().insert(LAST_MODIFIED, time);
        answer.headers_mut().insert(ETAG, HeaderValue::from_static("\"x\""));
    }
    answer
}
