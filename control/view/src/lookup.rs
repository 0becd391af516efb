//! Finds out what a store has at a path: from the cache, from a listing that serves its neighbours too, or by a stat.
//!
//! Budget: no request for a cached immutable file. Otherwise one, if the cached metadata is too old for the request.
//! Concurrent lookups of a path share a request that has started late enough for each.

use std::path::Path;
use std::sync::Arc;

use citius_understore::{Error as StoreError, Kind, LocalDirectory, LocalStat};
use citius_wire::{Failure, NamePatterns, NamespacePath};

use crate::cache::FetchStamp;
use crate::{Found, MetadataCache, Since, Source, StoreWait, SyncInterval, Tolerance, View, failure_of_store};

/// The habits of the program behind a lookup, which decide whether a listing pays off.
#[derive(Clone, Copy, Default)]
pub struct Habits {
    /// Whether it caches metadata itself. A command or a job does not, and is often given a path that another program has
    /// just made.
    pub has_session: bool,
    /// Whether it looks up each name before it creates it, as a POSIX mount does.
    pub looks_before_creating: bool,
    /// Whether its writes must not depend on the store, as those of an `async-through` mount.
    pub writes_behind: bool,
}

/// A guess at the kind of entry at a path, used when the cache gives no hint. If the guess is right, a stat in an
/// object store takes only one request.
#[derive(Clone, Copy)]
pub enum Likely {
    /// A request for the object comes first.
    File,
    /// A listing comes first.
    DirectoryOrNothing,
    /// Both requests are sent at once.
    Either,
}

/// The cached state of a path when the store was asked about it.
pub(crate) struct Question {
    asked: FetchStamp,
    previous: Option<Found>,
}

impl View {
    /// The cached metadata of a path, if a request may get it. `immutable` has the names that the reader has declared
    /// immutable, and is `None` if even the mount's declaration does not count.
    pub fn cached(
        &self,
        source: &Source,
        path: &NamespacePath,
        tolerance: &Tolerance,
        immutable: Option<&NamePatterns>,
    ) -> Option<Found> {
        let is_declared = |(name, own): (&str, &NamePatterns)| own.matches(name) || source.immutable.matches(name);
        // In a folder a declaration does not count, because a stat there costs no request.
        let is_immutable = path.name().zip(immutable).is_some_and(is_declared) && source.is_remote();
        let file =
            is_immutable.then(|| self.cache.immutable_file(source.id, source.relative(path), tolerance)).flatten();
        file.or_else(|| self.cache.read(source.id, source.relative(path), tolerance, Found::clone))
    }

    /// Looks up a path that is not [cached](Self::cached). `reader` is `None` for the master's own lookups. Returns `None`
    /// if the store is away, and [`Self::answer_while_away`] must do. `wanted` is what the caller would guess.
    ///
    /// # Errors
    /// The store's. A missing path is an answer, not an error.
    pub async fn fetch(
        &self,
        source: &Arc<Source>,
        path: &NamespacePath,
        tolerance: Tolerance,
        (reader, wanted): (Option<Habits>, Likely),
    ) -> Option<Result<Found, Failure>> {
        if !reader.is_some_and(|reader| self.can_do_without_store(source, path, &tolerance, reader)) {
            return Some(self.fetch_from_store(source, path, &tolerance, (reader, wanted)).await);
        }
        let (view, own, at) = (self.shared(), Arc::clone(source), path.clone());
        let request = async move { view.fetch_from_store(&own, &at, &tolerance, (reader, wanted)).await };
        Box::pin(self.ask_unless_away(source, path, request)).await
    }

