//! Decides what a user may do with a path, from owners, modes and ACLs.
//!
//! A path without a mode of its own inherits owner, group, mode and ACL from the nearest ancestor directory in its
//! mount that has them. If there is no such directory, the path has no owner and the usual mode, 644 or 755. Thanks to
//! inheritance, the replicated state needs no record for files that other programs have put into the under-store. Three
//! rules keep users from gaining rights through inheritance:
//! - A rename first copies the inherited permissions onto the path. A chmod does the same with the inherited owner and
//!   group.
//! - A path that inherits from a sticky directory does not inherit the write permission of the group or of others.
//! - A path with a mode but without an owner or a group was made by a superuser. It takes the owner and group of its
//!   mount's root.
//!
//! Until users are added to a cluster, permissions are inherited only from the root of a mount. The reason is that
//! POSIX mounts in such a cluster record no mode for a file that has the default mode. If such a file inherited from
//! its directory, a chmod of the directory would change the file's mode too.
//!
//! The modes that are shown and the modes that are enforced both come from `Rights::mode_to_show`, which adds the
//! defaults and the real modes of a file system. Commands of the log never use it: all masters must get the same result
//! from them, whatever their release and their stores.
//!
//! In a local-folder under-store that is mounted with `permissions=folder`, nothing is inherited: the caller reads each
//! file's permissions from the file system. The replicated state holds the permissions of new files until they exist
//! there, and may override those of the mount's root.
//!
//! ACLs are extended attributes with reserved names, and so follow renames and deletions. The mode overrides the three
//! ACL entries that correspond to it, so a chmod need not rewrite the ACL.

use super::stores::{RealMode, Stores};
use crate::cluster::mounts::Mount;
use crate::entries::{AttributeEntry, split};
use crate::{Entries, State, Tree, Users};
use citius_wire::{
    ACCESS_ACL, ACL_NAMES, Acl, Attributes, DEFAULT_ACL, EntryKind, Failure, FileInfo, MountId, NamespacePath,
    Permissions, Persistence, READ, SEARCH, STICKY, SYMLINK_MODE, Status, User, UserRole, WRITE, is_part_name,
    rights_text, shell_operand,
};
use std::sync::Arc;

pub(crate) const TTL_OWNER: &str = "system.citius.ttl-owner";
const OPEN_MODE: u32 = 0o777;
/// The mode of a mount's root that has none, in a cluster with users. As in `/tmp`, they can add names of their own.
const ROOT_MODE_DEFAULT: u32 = STICKY | OPEN_MODE;
/// The permissions that are enforced for a symbolic link, although `stat` shows 0777. A link is stored as a file that
/// contains its target, so enforcing 0777 would let anybody change the target.
const LINK_RIGHTS: u32 = 0o755;

/// Looks up a file's permissions in a local-folder under-store, by mount and path. Returns `None` if they have not been
/// read from the file system.
pub type FolderLookup<'a> = &'a dyn Fn(MountId, &str) -> Option<Arc<Permissions>>;

/// The sources of permissions that access checks consult.
#[derive(Clone, Copy)]
pub struct Rights<'a> {
    /// The replicated state, which has the permissions that were set through Citius.
    pub state: &'a State,
    /// The permissions that were read from local-folder under-stores with `permissions=folder`. In such a mount, access
    /// is denied to a path that this lookup does not know.
    pub folders: FolderLookup<'a>,
    /// The real modes in all other file systems, and the mounts that overlap.
    pub stores: &'a dyn Stores,
    /// Whether the state still has what the caller has learned from buckets. Otherwise every check fails.
    pub is_current: bool,
}

/// A borrowed view of the permissions that are in force at a path.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct InForce<'a> {
    owner: Option<&'a str>,
    group: Option<&'a str>,
    /// The attributes that supply the mode and the ACL: the path's own, or those of the ancestor from which it
    /// inherits.
    source: Option<&'a AttributeEntry>,
    /// Whether `source` belongs to a directory above the path.
    is_inherited: bool,
    /// The file's permissions in a local-folder under-store. They apply wherever the replicated state has none.
    folder: Option<Arc<Permissions>>,
    /// The result of [`Rights::mode_to_show`], which replaces the mode of `source`.
    shown: Option<u32>,
    /// The ACL that the file has in its under-store, which can only take rights away.
    real_acl: Option<Arc<Acl>>,
}

