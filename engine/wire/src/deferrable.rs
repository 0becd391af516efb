//! The changes of names that a bucket may get after they were acknowledged.

use crate::attributes::Attributes;
use crate::ids::FileKey;
use crate::meta::Operation;
use rkyv::{Archive, Deserialize, Serialize};

/// The change of [`Operation::Deferrable`], with the fields of the operation of the same name.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum DeferrableChange {
    /// A directory in one that exists, with its attributes.
    Mkdir(String, Option<Box<Attributes>>),
    /// A file or an empty directory.
    Delete(String),
    /// The old path, the new one, and whether a file there is replaced.
    Rename(String, String, bool),
    /// The delete of a file with this version, or of a directory, that was made under a [write lease](crate::WriteLeaseId).
    /// If that has ended and the path has anything else, it fails with `VersionChanged`.
    QueuedDelete(String, Option<FileKey>),
}

impl DeferrableChange {
    /// The deferrable form of an operation, if it has one.
    pub fn of(operation: &Operation) -> Option<Self> {
        match operation.clone() {
            Operation::Mkdir { path, parents: false, attributes } => Some(Self::Mkdir(path, attributes)),
            Operation::Delete { path, recursive: false } => Some(Self::Delete(path)),
            Operation::Rename { from, to, overwrite } => Some(Self::Rename(from, to, overwrite)),
            _ => None,
        }
    }

    /// The reverse of [`Self::of`].
    pub fn into_operation(self) -> Operation {
        match self {
            Self::Mkdir(path, attributes) => Operation::Mkdir { path, parents: false, attributes },
            Self::Delete(path) | Self::QueuedDelete(path, _) => Operation::Delete { path, recursive: false },
            Self::Rename(from, to, overwrite) => Operation::Rename { from, to, overwrite },
        }
    }

    /// Its first path.
    pub fn path(&self) -> &str {
        let (Self::Mkdir(path, _) | Self::Delete(path) | Self::Rename(path, ..) | Self::QueuedDelete(path, _)) = self;
        path
    }
}
