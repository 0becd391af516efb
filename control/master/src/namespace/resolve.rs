//! Finds out what is at a path. It looks in the replicated state first, then in the metadata cache, and then in the
//! mount's under-store. Concurrent lookups of a path in a remote store share one request.
//!
//! ```text
//!  path ──▶ state: memory-only file? hidden? mount? ──unknown──▶ cache, if fresh ──▶ under-store
//!           (one read lock)                                       (local: on this thread; remote: one shared request)
//! ```
//! The state must be read before the under-store, never after. A write that is published in between is then found in
//! the under-store; in the other order it could be missed in both.
//!
//! The cache is not used for a path that is being published or changed. The under-store may already show the new file
//! to another reader, and a later reader must not get the old one.

use std::sync::Arc;

use citius_understore::{
    ATTRIBUTES_TREE, Error as StoreError, Kind, LocalDirectory, LocalStat, StorePath, UnderStore, VersionToken,
};
use citius_wire::{Failure, FileKey, MountId, NamespacePath, OwnAttributes, Status, shell_operand};

use super::Resolver;
use super::assumptions::Reliance;
use super::batch_cache::{BatchCache, Directory};
use super::labels::Ask;
use super::reading::Asker;
use super::stale::unknown_while_away;
use crate::callers::{Links, Principal};
use crate::failure;
use crate::leader::Leader;
use crate::metadata_cache::{Found, FoundFile, ListingStamp, MetadataCache, SyncInterval, Tolerance};
use crate::state::{Overlay, Presence, Resolution, State, WrittenFile};
use crate::store_wait::StoreWait;
use crate::stores::table::Mounted;

/// A resolved path: its mount, and what is there.
pub(crate) struct ResolvedPath {
    pub(crate) mounted: Arc<Mounted>,
    pub(crate) entry: PathEntry,
    /// Whether the metadata cache may have supplied the entry, without a request to the under-store.
    pub(crate) is_from_cache: bool,
}

/// The entry at a path.
pub(crate) enum PathEntry {
    /// Nothing exists there.
    Missing,
    /// A directory.
    Directory { modified_ms: u64, is_mount: bool, own: OwnAttributes },
    /// A completely written file that is not persisted, and so is served by workers rather than by the under-store.
    MemoryFile(MemoryFile),
    /// A file in the under-store.
    StoredFile(FoundFile),
}

/// The replicated state's metadata of a file that is completely written, but not persisted.
#[derive(Clone, Copy)]
pub(crate) struct MemoryFile {
    pub(crate) written: WrittenFile,
    pub(crate) presence: Presence,
    /// The mode that it will inherit in its under-store.
    pub(crate) own_mode: Option<u16>,
}

/// The result of looking up a path in the replicated state, before the under-store is consulted.
pub(super) struct StateAnswer {
    pub(super) mount: MountId,
    /// The entry, which overrides whatever the under-store holds. `None` if the replicated state does not know the
    /// path, so that the under-store must be asked.
    pub(super) entry: Option<PathEntry>,
    pub(super) is_changing: bool,
}

impl PathEntry {
    /// Returns a directory entry without a known time or attributes.
    pub(crate) fn directory(is_mount: bool) -> Self {
        Self::Directory { modified_ms: 0, is_mount, own: OwnAttributes::default() }
    }

    /// The attributes that the entry has in its under-store.
    pub(crate) fn own(&self) -> Option<&OwnAttributes> {
        match self {
            Self::Directory { own, .. } | Self::StoredFile(FoundFile { own, .. }) => Some(own),
            Self::Missing | Self::MemoryFile(_) => None,
        }
    }

    /// Whether a new file may be created at this entry's path.
    pub(crate) fn may_be_taken(&self, may_replace: bool) -> bool {
        matches!(self, Self::Missing) || may_replace && matches!(self, Self::StoredFile(_))
    }

    /// Whether the entry is a symbolic link in a local-folder under-store.
    pub(crate) fn is_link(&self) -> bool {
        self.own().is_some_and(|own| own.link.is_some())
    }
}

