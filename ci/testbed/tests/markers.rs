//! Directories in a bucket that other programs have filled: without markers, or with those of other tools.

#![allow(clippy::unwrap_used)]

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use citius_testbed::{Bucket, EmulatedStore, Request, RequestFault};
use citius_understore::{Condition, Depth, StorePath, UnderStore};
use futures::{TryStreamExt, future::try_join_all};

fn path(text: &str) -> StorePath {
    StorePath::parse(text).unwrap()
}

async fn names(store: &dyn UnderStore, dir: &str) -> Vec<String> {
    let pages: Vec<_> = store.list(&path(dir), "").try_collect().await.unwrap();
    assert!(pages.iter().all(|page| page.refused.is_empty()), "{pages:?}");
    let entries = pages.into_iter().flat_map(|page| page.entries);
    entries.map(|entry| if entry.stat.is_file() { entry.name } else { entry.name + "/" }).collect()
}

/// Each of them sees the others' files, so none can tell that it removes the last one.
#[tokio::test]
async fn concurrent_deletions_keep_their_directory_with_one_marker() {
    let markers = Arc::new(AtomicU64::new(0));
    let count = Arc::clone(&markers);
    let bucket = Bucket::with_faults(move |request, _| {
        count.fetch_add(u64::from(request == Request::PutMarker), Relaxed);
        RequestFault::None
    });
    let files: Vec<_> = (0..8).map(|number| path(&format!("d/{number}"))).collect();
    files.iter().for_each(|file| bucket.put_object(file.as_str(), "content"));
    let store = bucket.mount("");
    try_join_all(files.iter().map(|file| store.delete_file(file))).await.unwrap();
    assert_eq!((bucket.all_keys(), markers.load(Relaxed)), (vec!["d/".to_owned()], 1));
}

#[tokio::test]
async fn nothing_is_removed_before_its_directory_has_a_marker() {
    let bucket = Bucket::with_faults(|request, _| match request {
        Request::PutMarker => RequestFault::Unreachable,
        _ => RequestFault::None,
    });
    bucket.put_object("d/e/f", "content");
    let store = bucket.mount("");
    store.delete_file(&path("d/e/f")).await.unwrap_err();
    store.delete_dir(&path("d/e"), Depth::Recursive).await.unwrap_err();
    store.rename(&path("d/e/f"), &path("f"), &Condition::MustNotExist).await.unwrap_err();
    assert_eq!(bucket.all_keys(), ["d/e/f"]);
}

#[tokio::test]
async fn markers_of_other_tools_are_no_files_and_go_with_their_directories() {
    for emulated in [EmulatedStore::Amazon, EmulatedStore::Azure] {
        let bucket = Bucket::default().emulating(emulated);
        for marker in ["t/a", "t/a-empty", "t/b_$folder$", "t/c", "t/d/_$folder$", "t/d_$folder$", "t/lone_$folder$"] {
            bucket.put_object(marker, "");
        }
        for file in ["t/a/f", "t/b/f", "t/c/f", "t/data_$folder$"] {
            bucket.put_object(file, "content");
        }
        let store = bucket.mount("");
        assert_eq!(names(&*store, "t").await, ["a/", "a-empty", "b/", "c/", "d/", "data_$folder$"]);
        assert!(!store.stat(&path("t/a")).await.unwrap().is_file());
        assert!(store.stat(&path("t/a-empty")).await.unwrap().is_file());

        store.delete_file(&path("t/c/f")).await.unwrap();
        assert!(!store.stat(&path("t/c")).await.unwrap().is_file(), "the emptied directory has become a file");
        store.rename(&path("t/a"), &path("t/e"), &Condition::MustNotExist).await.unwrap();
        store.delete_dir(&path("t/b"), Depth::Recursive).await.unwrap();
        for empty in ["t/c", "t/d"] {
            store.delete_dir(&path(empty), Depth::Empty).await.unwrap();
        }
        let left: Vec<_> = bucket.all_keys().into_iter().filter(|key| !["t", "t/", "t/e"].contains(&&**key)).collect();
        assert_eq!(left, ["t/a-empty", "t/data_$folder$", "t/e/f", "t/lone_$folder$"], "{emulated:?}");
    }
}

/// Pages end at many places: within directories, and between a marker, `a-b` and `a/`.
#[tokio::test]
async fn trees_are_listed_like_their_directories() {
    for emulated in [EmulatedStore::Amazon, EmulatedStore::Azure] {
        let bucket = Bucket::default().emulating(emulated);
        let store = bucket.mount("top");
        for number in 0..1000 {
            store.mkdir_missing(&path(&format!("d{number}/a"))).await.unwrap();
            for name in ["a-b/f", "a.tmp", "a/deep/f", "a/f", "a0", "a_$folder$"] {
                bucket.put_object(&format!("top/d{number}/{name}"), "");
            }
        }
        bucket.put_object("top/d5/a-b//no-name", "x");
        let directories = store.list_trees_from(&path("d1")).unwrap().try_concat().await.unwrap();
        assert_eq!(directories.len(), 999 * 4 - 1);
        for (dir, entries) in directories {
            assert_eq!(entries, store.list(&dir, "").try_next().await.unwrap().unwrap().entries, "{dir}");
        }
    }
}
