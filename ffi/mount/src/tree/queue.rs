//! The write-back queue of a mount: changes that were acknowledged to programs, but not yet sent to the master. Queuing
//! requires a write lease, which lets this mount change some directory trees locally. The diagram shows the states of
//! that lease. This module reads no clock and does no I/O.
//!
//! ```text
//!            a first tree          recalled, lost or idle           all is sent
//!  None ─────────────────▶ Held ─────────────────────────▶ Returning ──────────▶ None
//! ```
//!
//! Invariants:
//! - A change is queued only while the lease is held, and only within a leased tree. So without a lease the queue is
//!   empty.
//! - Changes are sent in the order in which they were queued.
//! - The cached names of a directory include every entry that exists once the queue is applied. They may also include
//!   names that are gone.

use super::NodeId;
use citius_client::{Attributes, FileKey};
use citius_wire::{LeaseStanding, WRITE_LEASE_TERM, WRITE_LEASE_TREES_MAX, WriteLeaseStep, is_at_or_below};
use core::iter::successors;
use core::time::Duration;
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::{HashMap, HashSet, VecDeque};
use std::time::Instant;

/// Queued changes are sent after this long without a new change, so that sending does not compete with a burst of
/// changes for the CPU. The write lease is returned once it has been unused for this long and the queue is empty.
const REST: Duration = Duration::from_secs(1);
/// The longest that a queued change is held back while new changes keep arriving. It equals ext4's commit interval.
const DELAY_MAX: Duration = Duration::from_secs(5);
/// The limit on the total length of queued files. It bounds the wait of another host that needs these paths, because
/// the queue must be flushed first. A file that does not fit is streamed to the cluster while it is written.
const BYTES_MAX: u64 = 2 << 30;
/// The most changes in the write-back queue; further calls wait for room. Each queued file uses a file descriptor, and
/// another host that recalls the lease must wait until all are sent.
const CHANGES_MAX: u64 = 4096;
/// The most files in a *run*, a group of queued files that are sent to the workers in parallel.
const RUN_MAX: usize = 32;
/// How long the cached names of a directory are trusted. They must expire, because the mount is not told about changes
/// that are made directly in the under-store.
const KNOWN_FOR: Duration = Duration::from_secs(30);
/// How long write-back stays off for a directory after its lease was refused or recalled.
const PAUSE: Duration = Duration::from_secs(10);

/// A change in the write-back queue: acknowledged to the program, but not yet sent to the master.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub(super) struct Queued {
    /// The sequence number of the change. It keeps growing across the server processes of a mount.
    pub(super) number: u64,
    pub(super) path: String,
    pub(super) change: Change,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub(super) enum Change {
    /// Publishes the buffered content of a new file. It is skipped unless the node is still [queued](Stage::Queued).
    Publish(NodeId),
    Mkdir(Attributes),
    /// Deletes the given version of a file, or a directory if the version is `None`.
    Delete(Option<FileKey>),
    /// Sets the attributes of a directory.
    SetAttributes(Attributes),
}

/// The state of an open file with respect to the write-back queue.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Stage {
    /// The file does not use the queue. Its changes go to the cluster directly.
    #[default]
    Direct,
    /// The file is new and unknown to the master. Only the write lease keeps other hosts from taking its name.
    Unannounced,
    /// The file is closed and waits in the queue. Its queue entry counts as an open handle.
    Queued,
}

/// The step that is needed next before changes in a directory can be queued.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Need {
    Nothing,
    Listing,
    /// A write lease must first be taken, or extended to the directory. The fields are the lease's number and the
    /// request to send to the master.
    Lease(u64, WriteLeaseStep),
    /// Changes in the directory cannot be queued now.
    Impossible,
}

#[derive(Default)]
enum Lease {
    #[default]
    None,
    Held(Held),
    Returning,
}

struct Held {
    /// The top directories of the leased trees. The empty string stands for the root.
    tops: Vec<String>,
    valid_until: Instant,
    used_at: Instant,
    known: HashMap<String, Directory>,
}

