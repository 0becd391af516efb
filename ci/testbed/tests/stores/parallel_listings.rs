//! Large directories and trees are listed in parallel. The bucket is in memory, and its delays take simulated time.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use citius_testbed::{Bucket, EmulatedStore, RequestFault};
use citius_understore::{StorePath, UnderStore};
use futures::{StreamExt, TryStreamExt};
use tokio::{runtime::Handle, time::Instant};

const PAGES: usize = 30;

fn path(text: &str) -> StorePath {
    StorePath::parse(text).unwrap()
}

fn filled(bucket: Bucket, key_of: impl Fn(usize) -> String) -> Bucket {
    (0..PAGES * 1000).for_each(|number| bucket.put_object(&format!("top/{}", key_of(number)), "x"));
    bucket
}

fn slow_bucket() -> Bucket {
    Bucket::with_faults(|_, _| RequestFault::Slow)
}

/// Returns the result of `work`, and the time it took in requests.
async fn with_requests_in_a_row<T>(store: &dyn UnderStore, work: impl Future<Output = T>) -> (T, usize) {
    let began = Instant::now();
    store.stat(&path("up")).await.unwrap();
    let latency = began.elapsed();
    (work.await, began.elapsed().div_duration_f64(latency).round() as usize - 1)
}

#[tokio::test(start_paused = true)]
async fn a_directory_is_listed_in_parallel_only_where_the_store_allows_it() {
    // Every seventh name is a directory.
    let key_of = |number: usize| format!("d/{number:05}{}", if number.is_multiple_of(7) { "/f" } else { "" });
    for (emulated, is_parallel) in [(EmulatedStore::Amazon, true), (EmulatedStore::Azure, false)] {
        let bucket = filled(slow_bucket().emulating(emulated), key_of);
        bucket.put_object("top/up", "x");
        let store = bucket.mount("top");
        let names = store.list(&path("d"), "00010").map_ok(|page| page.entries).try_concat();
        let (entries, in_a_row) = with_requests_in_a_row(&*store, names).await;
        let expected = (11..PAGES * 1000).map(|number| format!("{number:05}"));
        assert!(entries.unwrap().into_iter().map(|entry| entry.name).eq(expected), "{emulated:?}");
        assert_eq!(in_a_row <= PAGES / 2, is_parallel, "{emulated:?}: {in_a_row}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_tree_is_listed_in_parallel() {
    let bucket = filled(slow_bucket(), |number| format!("t/{:03}/{number:05}", number / 100));
    bucket.put_object("top/up", "x");
    let store = bucket.mount("top");
    let listing = store.list_trees_from(&path("t/000")).unwrap().try_concat();
    let (directories, in_a_row) = with_requests_in_a_row(&*store, listing).await;
    let sizes = directories.unwrap().into_iter().map(|(dir, entries)| (dir.as_str().to_owned(), entries.len()));
    assert!(sizes.eq((0..PAGES * 10).map(|number| (format!("t/{number:03}"), 100))));
    assert!(in_a_row <= PAGES / 2, "{in_a_row}");
}

#[tokio::test(start_paused = true)]
async fn dropping_a_listing_cancels_its_requests() {
    let tasks = || Handle::current().metrics().num_alive_tasks();
    let mut pages = filled(slow_bucket(), |number| format!("d/{number:05}")).mount("top").list(&path("d"), "");
    assert_eq!(pages.by_ref().take(10).count().await, 10);
    assert!(tasks() > 0);
    drop(pages);
    tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    assert_eq!(tasks(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_failed_request_fails_the_listing_or_leaves_it_complete() {
    let bucket = filled(Bucket::default(), |number| format!("d/{number:05}"));
    let mut complete = 0;
    for failing in 3..9 {
        let requests = Arc::new(AtomicUsize::new(0));
        let client = bucket.client_with_faults(move |_, _| {
            if requests.fetch_add(1, Relaxed) == failing { RequestFault::Throttled } else { RequestFault::Slow }
        });
        let listing = client.mount("top").list(&path("d"), "").map_ok(|page| page.entries).try_concat();
        if let Ok(entries) = listing.await {
            assert_eq!(entries.len(), PAGES * 1000);
            complete += 1;
        }
    }
    assert!(complete > 0, "a guess may fail without harm");
}
