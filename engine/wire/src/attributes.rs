//! Owner, mode and times that users set on a path. The master enforces owner, group and mode.

use crate::acl::{Acl, AclTag};
use crate::added::Added;
use crate::status::Failure;
use rkyv::{Archive, Deserialize, Serialize};

/// The longest name of an owner or a group, in bytes.
const OWNER_BYTES_MAX: usize = 255;
/// The permission bits with setuid, setgid and sticky.
const MODE_MAX: u32 = 0o7777;
/// The end of the year 9999. Programs cannot print later times.
const TIME_MS_MAX: u64 = 253_402_300_799_999;
const NS_PER_MS: u32 = 1_000_000;

/// The mode of a file that POSIX mounts show as a symbolic link to its content: `S_IFLNK | 0o777`.
pub const SYMLINK_MODE: u32 = 0o120_777;
/// The longest target of a symbolic link, as on Linux.
pub const LINK_BYTES_MAX: u64 = 4095;
/// The most symbolic links that are followed in one path, as on Linux.
pub const LINKS_MAX: usize = 40;
/// Bytes of all names and values of the extended attributes of a path.
pub const EXTENDED_BYTES_MAX: usize = 64 << 10;

/// The beginning of the names of the extended attributes that a folder keeps.
pub const USER_ATTRIBUTE_PREFIX: &str = "user.";

/// A change of one extended attribute.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ExtendedChange {
    /// The file or directory.
    pub path: String,
    /// The name, such as `user.origin`.
    pub name: String,
    /// `None` removes it.
    pub value: Option<Vec<u8>>,
}

/// A time that a user has set. Releases before nanoseconds see only its milliseconds.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Time {
    /// Whole milliseconds since 1970.
    pub ms: u64,
    /// The nanoseconds after those, less than a million.
    #[rkyv(with = Added<22>)]
    pub extra_ns: u32,
    /// Whether this is only the time of a file's last write, which no user has asked for. A bucket does not store it.
    #[rkyv(with = Added<112>)]
    pub is_automatic: bool,
}

impl Time {
    /// From milliseconds since 1970.
    pub const fn from_ms(ms: u64) -> Self {
        Self { ms, extra_ns: 0, is_automatic: false }
    }

    /// From nanoseconds since 1970.
    pub const fn from_ns(ns: u64) -> Self {
        Self { ms: ns / NS_PER_MS as u64, extra_ns: (ns % NS_PER_MS as u64) as u32, is_automatic: false }
    }

    /// Nanoseconds since 1970. They end in the year 2554.
    pub const fn ns(self) -> u64 {
        self.ms.saturating_mul(NS_PER_MS as u64).saturating_add(self.extra_ns as u64)
    }
}

/// Attributes of a file or directory. `None` means that the attribute was never set; in a change, that it stays as it
/// is.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Attributes {
    /// Name of the owner.
    pub owner: Option<String>,
    /// Name of the group.
    pub group: Option<String>,
    /// Permission bits as for chmod(2), at most `0o7777`; or [`SYMLINK_MODE`].
    pub mode: Option<u32>,
    /// Modification time. It is unset when the content changes.
    pub modified: Option<Time>,
    /// Access time. Reads do not change it.
    pub accessed: Option<Time>,
}

/// The attributes that a file or directory has in its own file system, beyond kind, length and time.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct OwnAttributes {
    /// Permission bits as for chmod(2).
    pub mode: Option<u16>,
    /// The nanoseconds after the milliseconds of its modification time.
    pub extra_ns: u32,
    /// Set if the path is a symbolic link. All else describes its target, if that can be reached.
    pub link: Option<Box<Link>>,
    /// Whether it is a file with a hard link. Every client gets this with an open, where links that are copies count too.
    #[rkyv(with = Added<190>)]
    pub has_other_names: bool,
}

/// A symbolic link in a mounted folder.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    /// Bytes of its target.
    pub length: u64,
    /// Its own modification time.
    pub modified: Time,
    /// Where it leads.
    pub end: LinkEnd,
}

/// Where a symbolic link leads. Only POSIX mounts list those that do not end [inside](Self::Inside).
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkEnd {
    /// To a file or directory of the mounted folder.
    Inside,
    /// To a directory that it is in. Only listings tell this from [`Self::Inside`].
    Above,
    /// Out of the mounted folder, or to anything else that Citius does not serve.
    Outside,
    /// To nothing.
    Nowhere,
}

