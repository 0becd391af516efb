//! Follows the Hub's HTTP redirects, which lead to renamed repositories and to the download servers for large files.
//!
//! Invariant: the access token is added here, and only to requests that go to the Hub's own origin.
//!
//! Each redirect counts against the Hub's rate limit, and a large model takes thousands of range requests. So a file's
//! signed download URL is asked for once for all readers, and reused until it stops working.

use std::num::NonZeroUsize;
use std::sync::Arc;

use async_trait::async_trait;
use citius_store_http::header_of;
use http::header::{AUTHORIZATION, LOCATION, RANGE, RETRY_AFTER};
use http::{HeaderValue, Method, StatusCode};
use lru::LruCache;
use object_store::client::{HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use url::{Origin, Url};

const REDIRECTS_MAX: usize = 8;
const SIGNED_URLS_MAX: NonZeroUsize = NonZeroUsize::new(1024).expect("it is not zero");

pub(crate) struct Transport {
    connections: HttpClient,
    hub: Origin,
    token: Option<HeaderValue>,
    /// Maps a file's URL at the Hub to its signed download URL. The key names a commit, so it always means the same
    /// bytes.
    signed_urls: Mutex<LruCache<Url, Arc<OnceCell<Url>>>>,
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

    /// Sends a request, and follows its redirects.
    async fn follow(&self, mut url: Url, request: &HttpRequest) -> Result<HttpResponse, HttpError> {
        for _ in 0..=REDIRECTS_MAX {
            let response = self.send_to(&url, request.clone()).await?;
            match redirect_of(&url, &response)? {
                Some(next) => url = next,
                None => return Ok(with_retry_after(response)),
            }
        }
        Err(too_many_redirects())
    }

    /// Finds the URL that serves all ranges of a file. Like huggingface_hub, it asks with HEAD and without a range,
    /// because the Hub would sign the URL for that range alone. The error is what the caller's request ends with.
    async fn resolve(&self, mut url: Url, request: &HttpRequest) -> Result<Url, Box<Result<HttpResponse, HttpError>>> {
        let mut head = request.clone();
        *head.method_mut() = Method::HEAD;
        head.headers_mut().remove(RANGE);
        for _ in 0..=REDIRECTS_MAX {
            let response = self.send_to(&url, head.clone()).await.map_err(|error| Box::new(Err(error)))?;
            match redirect_of(&url, &response).map_err(|error| Box::new(Err(error)))? {
                // The repository was renamed, or a mirror leaves the file to the Hub.
                Some(next) if next.path().contains("/resolve/") => url = next,
                Some(next) => return Ok(next),
                None if response.status() == StatusCode::TOO_MANY_REQUESTS => {
                    return Err(Box::new(Ok(with_retry_after(response))));
                }
                None => return Ok(url),
            }
        }
        Err(Box::new(Err(too_many_redirects())))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let first = Url::parse(&request.uri().to_string()).map_err(undecodable)?;
        if !request.headers().contains_key(RANGE) {
            return self.follow(first, &request).await;
        }
        let mut may_resolve_again = true;
        loop {
            let signed = Arc::clone(self.signed_urls.lock().get_or_insert(first.clone(), Arc::default));
            let may_have_expired = signed.initialized() && std::mem::take(&mut may_resolve_again);
            let response = match signed.get_or_try_init(|| self.resolve(first.clone(), &request)).await {
                Ok(url) => self.follow(url.clone(), &request).await,
                Err(failed) => return *failed,
            };
            let status = response.as_ref().map(HttpResponse::status);
            if status.is_ok_and(|status| status.is_success() || status == StatusCode::TOO_MANY_REQUESTS) {
                return response;
            }
            let mut all = self.signed_urls.lock();
            if all.peek(&first).is_some_and(|kept| Arc::ptr_eq(kept, &signed)) {
                all.pop(&first);
            }
            if !may_have_expired {
                return response;
            }
        }
    }
}

fn redirect_of(url: &Url, response: &HttpResponse) -> Result<Option<Url>, HttpError> {
    let location = header_of(response.headers(), LOCATION.as_str()).filter(|_| response.status().is_redirection());
    location.map(|location| url.join(location).map_err(undecodable)).transpose()
}

fn too_many_redirects() -> HttpError {
    undecodable(std::io::Error::other("the Hub redirects too often"))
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
