//! Decides which directories are worth listing before anybody asks. This module does no I/O, and takes the time as an
//! argument.
//!
//! A page of a listing has the metadata of 1,000 files, but on S3 it costs as much as 12 HEAD requests. So listing pays
//! off only for programs that use many files, and nothing is prefetched for the others.

use std::num::NonZeroUsize;

use citius_wire::Freshness;
use lru::LruCache;

use crate::Tolerance;

/// A tree is listed from the current subdirectory on, once this many subdirectories were used in ascending order.
const ASCENDING_MIN: u32 = 3;
/// A tree is listed from its start, once programs have waited for this many of its directories in any order. A directory
/// alone gets a page for each this many waits for its names.
const WAITS_MIN: u32 = 6;
/// The price of a listing, in stats.
const LISTING_PRICE: u32 = 12;
/// The pages that a tree gets on trial. Each request that the cache saves earns it that request's price as credit, and a
/// page costs `PAGE_COST`. It can save up to `CREDIT_MAX`.
const TRIAL_PAGES: u32 = 2;
const PAGE_COST: i64 = 2 * LISTING_PRICE as i64;
const CREDIT_MAX: i64 = 4 * PAGE_COST;
/// A tree whose size can be estimated gets all its pages, if it has at most this many for each subdirectory that was
/// waited for.
const PAGES_PER_BRANCH: u32 = 4;
/// The same for a program that has listed the top, and now lists its subdirectories. It seldom stops halfway.
const PAGES_PER_WALKED_BRANCH: u32 = 32;
/// The most pages that are granted at once, if their entries serve for only a second.
const SHORT_PAGES_MAX: u32 = 8;
/// A request waits for at most this many pages of a tree that is listed from its start.
const AWAITED_PAGES_MAX: usize = 32;
/// The longest time for which waits are counted, and for which one recursive listing is continued. Every page is cached
/// with the listing's start time, so later pages would expire too soon.
const PERIOD_MS_MAX: u64 = 15_000;
/// A directory is idle when nobody has used it for this long. With an automatic sync interval it is idle once its scans
/// have ended, because the next scan cannot use earlier answers.
const IDLE_TIMEOUT_MS: u64 = 120_000;
const SCAN_IDLE_TIMEOUT_MS: u64 = 2 * Freshness::AGE_MS as u64;
/// The name after which the listing of a whole tree starts. It sorts before the first subdirectory, because SeaweedFS
/// 4.48 omits the contents of a directory whose name is given as the start.
const FIRST_NAME: &str = "!";
/// The most directory trees whose waits are counted at the same time.
const WALKS_MAX: NonZeroUsize = NonZeroUsize::new(4096).expect("it is not zero");

/// Decides which trees are listed ahead. Each wait for a directory, in a listing or in the stat of one of its files,
/// counts for all trees around it. The smallest tree is the directory alone, for which each wait for a name counts. `T`
/// is the recursive listing of a tree.
///
/// The waste is bounded: in one period a tree gets `TRIAL_PAGES` twice, at most `PAGES_PER_WALKED_BRANCH` for each wait,
/// pages of its top directory for twice the price of the waits, and pages
/// for half the price of the requests that it has saved. A period also ends at a request for which its listing is too old.
pub(super) struct Walks<T>(LruCache<String, Walk<T>>);

impl<T> Default for Walks<T> {
    fn default() -> Self {
        Self(LruCache::sparse(WALKS_MAX))
    }
}

#[derive(Default)]
struct Walk<T> {
    /// When the first page of its listing was requested.
    began_ms: Option<u64>,
    until_ms: u64,
    demand: Demand,
    extent: Extent,
    listing: T,
    credit: i64,
    pages: u32,
    /// The price of the requests that the listing has saved.
    saved: i64,
    /// The pages of the last listing of the whole tree, if they have paid off. It is repeated at the next wait.
    paid_pages: Option<u32>,
    /// Whether the last listing of any part has paid off. The whole tree is then listed at the next wait, if it is small.
    has_paid: bool,
    /// Whether its listing has only renewed one that had paid off. The scan may end before it pays too.
    is_renewal: bool,
    is_announced: bool,
    /// Whether waits have begun the listing of a tree with more than `SHORT_PAGES_MAX` pages.
    is_long: bool,
    names: NameDemand,
}

