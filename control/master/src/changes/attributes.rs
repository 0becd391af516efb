//! Prepares changes of owner, mode, times and extended attributes.

use citius_wire::{Attributes, ExtendedChange, Failure, MountId, NamespacePath, Status};

use super::Settings;
use crate::metadata_cache::FoundFile;
use crate::namespace::assumptions::Reliance;
use crate::namespace::resolve::PathEntry;
use crate::state::{BucketChange, Change, RESERVED_ATTRIBUTE_PREFIX, Stamp, Stamped};

impl Settings {
    /// Validates a change of attributes before it is logged. The path must exist or be open for writing: Spark, for
    /// example, sets the mode of its event log before it closes the file.
    pub(crate) async fn prepare_set_attributes(
        &self,
        path: &NamespacePath,
        attributes: &Attributes,
        reliance: Reliance,
    ) -> Result<Change, Failure> {
        attributes.check()?;
        // Only a modification time is tied to one version of the file. For other attributes it is enough to know that
        // the path exists.
        let reliance = if attributes.modified.is_some() { reliance } else { reliance.for_directory() };
        let resolved = self.resolver.resolve_existing_or_written(path, reliance).await?;
        if let PathEntry::StoredFile(file) = &resolved.entry {
            self.forget_replaced_content(resolved.mounted.id, resolved.store_path(path), file).await?;
        }
        let content_modified_ms = match resolved.entry {
            PathEntry::Missing => 0,
            PathEntry::Directory { modified_ms, .. } => modified_ms,
            PathEntry::MemoryFile(file) => file.written.modified_ms,
            PathEntry::StoredFile(file) => file.modified_ms,
        };
        let path = path.as_str().to_owned();
        let attributes = Box::new(attributes.clone());
        Ok(Change::SetAttributes { path, mount: resolved.mounted.id, attributes, content_modified_ms })
    }

    /// Clears the recorded modification time and the content-related attributes of a path if another program has
    /// replaced its object. Otherwise a regular file that replaced a symbolic link would still appear as a link.
    async fn forget_replaced_content(&self, mount: MountId, store_path: &str, file: &FoundFile) -> Result<(), Failure> {
        let is_other =
            |stamp: &Stamp| matches!(&stamp.subject, Stamped::Version(token) if token != file.token.as_bytes());
        if !self.leader.state(|state| state.stamp(mount, store_path).is_some_and(is_other)) {
            return Ok(());
        }
        let replaced = BucketChange::Replaced(store_path.to_owned());
        self.leader.propose(None, Change::Bucket(mount, Box::new(replaced))).await.map(drop)
    }

    pub(crate) async fn prepare_set_extended(
        &self,
        path: &NamespacePath,
        change: &ExtendedChange,
        reliance: Reliance,
    ) -> Result<Change, Failure> {
        if change.name.starts_with(RESERVED_ATTRIBUTE_PREFIX) {
            let message = format!(
                "names that begin with {RESERVED_ATTRIBUTE_PREFIX} are reserved: set ACLs with `citius setfacl`"
            );
            return Err(Failure::new(Status::PermissionDenied, message));
        }
        let resolved = self.resolver.resolve_existing_or_written(path, reliance.for_directory()).await?;
        Ok(Change::SetExtendedAttribute { mount: resolved.mounted.id, change: Box::new(change.clone()) })
    }
}
