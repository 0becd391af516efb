//! Remembers the answers that may have been outdated when a program got them, for `read/lost_updates.rs`: the content of a
//! file, or that a name was missing.
//!
//! Each process has its own records, so that another one's read does not hide its outdated one. A script reads a file in one
//! process and replaces it in another, so a POSIX mount also keeps the last answer to each process group, and the last read
//! by any process. A change is held to the narrowest of these.

use super::{Asker, hash_of, wall_ms};
use citius_wire::{EarlierRead, FileKey};
use core::num::NonZeroUsize;
use lru::LruCache;
use parking_lot::Mutex;
use std::sync::Arc;

/// The most records of content, and of missing names.
const RECORDS_MAX: NonZeroUsize = NonZeroUsize::new(3 << 17).expect("it is not zero");

/// How long a change is refused to a process that has not read the file itself. That outlasts its retries, but does not
/// stop a program for good that only writes the file.
const REFUSAL_MS: u64 = 5_000;

/// The ways in which a change can lose the content of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The file is deleted, or renamed to another name.
    Removed,
    /// Other content takes its name.
    Replaced {
        /// The time of the file that is replaced, in milliseconds since 1970. One that is newer than a miss needs no check.
        modified_ms: u64,
    },
    /// This version is changed in place. That is conditional on it, but the program may have read another.
    Edited(FileKey),
}

impl Loss {
    /// The replacement of a file whose time is not known.
    pub const REPLACED: Self = Self::Replaced { modified_ms: 0 };
}

/// The earlier reads of a library's clients in one process; see [`Config::shared_reads`](crate::Config::shared_reads).
#[derive(Clone, Debug, Default)]
pub struct SharedReads(pub(crate) Arc<Mutex<EarlierReads>>);

impl SharedReads {
    /// The reads for a process that has just been forked, which holds the content that its parent has read. They are new if
    /// another thread was using them at the fork.
    #[must_use]
    pub fn after_fork(&self) -> Self {
        if self.0.is_locked() { Self::default() } else { self.clone() }
    }
}

/// The records, by the hash of a path and a process.
#[derive(Debug)]
pub(crate) struct EarlierReads {
    records: LruCache<u64, Read>,
    /// They are apart, so that a search for many names evicts no record of content.
    misses: LruCache<u64, Read>,
    is_for_mount: bool,
}

impl Default for EarlierReads {
    fn default() -> Self {
        Self::new(false)
    }
}

/// One such answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Read {
    /// `None` if the name was missing.
    pub(crate) version: Option<FileKey>,
    /// This time and the next are in milliseconds since 1970.
    pub(super) opened_ms: u64,
    /// Whether the master has found it outdated. That holds whatever becomes of the file.
    is_outdated: bool,
    refused_ms: Option<u64>,
    /// Whether a POSIX mount has opened the file for writing too. A lock may then have switched it to a newer version.
    is_for_edit: bool,
}

impl Read {
    pub(crate) fn now(version: Option<FileKey>, is_for_edit: bool) -> Self {
        Self { is_for_edit, ..Self::at(version, wall_ms()) }
    }

    pub(super) fn at(version: Option<FileKey>, opened_ms: u64) -> Self {
        Self { version, opened_ms, is_outdated: false, refused_ms: None, is_for_edit: false }
    }

    /// The question for the master, or `None` if it has found this read outdated before.
    pub(crate) fn check(self, path: &str, asks_store: bool) -> Option<EarlierRead> {
        let Self { version, opened_ms, .. } = self;
        let age_ms = wall_ms().saturating_sub(opened_ms);
        (!self.is_outdated).then(|| EarlierRead { path: path.to_owned(), version, opened_ms, age_ms, asks_store })
    }

    /// Whether the change would lose an update if this answer was outdated.
    fn matters_for(&self, loss: Loss) -> bool {
        match (self.version, loss) {
            (Some(version), Loss::Edited(edited)) => version != edited && !self.is_for_edit,
            (Some(_), _) => true,
            (None, Loss::Replaced { modified_ms }) => modified_ms <= self.opened_ms,
            // A program that waits for a file and then removes it relies on no missing name.
            (None, _) => false,
        }
    }
}

/// The keys of a path's records: of the calling process, of its group, and of all.
fn keys_of(path: &str) -> [u64; 3] {
    let (id, group) = if let Asker::Process { id, group, .. } = Asker::current() { (id, group) } else { (0, 0) };
    let of_all = hash_of(path);
    [hash_of((of_all, 0, id)), hash_of((of_all, 1, group)), of_all]
}

impl EarlierReads {
    pub(crate) fn new(is_for_mount: bool) -> Self {
        Self { records: LruCache::sparse(RECORDS_MAX), misses: LruCache::sparse(RECORDS_MAX), is_for_mount }
    }

