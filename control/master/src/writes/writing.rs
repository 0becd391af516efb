//! Handles the requests for a file that is being written: create, close, and publication to the
//! under-store.

use citius_understore::{Bucket, VersionToken};
use citius_wire::units::{BLOCK_BYTES_DEFAULT, is_block_bytes};
use citius_wire::{
    ADMIN_USER, Access, Claiming, Claims, Created, EntryKind, Epoch, Failure, FileKey, MountId, NamespacePath,
    ObjectChange, ObjectOperation, Operation, Origin, Outcome, Place, SUCCESS_MARKER, SharedLimit, Status, User,
    WriteTerms, WriteType,
};

use super::Writes;
use crate::access::names::NewName;
use crate::callers::Principal;
use crate::changes::default_root::Creation;
use crate::changes::objects::check_storage_settings;
use crate::changes::replaced_versions::check_replaceable;
use crate::failure;
use crate::leader::Scope;
use crate::namespace::batch_cache::BatchCache;
use crate::namespace::resolve::{PathEntry, ResolvedPath};
use crate::path_locks::LockRequest;
use crate::state::{AbortReason, Caller, Change, Create, Mount, Upload, WorkerIncarnation, WrittenFile};
use crate::view::{AgeLimit, FoundFile};

/// How long a write capability (the signed permission to write a file) is valid. This can be long, because an abandoned
/// write already ends when its writer lease expires. It only keeps leftover capabilities from being valid for ever.
const WRITE_MS_MAX: u64 = 30 * 24 * 3_600_000;

/// A file that was published in its under-store.
pub(crate) struct Published {
    pub(crate) file: WrittenFile,
    pub(crate) store_path: String,
    pub(crate) found: FoundFile,
}

/// The options of a `create`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CreateOptions<'a> {
    pub(crate) overwrite: bool,
    pub(crate) parents: bool,
    pub(crate) write_type: WriteType,
    /// The block size, or 0 for the default.
    pub(crate) block_bytes: u32,
    pub(crate) terms: Option<&'a WriteTerms>,
    pub(crate) claiming: Claiming,
}

impl<'a> CreateOptions<'a> {
    /// The options of an operation, if it is a `create`.
    pub(crate) fn of(operation: &'a Operation) -> Option<Self> {
        let Operation::Create { path: _, overwrite, parents, write_type, block_bytes, ref terms, claiming } =
            *operation
        else {
            return None;
        };
        Some(Self { overwrite, parents, write_type, block_bytes, terms: terms.as_deref(), claiming })
    }
}

