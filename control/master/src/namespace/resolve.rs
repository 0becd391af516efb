//! Finds out what is at a path. It looks in the replicated state first, and then in the view of the
//! mount's under-store.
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

use citius_understore::VersionToken;
use citius_wire::{Failure, FileKey, MountId, NamespacePath, OwnAttributes, Status, shell_operand};
use futures::future::{OptionFuture, join};

use super::Resolver;
use super::batch_cache::{BatchCache, Directory};
use super::reading::ReadTerms;
use crate::callers::{Links, Principal};
use crate::leader::Leader;
use crate::state::{Overlay, Presence, Resolution, State, WrittenFile};
use crate::stores::table::Mounted;
use crate::view::{AgeLimit, Found, FoundFile, Habits, Likely, Since, Tolerance};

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
        self.mounted.relative(path)
    }

    /// The versions that have the content of the file here, which is at `path`.
    pub(crate) fn versions_of_content(&self, path: &NamespacePath) -> Vec<FileKey> {
        let (PathEntry::StoredFile(file), Some(store)) = (&self.entry, self.mounted.open()) else { return Vec::new() };
        let key_of =
            |token: &VersionToken| FileKey::of_version(self.mounted.id, self.store_path(path), token.as_bytes());
        store.versions_like(&file.token).iter().map(key_of).collect()
    }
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
            own_mode: state.metadata().replaced_mode(written),
        }),
        Overlay::Implied => PathEntry::directory(false),
        Overlay::Mount(_) => PathEntry::directory(true),
    })
}

impl Resolver {
    /// Looks up a path in the replicated state only.
    #[inline]
    pub(super) fn query_state(&self, path: &NamespacePath) -> Result<StateAnswer, Failure> {
        self.leader.state(|state| {
            let Resolution { mount, overlay, is_changing, .. } = state.tree().resolve(path)?;
            Ok(StateAnswer { mount: mount.id, entry: state_entry(&self.leader, state, overlay), is_changing })
        })
    }

    /// Finishes resolving a path that was already looked up in the replicated state. Never waits: returns `None` if a
    /// request to a remote store is needed, or if a change of the path is in progress.
    pub(super) fn try_resolve(
        &self,
        path: &NamespacePath,
        StateAnswer { mount: id, entry, is_changing }: StateAnswer,
        asker: ReadTerms,
    ) -> Result<Option<ResolvedPath>, Failure> {
        if is_changing {
            return Ok(None);
        }
        let mounted = self.leader.stores.find(id)?;
        if let Some(entry) = entry {
            return Ok(Some(ResolvedPath::current(mounted, entry)));
        }
        let tolerance = asker.tolerance(mounted.interval);
        if let Some(found) = self.view.cached(&mounted, path, &tolerance, None) {
            return Ok(Some(ResolvedPath::cached(mounted, found)));
        }
        let found = self.view.stat_at_once(&mounted, path, tolerance.now_ms)?;
        Ok(found.map(|found| ResolvedPath::current(mounted, found.into())))
    }

    /// Resolves a path for the master itself. Cached metadata is at most as old as the mount's sync interval.
    pub(crate) async fn resolve(&self, path: &NamespacePath) -> Result<ResolvedPath, Failure> {
        self.resolve_for(None, path, self.leader.now_ms()).await
    }