    pub(crate) async fn fetch_from_store(
        &self,
        source: &Arc<Source>,
        path: &NamespacePath,
        tolerance: &Tolerance,
        (reader, wanted): (Option<Habits>, Likely),
    ) -> Result<Found, Failure> {
        source.store_path(path)?;
        let previous = self.cache.last(source.id, source.relative(path));
        let likely = self.likely(source, path, wanted);
        let steady_reader = reader.filter(|reader| tolerance.is_scan || reader.has_session);
        let _permit;
        if let Some(reader) = steady_reader {
            _permit = Box::pin(self.list_before_stat(source, path, tolerance)).await;
            if tolerance.trusts_missing && self.is_missing_for(reader, source, path, tolerance).await {
                return Ok(Found::Nothing);
            }
        }
        if let Some(listed) = self.cached(source, path, tolerance, None) {
            return Ok(listed);
        }
        let stat = || stat_store(Arc::clone(source), path.clone(), previous.clone(), likely);
        let was_missing = previous.is_none() && self.cache.missing_since(source.id, source.relative(path)).is_some();
        let found = self.cache.fetch(source.id, source.relative(path), tolerance, stat).await?;
        source.outage.note_answer();
        // Otherwise clients would go on showing the old state, after this reader has seen the new one.
        if previous.or(was_missing.then_some(Found::Nothing)).is_some_and(|previous| found.differs_from(&previous)) {
            self.host.recall(path).await;
        }
        if reader.is_some() && tolerance.since != Since::NEVER && tolerance.trusts(&found) {
            // Outside a scan, a POSIX mount looks up the same few directories each second.
            if tolerance.is_scan || !matches!(found, Found::Directory { .. }) {
                self.note_wait_for_name(source, path, tolerance);
            }
            // A missing name does not count for the trees around it, because it may be about to be created.
            if steady_reader.is_some() && found.file().is_some() {
                path.parent().inspect(|directory| self.note_wait(source, directory, tolerance, false));
            }
        }
        Ok(found)
    }

    /// Guesses the kind of a path from the last listing of its directory, however old, or else from the last stat there.
    /// The first stat in a directory goes by `wanted`, but a name with an extension is taken for a file.
    pub fn likely(&self, source: &Source, path: &NamespacePath, wanted: Likely) -> Likely {
        let (id, store_path) = (source.id, source.relative(path));
        if matches!(wanted, Likely::DirectoryOrNothing)
            || self.cache.last_known(id, store_path).is_some()
            || !self.cache.has_found_file_beside(id, store_path)
        {
            return Likely::DirectoryOrNothing;
        }
        let may_be_directory = source.bucket().is_some() && Path::new(store_path).extension().is_none();
        if may_be_directory && self.cache.claim_first_stat(id, store_path) { wanted } else { Likely::File }
    }

    /// Asks the store about a path, whatever is cached, and keeps the answer.
    ///
    /// # Errors
    /// As [`Self::fetch`].
    pub async fn stat(&self, source: &Arc<Source>, path: &NamespacePath, likely: Likely) -> Result<Found, Failure> {
        let question = self.begin_question(source, path);
        let wait = StoreWait::begin();
        let found = stat_store(Arc::clone(source), path.clone(), question.previous.clone(), likely).await?;
        drop(wait);
        self.keep_answer(source, path, &question, &found).await;
        Ok(found)
    }

    pub(crate) fn begin_question(&self, source: &Source, path: &NamespacePath) -> Question {
        let store_path = source.relative(path);
        let asked = self.cache.fetch_stamp(source.id, store_path, self.host.now_ms());
        Question { asked, previous: self.cache.last(source.id, store_path) }
    }

    pub(crate) async fn keep_answer(&self, source: &Source, path: &NamespacePath, question: &Question, found: &Found) {
        let Question { asked, previous } = question;
        let keep = if source.is_remote() { MetadataCache::keep_stat } else { MetadataCache::keep };
        keep(&self.cache, *asked, source.id, source.relative(path), found.clone());
        // Otherwise a client's change could fail because of another program's file, while its cached listing still says
        // that the file does not exist.
        if previous.as_ref().map_or(found.file().is_some(), |previous| found.differs_from(previous)) {
            self.host.recall(path).await;
        }
    }