impl Writes {
    pub(crate) async fn prepare_create(
        &self,
        principal: &Principal,
        path: &NamespacePath,
        options: CreateOptions<'_>,
        age_limit: AgeLimit,
        batch_cache: &BatchCache,
    ) -> Result<Change, Failure> {
        let block_bytes = if options.block_bytes == 0 { BLOCK_BYTES_DEFAULT } else { options.block_bytes };
        if !is_block_bytes(block_bytes) {
            let message = format!("{path}: blocks of {block_bytes} bytes are not whole pages of 2 MiB up to 1 GiB");
            return Err(Failure::invalid(message));
        }
        if options.terms.is_some_and(|terms| terms.is_tentative) {
            return Err(Failure::new(Status::Unsupported, "an object is written only when its upload is completed"));
        }
        let payer = self.leader.state(|state| {
            // The user's fair-share limits are checked early. Applying the create checks them too, but by then the new
            // file's permissions would be logged, and a refusal would leave them behind.
            let payer = state.objects().payer_of_file(path.as_str(), principal.client);
            state.check_share_of(payer, SharedLimit::UnpersistedFiles, 1)?;
            state.check_share_of(payer, SharedLimit::Writes, 1).map(|()| payer)
        })?;
        if options.write_type == WriteType::AsyncThrough {
            self.flusher.check_backlog_share(path, payer)?;
            self.flusher.check_backlog_room(path)?;
        }
        // If the client expects a certain file id at the path, that is checked first. If another file is there, errors
        // about that file's permissions or writer would mislead.
        if let Some(terms) = &options.terms {
            self.leader.state(|state| state.metadata().check_id(path, terms.id))?;
        }
        self.check_write_type(&principal.user, path, options.write_type)?;
        let (resolved, replaces) = self.resolve_target(principal, path, options, age_limit, batch_cache).await?;
        if let Some(terms) = options.terms.filter(|_| principal.is_s3_endpoint()) {
            check_storage_settings(&resolved.mounted, &terms.properties)?;
        }
        if replaces.is_some() && !options.write_type.is_persisted_at_close() {
            check_replaceable(&resolved.mounted.store()?.capabilities(), path)?;
        }
        let (user, is_new) = (&principal.user, matches!(resolved.entry, PathEntry::Missing));
        if is_new && !self.leader.is_bucket(resolved.mounted.id) {
            self.resolver.note_changed_entry(resolved.mounted.id, resolved.store_path(path));
        }
        let terms = match options.terms.cloned() {
            Some(terms) => Some(self.admit_link(user, self.access.close_copy(user, path, is_new, terms)?).await?),
            None => None,
        };
        let create = Create {
            path: path.as_str().to_owned(),
            mount: resolved.mounted.id,
            place: self.mounts.place_of_new_file(resolved.mounted.id, resolved.store_path(path), options.write_type),
            file: batch_cache.new_file_key()?,
            write_type: options.write_type,
            block_bytes,
            overwrite: options.overwrite,
            replaces,
            replaced_mode: if let PathEntry::StoredFile(file) = &resolved.entry { file.own.mode } else { None },
            epoch: None,
            holder: if let Claiming::Reserved(holder) = options.claiming { Some(holder) } else { None },
            terms: terms.map(Box::new),
        };
        if principal.is_s3_endpoint() && resolved.mounted.is_remote() {
            self.endpoint_writes.lock().put(create.file, ());
        }
        Ok(Change::Create(create))
    }

    /// Answers a create before it is logged, if its writer allows that. Returns `None` if it must be logged now.
    ///
    /// Only a name at which nothing is stored or pending qualifies, because the version that a write replaces must be
    /// logged while its path is locked. A `_SUCCESS` file does not either, because its close must wait for others.
    pub(crate) fn create_provisionally(
        &self,
        principal: &Principal,
        caller: Caller,
        operation: &Operation,
        create: &Create,
    ) -> Option<Result<Outcome, Failure>> {
        let is_allowed = matches!(operation, Operation::Create { claiming: Claiming::Provisional, terms: None, .. });
        if !is_allowed || create.replaces.is_some() || self.leader.scope == Scope::Scratch {
            return None;
        }
        let path = NamespacePath::parse(&create.path).ok().filter(|path| path.name() != Some(SUCCESS_MARKER))?;
        let epoch = self.leader.state(|state| {
            let is_free = state.tree().file_at(&path).is_none()
                && state.pending().deferred(path.as_str()).is_none()
                && !state.metadata().has_vanished_file(create.mount, &path);
            (is_free && state.check_create(create, &path, caller.client).is_ok()).then(|| state.workers().ring().epoch)
        })?;
        let is_kept =
            self.leader.add_provisional(caller, path.clone(), Create { epoch: Some(epoch), ..create.clone() });
        is_kept.then(|| self.outcome_of_create(principal, &path, create, epoch))
    }

    /// Logs the provisional creates that an operation with these locks must find in the state.
    pub(crate) async fn log_creates_in_the_way(&self, operation: &Operation, locks: &[LockRequest]) {
        let changed = match operation {
            Operation::Object(object) if let ObjectOperation::Change(ObjectChange::SetTerms(file, _)) = **object => {
                Some(file)
            }
            _ => None,
        };
        let meets = |path: &NamespacePath| locks.iter().any(|lock| lock.covers(path) || lock.path.is_under(path));
        self.leader.log_provisional(|new| changed == Some(new.create.file) || meets(&new.path)).await;
    }

