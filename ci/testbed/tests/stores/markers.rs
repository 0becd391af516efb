//! Tests directories in buckets that other programs have written: without directory markers, with other tools' markers,
//! or with keys that are not valid paths.

use crate::escaped;

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use citius_testbed::{Bucket, EmulatedStore, Request, RequestFault};
use citius_understore::{Condition, Depth, Error, FileId, Seen, StorePath, UnderStore};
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

/// Each concurrent deletion still sees the others' files, so none knows that it empties the directory. The directory
/// must still get a marker object to keep it in existence.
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
async fn deleting_a_key_lets_its_directory_vanish_unless_it_was_kept() {
    for emulated in [EmulatedStore::Amazon, EmulatedStore::Azure] {
        let bucket = Bucket::default().emulating(emulated);
        let store = bucket.mount("");
        let files = ["kept/d/f", "prefix/d/f"];
        files.iter().for_each(|file| bucket.put_object(file, "content"));
        store.bucket().unwrap().keep_directory(&path("kept")).await.unwrap();
        for file in files.map(path) {
            let version = store.stat(&file).await.unwrap().token;
            store.bucket().unwrap().delete_key(&file, Some(&version)).await.unwrap();
        }
        assert_eq!(names(&*store, "").await, ["kept/"]);
        assert_eq!(bucket.all_keys().len(), 1);
    }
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

/// The other program writes after the marker was found: during the last copy, or while the parent gets its marker.
#[tokio::test]
async fn a_file_that_replaces_a_marker_outlives_the_directory() {
    for moment in [Request::Put, Request::PutMarker] {
        let bucket = Bucket::default().ignoring_conditions();
        ["t/a", "t/a/_SUCCESS"].iter().for_each(|key| bucket.put_object(key, ""));
        let other = bucket.clone();
        let client = bucket.client_with_faults(move |request, _| {
            if request == moment {
                other.put_object("t/a", "content");
            }
            RequestFault::None
        });
        let (store, dir) = (client.mount(""), path("t/a"));
        match moment {
            Request::Put => drop(store.rename(&dir, &path("t/b"), &Condition::MustNotExist).await.unwrap()),
            _ => store.delete_dir(&dir, Depth::Recursive).await.unwrap(),
        }
        assert_eq!((bucket.object("t/a"), bucket.object("t/a/_SUCCESS")), (Some("content".into()), None), "{moment:?}");
    }
}

/// The object keys are chosen so that listing pages end in many different places: inside directories, and between
/// neighbours such as a directory marker, `a-b` and `a/`.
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
        assert_eq!(directories.len(), 999 * 4);
        for (dir, entries) in directories {
            assert_eq!(entries, store.list(&dir, "").try_next().await.unwrap().unwrap().entries, "{dir}");
        }
    }
}

/// Regression: an empty first page was taken for the end of a listing, so a directory with files was reported as
/// missing.
#[tokio::test]
async fn empty_pages_decide_nothing() {
    for emulated in [EmulatedStore::Amazon, EmulatedStore::Azure] {
        let bucket = Bucket::default().emulating(emulated).with_empty_pages();
        for (key, content) in [("t/d", ""), ("t/d/a", "x"), ("t/d/b", "x"), ("t/e/f", "x")] {
            bucket.put_object(key, content);
        }
        let store = bucket.mount("");
        for dir in ["t", "t/d", "t/e"].map(path) {
            assert!(!store.stat(&dir).await.unwrap().is_file(), "{dir}");
            assert!(!store.stat_by_listing(&dir).await.unwrap().is_file(), "{dir}");
            store.mkdir(&dir).await.unwrap_err();
            store.delete_dir(&dir, Depth::Empty).await.unwrap_err();
        }
        assert_eq!(names(&*store, "t").await, ["d/", "e/"]);
        store.rename(&path("t/d"), &path("t/e"), &Condition::MustNotExist).await.unwrap_err();
        store.rename(&path("t/d"), &path("t/g"), &Condition::MustNotExist).await.unwrap();
        assert_eq!(names(&*store, "t/g").await, ["a", "b"]);
        store.delete_dir(&path("t"), Depth::Recursive).await.unwrap();
        assert_eq!(bucket.all_keys(), [""; 0], "{emulated:?}");
    }
}

