//! Handles S3-style object operations, such as conditional deletes and tags: validates changes against the under-store,
//! and answers queries.

use citius_understore::Error as StoreError;
use citius_wire::{
    AccessKey, Expected, Failure, FileKey, IMPLIED_PROPERTY, NamespacePath, ObjectChange, ObjectOperation,
    ObjectOutcome, Outcome, Properties, Status, TAGS_PROPERTY, is_storage_property,
};

use super::Intents;
use super::implied::bucket_of_keys;
use crate::callers::Principal;
use crate::failure;
use crate::namespace::resolve::{PathEntry, ResolvedPath, not_a_directory, not_found};
use crate::state::{AccessChange, Change, Credential, check_access_key};
use crate::stores::keyring::is_encrypted;
use crate::stores::table::Mounted;
use crate::view::{AgeLimit, Likely};

impl Intents {
    /// Validates an S3-style object operation, and returns the change to append to the log. The caller must hold the
    /// lock on the affected path.
    pub(crate) async fn prepare_object(
        &self,
        principal: &Principal,
        operation: &ObjectOperation,
    ) -> Result<Change, Failure> {
        if let ObjectOperation::Change(change) = operation {
            if let ObjectChange::SetProperties { path, version, changes } = change {
                let path = NamespacePath::parse(path)?;
                let resolved = self.check_subject(&path, *version).await?;
                if let Some((_, tags)) = changes.iter().rfind(|(name, _)| name == TAGS_PROPERTY) {
                    store_tags(&resolved, &path, tags.as_deref().unwrap_or_default()).await?;
                }
                // A put of the key `dir/` ends here, also if the directory existed as a prefix.
                if matches!(resolved.entry, PathEntry::Directory { is_mount: false, .. })
                    && changes.iter().any(|(name, value)| name != IMPLIED_PROPERTY && value.is_some())
                {
                    self.write_marker(&resolved.mounted, &path).await?;
                }
            }
            if let ObjectChange::BeginUpload(name, properties) = change {
                check_storage_settings(&*self.leader.find_mount(&NamespacePath::parse(&name.path)?)?, properties)?;
            }
            return Ok(match (change.clone(), principal.restricted_name()) {
                (ObjectChange::SetTerms(_, terms), _) if !terms.sources.is_empty() => {
                    return Err(Failure::invalid("only a create can name the sources of a copy"));
                }
                (ObjectChange::SetTerms(_, terms), _) if terms.link_of.is_some() => {
                    return Err(Failure::invalid("only a create can make a hard link"));
                }
                (ObjectChange::BeginUpload(name, properties), Some(owner)) => {
                    AccessChange::BeginUpload(owner.to_owned(), name, properties).into()
                }
                (ObjectChange::AddKey(mut key), _) => {
                    check_access_key(&key)?;
                    if self.leader.encrypts() {
                        key.secret = self.leader.config.keyring.encrypt(&key.secret)?;
                    }
                    Change::Object(Box::new(ObjectChange::AddKey(key)))
                }
                (change, _) => Change::Object(Box::new(change)),
            });
        }
        self.prepare_object_delete(principal, operation).await
    }

