//! Tests Swift large objects (a manifest plus segments) on servers that store manifests in two different ways.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use citius_testbed::servers::Swift;
use citius_testbed::servers::{CephGateway, CephStore, call};
use citius_understore::{Condition, Depth, FileId, Part, Settled, StagedBody, StagedRecord, StorePath, UnderStore};
use http::Request;

use super::*;

fn path(text: &str) -> StorePath {
    StorePath::parse(text).unwrap()
}

async fn put(store: &Arc<dyn UnderStore>, at: &str, content: Vec<u8>, id: u8) {
    let mut staged = store.stage(&path(at), FileId([id; 16]), None).await.unwrap();
    staged.write(Bytes::from(content)).await.unwrap();
    staged.publish(&Condition::Any).await.unwrap();
}

async fn get(store: &Arc<dyn UnderStore>, at: &str) -> Vec<u8> {
    let len = store.stat(&path(at)).await.unwrap().len;
    part_of(store, at, 0..len).await
}

async fn part_of(store: &Arc<dyn UnderStore>, at: &str, range: Range<u64>) -> Vec<u8> {
    let stat = store.stat(&path(at)).await.unwrap();
    let mut received = Vec::new();
    let mut sink = |_: u64, bytes: &[u8]| received.extend_from_slice(bytes);
    store.read(&path(at), &stat.token, range, &mut sink).await.unwrap();
    received
}

/// Accesses the server directly, like another program.
struct OtherClient<'a> {
    auth_url: String,
    keys: (&'a str, &'a str),
    container: &'a str,
}

