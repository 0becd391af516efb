//! POSIX access control lists, by the rules of acl(5) and as Linux applies them. Users and groups are names.

use crate::status::Failure;
use crate::users::{User, check_name};
use core::fmt;
use core::str::FromStr;
use rkyv::{Archive, Deserialize, Serialize};

/// The right to read a file or to list a directory.
pub const READ: u8 = 4;
/// The right to write a file or to change the entries of a directory.
pub const WRITE: u8 = 2;
/// The right to pass through a directory.
pub const SEARCH: u8 = 1;
/// On a directory: new entries get its group.
pub const SETGID: u32 = 0o2000;
/// The sticky bit. An entry of such a directory can be removed only by its owner, the directory's owner or a superuser.
pub const STICKY: u32 = 0o1000;
/// The permission bits that are cleared on a new file, unless its directory has a default ACL.
const UMASK: u32 = 0o022;
/// The most entries of one ACL, as in HDFS.
const ENTRIES_MAX: usize = 32;

/// The user or group to which an ACL entry applies. The variants are in the order in which entries are checked.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AclTag {
    /// `user::`
    Owner,
    /// `user:NAME:`
    User(String),
    /// `group::`
    OwningGroup,
    /// `group:NAME:`
    Group(String),
    /// `mask::`, the upper bound on the permissions of named users and of all groups.
    Mask,
    /// `other::`
    Other,
}

/// An entry, such as `user:ada:r-x`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct AclEntry {
    /// The user or group to which the entry applies.
    pub tag: AclTag,
    /// A combination of the bits [`READ`], [`WRITE`] and [`SEARCH`].
    pub rights: u8,
}

/// An access control list, sorted by the tags of its entries. Only a directory's default ACL can be empty. In text
/// form, commas separate the entries.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Acl(pub Vec<AclEntry>);

/// Everything that decides who may use a file or a directory.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Permissions {
    /// The owning user, if there is one.
    pub owner: Option<String>,
    /// The owning group, if there is one.
    pub group: Option<String>,
    /// Setuid, setgid and sticky, as in a mode.
    pub flags: u32,
    /// The rights on the path itself.
    pub access: Acl,
    /// The rights that new entries of a directory get.
    pub default: Acl,
}

/// A change of one ACL, as by setfacl(1). Its steps are taken in the order of the fields.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct AclEdit {
    /// Whether to remove all entries that a mode cannot express. A default ACL loses all of its entries.
    pub strip: bool,
    /// The entries to remove. Only named entries and the mask can be removed.
    pub remove: Vec<AclTag>,
    /// Entries to add or to replace. The mask is computed unless it is among them.
    pub set: Vec<AclEntry>,
}

/// A change of both ACLs of a path.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct AclChange {
    /// The change to the access ACL, [`Permissions::access`].
    pub access: AclEdit,
    /// The change to the default ACL, [`Permissions::default`].
    pub default: AclEdit,
}

impl AclChange {
    /// The users and groups whose entries this change sets.
    pub fn names(&self) -> Vec<AclTag> {
        self.access.set.iter().chain(&self.default.set).map(|entry| entry.tag.clone()).collect()
    }
}

impl AclTag {
    fn name(&self) -> Option<&str> {
        match self {
            Self::User(name) | Self::Group(name) => Some(name),
            _ => None,
        }
    }

    fn is_in_mode(&self) -> bool {
        matches!(self, Self::Owner | Self::OwningGroup | Self::Other)
    }
}

impl Acl {
    /// The minimal ACL for a mode, with entries for owner, group and others.
    pub fn of_mode(mode: u32) -> Self {
        let entry = |tag, shift: u32| AclEntry { tag, rights: (mode >> shift & 7) as u8 };
        Self(vec![entry(AclTag::Owner, 6), entry(AclTag::OwningGroup, 3), entry(AclTag::Other, 0)])
    }

