//! Follows the Hub's HTTP redirects, which lead to renamed repositories and to the download servers for large files.
//!
//! Invariant: the access token is added here, and only to requests that go to the Hub's own origin.
//!
//! Each redirect counts against the Hub's rate limit, and a large model takes thousands of range requests. So a file's
//! signed download URL is reused until it stops working.

use std::num::NonZeroUsize;

use async_trait::async_trait;
use citius_store_http::header_of;
use http::header::{AUTHORIZATION, LOCATION, RETRY_AFTER};
use http::{HeaderValue, StatusCode};
use lru::LruCache;
use object_store::client::{HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};
use parking_lot::Mutex;
use url::{Origin, Url};

const REDIRECTS_MAX: usize = 8;
const SIGNED_URLS_MAX: NonZeroUsize = NonZeroUsize::new(1024).expect("it is not zero");

pub(crate) struct Transport {
    connections: HttpClient,
    hub: Origin,
    token: Option<HeaderValue>,
    /// Maps a file's URL at the Hub to its signed download URL. The key names a commit, so it always means the same
    /// bytes.
    signed_urls: Mutex<LruCache<Url, Url>>,
}

impl Transport {
    pub(crate) fn new(connections: HttpClient, hub: Origin, token: Option<HeaderValue>) -> Self {
        Self { connections, hub, token, signed_urls: Mutex::new(LruCache::sparse(SIGNED_URLS_MAX)) }
    }

    async fn send_to(&self, url: &Url, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        *request.uri_mut() = url.as_str().parse().map_err(undecodable)?;
        if let Some(token) = self.token.clone().filter(|_| url.origin() == self.hub) {
            request.headers_mut().insert(AUTHORIZATION, token);
        }
        self.connections.execute(request).await
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let first = Url::parse(&request.uri().to_string()).map_err(undecodable)?;
        let signed = self.signed_urls.lock().get(&first).cloned();
        if let Some(signed) = signed {
            match self.send_to(&signed, request.clone()).await {
                Ok(response) if response.status().is_success() => return Ok(response),
                _ => drop(self.signed_urls.lock().pop(&first)),
            }
        }
        let mut url = first.clone();
        for _ in 0..=REDIRECTS_MAX {
            let response = self.send_to(&url, request.clone()).await?;
            let location = header_of(response.headers(), LOCATION.as_str());
            if let Some(location) = location.filter(|_| response.status().is_redirection()) {
                url = url.join(location).map_err(undecodable)?;
                continue;
            }
            if response.status() == StatusCode::PARTIAL_CONTENT && url != first {
                self.signed_urls.lock().put(first, url);
            }
            return Ok(with_retry_after(response));
        }
        Err(undecodable(std::io::Error::other("the Hub redirects too often")))
    }
}

/// Omits the fields, because the token and the signed URLs are secrets.
impl std::fmt::Debug for Transport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Transport")
    }
}

/// Translates the Hub's `RateLimit: "api";r=0;t=SECONDS` into the standard `Retry-After` header, which the retry logic
/// reads.
fn with_retry_after(mut response: HttpResponse) -> HttpResponse {
    let fields = header_of(response.headers(), "ratelimit").unwrap_or_default();
    let seconds = fields.split(';').find_map(|field| field.trim().strip_prefix("t=")?.parse::<u32>().ok());
    if let Some(seconds) = seconds.filter(|_| response.status() == StatusCode::TOO_MANY_REQUESTS) {
        response.headers_mut().insert(RETRY_AFTER, seconds.into());
    }
    response
}

fn undecodable(error: impl std::error::Error + Send + Sync + 'static) -> HttpError {
    HttpError::new(HttpErrorKind::Decode, error)
}