    /// Returns whether the answer is news. The same content within a millisecond is not.
    pub(crate) fn note(&mut self, path: &str, read: Read) -> bool {
        let count = if self.is_for_mount { 2 + usize::from(read.version.is_some()) } else { 1 };
        let keys = keys_of(path);
        let is_news = self.records.peek(&keys[0]) != Some(&read);
        keys.into_iter().take(count).for_each(|key| self.put(key, read));
        is_news
    }

    /// Whether the last content of `path` that the calling process, its group or any other has got was found outdated.
    pub(crate) fn has_outdated(&self, path: &str) -> bool {
        !self.records.is_empty()
            && keys_of(path).iter().any(|key| self.records.peek(key).is_some_and(|read| read.is_outdated))
    }

    /// Takes over an answer that the calling process has got from the other kind of interface, unless it has a later one.
    pub(crate) fn adopt(&mut self, path: &str, read: Read) {
        let [own, ..] = keys_of(path);
        if self.records.peek(&own).or(self.misses.peek(&own)).is_none_or(|known| known.opened_ms < read.opened_ms) {
            self.put(own, read);
        }
    }

    fn put(&mut self, key: u64, read: Read) {
        let (table, other) = match read.version {
            Some(_) => (&mut self.records, &mut self.misses),
            None => (&mut self.misses, &mut self.records),
        };
        table.put(key, read);
        other.pop(&key);
    }

    /// Whether the last answer to the calling process was that `path` is missing.
    pub(crate) fn was_missing(&self, path: &str) -> bool {
        self.misses.contains(&keys_of(path)[0])
    }

    /// The answer on which a change of `path` may rest, if any.
    pub(crate) fn basis_of(&mut self, path: &str, loss: Loss) -> Option<Read> {
        let ([own, group, shared], now_ms) = (keys_of(path), wall_ms());
        // The kernel looks no further than the first directory that is missing.
        let mut above = path.rmatch_indices('/').map(|(slash, _)| keys_of(&path[..slash])[0]);
        if self.is_for_mount
            && !self.misses.contains(&own)
            && let Some(miss) = above.find_map(|key| self.misses.peek(&key).copied())
        {
            self.misses.put(own, Read::at(None, miss.opened_ms));
        }
        let is_due = |read: &&Read| read.refused_ms.is_none_or(|refused_ms| now_ms < refused_ms + REFUSAL_MS);
        let matters = |read: &&Read| read.matters_for(loss);
        let read = self.records.peek(&own);
        if matches!(loss, Loss::Edited(_)) {
            return read.filter(matters).copied();
        }
        let others = [self.misses.peek(&own), self.records.peek(&group), self.misses.peek(&group)];
        read.or(others.into_iter().chain([self.records.peek(&shared)]).flatten().filter(matters).find(is_due)).copied()
    }

    /// Records that the basis of a change was outdated, and whether the change is refused for that.
    pub(crate) fn note_outdated(&mut self, path: &str, basis: Read, is_refused: bool) {
        for key in keys_of(path) {
            let read = self.records.peek_mut(&key).or(self.misses.peek_mut(&key));
            if let Some(read) = read.filter(|read| read.version == basis.version) {
                read.is_outdated = true;
                read.refused_ms = read.refused_ms.or(is_refused.then(wall_ms));
            }
        }
    }