impl From<Found> for PathEntry {
    fn from(found: Found) -> Self {
        match found {
            Found::Nothing => Self::Missing,
            Found::Directory { modified_ms, own } => Self::Directory { modified_ms, is_mount: false, own },
            Found::File(file) => Self::StoredFile(file),
        }
    }
}

impl ResolvedPath {
    /// An answer of the replicated state, or one that the under-store has just given.
    pub(crate) fn current(mounted: Arc<Mounted>, entry: PathEntry) -> Self {
        Self { mounted, entry, is_from_cache: false }
    }

    /// An answer of the metadata cache.
    pub(crate) fn cached(mounted: Arc<Mounted>, found: Found) -> Self {
        Self { mounted, entry: found.into(), is_from_cache: true }
    }

    /// Makes a rename or delete act on a symbolic link itself, if the caller does not follow links. To that end the
    /// link is represented as a file with an empty version token.
    pub(crate) fn seen_with(mut self, links: Links) -> Self {
        if let Some(own) = self.entry.own().filter(|own| links == Links::Seen && own.link.is_some()).cloned() {
            let file = FoundFile {
                length: 0,
                modified_ms: 0,
                token: VersionToken::empty(),
                version: FileKey([0; 16]),
                own,
                is_only_listed: false,
            };
            self.entry = PathEntry::StoredFile(file);
        }
        self
    }

    /// The path relative to the mount, as its under-store names it.
    pub(crate) fn store_path<'a>(&self, path: &'a NamespacePath) -> &'a str {
        relative_to_mount(&self.mounted, path)
    }
}

/// A path relative to its mount, as the under-store names it.
pub(crate) fn relative_to_mount<'a>(mounted: &Mounted, path: &'a NamespacePath) -> &'a str {
    path.relative_to(&mounted.path).expect("the state resolved the path to this mount")
}

/// A path relative to its mount, parsed for the under-store.
pub(crate) fn parse_store_path(mounted: &Mounted, path: &NamespacePath) -> Result<StorePath, Failure> {
    StorePath::parse(relative_to_mount(mounted, path)).map_err(|error| failure::of_store("looking at", &error, path))
}

/// Converts what the replicated state has at a path into an entry, or into `None` if it has nothing.
#[inline]
pub(super) fn state_entry(leader: &Leader, state: &State, overlay: Overlay<'_>) -> Option<PathEntry> {
    Some(match overlay {
        Overlay::None => return None,
        Overlay::Hidden => PathEntry::Missing,
        Overlay::File(written) => PathEntry::MemoryFile(MemoryFile {
            written,
            presence: leader.presence(state, written),
            own_mode: state.replaced_mode(written),
        }),
        Overlay::Implied => PathEntry::directory(false),
        Overlay::Mount(_) => PathEntry::directory(true),
    })
}

/// Whether a cached listing no older than `age_max` shows that a path does not exist, which saves a stat. Returns false
/// for a name that the store may reject, so that the stat reports the error.
pub(super) fn listed_as_missing(
    cache: &MetadataCache,
    mounted: &Mounted,
    path: &NamespacePath,
    age_max: SyncInterval,
    now_ms: u64,
) -> bool {
    if age_max != SyncInterval::Zero
        && let Some(at_ms) = cache.missing_since(mounted.id, relative_to_mount(mounted, path))
        && age_max.is_fresh(at_ms, now_ms)
        && let Some(store) = mounted.open()
        && is_valid_name(&**store, relative_to_mount(mounted, path))
    {
        store.traffic().count_saved(1);
        return true;
    }
    false
}

/// Whether the reader or the mount has declared that a file of this name never changes once it is written. In a folder
/// that does not count, because a stat there costs no request.
fn is_immutable(reader: &Principal, mounted: &Mounted, path: &NamespacePath) -> bool {
    let declared = [&reader.peer.login.consistency.immutable, &mounted.immutable];
    path.name().is_some_and(|name| declared.iter().any(|patterns| patterns.matches(name))) && mounted.is_remote()
}

