//! Buckets with versioning, in which some servers go on listing a prefix that has only delete markers.

use std::sync::{Arc, mpsc::channel};

use crate::{
    conformance::check_in_own_directory,
    scripted::{Requests, answer, refusal},
};
use citius_testbed::{
    open,
    servers::{self, SeaweedFs},
};
use citius_understore::{Depth, MountSpec, Page, StorePath, UnderStore};
use futures::TryStreamExt;

/// Mounts a server that lists the prefixes `0/` to `count - 1/`, of which only the odd ones have a key. It answers a
/// request for the bucket's versioning with `setting`.
async fn serve(count: usize, setting: Vec<u8>) -> (Arc<dyn UnderStore>, Requests) {
    let (sender, requests) = channel();
    let endpoint = servers::scripted(64, move |head| {
        let line = head.lines().next().unwrap();
        sender.send(line.to_owned()).unwrap();
        let entry = |number: usize| {
            if line.contains("delimiter=") {
                format!("<CommonPrefixes><Prefix>{number}/</Prefix></CommonPrefixes>")
            } else if number % 2 == 1 && (line.contains("prefix= ") || line.contains(&format!("prefix={number}%2F"))) {
                format!("<Contents><Key>{number}/f</Key><Size>1</Size><ETag>\"v\"</ETag></Contents>")
            } else {
                String::new()
            }
        };
        if line.contains("?versioning") {
            setting.clone()
        } else if line.starts_with("HEAD") {
            answer(200, &[("etag", "\"v\""), ("x-amz-version-id", "7")], "x")
        } else {
            answer(
                200,
                &[],
                &format!("<ListBucketResult>{}</ListBucketResult>", (0..count).map(entry).collect::<String>()),
            )
        }
    });
    let spec = MountSpec::new("s3://b").option("aws_endpoint", endpoint.unwrap()).option("aws_allow_http", "true");
    let store = open(&spec.option("aws_skip_signature", "true")).unwrap();
    store.check().await.unwrap();
    (store, requests)
}

fn setting(status: &str) -> Vec<u8> {
    answer(200, &[], &format!("<VersioningConfiguration>{status}</VersioningConfiguration>"))
}

/// The names at the top of a mount, and the requests that their listing took.
async fn list((store, requests): &(Arc<dyn UnderStore>, Requests)) -> (String, usize) {
    requests.try_iter().for_each(drop);
    let pages: Vec<Page> = store.list(&StorePath::root(), "").try_collect().await.unwrap();
    let names = pages.into_iter().flat_map(|page| page.entries).map(|entry| entry.name);
    (names.collect(), requests.try_iter().count())
}

#[tokio::test(flavor = "multi_thread")]
async fn prefixes_without_keys_are_left_out_only_with_versioning() {
    assert_eq!(list(&serve(4, setting("")).await).await, ("0123".to_owned(), 1));
    assert_eq!(list(&serve(4, setting("<Status>Enabled</Status>")).await).await, ("13".to_owned(), 5));
    assert_eq!(list(&serve(10, setting("<Status>Suspended</Status>")).await).await, ("13579".to_owned(), 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_version_id_shows_versioning_if_the_setting_may_not_be_read() {
    let served = serve(4, refusal(403, "AccessDenied", "no")).await;
    served.0.stat(&StorePath::parse("1/f").unwrap()).await.unwrap();
    assert_eq!(list(&served).await.0, "13");
}

#[tokio::test(flavor = "multi_thread")]
async fn seaweedfs_conforms_with_versioning() {
    let server = SeaweedFs::start().await.unwrap();
    server.s3().enable_versioning().await.unwrap();
    let skips = ["backslashes_in_names", "descriptors_show_one_version"];
    check_in_own_directory(server.s3(), &server.s3().mount("p"), &[], &skips).await;
}

/// SeaweedFS keeps the folder for the old versions, and refuses the conditional PUT of its marker.
#[tokio::test(flavor = "multi_thread")]
async fn the_name_of_a_deleted_directory_can_be_used_again() {
    let server = SeaweedFs::start().await.unwrap();
    server.s3().enable_versioning().await.unwrap();
    let store = open(&server.s3().mount("")).unwrap();
    store.check().await.unwrap();
    let out = StorePath::parse("out").unwrap();
    for _ in 0..3 {
        store.mkdir(&out).await.unwrap();
        assert!(!store.stat(&out).await.unwrap().is_file());
        server.s3().send(http::Method::PUT, "/out/part/old", &[], "content".into()).await.unwrap();
        store.delete_dir(&out, Depth::Recursive).await.unwrap();
    }
}

#[cfg(feature = "all-servers")]
#[tokio::test(flavor = "multi_thread")]
async fn minio_conforms_with_versioning() {
    let server = servers::Minio::start().await.unwrap();
    server.s3().enable_versioning().await.unwrap();
    let fault = ("names_of_the_greatest_length", "the server lists no keys under the name of a deleted object");
    check_in_own_directory(server.s3(), &server.s3().mount("p"), &[fault], &crate::conformance::MINIO_PREFIX_SKIPS)
        .await;
    server.stop().unwrap();
}
