//! Decides which other small files are fetched ahead.
//!
//! A wait for a file counts for its directory and for each tree around it. After some waits the tree is listed, and its
//! files get equal *slots* in the order of their names. A [`Stream`] then finds the readers that go forward, backward or
//! with a stride through those slots.
//!
//! Any other wait fetches the *batch* of neighbours that its file belongs to. Batches are the same in every process, and a
//! process that waits has found one that no other has fetched. So the processes of a job share the work without a message.
//!
//! ```text
//! slots    0 1 2 ... 31 | 32 33 34 ... 63 | 64 ...
//!                              ^ a wait here fetches 32 to 63
//! ```
//!
//! Only reads start a fetch, so fetching stops when the reader stops.

use super::credit::{bytes_in_grains, credit_of, earned_bytes};
use super::stream::{Conditions, Outlook, Stream, WAIT_BYTES};
use citius_wire::{LIST_PAGE_ENTRIES_MAX, LoadReason};
use core::ops::{Bound, Range};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

/// For larger files the transfer outweighs the store's latency, and read-ahead within the file applies.
pub(super) const FILE_BYTES_MAX: u64 = 4 << 20;
/// Each file takes a request, however short it is.
const SLOT_BYTES: u64 = WAIT_BYTES;
const BATCH_FILES: usize = 32;
/// The most files in flight, and the most ahead of a cursor. It is low because the reader's own misses queue behind them.
const WINDOW_FILES_MAX: usize = 64;
/// A window takes at most the workers' memory divided by this number, so that its files are not evicted unread.
const MEMORY_PARTS: u64 = 64;
/// The rest of a directory is listed after this many waits in the order of names, and all of a tree after this many in any.
const ASCENDING_WAITS_MIN: usize = 5;
const WAITS_MIN: usize = 12;
/// The waits in another subtree than the one before, from which on subdirectories are listed too.
const BRANCHES_MIN: usize = 3;
/// The most names that are listed for each wait in a row. Waits at the same time count once, so that a POSIX mount lists no
/// sooner for a job than its processes would.
const NAMES_PER_WAIT: usize = 256;
/// The most names of one tree, and of all.
const TREE_NAMES_MAX: usize = 200_000;
const NAMES_MAX: usize = 1 << 20;
const TREES_MAX: usize = 4096;
/// The most directories and extensions that a tree remembers. Further directories count as new at each read.
const ENTERED_MAX: usize = 4096;
/// A subtree is being avoided if it has had no read, although this many would have fallen into it at random.
const EXPECTED_READS_MAX: usize = 3;
/// This often, the trees in which no new file was read meanwhile are forgotten.
const PRUNING_INTERVAL: Duration = Duration::from_secs(60);

/// A read that has ended.
pub struct FileRead<'a> {
    /// The path of the file in the namespace.
    pub path: &'a str,
    /// Length of the file.
    pub file_bytes: u64,
    /// The bytes that the read has returned.
    pub read_bytes: u64,
    /// Whether a worker has reported a wait for a slow store.
    pub has_waited: bool,
    /// Whether other files may be fetched.
    pub may_prefetch: bool,
    /// When the read began and ended.
    pub time: Range<Instant>,
}

/// Work in the background. The top of a tree is a path without a slash at its end.
#[derive(Debug)]
pub enum FileTask {
    /// Pass the result to [`Planner::record_listing`](super::Planner::record_listing).
    List(TreeListing),
    /// Has the top of a tree, and paths below it. Call [`Planner::record_load`](super::Planner::record_load) for each.
    Load(String, Vec<String>, LoadReason),
}

/// The request to list a directory or a tree.
#[derive(Debug)]
pub struct TreeListing {
    /// The directory.
    pub top: String,
    /// The name after which the listing begins.
    pub after: String,
    /// The most names to look at.
    pub limit: usize,
    /// If there are any, subdirectories are listed too, and only files with these extensions count.
    pub extensions: BTreeSet<String>,
}