impl OtherClient<'_> {
    async fn segments(&self) -> Vec<String> {
        let listed = self.request("GET", "_segments", &[], "").await;
        String::from_utf8(listed.to_vec()).unwrap().lines().map(str::to_owned).collect()
    }

    async fn request(&self, method: &str, behind: &str, headers: &[(&str, &str)], content: &str) -> Bytes {
        self.call(method, behind, headers, content).await.into_body()
    }

    /// Sends a request to the container's URL, with the suffix `behind` appended.
    async fn call(&self, method: &str, behind: &str, headers: &[(&str, &str)], content: &str) -> http::Response<Bytes> {
        let (user, key) = self.keys;
        let login = Request::get(&self.auth_url).header("x-auth-user", user).header("x-auth-key", key);
        let login = call(login.body(Bytes::new()).unwrap()).await.unwrap();
        let url = format!("{}/{}{behind}", login.headers()["x-storage-url"].to_str().unwrap(), self.container);
        let ask = Request::builder().method(method).uri(url).header("x-auth-token", &login.headers()["x-auth-token"]);
        let ask = headers.iter().fold(ask, |ask, (name, value)| ask.header(*name, *value));
        let response = call(ask.body(Bytes::copy_from_slice(content.as_bytes())).unwrap()).await.unwrap();
        assert!(response.status().is_success(), "{method} {behind}: {response:?}");
        response
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn on_ceph() {
    let server = CephGateway::start(CephStore::Memory).await.unwrap();
    let store = open(&server.swift_mount("p")).unwrap();
    let auth_url = server.swift_auth_url();
    let keys = server.swift_keys();
    let container = server.container();
    let other = OtherClient { auth_url, keys, container };
    check_segments_are_deleted_with_their_object(&other, &store).await;
    check_directory_rename_with_large_files(&other, &store).await;
    check_published_file_is_never_swept(&other, &store).await;
    check_foreign_dynamic_large_object(&other, &store).await;
    check_foreign_copy_keeps_shared_segments(&other, &store).await;
    server.stop().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn on_swift() {
    let mut server = Swift::start().await.unwrap();
    // Raise the timeout: Swift deletes a thousand segments in one request, which is slow on a busy machine. After a
    // timeout, the retry would return while the first attempt still runs, and the next check would see leftover
    // segments.
    let store = open(&server.mount("p").option("request_timeout", "300s")).unwrap();
    mount_errors_are_classified(&server).await;
    let other = OtherClient { auth_url: server.auth_url(), keys: server.keys(), container: server.container() };
    check_segments_are_deleted_with_their_object(&other, &store).await;
    check_directory_rename_with_large_files(&other, &store).await;
    check_more_parts_than_one_manifest_holds(&other, &store).await;
    check_published_file_is_never_swept(&other, &store).await;
    check_foreign_dynamic_large_object(&other, &store).await;
    check_nested_manifest(&other, &store).await;
    check_foreign_manifest_of_named_files(&other, &store).await;
    check_foreign_copy_keeps_shared_segments(&other, &store).await;
    // The restart invalidates the mount's token, because the server keeps its tokens only in memory.
    put(&store, "before", vec![1; 10], 1).await;
    server.restart().await.unwrap();
    assert_eq!(get(&store, "before").await, vec![1; 10]);
    server.stop().unwrap();
}

async fn check_segments_are_deleted_with_their_object(other: &OtherClient<'_>, store: &Arc<dyn UnderStore>) {
    put(store, "large", vec![1; 9 << 20], 1).await;
    assert_eq!(other.segments().await.len(), 2);
    put(store, "large", vec![2; 17 << 20], 2).await;
    assert_eq!(other.segments().await.len(), 3, "segments of the replaced file remain");
    store.rename(&path("large"), &path("moved"), &Condition::MustNotExist).await.unwrap();
    let left = other.segments().await;
    assert!(left.len() == 3 && left.iter().all(|name| name.starts_with("p/moved/")), "{left:?}");
    assert_eq!(get(store, "moved").await, vec![2; 17 << 20]);
    put(store, "moved", vec![3; 10], 3).await;
    assert!(other.segments().await.is_empty(), "segments remain after a small file replaced the large one");
    put(store, "moved", vec![4; 9 << 20], 4).await;
    store.delete_file(&path("moved")).await.unwrap();
    assert!(other.segments().await.is_empty(), "segments remain after the deletion");
}

/// Regression: Ceph lists a large object with the length of its manifest and the digest of empty content. The
/// client used these as its version, so listings disagreed with stat, and a directory with a large file could not
/// be renamed.
async fn check_directory_rename_with_large_files(other: &OtherClient<'_>, store: &Arc<dyn UnderStore>) {
    for (number, name) in ["d/large", "d/e/large", "d/empty", "d/small"].into_iter().enumerate() {
        let len = if name.ends_with("large") { 9 << 20 } else { number - 2 };
        put(store, name, vec![number as u8; len], 10 + number as u8).await;
    }
    let pages: Vec<Page> = store.list(&path("d"), "").try_collect().await.unwrap();
    let entries: Vec<_> = pages.into_iter().flat_map(|page| page.entries).collect();
    assert_eq!(entries.iter().map(|entry| entry.name.as_str()).collect::<Vec<_>>(), ["e", "empty", "large", "small"]);
    for entry in &entries[1..] {
        let stat = store.stat(&path("d").join(&entry.name).unwrap()).await.unwrap();
        assert_eq!((entry.stat.len, &entry.stat.token), (stat.len, &stat.token), "{}", entry.name);
    }
    store.rename(&path("d"), &path("n"), &Condition::MustNotExist).await.unwrap();
    assert_eq!(get(store, "n/large").await, vec![0; 9 << 20]);
    assert_eq!(get(store, "n/e/large").await, vec![1; 9 << 20]);
    assert!(store.stat(&path("d")).await.is_err_and(|error| error.is_not_found()));
    let left = other.segments().await;
    assert!(left.len() == 4 && left.iter().all(|name| name.starts_with("p/n/")), "{left:?}");
    store.delete_dir(&path("n"), Depth::Recursive).await.unwrap();
    assert!(other.segments().await.is_empty(), "segments remain after the recursive deletion");
}

async fn mount_errors_are_classified(server: &Swift) {
    let good = server.mount("");
    open(&good).unwrap().check().await.unwrap();
    let error = check_error(good.clone().option("swift_key", "wrong")).await;
    assert!(matches!(error, Error::WrongKeys { .. }), "{error:?}");
    let error = check_error(MountSpec { uri: "swift://no-such-container".into(), ..good }).await;
    assert!(matches!(&error, Error::MissingBucket { bucket, .. } if bucket == "no-such-container"), "{error:?}");
}

async fn check_more_parts_than_one_manifest_holds(other: &OtherClient<'_>, store: &Arc<dyn UnderStore>) {
    const PARTS: u32 = 1003;
    // Upload 4-byte parts by hand, because a real write with this many parts would need 8 GB.
    let file_id = FileId([5; 16]);
    let text = |number: u32| format!("{number:04}");
    let upload_id = format!("{file_id}-00000000");
    let numbers: Vec<u32> = (1..=PARTS).collect();
    let mut parts = Vec::new();
    for batch in numbers.chunks(32) {
        let puts = batch.iter().map(|number| async move {
            let segment = format!("_segments/p/many/{file_id}-00000000/{number:06}");
            let response = other.call("PUT", &segment, &[], &text(*number)).await;
            let tag = response.headers()["etag"].to_str().unwrap().trim_matches('"').to_owned();
            Part { number: *number, len: 4, tag }
        });
        parts.extend(futures::future::join_all(puts).await);
    }
    let in_an_hour = std::time::SystemTime::now() + std::time::Duration::from_secs(3600);
    let publish_by_ms = in_an_hour.duration_since(std::time::UNIX_EPOCH).unwrap().as_millis() as u64;
    let body = StagedBody::Upload { upload_id, parts, publish_by_ms: Some(publish_by_ms) };
    let record = StagedRecord { path: path("many"), file_id, len: u64::from(PARTS) * 4, body };
    store.publish(&record, &Condition::MustNotExist).await.unwrap();
    let whole: Vec<u8> = numbers.iter().flat_map(|number| text(*number).into_bytes()).collect();
    for name in ["many", "moved"] {
        if name == "moved" {
            store.rename(&path("many"), &path(name), &Condition::MustNotExist).await.unwrap();
        }
        assert_eq!(store.stat(&path(name)).await.unwrap().len, whole.len() as u64);
        // Read only short ranges: after the first ten, Swift sends such small segments at one per second.
        for range in [0..32, 3990..4012, 2001..2010] {
            let expected = &whole[range.start as usize..range.end as usize];
            assert_eq!(part_of(store, name, range).await, expected);
        }
    }
    store.delete_file(&path("moved")).await.unwrap();
}

/// Checks that a completed file survives both the cleanup of abandoned uploads and the crash recovery of an old write.
async fn check_published_file_is_never_swept(other: &OtherClient<'_>, store: &Arc<dyn UnderStore>) {
    let mut staged = store.stage(&path("kept"), FileId([6; 16]), None).await.unwrap();
    staged.write(Bytes::from(vec![6; 9 << 20])).await.unwrap();
    let record = StagedRecord::decode(&staged.seal().await.unwrap().encode()).unwrap();
    let token = staged.publish(&Condition::MustNotExist).await.unwrap();
    staged.abandon().await.unwrap();
    assert_eq!(store.settle(&record).await.unwrap(), Settled::Published(token));
    // In the second round, another client first replaces the object's metadata. That removes the header with the file
    // id, by which Citius recognizes its own writes.
    for headers in [None, Some([("x-object-meta-colour", "blue")])] {
        if let Some(headers) = headers {
            other.request("POST", "/p/kept", &headers, "").await;
        }
        let swept = store.sweep(&|remnant| matches!(remnant, OrphanedWrite::Upload { .. })).await.unwrap();
        assert_eq!(swept.seen, 0);
    }
    assert_eq!(get(store, "kept").await, vec![6; 9 << 20]);
    store.delete_file(&path("kept")).await.unwrap();
}

/// Checks that a Swift dynamic large object survives a rename of its directory, which also contains its segments.
/// Hadoop's Swift driver writes such objects.
async fn check_foreign_dynamic_large_object(other: &OtherClient<'_>, store: &Arc<dyn UnderStore>) {
    for (name, content) in [("x/1", "one "), ("x/2", "two ")] {
        other.request("PUT", &format!("/p/d/{name}"), &[], content).await;
    }
    let segments = format!("{}/p/d/x/", other.container);
    other.request("PUT", "/p/d/dynamic", &[("x-object-manifest", &segments), ("content-length", "0")], "").await;
    assert_eq!(get(store, "d/dynamic").await, b"one two ");
    store.rename(&path("d"), &path("e"), &Condition::MustNotExist).await.unwrap();
    assert_eq!(get(store, "e/dynamic").await, b"one two ");
    store.delete_dir(&path("e"), Depth::Recursive).await.unwrap();
    assert!(other.segments().await.is_empty());
}

/// Another client copies and moves a large object by its manifest alone. Regressions: deleting the copy deleted the
/// shared segments, and the cleanup of abandoned uploads deleted the segments of the moved object.
async fn check_foreign_copy_keeps_shared_segments(other: &OtherClient<'_>, store: &Arc<dyn UnderStore>) {
    let content = vec![8; 9 << 20];
    put(store, "first", content.clone(), 8).await;
    let copy = async || {
        let from = format!("/{}/p/first", other.container);
        let headers = [("x-copy-from", from.as_str()), ("content-length", "0")];
        other.request("PUT", "/p/second?multipart-manifest=get", &headers, "").await;
    };
    copy().await;
    store.delete_file(&path("second")).await.unwrap();
    assert_eq!(get(store, "first").await, content);
    copy().await;
    other.request("DELETE", "/p/first", &[], "").await;
    store.sweep(&|remnant| matches!(remnant, OrphanedWrite::Upload { .. })).await.unwrap();
    assert_eq!(get(store, "second").await, content);
    other.request("DELETE", "/p/second", &[], "").await;
    for name in other.segments().await {
        other.request("DELETE", &format!("_segments/{name}"), &[], "").await;
    }
}

/// Regression: deleting a large object also deleted its segments, even if another program had used ordinary files as
/// those segments.
async fn check_foreign_manifest_of_named_files(other: &OtherClient<'_>, store: &Arc<dyn UnderStore>) {
    other.request("PUT", "/p/day1", &[], "one ").await;
    other.request("PUT", "/p/day2", &[], "two ").await;
    let manifest = ["day1", "day2"].map(|name| format!(r#"{{"path":"/{}/p/{name}"}}"#, other.container)).join(",");
    other.request("PUT", "/p/all?multipart-manifest=put", &[], &format!("[{manifest}]")).await;
    store.rename(&path("all"), &path("both"), &Condition::MustNotExist).await.unwrap();
    assert_eq!(get(store, "both").await, b"one two ");
    assert!(store.stat(&path("all")).await.is_err_and(|error| error.is_not_found()));
    other.request("PUT", "/p/all?multipart-manifest=put", &[], &format!("[{manifest}]")).await;
    store.delete_file(&path("all")).await.unwrap();
    assert_eq!((get(store, "day1").await, get(store, "day2").await), (b"one ".to_vec(), b"two ".to_vec()));
    store.delete_file(&path("both")).await.unwrap();
    assert!(other.segments().await.is_empty(), "segments of the copy remain");
}

/// Checks renaming and deleting a large object whose manifest refers to another manifest. The copy that the rename
/// makes has a different ETag than its source.
async fn check_nested_manifest(other: &OtherClient<'_>, store: &Arc<dyn UnderStore>) {
    other.request("PUT", "_segments/y", &[], "one ").await;
    let manifest = |segment: &str| format!(r#"[{{"path":"/{}{segment}"}}]"#, other.container);
    other.request("PUT", "_segments/inner?multipart-manifest=put", &[], &manifest("_segments/y")).await;
    other.request("PUT", "/p/nested?multipart-manifest=put", &[], &manifest("_segments/inner")).await;
    put(store, "target", vec![0; 3], 7).await;
    assert_eq!(get(store, "nested").await, b"one ");
    store.rename(&path("nested"), &path("target"), &Condition::Any).await.unwrap();
    assert_eq!(get(store, "target").await, b"one ");
    store.delete_file(&path("target")).await.unwrap();
    // The delete must keep these segments: they are not named after the file, so they may belong to another object.
    assert_eq!(other.segments().await, ["inner", "y"]);
    other.request("DELETE", "_segments/inner", &[], "").await;
    other.request("DELETE", "_segments/y", &[], "").await;
}
