//! Requests to an S3 bucket or its keys, and the meaning of their errors.

use bytes::Bytes;
use http::{Method, StatusCode};
use percent_encoding::{percent_decode_str, utf8_percent_encode};
use serde::Deserialize;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::{denials::Action, dialect::Dialect, encryption::Encryption, v4::SLASH_SIGNED_DECODED};
use crate::object::DigestKind;
use citius_store_http::{
    self as web, BufferedResponse, STRICT, ServiceClient, StreamedResponse, encode_path, has_dot_segments,
};
use citius_understore::{Advice, Call, Error, Idempotency, Operation, Result};

const ADVICE_EXPIRED_TOKEN: &str = "get a new session token with its access keys";
const ADVICE_ARCHIVED: &str = "restore it from the archive first, with the store's own tools";
const ADVICE_ENCRYPTED: &str =
    "it is encrypted with a customer-provided key (SSE-C), which Citius does not support; store it without one";

/// A percent-encoded slash that stays encoded when the signature is computed. Compare `SLASH_SIGNED_DECODED`.
const SLASH_SIGNED_ENCODED: &str = "%2F";

/// A bucket, with its dialect and connection.
pub(super) struct Client {
    pub(super) web: ServiceClient,
    pub(super) dialect: &'static Dialect,
    /// Empty if the store has no regions.
    pub(super) region: String,
    pub(super) bucket: String,
    /// URL of the bucket, without a trailing slash.
    pub(super) bucket_url: String,
    /// Whether the bucket takes only content with an MD5 digest: it has Object Lock with a default retention.
    pub(super) needs_md5: AtomicBool,
    /// Value of the header that names who pays for requests, if it is sent.
    pub(super) payer: Option<String>,
    pub(super) encryption: Encryption,
}

/// A request for a key, or for the bucket if `key` is empty. By default it is sent again if its answer is lost, so the
/// caller must handle the effects of two requests.
#[derive(Debug, Clone)]
pub(super) struct Request<'a> {
    pub(super) operation: Operation,
    pub(super) method: Method,
    pub(super) key: &'a str,
    pub(super) query: &'a [(&'a str, &'a str)],
    pub(super) headers: &'a [(&'a str, &'a str)],
    pub(super) content: Vec<Bytes>,
    pub(super) repeat: Idempotency,
}

impl<'a> Request<'a> {
    /// A request without query, headers and body.
    pub(super) fn new(operation: Operation, method: Method, key: &'a str) -> Self {
        Self { operation, method, key, query: &[], headers: &[], content: Vec::new(), repeat: Idempotency::Idempotent }
    }
}

/// An S3 error.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) status: StatusCode,
    pub(super) code: String,
    pub(super) message: String,
    /// The region or endpoint of the bucket.
    pub(super) location: Option<String>,
}

impl Failure {
    /// The error in an answer. Even an answer with a success status may have an error document.
    pub(super) fn of(answer: &BufferedResponse) -> Option<Self> {
        let document: Option<ErrorDocument> = answer
            .text()
            .filter(|text| text.contains("<Error>") || text.contains("<Error "))
            .and_then(|text| quick_xml::de::from_str(text).ok());
        if answer.status.is_success() && document.is_none() {
            return None;
        }
        let ErrorDocument { code, message, region, endpoint } = document.unwrap_or_default();
        let location = region.or(endpoint).or_else(|| answer.header("x-amz-bucket-region").map(str::to_owned));
        Some(Self { status: answer.status, code, message, location })
    }

    /// Whether the store refused the credentials, so that a new request with renewed ones may succeed. The answer to a
    /// HEAD has no document with an error code.
    pub(super) fn is_credential_error(&self) -> bool {
        match self.code.as_str() {
            "ExpiredToken" | "InvalidToken" | "TokenRefreshRequired" => true,
            "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "InvalidSecurity" | "AuthenticationRequired" => true,
            "InvalidSecurityToken" | "SecurityTokenExpired" | "UserDisable" => true,
            "" => matches!(self.status.as_u16(), 400 | 401 | 403),
            _ => self.status == 401,
        }
    }

    /// Whether the store refused a request because of this header.
    pub(super) fn rejects_header(&self, name: &str) -> bool {
        matches!(self.status.as_u16(), 400 | 501)
            && (self.code == "NotImplemented" || self.message.to_ascii_lowercase().contains(name))
    }