/// Whether the under-store accepts this path as the name of a file or directory.
pub(crate) fn is_valid_name(store: &dyn UnderStore, store_path: &str) -> bool {
    let capabilities = store.capabilities();
    StorePath::parse(store_path).is_ok_and(|path| capabilities.check_name(&path).is_ok())
        && store_path.len() < capabilities.path_bytes_max
        && !store_path.contains(ATTRIBUTES_TREE)
}

/// A guess at the kind of entry at a path, used when the cache gives no hint. If the guess is right, a stat in an
/// object store takes only one request.
#[derive(Clone, Copy)]
pub(crate) enum Likely {
    File,
    DirectoryOrNothing,
}

/// Stats a path in the under-store. A missing path is an answer, not an error.
pub(crate) async fn stat_store(
    store: Arc<dyn UnderStore>,
    mount: MountId,
    store_path: StorePath,
    path: NamespacePath,
    previous: Option<Found>,
    likely: Likely,
) -> Result<Found, Failure> {
    if let Some(local) = store.local()
        && let Some(found) =
            convert_local_stat(local.stat_local(&store_path), mount, store_path.as_str(), &path, || previous.clone())?
    {
        return Ok(found);
    }
    let expects_file =
        matches!((&previous, likely), (Some(Found::File(_)), _) | (None | Some(Found::Nothing), Likely::File));
    let answer = if expects_file { store.stat(&store_path).await } else { store.stat_by_listing(&store_path).await };
    match answer {
        Ok(stat) => {
            debug_assert!(stat.kind == Kind::File || stat.len == 0);
            let found = Found::of_stat(mount, store_path.as_str(), &stat, previous.as_ref());
            Ok(if expects_file { found } else { found.listed(None) })
        }
        // Nothing can exist below a file, so `NotADirectory` means that the path is missing.
        Err(StoreError::NotFound { .. } | StoreError::NotADirectory { .. }) => Ok(Found::Nothing),
        Err(error) => Err(failure::of_store("looking at", &error, &path)),
    }
}

/// Converts the result of a stat in a local-folder under-store. Returns `None` if the path leads to another file
/// system, where a stat might block. `previous` supplies the path's cached metadata, and is called only if the path
/// exists.
fn convert_local_stat(
    stat: citius_understore::Result<LocalStat>,
    mount: MountId,
    store_path: &str,
    path: &NamespacePath,
    previous: impl FnOnce() -> Option<Found>,
) -> Result<Option<Found>, Failure> {
    match stat {
        Ok(LocalStat::Found(stat)) => Ok(Some(Found::of_stat(mount, store_path, &stat, previous().as_ref()))),
        Ok(LocalStat::Missing) => Ok(Some(Found::Nothing)),
        Ok(LocalStat::OtherFileSystem) => Ok(None),
        Err(error) => Err(failure::of_store("looking at", &error, path)),
    }
}

impl Resolver {
    /// Looks up a path in the replicated state only.
    #[inline]
    pub(super) fn query_state(&self, path: &NamespacePath) -> Result<StateAnswer, Failure> {
        self.leader.state(|state| {
            let Resolution { mount, overlay, is_changing, .. } = state.resolve(path)?;
            Ok(StateAnswer { mount: mount.id, entry: state_entry(&self.leader, state, overlay), is_changing })
        })
    }

