//! The metadata that a client has cached under leases, as a pure state machine. `citius_wire` describes the protocol.
//!
//! The master *recalls* a lease to make the client drop a cached directory. Answers and recalls arrive on different
//! connections, so an outdated answer can arrive after its recall. An answer is therefore cached only if no recall has
//! arrived since its request began. A [`Ticket`] checks this.
//!
//! A cached listing answers stats, also of missing names. Where a program keeps asking the master, the cache has the
//! directory listed and its files opened ahead. Each such name costs one *credit*, which calls to the master and useful
//! answers earn. So the waste is at most one fill of the cache, and then a few names for each call.
//!
//! `watches` passes recalls on to caches outside the client, and `stale_versions` notes what workers have found outdated.

pub(crate) mod stale_versions;
pub(crate) mod watches;

use crate::error::Error;
use crate::freshness::{Age, Need};
use crate::metadata::watches::{Lease, Watches};
use citius_wire::{
    EntryKind, FileInfo, LINK_BYTES_MAX, LeaseGrant, ListPage, NamespacePath, Opened, Persistence, Properties,
    RECALL_POLL_INTERVAL, RecallPoll, Recalls, SESSION_TERM, SESSION_TIMEOUT, SessionId, Status,
};
use core::ops::Bound::{Excluded, Unbounded};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a client waits before it requests a directory lease again after the master has refused one.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(1);
/// A directory is fetched ahead after this many calls to the master, and one more for each `NAMES_PER_CALL_MAX` names.
const CALLS_MIN: usize = 2;
const NAMES_PER_CALL_MAX: usize = 256;
/// The credit for a call to the master, which takes about as long as that many names in a batch.
const CREDIT_PER_CALL: usize = 8;
/// The credit for the first use of a name that was listed or opened ahead.
const CREDIT_PER_USE: usize = 4;
/// The most files that one batch opens ahead.
const OPENS_AHEAD_MAX: usize = 1024;
/// The most entries of a listing that is cached.
pub(crate) const LISTED_NAMES_MAX: usize = 10_000;
/// Listings leave out some names with this prefix, and empty files with this suffix.
const RESERVED_PREFIX: &str = ".citius-";
const MARKER_SUFFIX: &str = "_$folder$";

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

/// The metadata to fetch besides the answer that a program waits for.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Ahead {
    /// The listing of the directory, which may have that answer.
    Listing,
    /// These files of the directory, if there are any.
    Opens(Vec<NamespacePath>),
}

/// The result of looking into the cache.
#[derive(Debug)]
pub(crate) enum Lookup {
    Hit(Answer, Term),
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
    pub(crate) watches: Watches,
    /// Incremented when cached answers are invalidated, so that replies to earlier requests are not cached.
    generation: u64,
    session: Option<Session>,
    /// Whether cache hits have recently been more frequent than the polls that keep the lease session alive. If not,
    /// polling would cost the master more requests than the cache saves.
    was_useful: bool,
    /// The time of the last cache hit.
    found_at: Option<Instant>,
    is_polling: bool,
    /// The number of names that may be fetched ahead.
    credit: usize,
    /// How many of the files that were opened ahead a program has opened.
    pub(crate) used_opens: u64,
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
    /// The root has the empty name in its own directory.
    names: BTreeMap<String, Name>,
    /// Set while `names` has all entries.
    listed: Option<Listed>,
    /// A lease for a listing that has not begun yet.
    unused_lease: Option<(Ticket, LeaseGrant)>,
    /// The last grant for one of its names. It proves that the user may search the directory, which a listing does not.
    grant: Option<LeaseGrant>,
    refused_until: Option<Instant>,
    /// The calls to the master for its names, since it was last listed ahead or its files were all opened.
    calls: usize,
}

/// The times that limit the use of a cached answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Term {
    /// The end of its lease.
    pub(crate) until: Instant,
    /// The store was asked at this time or later. `None` if a user has set a sync interval, which the lease then keeps.
    pub(crate) fetched: Option<Instant>,
}

#[derive(Clone, Copy)]
struct Listed {
    term: Term,
    unnameable: u64,
}

