//! Decides which queued changes are sent when. This module reads no clock and does no I/O.
//!
//! Each under-store has a queue of its own: its changes, in the order in which programs made them. It sends one *run* at a
//! time, a group of consecutive changes that share their requests and syncs. A run has only deletes, or none.
//!
//! Files become visible in order. The directories of a run appear before its files, and get their attributes last.

use super::sending::is_denial;
use super::{Entry, QueuedChange, QueuedFile};
use crate::error::Error;
use citius_wire::{Failure, SUCCESS_MARKER, StuckQueue, is_at_or_below, split};
use core::iter::successors;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

/// Changes are sent after this long without a new one, so that sending does not compete with a burst for the CPU.
const REST: Duration = Duration::from_secs(1);
/// The longest that a change is held back while new ones keep arriving. It equals ext4's commit interval.
const DELAY_MAX: Duration = Duration::from_secs(5);
/// Limits for the length of all queued files, and for the changes of one store. They bound the wait of another host that
/// needs these paths.
const BYTES_MAX: u64 = 2 << 30;
const CHANGES_MAX: usize = 4096;
/// Limits for a run.
const RUN_CHANGES_MAX: usize = 1024;
const RUN_BYTES_MAX: u64 = 256 << 20;
/// The pause after a failed run is a quarter of the time for which the store has been failing, within these limits.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// A run that has waited this long for one thing, such as room in the backlog, counts as failing. Its call gives up
/// only after the mount's timeout, which may be hours.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The queued changes that a call on a path must come after.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Those of the path, of its ancestors and of its entries, as for a question about the path.
    Path,
    /// All changes of the under-stores at and below the path, as for a change that is not queued.
    Stores,
    /// As many as must leave so that another change of the path fits.
    Room,
}

/// For some stores, the number of the last change that a call waits for.
pub(super) type Awaited = Vec<(usize, u64)>;

/// Consecutive changes of one store.
pub(super) struct Run {
    pub(super) store: usize,
    pub(super) entries: Vec<Entry>,
    /// The changes up to this number may have been sent before.
    pub(super) begun: u64,
    /// The error of the store's last run, and for how long the store has been failing.
    pub(super) failure: Option<(Error, Duration)>,
}

#[derive(Default)]
pub(super) struct Schedule {
    /// By the length of their paths, the longest first.
    stores: Vec<StoreQueue>,
    last: u64,
    bytes: u64,
    /// The number of the newest change of each path, and of the newest among the entries of each directory.
    last_at: HashMap<String, u64>,
    last_in: HashMap<String, u64>,
}

struct StoreQueue {
    /// The path of the under-store. The empty string stands for the root.
    top: String,
    /// Each change with the time at which it was queued, unless an earlier process did that.
    waiting: BTreeMap<u64, (Entry, Option<Instant>)>,
    /// A call waits for the changes up to this number.
    awaited: u64,
    begun: u64,
    /// It is 1 after a failure and doubles with each success, so that a change that keeps failing wastes no others.
    run_length: usize,
    phase: Phase,
    /// When the last run began.
    ran_at: Option<Instant>,
    failure: Option<(Error, Instant)>,
    /// Why the current run has last waited for longer than [`WAIT_MAX`], and for how long.
    wait: Option<(Error, Duration)>,
    /// The last error, and the number of the last change that it has delayed. The mount may have lost its write lease
    /// meanwhile, so the store counts as stuck until that change is sent.
    delay: Option<(Failure, u64)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Idle,
    Sending,
    PausedUntil(Instant),
}

/// A path and the directories above it, upwards.
pub(super) fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    successors(Some(path), |path| Some(path.rsplit_once('/')?.0))
}

