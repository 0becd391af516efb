//! Interrupted renames by copy and delete, and how they are finished; deletions that meet other writers.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use bytes::Bytes;
use citius_testbed::{Bucket, EmulatedStore, Request, RequestFault};
use citius_understore::{Condition, Depth, Error, StorePath};

/// Later than every object of these tests.
const NOW_MS: u64 = u64::MAX;

fn path(text: &str) -> StorePath {
    StorePath::parse(text).unwrap()
}

/// Regression: `finish_rename` compared files only by length, so it overwrote a file of another program at the target
/// if that had the same length.
#[tokio::test]
async fn finish_rename_distinguishes_own_copies_from_other_files() {
    let objects = [
        ("f", &b"ours"[..]),
        ("same", b"ours"),
        ("as-long", b"else"),
        ("longer", b"another"),
        ("empty", b""),
        ("also-empty", b""),
        ("d/a", b"ours"),
        ("d/e/b", b"ours"),
        ("half/a", b"ours"),
        ("begun/e/b", b"ours"),
        ("begun/e/gone", b"what has moved already"),
        ("mixed/a", b"ours"),
        ("mixed/e/b", b"another"),
        ("alike/a", b"ours"),
        ("alike/e/b", b"else"),
        ("odd/a/b", b"ours"),
    ];
    for (from, to, is_ours) in [
        ("f", "same", true),
        ("f", "as-long", false),
        ("f", "longer", false),
        ("f", "nothing", true),
        ("f", "d", false),
        ("empty", "also-empty", true),
        ("d", "half", true),
        ("d", "begun", true),
        ("d", "nothing", true),
        ("d", "mixed", false),
        ("d", "alike", false),
        ("d", "f", false),
        ("odd", "d", false),
    ] {
        let bucket = Bucket::default();
        for (key, content) in objects {
            bucket.put_object(key, Bytes::from_static(content));
        }
        let finished = bucket.mount("").finish_rename(&path(from), &path(to), NOW_MS).await;
        assert_eq!(finished.is_ok(), is_ours, "{from} at {to}: {finished:?}");
        for (key, content) in objects {
            let moved = key.strip_prefix(from).filter(|rest| is_ours && (rest.is_empty() || rest.starts_with('/')));
            let now = moved.map_or(key.to_owned(), |rest| format!("{to}{rest}"));
            assert_eq!(bucket.object(&now).as_deref(), Some(content), "{from} at {to}: {now}");
            assert!(moved.is_none() || bucket.object(key).is_none(), "{from} at {to}: {key} still exists");
        }
    }
}

/// Regression: a large file was copied, but its source could not be deleted. Each retry read both files completely and
/// copied again. Now the client that made the copy remembers it; other clients compare digests or, if the store has
/// none, read both files once.
#[tokio::test]
async fn copy_is_made_and_compared_once() {
    const LEN: u64 = 9 << 20;
    for (emulated, read_by_others) in [(EmulatedStore::Amazon, 0), (EmulatedStore::Azure, 2 * LEN)] {
        let copies = Arc::new(AtomicU64::new(0));
        let count = Arc::clone(&copies);
        let refusals = AtomicU64::new(4);
        let hook = Arc::new(move |request: Request| match request {
            Request::Copy => {
                count.fetch_add(1, Relaxed);
                RequestFault::None
            }
            Request::Delete if refusals.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok() => {
                RequestFault::Throttled
            }
            _ => RequestFault::None,
        });
        let ask = Arc::clone(&hook);
        let bucket = Bucket::with_faults(move |request, _| ask(request)).emulating(emulated);
        bucket.put_object("d/f", vec![7; LEN as usize]);
        let first = bucket.mount("");
        let other = bucket.client_with_faults(move |request, _| hook(request)).mount("");
        first.rename(&path("d/f"), &path("d/g"), &Condition::MustNotExist).await.unwrap_err();
        for (store, read) in [(&first, 0), (&other, read_by_others), (&other, read_by_others)] {
            let refused = store.finish_rename(&path("d/f"), &path("d/g"), NOW_MS).await.unwrap_err();
            assert!(matches!(refused, Error::Throttled { .. }), "{refused}");
            assert_eq!(store.traffic().totals().read_bytes, read, "{emulated:?}");
        }
        other.finish_rename(&path("d/f"), &path("d/g"), NOW_MS).await.unwrap();
        assert_eq!((other.traffic().totals().read_bytes, copies.load(Relaxed)), (read_by_others, 1));
        assert_eq!(bucket.all_keys(), ["d/g"]);
    }
}

