//! The metadata that a client has cached under leases, as a pure state machine. `citius_wire` describes the protocol.
//!
//! The master *recalls* a lease to make the client drop a cached directory. Answers and recalls arrive on different
//! connections, so an outdated answer can arrive after its recall. An answer is therefore cached only if no recall has
//! arrived since its request began. A [`Ticket`] checks this.

use super::watch::{Lease, Watches};
use crate::error::Error;
use citius_wire::{
    FileInfo, LeaseGrant, ListPage, NamespacePath, Opened, Persistence, RECALL_POLL_INTERVAL, RecallPoll, Recalls,
    SESSION_TERM, SESSION_TIMEOUT, SessionId,
};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a client waits before it requests a directory lease again after the master has refused one.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(1);
/// How many opens in a directory must find their cached result expired before bulk refreshing starts. Each further such
/// open then also refreshes the results of up to [`RENEWALS_MAX`] other files.
const EXPIRED_OPENS_MIN: u32 = 8;
/// In a large directory, bulk refreshing starts only after one expired open for every this many cached results. The
/// threshold grows with the directory, because starting a bulk refresh scans all of its cached results.
const ANSWERS_PER_EXPIRED_OPEN: usize = 256;
/// The most cached open results that one batch refreshes. Each takes two operations: a lease request and an open. The
/// limit keeps the batch small enough for the master to answer without handing it to another thread.
const RENEWALS_MAX: usize = 32;
/// After this many consecutive stats in a directory were each followed by an open, further stats in it also open
/// the file, which saves a round trip.
const OPENED_STATS_MIN: u32 = 8;

/// The kinds of metadata request whose answers the client can cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Query {
    Stat,
    Open,
    List,
}

/// The answer to a query. Cloning is cheap.
#[derive(Clone, Debug)]
pub(crate) enum Answer {
    Missing(Error),
    Info(Arc<FileInfo>),
    /// The result of an open, which can also answer a stat.
    Opened(Arc<Opened>),
    /// All entries of a directory.
    Listing(Arc<ListPage>),
}

/// The result of looking into the cache.
#[derive(Debug)]
pub(crate) enum Lookup {
    Hit(Answer),
    /// The caller must ask the master, and request a lease so that the answer can be cached.
    Miss(Ticket),
    /// The caller must ask the master, without requesting a lease.
    Uncacheable,
}

/// The cache's generation and the time just before a request. They show later whether the reply may be cached.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket {
    generation: u64,
    asked_at: Instant,
}

/// The cache of one client.
#[derive(Default)]
pub(crate) struct MetadataCache {
    directories: HashMap<String, Directory>,
    /// The total number of cached directories, answers and listed names.
    size: usize,
    size_max: usize,
    pub(super) watches: Watches,
    /// Incremented when cached answers are invalidated, so that replies to earlier requests are not cached.
    generation: u64,
    session: Option<Session>,
    /// Whether cache hits have recently been more frequent than the polls that keep the lease session alive. If not,
    /// polling would cost the master more requests than the cache saves.
    was_useful: bool,
    /// The time of the last cache hit.
    found_at: Option<Instant>,
    is_polling: bool,
}

struct Session {
    id: SessionId,
    acknowledged: u64,
    live_until: Instant,
    /// The client must keep polling until this time, because the master may still recall a lease and wait for the
    /// client's acknowledgement.
    awaited_until: Instant,
}

#[derive(Default)]
struct Directory {
    /// The cached answers and their expiry times, by entry name (see [`key`]).
    answers: HashMap<String, (Answer, Instant)>,
    refused_until: Option<Instant>,
    expired_opens: u32,
    /// The number of consecutive stats that missed the cache and were followed by an open of the same file.
    opened_stats: u32,
    /// The file name in the last stat that missed the cache. It is cleared when that file is opened.
    unopened_stat: Option<String>,
    /// The names of files whose cached opens have expired and are waiting to be renewed.
    expired: Vec<String>,
}