impl<'a> InForce<'a> {
    /// Returns the permissions in force for a child of this directory. `own` holds the child's own attributes.
    #[inline]
    fn child(&self, own: Option<&'a AttributeEntry>, root: &Self) -> Self {
        let Some(own) = own else {
            return Self { is_inherited: true, folder: None, shown: None, real_acl: None, ..*self };
        };
        let is_inherited = own.attributes.mode.is_none();
        let above = if is_inherited { self } else { root };
        Self {
            owner: own.attributes.owner.as_deref().or(above.owner),
            group: own.attributes.group.as_deref().or(above.group),
            source: if is_inherited { self.source } else { Some(own) },
            is_inherited,
            ..Self::default()
        }
    }

    fn of(own: Option<&'a AttributeEntry>) -> Self {
        Self::default().child(own, &Self::default())
    }

    pub(crate) fn source(&self) -> Option<&'a AttributeEntry> {
        self.source
    }

    fn owner(&self) -> Option<&str> {
        self.owner.or_else(|| self.folder.as_ref()?.owner.as_deref())
    }

    fn group(&self) -> Option<&str> {
        self.group.or_else(|| self.folder.as_ref()?.group.as_deref())
    }

    /// Returns the mode that `stat` shows, or `None` if the path neither has nor inherits one. A file does not inherit
    /// execute bits.
    pub(crate) fn shown_mode(&self, is_directory: bool) -> Option<u32> {
        let mode = self.source.map_or_else(|| Some(self.folder.as_ref()?.mode()), |entry| entry.attributes.mode)?;
        if self.has_own_mode() {
            return Some(mode);
        }
        let inherited = if mode & STICKY == 0 && mode != SYMLINK_MODE { mode } else { mode & 0o6755 };
        Some(if is_directory { inherited } else { inherited & 0o666 })
    }

    fn has_own_mode(&self) -> bool {
        self.folder.is_some() || self.shown.is_some() || !self.is_inherited
    }

    fn mode(&self) -> u32 {
        match self.shown.or_else(|| self.shown_mode(true)) {
            Some(SYMLINK_MODE) => LINK_RIGHTS,
            mode => mode.unwrap_or(OPEN_MODE) & 0o7777,
        }
    }

    /// Returns the extended access ACL, if any. It is taken from the same source as the mode.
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

    fn has_acl(&self) -> bool {
        self.extended_acl().is_some() || self.default_acl().is_some_and(|acl| !acl.0.is_empty())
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

    fn is_owner(&self, user: &User) -> bool {
        self.owner() == Some(&user.name)
    }

    fn allows(&self, user: &User, wanted: u8) -> bool {
        let has_bits = |shift: u32| (self.mode() >> shift) as u8 & wanted == wanted;
        if self.is_owner(user) {
            return has_bits(6);
        }
        let acl = self.extended_acl();
        let is_allowed = match &acl {
            Some(acl) => acl.allows(user, self.group(), wanted),
            None => has_bits(if self.group().is_some_and(|group| user.is_in(group)) { 3 } else { 0 }),
        };
        // The file cannot have the entries of Citius for names that Linux does not know.
        let real_allows = |real: &Arc<Acl>| real.with_names_of(acl.as_ref()).allows(user, self.group(), wanted);
        is_allowed && self.real_acl.as_ref().is_none_or(real_allows)
    }

    fn check(&self, user: &User, wanted: u8, path: &str) -> Result<(), Failure> {
        if self.allows(user, wanted) {
            return Ok(());
        }
        let missing = [4, 2, 1].into_iter().filter(|right| wanted & right != 0 && !self.allows(user, *right)).sum();
        let name = &user.name;
        let rights = rights_text(if missing == 0 { wanted } else { missing }).replace('-', "");
        Err(denied(format!("{name} lacks the right {rights} on {path}: see `citius getfacl {}`", shell_operand(&path))))
    }
}

pub(crate) fn acl_in(entry: &AttributeEntry, name: &str) -> Option<Acl> {
    entry.text(name)?.parse().ok()
}

/// Refuses a path whose name is reserved for the parts of S3 multipart uploads.
///
/// # Errors
/// `PermissionDenied`, whether or not the part exists.
pub fn check_not_part(path: &NamespacePath) -> Result<(), Failure> {
    if path.name().is_some_and(is_part_name) {
        return Err(denied(format!("{path} is named like a part of an S3 upload, which only S3 endpoints may use")));
    }
    Ok(())
}

