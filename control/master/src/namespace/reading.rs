//! Answers `stat`, `open` and requests for the workers' hash ring. They need no waiting if the replicated state, the
//! metadata cache or a local file system has the answer.
//!
//! Such a `stat` costs one short read lock, one lookup in a shard of the cache, and one string for the path in the
//! reply.

use std::cell::RefCell;

use citius_understore::{Error as StoreError, LocalStat, Stat};
use citius_wire::units::BLOCK_BYTES_DEFAULT;
use citius_wire::{
    Access, Claims, EntryKind, Epoch, Failure, FileInfo, FileKey, Label, MountId, NamespacePath, Opened, Operation,
    Origin, Outcome, Persistence, READ, Ring, Status, User, UserRole, WriteType, shell_operand,
};

use super::Reader;
use super::labels::{LabelCheck, remote_file};
use super::last_directory::LastDirectory;
use super::link_files::may_be_behind_link;
use super::renamed::Blocks;
use super::resolve::{MemoryFile, PathEntry, ResolvedPath, StateAnswer, not_found, state_entry};
use crate::callers::{Links, Principal, check_followed, denied, may_be_guarded};
use crate::failure;
use crate::state::{Overlay, Presence, Resolution, State, Stores};
use crate::stores::table::Mounted;
use crate::view::{AgeLimit, Found, FoundFile, Likely, ScanStarts, SyncInterval, Tolerance};

/// The placeholder user name in every read capability. Workers do not need the real user, because the master has
/// checked the rights.
pub(crate) const CAPABILITY_USER: &str = "owner";
/// Largest batch that is answered on the RPC thread: each operation may be a system call, and other connections wait
/// meanwhile.
pub(crate) const INLINE_OPERATIONS_MAX: usize = 64;

type ArchivedBatch = <citius_wire::Batch as rkyv::Archive>::Archived;
type ArchivedOperation = <Operation as rkyv::Archive>::Archived;

/// The properties of a read that decide what it may get from the cache.
#[derive(Clone, Copy)]
pub(crate) struct ReadTerms {
    links: Links,
    age_limit: AgeLimit,
    now_ms: u64,
    /// Whether a client only expects a program to open the file.
    is_ahead: bool,
}

impl ReadTerms {
    pub(crate) fn of(principal: &Principal, now_ms: u64) -> Self {
        Self { links: Links::of(principal), age_limit: principal.age_limit, now_ms, is_ahead: false }
    }

    #[inline]
    pub(super) fn tolerance(self, interval: SyncInterval) -> Tolerance {
        Tolerance::new(interval, self.age_limit, self.now_ms)
    }
}

/// The result of looking a path up in the replicated state and the metadata cache, without asking the under-store.
pub(super) enum Cached {
    /// The path's metadata, with the `path` field left empty.
    Info(FileInfo),
    Unknown(StateAnswer),
}

