//! Decides which directories are worth listing in the background. Pure: the time is an argument.
//!
//! A page of a listing has the metadata of 1,000 files, and S3 bills it like 12 stats. So programs that use a few files cause none.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::num::NonZeroUsize;

use lru::LruCache;

/// Different files that readers must use for each page.
const FILES_PER_PAGE: usize = 16;
/// Pages of one directory: half of the default cache.
const PAGES_MAX: usize = 128;
/// Directories that are followed.
const DIRECTORIES_MAX: NonZeroUsize = NonZeroUsize::new(2048).expect("it is not 0");
/// A directory is idle when nobody has used it for this long.
const IDLE_TIMEOUT_MS: u64 = 120_000;
/// New files that make a burst. Each has cost four requests.
const BURST_FILES: u32 = 8;
/// A longer pause ends a burst.
const BURST_TIMEOUT_MS: u64 = 2_000;

/// Identifies the task that revalidates a directory.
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
    /// Counts the use of a name. Returns an id if the caller must start a task.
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

    /// The pages that a task may list in each round; `None` if it must end.
    pub(crate) fn pages_earned(&self, directory: &str, task: RevalidationId, now_ms: u64) -> Option<usize> {
        let usage = self.directories.peek(directory).filter(|usage| usage.task == Some(task))?;
        (now_ms <= usage.used_ms + IDLE_TIMEOUT_MS).then_some(usage.name_hashes.len() / FILES_PER_PAGE)
    }

    /// Records the end of a task. The next one must be earned anew.
    pub(crate) fn on_end(&mut self, directory: &str, task: RevalidationId) {
        if self.directories.peek(directory).is_some_and(|usage| usage.task == Some(task)) {
            self.directories.pop(directory);
        }
    }
}

/// The directories that get one new file after another.
pub(crate) struct Bursts(LruCache<String, Burst>);

#[derive(Default)]
struct Burst {
    files: u32,
    created_ms: u64,
    /// `files` when the last page was due, and the time.
    listed: Option<(u32, u64)>,
}

impl Default for Bursts {
    fn default() -> Self {
        Self(LruCache::new(DIRECTORIES_MAX))
    }
}

impl Bursts {
    /// How old a listing may be for a create to rely on it.
    pub(crate) const LISTING_AGE_MS_MAX: u64 = 4_000;

    pub(crate) fn is_running(&self, directory: &str, now_ms: u64) -> bool {
        self.0.peek(directory).is_some_and(|it| it.files >= BURST_FILES && now_ms <= it.created_ms + BURST_TIMEOUT_MS)
    }

    /// Counts a new file, whose name a listing has shown to be free at `listed_ms`. Returns whether to list the page around it.
    pub(crate) fn on_create(&mut self, directory: &str, listed_ms: Option<u64>, now_ms: u64) -> bool {
        let burst = self.0.get_or_insert_mut_ref(directory, Burst::default);
        if now_ms > burst.created_ms + BURST_TIMEOUT_MS {
            *burst = Burst::default();
        }
        (burst.files, burst.created_ms) = (burst.files.saturating_add(1), now_ms);
        let is_earned = burst.listed.map_or(burst.files >= BURST_FILES, |(files, at_ms)| {
            burst.files - files >= BURST_FILES && now_ms >= at_ms + Self::LISTING_AGE_MS_MAX / 16
        });
        let is_due = is_earned && listed_ms.is_none_or(|at_ms| now_ms >= at_ms + Self::LISTING_AGE_MS_MAX / 2);
        if is_due {
            burst.listed = Some((burst.files, now_ms));
        }
        is_due
    }

    /// Another program may be writing to the directory too.
    pub(crate) fn end(&mut self, directory: &str) {
        self.0.pop(directory);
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
    fn a_burst_renews_its_listing_in_time_and_a_trickle_has_none() {
        for (pause_ms, pages) in [(20, 10), (BURST_TIMEOUT_MS + 1, 0)] {
            let (mut bursts, mut listed) = (Bursts::default(), Vec::new());
            for now_ms in (0..1000).map(|file| file * pause_ms) {
                listed.extend(bursts.on_create("/d", listed.last().copied(), now_ms).then_some(now_ms));
            }
            assert_eq!((listed.len(), bursts.is_running("/d", 999 * pause_ms)), (pages, pages > 0));
        }
    }
}