/// After an interrupted directory rename, only the missing files are copied.
#[tokio::test]
async fn directory_rename_resumes_where_it_stopped() {
    let copies = Arc::new(AtomicU64::new(0));
    let count = Arc::clone(&copies);
    let bucket = Bucket::with_faults(move |request, key| match request {
        Request::Copy if count.fetch_add(1, Relaxed) == 2 => RequestFault::Throttled,
        Request::Get => panic!("{key} was read without need"),
        _ => RequestFault::None,
    });
    for number in 0..4 {
        bucket.put_object(&format!("d/{number}"), vec![number; 10]);
    }
    let store = bucket.mount("");
    store.rename(&path("d"), &path("e"), &Condition::MustNotExist).await.unwrap_err();
    let made = bucket.all_keys().len() as u64 - 4;
    store.finish_rename(&path("d"), &path("e"), NOW_MS).await.unwrap();
    assert_eq!(bucket.all_keys(), ["e/0", "e/1", "e/2", "e/3"]);
    assert_eq!(copies.load(Relaxed), 5, "{made} copies existed before the retry");
}

/// A rename of a directory was interrupted. Before it is continued, another program puts new files into the source:
/// they stay there, also if no master has counted the time in between.
#[tokio::test]
async fn files_that_came_after_the_rename_are_not_moved() {
    check_later_files_stay(true).await;
    check_later_files_stay(false).await;
}

async fn check_later_files_stay(is_time_counted: bool) {
    let is_first = AtomicU64::new(1);
    let bucket = Bucket::with_faults(move |request, _| match request {
        Request::Delete if is_first.swap(0, Relaxed) == 1 => RequestFault::Throttled,
        _ => RequestFault::None,
    });
    for name in ["d/a", "d/b"] {
        bucket.put_object(name, &b"old"[..]);
    }
    let store = bucket.mount("");
    store.rename(&path("d"), &path("e"), &Condition::MustNotExist).await.unwrap_err();
    let began_ms = store.stat(&path("d/b")).await.unwrap().mtime_ms as u64;
    bucket.pass_time(24 * 3_600_000);
    for name in ["d/a", "d/new"] {
        bucket.put_object(name, &b"a week of work"[..]);
    }
    store.finish_rename(&path("d"), &path("e"), if is_time_counted { began_ms } else { NOW_MS }).await.unwrap();
    assert_eq!(bucket.all_keys(), ["d/a", "d/new", "e/a", "e/b"]);
    assert_eq!(bucket.object("e/a").unwrap(), "old");
    assert_eq!(bucket.object("d/a").unwrap(), "a week of work");
}

/// A rename that may overwrite once sent its copy without a condition, so a late one replaced whatever had come since.
#[tokio::test]
async fn a_rename_replaces_only_the_target_that_it_has_seen() {
    for has_target in [true, false] {
        let bucket = Bucket::default();
        bucket.put_object("from", "ours");
        if has_target {
            bucket.put_object("to", "old");
        }
        let other = bucket.clone();
        let hook = move |request, _: &str| {
            if request == Request::Copy {
                other.put_object("to", "newer");
            }
            RequestFault::None
        };
        let store = bucket.client_with_faults(hook).mount("");
        store.rename(&path("from"), &path("to"), &Condition::Any).await.unwrap_err();
        assert_eq!([bucket.object("from").unwrap(), bucket.object("to").unwrap()], ["ours", "newer"]);
    }
}