    async fn prepare_object_delete(
        &self,
        principal: &Principal,
        operation: &ObjectOperation,
    ) -> Result<Change, Failure> {
        let path = NamespacePath::parse(operation.changed_path().expect("it is a delete"))?;
        // Check for an open write before reading the file's version. Closing a write can replace the version without
        // taking the path lock, so the version is stable only if no write was open beforehand.
        let has_writer = self.leader.has_writer(&path);
        let resolved = match operation {
            ObjectOperation::DeleteFile(..) => self.resolver.resolve_uncached(&path).await?,
            ObjectOperation::PruneDirectory(_) if let Some(missing) = self.resolver.assume_missing(&path) => missing,
            _ => self.resolver.resolve_likely(&path, Likely::DirectoryOrNothing).await?,
        };
        let bucket = bucket_of_keys(principal, &resolved.mounted);
        // A prefix has vanished with its last key. Deleting it all the same drops its permissions, its time and the
        // cached metadata.
        if matches!((operation, &resolved.entry), (ObjectOperation::PruneDirectory(_), PathEntry::Missing))
            && bucket.is_some()
            && !has_writer
            && self.leader.state(|state| state.may_vanish(&path))
        {
            return self.prepare_delete_of(&resolved, &path, false, AgeLimit::Zero).await;
        }
        match (operation, version_of(&resolved.entry, &path)?) {
            (ObjectOperation::DeleteFile(..), None) => {
                return Err(Failure::new(Status::IsADirectory, format!("{path} is a directory")));
            }
            (ObjectOperation::DeleteFile(..), _) if has_writer => {
                return Err(Failure::new(
                    Status::FileBusy,
                    format!("{path} is being written: try again when that is done"),
                ));
            }
            (ObjectOperation::DeleteFile(_, expected), found) => {
                self.leader.state(|state| state.write_outcomes().check_expected(*expected, found))?
            }
            (_, Some(_)) => return Err(not_a_directory(&path)),
            (ObjectOperation::PruneDirectory(_), _) if !self.leader.state(|state| state.may_prune(&path)) => {
                return Err(Failure::new(Status::NotEmpty, format!("{path} was made on purpose, so it stays")));
            }
            _ => {}
        }
        let directory =
            if matches!(operation, ObjectOperation::DeleteFile(..)) { path.parent() } else { Some(path.clone()) };
        self.check_no_link(directory, &resolved.mounted.path).await?;
        let delete = self.prepare_delete_of(&resolved, &path, false, AgeLimit::Zero).await;
        match (bucket, operation, &delete) {
            (Some(_), _, Ok(_)) => self.keep_ancestor(&principal.user, &resolved.mounted, &path).await?,
            // The directory stays for its entries, but the key `dir/` goes.
            (Some(bucket), ObjectOperation::DeleteDirectory(_), Err(Failure { status: Status::NotEmpty, .. }))
                if resolved.mounted.check_writable(&path).is_ok() =>
            {
                let store_path = resolved.mounted.store_path(&path)?;
                let deleted = self.leader.fence().run(bucket.delete_marker(&store_path)).await;
                deleted.transpose().map_err(|error| failure::of_store("deleting", &error, &path))?;
            }
            _ => {}
        }
        delete
    }

    /// Refuses a delete that a program made earlier, unless the path has no writer and still has the version that the
    /// program saw, which is `None` for a directory. A write lease does not keep other programs out of the under-store.
    pub(super) fn check_seen(
        &self,
        resolved: &ResolvedPath,
        path: &NamespacePath,
        seen: Option<FileKey>,
    ) -> Result<(), Failure> {
        let has_writer = self.leader.has_writer(path);
        let mut versions = Vec::from_iter(version_of(&resolved.entry, path)?);
        // In a folder, the delete of another hard link gives a file a new version.
        versions.extend(resolved.versions_of_content(path));
        let is_seen = |seen, found| {
            self.leader
                .state(|state| state.write_outcomes().check_expected(Expected::Version(seen), Some(found)).is_ok())
        };
        if !has_writer && seen.map_or(versions.is_empty(), |seen| versions.iter().any(|found| is_seen(seen, *found))) {
            return Ok(());
        }
        Err(Failure::new(Status::VersionChanged, format!("somebody has written {path} since it was deleted")))
    }

    /// Refuses a delete that goes through a symbolic link. S3 clients do not see links, and delete a prefix by deleting
    /// everything that they list, which would empty the link's target.
    async fn check_no_link(&self, directory: Option<NamespacePath>, top: &NamespacePath) -> Result<(), Failure> {
        for path in std::iter::successors(directory, NamespacePath::parent).take_while(|path| path != top) {
            match self.resolver.link_target(&path).await {
                Err(failure) if failure.status == Status::Unsupported => break,
                Ok(Outcome::LinkTarget(Some(target))) => {
                    let text = format!(
                        "{path} is a symbolic link to {target}: delete the files there, or the link with `citius rm`"
                    );
                    return Err(Failure::new(Status::PermissionDenied, text));
                }
                other => drop(other?),
            }
        }
        Ok(())
    }