/// Regression: objects whose keys are not valid paths were not listed, so `cp -r` left them out, and `rm -r` could not
/// remove their directory.
#[tokio::test]
async fn keys_that_are_no_paths_have_escaped_names() {
    for (mounted, prefix) in [("", ""), ("p", "p/")] {
        let bucket = Bucket::default();
        for key in escaped::odd_keys() {
            bucket.put_object(&format!("{prefix}{key}"), key);
        }
        escaped::check_odd_keys(&*bucket.mount(mounted), &*bucket.mount(mounted)).await;
    }
}

/// Regression: an object `page/` that had content was taken for the marker of an empty directory, so rmdir deleted it.
#[tokio::test]
async fn rmdir_deletes_no_object_with_content() {
    let bucket = Bucket::default();
    bucket.put_object("page/", "content");
    let store = bucket.mount("");
    assert!(matches!(store.delete_dir(&path("page"), Depth::Empty).await, Err(Error::NotEmpty { .. })));
    assert_eq!(names(&*store, "page").await, ["\t"]);
    store.delete_file(&path("page/\t")).await.unwrap();
    assert_eq!(names(&*store, "page").await, [""; 0]);
    store.delete_dir(&path("page"), Depth::Empty).await.unwrap();
    assert_eq!(bucket.all_keys(), [""; 0]);
}

/// Keys that are not valid paths are listed under escaped names. An escaped name that no listing would show must be
/// refused. It could be an alias for another object, and so bypass that object's permissions or overwrite it.
#[tokio::test]
async fn escaped_names_exist_only_where_they_are_listed() {
    let bucket = Bucket::default();
    for (key, content) in [("d/", ""), ("d/f", "x"), ("odd//f", "x")] {
        bucket.put_object(key, content);
    }
    let store = bucket.mount("");
    for name in ["d\t", "d\t/f", "d/f\t", "d/\t", "d/\t/f", "d/..\t/new", "d/new\t0A", "\t"].map(path) {
        let refusals = [
            store.stat(&name).await.err(),
            store.list(&name, "").try_next().await.err(),
            store.mkdir_missing(&name).await.err(),
            store.stage(&name, FileId([1; 16]), None).await.err(),
            store.rename(&path("d/f"), &name, &Condition::Any).await.err(),
        ];
        assert!(
            refusals.iter().all(|error| matches!(error, Some(Error::InvalidName { .. }))),
            "{name:?}: {refusals:?}"
        );
    }
    store.rename(&path("d/f"), &path("odd/\t/g"), &Condition::MustNotExist).await.unwrap();
    assert_eq!(bucket.all_keys(), ["d/", "odd//f", "odd//g"]);
}

#[tokio::test]
async fn no_hidden_object_is_renamed_onto_itself() {
    let bucket = Bucket::default();
    ["a", "a/d/x"].iter().for_each(|key| bucket.put_object(key, "x"));
    let store = bucket.mount("");
    let version = store.stat(&path("a/d/x")).await.unwrap().token;
    let seen = Seen { source: Some(version.clone()), target: Some(version) };
    for (from, to) in [("a\t/d/x", "a/d/x"), ("a/d/x", "a\t/d/x"), ("a\t/d", "a/d"), ("a\t", "a")] {
        store.rename(&path(from), &path(to), &Condition::Any).await.unwrap_err();
        store.rename_seen(&path(from), &path(to), &seen, &Condition::Any).await.unwrap_err();
        store.finish_rename(&path(from), &path(to), 0).await.unwrap_err();
    }
    assert_eq!(bucket.all_keys(), ["a", "a/d/x"]);
}

/// The key `d//f` implies a directory with an empty name. Its escaped name must be listed first, although the store
/// returns that key last.
#[tokio::test]
async fn escaped_names_keep_their_places_in_long_listings() {
    let bucket = Bucket::default();
    (0..2500).for_each(|number| bucket.put_object(&format!("d/.part-{number:04}"), "x"));
    ["d//f", "d/./f", "d/.part", "d/.part/f"].iter().for_each(|key| bucket.put_object(key, "x"));
    let listed = names(&*bucket.mount(""), "d").await;
    assert_eq!(listed[..5], ["\t/", ".\t/", ".part", ".part\t/", ".part-0000"]);
    assert_eq!(listed.len(), 2504);
}
