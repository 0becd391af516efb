//! Reads and changes the permissions that the replicated state records for a path itself.

use super::permissions::TTL_OWNER;
use crate::entries::AttributeEntry;
use crate::{Metadata, Modes, State};
use citius_wire::{ACCESS_ACL, ACL_NAMES, DEFAULT_ACL, Failure, MountId, NamespacePath, Permissions, SYMLINK_MODE};

impl Modes<'_> {
    /// Whether the path's recorded owner is an existing user. An inherited owner does not count. The record remains
    /// even if another program deletes the file from the under-store.
    pub fn has_user_as_owner(self, path: &NamespacePath) -> bool {
        let Ok((mount, store_path)) = self.tree.locate_in_mount(path) else { return false };
        let own = self.entries.attributes(mount.id, store_path);
        own.and_then(|own| self.users.get(own.attributes.owner.as_ref()?)).is_some()
    }
}

impl<'a> Metadata<'a> {
    /// Whether the replicated state records anything about a directory. That may be its permissions, or the attributes
    /// of a path below it. It may also be an unpersisted file or a mount point at or below it.
    pub fn has_records_of_directory(self, path: &NamespacePath) -> bool {
        let Ok(found) = self.tree.resolve(path) else { return false };
        !matches!(found.overlay, crate::Overlay::None)
            || self.entries.attributes(found.mount.id, found.store_path).is_some_and(|own| own.attributes.has_rights())
            || self.entries.has_attributes_below(found.mount.id, found.store_path)
    }

    /// Whether a directory above a path has a default ACL, which even the new files of superusers get.
    pub fn may_inherit_acl(self, path: &NamespacePath) -> bool {
        self.tree.locate_in_mount(path).is_ok_and(|(mount, store_path)| {
            let has_default = |end| {
                self.entries
                    .attributes(mount.id, &store_path[..end])
                    .is_some_and(|entry| entry.text(DEFAULT_ACL).is_some())
            };
            self.entries.has_attributes(mount.id)
                && (has_default(0) || store_path.match_indices('/').any(|(end, _)| has_default(end)))
        })
    }

    /// Returns the user whose permissions apply when the path's TTL deletes it. `None` means a superuser's rights.
    pub fn ttl_owner(self, path: &NamespacePath) -> Option<&'a str> {
        self.entry_at(path)?.attributes.as_ref()?.text(TTL_OWNER)
    }
}

impl State {
    pub(crate) fn set_permissions(
        &mut self,
        path: &str,
        mount: MountId,
        permissions: &Permissions,
        replaces_owner: bool,
    ) -> Result<(), Failure> {
        let path = NamespacePath::parse(path)?;
        let Permissions { owner, group, access, default, .. } = permissions;
        let store_path = self.check_attributes_of(&path, mount)?;
        let is_owned = |entry: &AttributeEntry| entry.attributes.owner.is_some();
        if !replaces_owner && self.entries.attributes(mount, store_path).is_some_and(is_owned) {
            return Ok(());
        }
        let access = access.is_extended().then(|| access.to_string());
        let default = (!default.0.is_empty()).then(|| default.to_string());
        self.check_room_for_extended(&path, access.iter().chain(&default).map(String::len).sum())?;
        self.objects.overrule_waiting_rights(&self.files, &self.namespace, &path);
        self.entries.change_attributes(mount, store_path, |entry| {
            (entry.attributes.owner, entry.attributes.group) = (owner.clone(), group.clone());
            entry.attributes.mode =
                entry.attributes.mode.filter(|mode| *mode == SYMLINK_MODE).or(Some(permissions.mode()));
            entry.is_mode_on_file = false;
            entry.set_text(ACCESS_ACL, access);
            entry.set_text(DEFAULT_ACL, default);
        });
        Ok(())
    }

    /// Sets the permissions of a path that is about to be created.
    pub(crate) fn claim_name(&mut self, path: &str, mount: MountId, permissions: &Permissions) -> Result<(), Failure> {
        self.entries.forget_vanished_file(mount, self.check_attributes_of(&NamespacePath::parse(path)?, mount)?);
        self.set_permissions(path, mount, permissions, true)
    }

    pub(crate) fn clear_permissions(&mut self, path: &str, mount: MountId) -> Result<(), Failure> {
        let path = NamespacePath::parse(path)?;
        let store_path = self.check_attributes_of(&path, mount)?;
        self.entries.change_attributes(mount, store_path, |entry| {
            (entry.attributes.owner, entry.attributes.group, entry.attributes.mode) = (None, None, None);
            ACL_NAMES.into_iter().for_each(|name| entry.set_text(name, None));
        });
        Ok(())
    }

    pub(crate) fn set_ttl_owner(&mut self, path: &str, mount: MountId, user: Option<&str>) -> Result<(), Failure> {
        let path = NamespacePath::parse(path)?;
        let store_path = self.check_attributes_of(&path, mount)?;
        self.check_room_for_extended(&path, user.map_or(0, str::len))?;
        self.entries.change_attributes(mount, store_path, |entry| entry.set_text(TTL_OWNER, user.map(str::to_owned)));
        Ok(())
    }
}
