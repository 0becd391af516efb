//! The HTTP layer around the `s3s` crate. It limits the memory and idle time of request bodies, adds details to error
//! responses, and sends whitespace during slow modifying requests so that clients do not time out.

use crate::REGION;
use crate::callers::Caller;
use crate::error::{Error, refusal};
use crate::limits::{
    ANSWER_TIMEOUT, BUFFER_BYTES_MAX, FORM_BYTES_MAX, IDLE_TIMEOUT, UNPARSED_BYTES_FREE, UNPARSED_BYTES_MAX,
    XML_BYTES_MAX,
};
use crate::names::{bucket_of_host, bucket_path};
use crate::payload::Checks;
use crate::xml;
use bytes::Bytes;
use citius_shares::{Permit, SharedPool};
use citius_wire::{ADMIN_USER, SharedLimit, User, UserRole};
use core::convert::Infallible;
use futures::{FutureExt as _, Stream, StreamExt as _, TryStreamExt as _, stream};
use http::{Extensions, HeaderMap, HeaderValue, Request, StatusCode, header};
use http_body::{Body as _, Frame};
use http_body_util::StreamBody;
use hyper::body::Incoming;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use s3s::access::{S3Access, S3AccessContext};
use s3s::auth::{S3Auth, SecretKey};
use s3s::config::{S3Config, StaticConfigProvider};
use s3s::host::{S3Host, VirtualHost};
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::validation::NameValidation;
use s3s::{Body, HttpResponse, S3, S3Error, S3Result};
use std::io;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::time::timeout;

const XML: HeaderValue = HeaderValue::from_static("application/xml");
const XML_DECLARATION: &[u8] = br#"<?xml version="1.0" encoding="UTF-8"?>"#;
const CALLS_WITH_CONTENT: [&str; 3] = ["PutObject", "PostObject", "UploadPart"];

#[derive(Clone)]
pub(crate) struct Decoder {
    service: S3Service,
    pub(crate) unparsed_budget: SharedPool,
    form_budget: SharedPool,
}

/// The state that the handler of a modifying request shares with its connection.
#[derive(Default)]
pub(crate) struct Exchange {
    intake: Mutex<Intake>,
    may_pad: Notify,
}

#[derive(Default)]
struct Intake {
    turn: Option<(Permit, Arc<Caller>)>,
    checks: Checks,
    /// How many more bytes an XML body may have before it is refused as too long. `None` if the body is the content of
    /// an object, or the request is not authenticated yet.
    xml_bytes_left: Option<usize>,
    /// The number of bytes that s3s has buffered and not passed on yet, and the permits for their memory.
    unparsed: (usize, Vec<Permit>),
    /// Whether s3s has begun to hand its buffered bytes (`unparsed`) to the handler. s3s hands over all of them before
    /// it reads more of the body, so their memory permits can be released at its next read.
    is_parsed: bool,
    /// The reason why the endpoint stopped reading the body. It is kept here because s3s would report only an internal
    /// error to the client.
    refusal: Option<Error>,
}

struct Names(Vec<String>);

impl Exchange {
    pub(crate) fn of(extensions: &Extensions) -> Arc<Self> {
        extensions.get().cloned().unwrap_or_default()
    }

    pub(crate) fn admit(&self, turn: Permit, caller: Arc<Caller>, call: &str, headers: &HeaderMap) {
        let intake = &mut *self.intake.lock();
        intake.turn = Some((turn, caller));
        intake.checks = Checks::of_document(call, headers);
        intake.xml_bytes_left = (!CALLS_WITH_CONTENT.contains(&call)).then_some(XML_BYTES_MAX);
    }

    pub(crate) fn on_parsed(&self) {
        self.intake.lock().is_parsed = true;
    }

    /// Allows keep-alive padding for the rest of this call. If the call is slow, the endpoint sends status 200 early
    /// and then whitespace, so that the client does not time out. An error after that is reported in the body, as in
    /// S3.
    pub(crate) fn allow_padding(&self) {
        self.may_pad.notify_one();
    }