impl Reader {
    /// The fast path for a batch of reads: answers it into `results` if no operation has to wait or fails its
    /// permission check. Otherwise returns false, and the caller must ignore `results` and take the general path.
    pub(crate) fn try_answer(
        &self,
        principal: &Principal,
        (last, starts): (&mut LastDirectory, &ScanStarts),
        batch: &ArchivedBatch,
        now_ms: u64,
        results: &mut Vec<Result<Outcome, Failure>>,
    ) -> bool {
        let user = &*principal.user;
        let client = principal.client;
        let links = Links::of(principal);
        if batch.operations.len() > INLINE_OPERATIONS_MAX
            || user.role < UserRole::Reader
            || self.leader.check_read_lease().is_err()
        {
            return false;
        }
        let freshness = match batch.operations.first() {
            Some(ArchivedOperation::Within(freshness)) => Some(freshness.into()),
            _ => None,
        };
        let age_limit = principal.age_limit.within(freshness, starts, now_ms);
        let asker = ReadTerms { links, age_limit, ..ReadTerms::of(principal, now_ms) };
        let must_wait = |path: &str| {
            (self.leader.stores.has_folder_permissions() || self.leader.stores.has_remote())
                && self.leader.state(|state| {
                    self.leader.needs_folders(state, path) || !self.resolver.stored.is_loaded(state, path, now_ms)
                })
        };
        let is_decided = |result: &Result<Outcome, Failure>| match result {
            Ok(Outcome::Opened(opened)) if !user.is_superuser() && self.leader.stores.has_remote() => {
                !self.leader.state(|state| self.resolver.stored.may_lack_rights_of(state, (&opened.info).into()))
            }
            _ => true,
        };
        let must_recall = |path: &str| {
            self.leader.state(|state| {
                let lease = |path: NamespacePath| state.write_leases().over(path.as_str());
                state.write_leases().iter().next().is_some()
                    && NamespacePath::parse(path).ok().and_then(lease).is_some_and(|lease| lease.client != client)
            })
        };
        let last = RefCell::new(last);
        let is_allowed = |path: &str, wanted| {
            !must_wait(path)
                && !must_recall(path)
                && !may_be_guarded(path)
                && (user.is_superuser()
                    || self.leader.state(|state| last.borrow_mut().allows(&self.leader, state, user, path, wanted)))
        };
        // Permissions are checked before and after the open, because a rename may put another file at the path
        // meanwhile.
        let open = |path: &str, open: &dyn Fn() -> Option<Result<Outcome, Failure>>| {
            is_allowed(path, READ).then(open)?.filter(|result| is_allowed(path, READ) && is_decided(result))
        };
        for operation in batch.operations.iter() {
            let result = match operation {
                ArchivedOperation::Stat { path } if is_allowed(path, 0) => {
                    // Only the general path checks the way to a link's target.
                    let is_link = |result: &_| matches!(result, Ok(Outcome::Info(info)) if info.own.link.is_some());
                    self.try_stat(path.as_str(), asker)
                        .filter(|result| user.is_superuser() || !is_link(result) && is_allowed(path, 0))
                }
                // Only the general path writes lines of the audit log.
                ArchivedOperation::Open { path, stale } if stale.is_none() && !self.leader.config.audits_opens => {
                    open(path, &|| self.try_open(path, asker))
                }
                ArchivedOperation::OpenIfCached(path) => open(path, &|| Some(self.open_if_cached(path, asker))),
                ArchivedOperation::Within(_) => Some(Ok(Outcome::Done)),
                ArchivedOperation::Ring { epoch } => Some(self.ring(Epoch(epoch.0.into()))),
                ArchivedOperation::Lease { path, is_listing } if is_allowed(path, 0) => Some(self.leader.grant_lease(
                    &self.resolver.view.cache,
                    (principal, asker.age_limit),
                    path,
                    *is_listing,
                    now_ms,
                )),
                _ => None,
            };
            match (result, operation) {
                (Some(Err(failure)), ArchivedOperation::Stat { path } | ArchivedOperation::Open { path, .. })
                    if links != Links::Seen && self.leader.state(|state| may_be_behind_link(state, path, &failure)) =>
                {
                    return false;
                }
                (Some(result), _) => results.push(result.and_then(|outcome| links.show(outcome))),
                (None, _) => return false,
            }
        }
        true
    }

    /// Answers a `stat`. It may wait for an under-store.
    pub(crate) async fn stat(&self, principal: &Principal, path: &str, now_ms: u64) -> Result<Outcome, Failure> {
        let path = NamespacePath::parse(path)?;
        let resolved = self.resolver.resolve_for(Some((principal, Likely::Either)), &path, now_ms).await?;
        self.resolver.learn_label_for(Links::of(principal), &resolved, &path).await?;
        Ok(Outcome::Info(self.resolved_info(&resolved, &path, Links::of(principal))?))
    }