    /// Resolves a path for a client, with a guess at what it wants, or else for the master itself.
    pub(crate) async fn resolve_for(
        &self,
        reader: Option<(&Principal, Likely)>,
        path: &NamespacePath,
        now_ms: u64,
    ) -> Result<ResolvedPath, Failure> {
        let (reader, wanted) = reader.map_or((None, Likely::File), |(reader, wanted)| (Some(reader), wanted));
        self.wait_for_locks(path, self.locks.wait_until_readable(path.as_str())).await?;
        let StateAnswer { mount: id, entry, is_changing } = self.query_state(path)?;
        let mounted = self.leader.stores.find(id)?;
        if let Some(entry) = entry {
            return Ok(ResolvedPath::current(mounted, entry));
        }
        let asks_store = reader.is_some_and(Principal::asks_store);
        let reader = reader.filter(|_| !is_changing);
        let own_limit = if is_changing { AgeLimit::Zero } else { AgeLimit::OfMount };
        let tolerance = Tolerance::new(mounted.interval, reader.map_or(own_limit, |it| it.age_limit), now_ms);
        let immutable = reader.map(|reader| &reader.peer.login.consistency.immutable);
        if let Some(found) = self.view.cached(&mounted, path, &tolerance, immutable) {
            return Ok(ResolvedPath::cached(mounted, found));
        }
        let is_from_cache = tolerance.since != Since::NEVER;
        if asks_store && !is_from_cache {
            let found = Box::pin(self.stat_likely(&mounted, path, self.view.likely(&mounted, path, wanted))).await?;
            return Ok(ResolvedPath::current(mounted, self.overlaid(path, found)?));
        }
        let habits = reader.map(|reader| Habits {
            has_session: self.leader.leases.has_session(reader.client),
            looks_before_creating: reader.is_posix_mount(),
            writes_behind: reader.peer.login.is_async_through,
        });
        if let Some(found) = self.view.fetch(&mounted.source, path, tolerance, (habits, wanted)).await {
            return Ok(ResolvedPath { mounted, entry: self.overlaid(path, found?)?, is_from_cache });
        }
        // The file may have been changed through Citius during the wait.
        let habits = habits.filter(|_| self.is_only_in_store(path));
        match habits.and_then(|habits| self.view.answer_while_away(&mounted, path, &tolerance, habits)) {
            Some(found) => Ok(ResolvedPath::cached(mounted, found?)),
            None => Box::pin(self.resolve(path)).await,
        }
    }

    /// Lays the state over an answer that a store has just given. A file may have been closed during the request, and later
    /// readers get that file, even if the store has shown its successor already.
    fn overlaid(&self, path: &NamespacePath, found: Found) -> Result<PathEntry, Failure> {
        Ok(self.query_state(path)?.entry.unwrap_or_else(|| found.into()))
    }

    /// Looks up a path in the replicated state, in preparation for changing it. A name that the under-store would
    /// reject is rejected now, even if its parent directory does not exist in the store yet.
    async fn answer_for_change(&self, path: &NamespacePath) -> Result<(Arc<Mounted>, Option<PathEntry>), Failure> {
        let StateAnswer { mount: id, entry, .. } = self.query_state(path)?;
        let mounted = self.leader.stores.find(id)?;
        if matches!(entry, Some(PathEntry::Missing)) && mounted.open().is_some() && !mounted.accepts(path) {
            Box::pin(self.stat_uncached(&mounted, path)).await?;
        }
        Ok((mounted, entry))
    }

    /// Resolves a path by asking the under-store instead of the metadata cache. This does not wait for path locks, so the
    /// caller may hold them.
    pub(crate) async fn resolve_uncached(&self, path: &NamespacePath) -> Result<ResolvedPath, Failure> {
        self.resolve_likely(path, Likely::File).await
    }

    /// Like `resolve_uncached`, with a guess at the kind of entry, which can save a request.
    pub(crate) async fn resolve_likely(&self, path: &NamespacePath, likely: Likely) -> Result<ResolvedPath, Failure> {
        let (mounted, entry) = self.answer_for_change(path).await?;
        let entry = match entry {
            Some(entry) => entry,
            None => self.stat_likely(&mounted, path, likely).await?.into(),
        };
        Ok(ResolvedPath::current(mounted, entry))
    }

    /// Resolves a path that must exist or have a new file being written to it; otherwise fails with `NotFound`. Cached
    /// metadata is used as far as `age_limit` allows.
    pub(crate) async fn resolve_existing_or_written(
        &self,
        path: &NamespacePath,
        age_limit: AgeLimit,
        likely: Likely,
    ) -> Result<ResolvedPath, Failure> {
        if let Some(resolved) = self.assume_existing(path, age_limit).await {
            return Ok(resolved);
        }
        let has_writer = self.leader.has_writer(path);
        match self.resolve_likely(path, likely).await? {
            ResolvedPath { entry: PathEntry::Missing, .. } if !has_writer => Err(not_found(path)),
            resolved => Ok(resolved),
        }
    }

