//! Prepares changes of owner, mode, times and extended attributes.

use citius_wire::{Attributes, EntryKind, ExtendedChange, Failure, NamespacePath, RESERVED_ATTRIBUTE_PREFIX, Status};

use super::Settings;
use crate::callers::Principal;
use crate::namespace::resolve::{PathEntry, ResolvedPath};
use crate::state::Change;
use crate::view::{AgeLimit, Likely};

impl Settings {
    /// Validates a change of attributes before it is logged. The path must exist or be open for writing: Spark, for
    /// example, sets the mode of its event log before it closes the file. Returns `None` if there is nothing to log.
    pub(crate) async fn prepare_set_attributes(
        &self,
        principal: &Principal,
        path: &NamespacePath,
        attributes: &Attributes,
        age_limit: AgeLimit,
    ) -> Result<Option<Change>, Failure> {
        attributes.check()?;
        // Only a modification time is tied to one version of the file. For other attributes it is enough to know that
        // the path exists.
        let age_limit = if attributes.modified.is_some() { age_limit } else { age_limit.for_directory() };
        let resolved = self.resolver.resolve_existing_or_written(path, age_limit, Likely::File).await?;
        self.resolver.learn_label(&resolved, path).await?;
        let is_default = |mode| principal.is_posix_mount() && self.shown_default_mode(&resolved, path) == Some(mode);
        let mut attributes = Box::new(attributes.clone());
        if attributes.mode.take_if(|mode| is_default(*mode)).is_some() && attributes.is_empty() {
            return Ok(None);
        }
        let content_modified_ms = match resolved.entry {
            PathEntry::Missing => 0,
            PathEntry::Directory { modified_ms, .. } => modified_ms,
            PathEntry::MemoryFile(file) => file.written.modified_ms,
            PathEntry::StoredFile(file) => file.modified_ms,
        };
        let path = path.as_str().to_owned();
        Ok(Some(Change::SetAttributes { path, mount: resolved.mounted.id, attributes, content_modified_ms }))
    }

    /// The mode that POSIX mounts show for a path in a bucket, if the path has none and no user's rights depend on one.
    /// Programs set that mode as a matter of course, and recording it would add an attribute object to the bucket.
    fn shown_default_mode(&self, resolved: &ResolvedPath, path: &NamespacePath) -> Option<u32> {
        let (kind, mode) = match resolved.entry {
            PathEntry::Directory { is_mount: false, .. } => (EntryKind::Directory, 0o755),
            PathEntry::MemoryFile(_) | PathEntry::StoredFile(_) => (EntryKind::File, 0o644),
            PathEntry::Directory { is_mount: true, .. } | PathEntry::Missing => return None,
        };
        let mount = resolved.mounted.id;
        // An open write may bring a mode of its own.
        let is_plain = self.leader.state(|state| {
            state.entries().is_bucket(mount)
                && !state.users().has_added()
                && state.tree().resolve(path).is_ok_and(|found| found.writer.is_none())
        });
        let recorded = self.leader.rights(|rights| rights.attributes(mount, resolved.store_path(path), kind, 0));
        let has_mode = recorded.is_some_and(|recorded| recorded.mode.is_some());
        (is_plain && !has_mode).then_some(mode)
    }

    pub(crate) async fn prepare_set_extended(
        &self,
        path: &NamespacePath,
        change: &ExtendedChange,
        age_limit: AgeLimit,
    ) -> Result<Change, Failure> {
        if change.name.starts_with(RESERVED_ATTRIBUTE_PREFIX) {
            let message = format!(
                "names that begin with {RESERVED_ATTRIBUTE_PREFIX} are reserved: set ACLs with `citius setfacl`"
            );
            return Err(Failure::new(Status::PermissionDenied, message));
        }
        let resolved = self.resolver.resolve_existing_or_written(path, age_limit.for_directory(), Likely::File).await?;
        Ok(Change::SetExtendedAttribute { mount: resolved.mounted.id, change: Box::new(change.clone()) })
    }
}