    /// Asks a folder of this machine about a path, and keeps the answer. Returns `None` if a stat would have to wait.
    ///
    /// # Errors
    /// As [`Self::fetch`].
    pub fn stat_at_once(&self, source: &Source, path: &NamespacePath, now_ms: u64) -> Result<Option<Found>, Failure> {
        let Some(local) = source.open().and_then(|store| store.local()) else { return Ok(None) };
        let (id, store_path) = (source.id, source.relative(path));
        let asked = self.cache.fetch_stamp(id, store_path, now_ms);
        let stat = local.stat_local(&source.store_path(path)?);
        let found = found_locally(stat, source, path, || self.cache.last(id, store_path))?;
        Ok(found.inspect(|found| self.cache.keep(asked, id, store_path, found.clone())))
    }

    /// Like [`Self::stat_at_once`], in the open parent of the path. The answer only drops a cached one that differs,
    /// because the directory may have been moved since it was opened.
    ///
    /// # Errors
    /// As [`Self::fetch`].
    pub fn stat_in_directory(
        &self,
        source: &Source,
        path: &NamespacePath,
        parent: &LocalDirectory,
    ) -> Result<Option<Found>, Failure> {
        let previous = || self.cache.last(source.id, source.relative(path));
        let found = found_locally(parent.stat_local(path.name().unwrap_or_default()), source, path, previous)?;
        if source.interval != SyncInterval::Zero && previous().is_some_and(|cached| Some(cached) != found) {
            self.cache.changed(source.id, source.relative(path), None, self.host.now_ms());
        }
        Ok(found)
    }
}

async fn stat_store(
    source: Arc<Source>,
    path: NamespacePath,
    previous: Option<Found>,
    likely: Likely,
) -> Result<Found, Failure> {
    let (store, store_path) = (source.store()?, source.store_path(&path)?);
    if let Some(local) = store.local()
        && let Some(found) = found_locally(local.stat_local(&store_path), &source, &path, || previous.clone())?
    {
        return Ok(found);
    }
    let likely = match previous {
        Some(Found::File(_)) => Likely::File,
        Some(Found::Directory { .. }) => Likely::DirectoryOrNothing,
        None | Some(Found::Nothing) => likely,
    };
    let answer = match (likely, store.bucket()) {
        (Likely::DirectoryOrNothing, _) => store.stat_by_listing(&store_path).await,
        (Likely::Either, Some(bucket)) => bucket.stat_both_ways(&store_path).await,
        (Likely::File | Likely::Either, _) => store.stat(&store_path).await,
    };
    match answer {
        Ok(stat) => {
            debug_assert!(stat.kind == Kind::File || stat.len == 0);
            let found = Found::of_stat(source.id, store_path.as_str(), &stat, previous.as_ref());
            Ok(if matches!(likely, Likely::DirectoryOrNothing) { found.listed(None) } else { found })
        }
        // Nothing can exist below a file, so `NotADirectory` means that the path is missing.
        Err(StoreError::NotFound { .. } | StoreError::NotADirectory { .. }) => Ok(Found::Nothing),
        Err(error) => Err(failure_of_store("looking at", &error, &path)),
    }
}

/// Converts the result of a stat in a folder. Returns `None` if the path leads to another file system, where a stat might
/// block. `previous` supplies the path's cached metadata, and is called only if the path exists.
fn found_locally(
    stat: citius_understore::Result<LocalStat>,
    source: &Source,
    path: &NamespacePath,
    previous: impl FnOnce() -> Option<Found>,
) -> Result<Option<Found>, Failure> {
    Ok(match stat.map_err(|error| failure_of_store("looking at", &error, path))? {
        LocalStat::Found(stat) => Some(Found::of_stat(source.id, source.relative(path), &stat, previous().as_ref())),
        LocalStat::Missing => Some(Found::Nothing),
        LocalStat::OtherFileSystem => None,
    })
}