/// The waits for the names of one directory: during one period, or since its background listing began.
#[derive(Default)]
struct NameDemand {
    waits: u32,
    /// The opens since the last background listing began. They pay for the pages of the next one.
    opens: Option<u32>,
    used_ms: u64,
    task: Option<NameTask>,
}

/// The task that lists a directory in the background.
#[derive(Clone, Copy)]
struct NameTask {
    /// This also tells the task from an earlier one that has yet to end.
    began_ms: u64,
    paid_pages: u32,
    pages_max: u32,
    idle_timeout_ms: u64,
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

/// The cache's knowledge of a tree.
#[derive(Clone, Copy)]
pub(super) struct TreeSize {
    /// The estimated pages of its recursive listing.
    pub(super) pages: usize,
    /// Whether the request is a listing, and the top was listed recently enough for it.
    pub(super) is_walked: bool,
}

/// Tells the caller which recursive listing to continue, because its next pages may contain the requested directory.
pub(super) struct WalkStep<'a, T> {
    pub(super) top: &'a str,
    /// The directory at which the listing starts.
    pub(super) first: String,
    pub(super) listing: T,
    /// How many pages the caller should wait for at most.
    pub(super) pages_max: usize,
    pub(super) is_long: bool,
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

/// The end of a period that begins with this request.
fn period_end_ms(asker: &Tolerance) -> u64 {
    let shortest_ms = if asker.has_own_limit { Freshness::AGE_MS.into() } else { 0 };
    asker.now_ms + (asker.lifetime_ms / 2).clamp(shortest_ms, PERIOD_MS_MAX)
}

/// The most pages that arrive in time to serve a request's sender.
fn pages_max(asker: &Tolerance) -> u32 {
    if asker.has_own_limit && asker.lifetime_ms <= Freshness::AGE_MS.into() { SHORT_PAGES_MAX } else { u32::MAX }
}

impl<T: Clone + Default> Walk<T> {
    fn is_too_old_for(&self, asker: &Tolerance) -> bool {
        self.began_ms.is_some_and(|began_ms| asker.is_later_than(began_ms))
    }

    fn may_serve(&self, directory: &str, asker: &Tolerance) -> bool {
        let is_covered = match &self.extent {
            Extent::Nothing => false,
            Extent::From(first) => *directory >= **first,
            Extent::Whole => true,
        };
        is_covered && self.began_ms.is_none_or(|began_ms| asker.since.accepts(began_ms))
    }

    /// Begins a new period if the last one is over. Returns false if the tree is of no use to the request: its listing
    /// is too old for that request, but goes on for a long scan.
    fn renew(&mut self, asker: &Tolerance) -> bool {
        let is_running = asker.now_ms < self.until_ms;
        if is_running && self.is_too_old_for(asker) && self.pages > pages_max(asker) {
            return false;
        }
        if !is_running || self.is_too_old_for(asker) {
            self.end_period();
            self.until_ms = period_end_ms(asker);
        }
        // Only a scan has shown that it will use a large tree again.
        let repeated_max = if asker.is_scan { pages_max(asker) } else { SHORT_PAGES_MAX };
        if let Some(pages) = self.paid_pages.take_if(|pages| *pages <= repeated_max) {
            self.begin(Extent::Whole, pages, asker);
        }
        true
    }

    fn is_paid_off(&self) -> bool {
        self.pages > 0 && self.saved >= PAGE_COST * i64::from(self.pages)
    }

    /// A long walk in order goes on where it is.
    fn is_worth_repeating(&self) -> bool {
        self.extent == Extent::Whole && self.is_paid_off() && (!self.is_announced || self.pages <= SHORT_PAGES_MAX)
    }