    /// Finishes resolving a path that was already looked up in the replicated state. Never waits: returns `None` if a
    /// request to a remote store is needed, or if a change of the path is in progress.
    pub(super) fn try_resolve(
        &self,
        path: &NamespacePath,
        StateAnswer { mount: id, entry, is_changing }: StateAnswer,
        asker: Asker,
    ) -> Result<Option<ResolvedPath>, Failure> {
        if is_changing {
            return Ok(None);
        }
        let mounted = self.leader.stores.find(id)?;
        if let Some(entry) = entry {
            return Ok(Some(ResolvedPath::current(mounted, entry)));
        }
        let store_path = relative_to_mount(&mounted, path);
        let tolerance = asker.tolerance(mounted.interval);
        if let Some(found) = self.tolerated(id, store_path, &tolerance) {
            return Ok(Some(ResolvedPath::cached(mounted, found)));
        }
        let Some(local) = mounted.open().and_then(|store| store.local()) else { return Ok(None) };
        let parsed = parse_store_path(&mounted, path)?;
        let asked = self.cache.fetch_stamp(id, store_path, tolerance.now_ms);
        let previous = || self.cache.last(id, store_path);
        let Some(found) = convert_local_stat(local.stat_local(&parsed), id, store_path, path, previous)? else {
            return Ok(None);
        };
        self.cache.keep(asked, id, store_path, found.clone());
        Ok(Some(ResolvedPath::current(mounted, found.into())))
    }

    /// The cached metadata of a path, if a request may get it.
    fn tolerated(&self, mount: MountId, store_path: &str, tolerance: &Tolerance) -> Option<Found> {
        self.cache.fresh(mount, store_path, tolerance.age_max, tolerance.now_ms).filter(|found| tolerance.trusts(found))
    }

    /// Resolves a path for the master itself. Cached metadata is at most as old as the mount's sync interval.
    pub(crate) async fn resolve(&self, path: &NamespacePath, now_ms: u64) -> Result<ResolvedPath, Failure> {
        self.resolve_for(None, path, now_ms).await
    }

    /// Like `resolve`, but may save a stat by reporting a path as missing if a cached listing of its parent lacks it.
    /// This is done only if `reader` is a client that caches metadata itself. CLI commands and jobs are excluded,
    /// because they are often given a path that another program has just created.
    ///
    /// Budget: no request for a cached immutable file. Otherwise one if the cached metadata is too old for the reader.
    pub(crate) async fn resolve_for(
        &self,
        reader: Option<&Principal>,
        path: &NamespacePath,
        now_ms: u64,
    ) -> Result<ResolvedPath, Failure> {
        self.wait_for_locks(path, self.locks.wait_until_readable(path.as_str())).await?;
        let StateAnswer { mount: id, entry, is_changing } = self.query_state(path)?;
        let mounted = self.leader.stores.find(id)?;
        if let Some(entry) = entry {
            return Ok(ResolvedPath::current(mounted, entry));
        }
        let store_path = relative_to_mount(&mounted, path);
        let tolerance = match reader {
            _ if is_changing => Tolerance::of_mount(SyncInterval::Zero, now_ms),
            Some(reader) => Tolerance::new(mounted.interval, reader.age_limit, now_ms),
            None => Tolerance::of_mount(mounted.interval, now_ms),
        };
        let is_immutable = !is_changing && reader.is_some_and(|reader| is_immutable(reader, &mounted, path));
        let cached = if is_immutable { self.cache.immutable_file(id, store_path) } else { None };
        if let Some(found) = cached.or_else(|| self.tolerated(id, store_path, &tolerance)) {
            return Ok(ResolvedPath::cached(mounted, found));
        }
        let last = self.cache.last_with_time(id, store_path);
        let is_file_likely = last.is_none() && self.cache.has_found_file_beside(id, store_path);
        let likely = if is_file_likely { Likely::File } else { Likely::DirectoryOrNothing };
        let asks_store = reader.is_some_and(Principal::asks_store);
        if asks_store && tolerance.age_max == SyncInterval::Zero {
            let found = Box::pin(self.stat_likely(&mounted, path, likely)).await?;
            return Ok(ResolvedPath::current(mounted, found.into()));
        }
        let reader = reader.filter(|_| !is_changing);
        // A listing that has not expired says without the store that a name is missing.
        let has_expired = |(found, at_ms)| !tolerance.age_max.is_fresh(at_ms, now_ms) || !tolerance.trusts(found);
        let can_be_stale = reader.is_some()
            && !asks_store
            && self.stale_answer(&mounted, path, last.as_ref(), now_ms).is_some_and(has_expired);
        let previous = last.map(|(found, _)| found);
        // The writes of an `async-through` mount must not depend on the store, and each begins with a lookup.
        let outlasts_outage =
            tolerance.has_own_limit() && reader.is_some_and(|reader| reader.peer.login.is_async_through);
        if can_be_stale || outlasts_outage {
            let (reader, own, at) = (reader.cloned(), Arc::clone(&mounted), path.clone());
            let request = async move |this: Arc<Self>| {
                this.resolve_in_store(reader.as_ref(), own, &at, (previous, likely), tolerance).await
            };
            if let Some(answer) = Box::pin(self.ask_unless_away(&mounted, path, request)).await {
                return answer;
            }
            // The file may have been changed through Citius during the wait.
            let is_unchanged = self.query_state(path).is_ok_and(|now| now.entry.is_none() && !now.is_changing);
            let last = self.cache.last_with_time(id, store_path);
            if let Some((found, at_ms)) = self.cache.last_known(id, store_path, last.as_ref())
                && outlasts_outage
                && is_unchanged
                && mounted.interval.is_fresh(at_ms, now_ms)
            {
                return Ok(ResolvedPath::cached(mounted, found.clone()));
            }
            return match self.stale_answer(&mounted, path, last.as_ref(), now_ms) {
                Some((Found::Nothing, _)) if is_unchanged => Err(unknown_while_away(path)),
                Some((found, _)) if is_unchanged => Ok(ResolvedPath::cached(mounted, found.clone())),
                _ => Box::pin(self.resolve(path, self.leader.now_ms())).await,
            };
        }
        self.resolve_in_store(reader, mounted, path, (previous, likely), tolerance).await
    }

