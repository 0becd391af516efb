//! Decides which directories are worth listing before anybody asks. This module does no I/O, and takes the time as an
//! argument.
//!
//! A page of a listing has the metadata of 1,000 files, but on S3 it costs as much as 12 HEAD requests. So listing pays
//! off only for programs that use many files, and nothing is prefetched for the others.

use std::ops::Range;

use crate::bounded::BoundedLru;

/// Limit for the listing pages that are prefetched for one directory. That many fill half of the default cache.
const PAGES_MAX: usize = 128;
/// A directory is idle when nobody has used it for this long.
const IDLE_TIMEOUT_MS: u64 = 120_000;
/// A tree is listed from the current subdirectory on, once this many subdirectories were used in ascending order.
const ASCENDING_MIN: u32 = 3;
/// A tree is listed from its start, once programs have waited for this many of its directories in any order. A directory
/// alone gets a page for each this many waits for its names.
const WAITS_MIN: u32 = 6;
/// The pages that a tree gets on trial. A listing that is served from the cache earns it one credit, and a page costs
/// `PAGE_COST`. It can save up to `CREDIT_MAX`.
const TRIAL_PAGES: u32 = 2;
const PAGE_COST: i32 = 2;
const CREDIT_MAX: i32 = 8;
/// A tree whose size can be estimated gets all its pages, if it has at most this many for each subdirectory that was
/// waited for.
const PAGES_PER_BRANCH: u32 = 4;
/// A tree of up to this many pages, which have paid off, is listed again at the first wait after they have expired.
const REPEATED_PAGES_MAX: u32 = 4;
/// A request waits for at most this many pages of a tree that is listed from its start.
const AWAITED_PAGES_MAX: usize = 32;
/// The name after which the listing of a whole tree starts. It sorts before the first subdirectory, because SeaweedFS
/// 4.48 omits the contents of a directory whose name is given as the start.
const FIRST_NAME: &str = "!";
/// The most directory trees whose waits are counted at the same time.
const WALKS_MAX: usize = 4096;

/// Decides which trees are listed ahead. Each wait for a directory, in a listing or in the stat of one of its files,
/// counts for all trees around it. The smallest tree is the directory alone, for which each wait for a name counts. `T`
/// is the recursive listing of a tree.
///
/// The waste is bounded: in one period a tree gets `TRIAL_PAGES` twice, at most `PAGES_PER_BRANCH` for each wait, and one for
/// every two listings that it has saved.
#[derive(Default)]
pub(crate) struct Walks<T>(BoundedLru<String, Walk<T>, WALKS_MAX>);

#[derive(Default)]
struct Walk<T> {
    until_ms: u64,
    demand: Demand,
    extent: Extent,
    listing: T,
    credit: i32,
    pages: u32,
    hits: u32,
    names: NameDemand,
}

/// The waits for the names of one directory: during one period, or since its background listing began.
#[derive(Default)]
struct NameDemand {
    waits: u32,
    used_ms: u64,
    /// When the task that lists the directory began. That also tells it from an earlier task that has yet to end.
    task_ms: Option<u64>,
}

/// The waits in a tree during one period.
#[derive(Default)]
struct Demand {
    /// The directory of the last wait.
    last: String,
    waits: u32,
    /// The waits that were in another subtree than the one before.
    branches: u32,
    /// The greatest of the subdirectories that were waited for in ascending order, and their number.
    greatest: String,
    ascending: u32,
}

/// The part of a tree that its listing covers.
#[derive(Default, PartialEq, Eq)]
enum Extent {
    #[default]
    Nothing,
    From(String),
    Whole,
}

/// Tells the caller which recursive listing to continue, because its next pages may contain the requested directory.
pub(crate) struct WalkStep<'a, T> {
    pub(crate) top: &'a str,
    /// The directory at which the listing starts.
    pub(crate) first: String,
    pub(crate) listing: T,
    /// How many pages the caller should wait for at most.
    pub(crate) pages_max: usize,
}

