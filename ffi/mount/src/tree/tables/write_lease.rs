//! The write lease of a mount, which lets it change some directory trees locally, and what the mount knows of their
//! names. This module reads no clock and does no I/O.
//!
//! ```text
//!            a first tree          recalled, lost or idle           all is sent
//!  None ─────────────────▶ Held ─────────────────────────▶ Returning ──────────▶ None
//! ```
//!
//! Invariants:
//! - A change is queued only while the lease is held, and only within a leased tree. So without a lease the queue is
//!   empty.
//! - The cached names of a directory include every entry that exists once the queue is applied. They may also include
//!   names that are gone.

use citius_client::QueuedChange;
use citius_wire::{Standing, WRITE_LEASE_TERM, WRITE_LEASE_TREES_MAX, WriteLeaseStep, is_at_or_below, split};
use core::time::Duration;
use std::collections::{HashMap, HashSet};
use std::time::Instant;

/// The write lease is returned once it has been unused for this long and the queue is empty.
const REST: Duration = Duration::from_secs(1);
/// How long the cached names of a directory are trusted. They must expire, because the mount is not told about changes
/// that are made directly in the under-store.
const KNOWN_FOR: Duration = Duration::from_secs(30);
/// How long write-back stays off for a directory after its lease was refused or recalled, or the user may not write it.
const PAUSE: Duration = Duration::from_secs(10);

/// The step that is needed next before changes in a directory can be queued.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Need {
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

/// The write lease. All times come from `Runtime::lease_time`, which keeps running while the machine is suspended.
#[derive(Default)]
pub(crate) struct WriteLease {
    lease: Lease,
    lease_number: u64,
    /// Whether write-back has ended, so that no new lease is requested.
    is_closed: bool,
    paused_until: HashMap<String, Instant>,
}

fn trim(directory: &str) -> &str {
    directory.trim_end_matches('/')
}

impl WriteLease {
    /// The state after a server restart. The new process must first send the changes that the previous one saved, and
    /// then return the previous write lease.
    pub(crate) fn inherited() -> Self {
        Self { lease: Lease::Returning, ..Self::default() }
    }

    /// Records a change that was added to the queue. The lease must [cover](WriteLease::covers) its path.
    pub(crate) fn note_queued(&mut self, path: &str, change: &QueuedChange, now: Instant) {
        let Lease::Held(held) = &mut self.lease else { unreachable!("the path is covered") };
        held.used_at = now;
        match change {
            QueuedChange::Mkdir(_) => {
                let new = Directory { names: Some(HashSet::new()), is_new: true, until: now + KNOWN_FOR };
                held.known.insert(path.to_owned(), new);
            }
            QueuedChange::Delete(_) => {
                held.known.remove(path);
                self.forget_name(path);
            }
            QueuedChange::Put(_) | QueuedChange::SetAttributes(_) => {}
        }
    }

    /// Whether the lease covers a path, so that a change of the path can be queued.
    pub(crate) fn covers(&self, path: &str, now: Instant) -> bool {
        self.held(now).is_some_and(|held| held.tops.iter().any(|top| is_at_or_below(trim(path), top)))
    }

    pub(crate) fn need_of(&self, directory: &str, now: Instant) -> Need {
        let is_paused = self.paused_until.get(trim(directory)).is_some_and(|until| now < *until);
        match &self.lease {
            _ if self.is_closed => Need::Impossible,
            _ if self.known(directory, now).is_some() => Need::Nothing,
            _ if self.covers(directory, now) && !is_paused => Need::Listing,
            Lease::None if !is_paused => Need::Lease(self.lease_number + 1, WriteLeaseStep::Take(directory.to_owned())),
            Lease::Held(held) if !is_paused && now < held.valid_until && held.tops.len() < WRITE_LEASE_TREES_MAX => {
                Need::Lease(self.lease_number, WriteLeaseStep::Extend(directory.to_owned()))
            }
            _ => Need::Impossible,
        }
    }