    /// Resolves a path that neither the replicated state nor the cache has, by a listing or a stat.
    async fn resolve_in_store(
        &self,
        reader: Option<&Principal>,
        mounted: Arc<Mounted>,
        path: &NamespacePath,
        (previous, likely): (Option<Found>, Likely),
        tolerance: Tolerance,
    ) -> Result<ResolvedPath, Failure> {
        let (id, store_path) = (mounted.id, relative_to_mount(&mounted, path));
        let Tolerance { age_max, now_ms, .. } = tolerance;
        let parsed = parse_store_path(&mounted, path)?;
        let steady_reader = reader.filter(|reader| tolerance.is_scan || self.leader.leases.has_session(reader.client));
        if let Some(reader) = steady_reader {
            Box::pin(self.list_before_stat(&mounted, path, &tolerance)).await;
            if tolerance.trusts_missing && self.is_missing_for(reader, &mounted, path, &tolerance).await {
                return Ok(ResolvedPath::cached(mounted, Found::Nothing));
            }
        }
        let store = mounted.store()?;
        let stat = |age_max| {
            let answer = stat_store(Arc::clone(store), id, parsed.clone(), path.clone(), previous.clone(), likely);
            self.cache.get(id, store_path, age_max, now_ms, answer)
        };
        let listed = self.cache.fresh(id, store_path, age_max, now_ms);
        let is_distrusted = listed.as_ref().is_some_and(|listed| !tolerance.trusts(listed));
        let mut found = stat(if is_distrusted { SyncInterval::Zero } else { age_max }).await?;
        // The request that this one has joined may have been sent before the file was written.
        let is_earlier = || self.cache.last_with_time(id, store_path).is_none_or(|(_, at_ms)| at_ms < now_ms);
        if !tolerance.trusts(&found) && !is_distrusted && age_max != SyncInterval::Zero && is_earlier() {
            found = stat(SyncInterval::Zero).await?;
        }
        mounted.outage.note_answer();
        let could_be_listed = listed.is_none() && age_max != SyncInterval::Zero && tolerance.trusts(&found);
        if reader.is_some() && could_be_listed && !matches!(found, Found::Directory { .. }) {
            self.note_wait_for_name(&mounted, path, &tolerance);
        }
        // A missing name does not count for the trees around it, because it may be about to be created.
        if steady_reader.is_some() && could_be_listed && found.file().is_some() {
            path.parent().inspect(|directory| self.note_wait(&mounted, directory, &tolerance));
        }
        Ok(ResolvedPath { mounted, entry: found.into(), is_from_cache: age_max != SyncInterval::Zero })
    }

