//! Validates a mkdir, link, delete or rename before it is logged as an intent (a write-ahead record), and determines
//! which stored file versions it may replace or remove.

use citius_understore::Error as StoreError;
use citius_wire::{Attributes, EntryKind, Failure, FileKey, MountId, NamespacePath, Status, WriteType, shell_operand};
use futures::StreamExt;
use futures::future::join;

use super::Intents;
use super::default_root::Creation;
use super::implied::bucket_of_keys;
use super::on_files::makes_real_links;
use super::replaced_versions::check_replaceable;
use crate::access::names::NewName;
use crate::callers::{Links, Principal};
use crate::failure;
use crate::namespace::batch_cache::BatchCache;
use crate::namespace::resolve::{PathEntry, ResolvedPath, not_found};
use crate::state::{Action, Change, Overlay, PendingChange, PriorVersions, State};
use crate::stored_attributes::Use;
use crate::view::{AgeLimit, FoundFile, Likely, SeenFile};

impl Intents {
    /// Validates a mkdir and returns the change to log.
    ///
    /// With `parents`, an existing directory is not an error, and the result is `None` (nothing to do). But a superuser
    /// makes a directory in its store if so far only unpersisted files imply it.
    pub(crate) async fn prepare_mkdir(
        &self,
        principal: &Principal,
        path: &NamespacePath,
        parents: bool,
        attributes: Option<&Attributes>,
        age_limit: AgeLimit,
        batch_cache: &BatchCache,
    ) -> Result<Option<Change>, Failure> {
        let user = &*principal.user;
        attributes.iter().try_for_each(|attributes| attributes.check())?;
        // Mark the directory as explicitly created, so that it stays when it becomes empty. Skip this for an S3
        // endpoint, which marks the directory itself, and only if the S3 client has put the key `dir/`.
        if !principal.is_s3_endpoint() {
            self.keep_directory(path, parents).await?;
        }
        let mounted = self.leader.find_mount(path)?;
        let accepts_stored = parents && self.resolver.is_only_in_store(path);
        if accepts_stored && self.resolver.view.has_directory(&mounted, path, age_limit, batch_cache.arrived_ms) {
            return Ok(None);
        }
        // The cache may wrongly say that the path is free, and the directory marker could then replace another
        // program's object. So use the cache only if the path is checked again later: by a conditional write, or when a
        // deferred mkdir is applied to the bucket.
        let assumed = match age_limit == AgeLimit::OfMount || mounted.checks_new_directories() {
            true => self.resolver.assume_new(path, age_limit, batch_cache).await,
            false => None,
        };
        self.resolver.assume_parent(path, age_limit, batch_cache);
        let resolved = match assumed {
            Some(resolved) if matches!(resolved.entry, PathEntry::Missing) => resolved,
            _ => self.resolver.resolve_in_directory(path, batch_cache).await?,
        };
        match resolved.entry {
            PathEntry::Missing => {}
            // The directory exists, so send no mkdir to the under-store. If the directory vanished just now, that mkdir
            // would recreate it, although the user's right to create it was not checked.
            PathEntry::Directory { is_mount, .. } if parents && (is_mount || !user.is_superuser()) => return Ok(None),
            PathEntry::Directory { .. } if accepts_stored => return Ok(None),
            PathEntry::Directory { .. } if parents => {}
            PathEntry::Directory { .. } | PathEntry::MemoryFile(_) | PathEntry::StoredFile(_) => {
                return Err(Failure::new(Status::AlreadyExists, format!("{path} already exists")));
            }
        }
        // A key needs no parents, even if its put is exclusive.
        let makes_parents = parents || principal.is_s3_endpoint();
        if !makes_parents {
            self.resolver.check_parent(path, batch_cache).await?;
        }
        if let Err(refusal) = resolved.mounted.check_writable(path) {
            return if matches!(resolved.entry, PathEntry::Missing) { Err(refusal) } else { Ok(None) };
        }
        let is_new = matches!(resolved.entry, PathEntry::Missing)
            && !self.leader.state(|state| state.metadata().is_awaited_directory(path));
        let attributes = attributes.filter(|_| is_new);
        if is_new {
            let new = if parents { Creation::Other } else { Creation::PlainDirectory };
            self.check_meant_for_root(principal, &resolved.mounted, path, new).await?;
            let new =
                NewName { mounted: &resolved.mounted, path, kind: EntryKind::Directory, makes_parents, attributes };
            self.access.claim_name(user, new, batch_cache).await?;
            self.resolver.note_changed_entry(resolved.mounted.id, resolved.store_path(path));
            if principal.is_s3_endpoint() {
                let mut made =
                    Box::pin(self.ensure_parent(principal, &resolved, path, Some(age_limit), batch_cache)).await?;
                made.push(path.clone());
                self.note_new_directories(principal, made).await?;
            }
        }
        let action = Action::Mkdir { path: path.to_string(), parents, attributes: attributes.cloned().map(Box::new) };
        Ok(Some(begin_intent(resolved.mounted.id, action, PriorVersions::default())))
    }