    /// Like [`Self::resolve_uncached`], for a name that is about to be created. In a local store the lookup uses an
    /// open handle of the parent directory, which a group of batched operations shares.
    pub(crate) async fn resolve_in_directory(
        &self,
        path: &NamespacePath,
        batch_cache: &BatchCache,
    ) -> Result<ResolvedPath, Failure> {
        let (mounted, entry) = self.answer_for_change(path).await?;
        if let Some(entry) = entry {
            return Ok(ResolvedPath::current(mounted, entry));
        }
        let directory = match mounted.open().and_then(|store| store.local()) {
            Some(_) => self.parent_directory(path, batch_cache).await,
            None => None,
        };
        let found = match directory.as_deref().and_then(|directory| directory.opened.as_ref()) {
            Some((mount, opened)) if *mount == mounted.id => self.view.stat_in_directory(&mounted, path, opened)?,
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
            // A new name needs its parent next.
            None => {
                let last = self.view.cache.last(mounted.id, mounted.relative(path));
                let is_new = mounted.is_listed_object_store() && last.is_none_or(|last| last == Found::Nothing);
                let parent = OptionFuture::from(is_new.then(|| self.parent_directory(path, batch_cache)));
                Box::pin(join(self.stat_likely(&mounted, path, Likely::DirectoryOrNothing), parent)).await.0?
            }
        };
        Ok(ResolvedPath::current(mounted, found.into()))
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
                    local.open_local_dir(&mounted.store_path(path)?).ok()
                }
                _ => None,
            };
            let entry = match (entry, &opened) {
                (Some(entry), _) => entry,
                (None, Some(_)) => PathEntry::directory(false),
                (None, None) if self.leader.state(|state| state.metadata().is_awaited_directory(path)) => {
                    PathEntry::directory(false)
                }
                (None, None) if let Some(found) = Box::pin(self.assume_no_file(path, AgeLimit::Zero)).await => {
                    found.into()
                }
                // The directory could not be opened: a stat finds out why.
                (None, None) => self.stat_likely(&mounted, path, Likely::DirectoryOrNothing).await?.into(),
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

    /// Like `stat_uncached`, with a guess at the kind of entry, which can save a request.
    pub(crate) async fn stat_likely(
        &self,
        mounted: &Arc<Mounted>,
        path: &NamespacePath,
        likely: Likely,
    ) -> Result<Found, Failure> {
        let found = self.view.stat(&mounted.source, path, likely).await?;
        if let Some(file) = found.file().filter(|_| mounted.is_remote()) {
            Box::pin(self.learn_labels(mounted, &[(mounted.relative(path), file)])).await?;
        }
        Ok(found)
    }

    /// Checks that the parent directory of a path exists.
    pub(crate) async fn check_parent(&self, path: &NamespacePath, batch_cache: &BatchCache) -> Result<(), Failure> {
        self.parent_directory(path, batch_cache).await.map_or(Ok(()), |directory| directory.existence.clone())
    }

    /// Like [`Self::resolve_uncached`], but a missing path is an error.
    pub(crate) async fn resolve_existing(&self, path: &NamespacePath) -> Result<ResolvedPath, Failure> {
        let resolved = self.resolve_uncached(path).await?;
        if matches!(resolved.entry, PathEntry::Missing) { Err(not_found(path)) } else { Ok(resolved) }
    }

    /// Whether neither the state nor the under-store has anything at a path.
    pub(crate) async fn is_missing(&self, path: &NamespacePath) -> Result<bool, Failure> {
        Ok(matches!(self.resolve_uncached(path).await?.entry, PathEntry::Missing))
    }
}

/// The failure for a path where nothing exists.
pub(crate) fn not_found(path: &NamespacePath) -> Failure {
    Failure::new(Status::NotFound, format!("{path}: no such file or directory"))
}

pub(crate) fn not_a_directory(path: &NamespacePath) -> Failure {
    Failure::new(Status::NotADirectory, format!("{path} is a file, not a directory"))
}