/// Yields the offset at which each component of a path ends.
fn ends_of_names(store_path: &str) -> impl Iterator<Item = usize> {
    (1..=store_path.len()).filter(|end| store_path.as_bytes().get(*end).is_none_or(|byte| *byte == b'/'))
}

/// The mode of a path that neither has nor inherits one.
fn usual_mode(kind: EntryKind) -> u32 {
    if kind == EntryKind::Directory { 0o755 } else { 0o644 }
}

fn denied(text: String) -> Failure {
    Failure::new(Status::PermissionDenied, text)
}

impl<'a> Rights<'a> {
    /// The rights by the replicated state alone.
    pub fn of(state: &'a State) -> Self {
        Self { state, folders: &|_, _| None, stores: &(), is_current: true }
    }
}

impl Rights<'_> {
    /// Returns the mode of a path, if it is not simply the one that the path has or inherits in the replicated state.
    /// `found` has those permissions, and `own` is the path's mode in the under-store.
    fn mode_to_show(
        &self,
        mount: &Mount,
        store_path: &str,
        found: &InForce<'_>,
        kind: EntryKind,
        own: Option<u16>,
    ) -> Option<u32> {
        if mount.has_folder_permissions() {
            return None;
        }
        let has_default = found.source.is_none() && !mount.is_open_by_default();
        // No other program writes to a master's home, so the modes there say no more than the replicated state.
        let is_ignored = mount.uri == Mount::HOME_ROOT && self.state.users.has_added();
        match own {
            _ if store_path.is_empty() => has_default.then(|| self.default_mode_of_root(mount)),
            Some(own) if !is_ignored => self.state.modes().mode_with_own(mount.id, store_path, own.into(), kind),
            _ => has_default.then(|| usual_mode(kind)),
        }
    }

    /// Users cannot add names to a folder that is private, or that belongs to another account than the servers'.
    fn default_mode_of_root(&self, mount: &Mount) -> u32 {
        let usual = usual_mode(EntryKind::Directory);
        if !self.state.users.has_added() {
            return usual;
        }
        match self.real_mode(mount, "") {
            RealMode::Of(_, own) if u32::from(own) & usual != usual || !self.stores.is_own_folder(mount.id) => {
                own.into()
            }
            RealMode::Of(..) | RealMode::Absent | RealMode::Link => ROOT_MODE_DEFAULT,
            RealMode::Unknown => usual,
        }
    }

    fn real_mode(&self, mount: &Mount, store_path: &str) -> RealMode {
        if self.state.modes().enforces_real_mode(mount, store_path) {
            self.stores.real_mode(mount.id, store_path)
        } else {
            RealMode::Absent
        }
    }

    /// Sets the mode that `stat` shows, after [`Self::describe`]. To keep replies short, the usual mode is left out if
    /// `info` has no other attributes.
    #[inline]
    pub fn show_mode(&self, store_path: &str, info: &mut FileInfo) {
        let is_usual = |mode| mode == usual_mode(info.kind) && info.attributes.is_none();
        if (info.own.mode.is_some_and(|own| !is_usual(own.into())) || store_path.is_empty())
            && let Some(mount) = self.state.mounts.get(info.mount)
            && let found = self.state.modes().in_force(mount.id, store_path)
            && let Some(mode) = self.mode_to_show(mount, store_path, &found, info.kind, info.own.mode)
            && !is_usual(mode)
        {
            info.attributes.get_or_insert_default().mode = Some(mode);
        }
    }

    /// Returns the permissions that are enforced for a path whose mode in the under-store is `real`. An unknown mode
    /// takes no right away here, so a check must refuse it first.
    fn enforced<'f>(
        &self,
        mount: &Mount,
        store_path: &str,
        found: InForce<'f>,
        kind: EntryKind,
        real: RealMode,
    ) -> InForce<'f> {
        let (kind, own) = match real {
            RealMode::Absent | RealMode::Link => (kind, None),
            RealMode::Unknown => (kind, Some(OPEN_MODE as u16)),
            RealMode::Of(kind, own) => (kind, Some(own)),
        };
        InForce { shown: self.mode_to_show(mount, store_path, &found, kind, own), ..found }
    }

    fn in_force(&self, mount: &Mount, store_path: &str) -> InForce<'_> {
        let entry = |store_path| self.state.entries.attributes(mount.id, store_path);
        if !mount.has_folder_permissions() {
            return self.state.modes().in_force(mount.id, store_path);
        }
        match (self.folders)(mount.id, store_path) {
            Some(found) => {
                // Permissions in the replicated state apply only to the mount's root and to files that do not exist
                // yet. For an existing file they could be stale, because users can replace it directly in the mounted
                // folder.
                let own =
                    entry(store_path).filter(|_| store_path.is_empty() || *found == Permissions::of_missing_path());
                InForce { folder: Some(found), ..InForce::of(own) }
            }
            None => InForce { folder: Some(Permissions::closed().into()), ..InForce::default() },
        }
    }

    /// The permissions that are enforced at a path whose mode in the under-store is `real`.
    fn in_force_with(&self, mount: &Mount, store_path: &str, kind: EntryKind, real: RealMode) -> InForce<'_> {
        self.enforced(mount, store_path, self.in_force(mount, store_path), kind, real)
    }

    fn in_force_at(&self, path: &NamespacePath, kind: EntryKind) -> Result<InForce<'_>, Failure> {
        let (mount, store_path) = self.state.tree().locate_in_mount(path)?;
        Ok(self.in_force_with(mount, store_path, kind, self.real_mode(mount, store_path)))
    }

    /// Returns the permissions that count for a path besides its own: those of the same file in other mounts.
    fn in_other_mounts(&self, path: &NamespacePath) -> Result<Vec<InForce<'_>>, Failure> {
        let (mount, store_path) = self.state.tree().locate_in_mount(path)?;
        let others = self.stores.other_paths(mount.id, store_path);
        let governing = others.iter().filter(|(id, at)| self.state.entries.governs((*id, at), (mount.id, store_path)));
        Ok(governing.map(|(id, at)| self.state.modes().in_force(*id, at)).collect())
    }

    /// The permissions that are in force at a path.
    ///
    /// # Errors
    /// `Unavailable` before the cluster is set up.
    pub fn permissions(&self, path: &NamespacePath, is_directory: bool) -> Result<Permissions, Failure> {
        let kind = if is_directory { EntryKind::Directory } else { EntryKind::File };
        Ok(self.in_force_at(path, kind)?.to_permissions(is_directory))
    }

    /// The permissions with the mode that `stat` shows for a path whose mode in the under-store is `own`.
    ///
    /// # Errors
    /// `Unavailable` before the cluster is set up.
    pub fn permissions_with(
        &self,
        path: &NamespacePath,
        kind: EntryKind,
        own: Option<u16>,
    ) -> Result<Permissions, Failure> {
        let (mount, store_path) = self.state.tree().locate_in_mount(path)?;
        let real = own.map_or(RealMode::Absent, |own| RealMode::Of(kind, own));
        Ok(self.in_force_with(mount, store_path, kind, real).to_permissions(kind == EntryKind::Directory))
    }

    /// The attributes that `stat` shows: owner, group and mode as they are in force, and the times of the path itself.
    pub fn attributes(
        &self,
        mount: MountId,
        store_path: &str,
        kind: EntryKind,
        content_modified_ms: u64,
    ) -> Option<Box<Attributes>> {
        let found = self.in_force(self.state.mounts.get(mount)?, store_path);
        let own = self.state.entries.attributes(mount, store_path);
        let attributes = Attributes {
            owner: found.owner().map(str::to_owned),
            group: found.group().map(str::to_owned),
            mode: found.shown_mode(kind == EntryKind::Directory),
            modified: own.and_then(|entry| entry.modified(content_modified_ms)),
            accessed: own.and_then(|entry| entry.attributes.accessed),
        };
        (!attributes.is_empty()).then(|| attributes.into())
    }

    /// Adds a path's attributes to `info`. If Citius has recorded a modification time for this version, that time
    /// replaces the one in `info`, which in a bucket is only the time of the upload.
    pub fn describe(&self, store_path: &str, info: &mut FileInfo) {
        let mut attributes = self.attributes(info.mount, store_path, info.kind, info.modified_ms);
        let own = self.state.entries.attributes(info.mount, store_path).map(|entry| &entry.attributes);
        match self.state.entries.stamp(info.mount, store_path) {
            // `info` was read before the upload of this file ended, which gave it the stamp of its stored version.
            Some(_) if info.persistence != Persistence::Persisted => {}
            Some(stamp) if !stamp.describes(store_path, info) => {
                if let Some(shown) = attributes.as_mut().filter(|shown| shown.mode == Some(SYMLINK_MODE)) {
                    shown.mode = self.state.modes().inherited_from(info.mount, split(store_path).0).shown_mode(false);
                }
            }
            Some(stamp) if stamp.covers(info.modified_ms) => {
                info.modified_ms = stamp.modified_ms;
                if let Some(time) = own.and_then(|own| own.modified) {
                    attributes.get_or_insert_default().modified = Some(time);
                }
            }
            _ => {}
        }
        if let Some(attributes) = attributes {
            info.modified_ms = attributes.modified.map_or(info.modified_ms, |time| time.ms);
            info.attributes = Some(attributes);
            info.has_acl = self.has_acl(info.mount, store_path);
        }
    }

    /// Whether a path has an extended access ACL or a default ACL, which mode bits cannot express.
    pub fn has_acl(&self, mount: MountId, store_path: &str) -> bool {
        let has_extended = self.state.entries.extended_bytes() > 0;
        let mount = self.state.mounts.get(mount).filter(|mount| has_extended || mount.has_folder_permissions());
        mount.map(|mount| self.in_force(mount, store_path)).is_some_and(|found| found.has_acl())
    }

    /// Checks that a user may pass through the directories above a path, and has the `wanted` rights on it. The path
    /// need not exist.
    ///
    /// # Errors
    /// `PermissionDenied`, with the first right that is missing.
    pub fn check_rights(&self, user: &User, path: &NamespacePath, wanted: u8) -> Result<(), Failure> {
        if user.is_superuser() {
            return Ok(());
        }
        check_not_part(path)?;
        self.check_way(user, path, wanted)?;
        let (mount, store_path) = self.state.tree().locate_in_mount(path)?;
        self.stores.other_paths(mount.id, store_path).iter().try_for_each(|(other, at)| {
            let other = self.state.mounts.get(*other);
            other.map_or(Ok(()), |other| self.check_other_mount(user, (other, at), (mount, store_path), wanted))
        })
    }

    /// Checks the rights on a file by its path `at` in another mount. Where the two mounts overlap, only
    /// the modes that were set in the other mount count. It does not know this mount's owners, so the real modes would
    /// lock them out.
    fn check_other_mount(
        &self,
        user: &User,
        (other, at): (&Mount, &str),
        (mount, store_path): (&Mount, &str),
        wanted: u8,
    ) -> Result<(), Failure> {
        let path_to = |end: usize| NamespacePath::parse(&format!("{}/{}", other.path, &at[..end]));
        // The overlap begins at the root of the inner mount.
        let start =
            if at.len() > store_path.len() { at[..at.len() - store_path.len()].trim_end_matches('/').len() } else { 0 };
        if let Some(above) = path_to(start)?.parent() {
            self.check_way(user, &above, SEARCH)?;
        }
        self.state.modes().walk(other.id, at).filter(|(end, _)| *end >= start).try_for_each(|(end, found)| {
            if end < at.len() && !found.is_inherited {
                found.check(user, SEARCH, path_to(end)?.as_str())
            } else if end == at.len() && self.state.entries.governs((other.id, at), (mount.id, store_path)) {
                found.check(user, wanted, path_to(end)?.as_str())
            } else {
                Ok(())
            }
        })
    }

    /// As [`Self::check_rights`], but only by this path.
    fn check_way(&self, user: &User, path: &NamespacePath, wanted: u8) -> Result<(), Failure> {
        if !self.is_current {
            return Err(Failure::new(Status::NotLeader, "this master no longer leads"));
        }
        let (mount, store_path) = self.state.tree().locate_in_mount(path)?;
        if let Some(above) = mount.path.parent() {
            self.check_way(user, &above, SEARCH)?;
        }
        if self.state.entries.has_unreadable_index_over(mount.id, store_path) {
            return Err(denied(format!(
                "{path} is closed, because its rights cannot be read from the bucket: an administrator must run `citius \
                 mount attributes {} --repair`",
                shell_operand(&mount.path)
            )));
        }
        let mut is_behind_link = false;
        let mut check = |end: usize, found: InForce<'_>| {
            let shown = if end == 0 {
                mount.path.as_str()
            } else {
                &path.as_str()[..path.as_str().len() - store_path.len() + end]
            };
            let at = &store_path[..end];
            let mut wanted = if end == store_path.len() { wanted } else { SEARCH };
            let real = if wanted == 0 || is_behind_link { RealMode::Absent } else { self.real_mode(mount, at) };
            let mut found = self.enforced(mount, at, found, EntryKind::Directory, real);
            match real {
                RealMode::Unknown => return Err(denied(format!("the mode of {shown} is not known yet: try again"))),
                // The request itself reports that a file is no directory.
                RealMode::Of(EntryKind::File, _) => wanted &= !SEARCH,
                RealMode::Link => is_behind_link = true,
                RealMode::Of(..) | RealMode::Absent => {}
            }
            if matches!(real, RealMode::Of(..)) && wanted != 0 && !found.is_owner(user) {
                found.real_acl = self.stores.real_acl(mount.id, at);
            }
            found.check(user, wanted, shown)
        };
        if mount.has_folder_permissions() {
            let mut ends = core::iter::once(0).chain(ends_of_names(store_path));
            return ends.try_for_each(|end| check(end, self.in_force(mount, &store_path[..end])));
        }
        let last = if wanted == 0 { split(store_path).0 } else { store_path };
        self.state.modes().walk(mount.id, last).try_for_each(|(end, found)| check(end, found))
    }

    /// As [`Self::check_rights`], but skips the check of each component of the path that the user owns. The other
    /// components are checked as usual.
    ///
    /// # Errors
    /// `PermissionDenied`.
    pub fn check_rights_or_owner(&self, user: &User, path: &NamespacePath, wanted: u8) -> Result<(), Failure> {
        let checked = self.check_rights(user, path, wanted);
        if checked.is_ok() || !self.is_current {
            return checked;
        }
        core::iter::successors(Some(path.clone()), NamespacePath::parent).try_for_each(|at| {
            let found = self.in_force_at(&at, EntryKind::Directory)?;
            if found.is_owner(user) {
                Ok(())
            } else {
                found.check(user, if at == *path { wanted } else { SEARCH }, at.as_str())
            }
        })
    }

    /// Whether a path may be revealed to a user who did not ask for it by name, as in a status report. The user needs
    /// search permission on its ancestors, and must either own the path or be able to list all those ancestors.
    pub fn is_visible_to(&self, user: &User, path: &str) -> bool {
        NamespacePath::parse(path).is_ok_and(|path| {
            let mut above = core::iter::successors(path.parent(), NamespacePath::parent);
            self.check_rights(user, &path, 0).is_ok()
                && (self.check_owner(user, &path).is_ok()
                    || above.all(|directory| self.check_rights(user, &directory, READ).is_ok()))
        })
    }

    /// Checks that a user owns a path, or is a superuser.
    ///
    /// # Errors
    /// `PermissionDenied`.
    pub fn check_owner(&self, user: &User, path: &NamespacePath) -> Result<(), Failure> {
        if user.is_superuser() {
            return Ok(());
        }
        let (mount, store_path) = self.state.tree().locate_in_mount(path)?;
        let agrees = |other: &InForce<'_>| other.is_owner(user) || other.is_inherited && other.owner.is_none();
        if self.in_force(mount, store_path).is_owner(user) && self.in_other_mounts(path)?.iter().all(agrees) {
            return Ok(());
        }
        Err(denied(format!(
            "only the owner of {path} may do this, and {} is not: see `citius getfacl {}`",
            user.name,
            shell_operand(&path)
        )))
    }

    /// Checks that a user may remove a path from its parent directory, by a delete or a rename.
    ///
    /// # Errors
    /// `PermissionDenied`.
    pub fn check_unlink(&self, user: &User, path: &NamespacePath) -> Result<(), Failure> {
        let directory = path.parent().unwrap_or_else(NamespacePath::root);
        self.check_rights(user, &directory, WRITE | SEARCH)?;
        self.check_rights(user, path, 0)?;
        let is_free = |found: &InForce<'_>| found.mode() & STICKY == 0 || found.is_owner(user);
        if self.check_owner(user, path).is_ok()
            || is_free(&self.in_force_at(&directory, EntryKind::Directory)?)
                && self.in_other_mounts(&directory)?.iter().all(is_free)
        {
            return Ok(());
        }
        Err(denied(format!("{directory} has the sticky bit, and {} owns neither it nor {path}", user.name)))
    }

    /// Whether a user may delete the whole tree below a path without a check of each file. This requires that nothing
    /// in the tree has permissions of its own, a real mode, or a second mount.
    pub fn is_tree_open_to(&self, user: &User, path: &NamespacePath) -> bool {
        self.state.tree().locate_in_mount(path).is_ok_and(|(mount, store_path)| {
            let found = self.in_force_with(mount, store_path, EntryKind::Directory, RealMode::Absent);
            !mount.has_folder_permissions()
                && self.stores.real_mode(mount.id, "") == RealMode::Absent
                && !self.stores.has_other_mounts(mount.id)
                && found.allows(user, 7)
                && (found.mode() & STICKY == 0 || found.is_owner(user))
                && !store_path.is_empty()
                && !self.state.entries.has_unreadable_index_around(mount.id, store_path)
                && !self.state.modes().has_attributes_within(mount.id, store_path)
        })
    }
}