struct Name {
    /// `None` if the answer has turned out to be wrong.
    answer: Option<Answer>,
    term: Term,
    source: Source,
    /// The headers of the opened object.
    headers: Option<Properties>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    /// A program has asked for it, or has used it.
    Asked,
    Listed,
    /// A file that a POSIX mount has listed ahead. It answers no stat, because its label may be unknown. The master opens
    /// no file ahead whose label it would read for a stat.
    Doubted,
    OpenedAhead,
}

/// Returns the directory whose lease covers a query, and the name in it.
fn key(query: Query, path: &NamespacePath) -> (&str, &str) {
    match query {
        Query::List => (path.as_str(), ""),
        Query::Stat | Query::Open => (path.parent_str().unwrap_or("/"), path.name().unwrap_or_default()),
    }
}

/// Whether a listing that lacks a name proves it missing. A store may also refuse the name, which is another error.
fn is_ordinary(path: &NamespacePath, name: &str) -> bool {
    const PATH_BYTES_MAX: usize = 768;
    let is_odd = |character: char| character.is_control() || character == '\\';
    !name.is_empty()
        && !name.starts_with(RESERVED_PREFIX)
        && !name.ends_with(MARKER_SUFFIX)
        && !name.contains(is_odd)
        && path.as_str().len() <= PATH_BYTES_MAX
}

impl Term {
    pub(crate) fn new(grant: LeaseGrant, Ticket { asked_at, .. }: Ticket) -> Self {
        let fetched = grant.age_ms.map(|age_ms| asked_at - Duration::from_millis(age_ms.into()));
        Self { until: asked_at + Duration::from_millis(grant.valid_ms.into()), fetched }
    }

    pub(crate) fn age(self, now: Instant) -> Age {
        self.fetched.map_or_default(|fetched| Age::since_store(now - fetched))
    }

    fn meets(self, need: Need) -> bool {
        need.now < self.until && self.fetched.is_none_or(|fetched| fetched >= need.since)
    }

    fn proves_missing(self, need: Need) -> bool {
        self.meets(need) && (need.trusts_missing || self.fetched.is_none())
    }
}

impl Name {
    fn new(answer: Answer, term: Term, source: Source) -> Self {
        Self { answer: Some(answer), term, source, headers: None }
    }

    fn info(&self) -> Option<&FileInfo> {
        self.answer.as_ref()?.entries().first()
    }

    fn is_open(&self, now: Instant) -> bool {
        now < self.term.until && matches!(self.answer, Some(Answer::Opened(_)))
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
}

impl Directory {
    fn listed(&self, need: Need) -> Option<Listed> {
        self.listed.filter(|listed| listed.term.meets(need))
    }

    fn listing(&self, need: Need) -> Option<(Answer, Term)> {
        let Listed { term, unnameable } = self.listed.filter(|listed| listed.term.proves_missing(need))?;
        let mut entries = Vec::with_capacity(self.names.len());
        for (name, known) in self.names.iter().filter(|(name, _)| !name.is_empty()) {
            if name.starts_with(RESERVED_PREFIX) && known.source != Source::Listed {
                return None;
            }
            let info = known.answer.as_ref()?.entries().first();
            entries.extend(info.map(|info| FileInfo { path: name.clone(), ..info.clone() }));
        }
        Some((Answer::Listing(Arc::new(ListPage { entries, unnameable })), term))
    }

    fn answer(&self, query: Query, path: &NamespacePath, need: Need) -> Option<(Answer, Term)> {
        let (_, name) = key(query, path);
        let grant = self.grant?;
        let Some(known) = self.names.get(name) else {
            let Listed { term, unnameable } = self.listed?;
            let is_missing = term.proves_missing(need) && unnameable == 0 && is_ordinary(path, name);
            let missing = || Error::new(Status::NotFound, format!("{path}: no such file or directory"));
            return is_missing.then(|| (Answer::Missing(missing()), term));
        };
        let may_be_link = |info: &FileInfo| info.kind == EntryKind::File && info.length <= LINK_BYTES_MAX;
        let is_doubtful = known.source == Source::Doubted
            || known.source != Source::Asked && grant.may_hide_links && known.info().is_some_and(may_be_link);
        match (query, known.answer.as_ref().filter(|_| known.term.meets(need))?) {
            (_, Answer::Missing(_)) if !known.term.proves_missing(need) => None,
            (Query::Open, Answer::Info(_)) => None,
            (Query::Stat, _) if is_doubtful => None,
            (_, answer) => Some((answer.clone(), known.term)),
        }
    }
}

impl MetadataCache {
    pub(crate) fn new(size_max: usize) -> Self {
        let mut cache = Self { size_max, ..Self::default() };
        cache.earn(usize::MAX);
        cache
    }

