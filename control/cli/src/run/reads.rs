//! Answers a plain `GetObject` with the headers of a HEAD in the bucket, and the content of the cache.
//!
//! The HEAD has the conditions and the keys of the request. Whatever is unusual, such as another status than 200 or
//! another ETag in the cache, makes the request go to the bucket instead.
//!
//! The answer to a program's own HEAD names the mount, if the same GET could come from the cache.

use super::gateway::Gateway;
use super::request::Admitted;
use citius_client::AsyncFile;
use core::ops::Range;
use futures::{StreamExt as _, TryFutureExt as _, TryStreamExt as _, stream};
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, ETAG, IF_RANGE, RANGE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};
use http_body_util::BodyExt as _;
use hyper::body::Bytes;
use reqwest::Body;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// With it, the Python package and the jar read the version that the answer names from the cache themselves.
const MOUNT_HEADER: &str = "x-citius-mount";
const PIECE_BYTES: usize = 1 << 20;
/// The headers of S3, without `x-amz-`, that do not change the content of the answer.
const PLAIN_HEADERS: [&str; 7] =
    ["date", "content-sha256", "security-token", "checksum-mode", "user-agent", "api-version", "te"];

/// Returns `Ok(None)` if the request is not one for the cache, and the reason if the cache has failed.
pub(super) async fn answer(gateway: &Arc<Gateway>, request: &Admitted) -> Result<Option<Response<Body>>, String> {
    let (Some((bucket, key)), Some(signature)) = (cacheable_object(request, &Method::GET), &request.signature) else {
        return Ok(None);
    };
    let mut head = request.clone();
    (head.method, head.query) = (Method::HEAD, String::new());
    let asked = head.headers.remove(RANGE);
    let Ok(described) = gateway.store.send(head, None).await else { return Ok(None) };
    let (mut parts, _) = described.into_parts();
    let Some((etag, length)) = version(&parts.headers).filter(|_| parts.status == StatusCode::OK) else {
        return Ok(None);
    };
    let range = asked.as_ref().map_or(Some(0..length), |header| parse_range(header.to_str().ok()?, length));
    let Some(range) = range.filter(|range| !range.is_empty()) else { return Ok(None) };

    if is_encrypted_by_kms(&parts.headers) && !can_decrypt(gateway, request).await {
        return Ok(None);
    }

    let (settings, region) = (&gateway.store.settings, gateway.store.region(request).await);
    let is_that_version = |file: &AsyncFile| {
        file.len() == length
            && file.etag_in_store().is_some_and(|own| Ok(&*own) == etag.to_str().map(unquoted).map_err(drop))
    };
    let open = async {
        let path = format!("{}/{key}", gateway.cache.mount(settings, &signature.keys, &region, &bucket).await?);
        let file = gateway.cache.client().await?.open_no_follow(&path).await.map_err(|error| error.to_string())?;
        if is_that_version(&file) { Ok(file) } else { file.open_current().await.map_err(|error| error.to_string()) }
    };
    let file = gateway.cache.unless_ended(open).await?;
    if !is_that_version(&file) {
        return Err(format!("s3://{bucket}/{key} has changed meanwhile"));
    }
    let mut download =
        Download { gateway: Arc::clone(gateway), request: request.clone(), etag, file, rest: range.clone() };
    let first = download.read_piece().await?;

    if asked.is_some() {
        parts.status = StatusCode::PARTIAL_CONTENT;
        parts.headers.insert(CONTENT_LENGTH, (range.end - range.start).into());
        parts.headers.insert(CONTENT_RANGE, header_value(format!("bytes {}-{}/{length}", range.start, range.end - 1)));
        // They are those of the whole object.
        let checksums = parts.headers.keys().filter(|name| name.as_str().starts_with("x-amz-checksum-")).cloned();
        Vec::from_iter(checksums).into_iter().for_each(|name| drop(parts.headers.remove(name)));
    }
    let rest = stream::try_unfold(download, |download| Box::pin(download.next())).try_flatten();
    Ok(Some(Response::from_parts(parts, Body::wrap_stream(stream::iter([Ok(first)]).chain(rest)))))
}