impl Demand {
    /// Counts a wait for a directory below `top`. Returns whether it is in another subtree than the last one.
    fn add(&mut self, top: &str, directory: &str) -> bool {
        fn subtree<'a>(top: &str, directory: &'a str) -> Option<&'a str> {
            directory.get(top.len() + 1..)?.split('/').next()
        }
        let is_branch = subtree(top, directory) != subtree(top, &self.last);
        self.waits += u32::from(directory != self.last);
        self.branches += u32::from(is_branch);
        directory.clone_into(&mut self.last);
        if ancestors(directory).next_back() == Some(top) && *directory > *self.greatest {
            (self.greatest, self.ascending) = (directory.to_owned(), self.ascending + 1);
        }
        is_branch
    }
}

impl<T: Clone + Default> Walk<T> {
    /// Begins a new period if the last one is over.
    fn renew(&mut self, period_ms: &Range<u64>) {
        if period_ms.start < self.until_ms {
            return;
        }
        let Self { extent, pages, hits, names, .. } = core::mem::take(self);
        if names.task_ms.is_some() {
            self.names = names;
        }
        self.until_ms = period_ms.end;
        if extent == Extent::Whole && (1..=REPEATED_PAGES_MAX).contains(&pages) && hits >= 2 * pages {
            self.begin(Extent::Whole, pages, period_ms);
        }
    }

    /// Grants pages for a part of the tree. A listing of that part goes on.
    fn begin(&mut self, extent: Extent, pages: u32, period_ms: &Range<u64>) {
        if self.extent != extent {
            (self.extent, self.listing, self.until_ms) = (extent, T::default(), period_ms.end);
        }
        self.credit = self.credit.max(pages.cast_signed() * PAGE_COST);
    }
}

/// The directories above a path in the namespace, from the root down. The root is the empty text.
fn ancestors(path: &str) -> impl DoubleEndedIterator<Item = &str> {
    path.match_indices('/').map(|(at, _)| &path[..at])
}