    /// Checks that a path has the given version and that its properties (user metadata and tags) may be changed. The
    /// root of a read-only mount is allowed, because its properties hold the S3 bucket settings.
    async fn check_subject(&self, path: &NamespacePath, version: Option<FileKey>) -> Result<ResolvedPath, Failure> {
        let resolved = self.resolver.resolve_uncached(path).await?;
        if version_of(&resolved.entry, path)? != version {
            return Err(Failure::new(Status::VersionChanged, format!("{path} has just been replaced: try again")));
        }
        if *path != resolved.mounted.path {
            resolved.mounted.check_writable(path)?;
        }
        Ok(resolved)
    }

    pub(crate) fn read_objects(
        &self,
        owner: Option<&str>,
        operation: &ObjectOperation,
        now_ms: u64,
    ) -> Result<Outcome, Failure> {
        self.leader.state(|state| {
            let outcome = match operation {
                ObjectOperation::DirectoryProperties(path) => {
                    let all = state.metadata().properties(&NamespacePath::parse(path)?, None, 0);
                    ObjectOutcome::Properties(
                        all.iter().filter(|(name, _)| name != IMPLIED_PROPERTY).cloned().collect(),
                    )
                }
                ObjectOperation::Upload(name, with_parts) => {
                    let upload =
                        state.objects().upload(name).ok_or_else(|| Failure::new(Status::NotFound, "no such upload"))?;
                    let parts = if *with_parts { state.objects().parts_of(name) } else { Vec::new() };
                    ObjectOutcome::Upload(upload.clone(), parts)
                }
                ObjectOperation::OpenUploads(prefix, after) => {
                    ObjectOutcome::Uploads(state.objects().open_uploads(state.users(), prefix, after, owner))
                }
                ObjectOperation::ExpiredUploads(idle_ms) => {
                    ObjectOutcome::Uploads(state.objects().expired_uploads(*idle_ms, now_ms))
                }
                ObjectOperation::Keys => {
                    let is_accepted =
                        |key: &&AccessKey| !state.users().is_suspended(&Credential::AccessKey(key.id.clone()));
                    let mut keys = Vec::from_iter(state.objects().access_keys().filter(is_accepted).cloned());
                    keys.iter_mut().for_each(|key| self.leader.config.keyring.decrypt(&mut key.secret));
                    // Anybody with a backup could sign with the encrypted form of a secret.
                    keys.retain(|key| !is_encrypted(&key.secret));
                    ObjectOutcome::Keys(keys)
                }
                _ => unreachable!("the batch executes changes elsewhere"),
            };
            Ok(Outcome::Object(Box::new(outcome)))
        })
    }
}

/// Refuses an encryption or a storage class that the under-store of a new object would not give it.
pub(crate) fn check_storage_settings(mounted: &Mounted, properties: &Properties) -> Result<(), Failure> {
    for (name, _) in properties.iter().filter(|(name, _)| is_storage_property(name)) {
        if !mounted.store()?.bucket().is_some_and(|bucket| bucket.has_storage_setting(name)) {
            let text = format!("the under-store of {} cannot honour {name}: send the request without it", mounted.path);
            return Err(Failure::new(Status::Unsupported, text));
        }
    }
    Ok(())
}

/// Sets the tags of an object in its bucket. If the bucket does not support tags, only the log keeps them.
async fn store_tags(resolved: &ResolvedPath, path: &NamespacePath, tags: &str) -> Result<(), Failure> {
    if let PathEntry::StoredFile(_) = resolved.entry
        && let Some(bucket) = resolved.mounted.store()?.bucket()
        && let Err(error) = bucket.set_tags(&resolved.mounted.store_path(path)?, tags).await
        && !matches!(error, StoreError::NotSupported { .. })
    {
        return Err(failure::of_store("tagging", &error, path));
    }
    Ok(())
}

/// Returns the version of a file, `None` for a directory, or an error for a missing path.
fn version_of(entry: &PathEntry, path: &NamespacePath) -> Result<Option<FileKey>, Failure> {
    match entry {
        PathEntry::Missing => Err(not_found(path)),
        PathEntry::Directory { .. } => Ok(None),
        PathEntry::MemoryFile(file) => Ok(Some(file.written.key)),
        PathEntry::StoredFile(file) => Ok(Some(file.version)),
    }
}
