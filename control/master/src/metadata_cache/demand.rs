//! Decides which directories are worth listing before anybody asks. This module does no I/O, and takes the time as an
//! argument.
//!
//! A page of a listing has the metadata of 1,000 files, but on S3 it costs as much as 12 HEAD requests. So listing pays
//! off only for programs that use many files, and nothing is prefetched for the others.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::num::NonZeroUsize;
use std::ops::Range;

use lru::LruCache;

/// Each time this many different files have been read in a directory, one more page of its listing may be prefetched.
const FILES_PER_PAGE: usize = 16;
/// Limit for the listing pages that are prefetched for one directory. That many fill half of the default cache.
const PAGES_MAX: usize = 128;
/// Limit for the directories whose use is tracked.
const DIRECTORIES_MAX: NonZeroUsize = NonZeroUsize::new(2048).expect("it is not 0");
/// A directory is idle when nobody has used it for this long.
const IDLE_TIMEOUT_MS: u64 = 120_000;
/// A tree walk is detected when this many sibling directories are listed in ascending order.
const WALK_DIRECTORIES: u32 = 3;
/// Credits limit the prefetching for a tree walk. The walk earns one credit for each listing served from the cache,
/// pays `WALK_PAGE_COST` for each prefetched page, and can save up to `WALK_CREDIT_MAX`.
const WALK_PAGE_COST: i32 = 2;
const WALK_CREDIT_MAX: i32 = 8;
/// Some programs walk a tree in unsorted order, for example through a POSIX mount. Such a walk is detected once this
/// many sibling directories were listed. At that count, and each time it doubles, the whole tree's listing is
/// prefetched if that takes at most `SHUFFLED_PAGES_PER_MISS` pages per sibling listed so far.
const SHUFFLED_DIRECTORIES: u32 = 6;
const SHUFFLED_PAGES_PER_MISS: u32 = 4;
/// A tree walk in unsorted order is also detected after this many listings of directories two or more levels below the
/// tree's root. This catches source code trees, which are deep and have few sibling directories. The size of such a
/// tree is hard to estimate, so prefetching may spend only as many requests as those listings have cost, plus the
/// requests that it saves later.
const DEEPER_DIRECTORIES: u32 = 8;
/// When a program walks a tree in unsorted order, a request to list one directory waits for at most this many pages of
/// the tree's prefetched listing.
const SHUFFLED_PAGES_MAX: usize = 32;
/// The name after which the listing of a whole tree starts. It sorts before the first subdirectory, because SeaweedFS
/// 4.48 omits the contents of a directory whose name is given as the start.
const FIRST_NAME: &str = "!";
/// The most directory trees that are watched for recursive traversals (walks) at the same time.
const WALKS_MAX: NonZeroUsize = NonZeroUsize::new(64).expect("it is not 0");

/// Identifies a background task that keeps listing a busy directory to refresh its cached metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RevalidationId(u64);

/// The directories in which files were read lately.
pub(crate) struct Readers {
    directories: LruCache<String, Usage>,
    hasher: RandomState,
    tasks: u64,
}

#[derive(Default)]
struct Usage {
    name_hashes: HashSet<u32>,
    used_ms: u64,
    task: Option<RevalidationId>,
}

impl Default for Readers {
    fn default() -> Self {
        Self { directories: LruCache::new(DIRECTORIES_MAX), hasher: RandomState::new(), tasks: 0 }
    }
}

impl Readers {
    /// Counts a read of the file `name` in `directory`. Returns a task id if the caller must now start listing the
    /// directory in the background.
    pub(crate) fn on_use(&mut self, directory: &str, name: &str, now_ms: u64) -> Option<RevalidationId> {
        let usage = self.directories.get_or_insert_mut_ref(directory, Usage::default);
        if now_ms > usage.used_ms + IDLE_TIMEOUT_MS {
            *usage = Usage::default();
        }
        usage.used_ms = now_ms;
        if usage.name_hashes.len() < PAGES_MAX * FILES_PER_PAGE {
            usage.name_hashes.insert(self.hasher.hash_one(name) as u32);
        }
        (usage.task.is_none() && usage.name_hashes.len() >= FILES_PER_PAGE).then(|| {
            self.tasks += 1;
            *usage.task.insert(RevalidationId(self.tasks))
        })
    }

