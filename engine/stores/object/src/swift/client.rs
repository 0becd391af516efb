//! Requests to a Swift container or its objects, and the meaning of their errors.

use std::sync::Arc;

use bytes::Bytes;
use http::{Method, StatusCode};
use percent_encoding::utf8_percent_encode;

use super::login::Login;
use citius_store_http::{self as web, BufferedResponse, STRICT, STRICT_PATH, ServiceClient, StreamedResponse};
use citius_understore::{Advice, Call, Error, Idempotency, Operation, Result};

/// Suffix of the container for the parts of large objects, as in Swift's own client.
const SEGMENTS_SUFFIX: &str = "_segments";

/// A container with its container for segments, and their connection.
pub(super) struct Client {
    pub(super) web: ServiceClient,
    pub(super) login: Arc<Login>,
    pub(super) container: String,
}

/// The container that a request is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ContainerKind {
    Objects,
    Segments,
}

/// A request for a key, or for the container if `key` is empty. Requests are sent again if their answers are lost, so
/// the caller must handle the effects of two requests.
#[derive(Debug)]
pub(super) struct Request<'a> {
    pub(super) operation: Operation,
    pub(super) method: Method,
    pub(super) container_kind: ContainerKind,
    pub(super) key: &'a str,
    pub(super) query: &'a [(&'a str, &'a str)],
    pub(super) headers: &'a [(&'a str, &'a str)],
    pub(super) content: Vec<Bytes>,
    /// Bytes that the server copies before it answers.
    pub(super) copies: u64,
}

impl<'a> Request<'a> {
    /// A request for an object without query, headers and body.
    pub(super) fn new(operation: Operation, method: Method, key: &'a str) -> Self {
        let container_kind = ContainerKind::Objects;
        let content = Vec::new();
        Self { operation, method, container_kind, key, query: &[], headers: &[], content, copies: 0 }
    }

    /// Like [`Self::new`], for a segment.
    pub(super) fn segment(operation: Operation, method: Method, key: &'a str) -> Self {
        Self { container_kind: ContainerKind::Segments, ..Self::new(operation, method, key) }
    }

    /// Whether Swift's proxy looks up the account and the container before it handles this request. It then answers 404
    /// if it cannot reach their servers. That applies to all requests except reads of objects.
    fn needs_container(&self) -> bool {
        self.key.is_empty() || !matches!(self.method, Method::GET | Method::HEAD)
    }

    fn makes_container(&self) -> bool {
        self.key.is_empty() && self.method == Method::PUT
    }
}

/// A Swift error.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) status: StatusCode,
    message: String,
    /// See [`BufferedResponse::is_final_refusal`].
    pub(super) is_final: bool,
}

impl Failure {
    pub(super) fn of(answer: &BufferedResponse) -> Option<Self> {
        if answer.status.is_success() {
            return None;
        }
        let message = html_to_text(answer.text().unwrap_or_default());
        Some(Self { status: answer.status, message, is_final: answer.is_final_refusal() })
    }

    pub(super) fn text(&self) -> String {
        format!("HTTP {} {}", self.status.as_u16(), self.message).trim_end().to_owned()
    }
}

/// The text of an HTML page, limited to one line.
fn html_to_text(page: &str) -> String {
    const CHARS_MAX: usize = 200;

    let mut words = String::new();
    let mut is_tag = false;
    for c in page.chars() {
        match c {
            '<' => is_tag = true,
            '>' => {
                is_tag = false;
                words.push(' ');
            }
            c if !is_tag => words.push(if c.is_control() { ' ' } else { c }),
            _ => {}
        }
    }
    words.split_whitespace().collect::<Vec<_>>().join(" ").chars().take(CHARS_MAX).collect()
}

impl Client {
    /// Sends a request, and returns the whole answer with any status.
    pub(super) async fn send(&self, request: &Request<'_>) -> Result<BufferedResponse> {
        let answer = self.web.send(&self.to_web(request).await?).await?;
        let is_doubtful = answer.status == StatusCode::NOT_FOUND && request.needs_container();
        if is_doubtful && self.has_container_for(request).await? {
            return Ok(self.web.send(&self.to_web(request).await?).await?.of_several());
        }
        Ok(answer)
    }

    /// Checks whether the account and the container of a request really exist, after the request got a 404.
    ///
    /// A proxy also answers 404 if no account or container server responds (`account_info` and `container_info` in
    /// Swift's `proxy/controllers/base.py`). Direct requests for the account or the container do not have this fault.
    /// The proxy caches their results, so the original request succeeds when it is sent again.
    async fn has_container_for(&self, request: &Request<'_>) -> Result<bool> {
        // A user of another account's container may have no permission to read that account.
        let has_account = self.is_found(self.login.storage_url().await?).await?;
        if request.makes_container() {
            Ok(has_account)
        } else {
            self.is_found(self.url_of(request.container_kind).await?).await
        }
    }