    /// Answers an `open`. `stale` is a file version that the client has found to be gone. If the cache still has that
    /// version, the under-store is asked again.
    pub(crate) async fn open(
        &self,
        principal: &Principal,
        path: &str,
        stale: Option<FileKey>,
        now_ms: u64,
    ) -> Result<Outcome, Failure> {
        let path = NamespacePath::parse(path)?;
        self.leader.check_not_closing(principal.client, &path)?;
        let mut resolved = self.resolver.resolve_for(Some((principal, Likely::File)), &path, now_ms).await?;
        if matches!(&resolved.entry, PathEntry::StoredFile(file) if Some(file.version) == stale) {
            let found = self.resolver.stat_uncached(&resolved.mounted, &path).await?;
            resolved = ResolvedPath::current(resolved.mounted, found.into());
        }
        if is_empty_object(&resolved) && !principal.is_s3_endpoint() {
            self.resolver.require_label(&resolved, &path).await?;
        }
        self.resolver.learn_label_for(Links::of(principal), &resolved, &path).await?;
        if stale.is_some() {
            Box::pin(self.resolver.check_label_is_known(&resolved, &path)).await?;
        }
        self.note_open(&resolved, &path, ReadTerms::of(principal, now_ms));
        let checked = self.checked_info(&resolved, &path, Links::of(principal))?;
        Ok(Outcome::Opened(Box::new(self.grant_read(&resolved, &path, checked, now_ms)?)))
    }

    /// Answers [`OpenVersionId`](citius_wire::ObjectOperation::OpenVersionId). It costs one request, and caches nothing.
    pub(crate) async fn open_version_id(
        &self,
        user: &User,
        path: &str,
        id: &str,
        now_ms: u64,
    ) -> Result<Outcome, Failure> {
        let path = NamespacePath::parse(path)?;
        let mounted = self.leader.find_mount(&path)?;
        let no_ids = || Failure::invalid(format!("{path} is in no S3 bucket, so its only version id is null"));
        let store_path = mounted.store_path(&path)?;
        let (stat, properties) = match mounted.store()?.bucket().ok_or_else(no_ids)?.stat_version(&store_path, id).await
        {
            Err(StoreError::NotSupported { .. }) => return Err(no_ids()),
            found => found.map_err(|error| failure::of_store("opening a version of", &error, &path))?,
        };
        let entry = Found::of_stat(mounted.id, store_path.as_str(), &stat, None).into();
        let resolved = ResolvedPath::current(mounted, entry);
        let label = Label::read(&properties).unwrap_or_default();
        if !user.is_superuser() && !label.is_readable_by(user) {
            return Err(denied(format!("this version of {path} was private when it was written")));
        }
        let check = if label.guards() { LabelCheck::Guarded } else { LabelCheck::Plain };
        let info = self.resolved_info(&resolved, &path, Links::Followed)?;
        let mut opened = self.grant_read(&resolved, &path, (info, check), now_ms)?;
        opened.info.etag = etag_of_version(&stat);
        opened.info.modified_ms = u64::try_from(stat.mtime_ms).unwrap_or(0);
        Ok(Outcome::Opened(Box::new(Opened { properties, is_in_bucket: false, may_prefetch: false, ..opened })))
    }

    /// Answers [`IsOldVersion`](citius_wire::ObjectOperation::IsOldVersion). It costs one request if the bucket has no
    /// such version, and otherwise a stat too.
    pub(crate) async fn is_old_version(&self, path: &str, id: &str) -> Result<bool, Failure> {
        let path = NamespacePath::parse(path)?;
        let mounted = self.leader.find_mount(&path)?;
        let (store, store_path) = (mounted.store()?, mounted.store_path(&path)?);
        let Some(bucket) = store.bucket() else { return Ok(false) };
        let failed = |error| failure::of_store("looking at a version of", &error, &path);
        let version = match bucket.stat_version(&store_path, id).await.map_err(failed) {
            Ok((version, _)) => version,
            Err(failure)
                if matches!(failure.status, Status::NotFound | Status::Unsupported | Status::InvalidArgument) =>
            {
                return Ok(false);
            }
            Err(failure) => return Err(failure),
        };
        // A stat does not tell the id. It may use a listing, which has finer times than a HEAD.
        let identity = |stat: &Stat| (etag_of_version(stat), stat.mtime_ms / 1000);
        match store.stat(&store_path).await {
            Err(error) if error.is_not_found() => Ok(true),
            current => Ok(identity(&current.map_err(failed)?) != identity(&version)),
        }
    }