    /// Looks up a path in the replicated state, in preparation for changing it. A name that the under-store would
    /// reject is rejected now, even if its parent directory does not exist in the store yet.
    async fn answer_for_change(&self, path: &NamespacePath) -> Result<(Arc<Mounted>, Option<PathEntry>), Failure> {
        let StateAnswer { mount: id, entry, .. } = self.query_state(path)?;
        let mounted = self.leader.stores.find(id)?;
        if matches!(entry, Some(PathEntry::Missing))
            && mounted.open().is_some_and(|store| !is_valid_name(&**store, relative_to_mount(&mounted, path)))
        {
            Box::pin(self.stat_uncached(&mounted, path)).await?;
        }
        Ok((mounted, entry))
    }

    /// Resolves a path by asking the under-store instead of the metadata cache, except for directories in the staging
    /// area of a Hadoop or Spark job. This does not wait for path locks, so the caller may hold them.
    pub(crate) async fn resolve_uncached(&self, path: &NamespacePath) -> Result<ResolvedPath, Failure> {
        self.resolve_likely(path, Likely::File).await
    }

    /// Like `resolve_uncached`, with a guess at the kind of entry, which can save a request.
    pub(crate) async fn resolve_likely(&self, path: &NamespacePath, likely: Likely) -> Result<ResolvedPath, Failure> {
        let (mounted, entry) = self.answer_for_change(path).await?;
        let entry = match entry {
            Some(entry) => entry,
            None => self.stat_for_change(&mounted, path, likely).await?.into(),
        };
        Ok(ResolvedPath::current(mounted, entry))
    }

    /// Resolves a path that must exist or have a new file being written to it; otherwise fails with `NotFound`. Cached
    /// metadata is used as far as `reliance` allows.
    pub(crate) async fn resolve_existing_or_written(
        &self,
        path: &NamespacePath,
        reliance: Reliance,
    ) -> Result<ResolvedPath, Failure> {
        if let Some(resolved) = self.assume_existing(path, reliance).await {
            return Ok(resolved);
        }
        let has_writer =
            self.leader.state(|state| state.resolve(path).map(|resolution| resolution.writer.is_some()))?;
        match self.resolve_uncached(path).await? {
            ResolvedPath { entry: PathEntry::Missing, .. } if !has_writer => Err(not_found(path)),
            resolved => Ok(resolved),
        }
    }

    /// Like [`Self::resolve_uncached`], for a name that is about to be created. In a local store the lookup uses an
    /// open handle of the parent directory, which a group of batched operations shares. That directory is returned too.
    pub(crate) async fn resolve_in_directory(
        &self,
        path: &NamespacePath,
        batch_cache: &BatchCache,
    ) -> Result<(ResolvedPath, Option<Arc<Directory>>), Failure> {
        let (mounted, entry) = self.answer_for_change(path).await?;
        if let Some(entry) = entry {
            return Ok((ResolvedPath::current(mounted, entry), None));
        }
        let directory = match mounted.open().and_then(|store| store.local()) {
            Some(_) => self.parent_directory(path, batch_cache).await,
            None => None,
        };
        let found = match directory.as_deref().and_then(|directory| directory.opened.as_ref()) {
            Some((mount, opened)) if *mount == mounted.id => self.stat_in_directory(&mounted, path, opened)?,
            // The open directory is not used if it belongs to another mount, since mounts may have changed after it was
            // opened.
            _ => None,
        };
        let found = match found {
            Some(Found::Nothing) => Found::Nothing,
            Some(found) => {
                // Recall metadata leases: a client whose change fails because this file exists will look the file up
                // next, and must not miss it in its own cache.
                drop(Box::pin(self.leader.recall_for_path(path)).await);
                found
            }
            None => self.stat_for_change(&mounted, path, Likely::DirectoryOrNothing).await?,
        };
        Ok((ResolvedPath::current(mounted, found.into()), directory))
    }