    fn earn(&mut self, credit: usize) {
        // That is enough to list and to open each name that fits.
        self.credit = self.credit.saturating_add(credit).min(self.size_max.saturating_mul(2));
    }

    pub(crate) fn look_up(&mut self, query: Query, path: &NamespacePath, need: Need) -> Lookup {
        let ((directory, name), now) = (key(query, path), need.now);
        let is_live = self.is_live(now);
        let miss = Lookup::Miss(Ticket { generation: self.generation, asked_at: now });
        let directory = match self.directories.get_mut(directory) {
            _ if self.size_max == 0 => return Lookup::Uncacheable,
            Some(directory) if directory.refused_until.is_some_and(|until| now < until) => return Lookup::Uncacheable,
            Some(directory) => directory,
            None => return miss,
        };
        let answer = if query == Query::List { directory.listing(need) } else { directory.answer(query, path, need) };
        let Some((answer, term)) = answer else { return miss };
        self.was_useful |= self.found_at.replace(now).is_some_and(|before| now < before + RECALL_POLL_INTERVAL);
        if !is_live {
            return miss;
        }
        if let Some(known) = directory.names.get_mut(name).filter(|_| query == Query::Open)
            && core::mem::replace(&mut known.source, Source::Asked) == Source::OpenedAhead
        {
            self.used_opens += 1;
            self.earn(CREDIT_PER_USE);
        }
        Lookup::Hit(answer, term)
    }

    /// Counts a stat or an open that has to go to the master, and decides what to fetch with it.
    pub(crate) fn plan_ahead(&mut self, query: Query, path: &NamespacePath, need: Need) -> Ahead {
        self.earn(CREDIT_PER_CALL);
        let (parent, name) = key(query, path);
        let nothing = Ahead::Opens(Vec::new());
        let Some(directory) = self.directories.get_mut(parent) else { return nothing };
        let is_listed = directory.listed(need).is_some();
        let names = if is_listed {
            directory.names.len()
        } else {
            directory.grant.map_or(0, |grant| grant.listed_names as usize)
        };
        directory.calls += usize::from(names > 0);
        if directory.calls < CALLS_MIN + names / NAMES_PER_CALL_MAX || names > LISTED_NAMES_MAX.min(self.credit) {
            return nothing;
        }
        if !is_listed {
            // A listing that fails is not tried again before as many further calls.
            directory.calls = 0;
            self.credit -= names;
            self.was_useful = true;
            return Ahead::Listing;
        }
        let needs_opens =
            query == Query::Open || directory.names.get(name).is_some_and(|known| known.source == Source::Doubted);
        let (Some(parent), true) = (path.parent(), needs_opens) else { return nothing };
        let is_closed = |(_, known): &(&String, &Name)| {
            !known.is_open(need.now) && known.info().is_some_and(|info| info.kind == EntryKind::File && info.length > 0)
        };
        // Begin after this file, for a program that reads in order.
        let later = directory.names.range::<str, _>((Excluded(name), Unbounded));
        let closed = later.chain(directory.names.range::<str, _>((Unbounded, Excluded(name)))).filter(is_closed);
        let paths: Vec<_> = closed.take(OPENS_AHEAD_MAX).flat_map(|(name, _)| parent.join(name)).collect();
        directory.calls = 0;
        self.credit -= paths.len();
        self.was_useful |= !paths.is_empty();
        Ahead::Opens(paths)
    }