    fn try_stat(&self, path: &str, asker: ReadTerms) -> Option<Result<Outcome, Failure>> {
        let links = asker.links;
        let answer = || {
            let path = NamespacePath::parse(path)?;
            if !self.resolver.locks.is_readable(path.as_str()) {
                return Ok(None);
            }
            let cached = self.leader.state(|state| {
                let resolution = state.tree().resolve(&path)?;
                (!resolution.is_changing).then(|| self.cached_info(state, &path, &resolution, asker)).transpose()
            })?;
            let info = match cached {
                None => return Ok(None),
                Some(Cached::Info(info)) => info,
                Some(Cached::Unknown(answer)) => match self.resolver.try_resolve(&path, answer, asker)? {
                    Some(resolved) if !self.needs_label(&resolved, &path, links) => {
                        self.resolved_info(&resolved, &path, links)?
                    }
                    _ => return Ok(None),
                },
            };
            Ok(Some(Outcome::Info(FileInfo { path: path.into_string(), ..info })))
        };
        answer().transpose()
    }

    /// Looks a path up in the state and the metadata cache.
    pub(super) fn cached_info(
        &self,
        state: &State,
        path: &NamespacePath,
        resolution: &Resolution<'_>,
        asker: ReadTerms,
    ) -> Result<Cached, Failure> {
        let (mount, links) = (resolution.mount.id, asker.links);
        let unknown = |entry| Ok(Cached::Unknown(StateAnswer { mount, entry, is_changing: resolution.is_changing }));
        let info = match state_entry(&self.leader, state, resolution.overlay) {
            implied if matches!(resolution.overlay, Overlay::Implied) => return unknown(implied),
            Some(entry) => entry_info(mount, &entry, links),
            None if resolution.is_changing => return unknown(None),
            None => {
                let tolerance = asker.tolerance(SyncInterval::from_ms(resolution.mount.sync_interval_ms)?);
                let read = |found: &Found| {
                    let needs_label =
                        |file| self.resolver.needs_label(state, mount, resolution.store_path, file, links);
                    let info = || Some(FileInfo { etag: links.etag_of(found.file()), ..found_info(mount, found)? });
                    (!found.file().is_some_and(needs_label)).then(info)
                };
                match self.resolver.view.cache.read(mount, resolution.store_path, &tolerance, read).flatten() {
                    Some(info) => info,
                    None => return unknown(None),
                }
            }
        };
        let mut info = info.ok_or_else(|| not_found(path))?;
        self.add_attributes(state, resolution.store_path, &mut info);
        Ok(Cached::Info(info))
    }

    fn needs_label(&self, resolved: &ResolvedPath, path: &NamespacePath, links: Links) -> bool {
        let Some((store_path, file)) = remote_file(resolved, path) else { return false };
        self.leader.state(|state| self.resolver.needs_label(state, resolved.mounted.id, store_path, file, links))
    }

    /// The reply to `stat`.
    fn resolved_info(&self, resolved: &ResolvedPath, path: &NamespacePath, links: Links) -> Result<FileInfo, Failure> {
        self.checked_info(resolved, path, links).map(|(info, _)| info)
    }