struct Directory {
    /// The names in the directory, or `None` if there are too many to cache.
    names: Option<HashSet<String>>,
    /// Whether the directory was created under this lease, so that no other host has seen it.
    is_new: bool,
    until: Instant,
}

struct Waiting {
    queued: Queued,
    /// The offset at which this change is saved in the mount's state file, so that it survives a server restart.
    slot: usize,
    /// When the change was queued. `None` if the previous process queued it.
    joined: Option<Instant>,
    /// The length of the file that this change publishes. It counts against [`BYTES_MAX`].
    bytes: u64,
}

/// The write-back queue and its write lease. All times come from `Runtime::lease_time`, which keeps running while the
/// machine is suspended.
#[derive(Default)]
pub(super) struct Queue {
    waiting: VecDeque<Waiting>,
    /// The total length of the queued files.
    bytes: u64,
    /// The sequence number of the newest change.
    last: u64,
    /// The number of the first change inherited from the previous process, or 0 if there is none.
    first_inherited: u64,
    /// A call is waiting for the changes up to this number, so they are sent without delay.
    awaited: u64,
    /// Sending has begun for the changes up to this number, so the cluster may know them.
    begun: u64,
    /// The sequence number of the newest queued change to each path. `last_in` maps each directory to the newest change
    /// among its entries.
    last_at: HashMap<String, u64>,
    last_in: HashMap<String, u64>,
    lease: Lease,
    lease_number: u64,
    /// Whether write-back has ended, so that no new lease is requested.
    is_closed: bool,
    paused_until: HashMap<String, Instant>,
}

fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

fn trim(directory: &str) -> &str {
    directory.trim_end_matches('/')
}

