//! Owner, mode and times that users set on a path. The master enforces owner, group and mode.

use crate::status::{Failure, Status};
use rkyv::{Archive, Deserialize, Serialize};

/// The longest name of an owner or a group, in bytes.
const OWNER_BYTES_MAX: usize = 255;
/// The permission bits with setuid, setgid and sticky.
const MODE_MAX: u32 = 0o7777;
/// The end of the year 9999. Programs cannot print later times.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

/// The mode of a file that POSIX mounts show as a symbolic link to its content: `S_IFLNK | 0o777`.
pub const SYMLINK_MODE: u32 = 0o120_777;
/// Bytes of all names and values of the extended attributes of a path.
pub const EXTENDED_BYTES_MAX: usize = 64 << 10;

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

/// Attributes of a file or directory. `None` means that the attribute was never set; in a change, that it stays as it is.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Attributes {
    /// Name of the owner.
    pub owner: Option<String>,
    /// Name of the group.
    pub group: Option<String>,
    /// Permission bits as for chmod(2), at most `0o7777`; or [`SYMLINK_MODE`].
    pub mode: Option<u32>,
    /// Modification time in milliseconds since 1970. It is unset when the content changes.
    pub modified_ms: Option<u64>,
    /// Access time in milliseconds since 1970. Reads do not change it.
    pub accessed_ms: Option<u64>,
}

impl Attributes {
    /// Whether no attribute is set.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// These attributes, with the unset ones taken from `older`.
    #[must_use]
    pub fn or(self, older: Self) -> Self {
        Self {
            owner: self.owner.or(older.owner),
            group: self.group.or(older.group),
            mode: self.mode.or(older.mode),
            modified_ms: self.modified_ms.or(older.modified_ms),
            accessed_ms: self.accessed_ms.or(older.accessed_ms),
        }
    }

    /// Checks the values.
    ///
    /// # Errors
    /// `InvalidArgument` for a name that is empty, longer than 255 bytes or has control characters, for a mode over
    /// `0o7777`, and for a time after the year 9999.
    pub fn check(&self) -> Result<(), Failure> {
        let invalid = |message: String| Err(Failure::new(Status::InvalidArgument, message));
        let is_name = |name: &String| (1..=OWNER_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control);
        if !self.owner.iter().chain(&self.group).all(is_name) {
            return invalid(format!(
                "owner and group must have 1 to {OWNER_BYTES_MAX} bytes and no control characters"
            ));
        }
        if let Some(mode) = self.mode.filter(|mode| *mode > MODE_MAX && *mode != SYMLINK_MODE) {
            return invalid(format!("the mode {mode:#o} is invalid: the largest is {MODE_MAX:#o}"));
        }
        if let Some(time_ms) = self.modified_ms.max(self.accessed_ms).filter(|time_ms| *time_ms > TIME_MS_MAX) {
            return invalid(format!("{time_ms} ms since 1970 is after the year 9999: check the unit of the time"));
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
            let time = Some(TIME_MS_MAX + u64::from(excess));
            for attributes in [
                Attributes { owner: name.clone(), ..Attributes::default() },
                Attributes { group: name, ..Attributes::default() },
                Attributes { mode: Some(MODE_MAX + u32::from(excess)), ..Attributes::default() },
                Attributes { modified_ms: time, ..Attributes::default() },
                Attributes { accessed_ms: time, ..Attributes::default() },
            ] {
                assert_eq!(attributes.check().is_ok(), is_valid, "{attributes:?}");
            }
        }
        for name in ["", "two\nlines"] {
            assert!(Attributes { owner: Some(name.to_owned()), ..Attributes::default() }.check().is_err());
        }
    }
}
