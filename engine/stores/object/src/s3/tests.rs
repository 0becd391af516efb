//! Tests of writes through all layers of a mount, with paused time and an HTTP server in memory.

use std::sync::atomic::AtomicBool;
use std::{collections::HashSet, sync::Arc, time::Duration};

use futures::future::try_join_all;
use http::Response;
use object_store::client::{HttpClient, HttpError, HttpRequest, HttpResponse, HttpService};
use parking_lot::Mutex;

use super::{encryption::Encryption, *};
use crate::object::ObjectStore;
use citius_store_http::{ServiceClient, Signer, TrafficClient};
use citius_understore::{Secret, StorePath, Traffic, TrafficSettings, UnderStore};

static ADVICE: citius_understore::Advice = citius_understore::Advice {
    bucket: "bucket",
    missing_bucket: "",
    unreachable: "",
    wrong_keys: "",
    missing_keys: "",
    wrong_region: "",
};

/// Accepts every PUT, but answers the first request for each key with 503.
#[derive(Debug, Default)]
struct ThrottlesFirstRequest {
    refused: Mutex<HashSet<String>>,
}

#[async_trait]
impl HttpService for ThrottlesFirstRequest {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_first = self.refused.lock().insert(request.uri().path().to_owned());
        let answer = Response::builder().status(if is_first { 503 } else { 200 }).header("etag", "\"v\"");
        Ok(answer.body(Bytes::new().into()).unwrap())
    }
}

/// Accepts every PUT and ignores its condition. One PUT takes a second.
#[derive(Debug)]
struct IgnoresConditions;

#[async_trait]
impl HttpService for IgnoresConditions {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if request.uri().path().ends_with("late") {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        let status = if request.method() == Method::HEAD { 404 } else { 200 };
        Ok(Response::builder().status(status).header("etag", "\"v\"").body(Bytes::new().into()).unwrap())
    }
}

/// Mounts a bucket whose store checks conditions on the completion of uploads as `complete` says.
fn mounted(service: impl HttpService, settings: TrafficSettings, complete: ConditionalWrite) -> ObjectStore {
    store_of(bucket(service, settings, Rules { complete, ..dialect::S3.rules }))
}

pub(super) fn store_of(s3: S3) -> ObjectStore {
    ObjectStore::new("s3://b".into(), String::new(), s3.client.web.traffic.clone(), Box::new(s3))
}

pub(super) fn bucket(service: impl HttpService, settings: TrafficSettings, rules: Rules) -> S3 {
    signed_bucket(service, settings, rules, None)
}

fn signed_bucket(
    service: impl HttpService,
    settings: TrafficSettings,
    rules: Rules,
    signer: Option<Arc<dyn Signer>>,
) -> S3 {
    let traffic = Traffic::new(settings);
    let http = HttpClient::new(TrafficClient::new(HttpClient::new(service), traffic.clone()));
    let client = Client {
        web: ServiceClient::new(http, traffic, "http://memory".into(), &ADVICE, signer),
        dialect: &dialect::S3,
        region: String::new(),
        bucket: "b".into(),
        bucket_url: "http://memory/b".into(),
        payer: None,
        needs_md5: AtomicBool::new(false),
        encryption: Encryption::default(),
    };
    S3::new(client, rules)
}

/// Regression test: waiting for the bandwidth limit used to count against the time in which a small write must be
/// published and retried. The last of many concurrent writes failed without sending a byte.
#[tokio::test(start_paused = true)]
async fn bandwidth_limit_does_not_shorten_publish_timeout() {
    const WRITERS: u8 = 60;
    const BYTES: usize = 1000;
    let settings = TrafficSettings { write_bytes_per_second: Some(BYTES as u64), ..TrafficSettings::default() };
    // Atomic, as for Amazon's own endpoints, so that nothing is probed.
    let store = mounted(ThrottlesFirstRequest::default(), settings, ConditionalWrite::Atomic);
    let start = tokio::time::Instant::now();
    let writes = (1..=WRITERS).map(async |number| {
        let path = StorePath::parse(&number.to_string())?;
        let mut staged = store.stage(&path, FileId([number; 16]), None).await?;
        staged.write(Bytes::from(vec![number; BYTES])).await?;
        staged.publish(&Condition::MustNotExist).await
    });
    assert_eq!(try_join_all(writes).await.unwrap().len(), usize::from(WRITERS));
    assert!(start.elapsed() >= Duration::from_secs(u64::from(WRITERS) - 1), "{:?}", start.elapsed());
    assert_eq!(store.traffic().totals().retries, u64::from(WRITERS));
}

