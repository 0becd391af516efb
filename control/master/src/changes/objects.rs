//! Operations on objects: their checks against the under-store, and their queries.

use citius_wire::{
    Failure, FileKey, IMPLIED_PROPERTY, NamespacePath, ObjectChange, ObjectOperation, ObjectOutcome, Outcome, Status,
};

use super::Intents;
use crate::callers::Principal;
use crate::namespace::resolve::{PathEntry, not_a_directory, not_found};
use crate::state::{AccessChange, Change};

impl Intents {
    /// The caller has locked the path that the operation changes.
    pub(crate) async fn prepare_object(
        &self,
        principal: &Principal,
        operation: &ObjectOperation,
    ) -> Result<Change, Failure> {
        if let ObjectOperation::Change(change) = operation {
            if let ObjectChange::SetProperties { path, version, .. } = change {
                self.check_subject(&NamespacePath::parse(path)?, *version).await?;
            }
            return Ok(match (change.clone(), principal.restricted_name()) {
                (ObjectChange::BeginUpload(name, properties), Some(owner)) => {
                    AccessChange::BeginUpload(owner.to_owned(), name, properties).into()
                }
                (change, _) => Change::Object(Box::new(change)),
            });
        }
        let path = NamespacePath::parse(operation.changed_path().expect("it is a delete"))?;
        // First, because the close of an unpersisted file takes no lock. Without a writer now, the version stays.
        let has_writer = self.leader.state(|state| state.resolve(&path).map(|found| found.writer.is_some()))?;
        let resolved = self.resolver.resolve_uncached(&path).await?;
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
                self.leader.state(|state| state.check_expected(*expected, found))?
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
        let delete = self.prepare_delete_of(&resolved, &path, false).await?;
        self.note_prefix(principal, &resolved.mounted, &path).await?;
        Ok(delete)
    }

    /// Clients of objects see no links, and delete a prefix by deleting all that they list. That must not empty the target of a link.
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

    /// The root of a read-only mount can have properties, because they are the settings of its bucket.
    async fn check_subject(&self, path: &NamespacePath, version: Option<FileKey>) -> Result<(), Failure> {
        let resolved = self.resolver.resolve_uncached(path).await?;
        if version_of(&resolved.entry, path)? != version {
            return Err(Failure::new(Status::VersionChanged, format!("{path} has just been replaced: try again")));
        }
        if *path == resolved.mounted.path { Ok(()) } else { resolved.mounted.check_writable(path) }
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
                    let all = state.properties(&NamespacePath::parse(path)?, None, 0);
                    ObjectOutcome::Properties(
                        all.iter().filter(|(name, _)| name != IMPLIED_PROPERTY).cloned().collect(),
                    )
                }
                ObjectOperation::Upload(name, with_parts) => {
                    let upload = state.upload(name).ok_or_else(|| Failure::new(Status::NotFound, "no such upload"))?;
                    ObjectOutcome::Upload(upload.clone(), if *with_parts { state.parts_of(name) } else { Vec::new() })
                }
                ObjectOperation::OpenUploads(prefix, after) => {
                    ObjectOutcome::Uploads(state.open_uploads(prefix, after, owner))
                }
                ObjectOperation::ExpiredUploads(idle_ms) => {
                    ObjectOutcome::Uploads(state.expired_uploads(*idle_ms, now_ms))
                }
                ObjectOperation::Keys => ObjectOutcome::Keys(state.access_keys().cloned().collect()),
                _ => unreachable!("the batch executes changes elsewhere"),
            };
            Ok(Outcome::Object(Box::new(outcome)))
        })
    }
}

/// `None` for a directory.
fn version_of(entry: &PathEntry, path: &NamespacePath) -> Result<Option<FileKey>, Failure> {
    match entry {
        PathEntry::Missing => Err(not_found(path)),
        PathEntry::Directory { .. } => Ok(None),
        PathEntry::MemoryFile(file) => Ok(Some(file.key)),
        PathEntry::StoredFile(file) => Ok(Some(file.version)),
    }
}