impl TreeListing {
    /// Whether a file belongs into the result.
    pub fn wants(&self, name: &str, bytes: u64) -> bool {
        (1..=FILE_BYTES_MAX).contains(&bytes)
            && (self.extensions.is_empty() || self.extensions.contains(extension_of(name)))
    }
}

/// The result of a [`TreeListing`].
pub struct Listed {
    /// The path below the top and the length of each file, in any order.
    pub files: Vec<(String, u64)>,
    /// Whether there are no further names.
    pub is_complete: bool,
    /// The memory of all workers.
    pub memory_bytes: u64,
}

/// The trees in which reads have waited, by their tops.
#[derive(Default)]
pub(super) struct Trees {
    trees: BTreeMap<String, Tree>,
    files_in_flight: usize,
    pruned_at: Option<Instant>,
}

#[derive(Default)]
struct Tree {
    top: String,
    is_in_use: bool,
    reads: usize,
    /// The reads of the directory before this one, if the program has read most of that. It is then walking them, so this
    /// one is listed at its first wait, and gets a window of as many files.
    walked_reads: usize,
    /// Three times the bytes of the files that were read, less those that were fetched.
    balance_bytes: i64,
    waits: Waits,
    entered: BTreeSet<String>,
    /// The next listing needs this many waits.
    waits_min: usize,
    is_listing: bool,
    slots: Slots,
}

/// The waits for files that had not been requested.
#[derive(Default)]
struct Waits {
    count: usize,
    in_a_row: usize,
    /// The end of the last of those in a row.
    ended: Option<Instant>,
    branches: usize,
    extensions: BTreeSet<String>,
    /// The last names, the oldest first.
    recent: VecDeque<String>,
}

/// The listed files of a tree, and their readers.
#[derive(Default)]
struct Slots {
    files: Vec<File>,
    /// Whether the directory has further files after these, and whether these are all and fit into the workers' memory.
    has_more: bool,
    is_whole: bool,
    memory_bytes: u64,
    stream: Stream,
    /// The slots that the stream has asked for, and that still lack credit, room or evidence.
    wanted: VecDeque<usize>,
}

struct File {
    name: String,
    bytes: u64,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Listed,
    Requested,
    Read,
}

/// The most that may be requested now.
struct Limit {
    files: usize,
    bytes: u64,
}

fn extension_of(path: &str) -> &str {
    path.rsplit_once('.').map(|(_, extension)| extension).filter(|extension| !extension.contains('/')).unwrap_or("")
}

/// The directories above a name, from the top down.
fn directories(name: &str) -> impl Iterator<Item = &str> {
    name.match_indices('/').map(|(at, _)| &name[..at])
}

impl Trees {
    /// The largest tree that has listed the file plans for it. The trees below that one hear nothing. Also returns the
    /// credit that was spent.
    pub(super) fn plan(&mut self, read: &FileRead<'_>, credit_bytes: u64) -> (Vec<FileTask>, u64) {
        if self.pruned_at.is_none_or(|at| read.time.end >= at + PRUNING_INTERVAL) {
            self.pruned_at = Some(read.time.end);
            self.trees.retain(|_, tree| core::mem::take(&mut tree.is_in_use));
        }
        let mut tasks = Vec::new();
        let mut limit = Limit { files: WINDOW_FILES_MAX - self.files_in_flight, bytes: credit_bytes };
        for top in directories(read.path) {
            if read.has_waited && self.trees.len() < TREES_MAX && !self.trees.contains_key(top) {
                let walked_reads = self.reads_before(top).unwrap_or(0);
                self.trees.insert(top.to_owned(), Tree { top: top.to_owned(), walked_reads, ..Tree::default() });
            }
            let Some(tree) = self.trees.get_mut(top) else { continue };
            let name = &read.path[top.len() + 1..];
            let slot = tree.slots.find(name);
            let state = slot.map(|slot| tree.slots.files[slot].state);
            let is_repeat = || tree.waits.recent.iter().any(|recent| recent == name);
            if !read.has_waited && state.is_none_or(|state| state == State::Read) || is_repeat() {
                // There is nothing to learn.
            } else if state == Some(State::Read) {
                // Files have been evicted, so the next pass needs them again.
                self.trees.remove(top);
            } else {
                tasks.extend(tree.plan(name, slot, read, &mut limit));
            }
            if slot.is_some() {
                break;
            }
        }
        self.files_in_flight = WINDOW_FILES_MAX - limit.files;
        (tasks, credit_bytes - limit.bytes)
    }