/// Returns the directory whose lease covers a query, and the query's key within that directory. Listings use the key
/// `.` and the root uses the empty key, which cannot collide with the name of an entry.
fn key(query: Query, path: &NamespacePath) -> (&str, &str) {
    match query {
        Query::List => (path.as_str(), "."),
        Query::Stat | Query::Open => (path.parent_str().unwrap_or("/"), path.name().unwrap_or_default()),
    }
}

impl Answer {
    fn entries(&self) -> &[FileInfo] {
        match self {
            Self::Missing(_) => &[],
            Self::Info(info) => core::slice::from_ref(info),
            Self::Opened(opened) => core::slice::from_ref(&opened.info),
            Self::Listing(listing) => &listing.entries,
        }
    }

    fn size(&self) -> usize {
        self.entries().len().max(1)
    }
}

impl MetadataCache {
    pub(crate) fn new(size_max: usize) -> Self {
        Self { size_max, ..Self::default() }
    }

    pub(crate) fn look_up(&mut self, query: Query, path: &NamespacePath, now: Instant) -> Lookup {
        let (directory, name) = key(query, path);
        let is_live = self.is_live(now);
        let mut directory = self.directories.get_mut(directory);
        if let Some(directory) = directory.as_mut().filter(|_| query == Query::Open) {
            let follows_stat = directory.unopened_stat.take_if(|last| last == name).is_some();
            directory.opened_stats = directory.opened_stats.saturating_add(follows_stat.into());
        }
        let directory = directory.as_deref();
        if self.size_max == 0
            || directory.and_then(|directory| directory.refused_until).is_some_and(|until| now < until)
        {
            return Lookup::Uncacheable;
        }
        if let Some((answer, until)) = directory.and_then(|directory| directory.answers.get(name))
            && now < *until
            && !matches!((query, answer), (Query::Open, Answer::Info(_)))
        {
            self.was_useful |= self.found_at.replace(now).is_some_and(|before| now < before + RECALL_POLL_INTERVAL);
            if is_live {
                return Lookup::Hit(answer.clone());
            }
        }
        Lookup::Miss(Ticket { generation: self.generation, asked_at: now })
    }

    /// Records a stat that missed the cache, and predicts whether an open of the file will follow. That sequence is
    /// common on a FUSE mount.
    pub(super) fn expects_open(&mut self, path: &NamespacePath) -> bool {
        let (parent, name) = key(Query::Stat, path);
        let Some(directory) = self.directories.get_mut(parent) else { return false };
        if directory.unopened_stat.replace(name.to_owned()).is_some() {
            directory.opened_stats = 0;
        }
        directory.opened_stats >= OPENED_STATS_MIN
    }

    /// Called when an open misses the cache. If the program seems to be rereading the directory, returns other files in
    /// it whose cached open results have expired, so that the caller can refresh them in one batch.
    pub(super) fn take_expired_siblings(&mut self, path: &NamespacePath, ticket: Ticket) -> Option<Vec<NamespacePath>> {
        let (parent, name) = key(Query::Open, path);
        let Directory { answers, expired_opens, expired, .. } = self.directories.get_mut(parent)?;
        let is_expired =
            |name: &str| matches!(answers.get(name), Some((Answer::Opened(_), until)) if *until <= ticket.asked_at);
        if !is_expired(name) {
            return None;
        }
        *expired_opens += u32::from(expired.is_empty());
        if *expired_opens >= EXPIRED_OPENS_MIN.max((answers.len() / ANSWERS_PER_EXPIRED_OPEN) as u32) {
            (*expired_opens, *expired) = (0, answers.keys().filter(|name| is_expired(name)).cloned().collect());
        }
        let parent = path.parent()?;
        let names = core::iter::from_fn(|| expired.pop());
        let paths: Vec<_> = names
            .filter(|sibling| sibling != name && is_expired(sibling))
            .take(RENEWALS_MAX)
            .flat_map(|sibling| parent.join(&sibling))
            .collect();
        // Drop names that need no refresh from the end of the queue. Otherwise they could stay queued until the program
        // rereads the directory.
        while expired.pop_if(|sibling| sibling == name || !is_expired(sibling)).is_some() {}
        (!paths.is_empty()).then_some(paths)
    }

