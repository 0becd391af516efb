//! Digests of sent and received content, on scripted servers that follow the services' documentation, and on real
//! servers behind a proxy that flips bits.

use std::{ops::Range, sync::Arc};

use crate::scripted::{Requests, answer, header, refusal, scripted};
use bytes::Bytes;
use citius_testbed::{
    open,
    servers::{Azurite, CephGateway, CephStore, CorruptingProxy, Dialect, Direction, Emulator, SeaweedFs},
};
use citius_understore::{Condition, Error, FileId, MountSpec, ReadSink, StorePath, UnderStore, VersionToken};

/// Creates the mount of a server from its URL.
type Mount = fn(&str) -> MountSpec;

const MODIFIED: (&str, &str) = ("last-modified", "Wed, 21 Oct 2015 07:28:00 GMT");

fn path(text: &str) -> StorePath {
    StorePath::parse(text).unwrap()
}

/// Reads a range of a file with `len` bytes, or the whole file if the range covers it.
async fn read(store: &Arc<dyn UnderStore>, at: &str, range: Range<u64>, len: u64) -> Result<Vec<u8>, Error> {
    let token = match store.stat(&path(at)).await {
        Ok(stat) => stat.token,
        Err(error) => return Err(error),
    };
    read_version(store, at, &token, range, len).await
}

async fn read_version(
    store: &Arc<dyn UnderStore>,
    at: &str,
    token: &VersionToken,
    range: Range<u64>,
    len: u64,
) -> Result<Vec<u8>, Error> {
    let mut received = Vec::new();
    let start = range.start;
    let mut sink = |offset: u64, bytes: &[u8]| {
        if offset == start {
            received.clear();
        }
        assert_eq!(offset, start + received.len() as u64);
        received.extend_from_slice(bytes);
    };
    match range == (0..len) {
        true => store.read_whole(&path(at), token, len, &mut sink).await?,
        false => store.read(&path(at), token, range, &mut sink).await?,
    }
    Ok(received)
}

fn s3(endpoint: &str) -> MountSpec {
    MountSpec::new("s3://b")
        .option("aws_endpoint", endpoint)
        .option("aws_allow_http", "true")
        .option("aws_access_key_id", "k")
        .option("aws_secret_access_key", "s")
}

fn gcs(endpoint: &str) -> MountSpec {
    MountSpec::new("gs://b")
        .option("google_base_url", endpoint)
        .option("google_allow_http", "true")
        .option("google_bearer_token", "ya29.token")
}

fn oss(endpoint: &str) -> MountSpec {
    MountSpec::new("oss://b")
        .option("oss_endpoint", endpoint)
        .option("oss_allow_http", "true")
        .option("oss_region", "cn-hangzhou")
        .option("oss_access_key_id", "LTAI")
        .option("oss_access_key_secret", "s")
}

fn azure(endpoint: &str) -> MountSpec {
    MountSpec::new("az://c")
        .option("azure_storage_account_name", "acc")
        .option("azure_storage_endpoint", endpoint)
        .option("azure_allow_http", "true")
        .option("azure_storage_account_key", "a2V5")
}

fn whole(digests: &[(&str, &str)], body: &str) -> Vec<u8> {
    let range = format!("bytes 0-6/{}", body.len());
    let head = [("etag", "\"v\""), ("x-goog-generation", "7"), ("content-range", &range), MODIFIED];
    answer(206, &[&head[..], digests].concat(), body)
}

fn mounted(spec: Mount, answers: Vec<Vec<u8>>) -> (Arc<dyn UnderStore>, VersionToken, Requests) {
    let (endpoint, requests) = scripted(answers);
    let token: &[u8] = if endpoint_is_of_google(spec) { b"7" } else { b"\"v\"" };
    (open(&spec(&endpoint)).unwrap(), VersionToken::new(token).unwrap(), requests)
}

fn endpoint_is_of_google(spec: Mount) -> bool {
    spec("http://h").uri.starts_with("gs:")
}

