use super::*;
use crate::{AgeLimit, ScanStarts, SyncInterval};

/// A request in a mount whose periods take a millisecond.
fn at(now_ms: u64) -> Tolerance {
    Tolerance::of_interval(SyncInterval::Millis(2), now_ms)
}

/// A request with an automatic sync interval, in a scan that began at `since_ms` unless `scan_ms` is 0.
fn since(since_ms: u64, now_ms: u64, scan_ms: u32) -> Tolerance {
    let freshness = Freshness { age_ms: (now_ms - since_ms) as u32, trusts_missing: true, scan_ms, start_id: 0 };
    Tolerance::new(
        SyncInterval::Automatic,
        AgeLimit::Zero.within(Some(freshness), &ScanStarts::default(), now_ms),
        now_ms,
    )
}

/// Lists a tree of 100 pages for a scan in any order, which then uses it.
fn after_an_epoch() -> Walks<()> {
    let (mut walks, scan) = (Walks::default(), since(0, 10, 30_000));
    for miss in 0..48 {
        walks.on_wait(("/top", &format!("/top/{}", 999 - miss)), &scan, |_| {
            Some(TreeSize { pages: 100, is_walked: false })
        });
    }
    for _ in 0..100 {
        assert!(walks.take_page("/top", 10));
        walks.on_page("/top");
    }
    assert!((0..1000).all(|_| walks.on_hit("/top/1", &scan).is_none()));
    walks
}

#[test]
fn a_new_scan_has_a_tree_that_paid_off_listed_again_at_its_first_wait() {
    for now_ms in [5_000, 500_000] {
        let mut walks = after_an_epoch();
        assert!(walks.step("/top/1", &since(now_ms - 1_000, now_ms, 0)).is_none(), "one stat lists no large tree");
        assert!(walks.step("/top/1", &since(now_ms - 1_000, now_ms, 30_000)).is_some());
        assert_eq!(walks.pages("/top"), Some(0));
    }
}

#[test]
fn a_tree_that_pays_off_is_listed_again_before_its_scan_would_wait() {
    let mut walks = after_an_epoch();
    assert!(walks.step_ahead("/top/1", &since(0, 19_000, 30_000)).is_none());
    assert!(walks.step_ahead("/top/1", &since(20_000, 21_000, 0)).is_none(), "only a scan will use it");
    assert_eq!(walks.step_ahead("/top/1", &since(0, 21_000, 30_000)).map(|step| step.pages_max), Some(100));
    assert!(walks.take_page("/top", 21_000));
    walks.on_page("/top");
    assert!(walks.step_ahead("/top/1", &since(20_000, 45_000, 30_000)).is_none(), "that one has saved nothing");
}

#[test]
fn a_renewal_that_its_scan_did_not_need_leaves_a_small_tree_worth_listing() {
    let mut walks = after_an_epoch();
    assert!(walks.step_ahead("/top/1", &since(0, 21_000, 30_000)).is_some() && walks.take_page("/top", 21_000));
    walks.on_page("/top");
    assert!(wait(&mut walks, "/top/9", 500_000, |top| (top == "/top").then_some(1)).is_some());
}

#[test]
fn a_small_tree_is_listed_at_the_first_wait_once_a_part_of_it_has_paid_off() {
    for (pages, is_listed) in [(4, true), (5, false)] {
        let mut walks = Walks::<()>::default();
        assert!(["/top/1", "/top/2", "/top/3"].map(|path| wait(&mut walks, path, 0, |_| None))[2].is_some());
        walks.on_page("/top");
        assert!((0..2).all(|_| walks.on_hit("/top/4", &at(0)).is_none()));
        assert_eq!(wait(&mut walks, "/top/9", 5, |top| (top == "/top").then_some(pages)).is_some(), is_listed);
    }
}