    /// The reply to `stat`, and whether its attributes take the object's label into account.
    pub(super) fn checked_info(
        &self,
        resolved: &ResolvedPath,
        path: &NamespacePath,
        links: Links,
    ) -> Result<(FileInfo, LabelCheck), Failure> {
        let info = list_entry(resolved.mounted.id, path.as_str().to_owned(), &resolved.entry, links);
        let mut info = info.ok_or_else(|| not_found(path))?;
        if matches!(resolved.entry, PathEntry::Directory { modified_ms: 0, is_mount: false, .. }) {
            info.own.mode = info.own.mode.or_else(|| mode_of_implied_directory(&resolved.mounted, path));
        }
        let store_path = resolved.store_path(path);
        let check = self.leader.state(|state| {
            self.add_attributes(state, store_path, &mut info);
            match &resolved.entry {
                PathEntry::StoredFile(file) => self.resolver.label_check(state, info.mount, store_path, file),
                _ => LabelCheck::Plain,
            }
        });
        Ok((info, check))
    }

    /// Answers an `open` without waiting. Returns `None` while a rename has locked the path, or another change of it is
    /// in progress.
    fn try_open(&self, path: &str, asker: ReadTerms) -> Option<Result<Outcome, Failure>> {
        let ReadTerms { links, now_ms, is_ahead, .. } = asker;
        let answer = || {
            let path = NamespacePath::parse(path)?;
            if !self.leader.closers(&path).is_empty() || !self.resolver.locks.is_readable(path.as_str()) {
                return Ok(None);
            }
            let answer = self.resolver.query_state(&path)?;
            let Some(resolved) = self.resolver.try_resolve(&path, answer, asker)? else { return Ok(None) };
            if is_ahead && !matches!(resolved.entry, PathEntry::StoredFile(_)) {
                return Ok(None);
            }
            let checked = self.checked_info(&resolved, &path, links);
            let must_ask = || {
                is_empty_object(&resolved) && links != Links::FollowedAsObjects
                    || self.needs_label(&resolved, &path, links)
            };
            if matches!(checked, Ok((_, LabelCheck::Missing))) && must_ask() {
                return Ok(None);
            }
            self.note_open(&resolved, &path, asker);
            self.grant_read(&resolved, &path, checked?, now_ms).map(|opened| Some(Outcome::Opened(Box::new(opened))))
        };
        answer().transpose()
    }

    fn note_open(&self, resolved: &ResolvedPath, path: &NamespacePath, asker: ReadTerms) {
        self.resolver.view.note_open(&resolved.mounted.source, path, &asker.tolerance(resolved.mounted.interval));
    }

    pub(crate) fn open_if_cached(&self, path: &str, asker: ReadTerms) -> Result<Outcome, Failure> {
        let asker = ReadTerms { age_limit: asker.age_limit.ahead(), is_ahead: true, ..asker };
        let opened = if self.leader.config.audits_opens { None } else { self.try_open(path, asker) };
        opened.unwrap_or(Ok(Outcome::Done))
    }

    pub(crate) fn ring(&self, epoch: Epoch) -> Result<Outcome, Failure> {
        let ring = self.leader.state(|state| match epoch {
            Epoch(0) => Some(Ring::clone(state.workers().ring())),
            epoch => state.workers().ring_of(epoch).map(|ring| Ring::clone(ring)),
        });
        let ring = ring.or_else(|| {
            self.leader.scratch.files.read().state().workers().ring_of(epoch).map(|ring| Ring::clone(ring))
        });
        ring.map(|ring| Outcome::Ring(Box::new(ring))).ok_or_else(|| {
            let message = format!(
                "the ring of epoch {epoch} was deleted because no file uses it: open the file again, or restart its write"
            );
            Failure::new(Status::NotFound, message)
        })
    }