/// Tests each digest with corrupted content first and correct content second.
#[tokio::test(flavor = "multi_thread")]
async fn received_bytes_are_checked_against_their_digest() {
    let table: [(Mount, &str, &str); 6] = [
        (s3, "x-amz-checksum-crc64nvme", "lhVdXyVQTGE="),
        (s3, "x-amz-checksum-crc32c", "Ya91Mw=="),
        (s3, "x-amz-checksum-crc32", "/sUwqQ=="),
        (gcs, "x-goog-hash", "md5=mgNkuembtIDdJeHwKEyFVQ==,crc32c=Ya91Mw=="),
        (oss, "x-oss-hash-crc64ecma", "8883282091546349020"),
        (azure, "x-ms-content-crc64", "YUxQJV9dFZY="),
    ];
    for (spec, name, value) in table {
        let digests = [(name, value)];
        let answers = vec![whole(&digests, "cantent"), whole(&digests, "content")];
        let (store, token, requests) = mounted(spec, answers);
        let bytes = read_version(&store, "f", &token, 0..7, 7).await.unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!(bytes, b"content", "{name}");
        for head in requests.iter().take(2) {
            // Amazon returns no digest for ranges.
            let is_amazon = name.starts_with("x-amz-");
            assert_eq!(header(&head, "x-amz-checksum-mode"), is_amazon.then_some("enabled"), "{head}");
            assert_eq!(header(&head, "range").is_none(), is_amazon || name.starts_with("x-ms-"), "{head}");
            let asks_azure = name.starts_with("x-ms-").then_some("true");
            assert_eq!(header(&head, "x-ms-range-get-content-crc64"), asks_azure, "{head}");
        }
        // Without retries, the error names the file.
        let without_retries = |endpoint: &str| spec(endpoint).option("retries_max", "0");
        let (endpoint, _requests) = scripted(vec![whole(&digests, "cantent")]);
        let store = open(&without_retries(&endpoint)).unwrap();
        let error = read_version(&store, "f", &token, 0..7, 7).await.unwrap_err();
        assert!(matches!(&error, Error::ChecksumMismatch { path, .. } if path == "f"), "{name}: {error}");
    }
}

/// Confirmed bytes are served at once, so a digest must not be able to refute them later.
#[tokio::test(flavor = "multi_thread")]
async fn only_bytes_without_a_digest_are_confirmed() {
    struct Confirmed(u64);
    impl ReadSink for Confirmed {
        fn receive(&mut self, _: u64, _: &[u8]) {}
        fn confirm(&mut self, end: u64) {
            self.0 = end;
        }
    }
    for (digests, expected) in [(&[("x-amz-checksum-crc32c", "Ya91Mw==")][..], 0), (&[], 7)] {
        let (store, token, _requests) = mounted(s3, vec![whole(digests, "content")]);
        let mut confirmed = Confirmed(0);
        store.read_whole(&path("f"), &token, 7, &mut confirmed).await.unwrap();
        assert_eq!(confirmed.0, expected);
    }
}

/// A digest of the whole object, or of the digests of its parts, does not match the requested range and must be
/// ignored.
#[tokio::test(flavor = "multi_thread")]
async fn digests_of_other_bytes_are_ignored() {
    let part = |digests: &[(&str, &str)]| {
        let head = [("etag", "\"v\""), ("x-goog-generation", "7"), ("content-range", "bytes 0-6/8"), MODIFIED];
        answer(206, &[&head[..], digests].concat(), "content")
    };
    let composite = [("x-amz-checksum-type", "COMPOSITE"), ("x-amz-checksum-crc32c", "AAAAAA==")];
    let table: [(Mount, Vec<u8>); 6] = [
        (s3, part(&[("x-amz-checksum-crc64nvme", "AAAAAAAAAAA=")])),
        (gcs, part(&[("x-goog-hash", "crc32c=AAAAAA==")])),
        (oss, part(&[("x-oss-hash-crc64ecma", "1")])),
        (s3, whole(&composite, "content")),
        (s3, whole(&[("x-amz-checksum-crc32c", "AAAAAA==-2")], "content")),
        (gcs, whole(&[("x-goog-hash", "md5=AAAAAAAAAAAAAAAAAAAAAA==")], "content")),
    ];
    for (spec, answer) in table {
        let (store, token, _requests) = mounted(spec, vec![answer]);
        let len = if endpoint_is_of_google(spec) { 7 } else { 8 };
        assert_eq!(read_version(&store, "f", &token, 0..7, len).await.unwrap(), b"content");
    }
}