    /// See [`Tree::walked_reads`].
    fn reads_before(&self, top: &str) -> Option<usize> {
        let (_, earlier) = self.trees.range::<str, _>((Bound::Unbounded, Bound::Excluded(top))).next_back()?;
        let is_beside = directories(&earlier.top).last() == directories(top).last();
        (is_beside && (1..2 * earlier.reads).contains(&earlier.slots.files.len())).then_some(earlier.reads)
    }

    pub(super) fn record_listing(&mut self, listing: &TreeListing, mut listed: Listed, now: Instant) {
        let names: usize = self.trees.values().map(|tree| tree.slots.files.len()).sum();
        let Some(tree) = self.trees.get_mut(&listing.top) else { return };
        let is_all = listing.after.is_empty() && listed.is_complete;
        let is_whole = is_all && listed.files.iter().map(|(_, bytes)| bytes).sum::<u64>() <= listed.memory_bytes;
        // A tree that does not fit is left to its subtrees, which would otherwise hear of no read.
        let is_of_use = is_whole || listing.extensions.is_empty() && (is_all || !listing.after.is_empty());
        if !core::mem::take(&mut tree.is_listing) || !is_of_use || names + listed.files.len() > NAMES_MAX {
            tree.slots.has_more = false;
            return;
        }
        if tree.slots.files.last().is_none_or(|last| last.name != listing.after) {
            tree.slots = Slots { is_whole, memory_bytes: listed.memory_bytes, ..Slots::default() };
        }
        let slots = &mut tree.slots;
        listed.files.sort_unstable();
        slots.has_more = !listed.is_complete && !listed.files.is_empty();
        slots.files.extend(listed.files.into_iter().map(|(name, bytes)| File { name, bytes, state: State::Listed }));
        if !slots.files.is_empty() {
            let files = core::mem::take(&mut tree.walked_reads).min(slots.window_files(0)).min(slots.files.len());
            slots.wanted.extend(0..files);
        }
        for name in &tree.waits.recent {
            let slot = slots.find(name).filter(|slot| slots.files[*slot].state == State::Listed);
            slot.map(|slot| slots.read(slot, true, tree.reads, now));
        }
    }

    /// A tree stops fetching if a worker has failed, or has no room.
    pub(super) fn record_load(&mut self, top: &str, has_failed: bool) {
        self.files_in_flight -= 1;
        if let Some(tree) = self.trees.get_mut(top).filter(|_| has_failed) {
            (tree.slots, tree.waits_min) = (Slots::default(), 2 * tree.waits.count);
        }
    }
}

