//! Stores pages of listings in the cache, and serves them from it. Lock order: lock the table of directories before any
//! shard of the cache's entries.

use std::ops::Range;

use citius_understore::Entry;
use citius_wire::{LIST_PAGE_ENTRIES_MAX, MountId, join, split};

use super::directories::{Directory, ListingStamp, Sighting};
use crate::{Found, MetadataCache, Since, SyncInterval};

/// The most subdirectories from which the size of a tree is estimated.
const SAMPLES_MAX: usize = 64;

/// Consecutive entries of a directory. A page without entries ends its listing.
pub struct ListedPage {
    /// The names in order, each with its metadata.
    pub entries: Vec<(String, Found)>,
    /// When the store was asked.
    pub(crate) at_ms: u64,
}

/// The purpose of a listing, which decides whether it overrides the cache. The listings of some stores lag, or show
/// directories that have just been deleted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListedFor {
    /// The listing overrides the cache, because a client receives it and must not open older versions afterwards.
    Reader,
    /// The listing only confirms cached entries. A difference is left for the next stat to resolve.
    Refresh,
    /// Like `Refresh`, but the listing is used only to validate namespace changes. It is not served to readers: they
    /// did not request it, and could get unexpectedly stale answers from it.
    Change,
}

/// Converts the entries of an under-store listing into metadata cache entries.
pub(crate) fn found_entries(mount: MountId, directory: &str, entries: Vec<Entry>) -> Vec<(String, Found)> {
    let convert = |Entry { name, stat }| {
        let found = Found::of_stat(mount, &join(directory, &name), &stat, None);
        (name, found)
    };
    entries.into_iter().map(convert).collect()
}

impl MetadataCache {
    /// Call this before listing the directories below `top`, and pass the result to [`Self::keep_directory`].
    pub(crate) fn begin_tree(&self, mount: MountId, top: &str, interval: SyncInterval, now_ms: u64) -> ListingStamp {
        self.directories.lock().begin_tree((mount, top.to_owned()), interval, now_ms)
    }

    /// Caches all entries of one directory from a recursive listing, unless the directory has changed since that
    /// listing began. Returns whether the entries replaced different cached metadata.
    pub(crate) fn keep_directory(&self, tree: &ListingStamp, path: &str, entries: &[(String, Found)]) -> bool {
        let is_listed = |name: &str| entries.iter().any(|(listed, _)| listed == name);
        let Some(stamp) = self.directories.lock().stamp_in_tree(tree, path, is_listed) else { return false };
        let keep = |after, entries| !self.keep_page(&stamp, Some(after), entries, ListedFor::Reader).is_empty();
        keep("", entries) | entries.last().is_some_and(|(last, _)| keep(last, &[]))
    }

    /// Estimates how many pages a recursive listing of a tree takes, from the cached listings of its root and of some
    /// subdirectories, however old. Returns `None` unless it would save half of the requests needed to list one by one the
    /// subdirectories whose listings are older than `since`.
    pub(crate) fn tree_pages(&self, (mount, top): (MountId, &str), since: Since) -> Option<usize> {
        let page = |path: &str, after: &str| Some(self.page((mount, path), after, Since::EVER)?.entries);
        let entries = std::iter::successors(page(top, ""), |entries| page(top, &entries.last()?.0)).flatten();
        let (files, directories): (Vec<_>, Vec<_>) = entries.partition(|(_, found)| found.file().is_some());
        let paths = directories.iter().map(|(name, _)| join(top, name));
        let listed_within = |since| paths.clone().filter(move |path| self.is_listed_for_readers((mount, path), since));
        let samples = listed_within(Since::EVER).filter_map(|path| Some(page(&path, "")?.len() + 1));
        let sizes: Vec<_> = samples.take(SAMPLES_MAX).collect();
        let keys = files.len() + (sizes.iter().sum::<usize>() * directories.len()).checked_div(sizes.len())?;
        let pages = keys.div_ceil(LIST_PAGE_ENTRIES_MAX);
        (2 * pages <= directories.len() - listed_within(since).count()).then_some(pages)
    }

    pub(crate) fn end_tree(&self, tree: &ListingStamp) {
        self.directories.lock().end_tree(tree);
    }

    /// Call this before listing a directory, and pass the result to [`Self::keep_page`].
    pub(crate) fn begin_listing(
        &self,
        mount: MountId,
        path: &str,
        interval: SyncInterval,
        now_ms: u64,
    ) -> ListingStamp {
        self.directories.lock().begin_listing((mount, path.to_owned()), interval, now_ms)
    }