    /// Stats a path in an open directory of a local store; `None` if the store could not answer without waiting.
    fn stat_in_directory(
        &self,
        mounted: &Mounted,
        path: &NamespacePath,
        opened: &LocalDirectory,
    ) -> Result<Option<Found>, Failure> {
        let store_path = relative_to_mount(mounted, path);
        let previous = || self.cache.last(mounted.id, store_path);
        let stat = opened.stat_local(path.name().unwrap_or_default());
        let found = convert_local_stat(stat, mounted.id, store_path, path, previous)?;
        self.drop_cached_unless(mounted, store_path, found.as_ref());
        Ok(found)
    }

    /// Drops the cached metadata of a path if it differs from `found`, the result of a stat through an open directory
    /// handle. `found` itself is not cached, because the directory may have been moved since it was opened.
    fn drop_cached_unless(&self, mounted: &Mounted, store_path: &str, found: Option<&Found>) {
        if mounted.interval != SyncInterval::Zero
            && self.cache.last(mounted.id, store_path).is_some_and(|cached| Some(&cached) != found)
        {
            self.cache.changed(mounted.id, store_path, None, self.leader.now_ms());
        }
    }

    /// Returns the parent directory of a path, loading it into `batch_cache` if needed. Returns `None` for `/`.
    async fn parent_directory(&self, path: &NamespacePath, batch_cache: &BatchCache) -> Option<Arc<Directory>> {
        if let Some(directory) = batch_cache.known_directory(path.parent_str()?) {
            return Some(directory);
        }
        let parent = path.parent()?;
        // Boxed, because this large future would otherwise enlarge the future of every operation.
        Some(Box::pin(batch_cache.directory(&parent, self.load_directory(&parent))).await)
    }

    async fn load_directory(&self, path: &NamespacePath) -> Directory {
        let load = async {
            let StateAnswer { mount: id, entry, .. } = self.query_state(path)?;
            let mounted = self.leader.stores.find(id)?;
            let opened = match (&entry, mounted.open().and_then(|store| store.local())) {
                (None | Some(PathEntry::Directory { .. }), Some(local)) => {
                    local.open_local_dir(&parse_store_path(&mounted, path)?).ok()
                }
                _ => None,
            };
            let entry = match (entry, &opened) {
                (Some(entry), _) => entry,
                (None, Some(_)) => PathEntry::directory(false),
                (None, None) if self.leader.state(|state| state.is_awaited_directory(path)) => {
                    PathEntry::directory(false)
                }
                // The directory could not be opened: a stat finds out why.
                (None, None) => self.stat_for_change(&mounted, path, Likely::DirectoryOrNothing).await?.into(),
            };
            match entry {
                PathEntry::Directory { .. } => Ok(opened.map(|opened| (id, opened))),
                PathEntry::Missing => {
                    let message =
                        format!("{path}: no such directory; create it with `citius mkdir -p {}`", shell_operand(&path));
                    Err(Failure::new(Status::NotFound, message))
                }
                PathEntry::MemoryFile(_) | PathEntry::StoredFile(_) => Err(not_a_directory(path)),
            }
        };
        match load.await {
            Ok(opened) => Directory { existence: Ok(()), opened },
            Err(failure) => Directory { existence: Err(failure), opened: None },
        }
    }

    /// Stats a path in the under-store, and keeps the answer in the metadata cache.
    pub(crate) async fn stat_uncached(&self, mounted: &Arc<Mounted>, path: &NamespacePath) -> Result<Found, Failure> {
        self.stat_likely(mounted, path, Likely::File).await
    }

    /// Stats a path that is about to change. The under-store is always asked, except in the staging directory of a
    /// Hadoop or Spark job, where the cache may answer.
    async fn stat_for_change(
        &self,
        mounted: &Arc<Mounted>,
        path: &NamespacePath,
        likely: Likely,
    ) -> Result<Found, Failure> {
        if self.is_staged_directory(mounted, path) {
            return Ok(Found::directory(0));
        }
        if matches!(likely, Likely::DirectoryOrNothing) && Box::pin(self.is_free_in_staging(mounted, path)).await {
            return Ok(Found::Nothing);
        }
        self.stat_likely(mounted, path, likely).await
    }