impl Tree {
    /// Records the first read of a file.
    fn plan(&mut self, name: &str, slot: Option<usize>, read: &FileRead<'_>, limit: &mut Limit) -> Vec<FileTask> {
        (self.is_in_use, self.reads) = (true, self.reads + 1);
        self.balance_bytes += earned_bytes(read.file_bytes, read.has_waited);
        let is_walking = self.first_not_entered(name).is_some();
        if is_walking && self.entered.len() < ENTERED_MAX {
            self.entered.extend(directories(name).map(str::to_owned));
        }
        let is_miss = read.has_waited && slot.is_none_or(|slot| self.slots.files[slot].state == State::Listed);
        if is_miss {
            self.waits.record(name, &read.time);
        }
        let has_pattern = slot.is_some_and(|slot| self.slots.read(slot, read.has_waited, self.reads, read.time.end));
        let (names, reason) = match slot.filter(|_| is_miss && !has_pattern && self.slots.is_whole) {
            Some(slot) => (self.take_batch(slot, is_walking, limit), LoadReason::Speculative),
            None => (self.take_wanted(is_walking, limit), LoadReason::Upcoming),
        };
        let load = (!names.is_empty()).then(|| FileTask::Load(self.top.clone(), names, reason));
        let listing = if self.is_listing { None } else { self.next_listing(slot, is_miss, has_pattern) };
        self.is_listing |= listing.is_some();
        load.into_iter().chain(listing.map(FileTask::List)).collect()
    }

    fn next_listing(&mut self, slot: Option<usize>, is_miss: bool, has_pattern: bool) -> Option<TreeListing> {
        let Slots { files, has_more, is_whole, .. } = &self.slots;
        let top = &self.top;
        let listing =
            |after: &str, limit, extensions| TreeListing { top: top.clone(), after: after.into(), limit, extensions };
        if has_pattern && *has_more && slot? + NAMES_PER_WAIT >= files.len() && files.len() < TREE_NAMES_MAX {
            (self.waits.count, self.waits_min) = (0, 0);
            return Some(listing(&files.last()?.name, LIST_PAGE_ENTRIES_MAX, BTreeSet::new()));
        }
        let Waits { count, in_a_row, branches, recent, extensions, .. } = &self.waits;
        if !is_miss || *count < self.waits_min || slot.is_some() && *is_whole {
            return None;
        }
        let ascending_min = if self.walked_reads > 0 { 1 } else { ASCENDING_WAITS_MIN };
        let last = recent.range(recent.len().checked_sub(ascending_min)?..);
        let is_flat = last.clone().all(|name| !name.contains('/'));
        let limit = TREE_NAMES_MAX.min(NAMES_PER_WAIT * ASCENDING_WAITS_MIN.max(*in_a_row));
        let is_deep = *branches >= BRANCHES_MIN;
        let listing = if is_flat && slot.is_none() && last.clone().is_sorted() {
            listing(last.min()?, LIST_PAGE_ENTRIES_MAX / 2, BTreeSet::new())
        } else {
            let extensions = || if is_deep { extensions.clone() } else { BTreeSet::new() };
            (*count >= WAITS_MIN && (is_deep || is_flat)).then(|| listing("", limit, extensions()))?
        };
        self.waits_min = 2 * count;
        Some(listing)
    }

    /// Requests all of a batch or nothing, because another process would request the same files again with the rest.
    fn take_batch(&mut self, slot: usize, is_walking: bool, limit: &mut Limit) -> Vec<String> {
        let first = slot / BATCH_FILES * BATCH_FILES;
        let slots = first..self.slots.files.len().min(first + BATCH_FILES);
        let slots = Vec::from_iter(slots.filter(|slot| self.may_request(*slot, is_walking)));
        self.request(&slots, limit).unwrap_or_default()
    }

    fn take_wanted(&mut self, is_walking: bool, limit: &mut Limit) -> Vec<String> {
        self.slots.wanted.retain(|slot| self.slots.files[*slot].state == State::Listed);
        let slots = Vec::from_iter(self.slots.wanted.iter().copied());
        let request = |slot| self.may_request(slot, is_walking).then(|| self.request(&[slot], limit))?;
        slots.into_iter().filter_map(request).flatten().collect()
    }