    /// Caches the master's reply after a miss. The reply is not cached if it is too large, if it includes an
    /// unpersisted file, or if anything was invalidated since the request began.
    ///
    /// `leased` is `None` if the master refused the lease. Caching in that directory is then suspended for a while.
    pub(crate) fn record(
        &mut self,
        query: Query,
        path: &NamespacePath,
        Ticket { generation, asked_at }: Ticket,
        leased: Option<(LeaseGrant, Answer)>,
    ) {
        let (directory, name) = key(query, path);
        let Some((grant, answer)) = leased else {
            self.directory_with_room(directory, 0).refused_until = Some(asked_at + REFUSAL_INTERVAL);
            return;
        };
        let is_persisted = answer.entries().iter().all(|info| info.persistence == Persistence::Persisted);
        if generation != self.generation || !is_persisted || answer.size() >= self.size_max {
            return;
        }
        self.enter_session(grant.session, asked_at);
        let size = answer.size();
        let until = asked_at + Duration::from_millis(grant.valid_ms.into());
        let replaced = self.directory_with_room(directory, size).answers.insert(name.to_owned(), (answer, until));
        self.size = self.size + size - replaced.map_or(0, |(answer, _)| answer.size());
    }

    /// Returns a lease that lets an external cache, such as the kernel's, keep `info`. Returns `None` unless this cache
    /// has the same metadata for the path.
    pub(super) fn watch_entry(&mut self, path: &NamespacePath, info: &FileInfo) -> Option<Lease> {
        let (directory, name) = key(Query::Stat, path);
        let (answer, until) = self.directories.get(directory)?.answers.get(name)?;
        (answer.entries().first() == Some(info)).then(|| self.watches.add(directory, *until))
    }

    /// Turns the master's grant into a lease that lets another cache, such as the kernel's, keep a directory. Returns
    /// `None` if anything was invalidated since the request began, because the grant may already have been recalled.
    pub(super) fn watch_directory(&mut self, path: &NamespacePath, ticket: Ticket, grant: LeaseGrant) -> Option<Lease> {
        (ticket.generation == self.generation).then(|| {
            self.enter_session(grant.session, ticket.asked_at);
            self.watches.add(path.as_str(), ticket.asked_at + Duration::from_millis(grant.valid_ms.into()))
        })
    }

    /// Marks the cache as polling for recalls, because an external cache such as the kernel's now holds a lease.
    /// Returns true if it was not polling yet, in which case the caller must start the polling task.
    pub(super) fn start_watching(&mut self) -> bool {
        !core::mem::replace(&mut self.is_polling, true)
    }

    pub(super) fn is_live(&self, now: Instant) -> bool {
        self.session.as_ref().is_some_and(|session| now < session.live_until)
    }

    /// Handles a failed poll of the master. If the session has expired, its leases are void. This then recalls all
    /// leases that were passed on to other caches, such as the kernel's.
    pub(crate) fn on_failed_poll(&mut self, now: Instant) {
        if !self.is_live(now) {
            self.watches.recall_all();
        }
    }

    /// Drops the cached open result for a path, after a worker has reported that version as outdated.
    pub(crate) fn forget_open(&mut self, path: &NamespacePath) {
        self.forget(Query::Open, path);
    }

    /// Drops a cached answer.
    pub(crate) fn forget(&mut self, query: Query, path: &NamespacePath) {
        let (directory, name) = key(query, path);
        let removed = self.directories.get_mut(directory).and_then(|directory| directory.answers.remove(name));
        self.size -= removed.map_or(0, |(answer, _)| answer.size());
    }

    /// Whether the caller must start polling for recalls. Polling continues until [`MetadataCache::next_poll`] returns
    /// `None`.
    pub(crate) fn start_polling(&mut self) -> bool {
        self.was_useful && !core::mem::replace(&mut self.is_polling, true)
    }