impl Schedule {
    /// Makes a store for each of these paths, and for the root. There must be no changes.
    pub(super) fn set_stores(&mut self, paths: &[String]) {
        let mut tops: Vec<_> =
            paths.iter().map(|path| path.trim_end_matches('/')).filter(|top| !top.is_empty()).collect();
        tops.sort_by_key(|top| core::cmp::Reverse(top.len()));
        let store = |top: &str| StoreQueue {
            top: top.to_owned(),
            waiting: BTreeMap::new(),
            awaited: 0,
            begun: 0,
            run_length: RUN_CHANGES_MAX,
            phase: Phase::Idle,
            ran_at: None,
            failure: None,
            wait: None,
            delay: None,
        };
        self.stores = tops.into_iter().chain([""]).map(store).collect();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.stores.iter().all(|store| store.waiting.is_empty() && store.phase != Phase::Sending)
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.stores.iter().flat_map(|store| store.waiting.values()).map(|(entry, _)| entry)
    }

    pub(super) fn next_number(&self) -> u64 {
        self.last + 1
    }

    pub(super) fn has_room_for(&self, length: u64) -> bool {
        self.bytes.saturating_add(length) <= BYTES_MAX
    }

    /// Appends a change. Returns whether its store was empty.
    pub(super) fn push(&mut self, entry: Entry, now: Option<Instant>) -> bool {
        self.last = entry.number;
        self.bytes += entry.bytes();
        self.last_at.insert(entry.path.clone(), entry.number);
        self.last_in.insert(split(&entry.path).0.to_owned(), entry.number);
        let store = self.store_mut(&entry.path);
        if now.is_none() {
            store.begun = entry.number;
        }
        store.waiting.insert(entry.number, (entry, now));
        store.waiting.len() == 1
    }

    /// Replaces the change with the same number. Its path may differ only if it is the newest of its directory.
    pub(super) fn update(&mut self, entry: Entry) {
        let number = entry.number;
        let path = entry.path.clone();
        let store = self.store_mut(&path);
        let Some((old, _)) = store.waiting.get_mut(&number) else { return };
        let old = core::mem::replace(old, entry).path;
        if old != path {
            match store.waiting.values().rfind(|(earlier, _)| earlier.path == old).map(|(earlier, _)| earlier.number) {
                Some(earlier) => self.last_at.insert(old, earlier),
                None => self.last_at.remove(&old),
            };
            self.last_at.insert(path, number);
        }
    }

    pub(super) fn remove(&mut self, entry: &Entry) {
        self.store_mut(&entry.path).waiting.remove(&entry.number);
        self.bytes -= entry.bytes();
        for (last, path) in [(&mut self.last_at, &*entry.path), (&mut self.last_in, split(&entry.path).0)] {
            if last.get(path) == Some(&entry.number) {
                last.remove(path);
            }
        }
    }

    /// The newest change in the store of a path, unless its sending has begun.
    pub(super) fn unsent_newest(&self, path: &str) -> Option<&Entry> {
        let store = &self.stores[self.store_of(path)];
        store.waiting.values().next_back().map(|(entry, _)| entry).filter(|entry| self.is_unsent(entry))
    }

    pub(super) fn is_unsent(&self, entry: &Entry) -> bool {
        entry.number > self.stores[self.store_of(&entry.path)].begun
    }

    /// The newest change of a path, if it is the file with this tag.
    pub(super) fn file_at(&self, path: &str, tag: u64) -> Option<(&Entry, &QueuedFile)> {
        let (entry, _) = self.stores[self.store_of(path)].waiting.get(self.last_at.get(path)?)?;
        Some((entry, entry.file().filter(|file| file.tag == tag)?))
    }

    pub(super) fn awaited(&self, path: &str, reach: Reach) -> Awaited {
        if self.is_empty() {
            return Vec::new();
        }
        let path = path.trim_end_matches('/');
        let own = self.store_of(path);
        let last_of = |(index, store): (usize, &StoreQueue)| {
            let last = match reach {
                Reach::Stores if index == own || is_at_or_below(&store.top, path) => store.waiting.keys().next_back(),
                Reach::Path if index == own => {
                    ancestors(path).flat_map(|path| self.last_at.get(path)).chain(self.last_in.get(path)).max()
                }
                Reach::Room if index == own && store.waiting.len() >= CHANGES_MAX => {
                    store.waiting.keys().nth(RUN_CHANGES_MAX - 1)
                }
                _ => None,
            };
            Some((index, *last?))
        };
        self.stores.iter().enumerate().filter_map(last_of).collect()
    }