/// Regression test: one of two first PUTs detected that the store ignores conditions. The other had begun earlier, and
/// took its own success as proof that the store checks them.
#[tokio::test(start_paused = true)]
async fn concurrent_put_does_not_overwrite_probe_result() {
    let store = mounted(IgnoresConditions, TrafficSettings::default(), ConditionalWrite::Racy);
    let writes = ["early", "late"].map(async |name| {
        let mut staged = store.stage(&StorePath::parse(name)?, FileId([1; 16]), None).await?;
        staged.write(Bytes::from_static(b"content")).await?;
        staged.publish(&Condition::MustNotExist).await
    });
    assert_eq!(try_join_all(writes).await.unwrap().len(), 2);
    assert_eq!(store.capabilities().create_only, ConditionalWrite::Racy);
}

/// How a store treats the CRC of a part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Crcs {
    Checked,
    OnlyReturned,
    /// It checks them, but does not complete an upload with such parts.
    Uncompleted,
}

/// Records how each part is protected. It returns the CRC of each part but those with the number 4, and refuses
/// those with the number 7.
#[derive(Debug, Clone)]
struct ReturnsCrcs {
    crcs: Crcs,
    parts: Arc<Mutex<Vec<&'static str>>>,
    /// The uploads and objects of probes that exist.
    probes: Arc<Mutex<HashSet<&'static str>>>,
}

impl ReturnsCrcs {
    fn bucket(crcs: Crcs, is_amazon: bool, url: &str) -> (Self, S3) {
        let keys = v4::AccessKeys { id: Secret::new("k"), secret: Secret::new("s"), token: None };
        let signer = signers::V4Signer {
            source: Arc::new(Arc::new(keys)),
            scheme: &v4::AWS4,
            region: String::new(),
            root: String::new(),
            signs_content: true,
            endpoint: String::new(),
            advice: &ADVICE,
        };
        let server = Self { crcs, parts: Arc::default(), probes: Arc::default() };
        let s3 = signed_bucket(server.clone(), TrafficSettings::default(), dialect::S3.rules, Some(Arc::new(signer)));
        (server, S3 { part_digests: PartDigests::new(is_amazon, url, "top"), ..s3 })
    }

    fn answer_probe(&self, request: &HttpRequest) -> (u16, &'static str) {
        let (query, mut probes) = (request.uri().query().unwrap_or_default(), self.probes.lock());
        match *request.method() {
            Method::POST if query == "uploads=" => {
                probes.insert("upload");
                (200, "<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>")
            }
            Method::POST if self.crcs == Crcs::Uncompleted => (400, "<Error><Code>InvalidPart</Code></Error>"),
            Method::POST => {
                *probes = ["object"].into();
                (200, "<CompleteMultipartUploadResult><ETag>v</ETag></CompleteMultipartUploadResult>")
            }
            Method::DELETE => {
                probes.remove(if query.is_empty() { "object" } else { "upload" });
                (204, "")
            }
            _ if query.contains("partNumber=1") || self.crcs == Crcs::OnlyReturned => (200, ""),
            _ => (400, "<Error><Code>BadDigest</Code></Error>"),
        }
    }
}

