//! Prepares changes of owner, mode, times and extended attributes.

use citius_wire::{Attributes, ExtendedChange, Failure, NamespacePath, Status};

use super::Settings;
use crate::namespace::resolve::PathEntry;
use crate::state::{Change, RESERVED_ATTRIBUTE_PREFIX};

impl Settings {
    /// Prepares a change of attributes. The path must exist or be written right now: Spark sets the mode of its event log
    /// before it closes the file.
    pub(crate) async fn prepare_set_attributes(
        &self,
        path: &NamespacePath,
        attributes: &Attributes,
    ) -> Result<Change, Failure> {
        attributes.check()?;
        let resolved = self.resolver.resolve_existing_or_written(path).await?;
        let content_modified_ms = match resolved.entry {
            PathEntry::Missing => 0,
            PathEntry::Directory { modified_ms, .. } => modified_ms,
            PathEntry::MemoryFile(file) => file.modified_ms,
            PathEntry::StoredFile(file) => file.modified_ms,
        };
        let path = path.as_str().to_owned();
        let attributes = Box::new(attributes.clone());
        Ok(Change::SetAttributes { path, mount: resolved.mounted.id, attributes, content_modified_ms })
    }

    pub(crate) async fn prepare_set_extended(
        &self,
        path: &NamespacePath,
        change: &ExtendedChange,
    ) -> Result<Change, Failure> {
        if change.name.starts_with(RESERVED_ATTRIBUTE_PREFIX) {
            let message = format!(
                "names that begin with {RESERVED_ATTRIBUTE_PREFIX} are reserved: set ACLs with `citius setfacl`"
            );
            return Err(Failure::new(Status::PermissionDenied, message));
        }
        let resolved = self.resolver.resolve_existing_or_written(path).await?;
        Ok(Change::SetExtendedAttribute { mount: resolved.mounted.id, change: Box::new(change.clone()) })
    }
}