    /// Validates a hard link before it is logged. Fails with `Unsupported` unless the file is persisted in a
    /// local-folder under-store and is not being written.
    pub(crate) async fn prepare_link(&self, from: &str, to: &str, batch_cache: &BatchCache) -> Result<Change, Failure> {
        let [from, to] = [NamespacePath::parse(from)?, NamespacePath::parse(to)?];
        let source = self.resolver.resolve_uncached(&from).await?;
        let kept = source.mounted.kept_attributes();
        let is_possible = self.leader.state(|state| {
            makes_real_links(state, kept)
                && state.tree().mount_of(&to).is_some_and(|mount| mount.id == source.mounted.id)
                && state.tree().resolve(&from).is_ok_and(|found| found.writer.is_none())
        });
        let token = match &source.entry {
            PathEntry::Missing => return Err(not_found(&from)),
            PathEntry::StoredFile(file) if is_possible && !source.entry.is_link() => file.token.as_bytes().to_vec(),
            _ => {
                return Err(Failure::new(
                    Status::Unsupported,
                    format!("{from} cannot get a hard link at {to}: copy it"),
                ));
            }
        };
        if !matches!(self.resolver.resolve_likely(&to, Likely::DirectoryOrNothing).await?.entry, PathEntry::Missing) {
            return Err(Failure::new(Status::AlreadyExists, format!("{to} already exists")));
        }
        self.resolver.check_parent(&to, batch_cache).await?;
        source.mounted.check_writable(&to)?;
        let action = Action::Link { from: from.into_string(), to: to.into_string() };
        Ok(begin_intent(source.mounted.id, action, PriorVersions { source: Some(token), target: None }))
    }

    /// With `seen`, the path must have that version of a file, or a directory if the version is `None`.
    pub(crate) async fn prepare_delete(
        &self,
        path: &NamespacePath,
        recursive: bool,
        links: Links,
        age_limit: AgeLimit,
        seen: Option<Option<FileKey>>,
    ) -> Result<Change, Failure> {
        let must_ask = recursive || self.leader.state(|state| state.metadata().must_see_removal(path));
        let age_limit = if must_ask { AgeLimit::Zero } else { age_limit };
        let likely = if recursive { Likely::DirectoryOrNothing } else { Likely::File };
        let resolved = self.resolver.resolve_existing_or_written(path, age_limit, likely).await?;
        seen.map_or(Ok(()), |seen| self.check_seen(&resolved, path, seen))?;
        self.prepare_delete_of(&resolved.seen_with(links), path, recursive, age_limit).await
    }

    pub(crate) async fn prepare_delete_of(
        &self,
        resolved: &ResolvedPath,
        path: &NamespacePath,
        recursive: bool,
        age_limit: AgeLimit,
    ) -> Result<Change, Failure> {
        if !recursive && matches!(resolved.entry, PathEntry::Directory { is_mount: false, .. }) {
            self.check_empty(resolved, path, age_limit).await?;
        }
        resolved.mounted.check_writable(path)?;
        if matches!(resolved.entry, PathEntry::Directory { is_mount: false, .. }) {
            Box::pin(self.resolver.stored.load_tree(path)).await?;
        }
        let action = Action::Delete { path: path.as_str().to_owned(), recursive };
        let versions =
            PriorVersions { source: self.version_to_replace(resolved, path, age_limit).await?, target: None };
        Ok(begin_intent(resolved.mounted.id, action, versions))
    }