#[test]
fn an_announced_walk_serves_each_request_that_accepts_its_first_page() {
    let mut walks = Walks::<()>::default();
    walks.on_announced(("/top", ""), &since(100, 100, 1_000));
    assert!(walks.take_page("/top", 120));
    walks.on_page("/top");
    walks.on_announced(("/top", "b"), &since(110, 5_000, 1_000));
    assert_eq!(walks.pages("/top"), Some(1));
    walks.on_announced(("/top", "b"), &since(121, 5_000, 1_000));
    assert_eq!(walks.pages("/top"), Some(0));
}

#[test]
fn a_single_request_does_not_end_the_listing_of_a_long_scan() {
    let mut walks = after_an_epoch();
    walks.on_wait(("/top", "/top/1"), &since(4_000, 5_000, 0), |_| None);
    assert!(walks.step("/top/1", &since(0, 5_000, 30_000)).is_some());
    assert_eq!(walks.pages("/top"), Some(100));
}

#[test]
fn the_opens_of_one_scan_pay_for_the_next_listing_of_their_directory() {
    let mut walks = Walks::<()>::default();
    assert_eq!((1..=6).find(|_| walks.on_wait_for_name("/d", &since(0, 10, 30_000))), Some(6));
    assert!((0..1200).all(|_| walks.on_open("/d", &since(0, 3_000, 30_000)).is_none()));
    assert!(!walks.on_wait_for_name("/d", &since(2_000, 3_000, 0)), "that listing still serves the scan");
    assert!(walks.on_wait_for_name("/d", &since(2_000, 3_001, 30_000)));
    assert_eq!([10, 3_001].map(|task_ms| walks.pages_earned("/d", task_ms, 3_001)), [None, Some(100)]);
    assert_eq!(walks.pages_earned("/d", 3_001, 6_000), None, "an idle directory costs nothing");
}

fn wait<'a>(
    walks: &mut Walks<()>,
    directory: &'a str,
    now_ms: u64,
    size: impl Fn(&str) -> Option<usize>,
) -> Option<WalkStep<'a, ()>> {
    let asker = at(now_ms);
    walks.step(directory, &asker).or_else(|| {
        walks.on_wait(("/", directory), &asker, |top| Some(TreeSize { pages: size(top)?, is_walked: false }));
        walks.step(directory, &asker)
    })
}

#[test]
fn a_tree_of_small_directories_gets_a_trial_and_is_listed_again_only_if_that_has_paid() {
    for (hits, is_repeated) in [(1, false), (2, true)] {
        let mut walks = Walks::default();
        let waits = ["/a/env/z", "/a/env/z/c", "/a/env/y", "/a/env/y/c", "/a/env/y/d", "/a/env/y/d/c"];
        let tops = waits.map(|directory| wait(&mut walks, directory, 0, |_| None).map(|step| step.top));
        assert_eq!(tops, [None, None, None, None, None, Some("/a/env")]);
        assert!(walks.take_page("/a/env", 0));
        walks.on_page("/a/env");
        assert!((0..hits).all(|_| walks.on_hit("/a/env/x", &at(0)).is_none()));
        assert_eq!(wait(&mut walks, "/a/env/z", 1_000_000, |_| None).is_some(), is_repeated);
    }
}

#[test]
fn no_request_waits_for_a_tree_whose_listing_has_stalled() {
    let mut walks = Walks::<()>::default();
    walks.on_announced(("/top", ""), &at(0));
    let before = walks.pages("/top");
    walks.on_page("/top");
    assert!(!walks.end_if_stalled("/top", before) && walks.step("/top/a", &at(0)).is_some());
    assert!(walks.end_if_stalled("/top", walks.pages("/top")) && walks.step("/top/a", &at(0)).is_none());
}