    /// Caches the listing page that follows the name `after`. Pass `None` if the listing cannot prove that other names
    /// are absent, as when it has skipped names that Citius cannot represent. Returns the names for which the page
    /// replaced different cached metadata.
    pub(crate) fn keep_page(
        &self,
        stamp: &ListingStamp,
        after: Option<&str>,
        entries: &[(String, Found)],
        purpose: ListedFor,
    ) -> Vec<String> {
        let mount = stamp.directory.0;
        let path_of = |name: &str| join(&stamp.directory.1, name);
        let apply = |directory: &mut Directory| {
            let mut replaced = Vec::new();
            let is_for_readers = purpose != ListedFor::Change;
            directory.read_ms = directory.read_ms.max(is_for_readers.then_some(stamp.at_ms));
            for (name, found) in entries.iter().filter(|(name, _)| !directory.has_changed_since(stamp, name)) {
                let path = path_of(name);
                let cached = self.last(mount, &path);
                let differs = cached.as_ref().map(|cached| found.differs_from(cached));
                if purpose == ListedFor::Reader
                    || differs.map_or(is_for_readers && found.file().is_some(), |differs| !differs)
                {
                    self.keep_listed(mount, &path, found.clone().listed(cached.as_ref()), stamp.at_ms);
                    if purpose == ListedFor::Reader && differs.unwrap_or(directory.missing_since(name).is_some()) {
                        replaced.push(name.clone());
                    }
                }
            }
            let exists = |name: &str| {
                let cached = self.last_with_time(mount, &path_of(name));
                cached.is_some_and(|(found, at_ms)| found != Found::Nothing && stamp.recent.accepts(at_ms))
            };
            let names: Vec<&str> = entries.iter().map(|(name, _)| name.as_str()).collect();
            let Some(after) = after else {
                directory.forget_gaps();
                return replaced;
            };
            let gone = directory.replace(stamp, after, &names, exists).into_iter().map(String::from);
            replaced.extend(
                gone.filter(|name| purpose == ListedFor::Reader && self.doubt(mount, &path_of(name), stamp.at_ms)),
            );
            replaced
        };
        if !entries.is_empty() && self.missing_since(mount, &stamp.directory.1).is_some() {
            self.changed_in(mount, &stamp.directory.1);
        }
        let kept = self.directories.lock().update(stamp, apply);
        kept.unwrap_or_else(|| {
            if purpose == ListedFor::Reader { self.drop_contradicted(stamp, entries) } else { Vec::new() }
        })
    }

    /// Records that the directory of a listing does not exist. Returns whether any of its entries were still served.
    pub(crate) fn keep_missing_directory(&self, stamp: &ListingStamp, purpose: ListedFor) -> bool {
        let (mount, path) = &stamp.directory;
        let apply = |directory: &mut Directory| {
            directory.forget_gaps();
            let names = directory.names_after("").filter(|_| purpose == ListedFor::Reader);
            names.filter(|(name, _)| self.doubt(*mount, &join(path, name), stamp.at_ms)).count() > 0
        };
        self.directories.lock().update(stamp, apply).unwrap_or(false)
    }

    /// Drops the cached entries that a page contradicts, and returns their names. This is for a page that is too old to
    /// be cached itself.
    fn drop_contradicted(&self, stamp: &ListingStamp, entries: &[(String, Found)]) -> Vec<String> {
        let (mount, directory) = &stamp.directory;
        let mut dropped = Vec::new();
        for (name, found) in entries {
            let path = join(directory, name);
            let is_contradicted = match self.last(*mount, &path) {
                Some(cached) => found.differs_from(&cached),
                None => self.missing_since(*mount, &path).is_some(),
            };
            if is_contradicted {
                self.changed(*mount, &path, None, stamp.at_ms);
                dropped.push(name.clone());
            }
        }
        dropped
    }

