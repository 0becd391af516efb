//! Notices that a process scans a tree, and says how old its answers may then be. It does no I/O, and takes the time as an
//! argument.
//!
//! A *scan* is a run of calls for different names of one tree, without a pause of a second. It sees the store as it was
//! when the scan began, or later, so a few listings serve all its calls. Other calls get the client's usual freshness:
//!
//! - a *repeat*, so that a program that polls sees changes. Several repeats in a row are a new scan, such as an epoch;
//! - a call outside the tree, until so many have come that the tree grows to hold them.
//!
//! Time must not run backward. So a scan begins anew when its process makes a change, or gets an answer that shows one.
//! A process that only reads then gets no answer from before that change, not even one that is under a second old.

use super::{SECOND, hash_of};
use citius_wire::{is_at_or_below, split};
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// A scan ends at a pause of this length, and a second question about a file is a repeat after it.
const PAUSE: Duration = SECOND;
/// This many new names begin a scan or widen its tree, and this many repeats in a second begin another one.
const NAMES_MIN: usize = 3;
/// A scan that has used this many names begins anew.
const NAMES_MAX: usize = 1 << 20;

/// The subject of a call.
#[derive(Clone, Copy, Hash)]
pub(crate) struct Subject<'a> {
    pub(crate) path: &'a str,
    pub(crate) is_listing: bool,
}

/// The properties of an answer by which a scan notices a change.
#[derive(Clone, Copy, Default)]
pub(crate) struct Sight {
    /// A hash that differs for another version, or other entries.
    pub(crate) digest: u32,
    /// The time that has certainly passed since the newest file in the answer was written.
    pub(crate) age_min: Option<Duration>,
}

impl Sight {
    /// The latest time at which its newest file may have been written.
    fn written(self, now: Instant) -> Option<Instant> {
        now.checked_sub(self.age_min?)
    }
}

/// The recent calls of one process.
pub(crate) struct Scan {
    /// Answers that were fetched from this time on may be used.
    since: Instant,
    last_call: Instant,
    /// The time of the latest change that the process has seen, and the hash of the subject whose answer has shown it. A
    /// change is an answer that differs from an earlier one, or a file outside the tree.
    change: Option<(Instant, u64)>,
    /// The latest time at which a file in any answer was written.
    newest_write: Option<Instant>,
    /// Whether the last name was that of a file that had just been written, and whether the process has made a change.
    is_last_file_new: bool,
    has_changed: bool,
    /// The tree, once there is a scan.
    top: Option<String>,
    /// The new names outside the tree: their number, and the directory that has them and the tree.
    strays: (usize, String),
    /// By the hash of its subject, each file, missing name and listing that was used.
    used: HashMap<u64, Use>,
    /// The repeats since the time of the first, which is at most a second ago.
    repeats: Vec<(u64, Use)>,
}

#[derive(Clone, Copy)]
struct Use {
    at: Instant,
    digest: u32,
}

impl Subject<'_> {
    fn directory(&self) -> &str {
        if self.is_listing { self.path.trim_end_matches('/') } else { split(self.path).0 }
    }

    fn is_repeat(self, earlier: &Use, now: Instant) -> bool {
        self.is_listing || now >= earlier.at + PAUSE
    }
}

impl Scan {
    pub(super) fn new(now: Instant) -> Self {
        let (change, newest_write, top, strays, used, repeats) = Default::default();
        Self {
            since: now,
            last_call: now,
            change,
            newest_write,
            is_last_file_new: false,
            has_changed: false,
            top,
            strays,
            used,
            repeats,
        }
    }

    pub(super) fn has_ended(&self, now: Instant) -> bool {
        now >= self.last_call + PAUSE
    }

    /// Call this before each question. Returns the beginning of the scan, if the question is a part of one.
    pub(crate) fn ask(&mut self, subject: Subject<'_>, now: Instant) -> Option<Instant> {
        if self.has_ended(now) {
            *self = Self::new(now);
        }
        self.last_call = now;
        let top = self.top.as_deref()?;
        // A POSIX mount looks up the directories above the tree again and again.
        let is_inside =
            is_at_or_below(subject.directory(), top) || !subject.is_listing && is_at_or_below(top, subject.path);
        let is_repeat = || self.used.get(&hash_of(subject)).is_some_and(|earlier| subject.is_repeat(earlier, now));
        (is_inside && !is_repeat()).then_some(self.since)
    }

    /// Whether the process reads files as another program writes them. It is then told of each new name, which no cached
    /// listing can have.
    pub(crate) fn follows_writer(&self) -> bool {
        self.is_last_file_new && !self.has_changed
    }