    /// Decodes Linux's ACL extended attribute: a u32 version (2), then a u16 tag, u16 permissions and u32 id per entry.
    /// The callbacks map uids and gids to names. Returns `None` if `value` is malformed.
    pub fn from_linux(
        value: &[u8],
        mut user: impl FnMut(u32) -> String,
        mut group: impl FnMut(u32) -> String,
    ) -> Option<Self> {
        let (entries, []) = value.strip_prefix(&2_u32.to_le_bytes())?.as_chunks::<8>() else { return None };
        let mut acl = Self::default();
        for entry in entries {
            let [tag, 0, rights @ 0..=7, 0, id @ ..] = *entry else { return None };
            let tag = match tag {
                0x01 => AclTag::Owner,
                0x02 => AclTag::User(user(u32::from_le_bytes(id))),
                0x04 => AclTag::OwningGroup,
                0x08 => AclTag::Group(group(u32::from_le_bytes(id))),
                0x10 => AclTag::Mask,
                0x20 => AclTag::Other,
                _ => return None,
            };
            acl.set(AclEntry { tag, rights });
        }
        Some(acl)
    }

    /// The inverse of [`Acl::from_linux`].
    pub fn to_linux(&self, id_of: impl Fn(&AclTag) -> u32) -> Vec<u8> {
        let code = |tag: &AclTag| match tag {
            AclTag::Owner => 0x01,
            AclTag::User(_) => 0x02,
            AclTag::OwningGroup => 0x04,
            AclTag::Group(_) => 0x08,
            AclTag::Mask => 0x10,
            AclTag::Other => 0x20,
        };
        let mut entries: Vec<_> =
            self.0.iter().map(|entry| (code(&entry.tag), id_of(&entry.tag), entry.rights)).collect();
        entries.sort_unstable();
        let words = entries.into_iter().flat_map(|(tag, id, rights)| [[tag, 0, rights, 0], id.to_le_bytes()]);
        [2_u32.to_le_bytes()].into_iter().chain(words).flatten().collect()
    }

    /// Whether the ACL has entries that a mode cannot express.
    pub fn is_extended(&self) -> bool {
        self.get(&AclTag::Mask).is_some()
    }

    /// The nine permission bits of the mode. The group's bits show the mask, if there is one.
    pub fn mode(&self) -> u32 {
        self.mode_tags().iter().fold(0, |mode, tag| mode << 3 | u32::from(self.get(tag).unwrap_or(0)))
    }

    /// The ACL after a chmod(2).
    #[must_use]
    pub fn with_mode(mut self, mode: u32) -> Self {
        for (tag, shift) in self.mode_tags().into_iter().zip([6, 3, 0]) {
            self.set(AclEntry { tag, rights: (mode >> shift & 7) as u8 });
        }
        self
    }

    /// Adds the entries of `other` for the users and groups that this ACL does not name.
    #[must_use]
    pub fn with_names_of(&self, other: Option<&Self>) -> Self {
        let mut all = self.clone();
        let entries = other.into_iter().flat_map(|other| &other.0);
        for entry in entries.filter(|entry| entry.tag.name().is_some() && self.get(&entry.tag).is_none()) {
            all.set(entry.clone());
        }
        all
    }

    /// The rights of one entry.
    pub fn get(&self, tag: &AclTag) -> Option<u8> {
        self.0.iter().find(|entry| entry.tag == *tag).map(|entry| entry.rights)
    }

    /// Whether this ACL grants all `wanted` rights to a user who does not own the file. `group` is the file's group.
    pub fn allows(&self, user: &User, group: Option<&str>, wanted: u8) -> bool {
        let mask = self.get(&AclTag::Mask).unwrap_or(7);
        // Linux does not look at named entries when the mask is empty.
        let entries = || self.0.iter().filter(|entry| mask != 0 || entry.tag.is_in_mode());
        let has_rights = |entry: &AclEntry| entry.rights & mask & wanted == wanted;
        if let Some(own) = entries().find(|entry| matches!(&entry.tag, AclTag::User(name) if *name == user.name)) {
            return has_rights(own);
        }
        let is_member = |entry: &&AclEntry| match &entry.tag {
            AclTag::OwningGroup => group.is_some_and(|group| user.is_in(group)),
            AclTag::Group(name) => user.is_in(name),
            _ => false,
        };
        let of_groups = entries().filter(is_member).map(has_rights).max();
        of_groups.unwrap_or_else(|| self.get(&AclTag::Other).unwrap_or(0) & wanted == wanted)
    }