impl<T: Clone + Default> Walks<T> {
    /// Returns the recursive listing whose next pages may contain a directory, if one has credit.
    pub(crate) fn step<'a>(&mut self, directory: &'a str, period_ms: &Range<u64>) -> Option<WalkStep<'a, T>> {
        ancestors(directory).find_map(|top| {
            let walk = self.0.get_mut(top)?;
            walk.renew(period_ms);
            let (first, pages_max) = match &walk.extent {
                _ if walk.credit <= 0 => return None,
                Extent::Whole => (format!("{top}/{FIRST_NAME}"), AWAITED_PAGES_MAX),
                Extent::From(first) if *directory >= **first => (first.clone(), 1),
                Extent::From(_) | Extent::Nothing => return None,
            };
            Some(WalkStep { top, first, listing: walk.listing.clone(), pages_max })
        })
    }

    /// Counts a wait for a directory in the mount at `root`. The largest tree that has earned it gets pages, which last
    /// for `period_ms`. `pages_of` estimates the size of a tree.
    pub(crate) fn on_wait(
        &mut self,
        (root, directory): (&str, &str),
        period_ms: &Range<u64>,
        pages_of: impl Fn(&str) -> Option<usize>,
    ) {
        for top in ancestors(directory).filter(|top| top.len() >= root.trim_end_matches('/').len()) {
            let walk = self.0.get_or_insert_mut_ref(top, Walk::default);
            walk.renew(period_ms);
            let is_branch = walk.demand.add(top, directory);
            let Demand { waits, branches, ascending, .. } = walk.demand;
            let has_doubled =
                is_branch && branches.is_multiple_of(WAITS_MIN) && (branches / WAITS_MIN).is_power_of_two();
            let pages_max = branches * PAGES_PER_BRANCH;
            let is_scattered = waits >= WAITS_MIN && (2..waits).contains(&branches);
            let (extent, pages) = match &walk.extent {
                _ if has_doubled && pages_of(top).is_some_and(|pages| pages <= pages_max as usize) => {
                    (Extent::Whole, pages_max)
                }
                Extent::Nothing if ascending >= ASCENDING_MIN => (Extent::From(directory.to_owned()), TRIAL_PAGES),
                Extent::Nothing if is_scattered => (Extent::Whole, TRIAL_PAGES),
                Extent::From(first) if is_scattered && *directory < **first => (Extent::Whole, TRIAL_PAGES),
                _ => continue,
            };
            return walk.begin(extent, pages, period_ms);
        }
    }

    /// Counts a wait for a name in `directory`. Returns whether the caller must start a task that lists the directory in
    /// the background. The start of `period_ms` then identifies it.
    pub(crate) fn on_wait_for_name(&mut self, directory: &str, period_ms: &Range<u64>) -> bool {
        let walk = self.0.get_or_insert_mut_ref(directory, Walk::default);
        walk.renew(period_ms);
        let NameDemand { waits, used_ms, task_ms } = &mut walk.names;
        (*waits, *used_ms) = (waits.saturating_add(1), period_ms.start);
        let must_start = task_ms.is_none() && *waits >= WAITS_MIN;
        if must_start {
            *task_ms = Some(period_ms.start);
        }
        must_start
    }

    /// Records an open in `directory`. That keeps its background listing going, but starts none.
    pub(crate) fn on_open(&mut self, directory: &str, now_ms: u64) {
        self.0.get_mut(directory).into_iter().for_each(|walk| walk.names.used_ms = now_ms);
    }

    /// Takes back the wait of the lookup that has preceded a create.
    pub(crate) fn on_create(&mut self, directory: &str) {
        if let Some(walk) = self.0.peek_mut(directory).filter(|walk| walk.names.task_ms.is_none()) {
            walk.names.waits = walk.names.waits.saturating_sub(1);
        }
    }

    /// Returns how many pages a background task may list in each pass over `directory`. `None` means that it must stop.
    pub(crate) fn pages_earned(&self, directory: &str, task_ms: u64, now_ms: u64) -> Option<usize> {
        let names = &self.0.peek(directory)?.names;
        let is_wanted = names.task_ms == Some(task_ms) && now_ms <= names.used_ms + IDLE_TIMEOUT_MS;
        is_wanted.then_some(PAGES_MAX.min((names.waits / WAITS_MIN) as usize))
    }

    /// Records that a background task has ended, so that another one starts only after new waits.
    pub(crate) fn on_task_end(&mut self, directory: &str, task_ms: u64) {
        if let Some(walk) = self.0.peek_mut(directory).filter(|walk| walk.names.task_ms == Some(task_ms)) {
            walk.names = NameDemand::default();
        }
    }

    /// Records that a program has announced a walk of the whole tree below `top`, so that it need not be detected. A
    /// recursive listing that is under way goes on, and serves both programs.
    pub(crate) fn on_announced(&mut self, top: &str, period_ms: &Range<u64>) {
        let walk = self.0.get_or_insert_mut_ref(top, Walk::default);
        walk.renew(period_ms);
        walk.begin(Extent::Whole, PAGES_MAX as u32, period_ms);
    }

    /// Records that a directory listing was served from the cache. That suggests that prefetching pays off, so each
    /// tree around the directory may get a little more.
    pub(crate) fn on_hit(&mut self, directory: &str) {
        for top in ancestors(directory) {
            if let Some(walk) = self.0.peek_mut(top).filter(|walk| walk.extent != Extent::Nothing) {
                walk.credit += i32::from(walk.credit < CREDIT_MAX);
                walk.hits = walk.hits.saturating_add(1);
            }
        }
    }

    /// Pays for one page of the tree below `top`. Returns false if no credit is left.
    pub(crate) fn take_page(&mut self, top: &str) -> bool {
        let Some(walk) = self.0.peek_mut(top).filter(|walk| walk.credit > 0) else { return false };
        walk.credit -= PAGE_COST;
        true
    }

    /// The number of pages of the tree below `top` that have arrived.
    pub(crate) fn pages(&self, top: &str) -> Option<u32> {
        Some(self.0.peek(top)?.pages)
    }

    /// Takes the credit of a tree that still has only `pages`, so that no further request waits for it. Returns whether
    /// it has.
    pub(crate) fn end_if_stalled(&mut self, top: &str, pages: Option<u32>) -> bool {
        let Some(walk) = self.0.peek_mut(top) else { return true };
        let is_stalled = Some(walk.pages) == pages;
        walk.credit = if is_stalled { 0 } else { walk.credit };
        is_stalled
    }

    /// Records that a page of the tree below `top` has arrived.
    pub(crate) fn on_page(&mut self, top: &str) {
        self.0.peek_mut(top).into_iter().for_each(|walk| walk.pages += 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wait<'a>(
        walks: &mut Walks<()>,
        directory: &'a str,
        now_ms: u64,
        size: impl Fn(&str) -> Option<usize>,
    ) -> Option<WalkStep<'a, ()>> {
        let period_ms = now_ms..now_ms + 1;
        walks.step(directory, &period_ms).or_else(|| {
            walks.on_wait(("/", directory), &period_ms, size);
            walks.step(directory, &period_ms)
        })
    }

    #[test]
    fn a_tree_of_small_directories_gets_a_trial_and_is_listed_again_only_if_that_has_paid() {
        for (hits, is_repeated) in [(1, false), (2, true)] {
            let mut walks = Walks::default();
            let waits = ["/a/env/z", "/a/env/z/c", "/a/env/y", "/a/env/y/c", "/a/env/y/d", "/a/env/y/d/c"];
            let tops = waits.map(|directory| wait(&mut walks, directory, 0, |_| None).map(|step| step.top));
            assert_eq!(tops, [None, None, None, None, None, Some("/a/env")]);
            assert!(walks.take_page("/a/env"));
            walks.on_page("/a/env");
            (0..hits).for_each(|_| walks.on_hit("/a/env/x"));
            assert_eq!(wait(&mut walks, "/a/env/z", 1_000_000, |_| None).is_some(), is_repeated);
        }
    }

    #[test]
    fn no_request_waits_for_a_tree_whose_listing_has_stalled() {
        let mut walks = Walks::<()>::default();
        walks.on_announced("/top", &(0..1));
        let before = walks.pages("/top");
        walks.on_page("/top");
        assert!(!walks.end_if_stalled("/top", before) && walks.step("/top/a", &(0..1)).is_some());
        assert!(walks.end_if_stalled("/top", walks.pages("/top")) && walks.step("/top/a", &(0..1)).is_none());
    }

    #[test]
    fn waits_for_names_earn_their_directory_pages_until_it_is_idle() {
        let mut walks = Walks::<()>::default();
        assert!((0..100).all(|now_ms| !walks.on_wait_for_name("/polled", &(now_ms..now_ms + 1))));
        for _ in 0..100 {
            assert!(!walks.on_wait_for_name("/written", &(0..1)));
            walks.on_create("/written");
        }
        assert_eq!(Vec::from_iter((1..=11).filter(|_| walks.on_wait_for_name("/d", &(0..1)))), [6]);
        assert!(!walks.on_wait_for_name("/d", &(5..6)), "the task outlasts the period");
        walks.on_open("/d", 9);
        assert_eq!([9, 10].map(|late_ms| walks.pages_earned("/d", 0, IDLE_TIMEOUT_MS + late_ms)), [Some(2), None]);
        walks.on_task_end("/d", 0);
        assert!(!walks.on_wait_for_name("/d", &(5..6)) && walks.pages_earned("/d", 0, 5).is_none());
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
    fn a_walk_gets_pages_only_while_they_save_listings() {
        let pages = |order: &mut dyn Iterator<Item = u32>, directories_per_page: u32| {
            let mut walks = Walks::<()>::default();
            let mut cached = 0..0;
            let mut pages = 0;
            for (number, path) in order.map(|number| (number, format!("/top/{number:03}"))) {
                if !cached.contains(&number)
                    && wait(&mut walks, &path, 0, |_| None).is_some_and(|step| walks.take_page(step.top))
                {
                    let start = if pages == 0 { number } else { cached.end };
                    (cached, pages) = (start..start + directories_per_page, pages + 1);
                }
                if cached.contains(&number) {
                    walks.on_hit(&path);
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
}