impl Entries {
    /// Whether the mode that a file has or inherits in another mount counts for it. It does unless the file's own mount
    /// has a mode that is nearer.
    fn governs(&self, other: (MountId, &str), own: (MountId, &str)) -> bool {
        let levels_to_mode = |(mount, store_path): (MountId, &str)| {
            let mut around = core::iter::successors(Some(store_path), |at| (!at.is_empty()).then(|| split(at).0));
            around.position(|at| self.attributes(mount, at).is_some_and(|own| own.attributes.mode.is_some()))
        };
        levels_to_mode(other).is_some_and(|levels| levels_to_mode(own).is_none_or(|own| levels <= own))
    }
}

/// The permissions that paths have or inherit by the replicated state alone. [`Rights`] adds those of under-stores.
#[derive(Clone, Copy)]
pub struct Modes<'a> {
    pub(crate) tree: Tree<'a>,
    pub(crate) entries: &'a Entries,
    pub(crate) users: &'a Users,
}

impl<'a> Modes<'a> {
    /// Whether a path, or anything below it, has attributes of its own.
    pub fn has_attributes_within(self, mount: MountId, store_path: &str) -> bool {
        self.entries.attributes(mount, store_path).is_some() || self.entries.has_attributes_below(mount, store_path)
    }

    /// Whether users are held to the mode that a path has in its under-store, if it has one there. A mode of the root in
    /// Citius replaces that of the mounted folder.
    pub fn enforces_real_mode(self, mount: &Mount, store_path: &str) -> bool {
        self.users.has_added()
            && !mount.is_open_by_default()
            && !mount.has_folder_permissions()
            && mount.uri != Mount::HOME_ROOT
            && (!store_path.is_empty() || self.is_without_mode(mount))
    }