    async fn is_found(&self, url: String) -> Result<bool> {
        let head = web::Request {
            method: Method::HEAD,
            url,
            headers: &[],
            content: Vec::new(),
            copies: 0,
            shown: &self.container,
            operation: Operation::Stat,
            idempotency: Idempotency::Idempotent,
        };
        match Failure::of(&self.web.send(&head).await?) {
            None => Ok(true),
            Some(failure) if failure.status.is_client_error() => Ok(false),
            Some(failure) => Err(self.to_error(&self.container, &failure)),
        }
    }

    /// Sends a request, and turns an error status into an [`Error`].
    pub(super) async fn send_checked(&self, request: &Request<'_>) -> Result<BufferedResponse> {
        let answer = self.send(request).await?;
        match Failure::of(&answer) {
            None => Ok(answer),
            Some(failure) => Err(self.to_error(request.key, &failure)),
        }
    }

    /// Sends a request as part of `call`, and returns the headers of its answer with a stream of the content.
    pub(super) async fn open(&self, request: &Request<'_>, call: &Call) -> Result<StreamedResponse> {
        self.web.open(&self.to_web(request).await?, call).await
    }

    /// The name of a container.
    pub(super) fn container_name(&self, container_kind: ContainerKind) -> String {
        match container_kind {
            ContainerKind::Objects => self.container.clone(),
            ContainerKind::Segments => format!("{}{SEGMENTS_SUFFIX}", self.container),
        }
    }

    async fn url_of(&self, container_kind: ContainerKind) -> Result<String> {
        let mut url = self.login.storage_url().await?;
        url.push('/');
        url.extend(utf8_percent_encode(&self.container_name(container_kind), STRICT));
        Ok(url)
    }

    async fn to_web<'a>(&'a self, request: &Request<'a>) -> Result<web::Request<'a>> {
        let mut url = self.url_of(request.container_kind).await?;
        if !request.key.is_empty() {
            url.push('/');
            url.extend(utf8_percent_encode(request.key, STRICT_PATH));
        }
        for (at, (name, value)) in request.query.iter().enumerate() {
            url.push(if at == 0 { '?' } else { '&' });
            url.extend(utf8_percent_encode(name, STRICT));
            url.push('=');
            url.extend(utf8_percent_encode(value, STRICT));
        }
        Ok(web::Request {
            method: request.method.clone(),
            url,
            headers: request.headers,
            content: request.content.clone(),
            copies: request.copies,
            shown: if request.key.is_empty() { &self.container } else { request.key },
            operation: request.operation,
            idempotency: Idempotency::Idempotent,
        })
    }

    /// The error for an object that exists although the proxy reported it as missing.
    pub(super) fn missing_servers_error(&self) -> Error {
        let endpoint = self.web.endpoint.clone();
        let advice = self.web.advice.unreachable;
        Error::Unreachable { endpoint, reason: "its account or container servers do not respond".into(), advice }
    }

    pub(super) fn missing_container(&self) -> Error {
        let Advice { bucket: kind, missing_bucket: advice, .. } = *self.web.advice;
        Error::MissingBucket { kind, bucket: self.container.clone(), endpoint: self.web.endpoint.clone(), advice }
    }

    /// Maps a failure to an error, if the caller has no more precise one.
    pub(super) fn to_error(&self, shown: &str, failure: &Failure) -> Error {
        let path = shown.to_owned();
        let reason = failure.text();
        match failure.status.as_u16() {
            // The request was repeated after a successful login, so the keys are right. A proxy takes a token for
            // invalid when its memcached does not answer in time (`MemcacheRing.get` in Swift 2.30).
            401 if !self.login.is_token_given() => Error::Unreachable {
                endpoint: self.web.endpoint.clone(),
                reason: format!("it accepted the login, and then refused its token: {reason}"),
                advice: "if this lasts, have its operator check the proxy's memcached and authentication settings",
            },
            401 => {
                let endpoint = self.web.endpoint.clone();
                let advice = self.web.advice.wrong_keys;
                Error::WrongKeys { endpoint, reason: format!("the token was refused: {reason}"), advice }
            }
            403 => Error::PermissionDenied { path, reason },
            404 => Error::NotFound { path },
            413 if failure.message.to_ascii_lowercase().contains("quota") => Error::NoSpace { path },
            507 => Error::NoSpace { path },
            // 429 is the status of Swift's rate limits today, 498 that of older versions.
            429 | 498 => Error::Throttled { endpoint: self.web.endpoint.clone(), reason, retry_after: None },
            500 | 502..=504 => {
                let endpoint = self.web.endpoint.clone();
                let advice = self.web.advice.unreachable;
                Error::Unreachable { endpoint, reason, advice }
            }
            _ => Error::store(shown, reason),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extracts_text_from_html() {
        assert_eq!(
            html_to_text("<html><h1>Not Found</h1><p>The resource\ncould not be found.</p></html>"),
            "Not Found The resource could not be found."
        );
        assert_eq!(html_to_text(""), "");
        assert_eq!(html_to_text(&"x".repeat(1000)).len(), 200);
    }
}
