//! Checks a mkdir, delete or rename, and fixes the versions that it may change, before its intent is logged.

use std::sync::Arc;

use citius_understore::Error as StoreError;
use citius_wire::{Attributes, EntryKind, Failure, MountId, NamespacePath, Status};
use futures::StreamExt;
use futures::future::join;

use super::Intents;
use super::hidden_versions::check_replaceable;
use super::on_files::makes_real_links;
use crate::access::names::{NewName, Parents};
use crate::callers::{Links, Principal};
use crate::failure;
use crate::metadata_cache::{Found, FoundFile};
use crate::namespace::batch_cache::{BatchCache, Directory};
use crate::namespace::resolve::{Likely, PathEntry, ResolvedPath, not_found, parse_store_path};
use crate::state::{Action, Change, LOG_FORMAT, PriorVersions};
use crate::stored_attributes::{SeenFile, Use};

impl Intents {
    /// Prepares a mkdir. `None` if there is nothing to do: the directory exists in a read-only mount, and `parents` is set.
    pub(crate) async fn prepare_mkdir(
        &self,
        principal: &Principal,
        path: &NamespacePath,
        parents: bool,
        attributes: Option<&Attributes>,
        batch_cache: &BatchCache,
    ) -> Result<Option<Change>, Failure> {
        let user = &*principal.user;
        attributes.iter().try_for_each(|attributes| attributes.check())?;
        // An endpoint gives the directory a property afterwards, if its client has asked for that key.
        if !principal.is_s3_endpoint() {
            self.keep_directory(path, parents).await?;
        }
        let (resolved, directory) = self.resolver.resolve_in_directory(path, batch_cache).await?;
        match resolved.entry {
            PathEntry::Missing => {}
            // The intent would make it again if it has vanished meanwhile, which only a superuser may do unchecked.
            PathEntry::Directory { is_mount, .. } if parents && (is_mount || !user.is_superuser()) => return Ok(None),
            PathEntry::Directory { .. } if parents => {}
            PathEntry::Directory { .. } | PathEntry::MemoryFile(_) | PathEntry::StoredFile(_) => {
                return Err(Failure::new(Status::AlreadyExists, format!("{path} already exists")));
            }
        }
        if !parents {
            self.resolver.check_parent(path, directory.clone(), batch_cache).await?;
        }
        if let Err(refusal) = resolved.mounted.check_writable(path) {
            return if matches!(resolved.entry, PathEntry::Missing) { Err(refusal) } else { Ok(None) };
        }
        let attributes = attributes.filter(|_| matches!(resolved.entry, PathEntry::Missing));
        if matches!(resolved.entry, PathEntry::Missing) {
            let new = NewName {
                mounted: &resolved.mounted,
                path,
                kind: EntryKind::Directory,
                parents: Parents::of(parents),
                attributes,
            };
            self.access.claim_name(user, new, batch_cache).await?;
            self.resolver.note_changed_entry(resolved.mounted.id, resolved.store_path(path));
            if parents && principal.is_s3_endpoint() {
                let mut made = Box::pin(self.ensure_parent(&resolved, path, directory, true, batch_cache)).await?;
                made.push(path.clone());
                self.note_new_directories(principal, made).await?;
            }
        }
        let action = Action::Mkdir { path: path.to_string(), parents, attributes: attributes.cloned().map(Box::new) };
        Ok(Some(begin_intent(resolved.mounted.id, action, PriorVersions::default())))
    }

