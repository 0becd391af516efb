//! The entry of one path in the index of a bucket's directory, and the rules by which two entries are merged.
//!
//! The masters' log and snapshots contain these types, so a new field needs a new format of the log.

use crate::{
    ADMIN_USER, Acl, Added, Attributes, EXTENDED_BYTES_MAX, EntryKind, Failure, FileInfo, FileKey, MountId,
    SYMLINK_MODE, Time,
};
use rkyv::{Archive, Deserialize, Serialize};

/// The name prefix of extended attributes that only the master may set.
pub const RESERVED_ATTRIBUTE_PREFIX: &str = "system.citius.";
/// The extended attribute that holds the access ACL of a path, as text.
pub const ACCESS_ACL: &str = "system.citius.acl.access";
/// The extended attribute that holds the default ACL of a directory, as text.
pub const DEFAULT_ACL: &str = "system.citius.acl.default";
/// The extended attributes that hold ACLs.
pub const ACL_NAMES: [&str; 2] = [ACCESS_ACL, DEFAULT_ACL];
/// How far an under-store's clock is assumed to run ahead of the cluster's at most. This also covers stores that round
/// times up to whole seconds.
pub const CLOCK_SKEW_MS_MAX: u64 = 2000;
const OWNER_ONLY: u32 = 0o700;

/// The metadata of one path, as a bucket stores it in the hidden attribute object of the parent directory.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredEntry {
    /// Owner, group, mode and the times that a user has set.
    pub attributes: Attributes,
    /// Limits the validity of the user-set modification time in `attributes`. If the object was written after this
    /// moment, another program has rewritten it, and the user-set time no longer applies.
    pub time_valid_until_ms: Option<u64>,
    /// Extended attributes and ACLs, sorted by name.
    pub extended: Vec<(String, Vec<u8>)>,
    /// When the file's content or the directory's entries last changed. The bucket itself knows only upload times.
    pub stamp: Option<Stamp>,
}

/// The kind of a change to a path's attributes, from least to most important. It decides how soon the change is written
/// to the bucket, and how it is merged with another cluster's change.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Changed {
    /// Only the automatically recorded modification time has changed. It is close to the object's own time, so writing
    /// it to the bucket can wait.
    Stamp,
    /// A time that a user has set, an extended attribute, or the recorded version of a symbolic link has changed.
    Details,
    /// The owner, group, mode or ACLs have changed.
    Rights,
    /// The permissions have changed and now keep some user from reading. They must be stored before the content that
    /// they protect.
    Privacy,
}

/// The true modification time of a file or directory in a bucket, which itself knows only upload times. Times are in
/// milliseconds since 1970.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// When the file's content or the directory's entries last changed.
    pub modified_ms: u64,
    /// When this record was made. An object with a later time has been rewritten since, perhaps with the same content.
    pub stamped_ms: u64,
    /// The object version or directory to which the time applies.
    pub subject: Stamped,
    /// How the path's attributes relate to that version.
    #[rkyv(with = Added<109>)]
    pub basis: Basis,
    /// Whether the version was a link or private when it got this stamp; see [`FileKey::of_blocks`].
    #[rkyv(with = Added<110>)]
    pub is_guarded: bool,
}

/// The source of a stamp.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Basis {
    /// Citius has written the version with the attributes of its path.
    #[default]
    Write,
    /// The attributes of the path agree with the label of the version.
    Label,
    /// A rename has kept the time of a version whose label is not known.
    Rename,
}

/// Identifies the directory or object version to which a recorded modification time applies.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum Stamped {
    /// A directory.
    Directory,
    /// The object with this version token.
    Version(Vec<u8>),
    /// An object that a rename created by copying. The token is that of the source object, because the copy's token is
    /// not known.
    CopyOf(Vec<u8>),
}

impl StoredEntry {
    /// Whether the mode or an ACL may keep some user from reading the path, or from passing through it.
    pub fn is_private(&self) -> bool {
        self.attributes.mode.is_some_and(lacks_rights)
            || self.extended.iter().any(|(name, _)| ACL_NAMES.contains(&&**name))
    }

    /// Whether the path is a symbolic link.
    pub fn is_link(&self) -> bool {
        self.attributes.mode == Some(SYMLINK_MODE)
    }

    /// The size of the names and values of its extended attributes.
    pub fn extended_bytes(&self) -> usize {
        self.extended.iter().map(|(name, value)| name.len() + value.len()).sum()
    }

    /// Checks values that have come from a bucket.
    ///
    /// # Errors
    /// `InvalidArgument` for anything that no command of a user could have set.
    pub fn check(&self) -> Result<(), Failure> {
        let invalid = |text: &str| Err(Failure::invalid(text));
        self.attributes.check()?;
        let stamp_ms = self.stamp.as_ref().map(|stamp| stamp.modified_ms.max(stamp.stamped_ms));
        Attributes { modified: stamp_ms.max(self.time_valid_until_ms).map(Time::from_ms), ..Attributes::default() }
            .check()?;
        if self.extended_bytes() > EXTENDED_BYTES_MAX || !self.extended.is_sorted_by(|one, next| one.0 < next.0) {
            return invalid("the extended attributes are too long, or not sorted");
        }
        for (name, value) in self.extended.iter().filter(|(name, _)| name.starts_with(RESERVED_ATTRIBUTE_PREFIX)) {
            let is_acl = str::from_utf8(value).is_ok_and(|text| text.parse::<Acl>().is_ok());
            // An ACL without a mode would be ignored.
            if !ACL_NAMES.contains(&&**name) || !is_acl || self.attributes.mode.is_none() {
                return invalid("an ACL is invalid, or has no mode");
            }
        }
        Ok(())
    }

