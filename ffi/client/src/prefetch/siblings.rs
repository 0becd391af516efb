//! Decides which files of one directory or tree to prefetch. This module does no I/O. A read is *slow* if it took at
//! least `SLOW_READ_MIN`, which suggests a cache miss. In a tree, a name is a path below its top.
//!
//! - Ordered access to a directory is assumed after five slow reads in ascending name order. While the reader skips no
//!   files, the next files are prefetched, as many as it has read since the pattern was detected.
//! - Random access is assumed after at least 12 slow reads, and more if there are many files. Each further slow read
//!   prefetches more of the remaining files, as far as `subtrees` releases them.
//!
//! Only reads trigger prefetching, so it stops when the reader stops.

use super::subtrees::Subtrees;
use citius_wire::{LIST_PAGE_ENTRIES_MAX, LoadReason};
use std::collections::VecDeque;

/// The largest file that is prefetched. For larger files the transfer time outweighs the store's latency, and
/// read-ahead within the file applies.
pub(crate) const FILE_BYTES_MAX: u64 = 4 << 20;
const ASCENDING_WAITS_MIN: usize = 5;
const SHUFFLED_WAITS_MIN: usize = 12;
/// The most names that are listed for each slow read. Of these, at most `FILES_PER_SQUARED_WAIT` times the square of the
/// slow reads may be files to prefetch, so that few reads start only a small prefetch.
const FILES_PER_WAIT_MAX: usize = 256;
const FILES_PER_SQUARED_WAIT: usize = 8;
/// Each slow read of a random-order reader prefetches this many files more than the one before.
const GROWTH_FILES: usize = 8;
/// For a reader in random order, a directory is prefetched only if it has at most this many files.
const SHUFFLED_FILES_MAX: usize = 200_000;
/// The most files prefetched ahead of an ordered reader, or after each slow read of a random-order reader.
const WINDOW_FILES_MAX: usize = 64;
/// The prefetch window is limited to the workers' memory divided by this number, so that files are not evicted unread.
const MEMORY_PARTS: u64 = 64;
/// How many files a reader may skip or repeat and still count as reading in order.
const STRAYS_MAX: usize = 8;

pub(crate) struct Sibling {
    pub(crate) name: String,
    pub(crate) bytes: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// List the directory. The caller must pass the result to [`Siblings::on_listed`].
    List {
        after: String,
        limit: usize,
    },
    Load(Vec<String>, LoadReason),
}

/// The files in a directory listing that can be prefetched, in name order.
pub(crate) struct Listed {
    pub(crate) files: Vec<Sibling>,
    pub(crate) is_complete: bool,
    pub(crate) memory_bytes: u64,
}

#[derive(Default)]
pub(super) struct Siblings {
    scope: Scope,
    pattern: Pattern,
    /// The files that the reader is expected to read next.
    files: VecDeque<Sibling>,
    subtrees: Subtrees,
    is_listing: bool,
    window_bytes: u64,
    last_name: String,
    /// The number of slow reads while no pattern was known. `ascending_waits` counts the slow reads in the current run
    /// of ascending file names.
    waits: usize,
    ascending_waits: usize,
    /// How often each pattern turned out wrong. Each failure doubles the number of slow reads needed to try that
    /// pattern again.
    ordered_failures: usize,
    shuffled_failures: u32,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Scope {
    #[default]
    Directory,
    /// A tree whose reads were all in one subtree, which is then the better one to prefetch.
    Trunk,
    Tree,
}

#[derive(Default)]
enum Pattern {
    #[default]
    None,
    Ordered(Order),
    Shuffled {
        waits: usize,
    },
}

#[derive(Default)]
struct Order {
    /// The number of files read in order, minus the number skipped. The prefetch window grows with it.
    score: usize,
    strays: usize,
    /// How many files at the front of `Siblings::files` have already been requested.
    requested: usize,
    has_more: bool,
}

impl Siblings {
    /// For the files of one kind in a tree. It is told only of slow reads.
    pub(super) fn of_tree() -> Self {
        Self { scope: Scope::Trunk, ..Self::default() }
    }

    pub(super) fn known_files(&self) -> usize {
        self.files.len() + self.subtrees.held_files()
    }