    pub(super) fn text(&self) -> String {
        match (self.code.as_str(), self.message.as_str()) {
            ("", _) => format!("HTTP {}", self.status.as_u16()),
            (code, "") => code.to_owned(),
            (code, message) => format!("{code}: {message}"),
        }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ErrorDocument {
    code: String,
    message: String,
    region: Option<String>,
    endpoint: Option<String>,
}

impl Client {
    /// Sends a request, and returns the whole answer with any status.
    pub(super) async fn send(&self, request: &Request<'_>) -> Result<BufferedResponse> {
        let answer = self.send_with_digest(request).await?;
        match self.encryption.upgrade(request) {
            // After a lost answer, the first attempt may have succeeded, and only this answer tells the caller so.
            Some(headers) if answer.status == 403 && answer.is_final_refusal() => {
                Box::pin(self.send_with_digest(&Request { headers: &headers, ..request.clone() })).await
            }
            _ => Ok(answer),
        }
    }

    /// Sends a request, and again with an MD5 digest if the bucket turns out to need one.
    async fn send_with_digest(&self, request: &Request<'_>) -> Result<BufferedResponse> {
        let answer = self.send_once(request).await?;
        let is_md5_missing = |failure: Failure| failure.status == 400 && failure.message.contains("Content-MD5");
        if request.method == Method::PUT
            && !self.needs_md5.load(Relaxed)
            && Failure::of(&answer).is_some_and(is_md5_missing)
        {
            self.needs_md5.store(true, Relaxed);
            return self.send_once(request).await;
        }
        Ok(answer)
    }

    async fn send_once(&self, request: &Request<'_>) -> Result<BufferedResponse> {
        let mut headers = self.headers(request);
        let digest = match request.method == Method::PUT && self.needs_md5.load(Relaxed) {
            true => Some(DigestKind::Md5.of(&request.content).await.to_base64()),
            false => None,
        };
        headers.extend(digest.as_deref().map(|digest| ("content-md5", digest)));
        let answer = self.web.send(&self.to_web(request, &headers, SLASH_SIGNED_DECODED)).await?;
        match may_refuse_slashes(request, &answer) {
            true => self.web.send(&self.to_web(request, &headers, SLASH_SIGNED_ENCODED)).await,
            false => Ok(answer),
        }
    }

    /// Sends a request that reads or writes an object, and turns an error status into an [`Error`].
    pub(super) async fn send_checked(&self, request: &Request<'_>) -> Result<BufferedResponse> {
        let answer = self.send(request).await?;
        let action = if request.method.is_safe() { Action::Read } else { Action::Write };
        match Failure::of(&answer) {
            None => Ok(answer),
            Some(failure) => Err(self.error_of(action, request.key, &failure)),
        }
    }

    /// Sends a request as part of `call`, and returns the headers of its answer with a stream of the content.
    pub(super) async fn open(&self, request: &Request<'_>, call: &Call) -> Result<StreamedResponse> {
        let headers = self.headers(request);
        match self.web.open(&self.to_web(request, &headers, SLASH_SIGNED_DECODED), call).await? {
            StreamedResponse::Failed(answer) if may_refuse_slashes(request, &answer) => {
                self.web.open(&self.to_web(request, &headers, SLASH_SIGNED_ENCODED), call).await
            }
            answer => Ok(answer),
        }
    }

    fn headers<'a>(&'a self, request: &Request<'a>) -> Vec<(&'a str, &'a str)> {
        let payer = self.payer.as_deref().map(|payer| (self.dialect.payer, payer));
        request.headers.iter().copied().chain(payer).chain(self.encryption.headers(request)).collect()
    }

    /// Builds the HTTP request. HTTP clients remove `.` and `..` segments from a URL. To prevent that, the slashes of a
    /// key with such segments are sent as `encoded_slash`.
    fn to_web<'a>(
        &'a self,
        request: &Request<'a>,
        headers: &'a [(&'a str, &'a str)],
        encoded_slash: &str,
    ) -> web::Request<'a> {
        let mut url = self.bucket_url.clone();
        // The documented URL of a bucket has no trailing slash.
        if !request.key.is_empty() {
            url.push('/');
            let slash = if has_dot_segments(request.key) { encoded_slash } else { "/" };
            url.push_str(&encode_path(request.key).replace('/', slash));
        }
        for (at, (name, value)) in request.query.iter().enumerate() {
            url.push(if at == 0 { '?' } else { '&' });
            url.extend(utf8_percent_encode(name, STRICT));
            url.push('=');
            url.extend(utf8_percent_encode(value, STRICT));
        }
        web::Request {
            method: request.method.clone(),
            url,
            headers,
            content: request.content.clone(),
            copies: 0,
            shown: if request.key.is_empty() { &self.bucket } else { request.key },
            operation: request.operation,
            idempotency: request.repeat,
        }
    }

    pub(super) fn missing_bucket(&self) -> Error {
        let Advice { bucket: kind, missing_bucket: advice, .. } = *self.web.advice;
        Error::MissingBucket { kind, bucket: self.bucket.clone(), endpoint: self.web.endpoint.clone(), advice }
    }

    /// Maps a store's failure to an error, if the caller has no more precise one.
    pub(super) fn to_error(&self, shown: &str, failure: &Failure) -> Error {
        let endpoint = self.web.endpoint.clone();
        let advice = self.web.advice;
        let reason = failure.text();
        match (failure.status.as_u16(), failure.code.as_str()) {
            (_, "NoSuchBucket" | "InvalidBucketName") => self.missing_bucket(),
            (_, "RequestTimeTooSkewed" | "RequestExpired") => Error::ClockSkew { endpoint, reason },
            _ if is_wrong_region(failure) => {
                let reason = match &failure.location {
                    Some(location) => format!("the bucket is in {location}"),
                    None => reason,
                };
                let bucket = self.bucket.clone();
                let region = self.region.clone();
                Error::WrongRegion { bucket, region, reason, advice: advice.wrong_region }
            }
            (_, "ExpiredToken" | "SecurityTokenExpired" | "TokenRefreshRequired") => {
                Error::WrongKeys { endpoint, reason, advice: ADVICE_EXPIRED_TOKEN }
            }
            _ if !failure.code.is_empty() && failure.is_credential_error() || failure.status == 401 => {
                Error::WrongKeys { endpoint, reason, advice: advice.wrong_keys }
            }
            (_, "UserProjectMissing") => {
                let reason = format!("{reason}; set google_user_project to the project that pays");
                Error::PermissionDenied { path: shown.to_owned(), reason }
            }
            (_, "SecondLevelDomainForbidden") => {
                let reason = format!("{reason}; remove the option oss_addressing_style");
                Error::PermissionDenied { path: shown.to_owned(), reason }
            }
            // The object is archived. A copy reports that as `ObjectNotInActiveTierError`.
            (_, "InvalidObjectState" | "ObjectNotInActiveTierError") => {
                Error::Unreadable { path: shown.to_owned(), reason, advice: ADVICE_ARCHIVED }
            }
            (400, _) if failure.message.contains("stored using a form of Server Side Encryption") => {
                Error::Unreadable { path: shown.to_owned(), reason, advice: ADVICE_ENCRYPTED }
            }
            // The answer to a HEAD has no error document.
            (400, "") => {
                let may_be = "the object may be encrypted with a customer-provided key (SSE-C), or the session token may have expired";
                Error::store(shown, format!("{reason}; {may_be}"))
            }
            (403, _) => Error::PermissionDenied { path: shown.to_owned(), reason },
            (404, _) => Error::NotFound { path: shown.to_owned() },
            (_, "KeyTooLongError" | "KeyTooLong") => Error::NameTooLong { path: shown.to_owned(), reason },
            (_, "InvalidObjectName" | "XMinioInvalidObjectName") => {
                Error::InvalidName { path: shown.to_owned(), reason }
            }
            (507, _) | (_, "QuotaExceeded") => Error::NoSpace { path: shown.to_owned() },
            (status, code) if status == 429 || code.starts_with("SlowDown") || code.ends_with("LimitExceeded") => {
                Error::Throttled { endpoint, reason, retry_after: None }
            }
            // These errors are temporary by definition.
            (500 | 502..=504, _) | (_, "InternalError" | "ServiceUnavailable" | "RequestTimeout") => {
                Error::Unreachable { endpoint, reason, advice: self.web.advice.unreachable }
            }
            _ => Error::store(shown, reason),
        }
    }
}