    /// In a mount with `permissions=folder`, refuses write types that do not persist the file at close. The worker
    /// would persist it later with its own rights instead of the user's. Superusers are exempt.
    fn check_write_type(&self, user: &User, path: &NamespacePath, write_type: WriteType) -> Result<(), Failure> {
        if write_type.is_persisted_at_close()
            || user.is_superuser()
            || !self.leader.state(|state| state.tree().mount_of(path).is_some_and(Mount::has_folder_permissions))
        {
            return Ok(());
        }
        let message = format!("{path} is in a folder with permissions=folder: write it as cache-through or through");
        Err(Failure::new(Status::Unsupported, message))
    }

    /// Resolves the path of a new file, and returns the version that it replaces. Checks that a file may be written
    /// there.
    async fn resolve_target(
        &self,
        principal: &Principal,
        path: &NamespacePath,
        CreateOptions { overwrite, parents, terms, .. }: CreateOptions<'_>,
        age_limit: AgeLimit,
        batch_cache: &BatchCache,
    ) -> Result<(ResolvedPath, Option<Vec<u8>>), Failure> {
        let user = &*principal.user;
        let attributes = terms.map(|terms| &terms.attributes);
        // If the cached version does not meet the write's preconditions (`terms`), the under-store is asked, because
        // the client may expect a version that another program has written.
        let meets_terms = |assumed: &ResolvedPath| {
            let version = if let PathEntry::StoredFile(file) = &assumed.entry { Some(file.version) } else { None };
            let check = |terms| self.leader.state(|state| state.check_terms(assumed.mounted.id, path, terms, version));
            terms.is_none_or(|terms| check(terms).is_ok())
        };
        // Table formats such as Delta Lake commit by listing their transaction log directory and exclusively creating
        // the next file in it. Such a create bypasses the metadata cache, so that the loser of a race fails at once.
        let is_commit = !overwrite && !principal.is_posix_mount() && self.resolver.is_in_read_directory(path);
        let age_limit = if is_commit { AgeLimit::Zero } else { age_limit };
        let may_replace = overwrite && age_limit == AgeLimit::OfMount;
        let resolved = match self.resolver.assume_new(path, age_limit, batch_cache).await {
            Some(assumed) if assumed.entry.may_be_taken(may_replace) && meets_terms(&assumed) => assumed,
            _ => self.resolver.resolve_in_directory(path, batch_cache).await?,
        };
        resolved.mounted.check_writable(path)?;
        let replaces = match &resolved.entry {
            PathEntry::Directory { .. } => {
                let message = format!("{path} is a directory: write to a name inside it");
                return Err(Failure::new(Status::IsADirectory, message));
            }
            PathEntry::MemoryFile(_) | PathEntry::StoredFile(_) if !overwrite => {
                let message = format!("{path} already exists: overwrite it with --force, or choose another name");
                return Err(Failure::new(Status::AlreadyExists, message));
            }
            PathEntry::MemoryFile(_) | PathEntry::StoredFile(_) => {
                self.resolver.check_replaces_no_link(principal, &resolved, path, terms).await?;
                self.access.check_replacement(user, path, terms)?;
                if terms.is_some_and(|terms| terms.is_open || terms.id.is_some()) {
                    Box::pin(self.check_sole_name(user, &resolved, path)).await?;
                }
                self.intents.version_to_replace(&resolved, path, age_limit).await?
            }
            PathEntry::Missing => {
                self.intents.check_meant_for_root(principal, &resolved.mounted, path, Creation::File).await?;
                let new = NewName {
                    mounted: &resolved.mounted,
                    path,
                    kind: EntryKind::File,
                    makes_parents: parents,
                    attributes,
                };
                // The write's preconditions (`terms`) are checked before the owner and permissions of the new file are
                // recorded, because a later refusal of the create would leave the permissions behind.
                if let Some(terms) = terms {
                    self.leader.state(|state| state.check_terms(resolved.mounted.id, path, terms, None))?;
                }
                self.access.claim_name(user, new, batch_cache).await?;
                let parents = parents.then_some(age_limit);
                let made = self.intents.ensure_parent(principal, &resolved, path, parents, batch_cache).await?;
                if !made.is_empty() {
                    self.intents.note_new_directories(principal, made).await?;
                }
                None
            }
        };
        Ok((resolved, replaces))
    }

