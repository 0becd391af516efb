//! Decides what a user may do with a path, from owners, modes and ACLs.

use super::State;
use super::entries::{AttributeEntry, split};
use super::mounts::Mount;
use citius_wire::{Acl, Attributes, EntryKind, Failure, MountId, NamespacePath, Permissions, STICKY, SYMLINK_MODE};
use std::sync::Arc;

pub(crate) const RESERVED_ATTRIBUTE_PREFIX: &str = "system.citius.";
const ACCESS_ACL: &str = "system.citius.acl.access";
const DEFAULT_ACL: &str = "system.citius.acl.default";
pub(super) const ACL_NAMES: [&str; 2] = [ACCESS_ACL, DEFAULT_ACL];
pub(super) const TTL_OWNER: &str = "system.citius.ttl-owner";
const OPEN_MODE: u32 = 0o777;
const LINK_RIGHTS: u32 = 0o755;

#[derive(Clone, Default, PartialEq)]
pub(super) struct InForce<'a> {
    owner: Option<&'a str>,
    group: Option<&'a str>,
    source: Option<&'a AttributeEntry>,
    is_inherited: bool,
    folder: Option<Arc<Permissions>>,
}

impl<'a> InForce<'a> {
    fn owner(&self) -> Option<&str> {
        self.owner.or_else(|| self.folder.as_ref()?.owner.as_deref())
    }

    fn group(&self) -> Option<&str> {
        self.group.or_else(|| self.folder.as_ref()?.group.as_deref())
    }

    pub(super) fn shown_mode(&self, is_directory: bool) -> Option<u32> {
        let mode = self.source.map_or_else(|| Some(self.folder.as_ref()?.mode()), |entry| entry.attributes.mode)?;
        if self.has_own_mode() {
            return Some(mode);
        }
        let inherited = if mode & STICKY == 0 && mode != SYMLINK_MODE { mode } else { mode & 0o6755 };
        Some(if is_directory { inherited } else { inherited & 0o666 })
    }

    fn has_own_mode(&self) -> bool {
        self.folder.is_some() || !self.is_inherited
    }

    fn mode(&self) -> u32 {
        match self.shown_mode(true) {
            Some(SYMLINK_MODE) => LINK_RIGHTS,
            mode => mode.unwrap_or(OPEN_MODE) & 0o7777,
        }
    }

    fn extended_acl(&self) -> Option<Acl> {
        let acl = match self.source {
            Some(entry) => acl_in(entry, ACCESS_ACL)?,
            None => self.folder.as_ref().filter(|folder| folder.access.is_extended())?.access.clone(),
        };
        Some(acl.with_mode(self.mode()))
    }

    fn default_acl(&self) -> Option<Acl> {
        match self.source.filter(|_| !self.is_inherited) {
            Some(entry) => acl_in(entry, DEFAULT_ACL),
            None => self.folder.as_ref().map(|folder| folder.default.clone()),
        }
    }

    fn to_permissions(&self, is_directory: bool) -> Permissions {
        let mode = if is_directory || self.has_own_mode() { self.mode() } else { self.mode() & 0o666 };
        Permissions {
            owner: self.owner().map(str::to_owned),
            group: self.group().map(str::to_owned),
            flags: mode & 0o7000,
            access: self.extended_acl().map_or_else(|| Acl::of_mode(mode), |acl| acl.with_mode(mode)),
            default: self.default_acl().unwrap_or_default(),
        }
    }
}

pub(super) fn acl_in(entry: &AttributeEntry, name: &str) -> Option<Acl> {
    entry.text(name)?.parse().ok()
}

impl State {
    pub(crate) fn inherits_permissions(&self) -> bool {
        self.log_format >= super::SHARES_FORMAT && self.has_added_users()
    }

    pub(super) fn in_force(&self, mount: MountId, store_path: &str) -> InForce<'_> {
        let mut found = InForce::default();
        let mut at = store_path;
        loop {
            if let Some(entry) = self.entries.attributes(mount, at) {
                found.owner = found.owner.or(entry.attributes.owner.as_deref());
                found.group = found.group.or(entry.attributes.group.as_deref());
                found.source = found.source.or(entry.attributes.mode.map(|_| entry));
            }
            found.is_inherited |= found.source.is_none();
            if at.is_empty() || found.source.is_some() && found.owner.is_some() && found.group.is_some() {
                break;
            }
            at = if found.source.is_none() && self.inherits_permissions() { split(at).0 } else { "" };
        }
        found
    }

    pub(super) fn keep_permissions(&mut self, path: &str, kind: EntryKind) -> Result<(), Failure> {
        let parsed = NamespacePath::parse(path)?;
        let (&Mount { id: mount, .. }, store_path) = self.locate_in_mount(&parsed)?;
        let permissions = self.in_force(mount, store_path).to_permissions(kind == EntryKind::Directory);
        self.set_permissions(path, mount, &permissions, true)?;
        // This mode was only inherited, and no user asked for it. Marking it as already set keeps it from being written
        // to the file in a file-system under-store.
        let is_mode_on_file = !self.is_bucket(mount);
        self.entries.change_attributes(mount, store_path, |entry| entry.is_mode_on_file = is_mode_on_file);
        Ok(())
    }

    pub(super) fn with_inherited_owners(&self, mount: MountId, store_path: &str, change: Attributes) -> Attributes {
        if change.mode.is_none()
            || !self.inherits_permissions()
            || self.mount(mount).is_some_and(Mount::has_folder_permissions)
        {
            return change;
        }
        let [found, root] = [store_path, ""].map(|store_path| self.in_force(mount, store_path));
        let kept =
            |name: Option<&str>, of_root| name.filter(|_| found.is_inherited && name != of_root).map(str::to_owned);
        change.or(Attributes {
            owner: kept(found.owner, root.owner),
            group: kept(found.group, root.group),
            ..Attributes::default()
        })
    }

    pub(super) fn locate_in_mount<'a>(&self, path: &'a NamespacePath) -> Result<(&Mount, &'a str), Failure> {
        let mount = self.mount_of(path).ok_or_else(super::not_initialized)?;
        Ok((mount, path.relative_to(&mount.path).expect("it is in its mount")))
    }

    pub(super) fn set_permissions(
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
        self.overrule_waiting_rights(&path);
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

    pub(super) fn clear_permissions(&mut self, path: &str, mount: MountId) -> Result<(), Failure> {
        let path = NamespacePath::parse(path)?;
        let store_path = self.check_attributes_of(&path, mount)?;
        self.entries.change_attributes(mount, store_path, |entry| {
            (entry.attributes.owner, entry.attributes.group, entry.attributes.mode) = (None, None, None);
            ACL_NAMES.into_iter().for_each(|name| entry.set_text(name, None));
        });
        Ok(())
    }

    pub(super) fn set_ttl_owner(&mut self, path: &str, mount: MountId, user: Option<&str>) -> Result<(), Failure> {
        let path = NamespacePath::parse(path)?;
        let store_path = self.check_attributes_of(&path, mount)?;
        self.check_room_for_extended(&path, user.map_or(0, str::len))?;
        self.entries.change_attributes(mount, store_path, |entry| entry.set_text(TTL_OWNER, user.map(str::to_owned)));
        Ok(())
    }
}
