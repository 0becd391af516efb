//! Tests of second requests for slow parts and reads, with paused time and an HTTP server in memory.

use std::{
    collections::BTreeMap,
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use http::Response;
use http_body::{Body, Frame};
use object_store::client::{HttpError, HttpRequest, HttpResponse, HttpResponseBody, HttpService};
use tokio::time::sleep;

use super::{
    tests::{bucket, store_of},
    *,
};
use crate::object::{DigestKind, ObjectStore};
use citius_understore::{StorePath, TrafficSettings, UnderStore, VersionToken};

const MIB: usize = 1 << 20;
/// Less than the time limit of a request.
const SLOW: Duration = Duration::from_secs(15);
/// The requests with these numbers are slow. Enough bytes are saved up before each.
const SLOW_REQUESTS: [usize; 2] = [30, 60];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Flaw {
    /// Only the slow requests.
    None,
    /// Each request for a part gives it another tag, as with keys from a KMS.
    OpaqueTags,
    /// The request after a slow one gets another version.
    OtherVersion,
}

#[derive(Debug, Clone)]
struct Uneven {
    flaw: Flaw,
    requests: Arc<Mutex<usize>>,
    /// The tag of the request that landed last, by the number of its part.
    tags: Arc<Mutex<BTreeMap<u32, String>>>,
}

/// Sends some bytes, and then nothing.
struct Stalled(Option<Bytes>);

impl Body for Stalled {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        self.0.take().map_or(Poll::Pending, |bytes| Poll::Ready(Some(Ok(Frame::data(bytes)))))
    }
}

fn content() -> Bytes {
    (0..251).collect::<Vec<u8>>().repeat(MIB / 251 + 1)[..MIB].to_vec().into()
}

#[async_trait]
impl HttpService for Uneven {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let answer = Response::builder();
        if request.method() == Method::HEAD {
            return Ok(answer.status(404).body(Bytes::new().into()).unwrap());
        }
        if request.uri().query() == Some("uploadId=u") {
            let frame = poll_fn(|context| Pin::new(request.body_mut()).poll_frame(context)).await;
            let named = String::from_utf8(frame.unwrap()?.into_data().unwrap().into()).unwrap();
            let (status, body) = match self.tags.lock().values().all(|tag| named.contains(&format!(">{tag}</ETag>"))) {
                true => (200, "<CompleteMultipartUploadResult><ETag>v</ETag></CompleteMultipartUploadResult>"),
                false => (400, "<Error><Code>InvalidPart</Code></Error>"),
            };
            return Ok(answer.status(status).body(Bytes::from(body).into()).unwrap());
        }
        if request.method() == Method::POST {
            let begun = "<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>";
            return Ok(answer.body(Bytes::from(begun).into()).unwrap());
        }
        let number = {
            let mut requests = self.requests.lock();
            *requests += 1;
            *requests
        };
        let latency = if SLOW_REQUESTS.contains(&number) { SLOW } else { Duration::from_millis(20) };
        if let Some(range) = header_of(request.headers(), "range") {
            let start: usize = range["bytes=".len()..].split('-').next().unwrap().parse().unwrap();
            let is_other = self.flaw == Flaw::OtherVersion && SLOW_REQUESTS.contains(&(number - 1));
            let (etag, bytes) = if is_other { ("\"w\"", vec![0; MIB].into()) } else { ("\"v\"", content()) };
            let answer = answer.status(206).header("content-range", range.replace('=', " ")).header("etag", etag);
            if number == SLOW_REQUESTS[1] {
                return Ok(answer.body(HttpResponseBody::new(Stalled(Some(bytes.slice(..1000))))).unwrap());
            }
            sleep(latency).await;
            return Ok(answer.body(bytes.slice(start..).into()).unwrap());
        }
        let part = request.uri().query().unwrap()["partNumber=".len()..].split('&').next().unwrap().parse().unwrap();
        let md5 = DigestKind::Md5.of(&[content()]).await.to_hex();
        let (tag, tags) =
            (if self.flaw == Flaw::OpaqueTags { number.to_string() } else { md5 }, Arc::clone(&self.tags));
        // The request lands even if its sender has given up.
        let landing = tokio::spawn(async move {
            sleep(latency).await;
            tags.lock().insert(part, tag.clone());
            tag
        });
        Ok(answer.header("etag", landing.await.unwrap()).body(Bytes::new().into()).unwrap())
    }
}