    /// The time of the latest change by another program that the answer must not precede. A new file in the tree counts
    /// only for listings, because a program that scans what another has just written would wait for each file.
    pub(crate) fn seen_change(&self, subject: Subject<'_>) -> Option<Instant> {
        if self.has_changed {
            return None;
        }
        let (at, shown_by) = self.change.unzip();
        if subject.is_listing {
            return at.max(self.newest_write);
        }
        // No later answer about a file is older than the one that has shown it.
        let showing = || [subject, Subject { path: subject.directory(), is_listing: true }].map(hash_of);
        at.filter(|_| shown_by.is_some_and(|hash| !showing().contains(&hash)))
    }

    /// Records that the process is about to list every directory below `top`.
    pub(crate) fn announce(&mut self, top: &str, now: Instant) {
        let Self { change, newest_write, has_changed, .. } = *self;
        let top = Some(top.trim_end_matches('/').to_owned());
        *self = Self { top, change, newest_write, has_changed, ..Self::new(now) };
    }

    /// Records a change that the process has learned of in another way.
    pub(crate) fn expect_changes(&mut self, now: Instant) {
        *self = Self { change: Some((now, 0)), ..Self::new(now) };
    }

    /// Records the answer about a file or a missing name, or the first page of a listing.
    pub(crate) fn note_answer(&mut self, subject: Subject<'_>, sight: Sight, now: Instant) {
        self.note_more(sight, now);
        if !subject.is_listing {
            self.is_last_file_new = sight.age_min.is_some_and(|age_min| age_min.is_zero());
        }
        let (hash, this) = (hash_of(subject), Use { at: now, digest: sight.digest });
        let Some(earlier) = self.used.get(&hash).copied() else {
            if self.used.len() == NAMES_MAX {
                *self = Self::new(now);
            }
            self.used.insert(hash, this);
            if !self.top.as_deref().is_some_and(|top| is_at_or_below(subject.directory(), top)) {
                // Older answers are not given anyway, and the scan's beginning has followed the file.
                let written = sight.written(now).filter(|written| now < *written + PAUSE);
                self.change = self.change.max(written.map(|written| (written, hash)));
                self.note_stray(subject.directory());
            }
            return;
        };
        if earlier.digest != this.digest {
            (self.since, self.change) = (now, Some((now, hash)));
            self.used.insert(hash, Use { at: earlier.at, ..this });
        }
        if subject.is_repeat(&earlier, now) {
            self.note_repeat(hash, this);
        }
    }

    /// Records any other answer.
    pub(crate) fn note_more(&mut self, sight: Sight, now: Instant) {
        self.last_call = now;
        if let Some(written) = sight.written(now) {
            self.since = self.since.max(written);
            self.newest_write = self.newest_write.max(Some(written));
        }
    }

    /// Records that the process has written, locked or created something.
    pub(crate) fn note_change(&mut self, now: Instant) {
        (self.since, self.has_changed) = (now, true);
    }

    fn note_stray(&mut self, directory: &str) {
        let (count, common) = &mut self.strays;
        if *count == 0 {
            self.top.as_deref().unwrap_or(directory).clone_into(common);
        }
        while !is_at_or_below(directory, common) {
            common.truncate(common.rfind('/').unwrap_or(0));
        }
        *count += 1;
        if *count == NAMES_MIN {
            self.top = Some(core::mem::take(&mut self.strays).1);
        }
    }