    /// Records the read of a file, and returns the listing or prefetch to start, if any. At most `room` files are
    /// prefetched.
    pub(super) fn on_read(&mut self, name: &str, has_waited: bool, room: usize) -> Option<Action> {
        if name == self.last_name {
            return None;
        }
        self.ascending_waits = usize::from(has_waited) + if *name > *self.last_name { self.ascending_waits } else { 0 };
        if self.scope == Scope::Trunk && self.waits > 0 && name.split('/').next() != self.last_name.split('/').next() {
            self.scope = Scope::Tree;
        }
        name.clone_into(&mut self.last_name);
        let is_walking = self.subtrees.enter(name).map(|files| self.files.extend(files)).is_some();
        match &mut self.pattern {
            _ if self.is_listing && self.files.is_empty() => None,
            Pattern::Ordered(_) => self.follow_order(room),
            _ if !has_waited => None,
            Pattern::None => self.find_pattern(),
            Pattern::Shuffled { waits } => {
                *waits += 1;
                let wanted = room.min(*waits * GROWTH_FILES);
                if is_walking {
                    self.subtrees.walk_on(self.waits + *waits, wanted, &mut self.files);
                }
                let count = window(&self.files, wanted, self.window_bytes);
                let names = self.files.drain(..count).map(|file| file.name).collect();
                if self.known_files() == 0 {
                    self.end_pattern();
                }
                (count > 0).then_some(Action::Load(names, LoadReason::Speculative))
            }
        }
    }

    pub(super) fn on_listed(&mut self, Listed { mut files, is_complete, memory_bytes }: Listed) {
        (self.is_listing, self.window_bytes) = (false, memory_bytes / MEMORY_PARTS);
        let passed = files.partition_point(|file| file.name <= self.last_name);
        match &mut self.pattern {
            Pattern::Ordered(order) => {
                order.has_more = !is_complete && !files.is_empty();
                self.files.extend(files.drain(passed..));
            }
            // Prefetch the directory only if it fits into memory. Otherwise its files would evict each other before
            // they are read.
            Pattern::Shuffled { .. }
                if is_complete
                    && files.len() <= FILES_PER_SQUARED_WAIT * self.waits.pow(2)
                    && files.iter().map(|file| file.bytes).sum::<u64>() <= memory_bytes =>
            {
                // Start after the file that was read last, so that concurrent readers prefetch different files.
                files.rotate_left(passed);
                self.files = self.subtrees.hold_back(files);
            }
            _ => self.end_pattern(),
        }
    }

    fn find_pattern(&mut self) -> Option<Action> {
        self.waits += 1;
        let action = if self.scope == Scope::Directory
            && self.ascending_waits >= ASCENDING_WAITS_MIN << self.ordered_failures.min(8)
        {
            self.pattern = Pattern::Ordered(Order::default());
            Action::List { after: self.last_name.clone(), limit: LIST_PAGE_ENTRIES_MAX / 2 }
        } else if self.scope != Scope::Trunk && self.waits >= SHUFFLED_WAITS_MIN << self.shuffled_failures.min(32) {
            self.pattern = Pattern::Shuffled { waits: 0 };
            Action::List { after: String::new(), limit: SHUFFLED_FILES_MAX.min(self.waits * FILES_PER_WAIT_MAX) }
        } else {
            return None;
        };
        self.is_listing = true;
        Some(action)
    }

    fn follow_order(&mut self, room: usize) -> Option<Action> {
        let Pattern::Ordered(order) = &mut self.pattern else { return None };
        let passed = self.files.partition_point(|file| file.name <= self.last_name);
        self.files.drain(..passed);
        order.requested = order.requested.saturating_sub(passed);
        order.score = (order.score + 2).saturating_sub(passed.max(1)).min(WINDOW_FILES_MAX);
        order.strays = if passed == 1 { 0 } else { order.strays + passed.abs_diff(1) };
        let Some(last) = self.files.back().filter(|_| order.strays <= STRAYS_MAX) else {
            self.end_pattern();
            return None;
        };
        if order.has_more
            && !self.is_listing
            && self.files.len() < LIST_PAGE_ENTRIES_MAX / 2
            && order.score > STRAYS_MAX
        {
            self.is_listing = true;
            return Some(Action::List { after: last.name.clone(), limit: LIST_PAGE_ENTRIES_MAX });
        }
        let size = if passed == 1 { window(&self.files, order.score, self.window_bytes) } else { 0 };
        let next = order.requested..size.min(order.requested + room);
        // Prefetch in batches, so that several files share one call to the master.
        (next.len() > size / 8 || !next.is_empty() && next.end == self.files.len()).then(|| {
            order.requested = next.end;
            Action::Load(self.files.range(next).map(|file| file.name.clone()).collect(), LoadReason::Upcoming)
        })
    }

