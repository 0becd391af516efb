//! Tells the scan and the earlier reads of the calling process about each call, and asks how old the answer may be.

use crate::client::{AsyncClient, ClientInner};
use crate::error::Error;
use crate::freshness::{Asker, Loss, Need, Read, Reader, Scan, Subject, sight_of};
use citius_wire::{EarlierRead, EntryKind, FileInfo, Freshness, Operation, Outcome, Status, WriteType};
use std::time::Instant;

impl ClientInner {
    fn usual_freshness(&self) -> Freshness {
        Freshness::of(&self.dialer.login)
    }

    /// Whether earlier reads are checked before a change. A client that stands in for the store adds no condition that its
    /// program has not sent, and a job has its own.
    pub(crate) fn guards_updates(&self) -> bool {
        self.usual_freshness().trusts_missing && self.config.fresh_since.is_none()
    }

    /// The calling process, as the board of reads knows it. A POSIX mount cannot see into every PID namespace.
    fn reader(&self) -> Option<Reader> {
        let is_mount = self.config.is_posix_mount();
        let (process, user) = match Asker::current() {
            Asker::Process { id, user, .. } if is_mount => (id, user),
            _ if is_mount => return None,
            _ => (std::process::id(), rustix::process::geteuid().as_raw()),
        };
        (process != 0).then_some(Reader { cluster: self.masters.cluster()?, user, process, is_mount })
    }

    /// Records an answer to the calling process that may be outdated.
    pub(crate) fn note_earlier_read(&self, path: &str, read: Read) {
        self.earlier_reads.lock().note(path, read);
        if let Some(reader) = self.reader() {
            self.read_board.lock().post(reader, path, read);
        }
    }

    /// The check of the last read on which a change of `path` may rest, through either kind of interface.
    pub(crate) fn check_of(&self, path: &str, loss: Loss, write_type: WriteType) -> Option<EarlierRead> {
        let reader = self.reader().filter(|_| self.guards_updates());
        let elsewhere = reader.and_then(|reader| self.read_board.lock().find(reader.other_kind(), path));
        let mut reads = self.earlier_reads.lock();
        elsewhere.into_iter().for_each(|read| reads.adopt(path, read));
        reads.check_of(path, loss, write_type)
    }

    pub(crate) fn forget_earlier_read(&self, path: &str) {
        self.earlier_reads.lock().forget(path);
        for reader in self.reader().into_iter().flat_map(|reader| [reader, reader.other_kind()]) {
            self.read_board.lock().remove(reader, path);
        }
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