    /// Checks the size and checksums of a body as its bytes arrive. The checksums are verified before the last chunk is
    /// passed to s3s. Waiting for the end of the stream would not work, because s3s may stop reading once it has the
    /// announced length.
    fn check(&self, bytes: &[u8], is_last: bool) -> Result<(), Error> {
        let Intake { checks, xml_bytes_left, .. } = &mut *self.intake.lock();
        if let Some(left) = xml_bytes_left {
            *left = left.checked_sub(bytes.len()).ok_or_else(xml_too_long)?;
        }
        checks.add(bytes);
        if is_last { checks.verify(HeaderMap::new()).map(drop) } else { Ok(()) }
    }

    fn cut_off(&self, refusal: Error) -> io::Error {
        self.intake.lock().refusal = Some(refusal);
        io::ErrorKind::ConnectionAborted.into()
    }
}

impl Decoder {
    pub(crate) fn new(calls: impl S3, keys: impl S3Auth, access: impl S3Access, domains: Vec<String>) -> Self {
        let mut builder = S3ServiceBuilder::new(calls);
        let mut config = S3Config::default();
        (config.xml_max_body_size, config.post_object_max_file_size) = (XML_BYTES_MAX, FORM_BYTES_MAX as u64 / 2);
        (config.form_max_field_size, config.form_max_fields_size) = (BUFFER_BYTES_MAX, 2 * BUFFER_BYTES_MAX);
        // boto3 presigns with version 2 by default.
        config.enable_sig_v2 = true;
        // A body is streamed, so its size needs no limit here.
        config.put_object_max_size = None;
        builder.set_config(Arc::new(StaticConfigProvider::new(Arc::new(config))));
        builder.set_auth(keys);
        builder.set_access(access);
        builder.set_host(Names(domains));
        builder.set_validation(Names(Vec::new()));
        let [unparsed_budget, form_budget] = [UNPARSED_BYTES_MAX, FORM_BYTES_MAX]
            .map(|bytes| SharedPool::new(SharedLimit::S3BufferBytes, citius_rpc::memory_budget(bytes) as u64));
        Self { service: builder.build(), unparsed_budget, form_budget }
    }

    /// Answers a request. A modifying request runs as a separate task, so that it finishes or cleans up even if the
    /// client hangs up. That task holds the guard `running`, for which a shutdown waits.
    pub(crate) async fn answer(&self, mut request: Request<Incoming>, running: impl Send + 'static) -> HttpResponse {
        if request.method().is_safe() {
            return self.call(request.map(|_| Body::empty())).await;
        }
        let decoder = self.clone();
        let exchange = Arc::new(Exchange::default());
        request.extensions_mut().insert(Arc::clone(&exchange));
        let request = request.map(|body| self.guard(body, Arc::clone(&exchange)));
        let own = Arc::clone(&exchange);
        let task = tokio::spawn(async move {
            let _running = running;
            let response = decoder.call(request).await;
            own.intake.lock().refusal.take().map_or(response, error_response)
        });
        let mut response = task.map(|ended| {
            ended.unwrap_or_else(|_| error_response(refusal!(InternalError, "see the log of the worker")))
        });
        tokio::select! {
            response = &mut response => response,
            () = exchange.may_pad.notified().then(|()| tokio::time::sleep(ANSWER_TIMEOUT)) => padded(response),
        }
    }

    async fn call(&self, request: Request<Body>) -> HttpResponse {
        match self.service.call(request).await {
            Ok(mut response) if response.status().is_success() => {
                // Set status 206 for any response with a range. s3s does so only for `GetObject`.
                if response.headers().contains_key(header::CONTENT_RANGE) {
                    *response.status_mut() = StatusCode::PARTIAL_CONTENT;
                }
                xml::escape(response)
            }
            Ok(response) => complete_error(response),
            Err(_) => error_response(refusal!(InternalError, "the answer cannot be encoded")),
        }
    }