    /// Records the master's answer to a request for a write lease on a subtree. `sent` is the time of the request.
    pub(crate) fn note_answer(&mut self, (number, step): (u64, &WriteLeaseStep), is_granted: bool, sent: Instant) {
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
    /// the request, and `is_empty` is about the queue.
    pub(crate) fn note_poll(&mut self, standing: &Standing, sent: Instant, now: Instant, is_empty: bool) {
        let Lease::Held(held) = &mut self.lease else { return };
        held.valid_until = sent + WRITE_LEASE_TERM;
        held.known.retain(|_, directory| now < directory.until);
        if *standing == Standing::Recalled {
            let tops = core::mem::take(&mut held.tops);
            self.pause(tops, now);
            self.begin_return();
        } else if *standing != Standing::Held || is_empty && now >= held.used_at + REST {
            self.begin_return();
        }
    }

    pub(crate) fn pause(&mut self, tops: impl IntoIterator<Item = String>, now: Instant) {
        self.paused_until.retain(|_, until| now < *until);
        self.paused_until.extend(tops.into_iter().map(|top| (top, now + PAUSE)));
    }

    pub(crate) fn close(&mut self) {
        self.is_closed = true;
        self.begin_return();
    }

    pub(crate) fn begin_return(&mut self) {
        if let Lease::Held(_) = self.lease {
            self.lease = Lease::Returning;
        }
    }

    pub(crate) fn is_returning(&self) -> bool {
        matches!(self.lease, Lease::Returning)
    }

    /// Returns the number of the current write lease, or `None` if there is none or it has been given back.
    pub(crate) fn lease_number(&self) -> Option<u64> {
        (!matches!(self.lease, Lease::None)).then_some(self.lease_number)
    }

    pub(crate) fn end_lease(&mut self) {
        assert!(self.is_returning());
        self.lease = Lease::None;
    }

    /// Records a use of the write lease, so that it is not returned to the master as idle.
    pub(crate) fn note_use(&mut self, now: Instant) {
        if let Lease::Held(held) = &mut self.lease {
            held.used_at = now;
        }
    }

    /// Caches the names from a directory listing, if the write lease with this number is still held. `began` is the
    /// time at which the listing started.
    pub(crate) fn note_listing(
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
    pub(crate) fn note_name(&mut self, path: &str) {
        self.names_beside(path).map(|names| names.insert(split(path).1.to_owned()));
    }

    pub(crate) fn forget_name(&mut self, path: &str) {
        self.names_beside(path).map(|names| names.remove(split(path).1));
    }

    fn names_beside(&mut self, path: &str) -> Option<&mut HashSet<String>> {
        let Lease::Held(held) = &mut self.lease else { return None };
        held.known.get_mut(split(path).0)?.names.as_mut()
    }

    /// Forgets the cached names at and below `top`. Call this before a directory moves to or from that path.
    pub(crate) fn forget_tree(&mut self, top: &str) {
        if let Lease::Held(held) = &mut self.lease {
            held.known.retain(|directory, _| !is_at_or_below(directory, top));
        }
    }

    /// Whether the cached directory listing shows that a path does not exist.
    pub(crate) fn is_free(&self, path: &str, now: Instant) -> bool {
        let (directory, name) = split(path);
        self.known(directory, now).and_then(|known| known.names.as_ref()).is_some_and(|names| !names.contains(name))
    }

    pub(crate) fn is_empty_directory(&self, path: &str, now: Instant) -> bool {
        self.known(path, now).and_then(|known| known.names.as_ref()).is_some_and(HashSet::is_empty)
    }

    pub(crate) fn is_new_directory(&self, path: &str, now: Instant) -> bool {
        self.known(path, now).is_some_and(|known| known.is_new)
    }

    /// Whether the directory of a path has too many names to cache.
    pub(crate) fn is_in_large_directory(&self, path: &str, now: Instant) -> bool {
        self.known(split(path).0, now).is_some_and(|known| known.names.is_none())
    }

    pub(crate) fn knows(&self, directory: &str, now: Instant) -> bool {
        self.known(directory, now).is_some()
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
    use super::*;

    /// A lease on `/a`, which contains the file `old`.
    fn leased(now: Instant) -> WriteLease {
        let mut lease = WriteLease::default();
        let Need::Lease(number, step) = lease.need_of("/a", now) else { panic!("it has no lease") };
        lease.note_answer((number, &step), true, now);
        assert_eq!(lease.need_of("/a", now), Need::Listing);
        lease.note_listing(number, "/a", Some(["old".to_owned()].into()), now);
        lease
    }

    #[test]
    fn nothing_is_known_beyond_the_term_or_after_a_recall_which_pauses_its_tree() {
        let now = Instant::now();
        let later = now + WRITE_LEASE_TERM;
        let mut lease = leased(now);
        lease.note_queued("/a/old", &QueuedChange::Delete(None), now);
        assert!(lease.is_empty_directory("/a", now) && !lease.covers("/ab", now));
        assert!(!lease.is_free("/a/new", later) && lease.need_of("/b", later) == Need::Impossible);

        lease.note_poll(&Standing::Held, later, later, false);
        assert!(lease.is_free("/a/new", later));
        lease.note_poll(&Standing::Recalled, later, later, false);
        assert!(lease.is_returning() && !lease.is_free("/a/new", later));
        lease.end_lease();
        assert_eq!(lease.need_of("/a", later), Need::Impossible);
        assert_eq!(lease.need_of("/a/d", later), Need::Lease(2, WriteLeaseStep::Take("/a/d".to_owned())));
    }
}
