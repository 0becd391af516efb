//! Caches the sorted entry names of listed directories. For each *gap* between two neighboring names, it records when a
//! listing last showed the gap to be empty. This module does no I/O, and takes the time as an argument.
//!
//! ```text
//!  ""  ─ empty at 12:00 ─  "a"  ─ empty at 12:00 ─  "c"  ─ unknown ─  "x"  ─ empty at 12:01 ─▶
//! ```
//! A name here only *may* exist; the cache has its metadata. So a change never has to remove a name, and a directory that
//! was listed in part still tells which names of that part are missing.
//!
//! Invariant: when this master changes a path, it adds the name here. So an earlier listing never makes that name count
//! as missing.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound::{Excluded, Included, Unbounded};

use citius_wire::{LIST_PAGE_ENTRIES_MAX, MountId, is_at_or_below, split};
use lru::LruCache;

use crate::{Since, SyncInterval, Tolerance};

/// The most recursive listings that are tracked at a time. The next constant limits how many directories may change
/// during such a listing before the cache stops accepting its results.
const TREES_MAX: usize = 32;
const TREE_CHANGES_MAX: usize = 1024;

/// The memory that a name takes in addition to its text. The factor is 2 because the nodes of a B-tree that is filled
/// in order are half empty.
const NAME_BYTES: usize = 2 * size_of::<(Box<str>, Name)>();
/// The memory that the record of an empty directory takes, including the root node of its B-tree.
const DIRECTORY_BYTES: usize = 640;

/// Records when a listing began, so that its pages do not override later changes.
#[derive(Clone, Debug)]
pub struct ListingStamp {
    pub(super) directory: DirectoryKey,
    serial: u64,
    pub(super) at_ms: u64,
    /// The cached entries that show the listing to lag if it lacks them.
    pub(super) recent: Since,
}

/// A mount, and a path in its store.
type DirectoryKey = (MountId, String);

/// The cached entry names of the most recently listed directories.
pub(super) struct Directories {
    by_path: LruCache<DirectoryKey, Directory>,
    bytes: usize,
    bytes_max: usize,
    /// A counter that tells whether a change happened before or after a listing began.
    serial: u64,
    trees: VecDeque<Tree>,
}

/// A running listing of a whole tree. The directories in the tree are not known when it begins.
struct Tree {
    stamp: ListingStamp,
    /// The directories for which the cache has got newer information since the listing began.
    outdated: BTreeSet<String>,
    /// The directories and names that stats have found meanwhile. They outdate only a listing that lacks them.
    found: Vec<(String, String)>,
}

impl Tree {
    fn covers(&self, mount: MountId, path: &str) -> bool {
        self.stamp.directory.0 == mount && is_at_or_below(path, &self.stamp.directory.1)
    }
}

/// The kind of answer that a stat has got.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sighting {
    File,
    Directory,
    Nothing,
}

#[derive(Default)]
pub(super) struct Directory {
    /// The known names. The entry for the empty name describes the gap before the first real name.
    names: BTreeMap<Box<str>, Name>,
    /// The memory that this directory takes.
    bytes: usize,
    /// Listings that began before this serial number are ignored, because the changes made since then are no longer all
    /// known.
    serial_min: u64,
    /// The start time of a listing whose first page may still arrive.
    begun_ms: Option<u64>,
    /// The result of the last stat of an entry, which is the guess for the next.
    pub(super) last_stat: Option<Sighting>,
    /// When the directory was last listed to serve reads, rather than only to validate a change.
    pub(super) read_ms: Option<u64>,
    /// Creates, renames and deletes may start a listing of this directory to check their paths. This field limits the
    /// rate of such listings: no further one starts before this time.
    pub(super) claimed_until_ms: u64,
}

#[derive(Clone, Copy, Default)]
struct Name {
    changed_serial: u64,
    /// When a listing last showed that the store has nothing between this name and the next.
    gap_ms: Option<u64>,
}