    pub(super) fn hasten(&mut self, awaited: &Awaited) {
        for (index, number) in awaited {
            self.stores.get_mut(*index).into_iter().for_each(|store| store.awaited = store.awaited.max(*number));
        }
    }

    pub(super) fn has_sent(&self, awaited: &Awaited) -> bool {
        let first_of = |index: usize| self.stores.get(index)?.waiting.keys().next();
        awaited.iter().all(|(index, number)| first_of(*index).is_none_or(|first| number < first))
    }

    pub(super) fn oldest_failure(&self, is_chosen: impl Fn(usize) -> bool) -> Option<(Error, Instant)> {
        let chosen = self.stores.iter().enumerate().filter(|(index, _)| is_chosen(*index));
        chosen.filter_map(|(_, store)| store.failure.clone()).min_by_key(|(_, since)| *since)
    }

    /// The denial with which a run that has begun since this time has left an awaited change in the queue.
    pub(super) fn denial_since(&self, awaited: &Awaited, since: Instant) -> Option<Error> {
        awaited.iter().find_map(|(index, number)| {
            let store = self.stores.get(*index)?;
            store.waiting.range(..=number).next()?;
            let (error, _) = store.failure.as_ref()?;
            (is_denial(error.status()) && store.phase != Phase::Sending && store.ran_at? >= since)
                .then(|| error.clone())
        })
    }

    /// The directories between a path and the top of its store, upwards.
    pub(super) fn directories_of<'a>(&self, path: &'a str) -> impl Iterator<Item = &'a str> + use<'a> {
        let top_bytes = self.stores[self.store_of(path)].top.len();
        ancestors(path).skip(1).take_while(move |directory| directory.len() > top_bytes)
    }

    /// The failure or the wait that has kept changes from being sent for the longest time, and that time.
    pub(super) fn longest_delay(&self, now: Instant) -> Option<(Error, Duration)> {
        let failure = self.oldest_failure(|_| true).map(|(error, since)| (error, now.saturating_duration_since(since)));
        self.stores.iter().filter_map(|store| store.wait.clone()).chain(failure).max_by_key(|(_, lasted)| *lasted)
    }

    pub(super) fn note_wait(&mut self, store: usize, reason: Error, waited: Duration) {
        if waited >= WAIT_MAX {
            self.stores[store].delay = Some((Failure::new(reason.status(), reason.to_string()), self.last));
            self.stores[store].wait = Some((reason, waited));
        }
    }

    pub(super) fn stuck_queues(&self) -> Vec<StuckQueue> {
        let stuck = |store: &StoreQueue| {
            let (failure, last) = store.delay.as_ref()?;
            store.waiting.range(..=last).next()?;
            let paths = store.waiting.values().map(|(entry, _)| entry.path.as_str());
            let top = paths.reduce(|top, path| ancestors(top).find(|top| is_at_or_below(path, top)).unwrap_or(""))?;
            Some(StuckQueue { top: top.to_owned(), changes: store.waiting.len() as u64, failure: failure.clone() })
        };
        self.stores.iter().filter_map(stuck).collect()
    }

    /// Begins the runs that are due, and returns the time until the next one is.
    pub(super) fn next_runs(&mut self, now: Instant) -> (Vec<Run>, Option<Duration>) {
        let mut runs = Vec::new();
        let mut rests = Vec::new();
        for (index, store) in self.stores.iter_mut().enumerate() {
            match store.rest(now) {
                Some(Duration::ZERO) => runs.push(store.begin_run(index, now)),
                rest => rests.extend(rest),
            }
        }
        (runs, rests.into_iter().min())
    }

    /// Ends the run of a store, with the error of its first change that stays in the queue.
    pub(super) fn end_run(&mut self, store: usize, result: Result<(), Error>, has_progressed: bool, now: Instant) {
        let store = &mut self.stores[store];
        if let Some(error) = result.as_ref().err().or(store.failure.as_ref().map(|(error, _)| error)) {
            store.delay = Some((Failure::new(error.status(), error.to_string()), self.last));
        }
        let began_to_wait = store.wait.take().and_then(|(_, waited)| now.checked_sub(waited));
        let since = store.failure.take().map(|(_, since)| since).or(began_to_wait);
        let since = since.filter(|_| !has_progressed).unwrap_or(now);
        store.failure = result.err().filter(|_| !store.waiting.is_empty()).map(|error| (error, since));
        (store.phase, store.run_length) = match store.failure {
            None => (Phase::Idle, RUN_CHANGES_MAX.min(2 * store.run_length)),
            Some(_) => (Phase::PausedUntil(now + ((now - since) / 4).clamp(PAUSE_MIN, PAUSE_MAX)), 1),
        };
    }

    fn store_of(&self, path: &str) -> usize {
        let is_above = |store: &StoreQueue| store.top.is_empty() || is_at_or_below(path, &store.top);
        self.stores.iter().position(is_above).expect("the root has a store")
    }

    fn store_mut(&mut self, path: &str) -> &mut StoreQueue {
        let index = self.store_of(path);
        &mut self.stores[index]
    }
}