/// A deletion that was held up once listed its directory again and again, and removed what had been written there
/// since.
#[tokio::test(start_paused = true)]
async fn deletions_spare_what_is_written_after_they_have_looked() {
    for (target, written) in [("d", "d/new"), ("d", "d/old"), ("d/old", "d/old")] {
        let bucket = Bucket::default();
        bucket.put_object("d/old", "old");
        let other = bucket.clone();
        let is_first = AtomicU64::new(1);
        let hook = move |request, _: &str| {
            if request == Request::Delete && is_first.swap(0, Relaxed) == 1 {
                other.put_object(written, "new");
            }
            RequestFault::None
        };
        let store = bucket.client_with_faults(hook).mount("");
        let deleted = match target {
            "d" => store.delete_dir(&path(target), Depth::Recursive).await,
            _ => store.delete_file(&path(target)).await,
        };
        assert!(matches!(deleted, Err(Error::NotEmpty { .. } | Error::Conflict { .. })), "{written}: {deleted:?}");
        assert_eq!(bucket.all_keys().into_iter().filter(|key| key != "d/").collect::<Vec<_>>(), [written]);
        assert_eq!(bucket.object(written).unwrap(), "new");
    }
}

/// Its name sorts before those of the data, so it was once copied first.
#[tokio::test]
async fn the_success_marker_of_a_directory_is_copied_after_its_data() {
    let bucket = Bucket::with_faults(|request, key| match (request, key) {
        (Request::Copy, "d/part-0") => RequestFault::Throttled,
        _ => RequestFault::None,
    });
    for name in ["d/_SUCCESS", "d/part-0"] {
        bucket.put_object(name, "");
    }
    bucket.mount("").rename(&path("d"), &path("e"), &Condition::MustNotExist).await.unwrap_err();
    assert_eq!(bucket.all_keys(), ["d/_SUCCESS", "d/part-0"]);
}

/// An empty object, one that fits into a PUT, and one that needs an upload.
const LENGTHS: [usize; 3] = [0, 10, 3 << 20];

fn creates_the_target(request: Request) -> bool {
    matches!(request, Request::Copy | Request::Put | Request::CompleteUpload)
}

/// Regression: on a store that checks the conditions of writes only, a rename looked at its target and then copied. It
/// replaced the file that another program had created in between.
#[tokio::test]
async fn rename_replaces_nothing_where_copies_ignore_conditions() {
    for len in LENGTHS {
        for (from, to, has_target) in [("d/f", "e/f", false), ("d/f", "e/f", true), ("d", "e", false)] {
            let bucket = Bucket::default().ignoring_conditions();
            bucket.put_object("d/f", vec![7; len]);
            if has_target {
                bucket.put_object("e/f", "old");
            }
            let other = bucket.clone();
            let hook = move |request, _: &str| {
                if creates_the_target(request) {
                    other.put_object("e/f", "theirs");
                }
                RequestFault::None
            };
            let store = bucket.client_with_faults(hook).mount("");
            let condition = if has_target { Condition::Any } else { Condition::MustNotExist };
            let refused = store.rename(&path(from), &path(to), &condition).await;
            assert!(matches!(refused, Err(Error::AlreadyExists { .. } | Error::Conflict { .. })), "{refused:?}");
            assert_eq!(bucket.object("e/f").unwrap(), "theirs", "{from}, {len} bytes");
            assert_eq!(bucket.object("d/f").unwrap().len(), len);
            assert_eq!(bucket.pending_uploads(), 0);
        }
    }
}

/// The write that stands in for a copy is recognized after its answer was lost, as a copy is.
#[tokio::test]
async fn rename_by_a_write_is_finished_after_a_lost_answer() {
    for len in LENGTHS {
        let bucket = Bucket::with_faults(|request, _| match request {
            Request::Put | Request::CompleteUpload => RequestFault::AnswerLost,
            _ => RequestFault::None,
        });
        let bucket = bucket.ignoring_conditions();
        bucket.put_object("from", vec![7; len]);
        let store = bucket.mount("");
        store.rename(&path("from"), &path("to"), &Condition::MustNotExist).await.unwrap_err();
        store.finish_rename(&path("from"), &path("to"), NOW_MS).await.unwrap();
        assert_eq!(bucket.all_keys(), ["to"]);
        assert!(bucket.object("to").unwrap() == vec![7; len]);
    }
}