    /// Like `stat_uncached`, with a guess at the kind of entry, which can save a request.
    pub(crate) async fn stat_likely(
        &self,
        mounted: &Arc<Mounted>,
        path: &NamespacePath,
        likely: Likely,
    ) -> Result<Found, Failure> {
        let store = mounted.store()?;
        let store_path = relative_to_mount(mounted, path);
        let asked = self.cache.fetch_stamp(mounted.id, store_path, self.leader.now_ms());
        let previous = self.cache.last(mounted.id, store_path);
        let parsed = parse_store_path(mounted, path)?;
        let wait = StoreWait::begin();
        let found = stat_store(Arc::clone(store), mounted.id, parsed, path.clone(), previous.clone(), likely).await?;
        drop(wait);
        self.cache.keep(asked, mounted.id, store_path, found.clone());
        // If the stat found something that the cache did not know, make clients drop their cached metadata too.
        // Otherwise a client's change could fail because of another program's file, while its cached listing still says
        // that the file does not exist.
        if previous.map_or(found.file().is_some(), |previous| found.differs_from(&previous)) {
            drop(Box::pin(self.leader.recall_for_path(path)).await);
        }
        if let Some(file) = found.file().filter(|_| mounted.is_remote()) {
            Box::pin(self.learn_labels(mounted, &[(store_path, file)], Ask::IfLikely)).await?;
        }
        Ok(found)
    }

    /// Caches a directory of an object store. The caller has just seen it, and must keep it from being removed
    /// meanwhile.
    pub(crate) fn record_directory(&self, mount: MountId, store_path: &str) {
        let stamp = self.cache.fetch_stamp(mount, store_path, self.leader.now_ms());
        self.cache.keep(stamp, mount, store_path, Found::directory(0));
    }

    /// Updates the metadata cache after a change of a path, which may also have changed its ancestors.
    pub(crate) fn record_change(&self, mount: MountId, store_path: &str, found: Option<Found>) {
        self.cache.changed(mount, store_path, found, self.leader.now_ms());
        self.record_change_above(mount, store_path);
    }

    /// Updates the metadata cache after a directory was created; see [`MetadataCache::begin_new_directory`].
    pub(crate) fn record_new_directory(&self, mount: MountId, store_path: &str, stamp: Option<&ListingStamp>) {
        let Some(stamp) = stamp else { return self.record_change(mount, store_path, Some(Found::directory(0))) };
        self.cache.keep_new_directory(stamp, self.leader.now_ms());
        self.record_change_above(mount, store_path);
    }

    /// Updates the cache for the ancestors of a changed path, because a new object implicitly creates the directories
    /// above it.
    fn record_change_above(&self, mount: MountId, store_path: &str) {
        for (slash, _) in store_path.rmatch_indices('/') {
            self.cache.changed_in(mount, &store_path[..slash]);
        }
    }

    /// Checks that the parent directory of a path exists. `known` is the directory if the caller has looked it up
    /// already.
    pub(crate) async fn check_parent(
        &self,
        path: &NamespacePath,
        known: Option<Arc<Directory>>,
        batch_cache: &BatchCache,
    ) -> Result<(), Failure> {
        let directory = match known {
            Some(directory) => Some(directory),
            None => self.parent_directory(path, batch_cache).await,
        };
        directory.map_or(Ok(()), |directory| directory.existence.clone())
    }
}

/// The failure for a path where nothing exists.
pub(crate) fn not_found(path: &NamespacePath) -> Failure {
    Failure::new(Status::NotFound, format!("{path}: no such file or directory"))
}

pub(crate) fn not_a_directory(path: &NamespacePath) -> Failure {
    Failure::new(Status::NotADirectory, format!("{path} is a file, not a directory"))
}