    /// Serves the listing page that follows the name `after` from the cache. Returns `None` if the cached listing has
    /// expired, or if a part of the page is unknown or older than the listing's start. Only a page after the first may end
    /// early, at such a part.
    pub fn page(&self, (mount, path): (MountId, &str), after: &str, since: Since) -> Option<ListedPage> {
        let mut directories = self.directories.lock();
        let directory = directories.get(mount, path)?;
        let listed_ms = |name| directory.gap_at(name).1.filter(|at_ms| since.accepts(*at_ms));
        let at_ms = listed_ms("").or_else(|| listed_ms(after))?;
        let mut entries = Vec::new();
        let mut names = directory.names_after(after);
        let mut gap_ms = directory.gap_at(after).1;
        let mut fill = || {
            while entries.len() < LIST_PAGE_ENTRIES_MAX {
                gap_ms.filter(|gap_ms| *gap_ms >= at_ms)?;
                let Some((name, next_gap_ms)) = names.next() else { break };
                let (found, _) =
                    self.last_with_time(mount, &join(path, name)).filter(|(_, own_ms)| *own_ms >= at_ms)?;
                entries.extend((found != Found::Nothing).then(|| (name.to_owned(), found)));
                gap_ms = next_gap_ms;
            }
            Some(())
        };
        (fill().is_some() || !after.is_empty() && !entries.is_empty()).then_some(ListedPage { entries, at_ms })
    }

    /// Returns the greatest age that a listing of this directory can have if it is served from the cache now.
    pub fn listing_age_ms(&self, mount: MountId, path: &str, since: Since, now_ms: u64) -> u64 {
        let mut directories = self.directories.lock();
        let listed_ms = directories.get(mount, path).and_then(|directory| directory.listed_ms(since));
        let oldest_ms =
            directories.trees_begun_ms(mount, path).filter(|at_ms| since.accepts(*at_ms)).chain(listed_ms).min();
        oldest_ms.map_or(0, |at_ms| now_ms.saturating_sub(at_ms))
    }

    /// Returns the time of the listing that showed a path to be missing, unless the cache has a file or directory at
    /// that path.
    pub fn missing_since(&self, mount: MountId, path: &str) -> Option<u64> {
        // The lock stays held, so that no change comes between the two lookups.
        let mut directories = self.directories.lock();
        let gap_ms = directories.missing_since(mount, path);
        gap_ms.filter(|_| self.last(mount, path).is_none_or(|found| found == Found::Nothing))
    }

    /// Whether a path was missing from the last listing of its directory, however old, and that listing fitted into one
    /// page.
    pub(crate) fn was_missing_in_small_directory(&self, mount: MountId, path: &str) -> bool {
        self.missing_since(mount, path).is_some()
            && self.directories.lock().get(mount, split(path).0).is_some_and(Directory::fits_one_page)
    }

    /// Returns when the range of names around a path was last listed.
    pub(crate) fn listed_around_ms(&self, mount: MountId, path: &str) -> Option<u64> {
        let (parent, name) = split(path);
        self.directories.lock().get(mount, parent)?.gap_at(name).1
    }

    /// When the directory of a path was last known to exist: from its own stat, its listing, or a stat of an entry.
    pub(crate) fn directory_seen_ms(&self, mount: MountId, path: &str) -> Option<u64> {
        let (parent, name) = split(path);
        let entry_seen_ms = || {
            let near = join(parent, self.directories.lock().get(mount, parent)?.name_near(name)?);
            self.existed_ms(mount, &near)
        };
        let seen_ms = match self.last_with_time(mount, parent) {
            Some((Found::Directory { .. }, at_ms)) => Some(at_ms),
            Some((Found::File(_), _)) => None,
            Some((Found::Nothing, missing_ms)) => entry_seen_ms().filter(|seen_ms| *seen_ms > missing_ms),
            None => entry_seen_ms(),
        };
        seen_ms.max(self.listed_around_ms(mount, path))
    }