impl Directories {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { by_path: LruCache::unbounded(), bytes: 0, bytes_max, serial: 0, trees: VecDeque::new() }
    }

    pub(super) fn get(&mut self, mount: MountId, path: &str) -> Option<&Directory> {
        self.by_path.get(&(mount, path.to_owned()))
    }

    /// Returns when a listing last showed that `path` does not exist.
    pub(super) fn missing_since(&mut self, mount: MountId, path: &str) -> Option<u64> {
        let (parent, name) = split(path);
        self.get(mount, parent)?.missing_since(name)
    }

    /// Returns a directory's record, and creates it if needed, so that its changes are tracked from now on.
    pub(super) fn follow(&mut self, directory: &DirectoryKey) -> &mut Directory {
        self.trim();
        self.serial += 1;
        self.by_path.get_or_insert_mut_ref(directory, || {
            let bytes = DIRECTORY_BYTES + directory.1.len();
            self.bytes += bytes;
            Directory { bytes, names: [Default::default()].into(), serial_min: self.serial, ..Directory::default() }
        })
    }

    pub(super) fn begin_listing(
        &mut self,
        directory: DirectoryKey,
        interval: SyncInterval,
        now_ms: u64,
    ) -> ListingStamp {
        self.outdate(directory.0, &directory.1);
        let begun_ms = &mut self.follow(&directory).begun_ms;
        let recent = Tolerance::of_interval(interval, now_ms).since;
        *begun_ms = begun_ms.filter(|at_ms| recent.accepts(*at_ms)).or(Some(now_ms));
        ListingStamp { directory, serial: self.serial, at_ms: now_ms, recent }
    }

    pub(super) fn begin_tree(&mut self, top: DirectoryKey, interval: SyncInterval, now_ms: u64) -> ListingStamp {
        self.serial += 1;
        let recent = Tolerance::of_interval(interval, now_ms).since;
        let stamp = ListingStamp { directory: top, serial: self.serial, at_ms: now_ms, recent };
        self.trees.truncate(TREES_MAX - 1);
        self.trees.push_front(Tree { stamp: stamp.clone(), outdated: BTreeSet::new(), found: Vec::new() });
        stamp
    }

    /// Returns the `ListingStamp` with which to cache one directory from the recursive listing `tree`, or `None` if the
    /// cache has newer information about that directory.
    pub(super) fn stamp_in_tree(
        &mut self,
        tree: &ListingStamp,
        path: &str,
        is_listed: impl Fn(&str) -> bool,
    ) -> Option<ListingStamp> {
        let directory = (tree.directory.0, path.to_owned());
        let Tree { outdated, found, .. } = self.trees.iter().find(|running| running.stamp.serial == tree.serial)?;
        let is_outdated = outdated.contains(path) || found.iter().any(|(own, name)| own == path && !is_listed(name));
        if is_outdated || self.follow(&directory).gap_at("").1.is_some_and(|listed_ms| listed_ms >= tree.at_ms) {
            return None;
        }
        Some(ListingStamp { directory, serial: self.serial, ..*tree })
    }

    pub(super) fn end_tree(&mut self, tree: &ListingStamp) {
        self.trees.retain(|running| running.stamp.serial != tree.serial);
    }

    /// Returns the start times of the running recursive listings that include this directory.
    pub(super) fn trees_begun_ms(&self, mount: MountId, path: &str) -> impl Iterator<Item = u64> {
        self.trees.iter().filter(move |tree| tree.covers(mount, path)).map(|tree| tree.stamp.at_ms)
    }

    fn outdate(&mut self, mount: MountId, path: &str) {
        self.trees.retain_mut(|tree| {
            tree.outdated.extend(tree.covers(mount, path).then(|| path.to_owned()));
            tree.outdated.len() <= TREE_CHANGES_MAX
        });
    }

    /// Applies a page of a listing to its directory. `None` if the listing is outdated.
    pub(super) fn update<T>(&mut self, stamp: &ListingStamp, apply: impl FnOnce(&mut Directory) -> T) -> Option<T> {
        let directory =
            self.by_path.get_mut(&stamp.directory).filter(|directory| directory.serial_min <= stamp.serial)?;
        directory.serial_min = stamp.serial;
        self.bytes -= directory.bytes;
        let result = apply(directory);
        self.bytes += directory.bytes;
        self.trim();
        Some(result)
    }

    /// Records that a path may exist now, whatever the listings in progress will say.
    pub(super) fn mark_changed(&mut self, mount: MountId, path: &str) {
        self.outdate(mount, split(path).0);
        self.add_name(mount, path);
    }

    /// The same for a path that a stat has found, and that a listing in progress will probably show too.
    pub(super) fn mark_found(&mut self, mount: MountId, path: &str) {
        if self.trees.iter().any(|tree| tree.covers(mount, path) && tree.found.len() >= TREE_CHANGES_MAX) {
            return self.mark_changed(mount, path);
        }
        let (parent, name) = split(path);
        for tree in self.trees.iter_mut().filter(|tree| tree.covers(mount, parent)) {
            tree.found.push((parent.to_owned(), name.to_owned()));
        }
        self.add_name(mount, path);
    }

    fn add_name(&mut self, mount: MountId, path: &str) {
        let (parent, name) = split(path);
        let Some(directory) = self.by_path.peek_mut(&(mount, parent.to_owned())) else { return };
        self.serial += 1;
        let changed = Name { changed_serial: self.serial, gap_ms: directory.gap_at(name).1 };
        self.bytes -= directory.bytes;
        *directory.add(name, changed) = changed;
        self.bytes += directory.bytes;
        self.trim();
    }

    pub(super) fn remove(&mut self, mount: MountId, path: &str) {
        self.outdate(mount, path);
        self.bytes -= self.by_path.pop(&(mount, path.to_owned())).map_or(0, |directory| directory.bytes);
    }

    pub(super) fn remove_tree(&mut self, mount: MountId, top: &str) {
        self.trees.retain(|tree| !tree.covers(mount, top) && !is_at_or_below(&tree.stamp.directory.1, top));
        let below = self.by_path.iter().filter(|((own, path), _)| *own == mount && is_at_or_below(path, top));
        below.map(|((_, path), _)| path.clone()).collect::<Vec<_>>().iter().for_each(|path| self.remove(mount, path));
    }

    fn trim(&mut self) {
        while self.bytes > self.bytes_max {
            self.bytes -= self.by_path.pop_lru().expect("each name is in a directory").1.bytes;
        }
    }
}