/// Backblaze rejects requests for digests. The client tries once, then stops asking.
#[tokio::test(flavor = "multi_thread")]
async fn store_that_rejects_digest_requests_is_read_without_them() {
    let words = "Unsupported header 'x-amz-checksum-mode' received for this API call.";
    let refused = refusal(400, "InvalidArgument", words);
    let (store, token, requests) = mounted(s3, vec![refused, whole(&[], "content"), whole(&[], "content")]);
    for _ in 0..2 {
        assert_eq!(read_version(&store, "f", &token, 0..7, 7).await.unwrap(), b"content");
    }
    let asks: Vec<_> = requests.iter().take(3).map(|head| header(&head, "x-amz-checksum-mode").is_some()).collect();
    assert_eq!(asks, [true, false, false]);
}

/// Azure computes digests only for ranges up to 4 MiB.
#[tokio::test(flavor = "multi_thread")]
async fn azure_digests_are_requested_for_short_ranges_only() {
    let gone = || refusal(404, "BlobNotFound", "The specified blob does not exist.");
    let (store, token, requests) = mounted(azure, vec![gone(), gone()]);
    for (len, asks) in [(4 << 20, true), ((4 << 20) + 1, false)] {
        assert!(read_version(&store, "f", &token, 1..len + 1, 0).await.unwrap_err().is_not_found());
        assert_eq!(header(&requests.recv().unwrap(), "x-ms-range-get-content-crc64").is_some(), asks);
    }
}

/// Every put and every part carries a digest of its content. For Amazon, the signature contains it.
#[tokio::test(flavor = "multi_thread")]
async fn every_put_carries_a_digest() {
    let done = || answer(200, &[("etag", "\"v\""), ("x-goog-generation", "7"), MODIFIED], "");
    let table: [(Mount, &str, &str); 4] = [
        (s3, "x-amz-content-sha256", "ed7002b439e9ac845f22357d822bac1444730fbdb6016d3ec9432297b9ec9f73"),
        (gcs, "x-goog-hash", "crc32c=ya91mw=="),
        (oss, "content-md5", "mgnkuembtiddjehwkeyfvq=="),
        (azure, "x-ms-content-crc64", "yuxqjv9dfzy="),
    ];
    for (spec, name, value) in table {
        let (store, _, requests) = mounted(spec, vec![done(), done()]);
        let mut staged = store.stage(&path("f"), FileId([7; 16]), None).await.unwrap();
        staged.write(Bytes::from_static(b"con")).await.unwrap();
        staged.write(Bytes::from_static(b"tent")).await.unwrap();
        staged.publish(&Condition::Any).await.unwrap();
        // The scripted server reports request heads in lower case.
        assert_eq!(header(&requests.recv().unwrap(), name), Some(value));
    }
}

/// How a server handles a corrupted upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OnCorruptedUpload {
    /// It stores the corrupted content.
    Stored,
    /// It rejects the content, and the client sends it again.
    Retried,
}

/// The expected handling of corruption.
struct Expected {
    upload: OnCorruptedUpload,
    /// Whether responses for small files have a digest.
    has_digest: bool,
}

const SMALL_BYTES: usize = 50_001;
const LARGE_BYTES: usize = (9 << 20) + 4321;
/// More bodies than any test sends.
const ALWAYS: u64 = 1000;

fn body(len: usize, seed: usize) -> Bytes {
    citius_testbed::noise(len, seed as u64).into()
}

async fn put(store: &Arc<dyn UnderStore>, at: &str, content: &Bytes, id: u8) -> Result<VersionToken, Error> {
    let mut staged = store.stage(&path(at), FileId([id; 16]), None).await?;
    for piece in content.chunks(1 << 20) {
        staged.write(content.slice_ref(piece)).await?;
    }
    let published = staged.publish(&Condition::MustNotExist).await;
    if published.is_err() {
        staged.abandon().await.unwrap();
    }
    published
}