    /// Whether a mount has no permissions of its own: its root has no mode, and it is not mounted with
    /// `permissions=folder`.
    pub fn is_without_mode(self, mount: &Mount) -> bool {
        !mount.has_folder_permissions() && self.in_force(mount.id, "").source.is_none()
    }

    /// Returns a path's own or inherited permissions from the replicated state. The result equals the last item of
    /// [`Self::walk`]. Every open calls this, so for speed it searches upwards from the path, and usually stops at the
    /// parent.
    pub(crate) fn in_force(self, mount: MountId, store_path: &str) -> InForce<'a> {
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
            at = if found.source.is_none() && self.users.inherits_permissions() { split(at).0 } else { "" };
        }
        debug_assert!(self.walk(mount, store_path).last().is_some_and(|(_, walked)| walked == found));
        found
    }

    /// Walks from the mount's root down to `store_path`. Each item is an offset `end` and the effective permissions of
    /// `store_path[..end]`.
    fn walk(self, mount: MountId, store_path: &str) -> impl Iterator<Item = (usize, InForce<'a>)> {
        let root = InForce::of(self.entries.attributes(mount, ""));
        let first = (0, root.clone());
        let mut above = root.clone();
        core::iter::once(first).chain(ends_of_names(store_path).map(move |end| {
            let found = above.child(self.entries.attributes(mount, &store_path[..end]), &root);
            if self.users.inherits_permissions() {
                above = found.clone();
            }
            (end, found)
        }))
    }

    /// Returns the permissions that a child of `directory` inherits if the child has none of its own.
    fn inherited_from(self, mount: MountId, directory: &str) -> InForce<'a> {
        InForce {
            is_inherited: true,
            ..self.in_force(mount, if self.users.inherits_permissions() { directory } else { "" })
        }
    }

    /// Gives attributes without a mode the owner, group, mode and ACL that their path inherits.
    pub(crate) fn inherit_rights(self, mount: MountId, store_path: &str, own: &mut AttributeEntry) {
        let inherited = self.inherited_from(mount, split(store_path).0);
        let root = self.in_force(mount, "");
        let kept = |name: Option<&str>, of_root| name.filter(|_| name != of_root).map(str::to_owned);
        own.attributes = core::mem::take(&mut own.attributes).or(Attributes {
            owner: kept(inherited.owner, root.owner),
            group: kept(inherited.group, root.group),
            ..Attributes::of_mode(Some(inherited.mode() & OPEN_MODE))
        });
        own.set_text(ACCESS_ACL, inherited.extended_acl().as_ref().map(Acl::to_string));
    }

    /// Whether a rename would change the permissions that a path inherits. Always false if the path has a mode of its
    /// own. If no ancestor has a mode, the path has no protection to lose, unless `keeps_real_mode`.
    pub fn would_inherit_otherwise(self, from: &NamespacePath, to: &NamespacePath, keeps_real_mode: bool) -> bool {
        let Ok((mount, old_path)) = self.tree.locate_in_mount(from) else { return false };
        if !self.users.inherits_permissions()
            || mount.has_folder_permissions()
            || self.tree.mount_of(to).is_none_or(|target| target.id != mount.id)
        {
            return false;
        }
        let found = self.in_force(mount.id, old_path);
        let inherited = |store_path| self.inherited_from(mount.id, split(store_path).0).to_permissions(true);
        let is_protected = found.source.is_some() || keeps_real_mode && self.enforces_real_mode(mount, old_path);
        found.is_inherited
            && is_protected
            && inherited(old_path) != inherited(self.tree.mounts.store_path(mount.id, to))
    }

    /// Adds the inherited owner and group to a change that sets a mode, because a path with its own mode stops
    /// inheriting them.
    pub(crate) fn with_inherited_owners(self, mount: MountId, store_path: &str, change: Attributes) -> Attributes {
        if change.mode.is_none()
            || !self.users.inherits_permissions()
            || self.tree.mounts.get(mount).is_some_and(Mount::has_folder_permissions)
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

    /// Whether a directory has no attributes beyond the permissions that a newly created directory would get at the
    /// same path.
    pub(crate) fn has_only_initial_permissions(self, path: &NamespacePath) -> bool {
        let Ok((mount, store_path)) = self.tree.locate_in_mount(path) else { return false };
        let Some(own) = self.entries.attributes(mount.id, store_path) else { return true };
        let [found, above] =
            [store_path, split(store_path).0].map(|at| self.in_force(mount.id, at).to_permissions(true));
        let initial = above.of_new_entry(&User::new("", UserRole::Writer), true);
        let Attributes { owner, modified, accessed, .. } = &own.attributes;
        (owner.is_some() || !above.default.0.is_empty())
            && modified.or(*accessed).is_none()
            && own.extended().iter().all(|(name, _)| ACL_NAMES.contains(&name.as_str()))
            && found.flags == initial.flags
            && found.access == initial.access
            && found.default == initial.default
    }
}

impl State {
    pub(crate) fn keep_permissions(&mut self, path: &str, kind: EntryKind) -> Result<(), Failure> {
        let parsed = NamespacePath::parse(path)?;
        let (&Mount { id: mount, .. }, store_path) = self.tree().locate_in_mount(&parsed)?;
        let permissions = self.modes().in_force(mount, store_path).to_permissions(kind == EntryKind::Directory);
        self.set_permissions(path, mount, &permissions, true)?;
        // This mode was only inherited, and no user asked for it. Marking it as already set keeps it from being written
        // to the file in a file-system under-store.
        let is_mode_on_file = !self.entries.is_bucket(mount);
        self.entries.change_attributes(mount, store_path, |entry| entry.is_mode_on_file = is_mode_on_file);
        Ok(())
    }
}