fn mount(flaw: Flaw) -> (Uneven, ObjectStore) {
    let server = Uneven { flaw, requests: Arc::default(), tags: Arc::default() };
    let rules = Rules { part_bytes: MIB as u64, ..dialect::S3.rules };
    (server.clone(), store_of(bucket(server, TrafficSettings::default(), rules)))
}

#[tokio::test(start_paused = true)]
async fn a_late_head_and_a_stalled_body_are_requested_again() {
    let (path, token) = (StorePath::parse("f").unwrap(), VersionToken::new(b"\"v\"").unwrap());
    for (flaw, retries) in [(Flaw::None, 0), (Flaw::OtherVersion, 1)] {
        let (_, store) = mount(flaw);
        for _ in 0..70 {
            let mut read = Vec::new();
            let mut sink = |offset: u64, bytes: &[u8]| {
                assert_eq!(offset, read.len() as u64);
                read.extend_from_slice(bytes);
            };
            store.read(&path, &token, 0..MIB as u64, &mut sink).await.unwrap();
            assert!(read == content());
        }
        let totals = store.traffic().totals();
        assert_eq!((totals.hedges, totals.retries, totals.in_flight), (2, retries, 0), "{flaw:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_part_is_sent_again_and_the_upload_names_the_tag_that_the_store_keeps() {
    let (none, long) = (Duration::ZERO, 2 * SLOW);
    for (flaw, before_seal, after_seal, requests) in [
        (Flaw::None, none, none, 72),
        (Flaw::None, none, long, 72),
        (Flaw::OpaqueTags, none, none, 72),
        (Flaw::OpaqueTags, long, none, 74),
        (Flaw::OpaqueTags, none, long, 74),
    ] {
        let ((server, store), start) = (mount(flaw), tokio::time::Instant::now());
        let mut staged = store.stage(&StorePath::parse("f").unwrap(), FileId([1; 16]), None).await.unwrap();
        for _ in 0..70 {
            staged.write(content()).await.unwrap();
        }
        sleep(before_seal).await;
        staged.seal().await.unwrap();
        sleep(after_seal).await;
        staged.publish(&Condition::Any).await.unwrap();
        assert_eq!(*server.requests.lock(), requests, "{flaw:?}");
        assert!(start.elapsed() < before_seal + after_seal + SLOW, "{flaw:?}");
    }
}

/// The request that has lost against its hedge would put the old bytes back.
#[tokio::test(start_paused = true)]
async fn only_a_part_that_took_one_request_is_replaced() {
    let (server, store) = mount(Flaw::None);
    let mut staged = store.stage(&StorePath::parse("f").unwrap(), FileId([1; 16]), None).await.unwrap();
    for _ in 0..40 {
        staged.write(content()).await.unwrap();
    }
    let mut rewrite = async |part: usize, bytes: Bytes| {
        let offset = ((part - 1) * MIB) as u64;
        staged.rewrite(offset, bytes, std::slice::from_ref(&(offset..offset + 1))).await
    };
    rewrite(2, content()).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(*server.requests.lock(), 42, "40 parts, a hedge and a replacement");
    assert!(matches!(rewrite(3, content().slice(..10)).await, Err(Error::NotSupported { .. })));
    assert!(matches!(rewrite(SLOW_REQUESTS[0], content()).await, Err(Error::NotSupported { .. })));
}