/// Passes on a HEAD.
pub(super) async fn describe(gateway: &Gateway, request: Admitted) -> Result<Response<Body>, String> {
    let mut response = gateway.store.send(request.clone(), None).await?;
    let is_found = response.status() == StatusCode::OK;
    let headers = response.headers_mut();
    // Only this run may name a mount.
    headers.remove(MOUNT_HEADER);
    if let (Some((bucket, _)), Some(signature)) = (cacheable_object(&request, &Method::HEAD), &request.signature)
        && is_found
        && version(headers).is_some()
        && !is_encrypted_by_kms(headers)
        && let (settings, region) = (&gateway.store.settings, gateway.store.region(&request).await)
        && let Ok(mount) =
            gateway.cache.unless_ended(gateway.cache.mount(settings, &signature.keys, &region, &bucket)).await
        && let Ok(mount) = HeaderValue::try_from(mount)
    {
        headers.insert(MOUNT_HEADER, mount);
    }
    Ok(response)
}

fn is_encrypted_by_kms(headers: &HeaderMap) -> bool {
    headers.get("x-amz-server-side-encryption").is_some_and(|kind| kind.as_bytes().starts_with(b"aws:kms"))
}

/// A HEAD needs no right to the KMS key, so this reads one byte.
async fn can_decrypt(gateway: &Gateway, request: &Admitted) -> bool {
    let mut request = request.clone();
    request.set("range", HeaderValue::from_static("bytes=0-0"));
    gateway.store.send(request, None).await.is_ok_and(|response| response.status().is_success())
}

struct Download {
    gateway: Arc<Gateway>,
    request: Admitted,
    etag: HeaderValue,
    file: AsyncFile,
    rest: Range<u64>,
}

impl Download {
    async fn read_piece(&mut self) -> Result<Bytes, String> {
        let read = self.file.read_piece(self.rest.clone(), PIECE_BYTES).map_err(|error| error.to_string());
        let piece = self.gateway.cache.unless_ended(read).await?;
        self.rest.start += piece.len() as u64;
        self.gateway.read_bytes.fetch_add(piece.len() as u64, Relaxed);
        Ok(piece.into())
    }

    /// Returns the next piece. If the cache fails, returns all the rest of the same version from the bucket.
    async fn next(mut self) -> Result<Option<(stream::BoxStream<'static, Result<Bytes, String>>, Self)>, String> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let reason = match self.read_piece().await {
            Ok(piece) => return Ok(Some((stream::iter([Ok(piece)]).boxed(), self))),
            Err(reason) => reason,
        };
        self.gateway.note_uncached(reason);
        let mut request = self.request.clone();
        let now = chrono::DateTime::<chrono::Utc>::from(std::time::SystemTime::now());
        request.set("x-amz-date", header_value(now.format("%Y%m%dT%H%M%SZ").to_string()));
        request.set("range", header_value(format!("bytes={}-{}", self.rest.start, self.rest.end - 1)));
        request.set("if-match", self.etag.clone());
        let response = self.gateway.store.send(request, None).await?;
        if response.status() != StatusCode::PARTIAL_CONTENT || response.headers().get(ETAG) != Some(&self.etag) {
            return Err("the object has changed during its download".to_owned());
        }
        self.rest.start = self.rest.end;
        let rest = response.into_body().into_data_stream().map_err(|error| error.without_url().to_string());
        Ok(Some((rest.boxed(), self)))
    }
}

/// The bucket and key of a request for the current content of an object, if that key is a path.
fn cacheable_object(request: &Admitted, method: &Method) -> Option<(String, String)> {
    let is_plain = |name: &HeaderName| {
        name != IF_RANGE && name.as_str().strip_prefix("x-amz-").is_none_or(|option| PLAIN_HEADERS.contains(&option))
    };
    let is_read = request.method == method && matches!(request.query.as_str(), "" | "x-id=GetObject");
    let is_path = |(bucket, key): &(String, String)| !bucket.is_empty() && !key.split('/').any(str::is_empty);
    request.object().filter(is_path).filter(|_| is_read && request.headers.keys().all(is_plain))
}

/// The ETag and the length, unless the store may send other bytes than it keeps.
fn version(headers: &HeaderMap) -> Option<(HeaderValue, u64)> {
    let length = headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()?;
    // Some servers keep this encoding of the upload, although they have removed its chunks.
    let is_encoded = headers.get(CONTENT_ENCODING).is_some_and(|encoding| encoding != "aws-chunked");
    if is_encoded { None } else { Some((headers.get(ETAG)?.clone(), length)) }
}

/// Returns `None` for anything but one range.
fn parse_range(header: &str, length: u64) -> Option<Range<u64>> {
    s3s::dto::Range::parse(header).ok()?.check(length).ok()
}

fn unquoted(etag: &str) -> &str {
    etag.trim_matches('"')
}

fn header_value(text: String) -> HeaderValue {
    text.try_into().expect("it is printable")
}