#[async_trait]
impl HttpService for ReturnsCrcs {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let crc = header_of(request.headers(), "x-amz-checksum-crc32");
        let (status, body) = if request.uri().path().contains("/top/.citius-probe-") {
            self.answer_probe(&request)
        } else {
            self.parts.lock().push(match (header_of(request.headers(), "x-amz-content-sha256").unwrap(), crc) {
                ("UNSIGNED-PAYLOAD", Some("y/Q5Jg==")) => "crc",
                (sha, Some("y/Q5Jg==")) if sha.starts_with("15e2b0d3") => "both",
                (sha, None) if sha.starts_with("15e2b0d3") => "sha",
                other => panic!("{other:?}"),
            });
            match request.uri().to_string().contains("partNumber=7") {
                true => (400, "<Error><Code>BadDigest</Code></Error>"),
                false => (200, ""),
            }
        };
        let mut answer = Response::builder().status(status).header("etag", "\"v\"");
        if let Some(crc) = crc.filter(|_| !request.uri().to_string().contains("partNumber=4")) {
            answer = answer.header("x-amz-checksum-crc32", crc);
        }
        Ok(answer.body(Bytes::from(body).into()).unwrap())
    }
}

#[tokio::test]
async fn a_part_is_unsigned_only_over_https_and_while_the_store_checks_its_crc() {
    for (is_amazon, url, crcs, expected) in [
        (true, "https://b", Crcs::Checked, &["both", "crc", "crc", "crc", "both", "both", "crc"][..]),
        (false, "https://b", Crcs::Checked, &["crc", "crc", "crc", "crc", "both", "both", "crc"]),
        (true, "http://b", Crcs::Checked, &["sha"; 6]),
        (false, "http://b", Crcs::Checked, &["sha"; 6]),
        (false, "https://b", Crcs::OnlyReturned, &["sha"; 6]),
        (false, "https://b", Crcs::Uncompleted, &["sha"; 6]),
    ] {
        let (server, s3) = ReturnsCrcs::bucket(crcs, is_amazon, url);
        let new = NewObject { file_id: FileId([1; 16]), properties: Properties::default() };
        for number in 1..=6 {
            s3.put_part("f", "u", number, vec![Bytes::from_static(b"123456789")], &new).await.unwrap();
        }
        assert_eq!((&server.parts.lock()[..], server.probes.lock().len()), (expected, 0), "{url}, {crcs:?}");
    }
}

/// The server panics at any CRC but that of the right bytes.
#[tokio::test(start_paused = true)]
async fn a_part_that_was_damaged_in_memory_is_sent_only_with_the_crc_of_the_right_bytes() {
    let damaged = Piece::of_sectors("123456780".into(), [crc32fast::hash(b"123456789")]);
    let new = NewObject { file_id: FileId([1; 16]), properties: Properties::default() };
    for (is_amazon, url, crcs, number, is_sent) in [
        (false, "https://b", Crcs::Checked, 7, true),
        (false, "https://b", Crcs::Checked, 4, true),
        (false, "https://b", Crcs::OnlyReturned, 1, false),
        (true, "https://b", Crcs::Checked, 1, false),
        (true, "http://b", Crcs::Checked, 1, false),
    ] {
        let (server, s3) = ReturnsCrcs::bucket(crcs, is_amazon, url);
        let sent = s3.put_pieces("f", "u", number, std::slice::from_ref(&damaged), &new).await;
        assert!(matches!(sent, Err(Error::Damaged)), "{url}, {crcs:?}, {number}: {sent:?}");
        assert_eq!(!server.parts.lock().is_empty(), is_sent, "{url}, {crcs:?}, {number}");
    }
}

#[tokio::test]
async fn a_small_file_that_was_damaged_in_memory_is_not_sealed() {
    let store = store_of(ReturnsCrcs::bucket(Crcs::Checked, true, "https://b").1);
    let mut staged = store.stage(&StorePath::parse("f").unwrap(), FileId([1; 16]), None).await.unwrap();
    staged.write_piece(Piece::of_sectors("damaged".into(), [0])).await.unwrap();
    assert!(matches!(staged.seal().await, Err(Error::Damaged)));
}