    /// The paths at and above `path` that were missing when last seen, from the lowest up, with those times. Nothing was below
    /// them either. Ends at a path that is known to exist.
    pub(crate) fn missing_ancestors<'a>(&self, mount: MountId, path: &'a str) -> impl Iterator<Item = (&'a str, u64)> {
        let upwards = std::iter::successors(Some(path), |path| Some(split(path).0)).take_while(|path| !path.is_empty());
        let missing_ms = move |path| match self.last_with_time(mount, path) {
            Some((found, _)) if found != Found::Nothing => None,
            own => Some(own.map(|(_, at_ms)| at_ms).max(self.missing_since(mount, path)).map(|at_ms| (path, at_ms))),
        };
        upwards.map_while(missing_ms).flatten()
    }

    /// Whether a directory was listed within the sync interval to serve reads, rather than only to validate a change.
    pub(crate) fn is_listed_for_readers(&self, (mount, path): (MountId, &str), since: Since) -> bool {
        let read_ms = self.directories.lock().get(mount, path).and_then(|directory| directory.read_ms);
        read_ms.is_some_and(|read_ms| since.accepts(read_ms))
    }

    /// The number of names in a directory, if its listing was cached to its end for readers, within the sync interval.
    pub fn listed_names(&self, (mount, path): (MountId, &str), since: Since) -> Option<usize> {
        self.directories.lock().get(mount, path)?.listed_names(since)
    }

    /// Reserves the listing of the parent of `path` for `period_ms`, so that only one caller lists it in that period.
    /// Returns false if an earlier reservation is still running.
    pub(crate) fn claim_listing(&self, mount: MountId, path: &str, period_ms: Range<u64>) -> bool {
        let mut directories = self.directories.lock();
        let directory = directories.follow(&(mount, split(path).0.to_owned()));
        let is_free = period_ms.start >= directory.claimed_until_ms;
        if is_free {
            directory.claimed_until_ms = period_ms.end;
        }
        is_free
    }

    /// Drops the negative cache of the parent directory of `path`: the ranges of names that listings have shown not to
    /// exist.
    pub(crate) fn forget_gaps_around(&self, mount: MountId, path: &str) {
        self.directories.lock().follow(&(mount, split(path).0.to_owned())).forget_gaps();
    }

    /// Call this before making a directory, and pass the result to [`Self::keep_new_directory`]. Returns
    /// `None` unless the cache knows the path to be missing, because only then is the new directory sure to be empty.
    pub(crate) fn begin_new_directory(
        &self,
        mount: MountId,
        path: &str,
        interval: SyncInterval,
    ) -> Option<ListingStamp> {
        let missing_ms = || self.missing_ancestors(mount, path).map(|(_, at_ms)| at_ms).max();
        let stamp = self.begin_listing(mount, path, interval, missing_ms()?);
        missing_ms().map(|_| stamp)
    }

    /// Caches a directory that was just made, as if a listing had shown it to be empty.
    pub(crate) fn keep_new_directory(&self, stamp: &ListingStamp, now_ms: u64) {
        let (mount, path) = &stamp.directory;
        let mut directories = self.directories.lock();
        directories.update(stamp, |directory| directory.replace(stamp, "", &[], |_| false));
        self.replace_entry(&mut directories, *mount, path, Some(Found::directory(0)), now_ms);
    }

    /// Returns false if the last stat in the parent of `path` found no file. A program that probes for missing names
    /// usually continues to do so.
    pub(crate) fn has_found_file_beside(&self, mount: MountId, path: &str) -> bool {
        self.last_stat_beside(mount, path).is_none_or(|last| last == Sighting::File)
    }

    /// Whether the last stat in the parent of `path` found nothing at all.
    pub(crate) fn has_found_nothing_beside(&self, mount: MountId, path: &str) -> bool {
        self.last_stat_beside(mount, path) == Some(Sighting::Nothing)
    }

    fn last_stat_beside(&self, mount: MountId, path: &str) -> Option<Sighting> {
        self.directories.lock().get(mount, split(path).0)?.last_stat
    }

    /// Whether the stat that is about to be sent for `path` is the first in its directory.
    pub(crate) fn claim_first_stat(&self, mount: MountId, path: &str) -> bool {
        let mut directories = self.directories.lock();
        let last = &mut directories.follow(&(mount, split(path).0.to_owned())).last_stat;
        std::mem::replace(last, last.or(Some(Sighting::File))).is_none()
    }

    /// The name after which a listing must begin to cover a path.
    pub(crate) fn name_before(&self, mount: MountId, path: &str) -> String {
        let (parent, name) = split(path);
        let mut directories = self.directories.lock();
        let large = directories.get(mount, parent).filter(|directory| !directory.fits_one_page());
        let Some(large) = large else { return String::new() };
        let (before, is_unlisted) = (large.gap_at(name).0, large.gap_at("").1.is_none());
        // A listing that begins after a directory takes another request, to see whether a file hides that directory.
        let is_directory = || matches!(self.last(mount, &join(parent, before)), Some(Found::Directory { .. }));
        if is_unlisted && is_directory() { String::new() } else { before.to_owned() }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    const MOUNT: MountId = MountId(1);
    const MINUTE: SyncInterval = SyncInterval::Millis(60_000);

    type Entries = Vec<(String, Found)>;

    fn entry(name: &str, modified_ms: u64) -> (String, Found) {
        (name.to_owned(), Found::directory(modified_ms))
    }

    fn keep_all(cache: &MetadataCache, stamp: &ListingStamp, entries: &[(String, Found)]) {
        cache.keep_page(stamp, Some(""), entries, ListedFor::Reader);
        cache.keep_page(stamp, entries.last().map(|(name, _)| &**name), &[], ListedFor::Reader);
    }

    fn list(cache: &MetadataCache, now_ms: u64) -> Option<Entries> {
        cache.page((MOUNT, "d"), "", crate::Tolerance::of_interval(MINUTE, now_ms).since).map(|page| page.entries)
    }

    #[test]
    fn a_listing_follows_changes_and_ends_with_its_interval() {
        let cache = MetadataCache::new(1 << 20);
        let stamp = cache.begin_listing(MOUNT, "d", MINUTE, 1_000);
        cache.changed(MOUNT, "d/b", Some(entry("b", 2).1), 1_001);
        keep_all(&cache, &stamp, &[entry("a", 1)]);
        assert_eq!(list(&cache, 60_999), Some(vec![entry("a", 1), entry("b", 2)]));
        assert_eq!(list(&cache, 61_000), None);
        assert_eq!(["d/b", "d/c"].map(|path| cache.missing_since(MOUNT, path)), [None, Some(1_000)]);
        assert_eq!(cache.age_ms(MOUNT, "d/c", Since::EVER, 5_000), 4_000, "a lease ends with the listing");
        assert_eq!(cache.listing_age_ms(MOUNT, "d", Since::EVER, 5_000), 4_000);
    }

    /// Regression test: the last pages of a slow listing showed the directory as it was when the listing began. They
    /// replaced a file's newer metadata, which then stayed wrong for the rest of the sync interval.
    #[test]
    fn a_slow_listing_does_not_replace_newer_entries() {
        let cache = MetadataCache::new(1 << 20);
        cache.changed(MOUNT, "d/a", Some(entry("a", 1).1), 0);
        let stamp = cache.begin_listing(MOUNT, "d", MINUTE, 1_000);
        cache.keep(cache.fetch_stamp(MOUNT, "d/a", 2_000), MOUNT, "d/a", entry("a", 2).1);
        keep_all(&cache, &stamp, &[entry("a", 1), entry("b", 1)]);
        assert_eq!(list(&cache, 3_000), Some(vec![entry("a", 2), entry("b", 1)]));
        keep_all(&cache, &cache.begin_listing(MOUNT, "d", MINUTE, 4_000), &[entry("a", 3), entry("b", 1)]);
        assert_eq!(list(&cache, 5_000), Some(vec![entry("a", 3), entry("b", 1)]), "a later one does");
    }

    #[test]
    fn the_listing_of_a_tree_skips_directories_that_have_changed_since() {
        let after = |change: fn(&MetadataCache)| {
            let cache = MetadataCache::new(1 << 20);
            let tree = cache.begin_tree(MOUNT, "", MINUTE, 1_000);
            assert_eq!(cache.listing_age_ms(MOUNT, "d", Since::EVER, 2_000), 1_000, "a lease ends with the listing");
            change(&cache);
            cache.keep_directory(&tree, "d", &[entry("a", 1)]);
            list(&cache, 3_000)
        };
        assert_eq!(after(|cache| cache.changed(MOUNT, "e/b", None, 2_000)), Some(vec![entry("a", 1)]));
        assert_eq!(after(|cache| cache.changed(MOUNT, "d/b", None, 2_000)), None);
        assert_eq!(after(|cache| drop(cache.changed_under(MOUNT, "d"))), None);
        fn stat(cache: &MetadataCache, path: &str, found: Found) {
            cache.keep_stat(cache.fetch_stamp(MOUNT, path, 2_000), MOUNT, path, found);
        }
        assert_eq!(after(|cache| stat(cache, "d/a", entry("a", 2).1)), Some(vec![entry("a", 2)]));
        assert_eq!(after(|cache| stat(cache, "d/b", entry("b", 2).1)), None);
    }

    #[test]
    fn a_listing_that_lags_is_not_repeated() {
        let cache = MetadataCache::new(1 << 20);
        keep_all(&cache, &cache.begin_listing(MOUNT, "d", MINUTE, 0), &[entry("a", 1)]);
        cache.changed(MOUNT, "d/b", Some(entry("b", 2).1), 1);
        keep_all(&cache, &cache.begin_listing(MOUNT, "d", MINUTE, 2), &[entry("a", 1)]);
        assert_eq!((list(&cache, 3), cache.missing_since(MOUNT, "d/b")), (None, None));
    }

    /// Time ran backward: a stat showed a file that a listing had just lacked.
    #[test]
    fn a_name_that_a_listing_lacks_is_asked_for_again() {
        for (listed_ms, has_directory) in [(2, true), (100_000, true), (2, false)] {
            let cache = MetadataCache::new(1 << 20);
            keep_all(&cache, &cache.begin_listing(MOUNT, "d", MINUTE, 0), &[entry("a", 1), entry("b", 1)]);
            let stamp = cache.begin_listing(MOUNT, "d", MINUTE, listed_ms);
            if has_directory {
                assert_eq!(cache.keep_page(&stamp, Some(""), &[entry("b", 1)], ListedFor::Reader), ["a"]);
            } else {
                assert!(cache.keep_missing_directory(&stamp, ListedFor::Reader));
            }
            assert_eq!(
                ["d/a", "d/b"].map(|path| cache.fresh(MOUNT, path, Since::EVER).is_some()),
                [false, has_directory]
            );
        }
    }

    #[tokio::test]
    async fn a_listing_that_omits_a_readable_name_proves_nothing() {
        let cache = MetadataCache::new(1 << 20);
        let asker = crate::Tolerance::of_interval(MINUTE, 0);
        assert!(cache.fetch(MOUNT, "d/z", &asker, || async { Ok(entry("z", 1).1) }).await.is_ok());
        keep_all(&cache, &cache.begin_listing(MOUNT, "d", MINUTE, 1), &[entry("b", 1)]);
        assert_eq!(cache.missing_since(MOUNT, "d/a"), None);
    }

    #[test]
    fn a_name_in_a_gap_is_reported_so_that_leases_are_recalled() {
        let cache = MetadataCache::new(1 << 20);
        keep_all(&cache, &cache.begin_listing(MOUNT, "d", MINUTE, 0), &[entry("a", 1)]);
        let stamp = cache.begin_listing(MOUNT, "d", MINUTE, 1);
        let entries = [entry("a", 1), entry("b", 1)];
        let keep = |count| cache.keep_page(&stamp, Some(""), &entries[..count], ListedFor::Reader);
        assert_eq!([1, 2].map(keep), [vec![], vec!["b".to_owned()]]);
    }

    proptest! {
        /// Checks the cache against the store when listings start at arbitrary names, their pages arrive arbitrarily
        /// late, and the cache overflows.
        #[test]
        fn answers_agree_with_a_store_that_only_this_master_changes(
            bytes_max in prop::sample::select(&[4000, 1 << 20]),
            steps in prop::collection::vec((0..10, 0..6_usize), 0..100),
        ) {
            const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
            let cache = MetadataCache::new(bytes_max);
            let mut store = BTreeMap::from([entry("b", 0), entry("e", 0)]);
            let mut listings: Vec<(ListingStamp, String, Entries)> = Vec::new();
            for (now_ms, (step, at)) in (1..).zip(steps) {
                let name = NAMES[at];
                let path = join("d", NAMES[at]);
                match step {
                    0 => {
                        store.extend([entry(name, now_ms)]);
                        cache.changed(MOUNT, &path, store.get(name).cloned(), now_ms);
                    }
                    1 => {
                        store.remove(name);
                        cache.changed(MOUNT, &path, None, now_ms);
                    }
                    2 | 3 => {
                        let after = if step == 2 { "" } else { name };
                        let rest = store.clone().into_iter().filter(|(name, _)| name.as_str() > after).collect();
                        listings.push((cache.begin_listing(MOUNT, "d", MINUTE, now_ms), after.to_owned(), rest));
                    }
                    _ if listings.is_empty() => {}
                    _ => {
                        let (stamp, after, mut page) = listings.remove(at % listings.len());
                        let rest = page.split_off(page.len().min(2));
                        cache.keep_page(&stamp, Some(&after), &page, ListedFor::Reader);
                        listings.extend(page.pop().map(|(last, _)| (stamp, last, rest)));
                    }
                }
                prop_assert!(list(&cache, now_ms).is_none_or(|entries| entries.into_iter().eq(store.clone())));
                for (name, path) in NAMES.map(|name| (name, join("d", name))) {
                    prop_assert!(cache.missing_since(MOUNT, &path).is_none() || !store.contains_key(name));
                    prop_assert!(cache.last(MOUNT, &path).is_none_or(|found| Some(&found) == store.get(name)));
                }
            }
        }
    }
}