    fn end_period(&mut self) {
        let has_paid = if self.pages == 0 { self.has_paid } else { self.is_renewal || self.is_paid_off() };
        let paid_pages = if self.is_worth_repeating() { Some(self.pages) } else { self.paid_pages };
        let Self { names, .. } = core::mem::replace(self, Self { has_paid, paid_pages, ..Self::default() });
        self.names = NameDemand { waits: if names.task.is_some() { names.waits } else { 0 }, ..names };
    }

    /// Grants pages for a part of the tree. A listing of that part goes on.
    fn begin(&mut self, extent: Extent, pages: u32, asker: &Tolerance) {
        if self.extent != extent {
            (self.extent, self.listing) = (extent, T::default());
            (self.began_ms, self.until_ms) = (None, period_end_ms(asker));
        }
        self.credit = self.credit.max(i64::from(pages) * PAGE_COST);
    }
}

/// The directories above a path in the namespace, from the root down. The root is the empty text.
fn ancestors(path: &str) -> impl DoubleEndedIterator<Item = &str> {
    path.match_indices('/').map(|(at, _)| &path[..at])
}

impl<T: Clone + Default> Walks<T> {
    /// Returns the recursive listing whose next pages may contain a directory, if one has credit.
    pub(super) fn step<'a>(&mut self, directory: &'a str, asker: &Tolerance) -> Option<WalkStep<'a, T>> {
        ancestors(directory).find_map(|top| {
            let walk = self.0.get_mut(top)?;
            let is_of_use = walk.renew(asker);
            let (first, pages_max) = match &walk.extent {
                _ if !is_of_use || walk.credit <= 0 => return None,
                Extent::Whole => (format!("{top}/{FIRST_NAME}"), AWAITED_PAGES_MAX),
                Extent::From(first) if *directory >= **first => {
                    (first.clone(), if walk.is_announced { AWAITED_PAGES_MAX } else { 1 })
                }
                Extent::From(_) | Extent::Nothing => return None,
            };
            Some(WalkStep { top, first, listing: walk.listing.clone(), pages_max, is_long: walk.is_long })
        })
    }

    /// Returns a new listing of a tree around a directory, if a scan has used the last one so much that it has paid off,
    /// and will soon be unable to use it.
    fn step_ahead<'a>(&mut self, directory: &'a str, asker: &Tolerance) -> Option<WalkStep<'a, T>> {
        let is_due = |walk: &Walk<T>| {
            let is_aging = walk.began_ms.is_some_and(|began_ms| asker.now_ms >= began_ms + asker.lifetime_ms / 3 * 2);
            is_aging
                && !walk.is_announced
                && walk.is_worth_repeating()
                && walk.pages <= pages_max(asker)
                && !walk.is_too_old_for(asker)
        };
        let top = ancestors(directory).find(|top| asker.is_scan && self.0.peek(*top).is_some_and(is_due))?;
        let walk = self.0.get_mut(top)?;
        walk.end_period();
        let pages = walk.paid_pages.take()?;
        walk.is_renewal = true;
        walk.begin(Extent::Whole, pages, asker);
        let first = format!("{top}/{FIRST_NAME}");
        Some(WalkStep { top, first, listing: walk.listing.clone(), pages_max: pages as usize, is_long: walk.is_long })
    }

    /// Counts a wait for a directory in the mount at `root`. The largest tree that has earned it gets pages. For a tree
    /// of unknown size, returns its top and the pages of that one directory for which the waits have paid.
    pub(super) fn on_wait<'a>(
        &mut self,
        (root, directory): (&str, &'a str),
        asker: &Tolerance,
        size_of: impl Fn(&str) -> Option<TreeSize>,
    ) -> Option<(&'a str, u32)> {
        let mut unsized_tree = None;
        for top in ancestors(directory).filter(|top| top.len() >= root.trim_end_matches('/').len()) {
            let walk = self.0.get_or_insert_mut_ref(top, Walk::default);
            if !walk.renew(asker) {
                continue;
            }
            let is_branch = walk.demand.add(top, directory);
            let Demand { waits, branches, ascending, .. } = walk.demand;
            let has_doubled =
                is_branch && branches.is_multiple_of(WAITS_MIN) && (branches / WAITS_MIN).is_power_of_two();
            let is_known = core::mem::take(&mut walk.has_paid) && walk.extent == Extent::Nothing;
            let is_scattered = waits >= WAITS_MIN && (2..waits).contains(&branches);
            let size = if has_doubled || is_known { size_of(top) } else { None };
            let is_walked = has_doubled && size.is_some_and(|size| size.is_walked);
            let per_branch = if is_walked { PAGES_PER_WALKED_BRANCH } else { PAGES_PER_BRANCH };
            let pages_max = pages_max(asker).min(branches * per_branch);
            if has_doubled && size.is_none() && branches >= LISTING_PRICE {
                unsized_tree = Some((top, branches / LISTING_PRICE));
            }
            let (extent, pages) = match &walk.extent {
                _ if let Some(size) = size.filter(|size| size.pages <= pages_max as usize) => {
                    walk.is_long = size.pages > SHORT_PAGES_MAX as usize;
                    (Extent::Whole, pages_max)
                }
                Extent::Nothing if ascending >= ASCENDING_MIN => (Extent::From(directory.to_owned()), TRIAL_PAGES),
                Extent::Nothing if is_scattered => (Extent::Whole, TRIAL_PAGES),
                Extent::From(first) if is_scattered && *directory < **first => (Extent::Whole, TRIAL_PAGES),
                _ => continue,
            };
            walk.begin(extent, pages, asker);
            break;
        }
        unsized_tree
    }

    /// Counts a wait for a name in `directory`. Returns whether the caller must start a task that lists the directory in
    /// the background. The time of the request then identifies it.
    pub(super) fn on_wait_for_name(&mut self, directory: &str, asker: &Tolerance) -> bool {
        let walk = self.0.get_or_insert_mut_ref(directory, Walk::default);
        if asker.now_ms >= walk.until_ms {
            walk.renew(asker);
        }
        let NameDemand { waits, opens, used_ms, task } = &mut walk.names;
        let pages_max = pages_max(asker);
        if task.take_if(|task| asker.is_later_than(task.began_ms) && task.pages_max <= pages_max).is_some() {
            *waits = 0;
        }
        (*waits, *used_ms) = (waits.saturating_add(1), asker.now_ms);
        if let Some(task) = task {
            task.pages_max = task.pages_max.max(pages_max);
            return false;
        }
        let paid_pages = opens.filter(|_| asker.has_own_limit).unwrap_or(0) / LISTING_PRICE;
        let idle_timeout_ms = if asker.has_own_limit { SCAN_IDLE_TIMEOUT_MS } else { IDLE_TIMEOUT_MS };
        if *waits >= WAITS_MIN || paid_pages > 0 && asker.is_scan {
            (*task, *opens) =
                (Some(NameTask { began_ms: asker.now_ms, paid_pages, pages_max, idle_timeout_ms }), Some(0));
        }
        task.is_some()
    }

    /// Records an open in `directory`. That keeps its background listing going and pays for listings, but starts none.
    /// Returns the tree to list again now, if any.
    pub(super) fn on_open<'a>(&mut self, directory: &'a str, asker: &Tolerance) -> Option<WalkStep<'a, T>> {
        if let Some(Walk { names, .. }) = self.0.get_mut(directory) {
            (names.used_ms, names.opens) = (asker.now_ms, names.opens.map(|opens| opens.saturating_add(1)));
        }
        self.earn(directory, 1, asker);
        self.step_ahead(directory, asker)
    }

    /// Takes back the wait of the lookup that has preceded a create.
    pub(super) fn on_create(&mut self, directory: &str) {
        if let Some(walk) = self.0.peek_mut(directory).filter(|walk| walk.names.task.is_none()) {
            walk.names.waits = walk.names.waits.saturating_sub(1);
        }
    }

    /// Returns how many pages a background task may list in each pass over `directory`. `None` means that it must stop.
    pub(super) fn pages_earned(&self, directory: &str, task_ms: u64, now_ms: u64) -> Option<usize> {
        let NameDemand { waits, used_ms, task, .. } = self.0.peek(directory)?.names;
        let task = task.filter(|task| task.began_ms == task_ms && now_ms <= used_ms + task.idle_timeout_ms)?;
        Some(task.pages_max.min(task.paid_pages + waits / WAITS_MIN) as usize)
    }

    /// Records that a background task has ended, so that another one starts only after new waits.
    pub(super) fn on_task_end(&mut self, directory: &str, task_ms: u64) {
        if let Some(Walk { names, .. }) = self.0.peek_mut(directory)
            && names.task.take_if(|task| task.began_ms == task_ms).is_some()
        {
            names.waits = 0;
        }
    }

    /// Records that a program has announced a walk of the tree below `top` from the name `first` on, so that it need not
    /// be detected. A recursive listing that is under way goes on if it covers that part, and serves both programs.
    pub(super) fn on_announced(&mut self, (top, first): (&str, &str), asker: &Tolerance) {
        let walk = self.0.get_or_insert_mut_ref(top, Walk::default);
        if asker.now_ms >= walk.until_ms || walk.is_too_old_for(asker) {
            walk.end_period();
        }
        let wanted = format!("{top}/{first}");
        let extent = match &walk.extent {
            _ if first.is_empty() => Extent::Whole,
            Extent::Whole => Extent::Whole,
            Extent::From(running) if *running <= wanted => Extent::From(running.clone()),
            Extent::From(_) | Extent::Nothing => Extent::From(wanted),
        };
        (walk.paid_pages, walk.is_announced) = (None, true);
        // The walk has its own limit, so the listing need not end with the second for which other requests can use it.
        let lifetime_ms = if asker.has_own_limit { Freshness::AGE_MS_MAX.into() } else { asker.lifetime_ms };
        walk.begin(extent, u32::MAX, &Tolerance { lifetime_ms, ..*asker });
    }

    /// Records that a directory listing was served from the cache. Returns the tree to list again now, if any.
    pub(super) fn on_hit<'a>(&mut self, directory: &'a str, asker: &Tolerance) -> Option<WalkStep<'a, T>> {
        self.earn(directory, LISTING_PRICE.into(), asker);
        self.step_ahead(directory, asker)
    }

    /// Credits the price of a saved request to the smallest tree that may have served it, whose listing may then go a little
    /// further. If the trees around it earned too, each would be listed again for the same files.
    fn earn(&mut self, directory: &str, price: i64, asker: &Tolerance) {
        for top in ancestors(directory).rev() {
            if let Some(walk) = self.0.peek_mut(top).filter(|walk| walk.may_serve(directory, asker)) {
                walk.credit += if walk.credit < CREDIT_MAX { price } else { 0 };
                walk.saved += price;
                return;
            }
        }
    }

    /// Pays for one page of the tree below `top`. Returns false if no credit is left.
    pub(super) fn take_page(&mut self, top: &str, now_ms: u64) -> bool {
        let Some(walk) = self.0.peek_mut(top).filter(|walk| walk.credit > 0) else { return false };
        walk.credit -= PAGE_COST;
        walk.began_ms.get_or_insert(now_ms);
        true
    }

    /// The number of pages of the tree below `top` that have arrived.
    pub(super) fn pages(&self, top: &str) -> Option<u32> {
        Some(self.0.peek(top)?.pages)
    }

    /// Takes the credit of a tree that still has only `pages`, so that no further request waits for it. Returns whether
    /// it has.
    pub(super) fn end_if_stalled(&mut self, top: &str, pages: Option<u32>) -> bool {
        let Some(walk) = self.0.peek_mut(top) else { return true };
        let is_stalled = Some(walk.pages) == pages;
        walk.credit = if is_stalled { 0 } else { walk.credit };
        is_stalled
    }

    /// Records that a page of the tree below `top` has arrived.
    pub(super) fn on_page(&mut self, top: &str) {
        self.0.peek_mut(top).into_iter().for_each(|walk| walk.pages += 1);
    }
}

#[cfg(test)]
mod tests;