    /// Caches the master's reply after a miss. The reply is not cached if it is too large, if it includes an
    /// unpersisted file, if the grant only tells an age, or if anything was invalidated since the request began.
    ///
    /// `leased` is `None` if the master refused the lease. Caching in that directory is then suspended for a while.
    pub(crate) fn record(
        &mut self,
        query: Query,
        path: &NamespacePath,
        ticket @ Ticket { generation, asked_at }: Ticket,
        leased: Option<(LeaseGrant, Answer)>,
    ) {
        let (directory, name) = key(query, path);
        let Some((grant, answer)) = leased else {
            return self.change(directory, 0, |directory| directory.refused_until = Some(asked_at + REFUSAL_INTERVAL));
        };
        let is_persisted = answer.entries().iter().all(|info| info.persistence == Persistence::Persisted);
        let size = answer.entries().len().max(1);
        if generation != self.generation || !grant.is_lease() || !is_persisted || size >= self.size_max {
            return;
        }
        self.enter_session(grant.session, asked_at);
        let (term, mut kept_opens) = (Term::new(grant, ticket), 0);
        self.change(directory, size, |directory| {
            let Answer::Listing(listing) = answer else {
                directory.grant = Some(grant);
                return drop(directory.names.insert(name.to_owned(), Name::new(answer, term, Source::Asked)));
            };
            let ListPage { entries, unnameable } = Arc::unwrap_or_clone(listing);
            let mut earlier = core::mem::take(&mut directory.names);
            let entry = |mut info: FileInfo| {
                let own_path = path.join(&info.path).ok()?.into_string();
                let name = core::mem::replace(&mut info.path, own_path);
                let same = earlier.remove(&name).filter(|known| known.is_open(asked_at) && known.info() == Some(&info));
                let confirm = |known: Name| Name { term: Term { fetched: term.fetched, ..known.term }, ..known };
                kept_opens += usize::from(same.is_some());
                Some((name, same.map_or_else(|| Name::new(Answer::Info(info.into()), term, Source::Listed), confirm)))
            };
            directory.names = entries.into_iter().filter_map(entry).collect();
            directory.listed = Some(Listed { term, unnameable });
        });
        // A listing that confirms opens saves their calls.
        self.earn(kept_opens);
    }

    /// Keeps the files of a listing from answering stats, until they have been opened ahead.
    pub(crate) fn doubt_listed_files(&mut self, path: &NamespacePath) {
        for known in self.directories.get_mut(path.as_str()).into_iter().flat_map(|known| known.names.values_mut()) {
            if known.source == Source::Listed && known.info().is_some_and(|info| info.kind == EntryKind::File) {
                known.source = Source::Doubted;
            }
        }
    }

    /// Caches a file that was opened ahead, if it is the version that the listing of its directory has. That listing's
    /// lease then covers it too.
    pub(crate) fn record_ahead(&mut self, path: &NamespacePath, ticket: Ticket, opened: Opened) {
        let (directory, name) = key(Query::Open, path);
        if let Some(directory) = self.directories.get_mut(directory).filter(|_| ticket.generation == self.generation)
            && let Some(Listed { term, .. }) = directory.listed
            && let Some(known) = directory.names.get_mut(name)
            && known.info().is_some_and(|info| info.version == opened.info.version)
        {
            *known = Name::new(Answer::Opened(opened.into()), term, Source::OpenedAhead);
        }
    }

    /// A cached open, for a use that no program has asked for.
    pub(crate) fn opened(&self, path: &NamespacePath, now: Instant) -> Option<Arc<Opened>> {
        let (directory, name) = key(Query::Open, path);
        let known = self.directories.get(directory)?.names.get(name)?;
        match &known.answer {
            Some(Answer::Opened(opened)) if self.is_live(now) && now < known.term.until => Some(Arc::clone(opened)),
            _ => None,
        }
    }

    /// The place for the headers of an object, while its open is cached.
    pub(crate) fn headers(
        &mut self,
        path: &NamespacePath,
        info: &FileInfo,
        now: Instant,
    ) -> Option<&mut Option<Properties>> {
        let (directory, name) = key(Query::Open, path);
        let is_live = self.is_live(now);
        let known = self.directories.get_mut(directory)?.names.get_mut(name)?;
        (is_live && known.is_open(now) && known.info() == Some(info)).then_some(&mut known.headers)
    }

    /// Returns a lease that lets an external cache, such as the kernel's, keep `info`. Returns `None` unless this cache
    /// has the same metadata for the path.
    pub(crate) fn watch_entry(&mut self, path: &NamespacePath, info: &FileInfo, now: Instant) -> Option<Lease> {
        let (directory, name) = key(Query::Stat, path);
        let known = self.directories.get(directory)?.names.get(name)?;
        (known.info() == Some(info) && now < known.term.until).then(|| self.watches.add(directory, known.term, now))
    }

    /// Returns a lease that lets another cache keep the listing that this one has.
    pub(crate) fn watch_listing(&mut self, path: &NamespacePath, now: Instant) -> Option<Lease> {
        Some(self.watches.add(path.as_str(), self.directories.get(path.as_str())?.listed?.term, now))
    }