    /// Builds the reply to an `open`, including the capability: a signed token that lets the client read the file from
    /// workers.
    pub(super) fn grant_read(
        &self,
        resolved: &ResolvedPath,
        path: &NamespacePath,
        (mut info, check): (FileInfo, LabelCheck),
        now_ms: u64,
    ) -> Result<Opened, Failure> {
        let mount = resolved.mounted.id;
        let store_path = resolved.store_path(path);
        if let PathEntry::MemoryFile(file) = &resolved.entry {
            self.open_output(file, path)?;
        }
        let (origin, Blocks { key, place }, epoch) = match &resolved.entry {
            PathEntry::StoredFile(file) => {
                check_followed(&info)?;
                self.note_earlier_versions(&resolved.mounted, store_path, file);
                let origin = Origin::UnderStore {
                    token: file.token.as_bytes().to_vec(),
                    is_checked: check != LabelCheck::Missing,
                };
                (
                    origin,
                    self.blocks_of(mount, store_path, file.version),
                    self.leader.state(|state| state.workers().ring().epoch),
                )
            }
            PathEntry::MemoryFile(MemoryFile { presence: Presence::Away(worker), .. }) => {
                let message = format!(
                    "{path} is only in the memory of worker {worker}, which is away: wait for that worker, or give \
                     it up with `citius workers rm {worker}` if it has ended"
                );
                return Err(Failure::new(Status::Unavailable, message));
            }
            PathEntry::MemoryFile(MemoryFile { presence: Presence::Outdated, .. }) => {
                let message = format!(
                    "no worker has {path}, which may have been persisted after the backup: the master is looking for \
                     it in the under-store"
                );
                return Err(Failure::new(Status::Unavailable, message));
            }
            PathEntry::MemoryFile(MemoryFile { presence: Presence::Lost, .. }) => {
                let message = format!(
                    "{path} is lost: it was not persisted, and a part of it is in no worker's memory or journal. If a worker \
                     had another --journal before, start it with that; otherwise write the file again, or delete it"
                );
                return Err(Failure::new(Status::DataLost, message));
            }
            PathEntry::MemoryFile(MemoryFile { written: file, .. }) => (
                unpersisted_origin(file.write_type, file.epoch),
                Blocks { key: file.key, place: file.place },
                file.epoch,
            ),
            PathEntry::Missing | PathEntry::Directory { .. } => {
                let message =
                    format!("{path} is a directory, not a file: list it with `citius ls {}`", shell_operand(&path));
                return Err(Failure::new(Status::IsADirectory, message));
            }
        };
        let expires_ms = now_ms + self.leader.config.capability_ms;
        let claims = Claims {
            file: key.of_blocks(check == LabelCheck::Guarded),
            place,
            mount,
            path: store_path.to_owned(),
            origin,
            length: info.length,
            block_bytes: info.block_bytes,
            access: Access::Read,
            user: CAPABILITY_USER.to_owned(),
            expires_ms,
        };
        let stored_ms = if let PathEntry::StoredFile(file) = &resolved.entry { file.modified_ms } else { 0 };
        let properties = self.leader.state(|state| {
            let is_linked = |mount, store_path: &str| state.entries().linked_names(mount, store_path).next().is_some();
            info.own.has_other_names |= is_linked(mount, store_path)
                || self.leader.stores.other_paths(mount, store_path).iter().any(|(other, at)| is_linked(*other, at));
            state.metadata().properties(path, Some(info.version), stored_ms).to_vec()
        });
        Ok(Opened {
            properties,
            info,
            place,
            epoch,
            capability: self.leader.sign(&claims)?.into(),
            expires_ms,
            is_in_bucket: matches!(resolved.entry, PathEntry::StoredFile(_)) && resolved.mounted.bucket().is_some(),
            read_type: resolved.mounted.read_type,
            is_read_only: !resolved.mounted.is_writable(),
            // With a sync interval, the client may keep even a current answer for later opens.
            may_be_outdated: resolved.is_from_cache || resolved.mounted.interval != SyncInterval::Zero,
            may_prefetch: resolved.mounted.may_prefetch && resolved.mounted.is_remote(),
            hold: None,
        })
    }
}