    pub(crate) async fn prepare_rename(
        &self,
        from: &NamespacePath,
        to: &NamespacePath,
        overwrite: bool,
        links: Links,
        age_limit: AgeLimit,
        batch_cache: &BatchCache,
    ) -> Result<Change, Failure> {
        // Use cached metadata only if the store has nothing of the source. Otherwise the store must be asked about the
        // source anyway, and asking about the target in parallel adds no delay.
        let is_in_log = self.leader.state(|state| {
            state.pending().is_deferred_directory(from)
                || state.tree().file_at(from).is_some() && state.pending().replaced_token(from).is_none()
        });
        let age_limit = if is_in_log { age_limit } else { AgeLimit::Zero };
        let source = async {
            match self.resolver.assume_existing(from, age_limit).await {
                Some(assumed) => Ok(assumed),
                None => self.resolver.resolve_uncached(from).await,
            }
        };
        let target = async {
            match self.resolver.assume_new(to, age_limit, batch_cache).await {
                Some(assumed) if assumed.entry.may_be_taken(overwrite && age_limit == AgeLimit::OfMount) => Ok(assumed),
                _ => self.resolver.resolve_likely(to, Likely::DirectoryOrNothing).await,
            }
        };
        let (source, target) = Box::pin(join(source, target)).await;
        let source = source?.seen_with(links);
        let is_directory = match source.entry {
            PathEntry::Missing => return Err(not_found(from)),
            PathEntry::Directory { .. } => true,
            PathEntry::MemoryFile(_) | PathEntry::StoredFile(_) => false,
        };
        let target = target?.seen_with(links);
        if target.mounted.id == source.mounted.id && from != to {
            match target.entry {
                // The target's parent is an ancestor of the source, so it exists.
                PathEntry::Missing if to.parent().is_some_and(|parent| *from != parent && from.is_under(&parent)) => {}
                PathEntry::Missing => self.resolver.check_parent(to, batch_cache).await?,
                PathEntry::Directory { .. } => {
                    return Err(Failure::new(
                        Status::AlreadyExists,
                        format!("{to} is a directory and cannot be overwritten: name a path inside it"),
                    ));
                }
                PathEntry::MemoryFile(_) | PathEntry::StoredFile(_) if is_directory || !overwrite => {
                    let message = format!(
                        "{to} already exists: only a file can replace a file, and only with --force; delete it first"
                    );
                    return Err(Failure::new(Status::AlreadyExists, message));
                }
                PathEntry::MemoryFile(_) | PathEntry::StoredFile(_) if links == Links::Seen => {}
                PathEntry::MemoryFile(_) | PathEntry::StoredFile(_) => {
                    Box::pin(self.resolver.check_link_replaces_no_file((&source, from), (&target, to))).await?;
                }
            }
        }
        source.mounted.check_writable(from)?;
        let versions = PriorVersions {
            source: self.version_to_replace(&source, from, age_limit).await?,
            target: self.version_to_replace(&target, to, age_limit).await?,
        };
        if target.mounted.id == source.mounted.id {
            if is_directory {
                // List the attributes stored in the bucket again. Otherwise the rename would lose any that another
                // cluster has stored since the last listing.
                if !is_in_log {
                    Box::pin(self.resolver.stored.list_afresh(from)).await?;
                }
                self.resolver.stored.load(&[from.as_str()], Use::Contents).await?;
                Box::pin(self.resolver.stored.load_tree(from)).await?;
                Box::pin(self.check_room_below(&source.mounted, from, to)).await?;
                for path in self.leader.state(|state| state.tree().files_replacing_versions(from)) {
                    self.check_replaced_version(&source.mounted, &path).await?;
                }
                // A user has chosen the directory's new name, so it now counts as explicitly created and stays when it
                // becomes empty.
                self.set_implied(std::slice::from_ref(from), false).await?;
            } else if matches!(source.entry, PathEntry::MemoryFile(_)) && versions.target.is_some() {
                check_replaceable(&target.mounted.store()?.capabilities(), to)?;
            } else if let PathEntry::StoredFile(FoundFile { version, length, modified_ms, .. }) = source.entry {
                let file = SeenFile { mount: source.mounted.id, path: from.as_str(), version, length, modified_ms };
                Box::pin(self.resolver.stored.load_file(file)).await?;
            }
            self.check_room_for_moved_attributes(&source.mounted, from, to)?;
        }
        // The rights that an unreadable index has for the source would stay behind.
        let loses_rights = |state: &crate::state::State| {
            state.users().has_added()
                && state.entries().has_unreadable_index_around(source.mounted.id, source.store_path(from))
        };
        if !matches!(source.entry, PathEntry::MemoryFile(_)) && self.leader.state(loses_rights) {
            let message = format!(
                "renaming {from} could open it to users, because its rights cannot be read from the bucket: first run \
                 `citius mount attributes {} --repair`",
                shell_operand(&source.mounted.path)
            );
            return Err(Failure::new(Status::UnderStore, message));
        }
        let from = from.as_str().to_owned();
        let to = to.as_str().to_owned();
        Ok(begin_intent(source.mounted.id, Action::Rename { from, to, overwrite }, versions))
    }