    /// Returns the part of the next poll that concerns metadata leases, and whether its reply can wait for a recall.
    pub(crate) fn next_poll(&mut self, now: Instant) -> Option<(RecallPoll, bool)> {
        let is_renewal = core::mem::take(&mut self.was_useful) || self.watches.needs_session(now);
        let session = self.session.as_ref().filter(|session| is_renewal || now < session.awaited_until);
        self.is_polling = session.is_some();
        session.map(|session| {
            let poll = RecallPoll { session: session.id, acknowledged: session.acknowledged, is_renewal };
            (poll, !is_renewal || now + SESSION_TERM / 2 < session.live_until)
        })
    }

    /// Applies the reply to a poll. `recalls` is `None` if the master does not know the session.
    pub(crate) fn on_recalls(
        &mut self,
        poll: RecallPoll,
        round_trip: core::ops::Range<Instant>,
        recalls: Option<Recalls>,
    ) {
        let Some(session) = self.session.as_mut().filter(|session| session.id == poll.session) else { return };
        let Some(Recalls { count, directories }) = recalls else { return self.end_session(round_trip.start) };
        session.acknowledged = count;
        if poll.is_renewal {
            session.live_until = round_trip.start + SESSION_TERM;
            session.awaited_until = round_trip.end + SESSION_TIMEOUT;
        }
        let Some(directories) = directories else {
            self.watches.recall_all();
            return self.clear();
        };
        for path in directories {
            self.watches.recall(&path);
            self.generation += 1;
            if let Some(directory) = self.directories.remove(&path) {
                self.size -= 1 + directory.answers.values().map(|(answer, _)| answer.size()).sum::<usize>();
            }
        }
    }

    /// Returns a directory's cache entry, and first clears the whole cache if `size` more items would not fit. Cached
    /// answers expire after the mount's sync interval anyway, so LRU eviction would gain little.
    fn directory_with_room(&mut self, path: &str, size: usize) -> &mut Directory {
        if self.size + size >= self.size_max {
            self.clear();
        }
        self.directories.entry(path.to_owned()).or_insert_with(|| {
            self.size += 1;
            Directory::default()
        })
    }

    fn enter_session(&mut self, id: SessionId, asked_at: Instant) {
        if self.session.as_ref().is_some_and(|session| session.id != id) {
            self.end_session(asked_at);
        }
        self.session.get_or_insert(Session { id, acknowledged: 0, live_until: asked_at, awaited_until: asked_at });
    }

    /// Ends the session. Cached answers are marked as expired but kept, because their names show which files to renew
    /// when an idle reader returns.
    fn end_session(&mut self, now: Instant) {
        self.watches.recall_all();
        self.session = None;
        self.generation += 1;
        for (_, until) in self.directories.values_mut().flat_map(|directory| directory.answers.values_mut()) {
            *until = now.min(*until);
        }
    }