impl Directory {
    /// Returns the last known name that sorts at or before `name`, and when a listing last showed no entries between
    /// that name and the next known one.
    pub(super) fn gap_at(&self, name: &str) -> (&str, Option<u64>) {
        let last = self.names.range::<str, _>((Unbounded, Included(name))).next_back();
        last.map(|(name, entry)| (&**name, entry.gap_ms)).expect("the empty name is the first")
    }

    /// A known name at or beside this one.
    pub(super) fn name_near(&self, name: &str) -> Option<&str> {
        let before = Some(self.gap_at(name).0).filter(|before| !before.is_empty());
        before.or_else(|| Some(self.names_after(name).next()?.0))
    }

    /// Whether the directory was listed completely and fits into one page.
    pub(super) fn fits_one_page(&self) -> bool {
        self.names.len() < LIST_PAGE_ENTRIES_MAX && self.names.values().all(|name| name.gap_ms.is_some())
    }

    /// The number of names, if a listing for readers has recently shown both ends of the directory.
    pub(super) fn listed_names(&self, since: Since) -> Option<usize> {
        let ends = [self.names.first_key_value()?.1.gap_ms, self.names.last_key_value()?.1.gap_ms, self.read_ms];
        ends.into_iter().all(|at_ms| at_ms.is_some_and(|at_ms| since.accepts(at_ms))).then(|| self.names.len() - 1)
    }

    /// Returns when a listing last showed that `name` does not exist.
    pub(super) fn missing_since(&self, name: &str) -> Option<u64> {
        let (before, gap_ms) = self.gap_at(name);
        gap_ms.filter(|_| before != name)
    }

    /// Returns the names after `after`. Each comes with the time at which a listing last showed no entries between it
    /// and the next name.
    pub(super) fn names_after(&self, after: &str) -> impl Iterator<Item = (&str, Option<u64>)> {
        self.names.range::<str, _>((Excluded(after), Unbounded)).map(|(name, entry)| (&**name, entry.gap_ms))
    }

    /// Returns when the cached listing of this directory began. If there is none that `since` accepts, tries the
    /// listing in progress instead.
    pub(super) fn listed_ms(&self, since: Since) -> Option<u64> {
        self.gap_at("").1.into_iter().chain(self.begun_ms).find(|at_ms| since.accepts(*at_ms))
    }

    pub(super) fn has_changed_since(&self, stamp: &ListingStamp, name: &str) -> bool {
        self.names.get(name).is_some_and(|entry| entry.changed_serial > stamp.serial)
    }

    /// Records a listing page: between `after` and the last name in `listed`, the store had exactly those names. An
    /// empty page means that nothing follows `after`.
    ///
    /// Some stores return outdated listings. A page is outdated if it lacks a name for which `is_known_to_exist`
    /// returns true. The cache then forgets which names are missing from this directory.
    ///
    /// Returns the known names that the page lacks.
    pub(super) fn replace(
        &mut self,
        stamp: &ListingStamp,
        after: &str,
        listed: &[&str],
        is_known_to_exist: impl Fn(&str) -> bool,
    ) -> Vec<Box<str>> {
        let end = listed.last().copied();
        if let Some(last) = end {
            let gap_ms = self.gap_at(last).1;
            self.add(last, Name { gap_ms, ..Name::default() });
        }
        for name in listed {
            self.add(name, Name::default());
        }
        let mut gone = Vec::new();
        let from_start = self.names.range_mut::<str, _>((Included(after), Unbounded));
        for (name, entry) in from_start.take_while(|(name, _)| end.is_none_or(|end| ***name < *end)) {
            let is_listed = **name == *after || listed.binary_search(&&**name).is_ok();
            entry.gap_ms = Some(stamp.at_ms);
            if !is_listed && entry.changed_serial <= stamp.serial {
                gone.push(name.clone());
            }
        }
        if gone.iter().any(|name| is_known_to_exist(name)) {
            self.forget_gaps();
            return gone;
        }
        for name in &gone {
            self.names.remove(name);
            self.bytes -= NAME_BYTES + name.len();
        }
        gone
    }

    /// Adds a name unless it is already known, and returns its entry.
    fn add(&mut self, name: &str, new: Name) -> &mut Name {
        self.names.entry(name.into()).or_insert_with(|| {
            self.bytes += NAME_BYTES + name.len();
            new
        })
    }

    /// Forgets which ranges of names are known to be empty.
    pub(super) fn forget_gaps(&mut self) {
        self.names.values_mut().for_each(|entry| entry.gap_ms = None);
    }
}