    fn guard(&self, body: Incoming, exchange: Arc<Exchange>) -> Body {
        if body.is_end_stream() {
            return Body::empty();
        }
        let next = async |(decoder, mut body, exchange): (Self, Body, Arc<Exchange>)| {
            let refusal = match timeout(IDLE_TIMEOUT, body.next()).await {
                Ok(None) => return Ok(None),
                Ok(Some(Ok(bytes))) => {
                    match decoder
                        .try_hold(&exchange, bytes.len())
                        .and_then(|()| exchange.check(&bytes, body.is_end_stream()))
                    {
                        Ok(()) => return Ok(Some((bytes, (decoder, body, exchange)))),
                        Err(refusal) => refusal,
                    }
                }
                Ok(Some(Err(error))) => refusal!(IncompleteBody, "nothing was stored: {error}"),
                Err(_) => refusal!(RequestTimeout, "no byte of the body has arrived for {IDLE_TIMEOUT:?}"),
            };
            Err(exchange.cut_off(refusal))
        };
        body_of(stream::try_unfold((self.clone(), Body::from(body), exchange), next))
    }

    fn try_hold(&self, exchange: &Exchange, count: usize) -> Result<(), Error> {
        let intake = &mut *exchange.intake.lock();
        if core::mem::take(&mut intake.is_parsed) {
            intake.unparsed = Default::default();
        }
        intake.unparsed.0 += count;
        // Count each chunk's bookkeeping overhead against the memory budget too, so that many tiny chunks cannot exceed
        // it.
        let cost = (count + size_of::<(Bytes, Permit)>()) as u64;
        let held = match &intake.turn {
            Some(_) if intake.unparsed.0 <= UNPARSED_BYTES_FREE => return Ok(()),
            Some((_, caller)) => self.unparsed_budget.try_take(&caller.user, cost)?,
            None => self.form_budget.try_take(&User::new(ADMIN_USER, UserRole::Administrator), cost).map_err(|_| {
                refusal!(SlowDown, "forms fill their {FORM_BYTES_MAX} bytes of this endpoint: use a presigned PUT")
            })?,
        };
        intake.unparsed.1.push(held);
        Ok(())
    }
}

impl S3Host for Names {
    fn parse_host_header<'a>(&'a self, host: &'a str) -> S3Result<VirtualHost<'a>> {
        Ok(bucket_of_host(host, &self.0).into_iter().fold(VirtualHost::new(host), VirtualHost::with_bucket))
    }
}

/// Accepts any directory name as a bucket name, even one that S3 would not allow for a new bucket.
impl NameValidation for Names {
    fn validate_bucket_name(&self, name: &str) -> bool {
        bucket_path(name).is_ok()
    }
}

/// The error for an XML body that is too long. The usual cause is a virtual-hosted `PutObject` to a domain that is not
/// configured, which is then parsed as `CreateBucket`.
fn xml_too_long() -> Error {
    refusal!(
        MaxMessageLengthExceeded,
        "this call takes at most {XML_BYTES_MAX} bytes of XML. To put an object, name its bucket in the path, or in a \
         host name below the endpoint's --s3-domain"
    )
}

/// Returns the HTTP/1 settings for the endpoint's connections.
pub(crate) fn http() -> hyper::server::conn::http1::Builder {
    let mut builder = hyper::server::conn::http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT).max_buf_size(BUFFER_BYTES_MAX).writev(true);
    builder
}

pub(crate) fn body_of<E: std::error::Error + Send + Sync + 'static>(
    chunks: impl Stream<Item = Result<Bytes, E>> + Send + 'static,
) -> Body {
    Body::http_body_unsync(StreamBody::new(chunks.map_ok(Frame::data)))
}

pub(crate) fn error_response(error: Error) -> HttpResponse {
    complete_error(S3Error::from(error).to_http_response().expect("XML can be written to memory"))
}