    /// Stops prefetching, for example after a worker has failed or run out of room.
    pub(super) fn end_pattern(&mut self) {
        match core::mem::take(&mut self.pattern) {
            Pattern::Ordered(order) if order.score > STRAYS_MAX => (self.ordered_failures, self.waits) = (0, 0),
            Pattern::Ordered(_) => self.ordered_failures += 1,
            Pattern::Shuffled { .. } => self.shuffled_failures += 1,
            Pattern::None => {}
        }
        (self.files, self.ascending_waits) = (self.subtrees.hold_back(Vec::new()), 0);
    }
}

/// Counts the files to prefetch from the front of `files`, at most `files_max`. The file that takes their total size
/// past `bytes_max` is the last one included.
fn window(files: &VecDeque<Sibling>, files_max: usize, bytes_max: u64) -> usize {
    let starts = files.iter().scan(0, |sum, file| Some(core::mem::replace(sum, *sum + file.bytes)));
    starts.take(files_max.min(WINDOW_FILES_MAX)).take_while(|start| *start < bytes_max).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// Reads some of the files with these sorted names, which have 100 KB each. Returns how many reads have waited, and the
    /// files that were fetched in vain.
    fn read_in(
        mut siblings: Siblings,
        names: &[String],
        memory_bytes: u64,
        reads: impl Iterator<Item = usize>,
    ) -> (usize, BTreeSet<String>) {
        let mut fetched = BTreeSet::new();
        let mut read = BTreeSet::new();
        let mut waits = 0;
        for name in reads.map(|number| &names[number]) {
            let has_waited = fetched.insert(name.clone());
            waits += usize::from(has_waited);
            let is_told = has_waited || siblings.scope == Scope::Directory;
            match is_told.then(|| siblings.on_read(name, has_waited, WINDOW_FILES_MAX)).flatten() {
                Some(Action::List { after, limit }) => {
                    let names = names.iter().filter(|name| **name > after).take(limit).cloned();
                    let files: Vec<_> = names.map(|name| Sibling { name, bytes: 100_000 }).collect();
                    siblings.on_listed(Listed { is_complete: files.len() < limit, files, memory_bytes });
                }
                Some(Action::Load(names, _)) => fetched.extend(names),
                None => {}
            }
            read.insert(name.clone());
        }
        (waits, &fetched - &read)
    }

    /// Reads some of `count` files in one directory. Returns the waits, and the number of files fetched in vain.
    fn run(count: usize, memory_bytes: u64, reads: impl Iterator<Item = usize>) -> (usize, usize) {
        let names = Vec::from_iter((0..count).map(|number| format!("{number:06}")));
        let (waits, unread) = read_in(Siblings::default(), &names, memory_bytes, reads);
        (waits, unread.len())
    }

    fn shuffled(count: usize) -> impl Iterator<Item = usize> {
        (0..count).map(move |at| at * 61_803 % count)
    }

    #[test]
    fn a_reader_of_all_files_rarely_waits() {
        assert_eq!(run(5000, 1 << 30, 0..5000), (6, 0));
        assert_eq!(run(5000, 64 << 20, 0..5000), (6, 0));
        assert!(run(5000, 1 << 30, shuffled(5000)).0 < 150);
    }

    #[test]
    fn a_reader_of_some_files_fetches_at_most_as_many_others() {
        assert!((1..=20).contains(&run(100_000, 1 << 40, 500..520).1));
        assert_eq!(run(100_000, 1 << 40, shuffled(100_000).take(300)), (300, 0));
        for step in [2, 5, 100] {
            assert_eq!(run(100_000, 1 << 40, (0..100_000).step_by(step).take(20)), (20, 0));
        }
    }

    #[test]
    fn a_shuffled_tree_is_fetched_however_many_directories_it_has() {
        for directories in [2, 10, 1000, 5000] {
            let names = Vec::from_iter((0..5000).map(|at| format!("{:04}/{at:04}", at * directories / 5000)));
            let (waits, _) = read_in(Siblings::of_tree(), &names, 1 << 30, shuffled(5000));
            assert!(waits < 150, "{waits} waits in {directories} directories");
        }
    }

    #[test]
    fn a_table_that_nobody_reads_is_not_fetched_in_whatever_order_the_others_are() {
        let small = (0..20).map(|table| format!("a/dimension-{table:02}/data/0"));
        let orders = (0..40).map(|file| format!("a/orders/data/{file:02}"));
        let payroll = (0..100).map(|day| format!("a/payroll/day={day:02}/0"));
        let names = Vec::from_iter(small.chain(orders).chain(payroll).chain(["b/0".to_owned()]));
        let orders: [Vec<usize>; 3] = [(12..60).collect(), (0..60).rev().collect(), shuffled(59).collect()];
        for reads in orders {
            let (_, unread) = read_in(Siblings::of_tree(), &names, 1 << 30, [160].into_iter().chain(reads));
            assert!(!unread.iter().any(|name| name.contains("payroll")), "{unread:?}");
        }
    }

    #[test]
    fn a_shuffled_directory_that_does_not_fit_is_left_to_the_eviction_policy() {
        assert_eq!(run(5000, 250_000_000, shuffled(5000)), (5000, 0));
    }
}