    /// Stops counting the lookup of `name` as a read, because it only preceded a create. Does nothing if the directory
    /// is already being listed in the background.
    pub(crate) fn on_create(&mut self, directory: &str, name: &str) {
        if let Some(usage) = self.directories.peek_mut(directory).filter(|usage| usage.task.is_none()) {
            usage.name_hashes.remove(&(self.hasher.hash_one(name) as u32));
        }
    }

    /// Returns how many pages a background task may list per pass over `directory`, based on how many of its files were
    /// read. `None` means that the task must stop.
    pub(crate) fn pages_earned(&self, directory: &str, task: RevalidationId, now_ms: u64) -> Option<usize> {
        let usage = self.directories.peek(directory).filter(|usage| usage.task == Some(task))?;
        (now_ms <= usage.used_ms + IDLE_TIMEOUT_MS).then_some(usage.name_hashes.len() / FILES_PER_PAGE)
    }

    /// Records that the background task that kept relisting `directory` has ended. Resets the directory's read count,
    /// so that another task starts only after new reads.
    pub(crate) fn on_end(&mut self, directory: &str, task: RevalidationId) {
        if self.directories.peek(directory).is_some_and(|usage| usage.task == Some(task)) {
            self.directories.pop(directory);
        }
    }
}

/// Detects tree walks, in which a program lists the subdirectories of a directory one after another. `T` is the
/// recursive listing that prefetches such a tree.
pub(crate) struct Walks<T>(LruCache<String, Walk<T>>);

#[derive(Default)]
struct Walk<T> {
    /// The subdirectory at which the prefetched listing of the tree starts. Until a tree walk is detected, it is the
    /// last subdirectory that was listed in ascending order.
    first: String,
    directories: u32,
    credit: i32,
    until_ms: u64,
    listing: T,
    /// The number of subdirectories that were listed individually, in any order.
    misses: u32,
    /// The number of directories two or more levels below the tree's root that were listed individually.
    deeper_misses: u32,
    is_shuffled: bool,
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

impl<T: Clone + Default> Walk<T> {
    /// Switches to prefetching the whole tree below `top`, for a walk that visits directories in no particular order.
    /// Returns false if that has already begun, or if the tree's estimated size is unknown or above `pages_max` pages.
    fn begin_shuffled(
        &mut self,
        top: &str,
        pages_of: impl Fn(&str) -> Option<usize>,
        pages_max: u32,
        until_ms: u64,
    ) -> bool {
        if self.is_shuffled || pages_of(top).is_none_or(|pages| pages > pages_max as usize) {
            return false;
        }
        *self = Self {
            first: format!("{top}/{FIRST_NAME}"),
            directories: WALK_DIRECTORIES,
            credit: pages_max.cast_signed() * WALK_PAGE_COST,
            until_ms,
            is_shuffled: true,
            ..Self::default()
        };
        true
    }

    fn step<'a>(&self, top: &'a str) -> WalkStep<'a, T> {
        let pages_max = if self.is_shuffled { SHUFFLED_PAGES_MAX } else { 1 };
        WalkStep { top, first: self.first.clone(), listing: self.listing.clone(), pages_max }
    }
}

impl<T> Default for Walks<T> {
    fn default() -> Self {
        Self(LruCache::new(WALKS_MAX))
    }
}

/// The directories above a path in the namespace, from the root down. The root is the empty text.
fn ancestors(path: &str) -> impl DoubleEndedIterator<Item = &str> {
    path.match_indices('/').map(|(at, _)| &path[..at])
}

