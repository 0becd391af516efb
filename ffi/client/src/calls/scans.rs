//! Tells the scan of the calling process about each call, and asks how old the answer may be.

use crate::client::{AsyncClient, ClientInner};
use crate::error::Error;
use crate::freshness::{Asker, Need, Read, Scan, Subject, sight_of};
use citius_wire::{EntryKind, FileInfo, Freshness, Operation, Outcome, Status};
use std::time::Instant;

impl ClientInner {
    pub(crate) fn usual_freshness(&self) -> Freshness {
        Freshness::of(&self.dialer.login)
    }

    /// Changes the scan of the calling process. The S3 endpoint has none, because it cannot tell programs apart.
    fn with_scan<T>(&self, change: impl FnOnce(&mut Scan, Instant) -> T) -> Option<T> {
        let Asker::Process { id: process, .. } = Asker::current() else { return None };
        let now = self.config.runtime.lease_time();
        (!self.config.is_s3_endpoint() && self.config.fresh_since.is_none())
            .then(|| change(self.scans.lock().of(process, now), now))
    }

    /// Decides how fresh the answer to a program's question must be.
    pub(crate) fn need(&self, subject: Subject<'_>) -> Need {
        let (usual, now) = (self.usual_freshness(), self.config.runtime.lease_time());
        match (Asker::current(), self.config.fresh_since) {
            (Asker::Since(since), _) => return Need::of_work(since, Freshness::AGE_MS, now),
            (_, Some(since)) => return Need::of_work(since, Freshness::AGE_MS_MAX, now),
            _ => {}
        }
        let ask = |scan: &mut Scan, now| (scan.ask(subject, now), scan.follows_writer(), scan.seen_change(subject));
        let (began, follows_writer, seen_change) = self.with_scan(ask).unwrap_or_default();
        let need = match began {
            Some(began) => Need::in_scan(usual, began, now),
            None if subject.is_listing && !usual.trusts_missing => Need { since: now, ..Need::usual(usual, now) },
            None => Need::usual(usual, now),
        };
        let since = seen_change.max(self.fallback.answered_at()).map_or(need.since, |at| at.max(need.since));
        Need { since, trusts_missing: need.trusts_missing && (subject.is_listing || !follows_writer), ..need }
    }

    /// The operation that must lead a batch of reads with this need, if any.
    pub(crate) fn within(&self, need: Need) -> Option<Operation> {
        let freshness = need.freshness();
        (freshness != self.usual_freshness()).then_some(Operation::Within(freshness))
    }

    /// Records the answer to a program's stat or open.
    pub(crate) fn note_answer(&self, path: &str, answer: Result<&Outcome, &Error>) {
        let info = answer.map(|outcome| match outcome {
            Outcome::Info(info) => Some(info),
            Outcome::Opened(opened) => Some(&opened.info),
            _ => None,
        });
        self.note_info(path, info);
    }

    /// The same, with the metadata that the answer has.
    pub(crate) fn note_info(&self, path: &str, answer: Result<Option<&FileInfo>, &Error>) {
        let info = answer.ok().flatten();
        let is_missing = answer.is_err_and(|error| error.status() == Status::NotFound);
        if is_missing && self.guards_updates() {
            self.note_earlier_read(path, Read::now(None, false));
        }
        let sight = sight_of(info.map_or(&[], core::slice::from_ref));
        self.with_scan(|scan, now| match is_missing || info.is_some_and(|info| info.kind == EntryKind::File) {
            true => scan.note_answer(Subject { path, is_listing: false }, sight, now),
            false => scan.note_more(sight, now),
        });
    }

    /// Records a page of a program's listing.
    pub(crate) fn note_page(&self, path: &str, is_first: bool, entries: &[FileInfo]) {
        let sight = sight_of(entries);
        self.with_scan(|scan, now| match is_first {
            true => scan.note_answer(Subject { path, is_listing: true }, sight, now),
            false => scan.note_more(sight, now),
        });
    }

    pub(crate) fn note_walk(&self, top: &str) {
        self.with_scan(|scan, now| scan.announce(top, now));
    }

    pub(crate) fn note_change(&self) {
        self.with_scan(Scan::note_change);
    }
}

impl AsyncClient {
    /// Makes the next answers show the under-stores as they are now, unless a user has set a sync interval. It is for a
    /// short program that is started because of another program's change.
    pub fn expect_changes(&self) {
        self.0.with_scan(Scan::expect_changes);
    }
}