/// Attributes to set on a file of an under-store. What is `None` stays as it is.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct AttributeChange {
    /// [`SYMLINK_MODE`] makes a new file a link to its content.
    pub attributes: Attributes,
    /// One that a mode can express removes the ACL.
    pub access_acl: Option<Acl>,
    /// An empty one removes it.
    pub default_acl: Option<Acl>,
    /// Extended attributes whose names begin with [`USER_ATTRIBUTE_PREFIX`]. One without a value is removed.
    pub extended: Vec<(String, Option<Vec<u8>>)>,
}

impl AttributeChange {
    /// Whether it changes nothing.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl Attributes {
    /// Attributes that have at most a mode.
    pub fn of_mode(mode: Option<u32>) -> Self {
        Self { mode, ..Self::default() }
    }

    /// Whether no attribute is set.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether owner, group or mode is set.
    pub fn has_rights(&self) -> bool {
        self.owner.is_some() || self.group.is_some() || self.mode.is_some()
    }

    /// The owner and the group, as far as they are set.
    pub fn names(&self) -> Vec<AclTag> {
        self.owner.clone().map(AclTag::User).into_iter().chain(self.group.clone().map(AclTag::Group)).collect()
    }

    /// Removes owner, group and mode, and returns them.
    #[must_use]
    pub fn take_rights(&mut self) -> Self {
        Self { owner: self.owner.take(), group: self.group.take(), mode: self.mode.take(), ..Self::default() }
    }

    /// These attributes, with the unset ones taken from `older`.
    #[must_use]
    pub fn or(self, older: Self) -> Self {
        Self {
            owner: self.owner.or(older.owner),
            group: self.group.or(older.group),
            mode: self.mode.or(older.mode),
            modified: self.modified.or(older.modified),
            accessed: self.accessed.or(older.accessed),
        }
    }

    /// Checks the values.
    ///
    /// # Errors
    /// `InvalidArgument` for a name that is empty, longer than 255 bytes or has control characters, for a mode over
    /// `0o7777`, and for a time after the year 9999.
    pub fn check(&self) -> Result<(), Failure> {
        let invalid = |message: String| Err(Failure::invalid(message));
        let is_name = |name: &String| (1..=OWNER_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control);
        if !self.owner.iter().chain(&self.group).all(is_name) {
            return invalid(format!(
                "owner and group must have 1 to {OWNER_BYTES_MAX} bytes and no control characters"
            ));
        }
        if let Some(mode) = self.mode.filter(|mode| *mode > MODE_MAX && *mode != SYMLINK_MODE) {
            return invalid(format!("the mode {mode:#o} is invalid: the largest is {MODE_MAX:#o}"));
        }
        for Time { ms, extra_ns, .. } in self.modified.into_iter().chain(self.accessed) {
            if ms > TIME_MS_MAX {
                return invalid(format!("{ms} ms since 1970 is after the year 9999: check the unit of the time"));
            }
            if extra_ns >= NS_PER_MS {
                return invalid(format!("{extra_ns} ns are not less than a millisecond"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_valid_up_to_their_limits() {
        for (excess, is_valid) in [(0_u8, true), (1, false)] {
            let name = Some("n".repeat(OWNER_BYTES_MAX + usize::from(excess)));
            let time = Some(Time::from_ms(TIME_MS_MAX + u64::from(excess)));
            let fraction = Some(Time { extra_ns: NS_PER_MS - 1 + u32::from(excess), ..Time::from_ms(0) });
            for attributes in [
                Attributes { owner: name.clone(), ..Attributes::default() },
                Attributes { group: name, ..Attributes::default() },
                Attributes { mode: Some(MODE_MAX + u32::from(excess)), ..Attributes::default() },
                Attributes { modified: time, ..Attributes::default() },
                Attributes { modified: fraction, ..Attributes::default() },
                Attributes { accessed: time, ..Attributes::default() },
            ] {
                assert_eq!(attributes.check().is_ok(), is_valid, "{attributes:?}");
            }
        }
        for name in ["", "two\nlines"] {
            assert!(Attributes { owner: Some(name.to_owned()), ..Attributes::default() }.check().is_err());
        }
    }
}