    /// Takes the lease that [`Self::watch_directory`] has left for the next listing, if it is still good.
    pub(crate) fn take_unused_lease(&mut self, path: &NamespacePath, need: Need) -> Option<(Ticket, LeaseGrant)> {
        let lease = self.directories.get_mut(path.as_str())?.unused_lease.take();
        lease.filter(|(ticket, _)| ticket.generation == self.generation && need.now < ticket.asked_at + SESSION_TERM)
    }

    /// Turns the master's grant into a lease that lets another cache, such as the kernel's, keep a directory. Returns
    /// `None` if the grant only tells an age, or may have been recalled because something was invalidated since the request
    /// began.
    pub(crate) fn watch_directory(&mut self, path: &NamespacePath, ticket: Ticket, grant: LeaseGrant) -> Option<Lease> {
        if ticket.generation != self.generation {
            return None;
        }
        if grant.is_lease() {
            self.enter_session(grant.session, ticket.asked_at);
        }
        self.change(path.as_str(), 0, |directory| {
            (directory.listed, directory.unused_lease) = (None, Some((ticket, grant)))
        });
        grant.is_lease().then(|| self.watches.add(path.as_str(), Term::new(grant, ticket), ticket.asked_at))
    }

    /// Marks the cache as polling for recalls, because an external cache such as the kernel's now holds a lease.
    /// Returns true if it was not polling yet, in which case the caller must start the polling task.
    pub(crate) fn start_watching(&mut self) -> bool {
        !core::mem::replace(&mut self.is_polling, true)
    }

    pub(crate) fn is_live(&self, now: Instant) -> bool {
        self.session.as_ref().is_some_and(|session| now < session.live_until)
    }

    /// Handles a failed poll of the master. If the session has expired, its leases are void. This then recalls all
    /// leases that were passed on to other caches, such as the kernel's.
    pub(crate) fn on_failed_poll(&mut self, now: Instant) {
        if !self.is_live(now) {
            self.watches.recall_all();
        }
    }

    /// Drops the cached answer about a path, for example after a worker has reported that version as outdated.
    pub(crate) fn forget(&mut self, path: &NamespacePath) {
        let (parent, name) = key(Query::Stat, path);
        let Some(directory) = self.directories.get_mut(parent) else { return };
        match directory.names.get_mut(name) {
            Some(known) => known.answer = None,
            None => directory.listed = None,
        }
    }

    /// Drops what says that a path is missing, because a change has found another program's file or directory there.
    pub(crate) fn note_existing(&mut self, path: &NamespacePath) {
        let (parent, name) = key(Query::Stat, path);
        if self.directories.get(parent).is_some_and(|known| known.names.get(name).and_then(Name::info).is_none()) {
            self.forget(path);
        }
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
        let Some(Recalls { count, directories }) = recalls else { return self.end_session() };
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
                self.size -= 1 + directory.names.len();
            }
        }
    }

    /// Changes a directory's cache entry, and first clears the whole cache if `size` more names would not fit. Cached
    /// answers expire after the mount's sync interval anyway, so LRU eviction would gain little.
    fn change(&mut self, path: &str, size: usize, change: impl FnOnce(&mut Directory)) {
        let known = self.directories.get(path).map_or(0, |directory| directory.names.len());
        // A listing replaces the names that are there.
        if self.size + size - if size > 1 { known } else { 0 } >= self.size_max {
            self.clear();
        }
        let directory = self.directories.entry(path.to_owned()).or_insert_with(|| {
            self.size += 1;
            Directory::default()
        });
        self.size -= directory.names.len();
        change(directory);
        self.size += directory.names.len();
    }

    fn enter_session(&mut self, id: SessionId, asked_at: Instant) {
        if self.session.as_ref().is_some_and(|session| session.id != id) {
            self.end_session();
        }
        self.session.get_or_insert(Session { id, acknowledged: 0, live_until: asked_at, awaited_until: asked_at });
    }

    fn end_session(&mut self) {
        self.watches.recall_all();
        self.session = None;
        self.clear();
    }

    fn clear(&mut self) {
        (self.directories, self.size) = (HashMap::new(), 0);
        self.generation += 1;
    }
}

#[cfg(test)]
mod tests;