    fn mode_tags(&self) -> [AclTag; 3] {
        [AclTag::Owner, if self.is_extended() { AclTag::Mask } else { AclTag::OwningGroup }, AclTag::Other]
    }

    fn set(&mut self, entry: AclEntry) {
        match self.0.binary_search_by(|own| own.tag.cmp(&entry.tag)) {
            Ok(at) => self.0[at] = entry,
            Err(at) => self.0.insert(at, entry),
        }
    }

    /// Carries out the removals and additions of an edit.
    fn edit(&mut self, AclEdit { remove, set, .. }: &AclEdit) -> Result<(), Failure> {
        let too_long = || Failure::invalid(format!("an ACL can have {ENTRIES_MAX} entries: put users into a group"));
        if let Some(tag) = remove.iter().find(|tag| tag.is_in_mode()) {
            return Err(Failure::invalid(format!("every ACL needs the entry {tag}: set its rights to --- instead")));
        }
        if remove.len().max(set.len()) > ENTRIES_MAX {
            return Err(too_long());
        }
        self.0.retain(|entry| !remove.contains(&entry.tag));
        for entry in set {
            entry.tag.name().map_or(Ok(()), check_name)?;
            self.set(AclEntry { rights: entry.rights & 7, ..entry.clone() });
        }
        let needs_mask = self.0.iter().any(|entry| !entry.tag.is_in_mode());
        if needs_mask && (remove.len() + set.len() > 0) && set.iter().all(|entry| entry.tag != AclTag::Mask) {
            let masked = self.0.iter().filter(|entry| entry.tag.name().is_some() || entry.tag == AclTag::OwningGroup);
            self.set(AclEntry { tag: AclTag::Mask, rights: masked.fold(0, |mask, entry| mask | entry.rights) });
        }
        if self.0.len() > ENTRIES_MAX { Err(too_long()) } else { Ok(()) }
    }

    fn entries_of_mode(&self) -> Self {
        Self(self.0.iter().filter(|entry| entry.tag.is_in_mode()).cloned().collect())
    }
}

impl Permissions {
    /// No owner, and no rights for anybody.
    pub fn closed() -> Self {
        Self { owner: None, group: None, flags: 0, access: Acl::of_mode(0), default: Acl::default() }
    }

    /// The permissions assumed for a path that does not exist in a local-folder under-store. They let anybody who can
    /// traverse its parents learn that the path is missing.
    pub fn of_missing_path() -> Self {
        Self { access: Acl::of_mode(0o555), ..Self::closed() }
    }

    /// The twelve bits of the mode.
    pub fn mode(&self) -> u32 {
        self.flags | self.access.mode()
    }

    /// The permissions of a file or directory that `user` creates in this directory.
    #[must_use]
    pub fn of_new_entry(&self, user: &User, is_directory: bool) -> Self {
        let wanted = if is_directory { 0o777 } else { 0o666 };
        let group = self.group.as_deref().filter(|_| self.flags & SETGID != 0).unwrap_or(user.primary_group());
        Self {
            owner: Some(user.name.clone()),
            group: Some(group.to_owned()),
            flags: if is_directory { self.flags & SETGID } else { 0 },
            access: match self.default.0.is_empty() {
                true => Acl::of_mode(wanted & !UMASK),
                false => self.default.clone().with_mode(self.default.mode() & wanted),
            },
            default: if is_directory { self.default.clone() } else { Acl::default() },
        }
    }

    /// Whether every user may read the file.
    pub fn is_public(&self) -> bool {
        self.access.0.iter().all(|entry| entry.tag == AclTag::Owner || entry.rights & READ != 0)
    }

    /// Whether a user may read the file. The owner always counts as a reader, because the owner can change the mode.
    pub fn is_readable_by(&self, user: &User) -> bool {
        user.is_superuser()
            || self.owner.as_ref() == Some(&user.name)
            || self.access.allows(user, self.group.as_deref(), READ)
    }