impl StoreQueue {
    /// The time until the next run is due, if there will be one.
    fn rest(&self, now: Instant) -> Option<Duration> {
        let (first, joined) = self.waiting.values().next()?;
        let (_, newest) = self.waiting.values().next_back()?;
        let due = match (self.phase, joined.zip(*newest)) {
            (Phase::Sending, _) => return None,
            (Phase::PausedUntil(end), _) => end,
            (Phase::Idle, Some((joined, newest))) if first.number > self.awaited => {
                (newest + REST).min(joined + DELAY_MAX)
            }
            (Phase::Idle, _) => now,
        };
        Some(due.saturating_duration_since(now))
    }

    fn begin_run(&mut self, index: usize, now: Instant) -> Run {
        let is_delete = |entry: &Entry| matches!(entry.change, QueuedChange::Delete(_));
        let mut entries: Vec<Entry> = Vec::new();
        let mut with_attributes = HashSet::new();
        let mut bytes = 0;
        for (entry, _) in self.waiting.values().take(self.run_length) {
            bytes += entry.bytes();
            let sets_attributes = matches!(entry.change, QueuedChange::SetAttributes(_));
            // A new entry must not overtake the attributes of its directories, which may give the right to make it. And
            // a job's output must not be deleted before its marker.
            let ends_run = |last: &Entry| {
                is_delete(last) != is_delete(entry)
                    || bytes > RUN_BYTES_MAX
                    || !sets_attributes && ancestors(&entry.path).any(|path| with_attributes.contains(path))
                    || is_delete(last) && last.path.ends_with(SUCCESS_MARKER)
            };
            if entries.last().is_some_and(ends_run) {
                break;
            }
            with_attributes.extend(sets_attributes.then_some(&*entry.path));
            entries.push(entry.clone());
        }
        let begun = self.begun;
        self.begun = entries.last().map_or(begun, |last| begun.max(last.number));
        (self.phase, self.ran_at) = (Phase::Sending, Some(now));
        Run { store: index, entries, begun, failure: self.failure.clone().map(|(error, since)| (error, now - since)) }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::{Attributes, Status};

    const LENGTH: u64 = 100;

    /// Queues changes like `f/a/file`: `f` for a file, `d` for a directory, `s` for attributes, and `-` for a delete.
    fn queued(changes: &str, now: Instant) -> Schedule {
        let mut schedule = Schedule::default();
        schedule.set_stores(&["/".into(), "/a".into(), "/b".into()]);
        changes.split(' ').for_each(|change| push(&mut schedule, change, now));
        schedule
    }

    fn push(schedule: &mut Schedule, change: &str, now: Instant) {
        let (kind, path) = change.split_at(1);
        let change = match kind {
            "f" => QueuedChange::Put(QueuedFile {
                tag: 0,
                draft: 0,
                length: LENGTH,
                attributes: Attributes::default(),
                crc: 0,
                write: None,
                kept_at: None,
            }),
            "d" => QueuedChange::Mkdir(Attributes::default()),
            "s" => QueuedChange::SetAttributes(Attributes::default()),
            _ => QueuedChange::Delete(None),
        };
        schedule.push(
            Entry { number: schedule.next_number(), path: path.to_owned(), change, parents: Vec::new() },
            Some(now),
        );
    }

    /// Sends all that is due, and returns the numbers of each run's changes.
    fn send(schedule: &mut Schedule, now: Instant) -> Vec<Vec<u64>> {
        let mut sent = Vec::new();
        while let Some(runs) = Some(schedule.next_runs(now).0).filter(|runs| !runs.is_empty()) {
            for run in runs {
                run.entries.iter().for_each(|entry| schedule.remove(entry));
                schedule.end_run(run.store, Ok(()), true, now);
                sent.push(run.entries.iter().map(|entry| entry.number).collect());
            }
        }
        sent
    }

    #[test]
    fn changes_rest_and_then_leave_in_runs_that_may_be_sent_together() {
        let now = Instant::now();
        let mut schedule = queued("d/a/d f/a/d/1 s/a/d f/a/2 f/a/d/3 -/a/_SUCCESS -/a/old -/a/e", now);
        let last = |path| schedule.awaited(path, Reach::Path).first().map(|(_, number)| *number);
        assert_eq!(
            ["/a/2", "/a/d/1", "/a/d", "/a", "/a/other", "/"].map(last),
            [Some(4), Some(3), Some(5), Some(8), None, None]
        );
        assert_eq!(schedule.next_runs(now).1, Some(REST));
        let awaited = schedule.awaited("/a/d", Reach::Path);
        schedule.hasten(&awaited);
        assert_eq!(send(&mut schedule, now), [vec![1, 2, 3, 4], vec![5]]);
        assert!(schedule.has_sent(&awaited) && !schedule.is_empty());
        assert_eq!(send(&mut schedule, now + REST), [vec![6], vec![7, 8]]);
    }

    #[test]
    fn a_burst_delays_its_changes_up_to_a_limit_and_their_bytes_count_until_they_leave() {
        let now = Instant::now();
        let later = now + DELAY_MAX - REST / 2;
        let mut schedule = queued("f/a/1", now);
        push(&mut schedule, "f/a/2", later);
        assert_eq!(schedule.next_runs(later).1, Some(REST / 2));
        assert_eq!([0, 1].map(|more| schedule.has_room_for(BYTES_MAX - 2 * LENGTH + more)), [true, false]);
        assert_eq!(send(&mut schedule, now + DELAY_MAX), [[1, 2]]);
        assert!(schedule.has_room_for(BYTES_MAX));
    }

    #[test]
    fn a_full_queue_makes_room_by_one_run() {
        let now = Instant::now();
        let mut schedule = queued(&["f/a/1"; CHANGES_MAX - 1].join(" "), now);
        assert!(schedule.awaited("/a/1", Reach::Room).is_empty());
        push(&mut schedule, "f/a/1", now);
        assert!(schedule.awaited("/b/1", Reach::Room).is_empty());
        schedule.hasten(&schedule.awaited("/a/1", Reach::Room));
        assert_eq!(send(&mut schedule, now).concat().len(), RUN_CHANGES_MAX);
    }

    #[test]
    fn a_store_is_stuck_until_the_changes_that_a_failure_has_delayed_are_sent() {
        let now = Instant::now();
        let mut schedule = queued("f/a/d/1 f/a/d/e/2 f/a/d/e/3", now);
        let stuck = |schedule: &Schedule| {
            Vec::from_iter(schedule.stuck_queues().into_iter().map(|queue| (queue.top, queue.changes)))
        };
        assert_eq!(stuck(&schedule), []);
        let failed = schedule.next_runs(now + REST).0.remove(0);
        schedule.end_run(failed.store, Err(Error::new(Status::NoSpace, "full")), false, now + REST);
        push(&mut schedule, "f/b/1", now);
        assert_eq!(stuck(&schedule), [("/a/d".to_owned(), 3)]);

        schedule.remove(&failed.entries[0]);
        schedule.end_run(failed.store, Ok(()), true, now + REST);
        assert_eq!(stuck(&schedule), [("/a/d/e".to_owned(), 2)]);
        send(&mut schedule, now + REST);
        push(&mut schedule, "f/a/4", now);
        assert_eq!(stuck(&schedule), []);
    }

    #[test]
    fn a_long_wait_within_a_run_counts_as_a_failure() {
        let now = Instant::now();
        let mut schedule = queued("f/a/1", now);
        let full = || Error::new(Status::Busy, "full");
        let lasted = |schedule: &Schedule, now| schedule.longest_delay(now).map(|(_, lasted)| lasted);
        let (run, later) = (schedule.next_runs(now + REST).0.remove(0), now + 9 * WAIT_MAX);
        schedule.note_wait(run.store, full(), WAIT_MAX / 2);
        assert_eq!((lasted(&schedule, later), schedule.stuck_queues().len()), (None, 0));

        schedule.note_wait(run.store, full(), WAIT_MAX);
        assert_eq!(schedule.stuck_queues().len(), 1);
        assert_eq!(lasted(&schedule, later), Some(WAIT_MAX), "the run may have gone on since");
        schedule.end_run(run.store, Err(full()), false, later);
        assert_eq!(lasted(&schedule, later + WAIT_MAX), Some(2 * WAIT_MAX));
    }

    #[test]
    fn a_failing_store_delays_no_other_and_is_retried_with_one_change() {
        let now = Instant::now();
        let mut schedule = queued("-/a/1 -/a/2 -/a/3 -/a/4", now);
        let failed = schedule.next_runs(now + REST).0.remove(0).store;
        schedule.end_run(failed, Err(Error::new(Status::Unavailable, "down")), false, now + REST);
        push(&mut schedule, "f/b/1", now);
        let healthy = schedule.awaited("/b/2", Reach::Stores);
        assert_eq!(send(&mut schedule, now + REST), [[5]]);
        assert!(schedule.has_sent(&healthy) && !schedule.has_sent(&schedule.awaited("/", Reach::Stores)));
        assert_eq!(send(&mut schedule, now + REST + PAUSE_MIN), [vec![1], vec![2, 3], vec![4]]);
    }

    #[test]
    fn only_the_newest_file_is_renamed_and_only_before_it_is_sent() {
        let now = Instant::now();
        let mut schedule = queued("-/a/old f/a/old", now);
        let renamed = Entry { path: "/a/new".into(), ..schedule.unsent_newest("/a/new").unwrap().clone() };
        schedule.update(renamed);
        assert_eq!(["/a/old", "/a/new"].map(|path| schedule.awaited(path, Reach::Path)[0].1), [1, 2]);
        schedule.hasten(&schedule.awaited("/a/old", Reach::Path));
        send(&mut schedule, now);
        assert_eq!(schedule.next_runs(now + REST).0[0].entries[0].path, "/a/new");
        assert!(schedule.unsent_newest("/a/new").is_none());
    }
}