/// Whether the store may have refused the signature because of encoded slashes. Most stores decode them before they
/// check it, but Garage does not.
fn may_refuse_slashes(request: &Request<'_>, answer: &BufferedResponse) -> bool {
    answer.status == 403 && has_dot_segments(request.key)
}

/// Whether the request went to, or was signed for, another region than the bucket's. OSS says so only in the message.
fn is_wrong_region(failure: &Failure) -> bool {
    match failure.code.as_str() {
        "PermanentRedirect"
        | "TemporaryRedirect"
        | "AuthorizationHeaderMalformed"
        | "IllegalLocationConstraintException" => true,
        "AccessDenied" => failure.message.contains("specified endpoint"),
        "InvalidArgument" => failure.message.contains("signing region"),
        _ => matches!(failure.status.as_u16(), 301 | 307),
    }
}

/// Decodes a key that was requested with `encoding-type=url`. If it is not UTF-8, the error has it with replacement
/// characters, so that the rest of the listing stays readable.
pub(super) fn decode_key(encoded: &str) -> std::result::Result<String, String> {
    // Servers encode a space as `+`, as in forms, and a plus as `%2B`.
    let spaced = encoded.replace('+', " ");
    match percent_decode_str(&spaced).decode_utf8() {
        Ok(key) => Ok(key.into_owned()),
        Err(_) => Err(percent_decode_str(&spaced).decode_utf8_lossy().into_owned()),
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;
    use proptest::prelude::*;

    use super::*;

    fn failure(status: u16, body: &str) -> Option<Failure> {
        let status = StatusCode::from_u16(status).unwrap();
        Failure::of(&BufferedResponse::new(status, HeaderMap::new(), Bytes::copy_from_slice(body.as_bytes())))
    }

    #[test]
    fn parses_errors_of_any_status() {
        let body = "<?xml version=\"1.0\"?><Error><Code>InternalError</Code><Message>m</Message></Error>";
        assert_eq!(failure(200, body).unwrap().text(), "InternalError: m");
        assert_eq!(failure(500, "").unwrap().text(), "HTTP 500");
        assert!(failure(200, "<Fine/>").is_none());
    }

    fn client() -> Client {
        let keys = [("aws_access_key_id", "k"), ("aws_secret_access_key", "s")];
        crate::s3::aws::connect("s3://b", &crate::options(&keys)).unwrap().0.client
    }

    /// Regression test: users were told to check keys that were correct, or to grant permissions that they had.
    #[test]
    fn errors_give_useful_advice() {
        let client = client();
        let error_for = |shown: &str, status: u16, code: &str, message: &str| {
            let body = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
            let body = if code.is_empty() { "" } else { &body };
            client.error_of(Action::List, shown, &failure(status, body).unwrap())
        };
        let ended = error_for("k", 400, "ExpiredToken", "The provided token has expired.");
        assert!(matches!(ended, Error::WrongKeys { .. }) && ended.to_string().contains("new session token"), "{ended}");
        for code in ["InvalidObjectState", "ObjectNotInActiveTierError"] {
            let archived = error_for("k", 403, code, "The operation is not valid for the object's storage class");
            assert!(
                matches!(archived, Error::Unreadable { .. }) && archived.to_string().contains("restore it"),
                "{archived}"
            );
        }
        let words =
            "The object was stored using a form of Server Side Encryption. The correct parameters must be provided";
        let encrypted = error_for("k", 400, "InvalidRequest", words);
        assert!(matches!(encrypted, Error::Unreadable { .. }), "{encrypted}");
        for error in [encrypted, error_for("k", 400, "", "")] {
            assert!(error.to_string().contains("customer-provided key"), "{error}");
        }
        let denied = |message| error_for("b", 403, "AccessDenied", message).to_string();
        assert!(denied("Access Denied.").contains("s3:ListBucket"));
        assert!(!denied("because no identity-based policy allows the kms:Decrypt action").contains("s3:ListBucket"));
    }

    #[test]
    fn distinguishes_throttling_from_unavailability() {
        let client = client();
        let of = |status: u16, code: &str| {
            let failure = failure(status, &format!("<Error><Code>{code}</Code></Error>")).unwrap();
            client.to_error("k", &failure)
        };
        for (status, code) in
            [(503, "SlowDown"), (200, "SlowDown"), (503, "SlowDownRead"), (429, ""), (503, "QpsLimitExceeded")]
        {
            assert!(matches!(of(status, code), Error::Throttled { .. }), "{status} {code}");
        }
        for (status, code) in [
            (503, "ServiceUnavailable"),
            (500, "InternalError"),
            (200, "InternalError"),
            (400, "RequestTimeout"),
            (504, ""),
        ] {
            let error = of(status, code);
            assert!(matches!(error, Error::Unreachable { .. }) && error.is_transient(), "{status} {code}: {error}");
        }
    }

    #[test]
    fn keys_survive_their_encoding() {
        assert_eq!(decode_key("a+b%2Bc%25").unwrap(), "a b+c%");
        assert_eq!(decode_key("%C3%BC").unwrap(), "ü");
        assert!(decode_key("%FF").is_err());
    }

    proptest! {
        /// A server must decode exactly the key that we encoded, and we must decode its listing. A changed name would
        /// be another file.
        #[test]
        fn keys_are_sent_and_listed_as_they_are(key in "\\PC{1,60}") {
            prop_assert_eq!(decode_key(&encode_path(&key)).unwrap(), key);
        }
    }
}