    /// Returns a stricter mode for a copy of a file, so that nobody but the copy's owner gains read access. `self` has
    /// the copy's permissions and `source` the original's. Returns `None` if the current mode is strict enough.
    pub fn mode_as_copy_of(&self, source: &Self) -> Option<u32> {
        if source.is_public() || self.subjects().eq(source.subjects()) {
            return None;
        }
        let has = |permissions: &Self, subject: &(AclTag, bool)| permissions.subjects().any(|own| own == *subject);
        // An ACL entry for a named user can deny a read that the user's group would allow. So the copy keeps its group
        // permissions only if it has the same denying entries as the source.
        let mut kept_out = source.subjects().filter(|subject| matches!(subject, (AclTag::User(_), false)));
        let mut readers = self.subjects().filter(|(tag, can_read)| *can_read && *tag != AclTag::Other);
        let keeps_group = readers.all(|reader| has(source, &reader)) && kept_out.all(|user| has(self, &user));
        let allowed = if keeps_group { 0o770 } else { 0o700 };
        (self.mode() & 0o044 & !allowed != 0).then(|| (self.mode() | 0o110) & source.mode() & allowed | 0o600)
    }

    /// Lists the ACL's users and groups except the owner, each with whether it may read. The owning group is returned
    /// as a named group, so that the lists of two files can be compared.
    fn subjects(&self) -> impl Iterator<Item = (AclTag, bool)> {
        let mask = self.access.get(&AclTag::Mask).unwrap_or(READ);
        self.access.0.iter().filter_map(move |AclEntry { tag, rights }| match tag {
            AclTag::Owner | AclTag::Mask => None,
            AclTag::Other => Some((AclTag::Other, rights & READ != 0)),
            AclTag::OwningGroup => {
                Some((AclTag::Group(self.group.clone().unwrap_or_default()), rights & mask & READ != 0))
            }
            AclTag::User(_) | AclTag::Group(_) => Some((tag.clone(), rights & mask & READ != 0)),
        })
    }

    /// Applies a change to the access and default ACLs. A new default ACL starts with the owner, group and other
    /// entries of the access ACL.
    ///
    /// # Errors
    /// `InvalidArgument` for an invalid name, over 32 entries, and the removal of an entry that every ACL has.
    pub fn change(mut self, AclChange { access, default }: &AclChange) -> Result<Self, Failure> {
        if access.strip {
            // Stripping the ACL removes its mask. Limit the group's permissions by the mask first, so that the group
            // gains no rights.
            let mask = self.access.mode();
            let mode = self.access.entries_of_mode().mode();
            self.access = Acl::of_mode(mode & mask);
        }
        self.access.edit(access)?;
        if default.strip {
            self.default = Acl::default();
        }
        if self.default.0.is_empty() && !default.set.is_empty() {
            self.default = self.access.entries_of_mode();
        }
        self.default.edit(default)?;
        Ok(self)
    }
}

/// Rights as `ls -l` shows them, such as `r-x`.
pub fn rights_text(rights: u8) -> String {
    [(READ, 'r'), (WRITE, 'w'), (SEARCH, 'x')]
        .iter()
        .map(|(bit, letter)| if rights & bit == 0 { '-' } else { *letter })
        .collect()
}

impl fmt::Display for AclTag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self {
            Self::Owner | Self::User(_) => "user",
            Self::OwningGroup | Self::Group(_) => "group",
            Self::Mask => "mask",
            Self::Other => "other",
        };
        write!(f, "{kind}:{}", self.name().unwrap_or_default())
    }
}

impl fmt::Display for AclEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.tag, rights_text(self.rights))
    }
}

impl fmt::Display for Acl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.iter().map(ToString::to_string).collect::<Vec<_>>().join(","))
    }
}

impl FromStr for AclTag {
    type Err = Failure;

