//! Adds owner, mode and times to the replies of `stat`, `open` and listings.

use citius_wire::{Failure, FileInfo, NamespacePath, Outcome};

use super::Reader;
use super::resolve::relative_to_mount;
use crate::state::{RESERVED_ATTRIBUTE_PREFIX, State};
use crate::stores::table::Mounted;

impl Reader {
    pub(crate) fn extended_attributes(&self, path: &NamespacePath) -> Result<Outcome, Failure> {
        self.leader.state(|state| {
            let found = state.resolve(path)?;
            let all = state.extended_attributes(found.mount.id, found.store_path).iter();
            Ok(Outcome::ExtendedAttributes(
                all.filter(|(name, _)| !name.starts_with(RESERVED_ATTRIBUTE_PREFIX)).cloned().collect(),
            ))
        })
    }

    /// Adds their attributes to the entries of a directory.
    pub(super) async fn add_listed_attributes(
        &self,
        mounted: &Mounted,
        directory: &NamespacePath,
        entries: &mut Vec<FileInfo>,
    ) -> Result<(), Failure> {
        let in_folders = entries.iter().filter(|info| info.is_mount || mounted.folder_permissions.is_some());
        let in_folders: Vec<_> = in_folders.map(|info| format!("{directory}/{}", info.path)).collect();
        let walks = self.leader.read_folders(&in_folders).await;
        let directory = relative_to_mount(mounted, directory);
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
        self.leader.state(|state| {
            for info in entries.iter_mut().filter(|info| self.may_have_attributes(state, info)) {
                let store_path = if info.is_mount { String::new() } else { format!("{directory}/{}", info.path) };
                self.add_attributes(state, store_path.trim_start_matches('/'), info);
            }
        });
        Ok(())
    }

    /// Adds the attributes of a path to its metadata.
    #[inline]
    pub(super) fn add_attributes(&self, state: &State, store_path: &str, info: &mut FileInfo) {
        if self.may_have_attributes(state, info)
            && let Some(attributes) = self
                .leader
                .rights_in(state, |rights| rights.attributes(info.mount, store_path, info.kind, info.modified_ms))
        {
            info.modified_ms = attributes.modified_ms.unwrap_or(info.modified_ms);
            info.attributes = Some(attributes);
            info.has_acl = self.leader.rights_in(state, |rights| rights.has_acl(info.mount, store_path));
        }
    }

    #[inline]
    fn may_have_attributes(&self, state: &State, info: &FileInfo) -> bool {
        state.has_attributes(info.mount) || self.leader.stores.has_folder_permissions()
    }
}
