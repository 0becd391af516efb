//! Owner, mode and times: setting them, and adding them to the replies of `stat`, `open` and listings.

use citius_wire::{Attributes, ExtendedChange, Failure, FileInfo, NamespacePath, Outcome, Status};

use super::resolve::{PathEntry, relative_to_mount};
use crate::service::Service;
use crate::service::mounts::table::Mounted;
use crate::state::{Change, RESERVED_ATTRIBUTE_PREFIX, State};

impl Service {
    /// Prepares a change of attributes. The path must exist or be written right now: Spark sets the mode of its event log
    /// before it closes the file.
    pub(crate) async fn prepare_set_attributes(
        &self,
        path: &NamespacePath,
        attributes: &Attributes,
    ) -> Result<Change, Failure> {
        attributes.check()?;
        let resolved = self.resolve_existing_or_written(path).await?;
        let content_modified_ms = match resolved.entry {
            PathEntry::Missing => 0,
            PathEntry::Directory { modified_ms, .. } => modified_ms,
            PathEntry::MemoryFile(file) => file.modified_ms,
            PathEntry::StoredFile(file) => file.modified_ms,
        };
        let (path, attributes) = (path.as_str().to_owned(), Box::new(attributes.clone()));
        Ok(Change::SetAttributes { path, mount: resolved.mounted.id, attributes, content_modified_ms })
    }

    pub(super) async fn prepare_set_extended(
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
        let resolved = self.resolve_existing_or_written(path).await?;
        Ok(Change::SetExtendedAttribute { mount: resolved.mounted.id, change: Box::new(change.clone()) })
    }

    pub(super) fn extended_attributes(&self, path: &NamespacePath) -> Result<Outcome, Failure> {
        self.state(|state| {
            let found = state.resolve(path)?;
            let all = state.extended_attributes(found.mount.id, found.store_path).iter();
            Ok(Outcome::ExtendedAttributes(
                all.filter(|(name, _)| !name.starts_with(RESERVED_ATTRIBUTE_PREFIX)).cloned().collect(),
            ))
        })
    }

    /// Adds their attributes to the entries of a directory.
    pub(crate) async fn add_listed_attributes(
        &self,
        mounted: &Mounted,
        directory: &NamespacePath,
        entries: &mut Vec<FileInfo>,
    ) -> Result<(), Failure> {
        let in_folders = entries.iter().filter(|info| info.is_mount || mounted.folder_permissions.is_some());
        let in_folders: Vec<_> = in_folders.map(|info| format!("{directory}/{}", info.path)).collect();
        let (walks, directory) = (self.read_folders(&in_folders).await, relative_to_mount(mounted, directory));
        // A folder that is gone must not hide the directory that has its mount point.
        if mounted.folder_permissions.is_some()
            && let Some(walk) = walks?.get(&mounted.id)
        {
            // The names may have come from the cache, or through a link that has taken the place of the directory.
            let is_there = |name: &str| {
                walk.get(format!("{directory}/{name}").trim_start_matches('/')).is_some_and(|it| it.inode.is_some())
            };
            entries.retain(|info| info.is_mount || is_there(&info.path));
        }
        self.state(|state| {
            for info in entries.iter_mut().filter(|info| self.may_have_attributes(state, info)) {
                let store_path = if info.is_mount { String::new() } else { format!("{directory}/{}", info.path) };
                self.add_attributes(state, store_path.trim_start_matches('/'), info);
            }
        });
        Ok(())
    }

    /// Adds the attributes of a path to its metadata.
    #[inline]
    pub(crate) fn add_attributes(&self, state: &State, store_path: &str, info: &mut FileInfo) {
        if self.may_have_attributes(state, info)
            && let Some(attributes) =
                self.rights_in(state, |rights| rights.attributes(info.mount, store_path, info.kind, info.modified_ms))
        {
            info.modified_ms = attributes.modified_ms.unwrap_or(info.modified_ms);
            info.attributes = Some(attributes);
            info.has_acl = self.rights_in(state, |rights| rights.has_acl(info.mount, store_path));
        }
    }

    #[inline]
    fn may_have_attributes(&self, state: &State, info: &FileInfo) -> bool {
        state.has_attributes(info.mount) || self.mounts.has_folder_permissions()
    }
}