impl<T: Clone + Default> Walks<T> {
    /// Records a cache miss for a directory listing. If the miss is part of a tree walk, returns the recursive listing
    /// whose next page may contain the directory. A newly detected walk lasts for `period_ms`.
    pub(crate) fn on_miss<'a>(
        &mut self,
        directory: &'a str,
        period_ms: Range<u64>,
        pages_of: impl Fn(&str) -> Option<usize>,
    ) -> Option<WalkStep<'a, T>> {
        let covers = |walk: &Walk<T>| walk.credit > 0 && period_ms.start < walk.until_ms && *directory >= *walk.first;
        if let Some(top) = ancestors(directory).find(|top| self.0.get(*top).is_some_and(covers)) {
            return Some(self.0.peek(top)?.step(top));
        }
        let top = ancestors(directory).next_back()?;
        for above in ancestors(top) {
            let Some(walk) = self.0.peek_mut(above).filter(|walk| period_ms.start < walk.until_ms) else { continue };
            walk.deeper_misses += 1;
            let pages_max = DEEPER_DIRECTORIES / WALK_PAGE_COST.cast_unsigned();
            if walk.deeper_misses == DEEPER_DIRECTORIES
                && walk.begin_shuffled(above, &pages_of, pages_max, period_ms.end)
            {
                return Some(walk.step(above));
            }
        }
        let walk = self.0.get_or_insert_mut_ref(top, Walk::default);
        if period_ms.start >= walk.until_ms {
            *walk = Walk::default();
        }
        walk.misses += 1;
        let has_doubled =
            walk.misses.is_multiple_of(SHUFFLED_DIRECTORIES) && (walk.misses / SHUFFLED_DIRECTORIES).is_power_of_two();
        let pages_max = walk.misses * SHUFFLED_PAGES_PER_MISS;
        if has_doubled && walk.begin_shuffled(top, pages_of, pages_max, period_ms.end) {
            return Some(walk.step(top));
        }
        if walk.directories == WALK_DIRECTORIES || *directory <= *walk.first {
            return None;
        }
        (walk.first, walk.directories, walk.until_ms) = (directory.to_owned(), walk.directories + 1, period_ms.end);
        (walk.directories == WALK_DIRECTORIES).then(|| {
            walk.credit = WALK_PAGE_COST + 1;
            walk.step(top)
        })
    }

    /// Records that a program has announced a walk of the whole tree below `top`, so that it need not be detected. A
    /// recursive listing that is under way goes on, and serves both programs.
    pub(crate) fn on_announced(&mut self, top: &str, period_ms: Range<u64>) {
        let walk = self.0.get_or_insert_mut_ref(top, Walk::default);
        if period_ms.start >= walk.until_ms {
            *walk = Walk::default();
        }
        walk.begin_shuffled(top, |_| Some(0), PAGES_MAX as u32, period_ms.end);
    }

    /// Records that a directory listing was served from the cache. That suggests that prefetching pays off, so each
    /// tree walk that covers the directory may prefetch a little more.
    pub(crate) fn on_hit(&mut self, directory: &str) {
        for top in ancestors(directory) {
            if let Some(walk) = self.0.peek_mut(top).filter(|walk| walk.directories == WALK_DIRECTORIES) {
                walk.credit += i32::from(walk.credit < WALK_CREDIT_MAX);
            }
        }
    }

    /// Deducts the cost of one listing page from the prefetch credit of the tree walk below `top`. Returns false if no
    /// credit is left.
    pub(crate) fn take_page(&mut self, top: &str) -> bool {
        self.0.peek_mut(top).filter(|walk| walk.credit > 0).map(|walk| walk.credit -= WALK_PAGE_COST).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_different_files_earn_pages_and_only_until_they_are_idle() {
        let mut readers = Readers::default();
        assert!((0..100).all(|_| readers.on_use("/d", "0", 0).is_none()));
        let tasks: Vec<_> = (0..40).filter_map(|name| readers.on_use("/d", &name.to_string(), 0)).collect();
        let [task] = tasks[..] else { panic!("{tasks:?}") };
        assert_eq!([0, 1].map(|late_ms| readers.pages_earned("/d", task, IDLE_TIMEOUT_MS + late_ms)), [Some(2), None]);
    }

    #[test]
    fn a_walk_in_any_order_lists_its_whole_tree_the_later_the_larger_that_is() {
        let misses = |pages| {
            let mut walks = Walks::<()>::default();
            let size = |_: &str| Some(pages);
            (1..200).find(|miss| {
                walks.on_miss(&format!("/top/{}", 999 - miss), 0..1, size).is_some_and(|step| step.first == "/top/!")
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
                    && walks.on_miss(&path, 0..1, |_| None).is_some_and(|step| walks.take_page(step.top))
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
        assert_eq!([10, 1, 0].map(|per_page| pages(&mut (0..202), per_page)), [20, 3, 2]);
        assert_eq!(
            [pages(&mut (0..2), 10), pages(&mut (0..200).rev(), 10), pages(&mut (0..900).step_by(50), 10)],
            [0, 0, 2]
        );
    }
}
