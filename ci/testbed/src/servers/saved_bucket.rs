//! A small bucket in memory that starts with saved objects, and needs no installed server. It checks signatures, but
//! no conditions, and has neither multipart uploads nor copies. Clients may also use it as their HTTP proxy.

use std::{collections::BTreeMap, io, sync::Arc};

use chrono::{DateTime, Utc};
use citius_object_stores::signature::{AWS4, AccessKeys, Scope};
use citius_understore::Secret;
use http::{Method, Response, StatusCode, request::Parts};
use http_body_util::BodyExt;
use md5::{Digest, Md5};
use parking_lot::Mutex;
use serde::Deserialize;

use super::{
    emulator::signed_headers,
    http_server::{Body, HttpServer, error_response, full_body, response},
    s3_bucket::REGION,
};

/// An object whose content is text.
#[derive(Clone, Debug, Deserialize)]
pub struct SavedObject {
    /// Its content.
    pub content: String,
    /// Its headers that begin with `x-amz-meta-`.
    pub metadata: BTreeMap<String, String>,
    etag: String,
    modified_s: i64,
}

/// A running server with one bucket, under any name.
#[derive(Debug)]
pub struct SavedBucket {
    server: HttpServer,
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    keys: AccessKeys,
    objects: BTreeMap<String, SavedObject>,
    downloads: Vec<String>,
}

impl SavedBucket {
    /// Starts a server that accepts only this access key.
    ///
    /// # Errors
    /// If no port can be bound or no thread can be started.
    pub fn start(objects: BTreeMap<String, SavedObject>, key_id: &str, secret: &str) -> io::Result<Self> {
        let keys = AccessKeys { id: Secret::new(key_id), secret: Secret::new(secret), token: None };
        let state = Arc::new(Mutex::new(State { keys, objects, downloads: Vec::new() }));
        let serving = Arc::clone(&state);
        let server = HttpServer::start(move |request| {
            let state = Arc::clone(&serving);
            async move {
                let (head, body) = request.into_parts();
                let content = body.collect().await.ok()?.to_bytes();
                state.lock().answer(&head, String::from_utf8(content.into()).ok()?)
            }
        })?;
        Ok(Self { server, state })
    }

    /// The URL of the server.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.server.address)
    }

    /// The object with this key, as it is now.
    pub fn object(&self, key: &str) -> Option<SavedObject> {
        self.state.lock().objects.get(key).cloned()
    }

    /// The keys whose content was requested so far.
    pub fn downloads(&self) -> Vec<String> {
        self.state.lock().downloads.clone()
    }
}

impl State {
    /// Returns `None` for a malformed request.
    fn answer(&mut self, head: &Parts, content: String) -> Option<Response<Body>> {
        let header = |name| head.headers.get(name).and_then(|value| value.to_str().ok());
        let given = header("authorization").unwrap_or_default();
        let scope = Scope { scheme: &AWS4, region: REGION, root: "" };
        if given != scope.authorization(&head.method, &head.uri, &signed_headers(head, given), &self.keys) {
            return Some(error_response(StatusCode::FORBIDDEN, "SignatureDoesNotMatch", "wrong key"));
        }
        let query: BTreeMap<_, _> = url::form_urlencoded::parse(head.uri.query().unwrap_or("").as_bytes()).collect();
        let key = head.uri.path().splitn(3, '/').nth(2).unwrap_or("");
        if query.contains_key("list-type") {
            let parameter = |name: &str| query.get(name).map_or("", |value| &**value);
            let listing = self.listing(parameter("prefix"), parameter("start-after"), query.contains_key("delimiter"));
            return Some(response(StatusCode::OK, listing));
        }
        if !query.is_empty() || header("x-amz-copy-source").is_some() {
            return Some(error_response(StatusCode::NOT_IMPLEMENTED, "NotImplemented", "not in this bucket"));
        }
        match head.method {
            Method::PUT => {
                let metadata = head.headers.iter().filter(|(name, _)| name.as_str().starts_with("x-amz-meta-"));
                let metadata = metadata.map(|(name, value)| Some((name.to_string(), value.to_str().ok()?.to_owned())));
                let digest: String = Md5::digest(&content).iter().map(|byte| format!("{byte:02x}")).collect();
                let (metadata, etag) = (metadata.collect::<Option<_>>()?, format!("\"{digest}\""));
                let answer = Response::builder().header("etag", &etag).body(full_body("")).ok();
                let modified_s = Utc::now().timestamp();
                self.objects.insert(key.to_owned(), SavedObject { content, metadata, etag, modified_s });
                answer
            }
            Method::DELETE => {
                self.objects.remove(key);
                Some(response(StatusCode::NO_CONTENT, ""))
            }
            _ => {
                self.downloads.extend((head.method == Method::GET).then(|| key.to_owned()));
                match self.objects.get(key) {
                    Some(object) => object.response(header("range")),
                    None => Some(error_response(StatusCode::NOT_FOUND, "NoSuchKey", "no such key")),
                }
            }
        }
    }

    fn listing(&self, prefix: &str, after: &str, is_delimited: bool) -> String {
        let item = |(key, object): (&String, &SavedObject)| match key.strip_prefix(prefix)?.split_once('/') {
            Some((name, _)) if is_delimited => {
                Some(format!("<CommonPrefixes><Prefix>{prefix}{name}/</Prefix></CommonPrefixes>"))
            }
            _ => Some(format!(
                "<Contents><Key>{key}</Key><Size>{}</Size><ETag>{}</ETag><LastModified>{}</LastModified></Contents>",
                object.content.len(),
                object.etag,
                object.modified().to_rfc3339()
            )),
        };
        let mut items: Vec<_> = self.objects.iter().filter(|(key, _)| key.as_str() > after).filter_map(item).collect();
        items.dedup();
        format!("<ListBucketResult>{}</ListBucketResult>", items.concat())
    }
}

impl SavedObject {
    fn modified(&self) -> DateTime<Utc> {
        DateTime::from_timestamp(self.modified_s, 0).unwrap_or_default()
    }

    fn response(&self, range: Option<&str>) -> Option<Response<Body>> {
        let mut answer =
            Response::builder().header("etag", &self.etag).header("last-modified", self.modified().to_rfc2822());
        answer = self.metadata.iter().fold(answer, |answer, (name, value)| answer.header(name, value));
        let mut content = self.content.as_str();
        if let Some(range) = range {
            let (first, last) = range.strip_prefix("bytes=")?.split_once('-')?;
            let (first, end) = (first.parse().ok()?, content.len().min(last.parse::<usize>().ok()? + 1));
            let range = format!("bytes {first}-{}/{}", end.checked_sub(1)?, content.len());
            answer = answer.status(StatusCode::PARTIAL_CONTENT).header("content-range", range);
            content = content.get(first..end)?;
        }
        answer.header("content-length", content.len()).body(full_body(content.to_owned())).ok()
    }
}
