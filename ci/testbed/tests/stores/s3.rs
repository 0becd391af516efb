//! S3 only: keys, buckets, endpoints, small puts, and servers that die.

use citius_wire::Status;
use std::{
    sync::{Arc, mpsc::channel},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use crate::scripted::{answer, answer_probe, header, refusal, scripted};
use bytes::Bytes;
use citius_testbed::{
    open,
    servers::{self, SeaweedFs},
};
use citius_understore::{
    Condition, ConditionCheck, ConditionalRequest, ConditionalWrite, Depth, Error, Failure, FileId, MountSpec,
    OrphanedWrite, Outcome, Probe, Settled, StagedBody, StagedRecord, StorePath, UnderStore, diagnose,
};
use futures::TryStreamExt;

fn path(text: &str) -> StorePath {
    StorePath::parse(text).unwrap()
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64
}

async fn put(store: &Arc<dyn UnderStore>, at: &str, content: &[u8], id: u8) -> citius_understore::VersionToken {
    let mut staged = store.stage(&path(at), FileId([id; 16]), None).await.unwrap();
    staged.write(Bytes::copy_from_slice(content)).await.unwrap();
    staged.publish(&Condition::Any).await.unwrap()
}

async fn check_error(spec: MountSpec) -> Error {
    open(&spec).unwrap().check().await.unwrap_err()
}

/// Starting a server takes seconds, so these checks share one.
#[tokio::test(flavor = "multi_thread")]
async fn on_one_server() {
    let server = SeaweedFs::start().await.unwrap();
    mount_errors_are_classified(&server).await;
    check_read_only_mount(&server).await;
    check_reads_never_mix_versions(&server).await;
    check_settle_waits_for_a_pending_small_put(&server).await;
    check_second_seal_extends_the_deadline(&server).await;
    check_odd_keys_are_escaped(&server).await;
    check_secrets_are_redacted(&server).await;
    check_bulk_delete(&server).await;
    check_large_rename(&server).await;
    check_longest_keys(&server).await;
    check_emptied_prefix_gets_a_marker(&server).await;
    check_hiding_object_outlasts_its_directory(&server).await;
}

/// Regression: the marker that was to keep the directory `a` made SeaweedFS discard the object `a`.
async fn check_hiding_object_outlasts_its_directory(server: &SeaweedFs) {
    let store = open(&server.s3().mount("hiding")).unwrap();
    for key in ["a/x", "a/y", "a", "b/x", "b", "c/d/x", "c"] {
        put(&store, key, b"content", 1).await;
    }
    store.delete_file(&path("a/x")).await.unwrap();
    store.rename(&path("a\t/y"), &path("y"), &Condition::MustNotExist).await.unwrap();
    store.delete_dir(&path("a\t"), Depth::Empty).await.unwrap();
    store.rename(&path("b\t"), &path("moved"), &Condition::MustNotExist).await.unwrap();
    store.delete_dir(&path("c\t"), Depth::Recursive).await.unwrap();
    for file in ["a", "b", "c", "y", "moved/x"] {
        assert_eq!(store.stat(&path(file)).await.unwrap().len, 7, "{file}");
    }
}

/// This server takes a prefix for a directory until it cleans up, so only the key shows that the directory stays.
async fn check_emptied_prefix_gets_a_marker(server: &SeaweedFs) {
    let store = open(&server.s3().mount("")).unwrap();
    put(&store, "emptied/day/f", b"content", 1).await;
    store.delete_file(&path("emptied/day/f")).await.unwrap();
    let marker = server.s3().send(http::Method::HEAD, "/emptied/day/", &[], Bytes::new()).await.unwrap();
    assert_eq!(marker.headers()["content-type"], "application/x-directory");
}

/// S3 supports keys of up to 1,024 bytes. Longer ones are rejected without a request.
async fn check_longest_keys(server: &SeaweedFs) {
    const KEY_BYTES: usize = 1024;
    let store = open(&server.s3().mount("keys")).unwrap();
    let below = ["d", "e", "f"].map(|letter| letter.repeat(255)).join("/");
    let at = |bytes: usize, last: &str| format!("{below}/{}", last.repeat(bytes - "keys/".len() - below.len() - 1));
    let longest = at(KEY_BYTES, "g");
    let moved = at(KEY_BYTES, "h");
    put(&store, &longest, b"content", 1).await;
    let pages: Vec<_> = store.list(&path(&below), "").try_collect().await.unwrap();
    let names: Vec<_> = pages.iter().flat_map(|page| &page.entries).map(|entry| entry.name.as_str()).collect();
    assert_eq!(names, [longest.rsplit('/').next().unwrap()]);
    store.rename(&path(&longest), &path(&moved), &Condition::MustNotExist).await.unwrap();
    let token = store.stat(&path(&moved)).await.unwrap().token;
    let mut found = Vec::new();
    store.read(&path(&moved), &token, 0..7, &mut |_: u64, part: &[u8]| found.extend_from_slice(part)).await.unwrap();
    assert_eq!(found, b"content");
    store.delete_file(&path(&moved)).await.unwrap();
    let before = store.traffic().totals().requests();
    let refused = store.stat(&path(&at(KEY_BYTES + 1, "g"))).await.unwrap_err();
    assert!(matches!(refused, Error::NameTooLong { .. }) && refused.to_string().contains("1024 bytes"), "{refused}");
    assert_eq!(store.traffic().totals().requests(), before);
}

/// Deleting 1,300 objects takes two delete requests and some listings, whatever characters the names contain. Nothing
/// else is deleted.
async fn check_bulk_delete(server: &SeaweedFs) {
    let store = open(&server.s3().mount("bulk")).unwrap();
    let odd = ["a&b", "<x>", "per%cent", "q'\"", "ünï", "two  spaces "];
    let names = (0..1300).map(|number| format!("d/{}-{number}", odd[number % odd.len()]));
    let puts = names.map(|name| {
        let store = Arc::clone(&store);
        async move { drop(put(&store, &name, b"", 1).await) }
    });
    futures::StreamExt::collect::<()>(futures::StreamExt::buffer_unordered(futures::stream::iter(puts), 32)).await;
    put(&store, "d-kept", b"kept", 2).await;
    let before = store.traffic().totals().requests();
    store.delete_dir(&path("d"), Depth::Recursive).await.unwrap();
    let requests = store.traffic().totals().requests() - before;
    assert!(store.stat(&path("d")).await.is_err_and(|error| error.is_not_found()));
    assert_eq!(store.stat(&path("d-kept")).await.unwrap().len, 4);
    assert!(requests < 10, "{requests} requests");
}

/// An object that is too large for a single copy is copied in parts. All parts come from one version, and the metadata
/// is copied too.
async fn check_large_rename(server: &SeaweedFs) {
    const PIECES: usize = 75;
    let piece = |number: usize| Bytes::from(vec![number as u8; 4 << 20]);
    let store = open(&server.s3().mount("large")).unwrap();
    let id = FileId([7; 16]);
    let mut staged = store.stage(&path("from"), id, Some((PIECES * (4 << 20)) as u64)).await.unwrap();
    for number in 0..PIECES {
        staged.write(piece(number)).await.unwrap();
    }
    let record = staged.seal().await.unwrap();
    staged.publish(&Condition::Any).await.unwrap();
    put(&store, "taken", b"here", 1).await;
    let taken = store.rename(&path("from"), &path("taken"), &Condition::MustNotExist).await;
    assert!(matches!(taken, Err(Error::AlreadyExists { .. })), "{taken:?}");
    let moved = store.rename(&path("from"), &path("to"), &Condition::MustNotExist).await.unwrap();
    assert!(store.stat(&path("from")).await.is_err_and(|error| error.is_not_found()));
    let mut seen = 0_u64;
    let mut right = true;
    let mut sink = |offset: u64, bytes: &[u8]| {
        seen += bytes.len() as u64;
        right &= bytes.iter().zip(offset..).all(|(byte, at)| *byte == (at >> 22) as u8);
    };
    store.read(&path("to"), &moved.token, 0..moved.len, &mut sink).await.unwrap();
    assert!(right && seen == record.len, "{seen} bytes");
    // The file id was copied too: `settle` recognizes the write at its new path.
    let settled = store.settle(&StagedRecord { path: path("to"), ..record }).await.unwrap();
    assert_eq!(settled, Settled::Published(moved.token));
    let swept = store.sweep(&|_: &OrphanedWrite| true).await.unwrap();
    assert_eq!(swept.seen, 0, "an upload remains");
}

async fn mount_errors_are_classified(server: &SeaweedFs) {
    let good = server.s3().mount("");
    open(&good).unwrap().check().await.unwrap();
    open(&server.s3().mount("no/keys/yet")).unwrap().check().await.unwrap();

    let error = check_error(good.clone().option("aws_access_key_id", "nobody")).await;
    assert!(matches!(error, Error::WrongKeys { .. }), "{error:?}");
    let error = check_error(good.clone().option("aws_secret_access_key", "hidden-value")).await;
    assert!(matches!(error, Error::WrongKeys { .. }), "{error:?}");
    assert!(!format!("{error} {error:?}").contains("hidden-value"));

    let elsewhere = MountSpec { uri: "s3://no-such-bucket".into(), ..good.clone() };
    let error = check_error(elsewhere).await;
    assert!(matches!(&error, Error::MissingBucket { bucket, .. } if bucket == "no-such-bucket"), "{error:?}");

    // A port without a listener: it was free a moment ago.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let closed = format!("http://{}", listener.local_addr().unwrap());
    drop(listener);
    let error = check_error(good.clone().option("aws_endpoint", &closed)).await;
    assert!(matches!(&error, Error::Unreachable { endpoint, .. } if *endpoint == closed), "{error:?}");

    // No keys, and no metadata server.
    let keyless = MountSpec { options: Default::default(), ..good.clone() };
    let keyless = keyless.option("aws_endpoint", server.s3().endpoint()).option("aws_allow_http", "true");
    let nobody = keyless.clone().option("aws_metadata_endpoint", &closed);
    // No request reached the server yet, so the diagnosis must not claim that the network works.
    let diagnosis = diagnose(&citius_testbed::REGISTRY, &nobody, Probe::Read).await;
    let network = diagnosis.steps.iter().find(|step| step.name == "network").map(|step| &step.outcome);
    assert!(matches!(network, Some(Outcome::Skipped(_))), "{diagnosis:?}");
    let error = check_error(nobody).await;
    assert!(matches!(error, Error::MissingKeys { .. }), "{error:?}");
    let error = check_error(keyless.option("aws_skip_signature", "true")).await;
    assert!(matches!(error, Error::PermissionDenied { .. }), "{error:?}");

    // A server that accepts connections and never answers.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let error = check_error(good.option("aws_endpoint", format!("http://{}", silent.local_addr().unwrap()))).await;
    assert!(matches!(error, Error::Unreachable { .. }), "{error:?}");
}

async fn check_read_only_mount(server: &SeaweedFs) {
    let writable = open(&server.s3().mount("ro")).unwrap();
    let token = put(&writable, "f", b"content", 1).await;
    let store = open(&MountSpec { read_only: true, ..server.s3().mount("ro") }).unwrap();
    let f = path("f");
    let g = path("g");
    let refusals = [
        store.mkdir(&g).await.err(),
        store.delete_file(&f).await.err(),
        store.delete_dir(&g, Depth::Recursive).await.err(),
        store.rename(&f, &g, &Condition::Any).await.err(),
        store.stage(&g, FileId([1; 16]), None).await.err(),
        store.publish(&StagedRecord::named(g.clone(), FileId([1; 16])), &Condition::Any).await.err(),
    ];
    for refusal in refusals {
        assert!(matches!(refusal, Some(Error::ReadOnly { .. })), "{refusal:?}");
    }
    let mut received = Vec::new();
    store.read(&f, &token, 0..7, &mut |_: u64, bytes: &[u8]| received.extend_from_slice(bytes)).await.unwrap();
    assert_eq!(received, b"content");
}

async fn check_reads_never_mix_versions(server: &SeaweedFs) {
    const LEN: usize = 24 << 20;
    let store = open(&server.s3().mount("mix")).unwrap();
    let token = put(&store, "f", &vec![1; LEN], 1).await;
    let writer = Arc::clone(&store);
    let overwriting = tokio::spawn(async move { put(&writer, "f", &vec![2; LEN], 2).await });
    let mut refused = 0;
    for round in 0..200_u64 {
        let at = round * 100_000;
        let mut received = Vec::new();
        let mut sink = |_: u64, bytes: &[u8]| received.extend_from_slice(bytes);
        match store.read(&path("f"), &token, at..at + 100_000, &mut sink).await {
            Ok(()) => assert!(
                received.len() == 100_000 && received.iter().all(|byte| *byte == 1),
                "the read returned mixed content"
            ),
            Err(Error::VersionChanged { .. }) => refused += 1,
            Err(other) => panic!("{other}"),
        }
    }
    overwriting.await.unwrap();
    let read = store.read(&path("f"), &token, 0..10, &mut |_: u64, _: &[u8]| {}).await;
    assert!(matches!(read, Err(Error::VersionChanged { .. })), "{read:?} after {refused} refusals");
}

async fn check_settle_waits_for_a_pending_small_put(server: &SeaweedFs) {
    let store = open(&server.s3().mount("fence")).unwrap();
    let mut staged = store.stage(&path("f"), FileId([5; 16]), None).await.unwrap();
    staged.write(Bytes::from_static(b"late")).await.unwrap();
    let record = StagedRecord::decode(&staged.seal().await.unwrap().encode()).unwrap();
    let StagedBody::Small { publish_by_ms } = record.body else { panic!("four bytes are a small put") };
    assert!(publish_by_ms > now_ms());
    let elsewhere = store.publish(&record, &Condition::Any).await;
    assert!(
        matches!(elsewhere, Err(Error::StagedLost { .. })),
        "another store does not have the staged bytes: {elsewhere:?}"
    );
    // The publisher is alive: its PUT arrives while another process settles, which must find it.
    let settling = {
        let store = Arc::clone(&store);
        let record = record.clone();
        // The deadline passes in a moment, as if the seal were old.
        let record = StagedRecord { body: StagedBody::Small { publish_by_ms: now_ms() }, ..record };
        tokio::spawn(async move { store.settle(&record).await.unwrap() })
    };
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(!settling.is_finished(), "settle returned while the PUT could still arrive");
    let token = staged.publish(&Condition::MustNotExist).await.unwrap();
    assert_eq!(settling.await.unwrap(), Settled::Published(token.clone()));
    // The publisher could still repeat its PUT, so finding the object is not enough.
    let early = tokio::time::timeout(Duration::from_secs(1), store.settle(&record)).await;
    assert!(early.is_err(), "settle returned while the PUT could be repeated: {early:?}");
    let record = record.not_published_since(0);
    assert_eq!(store.settle(&record).await.unwrap(), Settled::Published(token));
    // The deadline passed long ago, so `settle` does not wait.
    let dead = StagedRecord { path: path("g"), body: StagedBody::Small { publish_by_ms: 1 }, ..record };
    assert_eq!(store.settle(&dead).await.unwrap(), Settled::Absent);
}

async fn check_second_seal_extends_the_deadline(server: &SeaweedFs) {
    let store = open(&server.s3().mount("late")).unwrap();
    let mut staged = store.stage(&path("f"), FileId([6; 16]), None).await.unwrap();
    staged.write(Bytes::from_static(b"twice")).await.unwrap();
    let first = staged.seal().await.unwrap();
    tokio::time::sleep(Duration::from_millis(20)).await;
    let second = staged.seal().await.unwrap();
    let limit = |record: &StagedRecord| match record.body {
        StagedBody::Small { publish_by_ms } => publish_by_ms,
        _ => panic!("a small put"),
    };
    assert!(limit(&second) > limit(&first), "a second seal must extend the deadline");
    staged.publish(&Condition::MustNotExist).await.unwrap();
}

async fn check_odd_keys_are_escaped(server: &SeaweedFs) {
    // Created by another program, with keys that our own paths reject.
    let store = open(&server.s3().mount("odd")).unwrap();
    put(&store, "fine", b"x", 1).await;
    for key in ["/odd/new%0Aline", "/odd/ctl%01x"] {
        server.s3().send(http::Method::PUT, key, &[], Bytes::from_static(b"y")).await.unwrap();
    }
    let pages: Vec<_> = store.list(&StorePath::root(), "").try_collect().await.unwrap();
    let names: Vec<_> = pages.iter().flat_map(|page| &page.entries).map(|entry| entry.name.as_str()).collect();
    assert_eq!(names, ["ctl\t01x", "fine", "new\t0Aline"]);
    store.rename(&path("new\t0Aline"), &path("d/line"), &Condition::MustNotExist).await.unwrap();
    store.delete_file(&path("ctl\t01x")).await.unwrap();
    // This server reads `d//line` as `d/line`, which must not become a second path.
    for other in ["d/\t/line", "d/.\t/line", "d/..\t/fine"] {
        let refused = store.stat(&path(other)).await;
        assert!(matches!(refused, Err(Error::InvalidName { .. })), "{other:?}: {refused:?}");
    }
}

async fn check_secrets_are_redacted(server: &SeaweedFs) {
    let spec = server.s3().mount("");
    let store = open(&spec).unwrap();
    let text = format!("{spec:?} {store:?} {}", store.uri());
    assert!(!text.contains(server.s3().keys().1), "the secret is in {text}");
    assert!(!text.contains(&server.s3().keys().0.to_owned()), "the key id is in {text}");
}

fn scripted_mount(endpoint: &str) -> MountSpec {
    MountSpec::new("s3://b")
        .option("aws_endpoint", endpoint)
        .option("aws_allow_http", "true")
        .option("aws_access_key_id", "k")
        .option("aws_secret_access_key", "s")
}

fn part(from: usize, sent: &[u8]) -> Vec<u8> {
    let head = format!(
        "HTTP/1.1 206 Partial Content\r\nconnection: close\r\netag: \"v\"\r\ncontent-range: bytes {from}-99/100\r\n\
         last-modified: Wed, 21 Oct 2015 07:28:00 GMT\r\ncontent-length: {}\r\n\r\n",
        100 - from
    );
    [head.as_bytes(), sent].concat()
}

/// A server that is busy at first and then dies in the middle of a body. Bytes that arrived are not requested again,
/// and both attempts are counted.
#[tokio::test(flavor = "multi_thread")]
async fn interrupted_read_resumes_where_it_stopped() {
    let content: Vec<u8> = (0..100).collect();
    let busy = b"HTTP/1.1 503 Slow Down\r\nconnection: close\r\ncontent-length: 0\r\n\r\n".to_vec();
    let (endpoint, requests) = scripted(vec![busy, part(0, &content[..40]), part(40, &content[40..])]);
    let store = open(&scripted_mount(&endpoint)).unwrap();
    let token = citius_understore::VersionToken::new(b"\"v\"").unwrap();
    let mut received = Vec::new();
    let mut sink = |offset: u64, bytes: &[u8]| {
        assert_eq!(offset, received.len() as u64);
        received.extend_from_slice(bytes);
    };
    store.read(&path("f"), &token, 0..100, &mut sink).await.unwrap();
    assert_eq!(received, content);
    let ranges: Vec<String> = requests
        .iter()
        .take(3)
        .map(|head| head.lines().find_map(|line| line.strip_prefix("range: ")).unwrap().to_owned())
        .collect();
    assert_eq!(ranges, ["bytes=0-99", "bytes=0-99", "bytes=40-99"]);
    let totals = store.traffic().totals();
    assert_eq!((totals.requests(), totals.read_requests, totals.retries, totals.read_bytes), (3, 3, 2, 100));
    assert_eq!(totals.failures[Failure::Throttled as usize], 1);
    assert_eq!(totals.failures.iter().sum::<u64>(), 2, "{totals:?}");
    assert_eq!(totals.in_flight, 0);
}

/// Only the mount retries: neither `object_store` nor the adapter adds its own retries.
#[tokio::test(flavor = "multi_thread")]
async fn retries_match_the_mount_option() {
    for retries in [0, 2] {
        let failing = b"HTTP/1.1 500 No\r\nconnection: close\r\ncontent-length: 0\r\n\r\n".to_vec();
        let (endpoint, requests) = scripted(vec![failing; 12]);
        let store = open(&scripted_mount(&endpoint).option("retries_max", retries.to_string())).unwrap();
        let token = citius_understore::VersionToken::new(b"\"v\"").unwrap();
        let read = store.read(&path("f"), &token, 0..100, &mut |_: u64, _: &[u8]| {}).await;
        assert!(read.unwrap_err().is_transient());
        assert_eq!(requests.try_iter().count(), retries + 1);
        store.stat(&path("f")).await.unwrap_err();
        assert_eq!(requests.try_iter().count(), retries + 1);
        put_fails(&store).await;
        // One PUT, and one HEAD to find out whether the PUT succeeded after all.
        assert_eq!(requests.try_iter().count(), 2 * (retries + 1));
    }
}

/// If the server changed the content of the copy, the source is the only intact object and must not be deleted.
#[tokio::test(flavor = "multi_thread")]
async fn rename_keeps_the_source_when_the_copy_differs() {
    const MD5: &str = "\"9e107d9d372bb6826bd81d3542a419d6\"";
    let object = |len: usize, etag: &str| {
        format!("HTTP/1.1 200 x\r\nconnection: close\r\netag: {etag}\r\ncontent-length: {len}\r\n\r\n").into_bytes()
    };
    // An etag of an object in parts is no digest of its content, so it proves no difference.
    let copies = [(7, MD5, None), (7, "\"x-2\"", None), (6, MD5, Some("bytes instead of"))];
    for (len, etag, refused) in copies {
        let (sender, requests) = channel();
        let mut is_copied = false;
        let endpoint = servers::scripted(64, move |head| {
            if let Some(answer) = answer_probe(head) {
                return answer;
            }
            let request = head.split_once('?').map_or(head, |(path, _)| path).split(" HTTP/").next().unwrap();
            sender.send(request.to_owned()).unwrap();
            match request {
                "PUT /b/to" => is_copied = true,
                "HEAD /b/from" => return object(7, MD5),
                "HEAD /b/to" if is_copied => return object(len, etag),
                "HEAD /b/to" => return answer(404, &[], ""),
                "DELETE /b/from" => return answer(204, &[], ""),
                _ => {}
            }
            answer(200, &[], "<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>")
        });
        let store = open(&scripted_mount(&endpoint.unwrap())).unwrap();
        let renamed = store.rename(&path("from"), &path("to"), &Condition::MustNotExist).await;
        let requests: Vec<String> = requests.try_iter().collect();
        assert!(requests.iter().any(|request| request == "PUT /b/to"), "nothing was copied: {requests:?}");
        let deletes =
            requests.iter().filter(|request| request.starts_with("DELETE") || request.starts_with("POST")).count();
        match (renamed, refused) {
            (Ok(stat), None) => assert_eq!((stat.len, deletes), (7, 1)),
            (Err(error), Some(words)) => {
                assert!(error.to_string().contains(words) && deletes == 0, "{error}, {requests:?}")
            }
            (renamed, _) => panic!("{len} {etag}: {renamed:?}"),
        }
    }
}

/// How a server handles conditional headers.
#[derive(Clone, Copy, Debug, PartialEq)]
enum ConditionSupport {
    Honored,
    Ignored,
    Rejected,
}

/// A bucket with one object, `theirs`, in which every put creates a new version. Also returns the requests.
fn bucket_with_support(support: ConditionSupport) -> (Arc<dyn UnderStore>, std::sync::mpsc::Receiver<String>) {
    let (sender, requests) = channel();
    let mut versions = std::collections::HashMap::from([("/b/theirs".to_owned(), 1)]);
    let mut last = 1;
    let endpoint = servers::scripted(100, move |head| {
        let head = head.to_ascii_lowercase();
        let (method, key) = head.split_once(' ').unwrap();
        let key = key.split([' ', '?']).next().unwrap().to_owned();
        sender.send(format!("{method} {key}")).unwrap();
        let there = versions.get(&key).map(|version| format!("\"{version}\""));
        let holds = match (header(&head, "if-none-match"), header(&head, "if-match")) {
            (None, None) => true,
            _ if support == ConditionSupport::Rejected => {
                return refusal(501, "NotImplemented", "A header is not implemented.");
            }
            (_, Some(version)) => there.as_deref() == Some(version),
            (Some(_), None) => there.is_none(),
        };
        match (method, &there) {
            ("put", _) if !holds && support == ConditionSupport::Honored => refusal(412, "PreconditionFailed", "no"),
            ("put", _) => {
                last += 1;
                versions.insert(key, last);
                answer(200, &[("etag", &format!("\"{last}\""))], "")
            }
            ("head", Some(version)) => answer(200, &[("etag", version)], "content"),
            _ => answer(404, &[], ""),
        }
    });
    (open(&scripted_mount(&endpoint.unwrap())).unwrap(), requests)
}

/// Regressions: on a store that ignores conditions, a put overwrote the file of another program. On a store that
/// rejects the headers, no file could be written.
#[tokio::test(flavor = "multi_thread")]
async fn conditions_hold_on_stores_that_ignore_or_reject_them() {
    for support in [ConditionSupport::Honored, ConditionSupport::Ignored, ConditionSupport::Rejected] {
        let (store, requests) = bucket_with_support(support);
        let put = async |name: &str, id: u8, condition: &Condition| {
            let mut staged = store.stage(&path(name), FileId([id; 16]), None).await.unwrap();
            staged.write(Bytes::from_static(b"content")).await.unwrap();
            staged.publish(condition).await
        };
        let taken = put("theirs", 1, &Condition::MustNotExist).await;
        assert!(matches!(taken, Err(Error::AlreadyExists { .. })), "{support:?}: {taken:?}");
        let first = put("ours", 2, &Condition::MustNotExist).await.unwrap();
        assert_eq!(store.stat(&path("ours")).await.unwrap().token, first, "{support:?}");
        let second = put("ours", 3, &Condition::Replaces(first.clone())).await.unwrap();
        assert_eq!(store.stat(&path("ours")).await.unwrap().token, second, "{support:?}");
        for (name, condition) in [("theirs", Condition::MustNotExist), ("ours", Condition::Replaces(first))] {
            let refused = put(name, 4, &condition).await;
            assert!(
                matches!(refused, Err(Error::AlreadyExists { .. } | Error::Conflict { .. })),
                "{support:?}: {refused:?}"
            );
        }
        assert_eq!(store.stat(&path("ours")).await.unwrap().token, second, "{support:?}");
        let capabilities = store.capabilities();
        let expected =
            if support == ConditionSupport::Honored { ConditionalWrite::Atomic } else { ConditionalWrite::Racy };
        assert_eq!((capabilities.create_only, capabilities.replace), (expected, expected), "{support:?}");
        // Once the behaviour is known, no further checks are needed.
        requests.try_iter().for_each(drop);
        put("next", 5, &Condition::MustNotExist).await.unwrap();
        let requests: Vec<String> = requests.try_iter().collect();
        match support {
            ConditionSupport::Honored => assert_eq!(requests, ["put /b/next"]),
            _ => assert_eq!(requests, ["head /b/next", "put /b/next"], "{support:?}"),
        }
    }
}

/// Regression: a store that ignores conditions was said to check them, because Citius itself had refused the write.
#[tokio::test(flavor = "multi_thread")]
async fn probes_ask_the_store_itself_and_only_once() {
    for support in [ConditionSupport::Honored, ConditionSupport::Ignored, ConditionSupport::Rejected] {
        let (store, requests) = bucket_with_support(support);
        let expected =
            if support == ConditionSupport::Honored { ConditionCheck::Checked } else { ConditionCheck::Ignored };
        for request in [ConditionalRequest::CreatingPut, ConditionalRequest::CreatingCopy] {
            assert_eq!(store.probe(request).await.unwrap(), expected, "{support:?}, {request:?}");
            let sent: Vec<String> = requests.try_iter().collect();
            assert!(sent.iter().all(|request| request.contains("/.citius-probe-")), "{sent:?}");
            assert!(sent.last().unwrap().starts_with("delete "), "{sent:?}");
            assert_eq!(store.probe(request).await.unwrap(), expected);
            assert_eq!(requests.try_iter().count(), 0);
        }
        let is_atomic = store.capabilities().create_only == ConditionalWrite::Atomic;
        assert_eq!(is_atomic, support == ConditionSupport::Honored);
    }
}

async fn put_fails(store: &Arc<dyn UnderStore>) -> Error {
    let mut staged = store.stage(&path("f"), FileId([1; 16]), None).await.unwrap();
    staged.write(Bytes::from_static(b"content")).await.unwrap();
    staged.publish(&Condition::MustNotExist).await.unwrap_err()
}

/// A rejected write is reported at once, without waiting until a lost request could no longer arrive.
#[tokio::test(flavor = "multi_thread")]
async fn rejected_only_put_is_known_to_be_unpublished() {
    let denied = || refusal(403, "AccessDenied", "Access Denied");
    let gone = || answer(404, &[], "");
    // The first request checks the target, because it is not known yet whether the store supports conditions.
    for (answers, is_known) in
        [(vec![gone(), denied(), gone()], true), (vec![gone(), answer(503, &[], ""), denied(), gone()], false)]
    {
        let (endpoint, _requests) = scripted(answers);
        let error = put_fails(&open(&scripted_mount(&endpoint)).unwrap()).await;
        assert_eq!(error.refuses_publication(), is_known, "{error:?}");
        assert_eq!(error.status(), Status::PermissionDenied);
        assert!(error.to_string().contains("denies access"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_are_independent_and_end_with_their_owner() {
    let one = SeaweedFs::start().await.unwrap();
    let two = SeaweedFs::start().await.unwrap();
    let first = open(&one.s3().mount("")).unwrap();
    let second = open(&two.s3().mount("")).unwrap();
    let token = put(&first, "f", b"first", 1).await;
    assert!(matches!(second.stat(&path("f")).await, Err(Error::NotFound { .. })));

    // The server dies while a large write is staged.
    let mut staged = first.stage(&path("g"), FileId([2; 16]), None).await.unwrap();
    staged.write(Bytes::from(vec![7; 20 << 20])).await.unwrap();
    let pid = one.pid();
    drop(one);
    assert!(!std::path::Path::new(&format!("/proc/{pid}")).exists(), "the server is still running");
    let error = first.check().await.unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }), "{error:?}");
    let error = first.stat(&path("f")).await.unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }), "{error:?}");
    let error = first.read(&path("f"), &token, 0..5, &mut |_: u64, _: &[u8]| {}).await.unwrap_err();
    assert!(error.is_transient(), "{error:?}");
    assert!(staged.publish(&Condition::Any).await.unwrap_err().is_transient());
    second.check().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn sweep_lists_own_prefix_and_removes_only_selected_uploads() {
    let server = SeaweedFs::start().await.unwrap();
    let store = open(&server.s3().mount("p")).unwrap();
    let other = open(&server.s3().mount("q")).unwrap();
    let mut mine = store.stage(&path("d/mine"), FileId([1; 16]), None).await.unwrap();
    let mut theirs = store.stage(&path("theirs"), FileId([2; 16]), None).await.unwrap();
    let mut outside = other.stage(&path("outside"), FileId([3; 16]), None).await.unwrap();
    for staged in [&mut mine, &mut theirs, &mut outside] {
        staged.write(Bytes::from(vec![1; 9 << 20])).await.unwrap();
        staged.seal().await.unwrap();
    }
    let StagedBody::Upload { upload_id: logged, .. } = theirs.record().body else { panic!("nine MiB are an upload") };
    let seen = std::sync::Mutex::new(Vec::new());
    let swept = store
        .sweep(&|remnant| {
            let OrphanedWrite::Upload { path, upload_id, begun_ms, .. } = remnant else { panic!("{remnant:?}") };
            assert!(*begun_ms > 0 && (*begun_ms as u64) < now_ms() + 5000);
            seen.lock().unwrap().push(path.to_string());
            *upload_id != logged
        })
        .await
        .unwrap();
    assert_eq!((swept.seen, swept.removed), (2, 1));
    let mut seen = seen.into_inner().unwrap();
    seen.sort();
    assert_eq!(seen, ["d/mine", "theirs"]);
    assert!(matches!(mine.publish(&Condition::Any).await, Err(Error::StagedLost { .. })));
    theirs.publish(&Condition::MustNotExist).await.unwrap();
    outside.publish(&Condition::MustNotExist).await.unwrap();
}

