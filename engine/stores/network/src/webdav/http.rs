//! Sends requests to a web server, and converts errors.

use std::time::SystemTime;

use http::{
    HeaderMap, HeaderValue, Method, StatusCode,
    header::{AUTHORIZATION, LOCATION, WWW_AUTHENTICATE},
};
use reqwest::{Body, Client, ClientBuilder, Response, redirect::Policy};
use url::Url;

use crate::tree::ADVICE_UNREACHABLE;
use citius_store_http::{encode_path, header_of, proxy_of_environment, retry_after, tls_advice};
use citius_understore::{Error, Result, Source};

/// The next step for a server that refuses every password that is sent to it.
const ADVICE_DIGEST: &str = "the server takes only Digest authentication, which Citius does not have: let it take Basic authentication over HTTPS";
/// Bytes of the body of an error answer that appear in the error.
const REASON_BYTES_MAX: usize = 300;

/// The HTTP client of a mounted folder. It has no `Debug`, because it contains the password.
pub(super) struct Http {
    client: Client,
    /// The mounted folder, without a trailing slash.
    base: Url,
    authorization: Option<HeaderValue>,
}

impl Http {
    /// Creates a client for the folder at `base`. Only clients that never change anything may follow redirects.
    pub(super) fn new(
        builder: ClientBuilder,
        base: Url,
        authorization: Option<HeaderValue>,
        follows_redirects: bool,
    ) -> reqwest::Result<Self> {
        const REDIRECTS_MAX: usize = 5;
        let policy = if follows_redirects { Policy::limited(REDIRECTS_MAX) } else { Policy::none() };
        Ok(Self { client: builder.redirect(policy).build()?, base, authorization })
    }

    /// The name of the server in errors.
    pub(super) fn endpoint(&self) -> &str {
        self.base.as_str()
    }

    /// The URL of the mounted folder as a file: without a trailing slash.
    pub(super) fn file_url(&self) -> Url {
        self.base.clone()
    }

    /// Scheme, host and port of the server.
    pub(super) fn origin(&self) -> String {
        self.base.origin().ascii_serialization()
    }

    /// The host of the server.
    pub(super) fn host(&self) -> &str {
        self.base.host_str().unwrap_or_default()
    }

    /// The URL of a path.
    pub(super) fn url(&self, path: &str) -> Url {
        let mut url = self.base.clone();
        let folder = url.path().trim_end_matches('/').to_owned();
        url.set_path(&format!("{folder}/{}", encode_path(path)));
        url
    }

    /// The path component of the URL of a path, encoded.
    pub(super) fn url_path(&self, path: &str) -> String {
        self.url(path).path().to_owned()
    }