    pub(crate) fn forget(&mut self, path: &str) {
        for key in keys_of(path) {
            self.records.pop(&key);
            self.misses.pop(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    const OLD: FileKey = FileKey([1; 16]);
    const NEW: FileKey = FileKey([2; 16]);

    fn as_process<T>(process: u32, call: impl FnOnce() -> T) -> T {
        Asker::Process { id: process, group: process % 10, user: 0 }
            .run(Box::pin(async { call() }))
            .now_or_never()
            .unwrap()
    }

    fn checked(reads: &mut EarlierReads, process: u32, loss: Loss) -> Option<Option<FileKey>> {
        as_process(process, || reads.basis_of("/f", loss)).map(|read| read.version)
    }

    #[test]
    fn a_process_is_held_to_its_own_read_for_good_and_to_that_of_another_for_a_while() {
        let mut reads = EarlierReads::new(true);
        as_process(1, || reads.note("/f", Read::now(Some(OLD), false)));
        as_process(2, || reads.note("/f", Read::now(Some(NEW), false)));
        let versions = [1, 2, 3].map(|process| checked(&mut reads, process, Loss::Removed).flatten());
        assert_eq!(versions, [Some(OLD), Some(NEW), Some(NEW)]);
        reads.records.iter_mut().for_each(|(_, read)| read.refused_ms = Some(wall_ms() - REFUSAL_MS));
        assert_eq!([1, 3].map(|process| checked(&mut reads, process, Loss::REPLACED)), [Some(Some(OLD)), None]);
        assert_eq!(checked(&mut reads, 1, Loss::Edited(NEW)), Some(Some(OLD)));
    }

    #[test]
    fn a_script_is_held_to_the_answers_of_its_own_commands() {
        let mut reads = EarlierReads::new(true);
        as_process(11, || reads.note("/f", Read::now(Some(OLD), false)));
        as_process(12, || reads.note("/f", Read::now(None, false)));
        as_process(13, || reads.note("/f", Read::now(Some(NEW), false)));
        let checks = [21, 22, 24].map(|process| checked(&mut reads, process, Loss::REPLACED));
        assert_eq!(checks, [Some(Some(OLD)), Some(None), Some(Some(NEW))]);
    }

    #[test]
    fn a_missing_name_is_checked_only_before_a_file_is_replaced_that_may_have_been_there() {
        let mut reads = EarlierReads::new(false);
        as_process(1, || reads.note("/f", Read::now(None, false)));
        let losses = [Loss::REPLACED, Loss::Replaced { modified_ms: wall_ms() + 1 }, Loss::Removed];
        assert_eq!(losses.map(|loss| checked(&mut reads, 1, loss)), [Some(None), None, None]);
    }

    #[test]
    fn an_edit_is_checked_only_after_a_plain_read_of_another_version_by_its_process() {
        let mut reads = EarlierReads::new(true);
        as_process(2, || reads.note("/f", Read::now(Some(OLD), true)));
        as_process(1, || reads.note("/f", Read::now(Some(OLD), false)));
        let edits = [(1, NEW), (1, OLD), (2, NEW), (3, NEW)];
        let checks = edits.map(|(process, edited)| checked(&mut reads, process, Loss::Edited(edited)));
        assert_eq!(checks, [Some(Some(OLD)), None, None, None]);
    }

    #[test]
    fn a_read_stays_outdated_until_the_next_one_and_an_append_begins_no_refusal() {
        let (mut reads, old) = (EarlierReads::new(true), Read::now(Some(OLD), false));
        as_process(1, || {
            reads.note("/f", old);
            reads.note_outdated("/f", old, false);
            let basis = reads.basis_of("/f", Loss::REPLACED).unwrap();
            assert_eq!((basis.check("/f", true), basis.refused_ms), (None, None));
            reads.note("/f", Read::now(Some(NEW), false));
            assert!(reads.basis_of("/f", Loss::REPLACED).unwrap().check("/f", true).is_some());
        });
    }

    #[test]
    fn the_later_of_the_reads_through_the_two_kinds_of_interface_counts() {
        let mut reads = EarlierReads::new(true);
        as_process(1, || reads.note("/f", Read::at(Some(OLD), 20)));
        let checks = [10, 30].map(|opened_ms| {
            as_process(1, || reads.adopt("/f", Read::at(Some(NEW), opened_ms)));
            [1, 2].map(|process| checked(&mut reads, process, Loss::Removed).flatten())
        });
        assert_eq!(checks, [[Some(OLD), Some(OLD)], [Some(NEW), Some(OLD)]]);
    }

    #[test]
    fn a_miss_does_not_outlast_the_record_of_a_later_read() {
        let mut reads = EarlierReads::new(false);
        as_process(1, || {
            reads.note("/f", Read::now(None, false));
            reads.note("/f", Read::now(Some(OLD), false));
        });
        reads.records.clear();
        assert_eq!(checked(&mut reads, 1, Loss::REPLACED), None);
    }

    #[test]
    fn in_a_mount_a_missing_directory_stands_for_the_files_in_it() {
        let mut reads = EarlierReads::new(true);
        as_process(1, || reads.note("/d", Read::now(None, false)));
        let mut check = |process, path| as_process(process, || reads.basis_of(path, Loss::REPLACED));
        assert_eq!(
            [check(1, "/d/e/f"), check(1, "/dd/f"), check(2, "/d/e/f")].map(|it| it.is_some()),
            [true, false, false]
        );
    }

    #[test]
    fn many_missing_names_leave_the_record_of_a_read() {
        let mut reads = EarlierReads::new(false);
        as_process(1, || {
            reads.note("/f", Read::now(Some(OLD), false));
            for index in 0..=RECORDS_MAX.get() {
                reads.note(&index.to_string(), Read::now(None, false));
            }
        });
        assert_eq!(checked(&mut reads, 1, Loss::Removed), Some(Some(OLD)));
    }
}