    /// Converts an operation on a file that is being written, such as a close, into the change to
    /// propose to Raft.
    pub(crate) fn prepare_file(&self, operation: &Operation) -> Result<Change, Failure> {
        if let Operation::PublishFailed { file } = operation
            && let Some((mount, path)) = self.leader.state(|state| {
                state.files().by_key(*file).map(|written| (written.mount, state.tree().path_of(written)))
            })
            && let Some(mounted) = self.leader.stores.get(mount).filter(|mounted| path.is_under(&mounted.path))
        {
            self.resolver.view.record_refusal(&mounted, &path);
        }
        if let Operation::Complete { file, .. } | Operation::PublishIntent { file, .. } = operation {
            self.access.check_publication(*file)?;
        }
        Ok(match operation.clone() {
            Operation::Complete { file, length, attributes, after } => {
                Change::Complete { file, length, attributes, after }
            }
            Operation::Abort { file } => Change::Abort { file, reason: AbortReason::Writer },
            Operation::RestartWrite { file } => Change::Abort { file, reason: AbortReason::Restarted },
            Operation::StageStarted { file, record } => Change::StageStarted { file, record, publisher: None },
            Operation::PublishIntent { file, length, record, worker, incarnation, attributes, staged_attributes } => {
                if let Some(given) = &attributes {
                    self.access.check_attributes_of_write(&given.user, file, &given.attributes)?;
                }
                // In a burst of writes, a heartbeat waits behind them: at the shards, in the runtime and on the connection.
                self.leader.registry.note_contact(worker, incarnation, std::time::Instant::now());
                let publisher = WorkerIncarnation { worker, incarnation };
                let attributes = attributes.map(|given| Box::new(given.attributes));
                Change::PublishIntent {
                    file,
                    length,
                    record,
                    publisher,
                    attributes,
                    is_labelled: staged_attributes.is_some(),
                }
            }
            Operation::PublishDone { file, token } => Change::PublishDone { file, token },
            Operation::PublishFailed { file } => Change::PublishFailed { file },
            other => {
                let message = format!("this master does not support {other:?}");
                return Err(Failure::new(Status::Unsupported, message));
            }
        })
    }

    /// Describes a file that has just been published to its under-store with the version `token`. Call this before
    /// logging the publication, because the replicated state then forgets the file. Returns `None` if no intent to
    /// publish the file was logged.
    pub(super) fn published_file(&self, file: FileKey, token: &[u8]) -> Result<Option<Published>, Failure> {
        let answer = self.leader.state(|state| {
            let file = match state.backlog().attempt(file) {
                Some((key, attempt)) => state.files().by_key(key).filter(|_| attempt.has_intent)?,
                None => state.files().by_key(file).filter(WrittenFile::is_unsettled)?,
            };
            let (path, _) = state.in_flight().destination_of(file);
            let mount = state.mounts().get(file.mount)?;
            let store_path = path.relative_to(&mount.path)?.to_owned();
            Some((file, store_path))
        });
        let Some((file, store_path)) = answer else { return Ok(None) };
        let token = VersionToken::new(token).map_err(|error| failure::of_mount(&error))?;
        let version = FileKey::of_version(file.mount, &store_path, token.as_bytes());
        let modified_ms = self.leader.time_of_day_ms();
        let found = FoundFile {
            length: file.length,
            modified_ms,
            token,
            version,
            own: Default::default(),
            is_only_listed: false,
        };
        Ok(Some(Published { file, store_path, found }))
    }

    /// If not everybody may read a file, stores its permissions in its bucket. Called before the content appears there,
    /// so that the content is never there without them. `is_labelled` says that the object will have the file's own.
    pub(crate) async fn protect(&self, id: FileKey, is_labelled: bool) -> Result<(), Failure> {
        let found = self.leader.state(|state| {
            let file = state.files().by_key(state.backlog().attempt(id).map_or(id, |(file, _)| file))?;
            let rename = state.in_flight().rename_awaiting(file).filter(|rename| rename.upload == Upload::ToTarget);
            state.entries().is_bucket(file.mount).then(|| (state.in_flight().destination_of(file).0, rename.cloned()))
        });
        match found {
            None => Ok(()),
            Some((_, Some(rename))) if !is_labelled => Box::pin(self.resolver.stored.protect_rename(&rename)).await,
            Some((path, _)) => Box::pin(self.resolver.stored.protect(&path, is_labelled)).await,
        }
    }