fn is_empty_object(resolved: &ResolvedPath) -> bool {
    matches!(&resolved.entry, PathEntry::StoredFile(file) if file.length == 0)
}

/// The ETag in an object's version token, where a version id may follow it.
fn etag_of_version(stat: &Stat) -> Option<String> {
    String::from_utf8_lossy(stat.token.as_bytes()).split('"').nth(1).map(str::to_owned)
}

/// Reads the mode of a directory from its local-folder under-store. A stat of a directory with unpersisted files is
/// answered from the replicated state. This lets such a stat still report the mode that the directory has on disk.
fn mode_of_implied_directory(mounted: &Mounted, path: &NamespacePath) -> Option<u16> {
    match mounted.open()?.local()?.stat_local(&mounted.store_path(path).ok()?) {
        Ok(LocalStat::Found(stat)) if !stat.is_file() => stat.own.mode,
        _ => None,
    }
}

/// An entry of a listing, without its attributes; `None` if nothing exists at the path.
pub(crate) fn list_entry(mount: MountId, path: String, entry: &PathEntry, links: Links) -> Option<FileInfo> {
    entry_info(mount, entry, links).map(|info| FileInfo { path, ..info })
}

// Converts an entry to a `FileInfo`, or to `None` if it is missing. Like the functions below, it leaves `path` and
// `attributes` empty to avoid allocations.

fn entry_info(mount: MountId, entry: &PathEntry, links: Links) -> Option<FileInfo> {
    match *entry {
        PathEntry::Missing => None,
        PathEntry::Directory { modified_ms, is_mount, ref own } => {
            Some(FileInfo { is_mount, own: own.clone(), ..directory_info(mount, modified_ms) })
        }
        PathEntry::MemoryFile(MemoryFile { written, presence, own_mode }) => Some(FileInfo {
            kind: EntryKind::File,
            length: written.length,
            version: written.key,
            persistence: match written.write_type {
                _ if presence == Presence::Lost => Persistence::Lost,
                WriteType::AsyncThrough => Persistence::Pending,
                _ => Persistence::MemoryOnly,
            },
            block_bytes: written.block_bytes,
            own: citius_wire::OwnAttributes { mode: own_mode, ..Default::default() },
            ..directory_info(mount, written.modified_ms)
        }),
        PathEntry::StoredFile(ref file) => {
            Some(FileInfo { etag: links.etag_of(Some(file)), ..stored_file_info(mount, file) })
        }
    }
}

#[inline]
pub(crate) fn found_info(mount: MountId, found: &Found) -> Option<FileInfo> {
    match found {
        Found::Nothing => None,
        Found::Directory { modified_ms, own } => {
            Some(FileInfo { own: own.clone(), ..directory_info(mount, *modified_ms) })
        }
        Found::File(file) => Some(stored_file_info(mount, file)),
    }
}

fn stored_file_info(mount: MountId, file: &FoundFile) -> FileInfo {
    FileInfo {
        kind: EntryKind::File,
        length: file.length,
        version: file.version,
        block_bytes: BLOCK_BYTES_DEFAULT,
        own: file.own.clone(),
        ..directory_info(mount, file.modified_ms)
    }
}

fn directory_info(mount: MountId, modified_ms: u64) -> FileInfo {
    FileInfo {
        path: String::new(),
        kind: EntryKind::Directory,
        length: 0,
        modified_ms,
        version: FileKey([0; 16]),
        persistence: Persistence::Persisted,
        block_bytes: 0,
        mount,
        is_mount: false,
        attributes: None,
        has_acl: false,
        etag: None,
        own: Default::default(),
    }
}

/// The source of the blocks of a complete file that is in no under-store.
pub(crate) fn unpersisted_origin(write_type: WriteType, epoch: Epoch) -> Origin {
    if write_type == WriteType::AsyncThrough { Origin::Backlog { epoch } } else { Origin::Memory { epoch } }
}
