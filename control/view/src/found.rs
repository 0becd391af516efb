//! The metadata that an under-store reported for a path, in the form in which the cache keeps it.

use citius_understore::{Kind, Stat, VersionToken};
use citius_wire::{FileKey, MountId, OwnAttributes};

/// The answer of a store. That nothing exists at the path is an answer too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// Nothing exists at the path.
    Nothing,
    /// A directory.
    Directory {
        /// Time of its last change, in milliseconds since 1970; 0 if the store keeps none.
        modified_ms: u64,
        /// The attributes, such as the mode, that the directory has in a file-system under-store.
        own: OwnAttributes,
    },
    /// A file.
    File(FoundFile),
}

/// One version of a file in an under-store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundFile {
    /// Length in bytes.
    pub length: u64,
    /// Time of the last change, in milliseconds since 1970.
    pub modified_ms: u64,
    /// The version token of the store.
    pub token: VersionToken,
    /// The key of this version in Citius. Cached, because hashing the token costs more than the rest of a `stat`.
    pub version: FileKey,
    /// The attributes, such as the mode, that the file has in a file-system under-store.
    pub own: OwnAttributes,
    /// Whether only listings have shown this version. They lack the label of an object.
    pub is_only_listed: bool,
}

impl Found {
    /// Creates the metadata of a directory that has a modification time but no other attributes.
    pub fn directory(modified_ms: u64) -> Self {
        Self::Directory { modified_ms, own: OwnAttributes::default() }
    }

    /// Converts the store's `stat` of `path`. `before` is the cached metadata; its key is reused if the version is the
    /// same.
    pub fn of_stat(mount: MountId, path: &str, stat: &Stat, before: Option<&Self>) -> Self {
        let modified_ms = u64::try_from(stat.mtime_ms).unwrap_or(0);
        let own = stat.own.clone();
        match stat.kind {
            Kind::Dir => Self::Directory { modified_ms, own },
            Kind::File => {
                let version = match before {
                    Some(Self::File(file)) if file.token == stat.token => file.version,
                    _ => FileKey::of_version(mount, path, stat.token.as_bytes()),
                };
                let token = stat.token.clone();
                Self::File(FoundFile { length: stat.len, modified_ms, token, version, own, is_only_listed: false })
            }
        }
    }

    /// Marks an entry of a listing. `before` is the cached metadata, which may know more about the same version.
    pub(crate) fn listed(mut self, before: Option<&Self>) -> Self {
        if let Self::File(file) = &mut self {
            file.is_only_listed =
                before.and_then(Self::file).is_none_or(|old| old.is_only_listed || old.token != file.token);
        }
        self
    }

    /// Whether this is another kind of entry, or another version. Times alone do not count.
    pub fn differs_from(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::File(file), Self::File(other)) => file.token != other.token,
            _ => std::mem::discriminant(self) != std::mem::discriminant(other),
        }
    }

    /// The file, if this is one.
    pub fn file(&self) -> Option<&FoundFile> {
        match self {
            Self::File(file) => Some(file),
            _ => None,
        }
    }
}