    fn note_repeat(&mut self, hash: u64, this: Use) {
        self.repeats.retain(|(other, earlier)| *other != hash && this.at < earlier.at + PAUSE);
        self.repeats.push((hash, this));
        if self.repeats.len() == NAMES_MIN {
            self.since = self.since.max(self.repeats[0].1.at);
            self.used = self.repeats.drain(..).collect();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    struct Rig {
        scan: Scan,
        start: Instant,
    }

    impl Rig {
        /// A process that has read three files of `/t` in its first 3 ms.
        fn new() -> Self {
            let start = Instant::now();
            let mut rig = Self { scan: Scan::new(start), start };
            assert_eq!([(0, "/t/a/0"), (1, "/t/b/1"), (2, "/t/c/2")].map(|(ms, path)| rig.read(ms, path)), [None; 3]);
            rig
        }

        /// Returns the millisecond from which on the answer may have been fetched, if the call is a part of a scan.
        fn call(&mut self, ms: u64, subject: Subject<'_>, sight: Sight) -> Option<u64> {
            let now = self.start + Duration::from_millis(ms);
            let since = self.scan.ask(subject, now);
            self.scan.note_answer(subject, sight, now);
            since.map(|since| (since - self.start).as_millis() as u64)
        }

        fn read(&mut self, ms: u64, path: &str) -> Option<u64> {
            self.call(ms, Subject { path, is_listing: false }, Sight::default())
        }

        /// Reads a new file in every tenth of a second.
        fn go_on(&mut self, ms: core::ops::Range<u64>) {
            ms.step_by(100).for_each(|ms| assert!(self.read(ms, &format!("/t/d/{ms}")).is_some()));
        }
    }

    #[test]
    fn a_scan_covers_its_tree_until_a_pause() {
        let mut rig = Rig::new();
        rig.go_on(100..5_000);
        assert_eq!(
            [rig.read(5_000, "/t/z"), rig.read(5_001, "/other/z"), rig.read(5_002, "/t/z")],
            [Some(0), None, Some(0)]
        );
        assert_eq!(rig.read(6_002, "/t/y"), None);
    }

    #[test]
    fn a_second_listing_and_a_later_read_are_repeats_and_a_second_epoch_is_a_new_scan() {
        let mut rig = Rig::new();
        let listing = Subject { path: "/t/a", is_listing: true };
        assert_eq!([10, 11].map(|ms| rig.call(ms, listing, Sight::default())), [Some(0), None]);
        rig.go_on(100..3_000);
        assert_eq!(
            [(3_000, "/t/a/0"), (3_001, "/t/b/1"), (3_002, "/t/c/2")].map(|(ms, path)| rig.read(ms, path)),
            [None; 3]
        );
        assert_eq!(rig.read(3_003, "/t/d/100"), Some(3_000));
    }

    #[test]
    fn no_answer_is_older_than_a_change_that_the_process_has_made_or_seen() {
        let mut rig = Rig::new();
        rig.go_on(100..9_000);
        let commit = Sight { digest: 1, age_min: Some(Duration::from_secs(4)) };
        rig.call(9_000, Subject { path: "/log/7.json", is_listing: false }, commit);
        assert_eq!(rig.read(9_001, "/t/x"), Some(5_000));
        rig.call(9_002, Subject { path: "/t/a/0", is_listing: false }, Sight { digest: 2, age_min: None });
        assert_eq!(rig.read(9_003, "/t/y"), Some(9_002), "a file that it had read is gone");
        rig.scan.note_change(rig.start + Duration::from_millis(9_004));
        assert_eq!(rig.read(9_005, "/t/z"), Some(9_004));
    }

    #[test]
    fn a_new_marker_outside_the_tree_limits_the_answers_about_other_files() {
        let mut rig = Rig::new();
        let (file, new) =
            (|path| Subject { path, is_listing: false }, Sight { digest: 1, age_min: Some(Duration::ZERO) });
        let limits = |rig: &Rig| {
            let limit = |path| rig.scan.seen_change(file(path)).map(|at| (at - rig.start).as_millis());
            ["/t/a/0", "/log/done", "/log/other"].map(limit)
        };
        rig.call(10, file("/t/new"), new);
        assert_eq!(limits(&rig), [None; 3]);
        rig.call(20, file("/log/done"), new);
        assert_eq!(limits(&rig), [Some(20), None, Some(20)]);
        rig.call(30, Subject { path: "/log", is_listing: true }, new);
        assert_eq!(limits(&rig), [Some(30), None, None]);
    }

    #[test]
    fn a_process_follows_a_writer_while_its_files_are_new_unless_it_writes_itself() {
        let mut rig = Rig::new();
        let follows = [(10, Some(0)), (11, Some(5)), (12, Some(0)), (13, None), (14, Some(0))].map(|(ms, age)| {
            let sight = Sight { digest: 1, age_min: age.map(Duration::from_secs) };
            rig.call(ms, Subject { path: &format!("/t/{ms}"), is_listing: false }, sight);
            rig.scan.follows_writer()
        });
        rig.scan.note_change(rig.start);
        assert_eq!((follows, rig.scan.follows_writer()), ([true, false, true, false, true], false));
    }

    proptest! {
        /// A program that polls never gets an answer from before its last question but one second.
        #[test]
        fn a_name_that_was_read_is_never_answered_from_before_that(calls in prop::collection::vec((0..700_u64, 0..12_usize), 0..200)) {
            let (mut rig, mut ms, mut read_ms) = (Rig::new(), 2, [const { Vec::new() }; 12]);
            for (pause_ms, name) in calls {
                ms += pause_ms;
                let long_ago_ms = read_ms[name].iter().rfind(|at_ms| *at_ms + 1_000 <= ms);
                if let (Some(since_ms), Some(long_ago_ms)) = (rig.read(ms, &format!("/t/{name}")), long_ago_ms) {
                    prop_assert!(since_ms + 1_000 > *long_ago_ms, "{since_ms} after a read at {long_ago_ms}");
                }
                read_ms[name].push(ms);
            }
        }
    }
}