    /// Turns an intent into an edit of the log, if the bucket needs no update or may get it later. `write_type` says how
    /// far the caller waits, if it has named one.
    pub(crate) fn edit_if_possible(&self, change: Change, write_type: Option<WriteType>) -> Change {
        let Change::IntentBegin { mount, action, versions, .. } = change else { return change };
        let must_store =
            matches!(action, Action::Rename { .. }) && write_type.is_some_and(WriteType::is_persisted_at_close);
        let can_edit = self.leader.stores.get(mount).is_some_and(|mounted| {
            // Names are validated here, because the store would refuse an invalid one only after the change was
            // acknowledged.
            let is_valid = |path: &str| {
                NamespacePath::parse(path).is_ok_and(|path| path.is_under(&mounted.path) && mounted.accepts(&path))
            };
            let may_defer = write_type == Some(WriteType::AsyncThrough)
                && mounted.is_listed_object_store()
                && action.paths().all(is_valid);
            self.leader.state(|state| state.can_edit(mount, &action, &versions, may_defer))
        });
        if can_edit && !must_store {
            return Change::Pending(Box::new(PendingChange::Edit(mount, action, versions)));
        }
        Change::IntentBegin { mount, action, versions, must_store }
    }

    /// Checks that a directory has no entries, before an intent is logged.
    async fn check_empty(
        &self,
        resolved: &ResolvedPath,
        path: &NamespacePath,
        age_limit: AgeLimit,
    ) -> Result<(), Failure> {
        let mut is_empty = self.leader.state(|state| !has_entries(state, path));
        // The directory has no children in the state, so a pending change of an entry can only be its removal.
        let is_removed =
            |name: &str| self.leader.state(|state| state.pending().deferred(&format!("{path}/{name}")).is_some());
        if is_empty
            && (self.leader.state(|state| state.pending().is_deferred_directory(path))
                || self.resolver.view.is_cached_as_empty(&resolved.mounted, path, age_limit, is_removed))
        {
            return Ok(());
        }
        let mut pages = resolved.mounted.store()?.list(&resolved.mounted.store_path(path)?, "");
        while is_empty && let Some(page) = pages.next().await {
            match page {
                Ok(page) => is_empty = page.refused.is_empty() && page.entries.iter().all(|it| is_removed(&it.name)),
                Err(StoreError::NotFound { .. }) => break,
                Err(error) => return Err(failure::of_store("listing", &error, path)),
            }
        }
        if is_empty {
            return Ok(());
        }
        let message = format!("{path} is a directory with entries: delete them first, or delete recursively");
        Err(Failure::new(Status::NotEmpty, message))
    }