impl Queue {
    /// Rebuilds the queue after a server restart. The new process must first send the changes that the previous one
    /// saved, and then return the previous write lease.
    pub(super) fn inherited(mut saved: Vec<(usize, Queued)>) -> Self {
        saved.sort_by_key(|(_, queued)| queued.number);
        let first_inherited = saved.first().map_or(0, |(_, queued)| queued.number);
        let mut queue = Self { first_inherited, lease: Lease::Returning, ..Self::default() };
        saved.into_iter().for_each(|(slot, queued)| queue.append(Waiting { queued, slot, joined: None, bytes: 0 }));
        queue
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// The sequence number of the newest change.
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// If the queue is full, returns the sequence number of the last change that must be sent to make room. Otherwise
    /// returns 0. The number is rounded up to a multiple of `RUN_MAX`, so that room is freed in batches.
    pub(super) fn last_without_room(&self) -> u64 {
        (self.last + 1).saturating_sub(CHANGES_MAX).next_multiple_of(RUN_MAX as u64)
    }

    /// Whether a file of this length fits into the queue.
    pub(super) fn has_room_for(&self, length: u64) -> bool {
        self.bytes.saturating_add(length) <= BYTES_MAX
    }

    /// Returns the sequence number of the newest queued change that affects a path, or 0. That change must be sent
    /// before the master is asked about the path.
    pub(super) fn last_touching(&self, path: &str) -> u64 {
        let own = (!self.is_empty()).then(|| trim(path));
        let on_the_way = successors(own, |path| Some(path.rsplit_once('/')?.0)).flat_map(|path| self.last_at.get(path));
        on_the_way.chain(own.and_then(|path| self.last_in.get(path))).copied().max().unwrap_or(0)
    }

    /// Whether all changes up to this sequence number have been sent.
    pub(super) fn has_sent(&self, number: u64) -> bool {
        self.waiting.front().is_none_or(|first| number < first.queued.number)
    }

    /// Makes the changes up to `number` due for sending at once.
    pub(super) fn hasten(&mut self, number: u64) {
        self.awaited = self.awaited.max(number);
    }

    /// Appends a change to the queue. It must have the next sequence number, be saved in `slot` already, and have a
    /// path that the lease [covers](Queue::covers). `bytes` is the length of the file that it publishes.
    pub(super) fn push(&mut self, queued: Queued, slot: usize, bytes: u64, now: Instant) {
        let Lease::Held(held) = &mut self.lease else { unreachable!("the path is covered") };
        held.used_at = now;
        match queued.change {
            Change::Mkdir(_) => {
                let new = Directory { names: Some(HashSet::new()), is_new: true, until: now + KNOWN_FOR };
                held.known.insert(queued.path.clone(), new);
            }
            Change::Delete(_) => {
                held.known.remove(&queued.path);
                self.forget_name(&queued.path);
            }
            Change::Publish(_) | Change::SetAttributes(_) => {}
        }
        self.append(Waiting { queued, slot, joined: Some(now), bytes });
    }

    fn append(&mut self, waiting: Waiting) {
        let Queued { number, path, .. } = &waiting.queued;
        self.last = *number;
        self.bytes += waiting.bytes;
        self.last_at.insert(path.clone(), *number);
        self.last_in.insert(split(path).0.to_owned(), *number);
        self.waiting.push_back(waiting);
    }

    /// Returns the next changes to send: a single change, or a batch of files. If no change is due yet, returns `Err`
    /// with the time to wait, or `Err(None)` if the queue is empty.
    pub(super) fn next_run(&mut self, now: Instant) -> Result<Vec<Queued>, Option<Duration>> {
        let newest = self.waiting.back().and_then(|waiting| waiting.joined);
        let rest = |waiting: &Waiting| match waiting.joined.zip(newest) {
            Some((joined, newest)) if waiting.queued.number > self.awaited => {
                (newest + REST).min(joined + DELAY_MAX).saturating_duration_since(now)
            }
            _ => Duration::ZERO,
        };
        let first = self.waiting.front().ok_or(None)?;
        if !rest(first).is_zero() {
            return Err(Some(rest(first)));
        }
        let is_due_file =
            |waiting: &&Waiting| matches!(waiting.queued.change, Change::Publish(_)) && rest(waiting).is_zero();
        let count = self.waiting.iter().take(RUN_MAX).take_while(is_due_file).count().max(1);
        self.begun = self.waiting[count - 1].queued.number;
        Ok(self.waiting.iter().take(count).map(|waiting| waiting.queued.clone()).collect())
    }

    /// Whether a queued file can be renamed within the queue. It must be the newest change, and sending must not have
    /// begun. The cluster then never sees the old name, and the rename overtakes no other change.
    pub(super) fn can_rename(&self, id: NodeId) -> bool {
        self.waiting.back().is_some_and(|Waiting { queued, .. }| {
            matches!(queued.change, Change::Publish(file) if file == id) && queued.number > self.begun
        })
    }

    /// Renames the most recently queued file to an [unused](Queue::is_free) name in its directory. Returns the updated
    /// change and its slot in the state file, where the caller must save it again.
    pub(super) fn rename_newest(&mut self, path: &str) -> (Queued, usize) {
        let mut newest = self.waiting.pop_back().expect("it can be renamed");
        let old = core::mem::replace(&mut newest.queued.path, path.to_owned());
        self.forget_name(&old);
        self.note_name(path);
        match self.waiting.iter().rfind(|earlier| earlier.queued.path == old) {
            Some(earlier) => self.last_at.insert(old, earlier.queued.number),
            None => self.last_at.remove(&old),
        };
        self.last_at.insert(path.to_owned(), newest.queued.number);
        let renamed = (newest.queued.clone(), newest.slot);
        self.waiting.push_back(newest);
        renamed
    }

    /// Cancels the queued attribute changes of a directory. This is called when a queued mkdir finds that another host
    /// has already created the directory, so that the attributes which that host set are not overwritten.
    pub(super) fn spare_attributes(&mut self, path: &str) {
        for Waiting { queued, .. } in self.waiting.iter_mut().filter(|waiting| waiting.queued.path == path) {
            if let Change::SetAttributes(attributes) = &mut queued.change {
                *attributes = Attributes::default();
            }
        }
    }

    /// Whether the previous server process may have sent this change before it died. Changes take effect in order, so
    /// this is possible only for the oldest change that this process inherited.
    pub(super) fn may_have_sent(&self, number: u64) -> bool {
        number == self.first_inherited
    }

    /// Removes the oldest change after it was sent, and returns its slot in the state file.
    pub(super) fn finish_first(&mut self) -> usize {
        let Waiting { queued, slot, bytes, .. } = self.waiting.pop_front().expect("it is being sent");
        self.bytes -= bytes;
        for (last, path) in [(&mut self.last_at, &*queued.path), (&mut self.last_in, split(&queued.path).0)] {
            if last.get(path) == Some(&queued.number) {
                last.remove(path);
            }
        }
        slot
    }

    /// Whether the lease covers a path, so that a change of the path can be queued.
    pub(super) fn covers(&self, path: &str, now: Instant) -> bool {
        self.held(now).is_some_and(|held| held.tops.iter().any(|top| is_at_or_below(trim(path), top)))
    }

    pub(super) fn need_of(&self, directory: &str, now: Instant) -> Need {
        let is_paused = self.paused_until.get(trim(directory)).is_some_and(|until| now < *until);
        match &self.lease {
            _ if self.is_closed => Need::Impossible,
            _ if self.known(directory, now).is_some() => Need::Nothing,
            _ if self.covers(directory, now) => Need::Listing,
            Lease::None if !is_paused => Need::Lease(self.lease_number + 1, WriteLeaseStep::Take(directory.to_owned())),
            Lease::Held(held) if !is_paused && now < held.valid_until && held.tops.len() < WRITE_LEASE_TREES_MAX => {
                Need::Lease(self.lease_number, WriteLeaseStep::Extend(directory.to_owned()))
            }
            _ => Need::Impossible,
        }
    }

    /// Records the master's answer to a request for a write lease on a subtree. `sent` is the time of the request.
    pub(super) fn note_answer(&mut self, (number, step): (u64, &WriteLeaseStep), is_granted: bool, sent: Instant) {
        let top = trim(step.path().unwrap_or_default()).to_owned();
        match (&mut self.lease, step) {
            (Lease::None, WriteLeaseStep::Take(_)) if is_granted => {
                let valid_until = sent + WRITE_LEASE_TERM;
                self.lease = Lease::Held(Held { tops: vec![top], valid_until, used_at: sent, known: HashMap::new() });
            }
            (Lease::Held(held), _) if is_granted && number == self.lease_number => held.tops.push(top),
            _ if is_granted => {}
            _ => self.pause([top], sent),
        }
        // Never reuse a lease number, even if the request failed. The master may have granted the lease although its
        // reply was lost.
        self.lease_number = self.lease_number.max(number);
    }

    /// Records the master's answer to a poll, which renews the write lease or reports its end. `sent` is the time of
    /// the request.
    pub(super) fn note_poll(&mut self, standing: LeaseStanding, sent: Instant, now: Instant) {
        let is_empty = self.is_empty();
        let Lease::Held(held) = &mut self.lease else { return };
        held.valid_until = sent + WRITE_LEASE_TERM;
        held.known.retain(|_, directory| now < directory.until);
        if standing == LeaseStanding::Recalled {
            let tops = core::mem::take(&mut held.tops);
            self.pause(tops, now);
            self.begin_return();
        } else if standing == LeaseStanding::Ended || is_empty && now >= held.used_at + REST {
            self.begin_return();
        }
    }

    fn pause(&mut self, tops: impl IntoIterator<Item = String>, now: Instant) {
        self.paused_until.retain(|_, until| now < *until);
        self.paused_until.extend(tops.into_iter().map(|top| (top, now + PAUSE)));
    }

    pub(super) fn close(&mut self) {
        self.is_closed = true;
        self.begin_return();
    }

    fn begin_return(&mut self) {
        if let Lease::Held(_) = self.lease {
            self.lease = Lease::Returning;
        }
    }

    pub(super) fn is_returning(&self) -> bool {
        matches!(self.lease, Lease::Returning)
    }

    /// Returns the number of the current write lease, or `None` if there is none or it has been given back.
    pub(super) fn lease_number(&self) -> Option<u64> {
        (!matches!(self.lease, Lease::None)).then_some(self.lease_number)
    }

    pub(super) fn end_lease(&mut self) {
        assert!(self.is_returning() && self.is_empty());
        self.lease = Lease::None;
    }

    /// Records a use of the write lease, so that it is not returned to the master as idle.
    pub(super) fn note_use(&mut self, now: Instant) {
        if let Lease::Held(held) = &mut self.lease {
            held.used_at = now;
        }
    }

    /// Caches the names from a directory listing, if the write lease with this number is still held. `began` is the
    /// time at which the listing started.
    pub(super) fn note_listing(
        &mut self,
        number: u64,
        directory: &str,
        names: Option<HashSet<String>>,
        began: Instant,
    ) {
        if let Lease::Held(held) = &mut self.lease
            && number == self.lease_number
        {
            held.known.insert(trim(directory).to_owned(), Directory { names, is_new: false, until: began + KNOWN_FOR });
        }
    }

    /// Marks a name as taken, by adding it to the cached listing of its directory. Call this before anything may be
    /// created at the path.
    pub(super) fn note_name(&mut self, path: &str) {
        self.names_beside(path).map(|names| names.insert(split(path).1.to_owned()));
    }

    fn forget_name(&mut self, path: &str) {
        self.names_beside(path).map(|names| names.remove(split(path).1));
    }

    fn names_beside(&mut self, path: &str) -> Option<&mut HashSet<String>> {
        let Lease::Held(held) = &mut self.lease else { return None };
        held.known.get_mut(split(path).0)?.names.as_mut()
    }

    /// Forgets the cached names at and below `top`. Call this before a directory moves to or from that path.
    pub(super) fn forget_tree(&mut self, top: &str) {
        if let Lease::Held(held) = &mut self.lease {
            held.known.retain(|directory, _| !is_at_or_below(directory, top));
        }
    }

    /// Whether the cached directory listing shows that a path does not exist.
    pub(super) fn is_free(&self, path: &str, now: Instant) -> bool {
        let (directory, name) = split(path);
        self.known(directory, now).and_then(|known| known.names.as_ref()).is_some_and(|names| !names.contains(name))
    }

    pub(super) fn is_empty_directory(&self, path: &str, now: Instant) -> bool {
        self.known(path, now).and_then(|known| known.names.as_ref()).is_some_and(HashSet::is_empty)
    }

    pub(super) fn is_new_directory(&self, path: &str, now: Instant) -> bool {
        self.known(path, now).is_some_and(|known| known.is_new)
    }

    /// Whether a cached directory has queued changes that the master does not know yet.
    pub(super) fn is_ahead_at(&self, directory: &str, now: Instant) -> bool {
        self.known(directory, now).is_some() && self.last_touching(directory) > 0
    }

    fn held(&self, now: Instant) -> Option<&Held> {
        if let Lease::Held(held) = &self.lease { Some(held).filter(|held| now < held.valid_until) } else { None }
    }

    fn known(&self, directory: &str, now: Instant) -> Option<&Directory> {
        self.held(now)?.known.get(trim(directory)).filter(|known| now < known.until)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const LENGTH: u64 = 100;

    /// A queue with a lease on `/a`, which contains the file `old`.
    fn leased(now: Instant) -> Queue {
        let mut queue = Queue::default();
        let Need::Lease(number, step) = queue.need_of("/a", now) else { panic!("it has no lease") };
        queue.note_answer((number, &step), true, now);
        assert_eq!(queue.need_of("/a", now), Need::Listing);
        queue.note_listing(number, "/a", Some(["old".to_owned()].into()), now);
        queue
    }

    fn push(queue: &mut Queue, path: &str, change: Change, now: Instant) {
        queue.note_name(path);
        queue.push(Queued { number: queue.last() + 1, path: path.to_owned(), change }, 0, LENGTH, now);
    }

    #[test]
    fn changes_rest_and_then_leave_in_order_with_runs_of_files() {
        let now = Instant::now();
        let mut queue = leased(now);
        push(&mut queue, "/a/d", Change::Mkdir(Attributes::default()), now);
        ["/a/d/1", "/a/d/2"].iter().for_each(|path| push(&mut queue, path, Change::Publish(NodeId(3)), now));
        push(&mut queue, "/a/old", Change::Delete(None), now);
        assert_eq!(
            ["/a/d/1", "/a/d/3", "/a/d", "/a", "/a/other", "/"].map(|at| queue.last_touching(at)),
            [2, 1, 3, 4, 0, 0]
        );
        assert_eq!(
            ["/a/old", "/a/d", "/a/d/1", "/a/d/3"].map(|path| queue.is_free(path, now)),
            [true, false, false, true]
        );

        assert_eq!(queue.next_run(now).unwrap_err(), Some(REST));
        queue.hasten(3);
        let mut runs = Vec::new();
        while let Ok(run) = queue.next_run(now) {
            runs.push(run.iter().map(|queued| (queue.finish_first(), queued.number).1).collect::<Vec<_>>());
        }
        assert_eq!(runs, [vec![1], vec![2, 3]]);
        assert!(queue.has_sent(3) && !queue.has_sent(4) && queue.last_touching("/a/d") == 0);
    }

    #[test]
    fn a_burst_delays_its_changes_up_to_a_limit_and_their_bytes_count_until_they_leave() {
        let now = Instant::now();
        let later = now + DELAY_MAX - REST / 2;
        let mut queue = leased(now);
        push(&mut queue, "/a/1", Change::Publish(NodeId(3)), now);
        push(&mut queue, "/a/2", Change::Publish(NodeId(4)), later);
        assert_eq!(queue.next_run(later).unwrap_err(), Some(REST / 2));
        assert_eq!(queue.next_run(now + DELAY_MAX).unwrap().len(), 1);
        queue.finish_first();
        assert_eq!([0, 1].map(|more| queue.has_room_for(BYTES_MAX - LENGTH + more)), [true, false]);
    }

    #[test]
    fn only_the_newest_file_is_renamed_and_only_before_it_is_sent() {
        let now = Instant::now();
        let mut queue = leased(now);
        push(&mut queue, "/a/first", Change::Publish(NodeId(3)), now);
        push(&mut queue, "/a/old", Change::Delete(None), now);
        push(&mut queue, "/a/old", Change::Publish(NodeId(4)), now);
        assert_eq!([3, 4].map(|id| queue.can_rename(NodeId(id))), [false, true]);
        queue.rename_newest("/a/new");
        let standing = |path| (queue.is_free(path, now), queue.last_touching(path));
        assert_eq!(["/a/old", "/a/new"].map(standing), [(true, 2), (false, 3)]);
        queue.finish_first();
        queue.finish_first();
        assert_eq!(queue.next_run(now + REST).unwrap()[0].path, "/a/new");
        assert!(!queue.can_rename(NodeId(4)));
    }

    #[test]
    fn nothing_is_known_beyond_the_term_or_after_a_recall_which_pauses_its_tree() {
        let now = Instant::now();
        let later = now + WRITE_LEASE_TERM;
        let mut queue = leased(now);
        push(&mut queue, "/a/old", Change::Delete(None), now);
        assert!(queue.is_empty_directory("/a", now) && !queue.covers("/ab", now));
        assert!(!queue.is_free("/a/new", later) && queue.need_of("/b", later) == Need::Impossible);

        queue.note_poll(LeaseStanding::Held, later, later);
        assert!(queue.is_free("/a/new", later));
        queue.note_poll(LeaseStanding::Recalled, later, later);
        assert!(queue.is_returning() && !queue.is_free("/a/new", later));
        queue.finish_first();
        queue.end_lease();
        assert_eq!(queue.need_of("/a", later), Need::Impossible);
        assert_eq!(queue.need_of("/a/d", later), Need::Lease(2, WriteLeaseStep::Take("/a/d".to_owned())));
    }
}