    /// Prepares a hard link. It fails with `Unsupported` unless the file is stored in a folder, and at rest.
    pub(crate) async fn prepare_link(&self, from: &str, to: &str, batch_cache: &BatchCache) -> Result<Change, Failure> {
        let [from, to] = [NamespacePath::parse(from)?, NamespacePath::parse(to)?];
        let source = self.resolver.resolve_uncached(&from).await?;
        let kept = source.mounted.kept_attributes();
        let is_possible = self.leader.state(|state| {
            state.log_format() >= LOG_FORMAT
                && makes_real_links(state, kept)
                && state.mount_of(&to).is_some_and(|mount| mount.id == source.mounted.id)
                && state.resolve(&from).is_ok_and(|found| found.writer.is_none())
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
        self.resolver.check_parent(&to, None, batch_cache).await?;
        source.mounted.check_writable(&to)?;
        let action = Action::Link { from: from.into_string(), to: to.into_string() };
        Ok(begin_intent(source.mounted.id, action, PriorVersions { source: Some(token), target: None }))
    }

    pub(crate) async fn prepare_delete(
        &self,
        path: &NamespacePath,
        recursive: bool,
        links: Links,
    ) -> Result<Change, Failure> {
        let resolved = self.resolver.resolve_existing_or_written(path).await?;
        self.prepare_delete_of(&resolved.seen_with(links), path, recursive).await
    }

    pub(crate) async fn prepare_delete_of(
        &self,
        resolved: &ResolvedPath,
        path: &NamespacePath,
        recursive: bool,
    ) -> Result<Change, Failure> {
        if !recursive && matches!(resolved.entry, PathEntry::Directory { is_mount: false, .. }) {
            self.check_empty(resolved, path).await?;
        }
        resolved.mounted.check_writable(path)?;
        if matches!(resolved.entry, PathEntry::Directory { is_mount: false, .. }) {
            Box::pin(self.resolver.stored.load_tree(path)).await?;
        }
        let action = Action::Delete { path: path.as_str().to_owned(), recursive };
        let versions = PriorVersions { source: self.version_to_replace(resolved, path).await?, target: None };
        Ok(begin_intent(resolved.mounted.id, action, versions))
    }

    pub(crate) async fn prepare_rename(
        &self,
        from: &NamespacePath,
        to: &NamespacePath,
        overwrite: bool,
        links: Links,
        batch_cache: &BatchCache,
    ) -> Result<Change, Failure> {
        let (source, target) = Box::pin(join(
            self.resolver.resolve_uncached(from),
            self.resolver.resolve_likely(to, Likely::DirectoryOrNothing),
        ))
        .await;
        let source = source?.seen_with(links);
        let is_directory = match source.entry {
            PathEntry::Missing => return Err(not_found(from)),
            PathEntry::Directory { .. } => true,
            PathEntry::MemoryFile(_) | PathEntry::StoredFile(_) => false,
        };
        let target = target?.seen_with(links);
        if target.mounted.id == source.mounted.id && from != to {
            match target.entry {
                // The source proves the directories above it.
                PathEntry::Missing if to.parent().is_some_and(|parent| *from != parent && from.is_under(&parent)) => {}
                PathEntry::Missing => self.resolver.check_parent(to, None, batch_cache).await?,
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
                PathEntry::MemoryFile(_) | PathEntry::StoredFile(_) => {}
            }
        }
        source.mounted.check_writable(from)?;
        let versions = PriorVersions {
            source: self.version_to_replace(&source, from).await?,
            target: self.version_to_replace(&target, to).await?,
        };
        if target.mounted.id == source.mounted.id {
            if is_directory {
                // A rename would drop for good what another cluster has stored since the last listing.
                Box::pin(self.resolver.stored.list_afresh(from)).await?;
                self.resolver.stored.load(&[from.as_str()], Use::Contents).await?;
                Box::pin(self.resolver.stored.load_tree(from)).await?;
                self.prepare_files_for_rename(&source.mounted, from, to).await?;
                // A user has chosen its new name.
                self.set_implied(std::slice::from_ref(from), false).await?;
            } else if matches!(source.entry, PathEntry::MemoryFile(_)) && versions.target.is_some() {
                check_replaceable(&target.mounted.store()?.capabilities(), to)?;
            } else if let PathEntry::StoredFile(FoundFile { version, length, modified_ms, .. }) = source.entry {
                let file = SeenFile { mount: source.mounted.id, path: from.as_str(), version, length, modified_ms };
                Box::pin(self.resolver.stored.load_file(file)).await?;
            }
        }
        let from = from.as_str().to_owned();
        let to = to.as_str().to_owned();
        Ok(begin_intent(source.mounted.id, Action::Rename { from, to, overwrite }, versions))
    }

    /// Checks that a directory has no entries, before an intent is logged.
    async fn check_empty(&self, resolved: &ResolvedPath, path: &NamespacePath) -> Result<(), Failure> {
        let is_empty_in_state = self.leader.state(|state| state.children(path, "").next().is_none());
        let mut pages = resolved.mounted.store()?.list(&parse_store_path(&resolved.mounted, path)?, "");
        let mut is_empty = is_empty_in_state;
        while is_empty && let Some(page) = pages.next().await {
            match page {
                Ok(page) => is_empty = page.entries.is_empty() && page.refused.is_empty(),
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
    /// directories that it has made.
    pub(crate) async fn ensure_parent(
        &self,
        resolved: &ResolvedPath,
        path: &NamespacePath,
        directory: Option<Arc<Directory>>,
        parents: bool,
        batch_cache: &BatchCache,
    ) -> Result<Vec<NamespacePath>, Failure> {
        let missing = match self.resolver.check_parent(path, directory, batch_cache).await {
            Err(failure) if parents && failure.status == Status::NotFound => path.parent(),
            other => return other.map(|()| Vec::new()),
        };
        let Some(parent) = missing else { return Ok(Vec::new()) };
        // A directory at the path of an unpersisted file would keep it from being persisted. The lock keeps new files
        // from appearing above the path.
        self.leader.state(|state| state.check_ancestors(path))?;
        let store_path = parse_store_path(&resolved.mounted, &parent)?;
        let _recalled = Box::pin(self.leader.recall_for_path(&parent)).await;
        let has_parent =
            parent.parent().is_some_and(|above| self.resolver.is_staged_directory(&resolved.mounted, &above));
        let existing = store_path.parent().filter(|_| has_parent);
        let created = self.make_missing_directory(&**resolved.mounted.store()?, &store_path, existing.as_ref()).await;
        // The directories of an object store have no time, so a stat would tell nothing new.
        let is_known = created.is_ok() && resolved.mounted.open().is_some_and(|store| store.key_prefix().is_some());
        self.resolver.record_change(resolved.mounted.id, store_path.as_str(), is_known.then_some(Found::directory(0)));
        let made = created.map_err(|error| failure::of_store("making", &error, &parent))?;
        // The directory above it has just been seen or made.
        if let Some(above) = store_path.parent().filter(|above| is_known && !has_parent && !above.is_root()) {
            self.resolver.record_directory(resolved.mounted.id, above.as_str());
        }
        batch_cache.invalidate(&parent);
        made.iter().for_each(|directory| self.resolver.note_changed_entry(resolved.mounted.id, directory.as_str()));
        made.iter().map(|directory| resolved.mounted.namespace_path(directory.as_str())).collect()
    }
}

fn begin_intent(mount: MountId, action: Action, versions: PriorVersions) -> Change {
    Change::IntentBegin { mount, action, versions }
}