    /// Logs that a file is now visible in its under-store. Used when the worker published the file but did not report
    /// it.
    pub(crate) async fn publish_done(&self, file: FileKey, token: Vec<u8>) -> Result<(), Failure> {
        let done = Change::PublishDone { file, token };
        let guard = self.lock_publication(file, &done).await?;
        self.log_publication_step(file, done, guard).await.map(drop)
    }

    /// The outcome of a create that was just logged.
    pub(crate) fn outcome_of_create(
        &self,
        principal: &Principal,
        path: &NamespacePath,
        create: &Create,
        epoch: Epoch,
    ) -> Result<Outcome, Failure> {
        let Create { file, mount, place, block_bytes, write_type, .. } = *create;
        self.outcome_of_start(principal, path, StartedWrite { file, mount, place, epoch, block_bytes, write_type })
    }

    /// Builds the reply to a create that is already in the Raft log, possibly from an earlier try of the same request.
    pub(crate) fn outcome_of_logged_create(&self, principal: &Principal, file: FileKey) -> Result<Outcome, Failure> {
        let started = self.leader.state(|state| {
            let written @ WrittenFile { mount, place, epoch, block_bytes, write_type, .. } =
                state.files().by_key(file)?;
            Some((state.tree().path_of(written), StartedWrite { file, mount, place, epoch, block_bytes, write_type }))
        });
        let (path, started) = started.ok_or_else(|| {
            let message = format!("the write of file {file} has been aborted: create the file again");
            Failure::new(Status::Aborted, message)
        })?;
        self.outcome_of_start(principal, &path, started)
    }

    fn outcome_of_start(
        &self,
        principal: &Principal,
        path: &NamespacePath,
        started: StartedWrite,
    ) -> Result<Outcome, Failure> {
        let StartedWrite { file, mount, place, epoch, block_bytes, write_type } = started;
        let mounted = self.leader.stores.find(mount)?;
        // With `permissions=folder`, a worker writes as the user. For a superuser it writes with its own rights
        // instead.
        let has_all_rights = principal.user.is_superuser() && mounted.folder_permissions.is_some();
        let claims = Claims {
            file,
            place,
            mount,
            path: mounted.relative(path).to_owned(),
            origin: Origin::Writer { write_type, epoch },
            length: 0,
            block_bytes,
            access: Access::Write,
            user: if has_all_rights { ADMIN_USER } else { &principal.user.name }.to_owned(),
            expires_ms: self.leader.now_ms() + WRITE_MS_MAX,
        };
        let is_uploaded = write_type.is_persisted_at_close() && mounted.is_remote();
        let bucket = mounted.bucket().filter(|_| is_uploaded);
        Ok(Outcome::Created(Box::new(Created {
            file,
            place,
            epoch,
            block_bytes,
            write_type,
            capability: self.leader.sign(&claims)?.into(),
            lease_ms: self.leader.config.lease_ms,
            is_upload_overdue: write_type == WriteType::AsyncThrough && self.flusher.is_upload_overdue(path),
            is_new_file: self.leader.state(|state| state.metadata().is_new_file_with_terms(file)),
            metadata: is_uploaded.then(|| self.metadata_for_close(file)).flatten(),
            copies_within: bucket.is_some_and(Bucket::copies_ranges).then_some(mount),
            is_tentative: false,
            part_bytes: bucket.map_or(0, Bucket::part_bytes),
        })))
    }
}

/// A file whose write has started.
#[derive(Clone, Copy)]
struct StartedWrite {
    file: FileKey,
    mount: MountId,
    place: Place,
    epoch: Epoch,
    block_bytes: u32,
    write_type: WriteType,
}