    /// Whether it has more than automatic times.
    pub fn has_attributes(&self) -> bool {
        let Attributes { modified, accessed, .. } = self.attributes;
        self.attributes.has_rights()
            || modified.is_some_and(|time| !time.is_automatic)
            || accessed.is_some()
            || !self.extended.is_empty()
    }

    /// The token of the version that its stamp names.
    pub fn token(&self) -> Option<&[u8]> {
        self.stamp.as_ref()?.token()
    }

    fn acl(&self) -> Option<&(String, Vec<u8>)> {
        self.extended.iter().find(|(name, _)| name == ACCESS_ACL)
    }

    /// Classifies a change from one entry to another.
    pub fn changed(before: Option<&Self>, after: Option<&Self>) -> Changed {
        let before = before.cloned().unwrap_or_default();
        let after = after.cloned().unwrap_or_default();
        if after.clone().with_rights_of(&before) != after {
            return if after.is_private() { Changed::Privacy } else { Changed::Rights };
        }
        let is_same = Self { stamp: None, ..before } == Self { stamp: None, ..after.clone() };
        if is_same && !after.is_link() { Changed::Stamp } else { Changed::Details }
    }

    /// This entry with the owner, group, mode and ACLs of another.
    #[must_use]
    pub fn with_rights_of(mut self, other: &Self) -> Self {
        let is_acl = |(name, _): &(String, Vec<u8>)| ACL_NAMES.contains(&name.as_str());
        let Attributes { owner, group, mode, .. } = other.attributes.clone();
        self.attributes = Attributes { owner, group, mode, ..self.attributes };
        self.extended.retain(|extended| !is_acl(extended));
        self.extended.extend(other.extended.iter().filter(|extended| is_acl(extended)).cloned());
        self.extended.sort();
        self
    }

    /// Merges this cluster's locally changed attributes with those that were read from the bucket (`stored`).
    #[must_use]
    pub fn merged(self, changed: Changed, stored: Self) -> Self {
        match changed {
            Changed::Stamp => Self { stamp: self.stamp, ..stored },
            Changed::Details => self.with_rights_of(&stored),
            Changed::Rights | Changed::Privacy => self,
        }
    }

    /// Merges the attributes of content that this cluster has written with those that the index has for other content.
    /// The kind and the time stay, and so does whatever keeps a user out on either side.
    #[must_use]
    pub fn merged_with_other_content(mut self, stored: &Self) -> Self {
        if self.is_link() || stored.is_link() || !stored.attributes.has_rights() {
            return self;
        }
        if !self.is_private() {
            return self.with_rights_of(stored);
        }
        let has_same_acl = self.acl() == stored.acl();
        narrow(&mut self.attributes, &stored.attributes, has_same_acl);
        self
    }
}

impl Stamp {
    /// The token of the version to which it applies; `None` for a directory.
    pub fn token(&self) -> Option<&[u8]> {
        match &self.subject {
            Stamped::Directory => None,
            Stamped::Version(token) | Stamped::CopyOf(token) => Some(token),
        }
    }

    /// Whether the attributes of its path have taken a label of the content with this token into account.
    pub fn has_label_of(&self, token: &[u8]) -> bool {
        self.token() == Some(token) && self.basis != Basis::Rename
    }

    /// Follows a rename that copies the object.
    pub fn moved(&mut self, now_ms: u64) {
        if let Stamped::Version(token) | Stamped::CopyOf(token) = &mut self.subject {
            self.subject = Stamped::CopyOf(core::mem::take(token));
            self.stamped_ms = now_ms;
        }
    }

    /// Whether this recorded modification time still applies to the file version or directory in `info`.
    pub fn describes(&self, store_path: &str, info: &FileInfo) -> bool {
        match info.kind {
            EntryKind::Directory => self.subject == Stamped::Directory,
            EntryKind::File => self.describes_file(info.mount, store_path, info.version),
        }
    }

    /// The same, for a version of a file.
    pub fn describes_file(&self, mount: MountId, store_path: &str, version: FileKey) -> bool {
        match &self.subject {
            Stamped::Directory => false,
            Stamped::Version(token) => version == FileKey::of_version(mount, store_path, token),
            Stamped::CopyOf(_) => true,
        }
    }

    /// Whether an object was written before this record was made, allowing for clock skew. `stored_ms` is the
    /// modification time that the store reports for the object.
    pub fn covers(&self, stored_ms: u64) -> bool {
        stored_ms <= self.stamped_ms.saturating_add(CLOCK_SKEW_MS_MAX)
    }
}

/// Whether a mode keeps some user from reading a path, or from passing through it.
pub fn lacks_rights(mode: u32) -> bool {
    let owners = ((mode >> 6) & 0o5) | 0o4;
    (mode >> 3) & mode & owners != owners
}

/// Narrows `own` to what `other` allows too. If `other` is private and has another owner, neither owner keeps the file,
/// because an owner could open it again.
pub fn narrow(own: &mut Attributes, other: &Attributes, has_same_acl: bool) {
    let (Some(mode), Some(other_mode)) = (own.mode, other.mode) else { return };
    let mut narrowed = mode & other_mode;
    if other_mode & 0o004 == 0 || !has_same_acl {
        if own.group != other.group || !has_same_acl {
            narrowed &= OWNER_ONLY;
        }
        if own.owner != other.owner {
            own.owner = Some(ADMIN_USER.to_owned());
        }
    }
    own.mode = Some(narrowed);
}