/// Writes credential files of AWS tools, and returns a mount that uses only these.
fn profile_mount(folder: &std::path::Path, credentials: &str, config: &str, name: &str) -> MountSpec {
    let credentials_file = folder.join("credentials");
    let config_file = folder.join("config");
    std::fs::write(&credentials_file, credentials).unwrap();
    std::fs::write(&config_file, config).unwrap();
    MountSpec::new("s3://b")
        .option("aws_profile", name)
        .option("aws_shared_credentials_file", credentials_file.to_str().unwrap())
        .option("aws_config_file", config_file.to_str().unwrap())
        .option("aws_allow_http", "true")
        .option("retries_max", "0")
}

/// Another program writes temporary keys to the file every hour. When the keys are rejected, the mount reads the file
/// again and repeats the request.
#[tokio::test(flavor = "multi_thread")]
async fn keys_rotate_in_the_profile_file() {
    let nothing = "<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>";
    let expired = || refusal(400, "ExpiredToken", "The provided token has expired.");
    let (endpoint, requests) = scripted(vec![
        answer(200, &[], nothing),
        answer(200, &[], "<VersioningConfiguration/>"),
        expired(),
        answer(200, &[], nothing),
        expired(),
        expired(),
        part(0, &[7; 100]),
    ]);
    let folder = tempfile::tempdir().unwrap();
    let keys =
        |id: &str| format!("[work]\naws_access_key_id={id}\naws_secret_access_key=s\naws_session_token=t-{id}\n");
    let config = format!("[profile work]\nregion = eu-south-1\nendpoint_url = {endpoint}\n");
    let spec = profile_mount(folder.path(), &keys("one"), &config, "work");
    let store = open(&spec).unwrap();
    store.check().await.unwrap();
    std::fs::write(folder.path().join("credentials"), keys("two")).unwrap();
    store.check().await.unwrap();
    let token = citius_understore::VersionToken::new(b"\"v\"").unwrap();
    let heads: Vec<String> = requests.iter().take(4).collect();
    assert_eq!(header(&heads[0], "x-amz-security-token"), Some("t-one"));
    assert!(header(&heads[0], "authorization").unwrap().contains("/eu-south-1/s3/aws4_request"));
    assert_eq!(header(&heads[3], "x-amz-security-token"), Some("t-two"));
    let mut received = Vec::new();
    std::fs::write(folder.path().join("credentials"), keys("three")).unwrap();
    let failed = store.check().await.unwrap_err();
    assert!(
        matches!(failed, Error::WrongKeys { .. }),
        "after two rejections, the request must not be sent again: {failed:?}"
    );
    store
        .read(&path("f"), &token, 0..100, &mut |_: u64, bytes: &[u8]| received.extend_from_slice(bytes))
        .await
        .unwrap();
    assert_eq!(received, [7; 100]);
    let last = requests.iter().take(3).last().unwrap();
    assert_eq!(header(&last, "x-amz-security-token"), Some("t-three"));
}

#[test]
fn profiles_without_keys_are_explained() {
    let folder = tempfile::tempdir().unwrap();
    let config = "[profile sso]\nsso_session = corp\n[profile process]\ncredential_process = /bin/keys\n[profile region]\n\
                  region = x\n[profile half]\naws_secret_access_key = hidden\n";
    let refused = |name: &str| {
        let spec = profile_mount(folder.path(), "", config, name);
        let error = open(&spec).err().unwrap_or_else(|| panic!("the profile {name} was accepted without keys"));
        assert!(matches!(&error, Error::InvalidOption { option, .. } if option == "aws_profile"), "{error:?}");
        assert!(!format!("{error} {error:?}").contains("hidden"));
        error.to_string()
    };
    assert!(refused("nobody").contains("has a profile \"nobody\""));
    assert!(refused("sso").contains("aws configure sso --profile sso"));
    assert!(refused("process").contains("credential_process is not run"));
    assert!(refused("region").contains("aws_access_key_id and aws_secret_access_key"));
    assert!(refused("half").contains("write both"));
}