    /// Pays for files, if the limit and this tree's own credit allow all of them.
    fn request(&mut self, slots: &[usize], limit: &mut Limit) -> Option<Vec<String>> {
        let bytes: u64 = slots.iter().map(|slot| bytes_in_grains(self.slots.files[*slot].bytes)).sum();
        credit_of(self.balance_bytes).checked_sub(bytes)?;
        *limit = Limit { files: limit.files.checked_sub(slots.len())?, bytes: limit.bytes.checked_sub(bytes)? };
        self.balance_bytes -= bytes.cast_signed();
        slots.iter().for_each(|slot| self.slots.files[*slot].state = State::Requested);
        Some(slots.iter().map(|slot| self.slots.files[*slot].name.clone()).collect())
    }

    /// A directory that the reader has not entered may be another table of a warehouse. It is fetched only while the reader
    /// keeps entering new directories, and only if chance explains why it has not been there yet.
    fn may_request(&self, slot: usize, is_walking: bool) -> bool {
        let files = &self.slots.files;
        let is_explained = |subtree: &str| {
            // `0` is the character after `/`.
            let [start, end] = ['/', '0'].map(|next| format!("{subtree}{next}"));
            let count = files.partition_point(|file| file.name < end) - files.partition_point(|file| file.name < start);
            count * self.reads <= EXPECTED_READS_MAX * files.len()
        };
        files[slot].state == State::Listed
            && self.first_not_entered(&files[slot].name).is_none_or(|subtree| is_walking && is_explained(subtree))
    }

    fn first_not_entered<'a>(&self, name: &'a str) -> Option<&'a str> {
        directories(name).find(|directory| !self.entered.contains(*directory))
    }
}

impl Waits {
    fn record(&mut self, name: &str, time: &Range<Instant>) {
        self.count += 1;
        if self.ended.is_none_or(|ended| time.start >= ended) {
            (self.in_a_row, self.ended) = (self.in_a_row + 1, Some(time.end));
        }
        let is_branch = self.recent.back().is_none_or(|last| directories(last).next() != directories(name).next());
        self.branches += usize::from(is_branch);
        if self.extensions.len() < ENTERED_MAX {
            self.extensions.insert(extension_of(name).to_owned());
        }
        self.recent.drain(..self.recent.len().saturating_sub(WAITS_MIN - 1));
        self.recent.push_back(name.to_owned());
    }
}

impl Slots {
    fn find(&self, name: &str) -> Option<usize> {
        self.files.binary_search_by(|file| file.name.as_str().cmp(name)).ok()
    }

    /// The most files in a window, if all are as long as this one.
    fn window_files(&self, slot: usize) -> usize {
        (self.memory_bytes / MEMORY_PARTS / self.files[slot].bytes).clamp(1, WINDOW_FILES_MAX as u64) as usize
    }

    /// Tells the stream of a read, and returns whether that follows a pattern. A window has no more files than the tree has
    /// had `reads`.
    fn read(&mut self, slot: usize, has_waited: bool, reads: usize, now: Instant) -> bool {
        self.files[slot].state = State::Read;
        let at = Conditions {
            file_bytes: self.files.len() as u64 * SLOT_BYTES,
            block_bytes: WINDOW_FILES_MAX as u64 * SLOT_BYTES,
            blocks_ahead: 1,
            memory_bytes: self.window_files(slot).min(reads) as u64 * SLOT_BYTES,
            is_behind_kernel: false,
            may_prefetch: true,
            has_waited,
        };
        let start = slot as u64 * SLOT_BYTES;
        let plan = self.stream.plan(&(start..start + SLOT_BYTES), Outlook::Unknown, &at, || now);
        self.stream.record_answer(&plan.advance);
        let slots = |range: &Range<u64>| (range.start / SLOT_BYTES) as usize..range.end.div_ceil(SLOT_BYTES) as usize;
        self.wanted.extend(plan.ranges.iter().flat_map(slots));
        self.wanted.drain(..self.wanted.len().saturating_sub(2 * WINDOW_FILES_MAX));
        plan.sequence_bytes > 0 || !plan.ranges.is_empty()
    }
}

#[cfg(test)]
mod tests;