    /// Parses `user:ada`, `g:research`, `mask` and the like.
    fn from_str(text: &str) -> Result<Self, Failure> {
        let (kind, name) = text.split_once(':').unwrap_or((text, ""));
        let named = |tag: fn(String) -> Self| check_name(name).map(|()| tag(name.to_owned()));
        match (kind, name) {
            ("user" | "u", "") => Ok(Self::Owner),
            ("user" | "u", _) => named(Self::User),
            ("group" | "g", "") => Ok(Self::OwningGroup),
            ("group" | "g", _) => named(Self::Group),
            ("mask" | "m", "") => Ok(Self::Mask),
            ("other" | "o", "") => Ok(Self::Other),
            _ => Err(Failure::invalid(format!(
                "{text:?} is no subject of an ACL: expected user:NAME, group:NAME, mask or other"
            ))),
        }
    }
}

impl FromStr for AclEntry {
    type Err = Failure;

    /// Parses `user:ada:rwx`, `g::r` and the like.
    fn from_str(text: &str) -> Result<Self, Failure> {
        let malformed =
            || Failure::invalid(format!("{text:?} is no entry of an ACL: expected one such as user:ada:r-x"));
        let (tag, letters) = text.rsplit_once(':').filter(|(_, letters)| !letters.is_empty()).ok_or_else(malformed)?;
        let bit = |letter| match letter {
            'r' => Some(READ),
            'w' => Some(WRITE),
            'x' => Some(SEARCH),
            '-' => Some(0),
            _ => None,
        };
        let rights = letters.chars().try_fold(0, |rights, letter| Some(rights | bit(letter)?)).ok_or_else(malformed)?;
        Ok(Self { tag: tag.parse()?, rights })
    }
}

impl FromStr for Acl {
    type Err = Failure;

    fn from_str(text: &str) -> Result<Self, Failure> {
        let mut acl = Self::default();
        text.split_terminator(',').try_for_each(|entry| entry.parse().map(|entry| acl.set(entry)))?;
        Ok(acl)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::UserRole;

    fn directory(mode: u32) -> Permissions {
        Permissions { owner: None, group: None, flags: 0, access: Acl::of_mode(mode), default: Acl::default() }
    }

    fn setting(entries: &str) -> AclEdit {
        AclEdit { set: entries.parse::<Acl>().unwrap().0, ..AclEdit::default() }
    }

    #[test]
    fn the_mask_follows_the_entries_and_the_mode() {
        let changed =
            directory(0o750).change(&AclChange { access: setting("u:ada:w"), default: setting("g:ml:r") }).unwrap();
        assert_eq!(changed.access.to_string(), "user::rwx,user:ada:-w-,group::r-x,mask::rwx,other::---");
        assert_eq!(changed.default.to_string(), "user::rwx,group::r-x,group:ml:r--,mask::r-x,other::---");
        let file = changed.of_new_entry(&User::new("bo", UserRole::Writer), false);
        assert_eq!((file.mode(), file.access.get(&AclTag::OwningGroup)), (0o640, Some(5)));
        let narrowed = Permissions { access: changed.access.with_mode(0o740), ..changed };
        let strip = AclEdit { strip: true, ..AclEdit::default() };
        assert_eq!(narrowed.change(&AclChange { access: strip.clone(), default: strip }).unwrap(), directory(0o740));
    }

    #[test]
    fn malformed_and_long_acls_are_refused() {
        for text in ["user:ada", "user:ada:", "u:a b:r", "mask:ada:r", "world::r", "u:ada:rwz", "u:a:b:r"] {
            assert!(text.parse::<AclEntry>().is_err(), "{text}");
        }
        let change = |access| directory(0).change(&AclChange { access, ..AclChange::default() });
        let users = |count| setting(&(0..count).map(|number| format!("u:u{number}:r,")).collect::<String>());
        assert!(change(users(ENTRIES_MAX - 4)).is_ok() && change(users(ENTRIES_MAX - 3)).is_err());
        assert!(change(AclEdit { remove: vec![AclTag::Other], ..AclEdit::default() }).is_err());
        let injected = AclEntry { tag: AclTag::User("a:rwx,user:b".into()), rights: 0 };
        assert!(change(AclEdit { set: vec![injected], ..AclEdit::default() }).is_err());
    }
}