    fn clear(&mut self) {
        (self.directories, self.size) = (HashMap::new(), 0);
        self.generation += 1;
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use citius_wire::{EntryKind, Epoch, FileKey, MountId, Persistence, Place, Properties, ReadType, Status};

    const GRANT: LeaseGrant = LeaseGrant { session: SessionId(1), valid_ms: 30_000 };

    struct Rig {
        cache: MetadataCache,
        now: Instant,
    }

    impl Rig {
        /// Creates a cache with a live session and entries for `/a/x` and `/b/x`.
        fn new() -> Self {
            let mut rig = Self { cache: MetadataCache::new(8), now: Instant::now() };
            ["/a/x", "/b/x"].iter().for_each(|path| rig.fetch(path, GRANT));
            assert!(!rig.cache.start_polling(), "a client that reads each name once delays no writer");
            assert!(!rig.hits("/a/x") && !rig.hits("/b/x") && rig.cache.start_polling() && !rig.cache.start_polling());
            rig.poll(&[]);
            rig
        }

        fn look_up(&mut self, path: &str) -> Lookup {
            self.cache.look_up(Query::Stat, &NamespacePath::parse(path).unwrap(), self.now)
        }

        fn hits(&mut self, path: &str) -> bool {
            matches!(self.look_up(path), Lookup::Hit(_))
        }

        fn ticket(&mut self, path: &str) -> Ticket {
            let Lookup::Miss(ticket) = self.look_up(path) else { panic!("{path} is no miss") };
            ticket
        }

        fn record(&mut self, path: &str, ticket: Ticket, grant: Option<LeaseGrant>) {
            let leased = grant.map(|grant| (grant, Answer::Missing(Error::new(Status::NotFound, path))));
            self.cache.record(Query::Stat, &NamespacePath::parse(path).unwrap(), ticket, leased);
        }

        fn fetch(&mut self, path: &str, grant: LeaseGrant) {
            let ticket = self.ticket(path);
            self.record(path, ticket, Some(grant));
        }

        fn poll(&mut self, recalled: &[&str]) {
            let (poll, _) = self.cache.next_poll(self.now).unwrap();
            let directories = Some(recalled.iter().map(ToString::to_string).collect());
            let recalls = Recalls { count: poll.acknowledged + recalled.len() as u64, directories };
            self.cache.on_recalls(poll, self.now..self.now, Some(recalls));
        }
    }

    fn opened(path: &NamespacePath) -> Answer {
        let info = FileInfo {
            path: path.to_string(),
            kind: EntryKind::File,
            length: 1,
            modified_ms: 0,
            version: FileKey([1; 16]),
            persistence: Persistence::Persisted,
            block_bytes: 1 << 20,
            mount: MountId(1),
            is_mount: false,
            attributes: None,
            has_acl: false,
            etag: None,
            own: Default::default(),
        };
        let opened = Opened {
            info,
            place: Place(0),
            epoch: Epoch(1),
            capability: Vec::new(),
            expires_ms: u64::MAX,
            read_type: ReadType::Cache,
            properties: Properties::default(),
            may_prefetch: false,
            is_read_only: false,
            may_be_outdated: false,
            is_in_bucket: false,
            hold: None,
        };
        Answer::Opened(opened.into())
    }

    #[test]
    fn a_reader_that_returns_renews_its_expired_opens_in_batches() {
        let mut rig = Rig::new();
        rig.cache.size_max = 1000;
        let mut read = |pause: u64, files: u32| {
            rig.now += Duration::from_secs(pause);
            let mut misses = 0;
            let mut renewed = 0;
            for path in (0..files).map(|number| NamespacePath::parse(&format!("/d/{number}")).unwrap()) {
                rig.cache.on_recalls(
                    RecallPoll { session: GRANT.session, acknowledged: 0, is_renewal: true },
                    rig.now..rig.now,
                    Some(Recalls { count: 0, directories: Some(Vec::new()) }),
                );
                let Lookup::Miss(ticket) = rig.cache.look_up(Query::Open, &path, rig.now) else { continue };
                let siblings = rig.cache.take_expired_siblings(&path, ticket).unwrap_or_default();
                (misses, renewed) = (misses + 1, renewed + siblings.len());
                for path in siblings.iter().chain([&path]) {
                    rig.cache.record(Query::Open, path, ticket, Some((GRANT, opened(path))));
                }
            }
            (misses, renewed)
        };
        assert_eq!([read(0, 337), read(60, 337), read(60, 5)], [(337, 0), (17, 320), (5, 0)]);
    }

    /// Regression: when the master dropped an idle client's session, the client forgot which files it had opened.
    #[test]
    fn opens_are_renewed_after_the_session_has_ended() {
        let mut rig = Rig::new();
        rig.cache.size_max = 1000;
        let paths: Vec<_> = (0..20).map(|number| NamespacePath::parse(&format!("/d/{number}")).unwrap()).collect();
        for path in &paths {
            let ticket = rig.ticket(path.as_str());
            rig.cache.record(Query::Open, path, ticket, Some((GRANT, opened(path))));
        }
        rig.fetch("/c/x", LeaseGrant { session: SessionId(2), ..GRANT });
        assert!(!rig.hits("/c/x") && !rig.hits("/c/x"));
        rig.poll(&[]);
        let renewed = paths.iter().find_map(|path| {
            let ticket = rig.ticket(path.as_str());
            rig.cache.take_expired_siblings(path, ticket)
        });
        assert_eq!(renewed.unwrap().len(), 19);
    }

    #[test]
    fn an_idle_client_stops_polling_and_keeps_what_was_not_recalled() {
        let mut rig = Rig::new();
        rig.now += SESSION_TERM;
        assert!(!rig.cache.next_poll(rig.now).unwrap().0.is_renewal, "it listens while the master may wait for it");
        rig.now += SESSION_TERM;
        assert_eq!(rig.cache.next_poll(rig.now), None);
        assert!(!rig.hits("/b/x") && !rig.cache.start_polling(), "rare lookups are cheaper without a session");
        assert!(!rig.hits("/b/x") && rig.cache.start_polling());
        rig.poll(&["/a"]);
        assert!(!rig.hits("/a/x") && rig.hits("/b/x"));
    }

    #[test]
    fn a_late_reply_renews_from_the_time_of_its_request() {
        let mut rig = Rig::new();
        assert!(rig.hits("/a/x"));
        let sent = rig.now;
        let (poll, _) = rig.cache.next_poll(rig.now).unwrap();
        rig.now += SESSION_TERM;
        rig.cache.on_recalls(poll, sent..rig.now, Some(Recalls { count: 0, directories: Some(Vec::new()) }));
        assert!(!rig.hits("/a/x"));
    }

    #[test]
    fn an_answer_that_its_recall_has_overtaken_is_not_cached() {
        let mut rig = Rig::new();
        let ticket = rig.ticket("/c/x");
        rig.poll(&["/c"]);
        rig.record("/c/x", ticket, Some(GRANT));
        assert!(!rig.hits("/c/x"));
    }

    #[test]
    fn another_session_ends_all_leases() {
        let mut rig = Rig::new();
        rig.fetch("/c/x", LeaseGrant { session: SessionId(2), ..GRANT });
        assert!(!rig.hits("/c/x"), "the new session is not live yet");
        rig.poll(&[]);
        assert!(rig.hits("/c/x") && !rig.hits("/a/x"));
    }

    #[test]
    fn answers_and_refusals_expire() {
        let mut rig = Rig::new();
        let ticket = rig.ticket("/c/x");
        rig.record("/c/x", ticket, None);
        rig.fetch("/a/y", LeaseGrant { valid_ms: 1000, ..GRANT });
        assert!(rig.hits("/a/y") && matches!(rig.look_up("/c/y"), Lookup::Uncacheable));
        rig.now += REFUSAL_INTERVAL;
        rig.poll(&[]);
        assert!(rig.hits("/a/x") && !rig.hits("/a/y") && matches!(rig.look_up("/c/y"), Lookup::Miss(_)));
    }

    #[test]
    fn the_size_is_bounded() {
        let mut rig = Rig::new();
        for number in 0..50 {
            rig.fetch(&format!("/{}/{number}", number / 3), GRANT);
            let size: usize = rig.cache.directories.values().map(|directory| 1 + directory.answers.len()).sum();
            assert!(size == rig.cache.size && size <= 8, "{size}");
        }
    }

    #[test]
    fn opens_are_expected_only_while_they_follow_each_stat() {
        let Rig { mut cache, now } = Rig::new();
        let expected = (0..20).filter(|number| {
            let path = NamespacePath::parse(&format!("/a/{number}")).unwrap();
            let is_expected = cache.expects_open(&path);
            if *number < 10 {
                cache.look_up(Query::Open, &path, now);
            }
            is_expected
        });
        assert_eq!(Vec::from_iter(expected), [8, 9, 10]);
    }
}