/// Corrupts uploads and downloads, once and permanently, for a small file and for one in parts.
async fn check_corruption_handling(system: &str, spec: MountSpec, address: &str, expected: Expected) {
    let proxy = CorruptingProxy::start(address).unwrap();
    let store = open(&proxy.mount(spec.option("retries_max", "3"))).unwrap();
    store.check().await.unwrap();
    let small = body(SMALL_BYTES, 1);
    let large = body(LARGE_BYTES, 2);
    for (at, content, id) in [("small", &small, 1), ("large", &large, 2)] {
        let before = proxy.corrupted(Direction::Request);
        proxy.corrupt_next(Direction::Request, 1);
        let put = put(&store, at, content, id).await;
        assert_eq!(proxy.corrupted(Direction::Request), before + 1, "{system}: {at}");
        put.unwrap_or_else(|error| panic!("{system}: {at}: {error}"));
        // A partial range has no digest, and the proxy corrupts nothing now.
        let len = content.len() as u64;
        let there = read(&store, at, 0..len - 1, len).await.unwrap();
        let is_right = there[..] == content[..content.len() - 1];
        assert_eq!(is_right, expected.upload == OnCorruptedUpload::Retried, "{system}: {at}");
    }
    if expected.upload != OnCorruptedUpload::Stored {
        proxy.corrupt_next(Direction::Request, ALWAYS);
        for (at, content, id) in [("never", &small, 3), ("never-large", &large, 4)] {
            let error = put(&store, at, content, id).await.unwrap_err();
            assert!(error.to_string().contains(at), "{system}: {error}");
            println!("{system}: error for corrupted uploads: {error}");
        }
        proxy.corrupt_next(Direction::Request, 0);
        for at in ["never", "never-large"] {
            assert!(store.stat(&path(at)).await.unwrap_err().is_not_found(), "{system}: {at}");
        }
    }
    put(&store, "clean", &small, 5).await.unwrap();
    let len = SMALL_BYTES as u64;
    let before = proxy.corrupted(Direction::Response);
    proxy.corrupt_next(Direction::Response, 1);
    let read_once = read(&store, "clean", 0..len, len).await.unwrap();
    assert_eq!(proxy.corrupted(Direction::Response), before + 1, "{system}");
    assert_eq!(read_once == small, expected.has_digest, "{system}: a flipped bit in a small file");
    proxy.corrupt_next(Direction::Response, ALWAYS);
    let always = read(&store, "clean", 0..len, len).await;
    match always {
        Err(error) => {
            assert!(expected.has_digest && matches!(&error, Error::ChecksumMismatch { .. }), "{system}: {error}");
            println!("{system}: error for corrupted downloads: {error}");
        }
        Ok(bytes) => assert!(!expected.has_digest && bytes != small, "{system}"),
    }
    proxy.corrupt_next(Direction::Response, 0);
    assert_eq!(read(&store, "clean", 0..len, len).await.unwrap(), small, "{system}");
}

fn address_of(endpoint: &str) -> String {
    let endpoint = url::Url::parse(endpoint).unwrap();
    format!("{}:{}", endpoint.host_str().unwrap(), endpoint.port().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn s3_of_seaweedfs() {
    let server = SeaweedFs::start().await.unwrap();
    let address = address_of(server.s3().endpoint());
    // SeaweedFS does not verify the signed digest.
    check_corruption_handling(
        "SeaweedFS",
        server.s3().mount("p"),
        &address,
        Expected { upload: OnCorruptedUpload::Stored, has_digest: false },
    )
    .await;
    server.stop().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn ceph() {
    let server = CephGateway::start(CephStore::Memory).await.unwrap();
    let address = address_of(server.s3().endpoint());
    check_corruption_handling(
        "Ceph, S3",
        server.s3().mount("p"),
        &address,
        Expected { upload: OnCorruptedUpload::Retried, has_digest: false },
    )
    .await;
    check_corruption_handling(
        "Ceph, Swift",
        server.swift_mount("q"),
        &address,
        Expected { upload: OnCorruptedUpload::Retried, has_digest: true },
    )
    .await;
    server.stop().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn emulators_of_gcs_and_oss() {
    for dialect in [Dialect::Gcs, Dialect::Oss] {
        let server = Emulator::start(dialect).await.unwrap();
        let address = address_of(&server.endpoint());
        let name = format!("stand-in of {dialect:?}");
        check_corruption_handling(
            &name,
            server.mount("p"),
            &address,
            Expected { upload: OnCorruptedUpload::Retried, has_digest: true },
        )
        .await;
        server.stop().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn azurite() {
    let server = Azurite::start().await.unwrap();
    check_corruption_handling(
        "Azurite",
        server.mount("p"),
        &address_of(&server.endpoint()),
        Expected { upload: OnCorruptedUpload::Retried, has_digest: true },
    )
    .await;
    server.stop().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn swift() {
    let server = citius_testbed::servers::Swift::start().await.unwrap();
    let address = address_of(&server.auth_url());
    check_corruption_handling(
        "Swift",
        server.mount("p"),
        &address,
        Expected { upload: OnCorruptedUpload::Retried, has_digest: true },
    )
    .await;
    server.stop().unwrap();
}