    /// Sends a request once. Retries are up to the traffic rules of the mount.
    pub(super) async fn send(
        &self,
        method: Method,
        path: &str,
        headers: &[(&'static str, &str)],
        body: Body,
    ) -> Result<Response> {
        self.send_to(self.url(path), method, path, headers, body).await
    }

    /// Sends a request to `url`. `path` is used only in errors.
    pub(super) async fn send_to(
        &self,
        url: Url,
        method: Method,
        path: &str,
        headers: &[(&'static str, &str)],
        body: Body,
    ) -> Result<Response> {
        let mut request = self.client.request(method, url).body(body);
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, authorization.clone());
        }
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.send().await.map_err(|error| self.connection_error(path, error))
    }

    /// Converts the error of a request that got no answer, or an incomplete one.
    pub(super) fn connection_error(&self, path: &str, error: reqwest::Error) -> Error {
        connection_error(self.endpoint(), path, error)
    }

    /// Converts the status of an answer to an error, if the caller has no more specific one.
    pub(super) async fn status_error(&self, path: &str, answer: Response) -> Error {
        let status = answer.status();
        let headers = answer.headers().clone();
        let text = answer.text().await.unwrap_or_default();
        error_of_status(self.endpoint(), path, status, &headers, &text)
    }
}

/// Converts the error of a request that got no answer, or an incomplete one.
pub(super) fn connection_error(endpoint: &str, path: &str, error: reqwest::Error) -> Error {
    let error = error.without_url();
    if error.is_builder() || error.is_redirect() {
        return Error::Store { path: path.to_owned(), source: Source::from(error) };
    }
    let mut reason = with_root_cause(&error);
    if let Some(proxy) = proxy_of_environment(endpoint).filter(|_| error.is_connect()) {
        reason = format!("through the proxy {proxy}: {reason}");
    }
    let endpoint = endpoint.to_owned();
    if let Some(advice) = tls_advice(&reason).filter(|_| error.is_connect()) {
        return Error::Untrusted { endpoint, reason, advice };
    }
    Error::Unreachable { endpoint, reason, advice: ADVICE_UNREACHABLE }
}

/// Whether a server accepts only Digest authentication, in which the password itself is never sent.
fn wants_digest(headers: &HeaderMap) -> bool {
    let schemes = || headers.get_all(WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok());
    let offers = |name: &str| schemes().any(|value| value.to_ascii_lowercase().contains(name));
    offers("digest ") && !offers("basic") && !offers("bearer")
}

fn error_of_status(endpoint: &str, path: &str, status: StatusCode, headers: &HeaderMap, text: &str) -> Error {
    let shown = path.to_owned();
    let endpoint = endpoint.to_owned();
    let reason = format!("HTTP {}", status.as_u16());
    match status.as_u16() {
        401 if wants_digest(headers) => Error::WrongKeys { endpoint, reason, advice: ADVICE_DIGEST },
        401 => Error::WrongKeys { endpoint, reason, advice: "check webdav_user and webdav_password, or webdav_token" },
        403 => Error::PermissionDenied { path: shown, reason },
        404 | 410 => Error::NotFound { path: shown },
        414 => Error::InvalidName { path: shown, reason: "its URL is too long for the server".into() },
        423 => Error::Store { path: shown, source: "it is locked by another client of the server".into() },
        507 => Error::NoSpace { path: shown },
        300..=399 => {
            let to = header_of(headers, LOCATION.as_str()).map(citius_understore::redact);
            let to = to.unwrap_or_else(|| "elsewhere".into());
            Error::Store { path: shown, source: format!("the server redirects to {to}; mount that").into() }
        }
        429 | 503 => Error::Throttled { endpoint, reason, retry_after: retry_after(headers, SystemTime::now()) },
        // The request itself is wrong, so a retry would fail too.
        501 | 505 => Error::Store { path: shown, source: format!("{reason}: {}", strip_markup(text)).into() },
        408 | 500.. => {
            let reason = format!("{reason} {}", strip_markup(text)).trim_end().to_owned();
            Error::Unreachable { endpoint, reason, advice: ADVICE_UNREACHABLE }
        }
        _ => Error::Store { path: shown, source: format!("{reason}: {}", strip_markup(text)).into() },
    }
}

/// The text of an error page without markup, truncated.
fn strip_markup(text: &str) -> String {
    let mut plain = String::new();
    let mut is_markup = false;
    for character in text.chars() {
        match character {
            '<' => is_markup = true,
            '>' => is_markup = false,
            _ if is_markup => {}
            other if other.is_whitespace() || other.is_control() => {
                if !plain.ends_with(' ') {
                    plain.push(' ');
                }
            }
            other => plain.push(other),
        }
        if plain.len() >= REASON_BYTES_MAX {
            break;
        }
    }
    plain.trim().to_owned()
}

/// An error with its root cause, in one line.
fn with_root_cause(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |cause| cause.source());
    causes.last().map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn http(base: &str) -> Http {
        Http::new(citius_store_http::client_builder(), Url::parse(base).unwrap(), None, false).unwrap()
    }

    #[test]
    fn names_are_percent_encoded() {
        let http = http("http://h:1/a%20b/");
        assert_eq!(http.url("").as_str(), "http://h:1/a%20b/");
        assert_eq!(http.url("ü/100%#?&+;:\\").as_str(), "http://h:1/a%20b/%C3%BC/100%25%23%3F%26%2B%3B%3A%5C");
        assert_eq!(http.url_path("a..b/~x"), "/a%20b/a..b/~x");
    }

    #[test]
    fn statuses_map_to_errors() {
        let of = |status: u16, text: &str| {
            error_of_status("http://h", "f", StatusCode::from_u16(status).unwrap(), &HeaderMap::new(), text)
        };
        assert!(matches!(of(401, ""), Error::WrongKeys { .. }));
        assert!(matches!(of(403, ""), Error::PermissionDenied { .. }));
        assert!(matches!(of(404, ""), Error::NotFound { .. }));
        assert!(matches!(of(503, ""), Error::Throttled { .. }) && matches!(of(502, ""), Error::Unreachable { .. }));
        assert!(matches!(of(507, ""), Error::NoSpace { .. }));
        let digest =
            HeaderMap::from_iter([(WWW_AUTHENTICATE, HeaderValue::from_static("Digest realm=\"dav\", nonce=\"1\""))]);
        let digest = error_of_status("http://h", "f", StatusCode::UNAUTHORIZED, &digest, "").to_string();
        assert!(digest.contains("only Digest"), "{digest}");
        let other = of(500, "<html><p>Broken\n\n inside</p></html>").to_string();
        assert!(other.contains("HTTP 500 Broken inside"), "{other}");
        assert!(strip_markup(&"é".repeat(1000)).len() <= REASON_BYTES_MAX + 1);
    }
}