/// Adds details that clients expect in errors: tensorstore needs the region in a 403, and the AWS CRT needs the
/// object's size in a 416.
fn complete_error(mut response: HttpResponse) -> HttpResponse {
    if response.status() == StatusCode::NOT_MODIFIED {
        return response.map(|_| Body::empty());
    }
    response.headers_mut().insert(header::CONTENT_TYPE, XML);
    response.headers_mut().insert("x-amz-bucket-region", HeaderValue::from_static(REGION));
    if let Some(length) =
        response.headers().get(header::CONTENT_RANGE).and_then(|range| range.as_bytes().strip_prefix(b"bytes */"))
        && let Some(start) = response.body().bytes().unwrap_or_default().strip_suffix(b"</Error>")
    {
        *response.body_mut() = [start, b"<ActualObjectSize>", length, b"</ActualObjectSize></Error>"].concat().into();
    }
    xml::escape(response)
}

/// Builds a response with status 200 that sends keep-alive whitespace until `response` is ready, and then the XML body
/// of `response`, even if that is an error.
fn padded(response: impl Future<Output = HttpResponse> + Unpin + Send + 'static) -> HttpResponse {
    let rest = stream::unfold(Some(response), |response| async move {
        let mut response = response?;
        let Ok(done) = timeout(ANSWER_TIMEOUT / 3, &mut response).await else {
            return Some((Bytes::from_static(b"        "), Some(response)));
        };
        let document = done.body().bytes().unwrap_or_default();
        Some((document.slice_ref(document.strip_prefix(XML_DECLARATION).unwrap_or(&document)), None))
    });
    let mut padded = HttpResponse::new(body_of(
        stream::iter([Bytes::from_static(XML_DECLARATION)]).chain(rest).map(Ok::<_, Infallible>),
    ));
    padded.headers_mut().insert(header::CONTENT_TYPE, XML);
    padded
}

/// A fuzzing entry point that parses the bytes of a connection as the endpoint does, and returns the responses.
/// Unsigned requests are let through, and each valid call gets `NotImplemented`. It needs a tokio runtime.
pub async fn decode_only(bytes: &[u8]) -> Vec<u8> {
    struct NoCluster;
    impl S3 for NoCluster {}
    #[async_trait::async_trait]
    impl S3Access for NoCluster {
        async fn check(&self, request: &mut S3AccessContext<'_>) -> S3Result<()> {
            Ok(crate::access::check_request(request)?)
        }
    }
    #[async_trait::async_trait]
    impl S3Auth for NoCluster {
        async fn get_secret_key(&self, id: &str) -> S3Result<SecretKey> {
            Ok(format!("{:?}", crate::access::token_id(id)).into())
        }
    }
    let decoder = Decoder::new(NoCluster, NoCluster, NoCluster, vec!["localhost".to_owned()]);
    let rules = [s3s::dto::CORSRule {
        allowed_origins: vec!["https://*.example".to_owned()],
        allowed_methods: vec!["GET".to_owned()],
        allowed_headers: Some(vec!["x-*".to_owned()]),
        ..Default::default()
    }];
    let service = hyper::service::service_fn(|request: Request<Incoming>| {
        let permission = crate::cors::permission(&rules, request.method(), request.headers());
        decoder.answer(request, ()).map(|mut response| {
            response.headers_mut().extend(permission.unwrap_or_default());
            Ok::<_, Infallible>(response)
        })
    });
    let mut answers = Vec::new();
    drop(http().half_close(true).serve_connection(TokioIo::new(tokio::io::join(bytes, &mut answers)), service).await);
    answers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_fuzz_target_reaches_the_xml_of_a_request() {
        let request = b"PUT /bucket?cors HTTP/1.1\r\nHost: localhost\r\nContent-Length: 4\r\n\r\n<a/>";
        assert!(String::from_utf8_lossy(&decode_only(request).await).contains("MalformedXML"));
    }

    #[tokio::test]
    async fn a_late_error_is_one_xml_document() {
        let error = tokio::time::sleep(ANSWER_TIMEOUT).map(|()| error_response(refusal!(SlowDown, "late")));
        let chunks: Vec<_> = padded(Box::pin(error)).into_body().try_collect().await.unwrap();
        assert!(
            chunks.concat().strip_prefix(XML_DECLARATION).unwrap().trim_ascii().starts_with(b"<Error><Code>SlowDown")
        );
    }
}