    /// Checks that the parent directory of a new name exists, or creates it if `parents` is set. Returns the
    /// new directories. For an S3 endpoint in a bucket, they appear only with the new key.
    pub(crate) async fn ensure_parent(
        &self,
        principal: &Principal,
        resolved: &ResolvedPath,
        path: &NamespacePath,
        parents: Option<AgeLimit>,
        batch_cache: &BatchCache,
    ) -> Result<Vec<NamespacePath>, Failure> {
        let Some(age_limit) = parents else {
            return self.resolver.check_parent(path, batch_cache).await.map(|()| Vec::new());
        };
        match self.resolver.find_parent(path, age_limit, batch_cache).await {
            Err(failure) if failure.status == Status::NotFound => {}
            found => return found.map(|()| Vec::new()),
        }
        let Some(parent) = path.parent() else { return Ok(Vec::new()) };
        // Refuse if an ancestor of the path is an unpersisted file, which could never be persisted once a directory
        // took its place. The caller's path lock keeps such a file from appearing after this check.
        self.leader.state(|state| state.tree().check_ancestors(path))?;
        if bucket_of_keys(principal, &resolved.mounted).is_some() {
            return Box::pin(self.find_new_prefixes(resolved, parent, age_limit, batch_cache)).await;
        }
        // Another create may have made the directory since this one looked for it.
        let made = if self.resolver.has_cached_parent(path, age_limit) {
            Vec::new()
        } else {
            Box::pin(self.new_parents.share(&parent, self.make_parent(resolved, &parent, age_limit))).await?
        };
        batch_cache.invalidate(&parent);
        Ok(made)
    }

    /// Makes a directory and its missing ancestors in the store, and returns those that it has made.
    async fn make_parent(
        &self,
        resolved: &ResolvedPath,
        parent: &NamespacePath,
        age_limit: AgeLimit,
    ) -> Result<Vec<NamespacePath>, Failure> {
        let store_path = resolved.mounted.store_path(parent)?;
        let _recalled = Box::pin(self.leader.recall_for_path(parent)).await;
        let known = self.resolver.view.known_directories(&resolved.mounted, store_path.as_str(), age_limit);
        let stamp = self.resolver.view.begin_new_directory(&resolved.mounted, store_path.as_str());
        let created = self.make_missing_directory(&**resolved.mounted.store()?, &store_path, &known).await;
        // In an object store, cache the new directory without a stat. Directories there have no modification time, so a
        // stat would tell nothing new.
        let is_known = created.is_ok() && resolved.mounted.open().is_some_and(|store| store.key_prefix().is_some());
        match is_known {
            true => self.resolver.view.record_new_directory(resolved.mounted.id, store_path.as_str(), stamp.as_ref()),
            false => self.resolver.view.changed(resolved.mounted.id, store_path.as_str(), None),
        }
        let made = created.map_err(|error| failure::of_store("making", &error, parent))?;
        made.iter().for_each(|directory| self.resolver.note_changed_entry(resolved.mounted.id, directory.as_str()));
        made.iter().map(|directory| resolved.mounted.namespace_path(directory.as_str())).collect()
    }

    /// Returns a missing directory and its missing ancestors. Fails if they are below a file.
    async fn find_new_prefixes(
        &self,
        resolved: &ResolvedPath,
        deepest: NamespacePath,
        age_limit: AgeLimit,
        batch_cache: &BatchCache,
    ) -> Result<Vec<NamespacePath>, Failure> {
        let mut missing = Vec::new();
        let mut next = Some(deepest);
        while let Some(directory) = next {
            self.resolver.assume_parent(&directory, age_limit, batch_cache);
            next = match self.resolver.find_parent(&directory, age_limit, batch_cache).await {
                Err(failure) if failure.status == Status::NotFound => directory.parent(),
                checked => checked.map(|()| None)?,
            };
            self.resolver.note_changed_entry(resolved.mounted.id, resolved.store_path(&directory));
            missing.push(directory);
        }
        Ok(missing)
    }
}

/// Whether the replicated state has any file or subdirectory inside `directory`. The under-store is not consulted.
pub(super) fn has_entries(state: &State, directory: &NamespacePath) -> bool {
    state.tree().children(directory, "").any(|(_, overlay)| overlay != Overlay::Hidden)
}

fn begin_intent(mount: MountId, action: Action, versions: PriorVersions) -> Change {
    Change::IntentBegin { mount, action, versions, must_store: false }
}