#[test]
fn waits_for_names_earn_their_directory_pages_until_it_is_idle() {
    let mut walks = Walks::<()>::default();
    assert!((0..100).all(|now_ms| !walks.on_wait_for_name("/polled", &at(now_ms))));
    for _ in 0..100 {
        assert!(!walks.on_wait_for_name("/written", &at(0)));
        walks.on_create("/written");
    }
    assert_eq!(Vec::from_iter((1..=11).filter(|_| walks.on_wait_for_name("/d", &at(0)))), [6]);
    assert!(!walks.on_wait_for_name("/d", &at(5)), "the task outlasts the period");
    walks.on_open("/d", &at(9));
    assert_eq!([9, 10].map(|late_ms| walks.pages_earned("/d", 0, IDLE_TIMEOUT_MS + late_ms)), [Some(2), None]);
    walks.on_task_end("/d", 0);
    assert!(!walks.on_wait_for_name("/d", &at(5)) && walks.pages_earned("/d", 0, 5).is_none());
}

#[test]
fn a_walk_in_any_order_lists_its_whole_tree_the_later_the_larger_that_is() {
    let misses = |pages| {
        let mut walks = Walks::<()>::default();
        let size = |_: &str| Some(pages);
        (1..200).find(|miss| {
            let path = format!("/top/{}", 999 - miss);
            wait(&mut walks, &path, 0, size).is_some_and(|step| step.first == "/top/!")
        })
    };
    assert_eq!([1, 21, 90, 1000].map(misses), [Some(6), Some(6), Some(24), None]);
}

#[test]
fn only_the_listing_of_a_large_tree_is_too_long_for_a_stat_to_wait() {
    let is_long = |pages| {
        let mut walks = Walks::<()>::default();
        (1..200).find_map(|miss| Some(wait(&mut walks, &format!("/top/{}", 999 - miss), 0, |_| Some(pages))?.is_long))
    };
    assert_eq!([8, 9].map(is_long), [Some(false), Some(true)]);
}

#[test]
fn a_program_that_lists_the_subdirectories_of_a_listed_top_gets_a_large_tree_early() {
    let waits = |is_walked| {
        let (mut walks, scan) = (Walks::<()>::default(), since(0, 10, 30_000));
        (1..200).find(|wait| {
            let (path, size) = (format!("/top/{}", 999 - wait), TreeSize { pages: 200, is_walked });
            walks.on_wait(("/top", &path), &scan, |_| Some(size));
            walks.step(&path, &scan).is_some()
        })
    };
    assert_eq!([true, false].map(waits), [Some(12), Some(96)]);
}

#[test]
fn of_two_trees_around_the_same_files_only_the_smaller_is_listed_again() {
    let (mut walks, scan) = (after_an_epoch(), since(0, 10, 30_000));
    let outer = walks.0.get_or_insert_mut_ref("", Walk::default);
    outer.begin(Extent::Whole, 1, &scan);
    assert!(walks.take_page("", 10));
    walks.on_page("");
    assert!((0..1000).all(|_| walks.on_hit("/top/1", &scan).is_none()));
    assert_eq!(walks.on_hit("/top/1", &since(0, 21_000, 30_000)).map(|step| step.top), Some("/top"));
}

#[test]
fn a_walk_gets_pages_only_while_they_save_listings() {
    let pages = |order: &mut dyn Iterator<Item = u32>, directories_per_page: u32| {
        let mut walks = Walks::<()>::default();
        let mut cached = 0..0;
        let mut pages = 0;
        for (number, path) in order.map(|number| (number, format!("/top/{number:03}"))) {
            if !cached.contains(&number)
                && wait(&mut walks, &path, 0, |_| None).is_some_and(|step| walks.take_page(step.top, 0))
            {
                let start = if pages == 0 { number } else { cached.end };
                (cached, pages) = (start..start + directories_per_page, pages + 1);
            }
            if cached.contains(&number) {
                walks.on_hit(&path, &at(0));
            }
        }
        pages
    };
    assert_eq!([10, 1, 0].map(|per_page| pages(&mut (0..202), per_page)), [20, 4, 2]);
    assert_eq!(
        [pages(&mut (0..2), 10), pages(&mut (0..200).rev(), 10), pages(&mut (0..900).step_by(50), 10)],
        [0, 0, 3]
    );
}
