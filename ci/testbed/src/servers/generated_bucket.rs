//! A bucket with any number of objects, none of which is stored: the server generates the pages of its listing on
//! request. A test can hold back pages to observe how the first ones are handled.

use std::{
    fmt::Write as _,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use http::{Method, Request, Response, StatusCode, header::ETAG};
use tokio::sync::watch;

use super::http_server::{Body, HttpServer, error_response, response};
use citius_understore::MountSpec;

/// Keys per page, as on S3.
const PAGE_KEYS_MAX: u64 = 1000;
const BUCKET: &str = "endless";
/// The content of every object.
const CONTENT: &[u8] = b"x";

/// A running server with one bucket.
#[derive(Debug)]
pub struct GeneratedBucket {
    server: HttpServer,
    state: Arc<State>,
}

impl GeneratedBucket {
    /// Starts a server for a bucket with this number of objects.
    ///
    /// # Errors
    /// If no port can be bound or no thread can be started.
    pub fn start(objects: u64) -> io::Result<Self> {
        let state = Arc::new(State { objects, pages: AtomicU64::new(0), pages_max: watch::Sender::new(u64::MAX) });
        let serving = Arc::clone(&state);
        let server = HttpServer::start(move |request| {
            let state = Arc::clone(&serving);
            let request = request.map(drop);
            async move { state.answer(&request).await }
        })?;
        Ok(Self { server, state })
    }

    /// A mount of the bucket.
    pub fn mount(&self) -> MountSpec {
        MountSpec::new(format!("s3://{BUCKET}"))
            .option("aws_endpoint", format!("http://{}", self.server.address))
            .option("aws_region", "us-east-1")
            .option("aws_allow_http", "true")
            .option("aws_skip_signature", "true")
    }

    /// Number of listing pages that were sent.
    pub fn pages(&self) -> u64 {
        self.state.pages.load(Relaxed)
    }

    /// Sends at most this many more pages. Further requests for pages wait.
    pub fn allow_pages(&self, pages: u64) {
        self.state.pages_max.send_replace(self.pages().saturating_add(pages));
    }

    /// The key of the object with this number. Keys sort by number.
    pub fn key(number: u64) -> String {
        format!("o{number:012}")
    }
}

#[derive(Debug)]
struct State {
    objects: u64,
    pages: AtomicU64,
    /// Total number of pages that may be sent.
    pages_max: watch::Sender<u64>,
}

impl State {
    async fn answer(&self, request: &Request<()>) -> Response<Body> {
        let query: Vec<(String, String)> =
            url::form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes()).into_owned().collect();
        let parameter = |name: &str| query.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str());
        let key = request.uri().path().strip_prefix(&format!("/{BUCKET}")).map(|key| key.trim_start_matches('/'));
        let mut answer = match (request.method(), key) {
            (_, None) => s3_error(StatusCode::NOT_FOUND, "NoSuchBucket"),
            (&Method::GET, Some("")) if parameter("list-type").is_some() => {
                if parameter("prefix").is_none_or(str::is_empty) {
                    // Cannot fail: the sender lives as long as `self`.
                    let _ = self.pages_max.subscribe().wait_for(|max| self.pages.load(Relaxed) < *max).await;
                }
                response(StatusCode::OK, self.page(parameter))
            }
            (&Method::GET | &Method::HEAD, Some(key)) if self.number(key).is_some() => {
                response(StatusCode::OK, CONTENT)
            }
            (&Method::GET | &Method::HEAD, Some(key)) if !key.is_empty() => {
                s3_error(StatusCode::NOT_FOUND, "NoSuchKey")
            }
            _ => s3_error(StatusCode::NOT_IMPLEMENTED, "NotImplemented"),
        };
        if answer.status() == StatusCode::OK {
            answer.headers_mut().insert(ETAG, http::HeaderValue::from_static("\"x\""));
        }
        answer
    }

    /// One page of the listing. Keys contain no slash and none is a prefix of another, so every prefix but the empty
    /// one has no keys.
    fn page<'a>(&self, parameter: impl Fn(&str) -> Option<&'a str>) -> String {
        let first = match (parameter("prefix"), parameter("continuation-token"), parameter("start-after")) {
            (Some(prefix), ..) if !prefix.is_empty() => self.objects,
            (_, Some(token), _) => token.parse().unwrap_or(self.objects),
            (.., Some(after)) => self.first_after(after),
            _ => 0,
        };
        let count_max =
            parameter("max-keys").and_then(|count| count.parse().ok()).unwrap_or(PAGE_KEYS_MAX).min(PAGE_KEYS_MAX);
        let end = (first + count_max).min(self.objects);
        let mut text = String::from("<ListBucketResult><EncodingType>url</EncodingType>");
        for number in first..end {
            let key = GeneratedBucket::key(number);
            let len = CONTENT.len();
            let _ = write!(
                text,
                "<Contents><Key>{key}</Key><Size>{len}</Size><ETag>\"x\"</ETag>\
                 <LastModified>2024-01-02T03:04:05.000Z</LastModified></Contents>"
            );
        }
        if end < self.objects {
            let _ = write!(text, "<IsTruncated>true</IsTruncated><NextContinuationToken>{end}</NextContinuationToken>");
        }
        text.push_str("</ListBucketResult>");
        if first < end {
            self.pages.fetch_add(1, Relaxed);
        }
        text
    }

    fn number(&self, key: &str) -> Option<u64> {
        let number = key.strip_prefix('o')?.parse().ok()?;
        (number < self.objects && GeneratedBucket::key(number) == key).then_some(number)
    }

    /// The lowest number whose key sorts after `after`.
    fn first_after(&self, after: &str) -> u64 {
        let mut low = 0;
        let mut high = self.objects;
        while low < high {
            let middle = low + (high - low) / 2;
            if GeneratedBucket::key(middle).as_str() > after {
                high = middle;
            } else {
                low = middle + 1;
            }
        }
        low
    }
}

fn s3_error(status: StatusCode, code: &str) -> Response<Body> {
    error_response(status, code, code)
}
